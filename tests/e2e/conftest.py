"""The `granary dev` that the tests of a file share, and unmodified boto3 clients for it.

Each file gets a new one, so it does not matter which files ran before it in the same worker.
"""

import re
import time

import pytest
from servers import Server


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    directory = tmp_path_factory.mktemp("granary")
    with Server(directory) as server:
        print(f"server log: {server.log}")
        yield server


@pytest.fixture(scope="module")
def control(server):
    return server.client("sagemaker")


@pytest.fixture(scope="module")
def runtime(server):
    return server.client("sagemaker-featurestore-runtime")


@pytest.fixture
def name(request):
    return re.sub(r"[^a-zA-Z0-9]+", "-", request.node.name).strip("-")[:50] + f"-{time.time_ns() % 10**9}"
