{{- range $role, $values := dict "router" .Values.routers "query" .Values.query }}
{{- $isRouter := eq $role "router" }}
{{- $name := print (include "granary.fullname" $) (ternary "" "-query" $isRouter) }}
{{- $port := ternary 7460 7462 $isRouter }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "granary.metadata" (list $ $role $name) | nindent 2 }}
  annotations: {{ toJson $values.service.annotations }}
spec:
  type: {{ $values.service.type }}
  selector: {{- include "granary.componentLabels" (list $ $role) | nindent 4 }}
  ports: [{name: {{ ternary "api" "query" $isRouter }}, port: {{ $port }}}]
{{- $ingress := $values.ingress }}
{{- range $protocol, $host := dict "http" $ingress.httpHost "grpc" $ingress.grpcHost }}
{{- if $host }}
{{- $backend := print (upper $protocol) (ternary "S" "" (eq (include "granary.scheme" $) "https")) }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "granary.metadata" (list $ $role (print $name "-" $protocol)) | nindent 2 }}
  annotations:
    {{- mergeOverwrite (dict "nginx.ingress.kubernetes.io/backend-protocol" $backend) $ingress.annotations
          (ternary $ingress.grpcAnnotations dict (eq $protocol "grpc")) | toYaml | nindent 4 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls: [{hosts: [{{ quote $host }}], secretName: {{ . }}}]
  {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: {{ $name }}, port: {number: {{ $port }}}}}}]
{{- end }}
{{- end }}
{{- end }}
---
# Its name has the address of each query service that is ready. These share large joins.
apiVersion: v1
kind: Service
metadata: {{- include "granary.metadata" (list . "workers") | nindent 2 }}
spec:
  clusterIP: None
  selector: {{- include "granary.componentLabels" (list . "query") | nindent 4 }}
  ports: [{name: query, port: 7462}]
