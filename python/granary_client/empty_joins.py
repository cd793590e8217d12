"""Warns when a training set has no value from one of its feature groups, and finds out why.

The server is asked only if a column of the result is constant. A question that fails, for example for lack of a
permission, never fails the training set.
"""

from __future__ import annotations

import contextlib
import datetime as dt
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from . import control, offline
from .connection import Connection
from .errors import GranaryError, OnlyNullsWarning, warn
from .joins import to_join
from .schema import Schema, join_parts, without_version
from .selection import ServiceVersion, identifiers, outputs_in_order
from .table import require
from .times import from_micros
from .wire import query as wire

if TYPE_CHECKING:
    import pyarrow

#: The most keys that are looked up, and the seconds that a query for them may take.
_MAX_KEYS = 200
_TIMEOUT = 30.0

#: Null if a put never expires.
_LAST_EXPIRY = "CASE WHEN bool_and(is_deleted OR granary_expires_at IS NOT NULL) THEN max(granary_expires_at) END"

_ADVICE = "check the keys, and that each cut-off lies after an event, within the time to live and the look-back"


def warn_of_nulls(connection: Connection, options: wire.TrainingSetOptions, rows: pyarrow.Table) -> None:
    """`rows` has the labels and the features that the server has joined to them with these options."""
    constant = {name for name, column in zip(rows.column_names, rows.columns, strict=True) if _is_constant(column)}
    if len(rows) == 0 or not constant:
        return
    joins: Sequence[wire.JoinedFeatureGroup] = options.joins
    if options.feature_service:
        with contextlib.suppress(GranaryError):
            service = ServiceVersion(options.feature_service, options.feature_service_version)
            joins = [to_join(it) for it in connection.run(control.describe_feature_service(service)).selections]
    for join in joins:
        if reason := _Diagnosis(connection, options, join, rows).reason(constant):
            source = repr(join.feature_group) + (f" in the role {join.role!r}" if join.role else "")
            warn(f"the training set has no value from feature group {source}: {reason}", OnlyNullsWarning)


def _is_constant(column: pyarrow.ChunkedArray) -> bool:
    return bool(len(column) < 2 or column[1:].equals(column[:-1]))


@dataclass(frozen=True)
class _Diagnosis:
    """Finds out why one join has given no values."""

    connection: Connection
    options: wire.TrainingSetOptions
    join: wire.JoinedFeatureGroup
    rows: pyarrow.Table

    def reason(self, constant: set[str]) -> str | None:
        """None if the join has given values, or may have: a column that equals its default proves nothing."""
        reason, is_null = None, False
        with contextlib.suppress(
            GranaryError, LookupError, OverflowError, ValueError, require("pyarrow").ArrowException
        ):
            columns = self._columns()
            filled = {name for name in columns if self.rows[name].null_count < len(self.rows)}
            if all(columns[name] and name in constant for name in filled):
                is_null = not filled
                reason = self._ask(self._schema(), may_sample=is_null)
        return reason or (_ADVICE if is_null else None)

    def _schema(self) -> Schema:
        return self.connection.run(control.describe_feature_group(self.join.feature_group)).schema

    def _columns(self) -> dict[str, bool]:
        """The columns of the join, and whether each has a default. A joined event time stands for a whole group."""
        if not self.join.feature_names:
            schema = self._schema()
            features = schema.value_features if schema.is_scheduled else [schema.event_time]
            return {self._column_of(feature): False for feature in features}
        outputs = outputs_in_order([self.join])
        return {it.alias or self._column_of(feature): it.HasField("default_value") for _, feature, it in outputs}

    def _column_of(self, feature: str) -> str:
        if self.join.role:
            return f"{self.join.role}__{feature}"
        group = without_version(self.join.feature_group)
        renamed = f"{group}__{self.join.spine_key_column}__{feature}", f"{group}__{feature}"
        return next((name for name in renamed if name in self.rows.column_names), feature)

    def _ask(self, schema: Schema, may_sample: bool) -> str | None:
        columns = self._key_columns(schema)
        distinct = require("pyarrow").table({name: self._label(name) for name in columns}).drop_null()
        distinct = distinct.group_by(distinct.column_names, use_threads=False).aggregate([])
        if len(distinct) == 0:
            return f"every label lacks a value in {' or '.join(map(repr, columns))}"
        is_sample = len(distinct) > _MAX_KEYS
        keys = list(zip(*(identifiers(distinct[name][:_MAX_KEYS]) for name in columns), strict=True))
        matches = _condition(schema, keys)
        # What holds for the times of some keys need not hold for those of the other keys.
        times = "min(granary_event_time) AS first, max(granary_event_time) AS last, min(write_time) AS written"
        counts = f"count(CASE WHEN {matches} THEN 1 END) AS matches, count(nullif(is_deleted, false)) AS deletes"
        values = " + ".join(f"count({offline.quote(it)})" for it in self.join.feature_names or [schema.event_time])
        select = f"{counts}, {times}, {values} AS filled, {_LAST_EXPIRY} AS expiry"
        [events] = self._select(select, "" if is_sample else f"WHERE {matches}")
        if events["matches"]:
            return self._compare_times(schema, events) or (_lack_of_values(events) if may_sample else None)
        stored = self._select(", ".join(map(offline.quote, schema.key_features)), "LIMIT 1")
        if not stored:
            return "its table has no rows; put or load the rows first, without target='online'"
        if is_sample and not may_sample:
            return None
        tried = f" among the first {_MAX_KEYS}" if is_sample else ""
        given, example = (", ".join(map(repr, key)) for key in (keys[0], stored[0].values()))
        return f"no key matched{tried}: {'+'.join(columns)} of the labels has {given}, and the group has {example}"

    def _key_columns(self, schema: Schema) -> list[str]:
        if self.join.spine_key_column:
            return self.join.spine_key_column.split("+") if schema.key_parts else [self.join.spine_key_column]
        return list(schema.key_parts or [self.join.role or schema.record_identifier])

    def _label(self, name: str) -> pyarrow.ChunkedArray:
        """As in the join, the case of a name matters only if two names differ in nothing else."""
        names = self.rows.column_names
        return self.rows[name if name in names else [it.lower() for it in names].index(name.lower())]

    def _select(self, columns: str, clause: str) -> list[dict[str, Any]]:
        statement = f"SELECT {columns} FROM {offline.table_name(self.join)} {clause}"
        return self.connection.run(offline.sql(statement, _TIMEOUT)).dicts()

    def _compare_times(self, schema: Schema, events: dict[str, Any]) -> str | None:
        earliest, latest = _time_range(self._label(self.options.cut_off_column))
        if latest < events["first"]:
            times = f"the latest cut-off is {latest}, and the first event is at {events['first']}"
            note = "; with event_time=None, the event time is the moment of the write" * schema.uses_write_time
            return f"all cut-offs lie before the first event: {times}{note}"
        if self.options.only_written_by_cut_off and latest < events["written"]:
            return f"only_written_by_cut_off is set, and all cut-offs lie before the first write at {events['written']}"
        if 0 < self.join.look_back_seconds < (earliest - events["last"]).total_seconds():
            return f"all cut-offs lie more than the look-back after the last event at {events['last']}"
        if events["expiry"] and events["expiry"] <= earliest and not self.join.ignore_ttl:
            return f"the time to live of all rows had ended by {events['expiry']}, before the earliest cut-off"
        return None


def _lack_of_values(events: dict[str, Any]) -> str | None:
    if not events["filled"]:
        return "the keys match, but no row has a value of these features; put(..., merge=True) fills in a new feature"
    return f"the keys match, but records were deleted, or have expired; also {_ADVICE}" if events["deletes"] else None


def _condition(schema: Schema, keys: Sequence[Sequence[str]]) -> str:
    """A condition in SQL that is true for the rows with one of these keys. Numbers are compared by value."""
    values = [list(schema.key_values(join_parts(key) if schema.key_parts else key[0]).values()) for key in keys]
    texts = [join_parts(map(str, key)) if schema.key_parts else str(key[0]) for key in values if None not in key]
    literals = ", ".join(offline.literal(schema.types[schema.record_identifier], text) for text in texts)
    return f"{offline.quote(schema.record_identifier)} IN ({literals})" if texts else "false"


def _time_range(cut_offs: pyarrow.ChunkedArray) -> tuple[dt.datetime, dt.datetime]:
    """The first and the last of times, ISO-8601 texts or Unix seconds."""
    arrow, compute = require("pyarrow"), require("pyarrow.compute")
    if arrow.types.is_integer(cut_offs.type) or arrow.types.is_floating(cut_offs.type):
        micros = compute.multiply(cut_offs.cast("float64"), 1e6)
    else:
        micros = cut_offs.cast(arrow.timestamp("us", "UTC"), safe=False).cast("int64")
    ends = compute.min_max(micros).as_py()
    if ends["min"] is None:
        raise ValueError("no label has a cut-off")
    return from_micros(round(ends["min"])), from_micros(round(ends["max"]))
