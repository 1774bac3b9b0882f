"""Three nodes with `auto_tls` that require client certificates, as docs/kubernetes.md sets them up.

The secret, the certificates and the settings come from the manual. The nodes share one host, and have a port each.
"""

import re
import ssl
from pathlib import Path

from host import Host
from manual import blocks, fill_in
from stores import DISK_RESERVE_BYTES, Store, threads_flag

RECIPE = "operating/secured-cluster.md"
CERTIFICATES = Path("etc/aspen-tls")
MACHINES = {1: "berlin", 2: "paris", 3: "rome"}
CLIENTS = ("tls.md", "Require client certificates")


class CertifiedAspen(Store):
    name = "aspen"
    mixes_threads = True
    scheme = "https"
    api_server_flags = (
        f"--etcd-cafile {CERTIFICATES}/ca.pem"
        f" --etcd-certfile {CERTIFICATES}/kubernetes.pem --etcd-keyfile {CERTIFICATES}/kubernetes.pem"
    )

    def __init__(self, host: Host):
        super().__init__(host, len(MACHINES))
        CERTIFICATES.mkdir(parents=True)
        host.run("bash -e", fill_in(blocks(RECIPE, "Set up the members", "sh")[0], "~/clusters/home", "."))
        host.run(f"env --chdir {CERTIFICATES} bash -e", blocks(*CLIENTS, "sh")[0])
        (CERTIFICATES / "ca.pem").write_text(host.run("aspen ca --cluster-secret-file cluster-secret") + "\n")
        self.tls = ssl.create_default_context(cafile=CERTIFICATES / "ca.pem")
        self.tls.load_cert_chain(CERTIFICATES / "root.pem")
        for_clients = fill_in(blocks(*CLIENTS, "toml")[0], f"/{CERTIFICATES}", str(CERTIFICATES))
        [recipe] = blocks(RECIPE, "Set up the members", "toml")
        # The members cannot share these sockets.
        settings = re.sub(r"(metrics_addr|unix_socket) = .*\n", "", recipe + for_clients)
        self.write_settings(f"{settings}storage_options.disk_reserve_bytes = {DISK_RESERVE_BYTES}\n")
        self.start(self.members)

    def write_settings(self, settings: str) -> None:
        for member, machine in MACHINES.items():
            settings = fill_in(settings, machine, self.address(member))
        Path("aspen.toml").write_text(settings)

    def command(self, member: int) -> str:
        address = self.address(member)
        threads = threads_flag(member) if self.mixes_threads else ""
        files = f"--config aspen.toml --cluster-secret-file cluster-secret --data-dir aspen{member}"
        return f"aspen-node {files} --http-addr {address} --iroh-addr {address} {threads}"

    def aspen(self, command: str) -> str:
        """Runs `aspen` as the user root."""
        credentials = f"--ca-cert {CERTIFICATES}/ca.pem --cert {CERTIFICATES}/root.pem"
        return self.host.run(f"aspen --addr {self.urls()} {credentials} {command}")
