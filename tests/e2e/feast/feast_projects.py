"""Feast repositories to import: Feast's template, and a project with what the template lacks."""

import contextlib
import datetime
import decimal
import random
import runpy
import uuid

import pandas
from feast import (
    BatchFeatureView, Entity, FeatureService, FeatureStore, FeatureView, Field, FileSource, KafkaSource,
    StreamFeatureView, ValueType, types)
from feast.aggregation import Aggregation
from feast.base_feature_view import BaseFeatureView
from feast.data_format import JsonFormat
from feast.repo_operations import init_repo

NOW = pandas.Timestamp.now("UTC").floor("s")
HOUR = datetime.timedelta(hours=1)
# Views: their join keys, their TTL in hours, and their only feature. Feast's Dask store needs the widest key first.
VIEWS = {
    "pairs": (["user", "shop"], 5, "visits"),
    "users": (["user"], 2, "Level"),
    "shops": (["shop"], 0, "stars"),
    "world": ([], 24, "default"),
}
# The service `model`: for each alias its view and its `join_key_map`.
USES = {
    "pairs": ("pairs", {}),
    "gifts": ("pairs", {"user": "friend"}),
    "users": ("users", {}),
    "friends": ("users", {"user": "friend"}),
    "stores": ("shops", {}),
    "world": ("world", {}),
}
UUID = str(uuid.UUID(int=7))
# Features: Feast's type, the value in the source, and the value in a training set.
TYPED = {
    "small": (types.Int32, 7, 7),
    "rounded": (types.Float32, 0.5 + 1e-12, 0.5),
    "exact": (types.Float64, 1 / 3, 1 / 3),
    "flag": (types.Bool, True, True),
    "blob": (types.Bytes, b"\0\xff", b"\0\xff"),
    "seen": (types.UnixTimestamp, NOW.tz_localize(None), NOW),
    "weights": (types.Array(types.Float32), [0.5 + 1e-12], [0.5]),
    "words": (types.Set(types.String), ["a", "é"], ["a", "é"]),
    "token": (types.Uuid, UUID, UUID),
    "price": (types.Decimal, decimal.Decimal("1.25"), "1.25"),
    "maps": (types.Array(types.Map), [{"a": 1}], '[{"a":1}]'),
    "nested": (types.Array(types.Array(types.Int64)), [[1], [2]], "[[1],[2]]"),
}
DESCRIPTION = "It's; a \\ text\n-- of two lines"


def template(directory):
    """What `feast init` and `feast apply` make."""
    with contextlib.chdir(directory):
        init_repo("quickstart", "local")
    store = FeatureStore(str(directory / "quickstart" / "feature_repo"))
    defined = runpy.run_path(str(store.repo_path / "feature_definitions.py"), run_name="__main__").values()
    store.apply([it for it in defined if isinstance(it, (Entity, BaseFeatureView, FeatureService))])
    return store


def random_events(keys, feature):
    """Many events share key and time, and `created` is not in the order of the rows. Some users have stopped long ago."""
    draw = random.Random(feature)
    events = []
    for number in draw.sample(range(60), 60):
        user = draw.randrange(4)
        key = {"user": user, "shop": draw.choice(["a", "b|c"])}
        time = NOW - HOUR * (draw.choice([0, 1, 7]) + 6 * (user == 3))
        events.append({**{name: key[name] for name in keys}, feature: number, "event_timestamp": time,
                       "created": NOW + datetime.timedelta(seconds=number)})
    return events


def write_source(directory, name, events, feature):
    """Two files with an unused column and a renamed column."""
    frame = pandas.DataFrame(events).rename(columns={feature: "raw value"}).assign(unused="x")
    frame["event_timestamp"] = frame["event_timestamp"].dt.tz_convert("Asia/Tokyo" if name == "shops" else "UTC")
    (directory / name).mkdir()
    for part in (0, 1):
        frame[part::2].to_parquet(directory / name / f"{part}.parquet", index=False)
    return FileSource(name=name, path=name, timestamp_field="event_timestamp", created_timestamp_column="created",
                      field_mapping={"raw value": feature})


def project(directory):
    """The store, which has an SQL registry, and the events of each of `VIEWS`."""
    directory.mkdir()
    directory.joinpath("feature_store.yaml").write_text(
        "project: shop\nprovider: local\nentity_key_serialization_version: 3\nonline_store: {type: sqlite, path: online.db}\n"
        f"registry:\n  registry_type: sql\n  path: sqlite:///{directory.parent}/registry.sqlite\n")
    entities = {"user": Entity(name="customer", join_keys=["user"], value_type=ValueType.INT64),
                "shop": Entity(name="shop", value_type=ValueType.STRING)}
    events = {name: random_events(keys, feature) for name, (keys, _, feature) in VIEWS.items()}
    views = {
        name: FeatureView(name=name, entities=[entities[key] for key in keys], ttl=hours * HOUR,
                          schema=[Field(name=feature, dtype=types.Int64)],
                          source=write_source(directory, name, events[name], feature))
        for name, (keys, hours, feature) in VIEWS.items()}
    # Feast 0.68 cannot read a service that has a view both with and without an alias.
    uses = [views[view].with_name(alias).with_join_key_map(renamed) for alias, (view, renamed) in USES.items()]
    model = FeatureService(name="model", features=uses, description=DESCRIPTION, owner="ann", tags={"a b": "c,"})
    store = FeatureStore(str(directory))
    store.apply([*entities.values(), *views.values(), model, *odd_objects(directory, entities["user"])])
    return store, events


def odd_objects(directory, user):
    """A view with all kinds of types, and objects that cannot be translated."""
    row = {name: value for name, (_, value, _) in TYPED.items()} | {"user": 1, "_at": NOW.tz_localize(None), "is_deleted": False}
    pandas.DataFrame([row]).to_parquet(directory / "typed.parquet")
    source = FileSource(name="typed", path=str(directory / "typed.parquet"), timestamp_field="_at")
    schema = [Field(name=name, dtype=kind) for name, (kind, _, _) in TYPED.items()]
    typed = FeatureView(name="typed", entities=[user], source=source, online=False, description=DESCRIPTION, owner="ann",
                        schema=[*schema, Field(name="is_deleted", dtype=types.Bool)], tags={"long": "x" * 300, "a b": "c,"})
    common = {"entities": [user], "schema": [Field(name="user", dtype=types.Int64), schema[0]], "description": DESCRIPTION}
    topic = KafkaSource(name="topic", timestamp_field="_at", kafka_bootstrap_servers="kafka:9092", topic="topic",
                        message_format=JsonFormat(""), batch_source=source)
    summed = StreamFeatureView(name="summed", source=topic, timestamp_field="_at", **common,
                               aggregations=[Aggregation(column="small", function="sum", time_window=HOUR)])
    return [
        typed, summed,
        BatchFeatureView(name="doubled", source=source, mode="python", udf=lambda rows: rows * 2, udf_string="rows * 2", **common),
        FeatureView(name="badly_named_", source=source, **common),
        FeatureView(name="remote", source=FileSource(name="remote", path="gs://lake/a", timestamp_field="at"), **common),
        FeatureService(name="all_types", features=[typed[list(TYPED)]]),
        FeatureService(name="lacks_feature", features=[typed]),
        FeatureService(name="lacks_view", features=[typed[["flag"]], summed]),
    ]
