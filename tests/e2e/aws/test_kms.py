"""KMS keys: those of groups, which reach S3 with every object of their tables, and the cluster's wrapping key."""

import io
import json

import boto3
import pytest
from botocore.exceptions import ClientError

import secured
from kms_faults import new_site, proxy, store, with_groups  # noqa: F401 (fixtures)
from object_stores import BUCKET, KEYS, put
from restores import CACHE, PEOPLE, Ledger, kill, start
from servers import Server, wait_until
from users import create_users, record

ONLINE_KEY = {"EnableOnlineStore": True, "SecurityConfig": {"KmsKeyId": "alias/online"}}


@pytest.fixture(scope="module")
def lake(store, tmp_path_factory):
    directory = tmp_path_factory.mktemp("lake")
    settings = store.settings(**{"s3.enabled": "true", "object_store.kms_exempt_groups": "exempt", "backup.kms_key_id": "alias/backup"})
    with Server(directory, settings, KEYS) as server:
        yield server


def create(server, name, key, **more):
    """An Iceberg table below a prefix of the group's name. Returns the prefix of its data files."""
    control = server.client("sagemaker")
    storage = {"S3Uri": f"s3://{BUCKET}/{name}", **({"KmsKeyId": key} if key else {})}
    create_users(control, name, OfflineStoreConfig={"S3StorageConfig": storage, "TableFormat": "Iceberg"}, **more)
    described = control.describe_feature_group(FeatureGroupName=name)["OfflineStoreConfig"]["S3StorageConfig"]
    return described["ResolvedOutputS3Uri"].removeprefix(f"s3://{BUCKET}/")


def kms_keys(store, prefix):
    """The KMS key of each object below a prefix."""
    paths = [entry["Key"] for entry in store.s3.list_objects_v2(Bucket=BUCKET, Prefix=prefix).get("Contents", [])]
    return {path: store.s3.head_object(Bucket=BUCKET, Key=path).get("SSEKMSKeyId") for path in paths}


def warnings(server, which, group):
    lines = server.log.read_text().splitlines()
    return [line for line in lines if f"{which} store's KmsKeyId has no effect" in line and group in line]


def test_every_object_of_a_table_has_the_key_of_its_group(store, lake):
    expected = {"first": "alias/first", "second": "alias/second", "plain": None, "exempt": None}
    for name in expected:
        create(lake, name, None if name == "plain" else f"alias/{name}")
        put(lake, name, ["a"])
    for name, key in expected.items():
        wait_until(lambda: any("v1.metadata" in path for path in kms_keys(store, name)), 60, f"a snapshot of {name}")
        found = kms_keys(store, name)
        assert all(any(kind in path for path in found) for kind in (".parquet", "_delta_log", ".avro"))
        assert set(found.values()) == {key}, found
    assert set(kms_keys(store, "granary/_granary/backup/").values()) == {"alias/backup"}
    assert lake.rows("sql", 'SELECT user_id FROM "first"') == [{"user_id": "a"}]
    assert warnings(lake, "offline", "exempt") and not warnings(lake, "offline", "first")


def test_uploads_into_a_table_get_the_key(store, lake):
    below, s3 = create(lake, "uploads", "alias/uploads") + "/_staged", lake.client("s3")
    s3.put_object(Bucket=BUCKET, Key="outside", Body=b"x")
    s3.put_object(Bucket=BUCKET, Key=f"{below}/put", Body=b"x")
    s3.copy_object(Bucket=BUCKET, Key=f"{below}/copy", CopySource=f"{BUCKET}/outside")
    # So large that Granary itself uploads it in parts.
    s3.upload_fileobj(io.BytesIO(bytes(11 << 20)), BUCKET, f"{below}/large")
    assert list(kms_keys(store, below).values()) == ["alias/uploads"] * 3
    assert kms_keys(store, "outside") == {"outside": None}

    unfinished = {"Bucket": BUCKET, "Key": f"{below}/unfinished"}
    upload = s3.create_multipart_upload(**unfinished)["UploadId"]
    s3.upload_part(**unfinished, UploadId=upload, PartNumber=1, Body=b"x")
    staged = kms_keys(store, f"granary/_granary/s3/uploads/{upload}")
    assert [key for path, key in staged.items() if not path.endswith(".json")] == ["alias/uploads"]


def test_keys_without_an_effect_are_refused(server, name):
    with pytest.raises(ClientError, match="Validation.*does not encrypt"):
        create(server, name, None, OnlineStoreConfig=ONLINE_KEY)
    with pytest.raises(ClientError, match="Validation.*not on S3"):
        create(server, name, "alias/offline")


def test_a_refused_key_stops_only_its_own_group_and_loses_no_event(store, proxy, tmp_path):
    def is_accepted(group, user):
        values = record(user_id=str(user), last_trip_time="x" * 10_000, event_time="2026-01-01T00:00:00Z")
        try:
            return runtime.put_record(FeatureGroupName=group, Record=values)
        except ClientError as error:
            assert group == "refused" and "KMS key" in str(error)

    users = lambda group: sorted(int(row["user_id"]) for row in server.rows("sql", "--wait", f"SELECT user_id FROM {group}"))
    proxy.refused = "alias/refused"
    settings = store.settings() | {
        "object_store.url": f"s3://{BUCKET}/refusals", "object_store.s3_endpoint": proxy.url, "backup.kms_key_id": "alias/backup",
        "cluster.shards": 1, "node.change_log_budget_bytes": "512KiB", "node.snapshot_after_entries": 20}
    with Server(tmp_path, settings, KEYS) as server:
        runtime, accepted = server.client("sagemaker-featurestore-runtime", retries=0), []
        for group in ("refused", "working"):
            create(server, group, f"alias/{group}")
        # The events of each group are more than the change log takes.
        for user in range(60):
            assert is_accepted("working", user)
            accepted += [user] if is_accepted("refused", user) else []
            if user % 10 == 9:
                assert users("working") == list(range(user + 1))
        assert 0 < len(accepted) <= 10
        assert "refused: S3 refuses the KMS key: code=KMS.DisabledException" in server.run("status").stdout
        wait = lambda: server.run("sql", "--wait", "SELECT * FROM Refused, working", seconds=2)
        wait_until(lambda: (it := wait()).returncode != 0 and "feature_groups=refused" in it.stderr, 60, "the table in the error")
        server.output("purge", "working", "--record=0")
        server.kill()
        server.start()
        wait_until(lambda: "KMS.DisabledException" in server.run("status").stdout, 60, "another attempt")
        proxy.refused = "nothing"
        assert (users("refused"), users("working")) == (accepted, list(range(1, 60)))
        assert is_accepted("refused", 60)


def test_a_bucket_that_refuses_only_writes_or_only_data_files_is_one_problem(store, proxy, tmp_path):
    settings = store.settings() | {
        "object_store.url": f"s3://{BUCKET}/read-only", "object_store.s3_endpoint": proxy.url, "cluster.shards": 1}
    # The response to a HEAD request has no body, and therefore no error code.
    without_code = f"the object store refuses access: 403 Forbidden: address={proxy.url}"
    sentence = f"{without_code} code=AccessDenied"
    with Server(tmp_path, settings, KEYS) as server:
        create(server, "unwritten", None)
        put(server, "unwritten", ["a"])
        assert server.rows("sql", "--wait", "SELECT user_id FROM unwritten") == [{"user_id": "a"}]
        proxy.is_read_only = True
        put(server, "unwritten", ["b"])
        wait_until(lambda: [it["problem"] for it in server.status()["problems"]] == [sentence], 60, sentence)
        assert server.metric("granary_object_store_failing") == 1
        proxy.is_read_only = False
        wait_until(lambda: server.metric("granary_object_store_failing") == 0, 60, "a probe that succeeds")

        def is_reported():
            failed = server.run("sql", "SELECT user_id FROM unwritten")
            assert failed.returncode == 4, failed.stderr
            assert f"{without_code} path=/{BUCKET}/unwritten/" in failed.stderr.replace(sentence, without_code)
            return server.metric("granary_object_store_failing") == 1 and server.status()["problems"]

        wait_until(lambda: not server.status()["problems"], 60, "the end of the problem")
        proxy.denied_suffix = ".parquet"
        assert [it["problem"] for it in wait_until(is_reported, 60, "the refused reads")] in ([sentence], [without_code])


def test_held_events_arrive_once_despite_two_compactors_a_killed_node_and_a_restore(new_site, proxy):
    def check_other_group(site):
        written = {(key, number) for group, key, number in ledger.writes if group == CACHE}
        assert sorted(site.events(CACHE)) == sorted(written)

    site, ledger = with_groups(new_site("old", 3, {"node.snapshot_after_entries": 10})), Ledger(keys=6)
    second = site.add("compactor").start()
    for proxy.refused, victim in (("alias/people", site.nodes[0]), ("nothing", site.compactor), ("alias/people", site.nodes[1])):
        kill(victim)
        ledger.write_all(site)
        check_other_group(site)
        start(victim)
        ledger.write_all(site)
        if proxy.refused == "nothing":
            ledger.check(site)
    check_other_group(site)
    kill(second, *site.processes)
    proxy.refused, new = "nothing", new_site("new", 1)
    new.await_restore().restore("--yes")
    check_other_group(new.serve())
    ledger.check(new)


def test_an_ingest_gets_past_a_change_log_that_a_refused_group_has_filled(new_site, proxy, tmp_path):
    proxy.refused, rows = "alias/people", tmp_path / "rows.csv"
    site = with_groups(new_site("only", 1, {"node.change_log_budget_bytes": "1MiB"}))
    kill(site.compactor)
    for key in range(80):
        site.call("PutRecord", **secured.person(PEOPLE, id=key, city="x" * 10_000))
    start(site.compactor)
    rows.write_text("id,at,trips\n" + "".join(f"{key},{secured.TIME},1\n" for key in range(1_000)))
    site.online.granary("ingest", f"--group={CACHE}", rows)
    assert len(site.events(CACHE)) == 1_000
    site.call("DeleteFeatureGroup", name=PEOPLE)
    site.offline.granary("offline", "drop", PEOPLE)
    site.wait_until_healthy()


def test_kms_wraps_the_data_keys_and_can_be_given_another_key(store, proxy, tmp_path):
    credentials = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
    kms = boto3.client("kms", "eu-west-1", endpoint_url=store.endpoint, **{k.lower(): v for k, v in credentials.items()})
    old, new = (kms.create_key()["KeyMetadata"]["Arn"] for _ in range(2))
    settings = {"encryption.kms_key_id": old, "encryption.kms_endpoint": proxy.url, "cluster.shards": 1}
    server = Server(tmp_path, settings, credentials)
    only_needs = lambda key: len(json.loads(server.run("status").stdout)["wrapping_keys"].get(key, [])) == 4
    with server:
        create(server, "online", None, OnlineStoreConfig=ONLINE_KEY)
        put(server, "online", ["someone"])
        server.output("sql", "--wait", "SELECT 1")
        wait_until(lambda: only_needs(old), 60, "three nodes and the backup have the key")
    server.settings["encryption.kms_key_id"] = new
    for proxy.refused in (old, new):
        assert server.spawn().process.wait(60) != 0 and f"KMS.DisabledException: key={proxy.refused}" in server.log.read_text()
    for proxy.refused in ("nothing", old):
        with server:
            wait_until(lambda: only_needs(new), 60, "three nodes and the backup have the new key")
            assert "someone" in server.output("get", "online", "someone")
    assert server.granary("backup", "verify", f"--data-dir={server.data_dir}")["is_newest_state_proven"]
