{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $name := include "granary.fullname" . }}
{{- $values := .Values.tls.certManager }}
{{- /* localhost is for `kubectl port-forward`. */}}
{{- $names := list (include "granary.peerName" .) "localhost" }}
{{- range list $name (print $name "-query") }}
{{- $domain := print . "." $.Release.Namespace }}
{{- $names = concat $names (list . $domain (print $domain ".svc") (print $domain ".svc." $.Values.clusterDomain)) }}
{{- end }}
{{- $names = concat $names $values.dnsNames }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (include "granary.tlsSecret" .) }}
{{- $isOurs := dig "metadata" "annotations" "granary/generated" "" $secret }}
{{- if not (or $values.issuerRef (and (.Capabilities.APIVersions.Has "cert-manager.io/v1") (not $isOurs))) }}
{{- /* A hook that runs only if the secret is missing, as for the keys. The key of the root is kept nowhere. */}}
{{- if not $secret }}
{{- $root := genCAWithKey (print $name "-ca") 3650 (genPrivateKey "ecdsa") }}
{{- $certificate := genSignedCertWithKey (first $names) (list "127.0.0.1") $names 3650 $root (genPrivateKey "ecdsa") }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "granary.metadata" (list . "tls") | nindent 2 }}
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", granary/generated: "true"}
type: kubernetes.io/tls
stringData: {{ dict "tls.crt" $certificate.Cert "tls.key" $certificate.Key "ca.crt" $root.Cert | toJson }}
{{- end }}
{{- else }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "granary.metadata" (list . "tls") | nindent 2 }}
spec:
  secretName: {{ include "granary.tlsSecret" . }}
  issuerRef: {{ $values.issuerRef | default (dict "name" (print $name "-ca")) | toJson }}
  duration: {{ $values.duration }}
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  usages: [digital signature, server auth, client auth]
  commonName: {{ include "granary.peerName" . }}
  dnsNames: {{ toJson $names }}
{{- if not $values.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "granary.metadata" (list . "self-signed") | nindent 2 }}
spec: {selfSigned: {}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "granary.metadata" (list . "ca") | nindent 2 }}
spec:
  secretName: {{ $name }}-ca
  issuerRef: {name: {{ $name }}-self-signed}
  isCA: true
  commonName: {{ $name }}-ca
  duration: 87600h
  # With the same key, a renewed root still vouches for the certificates in use.
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "granary.metadata" (list . "ca") | nindent 2 }}
spec: {ca: {secretName: {{ $name }}-ca}}
{{- end }}
{{- end }}
{{- end }}
