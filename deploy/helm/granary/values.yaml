# docs/operations/kubernetes.md explains how to use these values.

# Runs without a bucket: one pod of SeaweedFS then has the only copy of the history and the backup. NOT FOR PRODUCTION.
trial: false

# The prefix of all names. Defaults to the release's name, with "-granary" unless it has that word.
fullnameOverride: ""
clusterDomain: cluster.local

# No image is published. `deploy/docker/build` creates this one.
image:
  repository: localhost/granary
  # Defaults to the chart's appVersion. Each component can have another one, in `imageTag`.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# After the installation, only a restore can change them.
cluster:
  # 12 suit 3 to 12 nodes. For a cluster that will be larger, see docs/operations/cluster.md.
  shards: 12
  # Replicas of each shard: 3, 5 or 7.
  replicas: 3

# Keys of docs/reference/config.md for all processes, such as {log: {format: json}}. Each component has `config`, too.
config: {}

# Besides what is listed, nodes, routers, compactors, query, consumers and controller each accept:
#   imageTag, config, env, volumes, volumeMounts, podLabels, podAnnotations, nodeSelector, tolerations, affinity,
#   topologySpreadConstraints, priorityClassName, serviceAccount.name (an existing one), serviceAccount.annotations,
#   probes.{liveness,readiness,startup}.{initialDelaySeconds,periodSeconds,timeoutSeconds,failureThreshold}
# A process sizes its caches by its memory limit. CPU limits only add latency.
nodes:
  # The controller adds nodes, or drains and removes them. Never scale the StatefulSet.
  count: 3
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 2Gi}
  storage:
    # Defaults to the default storage class. Only a restore can change it.
    className: ""
    # Can be raised if the storage class allows it.
    size: 20Gi
    # Only for tools that use `helm template`, such as Argo CD: set it to the first `size` before you raise that.
    initialSize: ""
  # With `required`, two nodes never share a machine. Use that in production.
  antiAffinity: preferred
  zones:
    # Spreads the nodes, and the replicas of each shard, over zones. Every machine needs the label.
    enabled: false
    label: topology.kubernetes.io/zone
  # How long a node must have been ready before another one may be stopped.
  minReadySeconds: 10

routers:
  count: 2
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 512Mi}
  # `count` is the minimum. The target is in percent of the CPU request.
  autoscaling: {enabled: false, maxCount: 10, targetCPUUtilization: 50}
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  service: {type: ClusterIP, annotations: {}}
  # Ingress controllers speak one protocol to a backend, so HTTP and gRPC have a host each. An empty host has no ingress.
  ingress: {className: "", httpHost: "", grpcHost: "", tlsSecret: "", annotations: {}, grpcAnnotations: {}}

compactors:
  # A second one is safe, but does the same work again.
  count: 1
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 1Gi}

query:
  count: 1
  resources:
    requests: {cpu: 250m, memory: 2Gi}
    limits: {memory: 2Gi}
  # For queries that do not fit into memory. Without a storage class it is on the machine's disk.
  spill: {sizeGi: 16, className: ""}
  autoscaling: {enabled: false, maxCount: 4, targetCPUUtilization: 80}
  disruptionBudget: {enabled: true, maxUnavailable: 1}
  service: {type: ClusterIP, annotations: {}}
  ingress: {className: "", httpHost: "", grpcHost: "", tlsSecret: "", annotations: {}, grpcAnnotations: {}}

# They read the topics of sources, and run only with `kafka.connections`.
consumers:
  # They divide the partitions of each topic between them.
  count: 2
  # Each consumer needs about 40 MB for each source.
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 512Mi}
  disruptionBudget: {enabled: true, maxUnavailable: 1}

kafka:
  # The Kafka clusters that sources can name, with the keys of docs/guides/kafka.md, such as
  # {prod: {brokers: ["kafka:9092"]}}. They are stored in a ConfigMap, and a change restarts no pod.
  connections: {}
  # Names of secrets with passwords and certificates. Each entry is the file /etc/granary/kafka-secrets/NAME/ENTRY.
  existingSecrets: []

controller:
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 256Mi}

objectStore:
  # Such as s3://bucket/prefix, gs://… or az://…; needed unless `trial`. Choose it before the installation: the history is not moved.
  url: ""
  region: us-east-1
  # For an S3 service other than Amazon's.
  endpoint: ""
  # A secret with variables such as AWS_ACCESS_KEY_ID, GOOGLE_SERVICE_ACCOUNT_KEY or AZURE_STORAGE_ACCOUNT_KEY.
  # Without it, the service accounts need the permissions.
  existingSecret: ""
  # The object store of a `trial`.
  bundled:
    image: docker.io/chrislusf/seaweedfs:4.18
    storage: {className: "", size: 20Gi}
    resources:
      requests: {cpu: 100m, memory: 256Mi}
      limits: {memory: 1Gi}

# The compactor's continuous backup. See docs/operations/backup.md.
backup:
  enabled: true
  # Defaults to the warehouse. Endpoint and credentials are those of `objectStore`.
  url: ""
  retention: 7d
  baseInterval: 1d
  verifyInterval: 1d
  # On S3, feature groups with a KmsKeyId need it.
  kmsKeyId: ""
  # For the verification and for a restore: about three shards, and the log since the last base but one. Without a
  # storage class it is on the machine's disk, and a pod that needs more is evicted.
  temp: {sizeGi: 20, className: ""}

# Encrypts the volumes, the backup and temporary files. Read docs/operations/encryption.md first. The chart never creates a key.
encryption:
  # A secret whose entry `keys` is the key file. Another name restarts the pods, which rotates the key.
  existingSecret: ""
  # The ARN of a KMS key. The service accounts of nodes, compactors and query services need kms:Encrypt and kms:Decrypt.
  kmsKeyId: ""
  # Lets nodes run on volumes from before the encryption, until these volumes are replaced.
  allowUnencrypted: false

# Read "Restore" in docs/operations/kubernetes.md first. The chart never deletes a volume.
restore:
  # A new name, such as r1, replaces the nodes by empty ones to restore into. KEEP IT afterwards: it names their volumes.
  name: ""
  # The number of the Helm revision that restores: 1 for an installation, otherwise one more than `helm status` shows.
  # In all other revisions the values below have no effect.
  confirm: 0
  # Claims of old nodes that have kept their data, such as [data-granary-node-0]. Their last writes are restored, too.
  salvageClaims: []
  # Keeps the nodes, and restores only the shards without a majority. The meta group must have its majority.
  lostShards: false
  # Whether the old nodes are frozen first, so that no write is lost: `always`, `never`, or with `auto` if `cluster` or
  # the storage class changes. Only a cluster that works can be frozen.
  freeze: auto
  # Goes on although a table has lost events that the backup cannot supply.
  acceptTableLoss: false
  # Copies the store whose objectStore.url is `source`, optionally as of a time such as "2027-01-01T12:00:00Z".
  # A moment within an online load, a revert or a purge needs `acceptUnfinishedJobs`.
  # `tables: false` leaves out the history of all feature groups, and `withoutTables` that of the listed groups.
  clone: {source: "", at: "", tables: true, withoutTables: [], acceptUnfinishedJobs: false}
  resources:
    requests: {cpu: 250m, memory: 2Gi}
    limits: {memory: 2Gi}

auth:
  # A secret with the entries of the one that the chart creates otherwise. Tools that use `helm template` need it.
  existingSecret: ""
  # Principals, or `role:` and a role, that may do everything.
  administrators: [admin]
  # Accepts the tokens of Kubernetes's service accounts.
  serviceAccounts:
    enabled: false
    # `kubectl get --raw /.well-known/openid-configuration` shows it.
    issuer: https://kubernetes.default.svc.cluster.local
    audience: granary
  # Other issuers of tokens by their names, with the keys of docs/operations/security.md.
  issuers: {}

tls:
  enabled: true
  # `required`, or `permissive`, which also accepts plain text. Defaults to `required`, except that a release which has
  # accepted plain text stays permissive until you set this.
  mode: ""
  # A secret with tls.crt, tls.key and ca.crt. Without it, cert-manager issues the certificate if it is installed, and
  # otherwise the chart creates one for ten years. Tools that use `helm template` need one of the first two.
  existingSecret: ""
  certManager:
    # Defaults to a CA of this release. Whoever else can use the issuer can read and write everything.
    issuerRef: {}
    # Names by which clients call Granary, besides those of the services; also for the chart's own certificate.
    dnsNames: []
    duration: 2160h

networkPolicy:
  # Lets only Granary's pods, and `peers`, reach the nodes and the bundled object store.
  restrictPeers: true
  # Other pods that call the nodes directly, such as those with the Rust client.
  peers: []
  # Also restricts all other ports, to `clients` and `scrapers`.
  enabled: false
  # Who may reach routers and query services. By default the pods of this namespace.
  clients: [{podSelector: {}}]
  # Who may reach the ports with metrics, which include the routers' only port.
  scrapers: []

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}

# See docs/operations/monitoring.md.
monitoring:
  # The label `job` of this cluster's metrics. Defaults to NAMESPACE/NAME.
  job: ""
  # Adds prometheus.io/* to the pods. The scraper still needs the key `metrics-id`.
  scrapeAnnotations: false
  # This and `prometheusRule` need the Prometheus Operator. `labels` are those by which your Prometheus selects them.
  serviceMonitor: {enabled: false, labels: {}, interval: 30s}
  prometheusRule:
    enabled: false
    labels: {}
    # Added to each alert, for routing.
    alertLabels: {}
    # Names of alerts to leave out.
    disabled: []
    # Where your people can read this directory of the repository.
    runbookUrl: docs/operations/runbooks
  # A ConfigMap for Grafana's sidecar. One release is enough: the dashboards show all clusters.
  dashboards: {enabled: false, labels: {grafana_dashboard: "1"}, annotations: {}}
  freshness:
    # The share `target` of each feature group's events must be in Parquet this soon: 5, 10, 15, 30, 60, 300, 900, 3600.
    objectiveSeconds: 60
    target: 0.99
    # How old the newest event of a feature group may be, such as {clicks: 600, users: 93600}.
    maxAgeSeconds: {}
