"""Who reads and writes a feature group, and which of its features nobody reads."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass

from .connection import BULK_TIMEOUT, Call, Method
from .errors import InvalidRequest
from .notebook import Listing
from .times import from_millis
from .wire import query as wire

_USAGE = Method("/granary.v1.Query/GetGroupUsage", wire.GetGroupUsageResponse)


@dataclass(frozen=True)
class PrincipalUsage:
    """One way in which one principal has used a group.

    Attributes:
        principal: `(others)` for all other principals, unless you have the permission `ReadQuotas`.
        kind: `read`, `write` and `load` count records. `query` counts SQL statements, `join` point-in-time joins,
            and `file` the reads of Parquet files by the S3 API or by an external table. `feed` counts the events
            that were sent to subscribers.
        feature_service: Such as `fraud@2`; None for direct use.
        count: In the unit of `kind`.
        last_at: The time of the last use.
        features: The features that the reads have named.
        has_read_all: Whether a read has taken all features without naming them.
    """

    principal: str
    kind: str
    feature_service: str | None
    count: int
    last_at: dt.datetime
    features: list[str]
    has_read_all: bool


@dataclass(frozen=True)
class GroupUsage:
    """The use of a group or a view, in the result of `Store.group_usage`.

    Attributes:
        feature_group: Its name.
        counted_since: The start of the requested days, or the later time at which the group was created or the counts begin.
        principals: Sorted by kind, and then the largest count first.
        features: The state of each feature but the key and the event time: `read`, `in a view`, `not named` or `unused`.
        last_named: For each feature that is `read`, the last day in UTC on which a read has named it.
    """

    feature_group: str
    counted_since: dt.datetime
    principals: list[PrincipalUsage]
    features: dict[str, str]
    last_named: dict[str, dt.date]

    @property
    def unused_features(self) -> list[str]:
        """The features that no read, query, join or view has used."""
        return [name for name, state in self.features.items() if state == "unused"]

    @property
    def direct_readers(self) -> list[str]:
        """The principals that read online records without a feature service."""
        return [it.principal for it in self.principals if it.kind == "read" and it.feature_service is None]


def get_group_usage(name: str | None, days: int) -> Call[list[GroupUsage]]:
    if not 1 <= days <= 90:
        raise InvalidRequest(f"days is 1 to 90, got {days!r}")
    return Call(_USAGE, wire.GetGroupUsageRequest(feature_group=name, days=days), _parse, BULK_TIMEOUT)


def _parse(response: wire.GetGroupUsageResponse) -> list[GroupUsage]:
    return Listing(map(_parse_group, response.groups), "feature_group", "unused_features", "direct_readers", "counted_since")


def _parse_group(group: wire.GroupUsage) -> GroupUsage:
    named = [it for it in group.features if it.HasField("last_named_day_ms")]
    return GroupUsage(
        feature_group=group.feature_group,
        counted_since=from_millis(group.counted_since_ms),
        principals=Listing(map(_parse_principal, group.principals), "kind", "principal", "feature_service", "count", "last_at"),
        features={it.name: it.state for it in group.features},
        last_named={it.name: from_millis(it.last_named_day_ms).date() for it in named},
    )


def _parse_principal(usage: wire.PrincipalUsage) -> PrincipalUsage:
    return PrincipalUsage(
        principal=usage.principal,
        kind=usage.kind,
        feature_service=usage.feature_service or None,
        count=usage.count,
        last_at=from_millis(usage.last_at_ms),
        features=list(usage.features),
        has_read_all=usage.has_read_all,
    )
