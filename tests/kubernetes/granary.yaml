# Granary with ordinary probes, a volume for each node, and no hooks. `deployment.py` fills in the parameters.
apiVersion: v1
kind: ConfigMap
metadata: {name: granary}
data:
  granary.toml: |
    [cluster]
    seeds = ["granary-node-0.granary-node:7461", "granary-node-1.granary-node:7461", "granary-node-2.granary-node:7461"]
    [node]
    data_dir = "/data"
    listen = "0.0.0.0:7461"
    [router]
    listen = "0.0.0.0:7460"
    [query]
    listen = "0.0.0.0:7462"
    [metrics]
    listen = "0.0.0.0:7463"
    [object_store]
    url = "s3://lake/granary"
    s3_endpoint = "http://object-store:8333"
    s3_region = "us-east-1"
    s3_allow_http = true
---
apiVersion: v1
kind: Service
metadata: {name: granary-node}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # the nodes find each other by name before they are ready
  selector: {app: granary, role: node}
  ports: [{name: peer, port: 7461}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: granary-node}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: granary, role: node}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: granary-node}
spec:
  serviceName: granary-node
  replicas: $nodes
  podManagementPolicy: Parallel # a node is ready only when the cluster is there
  selector: {matchLabels: {app: granary, role: node}}
  template:
    metadata: {labels: {app: granary, role: node}}
    spec:
      securityContext: {fsGroup: 10001, runAsNonRoot: true}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {role: node}}}
      containers:
      - name: granary
        image: $image
        args: [node, --config, /etc/granary/granary.toml]
        ports: [{name: peer, containerPort: 7461}, {name: metrics, containerPort: 7463}]
        livenessProbe: {httpGet: {path: /livez, port: metrics}}
        readinessProbe: {httpGet: {path: /readyz, port: metrics}}
        resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: $node_memory}}
        securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /etc/granary}]
      volumes: [{name: config, configMap: {name: granary}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], storageClassName: $disk, resources: {requests: {storage: $disk_size}}}
---
apiVersion: v1
kind: Service
metadata: {name: granary}
spec:
  selector: {app: granary, role: router}
  ports: [{name: api, port: 7460}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: granary-router}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: granary, role: router}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: granary-router}
spec:
  replicas: 2
  selector: {matchLabels: {app: granary, role: router}}
  template:
    metadata: {labels: {app: granary, role: router}}
    spec:
      securityContext: {runAsNonRoot: true}
      containers:
      - name: granary
        image: $image
        args: [router, --config, /etc/granary/granary.toml]
        ports: [{name: api, containerPort: 7460}]
        livenessProbe: {httpGet: {path: /livez, port: api}}
        readinessProbe: {httpGet: {path: /readyz, port: api}}
        resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: $router_memory}}
        securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: config, mountPath: /etc/granary}]
      volumes: [{name: config, configMap: {name: granary}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: granary-compactor}
spec:
  replicas: 1
  selector: {matchLabels: {app: granary, role: compactor}}
  template:
    metadata: {labels: {app: granary, role: compactor}}
    spec:
      securityContext: {runAsNonRoot: true}
      containers:
      - name: granary
        image: $image
        args: [compactor, --config, /etc/granary/granary.toml]
        envFrom: [{secretRef: {name: object-store}}]
        ports: [{name: metrics, containerPort: 7463}]
        livenessProbe: {httpGet: {path: /livez, port: metrics}}
        readinessProbe: {httpGet: {path: /readyz, port: metrics}}
        resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: $compactor_memory}}
        securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: config, mountPath: /etc/granary}]
      volumes: [{name: config, configMap: {name: granary}}]
---
apiVersion: v1
kind: Service
metadata: {name: granary-query}
spec:
  selector: {app: granary, role: query}
  ports: [{name: query, port: 7462}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: granary-query}
spec:
  replicas: 1
  selector: {matchLabels: {app: granary, role: query}}
  template:
    metadata: {labels: {app: granary, role: query}}
    spec:
      securityContext: {runAsNonRoot: true}
      containers:
      - name: granary
        image: $image
        args: [query, --config, /etc/granary/granary.toml]
        envFrom: [{secretRef: {name: object-store}}]
        ports: [{name: query, containerPort: 7462}, {name: metrics, containerPort: 7463}]
        livenessProbe: {httpGet: {path: /livez, port: metrics}}
        readinessProbe: {httpGet: {path: /readyz, port: metrics}}
        resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: $query_memory}}
        securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: config, mountPath: /etc/granary}, {name: tmp, mountPath: /tmp}]
      volumes: [{name: config, configMap: {name: granary}}, {name: tmp, emptyDir: {}}] # /tmp is for queries that spill
