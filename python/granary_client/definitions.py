"""The definition of a feature group: its schema with its settings, tags and descriptions."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from . import notebook
from .errors import AlreadyExists, InvalidRequest
from .schema import Schema, parse_group, type_of
from .times import from_millis
from .wire import feature_store as wire

Granularity = Literal["hour", "day", "month"]

_GRANULARITIES = {"hour": wire.GRANULARITY_HOUR, "day": wire.GRANULARITY_DAY, "month": wire.GRANULARITY_MONTH}
_GRANULARITY_NAMES = {number: name for name, number in _GRANULARITIES.items()}
_TTL_UNITS = {
    wire.TTL_UNIT_WEEKS: dt.timedelta(weeks=1),
    wire.TTL_UNIT_DAYS: dt.timedelta(days=1),
    wire.TTL_UNIT_HOURS: dt.timedelta(hours=1),
    wire.TTL_UNIT_MINUTES: dt.timedelta(minutes=1),
    wire.TTL_UNIT_SECONDS: dt.timedelta(seconds=1),
}


@dataclass(frozen=True)
class FeatureGroupDefinition:
    """The result of `FeatureGroup.describe`.

    Attributes:
        schema: The name of the group, its key, its event time, and the types of its features.
        id: Distinguishes the group from deleted groups of the same name.
        features: By name, in the order of their definition.
        description: For people.
        tags: Values by key.
        online: Whether the group has an online store.
        offline: Whether the group has an offline store.
        ttl: The time to live of the records that are put now; None if they never expire.
        granularity: `hour`, `day` or `month`; None without an offline store.
        location: The URL of the table; None without an offline store.
        expectations: The rules of `FeatureGroup.expect`.
        dropped_features: The earliest drop first.
        created_at: In UTC.
        view_version: The number of the version, if the group is a view.
    """

    schema: Schema
    id: int
    features: dict[str, Feature]
    description: str
    tags: dict[str, str]
    online: bool
    offline: bool
    ttl: dt.timedelta | None
    granularity: str | None
    location: str | None
    expectations: list[str]
    dropped_features: list[str]
    created_at: dt.datetime
    view_version: int | None = None

    def _repr_html_(self) -> str:
        stores = " and ".join(["online"] * self.online + ["offline"] * self.offline)
        uses = dict.fromkeys((self.schema.record_identifier, *self.schema.key_parts), "key")
        uses[self.schema.event_time] = "event time"
        rows = [
            dict(feature=name, type=it.type, use=uses.get(name), description=it.description, parameters=it.parameters)
            for name, it in self.features.items()
        ]
        facts = {name: getattr(self, name) for name in ("description", "ttl", "tags", "expectations")}
        heading = notebook.heading(self.schema.name, f"feature group, {stores}")
        return heading + notebook.facts(facts) + notebook.records(rows)


@dataclass(frozen=True)
class Feature:
    """A feature with what describes it. Its text is `group:feature`, as in a list of features.

    Attributes:
        feature_group: The name of its group.
        name: Within the group.
        type: As `Schema` writes types.
        description: For people.
        parameters: Values by key, which searches and policies can read.
    """

    feature_group: str
    name: str
    type: str
    description: str
    parameters: dict[str, str]

    def __str__(self) -> str:
        return f"{self.feature_group}:{self.name}"


def parse_definition(group: wire.FeatureGroup, requested: str = "") -> FeatureGroupDefinition:
    """Converts the server's description of a group. If the `requested` name has a version, the schema keeps it."""
    schema = parse_group(group, requested if "@" in requested else "")
    return FeatureGroupDefinition(
        schema=schema,
        id=group.id,
        features={feature.name: parse_feature(schema.name, feature) for feature in group.features},
        description=group.description,
        tags=dict(sorted(group.tags.items())),
        online=group.HasField("online"),
        offline=group.HasField("offline"),
        ttl=_lifetime(group.online),
        granularity=_GRANULARITY_NAMES.get(group.offline.granularity),
        location=group.offline.resolved_uri or None,
        expectations=list(group.expectations),
        dropped_features=[dropped.feature.name for dropped in group.dropped_features],
        created_at=from_millis(group.created_at_ms),
        view_version=group.view_version.number or None,
    )


def parse_feature(group: str, feature: wire.Feature) -> Feature:
    """Converts the server's description of a feature."""
    return Feature(group, feature.name, type_of(feature), feature.description, dict(sorted(feature.parameters.items())))


def to_ttl(lifetime: dt.timedelta | None) -> wire.Ttl | None:
    """Converts a time to live to the largest unit that holds it exactly."""
    if lifetime is None:
        return None
    for unit, length in _TTL_UNITS.items():
        if isinstance(lifetime, dt.timedelta) and lifetime >= length and not lifetime % length:
            return wire.Ttl(unit=unit, value=lifetime // length)
    raise InvalidRequest(f"a time to live is a timedelta of a positive number of whole seconds, got {lifetime!r}")


def _lifetime(online: wire.OnlineConfig) -> dt.timedelta | None:
    if not online.HasField("ttl"):
        return None
    # Other clients can set more weeks than a timedelta holds.
    unit = _TTL_UNITS[online.ttl.unit]
    return min(online.ttl.value, dt.timedelta.max // unit) * unit


def online_config(online: bool, ttl: dt.timedelta | None) -> wire.OnlineConfig | None:
    """Checks the arguments for the online store of a new group."""
    if not online and ttl is not None:
        raise InvalidRequest("ttl is a setting of the online store, and online is False")
    return wire.OnlineConfig(ttl=to_ttl(ttl)) if online else None


def offline_config(offline: bool, granularity: Granularity | None, s3_uri: str | None) -> wire.OfflineConfig | None:
    """Checks the arguments for the offline store of a new group."""
    if not offline and (granularity or s3_uri):
        raise InvalidRequest("granularity and s3_uri are settings of the offline store, and offline is False")
    if granularity is not None and granularity not in _GRANULARITIES:
        raise InvalidRequest(f"granularity is 'hour', 'day' or 'month', got {granularity!r}")
    return wire.OfflineConfig(granularity=_GRANULARITIES.get(granularity or ""), s3_uri=s3_uri) if offline else None


def check_same(existing: wire.FeatureGroup, wanted: wire.CreateFeatureGroupRequest) -> None:
    """Raises AlreadyExists, with all differences, if an existing group is not the group that was to be created."""
    differences, present = list(_feature_differences(parse_group(existing), wanted)), _settings(existing)
    for name, value in _settings(wanted).items():
        if present.get(name) != value:
            differences.append(f"{name} is {present.get(name)!r} in place of {value!r}")
    if differences:
        advice = f"feature_group({existing.name!r}) returns the group as it is"
        raise AlreadyExists(f"feature group {existing.name!r} exists and differs: {'; '.join(differences)}; {advice}")


def _feature_differences(existing: Schema, wanted: wire.CreateFeatureGroupRequest) -> Iterator[str]:
    types = {feature.name: type_of(feature) for feature in wanted.features}
    for name, kind in types.items():
        if name not in existing.types:
            yield f"the group lacks feature {name!r}, which add_features({{{name!r}: {kind!r}}}) adds"
        elif existing.types[name] != kind:
            yield f"feature {name!r} has type {existing.types[name]} in place of {kind}"
    for name in (*existing.required_features, *existing.value_features):
        if name not in types:
            yield f"the group also has feature {name!r}"


def _settings(group: wire.FeatureGroup | wire.CreateFeatureGroupRequest) -> dict[str, object]:
    """The settings by the names of their arguments. A setting that changes no value counts only if it is given."""
    lifetime = _lifetime(group.online)
    if_given = {
        "granularity": _GRANULARITY_NAMES.get(group.offline.granularity),
        "s3_uri": group.offline.s3_uri.rstrip("/"),
        "description": group.description,
    }
    return {
        "record_identifier": list(group.key_features) or group.record_identifier_feature,
        "event_time": None if group.uses_write_time else group.event_time_feature,
        "online": group.HasField("online"),
        "offline": group.HasField("offline"),
        "ttl": lifetime and str(lifetime),
        **{name: value for name, value in if_given.items() if value},
        **{f"tag {key!r}": value for key, value in sorted(group.tags.items())},
    }
