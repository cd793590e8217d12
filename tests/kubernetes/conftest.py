"""Starts Kubernetes on this machine and gives each test a Granary in a namespace of its own."""

import os
import re
import time

import pytest

import images
from cluster import Cluster
from deployment import Granary, granary_binary


@pytest.fixture(scope="session")
def cluster():
    cluster = Cluster(os.environ.get("KUBERNETES_DIR", "/tmp/granary-kubernetes"))
    was_up = cluster.is_up()
    cluster.script("up")
    try:
        yield cluster
    finally:
        if not was_up:
            cluster.script("down")


@pytest.fixture(scope="session")
def image_parameters(cluster):
    programs = {"image": granary_binary(), "store_image": cluster.directory / "pkgs/bin/weed"}
    parameters = {name: images.build(program) for name, program in programs.items()}
    cluster.script("load", *parameters.values())
    return parameters


@pytest.fixture
def deploy(cluster, image_parameters, request):
    """Starts Granary with these parameters of the manifests, and waits until it is ready unless told otherwise."""
    namespace = re.sub(r"[^a-z0-9]+", "-", request.node.name.lower()).strip("-")[:50]
    deployments = []

    def start(ready=True, **parameters):
        granary = Granary(cluster, namespace, **image_parameters, **parameters)
        deployments.append(granary)
        began = time.monotonic()
        granary.install()
        if ready:
            granary.wait_until_ready()
            print(f"all pods were ready after {time.monotonic() - began:.0f} s")
        print(f"the logs of all pods are in {granary.logs.directory}")
        return granary

    yield start
    for granary in deployments:
        granary.delete()


@pytest.fixture
def granary(deploy):
    granary = deploy()
    granary.create_group()
    return granary
