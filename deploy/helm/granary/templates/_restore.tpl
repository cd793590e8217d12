{{/*
Not empty if this revision restores. A confirmation names its revision, so values that are left in place start nothing.
*/}}
{{- define "granary.isRestoring" -}}
{{ if eq (int .Values.restore.confirm) (int .Release.Revision) }}true{{ end }}
{{- end }}

{{/* The StatefulSet that this revision replaces by another one, or nothing. `helm template` cannot know it. */}}
{{- define "granary.replacedNodes" -}}
{{- $controller := print (include "granary.fullname" .) "-controller" -}}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace $controller -}}
{{- $installed := toJson .spec | regexFind "--stateful-set=[a-z0-9.-]+" | trimPrefix "--stateful-set=" -}}
{{- if ne $installed (include "granary.nodes" $) }}{{ $installed }}{{ end -}}
{{- end -}}
{{- end }}

{{/* The arguments of the restore that follow from the values, as a JSON array. */}}
{{- define "granary.restoreArgs" -}}
{{- $restore := .Values.restore -}}
{{- $args := list "restore" (ternary "--lost-shards" (print "--shard-count=" .Values.cluster.shards) $restore.lostShards) -}}
{{- with $restore.clone.source }}{{ $args = append $args (print "--clone=" .) }}{{ end -}}
{{- with $restore.clone.at }}{{ $args = append $args (print "--at=" .) }}{{ end -}}
{{- if not $restore.clone.tables }}{{ $args = append $args "--no-tables" }}{{ end -}}
{{- range $restore.clone.withoutTables }}{{ $args = append $args (print "--without-table=" .) }}{{ end -}}
{{- if $restore.clone.acceptUnfinishedJobs }}{{ $args = append $args "--accept-unfinished-jobs" }}{{ end -}}
{{- if $restore.acceptTableLoss }}{{ $args = append $args "--accept-table-loss" }}{{ end -}}
{{ toJson $args }}
{{- end }}

{{/* Refuses a revision without a confirmation if it would replace the nodes or end a restore. */}}
{{- define "granary.checkUnconfirmed" -}}
{{- $name := include "granary.fullname" . }}{{ $confirm := int .Values.restore.confirm -}}
{{- $consent := print "restore.confirm=" .Release.Revision -}}
{{- if gt $confirm (int .Release.Revision) -}}
{{- fail (printf "restore.confirm names a later revision: set %s to restore now, and otherwise restore.confirm=0" $consent) -}}
{{- end -}}
{{- with include "granary.replacedNodes" . -}}
{{- $keep := printf "restore.name has changed: to keep the nodes %s, set restore.name=%q" .
      (trimPrefix (print $name "-node") . | trimPrefix "-") -}}
{{- if not $.Values.restore.name }}{{ fail $keep }}{{ end -}}
{{- fail (printf "%s; to stop them and run `granary %s` with empty nodes, set %s; writes that the backup lacks are then missing"
      $keep (include "granary.restoreArgs" $ | fromJsonArray | join " ") $consent) -}}
{{- end -}}
{{- if $confirm -}}
{{- with lookup "batch/v1" "Job" .Release.Namespace (printf "%s-restore-%d" $name $confirm) -}}
{{- if not (or (.status).succeeded (.status).conditions) -}}
{{- fail (printf "this upgrade would end a restore: wait for it, repeat it with %s, or end it with restore.confirm=0" $consent) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* Refuses a restore whose values contradict each other. */}}
{{- define "granary.checkRestore" -}}
{{- $restore := .Values.restore }}{{ $clone := $restore.clone -}}
{{- if and $restore.lostShards (or (include "granary.replacedNodes" .) $clone.source $restore.salvageClaims) -}}
{{- fail "restore.lostShards keeps the nodes: leave restore.name as it is, and empty restore.clone.source and restore.salvageClaims" -}}
{{- else if not (or $restore.lostShards $restore.name) -}}
{{- fail "restore.confirm needs restore.name or restore.lostShards" -}}
{{- else if and (not $clone.source) (or $clone.at $clone.withoutTables (not $clone.tables)) -}}
{{- fail "restore.clone.at, restore.clone.tables and restore.clone.withoutTables need restore.clone.source" -}}
{{- else if and $clone.withoutTables (not $clone.tables) -}}
{{- fail "restore.clone.tables=false leaves out all tables, so empty restore.clone.withoutTables" -}}
{{- else if and $clone.source (has (trimSuffix "/" .Values.objectStore.url) (list "" (trimSuffix "/" $clone.source))) -}}
{{- fail "a clone needs an objectStore.url of its own, in the object store of its source" -}}
{{- else if and $clone.source $restore.salvageClaims -}}
{{- fail "a clone only reads its source, so it cannot have restore.salvageClaims" -}}
{{- end -}}
{{- end }}

{{/* Refuses to replace the nodes if the new ones would not be empty, or if the Job would wait for a claim forever. */}}
{{- define "granary.checkClaims" -}}
{{- $first := printf "data-%s-0" (include "granary.nodes" .) -}}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace $first -}}
{{- fail (print "restore.name was used before, so choose another one: claim=" $first) -}}
{{- end -}}
{{- range .Values.restore.salvageClaims -}}
{{- if not (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace .) -}}
{{- fail (print "restore.salvageClaims names a claim that does not exist: claim=" .) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* The template of a pod that runs one command with the compactor's configuration and credentials: (list $ ARGUMENTS). */}}
{{- define "granary.commandPod" -}}
{{- $root := first . -}}
{{- $pod := include "granary.pod" (list $root "compactor" $root.Values.compactors) | fromYaml -}}
{{- $container := omit (first $pod.spec.containers) "ports" "livenessProbe" "readinessProbe" "startupProbe" -}}
{{- $_ := set $container "args" (last .) -}}
{{- $_ = set $pod.spec "containers" (list $container) -}}
{{- $_ = set $pod.spec "restartPolicy" "Never" -}}
{{- $_ = set $pod.metadata.labels "app.kubernetes.io/component" "restore" -}}
{{- $_ = unset $pod.metadata.annotations "prometheus.io/scrape" -}}
{{ toYaml $pod }}
{{- end }}

{{/* The template of the pod that salvages and then restores. */}}
{{- define "granary.restorePod" -}}
{{- $store := "--object-store=$(GRANARY__OBJECT_STORE__URL)" -}}
{{- $args := concat (include "granary.restoreArgs" . | fromJsonArray) (list $store "$(CONSENT)") -}}
{{- $pod := include "granary.commandPod" (list . $args) | fromYaml -}}
{{- $container := set (first $pod.spec.containers) "resources" .Values.restore.resources -}}
{{- $consent := dict "name" (print (include "granary.fullname" .) "-restore") "key" (print "revision-" .Release.Revision) -}}
{{- $_ := set $container "env" (append $container.env (dict "name" "CONSENT" "valueFrom" (dict "configMapKeyRef" $consent))) -}}
{{- with .Values.restore.salvageClaims -}}
{{- $salvage := mergeOverwrite (deepCopy $container) (dict "name" "salvage" "args" (list "backup" "salvage" $store)) -}}
{{- range $number, $claim := . -}}
{{- $volume := print "salvage-" $number }}{{ $path := print "/salvage/" $claim -}}
{{- $_ = set $salvage "args" (append $salvage.args $path) -}}
{{- $_ = set $salvage "volumeMounts" (append $salvage.volumeMounts (dict "name" $volume "mountPath" $path)) -}}
{{- $_ = set $pod.spec "volumes" (append $pod.spec.volumes (dict "name" $volume "persistentVolumeClaim" (dict "claimName" $claim))) -}}
{{- end -}}
{{- /* The volumes may be usable only on the machines of nodes. */ -}}
{{- $spec := merge (pick $.Values.nodes "nodeSelector" "tolerations") (omit $pod.spec "nodeSelector" "affinity" "topologySpreadConstraints") -}}
{{- $_ = set $pod "spec" (set $spec "initContainers" (list $salvage)) -}}
{{- end -}}
{{ toYaml $pod }}
{{- end }}
