"""The history has the writer of each event in `granary_principal`, and each writer has its own write ids."""

import contextlib

import boto3

from servers import Server, wait_until
from users import create_users, record

WRITERS = ("alice", "bob")
AT = "2025-06-01T00:00:00Z"
RUNTIME = "sagemaker-featurestore-runtime"


@contextlib.contextmanager
def serve(directory):
    keys = directory / "keys"
    keys.write_text("".join(f"KEY_{name} secret-of-{name} {name}\n" for name in (*WRITERS, "cluster")))
    settings = {"auth.access_keys": f"file:{keys}", "auth.administrators": ",".join(WRITERS)}
    environment = {"GRANARY_ACCESS_KEY_ID": "KEY_alice", "GRANARY_SECRET_ACCESS_KEY": "secret-of-alice"}
    with Server(directory, settings, environment) as server:
        yield server


def client(server, service, writer):
    return boto3.client(service, endpoint_url=server.endpoint, region_name="us-east-1",
                        aws_access_key_id=f"KEY_{writer}", aws_secret_access_key=f"secret-of-{writer}")


def user(name):
    return record(user_id=name, trips="1", event_time=AT)


def test_sql_finds_each_event_by_its_writer(tmp_path):
    with serve(tmp_path) as server:
        online = {"EnableOnlineStore": True, "StorageType": "Standard_V2"}
        create_users(client(server, "sagemaker", "alice"), "users", OnlineStoreConfig=online)
        alice, bob = (client(server, RUNTIME, writer) for writer in WRITERS)
        first = {"FeatureGroupName": "users", "RecordIdentifierValueAsString": "a"}
        alice.put_record(FeatureGroupName="users", Record=user("a"))
        bob.update_record(**first, Features=record(trips="2"))
        alice.delete_record(**first, EventTime="2025-06-02T00:00:00Z")
        bob.delete_record(**first, EventTime="2025-06-03T00:00:00Z", DeletionMode="HardDelete")
        bob.batch_write_record(Entries=[{"FeatureGroupName": "users", "Record": user(name)} for name in "bc"])
        # A stream of gRPC, with alice's key.
        (tmp_path / "users.csv").write_text(f"user_id,trips,event_time\nd,1,{AT}\n")
        server.output("ingest", "--group", "users", str(tmp_path / "users.csv"))
        wait_until(lambda: server.rows("sql", "SELECT count(*) AS n FROM users") == [{"n": 7}], 60, "all events")

        def events(writer):
            sql = f"SELECT * FROM users WHERE granary_principal = '{writer}' ORDER BY user_id, write_time"
            return [(row["user_id"], row["granary_operation"], row.get("trips")) for row in server.rows("sql", sql)]

        assert events("alice") == [("a", "put", 1), ("a", "delete", None), ("d", "put", 1)]
        assert events("bob") == [("a", "put", 2), ("a", "reset", None), ("b", "put", 1), ("c", "put", 1)]


def test_a_write_id_counts_within_its_group_record_and_principal(tmp_path):
    with serve(tmp_path) as server:
        for group in ("users", "rides"):
            create_users(client(server, "sagemaker", "alice"), group)

        def put(writer, group, user_id, trips):
            server.environment |= {"GRANARY_ACCESS_KEY_ID": f"KEY_{writer}", "GRANARY_SECRET_ACCESS_KEY": f"secret-of-{writer}"}
            return server.run("put", group, f"user_id={user_id}", f"event_time={AT}", f"trips={trips}", "--write-id", "7" * 32)

        writes = [("alice", "users", "a", 1), ("alice", "rides", "a", 2), ("alice", "users", "b", 3), ("bob", "users", "a", 4)]
        assert [put(*write).returncode for write in writes] == [0] * 4
        # A retry is one also after the group has got another feature and another time to live.
        control = client(server, "sagemaker", "alice")
        control.update_feature_group(FeatureGroupName="users", FeatureAdditions=[{"FeatureName": "new", "FeatureType": "String"}])
        control.update_feature_group(FeatureGroupName="users", OnlineStoreConfig={"TtlDuration": {"Unit": "Weeks", "Value": 9_000}})
        assert [put(*write).returncode for write in writes] == [0] * 4
        reused = put("alice", "users", "a", 5)
        assert reused.returncode == 2 and "write id was already used" in reused.stdout + reused.stderr
        sql = " UNION ALL ".join(
            f"SELECT granary_principal AS writer, '{group}' AS name, user_id, trips FROM {group}" for group in ("users", "rides"))
        assert [tuple(row.values()) for row in server.rows("sql", f"{sql} ORDER BY trips", "--wait")] == writes
