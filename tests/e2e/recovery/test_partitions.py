"""Three hosts, each with a node and a router, whose packets to each other are dropped silently."""

import itertools
import types

import pytest
from hosts import Network, cut
from servers import Server, wait_until

KEYS = [str(key) for key in range(12)]
NUMBERS = itertools.count(1)


class Node(Server):
    @property
    def address(self):
        return f"{self.host}:{self.port}"


@pytest.fixture(scope="module")
def sides(tmp_path_factory):
    """The first host also has the compactor and the query service."""
    try:
        network = Network(3)
    except PermissionError:
        pytest.skip("needs the right to create network namespaces")
    with network:
        directory, sides = tmp_path_factory.mktemp("partitions"), []
        settings = {"cluster.seeds": [f"{host.address}:7000" for host in network.hosts], "cluster.shards": 3,
                    "object_store.url": (directory / "lake").as_uri(), "compactor.flush_interval": "200ms"}
        for host in network.hosts:
            roles = {"router": 7010} | ({} if sides else {"compactor": 7020, "query": 7030})
            processes = {role: Server(directory / f"{role}-{host.address}", settings, role=role, port=port)
                         for role, port in roles.items()}
            processes["node"] = Node(directory / f"node-{host.address}", settings, role="node", port=7000)
            processes["node"].host = host.address
            for process in processes.values():
                network.callback(host.run(process.spawn, "--insecure").kill)
            sides.append(types.SimpleNamespace(host=host, **processes))
        for side in sides:
            side.host.run(side.router.wait)
        first = sides[0]
        first.host.run(first.router.output, "feature-group", "create", "g", "--record-identifier=id", "--event-time=at",
                       "--feature=n:Integral")
        yield sides


def put_all(side):
    """Writes to every shard, and returns the value. The client makes one attempt at each put."""
    runtime, number = side.router.client("sagemaker-featurestore-runtime", retries=0), next(NUMBERS)
    for key in KEYS:
        values = {"id": key, "at": f"2026-01-01T00:00:{number:02}Z", "n": str(number)}
        record = [{"FeatureName": name, "ValueAsString": value} for name, value in values.items()]
        side.host.run(runtime.put_record, FeatureGroupName="g", Record=record)
    return number


def get_all(side, *options):
    return {int(side.host.run(side.router.granary, "get", "g", key, *options)["record"]["n"]) for key in KEYS}


def wait_until_healthy(side):
    wait_until(lambda: not side.host.run(side.router.status)["problems"], 90, "no problems")


def test_each_router_serves_all_shards_across_a_broken_link(sides):
    a, b, _ = sides
    wait_until_healthy(a)
    put_all(a)
    with cut(a.host, b.host):
        for side in (a, b):
            wait_until(lambda: "except by a relay" in side.router.log.read_text(), 30, "a relay")
        for writer, reader in ((a, b), (b, a)):
            number = put_all(writer)
            assert get_all(reader) == {number}
        sql = f"SELECT count(*) AS n FROM g WHERE n = {number}"
        assert a.host.run(a.query.rows, "sql", sql, "--wait") == [{"n": len(KEYS)}]
        assert "no leader" not in str(a.host.run(a.router.status)["problems"])
        assert all(side.host.run(side.router.ready) for side in sides)
    wait_until(lambda: "a node responds again" in a.router.log.read_text(), 60, "the return is logged")


def test_a_router_that_is_cut_off_sends_its_clients_away_and_status_advises_no_restore(sides):
    _, b, c = sides
    wait_until_healthy(c)
    before = put_all(c)
    wait_until(lambda: get_all(c, "--consistency=eventual") == {before}, 30, "its replicas have the writes")
    with cut(c.host, *(side.host for side in sides[:2])):
        wait_until(lambda: not c.host.run(c.router.ready), 30, "the router is not ready")
        with pytest.raises(Exception, match="no majority of the shard can be reached from here"):
            put_all(c)
        assert get_all(c, "--consistency=eventual") <= {before, before - 1}
        for command in (["get", "g", "0", "--consistency=bounded:1ms"], ["feature-group", "tag", "g", "a=b"]):
            assert "can be reached from here" in c.host.run(c.router.run, *command).stderr
        problems = str(c.host.run(c.router.status)["problems"])
        assert "cannot be reached from here" in problems
        assert "salvage" not in problems and "granary restore" not in problems
        after = put_all(b)
    c.host.run(c.router.wait)
    assert get_all(c) == {after}
