"""The `granary dev` that tests share, and unmodified boto3 clients for it."""

import re
import time

import pytest
from servers import Server


@pytest.fixture(scope="session")
def server(tmp_path_factory):
    directory = tmp_path_factory.mktemp("granary")
    with Server(directory) as server:
        print(f"server log: {server.log}")
        yield server


@pytest.fixture(scope="session")
def control(server):
    return server.client("sagemaker")


@pytest.fixture(scope="session")
def runtime(server):
    return server.client("sagemaker-featurestore-runtime")


@pytest.fixture
def name(request):
    return re.sub(r"[^a-zA-Z0-9]+", "-", request.node.name).strip("-")[:50] + f"-{time.time_ns() % 10**9}"
