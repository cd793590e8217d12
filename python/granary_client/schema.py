"""Feature groups as the client knows them, and the types of features for the columns of a frame."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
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
}
_SCALAR_NAMES = {number: name for name, number in _SCALARS.items()}
_COLLECTIONS = {"List": wire.COLLECTION_TYPE_LIST, "Set": wire.COLLECTION_TYPE_SET}
_COLLECTION_NAMES = {number: name for name, number in _COLLECTIONS.items()}


@dataclass(frozen=True)
class Schema:
    """The names and types of a feature group's features.

    Types are `String`, `Integral`, `Fractional`, `List[String]`, `Set[Integral]`, `Vector[768]` and the like.
    """

    name: str
    types: Mapping[str, str]
    record_identifier: str
    event_time: str

    def identifier_position(self, features: Iterable[str]) -> int:
        """Where the record identifier belongs among other features that are in their order of definition."""
        names = list(self.types)
        return len(set(names[: names.index(self.record_identifier)]).intersection(features))

    def identifier_value(self, text: str) -> str | int | float | None:
        """The value of the record identifier that a key names; None if no record can have the key."""
        kind = self.types[self.record_identifier]
        if kind == "String":
            return text or None
        if kind == "Integral":
            whole = re.fullmatch(r"([+-]?[0-9]+)(\.0*)?", text)
            return int(whole[1]) if whole and -(2**63) <= int(whole[1]) < 2**63 else None
        try:
            return float(text)
        except ValueError:
            return None


def parse_group(group: wire.FeatureGroup) -> Schema:
    """Reads the schema from the server's description of a group."""
    types = {feature.name: _type_name(feature) for feature in group.features}
    return Schema(group.name, types, group.record_identifier_feature, group.event_time_feature)


def _type_name(feature: wire.Feature) -> str:
    scalar = _SCALAR_NAMES[feature.type]
    if feature.collection == wire.COLLECTION_TYPE_VECTOR:
        return f"Vector[{feature.vector_dimension}]"
    if feature.collection in _COLLECTION_NAMES:
        return f"{_COLLECTION_NAMES[feature.collection]}[{scalar}]"
    return scalar


def feature_definition(name: str, type_name: str) -> wire.Feature:
    """Builds the definition of a feature from the name of its type."""
    if type_name in _SCALARS:
        return wire.Feature(name=name, type=_SCALARS[type_name])
    if match := re.fullmatch(r"Vector\[(\d+)]", type_name):
        return wire.Feature(
            name=name,
            type=wire.FEATURE_TYPE_FRACTIONAL,
            collection=wire.COLLECTION_TYPE_VECTOR,
            vector_dimension=int(match[1]),
        )
    if match := re.fullmatch(r"(List|Set)\[(String|Integral|Fractional)]", type_name):
        return wire.Feature(name=name, type=_SCALARS[match[2]], collection=_COLLECTIONS[match[1]])
    known = "String, Integral, Fractional, List[String], Set[String], Vector[3]"
    raise InvalidRequest(f"feature {name!r} has the unknown type {type_name!r}; types are written like {known}")


def infer_types(
    table: pyarrow.Table, record_identifier: str, event_time: str, given: Mapping[str, str]
) -> dict[str, str]:
    """Returns the type of a feature for each column, in the order of the columns.

    Args:
        given: Types by column that are used as they are.

    Raises:
        FrameError: For a column that no feature can hold, or whose values do not say the type.
    """
    for name in (record_identifier, event_time, *given):
        if name not in table.column_names:
            raise FrameError(f"there is no such column; those that exist: {', '.join(table.column_names)}", name)
    types = {}
    for field in table.schema:
        if field.name in given:
            types[field.name] = given[field.name]
            continue
        kind = _infer_type(field.name, field.type)
        if field.name == event_time and kind == "Integral":
            kind = "Fractional"  # Unix seconds
        if field.name == record_identifier and kind == "Fractional":
            raise FrameError(
                "a record identifier is a text or an integer: .astype('Int64') keeps whole numbers", field.name
            )
        types[field.name] = kind
    return types


def _infer_type(column: str, kind: pyarrow.DataType) -> str:
    arrow = require("pyarrow").types
    if arrow.is_fixed_size_list(kind) and _scalar_type(kind.value_type) in ("Integral", "Fractional"):
        return f"Vector[{kind.list_size}]"
    if arrow.is_list(kind) or arrow.is_large_list(kind) or arrow.is_fixed_size_list(kind):
        element = _scalar_type(kind.value_type)
        return f"List[{element}]" if element else _refuse(column, kind)
    return _scalar_type(kind) or _refuse(column, kind)


def _scalar_type(kind: pyarrow.DataType) -> str | None:
    arrow = require("pyarrow").types
    if arrow.is_dictionary(kind):
        return _scalar_type(kind.value_type)
    if arrow.is_integer(kind) or arrow.is_boolean(kind) or (arrow.is_decimal(kind) and kind.scale <= 0):
        return "Integral"
    if arrow.is_floating(kind) or arrow.is_decimal(kind):
        return "Fractional"
    is_text = arrow.is_string(kind) or arrow.is_large_string(kind) or arrow.is_string_view(kind)
    return "String" if is_text or arrow.is_timestamp(kind) or arrow.is_date(kind) else None


def _refuse(column: str, kind: pyarrow.DataType) -> str:
    if require("pyarrow").types.is_null(kind):
        raise FrameError(f"it has no values: give its type, such as types={{{column!r}: 'String'}}", column)
    raise FrameError(f"no feature holds values of type {kind}: convert it or drop it", column)
