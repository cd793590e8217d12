"""`granary ingest` of files that data frames are written to, and the files that the offline store makes of a year of them."""

import json
import pathlib
import subprocess

import deltalake
import pandas
import pyarrow.parquet

from servers import ROOT, binary, free_ports, wait_until

FRAME = pandas.DataFrame({
    "id": ["a", "b", "c", "d"],
    "at": pandas.to_datetime(
        ["2024-01-31 08:30", "2024-01-31 08:30:00.25", "2024-02-01", "1999-12-31 23:59:59"], format="ISO8601"),
    # Floats, since one is missing.
    "trips": [7, None, -1, 2**40],
    "rating": [0.1, 1e300, None, -2.0],
    "is_new": [True, False, True, False],
    "note": ["plain", "two\nlines, \"quoted\"", None, "Zürich; é"],
})
KINDS = {"at": "String", "trips": "Integral", "rating": "Fractional", "is_new": "String", "note": "String"}


def create(server, name, *more, kinds=KINDS):
    features = [f"--feature={feature}:{kind}" for feature, kind in kinds.items()]
    server.granary("feature-group", "create", name, "--record-identifier=id", "--event-time=at", *features, *more)


def rows(server, name, columns="*"):
    found = server.rows("sql", f'SELECT {columns} FROM "{name}" ORDER BY id', "--wait")
    return [{key: value for key, value in row.items() if key in FRAME.columns} for row in found]


def test_a_frame_is_the_same_from_every_file(server, name, tmp_path):
    frame = FRAME.assign(is_new=FRAME.is_new.astype(str))
    files = {
        "csv": lambda path: frame.to_csv(path, index=False),
        "csv.gz": lambda path: frame.to_csv(path, index=False),
        "tsv": lambda path: frame.to_csv(path, index=False, sep="\t"),
        "parquet": lambda path: frame.to_parquet(path, index=False),
        "jsonl": lambda path: frame.assign(at=frame["at"].dt.strftime("%Y-%m-%dT%H:%M:%S.%fZ")).to_json(
            path, orient="records", lines=True, double_precision=15),
    }
    found = {}
    for number, (kind, write) in enumerate(files.items()):
        group, path = f"{name}-{number}", tmp_path / f"frame.{kind}"
        write(path)
        create(server, group)
        written = server.granary("ingest", str(path), "--group", group, "--time-zone=UTC")
        assert (written["written"], written["refused"]) == (4, 0), (kind, written)
        found[kind] = [{**row, "at": pandas.Timestamp(row["at"])} for row in rows(server, group)]
    times = frame["at"].dt.tz_localize("UTC")
    expected = [
        {key: value for key, value in {**row, "at": time}.items() if not pandas.isna(value)}
        for row, time in zip(frame.to_dict("records"), times, strict=True)
    ]
    assert found == {kind: expected for kind in files}


def test_a_parquet_stream_is_ingested_and_wrong_rows_are_reported(server, name, tmp_path):
    create(server, name, kinds={**KINDS, "trips": "String", "note": "Integral"})
    path = tmp_path / "frame.parquet"
    FRAME.drop(columns="is_new").assign(note=["1", "x", None, "2.5"]).to_parquet(path, index=False)
    command = [str(binary()), "ingest", "-", "--group", name, "--endpoint", server.endpoint, "--output", "json", "--time-zone=UTC"]
    done = subprocess.run(command, stdin=path.open("rb"), capture_output=True, text=True, timeout=90)
    answer = json.loads(done.stdout)
    assert (done.returncode, answer["written"], answer["refused"]) == (2, 2, 2), done
    told = [(refusal["row"], "note" in refusal["message"]) for refusal in answer["first_refusals"]]
    assert told == [(2, True), (4, True)]


def test_a_number_of_json_is_no_base64_and_no_integer_is_rounded(server, name, tmp_path):
    def run(arguments, *lines):
        (tmp_path / "rows.jsonl").write_text("\n".join(map(json.dumps, lines)))
        command = [binary(), *arguments, tmp_path / "rows.jsonl", "--endpoint", server.endpoint]
        return subprocess.run(command, capture_output=True, text=True, timeout=90)

    server.granary("define", f'CREATE FEATURE GROUP "{name}" (id Integral KEY, raw Bytes, many List<Bytes>, x Fractional, xs List<Float32>)')
    commands = [(["ingest", "--group", name], dict), (["load", name], dict), (["load", name, "--select=id, raw AS raw, many, x AS x, xs"], dict),
                (["ingest"], lambda record: {"feature_group": name, "record": record})]
    good = {"id": 1, "raw": "1234", "many": ["true"], "x": 2**60, "xs": [2**53]}
    faults = {"takes Base64 in quotes": [{"raw": 1234}, {"raw": True}, {"many": ["AP8=", 1234]}],
              "would round an integer": [{"x": 2**53 + 1}, {"xs": [1, 2**53 + 1]}]}
    for arguments, line in commands:
        for reason, wrong in [(reason, it) for reason, values in faults.items() for it in values]:
            done = run(arguments, line(good | {"id": 2} | wrong))
            assert done.returncode == 2 and reason in done.stderr and "line 1" in done.stderr, done
        assert run(arguments, line(good)).returncode == 0
    assert rows(server, name) == [{"id": 1}] * len(commands)
    unreachable = [binary(), "ingest", tmp_path / "rows.jsonl", f"--endpoint=http://127.0.0.1:{free_ports(1)}", "--timeout=1s"]
    assert subprocess.run(unreachable, capture_output=True, timeout=90).returncode == 4


def test_a_wrong_literal_ends_an_ingest_at_its_own_line(server, name, tmp_path):
    server.granary("define", f'CREATE FEATURE GROUP "{name}" (id Integral KEY, raw Bytes, j Json)')
    path = tmp_path / "rows.jsonl"
    for good, wrong, reason in [({"raw": "AP8="}, {"raw": 1234}, "Base64"), ({"j": ["1"]}, {"j": [1, True]}, "only in quotes")]:
        path.write_text("\n".join(json.dumps({"id": line} | (wrong if line == 900 else good)) for line in range(1, 1_500)))
        command = [binary(), "ingest", path, "--group", name, "--endpoint", server.endpoint]
        done = subprocess.run(command, capture_output=True, text=True, timeout=90)
        assert done.returncode == 2 and reason in done.stderr and "line 900: " in done.stderr, done
        assert done.stdout.startswith("899 written, 0 refused"), done
    done = subprocess.run([binary(), "load", name, path, "--endpoint", server.endpoint], capture_output=True, text=True, timeout=90)
    assert done.returncode == 2 and "only in quotes" in done.stderr and "line 900" in done.stderr, done


def test_no_integer_of_a_list_in_parquet_is_rounded(server, name, tmp_path):
    server.granary("define", f'CREATE FEATURE GROUP "{name}" (id Integral KEY, xs List<Fractional>)')
    pandas.DataFrame({"id": [1, 2], "xs": [[2**53], [1, 2**53 + 1]]}).to_parquet(tmp_path / "rows.parquet", index=False)
    command = [binary(), "ingest", tmp_path / "rows.parquet", "--group", name, "--endpoint", server.endpoint]
    done = subprocess.run(command, capture_output=True, text=True, timeout=90)
    assert done.returncode == 2 and "row 2" in done.stderr and "cannot hold 9007199254740993 exactly" in done.stderr, done


def test_an_ingest_that_was_killed_can_be_run_again(server, name, tmp_path):
    create(server, name, kinds={"at": "Fractional", "x": "Integral"})
    count, records = 4_000, 1_000
    path = tmp_path / "many.csv"
    path.write_text("id,at,x\n" + "".join(f"{n % records},{n},{n}\n" for n in range(count)))
    found = lambda sql: server.rows("sql", sql.format(f'"{name}"'), "--wait")[0]
    command = [str(binary()), "ingest", "-", "--group", name, "--endpoint", server.endpoint]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as killed:
        content = path.read_bytes()
        killed.stdin.write(content[:len(content) // 2])
        killed.stdin.flush()
        wait_until(lambda: found("SELECT count(*) AS n FROM {}")["n"] > count // 3, 60, "the rows so far")
        killed.kill()
    assert server.granary("ingest", str(path), "--group", name)["written"] == count
    after = found("SELECT count(DISTINCT x) AS n, min(x) AS first, max(x) AS last FROM {}")
    assert after == {"n": count, "first": 0, "last": count - 1}
    for record in (0, records - 1):
        assert server.granary("get", name, str(record))["record"]["x"] == str(record + count - records)


def test_a_year_of_hourly_values_makes_few_files(server, name, tmp_path):
    weather = pyarrow.parquet.read_table(ROOT / "tests/data/nycflights/weather.parquet").to_pandas()
    frame = weather[["origin", "time_hour", "temp"]].rename(columns={"origin": "id", "time_hour": "at"})
    path = tmp_path / "weather.parquet"
    frame.to_parquet(path, index=False)
    create(server, name, kinds={"at": "String", "temp": "Fractional"})
    assert server.granary("feature-group", "describe", name)["offline"]["granularity"] == "month"
    assert server.granary("ingest", str(path), "--group", name)["written"] == len(frame)
    (found,) = server.rows("sql", f'SELECT count(*) AS n, avg(temp) AS mean FROM "{name}"', "--wait")
    assert found["n"] == len(frame) and abs(found["mean"] - frame.temp.mean()) < 1e-9
    (log,) = (pathlib.Path(server.data_dir) / "offline").rglob(f"{name}-*/data/_delta_log")
    files = deltalake.DeltaTable(str(log.parent)).file_uris()
    depths = {len(file.removeprefix(str(log.parent)).strip("/").split("/")) for file in files}
    assert depths == {3}, "year=, month=, and the file"
    # A few flushes, each with a file a month.
    assert len(files) < 300, len(files)


def test_tags_are_set_and_removed(server, name):
    create(server, name)
    assert server.granary("feature-group", "tag", name, "team=growth", "owner=ann") == {"tags": {"owner": "ann", "team": "growth"}}
    assert server.granary("feature-group", "tag", name, "--remove=owner") == {"tags": {"team": "growth"}}
