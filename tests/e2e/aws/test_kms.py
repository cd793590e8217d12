"""A group's KmsKeyId reaches S3 with every object of its table. Where it has no effect, the log says so."""

import io

import pytest

from object_stores import BUCKET, KEYS, Moto, put
from servers import Server, wait_until
from users import create_users


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    store = Moto(tmp_path_factory.mktemp("store"))
    yield store
    store.kill()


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


def test_keys_without_an_effect_are_logged(server, name):
    online = {"EnableOnlineStore": True, "SecurityConfig": {"KmsKeyId": "alias/online"}}
    create(server, name, "alias/offline", OnlineStoreConfig=online)
    wait_until(lambda: warnings(server, "online", name) and warnings(server, "offline", name), 60, "both warnings")
