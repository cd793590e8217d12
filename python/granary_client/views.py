"""Feature views, with windows or with a schedule, and the statements that create them."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from . import control
from .connection import Call, Connection, Method
from .consistency import Session
from .errors import GranaryError, InvalidRequest
from .jobs import Job, finish
from .jobs import parse as parse_job
from .notebook import Card
from .services import FeatureService
from .times import Moment, from_millis
from .view_runs import ViewRuns, list_runs, start_backfill
from .wire import feature_store as wire
from .wire import jobs

if TYPE_CHECKING:
    from .sources import Source

_DEFINE = Method("/granary.v1.FeatureStore/Define", wire.DefineResponse)
_STATUS = Method("/granary.v1.FeatureStore/GetFeatureViewStatus", wire.FeatureViewStatus)
_WAIT = Method("/granary.v1.FeatureStore/WaitForViews", wire.WaitForViewsResponse)
_REPAIR = Method("/granary.v1.Jobs/RepairFeatureView", jobs.RepairFeatureViewResponse)
_VERIFY = Method("/granary.v1.Jobs/VerifyFeatureView", jobs.VerifyFeatureViewResponse)

#: Seconds for which a put waits for the views.
_PUT_WAIT = 10


@dataclass(frozen=True)
class ViewVersion:
    """A version of a feature view.

    Attributes:
        number: As in `cards@2`.
        is_ready: Whether the version has had its backfill or its first runs.
        is_current: Whether the view's name means this version: the newest that is ready, or else the newest.
    """

    number: int
    is_ready: bool
    is_current: bool


@dataclass(frozen=True)
class ViewStatus(Card):
    """How far a feature view is.

    Attributes:
        state: `ready`; `backfilling` until the view has its history; `degraded` while some shards have missed events
            or do not respond. Reads from shards that are not ready fail. `incomplete` while reads of the longest window
            are refused, because that window needs history which the source's table lacks.
        lag: The age of the source's oldest put that the view does not count yet.
        repair_step: What a backfill or a repair is doing now, if one runs.
        repair_events: The events that this repair has read.
        repair_entities: The entities that this repair has written.
        repair_error: Why the last repair has failed, if it has.
        repaired_at: When the last successful repair ended, if that is known.
        versions: All versions of the view, ascending.
    """

    state: str
    lag: dt.timedelta
    repair_step: str | None
    repair_events: int
    repair_entities: int
    repair_error: str | None
    repaired_at: dt.datetime | None
    versions: list[ViewVersion]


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
    """Features that Granary computes: windows over the events of a group, or the results of a scheduled query.

    `Store.features` and `Store.training_set` take the name of a view wherever they take the name of a group.

    Attributes:
        name: `cards`, whose methods follow the current version, or `cards@2` for one version.
        version: The version that `source`, `period`, `delay` and `sql` describe.
        source: The feature group whose events the windows aggregate; None for a scheduled view.
        period: The time between two runs; None for a view with windows.
        delay: How long after its end a run is due; None for a view with windows.
        sql: The statement that has created the version.
        get: Reads the present values of one key or of a list of keys, as `FeatureGroup.get` does.
    """

    def __init__(self, connection: Connection, name: str, group: wire.FeatureGroup, get: Callable[..., Any]) -> None:
        is_scheduled = group.HasField("schedule")
        if not is_scheduled and not group.HasField("view"):
            raise InvalidRequest(f"feature group {name!r} is no feature view")
        self._connection = connection
        self.name, self.version, self.get = name, group.view_version.number, get
        self.source, self.sql = group.view.source or None, group.view.sql or group.schedule.sql
        self.period = dt.timedelta(seconds=group.schedule.period_seconds) if is_scheduled else None
        self.delay = dt.timedelta(seconds=group.schedule.delay_seconds) if is_scheduled else None

    def status(self) -> ViewStatus:
        """Returns whether the view is ready, and its versions. For the state of a scheduled view, see `runs`."""
        return self._connection.run(_status(self.name))

    def wait(self, *, timeout: float = 3600.0) -> None:
        """Returns when the view is up to date. A name without a version means the newest version here.

        A view with windows then has its history, and all puts, corrections, deletes, loads and reverts so far. It
        serves what a training set gives for the same cut-off. A scheduled view then serves the runs that were due, and
        its past runs have all these changes. If a run fails, the call raises that error. `timeout` is in seconds.
        """
        self._connection.run(_wait(self.name, timeout))

    def runs(self, limit: int = 20) -> ViewRuns:
        """Returns the state of a scheduled view, and its last runs: at most `limit`, which is up to 500."""
        return self._connection.run(list_runs(self.name, limit))

    def backfill(
        self,
        first_end: Moment,
        last_end: Moment = dt.timedelta(),
        *,
        replace: bool = False,
        timeout: float | None = None,
        detach: bool = False,
    ) -> Job:
        """Makes the missing runs of a scheduled view for a past period, and first those of the views that it reads.

        Args:
            first_end: The earliest end of a run: a datetime with a time zone, or a timedelta for so long ago.
            last_end: The latest end, which is included. The default is now. Runs that are not due are left out.
            replace: Also computes the view's existing runs again.
            timeout: Seconds to wait; by default no limit. The job goes on after a timeout.
            detach: Returns the job at once, and not at its end.

        Returns:
            The job, whose outcome has the numbers of `runs` and `rows`.
        """
        job = self._connection.run(start_backfill(self.name, first_end, last_end, replace))
        return parse_job(job if detach else finish(self._connection, job, timeout))

    def rebuild(self, *, timeout: float = 3600.0) -> None:
        """Computes all windows again from the history, while the view is served. `timeout` is in seconds."""
        self._connection.run(Call(_REPAIR, jobs.RepairFeatureViewRequest(name=self.name, rebuild=True), bool, timeout))

    def verify(self, entities: int = 1000, *, timeout: float = 3600.0) -> ViewVerification:
        """Compares the served windows of some entities with those that the source's table gives.

        Args:
            entities: How many entities are taken from the table, and from the online store; at most 10,000.
            timeout: Seconds.
        """
        request = jobs.VerifyFeatureViewRequest(name=self.name, entities=entities)
        return self._connection.run(Call(_VERIFY, request, _parse_verification, timeout))

    def delete(self) -> None:
        """Deletes the view, or the version in `name`, unless a service or a view reads it. Its inputs stay."""
        self._connection.run(control.delete_feature_group(self.name))

    def __repr__(self) -> str:
        how = f"of {self.source!r}" if self.source else f"every {self.period}"
        return f"<FeatureView {self.name!r} {how}>"


@dataclass(frozen=True)
class Definitions:
    """What `Store.define` has created, or has found unchanged.

    Attributes:
        views: The feature views, by name.
        services: The feature services, by name, each at its newest version.
        sources: The sources, by name.
    """

    views: dict[str, FeatureView]
    services: dict[str, FeatureService]
    sources: dict[str, Source]


def define(sql: str) -> Call[wire.DefineResponse]:
    return Call(_DEFINE, wire.DefineRequest(sql=sql), lambda response: response, 60.0)


def wait_until_all_are_ready(connection: Connection, timeout: float) -> None:
    """Waits up to `timeout` seconds for the newest version of each view. An error names the view."""
    for name in [group.name for group in control.listed_groups(connection) if group.HasField("view_version")]:
        try:
            if not connection.run(_status(name)).versions[-1].is_ready:
                connection.run(_wait(name, timeout))
        except GranaryError as error:
            raise type(error)(f"the newest version of feature view {name!r} is not ready: {error}") from None


def _status(name: str) -> Call[ViewStatus]:
    return Call(_STATUS, wire.GetFeatureViewStatusRequest(name=name), _parse_status)


def _wait(name: str, timeout: float) -> Call[bool]:
    return Call(_REPAIR, jobs.RepairFeatureViewRequest(name=name), bool, timeout)


def are_pending(session: Session) -> Call[bool]:
    """Waits for the views of a session's writes, and says whether that took too long."""
    request = wire.WaitForViewsRequest(sessions=session.tokens, timeout_ms=_PUT_WAIT * 1000)
    return Call(_WAIT, request, lambda response: response.views_pending, 2 * _PUT_WAIT)


def _parse_status(status: wire.FeatureViewStatus) -> ViewStatus:
    repair = status.repair_step or None, status.repair_events, status.repair_entities, status.repair_error or None
    repaired_at = from_millis(status.repaired_at_ms) if status.repaired_at_ms else None
    versions = [ViewVersion(it.number, it.is_ready, it.is_current) for it in status.versions]
    return ViewStatus(status.state, dt.timedelta(milliseconds=status.lag_ms), *repair, repaired_at, versions)


def _parse_verification(response: jobs.VerifyFeatureViewResponse) -> ViewVerification:
    names = "entity", "feature", "cut_off", "served", "expected"
    differences = [{name: getattr(difference, name) for name in names} for difference in response.differences]
    return ViewVerification(response.compared_entities, response.different_entities, differences)
