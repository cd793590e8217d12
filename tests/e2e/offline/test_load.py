"""`granary load`: history in bulk, compared with what `granary ingest` makes of the same files."""

import concurrent.futures
import datetime as dt
import json
import pathlib
import random
import subprocess
import urllib.request

import polars
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from iceberg_tables import Books, create, sorted_rows
from servers import binary, running, wait_until

TIME = "2024-01-01T00:00:00Z"
FEATURES = "id, at, n, x, text, tags, granary_event_time, granary_event_nanos, is_deleted, granary_operation"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with running(tmp_path_factory.mktemp("load")) as server:
        yield server


def create_group(server, name, event_time="String"):
    features = [f"at:{event_time}", "n:Integral", "x:Fractional", "text:String", "tags:List<Integral>"]
    server.granary("feature-group", "create", name, "--record-identifier=id", "--event-time=at",
                   *(f"--feature={feature}" for feature in features))


def write(path, **columns):
    pq.write_table(pa.table(columns), path)
    return path


def versions(path, records, count):
    """`count` versions of each record, a week apart."""
    rows = range(records * count)
    times = [dt.datetime(2024, 1, 1, tzinfo=dt.UTC) + dt.timedelta(weeks=row // records) for row in rows]
    return write(path, id=[f"r{row % records}" for row in rows], at=times, n=list(rows))


def history(server, name):
    return server.rows("sql", f'SELECT {FEATURES} FROM "{name}" ORDER BY id, granary_event_time, n', "--wait")


def served(server, name, records):
    """The online value of `n` of those of the first records that have one."""
    runtime, values = server.client("sagemaker-featurestore-runtime"), {}
    for first in range(0, records, 100):
        ids = [f"r{record}" for record in range(first, first + 100)]
        wanted = {"FeatureGroupName": name, "RecordIdentifiersValueAsString": ids, "FeatureNames": ["n"]}
        for found in runtime.batch_get_record(Identifiers=[wanted])["Records"]:
            values[found["RecordIdentifierValueAsString"]] = int(found["Record"][0]["ValueAsString"])
    return values


def counts(server, name):
    [row] = server.rows("sql", f'SELECT count(*) AS rows, count(DISTINCT n) AS different, count(granary_sequence) AS put '
                               f'FROM "{name}"', "--wait")
    return row["rows"], row["different"], row["put"]


@pytest.mark.parametrize("event_time", ["String", "Fractional"])
def test_load_and_ingest_give_the_same_history_and_online_values(server, name, tmp_path, event_time):
    nanos = pa.array([1_706_689_800_123_456_789, 1_700_000_000 * 10**9, 1_706_689_800_123_456_789], pa.timestamp("ns", "UTC"))
    typed = write(tmp_path / "typed.parquet", id=pa.array(["a", "a", "a"]).dictionary_encode(), at=nanos,
                  n=[1.0, None, 3.0], x=pa.array([1, 2, None], pa.int32()), text=[True, False, None], tags=[[1, 2], [], None])
    texts = tmp_path / "texts.csv"
    texts.write_text('id,at,n,x,tags\n007,2024-01-31 08:30:00+01:00,7.0,1e3,"[1,2]"\nb,2023-05-01,True,,\n')
    loaded, ingested = name, f"{name}-i"
    for group in (loaded, ingested):
        create_group(server, group, event_time)
    for file in (typed, texts):
        server.granary("ingest", file, "--group", ingested)
    result = server.granary("load", loaded, typed, texts, "--online")
    assert (result["rows"], result["online_records"]) == (5, 3)
    assert history(server, loaded) == history(server, ingested)
    for record in ("a", "007"):
        [one, other] = (server.granary("get", group, record, "--features=n,at,tags") for group in (loaded, ingested))
        assert json.dumps(one).replace(loaded, ingested) == json.dumps(other)
    spine = "SELECT 'a' AS id, '2025-01-01T00:00:00Z' AS cut"
    assert server.rows("training-set", "--spine", spine, "--cut-off=cut", f"--with={loaded}:n")[0]["n"] == 3


def test_invalid_rows_are_named_and_nothing_is_loaded(server, name, tmp_path):
    create_group(server, name)
    good, time = versions(tmp_path / "good.parquet", 10_000, 2), "2024-01-01T00:00:00Z"
    bad = write(tmp_path / "bad.parquet", id=["ok", None, "", "c", "d", "e", "f", "g"],
                at=[time, time, time, "yesterday", "2999-01-01T00:00:00Z", time, time, time],
                x=[1, 1, 1, 1, 1, float("inf"), 1, 1], text=[*"aaaaaa", "x" * 400_000, "a"], tags=[*[[1]] * 7, [None]])
    done = server.run("load", name, good, bad)
    result = json.loads(done.stdout)
    assert (done.returncode, result["invalid_rows"]) == (2, 7)
    words = ["lacks feature", "1 to 2048 bytes", "ISO-8601", "in the future", "finite", "at most", "without a value"]
    for invalid, row, word in zip(result["first_invalid_rows"], range(2, 9), words, strict=True):
        assert (invalid["file"], invalid["row"]) == (str(bad), row) and word in invalid["reason"], invalid
    [job] = server.granary("job", "list", name)
    assert server.granary("job", "show", job["id"])["outcome"]["first_invalid_rows"] == result["first_invalid_rows"]
    unknown = server.run("load", name, good, write(tmp_path / "other.parquet", id=["a"], at=[time], y=[1]))
    assert unknown.returncode == 2 and "other.parquet" in unknown.stderr
    assert counts(server, name) == (0, 0, 0) and not list(Books(server, name).directory.rglob("*Z_*.parquet"))


def test_a_load_is_made_once_and_read_by_other_engines(server, name, tmp_path):
    create(server.client("sagemaker"), name)
    times = [f"2024-01-0{day}T08:00:00Z" for day in (1, 2, 2)]
    file = write(tmp_path / "rows.parquet", user_id=["b", "a", "a"], event_time=times, trips=[1, 2, 3])
    assert server.granary("load", name, tmp_path, "--no-online")["files"] == 2
    assert server.granary("load", name, file.rename(tmp_path / "renamed.parquet"))["already_loaded"]
    assert server.run("load", name, tmp_path, "--online").returncode == 5
    books = Books(server, name)
    assert sorted(polars.read_delta(str(books.directory / "data"))["trips"]) == [1, 2, 3]
    wait_until(books.caught_up, 60, "the load in Iceberg")
    assert sorted_rows(books.iceberg().scan().to_arrow()) == sorted_rows(books.delta().to_pyarrow_table())
    spine = "SELECT 'a' AS user_id, '2025-01-01T00:00:00Z' AS cut"
    [row] = server.rows("training-set", "--spine", spine, "--cut-off=cut", f"--with={name}:trips")
    assert row["trips"] == 3, "of two rows with the same time, the later one wins"


def test_a_load_that_is_killed_after_its_commit_is_completed_by_the_next(server, name, tmp_path):
    create_group(server, name)
    file = versions(tmp_path / "rows.parquet", 1_000, 2)
    server.granary("load", name, tmp_path, "--online", "--id=one", "--records-per-second=20", "--detach")
    wait_until(lambda: served(server, name, 1_000), 120, "the first piece")
    server.kill()
    # Without the job's objects no process continues the load, as after a failure.
    for left in server.data_dir.glob("**/_granary/jobs/running/*"):
        left.unlink()
    server.start()
    late = min({f"r{record}" for record in range(1_000)} - served(server, name, 1_000).keys())
    server.output("put", name, f"id={late}", "at=2024-01-08T00:00:00Z", "n=-3")
    other = write(tmp_path / "other.parquet", id=["new"], at=[TIME], n=[-1])
    assert server.run("load", name, other, "--online", "--id=one").returncode == 5
    assert server.run("load", name, file, "--no-online").returncode == 5
    assert server.granary("load", name, tmp_path)["online_records"] == 1_001
    assert counts(server, name) == (2_002, 2_002, 1)
    assert served(server, name, 1_000) == {f"r{record}": 1_000 + record for record in range(1_000)} | {late: -3}
    assert value(server, name, late) == -3, "the correction wins over the row"
    assert server.granary("load", name, file, "--online", "--id=one")["already_loaded"]


def test_a_load_of_more_than_its_memory_serves_the_newest_rows_and_counts_as_fresh(tmp_path):
    """The sort has 1 MiB for 30 MB, so it also merges some of its runs."""
    dice, count = random.Random(52), 3_000
    rows = [(f"2024-01-0{dice.randint(1, 3)}T00:00:00Z", n, f"r{dice.randrange(500)}") for n in range(count)]
    file = write(tmp_path / "rows.parquet", **dict(zip(["at", "n", "id"], zip(*rows))), text=["x" * 10_000] * count)
    newest = {record: n for _, n, record in sorted(rows)}
    with running(tmp_path / "server", query__memory_limit="8MiB", compactor__statistics_interval="200ms") as server:
        create_group(server, "wide")
        assert server.granary("load", "wide", file, "--online")["online_records"] == len(newest)
        assert served(server, "wide", 500) == newest and server.metric("granary_node_loaded_records_total") == len(newest)
        fresh = 'granary_compactor_newest_event_timestamp_seconds{feature_group="wide"} 1704240000'
        wait_until(lambda: fresh in urllib.request.urlopen(f"{server.endpoint}/metrics").read().decode(), 30, "the freshness")


def test_a_table_that_has_lost_a_load_is_refused_until_the_loss_is_accepted(server, name, tmp_path):
    create_group(server, name)
    file = write(tmp_path / "rows.parquet", id=["a"], at=[TIME], n=[1])
    load = ["load", name, file, "--online", "--id=night"]
    server.granary(*load)
    assert value(server, name) == 1
    server.rows("training-set", "--spine", "SELECT 'a' AS id, now() AS cut", "--cut-off=cut", f"--with={name}:n", f"--name={name}")
    Books(server, name).directory.rename(tmp_path / "lost")
    for command in [["sql", f'SELECT * FROM "{name}"'], ["load", name, file]]:
        assert "has lost acknowledged" in server.run(*command).stderr
    assert server.granary("offline", "accept-data-loss", name, "--yes")["has_lost_loads"]
    assert server.granary(*load)["rows"] == value(server, name) == 1
    assert [row["n"] for row in server.rows("training-set", "rebuild", name)] == [1]


def test_a_copy_of_a_table_is_refused_if_it_lacks_a_purge_the_retention_or_a_later_load(server, name, tmp_path):
    def is_refused_after(change, copy):
        server.copy_files(directory, tmp_path / "now", replace=True)
        server.granary(*change)
        server.copy_files(tmp_path / copy, directory, replace=True)
        is_refused = "has lost acknowledged" in server.run("sql", f'SELECT * FROM "{name}"').stderr
        return is_refused and server.granary("offline", "accept-data-loss", name, "--yes")["accepted"]

    create_group(server, name)
    load = lambda id: ["load", name, write(tmp_path / f"{id}.parquet", id=[id], at=[TIME], n=[1])]
    server.granary(*load("a"))
    directory = Books(server, name).directory
    assert is_refused_after(["purge", name, "--record=a"], "now")
    assert is_refused_after(["offline", "retention", name, "40000d"], "now")
    assert server.granary("offline", "status", name)["tables"][0]["retention_seconds"] == 40_000 * 86_400
    server.copy_files(directory, tmp_path / "one load")
    server.granary(*load("b"))
    server.copy_files(directory, tmp_path / "two loads")
    assert is_refused_after(load("c"), "one load") and is_refused_after(load("d"), "two loads")


def value(server, name, record="a"):
    """The value of `n` in a training set."""
    spine = f"SELECT '{record}' AS id, now() AS cut"
    return server.rows("training-set", "--spine", spine, "--cut-off=cut", f"--with={name}:n")[0].get("n")


def skipped(result):
    return [pathlib.Path(file["file"]).name for file in result["skipped_files"]]


def test_a_good_file_after_a_bad_one_is_skipped_aloud_and_loaded_again_on_request(server, name, tmp_path):
    create_group(server, name)
    good, bad = (write(tmp_path / f"{n}.parquet", id=["a"], at=[TIME], n=[n]) for n in (1, 666))
    first, _ = (server.granary("load", name, file, "--online") for file in (good, bad))
    done = server.run("load", name, good, "--online")
    [known] = json.loads(done.stdout)["skipped_files"]
    assert (known["load_id"], known["later_loads"]) == (first["id"], 1) and "--again" in done.stderr
    text = subprocess.check_output([binary(), "load", name, good, "--endpoint", server.endpoint], text=True)
    assert f"skipped {good}: loaded at {known['loaded_at']}" in text and "--again" in text
    assert value(server, name) == 666
    server.granary("load", name, good, "--online", "--again")
    assert value(server, name) == 1 and server.granary("get", name, "a")["record"]["n"] == "1"
    assert skipped(server.granary("load", name, bad, good, bad, "--again")) == [bad.name]
    assert value(server, name) == 666, "of two equal files the later counts"
    for file in (good, bad, good):
        server.granary("ingest", file, "--group", name)
    assert value(server, name) == 1, "ingest remembers nothing"


def test_a_directory_that_grows_undoes_no_correction_revert_or_purge(server, name, tmp_path):
    create_group(server, name)
    (export := tmp_path / "export").mkdir()
    write(export / "1.parquet", id=["a", "erased"], at=[TIME] * 2, n=[1, 2])
    server.granary("load", name, export)
    server.granary("load", name, write(tmp_path / "correction.parquet", id=["a"], at=[TIME], n=[3]))
    now = lambda: dt.datetime.now(dt.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    began = now()
    write(export / "2.parquet", id=["reverted"], at=[TIME], n=[666])
    assert skipped(server.granary("load", name, export)) == ["1.parquet"]
    server.granary("feature-group", "revert", name, "--written-between", began, now(), "--apply")
    server.granary("offline", "optimize", name)
    server.granary("purge", name, "--record=erased")
    for number in (4, 5):
        # The same bytes in two partitions are two files.
        (export / f"n={number}").mkdir()
        write(export / f"n={number}" / "3.parquet", id=["b"], at=[TIME])
    result = server.granary("load", name, export)
    assert (result["rows"], skipped(result)) == (2, ["1.parquet", "2.parquet"])
    assert [value(server, name, record) for record in ("a", "b", "erased", "reverted")] == [3, 5, None, None]

    [history] = server.data_dir.rglob(f"{name}-*/data/_granary/loads/*")
    assert b"parquet" not in history.read_bytes(), "a path may name a person"
    history.unlink()
    forgotten = server.run("load", name, export)
    assert forgotten.returncode == 5 and "no longer remembers" in forgotten.stderr
    assert server.granary("load", name, write(tmp_path / "c.parquet", id=["c"], at=[TIME]), "--again")["rows"] == 1


def test_concurrent_loads_of_one_file_add_its_rows_once(server, name, tmp_path):
    create_group(server, name)
    file = versions(tmp_path / "rows.parquet", 5_000, 2)
    with concurrent.futures.ThreadPoolExecutor() as threads:
        results = list(threads.map(lambda _: server.granary("load", name, file, "--no-online"), range(2)))
    assert sorted(result["rows"] for result in results) == [0, 10_000] and counts(server, name)[0] == 10_000


@pytest.mark.parametrize("options", [["--no-online"], []])
def test_sagemakers_query_picks_the_row_that_joins_pick(server, name, tmp_path, options):
    """Ties within a batch, between batches and files, and with the loads and puts before and after."""
    create_group(server, name)
    put = lambda record, n: server.granary("put", name, f"id={record}", f"at={TIME}", f"n={n}")
    rows = lambda file, ids, first: write(tmp_path / file, id=ids, at=[TIME] * len(ids), n=range(first, first + len(ids)))
    put("put-before", 0)
    server.granary("load", name, rows("earlier.parquet", ["load-before"], 1), *options)
    files = rows("1.parquet", ["many", "files"] * 10_000, 10), rows("2.parquet", ["files", "put-before", "load-before", "put-after"], 30_000)
    server.granary("load", name, *files, *options)
    put("put-after", 2)
    expected = {"many": 20_008, "files": 30_000, "put-before": 30_001, "load-before": 30_002, "put-after": 2}
    assert {record: value(server, name, record) for record in expected} == expected
    for order in ("write_time DESC", "api_invocation_time DESC, write_time DESC"):
        ranked = f'SELECT id, n, rank() OVER (PARTITION BY id ORDER BY at DESC, {order}) AS place FROM "{name}"'
        assert sorted((row["id"], row["n"]) for row in server.rows("sql", f"SELECT * FROM ({ranked}) WHERE place = 1")) == sorted(expected.items())
    assert server.rows("sql", f'SELECT n FROM "{name}" WHERE api_invocation_time <> write_time') == []
    if not options:
        assert {record: int(server.granary("get", name, record)["record"]["n"]) for record in expected} == expected


def test_a_date_in_digits_is_no_event_time(server, name, tmp_path):
    create_group(server, name, "Fractional")
    (tmp_path / "rows.csv").write_text("id,at\na,20260601\n")
    typed = write(tmp_path / "rows.parquet", id=["a"], at=[20260601.0])
    for command in [
        ["put", name, "id=a", "at=20260601"], ["delete", name, "a", "--event-time=20260601"],
        ["delete", name, "a", "--hard", "--event-time=202606011200"],
        ["load", name, tmp_path / "rows.csv"], ["load", name, typed], ["ingest", typed, "--group", name],
        ["training-set", "--spine-file", tmp_path / "rows.csv", "--cut-off=at", f"--with={name}:n"],
    ]:
        done = server.run(*command)
        assert done.returncode == 2 and "looks like the date 2026-06-01" in done.stdout + done.stderr, done


def test_a_column_of_months_in_digits_has_no_event_times(server, name, tmp_path):
    create_group(server, name, "Fractional")
    months = write(tmp_path / "months.parquet", id=["a", "b"], at=[202605, 202606])
    counter = write(tmp_path / "counter.parquet", id=["a", "b"], at=[202612, 202613])
    for command in [
        ["load", name], ["ingest", "--group", name], ["training-set", "--cut-off=at", f"--with={name}:n", "--spine-file"],
    ]:
        done = server.run(*command, months)
        assert done.returncode == 2 and "looks like the month 2026-05" in done.stdout + done.stderr, done
        assert server.run(*command, counter).returncode == 0


@pytest.mark.parametrize("times, shape", [([202605, 202606], "months"), ([250531, 250601], "dates")])
def test_calendar_numbers_of_single_puts_give_no_training_set(server, name, tmp_path, times, shape):
    """As Unix seconds they are in 1970, so the label of May 2025 would get the value of June."""
    create_group(server, name, "Fractional")
    for n, time in enumerate(times):
        assert server.run("put", name, "id=a", f"at={time}", f"n={n}").returncode == 0
    labels = write(tmp_path / "labels.parquet", id=["a"], at=["2025-05-31T12:00:00Z"])
    done = server.run("training-set", "--cut-off=at", f"--with={name}:n", "--spine-file", labels)
    assert done.returncode == 2 and f"look like {shape} in digits" in done.stderr, done


def test_a_float_is_no_identifier_of_type_string(server, name, tmp_path):
    """It would be stored as "5.0", and the same float as a key finds the record "5"."""
    create_group(server, name)
    floats = write(tmp_path / "rows.parquet", id=[5.0], at=[TIME])
    for command in [["load", name], ["ingest", "--group", name]]:
        done = server.run(*command, floats)
        assert done.returncode == 2 and "is given as a float" in done.stdout + done.stderr, done


def test_true_is_no_numeric_identifier(server, name, tmp_path):
    """As a key it would not find the record 1."""
    server.granary("feature-group", "create", name, "--record-identifier=id", "--event-time=at", "--feature=id:Integral")
    done = server.run("load", name, write(tmp_path / "rows.parquet", id=["True"], at=[TIME]))
    assert done.returncode == 2 and "True" in done.stdout + done.stderr, done


def test_event_times_in_floats_of_32_bits_are_refused(server, name, tmp_path):
    create_group(server, name, "Fractional")
    narrow = write(tmp_path / "rows.parquet", id=["a"], at=pa.array([1_780_272_050.0], pa.float32()))
    for command in [["load", name], ["ingest", "--group", name]]:
        done = server.run(*command, narrow)
        assert done.returncode == 2 and "may have lost digits" in done.stdout + done.stderr, done


def test_accepting_replaced_commits_says_that_puts_are_lost_and_keeps_saved_sets(server, name):
    create_group(server, name)
    for n in range(3):
        server.granary("put", name, f"id=r{n}", f"at={TIME}", f"n={n}")
        server.rows("sql", "--wait", f'SELECT count(*) FROM "{name}"')
    server.rows("training-set", "--spine", "SELECT 'r1' AS id, now() AS cut", "--cut-off=cut", f"--with={name}:n", f"--name={name}")
    # The commit of another copy has another random number.
    commit = Books(server, name).directory / "data" / "_delta_log" / f"{1:020}.json"
    actions = [json.loads(line) for line in commit.read_text().splitlines()]
    next(it["txn"] for it in actions if it.get("txn", {}).get("appId") == "granary.log.1")["version"] ^= 1
    commit.write_text("\n".join(map(json.dumps, actions)))
    shown = subprocess.run([binary(), "offline", "accept-data-loss", name, f"--endpoint={server.endpoint}"], capture_output=True, text=True)
    assert "their rows are lost, also those of puts" in shown.stdout
    assert server.granary("offline", "accept-data-loss", name, "--yes")["has_replaced_commits"]
    assert [row["n"] for row in server.rows("training-set", "rebuild", name)] == [1]
