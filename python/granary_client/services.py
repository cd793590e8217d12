"""The versions of feature services, as the server describes them."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from . import notebook
from .selection import ServiceVersion, outputs_in_order
from .times import from_micros, from_millis
from .wire import feature_store as wire


@dataclass(frozen=True, eq=False, kw_only=True)
class FeatureService(ServiceVersion):
    """A `ServiceVersion` with its definition. `features` and `training_set` take it, and its text is `name@version`.

    Attributes:
        features: In the order of the model's columns.
        description: For people. All versions share the description.
        versions: All versions that could be read when this object was made, ascending.
        current_version: The version that the name alone meant then: the newest whose views are all ready.
        tags: Values by key. All versions share the tags.
        created_at: When this version was created, in UTC.
        sql: The statement that has defined the version, if there is one.
        expressions: The SQL of each computed feature, by name. These features are not among `features`.
        baseline: The name of the training set against which drift is measured for this version, if one is set.
        serving_log: The feature group to which answers of this version are logged now, if there is one.
        logged_share: The share of its reads that is logged, from 0 to 1.
    """

    features: list[ServiceFeature] = field(repr=False)
    description: str = field(repr=False)
    versions: list[int] = field(repr=False)
    current_version: int = field(repr=False)
    tags: dict[str, str] = field(repr=False)
    created_at: dt.datetime = field(repr=False)
    sql: str | None = field(default=None, repr=False)
    expressions: dict[str, str] = field(default_factory=dict, repr=False)
    baseline: str | None = field(default=None, repr=False)
    serving_log: str | None = field(default=None, repr=False)
    logged_share: float = field(default=0.0, repr=False)

    def _repr_html_(self) -> str:
        facts = {name: getattr(self, name) for name in ("description", "tags", "versions", "created_at")}
        features = notebook.records([vars(feature) for feature in self.features])
        return notebook.heading(str(self), "feature service") + notebook.facts(facts) + features


@dataclass(frozen=True)
class ServiceFeature:
    """A feature of a feature service. An option that is not set is None.

    Attributes:
        feature_group: The group that the feature is read from; `cards@1` for a version of a view that is not current.
        feature: The name of the feature in that group.
        role: The role of the group.
        alias: The name of the column.
        keys: The name of the keys, with `+` between the parts of a composite key.
        look_back: Older values count as missing.
        default: What a model gets in place of a missing value, as the server stores it: a number may be a text.
    """

    feature_group: str
    feature: str
    role: str | None
    alias: str | None
    keys: str | None
    look_back: dt.timedelta | None
    default: Any


def parse_feature_service(service: wire.FeatureService) -> FeatureService:
    """Converts the server's description of a version."""
    statement, columns = service.statement, outputs_in_order(service.selections)
    if statement.sql:
        columns = [column for column in columns if column[2].position < statement.output_count]
    return FeatureService(
        service.name,
        service.version,
        features=[_parse_feature(*column) for column in columns],
        sql=statement.sql or None,
        expressions={feature.name: feature.expression.sql for feature in statement.computed_features},
        baseline=service.baseline.training_set or None,
        serving_log=service.logging.feature_group or None,
        logged_share=service.logging.share,
        description=service.description,
        versions=list(service.versions),
        current_version=service.current_version,
        tags=dict(sorted(service.tags.items())),
        created_at=from_millis(service.version_created_at_ms),
    )


def _parse_feature(selection: wire.FeatureSelection, feature: str, output: wire.FeatureOutput) -> ServiceFeature:
    names = selection.role or None, output.alias or None, selection.keys or None
    look_back = dt.timedelta(seconds=selection.look_back_seconds) or None
    return ServiceFeature(selection.feature_group, feature, *names, look_back, _parse_value(output.default_value))


def _parse_value(value: wire.Value) -> Any:
    kind = value.WhichOneof("kind")
    if kind == "list":
        return list(value.list.texts)
    if kind == "floats":
        return np.frombuffer(value.floats, "<f4").tolist()
    if kind == "timestamp_us":
        return from_micros(value.timestamp_us)
    return kind and getattr(value, kind)
