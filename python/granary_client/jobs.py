"""Jobs: loads, purges, drops, reverts, runs of views and maintenance, which the server runs on its own."""

from __future__ import annotations

import datetime as dt
import time
from dataclasses import dataclass
from typing import Any

from google.protobuf.message import Message

from . import errors, notebook
from .connection import Call, Connection, Method
from .times import Moment, from_millis, to_micros
from .wire import jobs as wire

_GET = Method("/granary.v1.Jobs/GetJob", wire.Job)
_LIST = Method("/granary.v1.Jobs/ListJobs", wire.ListJobsResponse)
_CANCEL = Method("/granary.v1.Jobs/CancelJob", wire.Job)

#: Seconds that each call waits for the end of a job.
_POLL_SECONDS = 5.0
#: Seconds for which the query service may be away while a job is awaited, and the pause between two calls then.
_OUTAGE_SECONDS = 30.0
_OUTAGE_PAUSE_SECONDS = 0.5


@dataclass(frozen=True)
class Job:
    """A job as it was at one moment.

    Attributes:
        id: As in `granary job show`.
        kind: `load`, `purge`, `drop`, `revert`, `optimize`, `vacuum`, `verify`, or a scheduled view's `run` or `backfill`.
        feature_group: The name of the group that it changes.
        state: `running`, `succeeded`, `failed` or `cancelled`.
        created_by: The principal; empty without authentication.
        created_at: In UTC.
        updated_at: The last sign of life of a running job, or else its end.
        attempts: 1, and one more each time another process has taken the job over.
        is_cancellable: False once it has begun a change that it must complete.
        step: What it is doing, for people.
        done: How far the step has come.
        total: Where the step ends; None if that is not known.
        unit: What `done` and `total` count, such as `rows`.
        error: Why it has failed or was cancelled, as the exception that the call which has started it would raise.
        outcome: The fields of its result in `jobs.proto`, such as `removed_files`. None in a list, and before its end.
    """

    id: str
    kind: str
    feature_group: str
    state: str
    created_by: str
    created_at: dt.datetime
    updated_at: dt.datetime
    attempts: int
    is_cancellable: bool
    step: str
    done: int
    total: int | None
    unit: str
    error: errors.GranaryError | None
    outcome: dict[str, Any] | None

    def _repr_html_(self) -> str:
        outcome = dict(self.outcome or {})
        changes = [
            {"record": example["record"], "event_time": example["event_time"], **value}
            for example in outcome.pop("examples", ())
            for value in example["values"] or [{"feature": None, "present": None, "restored": "(no values)"}]
        ]
        facts: dict[str, Any] = {name: getattr(self, name) for name in ("id", "created_by", "created_at", "error")}
        if self.state == "running":
            total = f" of {self.total:,}" if self.total else ""
            facts["step"] = f"{self.step}: {self.done:,}{total} {self.unit}" if self.unit else self.step
        facts |= {name: value for name, value in outcome.items() if value or name == "events"}
        is_plan = outcome.get("dry_run") or outcome.get("applied") is False
        state = "only a plan: nothing was changed" if is_plan else self.state
        heading = notebook.heading(f"{self.kind} of {self.feature_group}", state)
        return heading + notebook.facts(facts) + notebook.records(changes)


def start(method: str, request: Any, timeout: float | None = None) -> Call[wire.Job]:
    """A call that starts a job. `request` is a message, or a function that returns a stream of them."""
    called = Method(f"/granary.v1.Jobs/{method}", wire.Job, streams=(callable(request), False))
    return Call(called, request, lambda job: job, timeout)


def get(job_id: str, wait: float = 0.0, timeout: float | None = None) -> Call[wire.Job]:
    """Reads a job, after waiting up to `wait` seconds for its end."""
    return Call(_GET, wire.GetJobRequest(id=job_id, wait_ms=int(wait * 1_000)), lambda job: job, timeout)


def cancel(job_id: str) -> Call[wire.Job]:
    """Asks a job to stop."""
    return Call(_CANCEL, wire.CancelJobRequest(id=job_id), lambda job: job)


def listing(feature_group: str | None, running: bool, limit: int) -> Call[list[Job]]:
    """Lists jobs."""
    if not 1 <= limit <= 1_000:
        raise errors.InvalidRequest(f"limit is 1 to 1000, got {limit!r}")
    request = wire.ListJobsRequest(feature_group=feature_group, only_running=running, limit=limit)
    shown = "id", "kind", "feature_group", "state", "created_at", "error"
    return Call(_LIST, request, lambda response: notebook.Listing(map(parse, response.jobs), *shown))


def wait(connection: Connection, job: wire.Job, timeout: float | None) -> wire.Job:
    """Returns the job when it has ended, in whatever state. `timeout` is in seconds; None waits without a limit."""
    began = responded = time.monotonic()
    while job.state == wire.JOB_STATE_RUNNING:
        left = _POLL_SECONDS if timeout is None else min(_POLL_SECONDS, began + timeout - time.monotonic())
        if left <= 0:
            raise errors.DeadlineExceeded(f"the job goes on after {timeout} s: call wait_for_job({job.id!r})")
        try:
            job, responded = connection.run(get(job.id, left, left + connection.timeout)), time.monotonic()
        except (errors.Unavailable, errors.Overloaded, errors.DeadlineExceeded) as error:
            if time.monotonic() - responded >= _OUTAGE_SECONDS:
                raise type(error)(f"{error}; the job may go on: call wait_for_job({job.id!r})") from None
            time.sleep(_OUTAGE_PAUSE_SECONDS)
    return job


def run(connection: Connection, call: Call[wire.Job], timeout: float | None) -> wire.Job:
    """Starts a job and waits for its outcome."""
    return finish(connection, connection.run(call), timeout)


def finish(connection: Connection, job: wire.Job, timeout: float | None) -> wire.Job:
    """Waits for the outcome of a job. Raises its error if it has no outcome."""
    job = wait(connection, job, timeout)
    if job.WhichOneof("outcome") is None:
        raise errors.from_kind(job.error.kind, job.error.message)
    return job


def parse(job: wire.Job) -> Job:
    """Converts the message of a job."""
    outcome = job.WhichOneof("outcome")
    return Job(
        job.id,
        wire.JobKind.Name(job.kind).removeprefix("JOB_KIND_").lower(),
        job.feature_group,
        wire.JobState.Name(job.state).removeprefix("JOB_STATE_").lower(),
        job.created_by,
        from_millis(job.created_at_ms),
        from_millis(job.updated_at_ms),
        job.attempts,
        job.is_cancellable,
        job.progress.step,
        job.progress.done,
        job.progress.total or None,
        job.progress.unit,
        errors.from_kind(job.error.kind, job.error.message) if job.HasField("error") else None,
        _plain(getattr(job, outcome)) if outcome else None,
    )


def _plain(value: Any) -> Any:
    """A message as dicts and lists. Protobuf's own conversion would make texts of large integers."""
    if isinstance(value, Message):
        fields = value.DESCRIPTOR.fields
        return {
            it.name: None if it.has_presence and not value.HasField(it.name) else _plain(getattr(value, it.name))
            for it in fields
        }
    return value if isinstance(value, (str, bytes, int, float)) else [_plain(item) for item in value]


def revert_request(group: str, period: tuple[Moment, Moment], by: str | None, apply: bool) -> wire.RevertRequest:
    """Checks the arguments of `FeatureGroup.revert`."""
    if by == "":
        raise errors.InvalidRequest("by is the name of a principal, or None for all")
    return wire.RevertRequest(
        feature_group=group,
        written_from_us=to_micros(period[0], "written_from"),
        written_until_us=to_micros(period[1], "written_until"),
        principal=by,
        apply=apply,
    )
