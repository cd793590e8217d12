"""Rights on features in writes, and what other operations reveal or change indirectly."""

import base64
import datetime
import json
import queue
import secrets
from concurrent.futures import ThreadPoolExecutor

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from botocore.exceptions import ClientError

from secured import SALARY, TIME, Cluster, create_people, definition
from servers import wait_until
from users import record

# alice may neither read nor write salaries, rita may only read them, and wes may only write them.
POLICY = """
permit (principal in Role::"staff", action, resource);
permit (principal == User::"reader", action in [Action::"Read", Action::"RunQuery"], resource);
permit (principal == User::"manager", action in Action::"Manage", resource);
forbid (principal == User::"alice", action, resource is Feature)
when { resource.name == "salary" || resource.hasTag("pii") };
@id("read-only") forbid (principal == User::"rita", action == Action::"WriteFeature", resource)
when { resource.name == "salary" };
forbid (principal == User::"wes", action == Action::"ReadFeature", resource) when { resource.name == "salary" };
permit (principal == User::"pipeline", action == Action::"PutRecord", resource);
forbid (principal == User::"pipeline", action == Action::"ReadFeature", resource) when { resource.name == "salary" };
"""
ROLES = {"alice": "staff", "rita": "staff", "wes": "staff", "hana": "staff", "reader": "", "manager": "", "pipeline": ""}
EARLIER, LATER = "2023-01-01T00:00:00Z", "2024-02-01T00:00:00Z"
HOUR = {"unit": "TTL_UNIT_HOURS", "value": 1}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("writes"), ["dev"]) as cluster:
        keys = {name: cluster.add_key(name, roles) for name, roles in ROLES.items()}
        cluster.audit = cluster.directory / "audit"
        cluster.start(cluster.authentication | {"auth.audit_log": cluster.audit, "compactor.external_files_scan_interval": "500ms"})
        cluster.router.client(cluster.admin).call("PutPolicy", name="test", text=POLICY)
        for name, key in keys.items():
            setattr(cluster, name, cluster.router.client(key))
        yield cluster


@pytest.fixture
def group(cluster):
    name = f"g{secrets.token_hex(4)}"
    create_people(cluster.hana, name)
    return name


def features(**values):
    return [{"name": name, "value": {"text": str(value)}} for name, value in values.items()]


def put(group, **values):
    return {"feature_group": group, "record": features(**{"id": 1, "at": TIME, **values})}


def from_now(seconds):
    return f"{datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=seconds):%Y-%m-%dT%H:%M:%SZ}"


def key(group):
    return {"feature_group": group, "record_identifier": "1"}


def online(cluster, group, id=1):
    """The values besides key and event time."""
    found = json.loads(cluster.hana.http("GET", f"/FeatureGroup/{group}?RecordIdentifierValueAsString={id}")[1])
    return {it["FeatureName"]: it["ValueAsString"] for it in found["Record"] if it["FeatureName"] not in ("id", "at")}


def salaries(cluster, group):
    """The salaries in the history of the first record, in the order of the writes."""
    assert cluster.hana.call("WaitForOffline", feature_group=group, timeout_ms=50_000)["caught_up"]
    batches = cluster.hana.stream("Sql", [{"sql": f"SELECT salary FROM {group} WHERE id = 1 ORDER BY write_time"}])
    tables = [pa.ipc.open_stream(base64.b64decode(batch["ipc"])).read_all() for batch in batches]
    return pa.concat_tables(tables)["salary"].to_pylist()


def refusal(client, method, status="PERMISSION_DENIED", /, **request):
    found, message = client.outcome(method, **request)
    assert found == status, message
    return message


def trained(cluster, group, id=1, at=None):
    """The salary in a training set."""
    join = {"spine_sql": f"SELECT {id} AS id, '{at or from_now(2)}' AS cut", "cut_off_column": "cut",
            "joins": [{"feature_group": group, "spine_key_column": "id", "feature_names": ["salary"]}]}
    batches = cluster.hana.stream("PointInTimeJoin", [join])
    table = pa.concat_tables(pa.ipc.open_stream(base64.b64decode(it["ipc"])).read_all() for it in batches if "ipc" in it)
    return table.column(table.num_columns - 1)[0].as_py()


def put_by_each_api(client, group, **values):
    """Puts the first record with the name of each API as its city, and yields that name and the response."""
    values = {"id": 1, "at": TIME, "trips": 8, **values}
    yield "put", client.outcome("PutRecord", **put(group, city="put", **values))
    yield "batch", client.outcome("BatchWriteRecord", entries=[put(group, city="batch", **values)])
    yield "stream", client.outcome("Ingest", items=[{"number": 1, "put": put(group, city="stream", **values)}])
    texts = {name: str(value) for name, value in {**values, "city": "columns"}.items()}
    columns = [{"name": name, "texts": {"data": text, "lengths": [len(text)]}} for name, text in texts.items()]
    yield "columns", client.outcome("PutRecords", feature_group=group, columns=columns)
    yield "rest", client.http("PUT", f"/FeatureGroup/{group}", {"Record": record(**{**texts, "city": "rest"})})
    frame = {name: [value] for name, value in {**values, "city": "feast"}.items()}
    yield "feast", client.http("POST", "/write-to-online-store", {"feature_view_name": group, "df": frame})


def test_a_put_keeps_protected_features_in_both_stores(cluster, group):
    for client in (cluster.alice, cluster.rita, cluster.wes):
        for api, response in put_by_each_api(client, group):
            assert online(cluster, group) == {"city": api, "trips": "8", "salary": SALARY}, response
    for _ in range(2):
        cluster.alice.call("PutRecord", **put(group, at=LATER, trips=9), write_id=base64.b64encode(b"1" * 16).decode())
    assert online(cluster, group) == {"trips": "9", "salary": SALARY}
    cluster.hana.call("PutRecord", **put(group, at=LATER, trips=10))
    # Feast writes only to the online store, and a retry adds no event.
    assert salaries(cluster, group) == [int(SALARY)] * (1 + 3 * 5 + 1) + [None]


def test_a_forbidden_feature_cannot_be_written(cluster, group):
    before = online(cluster, group)
    for client in (cluster.alice, cluster.rita):
        for api, (_, text) in put_by_each_api(client, group, salary=1):
            assert "WriteFeature on Feature::" in text, api
        assert "WriteFeature" in refusal(client, "UpdateRecord", **key(group), features=features(salary=1))
        assert "WriteFeature" in refusal(client, "UpdateRecord", **key(group), null_features=["salary"])
        assert "WriteFeature" in refusal(client, "DeleteRecord", **key(group), event_time=LATER)
    assert online(cluster, group) == before
    cluster.wes.call("PutRecord", **put(group, salary=1))
    cluster.alice.call("UpdateRecord", **key(group), features=features(trips=2))
    assert online(cluster, group) == {"salary": "1", "trips": "2"}
    explained = cluster.hana.granary("access", "explain", "rita", "PutRecord", group)
    assert "salary" in explained and "test/read-only" in explained


def test_a_put_that_would_reveal_or_miss_a_protected_feature_is_refused(cluster, group):
    alice, invalid = cluster.alice, "INVALID_ARGUMENT"
    long = "x" * 180_000
    assert "179200" in refusal(alice, "PutRecord", invalid, **put(group, city=long))
    assert "179200" in refusal(alice, "UpdateRecord", invalid, **key(group), features=features(city=long))
    cluster.hana.call("UpdateFeatureGroup", name=group, expectations={"rules": ["salary is not null else refuse"]})
    assert "expectation" in refusal(alice, "PutRecord", invalid, **put(group, id=2))
    alice.call("PutRecord", **put(group))
    assert salaries(cluster, group) == [int(SALARY)] * 2


def test_no_put_changes_the_time_of_a_protected_feature(cluster, group):
    hana, alice = cluster.hana, cluster.alice
    alice.call("PutRecord", **put(group, at=EARLIER, trips=1))
    alice.call("PutRecord", **put(group, at=LATER, trips=2), ttl=HOUR)
    assert online(cluster, group) == {"salary": SALARY}
    alice.call("PutRecord", **put(group, at=from_now(600), trips=3))
    hana.call("PutRecord", **put(group, at=from_now(-100), salary=5))
    assert online(cluster, group) == {"trips": "3", "salary": "5"}
    assert [trained(cluster, group, at=at) for at in (EARLIER, LATER, from_now(900))] == [None, int(SALARY), 5]


def test_sagemakers_update_neither_ends_nor_renews_a_protected_feature(cluster, group):
    runtime = cluster.alice.aws("sagemaker-featurestore-runtime")
    update = lambda at, **more: runtime.update_record(
        FeatureGroupName=group, RecordIdentifierValueAsString="1", Features=record(at=at, trips="1"), **more)
    update(LATER, TtlDuration={"Unit": "Seconds", "Value": 1})
    assert trained(cluster, group) == int(SALARY) and online(cluster, group) == {"city": "Lisbon", "salary": SALARY}
    update(from_now(600))
    cluster.hana.call("PutRecord", **put(group, at=from_now(-100), salary=5))
    assert online(cluster, group) == {"trips": "1", "salary": "5"}


def test_a_put_brings_back_no_deleted_or_expired_value(cluster, group):
    hana, alice = cluster.hana, cluster.alice
    hana.call("DeleteRecord", **key(group), event_time=LATER)
    hana.call("PutRecord", **put(group, id=2, salary=5), ttl=HOUR)
    hana.call("PutRecord", **put(group, id=3, salary=5))
    hana.call("DeleteRecord", feature_group=group, record_identifier="3", event_time=LATER, mode="DELETION_MODE_HARD")
    for id in (1, 2, 3):
        alice.call("PutRecord", **put(group, id=id, at=from_now(0), trips=1))
        assert trained(cluster, group, id) is None
        assert online(cluster, group, id) == {"trips": "1"}


@pytest.mark.parametrize("way", ["put", "load", "merge", "import"])
def test_no_write_hides_a_value_that_only_the_history_has(cluster, group, tmp_path, way):
    hana, alice, file = cluster.hana, cluster.alice, tmp_path / "rows.parquet"
    pq.write_table(pa.table({"id": [1, 2], "at": [TIME] * 2, "salary": [5, 5]}), file)
    if way == "put":
        for id in (1, 2):
            hana.call("PutRecord", **put(group, id=id, salary=5), target_stores=["TARGET_STORE_OFFLINE"])
    elif way == "import":
        bucket, path = hana.call("DescribeFeatureGroup", name=group)["offline"]["resolved_uri"][5:].split("/", 1)
        hana.aws("s3").put_object(Bucket=bucket, Key=f"{path}/rows.parquet", Body=file.read_bytes())
        wait_until(lambda: 5 in salaries(cluster, group), 60, "the import")
    else:
        hana.granary("load", group, file, "--no-online", *(["--merge", "salary"] if way == "merge" else []))
    for id in (1, 2):
        alice.call("PutRecord", **put(group, id=id, at=LATER))
    alice.call("UpdateRecord", **key(group), features=features(trips=1))
    assert [trained(cluster, group, id) for id in (1, 2)] == [5, 5]
    assert [online(cluster, group, id).get("salary") for id in (1, 2)] == [SALARY, None]


def test_a_revert_leaves_exactly_the_hard_deletes_that_stay(cluster, group, tmp_path):
    hana, wes, file = cluster.hana, cluster.wes, tmp_path / "rows.csv"

    def at(second):
        return f"2024-01-01T00:00:{second:02}Z"

    def delete(client, id, second):
        client.call("DeleteRecord", feature_group=group, record_identifier=str(id), event_time=at(second), mode="DELETION_MODE_HARD")

    # The writes of wes are reverted.
    for id in (6, 7, 8, 9):
        delete(hana, id, 40)
    for id in (2, 3, 4, 5, 6, 10):
        delete(wes, id, 50)
    hana.call("PutRecord", **put(group, id=10, at=at(5), salary=1), target_stores=["TARGET_STORE_ONLINE"])
    delete(hana, 3, 5)
    for id in (4, 7):
        hana.call("PutRecord", **put(group, id=id, at=at(5), salary=1))
    for id in (7, 8, 9):
        wes.call("PutRecord", **put(group, id=id, at=at(55), salary=2))
    revert = hana.job("Revert", feature_group=group, written_until_us=2**62, principal="wes", apply=True)
    assert revert["state"] == "JOB_STATE_SUCCEEDED"
    for id in (5, 6, 8):
        hana.call("PutRecord", **put(group, id=id, at=at(10), salary=7))
    assert online(cluster, group, 10)["salary"] == "1"
    hana.call("PutRecord", **put(group, id=10, at=at(7), salary=3))
    file.write_text("id,at,salary\n" + "".join(f"{id},{at(10)},7\n" for id in (2, 3, 4, 9, 10)))
    hana.granary("load", group, file, "--merge", "salary", "--online")
    for id in range(2, 11):
        cluster.alice.call("PutRecord", **put(group, id=id, at=from_now(0)))
    assert [online(cluster, group, id).get("salary") for id in (2, 3, 4, 5, 7, 9, 10)] == ["7", "7", "7", "7", "1", None, "7"]


@pytest.mark.parametrize("way", ["put", "delete"])
def test_no_merge_hides_a_late_event(cluster, group, tmp_path, way):
    file, between = tmp_path / "rows.csv", "2024-01-20T00:00:00Z"
    assert TIME < between < LATER
    file.write_text(f"id,at,city\n1,{LATER},Porto\n")
    cluster.hana.granary("load", group, file, "--merge", "city")
    if way == "put":
        cluster.hana.call("PutRecord", **put(group, at=between, salary=2))
    else:
        cluster.hana.call("DeleteRecord", **key(group), event_time=between)
    cluster.alice.call("PutRecord", **put(group, at=from_now(0)))
    late = 2 if way == "put" else None
    assert salaries(cluster, group) == [int(SALARY), late, late, late] and trained(cluster, group) == late


def test_concurrent_puts_lose_no_change_of_a_hidden_feature(cluster, group):
    def write(client, changes):
        for values in changes:
            client.call("PutRecord", **put(group, **values))

    raises, trips = [{"salary": int(SALARY) + n} for n in range(1, 41)], [{"trips": n} for n in range(40)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(write, [cluster.hana, cluster.alice, cluster.rita], [raises, trips, trips]))
    history = salaries(cluster, group)
    assert len(history) == 121 and history == sorted(history)
    assert online(cluster, group)["salary"] == str(int(SALARY) + 40)


def test_streams_and_large_batches_keep_features(cluster, group):
    items = [{"number": n, "put": put(group, at=f"2024-01-01T00:00:{n:02}Z", trips=n)} for n in range(1, 41)]
    assert not any("refused" in response for response in cluster.alice.stream("Ingest", [{"items": items}]))
    assert online(cluster, group) == {"trips": "40", "salary": SALARY}
    cluster.alice.call("BatchWriteRecord", entries=[put(group, id=n, at=LATER, trips=0) for n in range(300)])
    assert [online(cluster, group, n) for n in (1, 299)] == [{"trips": "0", "salary": SALARY}, {"trips": "0"}]


def test_a_revert_finds_the_copies_of_a_bad_value(cluster, group):
    cluster.wes.call("PutRecord", **put(group, salary=1))
    cluster.alice.call("PutRecord", **put(group, at=LATER))
    revert = {"feature_group": group, "written_until_us": 2**62, "principal": "wes", "apply": True}
    assert "WriteFeature" in refusal(cluster.rita, "Revert", **revert)
    assert cluster.hana.job("Revert", **revert)["state"] == "JOB_STATE_SUCCEEDED"
    assert online(cluster, group)["salary"] == SALARY
    assert trained(cluster, group) == int(SALARY)


@pytest.mark.parametrize("way", ["soft", "hard", "expired"])
def test_a_revert_finds_the_put_that_had_nothing_to_keep(cluster, group, way):
    if way == "expired":
        cluster.wes.call("PutRecord", **put(group, at=LATER, salary=1), ttl=HOUR)
    else:
        cluster.wes.call("DeleteRecord", **key(group), event_time=LATER, mode=f"DELETION_MODE_{way.upper()}")
    cluster.alice.call("PutRecord", **put(group, at=from_now(0), trips=1))
    revert = {"feature_group": group, "written_until_us": 2**62, "principal": "wes", "apply": True}
    assert cluster.hana.job("Revert", **revert)["state"] == "JOB_STATE_SUCCEEDED"
    assert online(cluster, group)["salary"] == SALARY


def test_only_a_merge_of_other_features_writes_the_history(cluster, group, tmp_path):
    file, alice = tmp_path / "rows.csv", cluster.alice
    file.write_text(f"id,at,city\n1,{LATER},Porto\n")
    assert "unless it is a merge" in alice.granary("load", group, file, code=6)
    assert "WriteFeature" in refusal(alice, "PlanLoad", feature_group=group, load_id="a", merged_features=["salary"])
    alice.granary("load", group, file, "--merge", "city")
    assert online(cluster, group) == {"city": "Porto", "trips": "7", "salary": SALARY}
    file.write_text(f"id,at,city\n1,{TIME},{'x' * 180_000}\n")
    assert "179200" in alice.granary("load", group, file, "--merge", "city", "--again", code=None)
    bucket, path = alice.call("DescribeFeatureGroup", name=group)["offline"]["resolved_uri"][5:].split("/", 1)
    with pytest.raises(ClientError, match="WriteFeature"):
        cluster.rita.aws("s3").put_object(Bucket=bucket, Key=f"{path}/rows.parquet", Body=b"")


@pytest.mark.parametrize("merged", [[], ["city"]])
def test_an_open_load_writes_no_feature_that_has_become_protected(cluster, merged):
    hana, alice, messages, group = cluster.hana, cluster.alice, queue.SimpleQueue(), f"g{secrets.token_hex(4)}"
    request = definition(group)
    salary = request["features"].pop()
    hana.call("CreateFeatureGroup", **request)
    messages.put({"options": {"feature_group": group, "load_id": "open", "online": True, "merged_features": merged}})
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: list(alice.stream("Jobs/Load", iter(messages.get, None))))
        try:
            (job,) = wait_until(lambda: alice.call("ListJobs", feature_group=group).get("jobs"), 60, "the load")
            hana.call("UpdateFeatureGroup", name=group, additions={"features": [salary]})
            hana.call("PutRecord", **put(group, salary=5))
            messages.put({"text": base64.b64encode(f"id,at,city\n1,{LATER},Porto\n".encode()).decode()})
        finally:
            messages.put({"commit": True})
            messages.put(None)
    ended = alice.ended(job)
    assert merged or f'{group}/salary' in ended["error"]["message"]
    assert online(cluster, group)["salary"] == "5" and trained(cluster, group) == 5


def test_a_merge_changes_no_protected_feature_of_an_online_record(cluster, group, tmp_path):
    hana, file, offline = cluster.hana, tmp_path / "rows.csv", {"target_stores": ["TARGET_STORE_OFFLINE"]}
    hana.call("DeleteRecord", **key(group), event_time=TIME, **offline)
    hana.call("PutRecord", **put(group, id=2, salary=SALARY))
    hana.call("PutRecord", **put(group, id=2), **offline)
    for id in (1, 2):
        file.write_text(f"id,at,city\n{id},{TIME},Porto\n")
        cluster.alice.granary("load", group, file, "--merge", "city")
        assert online(cluster, group, id)["salary"] == SALARY
    # A record that is deleted, has expired or is new has nothing to lose.
    hana.call("DeleteRecord", **key(group), event_time=LATER)
    hana.call("PutRecord", **put(group, id=3, salary=5), ttl=HOUR)
    file.write_text("id,at,city\n" + "".join(f"{id},{LATER},Porto\n" for id in (1, 3, 4)))
    cluster.alice.granary("load", group, file, "--merge", "city", "--online")
    assert [online(cluster, group, id) for id in (1, 3, 4)] == [{"city": "Porto"}] * 3


def test_a_merge_brings_back_nothing_that_only_the_online_store_has_deleted(cluster, group, tmp_path):
    file, only = tmp_path / "rows.csv", {"mode": "DELETION_MODE_HARD", "target_stores": ["TARGET_STORE_ONLINE"]}
    cluster.hana.call("DeleteRecord", **key(group), event_time=TIME, **only)
    file.write_text(f"id,at,city\n1,{LATER},Porto\n")
    cluster.alice.granary("load", group, file, "--merge", "city")
    assert online(cluster, group) == {"city": "Porto"}


def test_expectations_need_the_rights_on_their_features(cluster, group):
    def expect(*rules):
        return {"name": group, "expectations": {"rules": rules}}

    alice, method = cluster.alice, "UpdateFeatureGroup"
    for rule in ("salary <= 9", "nulls(salary) <= 5%", " salary >= 9 else refuse"):
        assert "ReadFeature" in refusal(alice, method, **expect(rule))
    assert "ReadHistory" in refusal(cluster.manager, method, **expect("trips <= 9"))
    cluster.hana.call(method, **expect("salary <= 9"))
    assert "ReadFeature" in refusal(alice, method, **expect())
    alice.call(method, **expect("trips <= 9", "salary <= 9"))
    [file] = [it for it in alice.call("ExportDefinitions")["files"] if group in it["path"]]
    changed = {name: [{**file, "sql": file["sql"].replace(f"{name} <= 9", f"{name} <= 8")}] for name in ("salary", "trips")}
    assert "ReadFeature" in refusal(alice, "ApplyDefinitions", files=changed["salary"])
    alice.call("ApplyDefinitions", files=changed["trips"])


def test_a_change_of_a_group_neither_opens_nor_erases_a_feature(cluster, group):
    alice, city = cluster.alice, {"feature_group": group, "feature": "city"}
    for client in (alice, cluster.rita):
        assert "a drop" in refusal(client, "UpdateFeatureGroup", name=group, drops={"names": ["salary"]})
    alice.call("UpdateFeatureMetadata", **city, set_parameters={"pii": "yes"})
    assert "ReadFeature" in refusal(alice, "UpdateFeatureMetadata", **city, remove_parameters=["pii"])
    alice.call("UpdateTags", feature_group=group, set={"pii": "yes", "feast_push_source": group})
    assert "lift" in refusal(alice, "UpdateTags", feature_group=group, remove=["pii"])
    assert "trips" not in json.dumps(alice.call("GetRecord", **key(group)))
    assert "ReadFeature" in refusal(alice, "CreateFeatureGroup", **definition("copy", feast_push_source=group))
    alice.call("CreateFeatureGroup", **definition("copy"))
    assert "ReadFeature" in refusal(alice, "UpdateTags", feature_group="copy", set={"feast_push_source": group})
    cluster.hana.call("UpdateTags", feature_group="copy", set={"feast_push_source": group})
    additions = {"features": [{"name": "bonus", "type": "FEATURE_TYPE_INTEGRAL"}]}
    assert "ReadFeature" in refusal(alice, "UpdateFeatureGroup", name="copy", additions=additions)
    cluster.hana.call("UpdateFeatureGroup", name="copy", additions=additions)


def test_removing_whole_records_needs_the_right_to_write_every_feature(cluster, group):
    rita = cluster.rita
    assert "WriteFeature" in refusal(rita, "UpdateFeatureGroup", name=group, online={"ttl": {"ttl": HOUR}})
    assert "WriteFeature" in refusal(rita, "SetRetention", feature_group=group, retention_seconds=3_600)
    assert "WriteFeature" in refusal(rita, "Purge", feature_group=group, records=["1"])
    assert "WriteFeature" in refusal(rita, "DeleteFeatureGroup", name=group)
    cluster.wes.call("DeleteFeatureGroup", name=group)
    assert "WriteFeature" in refusal(rita, "DropFeatureGroup", feature_group=group)


def test_a_forbidden_feature_is_kept_for_a_writer_who_may_read_nothing(cluster, group):
    refusal(cluster.pipeline, "GetRecord", **key(group))
    cluster.pipeline.call("PutRecord", **put(group, trips=1))
    assert online(cluster, group) == {"trips": "1", "salary": SALARY}


def test_saved_sets_and_baselines_are_audited(cluster, group):
    reader, hana = cluster.reader, cluster.hana
    assert salaries(cluster, group)
    join = {"spine_sql": "SELECT 1 AS id, now() AS cut FROM range(100)", "cut_off_column": "cut",
            "joins": [{"feature_group": group, "spine_key_column": "id"}]}
    list(reader.stream("PointInTimeJoin", [{**join, "save": {"name": "read"}}]))
    list(hana.stream("PointInTimeJoin", [{**join, "save": {"name": "owned", "pin": True}}]))
    hana.call("Profile", feature_group=group, training_set="owned")
    hana.call("DeleteTrainingSet", name="owned")
    entries = [json.loads(line) for line in cluster.audit.read_text().splitlines() if '"training_set"' in line]
    assert all(it["outcome"] == "ok" and group in it["resource"] for it in entries)
    assert [(it["principal"], it["action"], it["details"]["change"]) for it in entries] == [
        ("reader", "ReadHistory", "save"), ("hana", "ReadHistory", "save"), ("hana", "ReadHistory", "delete")]

    hana.call("CreateFeatureService", name=group, selections=[{"feature_group": group}])
    list(hana.stream("PointInTimeJoin", [{**join, "save": {"name": "trained"}}]))
    assert "SetBaseline" in refusal(reader, "SetBaseline", feature_service=group, training_set="read")
    assert hana.call("SetBaseline", feature_service=group, training_set="trained")["baseline"]["set_by"] == "hana"
    last = json.loads(cluster.audit.read_text().splitlines()[-1])
    assert (last["action"], last["details"]["training_set"]) == ("SetBaseline", "trained")
