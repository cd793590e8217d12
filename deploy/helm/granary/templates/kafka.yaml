{{- with (.Values.kafka).connections }}
{{- /* Not in the schema, whose error would quote the password. */}}
{{- range $name, $connection := . }}
{{- range $key, $value := pick $connection "password" "registry_password" }}
{{- if not (regexMatch "^(env|file):" $value) }}
{{- fail (printf "kafka.connections.%s.%s must be a reference, such as file:/etc/granary/kafka-secrets/NAME/ENTRY" $name $key) }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "granary.metadata" (list $ "kafka") | nindent 2 }}
data:
  connections.toml: {{ toToml . | quote }}
{{- end }}
