"""The cluster and the Prometheus that the tests of a file share."""

import sys
from pathlib import Path

import pytest
from servers import free_ports
from stack import PROCESSES, Cluster, Prometheus, eventually, repeating


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.start(*PROCESSES)
        cluster.wait_until_ready()
        yield cluster


@pytest.fixture(scope="module")
def producer(cluster):
    """Writes to the group `users` and reads it. Tests may change the arguments of its writes."""
    cluster.create_group("users")
    eventually(lambda: cluster.put_event() == 200)
    arguments = {}
    with (
        repeating(lambda: cluster.put_event(**arguments)),
        repeating(lambda: cluster.request("GET", "/FeatureGroup/users?RecordIdentifierValueAsString=0"), 0.5),
    ):
        yield arguments


@pytest.fixture(scope="module")
def prometheus(cluster, producer):
    host, port = "127.0.0.1", str(free_ports(1))
    cluster.spawn("kubelet", [sys.executable, "-m", "http.server", "-b", host, "-d", Path(__file__).parent, port])
    return Prometheus(cluster, f"{host}:{port}")
