"""Scheduled views against pandas, online and in training sets."""

import datetime as dt
import itertools
import random
from collections.abc import Callable
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest
from conftest import wait_until

import granary_client as granary

Row = dict[str, Any]
#: The result of each run, by its end. The index of a frame has the keys.
Runs = dict[dt.datetime, pd.DataFrame]

TICK, HOUR, DAY = dt.timedelta(microseconds=1), dt.timedelta(hours=1), dt.timedelta(days=1)
EPOCH = dt.datetime.fromtimestamp(0, dt.timezone.utc)


def now() -> dt.datetime:
    return dt.datetime.now(dt.timezone.utc)


def floor(time: dt.datetime, period: dt.timedelta) -> dt.datetime:
    return time - (time - EPOCH) % period


#: With this delay, the next daily run is due in half a day, whenever the tests begin.
DELAY = ((now().hour + 12) % 24 or 24) * HOUR
LAST = floor(now() - DELAY, DAY)
DAILY = f"EVERY '1d' DELAY '{DELAY // HOUR}h'"
KEYS: dict[str, list[Any]] = {"card": ["a", "b", "c|d", "rare", "unknown"], "shop": [1, 2, 3, 4]}
GROUPS = """
    CREATE FEATURE GROUP payments (
        id Integral KEY, at Timestamp EVENT TIME, card String, shop Integral, amount Fractional);
    CREATE FEATURE GROUP shops (shop Integral KEY, at Timestamp EVENT TIME, fee Integral)"""
USUAL = """SELECT card, median(amount) AS usual, rank() OVER (ORDER BY count(*) DESC) AS place FROM events(payments)
    WHERE granary_event_time >= $end - interval '2 days' GROUP BY card"""


def ago(days: float) -> dt.datetime:
    return LAST - days * DAY


def since(days: int) -> str:
    return f"SINCE '{ago(days).date()}'"


class Payments:
    """A group with random events of ten days, and the events that the group should have."""

    def __init__(self, store: granary.Store) -> None:
        store.define(GROUPS)
        self.store, self.group, self.random = store, store.feature_group("payments"), random.Random(5)
        self.events: dict[int, Row] = {}
        # Many events lie exactly on the end of a run. The rare card leaves the results and returns.
        self.group.put(self.write([{"id": id, "at": ago(self.random.randrange(-1, 40) / 4)} for id in range(200)]))
        self.group.put(self.write([{"id": -days, "at": ago(days - 0.5)} for days in (3, 7)], card="rare", amount=1.0))

    def write(self, rows: list[Row], **fixed: Any) -> list[Row]:
        """Gives new values to events, and returns the rows that the caller must write."""
        choices = {"card": ["a", "b", "c|d"], "shop": KEYS["shop"], "amount": [None, *(it / 4 for it in range(40))]}
        rows = [row | {name: self.random.choice(values) for name, values in choices.items()} | fixed for row in rows]
        self.events |= {row["id"]: row for row in rows}
        return rows

    def some(self, count: int) -> list[Row]:
        return self.random.sample(list(self.events.values()), count)

    def before(self, end: dt.datetime, days: int) -> pd.DataFrame:
        return pd.DataFrame(it for it in self.events.values() if end - days * DAY <= it["at"] < end)

    def usual(self, *days: int, aggregate: str = "median") -> Runs:
        """What `USUAL` gives now for the runs that ended so many days before the last run."""
        amounts = {end: self.before(end, 2).groupby("card")["amount"] for end in map(ago, days)}
        return {
            end: pd.DataFrame({"usual": it.agg(aggregate), "place": it.size().rank(method="min", ascending=False)})
            for end, it in amounts.items()
        }

    def define(self, name: str, clauses: str, query: str = USUAL) -> granary.FeatureView:
        return self.store.define(f"CREATE OR REPLACE FEATURE VIEW {name} {clauses} AS {query}").views[name]

    def check(self, name: str, runs: Runs, period: dt.timedelta = DAY, delay: dt.timedelta = DELAY) -> None:
        """Compares the online values, and a training set at and just before each time when a run may have been due."""
        names, nulls = list(runs[max(runs)].index.names), dict.fromkeys(runs[max(runs)].columns)
        keys = [dict(zip(names, key)) for key in itertools.product(*(KEYS[it] for it in names))]

        def expected(cut_off: dt.datetime) -> list[Row]:
            run = runs.get(floor(cut_off - delay, period))
            rows = [] if run is None else pa.Table.from_pandas(run.reset_index()).to_pylist()
            found = {tuple(row.pop(it) for it in names): row for row in rows}
            return [found.get(tuple(key.values()), nulls) for key in keys]

        cut_offs = [ago(days) + delay - early for days in range(10) for early in (TICK, 0 * TICK)]
        labels = pa.Table.from_pylist([key | {"t": cut_off} for cut_off in cut_offs for key in keys])
        trained = self.store.training_set(labels, [name], cut_off="t").drop_columns([*names, "t"]).to_pylist()
        for index, cut_off in enumerate(cut_offs):
            assert trained[index * len(keys) :][: len(keys)] == expected(cut_off), LAST + delay - cut_off
        served = self.store.features([name], pa.Table.from_pylist(keys).to_pydict())
        assert served.arrow().to_pylist() == expected(now())


@pytest.fixture
def payments(empty_store: granary.Store) -> Payments:
    return Payments(empty_store)


def test_the_history_follows_all_changes_of_its_input(payments: Payments) -> None:
    group, view = payments.group, payments.define("cards", f"{DAILY} {since(7)}")
    runs, listed = payments.usual(*range(8)), view.runs()
    payments.check("cards", runs)
    assert (listed.state, listed.history, listed.next_due) == ("up to date", [(ago(7), LAST)], LAST + DAY + DELAY)
    assert [(it.end, it.counts_from, it.rows) for it in listed.runs] == [(it, it + DELAY, len(runs[it])) for it in runs]
    assert [it.end for it in listed.runs if it.removed_keys] == [LAST, ago(4)]
    assert list(listed.runs[0].input_versions) == ["payments"] and payments.store.job(listed.runs[0].job).kind == "run"

    group.put(payments.write(payments.some(30)))
    for row in payments.some(8):
        group.delete(payments.events.pop(row["id"])["id"], row["at"])
    for row in payments.some(8):
        group.delete(row["id"], row["at"] + HOUR)
    group.load(pa.Table.from_pylist(payments.write([*payments.some(30), {"id": 500, "at": ago(1)}])))
    group.put(payments.write([{"id": 501, "at": ago(3.5)}], card="unknown", amount=9.0), ttl=HOUR)
    group.put(payments.write([{"id": -3, "at": ago(2.5)}], card="a"))
    began = now()
    group.put([row | {"amount": 1e6} for row in [*payments.some(30), {"id": 502, "at": ago(1), "card": "rare"}]])
    group.revert(began, apply=True)
    assert view.backfill(ago(7)).outcome == {"runs": 0, "rows": 0}
    view.wait()
    payments.check("cards", payments.usual(*range(8)))

    def stored_rows() -> int:
        return payments.store.feature_group("cards").offline_status().rows

    before = stored_rows()
    assert view.backfill(ago(7), replace=True).outcome["runs"] == 8 and stored_rows() == before
    group.put(payments.write([{"id": 503, "at": ago(6.5)}], card="rare", amount=500.0))
    view.wait()
    payments.check("cards", payments.usual(*range(8)))
    assert view.runs().state == "up to date" and stored_rows() == before + 2


def test_backfills_in_any_order_give_the_same_history_and_gaps_are_null(payments: Payments) -> None:
    view, runs = payments.define("cards", DAILY), payments.usual(0)
    for first, last in ((6, 5), (2, 2), (8, 7), (1, 1), (5, 2)):
        new = {end: run for end, run in payments.usual(*range(last, first + 1)).items() if end not in runs}
        job = view.backfill(ago(first + 1) + TICK, ago(last - 1) - TICK)
        assert (job.kind, job.outcome) == ("backfill", {"runs": len(new), "rows": sum(map(len, new.values()))})
        runs |= new
        payments.check("cards", runs)
    assert view.runs().history == [(ago(8), LAST)]
    # The rows of the keys that have left are no missing values.
    statistics = """SELECT max(nulls) AS nulls FROM "cards$statistics" WHERE feature = 'place'"""
    assert payments.store.sql(statistics).dicts() == [{"nulls": 0}]

    # The newest run was served only some time after it was written.
    written = payments.store.sql("SELECT min(write_time) AS t FROM cards").dicts()[0]["t"]
    labels = pa.table({"card": ["a"] * 3, "t": [ago(2), written + 1_000 * TICK, now()]})
    known = payments.store.training_set(labels, ["cards"], cut_off="t", only_written_by_cut_off=True)
    assert known["usual"].to_pylist() == [None, None, runs[LAST]["usual"]["a"]]
    with pytest.warns(granary.OnlyNullsWarning, match="before the first event"):
        payments.store.training_set(pa.table({"card": ["a"], "t": [ago(20)]}), ["cards@1"], cut_off="t")


def test_a_join_sees_the_records_that_stood_at_each_end(payments: Payments) -> None:
    shops = payments.store.feature_group("shops")
    rows = [(1, 9, 2), (1, 3, 99), (1, 3, 3), (2, 9, 5), (2, 1.5, 7), (3, 9, 11)]
    shops.put([{"shop": shop, "at": ago(days), "fee": fee} for shop, days, fee in rows])
    shops.delete(2, ago(4))
    shops.put({"shop": 3, "at": ago(4), "fee": 13}, ttl=2 * DAY)
    for id, card in ((900, None), (901, "")):
        payments.group.put({"id": id, "at": ago(1), "card": card, "shop": 1})
    query = """SELECT card, p.shop, sum(fee) AS fees FROM payments p JOIN latest(shops) s ON p.shop = s.shop
               WHERE p.granary_event_time >= $start GROUP BY card, p.shop"""
    view, runs = payments.define("pairs", f"{DAILY} {since(4)}", query), {}
    for days, fees in {4: {1: 2, 2: 5, 3: 11}, 3: {1: 2, 3: 13}, 2: {1: 3}, 1: {1: 3, 2: 7}, 0: {1: 3, 2: 7}}.items():
        joined = payments.before(ago(days), 1).join(pd.Series(fees, name="fees"), on="shop", how="inner")
        runs[ago(days)] = joined.groupby(["card", "shop"])[["fees"]].sum()
    payments.check("pairs", runs)
    assert view.runs(1).runs[0].rows_without_key == 2
    scanned = payments.store.feature_group("pairs").scan().dicts()
    assert {(it["card"], it["shop"]): it["fees"] for it in scanned if it["fees"]} == runs[LAST]["fees"].to_dict()


def test_a_chain_has_the_longest_delay_and_is_backfilled_from_its_beginning(payments: Payments) -> None:
    views = payments.store.define(f"""
        CREATE FEATURE VIEW top EVERY '1d' DELAY '{DELAY // HOUR + 2}h' KEY (card) AS
            SELECT card, -twice AS x FROM slow;
        CREATE FEATURE VIEW slow EVERY '2d' KEY (card) AS SELECT card, 2 * usual AS twice FROM latest(cards);
        CREATE FEATURE VIEW cards {DAILY} AS {USUAL}""").views
    assert (views["slow"].period, views["slow"].delay) == (2 * DAY, DELAY)
    views["top"].backfill(ago(5))
    cards, ends = payments.usual(*range(8)), [ago(days) for days in range(6)]
    slow = {end: (2 * cards[end]["usual"]).to_frame("twice") for end in {floor(it, 2 * DAY) for it in ends}}
    payments.check("slow", slow, period=2 * DAY)
    top = {end: (-slow[floor(end, 2 * DAY)]["twice"]).to_frame("x") for end in ends}
    payments.check("top", top, delay=DELAY + 2 * HOUR)

    views["cards"].backfill(ago(7), replace=True)
    payments.define("seen", f"{DAILY} {since(5)}", "SELECT card, count(*) AS n FROM events(cards) GROUP BY card")
    rows = {end: pd.concat(run for at, run in cards.items() if at <= end) for end in ends}
    payments.check("seen", {end: it.groupby("card").size().to_frame("n") for end, it in rows.items()})


def test_a_new_version_inherits_the_history_and_a_purge_reaches_all_versions(payments: Payments) -> None:
    store, view = payments.store, payments.define("cards", DAILY)
    view.backfill(ago(3))
    service, first = store.create_feature_service("model", ["cards"]), store.feature_group("cards@1")
    payments.define("cards", DAILY, USUAL.replace("median", "max"))
    runs = {"cards@1": payments.usual(*range(4)), "cards": payments.usual(*range(4), aggregate="max")}
    old, new = (it[LAST]["usual"]["a"] for it in runs.values())
    assert view.status().versions == [granary.ViewVersion(1, True, False), granary.ViewVersion(2, True, True)]
    assert [it.get("a")["usual"] for it in (first, store.feature_view("cards@1"), view)] == [old, old, new]
    assert first.describe().view_version == 1 and first.history("a").dicts()[-1]["usual"] == old
    labels, as_of = pa.table({"card": ["a"], "t": [now()]}), {"cards": first.offline_status().version}
    assert store.training_set(labels, service=service, cut_off="t", as_of=as_of)["usual"].to_pylist() == [old]

    purged = [payments.events.pop(id)["id"] for id, row in list(payments.events.items()) if row["card"] == "b"]
    assert not any("cards" in place for place in payments.group.purge(purged).not_reached)
    runs = {"cards@1": payments.usual(*range(4)), "cards": payments.usual(*range(4), aggregate="max")}
    for name, own in runs.items():
        payments.check(name, own)
    assert store.sql("""SELECT card FROM "cards$raw" WHERE card = 'b'""").dicts() == [] and view.get("b") is None

    # The runs that are made again keep a key out that was purged from the view itself.
    store.purge("cards", "a")
    payments.group.put(payments.write([{"id": 600, "at": ago(1.5)}], card="c|d"))
    for name, aggregate in {"cards@1": "median", "cards": "max"}.items():
        store.feature_view(name).wait()
        payments.check(name, {end: run.drop("a") for end, run in payments.usual(*range(4), aggregate=aggregate).items()})


def test_a_failing_view_keeps_its_values_harms_no_other_and_recovers(empty_store: granary.Store) -> None:
    empty_store.define(GROUPS)
    shops, row = empty_store.feature_group("shops"), {"shop": 1, "at": now() - 3 * DAY}
    shops.put(row | {"fee": 4})
    views = empty_store.define("""
        CREATE FEATURE VIEW ratio EVERY '3s' KEY (shop) AS SELECT shop, 100 / fee AS x FROM latest(shops);
        CREATE FEATURE VIEW reader EVERY '3s' KEY (shop) AS SELECT shop, x + 1 AS x FROM ratio;
        CREATE FEATURE VIEW other EVERY '3s' AS SELECT shop, sum(fee) AS x FROM shops GROUP BY shop""").views

    def served() -> list[int]:
        return [views[name].get(1)["x"] for name in ("ratio", "reader", "other")]

    assert served() == [25, 26, 4]
    shops.put(row | {"fee": 0})
    wait_until(lambda: [views[it].runs().state for it in ("ratio", "reader")] == ["failing", "waiting"], "a failure")
    assert "zero" in str(views["ratio"].runs().reason).lower()
    wait_until(lambda: served() == [25, 26, 0], "the other view goes on")

    # This event is three days late, so all runs are made again.
    shops.put(row | {"at": row["at"] + HOUR, "fee": 5})
    wait_until(lambda: served() == [20, 21, 5], "the recovery")
    views["reader"].wait()
    [(first, last)] = views["reader"].runs().history
    history = empty_store.sql("SELECT * FROM events(reader) ORDER BY period_end").dicts()
    history = [it for it in history if it["period_end"] <= last]
    assert [it["period_end"] for it in history] == list(pd.date_range(first, last, freq="3s"))
    assert [x for x, _ in itertools.groupby(it["x"] for it in history)] == [21]


def test_a_view_takes_no_writes_and_keeps_what_it_reads(payments: Payments) -> None:
    store, view = payments.store, payments.define("cards", DAILY)
    cards = store.feature_group("cards")
    row = {"card": "a", "usual": 1.0, "place": 1, "period_end": LAST, "computed_at": now()}
    refused: list[Callable[[], object]] = [
        lambda: cards.put(row),
        lambda: cards.put(row, target="online"),
        lambda: cards.put(pa.Table.from_pylist([row])),
        lambda: cards.update("a", {"usual": 1.0}),
        lambda: cards.delete("a", now()),
        lambda: cards.load(pa.Table.from_pylist([row])),
        lambda: cards.revert(HOUR, apply=True),
        lambda: cards.add_features({"more": "String"}),
        lambda: payments.group.drop_features("amount"),
        lambda: store.delete_feature_group("payments"),
    ]
    for call in refused:
        with pytest.raises(granary.GranaryError, match="view"):
            call()
    payments.check("cards", payments.usual(0))
    view.delete()
    store.delete_feature_group("payments")


def test_a_run_fails_rather_than_serve_a_wrong_result(payments: Payments) -> None:
    with pytest.raises(granary.GranaryError, match="key"):
        payments.define("twice", f"{DAILY} KEY (card)", "SELECT card, amount FROM payments")
    with pytest.raises(granary.GranaryError, match="usual <= 0"):
        payments.define("bounded", f"{DAILY} EXPECT (usual <= 0 else refuse)")
    with pytest.raises(granary.InvalidRequest, match="now"):
        payments.define("moving", DAILY, USUAL.replace("$end", "now()"))
    for name in ("twice", "bounded"):
        assert payments.store.feature_view(name).runs().history == []


def test_a_run_fails_if_a_retention_has_removed_its_events() -> None:
    with granary.dev(settings={"compactor.maintenance_interval": "1s"}) as store:
        payments = Payments(store)
        payments.group.put(payments.write([{"id": 500, "at": ago(100)}]))
        payments.group.set_retention(20 * DAY)
        with pytest.raises(granary.GranaryError, match="retention"):
            payments.define("unbounded", DAILY, "SELECT card, count(*) AS n FROM payments GROUP BY card")
        view = payments.define("cards", DAILY)
        wait_until(lambda: not payments.group.history(500).dicts(), "the old event is removed")
        with pytest.raises(granary.InvalidRequest, match="retention has removed"):
            view.backfill(ago(99), ago(99))
        view.backfill(ago(1))
        payments.check("cards", payments.usual(0, 1))
        with pytest.raises(granary.InvalidRequest, match='"cards" reads more history'):
            payments.group.set_retention(2 * DAY)


def test_new_versions_use_only_the_history_that_a_retention_has_left() -> None:
    with granary.dev(settings={"compactor.maintenance_interval": "1s"}) as store:
        payments = Payments(store)
        payments.group.put(payments.write([{"id": 500, "at": ago(70)}]))
        payments.define("cards", DAILY).backfill(ago(69), ago(69))
        windows = "CREATE OR REPLACE FEATURE VIEW w AS SELECT card, count(*) OVER last ('{}') AS n FROM payments GROUP BY 1"
        store.define(windows.format("1h"))
        payments.group.set_retention(5 * DAY)
        wait_until(lambda: not payments.group.history(500).dicts(), "the old event is removed")

        store.define(f"CREATE OR REPLACE FEATURE VIEW cards {DAILY} AS {USUAL} HAVING count(*) > 0")
        runs = store.feature_view("cards").runs()
        assert runs.version == 2 and runs.history in ([(ago(2), LAST)], [(ago(1), LAST)])

        with pytest.warns(UserWarning, match="were removed"):
            payments.group.set_retention(400 * DAY)
        with pytest.raises(granary.Conflict, match="w@2 is not served"):
            store.define(windows.format("90d"))
        assert store.feature_view("w").get("nobody")["n_1h"] == 0


def test_passed_columns_keep_their_types_and_expire(empty_store: granary.Store) -> None:
    store = empty_store
    store.define("CREATE FEATURE GROUP items (k String KEY, at Timestamp EVENT TIME, e Vector<2>, j Json)")
    store.feature_group("items").put({"k": "a", "at": ago(30), "e": [1, 2], "j": {"x": 1}})
    store.define("""
        CREATE FEATURE VIEW kept EVERY '1d' KEY (k) AS SELECT k, e AS embedding, j FROM latest(items);
        CREATE FEATURE VIEW brief EVERY '1d' KEY (k) WITH (ttl = '2h') AS SELECT k, 1 AS one FROM latest(items);
        CREATE FEATURE VIEW later EVERY '1h' KEY (k) AS SELECT k, one FROM brief""")
    assert store.features(["kept:embedding"], {"k": ["a"]}).matrix().values.tolist() == [[1, 2]]
    assert store.feature_view("kept").get("a")["j"] == {"x": 1}
    store.feature_view("later").backfill(ago(3) + HOUR, ago(3) + 2 * HOUR)
    assert [run.rows for run in store.feature_view("later").runs().runs if run.is_backfill] == [0, 1]
