"""Purges, and deleted feature groups."""

import datetime as dt
import hashlib

import pyarrow as pa
import pytest

import granary_client as granary

NOW = dt.datetime.now(dt.timezone.utc).replace(microsecond=0)


def test_a_record_is_purged_also_from_a_deleted_group_which_is_then_dropped(
    store: granary.DevStore, users: granary.FeatureGroup
) -> None:
    users.put([{"user_id": user, "updated": NOW} for user in ("ann-4711", "bob-4711", "cem-4711")])
    receipt = users.purge("ann-4711")
    assert receipt.record_hashes == [hashlib.sha256(f"{users.name}\0ann-4711".encode()).hexdigest()]
    assert (receipt.erased_rows, list(users.identifiers()).count("ann-4711")) == (1, 0) and receipt.not_reached
    assert receipt.in_backup_until and receipt.in_backup_until > NOW + dt.timedelta(days=7)
    backup = store.backup_status()
    assert backup.is_enabled and backup.restorable and backup.base_bytes > 0

    store.delete_feature_group(users.name)
    [kept] = [group for group in store.deleted_feature_groups() if group.name == users.name]
    assert kept.rows == 2 and kept.deleted_at >= NOW
    job = store.purge(users.name, "cem-4711", detach=True)
    assert store.wait_for_job(job.id).outcome["erased_rows"] == 1
    receipt = store.purge(users.name, pa.array(["bob-4711"]))
    assert (receipt.erased_rows, receipt.deleted_feature_group_ids) == (1, [kept.id])

    assert store.drop_feature_group(users.name) == [kept.id]
    assert users.name not in [group.name for group in store.deleted_feature_groups()]
    with pytest.raises(granary.NotFound, match="no deleted feature group"):
        store.drop_feature_group(users.name)
    with pytest.raises(granary.NotFound):
        store.purge(users.name, "cem-4711")
