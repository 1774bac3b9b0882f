"""Runs the Python, Node.js and Go examples of docs/access.md, unchanged. Start it with tests/e2e/tls-clients/run.sh.

`examples.py go-source` prints the Go example as a whole program, which run.sh builds.
`examples.py PYTHON NODE_MODULES GO_PROGRAM` runs the three examples against members that share one host name.
"""

import os
import signal
import sys
from pathlib import Path

import scenario
from host import Host
from manual import blocks, fill_in
from scenario import phase
from stores import Secured

PAGE = "access.md"
NAME = "aspen.example.com"
ADDRESSES = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]


class Cluster(Secured):
    @staticmethod
    def address(member: int) -> str:
        return f"{ADDRESSES[member - 1]}:4600"

    def administer(self, script: str) -> str:
        variables = f"ASPEN_ADDR={self.urls()} ASPEN_CA_CERT=ca.pem ASPEN_TOKEN_FILE=token"
        return self.host.run(f"env {variables} sh -e", script)


def go_source() -> str:
    [lines] = blocks(PAGE, "Go", "go")
    return fill_in((Path(__file__).parent / "clients/main.go.in").read_text(), "// THE MANUAL'S LINES", lines)


def assert_write_and_read(cluster: Cluster, commands: dict[str, str]) -> None:
    for language, command in commands.items():
        cluster.administer("aspen put /app/greeting stale")
        printed = cluster.host.run(command)
        assert printed == "hello", f"{language} has printed {printed!r}"
        assert cluster.administer("aspen get /app/greeting") == "hello", f"{language} has not written the key"


def play(python: str, node_modules: str, go_program: str) -> None:
    host = Host(os.getpid())
    Path("hosts").write_text("".join(f"{address} {NAME}\n" for address in ADDRESSES))
    # Only the scenario's own mount namespace sees this file.
    host.run("mount --bind hosts /etc/hosts")
    Path("node_modules").symlink_to(node_modules)
    Path("example.py").write_text(*blocks(PAGE, "Python", "python"))
    Path("example.mjs").write_text(*blocks(PAGE, "Node.js", "js"))
    commands = {"Python": f"{python} example.py", "Node.js": "node example.mjs", "Go": go_program}

    with phase("the manual's Python, Node.js and Go write and read a key under the cluster's name"):
        cluster = Cluster(host, settings=f'allowed_hosts = ["{NAME}"]')
        cluster.administer(*blocks(PAGE, "Tokens", "sh"))
        assert_write_and_read(cluster, commands)
    with phase("they do so too while the name's first address is down"):
        cluster.stop(1, signal.SIGTERM)
        assert_write_and_read(cluster, commands)


if __name__ == "__main__":
    if sys.argv[1:] == ["go-source"]:
        print(go_source())
    else:
        scenario.run(lambda: play(*sys.argv[1:]))
