"""Feature groups as the client knows them, and the types of features for the columns of a frame."""

from __future__ import annotations

import decimal
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from .errors import FrameError, InvalidRequest
from .table import require
from .wire import feature_store as wire

if TYPE_CHECKING:
    import pyarrow

_SCALARS = {
    "String": wire.FEATURE_TYPE_STRING,
    "Integral": wire.FEATURE_TYPE_INTEGRAL,
    "Fractional": wire.FEATURE_TYPE_FRACTIONAL,
    "Float32": wire.FEATURE_TYPE_FLOAT32,
    "Boolean": wire.FEATURE_TYPE_BOOLEAN,
    "Timestamp": wire.FEATURE_TYPE_TIMESTAMP,
    "Bytes": wire.FEATURE_TYPE_BYTES,
    "Json": wire.FEATURE_TYPE_JSON,
}
_SCALAR_NAMES = {number: name for name, number in _SCALARS.items()}
_COLLECTIONS = {"List": wire.COLLECTION_TYPE_LIST, "Set": wire.COLLECTION_TYPE_SET}
_COLLECTION_NAMES = {number: name for name, number in _COLLECTIONS.items()}
#: What a record identifier or an event time becomes if its column has a type that it cannot have.
_IDENTIFIER_TYPES = {"Boolean": "Integral", "Timestamp": "String"}
_EVENT_TIME_TYPES = {"Integral": "Fractional", "Float32": "Fractional"}


@dataclass(frozen=True)
class Schema:
    """The names and types of a feature group's features.

    Types are `String`, `Integral`, `Fractional`, `Float32`, `Boolean`, `Timestamp`, `Bytes` and `Json`, and collections such
    as `List[String]`, `Set[Integral]`, `Vector[768]` of Float32, and `Vector[Fractional, 3]`.
    """

    name: str
    types: Mapping[str, str]
    record_identifier: str
    event_time: str
    #: The parts of a composite key, from which the server computes the record identifier `record_key`.
    key_parts: tuple[str, ...] = ()
    #: Whether the server sets the event time, `written_at`, to the moment of each write.
    uses_write_time: bool = False
    #: Increases when features are added or dropped.
    version: int = 1
    #: Whether the group is a scheduled view, whose runs set `period_end` and the event time `computed_at`.
    is_scheduled: bool = False

    @property
    def key_features(self) -> tuple[str, ...]:
        """The features by which callers identify a record: the parts of a composite key, or the record identifier."""
        return self.key_parts or (self.record_identifier,)

    @property
    def required_features(self) -> tuple[str, ...]:
        """The features that every row of a put needs."""
        return self.key_features if self.uses_write_time else (*self.key_features, self.event_time)

    @property
    def headers(self) -> tuple[tuple[str, str], ...]:
        """For a call whose values are converted by these types. The server refuses it if a name has another type by now."""
        return (("granary-schema", f"{self.name}@{self.version}"),)

    @property
    def value_features(self) -> tuple[str, ...]:
        """All features but the key, the event time, and the `period_end` of a scheduled view."""
        others = {self.record_identifier, self.event_time, *self.key_parts}
        if self.is_scheduled:
            others.add("period_end")
        return tuple(name for name in self.types if name not in others)

    def lacks(self, features: Iterable[object]) -> bool:
        """Whether one of these names is no feature, or is one that was added after the schema was read."""
        return not self.types.keys() >= set(features)

    def key_values(self, text: str) -> dict[str, str | int | float | None]:
        """The values of the `key_features` that a record identifier names; None if no record can have it."""
        parts = split_parts(text) if self.key_parts else [text]
        parts = parts if len(parts) == len(self.key_features) else [""] * len(self.key_features)
        return {name: _key_value(self.types[name], part) for name, part in zip(self.key_features, parts, strict=True)}

    def in_order(self, features: Iterable[str]) -> list[str]:
        """Sorts features by their order of definition. Those that were added since the schema was read come last."""
        places = {name: place for place, name in enumerate(self.types)}
        return sorted(features, key=lambda name: places.get(name, len(places)))


def without_version(reference: str) -> str:
    """`cards` for both `cards` and `cards@2`."""
    return reference.partition("@")[0]


def join_parts(parts: Iterable[str]) -> str:
    """The record identifier for the texts of the parts of a composite key."""
    return "|".join(part.replace("\\", "\\\\").replace("|", "\\|") for part in parts)


def split_parts(identifier: str) -> list[str]:
    """The inverse of `join_parts`."""
    parts = re.findall(r"((?:[^|\\]|\\.)*)\|", identifier + "|", re.DOTALL)
    return [re.sub(r"\\(.)", r"\1", part, flags=re.DOTALL) for part in parts]


def _key_value(kind: str, text: str) -> str | int | float | None:
    if kind == "String":
        return text or None
    if kind == "Integral":
        whole = re.fullmatch(r"([+-]?[0-9]+)(\.0*)?", text)
        return int(whole[1]) if whole and -(2**63) <= int(whole[1]) < 2**63 else None
    try:
        return float(text)
    except ValueError:
        return None


def parse_group(group: wire.FeatureGroup, reference: str = "") -> Schema:
    """Reads the schema from the server's description of a group. Calls will name the group by `reference`, if set."""
    types = {feature.name: type_of(feature) for feature in group.features}
    names = (group.record_identifier_feature, group.event_time_feature)
    parts, version, is_scheduled = tuple(group.key_features), group.schema_version, group.HasField("schedule")
    return Schema(reference or group.name, types, *names, parts, group.uses_write_time, version, is_scheduled)


def type_of(feature: wire.Feature) -> str:
    """The name of a feature's type, as `Schema` writes it."""
    scalar = _SCALAR_NAMES[feature.type]
    if feature.collection == wire.COLLECTION_TYPE_VECTOR:
        return _vector_name(scalar, feature.vector_dimension)
    if feature.collection in _COLLECTION_NAMES:
        return f"{_COLLECTION_NAMES[feature.collection]}[{scalar}]"
    return scalar


def _vector_name(element: str, dimension: int) -> str:
    return f"Vector[{dimension}]" if element == "Float32" else f"Vector[{element}, {dimension}]"


def element_type(type_name: str) -> str:
    """The type of a collection's elements, or any other type itself."""
    if "[" not in type_name:
        return type_name
    element = type_name.partition("[")[2].rstrip("]").partition(",")[0]
    return "Float32" if element.isdecimal() else element


def vector_dimension(type_name: str) -> int:
    """The dimension of a Vector, or 0 for any other type."""
    return feature_definition("", type_name).vector_dimension


def feature_definition(name: str, type_name: str) -> wire.Feature:
    """Builds the definition of a feature from the name of its type."""
    if (scalar := _SCALARS.get(element_type(type_name))) is not None:
        if type_name in _SCALARS:
            return wire.Feature(name=name, type=scalar)
        if match := re.fullmatch(r"Vector\[(?:\w+, ?)?(\d+)]", type_name):
            vector = wire.COLLECTION_TYPE_VECTOR
            return wire.Feature(name=name, type=scalar, collection=vector, vector_dimension=int(match[1]))
        if match := re.fullmatch(r"(List|Set)\[\w+]", type_name):
            return wire.Feature(name=name, type=scalar, collection=_COLLECTIONS[match[1]])
    known = ", ".join([*_SCALARS, "List[String]", "Set[String]", "Vector[3]", "Vector[Fractional, 3]"])
    raise InvalidRequest(f"feature {name!r} has the unknown type {type_name!r}; types are written like {known}")


def infer_types(
    table: pyarrow.Table, keys: Sequence[str], event_time: str | None, given: Mapping[str, str]
) -> dict[str, str]:
    """Returns the type of a feature for each column, in the order of the columns.

    Args:
        given: Types by column that are used as they are.

    Raises:
        FrameError: For a column that no feature can hold, or whose values do not say the type.
    """
    for name in (*keys, *([] if event_time is None else [event_time]), *given):
        if name not in table.column_names:
            raise FrameError(f"there is no such column; those that exist: {', '.join(table.column_names)}", name)
    if event_time in keys:
        raise FrameError("the event time cannot be part of the key: a record has a row for each event time", event_time)
    types = {}
    for field in table.schema:
        if field.name in given:
            types[field.name] = given[field.name]
            continue
        kind = _infer_type(field.name, field.type)
        if field.name == event_time:
            kind = _EVENT_TIME_TYPES.get(kind, kind)
        elif element_type(kind) == "Fractional":
            _check_decimals(field.name, table[field.name])
        if field.name in keys:
            kind = _IDENTIFIER_TYPES.get(kind, kind)
        if field.name in keys and kind in ("Fractional", "Float32"):
            raise FrameError(
                "a record identifier is a text or an integer: .astype('Int64') keeps whole numbers", field.name
            )
        types[field.name] = kind
    return types


def _check_decimals(name: str, column: pyarrow.ChunkedArray) -> None:
    """Refuses to choose Fractional for decimals that a float would round. A float keeps any 15 digits."""
    if getattr(getattr(column.type, "value_type", column.type), "precision", 0) <= 15:
        return
    for row, cell in enumerate(column.to_pylist()):
        for value in cell if isinstance(cell, list) else [cell]:
            if value is not None and decimal.Decimal(repr(float(value))) != value:
                hint = "name its type in `types`: String keeps all digits, and Fractional takes the nearest float"
                raise FrameError(f"a float would round {value}, so {hint}", name, row)


def _infer_type(column: str, kind: pyarrow.DataType) -> str:
    arrow = require("pyarrow").types
    if not (arrow.is_list(kind) or arrow.is_large_list(kind) or arrow.is_fixed_size_list(kind)):
        return _scalar_type(kind) or _refuse(column, kind)
    element = _scalar_type(kind.value_type) or _refuse(column, kind)
    if arrow.is_fixed_size_list(kind) and element in ("Integral", "Fractional", "Float32"):
        return _vector_name(element, kind.list_size)
    return "Json" if element == "Json" else f"List[{element}]"


def _scalar_type(kind: pyarrow.DataType) -> str | None:
    arrow = require("pyarrow").types
    if arrow.is_dictionary(kind):
        return _scalar_type(kind.value_type)
    if arrow.is_integer(kind) or (arrow.is_decimal(kind) and kind.scale <= 0):
        return "Integral"
    if arrow.is_float64(kind) or arrow.is_decimal(kind):
        return "Fractional"
    if arrow.is_floating(kind):
        return "Float32"
    if arrow.is_boolean(kind):
        return "Boolean"
    if arrow.is_timestamp(kind) or arrow.is_date(kind):
        return "Timestamp"
    if is_text(kind):
        return "String"
    if arrow.is_nested(kind) or getattr(kind, "extension_name", "") == "arrow.json":
        return "Json"
    return "Bytes" if "binary" in str(kind) else None


def is_text(kind: pyarrow.DataType) -> bool:
    """Whether an Arrow type is one of its strings."""
    return str(kind) in ("string", "large_string", "string_view")


def _refuse(column: str, kind: pyarrow.DataType) -> str:
    if require("pyarrow").types.is_null(getattr(kind, "value_type", kind)):
        example = "List[String]" if hasattr(kind, "value_type") else "String"
        raise FrameError(f"it has no values: give its type, such as types={{{column!r}: {example!r}}}", column)
    raise FrameError(f"no feature holds values of type {kind}: convert it or drop it", column)
