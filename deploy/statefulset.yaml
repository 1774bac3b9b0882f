# Three nodes of Aspen on Kubernetes. docs/operating/containers.md says how to create the Secret `aspen`.

# The settings that both the node and `aspen` inside its pod read. The CA, the certificates and the node's token follow from the cluster secret.
apiVersion: v1
kind: ConfigMap
metadata:
  name: aspen
data:
  aspen.toml: |
    http_addr = "[::]:4600"
    auto_tls = true
---
# Gives each pod its name. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: aspen-peers
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: aspen
  ports:
    - { name: peer, port: 4601, protocol: UDP }
---
# Clients connect here.
apiVersion: v1
kind: Service
metadata:
  name: aspen
spec:
  ipFamilyPolicy: PreferDualStack
  selector:
    app.kubernetes.io/name: aspen
  ports:
    - { name: client, port: 4600 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: aspen
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: aspen
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: aspen
spec:
  serviceName: aspen-peers
  # --initial-cluster lists one name for each replica.
  replicas: 3
  # No pod becomes ready alone.
  podManagementPolicy: Parallel
  # A node that has replaced a member is ready a few seconds before it votes.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: aspen
  template:
    metadata:
      labels:
        app.kubernetes.io/name: aspen
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set variables that begin with ASPEN_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: aspen
      containers:
        - name: aspen
          image: localhost/aspen:0.3.0
          args:
            - --initial-cluster=aspen-0.aspen-peers,aspen-1.aspen-peers,aspen-2.aspen-peers
            # The names of the Service, for the certificates.
            - --allowed-hosts=aspen,aspen.$(NAMESPACE),aspen.$(NAMESPACE).svc,aspen.$(NAMESPACE).svc.cluster.local
            - --metrics-addr=[::]:2381
          env:
            # The node and `aspen` find the cluster secret in /run/secrets by themselves.
            - { name: ASPEN_CONFIG, value: /etc/aspen/aspen.toml }
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
          ports:
            - { name: client, containerPort: 4600 }
            - { name: peer, containerPort: 4601, protocol: UDP }
            - { name: metrics, containerPort: 2381 }
          # There is no liveness probe, because a new node opens its TCP ports only once it has found its cluster.
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 5
          resources:
            requests: { cpu: 100m, memory: 512Mi }
            # Without a limit, the node would size its caches and queues for the whole host.
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secrets, mountPath: /run/secrets, readOnly: true }
            - { name: settings, mountPath: /etc/aspen, readOnly: true }
      volumes:
        - name: settings
          configMap: { name: aspen }
        - name: secrets
          secret:
            secretName: aspen
            # 0440
            defaultMode: 288
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
