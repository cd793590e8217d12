"""One table of files, which `ingest`, `load`, Python's `load` and label files must all read in the same way, or refuse."""

import datetime as dt
import gzip
import os
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pandas
import polars
import pyarrow as pa
import pyarrow.csv
import pyarrow.dataset
import pyarrow.feather
import pyarrow.parquet as pq
import pytest
from conftest import ROOT

import granary_client as granary
from granary_client.table import write_ipc

TYPES = {"id": "String", "at": "String", "text": "String", "x": "Fractional", "month": "Integral", "until": "String"}
AT = dt.datetime(2026, 6, 1, 10, tzinfo=dt.timezone.utc)
LAST = dt.datetime.max.replace(tzinfo=dt.timezone.utc)
ONE = "id,at\na,2026-06-01T10:00:00Z\n"

#: The values of each record. `at` is `AT` unless it is given.
Records = dict[str, dict[str, Any]]
Writer = Callable[[Path], Path]


@dataclass
class Case:
    """`write` makes the input in a directory, and returns what the user names. `expected` is a text for a refusal."""

    write: Writer
    expected: Records | str
    options: dict[str, str] = field(default_factory=dict)
    #: Whether the outcome depends on the group's features, which label files have nothing to do with.
    needs_group: bool = False


def spark(name: str) -> Writer:
    return lambda _: ROOT / "tests" / "data" / "spark" / name


def files(contents: dict[str, str | bytes], named: str = "") -> Writer:
    def write(directory: Path) -> Path:
        for name, content in contents.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return directory / named

    return write


def by(function: Callable[[Path], object], name: str) -> Writer:
    return lambda directory: (function(directory / name), directory / name)[1]


def parquet(int96: bool = False, store_schema: bool = True, **columns: Any) -> Writer:
    table = pa.table({"id": ["a"], "at": [AT], **columns})
    options = {"use_deprecated_int96_timestamps": int96, "store_schema": store_schema}
    return by(lambda path: pq.write_table(table, path, **options), "rows.parquet")


def broken_link(directory: Path) -> Path:
    (directory / "rows.csv").symlink_to("absent")
    return files({"other.csv": ONE})(directory)


def link_into_table(directory: Path) -> Path:
    files({"table/_delta_log/0.json": "{}", "table/month=3/rows.csv": ONE, "export/.keep": ""})(directory)
    (directory / "export" / "latest").symlink_to(directory / "table" / "month=3")
    return directory / "export"


TEXTS: Records = {
    "a": {"text": "a,b\\"},
    "b": {"text": 'ends with "', "x": 1e20},
    "c": {"text": "back\\slash\\"},
    "d": {"text": ""},
    "e": {},
    "f": {"text": "two\nlines"},
    "g": {"text": '"C:\\dir", x\\"y'},
}
TABLE = pa.table({
    "id": list(TEXTS),
    "at": [AT] * len(TEXTS),
    "text": [record.get("text") for record in TEXTS.values()],
    "x": [float("nan"), 1e20, *[None] * 5],
})  # fmt: skip
INDEXED = pandas.DataFrame({"id": ["a"], "at": [AT]}, index=pandas.RangeIndex(3, 4, name="month"))
POLARS = polars.DataFrame(TABLE)
AMBIGUOUS = files({"rows.csv": 'id,at,text\na,2026-06-01T10:00:00Z,"x\\\\y,"\n'})
LOCAL = files({"rows.csv": "id,at\na,2026-06-01 12:00:00\n"})
LOCAL_NOON = [dt.datetime(2026, 6, 1, 12)]
BERLIN = {"time_zone": "Europe/Berlin"}
NANOS = pa.array([1_780_308_000_000_000_001], pa.timestamp("ns", "UTC"))

CASES = {
    "Spark's CSV": Case(spark("texts-csv"), TEXTS),
    "Spark's CSV with bzip2": Case(spark("texts-csv-bzip2"), TEXTS),
    "Spark's CSV with snappy": Case(spark("texts-csv-snappy"), "is a .snappy file"),
    "Spark's CSV without a header": Case(spark("texts-csv-no-header"), "header=True", needs_group=True),
    "Spark's JSON": Case(spark("texts-json"), TEXTS),
    "pandas' CSV": Case(
        by(lambda path: TABLE.to_pandas().to_csv(path, index=False, sep=";"), "rows.csv.gz"), {**TEXTS, "d": {}}
    ),
    "Polars' CSV": Case(by(POLARS.write_csv, "rows.csv"), TEXTS),
    "Polars' Arrow": Case(by(POLARS.write_ipc, "rows.arrow"), TEXTS),
    "Polars' Arrow stream": Case(by(POLARS.write_ipc_stream, "rows"), TEXTS),
    "PyArrow's CSV": Case(by(lambda path: pa.csv.write_csv(TABLE, path), "rows.csv"), TEXTS),
    "zstd": Case(files({"rows.csv.zst": pa.compress(ONE.encode(), "zstd", asbytes=True)}), {"a": {}}),
    "gzip that is cut short": Case(files({"rows.csv.gz": gzip.compress(ONE.encode())[:-6]}), "rows.csv.gz"),
    "backslashes with two readings": Case(AMBIGUOUS, "line 2: the backslashes can be read in two ways"),
    "backslashes of Spark": Case(AMBIGUOUS, {"a": {"text": "x\\y,"}}, {"csv_escape": "backslash"}),
    "backslashes of pandas": Case(AMBIGUOUS, {"a": {"text": "x\\\\y,"}}, {"csv_escape": "quote"}),
    "an open quote": Case(files({"rows.csv": 'id,at,text\na,2026-06-01,"x\nb,2026-06-01,y\n'}), "quote is not closed"),
    "a text for null": Case(files({"rows.tsv": "id\tat\ttext\na\t2026-06-01 10:00:00+00\t\\N\n"}), {"a": {}}, {"csv_null": "\\N"}),
    "Spark's INT96": Case(
        spark("int96"), {"a": {"until": LAST}, "b": {"until": AT.replace(1500, 3, 1, 0)}, "c": {}}, BERLIN
    ),
    "the old calendar": Case(spark("int96-old-calendar"), "old calendar"),
    "the old calendar after 1900": Case(spark("int96-old-calendar-late"), {"a": {"until": LAST}, "c": {}}),
    "PyArrow's INT96": Case(parquet(int96=True, until=[LAST]), {"a": {"until": LAST}}),
    "INT96 with nanoseconds": Case(parquet(int96=True, store_schema=False, at=NANOS), {"a": {"at": NANOS[0].as_py()}}),
    "INT96 that no unit holds": Case(parquet(int96=True, at=NANOS, until=[LAST]), "write microseconds"),
    "INT96 of local times": Case(parquet(int96=True, at=LOCAL_NOON), {"a": {}}, BERLIN),
    "local timestamps": Case(parquet(at=LOCAL_NOON), {"a": {}}, BERLIN),
    "local timestamps without a zone": Case(parquet(at=LOCAL_NOON), "--time-zone"),
    "local times as texts": Case(LOCAL, {"a": {}}, BERLIN),
    "local times as texts without a zone": Case(LOCAL, "--time-zone"),
    "a local time that occurs twice": Case(parquet(at=[dt.datetime(2025, 10, 26, 2, 30)]), "occurs twice", BERLIN),
    "a date": Case(parquet(at=[dt.date(2026, 6, 2)]), {"a": {"at": AT.replace(hour=22)}}, BERLIN),
    "a date as a text": Case(files({"rows.csv": "id,at\na,2026-06-02\n"}), {"a": {"at": AT.replace(hour=22)}}, BERLIN),
    "two Arrow streams": Case(files({"rows.arrow": 2 * write_ipc(pa.table({"id": ["a"], "at": [AT]}))}), "one stream"),
    "a date in digits": Case(files({"rows.csv": "id,at\na,20260601\n"}), "20260601"),
    "periods of pandas": Case(
        by(pandas.DataFrame({"id": ["a"], "at": [AT], "month": [pandas.Period("2026-06")]}).to_parquet, "rows.parquet"),
        "pandas.period",
        needs_group=True,
    ),
    "Spark's partitions": Case(spark("partitioned"), {"a": {"text": "a/b=c: d%+", "month": 3}, "b": {}}),
    "partitions by time": Case(spark("partitioned-by-time"), {"a": {}}, {"time_zone": "UTC"}),
    "Polars' partitions": Case(by(lambda path: POLARS.write_parquet(path, partition_by="text"), "rows"), TEXTS),
    "a file in a partition": Case(files({"month=03/more/rows.csv": ONE}, "month=03/more/rows.csv"), {"a": {"month": 3}}, needs_group=True),
    "a partition that is no feature": Case(files({"mnth=3/rows.csv": ONE}), 'partition column "mnth"', needs_group=True),
    "a partition in another case": Case(files({"Month=3/rows.csv": ONE}, "Month=3"), '"Month"', needs_group=True),
    "hidden and empty files": Case(files({"_SUCCESS": "", ".a.crc": "x", "_tmp/b.csv": "x", "a.csv": "", "b.csv": ONE}), {"a": {}}),
    "a broken link": Case(broken_link, "rows.csv"),
    "a stray file": Case(files({"a.csv": ONE, "notes.txt": "exported by hand\n"}), "notes.txt"),
    "a directory above a Delta table": Case(files({"t/_delta_log/0.json": "{}", "t/rows.csv": ONE}), "table of Delta"),
    "a partition of a Delta table": Case(files({"_delta_log/0.json": "{}", "month=3/rows.csv": ONE}, "month=3"), "table of Delta"),
    "a stream of Spark": Case(files({"_spark_metadata/0": "v1", "rows.csv": ONE}), "table of SparkStreaming"),
    "pandas' index in Parquet": Case(by(INDEXED.to_parquet, "rows.parquet"), "reset_index"),
    "pandas' index in Feather": Case(by(INDEXED.to_feather, "rows.feather"), "reset_index"),
    "a link into a Delta table": Case(link_into_table, "table of Delta"),
    "a file of an Iceberg table": Case(files({"metadata/v1.metadata.json": "{}", "data/rows.csv": ONE}, "data/rows.csv"), "table of Iceberg"),
    "a partition of a Hudi table": Case(files({".hoodie/hoodie.properties": "", "3/rows.csv": ONE}, "3"), "table of Hudi"),
    "other metadata": Case(files({"metadata/notes.txt": "", "data/rows.csv": ONE}, "data"), {"a": {}}),
}  # fmt: skip


def command(store: granary.Store, case: Case, *arguments: object) -> None:
    options = [f"--{name.replace('_', '-')}={value}" for name, value in case.options.items()]
    line = [os.environ["GRANARY"], *map(str, arguments), *options, "--endpoint", store.endpoint]
    done = subprocess.run(line, capture_output=True, text=True)
    if done.returncode == 2:
        raise granary.InvalidRequest(done.stdout + done.stderr)
    assert done.returncode == 0, done


def history(store: granary.Store, group: granary.FeatureGroup) -> list[dict[str, Any]]:
    return store.sql(f"SELECT {', '.join(TYPES)} FROM {group.name}", wait=False).dicts()


def by_ingest(store: granary.Store, group: granary.FeatureGroup, case: Case, path: Path) -> list[dict[str, Any]]:
    command(store, case, "ingest", path, "--group", group.name)
    return group.get(list(group.identifiers())).dicts()


def by_load(store: granary.Store, group: granary.FeatureGroup, case: Case, path: Path) -> list[dict[str, Any]]:
    command(store, case, "load", group.name, path)
    return history(store, group)


def by_python(store: granary.Store, group: granary.FeatureGroup, case: Case, path: Path) -> list[dict[str, Any]]:
    options: dict[str, Any] = dict(case.options)
    with granary.connect(store.endpoint, time_zone=options.pop("time_zone", None)) as zoned:
        zoned.feature_group(group.name).load(path, **options)
    return history(store, group)


def as_labels(
    store: granary.Store, empty: granary.FeatureGroup, case: Case, path: Path, result: Path
) -> list[dict[str, Any]]:
    command(
        store, case, "training-set", "--spine-file", path, "--cut-off=at", f"--with={empty.name}:joined", "--to", result
    )
    rows: list[dict[str, Any]] = pa.ipc.open_file(result).read_all().to_pylist()
    return rows


def normalized(rows: list[dict[str, Any]]) -> Records:
    """Without missing values, and with times as texts of one width."""

    def time(value: Any) -> str:
        if isinstance(value, str):
            whole, _, fraction = value.removesuffix("Z").partition(".")
            return f"{whole}.{fraction:0<9}Z"
        utc = value.astimezone(dt.timezone.utc)
        return f"{utc:%Y-%m-%dT%H:%M:%S.%f}{getattr(utc, 'nanosecond', 0):03}Z"

    present = [{name: value for name, value in row.items() if not pandas.isna(value)} for row in rows]
    records = {
        row["id"]: {name: time(it) if name in ("at", "until") else it for name, it in row.items()} for row in present
    }
    assert len(records) == len(rows)
    return records


@pytest.fixture(scope="module")
def empty(store: granary.DevStore) -> granary.FeatureGroup:
    types = {"id": "String", "since": "String", "joined": "String"}
    return store.create_feature_group("for_labels", types, record_identifier="id", event_time="since")


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_every_reader_gives_the_same_records(
    store: granary.DevStore,
    empty: granary.FeatureGroup,
    new_name: Callable[[str], str],
    tmp_path_factory: pytest.TempPathFactory,
    case: Case,
) -> None:
    path, result = case.write(tmp_path_factory.mktemp("input")), tmp_path_factory.mktemp("result") / "set.arrow"
    outcomes: dict[str, Records | str] = {}
    for reader in (by_ingest, by_load, by_python, *([] if case.needs_group else [as_labels])):
        group = store.create_feature_group(new_name("files"), TYPES, record_identifier="id", event_time="at")
        try:
            rows = (
                as_labels(store, empty, case, path, result) if reader is as_labels else reader(store, group, case, path)
            )
            outcomes[reader.__name__] = normalized(rows)
        except granary.InvalidRequest as error:
            is_expected = isinstance(case.expected, str) and case.expected in str(error)
            outcomes[reader.__name__] = case.expected if is_expected else str(error)
        store.delete_feature_group(group.name)
    expected = case.expected
    if not isinstance(expected, str):
        expected = normalized([{"id": id, "at": AT, **values} for id, values in expected.items()])
    assert outcomes == dict.fromkeys(outcomes, expected)


def test_a_frame_and_its_file_have_the_same_times(
    store: granary.DevStore, new_name: Callable[[str], str], tmp_path: Path
) -> None:
    with granary.connect(store.endpoint, time_zone="America/New_York") as zoned:
        group = zoned.create_feature_group(new_name("files"), TYPES, record_identifier="id", event_time="at")
        for number, at in enumerate([dt.datetime(2026, 6, 1), dt.date(2026, 6, 1)]):
            row = {"at": at, "until": dt.datetime(900, 1, 1, tzinfo=dt.timezone.utc)}
            frames = [pa.Table.from_pylist([{"id": f"{how}{number}", **row}]) for how in ("put", "frame", "file")]
            pq.write_table(frames[2], tmp_path / f"{number}.parquet")
            group.put({"id": f"dict{number}", **row})
            group.put(frames[0])
            group.load(frames[1])
        group.load(tmp_path)
    times = store.sql(f"SELECT at, until, count(*) AS n FROM {group.name} GROUP BY 1, 2").dicts()
    assert times == [{"at": "2026-06-01T04:00:00.000000000Z", "until": "0900-01-01T00:00:00.000000000Z", "n": 8}]


def test_local_times_in_lists_and_in_far_years_are_the_same_in_a_frame_and_its_file(
    store: granary.DevStore, new_name: Callable[[str], str], tmp_path: Path
) -> None:
    noon = dt.datetime(2150, 6, 1, 12)
    with granary.connect(store.endpoint, time_zone="Europe/Berlin") as zoned:
        types = TYPES | {"times": "List[String]"}
        group = zoned.create_feature_group(new_name("files"), types, record_identifier="id", event_time="at")
        frames = [pa.table({"id": [how], "at": [AT], "until": [noon], "times": [[noon]]}) for how in ("put", "file")]
        pq.write_table(frames[1], tmp_path / "rows.parquet")
        group.put(frames[0])
        group.load(tmp_path, online=True)
        expected = {"until": "2150-06-01T10:00:00.000000000Z", "times": ["2150-06-01T10:00:00.000000000Z"]}
        assert [group.get(how, ["until", "times"]) for how in ("put", "file")] == [expected] * 2
        with pytest.raises(granary.InvalidRequest, match="pandas.period"):
            labels = pandas.DataFrame({"id": ["put"], "cut": [pandas.Period("2026-06-01")]})
            zoned.training_set(labels, [f"{group.name}:until"], cut_off="cut")
