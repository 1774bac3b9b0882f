"""Records real values for scripts/bench/report.sh in the file that the argument names, in base64, one on each line.

A Kubernetes API server and a controller manager run on one node of Aspen. They get kubeadm's manifests of CoreDNS and
kube-proxy in several namespaces. The values are the pods and their controllers, as the API server has stored them.
No kubelet runs, so the pods stay pending.
"""

import base64
import os
import sys
from pathlib import Path

from api_server import ApiServer
from host import Host, wait_for
from scenario import run
from stores import Aspen

# With several replicas and nodes, most values are pods, as in a cluster that is in use.
NAMESPACES_COUNT = 5
REPLICAS_COUNT = 6
NODES_COUNT = 6
PODS_COUNT = NAMESPACES_COUNT * (REPLICAS_COUNT + NODES_COUNT)
RESOURCES = ("pods", "replicasets", "deployments", "daemonsets", "controllerrevisions")
# The programs want a public address, which they only write into objects.
ADDRESS = "192.0.2.1"


def values_of(store: Aspen, resource: str) -> list[str]:
    key, end = (base64.b64encode(f"/registry/{resource}{last}".encode()).decode() for last in "/0")
    reply = wait_for(f"the {resource}", lambda: store.request(1, "/v3/kv/range", {"key": key, "range_end": end}))
    return [row["value"] for row in reply.get("kvs", [])]


def manifests(host: Host) -> str:
    # kubeadm would ask the internet for the version, and the default route for the address.
    Path("kubeadm.yaml").write_text(f"""\
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: {host.run("kubeadm version --output short")}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {ADDRESS}}}
nodeRegistration: {{name: test, criSocket: "unix://{Path.cwd()}/unused.sock"}}
""")
    flags = "--print-manifest --config kubeadm.yaml --kubeconfig .kube/config"
    printed = "\n".join(host.run(f"kubeadm init phase addon {addon} {flags}") for addon in ("coredns", "kube-proxy"))
    # The service has a fixed address, so it can exist only once.
    return "---\n".join(manifest for manifest in printed.split("---\n") if "kind: Service\n" not in manifest)


def play() -> None:
    host = Host(os.getpid())
    store = Aspen(host, size=1)
    server = ApiServer(host, f"--etcd-servers {store.urls()} --advertise-address {ADDRESS} --allow-privileged")
    server.write_kubeconfig(Path(".kube/config"))
    host.start("manager", "kube-controller-manager --kubeconfig .kube/config --secure-port 0 --leader-elect=false")
    for number in range(NODES_COUNT):
        node = {"metadata": {"name": f"node-{number}", "labels": {"kubernetes.io/os": "linux"}}}
        assert server.request("/api/v1/nodes", node), "the API server has refused a node"
    addons = manifests(host)
    for number in range(NAMESPACES_COUNT):
        namespace = f"team-{number}"
        host.run(f"kubectl create namespace {namespace}")
        host.run("kubectl apply --validate=false --filename -", addons.replace("kube-system", namespace))
        host.run(f"kubectl --namespace {namespace} scale deployment/coredns --replicas {REPLICAS_COUNT}")
    wait_for("all pods", lambda: len(values_of(store, "pods")) == PODS_COUNT, poll_s=0.5)
    values = [value for resource in RESOURCES for value in values_of(store, resource)]
    Path(sys.argv[1]).write_text("\n".join(values) + "\n")


if __name__ == "__main__":
    run(play)
