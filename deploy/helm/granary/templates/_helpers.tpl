{{/* The prefix of all names. It leaves room for the suffixes that Kubernetes adds in labels. */}}
{{- define "granary.fullname" -}}
{{- $name := ternary .Release.Name (printf "%s-granary" .Release.Name) (contains "granary" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 45 | trimSuffix "-" -}}
{{- end }}

{{/* Selects all pods of the release. */}}
{{- define "granary.selectorLabels" -}}
app.kubernetes.io/name: granary
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "granary.labels" -}}
{{ include "granary.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/*
Selects the pods of a component: (list $ "node"). Routers serve metrics on their port `api`; the other components
on their port `metrics`.
*/}}
{{- define "granary.componentLabels" -}}
{{ include "granary.selectorLabels" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The name of the nodes' StatefulSet. A restore has another one, and so other volumes. */}}
{{- define "granary.nodes" -}}
{{ include "granary.fullname" . }}-node{{ with .Values.restore.name }}-{{ . }}{{ end }}
{{- end }}

{{/* Selects the pods of that StatefulSet, but not those from before a restore, which may hang on a lost machine. */}}
{{- define "granary.nodeLabels" -}}
{{ include "granary.componentLabels" (list . "node") }}
{{- with .Values.restore.name }}
granary/restore: {{ quote . }}
{{- end }}
{{- end }}

{{/* The values that only a restore can change. */}}
{{- define "granary.fixedValues" -}}
{{ printf "cluster.shards=%v cluster.replicas=%v nodes.storage.className=%s"
    .Values.cluster.shards .Values.cluster.replicas .Values.nodes.storage.className }}
{{- end }}

{{/* Name, namespace and labels of an object: (list $ "node"), or (list $ "node" NAME). */}}
{{- define "granary.metadata" -}}
{{- $root := first . -}}
name: {{ ternary (last .) (printf "%s-%s" (include "granary.fullname" $root) (last .)) (eq (len .) 3) }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "granary.labels" $root | nindent 2 }}
  app.kubernetes.io/component: {{ index . 1 }}
{{- end }}

{{/*
The secret with the file `keys`, and two of its keys for clients: `admin-id` and `admin-secret`; `metrics-id` and
`metrics-secret`, whose principal `metrics-scraper` may read /metrics whatever the policies say, and nothing else.
*/}}
{{- define "granary.keysSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-keys" (include "granary.fullname" .)) }}
{{- end }}

{{/* The secret with tls.crt, tls.key and ca.crt, if `tls.enabled`. */}}
{{- define "granary.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "granary.fullname" .)) }}
{{- end }}

{{/* The name that the certificate of every pod has. */}}
{{- define "granary.peerName" -}}
{{ dig "tls" "peer_name" "granary-cluster" .Values.config }}
{{- end }}

{{/* `required`, `permissive`, or nothing. An upgrade never locks out the clients and the pods that have no TLS yet. */}}
{{- define "granary.tlsMode" -}}
{{- if .Values.tls.enabled -}}
{{- $default := "required" -}}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace (print (include "granary.fullname" .) "-router") -}}
{{- $required := dict "name" "GRANARY__TLS__MODE" "value" "required" -}}
{{- if not (has $required (first .spec.template.spec.containers).env) }}{{ $default = "permissive" }}{{ end -}}
{{- end -}}
{{- .Values.tls.mode | default $default -}}
{{- end -}}
{{- end }}

{{/* What all pods accept, also in the middle of an upgrade. */}}
{{- define "granary.scheme" -}}
{{ ternary "https" "http" (eq (include "granary.tlsMode" .) "required") }}
{{- end }}

{{/* The image: (list $ TAG), where the tag may be empty. */}}
{{- define "granary.image" -}}
{{- $root := first . -}}
{{ $root.Values.image.repository }}:{{ last . | default $root.Values.image.tag | default $root.Chart.AppVersion }}
{{- end }}

{{/* The service account of a component: (list $ "node" .Values.nodes). */}}
{{- define "granary.serviceAccount" -}}
{{ ((last .).serviceAccount).name | default (printf "%s-%s" (include "granary.fullname" (first .)) (index . 1)) }}
{{- end }}
