"""Subscriptions to the changes of a feature group."""

from __future__ import annotations

import datetime as dt
import logging
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import grpc

from .connection import Connection, Method
from .errors import DeadlineExceeded, GranaryError, InvalidRequest, Overloaded, Throttled, Unavailable, from_rpc
from .table import Table, read_ipc
from .times import from_micros
from .wire import query as wire

_SUBSCRIBE = Method("/granary.v1.Query/Subscribe", wire.Changes, streams=(False, True))
_RETRY_PAUSE = 0.5
_LOG = logging.getLogger(__name__)


@dataclass(frozen=True)
class Changes:
    """Some events of a feature group, from a `Subscription`.

    Attributes:
        rows: One row for each event, in order for each record, and each loaded row; perhaps none. The columns are the
            features, and then those of `<group>$raw` in SQL, such as `granary_operation` and `granary_event_time`.
        position: Stands for these and all earlier events. Store it with what you have made of the rows.
        is_caught_up: Whether you now have all events from before the subscription began, or last continued after a fault.
        table_changed_at: The time of the last load, import, purge or change of the retention. Only loads have rows here,
            so read the group again if this time changes. The first `Changes` after a position has the time as of that position.
    """

    rows: Table
    position: str
    is_caught_up: bool
    table_changed_at: dt.datetime | None


class Subscription:
    """The result of `FeatureGroup.subscribe`: an iterator of `Changes`, and a context manager that closes it.

    It gives `Changes` about every ten seconds also if nothing is written. After a fault it continues by itself, without
    a gap or a repeat.
    """

    def __init__(
        self, connection: Connection, request: wire.SubscribeRequest, until_caught_up: bool, retry_for: float
    ) -> None:
        self._connection, self._request = connection.for_method(_SUBSCRIBE), request
        self._until_caught_up, self._retry_for = until_caught_up, retry_for
        self._call: Any = None
        self._is_closed = False
        self._failing_since: float | None = None
        # The first message fixes what "now" means.
        self._first: Changes | None = self._receive(min(retry_for, connection.timeout))

    def __iter__(self) -> Subscription:
        return self

    def __next__(self) -> Changes:
        if self._is_closed:
            raise StopIteration
        changes, self._first = self._first or self._receive(self._retry_for), None
        if changes.is_caught_up and self._until_caught_up:
            self.close()
        return changes

    def __enter__(self) -> Subscription:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the subscription. Another thread may call this to end an iteration."""
        self._is_closed = True
        if call := self._call:
            call.cancel()

    def _receive(self, retry_for: float) -> Changes:
        while True:
            try:
                return self._parse(self._next_message())
            except (Unavailable, Overloaded, DeadlineExceeded) as error:
                self._failing_since = self._failing_since or time.monotonic()
                pause = max(_RETRY_PAUSE, error.retry_after if isinstance(error, Throttled) else 0)
                if time.monotonic() + pause > self._failing_since + retry_for:
                    raise
                _LOG.warning("the subscription to %s has ended, subscribing again: %s", self._request.feature_group, error)
                time.sleep(pause)

    def _next_message(self) -> wire.Changes:
        self._call = self._call or self._connection.open_stream(_SUBSCRIBE, self._request)
        error: GranaryError = Unavailable("the server has ended the subscription")
        try:
            if not self._is_closed and (message := next(self._call, None)) is not None:
                return message  # type: ignore[no-any-return]
        except grpc.RpcError as failure:
            error = from_rpc(failure, self._connection.endpoint)
        self._call.cancel()
        self._call = None
        raise StopIteration if self._is_closed else error

    def _parse(self, message: wire.Changes) -> Changes:
        rows = read_ipc([message.ipc])
        self._request.position = message.position
        if rows.num_rows or message.is_caught_up:
            self._failing_since = None
        changed_at = from_micros(message.table_changed_at_us) if message.table_changed_at_us else None
        return Changes(Table(rows), message.position, message.is_caught_up, changed_at)


def subscribe_request(group: str, start: str, features: Sequence[str] | None) -> wire.SubscribeRequest:
    if not isinstance(start, str):
        raise InvalidRequest(f"start must be 'now', 'beginning' or a position: start={start!r}")
    request = wire.SubscribeRequest(feature_group=group, feature_names=[features] if isinstance(features, str) else features)
    if start in ("now", "beginning"):
        request.from_beginning = start == "beginning"
    else:
        request.position = start
    return request
