"""Reads of features for the input of a model: a matrix, or a table."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, TypeVar

import numpy as np
from numpy.typing import NDArray

from . import errors, notebook
from .connection import AsyncConnection, Call, Connection
from .consistency import Session
from .control import describe_feature_service
from .empty_reads import EmptyReads
from .records import GET_FEATURES
from .request_inputs import Inputs, to_column
from .schema import Schema
from .selection import ServiceVersion, identifiers, is_single, key, output_names
from .table import Table, read_ipc, require
from .wire import feature_store as wire

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow
    import torch

T = TypeVar("T")
DType = Literal["float32", "float64"]

_FORMATS = {"float32": wire.FEATURES_FORMAT_TENSOR_F32, "float64": wire.FEATURES_FORMAT_TENSOR_F64}
_NUMPY_TYPES: dict[int, np.dtype[Any]] = {
    wire.FEATURES_FORMAT_TENSOR_F32: np.dtype("<f4"),
    wire.FEATURES_FORMAT_TENSOR_F64: np.dtype("<f8"),
}


#: The most records that one call may read, and the most feature groups of a feature service.
MAX_RECORDS, MAX_GROUPS = 10_000, 100

#: The number of feature groups by version of a feature service.
ServiceGroups = dict[ServiceVersion, int]


@dataclass(frozen=True)
class FeatureMatrix:
    """Features of many entities as one matrix.

    Attributes:
        values: The numbers, of shape (entities, columns). NaN where an entity has no record or no value.
        names: The name of each column: `group:feature`, and `group:feature[2]` for the third dimension of a vector.
            An alias or `role__feature` takes the place of `group:feature`.
        found: Whether each entity has a record, of shape (entities, selected feature groups).
        service_version: The version of the feature service that was read, or 0 without one.
        session: A later read with `consistency=session` sees nothing older than this read.
    """

    values: NDArray[Any]
    names: list[str]
    found: NDArray[np.bool_]
    service_version: int
    session: Session

    def _repr_html_(self) -> str:
        return notebook.matrix(type(self).__name__, self.names, self.values)


@dataclass(frozen=True)
class FeatureRead:
    """What to read for which entities. Makes the calls that both clients send.

    `entities` has lists of equal lengths, as `parse_entities` returns them.
    """

    features: ServiceVersion | list[wire.FeatureSelection]
    entities: Mapping[str, list[str]]
    timeout: float | None
    consistency: wire.Consistency | None = None
    inputs: Inputs = field(default_factory=dict)
    at_us: int | None = None

    def parts(self, known: ServiceGroups) -> list[FeatureRead] | Call[list[FeatureRead]]:
        """Splits the read so that each part has no more records than one call may read.

        Returns the call that returns the parts if the size of the feature service is not known. All parts read the
        version that this call finds, also if a newer one is published meanwhile.
        """
        service = self.features
        if not isinstance(service, ServiceVersion):
            return self._split(len(service))
        if self._rows() <= MAX_RECORDS // MAX_GROUPS:
            return [self]
        if service in known:
            return self._split(known[service])
        describe = describe_feature_service(service)

        def parse(response: wire.FeatureService) -> list[FeatureRead]:
            found = ServiceVersion(response.name, response.version)
            known[found] = len(response.selections)
            return replace(self, features=found)._split(known[found])

        return Call(describe.method, describe.request, parse)

    def _split(self, groups: int) -> list[FeatureRead]:
        rows = MAX_RECORDS // groups
        if self._rows() <= rows:
            return [self]
        return [self._part(slice(start, start + rows)) for start in range(0, self._rows(), rows)]

    def _part(self, rows: slice) -> FeatureRead:
        inputs = {name: values if len(values) == 1 else values[rows] for name, values in self.inputs.items()}
        return replace(self, entities={name: values[rows] for name, values in self.entities.items()}, inputs=inputs)

    def _rows(self) -> int:
        return len(next(iter(self.entities.values())))

    def matrix(self, dtype: DType) -> Call[FeatureMatrix]:
        """Reads all features as one matrix."""
        format = _format(dtype)
        return Call(GET_FEATURES, self._request(format), partial(_parse_matrix, format), self.timeout)

    def values(self, dtype: DType) -> Call[NDArray[Any]]:
        """Reads only the values of the matrix, which is the fastest read."""
        format = _format(dtype)
        return Call(GET_FEATURES, self._request(format), partial(parse_values, format), self.timeout)

    def table(self) -> Call[pyarrow.Table]:
        """Reads features of any type as a table."""
        return Call(GET_FEATURES, self._request(wire.FEATURES_FORMAT_ARROW), _parse_table, self.timeout)

    def _request(self, format: wire.FeaturesFormat) -> wire.GetFeaturesRequest:
        keys = [wire.EntityKeys(name=name, record_identifiers=values) for name, values in self.entities.items()]
        request = wire.GetFeaturesRequest(keys=keys, format=format, consistency=self.consistency, at_us=self.at_us)
        if self.inputs:
            request.request_inputs.extend(to_column(name, values) for name, values in self.inputs.items())
        if isinstance(self.features, ServiceVersion):
            request.feature_service = self.features.name
            request.feature_service_version = self.features.version
        else:
            request.selections.extend(self.features)
        return request


def _format(dtype: DType) -> wire.FeaturesFormat:
    return _FORMATS[dtype_name(dtype)]


def dtype_name(dtype: DType) -> str:
    """Checks the dtype of a matrix."""
    # NumPy's types have the same names.
    name = getattr(dtype, "__name__", str(dtype))
    if name not in _FORMATS:
        raise errors.InvalidRequest(f"a matrix has the dtype float32 or float64, got {name!r}")
    return name


def parse_entities(entities: Mapping[str, Any]) -> dict[str, list[str]]:
    """Converts keys to texts. A single text or number counts for all rows of the other lists."""
    if not isinstance(entities, Mapping) or not entities:
        raise errors.InvalidRequest(f"entities are a dict such as {{'user_id': ['42', '43']}}, got {entities!r}")
    lists, single = {}, {}
    for name, values in entities.items():
        if is_single(values):
            single[name] = key(values, name)
        else:
            lists[name] = identifiers(values, name)
    lengths = {name: len(values) for name, values in lists.items()}
    if len(set(lengths.values())) > 1:
        raise errors.InvalidRequest(f"the lists of entities have different lengths: {lengths}")
    rows = next(iter(lengths.values()), 1)
    return {name: lists[name] if name in lists else [single[name]] * rows for name in entities}


def _raise_failures(response: wire.GetFeaturesResponse) -> None:
    """Raises if an entity could not be read. Its values would look like those of an entity without a record."""
    for read in response.selections:
        for failure in read.failures:
            message = f"feature group {read.feature_group!r}, entity {failure.entity}: {failure.message}"
            raise errors.from_kind(failure.code, message)


def parse_values(format: wire.FeaturesFormat, response: wire.GetFeaturesResponse) -> NDArray[Any]:
    """Returns the matrix of a response in a tensor format."""
    _raise_failures(response)
    tensor = response.tensor
    # A copy in a bytearray, because some models refuse an input to which they cannot write.
    shape = (tensor.rows, tensor.columns)
    values: NDArray[Any] = np.ndarray(shape, _NUMPY_TYPES[format], bytearray(tensor.values))
    return values


def _parse_matrix(format: wire.FeaturesFormat, response: wire.GetFeaturesResponse) -> FeatureMatrix:
    values = parse_values(format, response)
    statuses = np.array([list(read.statuses) for read in response.selections], dtype=np.int32)
    found = (statuses == wire.ENTITY_STATUS_FOUND).T
    session = Session((response.session,))
    return FeatureMatrix(values, list(response.tensor.names), found, response.feature_service_version, session)


def _parse_table(response: wire.GetFeaturesResponse) -> pyarrow.Table:
    _raise_failures(response)
    tables = [
        read_ipc([read.arrow]).drop_columns(["granary_status", "granary_event_time"]) for read in response.selections
    ]
    selections = [
        (read.feature_group, read.keys, table.column_names)
        for read, table in zip(response.selections, tables, strict=True)
    ]
    columns = [column for table in tables for column in table.columns]
    table = require("pyarrow").table(columns, names=output_names(selections))
    indexes = [index for read in response.selections for index in read.column_indexes]
    return table.select(np.argsort(indexes).tolist()) if indexes else table


def join_values(parts: Sequence[NDArray[Any]]) -> NDArray[Any]:
    """Joins the rows of several matrices."""
    return parts[0] if len(parts) == 1 else np.concatenate(parts)


def _join_matrices(parts: Sequence[FeatureMatrix]) -> FeatureMatrix:
    values, found = join_values([part.values for part in parts]), join_values([part.found for part in parts])
    session = Session(tuple(token for part in parts for token in part.session.tokens))
    return replace(parts[0], values=values, found=found, session=session)


def join_tables(parts: Sequence[pyarrow.Table]) -> pyarrow.Table:
    """Joins the rows of several tables."""
    if any(part.column_names != parts[0].column_names for part in parts[1:]):
        raise errors.Conflict("the features or the permissions changed between the calls of a large read")
    return parts[0] if len(parts) == 1 else require("pyarrow").concat_tables(parts)


class FeatureQuery:
    """A read of features. Each of its methods sends it, in the format that costs least for the result.

    Rows are in the order of the entities, and columns in that of the feature service or list. Entities without a record
    have missing values. Each method raises a `GranaryError` if an entity could not be read.
    """

    def __init__(self, connection: Connection, read: FeatureRead, known: ServiceGroups, empty: EmptyReads) -> None:
        self._connection = connection
        self._read = read
        self._known = known
        self._empty = empty

    def _run(self, call: Callable[[FeatureRead], Call[T]]) -> list[T]:
        """Sends the read, in several calls if it has more records than one may read."""
        parts = self._read.parts(self._known)
        if isinstance(parts, Call):
            parts = self._connection.run(parts)
        return [self._connection.run(self._empty.watch(call(part))) for part in parts]

    def numpy(self, dtype: DType = "float64") -> NDArray[Any]:
        """Returns a matrix of shape (entities, columns), with NaN for missing values.

        A vector has a column for each dimension, and a boolean is 0 or 1. The server refuses features of other types
        than numbers, and integers that the dtype cannot hold exactly (beyond 2^24 for float32 and 2^53 for float64).
        """
        return join_values(self._run(lambda read: read.values(dtype)))

    def matrix(self, dtype: DType = "float64") -> FeatureMatrix:
        """Returns the matrix of `numpy` with the names of its columns, and which entities have a record."""
        return _join_matrices(self._run(lambda read: read.matrix(dtype)))

    def torch(self, dtype: DType = "float32") -> torch.Tensor:
        """Returns the matrix of `numpy` as a tensor in the memory of the CPU."""
        return to_torch(self.numpy(dtype))

    def arrow(self) -> pyarrow.Table:
        """Returns a PyArrow table with a column for each feature, of any type, named as in a training set."""
        return join_tables(self._run(lambda read: read.table()))

    def pandas(self) -> pandas.DataFrame:
        """Returns the table of `arrow` as a pandas frame."""
        return Table(self.arrow()).pandas()

    def polars(self) -> polars.DataFrame:
        """Returns the table of `arrow` as a Polars frame."""
        return Table(self.arrow()).polars()

    def __repr__(self) -> str:
        return f"<FeatureQuery by {', '.join(self._read.entities)}: .pandas() or .numpy() reads the features>"


class AsyncFeatureQuery:
    """`FeatureQuery` for asyncio: its methods are awaited."""

    def __init__(self, connection: AsyncConnection, read: FeatureRead, known: ServiceGroups, empty: EmptyReads) -> None:
        self._connection = connection
        self._read = read
        self._known = known
        self._empty = empty

    async def _run(self, call: Callable[[FeatureRead], Call[T]]) -> list[T]:
        """As `FeatureQuery._run`."""
        parts = self._read.parts(self._known)
        if isinstance(parts, Call):
            parts = await self._connection.run(parts)
        return [await self._connection.run(self._empty.watch(call(part))) for part in parts]

    async def numpy(self, dtype: DType = "float64") -> NDArray[Any]:
        """As `FeatureQuery.numpy`."""
        return join_values(await self._run(lambda read: read.values(dtype)))

    async def matrix(self, dtype: DType = "float64") -> FeatureMatrix:
        """As `FeatureQuery.matrix`."""
        return _join_matrices(await self._run(lambda read: read.matrix(dtype)))

    async def torch(self, dtype: DType = "float32") -> torch.Tensor:
        """As `FeatureQuery.torch`."""
        return to_torch(await self.numpy(dtype))

    async def arrow(self) -> pyarrow.Table:
        """As `FeatureQuery.arrow`."""
        return join_tables(await self._run(lambda read: read.table()))

    async def pandas(self) -> pandas.DataFrame:
        """As `FeatureQuery.pandas`."""
        return Table(await self.arrow()).pandas()

    async def polars(self) -> polars.DataFrame:
        """As `FeatureQuery.polars`."""
        return Table(await self.arrow()).polars()


def to_torch(values: NDArray[Any]) -> torch.Tensor:
    """Converts a matrix without a copy."""
    tensor: torch.Tensor = require("torch").from_numpy(values)
    return tensor


def get_many(
    schema: Schema, values: Iterable[Any], features: list[str] | None, consistency: wire.Consistency | None
) -> list[Call[pyarrow.Table]]:
    """Reads records of one feature group as tables, with a row for each identifier, also if there is no record."""
    wanted = identifiers(values, are_composite=bool(schema.key_parts))
    # Without identifiers, the server explains what it needs.
    starts = range(0, max(1, len(wanted)), MAX_RECORDS)
    return [_get_part(schema, wanted[start : start + MAX_RECORDS], features, consistency) for start in starts]


def _get_part(
    schema: Schema, wanted: list[str], features: list[str] | None, consistency: wire.Consistency | None
) -> Call[pyarrow.Table]:
    request = wire.GetFeaturesRequest(
        keys=[wire.EntityKeys(record_identifiers=wanted)],
        selections=[wire.FeatureSelection(feature_group=schema.name, feature_names=features or ())],
        format=wire.FEATURES_FORMAT_ARROW,
        consistency=consistency,
    )

    def parse(response: wire.GetFeaturesResponse) -> pyarrow.Table:
        table, arrow = _parse_table(response), require("pyarrow")
        columns = dict(zip(table.column_names, table.columns, strict=True))
        # The server has no values of the key for entities without a record.
        names = [name for name in schema.key_features if not features or name in features]
        keys = [schema.key_values(text) for text in wanted] if names else []
        for name in names:
            kind = {"Integral": arrow.int64(), "Fractional": arrow.float64()}.get(schema.types[name], arrow.string())
            columns[name] = arrow.array([values[name] for values in keys], kind)
        return arrow.table({name: columns[name] for name in features or schema.in_order(columns)})

    return Call(GET_FEATURES, request, parse)
