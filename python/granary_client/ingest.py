"""Puts of many records: bounded batches with several in flight, each row with its own outcome.

A batch is repeated with the same write ids until all its rows have an outcome, so each row is written exactly once.
"""

from __future__ import annotations

import concurrent.futures
import contextvars
import os
import random
import sys
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from . import errors, notebook
from .connection import Call, Connection, Method
from .consistency import Session
from .errors import RefusedRow
from .put_order import order_rows
from .records import PUT_RECORD, PutOptions, put_request
from .schema import Schema
from .table import ipc_parts
from .wire import feature_store as wire

if TYPE_CHECKING:
    import pyarrow

#: The most rows that the server takes in one call.
BATCH_ROWS = 1_000
#: Larger batches are split, so that those in flight have a bounded size together.
BATCH_BYTES = 4 << 20
MAX_IN_FLIGHT = 8
#: Seconds until a batch without an outcome is sent again.
ATTEMPT_TIMEOUT = 10.0
#: The server recognises a repeated write for ten minutes.
TIMEOUT_MAX = 600.0

# Not repeated by the connection, because here a repeat also slows down the other batches.
_PUT_RECORDS = Method("/granary.v1.FeatureStore/PutRecords", wire.BatchWriteRecordResponse, is_repeatable=False)
_BATCH_WRITE = Method("/granary.v1.FeatureStore/BatchWriteRecord", wire.BatchWriteRecordResponse, is_repeatable=False)
_TEMPORARY = frozenset({"overloaded", "unavailable", "unknown"})
_NO_ACCESS = (errors.Unauthenticated, errors.PermissionDenied, errors.TlsError)


class RefusedRowsWarning(UserWarning):
    """A put with `errors="skip"` has refused some rows. The result has all of them."""


class MissingFeaturesWarning(UserWarning):
    """A frame or a file has no columns for some features, so the rows that it writes have nulls there."""


def warn_of_missing(features: Sequence[str]) -> None:
    """Warns of the features that a put or a load has set to null, if there are any."""
    if features:
        names = ", ".join(features[:10]) + (f" and {len(features) - 10} more" if len(features) > 10 else "")
        message = f"there are no columns for {names}, so these features are null in the new rows, unless a policy protects them"
        errors.warn(f"{message}; merge=True keeps their values", MissingFeaturesWarning)


@dataclass(repr=False)
class PutResult:
    """The outcome of a put.

    Attributes:
        written: The number of rows that were written.
        refused: The rows that were not written, in order.
        superseded: Positions of rows that are only in the history, because the record has a newer event time.
        session: A read with `consistency=session` sees the written rows.
        views_pending: Whether `wait_for_views` has given up. The rows are written, and the views will count them.
    """

    written: int = 0
    refused: list[RefusedRow] = field(default_factory=list)
    superseded: list[int] = field(default_factory=list)
    session: Session = field(default=Session(), compare=False)
    views_pending: bool = field(default=False, repr=False)

    def _repr_html_(self) -> str:
        counts = f"{self.written:,} written, {len(self.refused):,} refused, {len(self.superseded):,} superseded"
        first = [(it.row, it.reason) for it in self.refused[: notebook.DATA_ROWS]]
        refused = notebook.table(["refused row", "reason"], first, len(self.refused)) if first else ""
        return notebook.heading("PutResult", counts) + refused

    def __repr__(self) -> str:
        # The last line of a notebook's cell prints it, and each list may have a number for every row.
        return f"<PutResult written={self.written} refused={len(self.refused)} superseded={len(self.superseded)}>"


@dataclass(frozen=True)
class _Batch:
    """Some rows and their request. `rows` has their positions in the data."""

    rows: Sequence[int]
    call: Call[wire.BatchWriteRecordResponse]


def put_one(schema: Schema, request: wire.PutRecordRequest) -> Call[PutResult]:
    """Writes one record. A refusal is an exception."""

    def parse(response: wire.WriteResponse) -> PutResult:
        superseded = [0] if response.newer_event_time else []
        return PutResult(written=1, superseded=superseded, session=Session((response.session,)))

    return Call(PUT_RECORD, request, parse, headers=schema.headers)


def _identity(response: wire.BatchWriteRecordResponse) -> wire.BatchWriteRecordResponse:
    return response


def table_batches(
    schema: Schema, table: pyarrow.Table, write_id: bytes, options: PutOptions, part: range
) -> Iterator[_Batch]:
    """Splits a part of a table's rows into batches that are encoded when they are needed."""
    for offset, rows, content in ipc_parts(table.slice(part.start, len(part)), BATCH_ROWS, BATCH_BYTES):
        start = part.start + offset
        request = wire.PutRecordsRequest(
            feature_group=schema.name,
            arrow=content,
            ttl=options.ttl,
            target_stores=options.stores,
            write_id=_row_id(write_id, start),
            merge=options.merge,
        )
        yield _Batch(
            range(start, start + rows), Call(_PUT_RECORDS, request, _identity, ATTEMPT_TIMEOUT, schema.headers)
        )


def dict_batches(
    schema: Schema,
    records: Sequence[Mapping[str, Any]],
    write_id: bytes,
    options: PutOptions,
    result: PutResult,
    part: range,
) -> Iterator[_Batch]:
    """Splits a part of the dicts into batches. Adds those that cannot be sent to the refused rows of `result`."""
    for start in part[::BATCH_ROWS]:
        rows, entries = [], []
        for row in range(start, min(start + BATCH_ROWS, part.stop)):
            try:
                entries.append(put_request(schema, records[row], _row_id(write_id, row), options))
                rows.append(row)
            except errors.InvalidRequest as error:
                result.refused.append(RefusedRow(row, str(error)))
        if rows:
            request = wire.BatchWriteRecordRequest(entries=entries)
            yield _Batch(rows, Call(_BATCH_WRITE, request, _identity, ATTEMPT_TIMEOUT, schema.headers))


def _row_id(first: bytes, row: int) -> bytes:
    """The write id of a row: ids are consecutive numbers."""
    return ((int.from_bytes(first, "big") + row) % (1 << 128)).to_bytes(16, "big")


def _parse_write_id(write_id: bytes | None) -> tuple[bytes, int]:
    """The id of row 0, and the first row to send. The id of an interrupted put has both."""
    if write_id is None:
        return os.urandom(16), 0
    if len(write_id) not in (16, 24):
        raise errors.InvalidRequest(f"a write id has 16 bytes, or 24 from a PutInterrupted, got {len(write_id)}")
    return write_id[:16], int.from_bytes(write_id[16:], "big")


class _ConcurrencyLimit:
    """The number of batches in flight: half as many when the server is overloaded, then one more for each round."""

    def __init__(self) -> None:
        self._allowed = float(MAX_IN_FLIGHT)
        self._in_flight = 0
        self._changed = threading.Condition()

    def acquire(self) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._in_flight < int(self._allowed))
            self._in_flight += 1

    def release(self) -> None:
        with self._changed:
            self._in_flight -= 1
            self._allowed = min(MAX_IN_FLIGHT, self._allowed + 1 / self._allowed)
            self._changed.notify()

    def slow_down(self) -> None:
        with self._changed:
            self._allowed = max(1.0, self._allowed / 2)


class _Sender:
    """Sends the batches of one put."""

    def __init__(self, connection: Connection, timeout: float, result: PutResult, progress: Progress | None) -> None:
        self._connection = connection
        self._timeout = timeout
        self._result = result
        self._progress = progress
        self._limit = _ConcurrencyLimit()
        self._lock = threading.Lock()
        self._failure: Exception | None = None
        self._stop = threading.Event()
        self._next_row = 0
        self._open: set[int] = set()
        #: Whether an attempt had no final outcome, so that more rows may be written than the result says.
        self.has_repeated = False
        self._progress_at = time.monotonic()
        self.sessions: list[bytes] = []

    @property
    def first_open_row(self) -> int:
        """The rows before this one have their outcomes."""
        with self._lock:
            return min(self._open, default=self._next_row)

    def run(self, batches: Iterable[_Batch]) -> None:
        """Sends all batches. Raises the first error that no repeat can help."""
        with concurrent.futures.ThreadPoolExecutor(MAX_IN_FLIGHT, "granary-put") as threads:
            try:
                sent = []
                for batch in batches:
                    self._limit.acquire()
                    if self._stop.is_set():
                        break
                    with self._lock:
                        self._open.add(batch.rows[0])
                        self._next_row = batch.rows[-1] + 1
                    # The context has the caller's active span.
                    sent.append(threads.submit(contextvars.copy_context().run, self._send, batch))
                concurrent.futures.wait(sent)
            except BaseException:
                # Such as Ctrl-C: batches in flight are not repeated.
                self._stop.set()
                raise
        if self._failure is not None:
            raise self._failure

    def _send(self, batch: _Batch) -> None:
        try:
            response = self._send_until_final(batch)
            with self._lock:
                self._record(batch, response)
        except Exception as error:
            self._failure = self._failure or error
            self._stop.set()
        finally:
            self._limit.release()

    def _send_until_final(self, batch: _Batch) -> wire.BatchWriteRecordResponse:
        """Repeats a batch while it, or some of its rows, failed for a temporary reason."""
        deadline = time.monotonic() + self._timeout
        attempt, was_only_throttled = 0, True
        while True:
            try:
                remaining = max(0.1, deadline - time.monotonic())
                response = self._connection.run(replace(batch.call, timeout=min(ATTEMPT_TIMEOUT, remaining)))
                if sum(error.code == "forbidden" for error in response.errors) == len(batch.rows):
                    raise errors.PermissionDenied(response.errors[0].message)
                failed = next((error for error in response.errors if error.code in _TEMPORARY), None)
                if failed is None:
                    return response
                problem = errors.from_kind(failed.code, failed.message)
            except (errors.Overloaded, errors.Unavailable, errors.DeadlineExceeded, errors.OutcomeUnknown) as error:
                problem = error
            was_only_throttled &= isinstance(problem, errors.Throttled)
            if was_only_throttled:
                # Nothing of this batch is written, so the batch can wait while the other batches get their turns.
                deadline = max(deadline, self._progress_at + self._timeout)
            else:
                self.has_repeated = True
            if isinstance(problem, errors.Overloaded):
                self._limit.slow_down()
            pause = min(2.0, 0.05 * 2 ** min(attempt, 6)) * random.uniform(0.5, 1.0)
            if isinstance(problem, errors.Throttled):
                pause = problem.retry_after + pause / 4
            if time.monotonic() + pause >= deadline or self._stop.wait(pause):
                raise problem
            attempt += 1

    def _record(self, batch: _Batch, response: wire.BatchWriteRecordResponse) -> None:
        self._open.discard(batch.rows[0])
        self._progress_at = time.monotonic()
        self.sessions.append(response.session)
        self._result.written += len(batch.rows) - len(response.errors)
        self._result.refused += [RefusedRow(batch.rows[error.entry], error.message) for error in response.errors]
        self._result.superseded += [batch.rows[write.number] for write in response.superseded]
        if self._progress is not None:
            self._progress.add(len(batch.rows))


class Progress:
    """Prints how many rows have an outcome, at most twice a second."""

    def __init__(self, name: str, total: int) -> None:
        self._name, self._total, self._done = name, total, 0
        self._started = self._printed = time.monotonic()

    def add(self, rows: int) -> None:
        self._done += rows
        now = time.monotonic()
        if now - self._printed >= 0.5:
            self._printed = now
            self._print()

    def finish(self) -> None:
        """Prints the last state and ends the line."""
        self._print("\n")

    def _print(self, end: str = "") -> None:
        rate = self._done / max(time.monotonic() - self._started, 1e-3)
        text = f"\r{self._name}: {self._done:,} of {self._total:,} rows, {rate:,.0f} rows/s "
        print(text, end=end, file=sys.stderr, flush=True)


def put_many(
    connection: Connection,
    schema: Schema,
    data: pyarrow.Table | Sequence[Mapping[str, Any]],
    *,
    write_id: bytes | None,
    options: PutOptions,
    timeout: float,
    progress: bool,
    skips_errors: bool,
) -> PutResult:
    """Puts the rows of a table whose columns are prepared, or dicts. See `FeatureGroup.put`."""
    result = PutResult()
    first_id, first_row = _parse_write_id(write_id)
    if timeout > TIMEOUT_MAX:
        raise errors.InvalidRequest(f"a put is repeated for at most {TIMEOUT_MAX:.0f} s, got timeout={timeout}")
    ordered = order_rows(data, schema.required_features)

    def batches(start: int, end: int) -> Iterator[_Batch]:
        if isinstance(ordered.rows, Sequence):
            return dict_batches(schema, ordered.rows, first_id, options, result, range(start, end))
        return table_batches(schema, ordered.rows, first_id, options, range(start, end))

    shown = Progress(schema.name, len(data)) if progress else None
    sender = _Sender(connection, timeout, result, shown)
    try:
        sender.run(batches(first_row, ordered.first_late))
        sender.run(batches(max(first_row, ordered.first_late), len(data)))
    except (errors.InvalidRequest, errors.NotFound):
        # Refuses every batch in the same way, so nothing was written.
        raise
    except errors.GranaryError as error:
        if isinstance(error, _NO_ACCESS) and not result.written and not sender.has_repeated:
            raise
        message = f"{error}; repeat the put with write_id=error.write_id written={result.written} rows={len(data)}"
        # The server forgets the ids of a million later writes, so a repeat must not begin with the first row.
        resume_row = max(first_row, sender.first_open_row)
        resume_id = first_id + resume_row.to_bytes(8, "big")
        # A repeat does not send these rows, so it cannot report them.
        refused = _by_position((row for row in result.refused if row.row < resume_row), ordered.positions)
        raise errors.PutInterrupted(message, resume_id, result.written, refused) from error
    finally:
        if shown is not None:
            shown.finish()
    result.refused = _by_position(result.refused, ordered.positions)
    result.superseded = sorted(ordered.positions[row] for row in result.superseded)
    # A put that is resumed does not know the sessions of its earlier rows.
    result.session = Session(() if first_row else tuple(sender.sessions))
    if result.refused:
        first = result.refused[0]
        message = f"{len(result.refused)} of {len(data)} rows were refused, the first: row {first.row}: {first.reason}"
        if not skips_errors:
            others = f"the other {result.written} rows were written" if result.written else "no row was written"
            raise errors.RowsRefused(f"{message}; {others}", result.written, result.refused)
        errors.warn(message, RefusedRowsWarning)
    if result.written and not options.merge:
        columns = set().union(*data) if isinstance(data, Sequence) else set(data.column_names)
        warn_of_missing([name for name in schema.value_features if name not in columns])
    return result


def _by_position(refused: Iterable[RefusedRow], positions: Sequence[int]) -> list[RefusedRow]:
    """Numbers and sorts refused rows as the caller's data has them."""
    return sorted((RefusedRow(positions[it.row], it.reason) for it in refused), key=lambda it: it.row)
