"""Makes alerts fire by their real faults. Before and after each fault, no alert at all may be pending or firing."""

import contextlib
import os
import shutil
import signal

import pytest
from stack import NODES, eventually, repeating, run


@pytest.fixture
def fires(cluster, prometheus):
    def is_quiet():
        assert not list(prometheus.alerts("pending", "firing"))
        return True

    def wait_for(*names):
        seen = {}

        def have_fired():
            seen.update(prometheus.alerts("firing"))
            assert set(names) <= set(seen)
            return True

        eventually(have_fired)
        for name, alert in seen.items():
            print(name, alert["annotations"]["summary"])

    eventually(is_quiet)
    yield wait_for
    cluster.wait_until_ready()
    eventually(is_quiet)


@pytest.fixture
def undo(fires):
    """Registers a call that ends the fault."""
    with contextlib.ExitStack() as stack:
        yield stack.callback


def block(directory, undo):
    """Puts a file in the place of a directory, which stops root, too."""
    undo(directory.rename(directory.with_suffix(".away")).rename, directory)
    directory.touch()
    undo(directory.unlink)


def test_dead_node(cluster, fires, undo):
    cluster.kill("node-3")
    undo(cluster.start, "node-3")
    fires("ProcessDown", "ReplicasMissing")


def test_lost_majority(cluster, prometheus, fires, undo):
    cluster.restart("router", "router.request_timeout=3s")
    undo(cluster.restart, "router")
    cluster.wait_until_ready()
    for node in NODES[1:]:
        cluster.kill(node)
        undo(cluster.start, node)
    fires("ShardWithoutLeader", "RequestsFailing", "RequestsSlow")
    eventually(lambda: prometheus.value("sum(granary_node_has_leader)") == 0, 30)
    cluster.restart("node-1")
    fires("ReplicaBehind")


def test_crash_loop(cluster, prometheus, fires):
    started = 'granary_process_start_time_seconds{component="query"}'

    def crash():
        before = prometheus.value(started)
        cluster.restart("query")
        eventually(lambda: prometheus.value(started) > before, 10)
        return "ProcessRestarting" in prometheus.alerts("firing")

    eventually(crash)


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts a small file system")
def test_full_disk(cluster, fires, undo):
    data = cluster.directory / "node-3"
    cluster.kill("node-3")
    original = data.rename(data.with_suffix(".original"))
    data.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=512m", "tmpfs", data)
    cluster.callback(run, "umount", "--lazy", data)
    shutil.copytree(original, data, dirs_exist_ok=True)
    (data / "allow-moved-data").touch()
    cluster.start("node-3")
    cluster.wait_until_ready()
    run("fallocate", "-l", str(shutil.disk_usage(data).free - (40 << 20)), data / "ballast")
    undo((data / "ballast").unlink)
    fires("DiskFilling")


def test_lost_raft_log(cluster, fires):
    cluster.kill("node-2")
    shutil.rmtree(cluster.directory / "node-2/raft")
    cluster.start("node-2")
    fires("ReplicaStopped")


def test_unwritable_snapshots(cluster, fires, undo):
    for directory in list(cluster.directory.glob("node-1/shards/*/snapshots")):
        block(directory, undo)
    fires("SnapshotsFailing")


def test_forgotten_pause(cluster, fires, undo):
    cluster.command("cluster", "pause", f"--seeds={cluster.seeds}")
    undo(cluster.command, "cluster", "resume", f"--seeds={cluster.seeds}")
    fires("MovesPaused")


def test_dead_compactor(cluster, fires, undo):
    cluster.kill("compactor")
    undo(cluster.start, "compactor")
    fires("ComponentAbsent", "OfflineStalled", "FeatureGroupStale")
    with repeating(lambda: cluster.put_event(value=os.urandom(10_000).hex()), 0.05):
        fires("ChangeLogFilling", "ChangeLogFull")


def test_dead_consumer(cluster, fires, undo):
    cluster.kill("consumer")
    undo(cluster.start, "consumer")
    fires("ComponentAbsent")


def test_unreachable_brokers_until_the_source_is_paused(cluster, fires, undo):
    cluster.create_source("users_in")
    undo(cluster.command, "source", "pause", "users_in")
    fires("SourceLagging")


def test_frozen_compactor(cluster, fires, undo):
    cluster.processes["compactor"].send_signal(signal.SIGSTOP)
    undo(cluster.processes["compactor"].send_signal, signal.SIGCONT)
    fires("OfflineStalled")


def test_slow_compactor(cluster, fires, undo):
    cluster.restart("compactor", "compactor.flush_interval=20s")
    undo(cluster.restart, "compactor")
    fires("FreshnessFastBurn", "FreshnessSlowBurn")


def test_unusable_object_store(cluster, fires, undo):
    block(cluster.directory / "offline", undo)
    fires("BackupBehind", "OfflineStalled")


def test_unusable_table(cluster, fires, undo):
    (log,) = cluster.directory.glob("offline/**/_delta_log")
    block(log.parent, undo)
    fires("TableFailing", "OfflineStalled")


def test_deleted_table(cluster, fires, undo):
    (log,) = cluster.directory.glob("offline/**/_delta_log")
    cluster.kill("compactor")
    undo(log.rename(cluster.directory / "backup").rename, log)
    cluster.start("compactor")
    fires("TableLostData")


def test_producer_that_is_behind(producer, fires, undo):
    producer["age"] = 3600
    undo(producer.clear)
    fires("FeatureGroupStale")


def test_certificate_that_is_not_renewed(cluster, fires, undo):
    cluster.issue_certificate(days=3)
    undo(cluster.issue_certificate, days=90)
    fires("CertificateExpiring")


@pytest.mark.parametrize(("file", "alert"), [("tls.crt", "TlsReloadFailed"), ("keys", "KeysReloadFailed")])
def test_invalid_file(cluster, fires, undo, file, alert):
    undo(cluster.replace, file, (cluster.directory / file).read_text())
    cluster.replace(file, "invalid\n")
    fires(alert)


def test_client_with_a_wrong_key(cluster, fires):
    with repeating(lambda: cluster.request("GET", "/metrics", secret="wrong")):
        fires("RequestsRefused")


def test_too_little_memory(cluster, prometheus, fires, undo):
    """The node keeps all records in memory, and gets more than it has room for."""
    cluster.restart("node-1", "memory.limit=128MiB", "node.sled_cache_bytes=4GiB")
    undo(cluster.restart, "node-1")
    cluster.wait_until_ready()
    cluster.create_group("ballast")
    undo(cluster.command, "feature-group", "delete", "ballast")

    def fill():
        if "MemoryHigh" not in prometheus.alerts("pending", "firing"):
            key, value = str(next(cluster.keys)), "x" * 300_000
            cluster.put("ballast", ["OnlineStore"], id=key, time="2026-01-01T00:00:00Z", v=value)

    with repeating(fill, 0.05):
        fires("MemoryHigh")


def test_the_panels_of_faults_had_data(prometheus):
    """Needs the tests above."""
    assert not prometheus.empty_panels() & {"Firing alerts", "Retries", "Delayed entries"}
