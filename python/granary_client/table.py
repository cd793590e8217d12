"""Tables that the server returns, and their conversion to the user's library."""

from __future__ import annotations

import importlib
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from . import notebook
from .errors import MissingPackage

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow


def require(package: str) -> Any:
    """Imports an optional package.

    Raises:
        MissingPackage: With the command that installs it.
    """
    try:
        return importlib.import_module(package)
    except ImportError as error:
        extra = {"pandas": "pandas", "polars": "polars", "torch": "torch", "deltalake": "delta"}.get(package, "arrow")
        raise MissingPackage(f"this needs {package}: pip install 'granary-client[{extra}]'") from error


class Table:
    """Rows that the server returned. Convert them with `pandas`, `polars`, `arrow` or `dicts`.

    Libraries that read Arrow's C stream, such as Polars and DuckDB, also take the table itself.
    """

    def __init__(self, arrow: pyarrow.Table) -> None:
        self._arrow = arrow

    def arrow(self) -> pyarrow.Table:
        """Returns the rows as a PyArrow table, without a copy."""
        return self._arrow

    def pandas(self) -> pandas.DataFrame:
        """Returns the rows as a pandas frame.

        Integers next to missing values become floats with NaN, as always in pandas, if floats hold them exactly. A
        column with an integer from 2^53 on gets pandas' nullable type, such as `Int64`, instead. Booleans next to
        missing values get the nullable type `boolean`.
        """
        library = require("pandas")
        frame: pandas.DataFrame = self._arrow.to_pandas()
        for index, column in enumerate(self._arrow.columns):
            if _needs_nullable_integers(column):
                kind = library.UInt64Dtype() if str(column.type) == "uint64" else library.Int64Dtype()
                frame.isetitem(index, kind.__from_arrow__(column))
            elif column.type == "bool" and column.null_count:
                frame.isetitem(index, library.BooleanDtype().__from_arrow__(column))
            elif getattr(getattr(column.type, "value_type", None), "tz", None):
                # PyArrow would drop the zone of times in lists.
                frame.isetitem(index, library.Series(column.to_pylist(), dtype=object).array)
        return frame

    def polars(self) -> polars.DataFrame:
        """Returns the rows as a Polars frame."""
        frame: polars.DataFrame = require("polars").from_arrow(self._arrow)
        return frame

    def dicts(self) -> list[dict[str, Any]]:
        """Returns a dict for each row."""
        rows: list[dict[str, Any]] = self._arrow.to_pylist()
        return rows

    @property
    def columns(self) -> list[str]:
        """The names of the columns."""
        return list(self._arrow.column_names)

    def __len__(self) -> int:
        return int(self._arrow.num_rows)

    def __iter__(self) -> Iterator[dict[str, Any]]:
        return iter(self.dicts())

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._arrow.__arrow_c_stream__(requested_schema)

    def __repr__(self) -> str:
        header, rows, note = self._preview()
        return "\n".join(filter(None, [f"<Table of {len(self)} rows>", notebook.text_table(header, rows), note]))

    def _repr_html_(self) -> str:
        header, rows, note = self._preview()
        return notebook.table(header, rows, len(self)) + (notebook.heading("", note) if note else "")

    def _preview(self) -> tuple[list[str], list[tuple[Any, ...]], str]:
        """The names and the first rows, without the system columns of a `SELECT *`, and a note about those."""
        first = self._arrow[: notebook.DATA_ROWS]
        if {"api_invocation_time", "granary_write_id", "granary_stream"} <= set(self.columns):
            first = first.select([at for at, name in enumerate(self.columns) if not _is_hidden(name, first.column(at))])
        hidden = self._arrow.num_columns - first.num_columns
        rows = list(zip(*map(_shown, first.columns[: notebook.MAX_COLUMNS]), strict=True))
        return first.column_names, rows, f"{hidden} system columns hidden; .pandas() has all" if hidden else ""


def _is_hidden(name: str, column: pyarrow.ChunkedArray) -> bool:
    """A delete without `is_deleted` would look like a put without values."""
    if name == "is_deleted":
        return not any(column.to_pylist())
    return name.startswith("granary_") or name in ("write_time", "api_invocation_time")


def _shown(column: pyarrow.ChunkedArray) -> list[Any]:
    try:
        values = column.to_pylist()
    except (ValueError, OverflowError):
        # Python's times have no nanoseconds, and no year 0.
        values = [column[row : row + 1].combine_chunks().to_string().strip("[] \n") for row in range(len(column))]
    return ["null" if value is None else value for value in values]


def _needs_nullable_integers(column: pyarrow.ChunkedArray) -> bool:
    if not require("pyarrow").types.is_integer(column.type) or column.null_count in (0, len(column)):
        return False
    return any(abs(limit) >= 2**53 for limit in require("pyarrow.compute").min_max(column).as_py().values())


def read_ipc(streams: Iterable[bytes]) -> pyarrow.Table:
    """Concatenates complete Arrow IPC streams, which all have the same schema."""
    pyarrow = require("pyarrow")
    return pyarrow.concat_tables([pyarrow.ipc.open_stream(stream).read_all() for stream in streams])


def write_ipc(table: pyarrow.Table) -> bytes:
    """Encodes a table as a complete Arrow IPC stream."""
    pyarrow = require("pyarrow")
    sink = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(sink, table.schema) as stream:
        stream.write_table(table)
    content: bytes = sink.getvalue().to_pybytes()
    return content


def ipc_parts(table: pyarrow.Table, max_rows: int, max_bytes: int) -> Iterator[tuple[int, int, bytes]]:
    """Splits a table into Arrow IPC streams that are encoded when they are needed.

    A single row may have more than `max_bytes`. A table without rows gives no stream.

    Returns:
        The first row, the number of rows and the stream of each part.
    """
    start, rows = 0, max_rows
    while start < table.num_rows:
        part = table.slice(start, rows)
        content = write_ipc(part)
        if len(content) > max_bytes and part.num_rows > 1:
            rows = max(1, part.num_rows * max_bytes // (2 * len(content)))
            continue
        yield start, part.num_rows, content
        start += part.num_rows
