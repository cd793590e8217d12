# For `promtool test rules`: incidents in which an alert could come late, never, or for the wrong cause.
# Series have a value for each 30 s, as the chart scrapes.
rule_files: [../../deploy/helm/granary/alerts/rules.yaml]
evaluation_interval: 30s
tests:
  - name: from minute 5 on, most puts are refused for 3.5 minutes for lack of memory, among many gets
    interval: 30s
    input_series:
      - series: granary_router_requests_total{job="granary", operation="put_record", outcome="ok"}
        values: 0+140x10 1412+12x6 1624+140x20
      - series: granary_router_requests_total{job="granary", operation="put_record", outcome="overloaded"}
        values: _x11 129+129x6 903x20
      - series: granary_router_requests_total{job="granary", operation="get_record", outcome="ok"}
        values: 0+30000x38
      - series: granary_node_refused_writes_total{job="granary", reason="memory"}
        values: 0x10 129+129x6 903x20
      - series: granary_node_refused_writes_total{job="granary", reason="change_log_full"}
        values: 0x38
    promql_expr_test:
      - expr: count(ALERTS{alertname="GranaryNodeShortOfMemory", alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count(ALERTS{alertname="GranaryNodeShortOfMemory", alertstate="firing"})
        eval_time: 5m30s
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryNodeShortOfMemory", alertstate="firing"})
        eval_time: 11m
        exp_samples: []
      - expr: count(ALERTS{alertname="GranaryRequestsFailing", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryRequestsFailing", alertstate="firing"})
        eval_time: 8m30s
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryRequestsFailing", alertstate="firing"})
        eval_time: 10m30s
        exp_samples: []
      - expr: count(count_over_time(ALERTS{alertname="GranaryChangeLogFull", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []

  - name: a change log is full for 3.5 minutes, but each flush makes a little room
    interval: 30s
    input_series:
      - series: granary_node_change_log_pressure_level{job="granary"}
        values: 0x10 3 2 3 2 3 2 3 0x20
      - series: granary_node_refused_writes_total{job="granary", reason="change_log_full"}
        values: 0x10 200 200 400 400 600 600 904x20
      - series: granary_router_requests_total{job="granary", operation="put_record", outcome="overloaded"}
        values: 0x10 200 200 400 400 600 600 904x20
    promql_expr_test:
      - expr: count(ALERTS{alertname="GranaryChangeLogFull", alertstate="firing"})
        eval_time: 5m30s
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryChangeLogFull", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryChangeLogFull", alertstate="firing"})
        eval_time: 11m
        exp_samples: []
      - expr: count(ALERTS{alertname="GranaryRequestsFailing", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryRequestsFailing", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{value: 1}]
      - expr: count(count_over_time(ALERTS{alertname="GranaryNodeShortOfMemory", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []

  - name: failures that have ended, and refusals by quotas, raise no alert
    interval: 30s
    input_series:
      - series: granary_router_requests_total{job="granary", operation="put_record", outcome="unknown"}
        values: 0x10 50 100x40
      - series: granary_router_requests_total{job="granary", operation="put_record", outcome="throttled"}
        values: 0+100x50
      - series: granary_node_snapshot_failures_total{job="granary"}
        values: 0 1 2 3 4x50
      - series: granary_auth_refusals_total{job="granary"}
        values: 0+1000x12 12000x40
      - series: granary_controller_failures_total{job="granary"}
        values: 0+10x22 220x30
      - series: granary_router_request_duration_seconds_bucket{job="granary", le="2"}
        values: 0x50
      - series: granary_router_request_duration_seconds_bucket{job="granary", le="+Inf"}
        values: 0+10x12 120x37
    promql_expr_test:
      - expr: count(count_over_time(ALERTS{alertname="GranaryRequestsFailing", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []
      - expr: count(count_over_time(ALERTS{alertname="GranarySnapshotsFailing", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []
      - expr: count(count_over_time(ALERTS{alertname="GranaryRequestsRefused", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []
      - expr: count(count_over_time(ALERTS{alertname="GranaryControllerFailing", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []
      - expr: count(count_over_time(ALERTS{alertname="GranaryRequestsSlow", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []

  - name: levels that flap around their thresholds
    interval: 30s
    input_series:
      - series: granary_process_memory_bytes{job="granary"}
        values: 91 78 91 78 91 78 91 78 91 78 91 78 91 78 91 78 91 78 91 78 91 78 91 78
      - series: granary_process_memory_limit_bytes{job="granary"}
        values: 100x24
      - series: granary_node_change_log_pressure_level{job="granary"}
        values: 2 0 2 0 2 0 2 0 2 0 2 0 2 0 2 0 2 0 2 0 2 0 2 0
      - series: granary_compactor_failing_tables{job="granary"}
        values: 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0
      - series: granary_node_view_lag_seconds{job="granary"}
        values: 40 5 40 5 40 5 40 5 40 5 40 5 40 5 40 5 40 5 40 5 40 5 40 5
    promql_expr_test:
      - expr: count(ALERTS{alertname="GranaryMemoryHigh", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryChangeLogFilling", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryTableFailing", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryViewLagging", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{value: 1}]

  - name: three rolling changes replace a node's pod
    interval: 30s
    input_series:
      - series: granary_process_start_time_seconds{job="granary", instance="node-0", pod_uid="a"}
        values: 0x8 stale
      - series: granary_process_start_time_seconds{job="granary", instance="node-0", pod_uid="b"}
        values: _x10 300x8 stale
      - series: granary_process_start_time_seconds{job="granary", instance="node-0", pod_uid="c"}
        values: _x20 600x8 stale
      - series: granary_process_start_time_seconds{job="granary", instance="node-0", pod_uid="d"}
        values: _x30 900x8 stale
    promql_expr_test:
      - expr: count(count_over_time(ALERTS{alertname="GranaryProcessRestarting", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []

  - name: a container crashes three times
    interval: 30s
    input_series:
      - series: granary_process_start_time_seconds{job="granary", instance="node-0", pod_uid="a"}
        values: 0x9 300x9 600x9 900x9
    promql_expr_test:
      - expr: count(ALERTS{alertname="GranaryProcessRestarting", alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count(ALERTS{alertname="GranaryProcessRestarting", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{value: 1}]

  - name: a node spends ten minutes on the machine of another node, and two nodes name no machine
    interval: 30s
    input_series:
      - series: granary_node_machine_info{job="granary", instance="0", machine="a"}
        values: 1x50
      - series: granary_node_machine_info{job="granary", instance="1", machine="b"}
        values: 1x19 stale _x19 1x10
      - series: granary_node_machine_info{job="granary", instance="1", machine="a"}
        values: _x20 1x19 stale
      - series: granary_node_machine_info{job="granary", instance="2"}
        values: 1x50
      - series: granary_node_machine_info{job="granary", instance="3"}
        values: 1x50
    promql_expr_test:
      - expr: count(ALERTS{alertname="GranaryNodesShareMachine", alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count(ALERTS{alertname="GranaryNodesShareMachine", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryNodesShareMachine", alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: the object store is away for three minutes
    interval: 30s
    input_series:
      - series: granary_object_store_failing{job="granary"}
        values: 0 0 1x5 0x5
    promql_expr_test:
      - expr: count(ALERTS{alertname="GranaryObjectStoreFailing", alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count(ALERTS{alertname="GranaryObjectStoreFailing", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname="GranaryObjectStoreFailing", alertstate="firing"})
        eval_time: 4m
        exp_samples: []

  - name: a restore replaces the routers that refused puts, and restarts the sequences
    interval: 30s
    input_series:
      - series: granary_router_requests_total{job="granary", operation="put_record", outcome="unavailable"}
        values: 0x18 50 100 stale
      - series: granary_node_change_log_last_sequence{job="granary", shard="1"}
        values: 5000+10x20 10+10x30
      - series: granary_node_change_log_trimmed_sequence{job="granary", shard="1"}
        values: 4995+10x20 5+10x30
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname=~"GranaryRequestsFailing|GranaryOfflineStalled", alertstate="firing"}[25m])
        eval_time: 25m
        exp_samples: []
