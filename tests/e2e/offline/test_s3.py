"""The offline store on servers that speak S3 over HTTP, each in a process of its own: SeaweedFS, from conda-forge, which keeps
its objects on disk and checks signatures, and moto's, from PyPI, which keeps them in memory.

Neither is Amazon; what counts is that requests, signatures, errors and conditional puts go over the wire. Every event arrives
once, through a kill and through an outage; wrong settings, and a store that takes every conditional put, are told at once.
"""

import concurrent.futures
import http.client
import http.server
import json
import os
import re
import subprocess
import threading
import urllib.error
import urllib.request

import pytest
from botocore.exceptions import ClientError

from object_stores import ADMIN, BUCKET, KEYS, Moto, SeaweedFs, put, start_compactor
from servers import Server, binary, wait_until
from users import create_users
from writers import Load


@pytest.fixture(scope="module", params=[SeaweedFs, Moto])
def store(request, tmp_path_factory):
    store = request.param(tmp_path_factory.mktemp("store"))
    try:
        yield store
    finally:
        store.kill()


@pytest.fixture(scope="module")
def lake(store, tmp_path_factory):
    """`granary dev` whose offline store is that bucket."""
    directory = tmp_path_factory.mktemp("lake")
    with Server(directory, store.settings(), KEYS) as server:
        yield server


def create(lake, name):
    """A feature group whose history goes into the bucket; where exactly."""
    control = lake.client("sagemaker")
    create_users(control, name, OfflineStoreConfig={"S3StorageConfig": {"S3Uri": f"s3://{BUCKET}/history"}})
    described = control.describe_feature_group(FeatureGroupName=name)
    return described["OfflineStoreConfig"]["S3StorageConfig"]["ResolvedOutputS3Uri"]


def failing(lake):
    return lake.status()["failing_offline_tables"]


def backup_problems(lake):
    return [it["problem"] for it in lake.status()["problems"] if it["problem"].startswith(("backup: ", "the object store"))]


def test_the_server_refuses_a_second_conditional_put(store):
    store.s3.put_object(Bucket=BUCKET, Key="probe", Body=b"1", IfNoneMatch="*")
    with pytest.raises(ClientError) as refused:
        store.s3.put_object(Bucket=BUCKET, Key="probe", Body=b"2", IfNoneMatch="*")
    assert refused.value.response["Error"]["Code"] == "PreconditionFailed"


def test_every_event_arrives_once_through_a_kill(store, lake):
    location = create(lake, "s3-users")
    assert location.startswith(f"s3://{BUCKET}/history/")
    load, stop = Load(lake, "s3-users"), threading.Event()
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        workers = [pool.submit(load.run, worker, 0, stop) for worker in range(4)]
        wait_until(lambda: load.count >= 100 and store.events(location), 60, "puts, and a first commit")
        lake.kill()
        stop.set()
        for worker in workers:
            worker.result()
    lake.start()
    acknowledged = set(load.acknowledged)
    wait_until(lambda: acknowledged <= set(store.events(location)), 60, "every acknowledged event in the bucket")
    rows = store.events(location)
    assert len(rows) == len(set(rows)), "an event stands twice"
    assert set(rows) <= acknowledged | load.unknown, "the table holds what nobody put"


def test_history_from_the_bucket_is_loaded_rewritten_joined_and_purged(store, lake):
    location = create(lake, "s3-bulk")
    for day in (1, 2):
        rows = f"user_id,event_time,trips\nkept,2026-01-01T00:0{day}:00Z,{day}\nerased,2026-01-01T00:0{day}:00Z,7\n"
        store.s3.put_object(Bucket=BUCKET, Key=f"export/{day}/rows.csv", Body=rows.encode())
    environment = os.environ | {"AWS_ENDPOINT_URL": store.endpoint, "AWS_ALLOW_HTTP": "true", "AWS_REGION": "us-east-1",
                                "AWS_ACCESS_KEY_ID": ADMIN[0], "AWS_SECRET_ACCESS_KEY": ADMIN[1]}

    def with_the_bucket(*arguments, code=0):
        done = subprocess.run([binary(), *arguments, "--endpoint", lake.endpoint], env=environment, capture_output=True)
        assert done.returncode == code, done.stderr
        return done.stderr

    with_the_bucket("load", "s3-bulk", f"s3://{BUCKET}/export/1/rows.csv")
    with_the_bucket("load", "s3-bulk", f"s3://{BUCKET}/export/2/")
    lake.granary("offline", "optimize", "s3-bulk")
    assert sorted(store.events(location)) == [("erased", "7"), ("erased", "7"), ("kept", "1"), ("kept", "2")]
    with_the_bucket("training-set", "--spine", "SELECT 'kept' AS user_id, '2026-02-01T00:00:00Z' AS cut", "--cut-off=cut",
                    "--with=s3-bulk:trips", f"--to=s3://{BUCKET}/sets/train.csv")
    assert store.s3.get_object(Bucket=BUCKET, Key="sets/train.csv")["Body"].read().endswith(b",2\n")
    lake.granary("purge", "s3-bulk", "--record=erased")
    assert sorted(store.events(location)) == [("kept", "1"), ("kept", "2")]
    assert b"table of Delta" in with_the_bucket("load", "s3-bulk", f"{location}/year=2026/", code=2)
    store.s3.put_object(Bucket=BUCKET, Key="export/user_id=a%2Fb/rows.csv", Body=b"event_time,trips\n2026-01-01,3\n")
    with_the_bucket("load", "s3-bulk", f"s3://{BUCKET}/export/user_id=a%2Fb")
    store.s3.put_object(Bucket=BUCKET, Key="export/empty/")
    with_the_bucket("load", "s3-bulk", f"s3://{BUCKET}/export")
    assert sorted(store.events(location)) == [("a/b", "3"), ("kept", "1"), ("kept", "2")]


def test_an_outage_is_reported_and_loses_nothing(store, lake):
    location = create(lake, "s3-outage")
    before = put(lake, "s3-outage", ["a", "b"])
    wait_until(lambda: before <= set(store.events(location)), 30, "the first events")
    store.fail(True)
    try:
        during = put(lake, "s3-outage", ["c", "d"])
        # A flush waits for the backup, so it does not get as far as the table.
        is_told = lambda: any(store.endpoint in it and store.outage_says in it for it in backup_problems(lake))
        wait_until(is_told, 60, "the cause in the status")
        for metric in ("granary_backup_failures_total", "granary_object_store_failing"):
            wait_until(lambda: lake.metric(metric) >= 1, 60, metric)
        if isinstance(store, SeaweedFs):
            sentence = f"{store.outage_says}[^:]+: address={store.endpoint}"
            (problem,) = lake.status()["problems"]
            assert re.fullmatch(sentence, problem["problem"])
            for command in (["sql", 'SELECT * FROM "s3-outage"', "--no-wait"], ["offline", "optimize", "s3-outage"], ["backup", "status"]):
                failed = lake.run(*command)
                assert failed.returncode == 4 and re.search(f'"(job [^:]+: )?{sentence}"', failed.stderr), failed.stderr
        else:
            sentence = f"the object store refuses access: 403 Forbidden: address={store.endpoint} code=InvalidAccessKeyId"
            wait_until(lambda: [it["problem"] for it in lake.status()["problems"]] == [sentence], 60, sentence)
        wait_until(lambda: lake.metric("granary_compactor_lag_events") > 0, 30, "a lag in the metrics")
        for query in (["sql", "SELECT 1", "--wait"], ["training-set", "--spine=SELECT 1 AS user_id, now() AS at", "--cut-off=at", "--with=s3-outage"]):
            command = [str(binary()), *query, "--timeout=5s", "--endpoint", lake.endpoint]
            late = subprocess.run(command, capture_output=True, text=True, timeout=60)
            assert late.returncode == 4 and re.search(r"\d events are pending \(shard \d+: ", late.stderr), late
    finally:
        store.fail(False)
    wait_until(lambda: before | during <= set(store.events(location)), 60, "what was put during the outage")
    assert len(store.events(location)) == 4, "each once"
    wait_until(lambda: not failing(lake) and not backup_problems(lake), 30, "nothing fails any more")


def test_a_deleted_table_is_not_recreated_until_the_loss_is_accepted(store, lake):
    location = create(lake, "s3-deleted")
    before = put(lake, "s3-deleted", ["a", "b"])
    wait_until(lambda: before <= set(store.events(location)), 30, "the first events")
    # The lag ends with the commit; history counts as lost only where the shards have heard of it.
    wait = f"{lake.endpoint}/-/offline/wait?feature_group=s3-deleted&timeout_ms=60000"
    with urllib.request.urlopen(wait, timeout=90) as answer:
        assert json.load(answer)["caught_up"], "their acknowledgement"
    store.delete(location.removeprefix(f"s3://{BUCKET}/"))
    after = put(lake, "s3-deleted", ["c", "d"])
    told = wait_until(lambda: [line for line in failing(lake) if "lost acknowledged events" in line], 30, "lost history in the status")
    assert told[0].startswith("s3-deleted: ")
    assert lake.metric("granary_compactor_tables_with_data_loss") == 1
    assert store.events(location) == [], "nothing was begun anew"

    shown = lake.granary("offline", "accept-data-loss", "s3-deleted")
    assert shown["lost"] and not shown["accepted"]
    assert store.events(location) == [], "to show is not to do"
    assert lake.granary("offline", "accept-data-loss", "s3-deleted", "--yes")["accepted"]
    wait_until(lambda: set(store.events(location)) == after, 60, "the rest")
    wait_until(lambda: not failing(lake), 30, "nothing fails any more")
    assert lake.granary("offline", "accept-data-loss", "s3-deleted")["lost"] == []


WRONG = {
    "bucket": ({"object_store.url": "s3://no-such-bucket/granary"}, None),
    "plain HTTP": ({"object_store.s3_allow_http": "false"}, "http"),
    "secret": ({"object_store.s3_secret_access_key": "env:NOT_SET"}, "NOT_SET"),
    "scheme": ({"object_store.url": "ftp://lake/granary"}, "ftp"),
}


def test_wrong_settings_are_reported_at_the_start(store):
    with concurrent.futures.ThreadPoolExecutor(len(WRONG)) as pool:
        runs = {what: pool.submit(start_compactor, store.settings(**change)) for what, (change, _) in WRONG.items()}
    for what, (_, says) in WRONG.items():
        ended = runs[what].result()
        assert ended.returncode != 0, what
        assert (says or store.no_bucket_says) in ended.stderr, (what, ended.stderr)
    refused = store.refused_start()
    assert refused.returncode != 0 and "InvalidAccessKeyId" in refused.stderr, refused.stderr


def test_a_compactor_waits_for_a_store_that_is_away(store, tmp_path):
    settings = store.settings(**{"object_store.s3_endpoint": "http://127.0.0.1:1"})
    settings = {"metrics.listen": "127.0.0.1:0", "cluster.seeds": "127.0.0.1:1", **settings}
    command = [str(binary()), "compactor", *[f"--set={key}={value}" for key, value in settings.items()]]
    log = tmp_path / "compactor.log"
    with open(log, "wb") as out, subprocess.Popen(command, stdout=out, stderr=out, env={**os.environ, **KEYS}) as waiting:
        try:
            wait_until(lambda: "waiting for the object store" in log.read_text(), 60, "the compactor says so")
            assert waiting.poll() is None
        finally:
            waiting.terminate()


class WithoutConditions(http.server.BaseHTTPRequestHandler):
    """Hands requests on to the object store `behind`, all but the condition of a put."""

    protocol_version = "HTTP/1.1"
    behind = None

    def hand_on(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {name: value for name, value in self.headers.items() if name.lower() != "if-none-match"}
        connection = http.client.HTTPConnection("127.0.0.1", self.behind.port, timeout=30)
        connection.request(self.command, self.path, body, headers)
        answer = connection.getresponse()
        content = answer.read()
        self.send_response(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)
        connection.close()

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = hand_on

    def log_message(self, *_):
        pass


def test_a_store_that_takes_every_conditional_put_is_refused(tmp_path):
    # moto does not look at signatures, which the condition is part of.
    store = Moto(tmp_path)
    handler = type("Handler", (WithoutConditions,), {"behind": store})
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            refused = start_compactor(store.settings(**{"object_store.s3_endpoint": f"http://127.0.0.1:{proxy.server_port}"}))
        finally:
            proxy.shutdown()
            store.kill()
    assert refused.returncode != 0 and "ignores conditional puts" in refused.stderr, refused.stderr
