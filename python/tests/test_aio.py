"""The client for asyncio."""

import asyncio

import pandas as pd
import pytest

import granary_client as granary

RECORD = {"user_id": "42", "updated": "2026-01-31T08:30:00Z", "trips": 7}


def test_calls_have_the_results_of_the_other_client(store: granary.DevStore, users: granary.FeatureGroup) -> None:
    async def run() -> None:
        async with granary.AsyncStore(store.endpoint) as client:
            group = await client.feature_group(users.name)
            assert await group.put(RECORD) == granary.PutResult(written=1)
            assert (await group.put(pd.DataFrame([RECORD, {**RECORD, "user_id": "43"}]))).written == 2
            records = await asyncio.gather(*(group.get("42", list(RECORD)) for _ in range(100)))
            assert records == [RECORD] * 100
            assert len(await group.get(["42", "43"])) == 2
            await group.update("42", {"trips": 8, "updated": RECORD["updated"]})
            table = await client.features([f"{users.name}:trips"], {"user_id": ["42", "43"]}).pandas()
            assert table["trips"].tolist() == [8, 7]
            await group.delete("42", RECORD["updated"])
            assert await group.get("42") is None
            assert len(await group.history("42")) == 4
            with pytest.raises(granary.NotFound):
                await client.feature_group("nothing")

    asyncio.run(run())


def test_a_store_can_be_used_by_one_event_loop_after_another(
    store: granary.DevStore, users: granary.FeatureGroup
) -> None:
    client = granary.AsyncStore(store.endpoint)
    for _ in range(2):
        assert asyncio.run(client.feature_group(users.name)).schema == users.schema
