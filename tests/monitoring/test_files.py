"""Checks rules, runbooks, dashboards and templates without a cluster."""

import json
import re
import runpy
from pathlib import Path

import pytest
import yaml
from stack import CHART, JOB, KAFKA, ROOT, of_kind, render, run

HERE = Path(__file__).parent


def alerts_of(rules):
    return {rule["alert"]: rule for group in rules["groups"] for rule in group["rules"] if "alert" in rule}


ALERTS = alerts_of(yaml.safe_load((CHART / "alerts/rules.yaml").read_text()))


def test_rules_with_their_real_windows():
    run("promtool", "test", "rules", *HERE.glob("*_test.yaml"))


def test_each_alert_has_a_runbook_and_a_test():
    runbooks = ROOT / "docs/operations/runbooks"
    assert {file.stem for file in runbooks.glob("Granary*.md")} == set(ALERTS)
    tests = "".join(file.read_text() for file in [HERE / "faults.py", *HERE.glob("*_test.yaml")])
    for name, rule in ALERTS.items():
        assert ROOT / rule["annotations"]["runbook_url"] == runbooks / f"{name}.md"
        row = f"({name}.md) | {rule['labels']['severity']} | {rule.get('for', 'at once')} |"
        assert row in (runbooks / "README.md").read_text()
        assert re.search(f'"(Granary)?{name.removeprefix("Granary")}"', tests), name


def test_dashboards_are_what_the_generator_writes():
    generator = runpy.run_path(CHART / "dashboards/generate.py")
    files = {file.stem: file.read_text() for file in CHART.glob("dashboards/*.json")}
    assert files == {name: generator["render"](name) for name in generator["DASHBOARDS"]}


def test_values_reach_the_rules():
    rule = {"enabled": True, "disabled": ["GranaryMovesPaused"], "alertLabels": {"team": "ml"}}
    rule["runbookUrl"] = "http://r"
    values = {"monitoring": {"prometheusRule": rule, "freshness": {"objectiveSeconds": 300, "target": 0.999}}}
    rules = of_kind(render(CHART, values), "PrometheusRule")[0]["spec"]
    assert set(ALERTS) - set(alerts_of(rules)) == {"GranaryMovesPaused"}
    burn = alerts_of(rules)["GranaryFreshnessFastBurn"]
    assert burn["labels"] == {"severity": "critical", "team": "ml", "namespace": "test"}
    assert burn["annotations"]["runbook_url"] == "http://r/GranaryFreshnessFastBurn.md"
    text = " ".join(rule["expr"] for group in rules["groups"] for rule in group["rules"])
    assert set(re.findall(r'job="(.*?)"', text)) == {JOB}
    assert set(re.findall(r'le=~"(.*?)"', text)) == {"300|300.0"}
    assert set(re.findall(r"\(1 - (.*?)\)", text)) == {"0.999"}
    rule["disabled"] = ["GranaryMoves"]
    with pytest.raises(AssertionError, match="there is no alert GranaryMoves"):
        render(CHART, values)


@pytest.mark.parametrize("values, expected", [
    ({}, False), ({"kafka": KAFKA}, True), ({"kafka": KAFKA, "consumers": {"count": 0}}, False),
])
def test_consumers_are_missed_only_if_the_chart_runs_them(values, expected):
    (rules,) = of_kind(render(CHART, {**values, "monitoring": {"prometheusRule": {"enabled": True}}}), "PrometheusRule")
    absent = f'or absent(granary_build_info{{job="{JOB}", component="consumer"}})'
    assert (absent in alerts_of(rules["spec"])["GranaryComponentAbsent"]["expr"]) == expected


def test_the_service_monitor_and_the_jobs_refer_to_what_the_chart_creates():
    on = {"enabled": True}
    objects = render(CHART, {"tls": on, "kafka": KAFKA, "monitoring": {"serviceMonitor": on, "dashboards": on}})
    named = {(one["kind"], one["metadata"]["name"]): one for one in objects}
    assert len([json.loads(text) for text in named["ConfigMap", "granary-dashboards"]["data"].values()]) == 5

    def selected(candidates, labels):
        return [one["spec"] for one in candidates if labels.items() <= one["metadata"]["labels"].items()]

    monitor = named["ServiceMonitor", "granary"]["spec"]
    pods = [one["spec"]["template"] for one in objects if one["kind"] in ("Deployment", "StatefulSet")]
    services = selected(of_kind(objects, "Service"), monitor["selector"]["matchLabels"])
    assert len(services) == 6
    for service in services:
        (pod,) = selected(pods, service["selector"])
        assert service["ports"][0]["targetPort"] in [port["name"] for port in pod["containers"][0]["ports"]]
    (endpoint,) = monitor["endpoints"]
    assert (endpoint["scheme"], endpoint["tlsConfig"]["serverName"]) == ("https", "granary-cluster")

    jobs = render(CHART.with_name("granary-chaos"), {})
    for host, port in re.findall(r"http://([\w-]+):(\d+)", json.dumps(jobs)):
        assert int(port) in [one["port"] for one in named["Service", host]["spec"]["ports"]]
    variables = jobs[0]["spec"]["template"]["spec"]["containers"][0]["env"]
    keys = [one["valueFrom"]["secretKeyRef"] for one in variables if "valueFrom" in one]
    for key in [*keys, *endpoint["basicAuth"].values()]:
        secret = named["Secret", key["name"]]
        assert key["key"] in secret.get("data", {}) | secret.get("stringData", {})
