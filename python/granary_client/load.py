"""Bulk loads, which write history directly into the offline store."""

from __future__ import annotations

import datetime as dt
import hashlib
import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from . import errors, jobs
from .connection import Call, Connection, Method
from .delta import DeltaSource
from .files import InputFile, find_delta_table, find_files
from .frames import check_keys, irregular_dicts, is_frame, prepare_put, to_arrow
from .ingest import warn_of_missing
from .notebook import Card
from .schema import Schema
from .table import ipc_parts, write_ipc
from .wire import jobs as wire

if TYPE_CHECKING:
    import pyarrow

_PLAN = Method("/granary.v1.Jobs/PlanLoad", wire.LoadResponse)

#: Seconds that the plan of a load may take, and the sending of its rows unless the caller has a timeout.
_PLAN_TIMEOUT = 600.0
_SEND_TIMEOUT = 7 * 86_400.0

#: Rows are sent in messages of at most this size.
_MESSAGE_ROWS = 16_384
_MESSAGE_BYTES = 4 << 20

_CSV_ESCAPES = {
    None: wire.CSV_ESCAPE_UNSPECIFIED,
    "quote": wire.CSV_ESCAPE_QUOTE,
    "backslash": wire.CSV_ESCAPE_BACKSLASH,
}


class RepeatedLoadWarning(UserWarning):
    """A load has left out files or rows that were loaded before, or rows of purged records."""


@dataclass(frozen=True)
class EarlierLoad:
    """When a file was loaded before, or a frame with the same id.

    Attributes:
        file: Its absolute path or URL, or `the frame`.
        load_id: The id of that load.
        loaded_at: When that load was committed, in UTC.
        later_loads: The number of loads of the group since then.
    """

    file: str
    load_id: str
    loaded_at: dt.datetime
    later_loads: int


@dataclass
class LoadResult(Card):
    """What a load has done.

    Attributes:
        id: The id of the load, which its rows have in `granary_stream` as `load-<id>`.
        rows: The number of rows that were loaded.
        online_records: The number of records that the online store has got a row for.
        already_loaded: Whether everything was loaded before, so that nothing has changed.
        skipped: The files that were left out, because they were loaded before.
        changed: The files whose paths were last loaded with other content.
        duplicates: The files that were left out, because a later file of this load is the same.
        missing_features: The features for which an input had no column, so that its rows have nulls.
        unchanged_rows: The number of rows that were left out, because the last loaded version of their file had them.
        purged_rows: The number of rows that were left out, because their records were purged after their event times.
    """

    id: str
    rows: int = 0
    online_records: int = 0
    already_loaded: bool = True
    skipped: list[EarlierLoad] = field(default_factory=list)
    changed: list[EarlierLoad] = field(default_factory=list)
    duplicates: list[str] = field(default_factory=list)
    missing_features: list[str] = field(default_factory=list)
    unchanged_rows: int = 0
    purged_rows: int = 0


@dataclass(frozen=True)
class _Source:
    """A frame, a file or a Delta table. `read` returns tables, or the bytes of a text."""

    name: str
    description: wire.LoadFile
    read: Callable[[], Iterator[bytes | pyarrow.Table]]


def load_options(
    schema: Schema,
    *,
    online: bool | None,
    records_per_second: int | None,
    again: bool,
    time_zone: str | None,
    load_id: str | None,
    csv_escape: str | None,
    csv_null: str,
    select: str | None,
    where: str | None,
) -> wire.LoadOptions:
    """Checks the arguments of `FeatureGroup.load`."""
    if csv_escape not in _CSV_ESCAPES:
        raise errors.InvalidRequest(f"csv_escape is 'quote', 'backslash' or None, got {csv_escape!r}")
    if records_per_second is not None and not (isinstance(records_per_second, int) and 0 < records_per_second < 2**32):
        raise errors.InvalidRequest(f"records_per_second is a positive integer or None, got {records_per_second!r}")
    return wire.LoadOptions(
        feature_group=schema.name,
        load_id=load_id or os.urandom(16).hex(),
        online=online,
        records_per_second=records_per_second,
        again=again,
        time_zone=time_zone,
        csv_escape=_CSV_ESCAPES[csv_escape],
        csv_null=csv_null,
        select=select,
        filter=where,
    )


def load(
    connection: Connection,
    schema: Schema,
    data: Any,
    options: wire.LoadOptions,
    merge: bool | Sequence[str],
    timeout: float | None,
    detach: bool,
) -> LoadResult | jobs.Job | None:
    """Loads a frame, or files and directories. First asks which of them the group knows, and sends only the others."""
    table = _to_table(schema, data, options) if is_frame(data) else None
    options.merged_features.extend(merged_features(schema, merge, None if options.select else table))
    sources, result = _file_sources(data) if table is None else [_frame_source(table)], LoadResult(options.load_id)
    plan = connection.run(
        Call(_PLAN, _with(options, options.load_id, sources), lambda it: it, timeout or _PLAN_TIMEOUT)
    )
    _add_known(result, plan, sources)
    calls = _calls(plan, sources, options.load_id)
    for number, (load_id, own) in enumerate(calls, 1):
        job = _start(connection, _with(options, load_id, own), own, timeout)
        # Interrupted loads must end before the next load begins.
        if detach and number == len(calls):
            _warn(result, len(sources))
            return jobs.parse(job)
        response = jobs.finish(connection, job, timeout).load
        if response.invalid_rows:
            reasons = "; ".join(f"{own[it.file].name}, row {it.row}: {it.reason}" for it in response.first_invalid_rows)
            raise errors.InvalidRequest(
                f"nothing was loaded, because {response.invalid_rows} rows are invalid: {reasons}"
            )
        # A concurrent load may have taken files since the plan.
        _add_known(result, response, own, only_skipped=True)
        result.id, result.already_loaded = load_id, result.already_loaded and response.already_loaded
        result.rows += response.rows
        result.unchanged_rows += response.unchanged_rows
        result.purged_rows += response.purged_rows
        result.online_records += response.online_records
        result.missing_features += [it for it in response.missing_features if it not in result.missing_features]
    _warn(result, len(sources))
    warn_of_missing(result.missing_features)
    return None if detach else result


def _with(options: wire.LoadOptions, load_id: str, sources: Sequence[_Source]) -> wire.LoadOptions:
    own = wire.LoadOptions(files=[source.description for source in sources])
    own.MergeFrom(options)
    own.load_id = load_id
    return own


def _calls(plan: wire.LoadResponse, sources: Sequence[_Source], load_id: str) -> list[tuple[str, list[_Source]]]:
    """The id and the files of each call: first those of interrupted loads, and then the new files."""
    calls: dict[str, list[_Source]] = {}
    for known in sorted(plan.known_files, key=lambda known: known.loaded_at_ms):
        if known.state == wire.KNOWN_FILE_STATE_UNFINISHED:
            calls.setdefault(known.load_id, []).append(sources[known.file])
    not_new = {known.file for known in plan.known_files if known.state != wire.KNOWN_FILE_STATE_CHANGED}
    new = [source for index, source in enumerate(sources) if index not in not_new]
    return [*calls.items(), *([(load_id, new)] if new else [])]


def _start(
    connection: Connection, options: wire.LoadOptions, sources: Sequence[_Source], timeout: float | None
) -> wire.Job:
    failures: list[Exception] = []

    def requests() -> Iterator[wire.LoadRequest]:
        yield wire.LoadRequest(options=options)
        try:
            for index, source in enumerate(sources):
                yield wire.LoadRequest(file=index)
                yield from _messages(source.read())
        except Exception as failure:  # gRPC would hide it. Without the commit, the server loads nothing.
            failures.append(failure)
            return
        yield wire.LoadRequest(commit=True)

    try:
        job = connection.run(jobs.start("Load", requests, timeout or _SEND_TIMEOUT))
        return jobs.finish(connection, job, timeout) if failures else job
    except errors.InvalidRequest:
        if failures:
            raise failures[0] from None
        raise


def _messages(parts: Iterator[bytes | pyarrow.Table]) -> Iterator[wire.LoadRequest]:
    for part in parts:
        if isinstance(part, bytes):
            yield wire.LoadRequest(text=part)
        elif part.num_rows == 0:
            yield wire.LoadRequest(ipc=write_ipc(part))  # only the columns
        else:
            yield from (
                wire.LoadRequest(ipc=content) for _, _, content in ipc_parts(part, _MESSAGE_ROWS, _MESSAGE_BYTES)
            )


def merged_features(schema: Schema, merge: bool | Sequence[str], table: pyarrow.Table | None) -> Sequence[str]:
    """`table` is the frame, if its columns are the features."""
    if merge is False:
        return []
    if merge is True:
        if table is None:
            raise errors.InvalidRequest("name the features to merge from files or from select, as in merge=['score']")
        merge = [name for name in table.column_names if name in schema.value_features]
    if len(merge) == 0:
        raise errors.InvalidRequest("there is no feature to merge besides the key and the event time")
    return [merge] if isinstance(merge, str) else list(merge)


def _to_table(schema: Schema, frame: Any, options: wire.LoadOptions) -> pyarrow.Table:
    if options.select:
        # A column need not have the type of the feature with its name.
        return to_arrow(frame, dict.fromkeys(irregular_dicts(frame) if "Json" in schema.types.values() else (), "Json"))
    table = to_arrow(frame, schema.types)
    check_keys(table, *schema.required_features)
    return prepare_put(table, schema.types, schema.event_time, options.time_zone or None)


def _frame_source(table: pyarrow.Table) -> _Source:
    digest = hashlib.sha256()
    for _, _, content in ipc_parts(table, _MESSAGE_ROWS, _MESSAGE_BYTES):
        digest.update(content)
    return _Source("the frame", wire.LoadFile(sha256=digest.digest()), lambda: iter([table] if len(table) else []))


def _file_sources(data: Any) -> list[_Source]:
    paths = [data] if isinstance(data, (str, os.PathLike)) else data
    if not isinstance(paths, Sequence) or not paths or not all(isinstance(it, (str, os.PathLike)) for it in paths):
        raise errors.InvalidRequest(f"a load takes a frame, a path or a list of paths, got {type(data).__name__}")
    sources = []
    for path in (os.fspath(it) for it in paths):
        root = find_delta_table(path)
        sources += [_delta_source(DeltaSource(root))] if root else [_file_source(file) for file in find_files(path)]
    return sources


def _delta_source(table: DeltaSource) -> _Source:
    description = wire.LoadFile(path=table.path, sha256=table.sha256, modified_at_ms=table.committed_at_ms)
    return _Source(table.path, description, table.read)


def _file_source(file: InputFile) -> _Source:
    modified_at_ms = max(0, file.info.mtime_ns or 0) // 1_000_000
    description = wire.LoadFile(
        path=file.path, directory=file.directory, sha256=file.sha256(), modified_at_ms=modified_at_ms
    )
    return _Source(file.path, description, file.read)


def _add_known(
    result: LoadResult, response: wire.LoadResponse, sources: Sequence[_Source], only_skipped: bool = False
) -> None:
    for known in response.known_files:
        loaded_at = dt.datetime.fromtimestamp(known.loaded_at_ms / 1_000, dt.timezone.utc)
        earlier = EarlierLoad(sources[known.file].name, known.load_id, loaded_at, known.later_loads)
        if known.state == wire.KNOWN_FILE_STATE_LOADED:
            result.skipped.append(earlier)
        elif known.state == wire.KNOWN_FILE_STATE_CHANGED and not only_skipped:
            result.changed.append(earlier)
        elif known.state == wire.KNOWN_FILE_STATE_DUPLICATE:
            result.duplicates.append(earlier.file)


def _warn(result: LoadResult, total: int) -> None:
    if result.skipped:
        first = f"{result.skipped[0].file}, loaded at {result.skipped[0].loaded_at:%Y-%m-%dT%H:%M:%SZ}"
        errors.warn(
            f"{len(result.skipped)} of {total} inputs were loaded before and are skipped, so values that were written "
            f"or reverted since then stay; again=True loads them again; the first: {first}",
            RepeatedLoadWarning,
        )
    reasons = {
        "their files had when they were last loaded; again=True loads these too": result.unchanged_rows,
        "are older than a purge of their records": result.purged_rows,
    }
    for reason, rows in reasons.items():
        if rows:
            errors.warn(f"left out {rows} rows that {reason}", RepeatedLoadWarning)
