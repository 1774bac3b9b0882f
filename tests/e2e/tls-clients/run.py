"""Has six clients use the files of one `aspen client add`. Start it with tests/e2e/tls-clients/run.sh.

libfaketime cannot move the clock of every client. So the cluster begins ten years ago, and all clients use its files
of that time today. Those whose clocks can move also use the files ten years from today.
"""

import json
import os
import secrets
import shlex
import signal
from pathlib import Path

import scenario
from host import Host, wait_for
from scenario import phase
from stores import Store, write_initial_cluster

PROGRAMS = shlex.quote(str(Path(__file__).parent / "clients"))
ETCDCTL = "etcdctl --dial-timeout 10s --command-timeout 60s"
ARGUMENTS = "{ca} {token} {body} {url}"
# Each client comes with its command, and with its words for a certificate of an unknown CA.
CLIENTS = {
    "etcdctl": (
        ETCDCTL + " --cacert {ca} --user app:{token} --endpoints {url} put /app/key {value}",
        # When it logs in, etcdctl does not say why it cannot connect.
        "context deadline exceeded",
    ),
    "curl": ("curl -sS --cacert {ca} --oauth2-bearer {token} --json {body} {url}/write", "SSL certificate problem"),
    "Python": (f"python3 {PROGRAMS}/put.py {ARGUMENTS}", "CERTIFICATE_VERIFY_FAILED"),
    "Node.js": (f"node {PROGRAMS}/put.mjs {ARGUMENTS}", "UNABLE_TO_VERIFY_LEAF_SIGNATURE"),
    "Java": (f"java -XX:TieredStopAtLevel=1 -cp classes Put {ARGUMENTS}", "PKIX path building failed"),
    # Debian installs Selenium for its own Python.
    "Chromium": (f"/usr/bin/python3 {PROGRAMS}/browser.py {ARGUMENTS}", "ERR_CERT_AUTHORITY_INVALID"),
}
# A node gives these answers during an election, which a starting browser can cause on a busy machine.
OUTAGE = ["outcome_unknown", "no_quorum", "etcdserver: request timed out"]
WITH_MOVABLE_CLOCK = ["curl", "Python", "Node.js", "Java"]
ADDRESSES = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
BY_NAME = "https://localhost:4600"
BY_ADDRESS = f"https://{ADDRESSES[1]}:4600"
TEN_YEARS = "3700d"
CLOCK = Path.home() / "clock"
SECRET = Path.home() / "secret"
# A command that begins with these words has the cluster's clock.
FAKETIME = (
    f"env LD_PRELOAD={next(Path('/usr/lib').glob('*/faketime/libfaketimeMT.so.1'))} FAKETIME_DONT_FAKE_MONOTONIC=1 "
    f"FAKETIME_FORCE_MONOTONIC_FIX=0 FAKETIME_TIMESTAMP_FILE={CLOCK} FAKETIME_CACHE_DURATION=1"
)
ASPEN = f"{FAKETIME} ASPEN_CONFIG=aspen.toml aspen"


def replace(path, *lines):
    draft = Path("draft")
    draft.touch(0o600)
    draft.write_text("\n".join(lines) + "\n")
    draft.replace(path)


def reload(node):
    done = "reloaded the configuration"
    before = node.log.read_text().count(done)
    node.send_signal(signal.SIGHUP)
    wait_for("the reload", lambda: node.log.read_text().count(done) > before)


class Cluster(Store):
    def __init__(self, host: Host):
        super().__init__(host, len(ADDRESSES))
        write_initial_cluster(ADDRESSES, 'auto_tls = true\nnetwork_profile = "wan"')
        self.start(self.members)

    @staticmethod
    def address(member: int) -> str:
        return f"{ADDRESSES[member - 1]}:4600"

    def command(self, member: int) -> str:
        addresses = f"--http-addr {self.address(member)} --iroh-addr {ADDRESSES[member - 1]}:4601"
        return f"{FAKETIME} aspen-node --config aspen.toml --data-dir aspen{member} {addresses}"

    def _serves(self, member: int) -> bool:
        """Fails unless the member comes to serve with a certificate that is valid by the cluster's clock."""
        self.host.run(f"{ASPEN} wait-ready --addr https://{self.address(member)}")
        return True

    def move_clock(self, offset):
        replace(CLOCK, offset)
        for member in self.members:
            self.await_service(member)

    def change_secret(self, *lines):
        replace(SECRET, *lines)
        for node in self.programs.values():
            reload(node)

    def put(self, client, url, ca, launcher=""):
        """Returns whether the client has stored a new value, and what it has printed."""
        value = secrets.token_hex(8)
        body = shlex.quote(json.dumps({"put": {"key": "/app/key", "value": value}}))
        token = Path("app/token").read_text().strip()
        command = CLIENTS[client][0].format(ca=ca, token=token, body=body, value=value, url=url)
        done = self.host.attempt(f"{launcher} {command}")
        return self.host.run(f"{ASPEN} get /app/key") == value, done.stdout + done.stderr

    def assert_serves(self, clients, url, ca, launcher=""):
        for client in clients:
            is_stored, printed = self.put(client, url, ca, launcher)
            if not is_stored and any(words in printed for words in OUTAGE):
                is_stored, printed = self.put(client, url, ca, launcher)
            assert is_stored, f"{client} at {url} with {ca}:\n{printed}"


def play():
    host = Host(os.getpid())
    host.run(f"javac -d classes {PROGRAMS}/Put.java")
    old, new = secrets.token_hex(32), secrets.token_hex(32)
    with phase("a cluster admits a program ten years ago"):
        replace(CLOCK, f"-{TEN_YEARS}")
        replace(SECRET, old)
        cluster = Cluster(host)
        usage = host.run(f"{ASPEN} client add app --prefix /app/ --token --out app")
        assert all(f"https://{address}:4600" in usage for address in ADDRESSES), usage
        assert "expired" in host.attempt(f"curl -sS --cacert app/ca.pem {BY_NAME}/livez").stderr, "the clock is real"
    with phase("today, the printed variables work, and all clients write with the files of that time"):
        cluster.move_clock("+0")
        host.run("sh -e", stdin=f"{usage}\naspen put /app/key 1\n{ETCDCTL} put /app/key 2")
        cluster.assert_serves(CLIENTS, BY_NAME, "app/ca.pem")
    with phase("with two CAs in the file, all clients accept the first"):
        cluster.change_secret(old, new)
        Path("both.pem").write_text(host.run(f"{ASPEN} ca") + "\n")
        cluster.assert_serves(CLIENTS, BY_ADDRESS, "both.pem")
    with phase("once the lines are swapped, all clients accept the second CA, and refuse the members without it"):
        cluster.change_secret(new, old)
        cluster.assert_serves(CLIENTS, BY_ADDRESS, "both.pem")
        for client, (_, refusal) in CLIENTS.items():
            is_stored, printed = cluster.put(client, BY_ADDRESS, "app/ca.pem")
            assert not is_stored and refusal in printed, f"{client}:\n{printed}"
    with phase(f"ten years from today, the same files serve {', '.join(WITH_MOVABLE_CLOCK)}"):
        cluster.change_secret(new)
        cluster.move_clock(f"+{TEN_YEARS}")
        cluster.assert_serves(WITH_MOVABLE_CLOCK, BY_NAME, "both.pem", FAKETIME)


if __name__ == "__main__":
    scenario.run(play)
