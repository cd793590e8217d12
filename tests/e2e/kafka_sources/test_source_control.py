"""Where a source starts, when it stops, its rejected messages, its definition in files, and its permissions."""

import base64
import concurrent.futures
import contextlib
import json
import os
import time

import kafka
import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import NewPartitions

from brokers import Broker, Gateway, MockCluster, write_connections
from links import Link
from restores import CONFLICT, IN_USE, INVALID, Sites, time_text
from secured import TIME, Cluster
from servers import paused, wait_until
from source_commands import PATIENCE, Commands, source

FORBIDDEN = 6


def group(name):
    return f"CREATE FEATURE GROUP {name} (id Integral KEY, at Timestamp EVENT TIME, n Integral)"


def events(numbers, **more):
    return [{"id": n % 5, "at": TIME, "n": n, **more} for n in numbers]


def test_a_source_starts_where_it_is_told_and_a_reset_reads_again(granary, broker):
    topic, now = broker.create_topic(), int(time.time())
    for n in range(4):
        broker.send(topic, events([n]), timestamp=(now - 40 + 10 * n) * 1_000)
    starts = {"early": "beginning", "timed": time_text(now - 25), "late": "end"}
    granary.define(*(f"{group(name)}; {source(name, topic, options=f', start {it!r}')}" for name, it in starts.items()))
    granary.wait("late")
    broker.send(topic, events([4]))
    assert [granary.numbers(name) for name in starts] == [[0, 1, 2, 3, 4], [2, 3, 4], [4]]
    assert granary.source("pause", "late")["is_settled"]
    broker.send(topic, events([5]))
    assert wait_until(lambda: granary.source("describe", "late")["lag_messages"], PATIENCE, "a lag") == 1
    assert "paused" in granary.run("source", "wait", "late_in", code=CONFLICT)
    granary.source("resume", "late")
    assert granary.numbers("late") == [4, 5]
    granary.source("reset", "late", "--start", time_text(now - 15))
    assert granary.numbers("late") == [3, 4, 4, 5, 5]
    granary.define(group("future"), source("future", topic, options=f", start '{time_text(now + 3_600)}'"))
    granary.wait_for("future", "waiting", "is in the future")


def test_the_last_message_of_a_record_wins_with_each_producer_and_compression(granary, broker):
    topic = broker.create_topic()
    for index, codec in enumerate(["none", "gzip", "snappy", "lz4", "zstd"]):
        broker.send(topic, events(range(200 * index, 200 * index + 200)), broker.producer(**{"compression.type": codec}))
    other = kafka.KafkaProducer(bootstrap_servers=broker.address, compression_type="gzip")
    for sent in [other.send(topic, json.dumps(it).encode()) for it in events(range(1_000, 2_000))]:
        sent.get(60)
    other.close()
    granary.define(group("ordered"), source("ordered", topic))
    assert granary.numbers("ordered") == list(range(2_000))
    assert sorted(row["n"] for row in granary.sql("SELECT n FROM latest(ordered)")) == list(range(1_995, 2_000))


def test_aborted_transactions_are_not_read_and_added_partitions_are(granary, broker):
    topic, producer = broker.create_topic(), broker.producer(**{"transactional.id": f"t{time.time_ns()}"})
    granary.define(group("committed"), source("committed", topic))
    producer.init_transactions(60)
    for n, end in enumerate([producer.commit_transaction, producer.abort_transaction] * 2):
        producer.begin_transaction()
        broker.send(topic, events([n]), producer)
        end(60)
    assert granary.numbers("committed") == [0, 2]
    producer.begin_transaction()
    broker.send(topic, events([5]), producer)
    broker.send(topic, events([6]))
    wait_until(lambda: granary.source("describe", "committed")["lag_messages"] == 2, PATIENCE, "the open transaction is a lag")
    producer.abort_transaction(60)
    broker.admin.create_partitions([NewPartitions(topic, 2)])[topic].result()
    broker.send(topic, events([7]), partition=1)
    assert granary.numbers("committed") == [0, 2, 6, 7]


def test_messages_that_kafka_has_deleted_stop_the_source(granary, broker, cluster):
    topic = broker.create_topic()
    broker.send(topic, events([0]))
    granary.define(group("expired"), source("expired", topic))
    granary.wait("expired")
    granary.source("pause", "expired")
    broker.send(topic, events([1, 2, 3]))
    for deleted in broker.admin.delete_records([TopicPartition(topic, 0, 3)]).values():
        deleted.result()
    granary.source("resume", "expired")
    granary.wait_for("expired", "stopped", "deleted messages before they were read: partition=0 next_offset=1 first_offset=3")
    assert "the source expired_in is stopped" in granary.run("status", f"--seeds=127.0.0.1:{cluster.router.port + 1}", code=11)
    wait_until(lambda: cluster.router.samples('granary_source_state{source="expired_in",state="stopped"}') == [1], 30, "the metric")
    granary.source("reset", "expired", "--start=beginning")
    assert granary.numbers("expired") == [0, 3]


@pytest.mark.parametrize("name, count", [("shorter", 1), ("longer", 5)])
def test_a_topic_that_was_created_again_stops_the_source(granary, broker, name, count):
    topic = broker.create_topic()
    broker.send(topic, events(range(3)))
    granary.define(group(name), source(name, topic))
    granary.wait(name)
    granary.source("pause", name)
    broker.delete_topic(topic)
    broker.send(broker.create_topic(name=topic), events(range(10, 10 + count)))
    granary.source("resume", name)
    granary.wait_for(name, "stopped", "created again")
    granary.source("reset", name, "--start=beginning")
    assert granary.numbers(name) == [0, 1, 2, *range(10, 10 + count)]
    broker.delete_topic(topic)
    broker.send(broker.create_topic(name=topic), events(range(20, 50)))
    granary.wait_for(name, "stopped", "created again")


class MockBroker(MockCluster):
    BROKERS = (1,)


@pytest.mark.parametrize("name", ["with_ids", "without_ids"])
def test_no_message_is_written_of_a_topic_that_was_created_again_between_two_fetches(granary, broker, cluster, tmp_path, name):
    """The gateway changes to a second broker, whose topic has the same name and more messages. The consumer gets no offsets, so its
    regular look at the topic cannot come first."""
    with contextlib.ExitStack() as stack:
        old, new = (stack.enter_context(MockBroker() if name == "with_ids" else Broker(tmp_path / it, is_own=True)) for it in "ab")
        old.send(old.create_topic(name="reborn"), events(range(3)))
        new.send(new.create_topic(name="reborn"), events(range(10, 20)))
        gateway = stack.enter_context(Gateway(old))
        cluster.connect(**{name: {"brokers": [gateway.address]}})
        granary.define(group(name), source(name, "reborn", connection=name))
        assert granary.numbers(name) == [0, 1, 2]
        gateway.passes[Gateway.LIST_OFFSETS].clear()
        stack.callback(gateway.passes[Gateway.LIST_OFFSETS].set)
        gateway.lead_to(new)
        granary.wait_for(name, "stopped", "created again")
        assert [it["n"] for it in granary.sql(f"SELECT n FROM {name} ORDER BY n")] == [0, 1, 2]
        granary.source("delete", name)


def test_a_topic_that_was_created_again_before_the_first_progress_stops_the_source(granary, broker):
    """One source is in the middle of its first writes, and the other has begun at the end."""
    broker.send(topic := broker.create_topic(), events(range(500)))
    granary.run("quota", "set", "--principal=source:slowed_in", "--writes-per-second=1")
    granary.define(group("slowed"), source("slowed", topic), group("idle"), source("idle", topic, options=", start 'end'"))
    wait_until(lambda: granary.run("scan", "slowed"), PATIENCE, "the first write")
    granary.source("pause", "slowed")
    granary.wait("idle")
    broker.delete_topic(topic)
    broker.send(broker.create_topic(name=topic), events(range(500, 1_001)))
    granary.source("resume", "slowed")
    for name in ("slowed", "idle"):
        granary.wait_for(name, "stopped", "created again")


def test_rejected_messages_are_kept_and_replayed_once(granary, broker):
    topic, long = broker.create_topic(), {"id": 9, "at": TIME, "n": 9, "note": "x" * 300_000}
    bad = [b"{", b"\xff", None, {"id": 1, "n": 1}, *events([2], n="two"), *events([3, 4], note="new"), long]
    places = broker.send(topic, [*events([0]), *bad], key=b"key")[1:]
    granary.define(group("picky"), source("picky", topic))
    assert granary.numbers("picky") == [0]
    rejected = granary.rejected("picky")
    assert [(it["topic"], it["partition"], it["offset"]) for it in rejected] == [(topic, *place) for place in places]
    for row, reason in zip(rejected, ["JSON", "UTF-8", "no value", '"at"', '"two"', '"note"', '"note"', '"note"'], strict=True):
        assert reason in row["reason"], row
    assert rejected[-1]["value_bytes"] == len(json.dumps(long))
    granary.run("put", "picky", "id=4", f"at={TIME}", "n=44")
    granary.define(source("picky", topic, rest="AS SELECT *"))
    for flags, replayed, numbers in [([], 2, [0, 3, 9, 44]), ([], 0, [0, 3, 9, 44]), (["--overwrite"], 1, [0, 3, 4, 9, 44])]:
        assert granary.source("replay", "picky", *flags)["replayed"] == replayed
        assert granary.numbers("picky") == numbers
    assert [it["offset"] for it in granary.rejected("picky")] == [offset for _, offset in places[:5]]


def test_a_message_beyond_the_horizon_is_rejected_and_can_be_replayed(granary, broker):
    topic = broker.create_topic()
    broker.send(topic, [*events([0]), *events([1], at=time_text(int(time.time()) + 86_400))])
    granary.define(group("forecast"), source("forecast", topic))
    assert granary.numbers("forecast") == [0]
    assert ["granary_horizon" in it["reason"] for it in granary.rejected("forecast")] == [True]
    granary.run("feature-group", "tag", "forecast", "granary_horizon=2d")
    wait_until(lambda: granary.source("replay", "forecast")["replayed"], PATIENCE, "the horizon has reached the replay")
    assert (granary.numbers("forecast"), granary.rejected("forecast")) == ([0, 1], [])


def test_a_replay_replaces_earlier_writes_and_no_later_ones(granary, broker):
    topic, later = broker.create_topic(), "2024-01-02T00:00:00.000000001Z"
    good = lambda key, n, at=TIME: {"id": key, "at": at, "n": n}
    bad = lambda *arguments: good(*arguments) | {"note": "new"}
    broker.send(topic, [
        good("it's", 1, later), bad("it's", 2, later),  # The last message of its record.
        bad("b", 3), good("b", 4), good("b", 5, later),  # Corrected, behind a newer event.
        bad("c", 6), good("c", 7, later),  # Only behind a newer event.
        bad("d", 8), good("d", 9, later),  # Will be deleted.
    ])
    granary.define("CREATE FEATURE GROUP fixed (id String KEY, at String EVENT TIME, n Integral)", source("fixed", topic))
    granary.wait("fixed")
    granary.run("delete", "fixed", "d", "--hard", f"--event-time={later}")
    granary.define(source("fixed", topic, rest="AS SELECT *"))
    assert granary.source("replay", "fixed")["replayed"] == 2
    assert [(it["offset"], "--overwrite" in it["reason"]) for it in granary.rejected("fixed")] == [(2, True), (7, True)]
    assert [it["n"] for it in granary.sql("SELECT n FROM events(fixed) WHERE id <> 'd' ORDER BY n")] == [2, 4, 5, 6, 7]


def reject_for_replay(granary, broker, name, count):
    """The source has rejected a message for each of so many records, and would now accept these messages."""
    broker.send(topic := broker.create_topic(), [{"id": key, "at": TIME, "n": 0, "note": "new"} for key in range(count)])
    granary.define(group(name), source(name, topic))
    granary.wait(name)
    granary.define(source(name, topic, rest="AS SELECT *"))


def lines(file, records):
    file.write_text("\n".join(map(json.dumps, records)))
    return file


@pytest.mark.parametrize("command", ["ingest", "load"])
def test_a_replay_keeps_the_corrections_that_are_written_meanwhile(granary, broker, cluster, tmp_path, command):
    """Whichever of the two writes of a record comes first, the correction must stay. Even records have a newer event."""
    name, records, client = f"raced_{command}", range(100), cluster.router.client(cluster.admin)
    write = lambda rows: granary.run(command, *([name] if command == "load" else [f"--group={name}"]), lines(tmp_path / "rows.jsonl", rows))
    reject_for_replay(granary, broker, name, len(records))
    write({"id": key, "at": "2025-01-01T00:00:00Z", "n": 2} for key in records[::2])
    granary.run("quota", "set", f"--principal=source:{name}_in", "--writes-per-second=10")
    client.call("ReplaySource", name=f"{name}_in")
    wait_until(lambda: any(it["record"]["n"] == "0" for it in granary.run("scan", name)), PATIENCE, "the first write of the replay")
    write({"id": key, "at": TIME, "n": 1} for key in records)
    granary.run("quota", "delete", f"--principal=source:{name}_in")
    wait_until(lambda: granary.source("describe", name)["replay"]["is_done"], PATIENCE, "the end of the replay", pause=0.2)
    last = granary.sql(f"SELECT last_value(n ORDER BY granary_write_stamp) AS n FROM {name} WHERE n < 2 GROUP BY id")
    assert [it["n"] for it in last] == [1] * len(records)
    assert {it["reason"].split(":")[0] for it in granary.rejected(name)} == {
        "the message might replace a write or a load that came during the replay"}


def test_a_replay_writes_nothing_while_a_load_runs(granary, broker, cluster, tmp_path):
    reject_for_replay(granary, broker, "loading", 1)
    file, client = lines(tmp_path / "rows.jsonl", [{"id": key, "at": TIME} for key in range(1, 900)]), cluster.query.client(cluster.admin)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        load = pool.submit(granary.run, "load", "loading", file, "--online", "--records-per-second=1", code=CONFLICT)
        (job,) = wait_until(lambda: client.call("ListJobs", feature_group="loading", only_running=True).get("jobs"), PATIENCE, "the load")
        try:
            granary.source("replay", "loading")
        finally:
            client.call("CancelJob", id=job["id"])
        load.result()
    assert job["id"] in granary.rejected("loading")[0]["reason"]
    assert granary.source("replay", "loading")["replayed"] == 1


def test_a_replay_keeps_the_order_of_reading_across_partitions(granary, broker):
    granary.define(group("crossed"), source("crossed", topic := broker.create_topic(2)))
    for partition, n in [(1, 0), (0, 5)]:
        broker.send(topic, events([n], note="new"), partition=partition)
        granary.wait("crossed")
    granary.source("reset", "crossed", "--start=beginning")
    granary.wait("crossed")
    granary.define(source("crossed", topic, rest="AS SELECT *"))
    assert granary.source("replay", "crossed")["replayed"] == 2
    assert history(granary, "crossed") == [0, 5]


def history(granary, name):
    """The values of record 0, in the order of their writes."""
    return [it["n"] for it in granary.sql(f"SELECT n FROM {name} WHERE id = 0 ORDER BY granary_write_stamp")]


@pytest.mark.parametrize("start", ["beginning", "end"])
def test_offsets_order_a_partition_that_a_reset_has_read_in_part(granary, broker, start):
    """The second run stops within the padding, which is more than a consumer's buffer, and so never reads the last message."""
    name, topic, padding = f"partly_{start}", broker.create_topic(), [json.dumps(events([1])[0]).encode() + b" " * 300_000] * 40
    define = lambda rest: granary.define(source(name, topic, options=f", start '{start}'", rest=rest))
    broker.send(topic, [*events([0, 5], note="new"), *padding])
    granary.define(group(name))
    define("")
    granary.wait(name)
    broker.send(topic, events([10], note="new"))
    granary.wait(name)
    define("WITH (max_rejected = 1)")
    granary.source("reset", name, "--start=beginning")
    granary.wait_for(name, "stopped", "were rejected")
    define("AS SELECT *")
    if start == "beginning":
        assert granary.source("replay", name, "--overwrite")["replayed"] == 2
        assert ["reads the message itself" in it["reason"] for it in granary.rejected(name)] == [True]
        granary.source("resume", name)
    else:
        granary.source("reset", name, "--start=end")
    granary.wait(name)
    granary.source("replay", name)
    assert history(granary, name) == [0, 5, 10] and granary.rejected(name) == []


def test_a_replay_writes_the_messages_of_a_deleted_topic_first(granary, broker):
    broker.send(topic := broker.create_topic(), [*events([1]), *events([0], note="new")])
    granary.define(group("renewed"), source("renewed", topic))
    granary.wait("renewed")
    granary.source("pause", "renewed")
    broker.delete_topic(topic)
    broker.send(broker.create_topic(name=topic), [*events([5], note="new"), *events([6, 11])])
    granary.source("reset", "renewed", "--start=beginning")
    granary.source("resume", "renewed")
    granary.wait("renewed")
    granary.define(source("renewed", topic, rest="AS SELECT *"))
    assert granary.source("replay", "renewed")["replayed"] == 2 and history(granary, "renewed") == [0, 5]


def test_a_replay_finds_the_messages_that_a_later_run_has_written_with_other_keys(granary, broker):
    """There are more messages than one query takes."""
    broker.send(topic := broker.create_topic(), events(range(600), note="new"))
    granary.define(group("rekeyed"), source("rekeyed", topic, rest="WITH (max_rejected = 1000)"))
    granary.wait("rekeyed")
    granary.define(source("rekeyed", topic, rest="AS SELECT * WHERE n <> 550"))
    granary.source("reset", "rekeyed", "--start=beginning")
    granary.wait("rekeyed")
    granary.source("reset", "rekeyed", "--start=end")
    granary.define(source("rekeyed", topic, rest="AS SELECT n + 10 AS id, at, n"))
    granary.source("replay", "rekeyed")
    assert granary.numbers("rekeyed") == [*range(600)] and granary.rejected("rekeyed") == []


def test_a_reset_does_not_take_a_slow_broker_for_a_new_topic(granary, broker, cluster):
    if "GRANARY_BROKERS" in os.environ:
        pytest.skip("the source must find no ids of topics")
    broker.send(topic := broker.create_topic(), events([0], note="new"))
    with Gateway(broker) as gateway:
        cluster.connect(slow={"brokers": [gateway.address]})
        granary.define(group("slow"), source("slow", topic, connection="slow"))
        granary.wait("slow")
        gateway.passes[Gateway.FETCH].clear()
        granary.source("reset", "slow", "--start=beginning")
        granary.wait_for("slow", "waiting", "the brokers do not return a message")
        gateway.passes[Gateway.FETCH].set()
        granary.wait("slow")
        granary.define(source("slow", topic, connection="slow", rest="AS SELECT *"))
        granary.source("replay", "slow")
        assert granary.numbers("slow") == [0] and granary.rejected("slow") == []
        granary.source("delete", "slow")


def test_a_timestamp_from_the_future_is_not_trusted_after_it_has_passed(granary, broker):
    """Record 0 is corrected. Records 1 and 2 are purged, after their messages were rejected and written."""
    granary.define(group("ahead"), source("ahead", topic := broker.create_topic()))
    granary.wait("ahead")
    timestamp = time.time() + 30
    broker.send(topic, [*events([0, 1], note="new"), *events([2])], timestamp=int(timestamp * 1_000))
    assert granary.wait("ahead")["untrusted_timestamps"]
    granary.run("put", "ahead", "id=0", f"at={TIME}", "n=100")
    granary.run("purge", "ahead", "--record=1", "--record=2", "--yes")
    wait_until(lambda: time.time() > timestamp, PATIENCE, "the timestamp has passed", pause=0.5)
    granary.source("reset", "ahead", "--start=beginning")
    granary.define(source("ahead", topic).replace("ahead_in", "other_in"))
    for name in ("ahead", "other"):
        granary.wait(name)
        granary.define(source("ahead", topic, rest="AS SELECT *").replace("ahead_in", f"{name}_in"))
        assert granary.source("replay", name)["still_rejected"] == {"ahead": 2, "other": 3}[name]
    assert granary.numbers("ahead") == [100]
    for name in ("ahead", "other"):
        granary.source("delete", name)
    granary.define(source("ahead", topic))
    assert granary.numbers("ahead") == [100] and len(granary.rejected("ahead")) == 3


def test_a_message_that_two_runs_have_rejected_is_replayed_once_and_replaces_no_write_in_between(granary, broker):
    broker.send(topic := broker.create_topic(), [*events([1]), *events([6, 2], note="new")])
    broker.send(topic, events([7], note="new"), timestamp=int(time.time() + 3_600) * 1_000)
    granary.define(group("twice"), source("twice", topic))
    granary.wait("twice")
    granary.run("put", "twice", "id=2", f"at={TIME}", "n=22")
    granary.source("reset", "twice", "--start=beginning")
    assert granary.numbers("twice") == [1, 1, 22] and len(granary.rejected("twice")) == 6
    granary.define(source("twice", topic, rest="AS SELECT *"))
    granary.source("replay", "twice")
    assert granary.numbers("twice") == [1, 1, 6, 22] and [it["offset"] for it in granary.rejected("twice")] == [2, 2, 3, 3]


def test_a_replay_undoes_no_delete_that_the_shards_have_forgotten(broker, tmp_path):
    settings = {"cluster.shards": 1, "node.expiry_interval": "200ms", "node.deleted_key_retention": "0s", "node.memtable_bytes": "64KiB",
                "kafka.connections": write_connections(tmp_path / "connections.toml", prod={"brokers": [broker.address]})}
    with Cluster(tmp_path, ["dev"]) as cluster:
        granary = Commands(cluster.start(cluster.authentication | settings))
        broker.send(topic := broker.create_topic(), events([0], note="new"))
        granary.define(f"{group('gone')} WITH (offline = false)", source("gone", topic))
        granary.wait("gone")
        deletes = [{"feature_group": "gone", "delete": str(key), "event_time": TIME, "hard": True} for key in range(6_000)]
        granary.run("ingest", lines(tmp_path / "deletes.jsonl", deletes))
        granary.define(source("gone", topic, rest="AS SELECT *"))

        def is_forgotten():
            assert granary.source("replay", "gone")["replayed"] == 0
            return "has forgotten deletes" in str(granary.run("scan", "gone_in_rejected"))

        wait_until(is_forgotten, PATIENCE, "the shard has forgotten the delete")


def test_no_older_message_brings_a_purged_record_back(granary, broker, cluster):
    broker.send(topic := broker.create_topic(), [*events([0, 1]), *events([5, 6], note="new")])
    granary.define(group("erased"), source("erased", topic))
    granary.wait("erased")
    granary.source("pause", "erased")
    broker.send(topic, events([10, 11]))
    granary.run("purge", "erased", "--record", "00", "--yes")
    broker.send(topic, events([15]))
    granary.define(source("erased", topic, rest="AS SELECT *"))
    granary.source("resume", "erased")
    assert granary.numbers("erased") == [1, 11, 15]
    granary.source("replay", "erased", "--overwrite")
    assert granary.numbers("erased") == [1, 6, 11, 15] and granary.rejected("erased") == []
    granary.define(source("erased", topic, rest="AS SELECT *").replace("erased_in", "second_in"))
    granary.wait("second")
    assert granary.numbers("erased") == [1, 1, 6, 6, 11, 11, 15, 15]
    granary.source("delete", "second")
    broker.send(topic, events([20, 21]), timestamp=int(time.time() + 3_600) * 1_000)
    assert granary.numbers("erased")[8:] == [21] and granary.source("replay", "erased")["replayed"] == 0
    assert ["may be older than the purge" in it["reason"] for it in granary.rejected("erased")] == [True]


def test_a_bad_message_of_a_purged_record_is_not_stored(granary, broker):
    faults = [{"n": 9}, {"n": "many"}, {"at": "never"}, {"note": "new"}]
    broker.send(topic := broker.create_topic(), [{"id": id, "shop": "a|b", "at": TIME} | it for id in (0, 1) for it in faults])
    granary.define("CREATE FEATURE GROUP spoilt (id Integral KEY, shop String KEY, at Timestamp EVENT TIME, n Integral) EXPECT (n <= 8 else refuse)")
    granary.run("purge", "spoilt", r"--record=0|a\|b", "--yes")
    granary.define(source("spoilt", topic))
    assert granary.numbers("spoilt") == [] and [it["offset"] for it in granary.rejected("spoilt")] == [4, 5, 6, 7]
    for key in "01":
        broker.send(keyed := broker.create_topic(), [b"no JSON", None], key=key, timestamp=int(time.time() - 600) * 1_000)
        granary.define(source("spoilt", keyed, rest="AS SELECT *, kafka.key AS id, 'a|b' AS shop").replace("spoilt_in", f"key{key}_in"))
        granary.wait(f"key{key}")
    assert [len(granary.rejected(name)) for name in ("key0", "key1")] == [0, 2]


@pytest.mark.parametrize("has_history", [True, False])
def test_a_purge_erases_the_rejected_messages_of_its_records_and_no_others(granary, broker, has_history):
    name = f"forgotten_{str(has_history).lower()}"
    whole = [{"id": 42, "at": TIME, "n": "many"}, {"id": 7, "at": TIME, "n": 42, "note": "new"}]
    broker.send(topic := broker.create_topic(), [*whole, b'{"id": 42, "at', b'{"id": 1420, "at'])
    granary.define(f"{group(name)} WITH (offline = {has_history})", source(name, topic))
    offsets = lambda: granary.wait(name) and sorted(int(it["record"]["offset"]) for it in granary.run("scan", f"{name}_in_rejected"))
    assert offsets() == [0, 1, 2, 3]
    granary.run("purge", name, "--record=42", "--yes")
    assert offsets() == [1, 3]
    granary.source("reset", name, "--start=beginning")
    assert offsets() == [1, 1, 3, 3]
    if has_history:
        assert {it["offset"] for it in granary.sql(f'SELECT * FROM "{name}_in_rejected$raw"')} == {1, 3}


def test_a_purged_rejected_message_is_not_stored_again(granary, broker):
    """The messages at the offsets 2 and 3 fit, but belong to a purged record and have a timestamp that is not trusted."""
    rejected = lambda: granary.wait("wiped") and [it["message_id"] for it in granary.sql("SELECT * FROM wiped_in_rejected ORDER BY 1")]
    broker.send(topic := broker.create_topic(), [b"{ secret", b"{"])
    broker.send(topic, events([0, 5]), timestamp=int(time.time() + 3_600) * 1_000)
    granary.define(group("wiped"))
    granary.run("purge", "wiped", "--record=0", "--yes")
    granary.define(source("wiped", topic))
    assert rejected() == ["1-0-0", "1-0-1", "1-0-2", "1-0-3"]
    granary.run("purge", "wiped_in_rejected", "--record=1-0-0", "--record=1-0-2", "--yes")
    granary.source("reset", "wiped", "--start=beginning")
    assert rejected() == ["1-0-1", "1-0-3", "2-0-1", "2-0-3"]
    granary.source("delete", "wiped")
    broker.send(other := broker.create_topic(), [b"another"], timestamp=int(time.time() - 600) * 1_000)
    granary.define(source("wiped", other))
    assert rejected() == ["1-0-0"]


def test_a_new_source_knows_the_purges_of_a_name_until_its_last_group_is_dropped(granary, broker, cluster):
    def delete():
        granary.source("delete", "migrated")
        granary.run("feature-group", "delete", "migrated", "--yes")

    broker.send(topic := broker.create_topic(), events([0, 1, 2]))
    granary.define(group("migrated"))
    granary.run("purge", "migrated", "--record=0", "--yes")
    broker.send(topic, events([5]))
    granary.define(source("migrated", topic))
    assert granary.numbers("migrated") == [1, 2, 5]
    delete()
    granary.run("purge", "migrated", "--record=1", "--yes")
    granary.define(group("migrated").replace("id Integral", "id String"))
    # Only in the deleted group is this the record 2.
    granary.run("purge", "migrated", "--record=02", "--yes")
    granary.run("offline", "drop", "migrated", "--yes")
    granary.define(source("migrated", topic))
    granary.wait_for("migrated", "stopped", "have got other record identifiers")
    granary.source("resume", "migrated")
    assert granary.numbers("migrated") == [2, 5]
    assert len([*cluster.directory.rglob("purged-records/migrated/*")]) == 3
    delete()
    granary.run("offline", "drop", "migrated", "--yes")
    assert not any(cluster.directory.rglob("purged-records/migrated/*"))
    granary.define(group("migrated"), source("migrated", topic))
    assert granary.numbers("migrated") == [0, 1, 2, 5]


def test_an_old_message_stops_the_source_if_the_list_of_a_later_purge_is_displaced_or_lost(granary, broker, cluster):
    def purge(record):
        granary.run("purge", "listed", "--record", record, "--yes")
        return max(cluster.directory.rglob("purged-records/listed/*"), key=lambda it: it.name)

    def check_stop(reason, numbers):
        granary.source("reset", "listed", "--start=beginning")
        granary.wait_for("listed", "stopped", reason)
        assert [it["n"] for it in granary.sql("SELECT n FROM listed ORDER BY n")] == numbers

    broker.send(topic := broker.create_topic(), [*events(range(4)), *events([8], note="new")])
    granary.define(group("listed"), source("listed", topic))
    granary.wait("listed")
    granary.source("pause", "listed")
    first = purge(0)
    broker.send(topic, events([4]))
    # No purge of the chain has these lists. Each is as large as 125,000 hashes, which fill a page, and 16 such lists fit into the warehouse.
    for number in range(17):
        first.with_name(f"{int(first.name[:20]) + 1:020}-{number}").write_bytes(bytes(1_000_000))
    second, _ = purge(1), purge(2)
    granary.define(source("listed", topic, rest="AS SELECT *"))
    granary.source("resume", "listed")
    assert not first.exists() and granary.numbers("listed") == [3, 4]
    check_stop("later purges have displaced", [3, 4])
    assert granary.source("replay", "listed")["replayed"] == 0
    assert "may belong to a purged record" in granary.rejected("listed")[0]["reason"]
    check_stop("later purges have displaced", [3, 4])
    second.write_bytes(second.read_bytes()[:-1])
    check_stop("has lost the list of the records that were purged", [3, 4])
    second.unlink()
    check_stop("has lost the list of the records that were purged", [3, 4])
    purge(1)
    granary.source("resume", "listed")
    assert granary.numbers("listed") == [0, 3, 3, 4, 4, 8]


def test_a_purged_record_does_not_come_back_under_another_identifier(granary, broker, cluster):
    client = cluster.router.client(cluster.admin)
    key_changed_at_ms = lambda: client.call("DescribeSource", name="renamed_in")["source"].get("key_changed_at_ms")
    define = lambda select: granary.define(source("renamed", topic, rest=f"AS SELECT {select}"))
    broker.send(topic := broker.create_topic(), [*events([0, 1]), *events([5], note="new")])
    granary.define(group("renamed"), source("renamed", topic))
    granary.wait("renamed")
    granary.run("purge", "renamed", "--record=0", "--yes")
    define("id, at, n")
    assert key_changed_at_ms() is None
    define("id + 10 AS id, at, n")
    broker.send(topic, events([2]))
    assert granary.source("replay", "renamed")["replayed"] == 0 and granary.numbers("renamed") == [1, 2]
    granary.source("reset", "renamed", "--start=beginning")
    granary.wait_for("renamed", "stopped", "have got other record identifiers")
    granary.source("delete", "renamed")
    define("id + 10 AS id, at, n")
    granary.wait_for("renamed", "stopped", "have got other record identifiers")
    granary.run("purge", "renamed", "--record=10", "--yes")
    # The stop has not named this loss, so the resume does not accept it.
    lost = min(cluster.directory.rglob("purged-records/renamed/*"))
    content = lost.read_bytes()
    lost.unlink()
    granary.source("resume", "renamed")
    granary.wait_for("renamed", "stopped", "has lost the list")
    lost.write_bytes(content)
    granary.source("resume", "renamed")
    assert granary.numbers("renamed") == [1, 1, 2, 2]
    before = key_changed_at_ms()
    define("id+10 AS id, at, n + 0 AS n")
    assert key_changed_at_ms() == before
    granary.source("delete", "renamed")
    # The messages lack this field, and would be stored as rejected messages.
    define("customer AS id, at, n")
    granary.wait_for("renamed", "stopped", "have got other record identifiers")


def test_too_many_rejected_messages_stop_the_source_and_none_is_lost(granary, broker):
    topic = broker.create_topic(2)
    broker.send(topic, [{"id": n, "at": TIME, "n": n, "note": "new"} for n in range(1_200)])
    granary.define(group("wrong"), source("wrong", topic))
    granary.wait_for("wrong", "stopped", "of the last 1000 messages were rejected")
    granary.define(source("wrong", topic, rest="AS SELECT *"))
    assert granary.source("replay", "wrong")["replayed"] > 500
    granary.source("resume", "wrong")
    assert granary.numbers("wrong") == list(range(1_200)) and granary.rejected("wrong") == []


def test_a_message_has_the_feature_that_was_added_before_it(broker, tmp_path):
    """The consumer wakes up to the new catalog and to the response of a long fetch at the same time. A wide group makes the catalog slower."""
    prod = {"brokers": [broker.address], 'librdkafka."fetch.wait.max.ms"': "5000"}
    settings = {"cluster.shards": 1, "kafka.connections": write_connections(tmp_path / "connections.toml", prod=prod)}
    with Cluster(tmp_path, [*Cluster.ROLES, "consumer"]) as cluster:
        granary, topic = Commands(cluster.start(cluster.authentication | settings)), broker.create_topic()
        wide = f"CREATE FEATURE GROUP wide (id Integral KEY, {', '.join(f'f{n} Integral' for n in range(2_000))})"
        granary.define(wide, group("added"), source("added", topic, rest="AS SELECT *"))
        for n in range(8):
            granary.wait("added")
            with paused(*cluster.of("consumer")):
                granary.run("feature-group", "update", "added", f"--feature=f{n}:Integral")
                broker.send(topic, events([n], **{f"f{n}": 1}))
        granary.wait("added")
        assert [row.get(f"f{row['n']}") for row in granary.sql("SELECT * FROM added")] == [1] * 8


def test_a_consumer_leaves_its_consumer_group_while_it_reaches_no_node(broker, tmp_path):
    settings = {"cluster.shards": 1, "kafka.connections": write_connections(tmp_path / "connections.toml", prod={"brokers": [broker.address]})}
    with Cluster(tmp_path, [*Cluster.ROLES, "consumer"]) as cluster:
        granary, topic = Commands(cluster.start(cluster.authentication | settings)), broker.create_topic()
        granary.define(group("cut"), source("cut", topic))
        broker.send(topic, events([0]))
        granary.wait("cut")
        name = max((it.group_id for it in broker.admin.list_consumer_groups().result().valid), key=lambda it: "-cut_in-" in it)
        members = lambda: broker.admin.describe_consumer_groups([name])[name].result().members
        assert len(members()) == 1
        with contextlib.ExitStack() as stack:
            for node in cluster.of("node"):
                stack.enter_context(paused(node))
            broker.send(topic, events([1]))
            wait_until(lambda: not members(), PATIENCE, "the consumer has left", pause=0.5)
        broker.send(topic, events([2]))
        assert granary.numbers("cut") == [0, 1, 2]


def test_a_consumer_leaves_its_partitions_while_it_cannot_reach_the_leader_of_a_shard(broker, tmp_path):
    """The consumer reaches the meta group through the other two nodes."""
    settings = {"kafka.connections": write_connections(tmp_path / "connections.toml", prod={"brokers": [broker.address]})}
    with Sites(tmp_path) as sites:
        site = sites("site", nodes=3, shards=3, settings=settings)
        link = sites.enter_context(Link(site.nodes[-1].port))
        site.nodes[-1].settings["node.advertise"] = site.settings["cluster.seeds"][-1] = link.address
        granary, topic = Commands(site.start()), broker.create_topic()
        granary.define(group("linked"), source("linked", topic))
        consumer = site.add("consumer").start()
        granary.wait("linked")
        link.cut_pid = consumer.process.pid
        broker.send(topic, [{"id": n, "at": TIME, "n": n} for n in range(100)])
        granary.wait_for("linked", "waiting", "is up and leads shards cannot be reached")
        wait_until(lambda: not any(consumer.samples("granary_source_partitions")), PATIENCE, "the consumer has left", pause=0.5)
        other = site.add("consumer").start()
        granary.wait_for("linked", "running")
        assert granary.numbers("linked") == list(range(100))
        other.stop()
        link.cut_pid = None
        broker.send(topic, events([100]))
        assert granary.numbers("linked") == list(range(101))


def test_files_describe_a_source(granary, tmp_path):
    granary.define(group("filed"), source("filed", "absent", fields="(m Integral)", rest="AS SELECT *, m + 1 AS n WHERE m > 0"))
    granary.wait_for("filed", "waiting", "the topic absent does not exist")
    granary.run("export", tmp_path / "all")
    granary.run("plan", tmp_path / "all")
    (file,) = [it for it in tmp_path.rglob("*.sql") if "SOURCE filed_in" in it.read_text()]
    text = file.read_text()
    file.write_text(text.replace("m + 1", "m + 2"))
    assert "the feature n" in granary.run("plan", tmp_path / "all", code=10)
    file.write_text(text.replace("'absent'", "'other'"))
    assert "topic" in granary.run("apply", tmp_path / "all", code=INVALID)
    assert "filed_in" in granary.run("feature-group", "delete", "filed", code=IN_USE)
    file.unlink()
    granary.run("apply", tmp_path / "all", "--prune")
    assert "filed_in" not in str(granary.run("source", "list") + granary.run("feature-group", "list"))


def test_a_source_needs_its_connection_and_every_feature(granary, broker, cluster):
    topic, alice = broker.create_topic(), Commands(cluster, cluster.add_key("alice"))
    broker.send(topic, [b"private"])
    granary.define(group("guarded"))

    def forbid(scope):
        text = "permit (principal, action, resource);" + (f"forbid (principal, {scope});" if scope else "")
        cluster.router.client(cluster.admin).call("PutPolicy", name="test", text=text)

    connection, feature = 'action, resource == Connection::"prod"', 'action, resource == Feature::"guarded/n"'
    for scope in [connection, feature, 'action == Action::"PutRecord", resource == FeatureGroup::"guarded"']:
        forbid(scope)
        alice.define(source("guarded", topic), code=FORBIDDEN)
    forbid(None)
    alice.define(source("guarded", topic))
    alice.wait("guarded")
    assert base64.b64encode(b"private").decode() in str(alice.run("scan", "guarded_in_rejected"))
    for scope in [connection, feature]:
        forbid(scope)
        for command in ("pause", "replay", "delete"):
            alice.run("source", command, "guarded_in", code=FORBIDDEN)
        alice.run("scan", "guarded_in_rejected", code=FORBIDDEN)
        alice.run("sql", "SELECT value FROM guarded_in_rejected", code=FORBIDDEN)
