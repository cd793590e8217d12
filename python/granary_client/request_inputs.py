"""The request inputs of a feature service, as the columns of a read. The server converts them to the inputs' types."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np

from .errors import InvalidRequest
from .records import untyped_value
from .times import from_micros
from .wire import feature_store as wire

#: By name: one value for each entity, or one value for all entities.
Inputs = dict[str, list[wire.Value | None]]


def parse_inputs(inputs: Mapping[str, Any] | None, rows: int) -> Inputs:
    """Converts the argument `inputs` of a read of `rows` entities."""
    if not isinstance(inputs, Mapping | None):
        raise InvalidRequest(f"inputs are a dict such as {{'amount': [9.5, 120.0]}}, got {type(inputs).__name__}")
    parsed = {name: [untyped_value(name, value) for value in _values(given)] for name, given in (inputs or {}).items()}
    for name, values in parsed.items():
        if len(values) not in (1, rows):
            raise InvalidRequest(
                f"request input {name!r} has {len(values)} values for {rows} entities; "
                "one list or vector for all entities needs a list around it"
            )
    return parsed


def _values(given: Any) -> Iterable[Any]:
    if isinstance(given, (str, bytes, Mapping)) or not isinstance(given, Iterable):
        return [given]
    to_list = getattr(given, "to_pylist", None) or getattr(given, "to_list", None)
    return list(to_list() if to_list else given)


def to_column(name: str, values: list[wire.Value | None]) -> wire.FeatureColumn:
    present = np.packbits([value is not None for value in values], bitorder="little").tobytes()
    column, kinds = wire.FeatureColumn(name=name, present=present), {it.WhichOneof("kind") for it in values if it}
    filled = [value or wire.Value() for value in values]
    if kinds == {"fractional"}:
        column.doubles.values.extend(value.fractional for value in filled)
    elif kinds == {"integral"}:
        column.integers.values.extend(value.integral for value in filled)
    elif kinds == {"boolean"}:
        column.booleans.values.extend(value.boolean for value in filled)
    elif kinds == {"floats"}:
        column.lists.counts.extend(len(value.floats) // 4 for value in filled)
        column.lists.floats = b"".join(value.floats for value in filled)
    elif kinds == {"list"}:
        column.lists.counts.extend(len(value.list.texts) for value in filled)
        column.lists.texts.CopyFrom(_texts([text for value in filled for text in value.list.texts]))
    elif kinds & {"list", "floats"}:
        raise InvalidRequest(f"request input {name!r} has values of different types")
    else:
        column.texts.CopyFrom(_texts([_text(value) for value in filled]))
    return column


def _text(value: wire.Value) -> str:
    kind = value.WhichOneof("kind")
    if kind == "timestamp_us":
        return from_micros(value.timestamp_us).isoformat().replace("+00:00", "Z")
    if kind == "binary":
        return base64.b64encode(value.binary).decode()
    return value.text if kind is None or kind == "text" else repr(getattr(value, kind)).lower()


def _texts(texts: list[str]) -> wire.Texts:
    return wire.Texts(data="".join(texts), lengths=[len(text.encode()) for text in texts])
