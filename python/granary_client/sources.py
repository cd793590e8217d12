"""Sources, which write the messages of a Kafka topic to a feature group."""

from __future__ import annotations

import datetime as dt
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Literal

from . import errors, notebook
from .connection import Call, Connection, Method
from .table import Table
from .times import Moment, from_micros, to_micros
from .wire import sources as wire

_SERVICE = "/granary.v1.Sources/"
_LIST = Method(_SERVICE + "ListSources", wire.ListSourcesResponse)
_DESCRIBE = Method(_SERVICE + "DescribeSource", wire.SourceStatus)
_PAUSE = Method(_SERVICE + "PauseSource", wire.Source)
_RESUME = Method(_SERVICE + "ResumeSource", wire.Source)
# A repetition would write messages once more, replace the replay, or not find the source.
_RESET = Method(_SERVICE + "ResetSource", wire.Source, is_repeatable=False)
_REPLAY = Method(_SERVICE + "ReplaySource", wire.Source, is_repeatable=False)
_DELETE = Method(_SERVICE + "DeleteSource", wire.DeleteSourceResponse, is_repeatable=False)

_POLL_SECONDS = 0.2
#: Seconds for which a change waits for the consumers. That is enough for the partitions of a dead consumer to move.
_SETTLE_SECONDS = 20.0


class Source:
    """A source, which writes the messages of a Kafka topic to a feature group. `CREATE SOURCE` creates it.

    All changes need the permissions that the creation of the source needs.

    Attributes:
        name: As in the statement.
        feature_group: The name of the group that the source writes to.
        rejected_group: The name of the group with the messages that the source could not write.
        connection: The name of a connection in the configuration of the consumers.
        topic: The Kafka topic.
        format: `json`, `avro`, `debezium-json` or `debezium-avro`, when this object was made.
        sql: The statement of the source, when this object was made.
    """

    def __init__(self, connection: Connection, source: wire.Source, scan: Callable[[str, int | None], Table]) -> None:
        self._connection, self._scan = connection, scan
        definition = source.definition
        self.name, self.rejected_group = source.name, source.rejected_group
        self.feature_group, self.connection = definition.feature_group, definition.connection
        self.topic, self.format, self.sql = definition.topic, definition.format, definition.sql

    def status(self) -> SourceStatus:
        """Returns the state and the lag of the source, as its consumers have reported them in the last seconds."""
        return _parse_status(self._connection.run(describe(self.name)))

    def wait(self, *, timeout: float = 600.0) -> SourceStatus:
        """Returns the status when all messages that the topic has now are written, rejected or skipped.

        Feature views may count these messages a moment later: see `FeatureView.wait`.

        Args:
            timeout: Seconds.

        Raises:
            Conflict: If the source is paused or stopped, and may have messages left to read.
            DeadlineExceeded: With the state of the source, and its lag.
        """
        for waited, status in self._poll(timeout):
            if status.HasField("complete_age_ms") and status.complete_age_ms < waited * 1_000:
                return _parse_status(status)
            has_no_lag = status.HasField("lag_messages") and status.lag_messages == 0
            if (status.source.is_paused or status.source.stop_reason) and not has_no_lag:
                raise errors.Conflict(f"the source {self.name!r} is {_state_text(status)}")
        raise _timeout_error(f"has not caught up after {timeout} s", status)

    def pause(self, *, timeout: float = _SETTLE_SECONDS) -> SourceStatus:
        """Stops reading, and returns the status when the consumers have stopped.

        Args:
            timeout: Seconds to wait for the consumers. After that the change is still made, but `is_settled` is False.
        """
        return self._change(Call(_PAUSE, wire.SourceRequest(name=self.name), bool), timeout)

    def resume(self, *, timeout: float = _SETTLE_SECONDS) -> SourceStatus:
        """Continues a paused or stopped source after the last message that it has written. Waits as `pause` does."""
        return self._change(Call(_RESUME, wire.SourceRequest(name=self.name), bool), timeout)

    def reset(self, start: Literal["beginning", "end"] | Moment, *, timeout: float = _SETTLE_SECONDS) -> SourceStatus:
        """Forgets which messages were read, and starts again. Messages that are read again are written again.

        A stopped source continues, and a paused source stays paused.

        Args:
            start: `beginning`, `end`, a datetime with a time zone, or a timedelta for so long ago. A time is compared
                with Kafka's timestamps of the messages, and not with their event times.
            timeout: As in `pause`.

        Raises:
            Conflict: If another reset came at the same time.
        """
        text = start if isinstance(start, str) else f"{from_micros(to_micros(start, 'start')):%Y-%m-%dT%H:%M:%S.%fZ}"
        return self._change(Call(_RESET, wire.ResetSourceRequest(name=self.name, start=text), bool), timeout)

    def rejected(self, *, limit: int | None = None) -> Table:
        """Returns the rejected messages that wait for a replay, in no particular order.

        Args:
            limit: The most messages.

        Returns:
            A row for each message, with `message_id`, `rejected_at`, `topic`, `partition`, `offset`, `reason`,
            `timestamp_ms`, `record`, the bytes `key` and `value`, and `value_bytes`. That is the length of the
            message's value, of which `value` may have only the beginning.
        """
        return self._scan(self.rejected_group, limit)

    def replay(self, *, overwrite: bool = False, timeout: float = 600.0) -> ReplayResult:
        """Tries the rejected messages again with the present definitions, and returns when that is done.

        Args:
            overwrite: Also writes a message that replaces a later write of its record. By default such a message
                stays rejected.
            timeout: Seconds.

        Raises:
            Conflict: If another replay was asked for at the same time.
            DeadlineExceeded: The replay goes on after a timeout.
        """
        request = wire.ReplaySourceRequest(name=self.name, overwrites=overwrite)
        number: int = self._connection.run(Call(_REPLAY, request, lambda source: source.replay.number))
        for _, status in self._poll(timeout):
            replay = status.source.replay
            if replay.is_done and replay.number >= number:
                return ReplayResult(replay.replayed, replay.still_rejected)
        raise _timeout_error(f"goes on with its replay after {timeout} s", status)

    def delete(self) -> None:
        """Deletes the source with the group of its rejected messages. The records that it has written stay.

        Raises:
            AlreadyExists: If a feature view or a feature service reads the rejected messages.
        """
        self._connection.run(Call(_DELETE, wire.SourceRequest(name=self.name), bool))

    def _change(self, call: Call[bool], timeout: float) -> SourceStatus:
        self._connection.run(call)
        for _, status in self._poll(timeout):
            if status.is_settled:
                break
        return _parse_status(status)

    def _poll(self, timeout: float) -> Iterator[tuple[float, wire.SourceStatus]]:
        """Yields statuses for `timeout` seconds, at least one, each with the seconds waited before its call."""
        began = time.monotonic()
        while True:
            waited = time.monotonic() - began
            try:
                status = self._connection.run(describe(self.name))
            except (errors.Unavailable, errors.Overloaded, errors.DeadlineExceeded):
                if time.monotonic() - began >= timeout:
                    raise
            else:
                yield waited, status
                if time.monotonic() - began >= timeout:
                    return
            time.sleep(_POLL_SECONDS)

    def __repr__(self) -> str:
        return f"<Source {self.name!r} from {self.topic!r} into {self.feature_group!r}>"


@dataclass(frozen=True)
class SourceStatus:
    """A source as it was at one moment.

    Attributes:
        name: The name of the source.
        topic: The Kafka topic.
        feature_group: The name of the group that the source writes to.
        state: `running`, `paused`, `stopped`, or `waiting` while the source cannot read all partitions.
        problem: Why the source is stopped or waits, if it does.
        is_settled: Whether every partition has a consumer that knows the source's last change.
        lag_messages: The sum over the partitions; None unless it is known for all of them.
        lag: The maximum over the partitions; None unless it is known for all of them.
        run: 1, and one more after each reset.
        start: Where this run has begun: `beginning`, `end`, or a time in ISO 8601.
        recently_rejected: How many of the last 1,000 messages of each consumer were rejected.
        absent_fields: The fields that the source reads, and that none of the last 1,000 messages of a consumer had.
        partitions: The partitions that have a consumer, ascending.
    """

    name: str
    topic: str
    feature_group: str
    state: str
    problem: str | None
    is_settled: bool
    lag_messages: int | None
    lag: dt.timedelta | None
    run: int
    start: str
    recently_rejected: int
    absent_fields: list[str]
    partitions: list[SourcePartition]

    def _repr_html_(self) -> str:
        facts = notebook.facts({**vars(self), "name": None, "partitions": None})
        return notebook.heading(f"source {self.name}") + facts + notebook.records([vars(it) for it in self.partitions])


@dataclass(frozen=True)
class SourcePartition:
    """How far a source has read one partition of its topic.

    Attributes:
        partition: Kafka's number, from 0.
        consumer: The host name of the consumer that reads the partition.
        next_offset: All messages before this offset are written, rejected or skipped.
        end_offset: The offset after the last message, even an uncommitted one; None while the brokers do not respond.
        lag_messages: The difference of the two offsets; None without `end_offset`.
        lag: For how long the message at `next_offset` has been in the topic; zero if there is no such message.
    """

    partition: int
    consumer: str
    next_offset: int
    end_offset: int | None
    lag_messages: int | None
    lag: dt.timedelta


@dataclass(frozen=True)
class ReplayResult(notebook.Card):
    """The result of `Source.replay`.

    Attributes:
        replayed: How many messages have left the rejected messages. A consumer that has taken over the replay does not
            count what the previous consumer has replayed.
        still_rejected: How many messages are still there.
    """

    replayed: int
    still_rejected: int


def describe(name: str) -> Call[wire.SourceStatus]:
    """Reads a source with its status."""
    return Call(_DESCRIBE, wire.SourceRequest(name=name), lambda status: status)


def listing() -> Call[list[SourceStatus]]:
    """Lists the sources."""
    shown = "name", "topic", "feature_group", "state", "lag_messages", "lag"
    return Call(_LIST, wire.ListSourcesRequest(), lambda it: notebook.Listing(map(_parse_status, it.sources), *shown))


def _state_text(status: wire.SourceStatus) -> str:
    return f"{status.state}: {status.problem}" if status.problem else status.state


def _timeout_error(what: str, status: wire.SourceStatus) -> errors.DeadlineExceeded:
    lag = f" lag_messages={status.lag_messages}" if status.HasField("lag_messages") else ""
    return errors.DeadlineExceeded(f"the source {status.source.name!r} {what}; it is {_state_text(status)}{lag}")


def _parse_status(status: wire.SourceStatus) -> SourceStatus:
    source = status.source
    return SourceStatus(
        name=source.name,
        topic=source.definition.topic,
        feature_group=source.definition.feature_group,
        state=status.state,
        problem=status.problem or None,
        is_settled=status.is_settled,
        lag_messages=status.lag_messages if status.HasField("lag_messages") else None,
        lag=dt.timedelta(milliseconds=status.lag_ms) if status.HasField("lag_ms") else None,
        run=source.run.number,
        start=source.run.start,
        recently_rejected=status.recently_rejected,
        absent_fields=list(status.absent_fields),
        partitions=[_parse_partition(it) for it in status.partitions],
    )


def _parse_partition(it: wire.SourcePartition) -> SourcePartition:
    end = it.end_offset if it.HasField("end_offset") else None
    behind = None if end is None else max(0, end - it.next_offset)
    return SourcePartition(it.partition, it.consumer, it.next_offset, end, behind, dt.timedelta(milliseconds=it.lag_ms))
