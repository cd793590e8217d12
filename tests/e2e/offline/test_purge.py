"""`granary purge`: afterwards no file of Granary has the identifier, and all other records are unchanged."""

import concurrent.futures
import hashlib
import json
import pathlib

import polars
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from athena_queries import ended, start
from file_search import OTHER, PERSON, SECRET, files_with
from iceberg_tables import Books, create, sorted_rows
from secured import Cluster
from servers import running, wait_until
from users import create_users, record


def put(server, name, user, trips):
    values = record(user_id=user, trips=str(trips), event_time=f"2024-01-01T08:{trips:02d}:00Z",
                    last_trip_time=SECRET if user == PERSON else "")
    server.client("sagemaker-featurestore-runtime").put_record(FeatureGroupName=name, Record=values)


def rows_of(path, *trips):
    times = [f"2024-01-01T08:{number:02d}:00Z" for number in trips]
    pq.write_table(pa.table({"user_id": [PERSON, OTHER], "trips": trips, "event_time": times}), path)
    return path


def trips(server, name):
    return [row["trips"] for row in server.rows("sql", f'SELECT trips FROM "{name}" ORDER BY trips', "--wait")]


@pytest.mark.parametrize("create_group", [create_users, create], ids=["delta", "iceberg"])
def test_no_file_has_the_identifier_after_a_purge(name, tmp_path, create_group):
    with running(tmp_path, compactor__external_files_scan_interval="200ms", node__snapshot_after_entries=4) as server:
        create_group(server.client("sagemaker"), name)
        for number in (0, 2, 4):
            put(server, name, PERSON, number)
            put(server, name, OTHER, number + 1)
            trips(server, name)
        books = Books(server, name)
        server.granary("offline", "optimize", name)
        server.granary("load", name, rows_of(tmp_path / "loaded.parquet", 6, 7))
        rows_of(tmp_path / "imported", 8, 9).rename(books.directory / "data" / "imported.parquet")
        wait_until(lambda: trips(server, name) == list(range(10)), 60, "the import")
        spine = f"SELECT user_id, now() AS cut FROM (VALUES ('{PERSON}'), ('{OTHER}')) t(user_id)"
        server.rows("training-set", "--spine", spine, "--cut-off=cut", f"--with={name}", "--name=pinned", "--pin")
        server.stop()
        (books.directory / "data" / "left-by-a-killed-put.parquet#17").write_text(PERSON)
        (books.directory / "data" / "cut-short.parquet").write_text("PAR1")
        server.start()
        server.granary("delete", name, PERSON, "--event-time=2024-01-02T00:00:00Z", "--hard")
        places = " ".join(files_with(server.data_dir, PERSON))
        assert all(place in places for place in ["sled", "raft", "snapshot", "_delta_log", "imported.parquet"]), places

        receipt = server.granary("purge", name, "--record", PERSON, "--backups")
        assert files_with(server.data_dir, PERSON) == files_with(server.data_dir, SECRET) == []
        assert PERSON not in (tmp_path / "server.log").read_text() + json.dumps(receipt)
        assert receipt["record_hashes"] == [hashlib.sha256(f"{name}\0{PERSON}".encode()).hexdigest()]
        assert (receipt["erased_rows"], receipt["nodes"], receipt["lost_pins"]) == (6, [1, 2, 3], [])
        assert receipt["not_reached"][0].startswith("cut-short.parquet") and receipt["in_backup_until_ms"] == 0
        assert [(it["user_id"], it["trips"]) for it in server.rows("training-set", "rebuild", "pinned")] == [(OTHER, 9)]
        assert "erased" in server.run("sql", f'SELECT * FROM "{name}" FOR VERSION AS OF 1').stderr

        put(server, name, OTHER, 11)
        assert trips(server, name) == sorted(polars.read_delta(str(books.directory / "data"))["trips"]) == [1, 3, 5, 7, 9, 11]
        if books.shown() is not None:
            wait_until(books.caught_up, 60, "the newest version in Iceberg")
            assert sorted_rows(books.iceberg().scan().to_arrow()) == sorted_rows(books.delta().to_pyarrow_table())
        server.kill()
        server.start()
        assert server.run("get", name, PERSON).returncode == 3 and server.run("get", name, OTHER).returncode == 0
        assert files_with(server.data_dir, PERSON) == []
        put(server, name, PERSON, 0)
        assert trips(server, name)[0] == 0 and server.run("get", name, PERSON).returncode == 0, "a new record"
        assert [line for line in server.log.read_text().splitlines() if "ERROR" in line] == []


def test_texts_of_queries_and_names_of_files_are_erased_or_in_the_receipt(name, tmp_path):
    with running(tmp_path, compactor__external_files_scan_interval="200ms") as server:
        create(server.client("sagemaker"), name)
        athena, s3 = server.client("athena"), server.client("s3")
        described = server.client("sagemaker").describe_feature_group(FeatureGroupName=name)["OfflineStoreConfig"]
        table = described["S3StorageConfig"]["ResolvedOutputS3Uri"].removeprefix("s3://features/")
        put(server, name, PERSON, 0)
        assert trips(server, name) == [0]

        def upload(path, body):
            s3.put_object(Bucket="features", Key=f"{table}/{path}", Body=body, Metadata={"from": "a job"})

        upload(f"user_id={PERSON}/imported.parquet", rows_of(tmp_path / "rows", 1, 2).read_bytes())
        upload(f"withdrawn-{PERSON}.parquet", rows_of(tmp_path / "rows", 3, 4).read_bytes())
        wait_until(lambda: trips(server, name) == [0, 1, 2, 3, 4] and Books(server, name).caught_up(), 60, "the imports")
        (Books(server, name).directory / "data" / f"withdrawn-{PERSON}.parquet").unlink()
        wait_until(lambda: server.granary("offline", "status", name)["tables"][0]["removed"], 60, "the removal")
        upload(f"about-{PERSON}.txt", b"")
        upload("export.csv", PERSON.encode())
        found = f"SELECT trips FROM {described['DataCatalogConfig']['TableName']} WHERE user_id = "
        queries = [start(athena, f"{found}'{PERSON}'"), start(athena, f"{found}?", ExecutionParameters=[f"'{PERSON}'"]),
                   start(athena, f"SELECT cast('{PERSON}' AS bigint)"), start(athena, f"{found}'{OTHER}'")]
        results = [ended(athena, query)["ResultConfiguration"]["OutputLocation"] for query in queries]
        unload = ended(athena, start(athena, f"UNLOAD ({found}'{PERSON}') TO 's3://features/unloaded/' WITH (format = 'PARQUET')"))
        results.insert(0, unload["Statistics"]["DataManifestLocation"])
        create(server.client("sagemaker"), "joined")
        put(server, "joined", OTHER, 0)
        spine = f'SELECT user_id, event_time AS cut FROM "{name}"'
        server.rows("training-set", "--spine", spine, "--cut-off=cut", "--with=joined", "--name=selected")
        spine = f"SELECT '{PERSON}' AS user_id, '2024-01-01T08:00:30Z' AS cut"
        server.rows("training-set", "--spine", spine, "--cut-off=cut", f"--with={name}", "--name=saved")
        server.granary("feature-group", "check", name)
        places = " ".join(files_with(server.data_dir, PERSON))
        assert all(place in places for place in ["athena", ".avro", "notes", "training-sets"]), places
        assert "training-samples" in " ".join(files_with(server.data_dir, SECRET))

        receipt = server.granary("purge", name, "--record", PERSON, "--backups")
        texts = [ended(athena, query)["Query"] for query in queries]
        assert (texts, receipt["erased_queries"]) == (["-- erased by a purge"] * 3 + [f"{found}'{OTHER}'"], 5)
        assert {it["user_id"] for it in server.rows("training-set", "rebuild", "selected")} == {OTHER}
        named = [line.split()[0].rstrip(",") for line in receipt["not_reached"]]
        assert {f"about-{PERSON}.txt", "export.csv", *results[:3]} <= set(named) and results[4] not in named
        left = {pathlib.Path(path).name for path in files_with(server.data_dir, PERSON)}
        # The job has the receipt, which names a file.
        job = server.granary("job", "list", name)[0]
        assert left == {f"about-{PERSON}.txt", f"about-{PERSON}.txt~note", "export.csv", job["id"]}
        for path in (f"about-{PERSON}.txt", "export.csv"):
            s3.delete_object(Bucket="features", Key=f"{table}/{path}")
        server.granary("purge", name, "--record", PERSON, "--backups")
        assert files_with(server.data_dir, PERSON) == files_with(server.data_dir, SECRET) == []
        put(server, name, OTHER, 5)
        assert trips(server, name) == [2, 5]
        books = Books(server, name)
        wait_until(books.caught_up, 60, "the newest version in Iceberg")
        assert books.rows() == len(polars.read_delta(str(books.directory / "data"))) == 2
        assert files_with(server.data_dir, PERSON) == []


def test_purges_of_one_group_wait_for_each_other(server, name):
    create_users(server.client("sagemaker"), name)
    for number in range(5):
        put(server, name, f"user-{number}", number)
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda number: server.granary("purge", name, "--record", f"user-{number}", "--yes"), range(4)))
    assert trips(server, name) == [4]


def test_a_purge_fails_while_a_node_is_down_and_succeeds_when_it_is_repeated(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start(cluster.authentication | cluster.tls)
        router, query = cluster.router.client(cluster.admin), cluster.query.client(cluster.admin)
        router.granary("feature-group", "create", "users", "--record-identifier=id", "--event-time=at")
        for user in (PERSON, OTHER):
            router.granary("put", "users", f"id={user}", "at=2024-01-01T00:00:00Z")
        down = cluster.nodes[2]
        wait_until(lambda: files_with(down.directory, PERSON), 30, "the put on every node")
        down.kill()
        failed = query.job("Purge", feature_group="users", records=[PERSON])["error"]
        assert "must be repeated" in str(failed) and f"127.0.0.1:{down.port}" in str(failed), failed
        down.start()
        assert query.job("Purge", feature_group="users", records=[PERSON], backups=True)["purge"]["nodes"] == ["1", "2", "3"]
        assert files_with(tmp_path, PERSON) == [] and files_with(down.directory, OTHER)


def test_no_file_has_what_a_scheduled_view_has_made_of_a_purged_record(name, tmp_path):
    with running(tmp_path) as server:
        create_users(server.client("sagemaker"), name)
        put(server, name, PERSON, 1)
        put(server, name, OTHER, 2)
        server.granary("define", f"""CREATE FEATURE VIEW own EVERY '1d' KEY (user_id) AS SELECT user_id, last_trip_time FROM "{name}";
            CREATE FEATURE VIEW everyone EVERY '1d' KEY (k) AS SELECT 1 AS k, max(last_trip_time) AS longest FROM own""")
        server.granary("feature-view", "wait", "everyone")
        spine = f"SELECT user_id, 1 AS k, now() AS cut FROM (VALUES ('{PERSON}'), ('{OTHER}')) t(user_id)"
        join = ["training-set", "--spine", spine, "--cut-off=cut", "--with=own", "--with=everyone"]
        assert [row["longest"] for row in server.rows(*join, "--name=saved")] == [SECRET] * 2
        assert "training-sets/rows" in " ".join(files_with(server.data_dir, SECRET))

        server.granary("purge", name, "--record", PERSON, "--backups")
        assert files_with(server.data_dir, PERSON) == files_with(server.data_dir, SECRET) == []
        assert [(row["user_id"], row["longest"]) for row in server.rows("training-set", "rebuild", "saved")] == [(OTHER, "")]
