"""`granary feature-group revert`: afterwards models and training sets get what they would without the bad batch."""

import datetime
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from secured import Cluster, definition, person


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("revert")) as cluster:
        job = cluster.add_key("job")
        cluster.start(cluster.authentication).permit_all()
        cluster.good, cluster.bad = (cluster.router.client(identity) for identity in (cluster.admin, job))
        cluster.history = cluster.query.client(cluster.admin)
        yield cluster


def day(number):
    return f"2024-01-{number:02d}T00:00:00Z"


def now():
    return datetime.datetime.now(datetime.timezone.utc).isoformat()


def put(client, group, record, time, trips, **more):
    client.call("PutRecord", **person(group, id=record, at=day(time), trips=trips), **more)


def delete(client, group, record, time, *flags):
    client.granary("delete", group, str(record), f"--event-time={day(time)}", *flags)


def online(cluster, group, records):
    def trips(record):
        values = cluster.good.call("GetRecord", feature_group=group, record_identifier=str(record)).get("record", [])
        return next((int(*value["value"].values()) for value in values if value["name"] == "trips"), None)

    return [trips(record) for record in records]


def trained(cluster, group, records, days):
    """For each record, the trips that a training set gets on each day."""
    rows = ", ".join(f"({record}, '{day(time)}')" for record in records for time in days)
    spine = f"SELECT * FROM (VALUES {rows}) AS labels (id, cut) ORDER BY id, cut"
    lines = cluster.history.granary(
        "training-set", "--spine", spine, "--cut-off=cut", f"--with={group}:trips", "--output=json")
    trips = [json.loads(line).get("trips") for line in lines.splitlines()]
    return [trips[first:first + len(days)] for first in range(0, len(trips), len(days))]


def known_then(cluster, group, record, moments, *flags):
    """The trips that a training set of what was known then gets for a record at each moment."""
    rows = ", ".join(f"({record}, {index}, CAST('{moment}' AS timestamp))" for index, moment in enumerate(moments))
    spine = f"SELECT * FROM (VALUES {rows}) AS labels (id, position, cut) ORDER BY position"
    lines = cluster.history.granary(
        "training-set", "--spine", spine, "--cut-off=cut", f"--with={group}:trips", "--known-then", "--output=json",
        *flags)
    return [json.loads(line).get("trips") for line in lines.splitlines()]


def revert(cluster, group, since, *flags, until="now", code=0):
    command = ["feature-group", "revert", group, "--written-between", since, until, *flags, "--output=json"]
    return json.loads(cluster.history.granary(*command, code=code).splitlines()[0])


def test_each_kind_of_event_is_taken_back(cluster, name):
    good, bad, records = cluster.good, cluster.bad, range(1, 10)
    good.call("CreateFeatureGroup", **definition(name))
    for record in (1, 3, 4, 5, 6, 7, 8, 9):
        put(good, name, record, 1, 10)
    since = now()
    for record in (1, 2, 3, 4, 7):
        put(bad, name, record, 2, 666)
    put(good, name, 3, 2, 20)  # corrected
    put(good, name, 4, 3, 30)  # overtaken
    delete(bad, name, 5, 2)
    delete(bad, name, 6, 2, "--hard")
    delete(good, name, 7, 3, "--hard")  # which must not come back
    put(bad, name, 8, 1, 666)  # at the time of the good event
    put(good, name, 9, 2, 20)  # by somebody else
    before = online(cluster, name, records)

    until = now()
    shown = revert(cluster, name, since, "--by=job", until=until)
    counts = [shown[key] for key in ("events", "puts", "deletes", "corrected_events")]
    assert counts == [8, 7, 1, 1] and online(cluster, name, records) == before
    assert shown["examples"][0]["values"] == [{"feature": "trips", "present": "666", "restored": "10"}]
    assert revert(cluster, name, since, "--by=job", "--apply", until=until) == shown | {"applied": True}

    assert online(cluster, name, records) == [10, None, 20, 30, 10, 10, None, 10, 20]
    assert trained(cluster, name, records, [1, 2, 3]) == [
        [10, 10, 10], [None] * 3, [10, 20, 20], [10, 10, 30], [10] * 3, [10] * 3, [10, 10, None], [10] * 3, [10, 20, 20]]
    again = revert(cluster, name, since, "--by=job", "--apply")
    assert (again["puts"], again["deletes"], again["reverted_events"]) == (0, 0, 8)


def test_a_value_that_is_itself_reverted_does_not_stay(cluster, name):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    times = []
    for time, trips in [(1, 10), (2, 666), (3, 667)]:
        times.append(now())
        put(cluster.good, name, 1, time, trips)
    revert(cluster, name, times[2], "--apply")
    assert online(cluster, name, [1]) == [666]
    revert(cluster, name, times[1], "--apply", until=times[2])
    assert (online(cluster, name, [1]), trained(cluster, name, [1], [1, 2, 3])) == ([10], [[10, 10, 10]])


def test_what_was_known_then_follows_the_online_record_through_a_load_and_its_revert(cluster, name, tmp_path):
    def stamp(column, condition):
        query = f'SELECT to_timestamp_micros({column} / 1000) AS at FROM "{name}$raw" WHERE {condition}'
        return json.loads(cluster.history.granary("sql", query, "--wait", "--output=json").splitlines()[0])["at"] + "Z"

    cluster.good.call("CreateFeatureGroup", **definition(name))
    put(cluster.good, name, 1, 1, 10)
    (tmp_path / "rows.csv").write_text(f"id,at,trips\n1,{day(3)},20\n1,{day(3)},30\n")
    cluster.history.granary("load", name, tmp_path / "rows.csv", "--online")
    file_written, was_served = stamp("granary_write_stamp", "trips = 30"), now()
    revert(cluster, name, file_written, "--apply")
    # The online change is earlier than the marker.
    before_marker = stamp("(granary_write_stamp - 1000)", "granary_operation = 'revert'")
    assert online(cluster, name, [1]) == [20]
    assert known_then(cluster, name, 1, [file_written, was_served, before_marker]) == [10, 30, 20]


def test_what_was_known_then_has_a_put_that_races_a_revert_from_when_it_was_served(cluster, name):
    """A round of a revert restores what it finds in the history. A put that arrives after that read waits for the next round."""
    barrier = f"{name}-2"
    for group in (name, barrier):
        cluster.good.call("CreateFeatureGroup", **definition(group))
    records, raced, served = range(2_000), [1_998, 1_999], []
    for client, time, trips in [(cluster.good, 1, 10), (cluster.bad, 3, 666)]:
        since = now()
        for first in records[::100]:
            client.call("BatchWriteRecord", entries=[person(name, id=id, at=day(time), trips=trips) for id in range(first, first + 100)])
    with ThreadPoolExecutor(1) as pool:
        reverting, trips = pool.submit(revert, cluster, name, since, "--by=job", "--apply"), 20
        # These records are restored last. Only the last put can come after that, so one record misses a put for a round.
        while online(cluster, name, raced) == [666, 666] and not reverting.done():
            put(cluster.good, name, raced[trips % 2], 2, trips := trips + 1)
        while not served or not reverting.done():
            before, moment = online(cluster, name, raced), now()
            # A write has its time before reads see it. These puts go to the same shards, and so wait for all writes with earlier times.
            cluster.good.call("BatchWriteRecord", entries=[person(barrier, id=id) for id in raced])
            served += [(moment, *before)] if before == online(cluster, name, raced) else []
        reverting.result()
    moments, *values = zip(*served[::max(1, len(served) // 100)])
    assert [tuple(known_then(cluster, name, record, moments)) for record in raced] == values
    assert sorted(online(cluster, name, raced)) == [trips - 1, trips]


def test_an_update_stays_and_loses_its_copy_of_a_bad_value(cluster, name):
    good, records = cluster.good, (1, 2)
    good.call("CreateFeatureGroup", **definition(name))
    for record in records:
        put(good, name, record, 1, 10)
    since = now()
    for record in records:
        put(cluster.bad, name, record, 2, 666)
    later = now()
    put(cluster.bad, name, 1, 3, 777)
    revert(cluster, name, later, "--apply")  # so that the first update is merged into a restored version
    for time in (3, 4):
        good.call("UpdateRecord", feature_group=name, record_identifier="1",
                  features=[{"name": "at", "value": {"text": day(time)}}])

    assert revert(cluster, name, since, "--by=job", "--apply")["unrestored_records"] == 0
    assert (online(cluster, name, records), trained(cluster, name, records, [2, 4])) == ([10, 10], [[10, 10], [10, 10]])
    assert revert(cluster, name, since, "--by=job", "--apply")["puts"] == 0


def test_a_bad_load_is_taken_back_only_in_the_history(cluster, name, tmp_path):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    for trips, time in [(10, 1), (666, 2)]:
        since = now()
        (tmp_path / "rows.csv").write_text(f"id,at,trips\n1,{day(time)},{trips}\n")
        cluster.history.granary("load", name, tmp_path / "rows.csv", "--no-online")
    assert revert(cluster, name, since, "--apply")["puts"] == 1
    assert (online(cluster, name, [1]), trained(cluster, name, [1], [2])) == ([None], [[10]])


def test_a_write_that_the_history_does_not_show_is_not_overwritten(cluster, name):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    since = now()
    put(cluster.bad, name, 1, 2, 666)
    values = [{"FeatureName": key, "ValueAsString": value} for key, value in {"id": "1", "at": day(2), "trips": "20"}.items()]
    runtime = cluster.good.aws("sagemaker-featurestore-runtime")
    runtime.put_record(FeatureGroupName=name, Record=values, TargetStores=["OnlineStore"])
    reverted = revert(cluster, name, since, "--apply", code=8)
    assert (reverted["online_records"], reverted["online_only_records"], reverted["unrestored_examples"]) == (0, 1, ["1"])
    assert (online(cluster, name, [1]), trained(cluster, name, [1], [2])) == ([20], [[None]])


def test_a_bad_event_time_does_not_block_the_good_events_that_follow(cluster, name):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    put(cluster.good, name, "007", 1, 10)
    since = now()
    put(cluster.bad, name, "07", 20, 666)
    assert revert(cluster, name, since, "--apply")["online_records"] == 1
    assert online(cluster, name, [7, "007"]) == [10, 10]
    put(cluster.good, name, 7, 5, 50)
    assert (online(cluster, name, [7]), trained(cluster, name, [7], [2, 5, 25])) == ([50], [[10, 50, 50]])


def test_corrections_during_a_revert_win(cluster, name):
    cluster.good.call("CreateFeatureGroup", **definition(name))
    records, since = range(300), now()
    cluster.bad.call("BatchWriteRecord", entries=[person(name, id=record, at=day(2), trips=666) for record in records])
    corrections = threading.Thread(target=lambda: [put(cluster.good, name, record, 2, 20) for record in records])
    corrections.start()
    revert(cluster, name, since, "--by=job", "--apply")
    corrections.join()
    assert set(online(cluster, name, records)) == {20}
    assert trained(cluster, name, records, [2]) == [[20]] * len(records)
