"""Saved training sets, retention, and the maintenance that the compactor does by itself."""

import contextlib
import datetime as dt
import json
import os
import shutil

import polars
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from file_search import PERSON, files_with
from iceberg_tables import Books
from servers import running, wait_for_scan, wait_until


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    intervals = {"compactor__maintenance_interval": "300ms", "compactor__external_files_scan_interval": "200ms"}
    with running(tmp_path_factory.mktemp("maintenance"), **intervals) as server:
        yield server


def create_group(server, name, *more):
    features = ["--feature=at:String", "--feature=n:Integral"]
    server.granary("feature-group", "create", name, "--record-identifier=id", "--event-time=at", *features, *more)


def load(server, name, directory, n, at="2024-01-01T00:00:00Z", ids="ab"):
    pq.write_table(pa.table({"id": list(ids), "at": [at] * len(ids), "n": [n] * len(ids)}), directory / "rows.parquet")
    server.granary("load", name, directory / "rows.parquet", "--no-online")


def import_file(server, name, file, **columns):
    table = Books(server, name).directory / "data"
    pq.write_table(pa.table(columns), table / ".writing")
    (table / ".writing").rename(table / file)
    return table / file


def offline(server, *arguments):
    return server.granary("offline", *arguments)


def status(server, name):
    return server.granary("offline", "status", name)["tables"][0]


def numbers(server, name):
    return [row["n"] for row in server.rows("sql", f'SELECT n FROM "{name}" ORDER BY n', "--wait")]


def test_a_saved_set_is_rebuilt_after_corrections_rewrites_and_vacuums(server, name, tmp_path):
    create_group(server, name)
    load(server, name, tmp_path, 1)
    spine = "SELECT id, random() AS label, now() AS cut FROM (VALUES ('a'), ('b'), ('c')) t(id) ORDER BY label"
    join = ["training-set", "--spine", spine, "--cut-off=cut", f"--with={name}:n"]
    first = server.rows(*join, "--name", name)
    assert server.run(*join, "--name", name).returncode == 5
    load(server, name, tmp_path, 2)
    assert {row.get("n") for row in server.rows(*join)} == {2, None}
    assert {row.get("n") for row in server.rows(*join, f"--as-of={name}=1")} == {1, None}
    offline(server, "optimize", name)
    vacuumed = offline(server, "vacuum", name, "--grace=0s")
    assert (vacuumed["files"], vacuumed["pinned_files"]) == (2, 0)
    assert server.rows("training-set", "rebuild", name) == first

    [listed] = [it for it in server.granary("training-set", "list")["training_sets"] if it["name"] == name]
    assert (listed["rows"], listed["labels"], listed["pinned"], listed["joins"][0]["version"]) == (3, spine, True, 1)
    result = server.granary("training-set", "rebuild", name, "--to", tmp_path / "set.parquet", "--rows-per-file=2")
    assert result["files"] == 2 and polars.read_parquet(tmp_path / "set.parquet")["id"].to_list() == [it["id"] for it in first]

    server.granary("training-set", "unpin", name)
    assert server.rows("training-set", "rebuild", name) == first
    server.granary("training-set", "delete", name)
    assert not [path for path in server.data_dir.rglob("training-sets/**/*") if path.is_file()]


def test_a_rewrite_of_imported_files_changes_no_row_that_queries_see(server, name, tmp_path):
    create_group(server, name)
    load(server, name, tmp_path, 1)
    times = ["2024-01-01T00:00:00Z", "2023-06-01T00:00:00.123456789Z"]
    files = [import_file(server, name, "plain.parquet", id=["a", "c"], at=times, n=pa.array([2, 3], pa.int8())),
             import_file(server, name, "wider.parquet", id=["b"], at=times[:1], is_deleted=[True])]
    wait_until(lambda: status(server, name)["imported_files"] == 2, 60, "the import")
    everything = ["sql", f'SELECT * FROM "{name}" ORDER BY id, n']
    before = server.rows(*everything)
    offline(server, "optimize", name)
    assert server.rows(*everything) == before and status(server, name)["imported_files"] == 0
    table = polars.read_delta(str(files[0].parent))
    assert table["is_deleted"].null_count() == table["write_time"].null_count() == 0
    offline(server, "vacuum", name, "--grace=0s")
    assert not any(file.exists() for file in files) and server.rows(*everything) == before


def test_a_backup_that_is_copied_over_a_table_brings_back_no_row(server, name, tmp_path):
    create_group(server, name)
    load(server, name, tmp_path, 1)
    import_file(server, name, "old.parquet", id=["a", "b"], at=["2024-01-01T00:00:00Z"] * 2, n=[2, 3])
    import_file(server, name, "replaced.parquet", id=["a", "a"], at=["2024-01-02T00:00:00Z"] * 2, n=[4, 4])
    wait_until(lambda: status(server, name)["imported_files"] == 2, 60, "the import")
    directory, version = Books(server, name).directory, status(server, name)["version"]
    server.copy_files(directory, tmp_path / "backup")
    server.granary("purge", name, "--record=a")
    import_file(server, name, "replaced.parquet", id=["c"], at=["2024-01-01T00:00:00Z"], n=[5])
    wait_until(lambda: 5 in numbers(server, name), 60, "the new content")
    server.copy_files(tmp_path / "backup", directory)
    refusals = lambda: [file["reason"] for file in status(server, name)["refused"]]
    wait_until(lambda: sum("has imported a file of this name" in reason for reason in refusals()) == 2, 60, "the refusals")
    assert numbers(server, name) == [1, 3] and status(server, name)["has_erased_versions"]
    assert "a record was erased" in server.run("sql", f'SELECT * FROM "{name}" FOR VERSION AS OF {version}').stderr
    assert "old.parquet" in str(server.granary("purge", name, "--record=a"))
    assert not status(server, name)["has_erased_versions"]

    server.granary("feature-group", "delete", name)
    offline(server, "drop", name)
    server.copy_files(tmp_path / "backup", directory)
    assert "repeat the drop" in server.run("purge", name, "--record=a").stderr
    offline(server, "drop", name)
    assert not list(directory.rglob("*.parquet"))


def test_a_file_can_go_back_to_its_earlier_content_and_is_refused_aloud_if_it_has_left_the_table(server, name, tmp_path):
    create_group(server, name)
    load(server, name, tmp_path, 1, ids="a")
    for values in ([2], [3, 3], [2]):
        file = import_file(server, name, "rows.parquet", id=["b"] * len(values), at=["2024-01-01T00:00:00Z"] * len(values), n=values)
        wait_until(lambda: status(server, name)["imported_rows"] == len(values), 60, "the import")
        if values == [3, 3]:
            load(server, name, tmp_path, 4, ids="b")
    assert numbers(server, name) == [1, 2, 4]
    (joined,) = server.rows("training-set", "--spine", "SELECT 'b' AS id, now() AS cut", "--cut-off=cut", f"--with={name}:n")
    assert joined["n"] == 4, "the earlier content does not undo a correction"
    file.rename(tmp_path / "away")
    wait_until(lambda: status(server, name)["imported_files"] == 0, 60, "the removal")
    (tmp_path / "away").rename(file)
    wait_until(lambda: status(server, name)["refused_files"] == 1, 60, "the refusal")


def test_a_restored_table_neither_changes_a_saved_set_nor_hides_a_loss(server, name, tmp_path):
    create_group(server, name)
    load(server, name, tmp_path, 1)
    import_file(server, name, "rows.parquet", id=["a"], at=["2024-01-01T00:00:00Z"], n=[2])
    wait_until(lambda: status(server, name)["imported_files"] == 1, 60, "the import")
    directory = Books(server, name).directory
    server.copy_files(directory, tmp_path / "backup")
    save = lambda set: server.rows(
        "training-set", "--spine", "SELECT 'a' AS id, now() AS cut", "--cut-off=cut", f"--with={name}:n", f"--name={set}", "--pin")
    offline(server, "optimize", name)
    saved = save(name)
    server.copy_files(tmp_path / "backup", directory, replace=True)
    load(server, name, tmp_path, 999)
    assert server.rows("training-set", "rebuild", name) == saved

    # A missing file of the restored copy would stay in the table for a day.
    file = import_file(server, name, "later.parquet", id=["b"], at=["2024-01-01T00:00:00Z"], n=[3])
    wait_until(lambda: status(server, name)["imported_files"] == 2, 60, "the import")
    server.copy_files(directory, tmp_path / "backup")
    file.unlink()
    wait_until(lambda: status(server, name)["imported_files"] == 1, 60, "the removal")
    # The importer records the removal in the catalog after its commit, and before its next scan.
    wait_for_scan(directory / "data")
    server.copy_files(tmp_path / "backup", directory, replace=True)
    assert "has lost acknowledged" in server.run("sql", f'SELECT * FROM "{name}"').stderr
    wait_until(lambda: f"{name}: " in server.run("status").stdout, 60, "the problem in the status")
    assert server.rows("training-set", "rebuild", name) == saved
    offline(server, "accept-data-loss", name, "--yes")


def test_small_files_are_combined_by_themselves_except_in_sagemakers_layout(server, name, tmp_path):
    hourly = f"{name}-h"
    create_group(server, hourly, "--granularity=hour")
    create_group(server, name)
    for group in (hourly, name):
        for n in range(16):
            load(server, group, tmp_path, n, ids="a")
    wait_until(lambda: status(server, name)["files"] == 1, 60, "the optimization")
    assert numbers(server, name) == list(range(16))
    unchanged = status(server, hourly)
    assert (unchanged["files"], unchanged["small_files"], unchanged["files_after_optimize"], unchanged["rows"]) == (16, 16, 1, 16)


def test_retention_removes_whole_periods_also_from_imported_files(server, name, tmp_path):
    create_group(server, name, "--granularity=day")
    ago = lambda days: (dt.datetime.now(dt.UTC) - dt.timedelta(days=days)).strftime("%Y-%m-%dT%H:%M:%SZ")
    for days in (1, 9, 12):
        load(server, name, tmp_path, days, ago(days), ids="a")
    import_file(server, name, "both.parquet", id=["b", "b"], at=[ago(2), ago(400)], n=[2, 400])
    wait_until(lambda: numbers(server, name) == [1, 2, 9, 12, 400], 60, "the import")
    assert server.run("offline", "retention", name, "10s").returncode == 2
    server.granary("offline", "retention", name, "10d")
    wait_until(lambda: numbers(server, name) == [1, 2, 9], 60, "the retention")
    assert status(server, name)["retention_seconds"] == 864_000
    # Record c may have had a row among the removed ones, which a model could still be served.
    join = ["training-set", "--cut-off=cut", f"--with={name}:n", "--spine"]
    labels = lambda *ids: "SELECT id, now() AS cut FROM (VALUES " + ", ".join(f"('{id}')" for id in ids) + ") AS t(id)"
    assert [row["n"] for row in server.rows(*join, labels("a", "b"))] == [1, 2]
    refused = server.run(*join, labels("a", "c"))
    assert refused.returncode == 2 and "set a look-back" in refused.stdout + refused.stderr
    assert [row.get("n") for row in server.rows(*join, labels("a", "c"), "--look-back=11d")] == [1, None]
    since = dt.datetime.now(dt.UTC).isoformat().replace("+00:00", "Z")
    for id in "ac":
        server.granary("put", name, f"id={id}", f"at={ago(0)}", "n=666")
    until = dt.datetime.now(dt.UTC).isoformat().replace("+00:00", "Z")
    revert = ["feature-group", "revert", name, "--written-between", since, until, "--apply"]
    for _ in range(2):
        reverted = server.run(*revert)
        assert (reverted.returncode, json.loads(reverted.stdout)["examples_beyond_retention"]) == (8, ["c"])
    server.granary("put", name, "id=c", f"at={ago(1)}", "n=3")
    assert server.granary(*revert)["examples_beyond_retention"] == []
    all_time = server.run("feature-group", "revert", name, "--written-between", "1h", since, "--apply")
    assert (all_time.returncode, json.loads(all_time.stdout)["may_miss_removed_events"]) == (8, True)
    assert server.run("offline", "retention", name, "forever", "--history-reloaded").returncode == 2
    assert server.granary("offline", "retention", name, "forever")["removed_until_us"] == status(server, name)["removed_until_us"] > 0
    assert status(server, name)["retention_seconds"] is None
    load(server, name, tmp_path, 13, ago(13), ids="d")
    assert 13 not in numbers(server, name) and server.run(*join, labels("d")).returncode == 2
    server.granary("offline", "retention", name, "30d")
    server.granary("offline", "retention", name, "30d", "--history-reloaded")
    assert 13 in numbers(server, name) and [row["n"] for row in server.rows(*join, labels("d"))] == [13]
    assert server.run(*join, labels("d"), "--known-then").returncode == 2
    assert server.run(*join, labels("e")).returncode == 2, "the row of 400 days ago is still missing"


def test_imported_rows_keep_the_time_to_live_of_their_import(server, name, tmp_path):
    create_group(server, name, "--ttl=1d")
    load(server, name, tmp_path, 1, ids="a")
    import_file(server, name, "short.parquet", id=["b"], at=["2024-01-01T00:00:00Z"], n=[2])
    wait_until(lambda: numbers(server, name) == [1, 2], 60, "the import")
    server.client("sagemaker").update_feature_group(FeatureGroupName=name, OnlineStoreConfig={"TtlDuration": {}})
    load(server, name, tmp_path, 3, ids="c")
    import_file(server, name, "lasting.parquet", id=["d"], at=["2024-01-01T00:00:00Z"], n=[4])
    wait_until(lambda: numbers(server, name) == [1, 2, 3, 4], 60, "the import")

    def joined(cut_off, *flags):
        labels = f"SELECT id, '{cut_off}' AS cut FROM (VALUES ('a'), ('b'), ('c'), ('d')) AS t(id)"
        return [row.get("n") for row in server.rows("training-set", "--spine", labels, "--cut-off=cut", f"--with={name}:n", *flags)]

    for _ in ("as imported", "rewritten"):
        assert joined("2024-01-01T23:59:59.999999999Z") == joined("2024-01-02T00:00:00Z", "--ignore-ttl") == [1, 2, 3, 4]
        assert joined("2024-01-02T00:00:00Z") == [None, None, 3, 4]
        offline(server, "optimize", name)


def test_a_reverted_file_stays_reverted_if_it_is_compacted_or_written_again(server, name):
    now = lambda: dt.datetime.now(dt.UTC).isoformat().replace("+00:00", "Z")
    labels = "SELECT 'a' AS id, now() AS cut"
    joined = lambda: server.rows("training-set", "--cut-off=cut", f"--with={name}:n", "--spine", labels)[0]["n"]
    create_group(server, name)
    server.granary("put", name, "id=a", "at=2024-01-01T00:00:00Z", "n=1")
    server.rows("sql", "SELECT 1", "--wait")
    since, bad = now(), dict(id=["a"], at=["2024-01-02T00:00:00Z"], n=[666])
    import_file(server, name, "bad.parquet", **bad)
    wait_until(lambda: joined() == 666, 60, "the import")
    server.granary("feature-group", "revert", name, "--written-between", since, "now", "--apply")
    import_file(server, name, "bad.parquet", **bad)
    import_file(server, name, "other.parquet", id=["b"], at=["2024-01-02T00:00:00Z"], n=[2])
    wait_until(lambda: 2 in numbers(server, name) and status(server, name)["refused_files"] == 1, 60, "the scan")
    assert "use another name" in status(server, name)["refused"][0]["reason"] and joined() == 1
    offline(server, "optimize", name)
    assert joined() == 1


def test_a_correction_with_the_write_time_of_reverted_rows_is_refused(server, name):
    """It would count as reverted too, and no training set would have it."""
    labels = "SELECT 'a' AS id, now() AS cut"
    joined = lambda: server.rows("training-set", "--cut-off=cut", f"--with={name}:n", "--spine", labels)[0]["n"]
    row = lambda n, day: dict(id=["a"], at=["2024-01-02T00:00:00Z"], n=[n], write_time=[dt.datetime(2024, 2, day, tzinfo=dt.UTC)])
    create_group(server, name)
    server.granary("put", name, "id=a", "at=2024-01-01T00:00:00Z", "n=1")
    server.rows("sql", "SELECT 1", "--wait")
    import_file(server, name, "bad.parquet", **row(666, day=1))
    wait_until(lambda: joined() == 666, 60, "the import")
    server.granary("feature-group", "revert", name, "--written-between", "2024-02-01T00:00:00Z", "2024-02-02T00:00:00Z", "--apply")
    import_file(server, name, "same_time.parquet", **row(2, day=1))
    wait_until(lambda: status(server, name)["refused_files"] == 1, 60, "the refusal")
    assert "write_time 2024-02-01T00:00:00Z" in status(server, name)["refused"][0]["reason"] and joined() == 1
    import_file(server, name, "new_time.parquet", **row(2, day=3))
    wait_until(lambda: joined() == 2, 60, "the correction")


def test_imported_rows_keep_their_time_of_import_and_to_live_when_they_are_optimized(server, name):
    now = lambda: dt.datetime.now(dt.UTC).isoformat().replace("+00:00", "Z")
    labels = "SELECT id, '2024-01-05T00:00:00Z' AS cut FROM (VALUES ('corrected'), ('expired'), ('kept'), ('bad')) t(id)"

    def joined():
        found = server.rows("training-set", "--cut-off=cut", f"--with={name}:n", "--spine", labels)
        return {row["id"]: row.get("n") for row in found}

    def add(file, record, n):
        count = len(numbers(server, name))
        import_file(server, name, file, id=[record], at=["2024-01-01T00:00:00Z"], n=[n])
        wait_until(lambda: len(numbers(server, name)) > count, 60, f"the import of {file}")

    create_group(server, name)
    server.granary("put", name, "id=first", "at=2024-01-01T00:00:00Z", "n=0")
    add("1.parquet", "corrected", 666)
    server.granary("put", name, "id=corrected", "at=2024-01-01T00:00:00Z", "n=1")
    add("2.parquet", "kept", 2)
    since = now()
    add("3.parquet", "bad", 666)
    until = now()
    server.client("sagemaker").update_feature_group(
        FeatureGroupName=name, OnlineStoreConfig={"TtlDuration": {"Unit": "Days", "Value": 1}})
    add("4.parquet", "expired", 4)
    expected = {"corrected": 1, "expired": None, "kept": 2, "bad": 666}
    assert joined() == expected

    offline(server, "optimize", name)
    assert status(server, name)["imported_files"] == 0
    assert joined() == expected
    server.granary("feature-group", "revert", name, "--written-between", since, until, "--apply")
    assert joined() == expected | {"bad": None}


def test_a_file_with_a_name_of_sagemaker_is_not_taken_for_granarys_own(server, name):
    file = "20240101T000000Z_AbCdEfGh1234567{}.parquet".format
    found = lambda record: server.run("sql", f"SELECT n FROM \"{name}\" WHERE id = '{record}'").stdout
    create_group(server, name)
    server.granary("put", name, "id=first", "at=2024-01-01T00:00:00Z", "n=0")
    numbers(server, name)
    for record in "ax":
        path = import_file(server, name, file(1), id=[record], at=["2024-01-01T00:00:00Z"], n=[7])
        wait_until(lambda: "7" in found(record), 60, f"the row of {record}")
    shutil.copy(path, path.with_name(".old"))
    os.utime(path.with_name(".old"), (0, 0))
    shutil.copy2(path.with_name(".old"), path.with_name(".other"))
    path.with_name(".old").rename(path.with_name(file(2)))
    path.with_name(".other").rename(path.with_name("old.parquet"))
    wait_until(lambda: status(server, name)["refused_files"] == 2, 60, "the report of the old files")
    assert all("so old" in file["reason"] for file in status(server, name)["refused"])


def test_a_purge_leaves_the_files_of_a_table_below_its_own(server, name):
    create_group(server, name)
    control, nested = server.client("sagemaker"), f"below{name[-10:]}"
    location = control.describe_feature_group(FeatureGroupName=name)["OfflineStoreConfig"]["S3StorageConfig"]
    control.create_feature_group(
        FeatureGroupName=nested, RecordIdentifierFeatureName="id", EventTimeFeatureName="at",
        RoleArn="arn:aws:iam::000000000000:role/any",
        FeatureDefinitions=[{"FeatureName": it, "FeatureType": "String"} for it in ("id", "at", "n")],
        OfflineStoreConfig={"S3StorageConfig": {"S3Uri": location["ResolvedOutputS3Uri"] + "/derived"}})
    for group in (name, nested):
        server.granary("put", group, "id=a", "at=2024-01-01T00:00:00Z", "n=1")
    assert any("derived/" in it for it in server.granary("purge", name, "--record", "a")["not_reached"])
    assert (numbers(server, name), numbers(server, nested)) == ([], ["1"])


def record_undone_writes(books):
    version = books.delta().version() + 1
    numbers = {"ancestor.31": version << 31, "firstUpdateAt": 1, "lastUpdateAt": 1, "lastUndoAt": 1}
    lines = [json.dumps({"txn": {"appId": f"granary.log.{name}", "version": it}}) for name, it in numbers.items()]
    log = books.directory / "data" / "_delta_log"
    (log / ".writing").write_text("\n".join(lines))
    with contextlib.suppress(FileExistsError):
        os.link(log / ".writing", log / f"{version:020}.json")
        return True


def test_a_purge_removes_all_other_traces_and_then_names_the_views_that_it_cannot_rebuild(server, name, tmp_path):
    on_nodes = lambda: [file for node in server.data_dir.glob("node-*") for file in files_with(node, PERSON)]
    create_group(server, name)
    load(server, name, tmp_path, 9)
    views, select = ["first_view", "second_view"], "SELECT n, count(*) OVER last ('1h') AS events"
    server.granary("define", ";".join(f'CREATE FEATURE VIEW {it} AS {select} FROM "{name}" GROUP BY n' for it in views))
    # No repair reads a table in which a MERGE may have undone writes under version 0.1.0, until a user accepts that.
    books = Books(server, name)
    wait_until(lambda: record_undone_writes(books), 60, "a commit that does not meet one of the compactor's")
    server.granary("put", name, f"id={PERSON}", "at=2024-01-01T00:00:00Z", "n=1")
    assert on_nodes()

    failed = server.run("purge", name, "--record", PERSON)
    assert failed.returncode != 0 and all(it in failed.stderr for it in [*views, "undone acknowledged writes"]), failed.stderr
    assert on_nodes() == files_with(books.directory, PERSON) == []
    for view in views:
        server.granary("feature-view", "delete", view)
    assert server.granary("purge", name, "--record", PERSON)["nodes"] == [1, 2, 3]


def test_the_catalog_in_the_warehouse_has_the_statements_of_views(server, name):
    create_group(server, name)
    sql = f"""CREATE FEATURE VIEW copied AS SELECT n, count(*) OVER last ('1h') AS events FROM "{name}" GROUP BY n"""
    server.granary("define", "--no-wait", sql)
    catalog = lambda: server.granary("offline", "catalog", "--object-store", (server.data_dir / "offline").as_uri())
    wait_until(lambda: sql in [group["sql"] for group in catalog()["feature_groups"]], 30, "the copy of the catalog")
