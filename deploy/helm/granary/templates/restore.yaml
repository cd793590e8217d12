{{- if not (include "granary.isRestoring" .) }}
{{- include "granary.checkUnconfirmed" . }}
{{- else }}
{{- include "granary.checkRestore" . }}
{{- $name := include "granary.fullname" . }}
{{- $freeze := .Values.restore.freeze }}
{{- with $old := include "granary.replacedNodes" . }}
{{- include "granary.checkClaims" $ }}
{{- $fixed := include "granary.fixedValues" $ }}
{{- $installed := lookup "apps/v1" "StatefulSet" $.Release.Namespace $old | dig "metadata" "annotations" "granary/fixed-values" $fixed }}
{{- if or (eq $freeze "always") (and (eq $freeze "auto") (ne $installed $fixed)) }}
{{- $seeds := list }}
{{- range until 3 }}
{{- $seeds = append $seeds (printf "%s-%d.%s:7461" $old . (include "granary.nodeDomain" $)) }}
{{- end }}
---
# Helm stops the old nodes only after this Job has succeeded, when the backup has all their writes.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "granary.metadata" (list $ "restore" (print $name "-freeze")) | nindent 2 }}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
spec:
  backoffLimit: 0
  # Less than Helm's default timeout, so that nothing is frozen after Helm has given up.
  activeDeadlineSeconds: 240
  template:
    {{- include "granary.commandPod" (list $ (list "cluster" "freeze" (print "--seeds=" (join "," $seeds)) "--timeout=2m" "--yes"))
        | nindent 4 }}
{{- end }}
{{- else }}
{{- if eq $freeze "always" }}
{{- fail "restore.freeze is always, but Helm sees no nodes that this revision replaces: set it to auto" }}
{{- end }}
{{- end }}
{{- /*
A rollback to this revision creates the Job again, and then it must not restore. The key keeps the Job of an earlier
revision, which Helm leaves behind if that revision has failed, from starting another attempt.
*/}}
{{- range $hooks, $consent := dict "pre-install,pre-upgrade" "--yes" "pre-rollback" "--dry-run" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "granary.metadata" (list $ "restore") | nindent 2 }}
  annotations: {helm.sh/hook: {{ quote $hooks }}}
data:
  revision-{{ $.Release.Revision }}: {{ quote $consent }}
{{- end }}
---
# No hook, because `helm --wait` would run it only when the routers are ready, and they wait for it.
apiVersion: batch/v1
kind: Job
metadata: {{- include "granary.metadata" (list . "restore" (print $name "-restore-" .Release.Revision)) | nindent 2 }}
spec:
  # Attempts fail until the old nodes have stopped and the new ones run. This allows them at least ten minutes.
  backoffLimit: 6
  podReplacementPolicy: Failed
  template: {{- include "granary.restorePod" . | nindent 4 }}
{{- end }}
