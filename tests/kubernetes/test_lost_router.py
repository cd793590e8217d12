"""The clients that retry get past a router whose machine is lost, while Kubernetes still sends connections there."""

import concurrent.futures
import contextlib
import statistics
import sys
import threading
import time

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError

from cluster import wait_until
from deployment import GROUP, HERE
from load_client import LONGEST_GAP_S

sys.path.append(str(HERE.parents[1] / "python"))
import granary_client

ROUTERS = "deployment/granary-router"
# Kubernetes chooses a router for each connection at random, and boto3 pauses at random.
BOTO3_CLIENTS = 9
# As in docs/guides/clients.md.
BOTO3 = Config(connect_timeout=0.3, read_timeout=1, tcp_keepalive=True, retries={"mode": "standard", "max_attempts": 5})


def python_reader(endpoint, key_id, secret):
    credentials = granary_client.Credentials(access_key_id=key_id, secret_access_key=secret)
    group = granary_client.connect(endpoint, credentials=credentials).feature_group(GROUP)
    return lambda: group.get("a")


def boto3_reader(endpoint, key_id, secret):
    runtime = boto3.client("sagemaker-featurestore-runtime", "us-east-1", endpoint_url=endpoint, config=BOTO3,
                           aws_access_key_id=key_id, aws_secret_access_key=secret)

    def read():
        # Each of its attempts may get the lost router.
        with contextlib.suppress(BotoCoreError):
            return runtime.get_record(FeatureGroupName=GROUP, RecordIdentifierValueAsString="a")["Record"]

    return read


def longest_gap(read, stop):
    """The longest time that a client needed for a successful read, in seconds."""
    longest = 0
    while not stop.wait(0.2):
        began = time.monotonic()
        wait_until(read, 60, "a read succeeds")
        longest = max(longest, time.monotonic() - began)
    return round(longest, 1)


def test_loss_of_a_machine_with_a_router(deploy, cluster):
    """All clients are connected to the router that is lost, and its machine has nothing else."""
    with cluster.cordoned("n3"):
        granary = deploy({"routers.count": 1})
    granary.wait_for_problems("share the machine n[12], whose failure would leave shards without a majority")
    with cluster.cordoned("n1", "n2"):
        granary.restart("router")
    granary.create_group()
    granary.granary("put", GROUP, "id=a", "value=1", "event_time=1700000000")
    access = f"http://{granary.address('granary')}", *granary.key("admin")
    readers = [python_reader(*access), *(boto3_reader(*access) for _ in range(BOTO3_CLIENTS))]
    assert all(read() for read in readers)

    ready = lambda: granary.kubectl("get", ROUTERS, "-o", "jsonpath={.status.readyReplicas}")
    stop = threading.Event()
    with concurrent.futures.ThreadPoolExecutor(len(readers)) as pool, cluster.cordoned("n3"):
        running = [pool.submit(longest_gap, read, stop) for read in readers]
        try:
            granary.kubectl("scale", ROUTERS, "--replicas=2")
            granary.wait_for_rollout(ROUTERS)
            with cluster.cut_off("n3"):
                wait_until(lambda: ready() == "1", 120, "Kubernetes notices the loss")
        finally:
            stop.set()
    of_python, *of_boto3 = (it.result() for it in running)
    print(f"the longest gaps in seconds: {of_python} for the Python client, and {sorted(of_boto3)} for boto3")
    assert max(of_python, statistics.median(of_boto3)) < LONGEST_GAP_S
