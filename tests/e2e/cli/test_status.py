"""`granary status`, errors and logs name the real cause of a fault."""

import concurrent.futures
import contextlib
import http.client
import itertools
import os
import re
import shutil
import socket
import subprocess
import urllib.request

import secured
from botocore.exceptions import ClientError
from servers import Cluster, Server, paused, wait_until
from users import create_users, record


def test_lost_disks_are_reported(tmp_path):
    with Server(tmp_path) as server:
        create_users(server.client("sagemaker"), "users", offline=False)
        runtime = server.client("sagemaker-featurestore-runtime")
        values = record(user_id="a", trips="1", event_time="2026-01-01T00:00:00Z")
        runtime.put_record(FeatureGroupName="users", Record=values)
        before = {node["address"]: node["node"] for node in server.status()["nodes"]}
        assert len(before) == 3
        assert server.stop() == 0

        lost, emptied = server.data_dir / "node-3", server.data_dir / "node-2" / "sled"
        shutil.rmtree(lost)
        shutil.rmtree(emptied)
        server.start()

        def settled():
            nodes = server.status()["nodes"]
            return nodes if len(nodes) == 4 and not any("error" in node for node in nodes) else None

        nodes = wait_until(settled, 60, "the successor in the catalog")
        (gone,) = [node for node in nodes if node.get("lost")]
        assert gone["node"] == before[gone["address"]]
        (successor,) = [node for node in nodes if node["node"] not in before.values()]
        assert (successor["address"], gone["address_taken_by_node"]) == (gone["address"], successor["node"])


        def reasons():
            return {replica["rebuilt_because"] for node in server.status()["nodes"]
                    for replica in node.get("replicas", [])
                    if replica["shard"] != 0 and node["node"] not in (gone["node"], successor["node"])}

        wait_until(lambda: reasons() == {"", "the engine's directory was missing"}, 60, "the engine is open")
        got = runtime.get_record(FeatureGroupName="users", RecordIdentifierValueAsString="a")
        assert got["Record"] == values
        assert server.stop() == 0


def test_a_silent_peer_is_logged_and_does_not_keep_a_node_from_stopping(tmp_path):
    with Server(tmp_path) as server:
        address = server.status()["nodes"][0]["address"]
        with socket.create_connection(address.split(":"), 30) as silent:
            assert silent.recv(1), "the node has begun its handshake"
            assert server.stop() == 0
        assert "closing connections that peers still keep open" in server.log.read_text()


def wait_for_problem(cluster, pattern, meanwhile=lambda: None):
    """All problems with their actions, when they match the pattern."""

    def matching():
        meanwhile()
        text = "\n".join(f"{it['problem']}; {it['action']}" for it in cluster.router.status()["problems"])
        return re.search(pattern, text) and text

    return wait_until(matching, 60, pattern)


def writer(cluster, value_bytes):
    """A function that puts a new record, and returns the message of its error."""
    cluster.router.granary("feature-group", "create", "g", "--record-identifier=id", "--event-time=at", "--feature=v:String")
    runtime, keys = cluster.router.client("sagemaker-featurestore-runtime", retries=0), itertools.count()

    def put(**options):
        values = record(id=str(next(keys)), at="2026-01-01T00:00:00Z", v=os.urandom(value_bytes // 2).hex())
        try:
            runtime.put_record(FeatureGroupName="g", Record=values, **options)
        except ClientError as error:
            return str(error)
        return ""

    return put


def test_a_follower_without_memory_is_named(tmp_path):
    with Cluster(tmp_path, ["node", "node", "node", "router"]) as cluster:
        put = writer(cluster.start({"cluster.shards": 1}), 300_000)
        nodes = {node["replicas"][-1]["role"]: node for node in cluster.router.status()["nodes"]}
        cluster.router.granary("cluster", "pause")
        (follower,) = [node for node in cluster.nodes if node.address == nodes["follower"]["address"]]
        number = nodes["follower"]["node"]
        follower.stop()
        # With this cache, the follower keeps all records in memory.
        follower.start("--set=memory.limit=128MiB", "--set=node.row_cache_bytes=4GiB")
        assert not put()
        with concurrent.futures.ThreadPoolExecutor(8) as threads:
            fill = lambda _: follower.memory_mib() > 150 or put(TargetStores=["OnlineStore"])
            assert any(threads.map(fill, range(2_000))), "the memory is not full"

        assert f"short of memory: node={number}" in wait_until(put, 60, "a refusal")
        problems = wait_for_problem(cluster, "put_record requests failed.*short of memory", put)
        assert re.search(rf"node {number} is short of memory, so \d+ writes were refused", problems)
        assert "change log" not in problems
        assert any(re.search("began to refuse writes.*memory", node.log.read_text()) for node in cluster.nodes)


def test_a_full_change_log_is_reported_until_the_refusals_end(tmp_path):
    with Cluster(tmp_path, ["node", "router"]) as cluster:
        put = writer(cluster.start({"cluster.shards": 1, "cluster.replicas": 1, "node.change_log_budget_bytes": "1MiB"}), 100_000)
        assert "change log is full" in wait_until(put, 60, "a refusal")
        problems = wait_for_problem(cluster, "put_record requests failed.*change log is full", put)
        assert re.search("change logs are full.*start a compactor", problems) and "memory" not in problems

        cluster.add("compactor").start()
        wait_until(lambda: not cluster.router.status()["problems"], 90, "no problems", pause=1)
        assert re.findall("(began to refuse|stopped refusing) writes", cluster.nodes[0].log.read_text()) == [
            "began to refuse", "stopped refusing"]


def test_one_seed_and_two_more_nodes_get_three_replicas(tmp_path):
    with Cluster(tmp_path, ["node", "router", "compactor"]) as cluster:
        put = writer(cluster.start({"cluster.shards": 2}), 10)
        assert not put()
        for _ in range(2):
            wait_for_problem(cluster, "3 of 3 Raft groups have fewer than the 3 replicas")
            cluster.add("node").start()
        wait_until(lambda: not cluster.router.status()["problems"], 90, "no problems", pause=0.5)
        assert [len(node["replicas"]) for node in cluster.router.status()["nodes"]] == [3, 3, 3]
        cluster.nodes[0].kill()
        wait_until(lambda: not put(), 60, "a put without the seed")
        assert cluster.router.rows("get", "g", "0")[0]["record"]["id"] == "0"


def test_a_shared_machine_is_a_problem_and_a_drained_node_is_not(tmp_path):
    with Cluster(tmp_path, ["node", "router"]) as cluster:
        cluster.start({"cluster.shards": 1, "cluster.replicas": 1, "node.machine": "m1"})
        router, second = cluster.router, cluster.add("node").start()
        number = re.search(r"nodes 1 and (\d+)", wait_for_problem(cluster, "share the machine m1, whose failure"))[1]
        router.granary("cluster", "drain", number)
        second.stop()
        states = lambda: [node["state"] for node in router.granary("cluster", "nodes")["nodes"]]
        wait_until(lambda: states() == ["up", "stopped"], 60, "the drained node is stopped")
        status = router.status()
        assert not status["problems"]
        assert status["nodes"][1] == {"node": int(number), "address": second.address, "drained": True}


def test_a_role_without_a_process_and_a_lost_router_are_problems(tmp_path):
    with Cluster(tmp_path, ["node", "router", "router", "query", "compactor", "router"]) as cluster:
        cluster.start({"cluster.shards": 1, "cluster.replicas": 1, "backup.enabled": "false"})
        count = lambda: len(cluster.router.status()["processes"])
        wait_until(lambda: count() == 6, 60, "all processes report")
        uptimes_ms = lambda: [it["uptime_ms"] for it in cluster.router.status()["processes"]]
        wait_until(lambda: min(uptimes_ms()) > 9_000, 60, "each router has reported since the last start", pause=1)
        cluster.processes[-1].stop()
        endless = [cluster.query.program, "sql", "SELECT * FROM range(1000000000000)", "--output=csv"]
        endless += [f"--endpoint={cluster.router.endpoint}", f"--query-endpoint={cluster.query.endpoint}"]
        slow = subprocess.run([*endless, "--timeout=1s"], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, timeout=60)
        # The server has the same deadline, and may be the first to notice.
        assert re.search(f"{cluster.query.endpoint} did not .* in time|its deadline", slow.stderr), slow.stderr
        with subprocess.Popen(endless, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as query:
            assert query.stdout.readline() == "value\n"
            for process in cluster.processes[2:-1]:
                process.kill()
            assert "broke during the response" in query.communicate(timeout=60)[1]
        wait_until(lambda: count() == 2, 90, "four processes are gone", pause=1)
        assert re.search(r"router [^ ,]+ has stopped reporting", str(cluster.router.status()["problems"]))
        cluster.router.granary("cluster", "forget-role", "router")
        cluster.router.granary("cluster", "forget-role", "compactor", "--dry-run")
        assert "`granary cluster forget-role compactor`" in str(cluster.router.status()["problems"])
        cluster.router.granary("cluster", "forget-role", "compactor")
        (problem,) = cluster.router.status()["problems"]
        assert "no query service reports" in problem["problem"]
        cluster.query.start()
        wait_until(lambda: not cluster.router.status()["problems"], 60, "no problems")


def test_a_router_that_reaches_no_node_sends_its_clients_away(tmp_path):
    with Cluster(tmp_path, ["node", "router"]) as cluster:
        cluster.start({"cluster.shards": 1, "cluster.replicas": 1})
        connection = http.client.HTTPConnection(cluster.router.endpoint.removeprefix("http://"), timeout=60)
        connection.request("GET", "/livez")
        connection.getresponse().read()
        with paused(*cluster.nodes), connection.sock:
            assert connection.sock.recv(1) == b"", "the router closes the connection"
            wait_until(lambda: not cluster.router.ready(), 60, "the router leaves its load balancer", pause=0.5)
        cluster.router.wait()


def test_an_impatient_caller_is_no_failure_of_the_cluster(tmp_path):
    with secured.Cluster(tmp_path, ["node", "router"]) as cluster:
        client = cluster.start(cluster.authentication | {"cluster.replicas": 1}).router.client(cluster.admin)
        secured.create_people(client, "people")
        get = client.channel.unary_unary("/granary.v1.FeatureStore/GetRecord")
        request = secured.encode("GetRecord", {"feature_group": "people", "record_identifier": "1"})

        def count(outcome, timeout):
            get.future(request, timeout, list(cluster.admin.headers().items())).exception()
            return sum(client.samples(f'granary_router_requests_total{{operation="get_record",outcome="{outcome}"'))

        with paused(*cluster.nodes):
            wait_until(lambda: count("short_timeout", 0.008), 30, "a short timeout")
            assert count("unavailable", 0.008) == 0
            wait_until(lambda: count("unavailable", 0.05) >= 10, 30, "failures")
        wait_until(lambda: re.search(r"timeout_ms=\d+ principal=admin", client.granary("status", "--seeds", cluster.nodes[0].address, code=None)), 30, "the caller is named")


def test_callers_that_stop_waiting_are_failures_and_the_silent_node_is_named(tmp_path):
    with Cluster(tmp_path, ["node", "router"]) as cluster:
        cluster.start({"cluster.shards": 1, "cluster.replicas": 1})
        cluster.router.output("feature-group", "create", "users", "--record-identifier=id", "--event-time=at")
        cluster.router.run("get", "users", "1")

        def get(_):
            with contextlib.suppress(OSError):
                urllib.request.urlopen(f"{cluster.router.endpoint}/FeatureGroup/users?RecordIdentifierValueAsString=1", timeout=0.3)

        # At once, because the router soon knows that it is cut off, and lets nobody wait.
        with paused(*cluster.nodes), concurrent.futures.ThreadPoolExecutor(30) as threads:
            list(threads.map(get, range(30)))
            failures = 'granary_router_requests_total{operation="get_record",outcome="unknown"} '
            metrics = lambda: urllib.request.urlopen(f"{cluster.router.endpoint}/metrics", timeout=30).read().decode()
            wait_until(lambda: sum(map(int, re.findall(rf"{failures}(\d+)", metrics()))) >= 15, 60, "failures")
            wait_until(lambda: get(0) or not cluster.router.ready(), 60, "the router knows the cause")
            list(threads.map(get, range(30)))
        named = "(the caller stopped waiting|can be reached from here).* silent_nodes=1"
        wait_until(lambda: re.search(named, str(cluster.router.status()["problems"])), 30, "the cause", pause=0.5)
        with paused(cluster.router):
            assert "has stopped responding" in cluster.router.run("get", "users", "1").stderr


def test_a_refused_key_is_forbidden_and_no_timeout(tmp_path):
    with secured.Cluster(tmp_path, ["node", "router"]) as cluster:
        cluster.start(cluster.authentication | {"cluster.replicas": 1})
        seeds = f"--seeds={cluster.nodes[0].address},127.0.0.1:1"
        for identity in (cluster.admin, cluster.add_key("guest"), secured.Identity(key=("GKUNKNOWN", "0" * 40))):
            for command in (["restore", f"--object-store={tmp_path.as_uri()}/lake", "--yes"], ["cluster", "freeze", "--yes"]):
                cluster.router.client(identity).granary(*command, seeds, code=6)
        stranger = Server(tmp_path / "stranger", role="router").spawn(seeds)
        cluster.callback(stranger.kill)
        wait_until(lambda: "the nodes refuse to send the catalog" in stranger.log.read_text(), 60, "the cause in the log")
        assert "the nodes refuse this process" in stranger.run("get", "users", "1").stderr
