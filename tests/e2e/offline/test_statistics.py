"""Statistics, drift and expectations, on the flight data and on small histories."""

import concurrent.futures
import datetime
import json
import re
import shutil
import struct
import urllib.request
import uuid

import duckdb
import numpy
import polars
import pytest

import planted_faults
from file_search import content
from iceberg_tables import Books
from servers import ROOT, running, wait_until

DATA = ROOT / "tests" / "data" / "nycflights"
TYPES = {polars.Int64: "Integral", polars.Float64: "Fractional", polars.String: "String", polars.List: "Vector<3>"}
FEATURES = ["dep_delay", "arr_delay", "air_time", "distance", "carrier", "dest"]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    settings = {"compactor__statistics_interval": "0s", "compactor__external_files_scan_interval": "200ms"}
    settings |= {"node__expiry_interval": "300ms", "node__expiry_grace": "0s"}
    with running(tmp_path_factory.mktemp("statistics"), **settings, node__served_sample_percent=100) as server:
        yield server


@pytest.fixture(scope="module")
def flights():
    """Those of January and February."""
    rows = polars.read_parquet(DATA / "flights.parquet").filter(polars.col("month") <= 2).with_row_index("id")
    return rows.select(polars.col("id").cast(polars.Int64), polars.col("time_hour").alias("at"), *FEATURES)


def create(server, name, rows):
    features = [f"--feature={column}:{TYPES[type(kind)]}" for column, kind in rows.schema.items()]
    server.granary("feature-group", "create", name, "--record-identifier=id", "--event-time=at", *features)


def write(server, name, rows, how="load"):
    # A load would leave out the rows that the same path had before.
    path = server.data_dir.parent / f"{name}-{uuid.uuid4()}.parquet"
    rows.write_parquet(path)
    server.granary(how, name if how == "load" else f"--group={name}", path)


def save_set(server, service, name, spine):
    server.granary("training-set", "--spine", spine, "--cut-off=cut", f"--service={service}", f"--name={name}",
                   "--to", server.data_dir.parent / f"{name}-set.parquet")


def train(server, name, spine=None, service=None):
    """Creates a service of the whole group, with a baseline of the same name."""
    service = service or name
    server.granary("feature-service", "create", service, f"--with={name}")
    save_set(server, service, service, spine or f'SELECT id, "at" AS cut FROM "{name}"')
    server.granary("feature-service", "set-baseline", service, service)


def check(server, name, *arguments):
    """The profile, with its features and expectations by name."""
    done = server.run("feature-group", "check", name, *arguments)
    assert done.returncode in (0, 9), done.stderr
    profile = json.loads(done.stdout)
    assert profile["passed"] == (done.returncode == 0)
    profile["features"] = {feature["name"]: feature for feature in profile["features"]}
    profile["expectations"] = {result["expectation"]: result for result in profile["expectations"]}
    return profile


def drifted(profile, side="written"):
    """The features that have drifted. All but the identifier and the event time must have been compared."""
    features = list(profile["features"].values())[2:]
    assert all(feature[f"{side}_drift"] for feature in features), features
    return [feature["name"] for feature in features if feature[f"{side}_drift"]["drifted"]]


def people(count, first=0, at="2024-01-01T08:00:00Z", **columns):
    ids = numpy.arange(first, first + count)
    defaults = {"amount": (ids % 10).astype(float), "city": numpy.array(["Bonn", "Graz"])[ids % 2]}
    return polars.DataFrame({"id": ids, "at": [at] * count, **defaults, **columns})


def now():
    return datetime.datetime.now(datetime.timezone.utc).isoformat().replace("+00:00", "Z")


def assert_true(found, rows, feature):
    """Compares a distribution with DuckDB. What is not marked as an estimate must be exact."""
    database = duckdb.connect()
    database.register("t", rows.select(x=feature).to_arrow())

    def ask(select, where="true"):
        return database.execute(f"SELECT {select} FROM t WHERE {where}").fetchall()[0]

    count, null_share, distinct = ask("count(*), avg((x IS NULL)::int), count(DISTINCT x)")
    assert (found["rows"], found["is_sample"]) == (count, found["sampled_rows"] < count), feature
    assert found["is_estimate"] or not found["is_sample"]
    assert found["null_share"] == pytest.approx(null_share, abs=0.01 if found["is_sample"] else 1e-12), feature
    assert found["distinct_values"] == pytest.approx(distinct, rel=0.3 if found["is_estimate"] else 0), feature
    if rows[feature].dtype == polars.String:
        assert found["frequent_values"]
        for frequent in found["frequent_values"]:
            [share] = ask(f"avg((x = '{frequent['value']}')::int)")
            assert frequent["share"] == pytest.approx(share, abs=0.01 if found["is_estimate"] else 1e-12), frequent
        return
    # The least value that at least this share of the values is not above.
    [values] = ask("list(x ORDER BY x)", "isfinite(x)")
    values = values or []
    assert found["is_sample"] or found["omitted_values"] == ask("count(*)", "NOT isfinite(x)")[0]
    assert len(found["quantiles"]) == 41 * bool(values)
    for step, quantile in enumerate(found["quantiles"]):
        is_exact = not (found["is_estimate"] if step % 40 else found["is_sample"])
        index, error = max(0, -(-step * len(values) // 40) - 1), 0 if is_exact else len(values) // 40
        assert quantile in values[max(0, index - error):index + error + 1], (feature, step)


def test_statistics_of_the_flights_and_the_weather_are_those_of_duckdb(server, name, flights):
    weather = polars.read_parquet(DATA / "weather.parquet")
    weather = weather.select("visib", "humid", "wind_gust", id="origin", at="time_hour")
    airports = weather.filter(polars.col("at") == weather.filter(polars.col("visib") == 1)["at"][0])
    cases = {"three": airports, "weather": weather, "month": flights.head(20_000), "flights": polars.concat([flights] * 2)}
    marks = {}
    for case, rows in cases.items():
        group = f"{case}-{name[-9:]}"
        create(server, group, rows)
        write(server, group, rows.with_columns(at=polars.lit("2013-01-01T10:00:00Z")))
        for feature in list(check(server, group)["features"].values()):
            if feature["name"] not in ("id", "at"):
                assert_true(feature["written"], rows, feature["name"])
                marks[case, feature["name"]] = feature["written"]["is_sample"], feature["written"]["is_estimate"]
    assert [marks[it] for it in [("three", "visib"), ("weather", "visib"), ("month", "dep_delay")]] == [(False, False)] * 3
    assert (marks["weather", "humid"], marks["flights", "carrier"]) == ((False, True), (True, True))


def test_statistics_of_small_and_odd_data_are_those_of_duckdb(server, name):
    rows = polars.DataFrame({
        "id": [1, 2, 3, 4], "at": ["2024-01-01T08:00:00Z"] * 4, "visibility": [1.0, 10.0, 10.0, None],
        "large": [2**60 + 1, 2**60 + 3, -(2**63), 2**63 - 1], "odd": [-1e150, 1e150, -1e-300, 0.1 + 0.2],
        "town": ["a-rare-town", "", "", None], "nothing": polars.Series([None] * 4, dtype=polars.Float64)})
    create(server, name, rows)
    write(server, name, rows, "ingest")
    server.granary("delete", name, 3, "--event-time=2024-01-01T08:30:00Z")
    server.granary("delete", name, 4, "--event-time=2024-01-01T08:30:00Z", "--hard")
    [hour] = server.rows("sql", f"""SELECT * FROM "{name}$statistics" WHERE feature = 'visibility'""", "--wait")
    assert [hour[it] for it in ("puts", "deletes", "nulls", "min", "p50", "max", "is_estimate")] == [4, 2, 1, 1, 10, 10, False]
    [hour] = server.rows("sql", f"""SELECT integer_quantiles FROM "{name}$statistics" WHERE feature = 'large'""")
    assert set(hour["integer_quantiles"]) == set(rows["large"])
    for feature in list(check(server, name)["features"].values())[2:]:
        assert_true(feature["written"], rows, feature["name"])
        assert not feature["written"]["is_estimate"] or feature["name"] == "odd"
    server.granary("feature-group", "expect", name, f"large between {-(2**63)} and {2**63 - 2}")
    assert [it["observed"] for it in check(server, name)["expectations"].values()] == ["violated by 1 of 4 puts"]


def test_an_expiry_is_not_counted(server, name):
    server.granary("feature-group", "create", name, "--record-identifier=id", "--event-time=at", "--ttl=1s")
    server.granary("put", name, "id=1", "at=2024-01-01T08:00:00Z")
    sql = f"""SELECT granary_operation FROM "{name}" ORDER BY write_time"""
    wait_until(lambda: len(server.rows("sql", sql, "--wait")) == 2, 60, "the marker of the expiry")
    assert server.rows("sql", f'SELECT DISTINCT puts, deletes FROM "{name}$statistics"') == [{"puts": 1, "deletes": 0}]


def test_hourly_statistics_agree_with_the_rows(server, name, flights):
    create(server, name, flights)
    write(server, name, flights)
    delay = check(server, name)["features"]["dep_delay"]["written"]
    ranks = [(flights["dep_delay"] <= delay["quantiles"][step]).mean() for step in (20, 30, 38)]
    assert ranks == pytest.approx([0.5, 0.75, 0.95], abs=0.05)
    hours = server.rows("sql", f"""SELECT * FROM "{name}$statistics" WHERE feature = 'dep_delay' ORDER BY hour""")
    expected = flights.group_by("at").agg(polars.len(), polars.col("dep_delay").null_count()).sort("at")
    assert [(hour["hour"], hour["puts"], hour["nulls"]) for hour in hours] == expected.rows()
    one_day = "feature = 'carrier' AND hour >= '2013-02-01T00:00:00Z' AND hour < '2013-02-02T00:00:00Z'"
    hours = server.rows("sql", f'SELECT * FROM "{name}$statistics" WHERE {one_day} ORDER BY puts DESC')
    assert sum(hour["puts"] for hour in hours) == flights["at"].str.starts_with("2013-02-01").sum()
    carriers = flights.filter(polars.col("at") == hours[0]["hour"])["carrier"].value_counts(normalize=True)
    assert hours[0]["frequent_shares"][0] == pytest.approx(carriers["proportion"].max())
    assert hours[0]["distinct_values"] == len(carriers)


def test_drift_is_found_where_it_was_put_and_not_between_random_halves(server, name, flights):
    shuffled = flights.sample(fraction=1, shuffle=True, seed=1)
    trained, others = shuffled.head(len(flights) // 2), shuffled.tail(len(flights) // 2)
    create(server, name, flights)
    write(server, name, trained)
    train(server, name)
    write(server, name, others)
    assert drifted(check(server, name)) == []

    since = now()
    column = polars.col
    changed = others.with_columns(
        column("distance") * 2, column("dep_delay") + 20, column("carrier").replace("UA", "United"),
        polars.when(column("id") % 3 > 0).then("air_time"))
    write(server, name, changed)
    assert drifted(check(server, name, "--written-since", since)) == ["dep_delay", "air_time", "distance", "carrier"]
    assert {"air_time", "carrier"} <= set(drifted(check(server, name))), "also among the good rows before"

    server.granary("feature-service", "set-baseline", name, "--clear")
    assert check(server, name)["features"]["distance"]["training"] is None


def test_the_seasons_are_no_drift_but_another_unit_is(server, name):
    weather = polars.read_parquet(DATA / "weather.parquet").select(id="origin", at="time_hour", temp="temp")
    create(server, name, weather)
    write(server, name, weather)
    train(server, name)
    for month, to_celsius in [("07", False), ("01", False), ("01", True)]:
        week = weather.filter(polars.col("at").str.contains(f"2013-{month}-1[0-6]"))
        week = week.with_columns(polars.col("at").str.replace("2013", "2014"))
        since = now()
        write(server, name, week.with_columns((polars.col("temp") - 32) / 1.8) if to_celsius else week)
        profile = check(server, name, "--written-since", since)
        assert drifted(profile) == ["temp"] * to_celsius
        medians = [profile["features"]["temp"][side]["quantiles"][20] for side in ("written", "written_for_training")]
        assert abs(medians[0] - medians[1]) > 10, "which a fixed threshold would report"


def test_planted_faults_are_found_and_named(server, name):
    rows = planted_faults.flights().sample(6_000, seed=1, shuffle=True).with_columns(at=polars.lit("2013-01-01T10:00:00Z"))
    trained, others = planted_faults.healthy(rows.head(3_000)), rows.tail(3_000)
    create(server, name, trained)
    write(server, name, trained)
    train(server, name)
    write(server, name, planted_faults.healthy(others))
    assert drifted(check(server, name)) == []
    since = now()
    write(server, name, planted_faults.faulty(others))
    features = check(server, name, "--written-since", since)["features"]
    sentences = {fault: features[fault]["written_drift"]["sentence"] for fault in planted_faults.FAULTS}
    assert not {fault: it for fault, it in sentences.items() if not re.search(planted_faults.FAULTS[fault][2] or "^$", it)}
    onset_us = check(server, name)["features"]["sentinel"]["written_drift"]["since_us"]
    assert onset_us >= datetime.datetime.fromisoformat(since).timestamp() * 1e6, "the good load is not blamed"


def test_a_table_that_is_written_again_has_not_drifted_unless_its_keys_have(server, name):
    planes = polars.read_parquet(DATA / "planes.parquet").select(id="tailnum", at=polars.lit("2013-01-01T00:00:00Z"), seats="seats", model="model")
    create(server, name, planes)
    write(server, name, planes)
    # Small planes fly more often.
    train(server, name, f'SELECT id, "at" AS cut FROM "{name}", range(4) WHERE seats < 100 OR value = 0')
    for rows in planes.filter(polars.col("seats") > 200), planes.filter(polars.col("seats") <= 200):
        write(server, name, rows.with_columns(at=polars.lit("2013-02-01T00:00:00Z")))
        assert drifted(check(server, name)) == []
    write(server, name, planes.sample(100, seed=1).with_columns(polars.col("id").str.to_lowercase()))
    assert "2.9% of the values have lower-case letters" in check(server, name)["features"]["id"]["written_drift"]["sentence"]


def test_only_its_own_baseline_ends_the_alarm_of_a_version(server, name):
    create(server, name, people(1))
    write(server, name, people(300))
    train(server, name)
    changed = lambda hour: people(300, at=f"2024-02-01T{hour}:00:00Z", amount=numpy.full(300, 50.0))
    write(server, name, changed(10))
    other, spine = f"other-{name[-9:]}", f"""SELECT id, "at" AS cut FROM "{name}" WHERE amount = 50"""
    train(server, name, spine, other)
    write(server, name, changed(11))
    verdicts = lambda *options: {it["feature_service"]: it["drifted"] for it in check(server, name, *options)["features"]["amount"]["drifts"]}
    assert verdicts() == {f"{name}@1": True, f"{other}@1": False} and verdicts("--training-set", other) == {"": False}

    set_baseline = lambda *arguments: server.run("feature-service", "set-baseline", *arguments).stderr
    save_set(server, name, f"{other}-small", f"{spine} LIMIT 99")
    server.granary("feature-service", "update", name, f"--with={name}:city")
    assert "at least 100 rows" in set_baseline(f"{name}@1", f"{other}-small") and "does not have the features" in set_baseline(name, name)
    assert "no feature" in set_baseline(other, other, f"--ignore={name}:amout")
    assert f"is the baseline of {name}@1" in server.run("training-set", "delete", name, "--yes").stderr
    assert not set_baseline(f"{name}@1", name, f"--ignore={name}:amount") and verdicts() == {f"{other}@1": False}
    assert not set_baseline(f"{name}@1", other) and verdicts() == {f"{name}@1": False, f"{other}@1": False}
    server.granary("training-set", "delete", name)

    shutil.rmtree(next(server.data_dir.glob(f"offline/_granary/statistics/*/training-samples/{other}")))
    assert (lost := check(server, name))["lost_baselines"] == [other] and not lost["passed"]


def test_the_source_of_a_window_is_compared(server, name):
    group = f"paid_{name[-8:]}"
    create(server, group, people(1))
    write(server, group, people(300))
    server.output("define", f"CREATE FEATURE VIEW {group}_sums AS SELECT id, sum(amount) OVER last ('1h') AS total FROM {group} GROUP BY id")
    train(server, f"{group}_sums", f'SELECT id, "at" AS cut FROM {group}')
    write(server, group, people(300, amount=numpy.full(300, 50.0), city=["Oslo"] * 300))
    features = check(server, group)["features"]
    assert features["amount"]["written_drift"]["drifted"] and not features["city"]["drifts"]
    page = urllib.request.urlopen(f"{server.endpoint}/-/console/training-sets?q={group}_sums").read().decode()
    assert "1 drifted" in page and f"groups/{group}/features/amount" in page


def test_a_report_is_about_one_period(server, name):
    create(server, name, people(1))
    server.granary("feature-group", "expect", name, "nulls(amount) <= 1%")
    write(server, name, people(5_000))
    train(server, name)
    write(server, name, people(300, amount=[None] * 30 + [float(it % 10) for it in range(270)]))
    for options, puts, state in ((), 300, "failed"), (("--written-since=1h",), 5_300, "passed"):
        profile = check(server, name, *options)
        (rule,), written = profile["expectations"].values(), profile["features"]["amount"]["written"]
        assert (rule["state"], written["rows"], written["null_share"]) == (state, puts, 30 / puts)
        assert f"30 of {puts} puts" in rule["observed"] and drifted(profile) == ["amount"] * (state == "failed")


def read_service(server, service, ids):
    server.output("get-features", f"--service={service}", *(f"id={it}" for it in ids))


def test_each_service_is_judged_by_its_own_reads(server, name):
    create(server, name, people(1))
    write(server, name, people(600), "ingest")
    bonn, graz = f"bonn-{name[-9:]}", f"graz-{name[-9:]}"
    for service, city in (bonn, "Bonn"), (graz, "Graz"):
        train(server, name, f"""SELECT id, "at" AS cut FROM "{name}" WHERE city = '{city}'""", service)
    verdicts = lambda: {it["feature_service"]: it["drifted"] for it in check(server, name)["features"]["city"]["drifts"]}
    server.output("batch-get", name, *range(600))
    assert verdicts() == {f"{bonn}@1": False, f"{graz}@1": False}, "a job that reads all records is no drift"
    for service in bonn, graz:
        read_service(server, service, range(0, 600, 2))
    assert verdicts() == {f"{bonn}@1": False, f"{graz}@1": True}


def test_one_new_record_does_not_make_a_group_fresh(server, name):
    ago = lambda days: (datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(days)).strftime("%FT%TZ")
    create(server, name, people(1))
    server.granary("feature-group", "expect", name, "freshness <= 1h", "freshness(95%) <= 1d", "freshness(100%) <= 41d")
    server.granary("feature-service", "create", name, f"--with={name}", "--look-back=35d")
    write(server, name, polars.concat([people(1, at=ago(0)), people(199, 1, ago(30)), people(100, 200, ago(40))]), "ingest")
    read_service(server, name, [*range(350), *[999] * 50])
    profile = check(server, name)
    assert [it["state"] for it in profile["expectations"].values()] == ["passed", "failed", "passed"]
    assert "but half of the online records are at least 30days" in profile["expectations"]["freshness <= 1h"]["observed"]
    assert (profile["records"]["sampled_records"], profile["records"]["is_sample"]) == (300, False)
    (served,) = profile["served"]
    assert [served["age_percentiles_seconds"][it] // 86_400 for it in (0, 50, 100)] == [0, 30, 30]
    # The router repeats the part of a read that takes too long.
    error = (served["sampled_reads"] - 400) / 400
    assert [served["not_found_share"], served["expired_share"]] == pytest.approx([0.25, 0.25], abs=error)


def test_served_values_are_compared_with_training(server, name):
    rows = people(600)
    create(server, name, rows)
    write(server, name, rows, "ingest")
    train(server, name)

    def read(ids):
        """The profile, and the keys that the nodes have read: the router repeats a read that takes too long."""
        before = server.metric("granary_node_reads_total")
        server.output("batch-get", name, *ids)
        return check(server, name), server.metric("granary_node_reads_total") - before

    # The metric exists from the first read on.
    create(server, f"{name}-other", rows)
    server.output("batch-get", f"{name}-other", 0)
    profile, present = read(range(300))
    assert drifted(profile, "served") == [] and present >= 300
    profile, missing = read(range(1_000, 1_300))
    assert drifted(profile, "served") == ["amount", "city"], "half of the records are missing now"
    assert profile["features"]["amount"]["served"]["null_share"] == missing / (present + missing)
    # The puts now drift for another reason, and their writer is not to blame for the missing records.
    write(server, name, people(300, 5_000).with_columns(amount=-9999.0), "ingest")
    written, served = sorted(check(server, name)["features"]["amount"]["drifts"], key=lambda drift: drift["is_served"])
    assert written["drifted"] and served["sentence"].endswith("of the reads the record was not found or had expired")


def test_every_way_into_the_table_is_counted_once(server, name):
    create(server, name, people(1))
    counts = []
    for first in (0, 3_000):
        write(server, name, people(2_500, first))
        write(server, name, people(100, first + 2_500), "ingest")
        with concurrent.futures.ThreadPoolExecutor() as threads:
            counts += threads.map(lambda _: check(server, name)["rows"], range(3))
    directory = Books(server, name).directory / "data"
    people(400, 6_000).write_parquet(directory / ".writing")
    (directory / ".writing").rename(directory / "imported.parquet")
    wait_until(lambda: server.granary("offline", "status", name)["tables"][0]["imported_rows"], 60, "the import")
    server.granary("offline", "optimize", name)
    server.granary("delete", name, 1, "--event-time=2024-01-01T08:30:00Z")
    assert counts + [check(server, name)["rows"]] == [2_600] * 3 + [5_200] * 3 + [5_601]
    sql = f"""SELECT puts, deletes, sampled_rows, "max" FROM "{name}$statistics" WHERE feature = 'amount'"""
    assert server.rows("sql", sql) == [{"puts": 5_600, "deletes": 1, "sampled_rows": 5_600, "max": 9}]

    group_id = server.granary("feature-group", "describe", name)["id"]
    for path in server.data_dir.glob(f"offline/_granary/statistics/{group_id}-*/objects/*"):
        path.write_bytes(path.read_bytes()[:-1])
    assert check(server, name)["rows"] == 5_601, "damaged statistics are computed again"


def test_a_purge_and_a_revert_rebuild_the_statistics(server, name):
    secret, amount = "a-town-of-one-person", 987_654.321
    others = people(300)
    rows = polars.concat([others, people(1, 7_777, amount=[amount], city=[secret])])
    create(server, name, rows)
    write(server, name, rows, "ingest")
    train(server, name)
    server.output("batch-get", name, *range(50), 7_777)
    sides = check(server, name)["features"]["amount"]
    assert [sides[side]["quantiles"][-1] for side in ("training", "served")] == [amount] * 2

    def stored():
        group_id = server.granary("feature-group", "describe", name)["id"]
        files = server.data_dir.glob(f"offline/_granary/statistics/{group_id}-*/**/*")
        return b"".join(content(path) for path in files if path.is_file())

    assert secret.encode() in stored() and struct.pack("<d", amount) in stored()
    server.granary("purge", name, "--record", 7_777)
    assert b"Bonn" in stored() and secret.encode() not in stored() and struct.pack("<d", amount) not in stored()
    for feature in ("amount", "city"):
        sides = check(server, name, "--written-since=1h")["features"][feature]
        assert sides["served"] is None
        assert_true(sides["training"], others, feature)
        assert_true(sides["written"], others, feature)

    since = now()
    write(server, name, people(300, at="2024-01-01T08:10:00Z", amount=numpy.full(300, -50.0)), "ingest")
    server.rows("sql", "SELECT 1", "--wait")
    assert drifted(check(server, name)) == ["amount"]
    server.granary("feature-group", "revert", name, "--written-between", since, "now", "--apply")
    sql = f"""SELECT puts, deletes, "min" FROM "{name}$statistics" WHERE feature = 'amount'"""
    assert server.rows("sql", sql, "--wait") == [{"puts": 300, "deletes": 0, "min": 0}]
    profile = check(server, name, "--written-since=1h")
    assert profile["passed"] and (profile["rows"], profile["reverted_rows"]) == (300, 600)
    assert_true(profile["features"]["amount"]["written"], others, "amount")
    write(server, name, people(1, 300))
    assert check(server, name)["rows"] == 301


def test_expectations_refuse_or_report(server, name):
    create(server, name, people(1))
    write(server, name, people(2_000, amount=[None, 1.0] * 1_000))
    rules = ["amount >= 0 else refuse", "city is not null else refuse", "amount <= 100", "nulls(amount) <= 40%",
             "new_categories(city) <= 5%", "freshness <= 10m"]
    assert server.granary("feature-group", "expect", name, *rules) == {"expectations": rules}

    def states(*arguments):
        return [result["state"] for result in check(server, name, *arguments)["expectations"].values()]

    assert states() == ["passed", "passed", "passed", "failed", "unknown", "failed"], "earlier rows are judged too"
    people(1, amount=[-1.0]).write_parquet(path := server.data_dir.parent / "refused.parquet")
    for command in [["put", name, "id=1", "at=2024-01-01T08:00:00Z"], ["load", name, path], ["ingest", "--group", name, path]]:
        done = server.run(*command)
        assert done.returncode == 2 and "violates the expectation" in done.stdout + done.stderr, command
    server.granary("put", name, "id=1", "at=2024-01-01T08:00:00Z", "city=Bonn")

    write(server, name, people(1_000, at=now(), amount=[101.0] + [1.0] * 999, city=["Bonn"] * 900 + ["Oslo"] * 100))
    assert states() == ["passed", "passed", "failed", "passed", "failed", "passed"]
    assert check(server, name)["expectations"]["amount <= 100"]["observed"] == "violated by 1 of 3001 puts"
    assert states("--written-since=now") == ["unknown"] * 5 + ["passed"]
    server.granary("feature-group", "expect", name, "--clear")
    assert check(server, name)["passed"]


def test_the_compactor_exports_drift_and_expectations(tmp_path):
    with running(tmp_path, compactor__statistics_interval="200ms") as server:
        create(server, "orders", people(1))
        server.granary("feature-group", "expect", "orders", "amount <= 20")
        write(server, "orders", people(300))
        train(server, "orders")
        write(server, "orders", people(300, amount=numpy.full(300, 50.0)))

        def is_above(series, least):
            try:
                return server.metric(series) > least
            except AssertionError:
                return False

        wait_until(lambda: is_above("granary_expectation_failed", 0), 120, "the failed expectation")
        wait_until(lambda: is_above('granary_feature_drift_ratio{feature="amount",[^}]*"written"}', 1), 120, "the drift")
        wait_until(lambda: is_above('granary_data_quality_service_findings{[^}]*"orders@1"}', 0), 30, "the series of the alert")
        assert server.metric("granary_compactor_statistics_failures_total") == 0
