{{- if or .Values.networkPolicy.enabled .Values.networkPolicy.restrictPeers }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "granary.metadata" (list . "network") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "granary.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "granary.selectorLabels" . | nindent 14 }}
    {{- /* An empty `from` would admit everybody. */}}
    {{- with .Values.networkPolicy.peers }}
    - {from: {{ toJson . }}, ports: [{port: 7461}]}
    {{- end }}
    {{- if not .Values.networkPolicy.enabled }}
    - {ports: [{port: 7460}, {port: 7462}, {port: 7463}]}
    {{- else }}
    {{- with .Values.networkPolicy.clients }}
    - {from: {{ toJson . }}, ports: [{port: 7460}, {port: 7462}]}
    {{- end }}
    {{- with .Values.networkPolicy.scrapers }}
    - {from: {{ toJson . }}, ports: [{port: 7460}, {port: 7463}]}
    {{- end }}
    {{- end }}
{{- end }}
