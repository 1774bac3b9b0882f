# Kubernetes takes its time to begin, and a minute to notice that a machine is gone.
PATIENCE = 600

machines_by_id = {1: node1, 2: node2, 3: node3}


def kubectl(machine, command):
    return machine.succeed(f"k3s kubectl {command}")


def wait_for_kubectl(machine, command):
    wait(machine, f"k3s kubectl --request-timeout=10s {command}")


start_all()
wait_until_serving(node1, node2, node3)

with subtest("three API servers form one cluster, with its state in Aspen"):
    for machine in machines_by_id.values():
        machine.wait_for_unit("k3s.service")
    for machine in machines_by_id.values():
        for id in machines_by_id:
            wait_for_kubectl(machine, f"wait --for=condition=Ready --timeout=5s node/node{id}")
    node1.succeed("aspen get /registry/minions/node3 > /dev/null")

check_kubernetes_store(node1, "/registry/minions/node3")

with subtest("what is told to one of them holds for all"):
    kubectl(node1, "create namespace shop")
    kubectl(node2, "create configmap colours --namespace=shop --from-literal=sky=blue")
    sky = "get configmap colours --namespace=shop --output=jsonpath={.data.sky}"
    for machine in machines_by_id.values():
        assert kubectl(machine, sky) == "blue"
    kubectl(node3, "create deployment before --namespace=shop --image=test.local/pause:local --replicas=3")
    wait_for_kubectl(node1, "rollout status deployment/before --namespace=shop --timeout=5s")

with subtest("Kubernetes goes on when the machine of Aspen's leader crashes"):
    leader = leader_id(node1)
    crashed = machines_by_id.pop(leader)
    others = list(machines_by_id.values())
    crashed.crash()
    for machine in others:
        wait_for_kubectl(machine, sky)
    wait_for_kubectl(others[0], "label namespace shop leader=crashed --overwrite")
    # Its pods go to machines that are there.
    wait_for_kubectl(others[1], f"wait --for=condition=Ready=Unknown --timeout=5s node/node{leader}")
    kubectl(others[1], "create deployment after --namespace=shop --image=test.local/pause:local --replicas=2")
    wait_for_kubectl(others[0], "rollout status deployment/after --namespace=shop --timeout=5s")

with subtest("the machine comes back"):
    crashed.start()
    wait_until_serving(crashed)
    wait_for_kubectl(crashed, f"wait --for=condition=Ready --timeout=5s node/node{leader}")
    wait_for_kubectl(crashed, "rollout status deployment/after --namespace=shop --timeout=5s")
