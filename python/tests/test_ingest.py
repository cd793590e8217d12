"""Puts of many rows while calls fail."""

import os
import threading
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

import granary_client as granary
from granary_client import ingest
from granary_client.connection import Call, Connection

DAY = pd.Timestamp("2026-01-31 08:30", tz="UTC")


class FaultyConnection(Connection):
    """Sends calls, and raises errors in place of some responses."""

    def __init__(self, endpoint: str, faults: list[granary.GranaryError | None]) -> None:
        super().__init__(endpoint)
        self.faults = faults
        self.calls = 0
        self._lock = threading.Lock()

    def run(self, call: Call[Any]) -> Any:
        response = super().run(call)
        with self._lock:
            self.calls += 1
            fault = self.faults.pop() if self.faults else None
        if fault is not None:
            raise fault
        return response


def frame(rows: int) -> pd.DataFrame:
    return pd.DataFrame({"user_id": [str(row) for row in range(rows)], "updated": DAY, "trips": range(rows)})


def count(store: granary.Store, group: granary.FeatureGroup) -> int:
    return int(store.sql(f"SELECT count(*) AS rows FROM {group.name}").dicts()[0]["rows"])


@pytest.mark.parametrize("as_dicts", [False, True])
def test_rows_are_written_once_when_responses_are_lost(
    store: granary.DevStore, users: granary.FeatureGroup, as_dicts: bool
) -> None:
    faults = [granary.DeadlineExceeded("lost"), granary.Unavailable("lost"), None, granary.Overloaded("slower")]
    users._connection = connection = FaultyConnection(store.endpoint, list(faults))
    data = frame(5_500)
    result = users.put(data.to_dict("records") if as_dicts else data)
    assert (result.written, result.refused, result.superseded) == (5_500, [], [])
    assert connection.calls == 6 + 3
    assert count(store, users) == 5_500


@pytest.mark.parametrize("event_time", ["updated", None])
@pytest.mark.parametrize("form", ["frame", "dicts", "views"])
def test_the_last_row_of_a_record_wins_in_both_stores(
    store: granary.DevStore, form: str, event_time: str | None
) -> None:
    ids = [str(row % 1_000) for row in range(2_500)] + [""]
    data = pd.DataFrame({"user_id": ids, "updated": DAY, "trips": range(2_501)})
    group = store.create_feature_group(
        f"last_{form}_{event_time}", data, record_identifier="user_id", event_time=event_time
    )
    views = pa.Table.from_pandas(data).set_column(0, "user_id", pa.array(ids, pa.string_view()))
    with pytest.warns(granary.RefusedRowsWarning) as warned:
        result = group.put({"frame": data, "dicts": data.to_dict("records"), "views": views}[form], errors="skip")
    assert (result.written, [refused.row for refused in result.refused], warned[0].filename) == (
        2_500,
        [2_500],
        __file__,
    )

    last = data[:-1].drop_duplicates("user_id", keep="last")
    served = store.features([f"{group.name}:trips"], {"user_id": last.user_id}).pandas()
    labels = last[["user_id"]].assign(cut=pd.Timestamp.now("UTC"))
    trained = store.training_set(labels, [f"{group.name}:trips"], cut_off="cut")
    assert list(served.trips) == list(trained.trips) == list(last.trips)


def test_an_interrupted_put_can_be_repeated(store: granary.DevStore, users: granary.FeatureGroup) -> None:
    users._connection = FaultyConnection(store.endpoint, [granary.DeadlineExceeded("lost")] * 100)
    with pytest.raises(granary.PutInterrupted, match="repeat the put with write_id=error.write_id") as raised:
        users.put(frame(3_000), timeout=0.1)
    users._connection = Connection(store.endpoint)
    assert users.put(frame(3_000), write_id=raised.value.write_id).written == 3_000
    assert count(store, users) == 3_000


def test_large_rows_are_sent_in_smaller_batches(users: granary.FeatureGroup, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ingest, "BATCH_BYTES", 100_000)
    users._connection = connection = FaultyConnection(users._connection.endpoint, [])
    assert users.put(frame(1_000).assign(country="x" * 1_000)).written == 1_000
    assert connection.calls > 10


def test_fewer_batches_are_in_flight_after_an_overload() -> None:
    limit = ingest._ConcurrencyLimit()
    limit.slow_down()
    for _ in range(ingest.MAX_IN_FLIGHT // 2):
        limit.acquire()
    waiting = threading.Thread(target=limit.acquire, daemon=True)
    waiting.start()
    waiting.join(0.05)
    assert waiting.is_alive()
    limit.release()
    waiting.join(5)
    assert not waiting.is_alive()


def test_progress_is_printed(users: granary.FeatureGroup, capsys: pytest.CaptureFixture[str]) -> None:
    users.put(frame(10), progress=True)
    assert f"{users.name}: 10 of 10 rows" in capsys.readouterr().err


class LosesLaterRows(Connection):
    """Sends calls, and raises an error in place of the response to each batch from row 20,000 on.

    The write id of the put must end with eight zero bytes, so that the id of each row ends with its position.
    """

    def run(self, call: Call[Any]) -> Any:
        response = super().run(call)
        request = call.request
        write_id = request.entries[0].write_id if hasattr(request, "entries") else request.write_id
        if int.from_bytes(write_id[8:], "big") >= 20_000:
            raise granary.DeadlineExceeded("lost")
        return response


@pytest.mark.parametrize("as_dicts", [False, True])
def test_a_repeated_put_continues_with_the_first_open_row(
    store: granary.DevStore, users: granary.FeatureGroup, as_dicts: bool
) -> None:
    data = frame(30_000)
    data.loc[7, "user_id"] = ""
    data = data.to_dict("records") if as_dicts else data
    users._connection = LosesLaterRows(store.endpoint)
    with pytest.raises(granary.PutInterrupted) as raised:
        users.put(data, timeout=3.0, write_id=os.urandom(8) + bytes(8))
    assert int.from_bytes(raised.value.write_id[16:], "big") == 20_000
    assert (raised.value.written, [refused.row for refused in raised.value.refused]) == (19_999, [7])
    users._connection = Connection(store.endpoint)
    assert users.put(data, write_id=raised.value.write_id).written == 10_000
    assert count(store, users) == 29_999


def test_the_time_of_a_put_is_limited_to_what_the_server_remembers(users: granary.FeatureGroup) -> None:
    with pytest.raises(granary.InvalidRequest, match="at most 600 s"):
        users.put(frame(2), timeout=601)
