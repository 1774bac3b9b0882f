"""The scenario of tests/e2e/deploy/run.sh."""

import json
import os
from pathlib import Path

from api_server import ApiServer
from containers import (
    DATA,
    REPOSITORY,
    SECRETS,
    Container,
    add_switch,
    await_voters,
    from_compose,
    publish_names,
    write_secret,
)
from host import Host, wait_for
from scenario import phase, run


def apply_manifest(host: Host) -> dict[tuple[str, str], dict]:
    """Returns the objects as an API server has stored them."""
    store = host.start("store", "aspen-node")
    server = ApiServer(host, "--etcd-servers http://127.0.0.1:4600 --advertise-address 192.0.2.1")
    server.write_kubeconfig(Path(".kube/config"))
    host.run("kubectl create namespace store")
    host.run("kubectl label namespace store pod-security.kubernetes.io/warn=restricted")
    apply = "kubectl -n store apply --validate=strict --warnings-as-errors --output json --filename"
    objects = json.loads(host.run(f"{apply} {REPOSITORY}/deploy/statefulset.yaml"))["items"]
    server.program.crash()
    store.crash()
    return {(item["kind"], item["metadata"]["name"]): item["spec"] for item in objects}


def from_stateful_set(host: Host, objects: dict[tuple[str, str], dict]) -> list[Container]:
    stateful_set = objects["StatefulSet", "aspen"]
    service, pod = objects["Service", stateful_set["serviceName"]], stateful_set["template"]["spec"]
    assert service["clusterIP"] == "None" and service["publishNotReadyAddresses"]
    assert service["selector"] == stateful_set["template"]["metadata"]["labels"]
    assert stateful_set["podManagementPolicy"] == "Parallel"
    (container,), (secret,), (claim,) = pod["containers"], pod["volumes"], stateful_set["volumeClaimTemplates"]
    mounts = {mount["mountPath"]: mount["name"] for mount in container["volumeMounts"]}
    assert mounts == {DATA: claim["metadata"]["name"], SECRETS: secret["name"]}
    for name in ("cluster-secret", "http-token"):
        write_secret(Path("secret", name), secret["secret"]["defaultMode"])
    environment = {variable["name"]: variable["value"] for variable in container["env"]}
    names = [f"aspen-{ordinal}.{stateful_set['serviceName']}" for ordinal in range(stateful_set["replicas"])]
    return [Container(host, name, container["args"], environment, Path("secret")) for name in names]


def await_readiness(pods: list[Container], objects: dict[tuple[str, str], dict]) -> None:
    (container,) = objects["StatefulSet", "aspen"]["template"]["spec"]["containers"]
    probe = container["readinessProbe"]["httpGet"]
    (port,) = (port["containerPort"] for port in container["ports"] if port["name"] == probe["port"])
    wait_for("the pods to be ready", lambda: all(pod.get(port, probe["path"]) for pod in pods))


def compose(host: Host) -> None:
    with phase("docker-compose accepts the Compose file"):
        a, b, c = nodes = from_compose(host)
    with phase("its nodes wait for names that resolve late, and for a node with another secret"):
        secret = c.secrets / "cluster-secret"
        secret.rename("right-secret")
        write_secret(secret)
        for node in nodes:
            node.start()
        a.await_log(f"{b.name}:4601 does not resolve")
        publish_names(nodes)
        a.await_log(f"{c.name}:4601 has a different cluster secret")
        c.await_log(f"{a.name}:4601 has a different cluster secret")
        for node in nodes:
            node.assert_has_no_cluster()
        c.stop()
    with phase("with the same secret they form one cluster"):
        Path("right-secret").rename(secret)
        c.start()
        cluster_id = await_voters(nodes, {1, 2, 3})
        a.aspen("put greeting hello")
        b.host.run(f"env {b.environment} {b.health_check}")
    with phase("the first node loses its volume, and replaces its old member"):
        a.lose_volume()
        a.start()
        assert await_voters(nodes, {2, 3, 4}) == cluster_id
        assert a.aspen("get greeting") == "hello"
    for node in nodes:
        node.program.crash()


def kubernetes(host: Host) -> None:
    with phase("an API server accepts the StatefulSet"):
        objects = apply_manifest(host)
        a, b, c = pods = from_stateful_set(host, objects)
    with phase("its pods form one cluster"):
        publish_names(pods)
        for pod in pods:
            pod.start()
        await_readiness(pods, objects)
        cluster_id = await_voters(pods, {1, 2, 3})
        a.aspen("put greeting hello")
    with phase("all pods come back at new addresses"):
        for pod in pods:
            pod.program.crash()
            pod.move()
        publish_names(pods)
        for pod in pods:
            pod.start()
        assert await_voters(pods, {1, 2, 3}) == cluster_id
        assert c.aspen("get greeting") == "hello"
    with phase("two pods lose their volumes while the third is down, and start no second cluster"):
        c.program.crash()
        for pod in (a, b):
            pod.lose_volume()
        for pod in (a, b):
            pod.start()
        for pod in (a, b):
            pod.await_log(f"its cluster: {c.name}:4601 is not reachable")
            pod.assert_has_no_cluster()


def play() -> None:
    host = Host(os.getpid())
    add_switch(host)
    compose(host)
    kubernetes(host)


run(play)
