"""Expressions of feature services, which are equal online and in training sets, and the errors of definitions."""

import datetime as dt
import json
import urllib.request
from collections.abc import Callable
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

import granary_client as granary

NewName = Callable[[str], str]
AT = dt.datetime(2026, 3, 1, 14, 30, tzinfo=dt.timezone.utc)
KEYS = {"user_id": ["a", "b", "nobody"]}
INPUTS: dict[str, Any] = {"amount": [10.0, 0.0, None], "query": [[1.0, 0.0, 0.0]] * 3}
#: An upgrade of DataFusion that changes one of these values would change what deployed models get.
GOLDEN = {
    "request.amount / u.rating": [2.5, None, None],
    "7 / u.trips": [2, None, None],
    "u.trips * 9223372036854775807": [None, 0, None],
    "u.trips <> 0 AND 9 / u.trips > 2": [True, False, None],
    "coalesce(u.trips, -1)": [3, 0, -1],
    "sqrt(u.rating - 3)": [1.0, None, None],
    "ln(request.amount)": [2.302585092994046, None, None],
    "round(u.rating / 3, 2)": [1.33, 0.0, None],
    "CAST(u.country AS bigint)": [None, 41, None],
    "CASE WHEN u.country IN ('ch', 'de') THEN upper(u.country) || '!' END": ["CH!", None, None],
    "u.country IS DISTINCT FROM 'ch'": [False, True, True],
    "regexp_like(u.country, '^[0-9]+$')": [False, True, None],
    "extract(hour FROM request.time)": [14, 14, 14],
    "to_unixtime(request.time) - to_unixtime(CAST(u.updated AS timestamp))": [52_200.0, 52_200.0, None],
    "date_trunc('day', request.time)": [AT.replace(hour=0, minute=0)] * 3,
    "cosine_distance(u.embedding, request.query)": [0.4, None, None],
    "array_distance(u.embedding, request.query)": [20**0.5, 1.0, None],
    "inner_product(u.embedding, request.query)": [3.0, 0.0, None],
    "array_sort([1, 2], CASE WHEN u.trips = 3 THEN 'DESC' ELSE 'ASC' END)": [[2, 1], [1, 2], [1, 2]],
    "map(['ch', '41'], [1, 2])[u.country]": [1, 2, None],
    "date_trunc(CASE u.trips WHEN 3 THEN 'hour' ELSE 'minute' END, request.time)": [AT.replace(minute=0), AT, AT],
    "encode('a', CASE u.trips WHEN 3 THEN 'hex' WHEN 0 THEN 'base64' END)": ["61", "YQ", None],
    "extract(day FROM to_date('2020-01-02', CASE u.trips WHEN 3 THEN '%Y-%m-%d' ELSE '%Y-%d-%m' END))": [2, 1, 1],
    "-(u.trips - 9223372036854775807 - 1)": [2**63 - 3, None, None],
    "length(rpad(lpad(u.country, 128, '0'), 256, ' '))": [256, 256, None],
    "U.Tags[1]": ["x", None, None],
    "array_transform(u.tags, tag -> length(tag) + u.trips)": [[4, 5], [], None],
    " + ".join(["u.trips"] * 64): [192, 0, None],
}


@pytest.fixture
def users(users: granary.FeatureGroup) -> granary.FeatureGroup:
    names = "user_id", "trips", "rating", "country", "embedding", "tags"
    for row in ("a", 3, 4.0, "ch", [3.0, 4.0, 0.0], ["x", "yz"]), ("b", 0, 0.0, "41", [0.0] * 3, list[str]()):
        users.put({**dict(zip(names, row)), "updated": "2026-03-01T00:00:00Z"})
    return users


def define(store: granary.Store, name: str, users: granary.FeatureGroup, items: str) -> granary.FeatureService:
    head = f"CREATE OR REPLACE FEATURE SERVICE {name} (amount Fractional, query Vector<3>)"
    return store.define(f"{head} AS SELECT {items} FROM {users.name} AS u KEY (user_id)").services[name]


def test_golden_values(store: granary.DevStore, users: granary.FeatureGroup, new_name: NewName) -> None:
    service = define(store, new_name("golden"), users, ", ".join(f"{sql} AS e{n}" for n, sql in enumerate(GOLDEN)))
    served = store.features(service, KEYS, inputs=INPUTS, at=AT).arrow()
    assert dict(zip(GOLDEN, served.to_pydict().values(), strict=True)) == GOLDEN
    labels = pa.table({**KEYS, **INPUTS, "t": [AT] * 3})
    assert store.training_set(labels, service=service, cut_off="t").drop_columns(labels.column_names) == served
    for row, expected in enumerate(served.to_pylist()):
        keys, inputs = ({name: [values[row]] for name, values in lists.items()} for lists in (KEYS, INPUTS))
        assert store.features(service, keys, inputs=inputs, at=AT).arrow().to_pylist() == [expected]


def test_an_expression_sees_the_default_of_a_feature(
    store: granary.DevStore, users: granary.FeatureGroup, new_name: NewName
) -> None:
    items = "u.rating DEFAULT -2, u.embedding DEFAULT [2, 0, 0], request.amount / u.rating AS ratio, u.embedding[1] AS first"
    service, inputs = define(store, new_name("defaults"), users, items), INPUTS | {"amount": [8.0] * 3}
    served = store.features(service, KEYS, inputs=inputs).arrow()
    assert served.select(["ratio", "first"]).to_pydict() == {"ratio": [2, None, -4], "first": [3, 0, 2]}
    labels = pa.table({**KEYS, **inputs, "t": [AT] * 3})
    assert store.training_set(labels, service=service, cut_off="t").drop_columns(labels.column_names) == served


def test_all_formats_have_the_order_of_the_statement(
    store: granary.DevStore, users: granary.FeatureGroup, new_name: NewName
) -> None:
    name, items = new_name("order"), "u.rating * 2 AS twice, u.embedding AS e, request.amount, u.trips"
    service, labels = define(store, name, users, items), pa.table({**KEYS, **INPUTS, "t": [AT] * 3})
    assert (define(store, name, users, items).version, list(service.expressions)) == (1, ["twice", "amount"])
    expected = [[8, 3, 4, 0, 10, 3], [0] * 6, [np.nan] * 6]
    served = store.features(name, KEYS, inputs=INPUTS).matrix()
    trained = store.training_matrix(labels, name, cut_off="t", name=name)
    assert served.names == trained.names == ["twice", "e[0]", "e[1]", "e[2]", "amount", "u__trips"]
    np.testing.assert_array_equal([served.values, trained.values], [expected] * 2)

    body = json.dumps({"feature_service": name, "entities": KEYS | INPUTS}).encode()
    feast = json.load(urllib.request.urlopen(f"{store.endpoint}/get-online-features", body))
    assert feast["metadata"]["feature_names"] == ["user_id", "twice", "e", "amount", "u__trips"]
    assert [column["values"][0] for column in feast["results"]] == ["a", 8, [3, 4, 0], 10, 3]
    spine = "SELECT 'a' AS user_id, now() AS t, 1.5 AS amount, [1.0, 0.0, 0.0] AS query"
    joined = store.sql(f"SELECT twice FROM point_in_time_join(({spine}), 't', feature_service('{name}'))")
    assert joined.dicts() == [{"twice": 8}]

    with pytest.raises(granary.InvalidRequest, match="CREATE OR REPLACE"):
        store.create_feature_service(name, [f"{users.name}:trips"])
    assert define(store, name, users, "u.rating * 3 AS twice").version == 2
    assert [store.features(it, KEYS, inputs=INPUTS).numpy()[0, 0] for it in (f"{name}@1", name)] == [8, 12]
    assert store.rebuild_training_set(name).arrow()["twice"].to_pylist() == [8, 0, None]
    store.delete_training_set(name)
    for wrong in {"amount": 1}, INPUTS | {"more": 1}, INPUTS | {"amount": "much"}, INPUTS | {"query": [[1.0]]}:
        with pytest.raises(granary.InvalidRequest, match="request input"):
            store.features(name, KEYS, inputs=wrong).numpy()


def test_the_depth_of_types_is_bounded_in_queries_and_definitions(
    store: granary.DevStore, users: granary.FeatureGroup, new_name: NewName
) -> None:
    wide = ", ".join(f"f{n} List(Int64)" for n in range(100))
    refused = {f"arrow_cast(NULL, 'Struct({wide})')": "100 pairs", f"arrow_try_cast(NULL, 'Struct({wide})')": "100 pairs"}
    for sql, message in (refused | {f"{'(' * 101}1{')' * 101}": "100 levels"}).items():
        with pytest.raises(granary.InvalidRequest, match=message):
            store.sql(f"SELECT {sql}", wait=False)
        with pytest.raises(granary.InvalidRequest, match=message):
            define(store, new_name("deep"), users, f"u.trips, {sql} AS x")


def test_a_wrong_definition_names_its_place_and_changes_nothing(
    store: granary.DevStore, users: granary.FeatureGroup, new_name: NewName
) -> None:
    name = new_name("unborn")
    view = f"CREATE FEATURE VIEW {name} AS SELECT country, {{}} FROM {users.name} GROUP BY country"
    service = f"CREATE FEATURE SERVICE {name} AS SELECT {{}} FROM {users.name} AS u"
    good = view.format("count(*) OVER last ('1h') AS n").replace(name, f"{name}_good")
    for statement, part, advice in [
        (view, "sum(»trps) OVER last ('1h') AS n", "trips"),
        (view, "»sum(country) OVER last ('1h') AS n", "CAST"),
        (view, "»median(trips) OVER last ('1h') AS n", "approx_distinct"),
        (view, "»count(DISTINCT trips) OVER last ('1h') AS n", "write approx_distinct"),
        (view, "sum(trips) »AS n", "OVER last"),
        (view, "sum(trips) OVER last ('1h', »'91d') AS n", "'90d'"),
        (view, "sum(trips) OVER last (»'1 hour') AS n", "such as '90s'"),
        (view, "sum(trips) OVER last ('1h') »/ 2 AS n", "a feature service can compute"),
        (view, "last(trips, »33) OVER last ('1h') AS n", "1 to 32"),
        (view, "count(*) FILTER (WHERE »trips) OVER last ('1h') AS n", "a condition"),
        (view, "»user_id, count(*) OVER last ('1h') AS n", "GROUP BY"),
        (service, "»u.trips * random() AS x", "would differ between training and serving"),
        (view + " HAVING »n > 1", "count(*) OVER last ('1h') AS n", "remove HAVING"),
        (view, "»last(trips ORDER BY rating) OVER last ('1h') AS n", "remove ORDER BY"),
        (service, "»now() AS x", "request.time"),
        (service, "»array_transform(u.tags, tag -> random()) AS x", "would differ"),
        (service, "»sum(u.trips) AS x", "one row at a time"),
        (service, "»(SELECT 1) AS x", "one row at a time"),
        (service, "»repeat('x', u.trips) AS x", "must be a constant"),
        (service, "»repeat(repeat('x', 200), 200) AS x", "nest fewer calls"),
        (service, "»array_transform(range(200), n -> repeat('x', 200)) AS x", "nest fewer calls"),
        (view, "count(*) FOR country IN ('ch', »'a b') OVER last ('1h') AS n", "add AS"),
        (view, "count(*) FOR country IN (»user_id) OVER last ('1h') AS n", "a constant"),
        (service, "'ü' || »request.text AS x", "declare the request input"),
        (service, "»u.trips + 1", "add AS"),
        (service, "1 + »trips AS x", "with its group"),
        (service, "u.trips AS x, »u.rating + 1 AS x", "another name"),
    ]:
        wrong = statement.format(part)
        with pytest.raises(granary.InvalidRequest, match=f"line 2, column {wrong.index('»') + 1}: .*{advice}"):
            store.define(good + ";\n" + wrong.replace("»", ""))
    with pytest.raises(granary.GranaryError, match="is defined twice"):
        store.define(";".join(view.format(f"count(*) OVER last ('{window}') AS n") for window in ("1h", "2h")))
    assert store.feature_groups(name) == []


def test_too_many_steps_give_null_online_and_offline(store: granary.DevStore, new_name: NewName) -> None:
    group, view, service = new_name("texts"), new_name("distances"), new_name("compared")
    store.define(f"""
        CREATE FEATURE GROUP {group} (id String KEY, at Timestamp EVENT TIME, a String, b String);
        CREATE FEATURE VIEW {view} AS SELECT id, max(levenshtein(a, b)) OVER last ('1h') AS d FROM {group} GROUP BY id;
        CREATE FEATURE SERVICE {service} AS SELECT levenshtein(t.a, t.b) AS d FROM {group} AS t KEY (id)""")
    now, lengths = dt.datetime.now(dt.timezone.utc), {"above": 2001, "short": 10}
    rows = [{"id": id, "at": now - dt.timedelta(minutes=5), "a": "a" * n, "b": "a" * 2000} for id, n in lengths.items()]
    store.feature_group(group).put(rows, wait_for_views=True)
    keys, expected = {"id": list(lengths)}, [None, 1990]
    labels = pa.table({**keys, "t": [now] * 2})
    assert store.features(service, keys).arrow()["d"].to_pylist() == expected
    assert store.training_set(labels, service=service, cut_off="t")["d"].to_pylist() == expected
    assert [store.feature_view(view).get(id)["d_1h"] for id in lengths] == expected
    assert store.training_set(labels, [f"{view}:d_1h"], cut_off="t").columns[-1].to_pylist() == expected
    tried = store.sql(f"SELECT TRY(levenshtein(a, b)) AS d FROM {group} ORDER BY id")
    assert [row["d"] for row in tried.dicts()] == expected
    with pytest.raises(granary.InvalidRequest, match="too long to compare"):
        store.sql(f"SELECT id FROM {group} WHERE levenshtein(a, b) > 0")
