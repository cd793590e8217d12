{{- $name := include "granary.fullname" . }}
{{- $components := dict "node" .Values.nodes "router" .Values.routers "compactor" .Values.compactors
      "query" .Values.query "controller" .Values.controller }}
{{- if (.Values.kafka).connections }}{{ $_ := set $components "consumer" .Values.consumers }}{{ end }}
{{- range $role, $values := $components }}
{{- if not ($values.serviceAccount).name }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "granary.metadata" (list $ $role) | nindent 2 }}
  annotations: {{ ($values.serviceAccount).annotations | default dict | toJson }}
{{- end }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "granary.metadata" (list . "controller") | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ include "granary.nodes" . }}], verbs: [get, patch]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], resourceNames: [{{ include "granary.nodes" . }}], verbs: [get, patch]}
  - {apiGroups: [""], resources: [services], resourceNames: [{{ $name }}], verbs: [get, patch]}
  - {apiGroups: [""], resources: [pods], verbs: [list, delete]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "granary.metadata" (list . "controller") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-controller}
subjects:
  - kind: ServiceAccount
    name: {{ include "granary.serviceAccount" (list . "controller" .Values.controller) }}
    namespace: {{ quote .Release.Namespace }}
{{- if .Values.nodes.zones.enabled }}
{{- $role := printf "%s:%s:zone" .Release.Namespace $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels: {{- include "granary.labels" . | nindent 4 }}
rules: [{apiGroups: [""], resources: [nodes], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels: {{- include "granary.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }}}
subjects:
  - kind: ServiceAccount
    name: {{ include "granary.serviceAccount" (list . "node" .Values.nodes) }}
    namespace: {{ quote .Release.Namespace }}
{{- end }}
