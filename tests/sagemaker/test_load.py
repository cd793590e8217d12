"""`granary load`: history in bulk, compared with what `granary ingest` makes of the same files."""

import datetime as dt
import json
import subprocess

import polars
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from conftest import binary, running, wait_until
from test_iceberg import Books, create, sorted_rows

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


def counts(server, name):
    [row] = server.rows("sql", f'SELECT count(*) AS rows, count(DISTINCT n) AS different, count(granary_sequence) AS put '
                               f'FROM "{name}"', "--wait")
    return row["rows"], row["different"], row["put"]


@pytest.mark.parametrize("event_time", ["String", "Fractional"])
def test_load_and_ingest_give_the_same_history_and_online_values(server, name, tmp_path, event_time):
    nanos = pa.array([1_706_689_800_123_456_789, 1_700_000_000 * 10**9, 1_706_689_800_123_456_789], pa.timestamp("ns"))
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
    unknown = server.run("load", name, good, write(tmp_path / "other.parquet", id=["a"], at=[time], y=[1]))
    assert unknown.returncode == 2 and "other.parquet" in unknown.stderr
    (tmp_path / "text=DE").mkdir()
    partitioned = server.run("load", name, versions(tmp_path / "text=DE" / "part.parquet", 1, 1))
    assert partitioned.returncode == 2 and "takes no values from paths" in partitioned.stderr
    assert counts(server, name) == (0, 0, 0) and not list(Books(server, name).directory.rglob("*Z_*.parquet"))


def test_a_load_is_made_once_and_read_by_other_engines(server, name, tmp_path):
    create(server.client("sagemaker"), name)
    times = [f"2024-01-0{day}T08:00:00Z" for day in (1, 2, 2)]
    file = write(tmp_path / "rows.parquet", user_id=["b", "a", "a"], event_time=times, trips=[1, 2, 3])
    assert server.granary("load", name, tmp_path)["files"] == 2
    assert server.granary("load", name, file.rename(tmp_path / "renamed.parquet"))["already_loaded"]
    assert server.run("load", name, tmp_path, "--online").returncode == 5
    books = Books(server, name)
    assert sorted(polars.read_delta(str(books.directory / "data"))["trips"]) == [1, 2, 3]
    wait_until(books.caught_up, 60, "the load in Iceberg")
    assert sorted_rows(books.iceberg().scan().to_arrow()) == sorted_rows(books.delta().to_pyarrow_table())
    spine = "SELECT 'a' AS user_id, '2025-01-01T00:00:00Z' AS cut"
    [row] = server.rows("training-set", "--spine", spine, "--cut-off=cut", f"--with={name}:trips")
    assert row["trips"] == 3, "of two rows with the same time, the later one wins"


def test_a_load_that_is_killed_among_its_puts_is_completed_by_the_next(server, name, tmp_path):
    create_group(server, name)
    file = versions(tmp_path / "rows.parquet", 12_000, 2)
    command = [binary(), "load", name, file, "--online", "--id=one", "--endpoint", server.endpoint]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as interrupted:
        wait_until(lambda: server.run("get", name, "r0").returncode == 0, 120, "the first put")
        server.kill()
    assert interrupted.returncode != 0
    server.start()
    assert 0 < counts(server, name)[2] < 12_000
    assert server.run("load", name, versions(tmp_path / "other.parquet", 10, 2), "--online", "--id=one").returncode == 5
    assert server.granary("load", name, file, "--online", "--id=one")["online_records"] == 12_000
    assert counts(server, name) == (24_000, 24_000, 12_000)
    assert server.granary("load", name, file, "--online", "--id=one")["already_loaded"]
