"""Point-in-time joins that three query services share, with TLS, compared with DuckDB."""

import concurrent.futures
import signal

import duckdb
import grpc
import numpy
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from secured import Cluster
from servers import wait_until

START, FILES, FILE_ROWS = 1_700_000_000, 6, 40_000
SCANS = 'granary_query_distributed_scans_total{outcome="%s"}'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory, random = tmp_path_factory.mktemp("distributed"), numpy.random.default_rng(1)
    with Cluster(directory, ("node", "router", "compactor", "query", "query", "query")) as cluster:
        workers = [f"127.0.0.1:{query.port}" for query in cluster.of("query")]
        cluster.start(cluster.authentication | cluster.tls | {"query.workers": workers, "cluster.replicas": 1})
        router, query = cluster.router.client(cluster.admin), cluster.query.client(cluster.admin)
        router.granary("feature-group", "create", "g", "--record-identifier=id", "--event-time=at",
                       "--feature=id:Integral", "--feature=at:Fractional", "--feature=x:Fractional")
        # Each file has events of the whole period, so the events of a record are on all workers.
        for index, times in enumerate(random.permutation(FILES * FILE_ROWS).reshape(FILES, -1) + START):
            events = {"id": random.integers(500, size=FILE_ROWS), "at": times.astype(float), "x": random.random(FILE_ROWS)}
            pq.write_table(pa.table(events), directory / f"events-{index}.parquet")
            query.granary("load", "g", str(directory / f"events-{index}.parquet"))
        # They hide what lies in other files than their own.
        for record, more in [("1", ["--hard"]), ("2", [])]:
            router.granary("delete", "g", record, f"--event-time={START + FILES * FILE_ROWS}", *more)
        cuts = random.integers(FILES * FILE_ROWS * 1.2, size=5_000) + START
        labels = {"label": numpy.arange(len(cuts)), "id": random.integers(510, size=len(cuts)), "cut": cuts}
        pq.write_table(pa.table(labels), directory / "labels.parquet")
        yield cluster


def check_join(cluster):
    labels, result = cluster.directory / "labels.parquet", cluster.directory / "result.parquet"
    cluster.query.client(cluster.admin).granary(
        "training-set", f"--spine-file={labels}", "--cut-off=cut", "--with=g:x", f"--to={result}")
    expected = duckdb.sql(f"""
        SELECT CASE WHEN l.id IN (1, 2) AND cut >= {START + FILES * FILE_ROWS} THEN NULL ELSE x END AS x
        FROM '{labels}' l ASOF LEFT JOIN '{cluster.directory}/events-*.parquet' e ON l.id = e.id AND cut >= e.at ORDER BY label
    """).fetchall()
    assert pq.read_table(result)["x"].to_pylist() == [x for x, in expected]


def test_every_worker_scans_a_share(cluster):
    check_join(cluster)
    assert cluster.query.metric(SCANS % "ok") == 1
    for query in cluster.of("query"):
        assert query.metric('granary_query_requests_total{method="partial_join",outcome="ok"}') == 1


def test_only_granarys_processes_may_call_a_worker(cluster):
    with pytest.raises(grpc.RpcError) as refused:
        next(cluster.query.client(cluster.admin).raw("worker.WorkerService/GetWorkerInfo", [b""]))
    assert refused.value.code().name == "PERMISSION_DENIED"


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "paused"])
def test_a_worker_that_fails_during_its_scan_does_not_change_the_result(cluster, how):
    victim, failed = cluster.of("query")[2], cluster.query.metric(SCANS % "failed")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        join = pool.submit(check_join, cluster)
        wait_until(lambda: victim.metric("granary_query_running_requests"), 60, "the worker's scan")
        victim.process.send_signal(how)
        join.result()
    assert cluster.query.metric(SCANS % "failed") == failed + 1
    victim.kill()
    victim.start()
