"""Conversion of data frames to Arrow: the one place that decides what happens to each kind of column.

- Missing values are None, NaN, NaT and pandas' NA: the record has no value for the feature.
- Times need a time zone, their own or the connection's `time_zone`. They are stored in UTC. A Timestamp has microseconds,
  and a row with nanoseconds is refused. A String keeps them.
- Integers that pandas made floats are integers again if the feature is Integral. Other fractions are refused by row.
- A Float32 or a `Vector[N]` refuses a float of 64 bits that it would round: convert those with `.astype("float32")`.
- Booleans are 1 and 0 in a feature of numbers, and `true` and `false` in a String.
- A decimal keeps all its digits in an Integral or a String. A Fractional takes the nearest float of 64 bits.
- Dicts, structs, maps and lists become the text of a Json feature. A text for such a feature is JSON already.
- Categories are their values. Dates are midnight in UTC; as event times, in the connection's `time_zone` if it has one.
- A named index of pandas becomes columns. One without a name is left out.
"""

from __future__ import annotations

import datetime as dt
import json
import math
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import numpy as np

from .errors import FrameError
from .schema import element_type, is_text
from .table import Table, require

if TYPE_CHECKING:
    import pyarrow

#: Larger integers may have no float of 64 bits.
MAX_EXACT = 2**53
#: The same for floats of 32 bits.
MAX_EXACT_FLOAT32 = 2**24
TICKS_PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
#: The Unix seconds of the years 0000 to 9999.
_SECONDS = range(-62_167_219_200, 253_402_300_800)
#: The beginning of that year, in Unix seconds.
_YEAR_2038 = 2_145_916_800
#: The classes of the values of a List, Set or Vector.
COLLECTIONS = (list, tuple, set, frozenset, np.ndarray)


def is_missing(value: object) -> bool:
    """Whether a value is None, NaN, NaT or pandas' NA."""
    if isinstance(value, (float, np.floating)):
        return math.isnan(value)
    return value is None or type(value).__name__ in ("NAType", "NaTType")


def is_frame(data: object) -> bool:
    """Whether the data has columns: a frame of pandas or Polars, or an Arrow table."""
    return hasattr(data, "columns") or hasattr(data, "column_names") or hasattr(data, "__arrow_c_stream__")


def to_arrow(data: Any, types: Mapping[str, str] | None = None) -> pyarrow.Table:
    """Converts a frame, or a list of dicts, to an Arrow table.

    Args:
        types: The types of features by name, as far as they are known.

    Raises:
        FrameError: For column names that are no texts or occur twice, and for a column with values of several types.
    """
    arrow = require("pyarrow")
    library = type(data).__module__.partition(".")[0]
    if library == "pandas" and hasattr(data, "columns"):
        return _from_pandas(data, types or {})
    if isinstance(data, Table):
        return data.arrow()
    if isinstance(data, Sequence) and not isinstance(data, (str, bytes)):
        return _from_dicts(data, types or {})
    if not is_frame(data):
        raise FrameError(f"this is no data frame, Arrow table or list of dicts, but a {type(data).__name__}")
    if library == "polars" and hasattr(data, "to_arrow") and hasattr(data, "columns"):
        table = data.to_arrow()
    elif isinstance(data, arrow.RecordBatch):
        table = arrow.Table.from_batches([data])
    else:
        try:
            table = data if isinstance(data, arrow.Table) else arrow.table(data)
        except (arrow.ArrowException, TypeError, ValueError) as error:
            # Such as a single column, or a lazy frame.
            raise FrameError(f"this {type(data).__name__} is no data frame: {error}") from None
    _check_names(table.column_names)
    return table


def _from_pandas(frame: Any, types: Mapping[str, str]) -> pyarrow.Table:
    if any(name is not None for name in frame.index.names):
        frame = frame.reset_index()
    _check_names(frame.columns)
    columns = {name: _to_array(name, frame[name], types.get(name)) for name in frame.columns}
    return require("pyarrow").table(columns)


def _from_dicts(rows: Sequence[Mapping[str, Any]], types: Mapping[str, str]) -> pyarrow.Table:
    check_dicts(rows)
    names: dict[str, None] = {}
    for row in rows:
        names.update(dict.fromkeys(row))
    _check_names(names)
    columns = {name: _to_array(name, [row.get(name) for row in rows], types.get(name)) for name in names}
    return require("pyarrow").table(columns)


def irregular_dicts(frame: Any) -> Iterator[str]:
    """The columns of a pandas frame whose dicts would get other keys or types as an Arrow struct."""
    for name, column in frame.items() if hasattr(frame, "index") else ():
        cells = [cell for cell in column if not is_missing(cell)] if column.dtype == object else []
        if any(isinstance(value, Mapping) for _, value in _scalars(cells)):
            try:
                is_regular = _shape(require("pyarrow").array(cells).to_pylist()) == _shape(cells)
            except (TypeError, ValueError, OverflowError):
                is_regular = False
            if not is_regular:
                yield name


def _shape(value: Any) -> Any:
    """The keys of a value at any depth, and which of its scalars are floats or booleans."""
    if isinstance(value, Mapping):
        return {key: _shape(it) for key, it in value.items()}
    if isinstance(value, COLLECTIONS):
        return [_shape(it) for it in value]
    return isinstance(value, (float, np.floating)), isinstance(value, (bool, np.bool_))


def frame_columns(frame: Any) -> list[Any]:
    """The names of the columns of a frame, without a conversion."""
    names = frame.columns if hasattr(frame, "index") else getattr(getattr(frame, "schema", None), "names", ())
    return list(names() if callable(names) else names)


def check_keys(table: pyarrow.Table, *keys: str) -> None:
    """Raises FrameError if a column is missing that every record must have."""
    for name in keys:
        if table.num_rows and name not in table.column_names:
            raise FrameError(f"there is no such column; those that exist: {', '.join(table.column_names)}", name)


def check_dicts(rows: Sequence[object]) -> None:
    """Raises FrameError if a row is no dict."""
    for number, row in enumerate(rows):
        if not isinstance(row, Mapping):
            raise FrameError(f"row {number} is no dict, but a {type(row).__name__}")


def check_same_keys(rows: Sequence[Any]) -> None:
    """Raises FrameError unless all rows are dicts with the same keys. A merge would set an absent key to null."""
    check_dicts(rows)
    for number, row in enumerate(rows):
        if row.keys() != rows[0].keys():
            raise FrameError(f"row {number} has other keys than row 0, and all rows of a merge need the same features")


def _check_names(names: Iterable[object]) -> None:
    seen = set()
    for name in names:
        if not isinstance(name, str):
            raise FrameError(f"the name of a column must be a text, got {name!r}")
        if name in seen:
            raise FrameError("it is there twice", name)
        seen.add(name)


def _to_array(column: str, values: Any, type_name: str | None) -> pyarrow.Array | pyarrow.ChunkedArray:
    arrow = require("pyarrow")
    is_object = isinstance(values, list) or values.dtype == object
    if is_object and type_name == "Json":
        # PyArrow would give each dict the keys of all others.
        return arrow.array([_json_cell(column, row, value) for row, value in enumerate(values)], arrow.large_string())
    if is_object and (type_name or "").startswith("Vector"):
        for row, value in enumerate(values):
            if isinstance(value, (set, frozenset)):
                raise FrameError("a Vector needs its elements in order, and a set has no order", column, row)
    return _from_objects(column, values) if is_object else _convert(column, values)


def _convert(column: str, values: Any, kind: pyarrow.DataType | None = None) -> pyarrow.Array | pyarrow.ChunkedArray:
    arrow = require("pyarrow")
    try:
        return arrow.array(values, kind, from_pandas=True)
    except (arrow.ArrowException, TypeError, ValueError, OverflowError) as error:
        row, message = _find_other_type(values)
        raise FrameError(message or str(error), column, row) from None


def _from_objects(column: str, values: Iterable[Any]) -> pyarrow.Array | pyarrow.ChunkedArray:
    """Converts Python objects. PyArrow chooses one type for all of them, and changes those that do not fit it."""
    arrow, cells = require("pyarrow"), list(values)
    classes = _scalar_classes(column, cells)
    if len(classes) > 1 and any(issubclass(it, np.number) for it in classes):
        cells = [_with_python_numbers(cell) for cell in cells]
    array = _convert(column, cells)
    is_list = arrow.types.is_list(array.type)
    scalar = array.type.value_type if is_list else array.type
    if arrow.types.is_binary(scalar) and any(issubclass(it, str) for it in classes):
        row = next(row for row, value in _scalars(cells) if isinstance(value, str))
        raise FrameError("it has bytes and texts: encode the texts", column, row)
    if arrow.types.is_timestamp(scalar) or arrow.types.is_date(scalar):
        _check_times(column, cells)
        if any(getattr(value, "nanosecond", 0) for _, value in _scalars(cells)):
            nanoseconds = arrow.timestamp("ns", scalar.tz)
            return _convert(column, cells, arrow.list_(nanoseconds) if is_list else nanoseconds)
    return array


def _scalars(cells: Sequence[Any]) -> Iterator[tuple[int, Any]]:
    """Yields each scalar and each element of a collection with its row, without missing values."""
    for row, cell in enumerate(cells):
        yield from ((row, it) for it in (cell if isinstance(cell, COLLECTIONS) else [cell]) if not is_missing(it))


def _scalar_classes(column: str, cells: Sequence[Any]) -> set[type]:
    """The classes of all scalars and elements. Refuses masked elements, whose hidden values PyArrow would take."""
    classes: set[type] = set()
    for row, cell in enumerate(cells):
        if isinstance(cell, np.ma.MaskedArray) and np.any(cell.mask):
            raise FrameError("the list has an element without a value", column, row)
        if isinstance(cell, np.ndarray) and cell.dtype != object:
            classes.add(cell.dtype.type)
        elif isinstance(cell, COLLECTIONS):
            classes.update(map(type, cell))
        elif not is_missing(cell):
            classes.add(type(cell))
    return classes


def _with_python_numbers(cell: Any) -> Any:
    """PyArrow checks that Python's numbers fit a type, but not NumPy's numbers."""
    if isinstance(cell, np.number) or (isinstance(cell, np.ndarray) and cell.dtype.kind in "iuf"):
        return cell.tolist()
    return [_with_python_numbers(element) for element in cell] if isinstance(cell, COLLECTIONS) else cell


def _json_cell(column: str, row: int, value: Any) -> str | None:
    try:
        return None if is_missing(value) else json_text(value)
    except (TypeError, ValueError) as error:
        raise FrameError(f"it cannot be written as JSON: {error}", column, row) from None


def json_text(value: Any) -> str:
    """The text of a Json feature for a value. A text is JSON already.

    Raises:
        TypeError, ValueError: For values that JSON does not have.
    """

    def plain(other: Any) -> Any:
        if isinstance(other, (dt.date, np.datetime64)):
            return other.isoformat() if isinstance(other, dt.date) else str(other)
        if isinstance(other, (np.ndarray, np.generic)):
            return other.tolist()
        raise TypeError(f"JSON has no values of type {type(other).__name__}")

    if isinstance(value, str):
        return value
    return json.dumps(value, allow_nan=False, separators=(",", ":"), ensure_ascii=False, default=plain)


def _check_times(column: str, cells: Sequence[Any]) -> None:
    """Refuses a mixture of numbers, dates, local times and times with a zone, which PyArrow would make alike."""
    first: tuple[bool, bool] | None = None
    for row, value in _scalars(cells):
        if not isinstance(value, (dt.date, np.datetime64)):
            raise FrameError(f"{value!r} is no time, but other values are", column, row)
        kind = (isinstance(value, dt.datetime), getattr(value, "tzinfo", None) is None)
        if first is not None and kind != first:
            raise FrameError(
                f"{value} differs from those before it: dates, or times with or without a zone", column, row
            )
        first = kind


def _find_other_type(values: Iterable[Any]) -> tuple[int | None, str | None]:
    """Finds the first value that has another type than those before it."""
    first: type | None = None
    for row, value in enumerate(values):
        if is_missing(value):
            continue
        kind = type(value)
        if first is None:
            first = kind
        if kind is not first and not (issubclass(kind, (int, float)) and issubclass(first, (int, float))):
            return row, f"{value!r} is of type {kind.__name__}, those before it are of type {first.__name__}"
    return None, None


def prepare_put(
    table: pyarrow.Table, types: Mapping[str, str], event_time: str, time_zone: str | None
) -> pyarrow.Table:
    """Makes the columns of records explicit: times have a zone, and NaN is a missing value.

    Args:
        types: The types of the features by name.
        event_time: The name of the event time feature.

    Raises:
        FrameError: For times without a zone, event times in another format than ISO-8601, lists with a missing element,
            texts in place of bytes, and integers that a Fractional feature cannot hold exactly.
    """
    for index, field in enumerate(table.schema):
        kind = types.get(field.name, "")
        if kind == "Json" and not require("pyarrow").types.is_floating(field.type):
            continue
        if element_type(kind) == "Bytes" and is_text(getattr(field.type, "value_type", field.type)):
            raise FrameError("it has texts, and the feature takes bytes: encode them", field.name)
        if kind == "Fractional":
            _check_exact(field.name, table.column(index))
        column = _prepare_column(field.name, table.column(index), time_zone)
        if column.null_count == len(column):
            # pandas gives a column without values the type of floats.
            column = require("pyarrow").chunked_array([require("pyarrow").nulls(len(column))])
        if field.name == event_time and require("pyarrow").types.is_date(column.type):
            column = with_zone(event_time, column.cast("timestamp[ms]"), time_zone or "UTC")
        if field.name == event_time and kind in ("String", "Timestamp"):
            _check_time_format(event_time, column)
        table = table.set_column(index, field.name, column)
    return table


def _prepare_column(name: str, column: pyarrow.ChunkedArray, time_zone: str | None) -> pyarrow.ChunkedArray:
    arrow, compute = require("pyarrow"), require("pyarrow.compute")
    kind = column.type
    if arrow.types.is_dictionary(kind):
        return _prepare_column(name, column.cast(kind.value_type), time_zone)
    if isinstance(kind, arrow.BaseExtensionType) and kind.extension_name.startswith("pandas."):
        # Periods would be stored as the numbers that pandas keeps for them.
        raise FrameError(f"no feature holds values of type {kind.extension_name}: convert it or drop it", name)
    if arrow.types.is_timestamp(kind):
        return _check_years(name, with_zone(name, column, time_zone))
    if arrow.types.is_floating(kind):
        return compute.if_else(compute.is_nan(column), arrow.scalar(None, kind), column)
    if arrow.types.is_list(kind) or arrow.types.is_large_list(kind):
        _check_elements(name, column)
    if arrow.types.is_nested(kind) and arrow.types.is_timestamp(getattr(kind, "value_type", kind)):
        lists = column.cast(arrow.list_(kind.value_type)).combine_chunks()
        times = with_zone(name, arrow.chunked_array([lists.flatten()]), time_zone).combine_chunks()
        offsets = np.cumsum([0, *compute.list_value_length(lists).fill_null(0).to_numpy()], dtype="int32")
        return arrow.chunked_array([arrow.ListArray.from_arrays(offsets, times, mask=lists.is_null())])
    return column


def _check_years(name: str, column: pyarrow.ChunkedArray) -> pyarrow.ChunkedArray:
    """The server would refuse a whole batch for such a time, after the batches before it were written."""
    limits = require("pyarrow.compute").min_max(column.cast("int64")).as_py().values()
    if any((ticks or 0) // TICKS_PER_SECOND[column.type.unit] not in _SECONDS for ticks in limits):
        raise FrameError("a time is outside of the years 0000 to 9999", name)
    return column


def _check_time_format(name: str, column: pyarrow.ChunkedArray) -> None:
    """Looks at the first text. The server checks all of them."""
    first = next((value for value in column.slice(0, 1_000).to_pylist() if value is not None), None)
    if isinstance(first, str) and not re.match(r"\d{4}-\d\d-\d\dT.*Z$", first):
        raise FrameError(
            f"event times are times, or texts like 2026-01-31T08:30:00Z, got {first!r}; pandas converts texts with "
            f"pd.to_datetime(frame[{name!r}], utc=True)",
            name,
        )


def _check_exact(name: str, column: pyarrow.ChunkedArray) -> None:
    arrow, compute = require("pyarrow"), require("pyarrow.compute")
    if not arrow.types.is_integer(column.type):
        return
    limits = compute.min_max(column).as_py()
    if limits["min"] is None or (limits["min"] >= -MAX_EXACT and limits["max"] <= MAX_EXACT):
        return
    row, value = next((row, value) for row, value in enumerate(column.to_pylist()) if abs(value or 0) > MAX_EXACT)
    raise FrameError(f"a Fractional feature cannot hold {value} exactly", name, row)


def _check_elements(name: str, column: pyarrow.ChunkedArray) -> None:
    compute = require("pyarrow.compute")
    if compute.list_flatten(column).null_count == 0:
        return
    for row, elements in enumerate(column.to_pylist()):
        if elements is not None and None in elements:
            raise FrameError("the list has an element without a value", name, row)


def with_zone(name: str, column: pyarrow.ChunkedArray, time_zone: str | None) -> pyarrow.ChunkedArray:
    """Gives times without a time zone that of the connection.

    Raises:
        FrameError: If there is none, and for a local time that occurs twice or never in the zone.
    """
    if column.type.tz is not None or column.null_count == len(column):
        return column
    if time_zone is None:
        raise FrameError(
            f"its times have no time zone: say which one they are in, with time_zone='UTC' in connect() or "
            f"frame[{name!r}].dt.tz_localize('UTC')",
            name,
        )
    try:
        return _with_late_summer_time(column, require("pyarrow.compute").assume_timezone(column, time_zone), time_zone)
    except require("pyarrow").ArrowInvalid as error:
        raise FrameError(f"a time does not exist, or occurs twice, in {time_zone}: {error}", name) from None


def _with_late_summer_time(
    local: pyarrow.ChunkedArray, zoned: pyarrow.ChunkedArray, time_zone: str
) -> pyarrow.ChunkedArray:
    """Corrects the times from 2038 on, for which PyArrow knows no summer time."""
    arrow, compute = require("pyarrow"), require("pyarrow.compute")
    ticks, per_second = local.cast("int64"), TICKS_PER_SECOND[local.type.unit]
    seconds = compute.divide(ticks, per_second)
    is_late = compute.and_(compute.greater(seconds, _YEAR_2038), compute.less(seconds, _SECONDS.stop))
    late = compute.unique(ticks.filter(is_late))
    if len(late) == 0 or time_zone == "UTC" or time_zone.startswith(("+", "-")):
        return zoned
    zone, epoch, second = ZoneInfo(time_zone), dt.datetime(1970, 1, 1), dt.timedelta(seconds=1)
    offsets = (zone.utcoffset(epoch + it // per_second * second) or dt.timedelta() for it in late.to_pylist())
    corrected = compute.subtract(late, arrow.array([offset // second * per_second for offset in offsets]))
    return compute.coalesce(corrected.take(compute.index_in(ticks, late)).cast(zoned.type), zoned)
