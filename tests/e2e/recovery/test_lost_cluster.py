"""All nodes lose their disks, and the warehouse stays. The tests follow docs/operations/lost-cluster.md, in its order."""

import datetime
import io
import json
import pathlib
import re
import shutil
import textwrap
import types

import polars
import pytest
from botocore.exceptions import ClientError

from athena_queries import failure, start
from running_jobs import open_load
from secured import SALARY, TIME, Cluster, definition, granary, person
from servers import ROOT, paused, wait_until

POLICY = """
permit (principal, action, resource);
forbid (principal == User::"bob", action, resource is Feature) when { resource.name == "salary" };
"""
PAGE = ROOT / "docs" / "operations" / "lost-cluster.md"
KEY = {"feature_group": "people", "record_identifier": "1"}


def restart(*processes):
    for process in processes:
        process.kill()
        process.spawn()


def unready_because(process, text):
    def says_so():
        try:
            status, reason = process.client(process.cluster.admin, process.probes).http("GET", "/readyz")
        except OSError:
            return False
        return status == 503 and text in reason

    wait_until(says_so, 60, f"{process.role} is not ready: {text}")
    wait_until(lambda: text in process.log.read_text(), 30, f"the log of {process.role}: {text}")


def status(cluster):
    """The output of `granary status`, whatever its exit code."""
    client = cluster.nodes[0].client(cluster.peer_key)
    return client.granary("status", "--seeds", f"127.0.0.1:{client.port}", code=None)


def refusal(call, **request):
    with pytest.raises(ClientError) as refused:
        call(**request)
    return refused.value.response["ResponseMetadata"]["HTTPStatusCode"]


def import_row(query, lake, record, group="people", **columns):
    """Writes an external file with one row of 666 trips below the table of a group, and waits for its import."""
    count = lambda: query.granary("sql", f"SELECT count(*) AS n FROM {group} WHERE id = {record}", "--wait", "--output=json")
    assert '"n":0' in count()
    (table,) = lake.glob(f"**/{group}-*/data")
    polars.DataFrame({"id": [record], "at": [TIME], "trips": [666], **columns}).to_pandas().to_parquet(table / ".writing")
    (table / ".writing").rename(table / f"{record}.parquet")
    wait_until(lambda: '"n":1' in count(), 30, "the import")


@pytest.fixture(scope="module")
def lost(tmp_path_factory):
    """A cluster whose nodes have just started with empty disks. All other processes have kept running."""
    with Cluster(tmp_path_factory.mktemp("lost")) as cluster:
        # The next warehouse is the parent of this one, so that its S3 API has the old files in the bucket `old`.
        lake, bob = cluster.directory / "lake" / "old", cluster.add_key("bob")
        cluster.start(cluster.authentication | {"object_store.url": lake.as_uri(), "compactor.external_files_scan_interval": "200ms"})
        admin = cluster.router.client(cluster.admin)
        admin.granary("access", "put", "salaries", "-", text=POLICY)
        admin.call("CreateFeatureGroup", **definition("former"))
        admin.call("DeleteFeatureGroup", name="former")
        admin.call("CreateFeatureGroup", **definition("people"))
        admin.call("PutRecord", **person("people", id=3))
        query = cluster.query.client(cluster.admin)
        import_row(query, lake, 4, write_time=[datetime.datetime.now(datetime.UTC)])
        query.granary("feature-group", "revert", "people", "--written-between", "1h", "now", "--apply")
        import_row(query, lake, 5)
        admin.call("PutRecord", **person("people", id=5, trips=1))
        session = admin.call("PutRecord", **person("people"))["session"]
        assert cluster.query.client(cluster.admin).call("WaitForOffline")["caught_up"]
        catalog = lambda: json.loads(granary("offline", "catalog", "--object-store", lake.as_uri(), "--output=json"))
        wait_until(lambda: [group["name"] for group in catalog()["feature_groups"]] == ["people"], 30, "the catalog in the warehouse")
        wait_until(lambda: "no problems" in status(cluster), 30, "a healthy cluster")
        for node in cluster.nodes:
            node.kill()
            (node.directory / "data").rename(node.directory / "old-data")
        for node in [node.spawn() for node in cluster.nodes]:
            node.wait()
        (file, *_) = [path.relative_to(lake).as_posix() for path in lake.glob("**/people-*/**/*.parquet")]
        yield types.SimpleNamespace(cluster=cluster, lake=lake, bob=bob, session=session, catalog=catalog, file=file)


def assert_history_is_refused(lost):
    (bucket, key), bob = lost.file.split("/", 1), lost.cluster.query.client(lost.bob)
    assert refusal(bob.aws("s3").get_object, Bucket=bucket, Key=key) == 503
    assert refusal(bob.aws("s3").list_objects_v2, Bucket=bucket) == 503
    assert refusal(bob.aws("s3").put_object, Bucket=bucket, Key="a", Body=b"") == 503
    assert refusal(bob.aws("glue").get_databases) >= 500
    assert refusal(lambda: start(bob.aws("athena"), "SELECT 1")) >= 500
    code, message = bob.outcome("Sql", sql="SELECT * FROM people")
    assert code == "UNAVAILABLE" and "another cluster" in message


def test_processes_that_kept_running_refuse_and_say_why(lost):
    cluster, router = lost.cluster, lost.cluster.router.client(lost.cluster.admin)
    assert router.status("PutRecord", **person("people", id=2)) != "OK"
    assert "no problems" not in status(cluster)
    for process in cluster.of("router", "compactor", "query"):
        unready_because(process, "another cluster")
        assert process.metric("granary_cluster_mismatch") == 1
    for method, request in [("PutRecord", person("people", id=2)), ("GetRecord", KEY), ("ListFeatureGroups", {}),
                            ("CreateFeatureGroup", definition("other")), ("ListPolicies", {})]:
        code, message = router.outcome(method, **request)
        assert code == "UNAVAILABLE" and "another cluster" in message, method
    assert_history_is_refused(lost)
    assert "processes of another cluster call the nodes" in status(cluster)


def test_restarted_processes_do_not_use_the_warehouse(lost):
    cluster, before = lost.cluster, sorted(lost.lake.rglob("*"))
    restart(*cluster.of("router", "compactor", "query"))
    admin = cluster.router.wait().client(cluster.admin)
    admin.call("CreateFeatureGroup", **definition("people"))
    assert admin.call("ListRecords", feature_group="people") == {}, "a put of the old router has arrived"
    admin.call("PutRecord", **person("people", salary=1))
    old_session = {"level": "CONSISTENCY_LEVEL_SESSION", "sessions": [lost.session]}
    assert admin.status("GetRecord", **KEY, consistency=old_session) == "INVALID_ARGUMENT"
    for process in cluster.of("compactor", "query"):
        unready_because(process, "belongs to another cluster")
        assert (process.metric("granary_warehouse_refused"), process.metric("granary_cluster_mismatch")) == (1, 0)
    assert_history_is_refused(lost)
    wait_until(lambda: f"owner={lost.catalog()['cluster']}" in status(cluster), 30, "the owner in the status")
    for command in ("accept-data-loss", "vacuum"):
        assert "belongs to another cluster" in cluster.query.client(cluster.admin).granary("offline", command, "people", code=None)
    assert [path for path in sorted(lost.lake.rglob("*")) if path not in before] == []


def test_another_warehouse_takes_the_history_and_does_not_expose_the_old_files(lost):
    cluster, stored = lost.cluster, lost.catalog()
    admin, query, bob = cluster.router.client(cluster.admin), *map(cluster.query.client, (cluster.admin, lost.bob))
    cluster.settings["object_store.url"] = lost.lake.parent.as_uri()
    restart(*cluster.of("compactor", "query"))
    cluster.query.wait()
    cluster.permit_all()
    catalog_file = next(lost.lake.glob("_granary/catalog/*/*")).relative_to(lost.lake).as_posix()
    for key in (lost.file, catalog_file):
        assert refusal(bob.aws("s3").get_object, Bucket="old", Key=key) in (400, 403)
    assert "Contents" not in bob.aws("s3").list_objects_v2(Bucket="old")
    directory = lost.file.rsplit("/", 1)[0]
    table = {"Name": "stolen", "StorageDescriptor": {
        "Location": f"s3://old/{directory}/", "Columns": [{"Name": "salary", "Type": "bigint"}],
        "SerdeInfo": {"SerializationLibrary": "org.apache.hadoop.hive.ql.io.parquet.serde.ParquetHiveSerDe"}}}
    bob.aws("glue").create_table(DatabaseName="default", TableInput=table)
    assert "PERMISSION_DENIED" in failure(bob.aws("athena"), "SELECT salary FROM default.stolen")

    ((policy,), (group,)) = stored["policies"], stored["feature_groups"]
    assert [deleted["name"] for deleted in stored["deleted_feature_groups"]] == ["former"]
    admin.granary("access", "put", policy["name"], "-", text=policy["text"])
    (copy,), file = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL), io.BytesIO()
    exec(textwrap.dedent(copy), {"polars": polars, "group": group, "new_file": file})
    location = admin.call("DescribeFeatureGroup", name=group["name"])["offline"]["resolved_uri"]
    bucket, directory = location.removeprefix("s3://").split("/", 1)
    query.aws("s3").put_object(Bucket=bucket, Key=f"{directory}/old-history.parquet", Body=file.getvalue())
    wait_until(lambda: SALARY in query.granary("sql", "--wait", "SELECT salary FROM people"), 30, "the old rows")
    assert '"n":0' in query.granary("sql", "SELECT count(*) AS n FROM people WHERE id IN (3, 4)", "--output=json"), "a reverted row is back"
    latest = query.granary("sql", "SELECT trips FROM people WHERE id = 5 ORDER BY write_time DESC", "--output=json")
    assert [json.loads(line)["trips"] for line in latest.splitlines()[:2]] == [1, 666], "the correction of an imported row"
    assert bob.status("Sql", sql="SELECT salary FROM people") == "PERMISSION_DENIED"


def copy_warehouse(cluster, source, target):
    with paused(*cluster.of("compactor")):
        cluster.query.copy_files(source, target)


def test_a_copy_of_the_warehouse_is_refused_unless_it_was_made_after_the_move(lost, tmp_path):
    cluster, original, copy = lost.cluster, lost.lake.parent, tmp_path / "copy"
    peer, second = cluster.nodes[0].client(cluster.peer_key), cluster.add("query")
    flags = f"--object-store={original.as_uri()}", f"--seeds=127.0.0.1:{peer.port}"
    copy_warehouse(cluster, original, copy)
    second.settings["object_store.url"] = copy.as_uri()
    unready_because(second.spawn(), "the cluster has another warehouse")
    assert "another warehouse" in second.client(cluster.admin).granary("purge", "people", "--record=1", code=None)
    wait_until(lambda: "another warehouse" in status(cluster), 30, "the problem in the status")

    first = cluster.query.client(cluster.admin)
    table = pathlib.Path(first.call("OfflineStatus", feature_group="people")["tables"][0]["location"].removeprefix("file://"))
    with paused(*cluster.of("compactor")):
        damaged = table / "_delta_log" / f"{max(int(it.stem) for it in table.glob('_delta_log/*.json')) + 2:020}.json"
        damaged.write_text("no commit")
        assert "table" in peer.granary("offline", "move-warehouse", copy.as_uri(), *flags, code=None), "its files may wait"
        damaged.unlink()
        for name in ["z-wrong.parquet", "a-correction.parquet"]:
            polars.DataFrame({"id": [90], "at": [TIME]}).write_parquet(table / name)
        assert "files=2" in peer.granary("offline", "move-warehouse", copy.as_uri(), *flags, code=None)
    wait_until(lambda: '"n":2' in first.granary("sql", "SELECT count(*) AS n FROM people WHERE id = 90", "--output=json"), 30, "the import")
    with open_load(first, first, "people") as load, paused(cluster.query):
        peer.granary("offline", "move-warehouse", copy.as_uri(), *flags)

    def is_refused():
        code, job = first.outcome("GetJob", id=load["id"])
        assert "JOB_STATE_SUCCEEDED" not in str(job), "a copy that was made during the pause lacks this load"
        return code == "UNAVAILABLE"

    wait_until(is_refused, 30, "the paused process learns of the move")
    assert "do not copy again" in peer.granary("offline", "move-warehouse", copy.as_uri(), *flags, code=5)
    unready_because(cluster.query, "the cluster has another warehouse")
    assert first.status("Sql", sql="SELECT * FROM people") == "UNAVAILABLE"
    unready_because(second, "copied before")
    copy_warehouse(cluster, original, copy)
    second.wait()
    assert SALARY in second.client(cluster.admin).granary("sql", "SELECT salary FROM people")
    peer.granary("offline", "adopt-warehouse", *flags)
    cluster.query.wait()
    original.rename(tmp_path / "gone")
    assert "emptied" in cluster.query.client(cluster.admin).outcome("Sql", sql="SELECT * FROM people")[1]
    # The compactor may have stored the catalog there meanwhile.
    copy_warehouse(cluster, tmp_path / "gone", original)
    # The load that the move has interrupted goes on now, and must not change the warehouse in the next test.
    is_idle = lambda: first.outcome("ListJobs", only_running=True) == ("OK", "{}")
    wait_until(is_idle, 90, "the end of the interrupted load")


def test_an_adopted_backup_says_which_tables_lack_something_and_which_drops(lost, tmp_path):
    cluster, warehouse, rows = lost.cluster, lost.lake.parent, tmp_path / "rows.csv"
    peer, query = cluster.nodes[0].client(cluster.peer_key), cluster.query.wait().client(cluster.admin)
    admin, changed = cluster.router.client(cluster.admin), ["imported", "kept_longer", "loaded"]
    tokens = lambda: {token.name for token in (warehouse / "_granary" / "tokens").iterdir()}
    tables = lambda: {it["feature_group"]: it for it in query.call("OfflineStatus")["tables"]}
    rows.write_text(f"id,at,trips\n77,{TIME},1\n")
    for name in [*changed, "dropped", "unchanged"]:
        admin.call("CreateFeatureGroup", **definition(name))
        query.granary("load", name, rows)
    query.granary("offline", "retention", "kept_longer", "30000d")
    save = lambda name, key: query.granary(
        "training-set", f"--spine=SELECT {key} AS id, '{TIME}' AS at", "--cut-off=at", "--with=unchanged:trips", f"--name={name}"
    )
    save("kept", 77), save("reused", 77)
    copy_warehouse(cluster, warehouse, tmp_path / "backup")
    (dropped,) = warehouse.glob("**/dropped-*/data")
    copy_warehouse(cluster, dropped, tmp_path / "table")

    before = tokens()
    import_row(query, warehouse, 6, group="imported")
    wait_until(lambda: tokens() - before, 30, "the token of the import")
    query.granary("offline", "retention", "kept_longer", "forever")
    query.granary("load", "loaded", rows, "--again")
    admin.call("DeleteFeatureGroup", name="dropped")
    query.granary("offline", "drop", "dropped")
    query.granary("training-set", "delete", "reused")
    save("reused", 78)
    query.granary("training-set", "delete", "reused")
    with paused(*cluster.of("compactor")), paused(cluster.query):
        shutil.rmtree(warehouse)
        (tmp_path / "backup").rename(warehouse)
    # Usually this load ends before the process checks the warehouse again. It must not hide that the backup lacks a load.
    query.granary("load", "loaded", rows, "--again", "--detach", code=None)
    unready_because(cluster.query, "copied before the last load")

    flags = f"--object-store={warehouse.as_uri()}", f"--seeds=127.0.0.1:{peer.port}"
    assert "granary offline drop dropped" in peer.granary("offline", "adopt-warehouse", *flags)
    cluster.query.wait()
    assert sorted(name for name, table in tables().items() if "has lost acknowledged" in table.get("error", "")) == changed
    assert "77" in query.granary("training-set", "rebuild", "kept")
    assert "a later set had its name" in query.granary("training-set", "rebuild", "reused", code=None)
    query.granary("training-set", "delete", "reused")
    save("reused", 79)
    assert "79" in query.granary("training-set", "rebuild", "reused")
    query.granary("offline", "accept-data-loss", "kept_longer", "--yes")
    assert not {"error", "retention_seconds"} & tables()["kept_longer"].keys()
    assert "repeat the drop" in query.granary("purge", "dropped", "--record=77", code=8)
    query.granary("offline", "drop", "dropped")
    assert not list(warehouse.glob("**/dropped-*/**/*.parquet"))

    copy_warehouse(cluster, tmp_path / "table", dropped)
    admin.granary("access", "put", "no-bob", "-", text='forbid (principal == User::"bob", action, resource);')
    bob = cluster.query.client(lost.bob)
    wait_until(lambda: bob.status("Sql", sql="SELECT 1") == "PERMISSION_DENIED", 30, "the policy has arrived")
    is_listed = lambda: "dropped" in str(query.call("OfflineStatus").get("deleted"))
    assert bob.status("Purge", feature_group="dropped", records=["77"]) == "PERMISSION_DENIED"
    assert not is_listed(), "a refused call changes nothing"
    assert "repeat the drop" in query.granary("purge", "dropped", "--record=77", code=8) and is_listed()


def test_a_node_that_returns_with_its_old_disk_is_not_ready(lost):
    node = lost.cluster.nodes[2]
    node.kill()
    shutil.rmtree(node.directory / "data")
    (node.directory / "old-data").rename(node.directory / "data")
    unready_because(node.spawn(), "another cluster")
    assert node.metric("granary_cluster_mismatch") == 1
    assert "a node of another cluster has its address" in status(lost.cluster)


def test_dev_does_not_start_on_the_warehouse_of_another_cluster(lost, tmp_path):
    arguments = ["--data-dir", tmp_path, "--listen=127.0.0.1:0", f"--set=object_store.url={lost.lake.as_uri()}"]
    assert "belongs to another cluster" in granary("dev", *arguments, code=1)
