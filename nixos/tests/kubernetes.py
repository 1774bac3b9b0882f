# Kubernetes takes its time to begin.
PATIENCE = 600

start_all()
# The node starts only once its certificate is issued.
wait(node, "systemctl is-active aspen-ready.service")

with subtest("the API server keeps its state in Aspen"):
    wait(node, "kubectl wait --for=condition=Ready --timeout=5s node/node")
    node.succeed("kubectl create configmap colours --from-literal=sky=blue")
    node.succeed("aspen get /registry/configmaps/default/colours > /dev/null")

with subtest("a kubelet's certificate is refused"):
    kubelet = "/var/lib/kubernetes/secrets/kubelet-client"
    node.succeed(f"test -s {kubelet}.pem")
    node.fail(f"aspen --cert {kubelet}.pem --cert-key {kubelet}-key.pem get /registry/configmaps/default/colours")

check_kubernetes_store(node, "/registry/configmaps/default/colours")

with subtest("no etcd runs beside it"):
    node.fail("systemctl is-active etcd.service")

with subtest("it goes on after Aspen was killed"):
    node.succeed("systemctl kill --signal=KILL aspen.service")
    wait(node, "kubectl --request-timeout=10s get configmap colours")
    wait(node, "kubectl --request-timeout=10s label configmap colours aspen=killed --overwrite")
