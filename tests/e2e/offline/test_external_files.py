"""Parquet files that another program writes under a group's prefix, as SageMaker's Spark connector does."""

import datetime
import pathlib
import shutil

import deltalake
import duckdb
import polars
import pyarrow
import pyarrow.dataset
import pyarrow.parquet
import pytest
from botocore.exceptions import ClientError

from athena_queries import run
from servers import Server, wait_for_scan, wait_until
from users import create_users, record


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    directory = tmp_path_factory.mktemp("foreign")
    settings = {"compactor.external_files_scan_interval": "200ms", "compactor.flush_interval": "500ms"}
    with Server(directory, settings) as server:
        yield server


def prefix(server, control, name):
    """The directory that the group's ResolvedOutputS3Uri stands for on a local disk."""
    storage = control.describe_feature_group(FeatureGroupName=name)["OfflineStoreConfig"]["S3StorageConfig"]
    return pathlib.Path(server.data_dir) / "offline" / storage["ResolvedOutputS3Uri"].removeprefix("s3://")


def write_as_spark(directory, user, trips, event_time, deleted=False):
    """Spark's own names, folders and timestamps; the file gets its name when it is whole."""
    time = datetime.datetime.fromisoformat(event_time)
    folder = directory / time.strftime("year=%Y/month=%m/day=%d/hour=%H")
    folder.mkdir(parents=True, exist_ok=True)
    now = datetime.datetime.now(datetime.timezone.utc)
    table = pyarrow.table({
        "user_id": [user], "trips": pyarrow.array([trips], pyarrow.int64()), "avg_trip_duration": [1.5],
        "last_trip_time": ["t"], "event_time": [event_time], "write_time": [now], "api_invocation_time": [now],
        "is_deleted": [deleted],
    })
    path = folder / f"part-00000-{user}-{trips}.c000.parquet"
    hidden = folder / f".{path.name}.writing"
    pyarrow.parquet.write_table(table, hidden, compression="none", use_deprecated_int96_timestamps=True)
    hidden.rename(path)


def rows(server, name):
    found = server.rows("sql", f'SELECT user_id, trips FROM "{name}" ORDER BY user_id, trips')
    return [(row["user_id"], row["trips"]) for row in found]


def test_files_are_found_and_served(server, name):
    control, runtime = server.client("sagemaker"), server.client("sagemaker-featurestore-runtime")
    create_users(control, name)
    directory = prefix(server, control, name)
    before = server.metric("granary_compactor_external_files_total")
    # Before anything was put, so before there is a table.
    write_as_spark(directory, "spark", 1, "2024-01-01T08:00:00Z")
    wait_until(lambda: rows(server, name) == [("spark", 1)], 30, "the first file's row")
    runtime.put_record(FeatureGroupName=name, Record=record(user_id="put", trips="2", event_time="2024-01-01T09:00:00Z"))
    write_as_spark(directory, "spark", 3, "2024-01-02T08:00:00Z")
    wait_until(lambda: rows(server, name) == [("put", 2), ("spark", 1), ("spark", 3)], 30, "rows of both")
    for log in directory.rglob("_delta_log"):
        assert deltalake.DeltaTable(str(log.parent)).to_pyarrow_table().num_rows == 3
    # A file is counted once it is committed, so that its row may be seen first.
    counted = lambda: server.metric("granary_compactor_external_files_total") == before + 2
    wait_until(counted, 30, "both files are counted")


def test_a_file_that_the_table_names_is_not_changed_over_s3(server, name):
    control, s3 = server.client("sagemaker"), server.client("s3")
    create_users(control, name)
    directory = prefix(server, control, name)
    write_as_spark(directory, "spark", 1, "2024-01-01T08:00:00Z")
    wait_until(lambda: rows(server, name) == [("spark", 1)], 30, "the file's row")
    (path,) = directory.rglob("part-*.parquet")
    bucket, key = str(path.relative_to(pathlib.Path(server.data_dir) / "offline")).split("/", 1)
    before = path.read_bytes()
    for call in (
        lambda: s3.delete_object(Bucket=bucket, Key=key),
        lambda: s3.put_object(Bucket=bucket, Key=key, Body=b"x"),
    ):
        with pytest.raises(ClientError) as refused:
            call()
        assert refused.value.response["Error"]["Code"] == "AccessDenied"
    assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == before
    beside = key.replace("/part-", "/other-")
    s3.put_object(Bucket=bucket, Key=beside, Body=b"no parquet")
    s3.delete_object(Bucket=bucket, Key=beside)


def test_joins_place_their_rows_in_time(server, name):
    control = server.client("sagemaker")
    create_users(control, name)
    directory = prefix(server, control, name)
    write_as_spark(directory, "a", 1, "2024-01-01T00:00:00Z")
    write_as_spark(directory, "a", 2, "2024-02-01T00:00:00Z")
    write_as_spark(directory, "a", 9, "2024-03-01T00:00:00Z", deleted=True)
    wait_until(lambda: len(rows(server, name)) == 3, 30, "three rows")
    spine = ("SELECT 'a' AS user, timestamp '2024-01-15T00:00:00' AS at UNION ALL "
             "SELECT 'a', timestamp '2024-02-15T00:00:00' UNION ALL SELECT 'a', timestamp '2024-03-15T00:00:00'")
    found = server.rows("training-set", "--spine", spine, "--cut-off", "at", "--with", f"{name}:trips", "--key", f"{name}=user")
    assert sorted((row["at"][:7], row.get("trips")) for row in found) == [
        ("2024-01", 1), ("2024-02", 2), ("2024-03", None)]


def test_a_file_of_features_alone_corrects_history(server, name):
    """By SQL, Athena and a join: without `is_deleted` and `write_time`, as a job of pandas or Polars writes it."""
    control, runtime = server.client("sagemaker"), server.client("sagemaker-featurestore-runtime")
    create_users(control, name)
    time = "2024-01-01T08:00:00Z"
    runtime.put_record(FeatureGroupName=name, Record=record(user_id="a", trips="1", event_time=time))
    server.rows("sql", "SELECT 1", "--wait")
    columns = {"user_id": ["a", "b"], "trips": [2, 3], "event_time": [time, time]}
    hidden = prefix(server, control, name) / ".corrected"
    pyarrow.parquet.write_table(pyarrow.table(columns), hidden)
    hidden.rename(hidden.with_name("corrected.parquet"))
    wait_until(lambda: len(rows(server, name)) == 3, 30, "the file's rows")

    catalog = control.describe_feature_group(FeatureGroupName=name)["OfflineStoreConfig"]["DataCatalogConfig"]
    latest = """SELECT user_id, trips FROM (SELECT *, row_number() OVER (PARTITION BY user_id
        ORDER BY event_time DESC, api_invocation_time DESC, write_time DESC) AS row_num FROM {})
        WHERE row_num = 1 AND NOT is_deleted ORDER BY user_id"""

    def found():
        joined = server.rows("training-set", "--spine", "SELECT column1 AS user_id, now() AS at FROM (VALUES ('a'), ('b'))",
                             "--cut-off", "at", "--with", f"{name}:trips")
        athena = run(server.client("athena"), server.client("s3"), latest.format(f'"{catalog["TableName"]}"'))
        native = server.rows("sql", latest.format(f'"{name}"'))
        return [[row.get("trips") for row in joined], [row["trips"] for row in native], athena]

    assert found() == [[2, 3], [2, 3], '"user_id","trips"\n"a","2"\n"b","3"\n']
    runtime.put_record(FeatureGroupName=name, Record=record(user_id="a", trips="4", event_time=time))
    server.rows("sql", "SELECT 1", "--wait")
    assert found() == [[4, 3], [4, 3], '"user_id","trips"\n"a","4"\n"b","3"\n']
    runtime.delete_record(FeatureGroupName=name, RecordIdentifierValueAsString="b", EventTime="2024-01-02T00:00:00Z",
                          DeletionMode="HardDelete")
    server.rows("sql", "SELECT 1", "--wait")
    assert found() == [[4, None], [4], '"user_id","trips"\n"a","4"\n']


def delta(directory):
    (log,) = directory.rglob("_delta_log")
    return deltalake.DeltaTable(str(log.parent))


def by_every_reader(table, column, value):
    """How many rows the PyArrow engine finds, by each way that leads there."""
    dataset = table.to_pyarrow_dataset()
    return {
        "table": table.to_pyarrow_table(filters=[(column, "=", value)]).num_rows,
        "pandas": len(table.to_pandas(filters=[(column, "=", value)])),
        "dataset": dataset.to_table(filter=pyarrow.dataset.field(column) == value).num_rows,
        "duckdb": duckdb.execute(f"SELECT count(*) FROM dataset WHERE {column} = $1", [value]).fetchall()[0][0],
    }


def test_filters_of_pyarrow_lose_no_rows(server, name):
    """That engine skips files that have no statistics of a column that it believes to have them."""
    control, runtime = server.client("sagemaker"), server.client("sagemaker-featurestore-runtime")
    create_users(control, name)
    directory = prefix(server, control, name)
    for user, trips, event_time in [("a", 1, "2024-01-01T08:00:00Z"), ("b", 2, "0001-01-01T00:00:00Z"),
                                    ("c", 3, "1499-12-31T23:59:59.999Z")]:
        values = record(user_id=user, trips=str(trips), avg_trip_duration="1.5", event_time=event_time)
        runtime.put_record(FeatureGroupName=name, Record=values)
    write_as_spark(directory, "d", 4, "2024-01-02T08:00:00Z")
    wait_until(lambda: len(rows(server, name)) == 4, 30, "four rows")

    for column, value, count in [
        ("user_id", "a", 1), ("user_id", "b", 1), ("user_id", "c", 1), ("user_id", "d", 1), ("user_id", "e", 0),
        ("trips", 3, 1), ("trips", 4, 1), ("avg_trip_duration", 1.5, 4), ("event_time", "0001-01-01T00:00:00Z", 1),
        ("is_deleted", False, 4),
    ]:
        found = by_every_reader(delta(directory), column, value)
        assert set(found.values()) == {count}, (column, value, found)


def import_rows(server, directory, name, file, trips):
    """Imports a file with a row of the record `a` for each number of trips, all at one event time."""
    before = len(rows(server, name))
    columns = {"user_id": ["a"] * len(trips), "trips": trips, "event_time": ["2024-01-01T08:00:00Z"] * len(trips)}
    directory.mkdir(parents=True, exist_ok=True)
    pyarrow.parquet.write_table(pyarrow.table(columns), directory / ".writing")
    (directory / ".writing").rename(directory / file)
    wait_until(lambda: len(rows(server, name)) == before + len(trips), 30, "the file's rows")


def test_a_revert_does_not_restore_imported_rows_that_have_no_order(server, name):
    control = server.client("sagemaker")
    create_users(control, name)
    directory = prefix(server, control, name)
    import_rows(server, directory, name, "tied.parquet", [5, 1])
    since = datetime.datetime.now(datetime.timezone.utc).isoformat()
    server.granary("put", name, "user_id=a", "trips=666", "event_time=2024-02-01T00:00:00Z")
    period = ["--written-between", since, datetime.datetime.now(datetime.timezone.utc).isoformat()]
    revert = lambda *flags: server.run("feature-group", "revert", name, *period, *flags)
    assert "differ, but have the same event time" in revert("--apply").stderr

    server.rows("sql", "SELECT 1", "--wait")
    import_rows(server, directory, name, "correction.parquet", [7])
    assert revert().returncode == 0


def test_a_restore_that_copies_the_log_first_loses_no_imported_file(server, name, tmp_path):
    control = server.client("sagemaker")
    create_users(control, name)
    directory = prefix(server, control, name)
    import_rows(server, directory, name, "first.parquet", [1])
    server.copy_files(directory, tmp_path / "copy")
    shutil.copytree(tmp_path / "copy", tmp_path / "partial", ignore=shutil.ignore_patterns("first.parquet"))
    server.copy_files(tmp_path / "partial", directory, replace=True)
    # This scan must not remove the missing file.
    wait_for_scan(directory)
    assert server.run("sql", f'SELECT trips FROM "{name}"').returncode != 0
    shutil.copy2(tmp_path / "copy" / "first.parquet", directory / ".copying")
    (directory / ".copying").rename(directory / "first.parquet")
    assert rows(server, name) == [("a", 1)]
    pyarrow.parquet.write_table(pyarrow.parquet.read_table(directory / "first.parquet", partitioning=None)[:0], directory / ".empty")
    (directory / ".empty").rename(directory / "first.parquet")
    wait_until(lambda: '"rows":0' in server.run("sql", f'SELECT count(*) AS rows FROM "{name}"').stdout, 30, "no rows")


def test_accepting_a_loss_warns_of_files_that_are_imported_again(server, name, tmp_path):
    control = server.client("sagemaker")
    create_users(control, name)
    directory = prefix(server, control, name)
    import_rows(server, directory, name, "first.parquet", [1])
    has_loss = lambda: server.granary("offline", "accept-data-loss", name)["has_lost_loads"]
    assert not server.granary("offline", "accept-data-loss", name)["has_waiting_files"]
    # In one step, because the compactor writes a new log as soon as the old log is empty.
    (directory / "_delta_log").rename(tmp_path / "lost")
    wait_until(has_loss, 30, "the loss")
    assert server.granary("offline", "accept-data-loss", name, "--yes")["has_waiting_files"]
    wait_until(lambda: rows(server, name) == [("a", 1)], 30, "the second import")


def test_files_that_pyarrow_cannot_read_are_refused_and_reported(server, name):
    control = server.client("sagemaker")
    create_users(control, name)
    directory = prefix(server, control, name)
    write_as_spark(directory, "a", 1, "2024-01-01T08:00:00Z")
    wait_until(lambda: len(rows(server, name)) == 1, 30, "one row")
    finer = pyarrow.array([1_704_096_000_123_456_789], pyarrow.timestamp("ns", "UTC"))
    times = pyarrow.array([1_704_096_000_500], pyarrow.timestamp("ms"))
    for file, columns in {
        "finer": {"event_time": ["2024-01-01T08:00:00Z"], "write_time": finer},
        "instants": {"event_time": times},
    }.items():
        whole = directory / f"{file}.parquet"
        pyarrow.parquet.write_table(pyarrow.table({"user_id": ["b"], **columns}), whole.with_suffix(".writing"))
        whole.with_suffix(".writing").rename(whole)
    status = lambda: server.granary("offline", "status", name)["tables"][0]
    refused = lambda: {file["path"]: file["reason"] for file in status()["refused"]}
    wait_until(lambda: set(refused()) == {"finer.parquet", "instants.parquet"}, 30, "both are refused")
    reasons = refused()
    assert status()["refused_files"] == 2
    assert "write_time 2024-01-01T08:00:00.123456789Z has digits below the microsecond" in reasons["finer.parquet"]
    assert '"2024-01-01T08:00:00.500000000Z"' in reasons["instants.parquet"]
    assert delta(directory).to_pyarrow_table().num_rows == 1
    assert (status()["imported_files"], status()["imported_rows"]) == (1, 1)
    next(directory.rglob("part-*.parquet")).unlink()
    wait_until(lambda: len(status()["removed"]) == 1, 30, "its file is gone")
    assert status()["imported_files"] == 0
    problems = lambda: [it["problem"] for it in server.status()["problems"] if name in it["problem"]]
    wait_until(lambda: any("files=2" in it for it in problems()), 30, "the cluster's status has the refused files")
    (directory / "finer.parquet").unlink(), (directory / "instants.parquet").unlink()
    wait_until(lambda: not problems(), 30, "the problem is gone with the files")


def test_files_that_the_table_would_show_wrongly_are_refused_until_they_fit(server, name):
    control = server.client("sagemaker")
    create_users(control, name)
    directory = prefix(server, control, name)
    last = datetime.datetime(9999, 12, 31, tzinfo=datetime.UTC)
    files = {
        "score.parquet": ({"score": [2.7]}, 'no feature for column "score"'),
        "rating.parquet": ({"rating": [2.7]}, 'no feature for column "rating"'),
        "trips=3/part.parquet": ({}, 'only the path has the values of "trips"'),
        "country=DE/part.parquet": ({}, 'only the path has the values of "country"'),
        "far.parquet": ({"write_time": [last]}, "INT96 time outside"),
        "000000_0": ({}, "end in .parquet"),
        "copy/month=1/part.parquet": ({}, "table of Delta"),
    }
    (directory / "copy" / "_delta_log").mkdir(parents=True)
    (directory / "copy" / "_delta_log" / "0.json").write_text("{}")
    for path, (columns, _) in files.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        table = pyarrow.table({"user_id": ["a"], "event_time": ["2024-01-01T08:00:00Z"], **columns})
        pyarrow.parquet.write_table(table, directory / ".writing", use_deprecated_int96_timestamps=True)
        (directory / ".writing").rename(directory / path)

    def are_refused(expected):
        [table] = server.granary("offline", "status", name)["tables"]
        reasons = {file["path"]: file["reason"] for file in table.get("refused", [])}
        return reasons.keys() == expected.keys() and all(expected[path] in reason for path, reason in reasons.items())

    expected = {path: reason for path, (_, reason) in files.items()}
    wait_until(lambda: are_refused(expected), 30, "all files are refused")
    control.update_feature_group(FeatureGroupName=name, FeatureAdditions=[
        {"FeatureName": "score", "FeatureType": "Integral"}, {"FeatureName": "rating", "FeatureType": "Fractional"}])
    del expected["rating.parquet"]
    wait_until(lambda: are_refused(expected | {"score.parquet": "not read as Int64"}), 30, "the files are checked again")
    assert server.rows("sql", f'SELECT score, rating FROM "{name}"') == [{"rating": 2.7}]
    assert polars.read_delta(str(directory)).select("score", "rating").rows() == [(None, 2.7)]
