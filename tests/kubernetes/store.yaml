# SeaweedFS as the object store. It keeps its objects while it is scaled to zero.
apiVersion: v1
kind: Secret
metadata: {name: object-store}
stringData:
  AWS_ACCESS_KEY_ID: granary
  AWS_SECRET_ACCESS_KEY: granary-secret
---
apiVersion: v1
kind: ConfigMap
metadata: {name: object-store}
data:
  # An administrator's bucket is created with its first object.
  s3.json: |
    {"identities": [{"name": "granary", "actions": ["Admin"],
      "credentials": [{"accessKey": "granary", "secretKey": "granary-secret"}]}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: object-store}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: object-store}
spec:
  selector: {app: object-store}
  ports: [{name: s3, port: 8333}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: object-store}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: object-store}}
  template:
    metadata: {labels: {app: object-store}}
    spec:
      terminationGracePeriodSeconds: 2
      securityContext: {fsGroup: 10001, runAsNonRoot: true}
      containers:
      - name: weed
        image: $store_image
        command: [weed, -logtostderr, server, -dir=/data, -ip=127.0.0.1, -ip.bind=0.0.0.0, -filer, -s3,
                  -s3.config=/config/s3.json, -master.volumeSizeLimitMB=64, -volume.max=64]
        ports: [{name: s3, containerPort: 8333}]
        readinessProbe: {httpGet: {path: /healthz, port: s3}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /config}, {name: tmp, mountPath: /tmp}]
      volumes:
      - {name: data, persistentVolumeClaim: {claimName: object-store}}
      - {name: config, configMap: {name: object-store}}
      - {name: tmp, emptyDir: {}}
