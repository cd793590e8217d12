"""The online store forgets short-lived records and gives their space back. Puts, loads and reverts still agree with training."""

import pytest
from botocore.exceptions import ClientError
from servers import Server, wait_until
from test_revert import day, now
from users import create_users, record

SETTINGS = {
    "cluster.shards": "1",
    "node.expiry_interval": "200ms",
    "node.expiry_grace": "0s",
    "node.deleted_key_retention": "0s",
    # A sweep finds only cells that have left the memtable.
    "node.memtable_bytes": "64KiB",
    "compactor.flush_interval": "500ms",
    "compactor.maintenance_interval": "500ms",
}


def test_space_comes_back_and_nothing_forgotten_is_served(tmp_path):
    with Server(tmp_path, SETTINGS) as server:
        control, runtime = server.client("sagemaker"), server.client("sagemaker-featurestore-runtime")
        create_users(control, "users")

        def load(rows):
            path = tmp_path / f"{len(rows)}.csv"
            path.write_text("\n".join(["user_id,event_time,trips,last_trip_time", *rows]))
            server.granary("load", "users", path, "--online")

        def put(user, **more):
            runtime.put_record(FeatureGroupName="users", Record=record(user_id=user, event_time=day(1), trips="1"), **more)

        def set_ttl(value, unit):
            config = {"TtlDuration": {"Unit": unit, "Value": value}}
            control.update_feature_group(FeatureGroupName="users", OnlineStoreConfig=config)

        put("reverted", TargetStores=["OfflineStore"])
        server.granary("delete", "users", "soft", f"--event-time={day(2)}")
        server.granary("delete", "users", "hard", f"--event-time={day(2)}", "--hard")
        runtime.delete_record(FeatureGroupName="users", RecordIdentifierValueAsString="online-only", EventTime=day(2),
                              TargetStores=["OnlineStore"])
        since = now()
        server.granary("delete", "users", "reverted", f"--event-time={day(2)}")
        until = now()
        set_ttl(1, "Seconds")
        load([f"{n},{day(3)},3,{'x' * 1_000}" for n in range(3_000)])

        wait_until(lambda: server.metric("granary_node_sstable_written_bytes_total") > 9_000_000, 120, "the files grow")
        # Each of the three replicas may keep fewer than 1,000 cells, if a sweep has found them too young.
        wait_until(lambda: server.metric("granary_node_cells") <= 3 * 1_000, 120, "the cells are forgotten")
        on_disk = lambda: server.metric("granary_node_sstable_bytes")
        # Of its 3 MB, each may also keep 256 KiB of garbage and 256 KiB of obsolete files.
        wait_until(lambda: on_disk() < 3 * 750_000, 120, "the files shrink")

        set_ttl(10_000, "Weeks")
        with pytest.raises(ClientError, match="watermark, which is 2024-01-03"):
            # The last sweep may not have reached this cell yet. Until then the put loses against the delete.
            wait_until(lambda: put("soft"), 60, "the put is refused")
        read = lambda *at: server.run("get-features", "--with=users:trips", "user_id=soft", *at)
        earlier = read(f"--at={day(1)}")
        assert "has forgotten" in earlier.stdout + earlier.stderr and "has forgotten" not in read().stdout
        load([f"{user},{day(1)},2," for user in ["soft", "online-only", "hard", "new", *range(20)]])
        server.granary("feature-group", "revert", "users", "--written-between", since, until, "--apply")
        get = lambda user: runtime.get_record(FeatureGroupName="users", RecordIdentifierValueAsString=str(user))
        served = [user for user in ["soft", "online-only", "hard", "new", "reverted", *range(20)] if get(user).get("Record")]
        assert served == ["new", "reverted"]

        server.granary("offline", "retention", "users", "1h")
        wait_until(lambda: not server.rows("sql", 'SELECT 1 FROM "users$raw" LIMIT 1'), 60, "the retention")
        (tmp_path / "old.csv").write_text(f"user_id,event_time\nsoft,{day(1)}")
        refusal = server.run("load", "users", tmp_path / "old.csv", "--online").stderr
        assert "has removed the deletes" in refusal and "load only the newer rows" in refusal and "repeat" not in refusal
        assert not get("soft").get("Record")
