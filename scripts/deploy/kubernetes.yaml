# Three nodes in Kubernetes. First create the passwords, then apply this file:
#   kubectl create secret generic seshat --from-literal=password=... --from-literal=cluster-secret=...
#   kubectl apply -f scripts/deploy/kubernetes.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: seshat
data:
  seshat.toml: |
    [node]
    profile = "applications"
    client_addr = "0.0.0.0:6379"
    internal_addr = "0.0.0.0:7379"
    data_dir = "/var/lib/seshat/data"

    [cluster]
    initial_members = [
      {id = 1, addr = "seshat-0.seshat:7379"},
      {id = 2, addr = "seshat-1.seshat:7379"},
      {id = 3, addr = "seshat-2.seshat:7379"},
    ]

    [admin]
    http_addr = "0.0.0.0:9090"
---
# Gives each node a name: seshat-0.seshat and so on. Nodes need the names before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: seshat
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: seshat}
  ports:
    - {name: clients, port: 6379}
    - {name: nodes, port: 7379}
    - {name: http, port: 9090}
---
# With one node down, the other two are a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: seshat
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: seshat}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: seshat
spec:
  serviceName: seshat
  replicas: 3
  # The first start needs a majority, so the nodes must not wait for each other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: seshat}
  template:
    metadata:
      labels: {app: seshat}
    spec:
      # Otherwise the variables for the service would look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise each mount makes all files writable for the group, and PostgreSQL refuses its data.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: seshat}
      containers:
        - name: seshat
          image: seshat
          # Pod seshat-0 is node 1. `$@` are the args. The Dockerfile explains `env`.
          command:
            - sh
            - -c
            - exec env --block-signal=TERM seshat --id $((${HOSTNAME##*-} + 1)) --advertise-client-addr $HOSTNAME.seshat:6379 "$@"
            - seshat
          args: ["--config", "/etc/seshat/seshat.toml"]
          env:
            - name: SESHAT_CLIENT_REQUIREPASS
              valueFrom:
                secretKeyRef: {name: seshat, key: password}
            - name: SESHAT_CLUSTER_SECRET
              valueFrom:
                secretKeyRef: {name: seshat, key: cluster-secret}
          ports:
            - {name: clients, containerPort: 6379}
            - {name: nodes, containerPort: 7379}
            - {name: http, containerPort: 9090}
          # Also succeeds while the node starts, and when a majority is lost: a restart would not help then.
          livenessProbe:
            httpGet: {path: /live, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The node serves clients, and is less than a second behind.
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/seshat}
            - {name: settings, mountPath: /etc/seshat}
      volumes:
        - name: settings
          configMap: {name: seshat}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
