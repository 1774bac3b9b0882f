"""Real nodes and programs on loopback, and a client that checks what the console did to them."""

import json
import re
import secrets
import socket
import subprocess
from base64 import b64decode, b64encode
from pathlib import Path
from urllib.request import Request, urlopen

from waiting import TIMEOUT_S, until

TOKEN = secrets.token_hex(32)


def encoded(data):
    return b64encode(data if isinstance(data, bytes) else data.encode()).decode()


class Program:
    """A process that is killed at the end of its `with` block."""

    def __init__(self, name, *command):
        self.log = Path.home() / f"{name}.log"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, cwd=Path.home())

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        self.kill()
        if failure:
            print(f"--- {self.log.name}", *self.log.read_text().splitlines()[-10:], sep="\n")

    def kill(self):
        self.process.kill()
        self.process.stdin.close()
        self.process.wait(TIMEOUT_S)

    def printed(self, pattern):
        return until(f"{pattern} in {self.log.name}", lambda: re.search(pattern, self.log.read_text()))[1]


class Node(Program):
    def __init__(self, name, *flags):
        super().__init__(name, "aspen-node", "--data-dir", name, "--http-addr", "127.0.0.1:0", *flags)
        self.token = TOKEN if "--http-token-file" in flags else None

    @property
    def url(self):
        return self.printed(r"  console +(http://\S+)/\n")

    def wait_until_ready(self):
        until("the node to serve", lambda: self.call("/readyz"), ignoring=OSError)

    def call(self, path, body=None, method=None):
        headers = {"content-type": "application/json"}
        if self.token:
            headers["authorization"] = f"Bearer {self.token}"
        data = None if body is None else json.dumps(body).encode()
        with urlopen(Request(self.url + path, data, headers, method=method), timeout=TIMEOUT_S) as response:
            return json.load(response)

    def put(self, key, value, **more):
        put = {"key": encoded(key), "value": encoded(value), **more}
        return self.call("/write", {"encoding": "base64", "put": put})["revision"]

    def get(self, key):
        kvs = self.call("/read", {"encoding": "base64", "get": {"key": encoded(key)}})["kvs"]
        return b64decode(kvs[0]["value"]) if kvs else None

    def cli(self, name, *arguments):
        return Program(name, "aspen", "--addr", self.url, "--token-file", "token", *arguments)


def start_cluster(stack):
    """Starts three voters with a token. The third one is reached through the relay of the first one only."""
    token = Path.home() / "token"
    token.touch(0o600)
    token.write_text(TOKEN)
    with socket.create_server(("127.0.0.1", 0)) as free:
        relay = f"127.0.0.1:{free.getsockname()[1]}"
    # The long timeouts of this profile keep the leader in place on a busy machine.
    flags = ["--http-token-file", "token", "--iroh-relay", f"http://{relay}", "--network-profile", "wan"]
    direct = ["--iroh-addr", "127.0.0.1:0"]
    nodes = [stack.enter_context(Node("node1", *flags, *direct, "--serve-relay", relay))]
    nodes[0].wait_until_ready()
    ticket = nodes[0].call("/tickets", {"uses": 2})["ticket"]
    for name, paths in [("node2", direct), ("node3", ["--iroh-paths", "relay"])]:
        nodes.append(stack.enter_context(Node(name, *flags, *paths, "--join", ticket)))
        until(f"{name} to vote", lambda: nodes[0].call("/health")["voters"] == len(nodes), ignoring=OSError)
    return nodes
