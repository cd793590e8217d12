"""Each message takes effect once, while consumers, nodes and brokers fail, and through a restore to other shards.

The oracle is the list of what the producer has sent. The tests run in order.
"""

import os
import time
import types

import pytest

from brokers import Broker, MockCluster, write_connections
from restores import Sites, kill, start, time_text
from servers import paused, wait_until
from source_commands import PATIENCE, Commands, source
from source_producer import CARDS, DEFINITIONS, PARTITIONS, Producer


@pytest.fixture(scope="module")
def story(tmp_path_factory):
    directory = tmp_path_factory.mktemp("faults")
    with Broker(directory) if "GRANARY_BROKERS" in os.environ else MockCluster() as brokers, Sites(directory) as sites:
        # The mock cluster takes as long as a session's timeout for each rebalance. Kafka accepts no less than 6 s.
        prod = {"brokers": [brokers.address], 'librdkafka."session.timeout.ms"': "3000" if isinstance(brokers, MockCluster) else "6000"}
        settings = {"kafka.connections": write_connections(directory / "connections.toml", prod=prod)}
        story = types.SimpleNamespace(brokers=brokers, sites=sites, settings=settings, producer=Producer(brokers))
        story.site = sites("first", nodes=3, shards=12, settings=settings).start().connect()
        story.site.settings["kafka.query_service"] = story.site.query.address
        story.granary = Commands(story.site)
        story.granary.define(DEFINITIONS, source("payments", story.producer.topic))
        wait_until(lambda: story.site.nodes[0].samples('granary_node_active_source{source="payments_in"'), PATIENCE, "the gauge")
        story.consumers = [story.site.add("consumer") for _ in range(2)]
        yield story


def partitions_of(consumer):
    return sum(consumer.samples("granary_source_partitions"))


def wait_for_writes(consumers):
    """Waits until these consumers have all partitions, and each of them has written more."""
    written = lambda consumer: sum(consumer.samples('granary_source_messages_total{outcome="written"'))
    wait_until(lambda: all(partitions_of(it) == PARTITIONS / len(consumers) for it in consumers), PATIENCE, "a rebalance", pause=0.2)
    for consumer, before in [(it, written(it)) for it in consumers]:
        wait_until(lambda: written(consumer) > before, PATIENCE, "more writes", pause=0.2)


def fail_brokers(story):
    brokers, granary = story.brokers, story.granary
    for broker in brokers.BROKERS:
        brokers.call("broker_set_down", broker)
    granary.wait_for("payments", "waiting", "Kafka")
    for broker in brokers.BROKERS:
        brokers.call("broker_set_up", broker)
    for partition in range(PARTITIONS):
        brokers.call("partition_set_leader", story.producer.topic.encode(), partition, 1)


def test_consumers_nodes_and_brokers_fail(story):
    (first, second), granary = story.consumers, story.granary
    granary.wait_for("payments", "waiting", "consumer")
    start(first, second)
    with story.producer.sending():
        wait_for_writes([first, second])
        kill(first, story.site.nodes[0])
        wait_for_writes([second])
        start(first, story.site.nodes[0])
        wait_for_writes([first, second])
        with paused(second):
            wait_for_writes([first])
        wait_for_writes([first, second])
        if isinstance(story.brokers, MockCluster):
            fail_brokers(story)
        wait_for_writes([first, second])
    story.producer.check(story.site)


def test_a_replay_waits_for_the_backup_and_survives_its_consumer(story):
    producer, granary = story.producer, story.granary
    producer.send(rounds=25)
    granary.wait("payments")
    granary.define(source("payments", producer.topic, rest="AS SELECT *"))
    granary.run("quota", "set", "--principal=source:payments_in", "--writes-per-second=10")
    story.site.call("ReplaySource", name="payments_in")
    wait_until(lambda: story.site.get("payments", CARDS).get("record"), PATIENCE, "the first write of the replay")
    kill(story.site.compactor)
    granary.run("quota", "delete", "--principal=source:payments_in")
    last = {it["card"]: str(it["n"]) for _, it in sorted(producer.early.items())}
    served = lambda: {int(it["record"]["card"]): it["record"]["n"] for it in granary.run("scan", "payments")}
    wait_until(lambda: last.items() <= served().items(), PATIENCE, "the last write of the replay")
    # A restore could still lose these writes, so their messages must stay.
    assert len(granary.run("scan", "payments_in_rejected")) == len(producer.early) + len(producer.broken)
    kill(*story.consumers)
    start(story.site.compactor, story.consumers[0])
    replay = wait_until(lambda: (it := granary.source("describe", "payments")["replay"])["is_done"] and it, PATIENCE, "the replay")
    assert replay["still_rejected"] == len(producer.broken)
    producer.good, producer.early = producer.good + [*producer.early.values()], {}
    granary.define(source("payments", producer.topic))
    producer.check(story.site)


def test_a_throttled_source_leaves_its_backlog_in_kafka(story):
    """The backlog has 160 MB."""
    granary, consumer, topic = story.granary, story.consumers[0], story.brokers.create_topic(40, f"granary-test-{os.getpid()}")
    for partition in range(40):
        story.brokers.send(topic, [{"id": partition, "note": "x" * 20_000}] * 200, story.producer.client, partition=partition)
    before = consumer.memory_mib()
    granary.define("CREATE FEATURE GROUP slow (id Integral KEY)")
    granary.run("quota", "set", "--feature-group=slow", "--writes-per-second=100")
    granary.define(source("slow", topic, rest="AS SELECT id"))
    wait_until(lambda: sum(consumer.samples('granary_source_messages_total{outcome="written",source="slow_in"')) > 500, PATIENCE, "writes")
    assert consumer.memory_mib() - before < 80
    granary.source("delete", "slow")


def test_the_lag_grows_while_no_session_can_begin(story):
    granary, lag = story.granary, lambda: story.consumers[0].samples('granary_source_lag_messages{source="payments_in"')
    story.site.change("freeze")
    granary.define(source("payments", story.producer.topic, rest="WITH (description = 'needs a new claim')"))
    granary.wait_for("payments", "waiting", "read-only")
    story.producer.send()
    wait_until(lambda: lag() == [20 * PARTITIONS], PATIENCE, "a lag", pause=0.2)
    story.site.change("unfreeze")


def test_a_restore_to_other_shards_reads_the_lost_messages_again(story):
    old, new = story.site, story.sites("second", settings=story.settings).await_restore()
    with story.producer.sending():
        old.wait_for_backup()
        kill(old.compactor)
        wait_for_writes(story.consumers[:1])
        kill(*old.processes, *story.consumers)
    assert new.restore("--yes", "--shard-count=5")["proof"]["shards"] == 5
    new.serve().add("consumer").start()
    story.producer.check(new)
    story.site = new


def test_a_clone_of_a_time_before_a_start_stops_the_source(story):
    old, clone = story.site, story.sites("clone", lake="staging", nodes=1, settings=story.settings).await_restore()
    before = time_text(time.time())
    Commands(old).source("reset", "payments", "--start=end")
    for name, start in [("whole", "beginning"), ("rest", "end")]:
        statement = source("payments", "absent", options=f", start '{start}'")
        Commands(old).define(statement.replace("payments_in", f"{name}_in"))
    old.wait_for_backup()
    clone.restore("--yes", f"--clone={old.lake.as_uri()}", f"--at={before}", "--shard-count=1")
    granary = Commands(clone.serve())
    for name in ("payments", "rest"):
        granary.wait_for(name, "stopped", "was created or reset after the restored moment")
    granary.wait_for("whole", "paused")
