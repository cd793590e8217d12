"""`granary import feast`: imported repositories give the training sets and online values of Feast and of brute force."""

import contextlib
import itertools
import json
import os
import re
import shlex
import subprocess
import urllib.request

import pandas
import pyarrow.parquet
import pytest

from feast_projects import DESCRIPTION, HOUR, NOW, TYPED, USES, VIEWS, project, template

# For each feature of the service `model`, its full name in Feast and its column in a training set here.
COLUMNS = {f"{alias}__{VIEWS[view][2]}": (f"{alias}__" if alias != view else "") + VIEWS[view][2]
           for alias, (view, _) in USES.items()}
ENTITIES = [{"user": user, "friend": (user + 1) % 5, "shop": shop} for user in range(5) for shop in ("a", "b|c")]


def apply_and_load(server, files):
    server.output("apply", files)
    environment = {**os.environ, "PATH": f"{server.program.parent}:{os.environ['PATH']}"}
    subprocess.run([files / "load.sh", "--endpoint", server.endpoint], env=environment, check=True, timeout=240)


def training_set(server, labels, *selection):
    spine, result = server.directory / "labels.parquet", server.directory / "training.parquet"
    labels.to_parquet(spine)
    server.output("training-set", "--spine-file", spine, "--cut-off", "event_timestamp", *selection, "--to", result)
    return pyarrow.parquet.read_table(result).drop_columns(list(labels)).to_pydict()


def feast_training_set(store, labels, service, **options):
    numbered = labels.assign(number=range(len(labels)))
    frame = store.get_historical_features(numbered, store.get_feature_service(service), **options).to_df()
    frame = frame.sort_values("number").drop(columns=list(numbered)).astype(object)
    return frame.where(frame.notna(), None).to_dict("list")


def online_values(server, service, entities, **options):
    body = {"feature_service": service, "entities": pandas.DataFrame(entities).to_dict("list"), **options}
    request = urllib.request.Request(
        f"{server.endpoint}/get-online-features", json.dumps(body).encode(), {"content-type": "application/json"})
    with urllib.request.urlopen(request, timeout=60) as response:
        answer = json.load(response)
    return {name: result["values"] for name, result in zip(answer["metadata"]["feature_names"], answer["results"])}


def parsed(columns):
    """Feast gives a map or a struct as a dictionary, and Granary as JSON."""
    return {name: [json.loads(it) if isinstance(it, str) else it for it in values] for name, values in columns.items()}


def brute_force(events, labels, with_ttl=True):
    def value(label, view, renamed):
        keys, hours, feature = VIEWS[view]
        own = [it for it in events[view] if all(it[key] == label[renamed.get(key, key)] for key in keys)]
        past = [(it["event_timestamp"], it["created"], it[feature]) for it in own if it["event_timestamp"] <= label["event_timestamp"]]
        is_fresh = past and not (with_ttl and hours and label["event_timestamp"] - max(past)[0] > hours * HOUR)
        return max(past)[2] if is_fresh else None

    return {name: [value(label, *use) for label in labels] for name, use in zip(COLUMNS, USES.values())}


def test_the_template_must_give_feasts_values_once_its_python_is_sql(server, tmp_path):
    store, files = template(tmp_path), tmp_path / "features"
    report = server.granary("import", "feast", tmp_path / "quickstart", "--to", files)
    assert (report["feature_groups"], report["feature_services"], report["loads"]) == (3, 0, 3)

    statements = re.sub(r"(?m)^-- (TODO.*\n)?", "", (files / "services.sql").read_text()).split(";")
    for index, statement in enumerate(statements[:-1]):
        rate = re.search(r"FROM (\w+)", statement)[1] + ".conv_rate"
        for name in ("val_to_add", "val_to_add_2"):
            statements[index] = statements[index].replace("<SQL>", f"{rate}::double + request.{name}", 1)
    (files / "services.sql").write_text(";".join(statements))
    assert "exists already" in server.run("import", "feast", store.repo_path, "--to", files).stderr
    assert sum(len(re.findall(r"(?m)^(?!--).+", file.read_text())) for file in files.glob("*.sql")) <= 30
    apply_and_load(server, files)

    entities = [{"driver_id": driver, "val_to_add": 1, "val_to_add_2": driver} for driver in range(1001, 1006)]
    # Each driver has a single old row, of 2021-04-12 07:00.
    times = [NOW, NOW - 100 * HOUR, *pandas.to_datetime(["2021-04-13 07:00:00", "2021-04-13 07:00:01"], utc=True)]
    labels = pandas.DataFrame([{**entity, "event_timestamp": time} for entity in entities for time in times])
    ours = training_set(server, labels, "--service", "driver_activity_v2")
    assert parsed(ours) == parsed(feast_training_set(store, labels, "driver_activity_v2"))
    assert [value is None for value in ours["conv_rate"]] == [False, False, False, True] * 5

    store.materialize(NOW - 48 * HOUR, NOW + 48 * HOUR, ["driver_hourly_stats_fresh"])
    theirs = store.get_online_features(store.get_feature_service("driver_activity_v3"), entities).to_dict()
    served = parsed(online_values(server, "driver_activity_v3", entities))
    assert {name: served[name] for name in ours} == parsed({name: theirs[name] for name in ours})


@pytest.fixture(scope="module")
def imported(server, tmp_path_factory):
    """Feast's store, its events, and the report of its import. The registry is copied as the error message says."""
    directory = tmp_path_factory.mktemp("import")
    store, events = project(directory / "ann's $repo")
    command = ["import", "feast", store.repo_path, "--to", directory / "features"]
    refusal = subprocess.run([server.program, *command], capture_output=True, text=True, timeout=60).stderr
    with contextlib.chdir(store.repo_path):
        exec(shlex.split(re.search("python -c (.*)", refusal)[1])[0])
    report = server.granary(*command, "--registry", store.repo_path / "copy.db")
    apply_and_load(server, directory / "features")
    return store, events, report


def test_training_sets_must_follow_ttls_ties_and_aliases(server, imported):
    store, events, _ = imported
    offsets = itertools.product([-14, -7, -5, -2, -1, 0, 2, 5, 24], ["-1us", "0s", "1us", "1s"])
    times = [NOW + hours * HOUR + pandas.Timedelta(offset) for hours, offset in offsets]
    rows = [{**entity, "event_timestamp": time} for entity in ENTITIES for time in times]
    labels, expected = pandas.DataFrame(rows), brute_force(events, rows)
    ours = training_set(server, labels.assign(global_id=0), "--service", "model")
    assert list(ours.items()) == [(COLUMNS[name], values) for name, values in expected.items()]
    assert feast_training_set(store, labels, "model", full_feature_names=True) == expected

    # Without the look-back of a service, the limit is exact for whole seconds.
    rows = [row for row in rows if row["event_timestamp"].microsecond == 0]
    listed = training_set(server, pandas.DataFrame(rows), "--with", "users:Level")
    assert listed == {"Level": brute_force(events, rows)["users__Level"]}


def test_online_values_must_be_feasts_unless_they_have_expired(server, imported):
    store, events, _ = imported
    store.materialize(NOW - 48 * HOUR, NOW + HOUR, list(VIEWS))
    theirs = store.get_online_features(store.get_feature_service("model"), ENTITIES, full_feature_names=True).to_dict()
    ours = online_values(server, "model", [{**it, "global_id": 0} for it in ENTITIES], full_feature_names=True)
    labels = [{**entity, "event_timestamp": pandas.Timestamp.now("UTC")} for entity in ENTITIES]
    assert {name: ours[name] for name in COLUMNS} == brute_force(events, labels)
    assert {name: theirs[name] for name in COLUMNS} == brute_force(events, labels, with_ttl=False)


def test_types_and_metadata_must_be_kept(server, control, imported):
    labels = pandas.DataFrame({"user": [1], "event_timestamp": [NOW]})
    assert training_set(server, labels, "--service", "all_types") == {name: [it[2]] for name, it in TYPED.items()}
    group = control.describe_feature_group(FeatureGroupName="typed")
    tags = {tag["Key"]: tag["Value"] for tag in control.list_tags(ResourceArn=group["FeatureGroupArn"])["Tags"]}
    assert (group["Description"], tags) == (DESCRIPTION, {"owner": "ann", "a b": "c,"})


def test_what_is_not_translated_must_be_named_and_not_be_served(server, imported):
    report = imported[2]
    for note in report["not_translated"]:
        with open(f"{report['directory']}/{note['file']}") as file:
            assert f"TODO(feast): {note['message']}" in file.readlines()[note["line"] - 1]
    named = {note["message"].split()[1] for note in report["not_translated"]}
    assert named == {"world", "typed", "summed", "doubled", "badly_named_", "remote", "lacks_feature", "lacks_view"}
    for kind, name in [("group", "summed"), ("group", "doubled"), ("service", "lacks_feature"), ("service", "lacks_view")]:
        assert server.run(f"feature-{kind}", "describe", name).returncode == 3
