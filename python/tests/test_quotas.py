"""Quotas, and how the client backs off."""

import pytest
from conftest import wait_until

import granary_client as granary


def test_the_client_waits_for_its_quota(store: granary.DevStore, users: granary.FeatureGroup) -> None:
    store.quotas.set(feature_group=users.name, reads_per_second=100, writes_per_second=1_000)
    assert granary.Quota("feature_group", users.name, 100, 1_000, None, None, None) in store.quotas.list()
    keys = [str(key) for key in range(3_000)]
    assert users.put([{"user_id": key, "updated": "2024-01-01T00:00:00Z"} for key in keys]).written == len(keys)
    users.get(keys[:200])
    assert users.get("1") is not None


def test_a_wait_beyond_the_timeout_is_raised(store: granary.DevStore, users: granary.FeatureGroup) -> None:
    store.quotas.set(feature_group=users.name, reads_per_second=1)
    users.get([str(key) for key in range(900)])
    with pytest.raises(granary.Throttled, match="reads_per_second=1") as refused:
        users.get("1")
    assert 600 < refused.value.retry_after < 900
    wait_until(lambda: any(it.name == users.name and it.throttled_per_second for it in store.quotas.usage()), "usage")
    store.quotas.delete(feature_group=users.name)
    assert users.get("1") is None


def test_wrong_arguments_are_refused(store: granary.DevStore) -> None:
    with pytest.raises(granary.InvalidRequest, match="exactly one"):
        store.quotas.set(reads_per_second=1)
    with pytest.raises(granary.InvalidRequest, match="at least 1"):
        store.quotas.set(principal="alice", reads_per_second=-1)
