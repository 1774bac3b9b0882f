"""The scenario of tests/e2e/kubernetes-undo/run.sh. No kubelet runs, so pods are created and stay pending."""

import json
import os
import time
from pathlib import Path
from typing import Any

from api_server import ApiServer
from host import Host, wait_for
from scenario import phase, run
from stores import Aspen

KINDS = "deployments,replicasets,secrets,configmaps,serviceaccounts,services,widgets"
NODE_PORT = 30080
SCHEMA = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
WIDGETS = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "widgets.example.com"},
    "spec": {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": SCHEMA}],
    },
}


def items(host: Host, query: str) -> Any:
    return json.loads(host.run(f"kubectl get {query} --output json"))["items"]


def objects(host: Host, namespace: str) -> dict[str, Any]:
    """The content of a namespace by UID, including the namespace itself."""
    found = items(host, f"namespaces --field-selector metadata.name={namespace}")
    found += items(host, f"{KINDS} -n {namespace}")
    assert not [item for item in found if "deletionTimestamp" in item["metadata"]], found
    return {item["metadata"]["uid"]: (item["metadata"]["name"], item.get("spec"), item.get("data")) for item in found}


def await_pods(host: Host, namespace: str, count: int) -> None:
    wait_for(f"{count} pods", lambda: len(items(host, f"pods -n {namespace}")) == count)


def fill(host: Host, namespace: str) -> None:
    create = f"kubectl -n {namespace} create"
    host.run(f"{create} namespace {namespace}")
    host.run(f"{create} deployment web --image web --replicas 2")
    for name, finalizers in (("plain", []), ("guarded", ["example.com/guard"])):
        host.run(f"{create} secret generic {name} --from-literal password={name}")
        metadata = {"name": name, "finalizers": finalizers}
        widget = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "spec": {"size": 3}}
        host.run(f"{create} --filename -", json.dumps(widget))
    await_pods(host, namespace, 2)
    wait_for("the CA's ConfigMap", lambda: items(host, f"configmaps -n {namespace}"))


def delete_shop(host: Host) -> None:
    host.run("kubectl delete namespace shop --wait=false")
    guarded = "-n shop widget guarded"
    wait_for("the widget's deletion", lambda: "deletionTimestamp" in host.run(f"kubectl get {guarded} --output json"))
    host.run(f"kubectl patch {guarded} --type merge --patch-file /dev/stdin", '{"metadata": {"finalizers": null}}')
    wait_for("the namespace to go", lambda: "NotFound" in host.attempt("kubectl get namespace shop").stderr)


def play() -> None:
    host = Host(os.getpid())
    with phase("the API server, the controller manager and a backup chain start"):
        cluster = Aspen(host, size=1)
        aspen = f"aspen --addr {cluster.urls()}"
        server = ApiServer(host, f"--etcd-servers {cluster.urls()} --advertise-address 192.0.2.1")
        server.write_kubeconfig(Path(".kube/config"))
        host.run("kubectl create --filename -", json.dumps(WIDGETS))
        wait_for("the custom resource", lambda: host.succeeds("kubectl get widgets"))
        host.start("manager", "kube-controller-manager --kubeconfig .kube/config --secure-port 0 --leader-elect=false")
        Path("chain").mkdir()
        host.start("follow", f"{aspen} backup --follow chain/")
        wait_for("the chain", lambda: host.succeeds("aspen backup --check chain/"))
    with phase("two namespaces get a Deployment, Secrets and custom resources"):
        fill(host, "shop-test")
        fill(host, "shop")
        host.run(f"kubectl -n shop create service nodeport web --tcp 80 --node-port {NODE_PORT}")
        before, second = objects(host, "shop"), int(time.time()) + 1
        wait_for("the next second", lambda: time.time() > second)
    with phase("one is deleted, the other loses a Secret, and the history is compacted"):
        host.run("kubectl -n shop-test delete secret plain")
        delete_shop(host)
        history = "aspen history /registry/namespaces/shop --keys-only --backup chain/"
        wait_for("the chain to have the deletion", lambda: "delete" in host.run(history))
        revision = json.loads(host.run(f"{aspen} --json put marker now"))["revision"]
        host.run(f"{aspen} compact {revision}")
    with phase("one command brings it back with its UIDs, and writes no key of the other"):
        selection = "--key /registry/namespaces/shop --match /registry/*/shop/"
        print(host.run(f"{aspen} restore chain/ --deleted --at @{second} {selection}"))
        assert objects(host, "shop") == before
        assert "shop-test" not in host.run(f"{aspen} history --prefix /registry/ --keys-only --from {revision}")
    with phase("the controllers keep the objects, and scale the Deployment"):
        host.run("kubectl -n shop scale deploy/web --replicas 5")
        await_pods(host, "shop", 5)
        assert objects(host, "shop").keys() == before.keys()
    with phase("the API server reserves the NodePort again at its start"):
        server.program.crash()
        server.start()
        refused = host.attempt(f"kubectl create service nodeport other --tcp 80 --node-port {NODE_PORT}")
        assert "already allocated" in refused.stderr, refused


if __name__ == "__main__":
    run(play)
