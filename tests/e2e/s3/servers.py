"""SeaweedFS, and a proxy in front of it that injects faults. Both listen on the loopback of the scenario's network."""

import contextlib
import http.client
import json
import re
import socket
import ssl
import threading
import urllib.parse
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from host import PATIENCE_S, Host, wait_for

PORT, TLS_PORT = 8333, 8443
BUCKET = "backups"
# The test's own requests are anonymous, and may use only this bucket.
ANONYMOUS = {"name": "anonymous", "actions": [f"{action}:{BUCKET}" for action in ("Read", "Write", "List")]}


def identity(name: str, *actions: str) -> dict:
    return {"name": name, "credentials": [{"accessKey": name, "secretKey": f"{name}-secret"}], "actions": actions}


class SeaweedFS:
    def __init__(self, host: Host):
        identities = [identity("writer", "Read", "Write", "List"), identity("reader", "Read", "List"), ANONYMOUS]
        Path("s3.json").write_text(json.dumps({"identities": identities}))
        Path("weed").mkdir()
        home = Path.cwd()
        self.program = host.start(
            "weed",
            "weed server -dir=weed -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none"
            " -master.volumeSizeLimitMB=1024 -volume.max=32 -volume.minFreeSpace=32MiB"
            f" -filer -filer.localSocket={home}/filer.sock -s3 -s3.localSocket={home}/s3.sock -s3.config=s3.json"
            f" -s3.ip.bind=127.0.0.1 -s3.port={PORT} -s3.port.iceberg=0",
        )

        def accepts_writes() -> bool:
            self.program.assert_running()
            with contextlib.suppress(OSError):
                request(8888, "POST", f"/buckets/{BUCKET}/")
                return request(PORT, "PUT", f"/{BUCKET}/ready", b"yes")[0] == 200
            return False

        wait_for("SeaweedFS to accept writes", accepts_writes)

    def call(self, method: str, path: str, body: bytes = b"") -> bytes:
        status, _, reply = request(PORT, method, f"/{BUCKET}{path}", body)
        assert status < 300, f"{method} {path}: {status} {reply!r}"
        return reply

    def put(self, key: str, body: bytes = b"") -> None:
        self.call("PUT", f"/{urllib.parse.quote(key)}", body)

    def get(self, key: str) -> bytes:
        return self.call("GET", f"/{urllib.parse.quote(key)}")

    def keys(self, prefix: str) -> set[str]:
        page = self.call("GET", f"?list-type=2&prefix={urllib.parse.quote(prefix)}").decode()
        assert "<IsTruncated>true" not in page, f"more than a page of objects is in {prefix}"
        return set(re.findall("<Key>(.*?)</Key>", page))

    def incomplete_uploads(self) -> list[str]:
        return re.findall("<UploadId>(.*?)</UploadId>", self.call("GET", "?uploads").decode())


def request(port: int, method: str, path: str, body: bytes = b"", headers: dict | None = None):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.getheaders(), response.read()


@dataclass
class Request:
    method: str
    path: str
    headers: dict[str, str]

    def is_part(self, number: int) -> bool:
        return self.method == "PUT" and f"partNumber={number}&" in self.path

    def is_completion(self) -> bool:
        return self.method == "POST" and "uploadId=" in self.path


# A rule returns one of the faults in `Handler.forward`, or None.
Rule = Callable[[Request], str | None]


class Proxy(ThreadingHTTPServer):
    """Serves the store over TLS, with the certificate in ca.pem."""

    def __init__(self, host: Host):
        host.run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=s3"
            " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -keyout tls.key -out ca.pem"
        )
        super().__init__(("127.0.0.1", TLS_PORT), Handler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain("ca.pem", "tls.key")
        self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.rule: Rule = lambda _: None
        self.seen: list[Request] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    @contextlib.contextmanager
    def injecting(self, rule: Rule):
        """Applies a rule, and yields the list of the requests that arrive meanwhile."""
        self.rule, self.seen = rule, []
        try:
            yield self.seen
        finally:
            self.rule, self.seen = lambda _: None, []


def once(fault: str, applies: Callable[[Request], bool]) -> Rule:
    left = [fault]
    return lambda request: left.pop() if applies(request) and left else None


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def handle(self) -> None:
        # Clients that abort, or that refuse the certificate, are part of the test.
        with contextlib.suppress(OSError):
            super().handle()

    def forward(self) -> None:
        asked = Request(self.command, self.path, {name.lower(): value for name, value in self.headers.items()})
        self.server.seen.append(asked)
        fault, length = self.server.rule(asked), int(asked.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if fault == "cut request" or len(body) < length:
            self.close_connection = True
            return self.send_half(asked, body)
        if fault == "flip":
            body = bytes([body[0] ^ 1]) + body[1:]
        if fault in REPLIES:
            return self.reply(*REPLIES[fault])
        status, headers, reply = request(PORT, asked.method, asked.path, body, asked.headers)
        if fault == "lose response":
            self.close_connection = True
        elif fault == "cut response":
            self.close_connection = True
            self.reply(status, headers, reply, len(reply) // 2)
        else:
            self.reply(status, headers, reply)

    do_GET = do_PUT = do_POST = do_DELETE = forward

    def send_half(self, asked: Request, body: bytes) -> None:
        headers = "".join(f"{name}: {value}\r\n" for name, value in asked.headers.items())
        with socket.create_connection(("127.0.0.1", PORT), PATIENCE_S) as store:
            store.sendall(f"{asked.method} {asked.path} HTTP/1.1\r\n{headers}\r\n".encode() + body[: len(body) // 2])

    def reply(self, status: int, headers: list, body: bytes, sent: int | None = None) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body[:sent])


# Faults for which the proxy answers, and the store sees nothing.
REPLIES = {
    "deny": (403, [], b"<Error><Code>AccessDenied</Code></Error>"),
    "late error": (200, [], b"<Error><Code>InternalError</Code></Error>"),
    "false success": (200, [], b"<CompleteMultipartUploadResult></CompleteMultipartUploadResult>"),
}
