"""Feature views, which aggregate the recent events of a feature group, and the statements that create them."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from . import control
from .connection import Call, Connection, Method
from .consistency import Session
from .errors import InvalidRequest
from .notebook import Card
from .services import FeatureService
from .times import from_millis
from .wire import feature_store as wire
from .wire import jobs

_DEFINE = Method("/granary.v1.FeatureStore/Define", wire.DefineResponse)
_STATUS = Method("/granary.v1.FeatureStore/GetFeatureViewStatus", wire.FeatureViewStatus)
_WAIT = Method("/granary.v1.FeatureStore/WaitForViews", wire.WaitForViewsResponse)
_REPAIR = Method("/granary.v1.Jobs/RepairFeatureView", jobs.RepairFeatureViewResponse)
_VERIFY = Method("/granary.v1.Jobs/VerifyFeatureView", jobs.VerifyFeatureViewResponse)

#: Seconds for which a put waits for the views.
_PUT_WAIT = 10


@dataclass(frozen=True)
class ViewStatus(Card):
    """How far a feature view is.

    Attributes:
        state: `ready`; `backfilling` until the view has its history; `degraded` while some shards have missed events
            or do not respond. Reads from shards that are not ready fail.
        lag: The age of the source's oldest put that the view does not count yet.
        repair_step: What a backfill or a repair is doing now, if one runs.
        repair_events: The events that this repair has read.
        repair_entities: The entities that this repair has written.
        repair_error: Why the last repair has failed, if it has.
        repaired_at: When the last successful repair ended, if that is known.
    """

    state: str
    lag: dt.timedelta
    repair_step: str | None
    repair_events: int
    repair_entities: int
    repair_error: str | None
    repaired_at: dt.datetime | None


@dataclass(frozen=True)
class ViewVerification(Card):
    """The result of `FeatureView.verify`.

    Attributes:
        compared_entities: The size of the sample.
        different_entities: How many of these entities are served other values than the history gives.
        differences: Up to 100 examples, each with the texts `entity`, `feature`, `cut_off`, `served` and `expected`.
    """

    compared_entities: int
    different_entities: int
    differences: list[dict[str, str]]


class FeatureView:
    """Aggregates over the recent events of a feature group. `Store.features` and `Store.training_set` take the name of
    a view wherever they take the name of a group.

    Attributes:
        name: The name of the view.
        source: The name of the feature group whose events are aggregated.
        sql: The statement that has created the view.
        get: Reads the present values of one key or of a list of keys, as `FeatureGroup.get` does.
    """

    def __init__(self, connection: Connection, group: wire.FeatureGroup, get: Callable[..., Any]) -> None:
        if not group.HasField("view"):
            raise InvalidRequest(f"feature group {group.name!r} is no feature view")
        self._connection = connection
        self.name, self.source, self.sql, self.get = group.name, group.view.source, group.view.sql, get

    def status(self) -> ViewStatus:
        """Asks the shards whether the view is ready, and how far it lags."""
        return self._connection.run(Call(_STATUS, wire.GetFeatureViewStatusRequest(name=self.name), _parse_status))

    def wait(self, *, timeout: float = 3600.0) -> None:
        """Returns when the view has its history, and all puts, corrections, deletes, loads and reverts so far.

        The view then serves what a training set gives for the same cut-off. `timeout` is in seconds.
        """
        self._connection.run(Call(_REPAIR, jobs.RepairFeatureViewRequest(name=self.name), bool, timeout))

    def rebuild(self, *, timeout: float = 3600.0) -> None:
        """Computes all entities again from the history, while the view is served. `timeout` is in seconds."""
        self._connection.run(Call(_REPAIR, jobs.RepairFeatureViewRequest(name=self.name, rebuild=True), bool, timeout))

    def verify(self, entities: int = 1000, *, timeout: float = 3600.0) -> ViewVerification:
        """Compares the served values of some entities with those that the source's table gives.

        Args:
            entities: How many entities are taken from the table, and from the online store; at most 10,000.
            timeout: Seconds.
        """
        request = jobs.VerifyFeatureViewRequest(name=self.name, entities=entities)
        return self._connection.run(Call(_VERIFY, request, _parse_verification, timeout))

    def delete(self) -> None:
        """Deletes the view, unless a feature service reads it. The source stays as it is."""
        self._connection.run(control.delete_feature_group(self.name))

    def __repr__(self) -> str:
        return f"<FeatureView {self.name!r} of {self.source!r}>"


@dataclass(frozen=True)
class Definitions:
    """What `Store.define` has created, or has found unchanged.

    Attributes:
        views: The feature views, by name.
        services: The feature services, by name, each at its newest version.
    """

    views: dict[str, FeatureView]
    services: dict[str, FeatureService]


def define(sql: str) -> Call[wire.DefineResponse]:
    return Call(_DEFINE, wire.DefineRequest(sql=sql), lambda response: response, 60.0)


def are_pending(session: Session) -> Call[bool]:
    """Waits for the views of a session's writes, and says whether that took too long."""
    request = wire.WaitForViewsRequest(sessions=session.tokens, timeout_ms=_PUT_WAIT * 1000)
    return Call(_WAIT, request, lambda response: response.views_pending, 2 * _PUT_WAIT)


def _parse_status(status: wire.FeatureViewStatus) -> ViewStatus:
    repair = status.repair_step or None, status.repair_events, status.repair_entities, status.repair_error or None
    repaired_at = from_millis(status.repaired_at_ms) if status.repaired_at_ms else None
    return ViewStatus(status.state, dt.timedelta(milliseconds=status.lag_ms), *repair, repaired_at)


def _parse_verification(response: jobs.VerifyFeatureViewResponse) -> ViewVerification:
    names = "entity", "feature", "cut_off", "served", "expected"
    differences = [{name: getattr(difference, name) for name in names} for difference in response.differences]
    return ViewVerification(response.compared_entities, response.different_entities, differences)
