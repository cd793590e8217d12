"""Serving logs have what was served, and the skew that is measured is the skew that the tests have caused."""

import datetime as dt
from collections.abc import Callable
from typing import Any

import pyarrow as pa
import pytest
from test_types import ROWS, TYPES, random_table

import granary_client as granary

NewName = Callable[[str], str]
HOUR = dt.timedelta(hours=1)


def now() -> dt.datetime:
    return dt.datetime.now(dt.timezone.utc)


def logged(store: granary.Store, log: str, columns: list[str]) -> list[dict[str, Any]]:
    """The rows in the order of the reads and their entities."""
    names = ", ".join(f'"{name}"' for name in columns)
    return store.sql(f"SELECT {names} FROM {log} ORDER BY served_at, CAST(split_part(log_id, '-', 2) AS bigint)").dicts()


def causes_by_feature(report: granary.SkewReport) -> dict[str, dict[str, int]]:
    return {name: skew.causes for name, skew in report.features.items() if skew.causes}


def test_each_cause_is_counted_for_the_features_that_it_has_changed(store: granary.DevStore, new_name: NewName) -> None:
    types, began = {"id": "Integral", "at": "Timestamp", "score": "Integral", "city": "String"}, now()
    users = store.create_feature_group(new_name("skewed"), types, record_identifier="id", event_time="at")
    users.update_tags({"granary_horizon": "1d"})

    def put(ids: range, age: dt.timedelta, score: int, **options: Any) -> None:
        users.put([{"id": id, "at": began - age, "score": score, "city": "Bern"} for id in ids], **options)

    service = store.create_feature_service(new_name("model"), [f"{users.name}:score", f"{users.name}:city"])
    with pytest.raises(granary.NotFound, match="has no serving log"):
        store.measure_skew(service)
    described = store.set_serving_log(service, 1.0)
    assert (described.serving_log, described.logged_share) == (f"{service.name}_v1_log", 1.0)

    put(range(100), 3 * HOUR, 1)
    put(range(0, 3), -HOUR, 2)
    put(range(10, 15), 2 * HOUR, 3, target="online")
    store.features(service, {"id": list(range(102))}).arrow()
    put(range(20, 27), HOUR, 4)
    put(range(100, 101), HOUR, 4)
    put(range(30, 41), 3 * HOUR, 5)
    users.delete(50, began - HOUR)
    # Neither a later event, nor an event that is older than the served event, changes a training set.
    users.put([{"id": id, "at": now(), "score": 6, "city": "Bern"} for id in range(60, 70)])
    put(range(70, 80), 4 * HOUR, 7)

    report = store.measure_skew(service)
    causes = {"future_event": 3, "one_store": 5, "late_data": 8, "correction": 12}
    assert (report.service, report.logged_rows, report.total.compared_rows) == (f"{service.name}@1", 102, 102)
    assert (report.total.differing_rows, report.total.causes, report.features["score"].causes) == (28, causes, causes)
    assert report.features["city"].causes == {"late_data": 1, "correction": 1}
    example = report.total.examples["future_event"]
    assert store.sql(f"SELECT score FROM {described.serving_log} WHERE log_id = '{example}'").dicts() == [{"score": 2}]
    assert store.measure_skew(service, until=began).logged_rows == 0


def test_a_log_has_what_was_served_and_nothing_differs_by_itself(store: granary.DevStore, new_name: NewName) -> None:
    things, routes, trips, view, service = (new_name(it) for it in ("things", "routes", "trips", "recent", "everything"))
    table = random_table("t")
    store.create_feature_group(things, TYPES, record_identifier="id", event_time="at").put(table)
    store.define(f"""
        CREATE FEATURE GROUP {routes} (city String KEY, line Integral KEY, at Timestamp EVENT TIME, km Fractional) WITH (ttl = '1d');
        CREATE FEATURE GROUP {trips} (trip Integral KEY, at Timestamp EVENT TIME, id String, fare Fractional);
        CREATE FEATURE VIEW {view} AS SELECT id, sum(fare) OVER last ('24h') AS spent FROM {trips} GROUP BY id;
        CREATE FEATURE SERVICE {service} (amount Fractional) AS
        SELECT {things}.*, out.km DEFAULT -1, back.km, {view}.spent_24h, request.amount / out.km AS price, request.time AS asked
        FROM {routes} AS out, {routes} AS back KEY (city, line_back) LOOK BACK '2h'""")
    ages = {1: HOUR, 2: 3 * HOUR, 3: 30 * HOUR}
    store.feature_group(routes).put([{"city": "Bern", "line": n, "at": now() - age, "km": 2.0 * n} for n, age in ages.items()])
    store.feature_group(trips).put({"trip": 1, "at": now() - HOUR, "id": "t1", "fare": 7.5}, wait_for_views=True)
    log = store.set_serving_log(service, 1.0, to=new_name("answers")).serving_log
    assert log

    lines = [[1, 2, 3, 4, None][row % 5] for row in range(ROWS + 2)]
    keys = {"id": [*table["id"].to_pylist(), "nobody", None], "city": ["Bern"] * len(lines), "line": lines, "line_back": lines[::-1]}
    served = store.features(service, keys, inputs={"amount": 9.0}).arrow()
    store.features(service, keys, inputs={"amount": 9.0}, consistency="eventual").arrow()
    report = store.measure_skew(service)
    assert (report.total.compared_rows, causes_by_feature(report)) == (2 * len(lines), {})
    names = list(report.features)
    assert len(names) == served.num_columns
    assert logged(store, log, names)[: len(lines)] == served.rename_columns(names).to_pylist()
    assert logged(store, log, list(keys)) == 2 * pa.table(keys).to_pylist()

    store.feature_group(trips).put({"trip": 2, "at": now() - HOUR, "id": "t2", "fare": 1.0})
    late = store.measure_skew(service, until=report.until)
    assert causes_by_feature(late) == {"spent_24h": {"late_data": 2}}


def test_a_window_tells_late_events_from_corrections_and_purges(store: granary.DevStore, new_name: NewName) -> None:
    source, view, service, began = new_name("sales"), new_name("turnover"), new_name("shops"), now()
    store.define(f"""
        CREATE FEATURE GROUP {source} (sale String KEY, at Timestamp EVENT TIME, shop String, amount Integral);
        CREATE FEATURE VIEW {view} AS SELECT shop, sum(amount) OVER last ('2h', '24h') AS sold FROM {source} GROUP BY shop;
        CREATE FEATURE SERVICE {service} AS SELECT {view}.sold_2h, {view}.sold_24h, 2 * {view}.sold_24h AS doubled""")
    sales = store.feature_group(source)

    def put(sale: str, shop: str, amount: int, hours: int = 1) -> None:
        sales.put({"sale": sale, "at": began - hours * HOUR, "shop": shop, "amount": amount}, wait_for_views=True)

    shops = ["late", "late_twice", "rewritten", "deleted", "moved_from", "moved_to", "both", "purged", "same"]
    for shop in shops:
        put(shop, shop, 10)
    sales.delete("deleted_before", began - HOUR)
    put("put_again", "put_again", 1)
    sales.delete("put_again", began - HOUR)
    store.feature_view(view).wait()
    store.set_serving_log(service, 1.0)
    store.features(service, {"shop": [*shops, "deleted_before", "put_again"]}).arrow()
    put("deleted_before", "deleted_before", 1)
    put("put_again", "put_again", 1)
    put("new", "late", 1)
    put("newer", "late_twice", 1)
    put("newer", "late_twice", 2)
    put("rewritten", "rewritten", 11)
    sales.delete("deleted", began - HOUR)
    put("moved_from", "moved_to", 10)
    put("both", "both", 11)
    put("old", "both", 1, hours=5)
    put("same", "same", 10)

    report = store.measure_skew(service)
    long_window = {"late_data": 5, "correction": 4}
    expected = {"sold_2h": {"late_data": 4, "correction": 5}, "sold_24h": long_window, "doubled": long_window}
    assert causes_by_feature(report) == expected
    sales.purge(["purged"])
    with_purge = {name: causes | {"purge_or_lag": 1} for name, causes in expected.items()}
    assert causes_by_feature(store.measure_skew(service, until=report.until)) == with_purge


def test_an_expression_blames_the_input_whose_value_has_changed(store: granary.DevStore, new_name: NewName) -> None:
    source, view, shops, service, began = new_name("sales"), new_name("turnover"), new_name("shops"), new_name("rents"), now()
    store.define(f"""
        CREATE FEATURE GROUP {source} (sale String KEY, at Timestamp EVENT TIME, shop String, amount Integral);
        CREATE FEATURE GROUP {shops} (shop String KEY, at Timestamp EVENT TIME, staff Integral, rent Integral);
        CREATE FEATURE VIEW {view} AS SELECT shop, sum(amount) OVER last ('24h') AS sold FROM {source} GROUP BY shop;
        CREATE FEATURE SERVICE {service} AS SELECT {shops}.staff, {view}.sold_24h - {shops}.rent AS profit""")

    def sell(sale: str, shop: str, amount: int) -> None:
        store.feature_group(source).put({"sale": sale, "at": began - HOUR, "shop": shop, "amount": amount}, wait_for_views=True)

    def rent(shop: str, hours: int, rent: int, staff: int = 1) -> None:
        store.feature_group(shops).put({"shop": shop, "at": began - hours * HOUR, "rent": rent, "staff": staff})

    names = ["sale_corrected", "rent_corrected", "rent_late", "sale_late"]
    for shop in names:
        sell(shop, shop, 10)
        rent(shop, 3, 5)
    store.set_serving_log(service, 1.0)
    store.features(service, {"shop": names}).arrow()
    sell("sale_corrected", "sale_corrected", 11)
    rent("sale_corrected", 2, 5, staff=2)
    rent("rent_corrected", 3, 6)
    rent("rent_late", 2, 6)
    sell("another", "sale_late", 1)
    expected = {"staff": {"late_data": 1}, "profit": {"correction": 2, "late_data": 2}}
    assert causes_by_feature(store.measure_skew(service)) == expected


def test_labels_join_the_log_by_the_identifier_of_the_prediction(store: granary.DevStore, users: granary.FeatureGroup, new_name: NewName) -> None:
    service = new_name("waiting")
    store.define(f"CREATE FEATURE SERVICE {service} (payment String) AS SELECT {users.name}.trips, length(request.payment) AS n")
    for share, id_input in (1.5, ""), (float("nan"), ""), (1.0, "other"):
        with pytest.raises(granary.InvalidRequest):
            store.set_serving_log(service, share, id_input=id_input)
    log = store.set_serving_log(service, 1.0, id_input="payment").serving_log
    assert log
    for trips in 1, 2:
        users.put({"user_id": "a", "updated": now(), "trips": trips})
        store.features(service, {"user_id": "a"}, inputs={"payment": f"p{trips}"}).numpy()
    store.features(service, {"user_id": "a"}, inputs={"payment": "p3"}).matrix()
    assert store.set_serving_log(service, 0.0).serving_log is None
    store.features(service, {"user_id": "a"}, inputs={"payment": "p4"}).numpy()
    assert store.measure_skew(service).logged_rows == 3

    labels = pa.table({"payment": ["p2", "p1", "p3", "p4"], "known_at": [now()] * 4})
    assert store.training_set(labels, [f"{log}:trips"], cut_off="known_at")["trips"].to_pylist() == [2, 1, 2, None]
    with pytest.raises(granary.InvalidRequest, match="serving log"):
        store.feature_group(log).put({"payment": "p5", "served_at": now(), "trips": 3})
    with pytest.raises(granary.InvalidRequest, match="has the serving log"):
        store.set_serving_log(service, 1.0, to="another")
    store.set_serving_log(service, 0.5)
    with pytest.raises(granary.GranaryError, match="stop the logging first"):
        store.delete_feature_group(log)
    store.delete_feature_service(service)
    store.delete_feature_group(log)
