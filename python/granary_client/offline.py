"""Queries over the offline store, which has the history of all records."""

from __future__ import annotations

from collections.abc import Iterable
from numbers import Integral
from typing import TYPE_CHECKING

from . import errors
from .connection import Call, Method
from .schema import Schema, split_parts
from .table import Table, read_ipc
from .times import Moment, from_micros, to_micros
from .wire import query as wire

if TYPE_CHECKING:
    import pyarrow

#: A version of a table: its number, or a moment, which stands for the last version that was committed by then.
AsOf = int | Moment

_SERVICE = "/granary.v1.Query/"
_SQL = Method(_SERVICE + "Sql", wire.ArrowBatch, streams=(False, True))
_WAIT = Method(_SERVICE + "WaitForOffline", wire.WaitForOfflineResponse)


def sql(statement: str, timeout: float) -> Call[Table]:
    """Runs a SELECT, without waiting for the offline store: `wait` does that."""
    return Call(_SQL, wire.SqlRequest(sql=statement, no_wait=True), lambda batches: Table(read_batches(batches)), timeout)


def read_batches(batches: Iterable[wire.ArrowBatch]) -> pyarrow.Table:
    """Collects the rows of a response."""
    return read_ipc([batch.ipc for batch in batches])


def wait(feature_group: str, timeout: float, reads: str = "") -> Call[None]:
    """Waits until the offline store has everything that was acknowledged before the call."""
    request = wire.WaitForOfflineRequest(feature_group=feature_group, timeout_ms=int(timeout * 1_000), reads=reads)
    return Call(_WAIT, request, _check_caught_up, timeout + 5)


def _check_caught_up(response: wire.WaitForOfflineResponse) -> None:
    if not response.caught_up:
        raise errors.DeadlineExceeded(
            "the offline store is behind; wait=False reads what is there "
            f"pending_events_of_all_groups={response.pending_events}"
        )


def set_version(table: wire.JoinedFeatureGroup, as_of: AsOf | None) -> wire.JoinedFeatureGroup:
    """Sets the version of a table that is read, and returns the table."""
    if isinstance(as_of, Moment):
        table.timestamp_us = to_micros(as_of, "as_of")
    elif isinstance(as_of, Integral) and not isinstance(as_of, bool) and 0 <= int(as_of) < 2**63:
        table.version = int(as_of)
    elif as_of is not None:
        raise errors.InvalidRequest(f"as_of is a table version, a datetime or a timedelta, got {as_of!r}")
    return table


def table_name(table: wire.JoinedFeatureGroup) -> str:
    """A table with its version, for the FROM of a query."""
    name = quote(table.feature_group)
    if table.HasField("timestamp_us"):
        return f"{name} FOR TIMESTAMP AS OF '{from_micros(table.timestamp_us).isoformat()}'"
    return f"{name} FOR VERSION AS OF {table.version}" if table.HasField("version") else name


def history(schema: Schema, condition: str, as_of: AsOf | None, timeout: float) -> Call[Table]:
    """Reads the rows for which a condition in SQL is true, the oldest first, without the compactor's columns."""
    table = table_name(set_version(wire.JoinedFeatureGroup(feature_group=schema.name), as_of))
    statement = f"SELECT * FROM {table} WHERE ({condition}) ORDER BY granary_event_time, write_time"

    def parse(batches: Iterable[wire.ArrowBatch]) -> Table:
        rows = read_batches(batches)
        return Table(rows.select([name for name in rows.column_names if not name.startswith("granary_")]))

    return Call(_SQL, wire.SqlRequest(sql=statement, no_wait=True), parse, timeout)


def is_record(schema: Schema, identifier: str) -> str:
    """A condition in SQL that is true for the rows of one record."""
    parts = split_parts(identifier) if schema.key_parts else [identifier]
    if len(parts) != len(schema.key_features):
        raise errors.InvalidRequest(f"a key of feature group {schema.name!r} has the parts {schema.key_parts}")
    values = zip(schema.key_features, parts, strict=True)
    return " AND ".join(f"{quote(name)} = {literal(schema.types[name], text)}" for name, text in values)


def literal(type_name: str, text: str) -> str:
    """The value of a key in SQL."""
    return "'" + text.replace("'", "''") + "'" if type_name == "String" else _number(text)


def _number(identifier: str) -> str:
    try:
        float(identifier)
    except ValueError:
        raise errors.InvalidRequest(f"the record identifier is a number, got {identifier!r}") from None
    return identifier


def quote(name: str) -> str:
    """A name in SQL."""
    return '"' + name.replace('"', '""') + '"'
