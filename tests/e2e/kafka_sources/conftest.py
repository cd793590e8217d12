"""A broker, a schema registry, and a `granary dev` with a consumer, which the tests of a file share."""

import pytest

from brokers import Broker, Registry, write_connections
from secured import Cluster
from source_commands import Commands


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with Broker(tmp_path_factory.mktemp("broker")) as broker:
        yield broker


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, broker):
    """`connect` adds or replaces connections."""
    with Cluster(tmp_path_factory.mktemp("sources"), ["dev"]) as cluster:
        cluster.registry = cluster.enter_context(Registry(cluster.certificate))
        cluster.router.environment["REGISTRY_PASSWORD"] = "secret"
        cluster.connections = {"prod": {
            "brokers": [broker.address], "registry_url": cluster.registry.url, "registry_ca_file": cluster.roots,
            "registry_username": "granary", "registry_password": "env:REGISTRY_PASSWORD"}}
        file = cluster.directory / "connections.toml"
        cluster.connect = lambda **more: cluster.connections.update(more) or write_connections(file, **cluster.connections)
        yield cluster.start(cluster.authentication | {"kafka.connections": cluster.connect()})


@pytest.fixture
def granary(cluster):
    """Deletes the sources of the test afterwards. noida-db answers an empty fetch at once, so idle sources would keep a processor busy."""
    yield (granary := Commands(cluster))
    for source in granary.run("source", "list")[0]["sources"]:
        granary.run("source", "delete", source["name"])
