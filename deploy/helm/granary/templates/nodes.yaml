{{- $name := include "granary.nodes" . }}
{{- if gt (len $name) 52 }}
{{- fail (print "restore.name is too long, because a StatefulSet's name may have 52 characters: name=" $name) }}
{{- end }}
{{- $nodes := .Values.nodes }}
{{- if lt (int $nodes.count) (int .Values.cluster.replicas) }}
{{- fail "nodes.count must be at least cluster.replicas" }}
{{- end }}
{{- $fixed := include "granary.fixedValues" . }}
{{- /* A StatefulSet's claim template cannot be changed. The controller enlarges the claims themselves. */}}
{{- $size := $nodes.storage.initialSize | default $nodes.storage.size }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $size = (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- $installed := dig "metadata" "annotations" "granary/fixed-values" $fixed . }}
{{- if ne $installed $fixed }}
{{- fail (print "these values must stay as they were installed: " $installed "; only a restore with a new restore.name changes them") }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "granary.metadata" (list . "node" $name) | nindent 2 }}
  annotations:
    granary/router-service: {{ include "granary.fullname" . }}
    granary/node-count: {{ quote $nodes.count }}
    granary/volume-size: {{ quote $nodes.storage.size }}
    granary/revision: {{ quote .Release.Revision }}
    granary/fixed-values: {{ quote $fixed }}
spec:
  # Only the controller sets `replicas` and replaces pods.
  updateStrategy: {type: OnDelete}
  # A node is ready only when the others are there.
  podManagementPolicy: Parallel
  minReadySeconds: {{ $nodes.minReadySeconds }}
  serviceName: {{ include "granary.fullname" . }}-node
  selector:
    matchLabels: {{- include "granary.nodeLabels" . | nindent 6 }}
  template: {{- include "granary.pod" (list . "node" $nodes) | nindent 4 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{- include "granary.claim" (list $nodes.storage.className $size) | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata: {{- include "granary.metadata" (list . "node") | nindent 2 }}
spec:
  clusterIP: None
  # The nodes find each other by name before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "granary.componentLabels" (list . "node") | nindent 4 }}
  ports: [{name: peer, port: 7461}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "granary.metadata" (list . "node" $name) | nindent 2 }}
spec:
  # Only the controller sets `maxUnavailable`. Until then no eviction is allowed.
  selector:
    matchLabels: {{- include "granary.nodeLabels" . | nindent 6 }}
