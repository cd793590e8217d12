"""After any changes of a group, everything that is derived from it equals a computation from nothing."""

import datetime as dt
import os
import random
import signal
from collections import Counter
from pathlib import Path

import pyarrow as pa
import pytest
from conftest import wait_until

import granary_client as granary

HOUR, DAY = dt.timedelta(hours=1), dt.timedelta(days=1)
#: With this delay, the next daily run is due in half a day, whenever the tests begin.
DELAY = ((dt.datetime.now(dt.UTC).hour + 12) % 24 or 24) * HOUR
LAST = (dt.datetime.now(dt.UTC) - DELAY).replace(hour=0, minute=0, second=0, microsecond=0)
ENDS = [LAST - days * DAY for days in range(3)]
DAILY = f"EVERY '1d' DELAY '{DELAY // HOUR}h' SINCE '{ENDS[-1].date()}'"
CARDS = ["a", "b", "c"]
PAYMENTS = f"""
    CREATE FEATURE GROUP payments (id Integral KEY, at Timestamp EVENT TIME, card String, amount Integral);
    CREATE FEATURE VIEW spent AS SELECT card, sum(amount) OVER last ('30d') AS total FROM payments GROUP BY card;
    CREATE FEATURE VIEW daily {DAILY} AS
        SELECT card, sum(amount) AS total FROM payments WHERE granary_event_time >= $start GROUP BY card;
    CREATE FEATURE VIEW doubled {DAILY} KEY (card) AS SELECT card, 2 * total AS total FROM daily"""


def now():
    return dt.datetime.now(dt.UTC)


def payment(id, card, amount):
    """Each payment has one event time, in the day before one of the ends."""
    return {"id": id, "at": ENDS[id % 3] - (1 + id) * HOUR, "card": card, "amount": amount}


def totals(events, start, end):
    sums = Counter()
    for event in events.values():
        if start <= event["at"] < end:
            sums[event["card"]] += event["amount"]
    return [sums.get(card) for card in CARDS]


def kill(store):
    supervisor = store.server._process.pid
    os.kill(int(Path(f"/proc/{supervisor}/task/{supervisor}/children").read_text()), signal.SIGKILL)
    store.close()


def check_views(store, events):
    for view in ("spent", "doubled"):
        store.feature_view(view).wait()
    keys = {"card": CARDS}
    spent = totals(events, LAST - 20 * DAY, now())
    assert [it or None for it in store.features(["spent"], keys).arrow()["total_30d"].to_pylist()] == spent
    labels = pa.Table.from_pylist([{"card": card, "t": end + DELAY} for end in ENDS for card in CARDS])
    for view, factor in {"daily": 1, "doubled": 2}.items():
        expected = [it and factor * it for end in ENDS for it in totals(events, end - DAY, end)]
        assert store.training_set(labels, [view], cut_off="t")["total"].to_pylist() == expected, view
        assert store.features([view], keys).arrow()["total"].to_pylist() == expected[: len(CARDS)], view


@pytest.mark.parametrize("seed", [1])
def test_views_follow_random_changes_and_kills(tmp_path, seed):
    store, rng, events, purged = granary.dev(tmp_path), random.Random(seed), {}, set()
    try:
        store.define(PAYMENTS)
        steps = ["put", "load", "patch", "merge", "delete", "revert", "purge"]
        rng.shuffle(steps)
        killed_after = rng.choice(steps)
        for step in ["load", *steps]:
            group, began = store.feature_group("payments"), now()
            ids = rng.sample(sorted(set(range(12)) - purged), 4)
            rows = [payment(id, rng.choice(CARDS), rng.randrange(1, 100)) for id in ids]
            patches = [{"id": it["id"], "at": it["at"], "card": it["card"]} for it in rows if it["id"] in events]
            if step in ("put", "load"):
                getattr(group, step)(pa.Table.from_pylist(rows))
                events |= {it["id"]: it for it in rows}
            elif step in ("patch", "merge") and patches:
                (group.put if step == "patch" else group.load)(pa.Table.from_pylist(patches), merge=True)
                events |= {it["id"]: events[it["id"]] | it for it in patches}
            elif step == "delete":
                group.delete(ids[0], rows[0]["at"])
                events.pop(ids[0], None)
            elif step == "revert":
                group.put(rows)
                check_views(store, events | {it["id"]: it for it in rows})
                group.revert(began, apply=True)
            elif step == "purge":
                purged.add(rng.choice(sorted(events)))
                group.purge(sorted(purged))
                events = {id: it for id, it in events.items() if id not in purged}
            if step == killed_after:
                kill(store)
                store = granary.dev(tmp_path)
            check_views(store, events)
    finally:
        store.close()


def test_a_view_that_is_defined_first_gets_its_history_without_a_wait(empty_store):
    empty_store.define(PAYMENTS)
    empty_store.feature_group("payments").load(pa.Table.from_pylist([payment(0, "a", 5)]))
    wait_until(lambda: (empty_store.feature_view("doubled").get("a") or {}).get("total") == 10, "the runs")


def test_a_purge_changes_only_the_saved_rows_that_the_record_has_gone_into(empty_store):
    store = empty_store
    store.define(PAYMENTS)
    group = store.feature_group("payments")
    group.put([payment(0, "a", 1), payment(3, "a", 2), payment(6, "b", 4), payment(9, "c", 8)])
    store.feature_view("doubled").wait()
    labels = pa.table({"card": ["a", "a", "b", "c"], "t": [LAST - 2 * HOUR, *[LAST + DELAY] * 3]})
    store.training_set(labels, ["spent"], cut_off="t", name="windows")
    store.training_set(labels, ["doubled"], cut_off="t", name="runs")
    store.training_set(pa.table({"id": [0, 3], "t": [now()] * 2}), ["payments:amount"], cut_off="t", name="direct")
    for name, key in {"selected": "id AS payment, ", "keyless": ""}.items():
        query = f"SELECT {key}card, at + interval '1 second' AS t FROM payments ORDER BY t"
        store.training_set(query, ["spent"], cut_off="t", name=name)

    def saved():
        sets = [it.name for it in store.training_sets() if not it.lost_because]
        return {name: store.rebuild_training_set(name).arrow().columns[-1].to_pylist() for name in sets}

    before = saved()
    assert (before["windows"], before["runs"], before["direct"]) == ([2, 3, 4, 8], [None, 6, 8, 16], [1, 2])
    assert group.purge([77]).lost_pins == [] and saved() == before

    # A late event changes no saved row, unless the row is joined again.
    group.put(payment(12, "a", 100))
    assert group.purge([0, 6]).lost_pins == ["keyless"]
    expected = {"windows": [2, 102, 0, 8], "runs": [None, 204, None, 16], "direct": [2], "selected": [8, 2]}
    assert saved() == expected
    assert {it.name: it.rows for it in store.training_sets()}["direct"] == 1
    for view in ("daily", "doubled"):
        rows = store.sql(f'SELECT card, total FROM "{view}$raw" ORDER BY card').dicts()
        assert [it["card"] for it in rows] == ["a", "c"]


def test_conditions_on_the_key_give_the_same_rows_as_a_filter_afterwards(empty_store):
    store = empty_store
    store.define(PAYMENTS.split(";")[0])
    group = store.feature_group("payments")
    group.put([payment(id, "a", id) for id in range(6)])
    group.put([payment(1, "b", 7), payment(2, "b", 8) | {"at": LAST}])
    group.put([{"id": 3, "at": LAST, "card": "c"}], merge=True)
    group.delete(4, LAST)
    began = now()
    group.put(payment(5, "c", 9))
    group.revert(began, apply=True)
    for table in ("latest(payments)", "events(payments)"):
        everything = store.sql(f"SELECT * FROM {table} ORDER BY id, at").dicts()
        for condition, ids in {"id = 3": [3], "id IN (1, 2, 4, 5)": [1, 2, 4, 5], "id < 1 OR id > 4": [0, 5]}.items():
            rows = store.sql(f"SELECT * FROM {table} WHERE {condition} ORDER BY id, at").dicts()
            assert rows == [it for it in everything if it["id"] in ids] != []


@pytest.mark.parametrize("user", ["ana", "sso|ana", "corp\\ana"])
def test_a_purge_removes_saved_rows_with_the_record_in_a_composite_key(empty_store, user):
    store = empty_store
    store.define("CREATE FEATURE GROUP visits (visitor String KEY, at Timestamp EVENT TIME, shop String)")
    visits = store.feature_group("visits")
    visits.put([{"visitor": it, "at": LAST - HOUR, "shop": "s"} for it in (user, "bo")])
    store.define(f"""CREATE FEATURE VIEW pairs {DAILY} AS SELECT visitor, shop, count(*) AS n FROM visits
        WHERE granary_event_time >= $start GROUP BY visitor, shop""")
    store.feature_view("pairs").wait()
    labels = pa.Table.from_pylist([{"visitor": it, "shop": "s", "t": now()} for it in (user, "bo")])
    assert store.training_set(labels, ["pairs:n"], cut_off="t", name="pairs")["n"].to_pylist() == [1, 1]
    visits.purge([user])
    assert store.rebuild_training_set("pairs").arrow()["visitor"].to_pylist() == ["bo"]
