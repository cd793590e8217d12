#!/usr/bin/env python3
"""Writes the Grafana dashboards next to this file. Change them here; a test compares."""

import json
import re
from pathlib import Path

SOURCE = {"type": "prometheus", "uid": "${datasource}"}
JOB = 'job="$job"'


def series(metric, where=""):
    return f"{metric}{{{JOB}{where and ', ' + where}}}"


def gauge(function, metric, by=""):
    return f"{function} by ({by}) ({series(metric)})"


def rate(metric, by="", where=""):
    return f"sum by ({by}) (rate({series(metric, where)}[$__rate_interval]))"


def quantile(share, metric, by=""):
    return f"histogram_quantile({share}, {rate(metric + '_bucket', 'le' + (by and ', ' + by))})"


def ratio(part, whole):
    return f"max by (instance) ({series(part)} / {series(whole)})"


def of_pods(expression, by="pod"):
    """Keeps those of the kubelet's series that belong to the cluster's pods."""
    return f"sum by ({by}) ({expression} and on (namespace, pod) {series('up')})"


def graph(title, unit, query):
    """A graph whose legend has the labels of the query's first aggregation."""
    labels = [label for label in re.search(r"by \((.*?)\)", query)[1].split(", ") if label not in ("", "le")]
    legend = " ".join("{{" + label + "}}" for label in labels) or title
    return {
        "type": "timeseries",
        "title": title,
        "targets": [{"refId": "A", "expr": query, "legendFormat": legend}],
        "fieldConfig": {"defaults": {"unit": unit, "min": 0}},
    }


def stat(title, query, red_from=None):
    steps = [{"color": "green", "value": None}] + ([{"color": "red", "value": red_from}] if red_from else [])
    return {
        "type": "stat",
        "title": title,
        "targets": [{"refId": "A", "expr": query, "instant": True}],
        "fieldConfig": {"defaults": {"unit": "short", "thresholds": {"mode": "absolute", "steps": steps}}},
    }


LATENCY = "granary_router_request_duration_seconds"
DELAY = "granary_compactor_commit_delay_seconds"
APPLIED = "granary_node_applied_index"
CONTAINERS = '{namespace="$namespace", container!="", container!="POD"}'
PODS = '{namespace="$namespace"}[$__rate_interval]'

OUTCOMES = graph("Requests by outcome", "reqps", rate("granary_router_requests_total", "outcome"))
P99 = graph("Latency, p99", "s", quantile(0.99, LATENCY, "operation"))
MEMORY = graph(
    "Memory used", "percentunit", ratio("granary_process_memory_bytes", "granary_process_memory_limit_bytes")
)
DISK = graph("Disk used", "percentunit", "1 - " + ratio("granary_node_disk_free_bytes", "granary_node_disk_size_bytes"))
CHANGE_LOG = graph(
    "Fullest change log", "percentunit", ratio("granary_node_change_log_bytes", "granary_node_change_log_budget_bytes")
)
LEADERLESS = stat("Shards without leader", f"sum(1 - {gauge('max', 'granary_node_has_leader', 'shard')})", 1)
MISSING = stat("Missing replicas", gauge("sum", "granary_node_missing_replicas"), 1)
FAILING = stat("Failing tables", gauge("max", "granary_compactor_failing_tables"), 1)

OVERVIEW = [
    stat("Nodes", gauge("max", "granary_node_known_nodes")),
    stat("Processes down", f"sum(1 - {series('up')})", 1),
    LEADERLESS,
    MISSING,
    FAILING,
    stat("Shards with a gap in the backup", gauge("max", "granary_backup_gap_shards"), 1),
    stat("Backup failed its verification", gauge("max", "granary_backup_verification_failed"), 1),
    stat("Records, with deleted ones", f"sum({gauge('max', 'granary_node_cells', 'shard')})"),
    OUTCOMES,
    P99,
    graph("Put to Parquet, p99", "s", quantile(0.99, DELAY)),
    MEMORY,
    DISK,
    CHANGE_LOG,
    graph("Firing alerts", "short", "count by (alertname) (" + series("ALERTS", 'alertstate="firing"') + ")"),
    graph("Refused callers", "reqps", rate("granary_auth_refusals_total", "reason")),
    graph("Certificates expire in", "d", gauge("min", "granary_tls_certificate_expiry_days", "file")),
    graph("Age of the backup", "s", gauge("min", "granary_backup_age_seconds")),
    graph("Time since the backup was verified", "s", gauge("min", "granary_backup_verification_age_seconds")),
    graph("Backup written", "Bps", rate("granary_backup_written_bytes_total", "kind")),
]
ONLINE = [
    graph("Requests by operation", "reqps", rate("granary_router_requests_total", "operation")),
    OUTCOMES,
    graph("Responses by protocol", "reqps", rate("granary_api_requests_total", "protocol, code")),
    graph("Latency, median", "s", quantile(0.5, LATENCY, "operation")),
    P99,
    graph("Requests by router", "reqps", rate("granary_router_requests_total", "instance")),
    graph("Reads, heaviest users", "ops", f"topk(10, {rate('granary_usage_reads_total', 'scope, name')})"),
    graph("Writes, heaviest users", "ops", f"topk(10, {rate('granary_usage_writes_total', 'scope, name')})"),
    graph("Throttled requests", "reqps", f"topk(10, {rate('granary_usage_throttled_total', 'scope, name')})"),
    graph("Keys read by consistency", "ops", rate("granary_node_reads_total", "consistency")),
    graph("Keys read, busiest shards", "ops", f"topk(10, {rate('granary_node_reads_total', 'shard')})"),
    graph("Memory of nodes by part", "bytes", gauge("sum", "granary_node_memory_bytes", "part")),
    graph("Queued writes", "short", gauge("sum", "granary_router_queued_writes", "instance")),
    graph("Retries", "ops", rate("granary_router_retries_total", "reason")),
    graph("Delayed entries", "ops", rate("granary_node_throttled_entries_total", "reason")),
    graph("Lag, slowest views", "s", f"topk(20, {gauge('max', 'granary_node_view_lag_seconds', 'feature_group')})"),
    graph(
        "Shards that are not ready, worst views",
        "short",
        f"topk(20, {gauge('sum', 'granary_node_view_unready_shards', 'feature_group')})",
    ),
    graph("Repairs of views", "ops", rate("granary_jobs_view_repairs_total", "outcome")),
    graph(
        "Overdue runs, worst scheduled views",
        "s",
        f"topk(20, {gauge('max', 'granary_jobs_scheduled_view_overdue_seconds', 'view')})",
    ),
    graph(
        "Failing scheduled views", "short", f"topk(20, {gauge('max', 'granary_jobs_scheduled_view_failing', 'view')})"
    ),
    graph("Sources by state", "short", f"sum by (state) ({gauge('max', 'granary_source_state', 'source, state')})"),
    graph("Lag, slowest sources", "s", f"topk(20, {gauge('max', 'granary_source_lag_seconds', 'source')})"),
    graph(
        "Lag in messages, slowest sources",
        "short",
        f"topk(20, {gauge('sum', 'granary_source_lag_messages', 'source')})",
    ),
    graph("Messages, busiest sources", "ops", f"topk(20, {rate('granary_source_messages_total', 'source, outcome')})"),
    graph("Partitions by consumer", "short", gauge("sum", "granary_source_partitions", "instance")),
    graph("Buffered messages by consumer", "bytes", gauge("sum", "granary_source_buffered_bytes", "instance")),
]
CONSENSUS = [
    LEADERLESS,
    MISSING,
    stat("Diverged replicas", gauge("sum", "granary_node_diverged_replicas"), 1),
    stat("Unreachable nodes", gauge("max", "granary_node_unreachable_nodes"), 1),
    stat("Draining nodes", gauge("max", "granary_node_draining_nodes")),
    stat("Moves paused", gauge("max", "granary_node_moves_paused"), 1),
    graph("Leaders", "short", gauge("sum", "granary_node_is_leader", "instance")),
    graph("Replicas", "short", gauge("count", "granary_node_is_leader", "instance")),
    graph(
        "Leaderships won or lost",
        "short",
        f"sum by (instance) (changes({series('granary_node_is_leader')}[$__rate_interval]))",
    ),
    graph(
        "Lag in entries (scrapes are not simultaneous)",
        "short",
        f"max by (instance) ({gauge('max', APPLIED, 'shard')} - on (shard) group_right () {series(APPLIED)})",
    ),
    graph("Entries with writes", "ops", rate("granary_node_writes_per_entry_count", "instance")),
    graph("Replicas catching up", "short", gauge("sum", "granary_node_is_catching_up", "instance")),
    graph("Raft log", "bytes", gauge("sum", "granary_node_raft_log_bytes", "instance")),
    graph("SSTables", "bytes", gauge("sum", "granary_node_sstable_bytes", "instance")),
    graph("Storage engine", "bytes", gauge("sum", "granary_node_engine_bytes", "instance")),
    graph("Failed snapshots", "ops", rate("granary_node_snapshot_failures_total", "instance")),
    graph("Running moves", "short", gauge("max", "granary_node_running_moves")),
]
OFFLINE = [
    FAILING,
    stat("Tables with data loss", gauge("max", "granary_compactor_tables_with_data_loss"), 1),
    stat("Tables that wait for Iceberg metadata", gauge("max", "granary_compactor_iceberg_pending_tables")),
    stat("Running queries", gauge("sum", "granary_query_running_requests")),
    graph("Put to Parquet, p99, slowest groups", "s", f"topk(20, {quantile(0.99, DELAY, 'feature_group')})"),
    graph(
        "Late events in an hour, worst groups",
        "percentunit",
        f"topk(20, {gauge('max', 'feature_group:granary_late_events:ratio_rate1h', 'feature_group')})",
    ),
    graph(
        "Age of the newest event, oldest groups",
        "s",
        f"topk(20, {gauge('max', 'feature_group:granary_newest_event:age_seconds', 'feature_group')})",
    ),
    graph("Waiting events", "short", f"sum by () ({gauge('min', 'granary_node_change_log_events', 'shard')})"),
    CHANGE_LOG,
    graph("Committed rows, busiest groups", "rowsps", f"topk(20, {rate(DELAY + '_count', 'feature_group')})"),
    graph("Flushes, p99", "s", quantile(0.99, "granary_compactor_flush_duration_seconds")),
    graph("Parquet written", "Bps", rate("granary_compactor_file_bytes_total")),
    graph("External files", "ops", rate("granary_compactor_external_files_total", "outcome")),
    graph("Queries", "reqps", rate("granary_query_requests_total", "method, outcome")),
    graph("Queries, p99", "s", quantile(0.99, "granary_query_request_duration_seconds", "method")),
    graph("Memory of queries", "percentunit", ratio("granary_query_memory_bytes", "granary_query_memory_budget_bytes")),
]
KUBERNETES = [
    graph("Pods up", "short", gauge("sum", "up", "component")),
    graph("Versions", "short", gauge("count", "granary_build_info", "component, version")),
    graph("Uptime", "s", "time() - " + gauge("max", "granary_process_start_time_seconds", "pod")),
    graph("Cores used", "short", of_pods(f"rate(container_cpu_usage_seconds_total{CONTAINERS}[$__rate_interval])")),
    graph("Working set", "bytes", of_pods(f"container_memory_working_set_bytes{CONTAINERS}")),
    DISK,
    graph("Network, received", "Bps", of_pods(f"rate(container_network_receive_bytes_total{PODS})")),
    graph("Network, sent", "Bps", of_pods(f"rate(container_network_transmit_bytes_total{PODS})")),
    graph("Probes", "ops", of_pods(f"rate(prober_probe_total{PODS})", "probe_type, result")),
]
DASHBOARDS = dict(overview=OVERVIEW, online=ONLINE, consensus=CONSENSUS, offline=OFFLINE, kubernetes=KUBERNETES)


def lay_out(panels):
    """One row of numbers, and three graphs in each further row, on Grafana's grid of 24 columns."""
    stats = sum(panel["type"] == "stat" for panel in panels)
    x = y = 0
    for number, panel in enumerate(panels, 1):
        width, height = (24 // stats, 4) if panel["type"] == "stat" else (8, 8)
        yield {**panel, "id": number, "datasource": SOURCE, "gridPos": {"x": x, "y": y, "w": width, "h": height}}
        x, y = (x + width, y) if x + width < 24 else (0, y + height)


def variable(name, selector, **more):
    query = f"label_values({selector}, {name})"
    return {"name": name, "type": "query", "datasource": SOURCE, "query": query, "refresh": 2, **more}


def render(name):
    """The dashboard's JSON, with a line for each panel."""
    variables = [
        {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"},
        variable("job", "granary_build_info", label="Cluster"),
    ]
    if name == "kubernetes":
        variables.append(variable("namespace", series("granary_build_info"), hide=2))
    head = {
        "uid": f"granary-{name}",
        "title": f"Granary / {name.title()}",
        "tags": ["granary"],
        "schemaVersion": 39,
        "time": {"from": "now-1h", "to": "now"},
        "refresh": "30s",
        "graphTooltip": 1,
        "links": [{"type": "dashboards", "tags": ["granary"], "includeVars": True, "keepTime": True}],
        "templating": {"list": variables},
    }
    panels = ",\n".join(json.dumps(panel) for panel in lay_out(DASHBOARDS[name]))
    return f'{json.dumps(head)[:-1]}, "panels": [\n{panels}\n]}}\n'


if __name__ == "__main__":
    for name in DASHBOARDS:
        Path(__file__).with_name(f"{name}.json").write_text(render(name))
