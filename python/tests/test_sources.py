"""Sources against librdkafka's mock cluster. Exactly-once, formats and faults have end-to-end tests of their own."""

import datetime as dt
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer

import granary_client as granary

DEFINITIONS = """CREATE FEATURE GROUP {name} (id Integral KEY, paid_at Timestamp EVENT TIME, amount Fractional);
    CREATE SOURCE {name}_in INTO {name} FROM KAFKA (connection 'prod', topic '{name}', format 'json')"""


@pytest.fixture(scope="module")
def producer() -> Producer:
    """The mock cluster lives as long as its producer."""
    return Producer({"test.mock.num.brokers": 1})


@pytest.fixture(scope="module")
def kafka_store(producer: Producer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[granary.DevStore]:
    (broker,) = producer.list_topics(timeout=10).brokers.values()
    connections = tmp_path_factory.mktemp("kafka") / "connections.toml"
    connections.write_text(f'[prod]\nbrokers = ["{broker.host}:{broker.port}"]\n')
    with granary.dev(settings={"kafka.connections": connections}) as started:
        yield started


def produce(producer: Producer, id: int, **fields: object) -> bytes:
    value = json.dumps({"id": id, "paid_at": "2026-01-31T08:30:00Z", "amount": 1.5, **fields}).encode()
    producer.produce("payments", value, partition=0)
    assert producer.flush(10) == 0
    return value


def test_a_source_writes_rejects_replays_pauses_and_resets(kafka_store: granary.DevStore, producer: Producer) -> None:
    produce(producer, 1)
    unknown_field = produce(producer, 2, tip=0.5)
    statements = DEFINITIONS.format(name="payments")
    source = kafka_store.define(statements).sources["payments_in"]
    payments = kafka_store.feature_group(source.feature_group)

    status = source.wait(timeout=60)
    assert (status.state, status.problem, status.lag_messages, status.lag) == ("running", None, 0, dt.timedelta())
    assert (status.partitions[0].next_offset, status.partitions[0].end_offset, status.recently_rejected) == (2, 2, 1)
    assert list(payments.identifiers()) == ["1"]
    (rejected,) = source.rejected().arrow().to_pylist()
    assert (rejected["offset"], rejected["value"]) == (1, unknown_field) and "tip" in rejected["reason"]

    kafka_store.define(statements.split(";")[1].replace("CREATE", "CREATE OR REPLACE") + " AS SELECT *")
    assert source.replay(timeout=60) == granary.ReplayResult(replayed=1, still_rejected=0)
    assert source.rejected().arrow().num_rows == 0

    paused = source.pause()
    assert (paused.state, paused.is_settled) == ("paused", True)
    produce(producer, 3)
    with pytest.raises(granary.Conflict, match="is paused"):
        source.wait(timeout=60)

    assert source.reset("end").run == 2
    assert source.resume().state == "running"
    produce(producer, 4)
    source.wait(timeout=60)
    assert sorted(payments.identifiers()) == ["1", "2", "4"]


def test_a_source_without_a_consumer(empty_store: granary.DevStore, tmp_path: Path) -> None:
    store, files = empty_store, {"orders.sql": DEFINITIONS.format(name="orders")}
    assert [(it.kind, it.name) for it in store.apply(files).changes][-1] == ("source", "orders_in")
    exported = [path.relative_to(tmp_path).as_posix() for path in store.export(tmp_path)]
    assert sorted(exported) == ["groups/orders.sql", "sources/orders_in.sql"]
    assert not store.plan(tmp_path, prune=True).differs

    source = store.source("orders_in")
    assert (source.topic, source.format, source.rejected_group) == ("orders", "json", "orders_in_rejected")
    status = source.status()
    assert store.sources() == [status]
    assert (status.state, status.lag_messages, status.lag, status.partitions) == ("waiting", None, None, [])
    assert "no consumer runs" in status._repr_html_()
    for call in source.wait, source.replay:
        with pytest.raises(granary.DeadlineExceeded, match="no consumer runs"):
            call(timeout=0)

    reset = source.reset(dt.datetime(2026, 1, 31, 9, 30, tzinfo=dt.timezone(dt.timedelta(hours=1))), timeout=0)
    assert (reset.start, reset.is_settled) == ("2026-01-31T08:30:00.000000Z", False)
    with pytest.raises(granary.InvalidRequest, match="time zone"):
        source.reset(dt.datetime(2026, 1, 31))

    source.delete()
    assert (store.sources(), store.feature_groups()) == ([], ["orders"])
    with pytest.raises(granary.NotFound):
        store.source("orders_in")
