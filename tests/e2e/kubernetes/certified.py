"""Three nodes that require client certificates and have authentication on, as docs/kubernetes.md sets them up.

The certificates and the API server's user come from the manual. The nodes share one host, and have a port each.
"""

import ssl
from pathlib import Path

from host import Host
from manual import blocks, fill_in
from stores import Aspen

RECIPE = "operating/secured-cluster.md"
# kubeadm takes the working directory for its root.
CERTIFICATES = Path("etc/aspen-tls")
MACHINES = {1: "berlin", 2: "paris", 3: "rome"}
SETTINGS = f"""\
client_ca = "{CERTIFICATES}/ca.pem"
auth_enabled = true
users.root = {{}}
"""


class CertifiedAspen(Aspen):
    scheme = "https"
    api_server_flags = (
        f"--etcd-cafile {CERTIFICATES}/ca.pem"
        f" --etcd-certfile {CERTIFICATES}/kubernetes.pem --etcd-keyfile {CERTIFICATES}/kubernetes.pem"
    )

    def __init__(self, host: Host):
        CERTIFICATES.mkdir(parents=True)
        for_clients = fill_in(blocks(RECIPE, "Require client certificates", "sh")[0], "root app", "root kubernetes")
        host.run(f"env --chdir {CERTIFICATES} bash -e", "".join(blocks(RECIPE, "Make the secrets", "sh")) + for_clients)
        self.tls = ssl.create_default_context(cafile=CERTIFICATES / "ca.pem")
        self.tls.load_cert_chain(CERTIFICATES / "root.pem")
        super().__init__(host, settings=SETTINGS + blocks("kubernetes.md", "kubeadm", "toml")[0])

    def command(self, member: int) -> str:
        files = CERTIFICATES / MACHINES[member]
        tls = f"--tls-cert {files}/node.pem --tls-key {files}/node-key.pem"
        return f"{super().command(member)} {tls} --http-token-file {files}/aspen.http-token"

    def aspen(self, command: str) -> str:
        """Runs `aspen` as the user root."""
        credentials = f"--ca-cert {CERTIFICATES}/ca.pem --cert {CERTIFICATES}/root.pem"
        return self.host.run(f"aspen --addr {self.urls()} {credentials} {command}")
