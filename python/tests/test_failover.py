"""Clients get past a router whose machine is lost, and do not take a slow router for dead."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from balancer import Balancer

import granary_client as granary

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the socket filters of Linux")


@pytest.fixture
def balancer(store: granary.DevStore) -> Iterator[Balancer]:
    with contextlib.closing(Balancer(store.endpoint)) as started:
        yield started


def test_no_call_fails_although_more_threads_wait_than_the_budget_has_retries(balancer: Balancer) -> None:
    access = granary.connect(balancer.endpoint).access
    expected = access.whoami()
    balancer.lose_machine(attempts=2)
    with ThreadPoolExecutor(32) as threads:
        assert list(threads.map(lambda _: access.whoami(), range(32))) == [expected] * 32
    assert len(balancer.hanging) >= 2


def test_a_call_gets_past_a_frozen_router_within_the_default_timeout(balancer: Balancer) -> None:
    access = granary.connect(balancer.endpoint).access
    expected = access.whoami()
    balancer.freeze_process()
    assert access.whoami() == expected


def test_a_call_that_cannot_be_repeated_waits_for_a_connection(
    balancer: Balancer, new_name: Callable[[str], str]
) -> None:
    balancer.lose_machine(attempts=2)
    with pytest.raises(granary.NotFound):
        granary.connect(balancer.endpoint).access.delete_policy(new_name("policy"))


def test_a_distant_or_busy_router_is_not_given_up(balancer: Balancer, new_name: Callable[[str], str]) -> None:
    access = granary.connect(balancer.endpoint, timeout=60).access
    # The first delay exceeds the timeout for connecting, and the second that of keepalives.
    for balancer.delay in (0.35, 1.2):
        with pytest.raises(granary.NotFound):
            access.delete_policy(new_name("policy"))


def test_a_command_gets_past_attempts_that_hang(balancer: Balancer) -> None:
    balancer.lose_machine(attempts=2)
    subprocess.run([os.environ["GRANARY"], "access", "whoami", "--endpoint", balancer.endpoint], check=True)
    assert len(balancer.hanging) >= 2


def test_an_ingestion_goes_on_after_the_loss(balancer: Balancer, users: granary.FeatureGroup, tmp_path: Path) -> None:
    file = tmp_path / "users.csv"
    file.write_text("user_id,updated\n" + "".join(f"{n},2026-01-01T00:00:00Z\n" for n in range(3_000)))
    balancer.lose_machine_after_bytes = 30_000
    command = [os.environ["GRANARY"], "ingest", str(file), "--group", users.name]
    subprocess.run([*command, "--endpoint", balancer.endpoint], check=True)
    assert balancer.hanging and users.get("0") and users.get("2999")
