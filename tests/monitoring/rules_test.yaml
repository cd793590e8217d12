# For `promtool test rules`: alerts whose faults need a bug, hours or Kubernetes, and freshness with the real windows.
# Series have a value for each minute.
rule_files: [../../deploy/helm/granary/alerts/rules.yaml]
tests:
  - name: a violated invariant, until the restart
    interval: 1m
    input_series:
      - series: granary_invariant_violations_total{job="granary", invariant="RG-2"}
        values: 0 1 1 0
    promql_expr_test:
      - expr: &InvariantViolated count(ALERTS{alertname="GranaryInvariantViolated", alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - {expr: *InvariantViolated, eval_time: 2m, exp_samples: [{value: 1}]}
      - {expr: *InvariantViolated, eval_time: 3m, exp_samples: []}

  - name: a diverged replica, until it is replaced
    interval: 1m
    input_series:
      - series: granary_node_diverged_replicas{job="granary", shard="1"}
        values: 0 1 1 0
    promql_expr_test:
      - expr: &ReplicasDiverged count(ALERTS{alertname="GranaryReplicasDiverged", alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - {expr: *ReplicasDiverged, eval_time: 2m, exp_samples: [{value: 1}]}
      - {expr: *ReplicasDiverged, eval_time: 3m, exp_samples: []}

  - name: nodes of another cluster, and after a restart the warehouse of another cluster
    interval: 1m
    input_series:
      - series: granary_cluster_mismatch{job="granary"}
        values: 0 1 1 1 0 0 0 0
      - series: granary_warehouse_refused{job="granary"}
        values: 0 0 0 0 1 1 1 0
    promql_expr_test:
      - expr: &OtherCluster count(ALERTS{alertname="GranaryOtherCluster", alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - {expr: *OtherCluster, eval_time: 3m, exp_samples: [{value: 1}]}
      - {expr: *OtherCluster, eval_time: 6m, exp_samples: [{value: 1}]}
      - {expr: *OtherCluster, eval_time: 7m, exp_samples: []}

  - name: a catalog that is not stored for a quarter of an hour
    interval: 1m
    input_series:
      - series: granary_compactor_catalog_copy_failing{job="granary"}
        values: 1x20 0
    promql_expr_test:
      - expr: &CatalogCopyFailing count(ALERTS{alertname="GranaryCatalogCopyFailing", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - {expr: *CatalogCopyFailing, eval_time: 16m, exp_samples: [{value: 1}]}
      - {expr: *CatalogCopyFailing, eval_time: 21m, exp_samples: []}

  - name: an external file that stays refused
    interval: 1m
    input_series:
      - series: granary_compactor_files_not_imported{job="granary"}
        values: 1x2 0 2x20 0
    promql_expr_test:
      - expr: &FilesNotImported count(ALERTS{alertname="GranaryFilesNotImported", alertstate="firing"})
        eval_time: 16m
        exp_samples: []
      - {expr: *FilesNotImported, eval_time: 20m, exp_samples: [{value: 1}]}
      - {expr: *FilesNotImported, eval_time: 25m, exp_samples: []}

  - name: a damaged file that is restored
    interval: 1m
    input_series:
      - series: granary_compactor_damaged_files{job="granary"}
        values: 0 1x4 0
    promql_expr_test:
      - expr: &TableDamaged count(ALERTS{alertname="GranaryTableDamaged", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{value: 1}]
      - {expr: *TableDamaged, eval_time: 7m, exp_samples: []}

  - name: moves for over six hours
    interval: 1m
    input_series:
      - series: granary_node_running_moves{job="granary"}
        values: 1x370 0
    promql_expr_test:
      - expr: &MovesNotEnding count(ALERTS{alertname="GranaryMovesNotEnding", alertstate="firing"})
        eval_time: 5h
        exp_samples: []
      - {expr: *MovesNotEnding, eval_time: 365m, exp_samples: [{value: 1}]}
      - {expr: *MovesNotEnding, eval_time: 371m, exp_samples: []}

  - name: a log that is never empty is no stall, but one that is not trimmed is
    interval: 1m
    input_series:
      - series: granary_node_change_log_last_sequence{job="granary", shard="1"}
        values: 100+100x60
      - series: granary_node_change_log_trimmed_sequence{job="granary", shard="1"}
        values: 0+100x30 3000x9 4100+100x19
    promql_expr_test:
      - expr: &OfflineStalled count(ALERTS{alertname="GranaryOfflineStalled", alertstate="firing"})
        eval_time: 35m
        exp_samples: []
      - {expr: *OfflineStalled, eval_time: 38m, exp_samples: [{value: 1}]}
      - {expr: *OfflineStalled, eval_time: 41m, exp_samples: []}

  - name: all events are late for 20 minutes
    interval: 1m
    input_series:
      - series: granary_compactor_commit_delay_seconds_count{job="granary", feature_group="users"}
        values: 0+100x100
      - series: granary_compactor_commit_delay_seconds_bucket{job="granary", feature_group="users", le="60"}
        values: 0+100x60 6000x19 6100+100x19
    promql_expr_test:
      - expr: &FreshnessFastBurn count(ALERTS{alertname="GranaryFreshnessFastBurn", alertstate="firing"})
        eval_time: 68m
        exp_samples: []
      - {expr: *FreshnessFastBurn, eval_time: 72m, exp_samples: [{value: 1}]}
      - {expr: *FreshnessFastBurn, eval_time: 86m, exp_samples: []}

  - name: a tenth is late for five hours, with the bucket as Prometheus 3 names it
    interval: 1m
    input_series:
      - series: granary_compactor_commit_delay_seconds_count{job="granary", feature_group="users"}
        values: 0+100x720
      - series: granary_compactor_commit_delay_seconds_bucket{job="granary", feature_group="users", le="60.0"}
        values: 0+100x359 36000+90x299 63000+100x60
    promql_expr_test:
      - expr: &FreshnessSlowBurn count(ALERTS{alertname="GranaryFreshnessSlowBurn", alertstate="firing"})
        eval_time: 9h
        exp_samples: []
      - {expr: *FreshnessSlowBurn, eval_time: 10h, exp_samples: [{value: 1}]}
      - {expr: *FreshnessSlowBurn, eval_time: 690m, exp_samples: []}
      - expr: &FreshnessFastBurn count(ALERTS{alertname="GranaryFreshnessFastBurn", alertstate="firing"})
        eval_time: 11h
        exp_samples: []

  - name: the newest event of a quiet group is remembered when the compactor restarts
    interval: 1m
    input_series:
      - series: granary_compactor_commit_delay_seconds_count{job="granary", feature_group="users"}
        values: 0x460
      - series: granary_compactor_newest_event_timestamp_seconds{job="granary", feature_group="users"}
        values: 0x9 stale _x430 26000x20
      - series: feature_group:granary_newest_event:max_age_seconds{job="granary", feature_group="users"}
        values: 25200x460
    promql_expr_test:
      - expr: &FeatureGroupStale count(ALERTS{alertname="GranaryFeatureGroupStale", alertstate="firing"})
        eval_time: 410m
        exp_samples: []
      - {expr: *FeatureGroupStale, eval_time: 430m, exp_samples: [{value: 1}]}
      - {expr: *FeatureGroupStale, eval_time: 450m, exp_samples: []}

  - name: a controller whose calls fail for over two hours
    interval: 1m
    input_series:
      - series: granary_controller_failures_total{job="granary"}
        values: 0+30x125 3750x10
      - series: granary_controller_is_settled{job="granary"}
        values: 0x125 1x10
    promql_expr_test:
      - expr: &ControllerFailing count(ALERTS{alertname="GranaryControllerFailing", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - {expr: *ControllerFailing, eval_time: 20m, exp_samples: [{value: 1}]}
      - {expr: *ControllerFailing, eval_time: 132m, exp_samples: []}
      - expr: &NodesNotSettled count(ALERTS{alertname="GranaryNodesNotSettled", alertstate="firing"})
        eval_time: 1h
        exp_samples: []
      - {expr: *NodesNotSettled, eval_time: 122m, exp_samples: [{value: 1}]}
      - {expr: *NodesNotSettled, eval_time: 132m, exp_samples: []}

  - name: a view that lags, is rebuilt, and whose repairs fail for half an hour
    interval: 1m
    input_series:
      - series: granary_node_view_lag_seconds{job="granary", feature_group="cards"}
        values: 0.1x5 60x25 0x20
      - series: granary_node_view_unready_shards{job="granary", feature_group="cards"}
        values: 0x5 2x25 0x20
      - series: granary_router_refused_view_reads_total{job="granary"}
        values: 0x5 1+1x25 26x20
      - series: granary_jobs_view_repairs_total{job="granary", outcome="failed"}
        values: 0x5 1+1x25 26x20
    promql_expr_test:
      - expr: &ViewLagging count(ALERTS{alertname="GranaryViewLagging", alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - {expr: *ViewLagging, eval_time: 10m, exp_samples: [{value: 1}]}
      - {expr: *ViewLagging, eval_time: 40m, exp_samples: []}
      - expr: &ViewNotReady count(ALERTS{alertname="GranaryViewNotReady", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - {expr: *ViewNotReady, eval_time: 25m, exp_samples: [{value: 1}]}
      - {expr: *ViewNotReady, eval_time: 40m, exp_samples: []}
      - expr: &ViewReadsRefused count(ALERTS{alertname="GranaryViewReadsRefused", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - {expr: *ViewReadsRefused, eval_time: 25m, exp_samples: [{value: 1}]}
      - {expr: *ViewReadsRefused, eval_time: 45m, exp_samples: []}
      - expr: &ViewRepairFailing count(ALERTS{alertname="GranaryViewRepairFailing", alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - {expr: *ViewRepairFailing, eval_time: 25m, exp_samples: [{value: 1}]}
      - {expr: *ViewRepairFailing, eval_time: 45m, exp_samples: []}

  - name: a scheduled view that fails for 15 minutes, and two whose runs take 150 minutes
    interval: 1m
    input_series:
      - series: granary_jobs_scheduled_view_failing{job="granary", view="broken@2"}
        values: 1x15 0x145
      - series: granary_jobs_scheduled_view_overdue_seconds{job="granary", view="often@1"}
        values: 0+60x150 0x10
      - series: granary_jobs_scheduled_view_period_seconds{job="granary", view="often@1"}
        values: 60x160
      - series: granary_jobs_scheduled_view_overdue_seconds{job="granary", view="daily@1"}
        values: 0+60x150 0x10
      - series: granary_jobs_scheduled_view_period_seconds{job="granary", view="daily@1"}
        values: 86400x160
    promql_expr_test:
      - expr: &ScheduledViewLate count(ALERTS{alertname="GranaryScheduledViewLate", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - {expr: *ScheduledViewLate, eval_time: 12m, exp_samples: [{value: 1}]}
      - {expr: *ScheduledViewLate, eval_time: 24m, exp_samples: []}
      - {expr: *ScheduledViewLate, eval_time: 28m, exp_samples: [{value: 1}]}
      - {expr: *ScheduledViewLate, eval_time: 128m, exp_samples: [{value: 1}]}
      - {expr: *ScheduledViewLate, eval_time: 133m, exp_samples: [{value: 2}]}
      - {expr: *ScheduledViewLate, eval_time: 153m, exp_samples: []}

  - name: a backup that falls behind until it has a gap, and then gets new bases
    interval: 1m
    input_series:
      - series: granary_backup_enabled{job="granary"}
        values: 1x25
      - series: granary_backup_age_seconds{job="granary"}
        values: 5x4 65+60x14 5x5
      - series: granary_backup_gap_shards{job="granary"}
        values: 0x14 2x4 0x5
    promql_expr_test:
      - expr: &BackupBehind count(ALERTS{alertname="GranaryBackupBehind", alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - {expr: *BackupBehind, eval_time: 8m, exp_samples: [{value: 1}]}
      - {expr: *BackupBehind, eval_time: 20m, exp_samples: []}
      - expr: &BackupGap count(ALERTS{alertname="GranaryBackupGap", alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - {expr: *BackupGap, eval_time: 17m, exp_samples: [{value: 1}]}
      - {expr: *BackupGap, eval_time: 20m, exp_samples: []}

  - name: a verification that fails on the second day, and succeeds later
    interval: 1m
    input_series:
      - series: granary_backup_enabled{job="granary"}
        values: 1x90
      - series: granary_backup_verification_age_seconds{job="granary"}
        values: 172200+60x79 0+60x10
      - series: granary_backup_verification_failed{job="granary"}
        values: 0x4 1x74 0x10
    promql_expr_test:
      - expr: &BackupVerificationFailed count(ALERTS{alertname="GranaryBackupVerificationFailed", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - {expr: *BackupVerificationFailed, eval_time: 7m, exp_samples: [{value: 1}]}
      - {expr: *BackupVerificationFailed, eval_time: 80m, exp_samples: []}
      - expr: &BackupNotVerified count(ALERTS{alertname="GranaryBackupNotVerified", alertstate="firing"})
        eval_time: 65m
        exp_samples: []
      - {expr: *BackupNotVerified, eval_time: 75m, exp_samples: [{value: 1}]}
      - {expr: *BackupNotVerified, eval_time: 80m, exp_samples: []}

  - name: a backup that is turned off
    interval: 1m
    input_series:
      - series: granary_backup_enabled{job="granary"}
        values: 0x70
      - series: granary_backup_age_seconds{job="granary"}
        values: 200000x70
      - series: granary_backup_verification_age_seconds{job="granary"}
        values: 200000x70
    promql_expr_test:
      - {expr: 'ALERTS{alertname=~"GranaryBackup.*"}', eval_time: 70m, exp_samples: []}

  - name: a feature drifts for ten minutes and then for an hour, and a baseline is lost
    interval: 1m
    input_series:
      - series: granary_data_quality_service_findings{job="granary", feature_group="users", feature_service="fraud@1"}
        values: 1x10 0x9 1x60 0
      - series: granary_data_quality_findings{job="granary", feature_group="users", kind="lost_baseline"}
        values: 0x20 1x60
    promql_expr_test:
      - expr: &FeaturesDrifted count(ALERTS{alertname="GranaryFeaturesDrifted", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - {expr: *FeaturesDrifted, eval_time: 40m, exp_samples: [{value: 1}]}
      - {expr: *FeaturesDrifted, eval_time: 83m, exp_samples: []}
      - expr: &DriftNotChecked count(ALERTS{alertname="GranaryDriftNotChecked", alertstate="firing"})
        eval_time: 40m
        exp_samples: []
      - {expr: *DriftNotChecked, eval_time: 55m, exp_samples: [{value: 1}]}

  - name: one service has little skew and another has much, and the measurement of a third fails in one query service and then in both
    interval: 1m
    input_series:
      - series: granary_skew_ratio{job="granary", feature_service="eta@1", cause="any"}
        values: 0.04x80
      - series: granary_skew_ratio{job="granary", feature_service="fraud@1", cause="any"}
        values: 0.2x80
      - series: granary_skew_measurement_failing{job="granary", instance="a", feature_service="ads@1"}
        values: 1x80
      - series: granary_skew_measurement_failing{job="granary", instance="b", feature_service="ads@1"}
        values: 0x40 1x40
    promql_expr_test:
      - expr: count by (feature_service) (ALERTS{alertname="GranaryServingSkew", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{feature_service="fraud@1"}', value: 1}]
      - expr: &SkewNotMeasured count(ALERTS{alertname="GranarySkewNotMeasured", alertstate="firing"})
        eval_time: 40m
        exp_samples: []
      - {expr: *SkewNotMeasured, eval_time: 75m, exp_samples: [{value: 1}]}

  - name: a stopped source with a growing lag, until it is resumed
    interval: 1m
    input_series:
      - series: granary_source_state{job="granary", source="payments_in", state="stopped"}
        values: 0 1x10 0
      - series: granary_source_state{job="granary", source="payments_in", state="running"}
        values: 1 0x10 1
      - series: granary_source_lag_seconds{job="granary", source="payments_in"}
        values: 0+60x12
    promql_expr_test:
      - expr: &SourceStopped count(ALERTS{alertname="GranarySourceStopped", alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - {expr: *SourceStopped, eval_time: 2m, exp_samples: [{value: 1}]}
      - {expr: 'count(ALERTS{alertname="GranarySourceLagging"})', eval_time: 11m, exp_samples: []}
      - {expr: *SourceStopped, eval_time: 12m, exp_samples: []}

  - name: one of two consumers falls behind with a lag that flaps, and catches up
    interval: 1m
    input_series:
      - series: granary_source_state{job="granary", source="payments_in", instance="a", state="running"}
        values: 1x12
      - series: granary_source_state{job="granary", source="payments_in", instance="b", state="running"}
        values: 1x12
      - series: granary_source_lag_seconds{job="granary", source="payments_in", instance="a"}
        values: 1 90 50 90 50 90 50 90 1x4
      - series: granary_source_partitions{job="granary", source="payments_in", instance="a"}
        values: 1x12
      - series: granary_source_partitions{job="granary", source="payments_in", instance="b"}
        values: 0x12
    promql_expr_test:
      - expr: &SourceLagging count(ALERTS{alertname="GranarySourceLagging", alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - {expr: *SourceLagging, eval_time: 7m, exp_samples: [{value: 1}]}
      - {expr: *SourceLagging, eval_time: 11m, exp_samples: []}

  - name: a source has no consumer at first
    interval: 1m
    input_series:
      - series: granary_node_active_source{job="granary", source="payments_in"}
        values: 1x12
      - series: granary_source_state{job="granary", source="payments_in", state="running"}
        values: _x8 1x4
    promql_expr_test:
      - {expr: *SourceLagging, eval_time: 7m, exp_samples: [{value: 1}]}
      - {expr: *SourceLagging, eval_time: 10m, exp_samples: []}

  - name: a source waits for the brokers, and is then paused while its lag grows
    interval: 1m
    input_series:
      - series: granary_source_state{job="granary", source="payments_in", state="waiting"}
        values: 1x6 0x13
      - series: granary_source_state{job="granary", source="payments_in", state="paused"}
        values: 0x6 1x13
      - series: granary_source_lag_seconds{job="granary", source="payments_in"}
        values: 0x6 60+60x13
    promql_expr_test:
      - {expr: *SourceLagging, eval_time: 4m, exp_samples: []}
      - {expr: *SourceLagging, eval_time: 6m, exp_samples: [{value: 1}]}
      - {expr: *SourceLagging, eval_time: 7m, exp_samples: []}
      - {expr: *SourceLagging, eval_time: 20m, exp_samples: []}

  - name: no consumer gets a partition of a source
    interval: 1m
    input_series:
      - series: granary_source_state{job="granary", source="payments_in", state="running"}
        values: 1x7
      - series: granary_source_partitions{job="granary", source="payments_in"}
        values: 0x6 3
    promql_expr_test:
      - {expr: *SourceLagging, eval_time: 6m, exp_samples: [{value: 1}]}
      - {expr: *SourceLagging, eval_time: 7m, exp_samples: []}

  - name: messages are rejected before the first scrape, and one more after an hour
    interval: 1m
    input_series:
      - series: granary_source_messages_total{job="granary", source="payments_in", outcome="rejected"}
        values: 3x59 4x40
      - series: granary_source_messages_total{job="granary", source="clicks_in", outcome="rejected"}
        values: 0x100
      - series: granary_source_messages_total{job="granary", source="clicks_in", outcome="skipped"}
        values: 0+10x100
    promql_expr_test:
      - expr: &SourceRejectsMessages count(ALERTS{alertname="GranarySourceRejectsMessages", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{value: 1}]
      - {expr: *SourceRejectsMessages, eval_time: 35m, exp_samples: []}
      - {expr: *SourceRejectsMessages, eval_time: 61m, exp_samples: [{value: 1}]}
      - {expr: *SourceRejectsMessages, eval_time: 95m, exp_samples: []}
