# docs/kubernetes.md explains how to use this chart.

image:
  # Where you have pushed the image of scripts/deploy/Dockerfile.
  repository: seshat
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes: 3 or more, or 1 for development. Lower it only with `helm upgrade`.
replicas: 3
# Only a new cluster uses `shards` and `replicationFactor`. `seshat reshard` changes the shards later.
shards: 1
replicationFactor: 3

# A Secret with the keys `password` and `cluster-secret`. Default: the chart makes one with random values, and
# keeps it. Tools that only render the chart, such as Argo CD, need a Secret of your own.
existingSecret: ""

# Each Secret needs the keys tls.crt, tls.key and ca.crt, as cert-manager makes them. Nodes notice a renewal.
tls:
  clients:
    # Makes TLS mandatory on the ports 6379 and 5432. The certificate needs the names NAME.NAMESPACE.svc and
    # *.NAME-nodes.NAMESPACE.svc.
    # NAME is the name of the Service for clients.
    secret: ""
    # Whether Redis clients need a certificate: "no", "optional" or "yes".
    authenticate: "no"
  peers:
    # Certificates for TLS between the nodes, from an authority of their own. Default: the nodes derive
    # certificates from `cluster-secret`. docs/kubernetes.md says how to change this later.
    secret: ""
    # The name in its certificate.
    serverName: seshat-node

sql:
  # PostgreSQL on port 5432. The image must be built with SQL=1.
  enabled: false
  # The size of /dev/shm. It counts toward the memory limit.
  sharedMemory: 256Mi
  # A Secret whose key `password` is the password of the superuser postgres. Default: there is no superuser.
  superuserSecret: ""
  # The Service NAME-sql.
  service:
    type: ClusterIP
    annotations: {}

# Further settings of seshat.toml.example, such as `log.format: json`. They override those of the chart.
# On the command line, write --set 'settings.log\.format=json'.
settings: {}

# A node uses half of the memory limit, unless `settings` has storage.memory_mb.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# The volume of each node. Kubernetes allows no later change of these values.
storage:
  size: 20Gi
  className: ""

# How to spread the nodes: DoNotSchedule insists on it, and ScheduleAnyway only prefers it.
spread:
  hosts: DoNotSchedule
  zones: ScheduleAnyway
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
podAnnotations: {}

disruptionBudget:
  enabled: true
  maxUnavailable: 1

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}

backup:
  # A URL such as s3://bucket/kv, or /backups with `claim`. Default: no backups.
  to: ""
  schedule: "17 * * * *"
  keep: 24
  # A Secret with variables for rclone, such as AWS_ACCESS_KEY_ID (docs/backup.md).
  secret: ""
  # A PersistentVolumeClaim, which the job mounts at /backups.
  claim: ""
  resources:
    requests: {cpu: 100m, memory: 512Mi}

monitoring:
  # A PodMonitor and a PrometheusRule for the Prometheus operator, and a ConfigMap with Grafana's dashboard.
  enabled: false
  # The labels by which your Prometheus selects them, such as `release: prometheus`.
  labels: {}

# The pods mount their volumes, but start no node: for `seshat recover` and `seshat restore`.
maintenance: false
