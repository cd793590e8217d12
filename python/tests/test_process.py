"""The local server's life, and the client after a fork."""

import json
import multiprocessing
import os
import pickle
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

import granary_client as granary

TYPES = {"user_id": "String", "updated": "String", "trips": "Integral"}
RECORD = {"user_id": "42", "updated": "2026-01-31T08:30:00Z", "trips": 7}


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def is_reachable(endpoint: str) -> bool:
    try:
        granary.connect(endpoint, timeout=1.0).feature_groups()
    except (granary.Unavailable, granary.DeadlineExceeded):
        return False
    return True


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_the_client_works_after_a_fork(users: granary.FeatureGroup) -> None:
    users.put(RECORD)
    with multiprocessing.get_context("fork").Pool(2) as pool:
        assert pool.map(users.get, ["42"] * 4) == [users.get("42")] * 4


def test_data_in_a_given_directory_is_kept(tmp_path: Path) -> None:
    with granary.dev(tmp_path) as store:
        group = store.create_feature_group("users", TYPES, record_identifier="user_id", event_time="updated")
        group.put(RECORD)
    assert not is_reachable(store.endpoint)
    with granary.dev(tmp_path) as store:
        assert store.feature_group("users").get("42") == RECORD


def test_a_query_does_not_wait_for_the_flush_interval() -> None:
    with granary.dev(settings={"compactor.flush_interval": "1h", "compactor.poll_interval": "1h"}) as store:
        group = store.create_feature_group("users", TYPES, record_identifier="user_id", event_time="updated")
        for count in (1, 2):
            group.put(RECORD)
            assert store.sql("SELECT count(*) AS n FROM users").dicts() == [{"n": count}]


def test_the_server_ends_with_a_program_that_crashes() -> None:
    script = "import granary_client, sys; store = granary_client.dev(); print(store.endpoint, store.server.data_dir); "
    script += "sys.stdout.flush(); sys.stdin.read()"
    program = subprocess.Popen(
        [sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    with program:
        assert program.stdout is not None
        endpoint, data_dir = program.stdout.readline().split()
        assert is_reachable(endpoint)
        program.send_signal(signal.SIGKILL)
    wait_until(lambda: not is_reachable(endpoint))
    wait_until(lambda: not Path(data_dir).exists())


def test_a_server_that_does_not_start_is_explained(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(granary.DevServerError, match="no_such_key"):
        granary.dev(settings={"node.no_such_key": 1})
    monkeypatch.setenv("GRANARY", "/nowhere/granary")
    with pytest.raises(granary.DevServerError, match="the variable GRANARY names no program: /nowhere/granary"):
        granary.dev()


def test_dicts_and_matrices_need_no_optional_package(store: granary.DevStore, users: granary.FeatureGroup) -> None:
    script = f"""
import sys
sys.modules.update(pandas=None, polars=None, pyarrow=None, torch=None)
import granary_client
store = granary_client.connect({store.endpoint!r})
users = store.feature_group({users.name!r})
users.put([dict.fromkeys(users.schema.types) | {RECORD}])
assert users.get("42", list({RECORD})) == {RECORD}
assert store.features([users.name + ":trips"], {{"user_id": "42"}}).numpy().tolist() == [[7]]
try:
    users.get(["42"])
except granary_client.MissingPackage as error:
    print(error)
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("this needs pyarrow: pip install 'granary-client[arrow]'\n", "")


def test_queries_and_jobs_go_to_the_query_endpoint(store: granary.Store, users: granary.FeatureGroup) -> None:
    nowhere = "http://127.0.0.1:1"
    without_router = pickle.loads(pickle.dumps(granary.connect(nowhere, query_endpoint=store.endpoint, timeout=1.0)))
    assert without_router.sql("SELECT 7 AS n", wait=False).arrow()["n"].to_pylist() == [7]
    with pytest.raises(granary.Unavailable, match=nowhere):
        without_router.feature_group(users.name)
    group = granary.connect(store.endpoint, query_endpoint=nowhere, timeout=1.0).feature_group(users.name)
    with pytest.raises(granary.Unavailable, match=nowhere):
        group.set_retention(None)


def test_a_directory_is_opened_again_although_its_port_is_taken(tmp_path: Path) -> None:
    with granary.dev(tmp_path) as first:
        first.create_feature_group("kept", {"id": "String"}, record_identifier="id", event_time=None).put({"id": "a"})
    host, port = json.loads((tmp_path / "dev.json").read_text())["nodes"][0].split(":")
    with socket.create_server((host, int(port))), granary.dev(tmp_path) as second:
        second.feature_group("kept").put({"id": "b"})
        assert len(second.sql("SELECT id FROM kept")) == 2


def test_a_local_server_ignores_the_configuration_of_a_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GRANARY__OBJECT_STORE__URL", tmp_path.as_uri())
    granary.dev().close()
    assert list(tmp_path.iterdir()) == []
