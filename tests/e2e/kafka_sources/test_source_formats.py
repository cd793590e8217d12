"""Expressions, Avro as fastavro writes it, Debezium's envelopes, and connections with TLS and SASL."""

import base64
import datetime
import decimal
import io
import json
import time
import uuid

import fastavro

from brokers import Gateway, MockCluster
from restores import time_text
from secured import TIME, Authority, replace
from source_commands import source

MOMENT = datetime.datetime(2026, 1, 31, 8, 30, 0, 123_456, datetime.UTC)


def record(name, **types):
    return {"type": "record", "name": name, "fields": [{"name": field, "type": it} for field, it in types.items()]}


def logical(base, name, **more):
    return {"type": base, "logicalType": name, **more}


def avro(schema_id, schema, value):
    body = io.BytesIO()
    fastavro.schemaless_writer(body, schema, value)
    return b"\0" + schema_id.to_bytes(4, "big") + body.getvalue()


def test_a_select_chooses_renames_converts_and_filters(granary, broker):
    topic = broker.create_topic()
    values = [{"cents": 250, "parts": parts, "status": status, "address": {"country": "PT"}, "other": 1}
              for parts, status in [(2, "paid"), (0, "paid"), (2, "open"), (2, None)]]
    now = int(time.time())
    broker.send(topic, values, key=b"7", timestamp=1_000 * now + 123)
    select = "kafka.key AS card, kafka.timestamp AS at, cents / parts / 100.0 AS amount, address.country, kafka.offset AS n"
    granary.define(
        "CREATE FEATURE GROUP shop (card Integral KEY, at Timestamp EVENT TIME, amount Fractional, country String, n Integral)",
        source("shop", topic, fields="(cents Integral, parts Integral, status String)", rest=f"AS SELECT {select} WHERE status = 'paid'"))
    granary.wait("shop")
    assert granary.sql("SELECT card, at, amount, country, n FROM shop") == [
        {"card": 7, "at": time_text(now).replace("Z", ".123Z"), "amount": 1.25, "country": "PT", "n": 0}]
    assert [(it["offset"], "cents / parts" in it["reason"]) for it in granary.rejected("shop")] == [(1, True)]


def test_avro_gives_the_values_that_fastavro_has_written(granary, broker, cluster):
    # For each field: its type in Avro, its value, the type of its feature, and the feature's value in SQL.
    fields = {
        "id": ("long", -2**63, "Integral KEY", -2**63),
        "at": (logical("long", "timestamp-micros"), MOMENT, "Timestamp EVENT TIME", "2026-01-31T08:30:00.123456Z"),
        "ms": (logical("long", "timestamp-millis"), MOMENT, "Timestamp", "2026-01-31T08:30:00.123Z"),
        "wall": (logical("long", "local-timestamp-micros"), 1_769_848_200_000_000, "Timestamp", "2026-01-31T07:30:00Z"),
        "born": (logical("int", "date"), datetime.date(1969, 12, 31), "String", "1969-12-31"),
        "ratio": ("double", 0.1 + 0.2, "Fractional", 0.1 + 0.2),
        "half": ("float", 0.5, "Fractional", 0.5),
        "flag": ("boolean", True, "Boolean", True),
        "note": (["null", "string"], 'a "b"\n', "String", 'a "b"\n'),
        "price": (logical("bytes", "decimal", precision=30, scale=3), decimal.Decimal("-12345678901234567890.005"), "String",
                  "-12345678901234567890.005"),
        "token": (logical("string", "uuid"), uuid.UUID(int=7), "String", str(uuid.UUID(int=7))),
        "tier": ({"type": "enum", "name": "Tier", "symbols": ["low", "high"]}, "high", "String", "high"),
        "tag": ({"type": "fixed", "name": "Tag", "size": 2}, b"\0\xff", "Bytes", "AP8="),
        "counts": ({"type": "array", "items": "int"}, [3, -1], "List<Integral>", [3, -1]),
        "extra": ({"type": "map", "values": "long"}, {"a": 1}, "Json", '{"a":1}'),
    }
    topic, registry, address = broker.create_topic(), cluster.registry, record("Address", city="string")
    types, value = ({name: it[index] for name, it in fields.items()} for index in (0, 1))
    old = record("Row", id="long", at=types["at"])
    new_id = registry.add(record("Row", **types, address="Address"), [registry.add(address)])
    whole = avro(new_id, record("Row", **types, address=address), value | {"address": {"city": "Bonn"}})
    broker.send(topic, [whole, avro(registry.add(old), old, {"id": 1, "at": MOMENT}), whole[:-1], avro(99, old, value), b"{}"])
    registry.is_away = True
    features = ", ".join(f"{name} {it[2]}" for name, it in fields.items())
    granary.define(f"CREATE FEATURE GROUP typed ({features}, city String)",
                   source("typed", topic, "avro", options=", time_zone 'Europe/Berlin'", rest="AS SELECT *, address.city"))
    granary.wait_for("typed", "waiting", "schema registry")
    registry.is_away = False
    granary.wait("typed")
    expected = {name: it[3] for name, it in fields.items()} | {"city": "Bonn"}
    assert granary.sql(f"SELECT {', '.join(expected)} FROM typed ORDER BY id") == [expected, {"id": 1, "at": expected["at"]}]
    for row, reason in zip(granary.rejected("typed"), ["ends too early", "does not have the schema", "id of a schema"], strict=True):
        assert reason in row["reason"]


def test_the_base64_of_bytes_is_no_number(granary, broker, cluster):
    schema = record("Row", id="long", n=["null", "string", "bytes"], counts={"type": "array", "items": ["long", "bytes"]}, raw=["bytes", "long"])
    digits, schema_id = base64.b64decode("1234"), cluster.registry.add(schema)
    values = [{"id": 1, "n": n, "counts": counts, "raw": digits} for n, counts in [("1234", [1]), (digits, [1]), (None, [1, digits])]]
    broker.send(topic := broker.create_topic(), [avro(schema_id, schema, it) for it in [*values, values[0] | {"raw": 1234}]])
    granary.define("CREATE FEATURE GROUP digits (id Integral KEY, n Integral, counts List<Integral>, raw Bytes)", source("digits", topic, "avro"))
    assert granary.numbers("digits") == [1234]
    assert [it["reason"].split(",")[0] for it in granary.rejected("digits")] == [
        'the field "n" has bytes', 'the field "counts" has bytes', 'feature "raw" takes Base64 in quotes']


def test_an_integer_is_not_rounded_for_a_fractional_feature(granary, broker):
    broker.send(topic := broker.create_topic(), [{"id": 1, "n": n} for n in (2**53, 2**53 + 1)])
    granary.define("CREATE FEATURE GROUP large (id Integral KEY, n Fractional)", source("large", topic))
    assert granary.numbers("large") == [2**53]
    assert [(it["offset"], "would round an integer" in it["reason"]) for it in granary.rejected("large")] == [(1, True)]


def test_debezium_keeps_a_group_equal_to_its_table(granary, broker, cluster):
    row = record("Value", id="long", n=["null", "long"])
    schema = record("Envelope", before=["null", row], after=["null", "Value"], op="string", source=record("Source", ts_ms="long"))
    changes = [("r", None, (1, 1)), ("c", None, (2, 2)), ("c", None, (3, 3)), ("u", None, (1, 4)), ("d", (2, None), None),
               ("d", (3, None), None), ("c", None, (3, 5)), ("t", None, None)]
    # The delete of record 3 and its insert have the same millisecond.
    envelopes = [{"op": op, "source": {"ts_ms": 1_769_848_200_000 + min(index, 5)},
                  **{side: it and dict(zip(["id", "n"], it)) for side, it in {"before": before, "after": after}.items()}}
                 for index, (op, before, after) in enumerate(changes)]
    schema_id = cluster.registry.add(schema)
    forms = {"bare": ("json", envelopes), "wrapped": ("json", [{"schema": {}, "payload": it} for it in envelopes]),
             "binary_rows": ("avro", [avro(schema_id, schema, it) for it in envelopes])}
    # Debezium's default for the decimal -2657800.
    forms["bare"][1].append(envelopes[0] | {"after": {"id": 9, "n": "1234"}})
    for name, (format, values) in forms.items():
        broker.send(topic := broker.create_topic(), [*values[:5], None, *values[5:]])
        granary.define(f"CREATE FEATURE GROUP {name} (id Integral KEY, changed_at Timestamp EVENT TIME, n Integral)",
                       source(name, topic, f"debezium-{format}", rest="AS SELECT *, debezium.changed_at"))
    for name in forms:
        granary.wait(name)
        assert granary.sql(f"SELECT id, n FROM latest({name}) ORDER BY id") == [{"id": 1, "n": 4}, {"id": 3, "n": 5}]
        assert len(granary.run("scan", name)) == 2
        truncation, *others = (it["reason"] for it in granary.rejected(name))
        assert "truncated" in truncation and ["Base64" in it for it in others] == [True] * (name == "bare")


def test_connections_use_tls_and_sasl_and_are_read_again(granary, broker, cluster):
    topic, password, own = broker.create_topic(), cluster.directory / "password", cluster.authority.issue("consumer")
    late_roots = cluster.directory / "late.crt"
    late_roots.write_text(Authority(cluster.directory).pem)
    broker.send(topic, [{"id": 1, "at": TIME, "n": 1}])
    password.write_text("expired")
    login = lambda mechanism: {"sasl_mechanism": mechanism, "username": "granary", "password": f"file:{password}"}
    tls = {"certificate": cluster.certificate}
    with (Gateway(broker, "rotated") as bare, Gateway(broker, "rotated", **tls) as secure,
          Gateway(broker, roots=cluster.roots, **tls) as mutual, MockCluster() as first, MockCluster() as second):
        logins = {
            "plain": {"brokers": [bare.address], **login("PLAIN")},
            "scram256": {"brokers": [secure.address], "ca_file": cluster.roots, **login("SCRAM-SHA-256")},
            "scram512": {"brokers": [secure.address], "ca_file": cluster.roots, **login("SCRAM-SHA-512")},
        }
        # The two mock clusters have the same message, and only the ids of their topics differ.
        for mock in (first, second):
            mock.send(mock.create_topic(name=topic), [{"id": 1, "at": TIME, "n": 1}], timestamp=1)
        cluster.connect(
            **logins, moved={"brokers": [first.address]}, untrusted=logins["scram256"] | {"ca_file": late_roots},
            mutual={"brokers": [mutual.address], "ca_file": cluster.roots, "certificate_file": own.file, "key_file": own.key_file})
        names = [*logins, "moved", "untrusted", "mutual"]
        granary.define(*(f"CREATE FEATURE GROUP {it} (id Integral KEY, at Timestamp EVENT TIME, n Integral); "
                         + source(it, topic, connection=it) for it in names))
        assert granary.numbers("mutual") == granary.numbers("moved") == [1]
        granary.wait_for("untrusted", "waiting", "certificate")
        for name in logins:
            assert "expired" not in json.dumps(granary.wait_for(name, "waiting", "wrong password"))
        replace(password, "rotated")
        replace(late_roots, cluster.authority.pem)
        cluster.connect(moved={"brokers": [second.address]})
        assert [granary.numbers(name) for name in [*logins, "untrusted"]] == [[1]] * 4
        granary.wait_for("moved", "stopped", "old_id=")
        for name in names:
            granary.source("delete", name)
