"""Bulk loads, which write history directly into the offline store."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import errors
from .connection import Call, Connection, Method
from .frames import check_keys, is_frame, prepare_put, to_arrow
from .schema import Schema
from .table import ipc_parts, require
from .wire import query as wire

if TYPE_CHECKING:
    import pyarrow

_LOAD = Method("/granary.v1.Query/Load", wire.LoadResponse, streams=(True, False))

#: Rows are sent in messages of at most this size.
_MESSAGE_ROWS = 16_384
_MESSAGE_BYTES = 4 << 20


@dataclass(frozen=True)
class LoadResult:
    """What a load has done. `already_loaded` says that its id was loaded before, and that nothing has changed."""

    id: str
    rows: int
    online_records: int
    already_loaded: bool


@dataclass(frozen=True)
class _Source:
    """A frame or a file."""

    name: str
    tables: Callable[[], Iterator[pyarrow.Table]]
    content: Callable[[], Iterator[bytes]]


def load(
    connection: Connection,
    schema: Schema,
    data: Any,
    time_zone: str | None,
    online: bool,
    load_id: str | None,
    timeout: float,
) -> LoadResult:
    """Loads a frame, a file or a list of files."""
    sources = _sources(schema, data, time_zone)
    load_id = load_id or _hash(sources)
    options = wire.LoadOptions(feature_group=schema.name, load_id=load_id, online=online)
    rows = [0] * len(sources)
    failures: list[Exception] = []

    def requests() -> Iterator[wire.LoadRequest]:
        yield wire.LoadRequest(options=options)
        try:
            for index, source in enumerate(sources):
                rows[index] = 0
                for _, count, content in (part for table in source.tables() for part in _parts(table)):
                    rows[index] += count
                    yield wire.LoadRequest(ipc=content)
        except Exception as failure:  # gRPC would hide it. Without the commit, the server loads nothing.
            failures.append(failure)
            return
        yield wire.LoadRequest(commit=True)

    try:
        response: wire.LoadResponse = connection.run(Call(_LOAD, requests, lambda response: response, timeout))
    except errors.InvalidRequest:
        if failures:
            raise failures[0] from None
        raise
    if response.invalid_rows:
        reasons = "; ".join(_describe(invalid, sources, rows) for invalid in response.first_invalid_rows)
        raise errors.InvalidRequest(f"nothing was loaded, because {response.invalid_rows} rows are invalid: {reasons}")
    return LoadResult(load_id, response.rows, response.online_records, response.already_loaded)


def _parts(table: pyarrow.Table) -> Iterator[tuple[int, int, bytes]]:
    return ipc_parts(table, _MESSAGE_ROWS, _MESSAGE_BYTES)


def _sources(schema: Schema, data: Any, time_zone: str | None) -> list[_Source]:
    if is_frame(data):
        table = to_arrow(data)
        check_keys(table, schema.record_identifier, schema.event_time)
        table = prepare_put(table, schema.types, schema.event_time, time_zone)
        return [_Source("the frame", lambda: iter([table]), lambda: (content for _, _, content in _parts(table)))]
    paths = [data] if isinstance(data, (str, os.PathLike)) else data
    if not isinstance(paths, Sequence) or not paths or not all(isinstance(it, (str, os.PathLike)) for it in paths):
        raise errors.InvalidRequest(f"a load takes a frame, a path or a list of paths, got {type(data).__name__}")
    return [_file(os.fspath(path)) for path in paths]


def _file(name: str) -> _Source:
    """A local file, or one in a bucket. Its values are sent as they are, as `granary load` does."""
    arrow, kind = require("pyarrow"), Path(name).suffix.lower()
    if kind not in (".parquet", ".pq", ".arrow", ".feather", ".ipc", ".csv"):
        raise errors.InvalidRequest(f"{name}: the name must end in .parquet, .arrow or .csv")
    system, path = require("pyarrow.fs").FileSystem.from_uri(name if "://" in name else os.path.abspath(name))

    def batches(file: Any) -> Iterator[pyarrow.RecordBatch]:
        if kind in (".parquet", ".pq"):
            yield from require("pyarrow.parquet").ParquetFile(file).iter_batches(_MESSAGE_ROWS)
        elif kind == ".csv":
            yield from _read_csv(file, lambda: system.open_input_file(path))
        else:
            reader = arrow.ipc.open_file(file)
            yield from (reader.get_batch(index) for index in range(reader.num_record_batches))

    def tables() -> Iterator[pyarrow.Table]:
        with system.open_input_file(path) as file:
            yield from (arrow.Table.from_batches([batch]) for batch in batches(file))

    def content() -> Iterator[bytes]:
        with system.open_input_file(path) as file:
            yield from iter(lambda: file.read(1 << 20), b"")

    return _Source(name, tables, content)


def _read_csv(file: Any, open_again: Callable[[], Any]) -> Iterator[pyarrow.RecordBatch]:
    """Reads all fields as texts, because `007` must not become a number. Only an empty field is missing."""
    csv = require("pyarrow.csv")
    parse = csv.ParseOptions(newlines_in_values=True)
    texts = dict.fromkeys(csv.open_csv(open_again(), parse_options=parse).schema.names, require("pyarrow").string())
    convert = csv.ConvertOptions(column_types=texts, null_values=[""], strings_can_be_null=True)
    yield from csv.open_csv(file, parse_options=parse, convert_options=convert)


def _hash(sources: Sequence[_Source]) -> str:
    """For files, the same id as `granary load` computes."""
    everything = hashlib.sha256()
    for source in sources:
        one = hashlib.sha256()
        for part in source.content():
            one.update(part)
        everything.update(one.digest())
    return everything.hexdigest()[:32]


def _describe(invalid: wire.InvalidRow, sources: Sequence[_Source], rows: Sequence[int]) -> str:
    row, index = invalid.row, 0
    while row > rows[index]:
        row, index = row - rows[index], index + 1
    return f"{sources[index].name}, row {row}: {invalid.reason}"
