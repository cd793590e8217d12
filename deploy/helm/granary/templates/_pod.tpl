{{/* The domain of the nodes' names. */}}
{{- define "granary.nodeDomain" -}}
{{ include "granary.fullname" . }}-node.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The URL of a service: (list $ "query") for the query services, and that of the routers otherwise. */}}
{{- define "granary.endpoint" -}}
{{- $root := first . -}}
{{- $format := ternary "%s://%s-query.%s.svc:7462" "%s://%s.%s.svc:7460" (eq (last .) "query") -}}
{{ printf $format (include "granary.scheme" $root) (include "granary.fullname" $root) $root.Release.Namespace }}
{{- end }}

{{/* The file of `auth.issuers`, or nothing. */}}
{{- define "granary.issuers" -}}
{{- $issuers := deepCopy .Values.auth.issuers -}}
{{- if .Values.auth.serviceAccounts.enabled -}}
{{- $account := "/var/run/secrets/kubernetes.io/serviceaccount" -}}
{{- $issuer := dict "jwks_url" "https://kubernetes.default.svc/openid/v1/jwks"
      "ca_file" (print $account "/ca.crt") "token_file" (print $account "/token") -}}
{{- $_ := set $issuers "k8s" (merge $issuer (omit .Values.auth.serviceAccounts "enabled")) -}}
{{- end -}}
{{- with $issuers }}{{ toToml . }}{{ end -}}
{{- end }}

{{/* The configuration that follows from the values: (list $ "node"). */}}
{{- define "granary.config" -}}
{{- $role := last . -}}
{{- with $root := first . -}}
cluster:
  seeds:
    {{- range until (int .Values.cluster.replicas) }}
    - {{ include "granary.nodes" $root }}-{{ . }}.{{ include "granary.nodeDomain" $root }}:7461
    {{- end }}
  shards: {{ .Values.cluster.shards }}
  replicas: {{ .Values.cluster.replicas }}
  {{- if and (eq $role "node") .Values.restore.name }}
  restore: true
  {{- end }}
{{- /* Defaults are left out: during an upgrade, some pods have a version that refuses these keys. */}}
{{- $defaults := dict "enabled" true "url" "" "kmsKeyId" "" }}
{{- if has $role (list "router" "compactor" "query") }}
{{- $defaults = merge $defaults (dict "retention" "7d" "baseInterval" "1d" "verifyInterval" "1d") }}
{{- end }}
{{- $backup := dict }}
{{- range $key, $default := $defaults }}
{{- $value := dig $key $default $root.Values.backup }}
{{- if ne $value $default }}{{ $_ := set $backup (snakecase $key) $value }}{{ end }}
{{- end }}
backup: {{ toJson $backup }}
{{- with and (has $role (list "node" "compactor" "query")) .Values.encryption }}
encryption:
  key_file: {{ if .existingSecret }}/etc/granary/encryption/keys{{ end }}
  kms_key_id: {{ with .kmsKeyId }}{{ quote . }}{{ end }}
  allow_unencrypted: {{ if and .allowUnencrypted (eq $role "node") }}true{{ end }}
{{- end }}
auth:
  access_keys: file:/etc/granary/keys/keys
  administrators: {{ toJson .Values.auth.administrators }}
  {{- if include "granary.issuers" . }}
  issuers: /etc/granary/issuers/issuers.toml
  {{- end }}
{{- if .Values.tls.enabled }}
tls:
  certificate: /etc/granary/tls/tls.crt
  key: /etc/granary/tls/tls.key
  ca: /etc/granary/tls/ca.crt
  mode: {{ include "granary.tlsMode" . }}
{{- end }}
{{- if eq $role "router" }}
router: {listen: "0.0.0.0:7460"}
node: {machine: "$(MACHINE)"}
{{- else }}
metrics: {listen: "0.0.0.0:7463"}
{{- end }}
{{- if eq $role "node" }}
node:
  data_dir: /data
  listen: "0.0.0.0:7461"
  advertise: "$(POD_NAME).{{ include "granary.nodeDomain" . }}:7461"
  machine: "$(MACHINE)"
{{- else if eq $role "query" }}
query:
  listen: "0.0.0.0:7462"
  spill_limit: {{ .Values.query.spill.sizeGi }}GiB
  workers: ["{{ include "granary.fullname" . }}-workers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:7462"]
{{- else if eq $role "consumer" }}
kafka:
  connections: /etc/granary/kafka/connections.toml
  query_service: {{ include "granary.fullname" . }}-query.{{ .Release.Namespace }}.svc:7462
{{- end }}
{{- if has $role (list "router" "compactor" "query") }}
{{- $store := .Values.objectStore }}
{{- $bundled := printf "http://%s-object-store:8333" (include "granary.fullname" .) }}
object_store:
  url: {{ $store.url | default "s3://granary" | quote }}
  s3_region: {{ $store.region | quote }}
  {{- with ternary $bundled $store.endpoint (empty $store.url) }}
  s3_endpoint: {{ quote . }}
  s3_allow_http: {{ hasPrefix "http://" . }}
  {{- end }}
{{- if not $store.url }}
s3: {enabled: true}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
The environment of a component: (list $ "node" .Values.nodes). The configuration is in it and not in a ConfigMap, so
that a mistake cannot reach a pod before the rolling change does.
*/}}
{{- define "granary.env" -}}
{{- $root := first . }}{{ $role := index . 1 }}{{ $values := last . -}}
{{- $config := include "granary.config" (list $root $role) | fromYaml -}}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
- {name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
- {name: GRANARY_ENDPOINT, value: {{ include "granary.endpoint" (list $root $role) | quote }}}
{{- range $section, $keys := mergeOverwrite $config (deepCopy $root.Values.config) ($values.config | default dict) }}
{{- range $key, $value := $keys }}
{{- if not (kindIs "invalid" $value) }}
- name: GRANARY__{{ upper $section }}__{{ upper $key }}
  value: {{ ternary (toJson $value) (join "," $value) (kindIs "float64" $value) | quote }}
{{- end }}
{{- end }}
{{- end }}
{{- with $values.env }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* What every pod has. */}}
{{- define "granary.podDefaults" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
securityContext: {{ toJson .Values.podSecurityContext }}
{{- end }}

{{/* What every container of Granary has: (list $ .Values.nodes). */}}
{{- define "granary.containerDefaults" -}}
image: {{ include "granary.image" (list (first .) (last .).imageTag) | quote }}
imagePullPolicy: {{ (first .).Values.image.pullPolicy }}
resources: {{ toJson (last .).resources }}
securityContext: {{ toJson (first .).Values.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* Where the pods of a component run, unless its values say otherwise: (list $ "node" .Values.nodes). */}}
{{- define "granary.placement" -}}
{{- $root := first . }}{{ $role := index . 1 }}{{ $values := last . -}}
{{- $selector := dict "matchLabels" (include "granary.componentLabels" (list $root $role) | fromYaml) -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
affinity:
  podAntiAffinity:
    {{- if eq ($values.antiAffinity | default "") "required" }}
    requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
    {{- end }}
{{- if or $root.Values.nodes.zones.enabled (eq $role "router") }}
topologySpreadConstraints:
{{- end }}
{{- if eq $role "router" }}
  # The anti-affinity also counts the pods that a rollout replaces, and so may put all new pods on one machine.
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {{ toJson $selector }}
    matchLabelKeys: [pod-template-hash]
{{- end }}
{{- if $root.Values.nodes.zones.enabled }}
  - maxSkew: 1
    topologyKey: {{ $root.Values.nodes.zones.label }}
    nodeTaintsPolicy: Honor
    whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq $role "node") }}
    labelSelector: {{ toJson $selector }}
{{- end }}
{{- if ne $role "node" }}
# Pods without state need not wait five minutes for a machine that has died.
tolerations:
  - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 20}
  - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 20}
  {{- range $values.tolerations }}
  - {{ toJson . }}
  {{- end }}
{{- else }}
tolerations: {{ $values.tolerations | default list | toJson }}
{{- end }}
{{- end }}

{{/* The pod template of a component: (list $ "node" .Values.nodes). */}}
{{- define "granary.pod" -}}
{{- $component := . }}{{ $role := index . 1 }}{{ $values := last . -}}
{{- with $root := first . -}}
{{- $labels := ternary (include "granary.nodeLabels" .) (include "granary.componentLabels" (list . $role)) (eq $role "node") -}}
{{- $spill := ternary .Values.backup.temp $values.spill (eq $role "compactor") -}}
{{- $issuers := include "granary.issuers" . -}}
{{- $keyFile := and (has $role (list "node" "compactor" "query")) (.Values.encryption).existingSecret -}}
{{- $hasZone := and (eq $role "node") .Values.nodes.zones.enabled -}}
{{- $probePort := ternary 7460 7463 (eq $role "router") -}}
metadata:
  labels:
    {{- merge (fromYaml $labels) ($values.podLabels | default dict) | toYaml | nindent 4 }}
  annotations:
    kubectl.kubernetes.io/default-container: granary
    {{- with $issuers }}
    granary/issuers: {{ quote . }}
    {{- end }}
    {{- if and .Values.restore.confirm (ne $role "node") }}
    # Replaces the pod at each restore, because a process never joins a second cluster.
    granary/restore-revision: {{ quote .Values.restore.confirm }}
    {{- end }}
    {{- if (.Values.monitoring).scrapeAnnotations }}
    prometheus.io/scrape: "true"
    prometheus.io/port: {{ quote $probePort }}
    prometheus.io/scheme: {{ include "granary.scheme" . }}
    {{- end }}
    {{- with $values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "granary.podDefaults" . | nindent 2 }}
  {{- pick $values "affinity" "topologySpreadConstraints" "nodeSelector" "priorityClassName"
      | mergeOverwrite (include "granary.placement" $component | fromYaml) | toYaml | nindent 2 }}
  serviceAccountName: {{ include "granary.serviceAccount" $component }}
  automountServiceAccountToken: {{ or (eq $role "controller") $hasZone .Values.auth.serviceAccounts.enabled }}
  terminationGracePeriodSeconds: 60
  {{- if $hasZone }}
  initContainers:
    - name: zone
      {{- include "granary.containerDefaults" (list . $values) | nindent 6 }}
      args: [kubernetes-zone, $(MACHINE), {{ quote .Values.nodes.zones.label }}, /etc/granary/zone/zone.toml]
      env: [{name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
      volumeMounts: [{name: zone, mountPath: /etc/granary/zone}]
  {{- end }}
  containers:
    - name: granary
      {{- include "granary.containerDefaults" (list . $values) | nindent 6 }}
      args:
        - {{ $role }}
        {{- if $hasZone }}
        - --config=/etc/granary/zone/zone.toml
        {{- else if eq $role "controller" }}
        - --stateful-set={{ include "granary.nodes" . }}
        {{- end }}
      env:
        {{- include "granary.env" $component | nindent 8 }}
      {{- if has $role (list "compactor" "query") }}
      {{- with include "granary.objectStoreSecret" . }}
      envFrom: [{secretRef: {name: {{ . }}}}]
      {{- end }}
      {{- end }}
      ports:
        - {name: {{ ternary "api" "metrics" (eq $role "router") }}, containerPort: {{ $probePort }}}
        {{- if eq $role "node" }}
        - {name: peer, containerPort: 7461}
        {{- else if eq $role "query" }}
        - {name: query, containerPort: 7462}
        {{- end }}
      {{- $probes := dict "liveness" (dict "timeoutSeconds" 5 "failureThreshold" 6)
            "readiness" (dict "periodSeconds" 3 "timeoutSeconds" 3) }}
      {{- range $kind, $timing := mergeOverwrite $probes ($values.probes | default dict) }}
      {{ $kind }}Probe:
        httpGet:
          path: {{ ternary "/readyz" "/livez" (eq $kind "readiness") }}
          port: {{ $probePort }}
          scheme: {{ include "granary.scheme" $root | upper }}
        {{- range $key, $value := $timing }}
        {{ $key }}: {{ int $value }}
        {{- end }}
      {{- end }}
      volumeMounts:
        - {name: keys, mountPath: /etc/granary/keys}
        {{- if $keyFile }}
        - {name: encryption, mountPath: /etc/granary/encryption}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - {name: tls, mountPath: /etc/granary/tls}
        {{- end }}
        {{- if $issuers }}
        - {name: issuers, mountPath: /etc/granary/issuers}
        {{- end }}
        {{- if $hasZone }}
        - {name: zone, mountPath: /etc/granary/zone}
        {{- end }}
        {{- if eq $role "consumer" }}
        {{- /* Without subPath, so that Kubernetes updates the files of a running pod. */}}
        - {name: kafka, mountPath: /etc/granary/kafka}
        {{- range $number, $secret := .Values.kafka.existingSecrets }}
        - {name: kafka-secret-{{ $number }}, mountPath: /etc/granary/kafka-secrets/{{ $secret }}}
        {{- end }}
        {{- end }}
        {{- if eq $role "node" }}
        - {name: data, mountPath: /data}
        {{- else if $spill }}
        - {name: spill, mountPath: /tmp}
        {{- end }}
        {{- with $values.volumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - {name: keys, secret: {secretName: {{ include "granary.keysSecret" . }}, items: [{key: keys, path: keys}]}}
    {{- if .Values.tls.enabled }}
    - {name: tls, secret: {secretName: {{ include "granary.tlsSecret" . }}}}
    {{- end }}
    {{- with $keyFile }}
    - {name: encryption, secret: {secretName: {{ quote . }}, items: [{key: keys, path: keys}]}}
    {{- end }}
    {{- if $issuers }}
    - name: issuers
      downwardAPI: {items: [{path: issuers.toml, fieldRef: {fieldPath: "metadata.annotations['granary/issuers']"}}]}
    {{- end }}
    {{- if $hasZone }}
    - {name: zone, emptyDir: {}}
    {{- end }}
    {{- if eq $role "consumer" }}
    - {name: kafka, configMap: {name: {{ include "granary.fullname" . }}-kafka}}
    {{- range $number, $secret := .Values.kafka.existingSecrets }}
    - {name: kafka-secret-{{ $number }}, secret: {secretName: {{ quote $secret }}}}
    {{- end }}
    {{- end }}
    {{- with $spill }}
    {{- /* With room to spare, a query fails at its limit before the pod is evicted. */}}
    {{- $size := printf "%dGi" (add .sizeGi (div .sizeGi 10) 1) }}
    - name: spill
      {{- if .className }}
      ephemeral:
        volumeClaimTemplate:
          spec: {{- include "granary.claim" (list .className $size) | nindent 12 }}
      {{- else }}
      emptyDir: {sizeLimit: {{ $size }}}
      {{- end }}
    {{- end }}
    {{- with $values.volumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}

{{/* The specification of a volume claim: (list CLASS SIZE). */}}
{{- define "granary.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ last . }}}}
{{- with first . }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The secret with the credentials of the object store, or nothing. */}}
{{- define "granary.objectStoreSecret" -}}
{{- $bundled := printf "%s-object-store" (include "granary.fullname" .) -}}
{{ .Values.objectStore.existingSecret | default (ternary $bundled "" (empty .Values.objectStore.url)) }}
{{- end }}
