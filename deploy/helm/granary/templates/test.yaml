{{- /* One command of the test: (list $ NAME SERVICE ARGUMENT…). The image has no shell, so each is a container. */}}
{{- define "granary.testStep" -}}
{{- $root := first . -}}
{{- $secret := include "granary.keysSecret" $root -}}
- name: {{ index . 1 }}
  {{- include "granary.containerDefaults" (list $root $root.Values.controller) | nindent 2 }}
  args: {{ append (slice . 3) "--timeout=2m" | toJson }}
  env:
    - {name: UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
    - {name: GRANARY_ENDPOINT, value: {{ include "granary.endpoint" (list $root (index . 2)) | quote }}}
    - {name: GRANARY_ACCESS_KEY_ID, valueFrom: {secretKeyRef: {name: {{ $secret }}, key: admin-id}}}
    - {name: GRANARY_SECRET_ACCESS_KEY, valueFrom: {secretKeyRef: {name: {{ $secret }}, key: admin-secret}}}
  {{- if $root.Values.tls.enabled }}
    - {name: GRANARY_CA_FILE, value: /etc/granary/tls/ca.crt}
  volumeMounts: [{name: tls, mountPath: /etc/granary/tls}]
  {{- end }}
{{- end }}
{{- $group := "helm-test-$(UID)" }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "granary.metadata" (list . "test") | nindent 2 }}
  annotations: {helm.sh/hook: test}
spec:
  {{- include "granary.podDefaults" . | nindent 2 }}
  {{- with pick .Values.controller "nodeSelector" "tolerations" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  restartPolicy: Never
  automountServiceAccountToken: false
  initContainers:
    {{- include "granary.testStep" (list . "create" "router" "feature-group" "create" $group
          "--record-identifier=id" "--event-time=event_time" "--feature=city:String") | nindent 4 }}
    {{- include "granary.testStep" (list . "put" "router" "put" $group
          "id=1" "city=Basel" "event_time=2026-01-01T00:00:00Z") | nindent 4 }}
    {{- include "granary.testStep" (list . "get" "router" "get" $group "1") | nindent 4 }}
    {{- if and .Values.query.count .Values.compactors.count }}
    {{- /* Without the row this is a division by zero. */}}
    {{- include "granary.testStep" (list . "history" "query" "sql"
          (printf "SELECT 1 / count(*) AS found FROM %q WHERE city = 'Basel'" $group)) | nindent 4 }}
    {{- end }}
  containers:
    {{- include "granary.testStep" (list . "delete" "router" "feature-group" "delete" $group) | nindent 4 }}
  {{- if .Values.tls.enabled }}
  volumes:
    - {name: tls, secret: {secretName: {{ include "granary.tlsSecret" . }}, items: [{key: ca.crt, path: ca.crt}]}}
  {{- end }}
