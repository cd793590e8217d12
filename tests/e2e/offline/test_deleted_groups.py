"""A deleted feature group leaves the nodes. Its table is kept, listed and reached by a purge, until it is dropped."""

import json

import polars
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from file_search import OTHER, PERSON, SECRET, files_with
from principals import create_group, denied, serving
from secured import TIME, Cluster, Identity
from servers import wait_until
from users import code, record

JOBS = "granary.v1.Jobs"
POLICY = """
permit (principal, action == Action::"RunQuery", resource);
permit (principal in Role::"staff", action in Action::"S3", resource);
permit (principal == User::"alice", action in [Action::"ReadHistory", Action::"DescribeFeatureGroup"], resource);
permit (principal == User::"hana", action == Action::"PurgeRecord", resource == FeatureGroup::"guarded");
permit (principal == User::"bob", action == Action::"DropFeatureGroup", resource == FeatureGroup::"guarded");
"""


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("deleted")) as lake:
        yield lake


def put(lake, group, identifier, city):
    values = record(id=identifier, city=city, event_time=TIME)
    lake.admin.sagemaker_featurestore_runtime.put_record(FeatureGroupName=group, Record=values)


def command(user, *arguments):
    return json.loads(user.granary(*arguments, "--output=json"))


def test_a_purge_reaches_every_group_that_had_the_name(lake):
    admin, files = lake.admin, lake.server.data_dir
    for table_format in ("Glue", "Iceberg"):
        create_group(admin, "users", TableFormat=table_format)
        put(lake, "users", PERSON, SECRET)
        put(lake, "users", OTHER, "Graz")
        admin.granary("feature-group", "check", "users")
        spine = f"SELECT '{OTHER}' AS id, now() AS cut"
        admin.granary("training-set", "--spine", spine, "--cut-off=cut", "--with=users", f"--name=of-{table_format.lower()}")
        admin.sagemaker.delete_feature_group(FeatureGroupName="users")
    admin.granary("feature-group", "create", "users", "--record-identifier=id", "--event-time=at", "--feature=id:Integral")
    admin.granary("put", "users", "id=1", f"at={TIME}")
    assert admin.grpc("WaitForOffline", {})[0].caught_up
    kept = command(admin, "offline", "status", "users")["deleted"]
    assert [group["rows"] for group in kept] == [3, 3] and files_with(files, SECRET)

    receipt = command(admin, "purge", "users", "--record", PERSON, "--backups")
    assert (receipt["erased_rows"], receipt["deleted_feature_group_ids"]) == (2, [group["id"] for group in kept])
    assert files_with(files, PERSON) == files_with(files, SECRET) == []
    for group in kept:
        assert sorted(polars.read_delta(group["location"])["id"]) == ["1", OTHER]

    assert command(admin, "offline", "drop", "users", f"--id={kept[0]['id']}")["deleted_files"] > 0
    assert [group["id"] for group in command(admin, "offline", "status", "users")["deleted"]] == [kept[1]["id"]]
    admin.granary("offline", "drop", "users", "--backups")
    assert files_with(files, OTHER) == [] and len(list(files.rglob("users-*"))) == 1
    assert admin.sql("SELECT id FROM users") == [{"id": 1}], "the group that has the name now"
    with pytest.raises(AssertionError, match="only a deleted group can be dropped"):
        admin.granary("offline", "drop", "users")
    admin.granary("feature-group", "delete", "users")
    assert command(admin, "purge", "users", "--record", "1")["erased_rows"] == 1, "no group has the name"


def test_a_purge_of_a_kept_table_refuses_an_overwritten_file_and_passes_over_a_removed_one(lake):
    admin, directory = lake.admin, create_group(lake.admin, "imported").directory
    file = lake.server.data_dir / "offline" / "features" / directory / "data" / "rows.parquet"
    assert admin.grpc("WaitForOffline", {})[0].caught_up
    pq.write_table(pa.table({"id": ["from-a-file"], "event_time": [TIME]}), file.with_name(".writing"))
    file.with_name(".writing").rename(file)
    wait_until(lambda: {"id": "from-a-file"} in admin.sql("SELECT id FROM imported"), 60, "the import")
    admin.granary("feature-group", "delete", "imported")
    location = command(admin, "offline", "status", "imported")["deleted"][0]["location"]
    pq.write_table(pa.table({"id": ["from-a-file", "another"], "event_time": [TIME] * 2}), file)
    with pytest.raises(AssertionError, match="an imported file was overwritten.*rows.parquet"):
        admin.granary("purge", "imported", "--record", "1")
    assert any(uri.endswith("/rows.parquet") for uri in DeltaTable(location).file_uris())
    file.unlink()
    assert command(admin, "purge", "imported", "--record", "1")["erased_rows"] == 1


def test_a_kept_table_whose_files_were_removed_is_no_obstacle(lake):
    admin, directory = lake.admin, create_group(lake.admin, "cleared").directory
    assert admin.grpc("WaitForOffline", {})[0].caught_up
    admin.granary("feature-group", "delete", "cleared")
    for key in admin.keys("features", Prefix=directory):
        admin.s3.delete_object(Bucket="features", Key=key)
    assert command(admin, "purge", "cleared", "--record", "1")["erased_rows"] == 0
    assert command(admin, "offline", "drop", "cleared")["deleted_files"] == 0


def test_permissions_and_audit(lake):
    admin, alice, name = lake.admin, lake.alice, {"feature_group": "guarded"}
    directory = create_group(admin, "guarded").directory
    assert admin.grpc("WaitForOffline", {})[0].caught_up
    admin.granary("feature-group", "delete", "guarded")
    admin.granary("access", "put", "deleted", "-", text=POLICY)
    file = {"Bucket": "features", "Key": next(key for key in alice.keys("features", Prefix=directory) if "parquet" in key)}
    assert alice.s3.get_object(**file) and code(lake.bob.s3.get_object, **file) == "AccessDenied"
    for user, sees in [(alice, True), (lake.bob, True), (lake.quinn, False)]:
        assert bool(user.grpc("OfflineStatus", {"only_deleted": True})[0].deleted) == sees

    create_group(admin, "guarded", S3StorageConfig={"S3Uri": "s3://features/elsewhere"})
    assert code(alice.s3.get_object, **file) == "AccessDenied", "a policy about the name means the new group"
    assert admin.s3.get_object(**file)
    assert "PurgeRecord" in denied(lake.bob.grpc, "Purge", {**name, "records": ["1"]}, service=JOBS)
    assert "ChangeCluster" in denied(lake.hana.grpc, "Purge", {**name, "records": ["1"], "backups": True}, service=JOBS)
    assert "ChangeCluster" in denied(lake.bob.grpc, "DropFeatureGroup", {**name, "backups": True}, service=JOBS)
    assert run_job(lake.hana, "Purge", {**name, "records": ["1"]}).purge.erased_rows == 2
    assert "DropFeatureGroup" in denied(lake.hana.grpc, "DropFeatureGroup", name, service=JOBS)
    job = run_job(lake.bob, "DropFeatureGroup", name)
    [dropped] = job.drop.dropped
    assert code(admin.s3.get_object, **file) == "NoSuchKey"
    entries = [json.loads(line) for line in lake.audit.read_text().splitlines()]
    [entry] = [it for it in entries if (it["principal"], it["action"]) == ("bob", "DropFeatureGroup")]
    assert (entry["details"], entry["outcome"]) == ({"feature_group_id": dropped.id, "job": job.id, "job_kind": "drop"}, "ok")


def run_job(user, method, request):
    [job] = user.grpc(method, request, service=JOBS)
    while not job.WhichOneof("outcome"):
        assert not job.HasField("error"), job
        [job] = user.grpc("GetJob", {"id": job.id, "wait_ms": 10_000}, service=JOBS)
    return job


def cells_of(node):
    """None until the node has exported the gauges of all three shards, which it does only after it is ready."""
    samples = node.samples("granary_node_cells")
    return sum(samples) if len(samples) == 3 else None


def test_all_replicas_free_the_rows_and_acknowledged_events_reach_the_kept_table(tmp_path):
    rows, kept_rows = 4_000, 30
    with Cluster(tmp_path) as cluster:
        cluster.start()
        router, query = (process.client(Identity()) for process in (cluster.router, cluster.query))
        [compactor], down = cluster.of("compactor"), cluster.nodes[2]
        compactor.kill()
        for group, prefix, count in [("users", PERSON, rows), ("others", OTHER, kept_rows)]:
            router.granary("feature-group", "create", group, "--record-identifier=id", "--event-time=at")
            identifiers = [f"{prefix}-{number}" for number in range(count)]
            pq.write_table(pa.table({"id": identifiers, "at": [TIME] * count}), tmp_path / "rows.parquet")
            router.granary("ingest", "--group", group, tmp_path / "rows.parquet")
        (tmp_path / "rows.parquet").unlink()
        wait_until(lambda: cells_of(down) == rows + kept_rows, 60, "the rows on every node")
        down.kill()
        router.granary("feature-group", "delete", "users")
        cluster.nodes[0].kill()
        cluster.nodes[0].start()
        wait_until(lambda: cells_of(cluster.nodes[0]) == kept_rows, 60, "the rows are freed")
        down.start()
        compactor.start()
        assert query.call("WaitForOffline", timeout_ms=50_000)["caught_up"]
        [deleted] = query.call("OfflineStatus")["deleted"]
        assert int(deleted["table"]["rows"]) == rows
        wait_until(lambda: compactor.metric("granary_compactor_deleted_groups") == 1, 30, "the metric")
        for node in cluster.nodes:
            wait_until(lambda: not files_with(node.directory, PERSON), 60, f"{node.directory} has reclaimed the space")

        nodes = [*cluster.nodes, cluster.add("node").start()]

        def have_equal_states():
            statuses = [node.client(Identity()).call("Status") for node in nodes]
            replicas = [[it for it in status.get("replicas", []) if it.get("shard")] for status in statuses]
            states = [(it["shard"], it.get("state_hash"), int(it.get("cells", 0))) for it in sum(replicas, [])]
            is_equal = len(set(states)) == 3 and all(state_hash for _, state_hash, _ in states)
            has_moved = replicas[-1] and not nodes[0].client(Identity()).call("DescribeCluster").get("moves")
            return has_moved and is_equal and sum(cells for *_, cells in states) == 3 * kept_rows

        wait_until(have_equal_states, 120, "equal replicas, also on the new node")
        for node in nodes:
            wait_until(lambda: set(node.samples("granary_node_deleted_groups_pending")) == {0}, 30, "no group is pending")

        down.kill()
        assert "the drop is not complete" in query.job("DropFeatureGroup", feature_group="users")["error"]["message"]
        assert query.call("OfflineStatus")["deleted"][0]["is_dropping"]
        assert "repeat the drop" in query.outcome("Purge", feature_group="users", records=[PERSON])[1]
        down.start()
        assert "drop" in query.job("DropFeatureGroup", feature_group="users", backups=True)
        assert files_with(tmp_path, PERSON) == [] and "deleted" not in query.call("OfflineStatus")
        assert router.call("GetRecord", feature_group="others", record_identifier=f"{OTHER}-0")["record"]
        wait_until(lambda: compactor.metric("granary_compactor_deleted_groups") == 0, 30, "the metric")
        assert not [process.log for process in [*nodes, compactor] if "ERROR" in process.log.read_text()]
