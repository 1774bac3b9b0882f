"""Runs kubeadm's preflight checks against three nodes, with the certificates and settings that the manual shows.

kubeadm changes its root to the working directory, so it reaches neither this machine's files nor its container runtime.
"""

import os
import re
from pathlib import Path

from certified import MACHINES, CertifiedAspen
from host import Host
from manual import blocks, fill_in
from scenario import phase, run

# kubeadm would ask the internet for the version, and the default route for the address.
OFFLINE = """\
kubernetesVersion: {version}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: 192.0.2.1}}
nodeRegistration: {{name: test}}
"""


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
        cluster = CertifiedAspen(host)
        version = host.run("kubeadm version --output short")
        config = blocks("kubernetes.md", "kubeadm", "yaml")[0] + OFFLINE.format(version=version)
        for member, machine in MACHINES.items():
            config = fill_in(config, f"{machine}:4600", cluster.address(member))
    with phase(f"the preflight checks of kubeadm {version} accept the store"):
        errors = store_errors(host, config)
        assert not errors, errors
    with phase("they fail without the client certificate"):
        # kubeadm retries each endpoint for 15 s, so one has to do.
        url = f"https://{cluster.address(1)}"
        config = re.sub(r"endpoints: .*", f'endpoints: ["{url}"]', config)
        errors = store_errors(host, re.sub(r" +(certFile|keyFile): .*\n", "", config))
        assert len(errors) == 1 and f'[ERROR ExternalEtcdVersion]: Get "{url}/version"' in errors[0], errors


if __name__ == "__main__":
    run(play)
