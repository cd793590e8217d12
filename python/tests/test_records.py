"""Puts and reads of records."""

import datetime as dt
import decimal
import pickle

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import granary_client as granary

DAY = dt.datetime(2026, 1, 31, 8, 30, tzinfo=dt.timezone.utc)


def test_a_record_is_returned_as_it_was_put(users: granary.FeatureGroup) -> None:
    record = {
        "user_id": "42",
        "updated": "2026-01-31T08:30:00Z",
        "trips": 7,
        "rating": 4.5,
        "country": "é",
        "embedding": [0.5, 1.0, -2.0],
        "tags": ["é", "", "b"],
    }
    assert users.put(record) == granary.PutResult(written=1)
    assert users.get("42") == record
    assert users.get(42, ["trips", "country"]) == {"trips": 7, "country": "é"}
    assert users.get("43") is None


def test_values_of_dicts_follow_the_rules_for_columns(users: granary.FeatureGroup) -> None:
    nanos = pd.Timestamp("2026-01-31 09:30:00.000000001", tz="Europe/Berlin")
    users.put(
        {"user_id": 42, "updated": nanos, "trips": np.float32(3), "rating": decimal.Decimal("0.1"), "country": True}
    )
    expected = {"updated": "2026-01-31T08:30:00.000000001Z", "trips": 3, "rating": 0.1, "country": "true"}
    assert users.get("42", list(expected)) == expected
    users.put({"user_id": 42, "updated": dt.datetime.now(dt.timezone.utc), "trips": None, "rating": float("nan")})
    assert users.get("42", ["trips", "rating"]) == {"trips": None, "rating": None}


def test_a_frame_is_returned_as_it_was_put(store: granary.DevStore) -> None:
    rows = 2_500
    random = np.random.default_rng(1)
    frame = pd.DataFrame(
        {
            "id": [f"é{number}" for number in range(rows)],
            "at": pd.Timestamp(DAY) + pd.to_timedelta(random.integers(0, 10**12, rows), "us"),
            "whole": random.integers(-(2**62), 2**62, rows),
            "fraction": random.normal(size=rows),
            "with_missing": np.where(random.random(rows) < 0.3, np.nan, random.normal(size=rows)),
            "city": pd.Categorical(random.choice(["x", "y"], rows)),
        }
    )
    for name, data in {"pandas": frame, "polars": pl.from_pandas(frame), "arrow": pa.Table.from_pandas(frame)}.items():
        group = store.create_feature_group(f"frame_{name}", data, record_identifier="id", event_time="at")
        result = group.put(data)
        assert (result.written, result.refused, result.superseded) == (rows, [], [])
        read = group.get(frame["id"]).pandas()
        assert list(read.columns) == list(frame.columns)
        assert read["at"].equals(frame["at"].dt.as_unit("us"))
        for column in ("id", "whole", "fraction", "with_missing"):
            np.testing.assert_array_equal(read[column], frame[column])
        assert read["city"].tolist() == frame["city"].tolist()


def test_wrong_rows_are_raised_and_the_others_are_written(users: granary.FeatureGroup) -> None:
    frame = pd.DataFrame({"user_id": ["a", None, "c", "d", "e"], "updated": [DAY] * 5, "trips": [1, 2, 3.5, None, 5]})
    frame.loc[4, "updated"] = pd.NaT
    with pytest.raises(granary.RowsRefused, match="3 of 5 rows were refused, the first: row 1: .*other 2 rows") as raised:
        users.put(frame)
    # As a pool of processes returns it.
    result = pickle.loads(pickle.dumps(raised.value))
    assert str(result) == str(raised.value)
    assert result.written == 2
    assert [refused.row for refused in result.refused] == [1, 2, 4]
    assert result.refused[1].reason == 'feature "trips" takes an integer of 64 bits, got "3.5"'
    # An integer that pandas made a float is one again.
    assert users.get(["a", "d"], ["trips"]).dicts() == [{"trips": 1}, {"trips": None}]


def test_wrong_dicts_are_returned_and_the_others_are_written(users: granary.FeatureGroup) -> None:
    rows = [{"user_id": "a", "updated": DAY}, {"user_id": "b", "updated": DAY.replace(tzinfo=None)}, {"user_id": "c"}]
    with pytest.warns(granary.RefusedRowsWarning):
        result = users.put(rows, errors="skip")
    assert result.written == 1
    assert [refused.row for refused in result.refused] == [1, 2]
    assert "has no time zone" in result.refused[0].reason


def test_old_values_are_only_in_the_history(users: granary.FeatureGroup) -> None:
    frame = pd.DataFrame(
        {"user_id": "42", "updated": [DAY, DAY - dt.timedelta(1)], "trips": [2, 1], "tags": [["a"], None]}
    )
    users.put(frame[:1])
    assert users.put(frame[1:]).superseded == [0]
    assert users.get("42", ["trips"]) == {"trips": 2}
    history = users.history("42").pandas()
    assert history["trips"].tolist() == [1, 2]
    assert users.history("4'2").dicts() == []


def test_records_are_updated_deleted_and_listed(users: granary.FeatureGroup) -> None:
    users.put([{"user_id": str(number), "updated": DAY, "trips": number} for number in range(1_500)])
    users.update("7", {"trips": 70})
    assert users.get("7", ["trips"]) == {"trips": 70}
    users.delete("8", DAY)
    assert users.get("8") is None
    assert sorted(users.identifiers(), key=int) == [str(number) for number in range(1_500) if number != 8]


def test_a_table_has_a_row_for_each_identifier(users: granary.FeatureGroup) -> None:
    users.put({"user_id": "a", "updated": DAY, "embedding": [1, 2, 3]})
    table = users.get(["b", "a"], ["user_id", "embedding"])
    assert table.dicts() == [{"user_id": "b", "embedding": None}, {"user_id": "a", "embedding": [1.0, 2.0, 3.0]}]
    assert pl.DataFrame(table).shape == table.polars().shape == (2, 2)


def test_an_existing_group_is_only_returned_if_it_is_the_same(
    store: granary.DevStore, users: granary.FeatureGroup
) -> None:
    keys = {"record_identifier": "user_id", "event_time": "updated"}
    with pytest.raises(granary.AlreadyExists):
        store.create_feature_group(users.name, dict(users.schema.types), **keys)
    again = store.create_feature_group(users.name, dict(users.schema.types), **keys, exist_ok=True)
    assert again.schema == users.schema
    with pytest.raises(granary.AlreadyExists, match="feature 'trips' has type Integral in place of String"):
        store.create_feature_group(users.name, {**users.schema.types, "trips": "String"}, **keys, exist_ok=True)


def test_an_update_sets_a_feature_to_null_in_both_stores(users: granary.FeatureGroup) -> None:
    users.put({"user_id": "7", "updated": "2026-01-31T08:30:00Z", "trips": 5, "rating": 1.5})
    users.update("7", {"trips": None})
    assert users.get("7", ["trips", "rating"]) == {"trips": None, "rating": 1.5}
    assert [(row["trips"], row["rating"]) for row in users.history("7").dicts()] == [(5, 1.5), (None, 1.5)]
    users.expect("rating is not null else refuse")
    for values, message in [
        ({"rating": float("nan")}, "rating is not null"),
        ({"updated": None}, "every record must have"),
    ]:
        with pytest.raises(granary.InvalidRequest, match=message):
            users.update("7", values)


def test_added_features_leave_a_served_model_alone(store: granary.DevStore, users: granary.FeatureGroup) -> None:
    users.put({"user_id": "7", "updated": DAY, "trips": 5})
    service = store.create_feature_service(users.name, [users.name])
    before = store.features(service, {"user_id": "7"}).arrow()
    users.add_features({"address": "Json"})
    users.update("7", {"address": {"city": "Bonn"}, "updated": DAY})
    assert users.get("7", ["trips", "address"]) == {"trips": 5, "address": {"city": "Bonn"}}
    assert store.features(service, {"user_id": "7"}).arrow() == before
    with pytest.raises(granary.InvalidRequest, match="address"):
        users.add_features({"address": "String"})


def test_an_older_handle_learns_the_types_of_added_features(
    store: granary.DevStore, users: granary.FeatureGroup
) -> None:
    handles = iter([store.feature_group(users.name) for _ in range(7)])
    users.add_features({"picture": "Bytes", "address": "Json"})
    record = {"user_id": "7", "updated": DAY, "address": {"city": "Bonn"}}
    for data in (record, [record], pd.DataFrame([record]), pl.DataFrame([record])):
        assert next(handles).put(data).written == 1
    assert next(handles).get("7", ["address"]) == {"address": {"city": "Bonn"}}
    with pytest.raises(granary.InvalidRequest, match="takes bytes, got a text"):
        next(handles).update("7", {"picture": "abcd"})
    next(handles).update("7", {"address": "null"})
    assert users.get("7", ["address"]) == {"address": "null"}


def test_a_write_goes_only_to_its_target(users: granary.FeatureGroup) -> None:
    record = dict.fromkeys(users.schema.types) | {"user_id": "7", "updated": "2024-01-01T00:00:00Z", "trips": 1}
    users.put(record | {"trips": 2}, target="online")
    for data in (record, [record], pl.DataFrame([record])):
        users.put(data, target="offline")
    users.update("7", {"rating": 1.0}, target="online")
    users.delete("7", record["updated"], target="offline")
    assert users.get("7", ["trips"]) == {"trips": 2} and [row["trips"] for row in users.history("7")] == [1, 1, 1, None]
    with pytest.raises(granary.InvalidRequest, match="target"):
        users.put(record, target="both")


def test_a_new_time_to_live_counts_for_later_puts(users: granary.FeatureGroup) -> None:
    now, day = dt.datetime.now(dt.timezone.utc), dt.timedelta(days=1)
    for user, ttl in (("a", day), ("b", None)):
        users.set_ttl(ttl)
        users.put({"user_id": user, "updated": now})
    assert (users.expires_at("a"), users.expires_at("b")) == (now + day, None)
    # A record lives as long as any of its features.
    for user in "ab":
        users.update(user, {"updated": now, "trips": 1}, ttl=2 * day)
    assert (users.expires_at("a"), users.expires_at("b")) == (now + 2 * day, None)
    with pytest.raises(granary.NotFound):
        users.expires_at("c")


def test_every_read_takes_a_consistency(store: granary.DevStore, users: granary.FeatureGroup) -> None:
    record, features = {"user_id": "7", "updated": "2024-01-01T00:00:00Z", "trips": 1}, [f"{users.name}:trips"]
    sessions = [users.put(record).session, users.put([record]).session, users.update("7", {"trips": 1})]
    sessions.append(store.features(features, {"user_id": "7"}).matrix().session)
    assert all(session.tokens[0] for session in sessions)
    for read in (
        lambda level: users.get("7", consistency=level)["trips"],
        lambda level: users.get(["7"], consistency=level).dicts()[0]["trips"],
        lambda level: store.features(features, {"user_id": "7"}, consistency=level).numpy()[0, 0],
    ):
        assert {read(level) for level in (*sessions, granary.Session(), dt.timedelta(seconds=5), "eventual")} == {1}
        for wrong in ("strong", granary.Session((b"only the server can refuse this",))):
            with pytest.raises(granary.InvalidRequest):
                read(wrong)


def test_a_scan_returns_the_online_records_with_their_keys(store: granary.DevStore) -> None:
    rows = [{"user": "a|b", "shop": shop, "at": 1.0, "visits": None} for shop in range(3)]
    group = store.create_feature_group(
        "scanned", rows, record_identifier=["user", "shop"], event_time="at", types={"visits": "Integral"}
    )
    assert len(group.scan()) == 0 and group.scan().columns == list(rows[0])
    group.put(rows)
    group.delete(("a|b", 2), 2.0)
    assert sorted(group.scan(["visits"]), key=lambda row: row["shop"]) == rows[:2]
    assert len(group.scan(limit=1)) == 1 and len(list(group.identifiers(include_deleted=True))) == 3
