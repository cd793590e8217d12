"""A real `granary dev` for the tests: the binary of the variable GRANARY, or the one that cargo built."""

import itertools
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import granary_client as granary

ROOT = Path(__file__).resolve().parents[2]
os.environ.setdefault("GRANARY", str(Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "debug", "granary")))

_numbers = itertools.count()


@pytest.fixture(scope="session")
def store() -> Iterator[granary.DevStore]:
    with granary.dev() as started:
        yield started


@pytest.fixture
def new_name() -> Callable[[str], str]:
    """Names that no other test uses."""
    return lambda prefix: f"{prefix}_{next(_numbers)}"


@pytest.fixture
def users(store: granary.DevStore, new_name: Callable[[str], str]) -> granary.FeatureGroup:
    """An empty feature group with a feature of each kind."""
    types = {
        "user_id": "String",
        "updated": "String",
        "trips": "Integral",
        "rating": "Fractional",
        "country": "String",
        "embedding": "Vector[3]",
        "tags": "List[String]",
    }
    return store.create_feature_group(new_name("users"), types, record_identifier="user_id", event_time="updated")


@pytest.fixture
def empty_store() -> Iterator[granary.DevStore]:
    """A server for one test, which may prune the store, and may leave views that keep running."""
    with granary.dev() as started:
        yield started


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"gave up: {what}"
        time.sleep(0.1)
