"""Keys, look-backs, times to live and large integers: a read and a training set at the present time agree."""

import datetime as dt
import decimal
from collections.abc import Callable
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import granary_client as granary

HOUR = dt.timedelta(hours=1)
LARGE = 2**60 + 1


def ago(time: dt.timedelta) -> pd.Timestamp:
    return pd.Timestamp.now("UTC") - time


@pytest.fixture(scope="module", autouse=True)
def shop(store: granary.DevStore) -> None:
    """Buyers and items with the same identifiers."""
    buyers = pd.DataFrame(
        {"user_id": [1, 2, 2**24], "seen": [ago(HOUR), ago(10 * HOUR), ago(HOUR)], "age": [30, 40, 50], "card": LARGE}
    )
    store.create_feature_group("buyers", buyers, record_identifier="user_id", event_time="seen").put(buyers)
    items = pd.DataFrame({"item_id": [1, 2, 3], "listed": [ago(HOUR), ago(10 * HOUR), ago(240 * HOUR)], "price": 9.5})
    store.create_feature_group("items", items, record_identifier="item_id", event_time="listed", ttl=24 * HOUR).put(items)


def both(store: granary.DevStore, features: Any, keys: dict[str, Any], **options: Any) -> pd.DataFrame:
    """The features that are served, which must be those of a training set."""
    served = store.features(features, keys, **options).pandas()
    labels = pd.DataFrame(keys).assign(now=pd.Timestamp.now("UTC"))
    chosen = {"features": features} if isinstance(features, list) else {"service": features}
    trained = store.training_set(labels, cut_off="now", **chosen, **options)
    pd.testing.assert_frame_equal(trained.drop(columns=labels.columns), served)
    return served


def values(column: pd.Series) -> list[Any]:
    return [None if pd.isna(value) else value for value in column]


def test_an_expired_value_is_missing_unless_the_ttl_is_ignored(store: granary.DevStore) -> None:
    assert values(both(store, ["items:price"], {"item_id": [2, 3]})["price"]) == [9.5, None]
    labels = pd.DataFrame({"item_id": [3, 3], "now": [ago(230 * HOUR), ago(0 * HOUR)]})
    assert values(store.training_set(labels, ["items:price"], cut_off="now")["price"]) == [9.5, None]
    assert values(store.training_set(labels, ["items:price"], cut_off="now", ignore_ttl=True)["price"]) == [9.5, 9.5]


def test_each_group_has_its_own_look_back(store: granary.DevStore) -> None:
    features, keys, look_back = ["buyers:age", "items:price"], {"user_id": [1, 2], "item_id": [1, 2]}, {"items": 2 * HOUR}
    service = store.create_feature_service("fresh_prices", features, look_back=look_back)
    for read in (both(store, features, keys, look_back=look_back), both(store, service, keys)):
        assert (values(read["age"]), values(read["price"])) == ([30, 40], [9.5, None])
    assert values(both(store, features, keys, look_back=2 * HOUR)["age"]) == [30, None]
    assert store.features(service, keys).matrix().found.tolist() == [[True, True], [True, False]]
    assert store.create_feature_service("fresh_prices", features).version == 2
    with pytest.raises(granary.InvalidRequest, match="its own keys and look-backs"):
        store.features(service, keys, look_back=HOUR)


def test_keys_are_matched_by_name(store: granary.DevStore) -> None:
    features = ["buyers:age", "items:price"]
    for wanted in (features, store.create_feature_service("by_name", features)):
        with pytest.raises(granary.InvalidRequest, match='no list of keys named "item_id"'):
            store.features(wanted, {"user_id": [1]}).numpy()
        read = both(store, wanted, {"ITEM_ID": [4, 1], "user_id": [1, 4], "unused": [2, 2]})
        assert (values(read["age"]), values(read["price"])) == ([30, None], [None, 9.5])


@pytest.mark.parametrize(
    "keys", [[1, None], [1.0, np.nan], ["001", None], ["1.0", "x"], [decimal.Decimal(1), None], np.float32([1, np.nan])]
)
def test_a_key_is_a_value_or_null(store: granary.DevStore, keys: Any) -> None:
    assert values(both(store, ["buyers:age"], {"user_id": keys})["age"]) == [30, None]
    assert store.feature_group("buyers").get(keys).arrow().select(["user_id", "age"]).to_pydict() == {
        "user_id": [1, None],
        "age": [30, None],
    }


def test_a_whole_group_has_the_same_columns(store: granary.DevStore) -> None:
    for wanted in (["buyers"], store.create_feature_service("whole", ["buyers"])):
        assert list(both(store, wanted, {"user_id": [1]}).columns) == ["seen", "age", "card"]


def test_a_label_with_the_name_of_a_feature_gets_a_warning(store: granary.DevStore) -> None:
    labels = pd.DataFrame({"user_id": [1], "now": ago(0 * HOUR), "age": 0})
    with pytest.warns(UserWarning, match="buyers__age"):
        store.training_set(labels, ["buyers:age"], cut_off="now")


def test_large_integers_stay_exact_next_to_missing_ones(store: granary.DevStore) -> None:
    assert values(both(store, ["buyers:card"], {"user_id": [1, 4]})["card"]) == [LARGE, None]
    assert values(store.feature_group("buyers").get([1, 4]).pandas()["card"]) == [LARGE, None]
    selected = store.sql("SELECT card FROM buyers WHERE user_id = 1 UNION ALL SELECT NULL ORDER BY 1")
    assert values(selected.pandas()["card"]) == [LARGE, None]


@pytest.mark.parametrize(
    "keys",
    [np.float32([2**24 + 1]), pl.Series([2.0**24], dtype=pl.Float32), pa.array([2.0**24], pa.float32()), [float(LARGE)]],
)
def test_a_float_that_may_be_a_neighbour_is_refused(store: granary.DevStore, keys: Any) -> None:
    with pytest.raises(granary.InvalidRequest, match="lost digits"):
        store.features(["buyers:age"], {"user_id": keys}).numpy()
    labels = pl.DataFrame({"user_id": keys, "now": [ago(0 * HOUR)]})
    with pytest.raises(granary.InvalidRequest, match="lost digits"):
        store.training_set(labels, ["buyers:age"], cut_off="now")


def test_a_float_among_categories_is_refused_too(store: granary.DevStore) -> None:
    keys = np.float32([2**24 + 1])
    for encoded in (pd.Series(keys).astype("category"), pa.array(keys).dictionary_encode()):
        with pytest.raises(granary.InvalidRequest, match="lost digits"):
            store.features(["buyers:age"], {"user_id": encoded}).numpy()


def test_a_date_is_a_cut_off_and_a_signed_element_is_a_number(store: granary.DevStore, new_name: Callable[[str], str]) -> None:
    types = {"id": "String", "at": "String", "counts": "List[Integral]"}
    group = store.create_feature_group(new_name("signed"), types, record_identifier="id", event_time="at")
    group.put({"id": "a", "at": "2026-01-01T12:00:00Z", "counts": ["+1", "2"]})
    labels = pa.table({"id": ["a", "a"], "day": [dt.date(2026, 1, 1), dt.date(2026, 1, 2)]})
    assert store.training_set(labels, [f"{group.name}:counts"], cut_off="day")["counts"].to_pylist() == [None, [1, 2]]


def test_a_decimal_without_a_fraction_is_an_integer(store: granary.DevStore, new_name: Callable[[str], str]) -> None:
    large = pa.array([decimal.Decimal(LARGE)], pa.decimal128(38, 0))
    table = pa.table({"id": large, "at": [ago(HOUR)], "n": large})
    group = store.create_feature_group(new_name("decimals"), table, record_identifier="id", event_time="at")
    assert (group.schema.types["id"], group.schema.types["n"]) == ("Integral", "Integral")
    group.put(table)
    assert both(store, [f"{group.name}:n"], {"id": large.to_pylist()})["n"].tolist() == [LARGE]


def test_floats_that_may_have_lost_digits_are_no_integers(store: granary.DevStore, new_name: Callable[[str], str]) -> None:
    types = {"id": "Integral", "at": "String", "n": "Integral", "ids": "List[Integral]", "x": "Fractional"}
    group = store.create_feature_group(new_name("exact"), types, record_identifier="id", event_time="at")
    row = pd.DataFrame({"id": [1], "at": ago(HOUR)})
    wrong = [
        row.assign(id=np.float32([2**24 + 1])),
        row.assign(n=[float(LARGE)]),
        row.assign(ids=[[float(LARGE)]]),
        row.assign(x=[LARGE]),
    ]
    for frame in wrong:
        for write in (group.put, group.load):
            with pytest.raises(granary.GranaryError, match="lost digits|exactly"):
                write(frame)
    assert list(group.identifiers()) == []


def test_what_is_written_as_a_string_identifier_is_found_by_the_same_value_or_refused(
    store: granary.DevStore, new_name: Callable[[str], str]
) -> None:
    rows = pd.DataFrame({"id": ["5"], "at": [1_780_272_000.0], "n": [1]})
    group = store.create_feature_group(new_name("texts"), rows, record_identifier="id", event_time="at")
    group.put(rows)
    decimals = rows.assign(id=[decimal.Decimal("5.00")], n=[2])
    group.put(decimals)
    assert [row["n"] for row in store.features([group.name], {"id": decimals["id"]}).arrow().to_pylist()] == [2]
    for wrong, reason in [
        (rows.assign(id=[5.0]), "is given as a float"),
        ({"id": 5.0, "at": 1_780_272_000}, "is given as a float"),
        (rows.assign(at=[202606]), "looks like the month"),
        (rows.astype({"at": "float32"}), "may have lost digits"),
        ({"id": "5", "at": np.float32(1_780_272_000)}, "may have lost digits"),
    ]:
        with pytest.raises(granary.InvalidRequest, match=reason):
            group.put(wrong)  # type: ignore[call-overload]


@pytest.mark.parametrize("way", ["put", "load"])
def test_a_fractional_event_time_that_was_read_reaches_its_record(store: granary.DevStore, way: str) -> None:
    # The nearest doubles of these times are earlier for about half of the records.
    keys = [f"r{number}" for number in range(8)]
    rows = pa.table({"id": keys, "t": [f"1700000000.{123456000 + 31 * number}" for number in range(8)], "v": [1] * 8})
    example = pa.table({"id": ["r"], "t": [1700000000.5], "v": [1]})
    group = store.create_feature_group(f"nanos_{way}", example, record_identifier="id", event_time="t")
    group.put(rows) if way == "put" else group.load(rows, online=True)
    times = group.get(keys).arrow()["t"].to_pylist()
    trained = store.training_set(pd.DataFrame({"id": keys, "at": times}), cut_off="at", features=[f"{group.name}:v"])
    assert trained["v"].tolist() == [1] * 8
    assert store.sql(f"SELECT t FROM {group.name} ORDER BY id").arrow()["t"].to_pylist() == times
    for key, time in zip(keys, times):
        group.delete(key, time)
        assert group.get(key) is None


def test_a_feature_that_is_named_twice_is_neither_trained_nor_served(store: granary.DevStore) -> None:
    twice, labels = ["buyers:age as a", "buyers:age as b"], pa.table({"user_id": [1], "cut": [ago(HOUR)]})
    with pytest.raises(granary.InvalidRequest, match="named twice"):
        store.training_set(labels, twice, cut_off="cut")
    with pytest.raises(granary.InvalidRequest, match="named twice"):
        store.features(twice, {"user_id": [1]}).arrow()
