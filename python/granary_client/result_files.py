"""Writes the rows of a query to files as they arrive, so that a result may be larger than memory.

The rows go into a temporary directory, and get their name when they are complete.
"""

from __future__ import annotations

import base64
import contextlib
import itertools
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from .errors import InvalidRequest
from .files import locate, naming
from .table import read_ipc, require
from .wire.query import ArrowBatch

if TYPE_CHECKING:
    import pyarrow

#: A local path or an `s3://` URL.
Destination = str | os.PathLike[str]

_WRITERS = {
    ".parquet": ("pyarrow.parquet", "ParquetWriter"),
    ".arrow": ("pyarrow.ipc", "new_file"),
    ".csv": ("pyarrow.csv", "CSVWriter"),
}


def check_options(to: Destination | None, rows_per_file: int | None) -> None:
    """Checks the arguments for `writer` before any work is done."""
    if to is not None and Path(to).suffix not in _WRITERS:
        raise InvalidRequest(f"to ends with one of {', '.join(_WRITERS)}, got {to!r}")
    if rows_per_file is not None and (to is None or not isinstance(rows_per_file, int) or rows_per_file < 1):
        raise InvalidRequest(f"rows_per_file is a positive number, and needs to=..., got {rows_per_file!r}")


@contextlib.contextmanager
def writer(to: Destination, rows_per_file: int | None) -> Iterator[Callable[[Iterable[ArrowBatch]], int]]:
    """Gives a function that writes the whole response of a query, and returns the number of its rows."""
    fs, name, suffix = require("pyarrow.fs"), os.fspath(to), Path(to).suffix
    with naming(name):
        system, scheme, path = locate(name)
        kind = system.get_file_info(path).type
        if kind == fs.FileType.Directory or (rows_per_file and kind == fs.FileType.File):
            raise ValueError("exists, and only a single file can replace another file")
        temporary = tempfile.TemporaryDirectory(prefix=".granary-", dir=None if scheme else Path(path).parent)

    def receive(batches: Iterable[ArrowBatch]) -> int:
        # A call that is repeated begins again, in a new directory.
        with naming(name):
            parts = Path(tempfile.mkdtemp(dir=temporary.name), "parts")
            parts.mkdir()
            rows = _write_parts((read_ipc([batch.ipc]) for batch in batches), parts, suffix, rows_per_file)
            complete = parts if rows_per_file else next(parts.iterdir())
            if scheme:
                _upload(complete, system, path)
            else:
                complete.replace(path)
        return rows

    with temporary:
        yield receive


def _write_parts(tables: Iterable[pyarrow.Table], directory: Path, suffix: str, rows_per_file: int | None) -> int:
    package, writer = _WRITERS[suffix]
    tables = map(_with_base64, tables) if suffix == ".csv" else tables
    rows = 0
    for number, slices in itertools.groupby(_slices(tables, rows_per_file or 2**62), key=lambda it: it[0]):
        _, first = next(slices)
        with getattr(require(package), writer)(str(directory / f"part-{number:05}{suffix}"), first.schema) as file:
            for table in itertools.chain([first], (table for _, table in slices)):
                file.write_table(table)
                rows += len(table)
    return rows


def _with_base64(table: pyarrow.Table) -> pyarrow.Table:
    """Encodes bytes as a load of CSV expects them."""
    for index, field in enumerate(table.schema):
        if "binary" in str(field.type) and field.type.num_fields == 0:
            texts = [None if it is None else base64.b64encode(it) for it in table.column(index).to_pylist()]
            table = table.set_column(index, field.name, require("pyarrow").array(texts, "large_string"))
    return table


def _slices(tables: Iterable[pyarrow.Table], rows_per_file: int) -> Iterator[tuple[int, pyarrow.Table]]:
    """Cuts tables where a file is full, and numbers the files. A result without rows gives one empty slice."""
    rows = 0
    for table in tables:
        if rows == len(table) == 0:
            yield 0, table
        while len(table):
            part = table.slice(0, rows_per_file - rows % rows_per_file)
            yield rows // rows_per_file, part
            rows, table = rows + len(part), table.slice(len(part))


def _upload(source: Path, system: Any, path: str) -> None:
    require("pyarrow.fs").copy_files(str(source), path, destination_filesystem=system)
    if source.is_dir():
        system.open_output_stream(f"{path}/_SUCCESS").close()
