"""Runs kubeadm's preflight checks against three nodes, with the certificates and settings that the manual shows.

kubeadm changes its root to the working directory, so it reaches neither this machine's files nor its container runtime.
"""

import os
import re
from pathlib import Path

from host import Host, wait_for
from scenario import phase, run
from stores import Store, founder_command, write_settings

DOCS = Path(__file__).parents[3] / "docs"
ADDRESSES = {member: f"10.0.0.{member}" for member in (1, 2, 3)}
CERTIFICATES = Path("etc/aspen-tls")
# kubeadm would ask the internet for the version, and the default route for the address.
OFFLINE = """\
kubernetesVersion: {version}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {address}}}
nodeRegistration: {{name: test}}
"""


def example(page: str, heading: str, language: str) -> str:
    """Returns the first block in that language below a heading of the manual."""
    section = (DOCS / page).read_text().split(f"\n## {heading}\n")[1]
    return section.split(f"```{language}\n")[1].split("```")[0]


def make_certificates(host: Host) -> None:
    CERTIFICATES.mkdir(parents=True)
    functions = "".join(re.findall(r"^\w+\(\) .*\n", example("access.md", "TLS", "sh"), re.MULTILINE))
    host.run(f"env --chdir {CERTIFICATES} bash -e", functions + example("kubernetes.md", "kubeadm", "sh"))


def start_nodes(host: Host) -> None:
    settings = example("kubernetes.md", "kubeadm", "toml").replace('"/etc/', f'"{Path.cwd()}/etc/')
    write_settings(host, {member: Store.address(member) for member in ADDRESSES}, settings)
    for member, address in ADDRESSES.items():
        host.run(f"ip address add {address} dev lo")
        # The manual shows the first node's address.
        own = "" if member == 1 else f"--http-addr {address}:2379"
        command = f"{founder_command(member)} --iroh-addr {Store.address(member)} {own}"
        host.start(f"aspen{member}", command)
    client = f"env --chdir {CERTIFICATES} aspen --ca-cert ca.pem --cert client.pem --cert-key client-key.pem"
    for address in ADDRESSES.values():
        put = f"{client} --addr https://{address}:2379 put ready yes"
        wait_for(f"{address} to serve", lambda put=put: host.succeeds(put))


def store_errors(host: Host, config: str) -> list[str]:
    """Returns what the checks of the store report. Other checks fail here, because there is no kubelet."""
    Path("kubeadm.yaml").write_text(config)
    done = host.attempt(f"kubeadm init phase preflight --rootfs {Path.cwd()} --config /kubeadm.yaml --v 1")
    output = done.stdout + done.stderr
    Path("kubeadm.log").write_text(output)
    assert "validating the external etcd version" in output and "Some fatal errors occurred" in output, output
    return re.findall(r"\[(?:ERROR|WARNING) ExternalEtcd.*", output)


def play() -> None:
    host = Host(os.getpid())
    with phase("three nodes start with the manual's settings for kubeadm"):
        make_certificates(host)
        start_nodes(host)
        version = host.run("kubeadm version --output short")
        config = example("kubernetes.md", "kubeadm", "yaml") + OFFLINE.format(version=version, address=ADDRESSES[1])
    with phase(f"the preflight checks of kubeadm {version} accept the store"):
        errors = store_errors(host, config)
        assert not errors, errors
    with phase("they fail without the client certificate"):
        # kubeadm retries each endpoint for 15 s, so one has to do.
        url = f"https://{ADDRESSES[1]}:2379"
        config = re.sub(r"endpoints: .*", f'endpoints: ["{url}"]', config)
        errors = store_errors(host, re.sub(r" +(certFile|keyFile): .*\n", "", config))
        assert len(errors) == 1 and f'[ERROR ExternalEtcdVersion]: Get "{url}/version"' in errors[0], errors


if __name__ == "__main__":
    run(play)
