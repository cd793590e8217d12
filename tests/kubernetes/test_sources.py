"""The chart's consumers, in a release with TLS, read from a broker on this machine that demands a password."""

import json
import sys

from cluster import HERE, wait_until
from test_security import VALUES, issue_certificate

sys.path.append(str(HERE.parent / "e2e" / "support"))
from brokers import Broker, Gateway

# The address of this machine in the network of `up`.
HOST = "10.44.0.1"
GROUP = "CREATE FEATURE GROUP payments (card Integral KEY, at Timestamp EVENT TIME, n Integral)"


def payments(numbers, **more):
    return [{"card": n, "at": "2026-01-31T08:30:00Z", "n": n, **more} for n in numbers]


def test_consumers_are_replaced_and_ask_the_query_service(release, tmp_path):
    granary = release
    with Broker(tmp_path) as broker, Gateway(broker, "secret", HOST) as gateway:
        granary.kubectl("create", "secret", "generic", "kafka-user", "--from-literal=password=secret")
        prod = {"brokers": [gateway.address], "sasl_mechanism": "SCRAM-SHA-512", "username": "granary",
                "password": "file:/etc/granary/kafka-secrets/kafka-user/password"}
        granary.change({**VALUES, "tls.existingSecret": issue_certificate(granary, tmp_path),
                        "kafka.connections.prod": prod, "kafka.existingSecrets": ["kafka-user"]})
        topic = broker.create_topic(4)
        statement = f"CREATE OR REPLACE SOURCE payments_in INTO payments FROM KAFKA (connection 'prod', topic '{topic}', format 'json')"

        def source(command):
            return json.loads(granary.execute("router", "source", command, "payments_in", seconds=120))

        def numbers():
            source("wait")
            return [row["n"] for row in granary.sql("SELECT n FROM payments ORDER BY n", "--wait")]

        granary.execute("router", "define", f"{GROUP}; {statement}")
        broker.send(topic, [*payments(range(500)), *payments([1_000, 1_001], note="new")])
        wait_until(lambda: len({it["consumer"] for it in source("describe")["partitions"]}) == 2, 120, "both consumers read")
        assert numbers() == list(range(500))

        old = granary.pod_ids("consumer")
        granary.kubectl("rollout", "restart", "deployment/granary-consumer")
        broker.send(topic, payments(range(500, 1_000)))
        wait_until(lambda: not old & granary.pod_ids("consumer"), 300, "the old consumers end")
        assert numbers() == list(range(1_000))

        granary.execute("query", "purge", "payments", "--record=1001", "--yes", seconds=240)
        granary.execute("router", "define", f"{statement} AS SELECT *")
        assert source("replay")["still_rejected"] == 0
        assert numbers() == list(range(1_001))
        for pod in granary.pods("consumer"):
            assert granary.metrics(pod)['granary_source_state{source="payments_in",state="running"}'] == 1
        assert not granary.restarts()
