# Prometheus rules for one cluster: see docs/operations/monitoring.md. The file works as it is. The chart replaces the
# job, the bucket and the target of the freshness objective, and the directory of the runbooks, so keep their spelling.
#
# `for` begins again whenever its condition pauses, so a level that flaps is read with max_over_time. A rate outlasts its
# cause by its window, so windows are short against `for`. Scrape at least once a minute.
groups:
  - name: granary-processes
    rules:
      - alert: GranaryProcessDown
        expr: up{job="granary"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape the {{ $labels.component }} {{ $labels.instance }}."
          runbook_url: docs/operations/runbooks/GranaryProcessDown.md
      - alert: GranaryComponentAbsent
        # The chart adds the component consumer if it runs consumers.
        expr: |
          absent(granary_build_info{job="granary", component="node"})
          or absent(granary_build_info{job="granary", component="router"})
          or absent(granary_build_info{job="granary", component="compactor"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No {{ $labels.component }} reports metrics."
          runbook_url: docs/operations/runbooks/GranaryComponentAbsent.md
      - alert: GranaryProcessRestarting
        # A new pod has another label pod_uid, so a planned replacement is no change.
        expr: changes(granary_process_start_time_seconds{job="granary"}[30m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.component }} {{ $labels.instance }} keeps restarting."
          runbook_url: docs/operations/runbooks/GranaryProcessRestarting.md
      - alert: GranaryMemoryHigh
        expr: |
          max_over_time(granary_process_memory_bytes{job="granary"}[2m])
          / granary_process_memory_limit_bytes{job="granary"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The {{ $labels.component }} {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory.
          runbook_url: docs/operations/runbooks/GranaryMemoryHigh.md
      - alert: GranaryDiskFilling
        expr: granary_node_disk_free_bytes{job="granary"} / granary_node_disk_size_bytes{job="granary"} < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free."
          runbook_url: docs/operations/runbooks/GranaryDiskFilling.md
      - alert: GranaryInvariantViolated
        expr: granary_invariant_violations_total{job="granary"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has detected a violation of {{ $labels.invariant }}."
          runbook_url: docs/operations/runbooks/GranaryInvariantViolated.md
      - alert: GranaryOtherCluster
        expr: |
          max by (job) (granary_cluster_mismatch{job="granary"}) > 0
          or max by (job) (granary_warehouse_refused{job="granary"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Processes refuse to work, because the nodes or the warehouse belong to another cluster."
          runbook_url: docs/operations/runbooks/GranaryOtherCluster.md

  - name: granary-online
    rules:
      - alert: GranaryRequestsFailing
        # It begins only if requests failed both a minute ago and between the last two scrapes of a router that still runs.
        expr: |
          sum by (job, operation) (rate(granary_router_requests_total{
            job="granary", outcome=~"unavailable|unknown|overloaded|internal|corrupt"
          }[2m]))
          / sum by (job, operation) (rate(granary_router_requests_total{job="granary"}[2m])) > 0.01
          and on (job, operation) (
            irate(granary_router_requests_total{
              job="granary", outcome=~"unavailable|unknown|overloaded|internal|corrupt"
            }[2m]) > 0
            and granary_router_requests_total{job="granary"}
            and on (job, operation) rate(granary_router_requests_total{
              job="granary", outcome=~"unavailable|unknown|overloaded|internal|corrupt"
            }[2m] offset 1m) > 0
            or ALERTS{job="granary", alertname="GranaryRequestsFailing"}
          )
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.operation }} requests fail."
          runbook_url: docs/operations/runbooks/GranaryRequestsFailing.md
      - alert: GranaryNodeShortOfMemory
        expr: sum by (job) (rate(granary_node_refused_writes_total{job="granary", reason="memory"}[2m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A node is short of memory, and writes are refused."
          runbook_url: docs/operations/runbooks/GranaryNodeShortOfMemory.md
      - alert: GranaryRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, operation, le) (
            rate(granary_router_request_duration_seconds_bucket{job="granary"}[2m])
          )) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of {{ $labels.operation }} is {{ $value | humanizeDuration }}."
          runbook_url: docs/operations/runbooks/GranaryRequestsSlow.md

  - name: granary-consensus
    rules:
      - alert: GranaryShardWithoutLeader
        expr: count by (job) (max by (job, shard) (granary_node_has_leader{job="granary"}) == 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have no leader."
          runbook_url: docs/operations/runbooks/GranaryShardWithoutLeader.md
      - alert: GranaryReplicasMissing
        expr: count by (job) (max by (job, shard) (granary_node_missing_replicas{job="granary"}) > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards lack a replica."
          runbook_url: docs/operations/runbooks/GranaryReplicasMissing.md
      - alert: GranaryReplicaStopped
        # The counter appears with its first value, which is no increase.
        expr: |
          count by (job, instance, reason) (
            increase(granary_node_stopped_replicas_total{job="granary"}[30m]) > 0
            or granary_node_stopped_replicas_total{job="granary"}
            unless last_over_time(granary_node_stopped_replicas_total{job="granary"}[1h] offset 30m)
          )
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have stopped: {{ $labels.reason }}."
          runbook_url: docs/operations/runbooks/GranaryReplicaStopped.md
      - alert: GranaryReplicaBehind
        expr: sum by (job, instance) (granary_node_is_catching_up{job="granary"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have not caught up since their start."
          runbook_url: docs/operations/runbooks/GranaryReplicaBehind.md
      - alert: GranaryReplicasDiverged
        expr: max by (job, shard) (granary_node_diverged_replicas{job="granary"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "Replicas of shard {{ $labels.shard }} differ from their leader."
          runbook_url: docs/operations/runbooks/GranaryReplicasDiverged.md
      - alert: GranarySnapshotsFailing
        expr: sum by (job, instance) (increase(granary_node_snapshot_failures_total{job="granary"}[2m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write snapshots."
          runbook_url: docs/operations/runbooks/GranarySnapshotsFailing.md
      - alert: GranaryNodesShareMachine
        expr: count by (job, machine) (granary_node_machine_info{job="granary", machine!=""}) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes run on the machine {{ $labels.machine }}."
          runbook_url: docs/operations/runbooks/GranaryNodesShareMachine.md
      - alert: GranaryMovesPaused
        expr: max by (job) (granary_node_moves_paused{job="granary"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Moves are paused, so lost replicas are not replaced."
          runbook_url: docs/operations/runbooks/GranaryMovesPaused.md
      - alert: GranaryMovesNotEnding
        expr: max by (job) (granary_node_running_moves{job="granary"}) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "Replicas have been moving for hours."
          runbook_url: docs/operations/runbooks/GranaryMovesNotEnding.md

  - name: granary-offline
    rules:
      - alert: GranaryObjectStoreFailing
        expr: max by (job) (granary_object_store_failing{job="granary"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The object store is unavailable, or refuses requests."
          runbook_url: docs/operations/runbooks/GranaryObjectStoreFailing.md
      - alert: GranaryOfflineStalled
        # Only metrics of nodes, because a compactor that is dead or stuck reports no delay. A restore restarts the sequences.
        expr: |
          count by (job) (
            max by (job, shard) (granary_node_change_log_last_sequence{job="granary"} offset 5m)
            > max by (job, shard) (granary_node_change_log_trimmed_sequence{job="granary"})
            <= max by (job, shard) (granary_node_change_log_last_sequence{job="granary"})
          )
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shards have events that have waited for the offline store for over five minutes."
          runbook_url: docs/operations/runbooks/GranaryOfflineStalled.md
      - alert: GranaryChangeLogFilling
        expr: max by (job) (max_over_time(granary_node_change_log_pressure_level{job="granary"}[2m])) >= 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A change log uses over half of its budget."
          runbook_url: docs/operations/runbooks/GranaryChangeLogFilling.md
      - alert: GranaryChangeLogFull
        expr: sum by (job) (rate(granary_node_refused_writes_total{job="granary", reason="change_log_full"}[2m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A change log is full, and writes are refused."
          runbook_url: docs/operations/runbooks/GranaryChangeLogFull.md
      - alert: GranaryTableFailing
        expr: max by (job) (max_over_time(granary_compactor_failing_tables{job="granary"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} offline tables cannot be written or read."
          runbook_url: docs/operations/runbooks/GranaryTableFailing.md
      - alert: GranaryTableLostData
        expr: max by (job) (granary_compactor_tables_with_data_loss{job="granary"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} offline tables have lost acknowledged events."
          runbook_url: docs/operations/runbooks/GranaryTableLostData.md
      - alert: GranaryTableDamaged
        expr: max by (job) (granary_compactor_damaged_files{job="granary"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} files of offline tables are damaged or gone."
          runbook_url: docs/operations/runbooks/GranaryTableDamaged.md
      - alert: GranaryFilesNotImported
        expr: max by (job) (granary_compactor_files_not_imported{job="granary"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} external files are not imported, so training sets lack their rows."
          runbook_url: docs/operations/runbooks/GranaryFilesNotImported.md
      - alert: GranaryCatalogCopyFailing
        expr: max by (job) (granary_compactor_catalog_copy_failing{job="granary"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The newest version of the catalog cannot be stored in the warehouse."
          runbook_url: docs/operations/runbooks/GranaryCatalogCopyFailing.md

  - name: granary-backup
    rules:
      - alert: GranaryBackupBehind
        expr: |
          min by (job) (granary_backup_age_seconds{job="granary"}) > 60
          and on (job) granary_backup_enabled{job="granary"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The backup lacks the writes of the last {{ $value | humanizeDuration }}."
          runbook_url: docs/operations/runbooks/GranaryBackupBehind.md
      - alert: GranaryBackupGap
        expr: |
          max by (job) (granary_backup_gap_shards{job="granary"}) > 0
          and on (job) granary_backup_enabled{job="granary"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The backup of {{ $value }} shards has a gap, so their present state cannot be restored."
          runbook_url: docs/operations/runbooks/GranaryBackupGap.md
      - alert: GranaryBackupVerificationFailed
        expr: |
          max by (job) (granary_backup_verification_failed{job="granary"}) > 0
          and on (job) granary_backup_enabled{job="granary"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The last verification of the backup has failed."
          runbook_url: docs/operations/runbooks/GranaryBackupVerificationFailed.md
      - alert: GranaryBackupNotVerified
        expr: |
          min by (job) (granary_backup_verification_age_seconds{job="granary"}) > 2 * 86400
          and on (job) granary_backup_enabled{job="granary"} == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The backup has not been verified for {{ $value | humanizeDuration }}."
          runbook_url: docs/operations/runbooks/GranaryBackupNotVerified.md

  - name: granary-freshness
    rules:
      - record: feature_group:granary_late_events:ratio_rate5m
        expr: |
          1 - sum by (job, feature_group) (
            rate(granary_compactor_commit_delay_seconds_bucket{job="granary", le=~"60|60.0"}[5m])
          ) / (sum by (job, feature_group) (rate(granary_compactor_commit_delay_seconds_count{job="granary"}[5m])) > 0)
      - record: feature_group:granary_late_events:ratio_rate30m
        expr: |
          1 - sum by (job, feature_group) (
            rate(granary_compactor_commit_delay_seconds_bucket{job="granary", le=~"60|60.0"}[30m])
          ) / (sum by (job, feature_group) (rate(granary_compactor_commit_delay_seconds_count{job="granary"}[30m])) > 0)
      - record: feature_group:granary_late_events:ratio_rate1h
        expr: |
          1 - sum by (job, feature_group) (
            rate(granary_compactor_commit_delay_seconds_bucket{job="granary", le=~"60|60.0"}[1h])
          ) / (sum by (job, feature_group) (rate(granary_compactor_commit_delay_seconds_count{job="granary"}[1h])) > 0)
      - record: feature_group:granary_late_events:ratio_rate6h
        expr: |
          1 - sum by (job, feature_group) (
            rate(granary_compactor_commit_delay_seconds_bucket{job="granary", le=~"60|60.0"}[6h])
          ) / (sum by (job, feature_group) (rate(granary_compactor_commit_delay_seconds_count{job="granary"}[6h])) > 0)
      - record: feature_group:granary_newest_event:timestamp_seconds
        # A new compactor knows no event yet, so the rule carries its own last value on while the group exists.
        expr: |
          max by (job, feature_group) (
            granary_compactor_newest_event_timestamp_seconds{job="granary"}
            or last_over_time(feature_group:granary_newest_event:timestamp_seconds{job="granary"}[6h])
          ) and on (job, feature_group) last_over_time(granary_compactor_commit_delay_seconds_count{job="granary"}[15m])
      - record: feature_group:granary_newest_event:age_seconds
        expr: time() - feature_group:granary_newest_event:timestamp_seconds{job="granary"}
      - alert: GranaryFreshnessFastBurn
        expr: |
          feature_group:granary_late_events:ratio_rate1h{job="granary"} > 14.4 * (1 - 0.99)
          and feature_group:granary_late_events:ratio_rate5m{job="granary"} > 14.4 * (1 - 0.99)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the events of {{ $labels.feature_group }} were late in the last hour.
          runbook_url: docs/operations/runbooks/GranaryFreshnessFastBurn.md
      - alert: GranaryFreshnessSlowBurn
        expr: |
          feature_group:granary_late_events:ratio_rate6h{job="granary"} > 6 * (1 - 0.99)
          and feature_group:granary_late_events:ratio_rate30m{job="granary"} > 6 * (1 - 0.99)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the events of {{ $labels.feature_group }} were late in six hours.
          runbook_url: docs/operations/runbooks/GranaryFreshnessSlowBurn.md
      - alert: GranaryFeatureGroupStale
        # A group without any known event counts as stale.
        expr: |
          feature_group:granary_newest_event:max_age_seconds{job="granary"}
          unless feature_group:granary_newest_event:age_seconds{job="granary"}
            <= feature_group:granary_newest_event:max_age_seconds{job="granary"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.feature_group }} has no event newer than {{ $value | humanizeDuration }}."
          runbook_url: docs/operations/runbooks/GranaryFeatureGroupStale.md

  - name: granary-kubernetes
    rules:
      - alert: GranaryControllerFailing
        expr: increase(granary_controller_failures_total{job="granary"}[2m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The calls of the controller keep failing."
          runbook_url: docs/operations/runbooks/GranaryControllerFailing.md
      - alert: GranaryNodesNotSettled
        expr: max by (job) (granary_controller_is_settled{job="granary"}) == 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The nodes are not as the chart's values request."
          runbook_url: docs/operations/runbooks/GranaryNodesNotSettled.md

  - name: granary-views
    rules:
      - alert: GranaryViewLagging
        expr: max by (job, feature_group) (max_over_time(granary_node_view_lag_seconds{job="granary"}[1m])) > 10
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The view {{ $labels.feature_group }} lags by {{ $value | humanizeDuration }}."
          runbook_url: docs/operations/runbooks/GranaryViewLagging.md
      - alert: GranaryViewNotReady
        expr: sum by (job, feature_group) (granary_node_view_unready_shards{job="granary"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards refuse reads of the view {{ $labels.feature_group }}."
          runbook_url: docs/operations/runbooks/GranaryViewNotReady.md
      - alert: GranaryViewReadsRefused
        expr: sum by (job) (rate(granary_router_refused_view_reads_total{job="granary"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A feature view has no exact values for some entities."
          runbook_url: docs/operations/runbooks/GranaryViewReadsRefused.md
      - alert: GranaryViewRepairFailing
        expr: sum by (job) (rate(granary_jobs_view_repairs_total{job="granary", outcome="failed"}[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Corrections do not reach a feature view."
          runbook_url: docs/operations/runbooks/GranaryViewRepairFailing.md
      # A run may be late by its period, but at least by 15 minutes and at most by two hours.
      - alert: GranaryScheduledViewLate
        expr: >-
          max by (job, view) (granary_jobs_scheduled_view_failing{job="granary"}) == 1
          or max by (job, view) (granary_jobs_scheduled_view_overdue_seconds{job="granary"})
          > clamp(max by (job, view) (granary_jobs_scheduled_view_period_seconds{job="granary"}), 900, 7200)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The runs of the view {{ $labels.view }} fail or are late."
          runbook_url: docs/operations/runbooks/GranaryScheduledViewLate.md

  - name: granary-sources
    rules:
      - alert: GranarySourceStopped
        expr: max by (job, source) (granary_source_state{job="granary", state="stopped"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The source {{ $labels.source }} is stopped, and does not continue by itself."
          runbook_url: docs/operations/runbooks/GranarySourceStopped.md
      - alert: GranarySourceLagging
        # A consumer knows no lag without the brokers, or without partitions.
        expr: |
          (
            max by (job, source) (max_over_time(granary_source_lag_seconds{job="granary"}[2m])) > 60
            or max by (job, source) (max_over_time(granary_source_state{job="granary", state="waiting"}[2m])) == 1
            or sum by (job, source) (granary_source_partitions{job="granary"}) == 0
          )
          and on (job, source) granary_source_state{job="granary", state=~"running|waiting"} == 1
          or max by (job, source) (granary_node_active_source{job="granary"})
          unless on (job, source) granary_source_state{job="granary"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The source {{ $labels.source }} is over a minute behind its topic, or cannot read it."
          runbook_url: docs/operations/runbooks/GranarySourceLagging.md
      - alert: GranarySourceRejectsMessages
        # Messages that are rejected before the first scrape are no increase.
        expr: |
          count by (job, source) (
            increase(granary_source_messages_total{job="granary", outcome="rejected"}[30m]) > 0
            or granary_source_messages_total{job="granary", outcome="rejected"} > 0
            unless last_over_time(granary_source_messages_total{job="granary", outcome="rejected"}[1h] offset 30m)
          )
        labels: {severity: warning}
        annotations:
          summary: "The source {{ $labels.source }} has rejected messages in the last half hour."
          runbook_url: docs/operations/runbooks/GranarySourceRejectsMessages.md

  - name: granary-security
    rules:
      - alert: GranaryCertificateExpiring
        expr: min by (job, file) (granary_tls_certificate_expiry_days{job="granary"}) < 14
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The TLS {{ $labels.file }} expires in {{ $value | humanize }} days."
          runbook_url: docs/operations/runbooks/GranaryCertificateExpiring.md
      - alert: GranaryTlsReloadFailed
        expr: granary_tls_reload_failed{job="granary"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses its new TLS files."
          runbook_url: docs/operations/runbooks/GranaryTlsReloadFailed.md
      - alert: GranaryKeysReloadFailed
        expr: granary_auth_reload_failed{job="granary"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses its new file of access keys."
          runbook_url: docs/operations/runbooks/GranaryKeysReloadFailed.md
      - alert: GranaryRequestsRefused
        expr: sum by (job, reason) (rate(granary_auth_refusals_total{job="granary"}[2m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} requests per second are refused as {{ $labels.reason }}."
          runbook_url: docs/operations/runbooks/GranaryRequestsRefused.md

  - name: granary-drift
    rules:
      - alert: GranaryFeaturesDrifted
        # A table that is being written again may be unlike its baseline until the last row.
        expr: max by (job, feature_service, feature_group) (granary_data_quality_service_findings{job="granary"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} features of {{ $labels.feature_group }} have drifted for {{ $labels.feature_service }}."
          runbook_url: docs/operations/runbooks/GranaryFeaturesDrifted.md
      - alert: GranaryDriftNotChecked
        expr: |
          max by (job, feature_group) (granary_data_quality_findings{job="granary", kind=~"lost_baseline|failed_update"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The statistics of {{ $labels.feature_group }} cannot be updated, or a baseline is lost."
          runbook_url: docs/operations/runbooks/GranaryDriftNotChecked.md
      - alert: GranaryServingSkew
        expr: max by (job, feature_service) (granary_skew_ratio{job="granary", cause="any"}) > 0.05
        # Longer than the time between two measurements.
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the answers of {{ $labels.feature_service }} differ from a training set."
          runbook_url: docs/operations/runbooks/GranaryServingSkew.md
      - alert: GranarySkewNotMeasured
        expr: min by (job, feature_service) (granary_skew_measurement_failing{job="granary"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The skew of {{ $labels.feature_service }} cannot be measured."
          runbook_url: docs/operations/runbooks/GranarySkewNotMeasured.md
