{{- if not .Values.objectStore.url }}
{{- $volume := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (print (include "granary.fullname" .) "-object-store") }}
{{- if not (or .Values.trial $volume) }}
{{- fail "set objectStore.url to a bucket for the history and the backup, or trial=true to keep both on one volume" }}
{{- end }}
{{- $store := .Values.objectStore.bundled }}
apiVersion: v1
kind: Service
metadata: {{- include "granary.metadata" (list . "object-store") | nindent 2 }}
spec:
  selector: {{- include "granary.componentLabels" (list . "object-store") | nindent 4 }}
  ports: [{name: s3, port: 8333}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "granary.metadata" (list . "object-store") | nindent 2 }}
  # Like the volumes of the nodes.
  annotations: {helm.sh/resource-policy: keep}
spec: {{- include "granary.claim" (list $store.storage.className $store.storage.size) | nindent 2 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "granary.metadata" (list . "object-store") | nindent 2 }}
  annotations: {kubernetes.io/description: "Not for production: this pod has the only copy of the history."}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "granary.componentLabels" (list . "object-store") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "granary.componentLabels" (list . "object-store") | nindent 8 }}
    spec:
      {{- include "granary.podDefaults" . | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: seaweedfs
          image: {{ quote $store.image }}
          # All but S3 listens on loopback. The bucket is created with its first object.
          command: [weed, -logtostderr, server, -dir=/data, -ip=127.0.0.1, -filer, -s3, -s3.ip.bind=0.0.0.0,
                    -s3.iam=false, -s3.port.iceberg=0, -master.volumeSizeLimitMB=1024, -volume.max=1000,
                    -volume.preStopSeconds=0]
          envFrom: [{secretRef: {name: {{ include "granary.objectStoreSecret" . }}}}]
          ports: [{name: s3, containerPort: 8333}]
          readinessProbe: {httpGet: {path: /healthz, port: s3}, periodSeconds: 3, timeoutSeconds: 3}
          resources: {{ toJson $store.resources }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts: [{name: data, mountPath: /data}, {name: tmp, mountPath: /tmp}]
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: {{ include "granary.fullname" . }}-object-store}}
        - {name: tmp, emptyDir: {}}
{{- end }}
