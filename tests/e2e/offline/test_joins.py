"""Point-in-time joins by `granary training-set`: what a spine may say, and what is refused."""

import json
import subprocess

import duckdb
import numpy
import pandas
import pyarrow
import pyarrow.parquet
import pytest

from servers import Server, binary, wait_until
from users import create_users, record

SECONDS = 1_704_189_600  # 2024-01-02T10:00:00Z


@pytest.fixture(scope="module")
def group(server, control, runtime):
    name = "joined-trips"
    create_users(control, name)
    for trips, event_time in (("1", "2024-01-02T09:00:00Z"), ("2", "2024-01-02T11:00:00Z")):
        values = record(user_id="u1", trips=trips, event_time=event_time)
        runtime.put_record(FeatureGroupName=name, Record=values)
    for user_id, trips in (("007", "3"), ("7", "4")):
        values = record(user_id=user_id, trips=trips, event_time="2024-01-02T09:00:00Z")
        runtime.put_record(FeatureGroupName=name, Record=values)
    server.rows("sql", "SELECT 1", "--wait")
    return name


def join(server, group, spine):
    arguments = ["training-set", "--spine", spine, "--cut-off", "cut", "--with", f"{group}:trips"]
    return [row.get("trips") for row in server.rows(*arguments)]


@pytest.mark.parametrize("cut", [
    f"{SECONDS}", f"{SECONDS}.0", f"CAST({SECONDS} AS decimal(20, 3))", f"CAST({SECONDS} AS int)",
    f"CAST({SECONDS} AS bigint unsigned)", "timestamp '2024-01-02T10:00:00'", "'2024-01-02T10:00:00Z'",
    f"arrow_cast({SECONDS}, 'Timestamp(Second, None)')", f"arrow_cast({SECONDS}000, 'Timestamp(Millisecond, None)')",
    f"arrow_cast({SECONDS}000000, 'Timestamp(Microsecond, None)')",
    f"arrow_cast({SECONDS}000000000, 'Timestamp(Nanosecond, None)')",
])
def test_a_cut_off_in_seconds_or_of_any_timestamp_type_finds_what_was_there(server, group, cut):
    assert join(server, group, f"SELECT 'u1' AS user_id, {cut} AS cut") == [1]


@pytest.mark.parametrize("cut, unit", [
    (f"{SECONDS}000", "milliseconds"), (f"{SECONDS}000000", "microseconds"), (f"{SECONDS}000000000", "nanoseconds"),
    (f"{SECONDS}000.5", "milliseconds"), (f"CAST({SECONDS}000 AS decimal(20, 3))", "milliseconds"),
    (f"CAST({SECONDS}000 AS bigint unsigned)", "milliseconds"), (f"'{SECONDS}000'", "milliseconds"),
])
def test_a_cut_off_in_another_unit_is_refused_and_the_unit_named(server, group, cut, unit):
    arguments = ["training-set", "--spine", f"SELECT 'u1' AS user_id, {cut} AS cut", "--cut-off", "cut", "--with", group]
    done = subprocess.run([binary(), *arguments, "--endpoint", server.endpoint], capture_output=True, text=True)
    assert done.returncode != 0 and f"looks like {unit} (2024-01-02T10:00:00Z)" in done.stderr, done


def test_a_time_zone_is_refused_for_a_query_that_would_ignore_it(server):
    done = server.run("training-set", "--spine=SELECT 1", "--cut-off=cut", "--with=group", "--time-zone=Europe/Berlin")
    assert done.returncode == 2 and "--time-zone" in done.stderr


def test_a_spine_may_bring_millions_of_bytes_of_rows_along(server, group, tmp_path):
    rows = 100_000
    values = ", ".join(f"({row}, 'u{row % 7}', -{row}.5, timestamp '2024-01-02T10:00:00')" for row in range(rows))
    spine = tmp_path / "spine.sql"
    spine.write_text(f"SELECT * FROM (VALUES {values}) AS labels(label, user_id, longitude, cut)")
    assert spine.stat().st_size > 5_000_000
    found = join(server, group, f"@{spine}")
    assert len(found) == rows and found[1] == 1 and sum(trips is not None for trips in found) == len(range(1, rows, 7))


WRITE = {"parquet": pandas.DataFrame.to_parquet, "arrow": pandas.DataFrame.to_feather,
         "csv": lambda frame, path: frame.to_csv(path, index=False)}
READ = {"parquet": pandas.read_parquet, "arrow": pandas.read_feather,
        "csv": lambda path: pandas.read_csv(path, dtype={"user_id": str}, parse_dates=["cut"])}


def labels(repeats=1):
    """Of the records `007` and `7`, and in another zone than UTC."""
    cuts = pandas.to_datetime(["2024-01-02T10:00:00+01:00", "2024-01-02T09:59:59+01:00", "2024-01-02T12:00:00+01:00"])
    return pandas.DataFrame({"user_id": ["007", "007", "7"] * repeats, "cut": list(cuts) * repeats,
                             "label": [0.5, None, 1.0] * repeats})


def training_set(server, *arguments):
    command = [binary(), "training-set", "--cut-off=cut", "--endpoint", server.endpoint, "--timeout=240s", *arguments]
    return subprocess.run(command, capture_output=True, text=True)


@pytest.mark.parametrize("source, target", [("parquet", "csv"), ("csv", "arrow"), ("arrow", "parquet")])
@pytest.mark.parametrize("repeats", [0, 7_000])
def test_labels_come_from_a_file_and_go_to_one_in_their_order(server, group, tmp_path, source, target, repeats):
    spine, result, sent = tmp_path / f"labels.{source}", tmp_path / f"train.{target}", labels(max(repeats, 1))
    sent = sent.head(3 * repeats)
    WRITE[source](sent, spine)
    done = training_set(server, "--spine-file", spine, f"--with={group}:trips", "--to", result, "--output=json")
    assert done.returncode == 0 and json.loads(done.stdout) == {"file": str(result), "rows": len(sent)}, done
    train = READ[target](result)
    assert list(train.columns) == ["user_id", "cut", "label", "trips"]
    assert list(train["trips"].fillna(-1)) == [3, -1, 4] * repeats
    assert list(train["user_id"]) == list(sent["user_id"]) and list(train["cut"]) == list(sent["cut"])
    assert list(train["label"].fillna(-1)) == list(sent["label"].fillna(-1))
    assert sorted(tmp_path.iterdir()) == sorted([spine, result])
    assert result.stat().st_mode == spine.stat().st_mode


def test_keys_in_csv_that_look_like_floats_stay_texts_or_are_refused(server, group, runtime, tmp_path):
    for user_id, trips in (("7.0", "5"), ("NaN", "6")):
        values = record(user_id=user_id, trips=trips, event_time="2024-01-02T09:00:00Z")
        runtime.put_record(FeatureGroupName=group, Record=values)
    (tmp_path / "labels.csv").write_text(f"user_id,cut,label\n7,{SECONDS},1.0\n7.0,{SECONDS},0\nNaN,{SECONDS},1\n")
    join = ["--spine-file", tmp_path / "labels.csv", f"--with={group}:trips"]
    refused = training_set(server, *join)
    assert refused.returncode == 2 and "name the column with --key" in refused.stderr, refused
    rows = server.rows("training-set", "--cut-off=cut", *join, f"--key={group}=user_id")
    assert [(row["user_id"], row["label"], row["trips"]) for row in rows] == [("7", 1, 4), ("7.0", 0, 5), ("NaN", 1, 6)]


def test_features_come_from_a_version_of_a_feature_service(server, group, tmp_path):
    server.output("feature-service", "create", "joined", "--with", f"user_id={group}:trips")
    server.output("feature-service", "update", "joined", "--with", f"user_id={group}:event_time")
    labels().to_parquet(tmp_path / "labels.parquet")
    for service, feature in [("joined@1", "trips"), ("joined", "event_time")]:
        rows = server.rows("training-set", "--spine-file", tmp_path / "labels.parquet", "--cut-off=cut", "--service", service)
        assert list(rows[0]) == ["user_id", "cut", "label", feature]
    for version, feature in [(", version => 1", "trips"), ("", "event_time")]:
        spine = f"(SELECT 'u1' AS user_id, {SECONDS} AS cut)"
        rows = server.rows("sql", f"SELECT * FROM point_in_time_join({spine}, 'cut', feature_service('joined'{version}))")
        assert list(rows[0]) == ["user_id", "cut", feature]


def test_timestamps_in_seconds_stay_timestamps_in_parquet(server, group, tmp_path):
    spine = f"SELECT 'u1' AS user_id, arrow_cast({SECONDS}, 'Timestamp(Second, None)') AS cut"
    assert training_set(server, "--spine", spine, "--with", group, "--to", tmp_path / "train.parquet").returncode == 0
    assert pyarrow.parquet.ParquetFile(tmp_path / "train.parquet").schema.column(1).logical_type.type == "TIMESTAMP"


def test_a_failure_names_its_cause_and_leaves_the_old_result(server, group, tmp_path):
    result = tmp_path / "result" / "train.csv"
    result.parent.mkdir()
    result.write_text("old")
    many = labels(100_000)
    many.drop(columns="cut").to_parquet(tmp_path / "no-cut.parquet")
    labels().assign(tags=[["a"]] * 3).to_parquet(tmp_path / "lists.parquet")
    (tmp_path / "ragged.csv").write_text("user_id,cut\nu1,0\nu1\n")
    (tmp_path / "text.parquet").write_text("user_id,cut\n")
    # Its footer is whole, so the first rows are sent before the damage is found.
    pyarrow.parquet.write_table(pyarrow.Table.from_pandas(many), tmp_path / "damaged.parquet", row_group_size=100_000)
    last = pyarrow.parquet.read_metadata(tmp_path / "damaged.parquet").row_group(2).column(0)
    with open(tmp_path / "damaged.parquet", "r+b") as file:
        file.seek(last.data_page_offset)
        file.write(bytes(8))
    for spine, says in [("no-cut.parquet", 'no column "cut"'), ("lists.parquet", 'column "tags"'),
                        ("ragged.csv", "line 3"), ("text.parquet", "text.parquet"), ("absent.csv", "absent.csv"),
                        ("damaged.parquet", "damaged.parquet"), ("labels.xlsx", "labels.xlsx")]:
        done = training_set(server, "--spine-file", tmp_path / spine, "--with", group, "--to", result)
        assert done.returncode == 2 and says in done.stderr, done
        assert list(result.parent.iterdir()) == [result] and result.read_text() == "old"


def test_a_join_that_is_killed_while_it_spills_leaves_nothing_after_a_restart(tmp_path):
    random, temporary = numpy.random.default_rng(1), tmp_path / "tmp"
    events, spine, result = (tmp_path / f"{name}.parquet" for name in ("events", "labels", "train"))
    ids = lambda count: [f"user-{number}" for number in random.integers(20_000, size=count)]
    times = (random.permutation(60_000) + SECONDS).astype(float)
    pyarrow.parquet.write_table(pyarrow.table({"id": ids(60_000), "at": times, "x": random.random(60_000)}), events)
    cuts = random.integers(60_000, size=100_000) + SECONDS
    pyarrow.parquet.write_table(pyarrow.table({"label": range(len(cuts)), "id": ids(len(cuts)), "cut": cuts}), spine)
    temporary.mkdir()
    spilled = lambda: list(temporary.glob("granary-spill-*/*/*"))
    arguments = ["training-set", f"--spine-file={spine}", "--cut-off=cut", "--with=g:x", f"--to={result}"]
    # The tests of the crate `query` spill without encryption.
    (key := tmp_path / "wrapping-keys").write_text("A" * 43 + "=")
    with Server(tmp_path, {"query.memory_limit": "16MiB", "encryption.key_file": key}, {"TMPDIR": str(temporary)}) as server:
        server.output("feature-group", "create", "g", "--record-identifier=id", "--event-time=at",
                      "--feature=id:String", "--feature=at:Fractional", "--feature=x:Fractional")
        server.output("load", "g", events)
        with subprocess.Popen([binary(), *arguments, "--endpoint", server.endpoint]) as client:
            wait_until(lambda: len(spilled()) >= 3, 120, "the files of the labels, their chunk and their keys")
            server.kill()
        assert client.returncode != 0 and not result.exists() and spilled()
        server.start()
        assert not spilled()
        server.output(*arguments)
        assert server.metric("granary_query_join_spilled_bytes_total") > 0
    expected = duckdb.sql(f"SELECT x FROM '{spine}' l ASOF LEFT JOIN '{events}' e ON l.id = e.id AND cut >= e.at ORDER BY label")
    assert pyarrow.parquet.read_table(result)["x"].to_pylist() == [x for x, in expected.fetchall()]
