{{- $components := dict "router" .Values.routers "compactor" .Values.compactors "query" .Values.query
      "controller" .Values.controller }}
{{- if (.Values.kafka).connections }}{{ $_ := set $components "consumer" .Values.consumers }}{{ end }}
{{- range $role, $values := $components }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "granary.metadata" (list $ $role) | nindent 2 }}
spec:
  {{- if not ($values.autoscaling).enabled }}
  replicas: {{ dig "count" 1 $values }}
  {{- end }}
  {{- if include "granary.isRestoring" $ }}
  # The new pods are ready only after the restore.
  progressDeadlineSeconds: 86400
  {{- end }}
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}}
  selector:
    matchLabels: {{- include "granary.componentLabels" (list $ $role) | nindent 6 }}
  template: {{- include "granary.pod" (list $ $role $values) | nindent 4 }}
{{- if ($values.disruptionBudget).enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "granary.metadata" (list $ $role) | nindent 2 }}
spec:
  maxUnavailable: {{ $values.disruptionBudget.maxUnavailable }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "granary.componentLabels" (list $ $role) | nindent 6 }}
{{- end }}
{{- if ($values.autoscaling).enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {{- include "granary.metadata" (list $ $role) | nindent 2 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ include "granary.fullname" $ }}-{{ $role }}}
  minReplicas: {{ $values.count }}
  maxReplicas: {{ $values.autoscaling.maxCount }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ $values.autoscaling.targetCPUUtilization }}}
{{- end }}
{{- end }}
