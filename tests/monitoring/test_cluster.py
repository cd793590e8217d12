"""Checks metrics, dashboards and the Jobs against a healthy cluster."""

import re
import time

import pytest
from jobs import group_of_history, report_of, start_job
from stack import CHART, eventually

NEWEST = 'granary_compactor_newest_event_timestamp_seconds{feature_group="clicks"}'


@pytest.fixture(scope="module")
def view(cluster, producer):
    """Both kinds of views of the producer's group. A new cluster refuses definitions until its version has risen."""
    sql = "CREATE FEATURE VIEW visits AS SELECT id, count(*) OVER last ('1h') AS n FROM users GROUP BY id;"
    sql += "CREATE FEATURE VIEW totals EVERY '1d' AS SELECT id, count(*) AS n FROM users GROUP BY id"
    eventually(lambda: cluster.command("define", "--no-wait", sql))


@pytest.fixture(scope="module")
def source(cluster, producer):
    cluster.create_source("users_in")


@pytest.fixture(scope="module")
def model(cluster, view):
    """A feature service with a baseline, with enough later puts for a verdict, and enough logged answers for a share of skew."""
    rows = cluster.directory / "shops.csv"
    rows.write_text("id,time,v\n" + "".join(f"{id},2026-01-01T00:00:00Z,{id % 3}\n" for id in range(200)))
    cluster.create_group("shops")
    cluster.command("feature-service", "create", "model", "--with=shops:v")
    cluster.command("ingest", "--group=shops", rows)
    spine = 'SELECT id, "time" AS cut FROM shops'
    cluster.command("training-set", "--spine", spine, "--cut-off=cut", "--service=model", "--name=trained", to="query")
    eventually(lambda: cluster.command("feature-service", "set-baseline", "model", "trained", to="query"))
    cluster.command("ingest", "--group=shops", rows)
    cluster.command("feature-service", "log", "model", "100%")
    cluster.command("get-features", "--service=model", *(f"id={id}" for id in range(100)))
    cluster.command("feature-service", "skew", "model", to="query")


def test_every_panel_has_data(cluster, view, source, prometheus):
    def all_have_data():
        cluster.command("sql", "SELECT 1", to="query")
        # faults.py checks these.
        assert prometheus.empty_panels() <= {"Firing alerts", "Retries", "Delayed entries"}
        return True

    eventually(all_have_data)


def test_rules_are_evaluated_and_their_metrics_exist(view, model, source, prometheus):
    used = set(re.findall(r"([\w:]+){", (CHART / "alerts/rules.yaml").read_text()))
    # The controller runs only in Kubernetes.
    used = {name for name in used if not name.startswith("granary_controller_")}

    def all_exist():
        assert used - set(prometheus.get("label/__name__/values")) <= {"ALERTS", "granary_node_stopped_replicas_total"}
        assert {rule["health"] for group in prometheus.get("rules")["groups"] for rule in group["rules"]} == {"ok"}
        assert prometheus.value('count(granary_jobs_view_repairs_total{outcome="failed"})') == 1
        assert prometheus.value('sum(granary_node_view_unready_shards{feature_group="visits"})') == 0
        assert prometheus.value('max(granary_jobs_scheduled_view_period_seconds{view="totals@1"})') == 86400
        assert prometheus.value('granary_source_state{source="users_in", state="waiting"}') == 1
        assert prometheus.value('granary_source_messages_total{source="users_in", outcome="rejected"}') == 0
        return True

    eventually(all_exist)


def test_freshness_follows_the_events_and_ends_with_the_group(cluster, prometheus):
    def wait_for_events(count):
        query = 'granary_compactor_commit_delay_seconds_bucket{feature_group="clicks", le=~"300|300.0"}'
        eventually(lambda: prometheus.value(query) == count)

    cluster.create_group("clicks")
    wait_for_events(0)
    for count, day in enumerate(["2020-01-01", "2019-01-01"], 1):
        assert cluster.put("clicks", id="1", time=f"{day}T00:00:00Z") == 200
        wait_for_events(count)
        eventually(lambda: prometheus.value(NEWEST) == 1577836800)
    before = int(time.time())
    assert cluster.put_event("clicks", age=-600) == 200
    eventually(lambda: before <= prometheus.value(NEWEST) <= time.time())
    cluster.command("feature-group", "delete", "clicks")
    eventually(lambda: prometheus.value('absent({__name__=~"granary.*", feature_group="clicks"})'))


def test_the_bench_job_measures(cluster):
    start_job(cluster, "bench", workload="W6", rate=10, seconds=2, args=["--scale=0.0001", "--warmup=0s"])
    assert "P99" in report_of(cluster, "bench", exit_code=0)


def test_the_history_job_passes_next_to_other_writers_and_cleans_up(cluster, producer):
    start_job(cluster, "history", seconds=8, rate=5)
    assert re.search(r" [1-9]\d+ offline rows", report_of(cluster, "history", exit_code=0))
    assert group_of_history(cluster) not in cluster.command("feature-group", "list")


def test_the_history_job_reports_a_record_that_it_did_not_write(cluster):
    start_job(cluster, "history", seconds=5, rate=5)
    group = group_of_history(cluster)
    assert cluster.put(group, id="key-0", value="phantom", at=str(int(time.time()))) == 200
    report = report_of(cluster, "history", exit_code=1)
    assert "no phantom" in report and "a row that nobody wrote" in report
    assert group in cluster.command("feature-group", "list")
