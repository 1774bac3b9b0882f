"""One node of Aspen or of etcd, its CPU time, and a client for each of its interfaces."""

import json
import resource
import shutil
import signal
import subprocess
import time
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from etcd_grpc import MESSAGES, Client, decode  # type: ignore[import-not-found]
from host import Program, wait_for  # type: ignore[import-not-found]
from stores import DISK_RESERVE_BYTES, ETCD_QUOTA_BYTES, remove_data  # type: ignore[import-not-found]

# The benchmark has a network of its own, so a fixed port is free. This one is the default of `aspen`.
ADDRESS = "127.0.0.1:4600"
# The limit of each call and command. It bounds a run in which a cost has become quadratic.
TIMEOUT_S = 60
IN_FLIGHT_COUNT = 32
# A node is quiet if it uses less than this share of a core for this long.
QUIET_MAX_CORES = 0.1
QUIET_WINDOW_S = 0.03

Fields = dict[str, Any]


def aspen_command(flags: Iterable[str]) -> list[str]:
    Path("aspen.toml").write_text(f"storage_options.disk_reserve_bytes = {DISK_RESERVE_BYTES}\n")
    addresses = [f"--http-addr={ADDRESS}", "--iroh-addr=127.0.0.1:0"]
    return ["aspen-node", "--config=aspen.toml", "--data-dir=data", *addresses, *flags]


def etcd_command(program: str) -> list[str]:
    urls = [f"--{flag}-client-urls=http://{ADDRESS}" for flag in ("listen", "advertise")]
    # A lone member waits for an election timeout at each start.
    timers = ["--heartbeat-interval=100", "--election-timeout=500"]
    return [program, "--data-dir=data", f"--quota-backend-bytes={ETCD_QUOTA_BYTES}", *urls, *timers]


def stem(method: str) -> str:
    """The name of a method's messages, without `Request` or `Response`."""
    service, name = method.split("/")
    return "Compaction" if name == "Compact" else f"Auth{name}" if service == "Auth" else name


def encoded(method: str, fields: Fields) -> bytes:
    return bytes(MESSAGES[f"etcdserverpb.{stem(method)}Request"](**fields).SerializeToString())


def send(connection: HTTPConnection, path: str, body: Fields | None) -> None:
    """Sends a GET, or a POST if there is a body."""
    method, data = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
    connection.request(method, path, data, {"content-type": "application/json"})


class Server:
    """A fresh node in the working directory, for data of the size `n`. `close` deletes it."""

    def __init__(self, command: list[str], n: int):
        self.command, self.n = command, n
        # Revisions that the preparation of a case has noted.
        self.marks: dict[str, int] = {}
        self.start()

    def start(self) -> None:
        self.program = Program("node", self.command)
        self.connection = HTTPConnection(ADDRESS, timeout=TIMEOUT_S)

        def serves() -> bool:
            self.program.assert_running()
            self.connection.close()
            return bool(self.http("/v3/kv/range", {"key": "AA=="}))

        wait_for("the node to serve", serves, TIMEOUT_S, 0.01, ignoring=(OSError,))
        self.client = Client(ADDRESS, TIMEOUT_S)
        # The first call opens the connection, which no case must pay for.
        self.revision()

    def stop(self) -> None:
        """Stops the node in order, which makes it write all that it has deferred."""
        self.client.channel.close()
        self.connection.close()
        self.program.terminate()
        # etcd ends by the signal.
        codes = [0] if self.command[0] == "aspen-node" else [0, -signal.SIGTERM]
        if self.program.wait(TIMEOUT_S) not in codes:
            raise OSError(f"the node has exited with {self.program.returncode}")

    def close(self) -> None:
        self.client.channel.close()
        self.connection.close()
        self.program.kill()
        self.program.wait()
        remove_data("data")
        # `aspen` remembers the cluster at an address, and would refuse the next one.
        shutil.rmtree(".local", ignore_errors=True)

    def cpu_s(self) -> float:
        """The CPU time of the node, and of all nodes and commands that have ended."""
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        # This is the clock that clock_getcpuclockid(3) returns on Linux. /proc counts in steps of 10 ms.
        running = time.clock_gettime(~self.program.pid << 3 | 2) if self.program.returncode is None else 0.0
        return ended.ru_utime + ended.ru_stime + running

    def settle(self) -> None:
        def is_quiet() -> bool:
            before_s = self.cpu_s()
            time.sleep(QUIET_WINDOW_S)
            return self.cpu_s() - before_s < QUIET_MAX_CORES * QUIET_WINDOW_S

        wait_for("the node to be quiet", is_quiet, TIMEOUT_S, 0)

    def revision(self) -> int:
        return int(self.client.revision())

    def rpc(self, method: str, **fields: Any) -> Any:
        """Calls a method of etcd's API, such as `KV/Range`."""
        return self.rpcs(method, [fields])[0]

    def rpcs(self, method: str, requests: Iterable[Fields]) -> list[Any]:
        """Calls a method with several requests in flight."""
        call, replies = self.client.channel.unary_unary(f"/etcdserverpb.{method}"), []
        waiting: deque[Any] = deque()
        for fields in requests:
            if len(waiting) == IN_FLIGHT_COUNT:
                replies.append(waiting.popleft().result())
            waiting.append(call.future(encoded(method, fields), TIMEOUT_S))
        replies += [future.result() for future in waiting]
        return [decode(f"{stem(method)}Response", reply) for reply in replies]

    def stream(self, method: str, requests: Iterable[Fields]) -> Iterator[Any]:
        """Sends the requests on one stream, and returns its replies. The stream ends with the iterator."""
        call = self.client.channel.stream_stream(f"/etcdserverpb.{method}")
        replies = call((encoded(method, fields) for fields in requests), TIMEOUT_S)
        try:
            yield from (decode(f"{stem(method)}Response", reply) for reply in replies)
        finally:
            replies.cancel()

    def fetch(self, path: str, body: Fields | None = None) -> bytes:
        send(self.connection, path, body)
        reply = self.connection.getresponse()
        content = reply.read()
        if reply.status != 200:
            raise OSError(f"{path} answered with {reply.status}: {content[:300]!r}")
        return content

    def http(self, path: str, body: Fields | None = None) -> Any:
        return json.loads(self.fetch(path, body))

    @contextmanager
    def lines(self, path: str, body: Fields | None = None) -> Iterator[Iterable[bytes]]:
        """The lines of an endless response."""
        with closing(HTTPConnection(ADDRESS, timeout=TIMEOUT_S)) as connection:
            send(connection, path, body)
            with connection.getresponse() as reply:
                yield reply

    def aspen(self, words: str, stdin: str = "") -> str:
        """Runs the command `aspen`, and returns its output."""
        done = subprocess.run(["aspen", *words.split()], input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S)
        if done.returncode:
            raise OSError(f"aspen {words} exited with {done.returncode}: {done.stderr[:300]}")
        return done.stdout

    def aspen_json(self, words: str, stdin: str = "") -> Any:
        return json.loads(self.aspen(f"--json {words}", stdin))

    @contextmanager
    def aspen_lines(self, words: str) -> Iterator[Iterable[bytes]]:
        """The lines of a command that runs until it is stopped."""
        with subprocess.Popen(["timeout", str(TIMEOUT_S), "aspen", *words.split()], stdout=subprocess.PIPE) as command:
            try:
                yield command.stdout or ()
            finally:
                command.terminate()
