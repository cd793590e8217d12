"""The runs of a scheduled view."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass

from . import jobs, notebook
from .connection import Call, Method
from .errors import InvalidRequest
from .times import Moment, from_millis, from_seconds, to_micros
from .wire import jobs as wire

_LIST = Method("/granary.v1.Jobs/ListViewRuns", wire.ListViewRunsResponse)


@dataclass(frozen=True)
class ViewRuns:
    """The result of `FeatureView.runs`. Times are in UTC.

    Attributes:
        version: The version of the view.
        state: `up to date`; `due` while a run is being made or should be; `waiting` for another view; or `failing`.
        reason: Why the last attempt has failed, or for which view the next run waits; otherwise None.
        next_end: The end of the next run.
        next_due: When that run is due.
        history: All runs that the view has: the first and the last end of each period without a gap, ascending.
        runs: The runs that were committed last, the latest first.
    """

    version: int
    state: str
    reason: str | None
    next_end: dt.datetime
    next_due: dt.datetime
    history: list[tuple[dt.datetime, dt.datetime]]
    runs: list[ViewRun]

    def _repr_html_(self) -> str:
        facts = {name: value for name, value in vars(self).items() if name != "runs"}
        return notebook.facts(facts) + notebook.records([vars(run) for run in self.runs])


@dataclass(frozen=True)
class ViewRun:
    """A committed run of a scheduled view.

    Attributes:
        end: The run has seen the events before this time.
        counts_from: The event time of its rows: the end plus the view's delay.
        job: The id of the job that has committed the run.
        is_backfill: Whether that job was a backfill.
        started_at: When its query began.
        duration: Of its query.
        rows: Of the result. This count and the next two are `None` if the caller may not read the view's history.
        rows_without_key: The rows that were left out because their key was null or empty.
        removed_keys: The keys that have left the result, and got a row of nulls.
        input_versions: The version of each table that was read, by the name of its group or view.
    """

    end: dt.datetime
    counts_from: dt.datetime
    job: str
    is_backfill: bool
    started_at: dt.datetime
    duration: dt.timedelta
    rows: int | None
    rows_without_key: int | None
    removed_keys: int | None
    input_versions: dict[str, int]


def list_runs(name: str, limit: int) -> Call[ViewRuns]:
    if not 1 <= limit <= 500:
        raise InvalidRequest(f"limit is 1 to 500, got {limit!r}")
    return Call(_LIST, wire.ListViewRunsRequest(name=name, limit=limit), _parse_runs)


def start_backfill(name: str, first_end: Moment, last_end: Moment, replace: bool) -> Call[wire.Job]:
    """Both times are rounded towards each other to whole seconds, so that no end outside of the period is included."""
    from_s, to_s = -(-to_micros(first_end, "first_end") // 10**6), to_micros(last_end, "last_end") // 10**6
    return jobs.start("Backfill", wire.BackfillRequest(name=name, from_s=from_s, to_s=to_s, replace=replace))


def _parse_runs(response: wire.ListViewRunsResponse) -> ViewRuns:
    return ViewRuns(
        version=response.version,
        state=response.state,
        reason=response.reason or None,
        next_end=from_seconds(response.next_end_s),
        next_due=from_seconds(response.next_due_s),
        history=[(from_seconds(it.first_end_s), from_seconds(it.last_end_s)) for it in response.history],
        runs=[_parse_run(run) for run in response.runs],
    )


def _parse_run(run: wire.ViewRun) -> ViewRun:
    return ViewRun(
        end=from_seconds(run.end_s),
        counts_from=from_seconds(run.counts_from_s),
        job=run.job,
        is_backfill=run.is_backfill,
        started_at=from_millis(run.started_at_ms),
        duration=dt.timedelta(milliseconds=run.duration_ms),
        rows=run.rows if run.HasField("rows") else None,
        rows_without_key=run.rows_without_key if run.HasField("rows_without_key") else None,
        removed_keys=run.removed_keys if run.HasField("removed_keys") else None,
        input_versions=dict(sorted(run.input_versions.items())),
    )
