"""A cluster with auto_tls whose members may run under emulation."""

import secrets
import ssl
from pathlib import Path
from typing import Any

from host import Host, wait_for
from stores import DISK_RESERVE_BYTES, Store


class Secured(Store):
    """A cluster with auto_tls, in which each member runs the given program."""

    name = "aspen"
    scheme = "https"

    def __init__(self, host: Host, programs: list[str]):
        super().__init__(host, len(programs))
        self.program_of = dict(zip(self.members, programs, strict=True))
        Path("secret").touch(0o600)
        Path("secret").write_text(secrets.token_hex(32))
        # An emulated member needs the long timeouts of `wan`.
        Path("aspen.toml").write_text(
            f"initial_cluster = {list(map(self.address, self.members))}\ncluster_secret_file = 'secret'\n"
            f"auto_tls = true\nnetwork_profile = 'wan'\nstorage_options.disk_reserve_bytes = {DISK_RESERVE_BYTES}\n"
        )
        Path("ca.pem").write_text(host.run("aspen ca --cluster-secret-file secret"))
        self.token = host.run("aspen token --cluster-secret-file secret")
        Path("token").touch(0o600)
        Path("token").write_text(self.token)
        self.tls = ssl.create_default_context(cafile="ca.pem")
        self.start(self.members)

    def command(self, member: int) -> str:
        address, program = self.address(member), self.program_of[member]
        return f"{program} --config aspen.toml --data-dir aspen{member} --http-addr {address} --iroh-addr {address}"

    def answer(self, member: int, path: str, body: dict[str, Any] | None = None) -> Any:
        return wait_for(f"{path} at member {member}", lambda: self.request(member, path, body))

    def node_id(self, member: int) -> int:
        return self.answer(member, "/cluster")["node_id"]

    def term_as_leader(self, member: int) -> str | None:
        status = self.answer(member, "/v3/maintenance/status", {})
        return status["raftTerm"] if status.get("leader") == status["header"]["member_id"] else None

    def make_leader(self, member: int) -> str:
        """Returns the term in which the member leads."""

        def transfer() -> str | None:
            self.request(self.leader(), "/transfer-leader", {"to": self.node_id(member)})
            return self.term_as_leader(member)

        return wait_for(f"member {member} to lead", transfer)
