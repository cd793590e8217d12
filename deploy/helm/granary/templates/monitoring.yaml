{{- $monitoring := .Values.monitoring }}
{{- $name := include "granary.fullname" . }}
{{- $job := $monitoring.job | default (printf "%s/%s" .Release.Namespace $name) }}

{{- if $monitoring.serviceMonitor.enabled }}
{{- $components := list "node" "router" "compactor" "query" "controller" }}
{{- if (.Values.kafka).connections }}{{ $components = append $components "consumer" }}{{ end }}
{{- range $component := $components }}
---
# Only for discovery, so that each pod is scraped once, whichever other services it is in.
apiVersion: v1
kind: Service
metadata:
  {{- include "granary.metadata" (list $ "metrics" (printf "%s-%s-scrape" $name $component)) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "granary.componentLabels" (list $ $component) | nindent 4 }}
  ports:
    - {name: metrics, port: 7463, targetPort: {{ eq $component "router" | ternary "api" "metrics" }}}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "granary.metadata" (list $ "metrics" $name) | nindent 2 }}
    {{- with $monitoring.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "granary.componentLabels" (list $ "metrics") | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ $monitoring.serviceMonitor.interval }}
      scheme: {{ include "granary.scheme" . }}
      basicAuth:
        username: {name: {{ include "granary.keysSecret" . }}, key: metrics-id}
        password: {name: {{ include "granary.keysSecret" . }}, key: metrics-secret}
      {{- if .Values.tls.enabled }}
      tlsConfig:
        serverName: {{ include "granary.peerName" . }}
        ca:
          secret: {name: {{ include "granary.tlsSecret" . }}, key: ca.crt}
      {{- end }}
      relabelings:
        - {targetLabel: job, replacement: {{ $job | quote }}}
        - {targetLabel: component, sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}

{{- if $monitoring.prometheusRule.enabled }}
{{- $settings := $monitoring.prometheusRule }}
{{- $objective := int $monitoring.freshness.objectiveSeconds }}
{{- $text := .Files.Get "alerts/rules.yaml"
  | replace `job="granary"` (printf "job=%q" $job)
  | replace `"60|60.0"` (printf `"%d|%d.0"` $objective $objective)
  | replace "(1 - 0.99)" (printf "(1 - %v)" $monitoring.freshness.target)
  | replace "docs/operations/runbooks" (trimSuffix "/" $settings.runbookUrl) }}
{{- range $settings.disabled }}
{{- if not (contains (printf "alert: %s\n" .) $text) }}
{{- fail (printf "monitoring.prometheusRule.disabled: there is no alert %s" .) }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "granary.metadata" (list $ "metrics" $name) | nindent 2 }}
    {{- with $settings.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  groups:
    {{- range (fromYaml $text).groups }}
    {{- $rules := list }}
    {{- range .rules }}
    {{- if and (eq (.alert | default "") "GranaryComponentAbsent") ($.Values.kafka).connections $.Values.consumers.count }}
    {{- $_ := set . "expr" (printf "%sor absent(granary_build_info{job=%q, component=\"consumer\"})\n" .expr $job) }}
    {{- end }}
    {{- if .alert }}
    {{- $_ := set . "labels" (merge .labels $settings.alertLabels (dict "namespace" $.Release.Namespace)) }}
    {{- end }}
    {{- if not (has .alert $settings.disabled) }}{{ $rules = append $rules . }}{{ end }}
    {{- end }}
    - name: {{ .name }}
      rules:
        {{- toYaml $rules | nindent 8 }}
    {{- end }}
    {{- with $monitoring.freshness.maxAgeSeconds }}
    - name: granary-maximum-ages
      rules:
        {{- range $group, $seconds := . }}
        - record: feature_group:granary_newest_event:max_age_seconds
          expr: vector({{ int $seconds }})
          labels: {job: {{ $job | quote }}, feature_group: {{ $group | quote }}}
        {{- end }}
    {{- end }}
{{- end }}

{{- if $monitoring.dashboards.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "granary.metadata" (list $ "dashboards") | nindent 2 }}
    {{- with $monitoring.dashboards.labels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations: {{ toJson $monitoring.dashboards.annotations }}
data:
  {{- range $path, $_ := .Files.Glob "dashboards/*.json" }}
  granary-{{ base $path }}: |
    {{- $.Files.Get $path | trim | nindent 4 }}
  {{- end }}
{{- end }}
