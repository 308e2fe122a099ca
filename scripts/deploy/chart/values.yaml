# docs/kubernetes.md explains how to use this chart.

image:
  # Where you have pushed the image of scripts/deploy/Dockerfile.
  repository: seshat
  # Default: the chart's appVersion.
  tag: ""
  # Such as sha256:...; it overrides the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The name of the objects is RELEASE-seshat. These replace "seshat", or all of it. Do not change them later.
nameOverride: ""
fullnameOverride: ""
# Labels for all objects.
commonLabels: {}

# The number of nodes: 3 or more, or 1 for development. Lower it only with `helm upgrade`.
replicas: 3
# Only a new cluster uses `shards` and `replicationFactor`. `seshat reshard` changes the shards later.
shards: 1
replicationFactor: 3

# A Secret with the keys `password` and `cluster-secret`. Default: the chart makes one with random values, and
# keeps it.
existingSecret: ""

# Each Secret needs the keys tls.crt, tls.key and ca.crt, as cert-manager makes them. Nodes notice a renewal.
tls:
  clients:
    # Makes TLS mandatory on the ports for Redis clients and SQL. The certificate needs the names NAME.NAMESPACE.svc and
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
    loadBalancerSourceRanges: []
    annotations: {}

# Further settings of seshat.toml.example, such as `log.format: json`. They override those of the chart.
# On the command line, write --set 'settings.log\.format=json'.
# `cluster.budgets: "1=2gb:allkeys-lru"` makes database 1 of a new cluster a cache.
settings: {}

# A node uses half of the memory limit, unless `settings` has storage.memory_mb.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# The volume of each node. docs/kubernetes.md says how to enlarge it.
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
# For the pods of nodes and of jobs.
podLabels: {}
podAnnotations: {}
# Only for the pods of jobs, such as `sidecar.istio.io/inject: "false"`.
jobs:
  podLabels: {}
  podAnnotations: {}
  # Backups use backup.resources instead.
  resources:
    requests: {cpu: 100m, memory: 128Mi}

# Nodes and backups use it, for example for a cloud's role. It needs no rights in Kubernetes.
serviceAccount:
  create: false
  # Default: NAME if the chart creates it, and else "default".
  name: ""
  annotations: {}
  automount: false

# OpenShift chooses the ids itself: set runAsUser, runAsGroup and fsGroup to null. Do not change runAsUser later.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise each mount makes all files writable for the group, and PostgreSQL refuses its data.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# This also succeeds while the node starts, and when a majority is lost: a restart would not help then.
livenessProbe: {enabled: true, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
startupProbe: {enabled: false, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 60}
# An election is shorter than three periods, so it does not empty the Service. Updates need this probe.
readinessProbe: {periodSeconds: 2, timeoutSeconds: 3, failureThreshold: 3}
# With SQL, a node may need 55 s to stop.
terminationGracePeriodSeconds: 60

# For nodes and backups, in the form of Kubernetes: for example a disk for sql.archive_dir, or a proxy.
extraVolumes: []
extraVolumeMounts: []
extraEnvVars: []
# For nodes.
extraInitContainers: []
extraContainers: []

networkPolicy:
  # Only nodes may then reach the port for nodes.
  enabled: false
  # If false, clients must be in this namespace, and have the label NAME-client: "true".
  allowExternal: true
  # If false, pods reach only each other and DNS. Add your bucket to extraEgress.
  allowExternalEgress: true
  extraIngress: []
  extraEgress: []

disruptionBudget:
  enabled: true
  maxUnavailable: 1

# The Service for clients.
service:
  type: ClusterIP
  # Also for NAME-sql, such as PreferDualStack and [IPv6, IPv4]. Nodes listen on IPv6 if their pod has it.
  ipFamilyPolicy: ""
  ipFamilies: []
  loadBalancerSourceRanges: []
  annotations: {}

backup:
  # A URL such as s3://bucket/kv, or /backups with `claim`. Default: no backups.
  to: ""
  schedule: "17 * * * *"
  # The size of the feed, such as 1gb. With it, one pod archives each change of the keys (docs/backup.md), and makes
  # its backups by `every` instead of `schedule`.
  feed: ""
  every: 1h
  # A number, or "all" if the credentials may not delete.
  keep: 24
  # Further flags of `seshat backup`. With sql.archive_dir, [--archive, /mnt/wal] deletes old WAL.
  extraArgs: []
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
  # Prometheus logs in as the user seshat-metrics, and may only run INFO. This Secret has its `password`.
  # Default: the chart makes NAME-prometheus.
  existingSecret: ""
  # With tls.clients, Prometheus uses HTTPS. Further fields for its tlsConfig, such as `cert` and `keySecret`.
  tlsConfig: {}

# The pods mount their volumes, but start no node: for `seshat recover` and `seshat restore`.
maintenance: false
