# docs/operations/chaos.md explains how to use these values.
# The defaults fit `helm install granary deploy/helm/granary` in the same namespace.

# It needs the programs `granary` and `granary-chaos`.
image:
  repository: localhost/granary-chaos
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

target:
  # With https:// the Jobs use TLS.
  endpoint: https://granary:7460
  # If it is empty, the offline store is not checked.
  queryEndpoint: https://granary-query:7462
  # A secret with an access key, and the names of its two entries. An empty name sends no key.
  accessKey: {secret: granary-keys, idKey: admin-id, secretKey: admin-secret}
  # A secret with the roots to trust. Only this entry is mounted. Leave the name empty without TLS.
  ca: {secret: granary-tls, key: ca.crt}

# Measures throughput and latency.
bench:
  enabled: true
  workload: W1
  rate: 100
  seconds: 300
  # More flags of `granary bench`, such as [--output, json].
  args: []
  resources:
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 1Gi}

# Records a history and checks it. seconds x clients x rate may be 500,000 at most.
history:
  enabled: true
  seconds: 300
  clients: 8
  # Calls per second and client.
  rate: 25
  # A volume claim that keeps the history's file. Without it, only the report in the log remains.
  existingClaim: ""
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 2Gi}

# How much longer than its `seconds` a Job may take, to start, load records and make its final checks.
graceSeconds: 1800

# For both Jobs. Tokens and client certificates are set by `env` and volumes.
serviceAccountName: ""
env: []
volumes: []
volumeMounts: []
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  seccompProfile: {type: RuntimeDefault}
