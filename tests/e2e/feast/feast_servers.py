"""Feast's own servers, on a repository that the tests of `test_feast.py` make in Granary too."""

import contextlib
import pathlib
import socket
import subprocess
import sys
import tempfile

import pandas
from feast import Entity, FeatureService, FeatureStore, FeatureView, Field, FileSource, PushSource, ValueType, types

from servers import free_ports, wait_until

# Feature views: their join keys, their time to live in days, and their features with Feast's types.
VIEWS = {
    "driver_stats": (["driver_id"], 0, {
        "conv_rate": "Float32", "acc_rate": "Float64", "trips": "Int64", "grade": "Int32", "vehicle": "String",
        "active": "Bool", "last_seen": "UnixTimestamp", "scores": "Array(Float64)", "stops": "Array(Int64)",
        "tags": "Array(String)", "weights": "Array(Float32)", "flags": "Array(Bool)"}),
    "driver_ratings": (["driver_id"], 1, {"rating": "Float64", "trips": "Int64"}),
    "customer_profile": (["customer_id"], 0, {"age": "Int64", "city": "String"}),
    "pairs": (["driver_id", "customer_id"], 0, {"rides": "Int64"}),
}
KEYS = {"driver_id": "Int64", "customer_id": "String"}
PUSH_SOURCES = {"ratings_push": "driver_ratings"}
SERVICES = {"activity": {"driver_stats": ["conv_rate", "vehicle"], "customer_profile": ["age", "city"]}}


def define(directory):
    """A repository with an SQLite online store."""
    directory.joinpath("feature_store.yaml").write_text(
        "project: compared\nprovider: local\nregistry: registry.db\nentity_key_serialization_version: 3\n"
        "online_store: {type: sqlite, path: online.db}\n")
    entities = {key: Entity(name=key.removesuffix("_id"), join_keys=[key], value_type=ValueType[kind.upper()])
                for key, kind in KEYS.items()}
    pushed = {view: source for source, view in PUSH_SOURCES.items()}
    views = {}
    for name, (keys, days, features) in VIEWS.items():
        file = directory / f"{name}.parquet"
        pandas.DataFrame({**{column: [] for column in [*keys, *features]},
                          "event_timestamp": pandas.to_datetime([], utc=True)}).to_parquet(file)
        source = FileSource(name=f"{name}_source", path=str(file), timestamp_field="event_timestamp")
        if name in pushed:
            source = PushSource(name=pushed[name], batch_source=source)
        views[name] = FeatureView(
            name=name, entities=[entities[key] for key in keys], ttl=pandas.Timedelta(days=days).to_pytimedelta(),
            source=source, schema=[Field(name=feature, dtype=eval(kind, vars(types))) for feature, kind in features.items()])
    services = [FeatureService(name=name, features=[views[view][features] for view, features in chosen.items()])
                for name, chosen in SERVICES.items()]
    FeatureStore(str(directory)).apply([*entities.values(), *views.values(), *services])


@contextlib.contextmanager
def feast_servers():
    """The directory of a new repository, and the addresses of Feast's HTTP and gRPC servers on it."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        directory = pathlib.Path(directory)
        define(directory)
        http, grpc = (f"127.0.0.1:{free_ports(1)}" for _ in range(2))
        log = stack.enter_context(open(directory / "log", "wb"))
        for address, command in ((http, ["serve", "--port", http.split(":")[1]]), (grpc, ["listen", "--address", grpc])):
            feast = [sys.executable, "-m", "feast.cli.cli", "--chdir", str(directory), *command]
            server = subprocess.Popen(feast, stdout=log, stderr=log)
            stack.callback(server.wait)
            stack.callback(server.terminate)
            wait_until(lambda: listens(address, server, directory / "log"), 120, f"feast {command[0]}")
        yield directory, http, grpc


def listens(address, server, log):
    assert server.poll() is None, log.read_text()
    host, port = address.split(":")
    with contextlib.suppress(OSError), socket.create_connection((host, int(port)), timeout=1):
        return True
