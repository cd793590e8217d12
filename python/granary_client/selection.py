"""Names of features and feature services, as texts such as `users:age` and `fraud@3`."""

from __future__ import annotations

import datetime as dt
import decimal
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import cycle
from typing import Any, TypeVar

import numpy as np

from .errors import InvalidRequest
from .frames import MAX_EXACT, MAX_EXACT_FLOAT32, is_missing
from .records import untyped_value
from .schema import Schema, join_parts, without_version
from .wire import feature_store as wire
from .wire.query import JoinedFeatureGroup

Selection = TypeVar("Selection", wire.FeatureSelection, JoinedFeatureGroup)

#: One look-back for all feature groups, or look-backs by group.
LookBack = dt.timedelta | Mapping[str, dt.timedelta] | None
#: By feature group or role, the name of its keys, or a name for each part of a composite key.
KeyNames = Mapping[str, str | Sequence[str]] | None
#: A record identifier, or a tuple with the parts of a composite key.
RecordKey = str | int | tuple[str | int, ...]


@dataclass(frozen=True)
class SelectionOptions:
    """The arguments that come with a list of features, as `Store.create_feature_service` describes them."""

    roles: Mapping[str, str] | None = None
    keys: KeyNames = None
    look_back: LookBack = None
    defaults: Mapping[str, Any] | None = None

    def is_empty(self) -> bool:
        return not (self.roles or self.keys or self.defaults) and self.look_back is None


@dataclass(frozen=True, eq=False)
class ServiceVersion:
    """A feature service and its version; 0 means the current version."""

    name: str
    version: int = 0

    def __eq__(self, other: object) -> bool:
        # Also equal to a subclass that has the definition of this version.
        return isinstance(other, ServiceVersion) and (self.name, self.version) == (other.name, other.version)

    def __hash__(self) -> int:
        return hash((self.name, self.version))

    def __str__(self) -> str:
        return f"{self.name}@{self.version}" if self.version else self.name


def service_or_features(
    features: str | ServiceVersion | Iterable[str], options: SelectionOptions
) -> ServiceVersion | list[wire.FeatureSelection]:
    """Parses the name of a feature service, or a list of features with its options."""
    if isinstance(features, (str, ServiceVersion)):
        if not options.is_empty():
            raise InvalidRequest("a feature service has its own keys and look-backs, roles and defaults")
        return parse_service(features)
    return parse_features(features, options)


def parse_service(text: str | ServiceVersion) -> ServiceVersion:
    """Parses `fraud@3`, or `fraud` for the current version."""
    if isinstance(text, ServiceVersion):
        return text
    name, separator, version = text.partition("@")
    if not name or ":" in name or (separator and not version.isdecimal()):
        raise InvalidRequest(f"a feature service is written as name@version, such as fraud@3, or name, got {text!r}")
    return ServiceVersion(name, int(version or 0))


def parse_features(features: Iterable[str], options: SelectionOptions) -> list[wire.FeatureSelection]:
    """Parses features in the order of a model's columns, and returns a selection for each group or role.

    Args:
        features: `group:feature`, `group:feature as alias`, or `group` for all features of a group but its record
            identifier. A role can take the place of the group.
    """
    if isinstance(features, str):
        raise InvalidRequest(f"features are a list of texts such as ['users:age'], got the text {features!r}")
    roles = options.roles or {}
    found: dict[str, wire.FeatureSelection] = {}
    for position, text in enumerate(features, 1):
        source, feature, alias = _parse_feature(text)
        if source not in found:
            found[source] = wire.FeatureSelection(feature_group=roles.get(source, source))
            found[source].role = source if source in roles else ""
        elif not feature or not found[source].feature_names:
            raise InvalidRequest(f"{source!r} is selected as a whole, so it cannot be named again, got {text!r}")
        found[source].feature_names.extend([feature] if feature else [])
        found[source].outputs.add(position=position, alias=alias)
    if not found:
        raise InvalidRequest("the list of features is empty")
    _apply_options(found, options)
    _drop_needless_outputs(list(found.values()))
    return list(found.values())


def _parse_feature(text: str) -> tuple[str, str, str]:
    """Returns the group or role, the feature and the alias. The last two may be empty."""
    match = re.fullmatch(r"([^:]+)(?::(\S+)(?: +as +(\S+))?)?", text) if isinstance(text, str) else None
    if match is None:
        form = "group:feature, such as users:age, or group:feature as alias"
        raise InvalidRequest(f"a feature is written as {form}, got {text!r}")
    return match[1], match[2] or "", match[3] or ""


def _apply_options(found: Mapping[str, wire.FeatureSelection], options: SelectionOptions) -> None:
    look_backs = options.look_back
    if not isinstance(look_backs, Mapping):
        look_backs = {} if look_backs is None else dict.fromkeys(found, look_backs)
    keys = options.keys or {}
    for what, by_source in (("are keys", keys), ("is a look-back", look_backs), ("is a role", options.roles or {})):
        if unknown := [source for source in by_source if source not in found]:
            raise InvalidRequest(f"there {what} for {unknown[0]!r}, but no feature of it")
    for source, selection in found.items():
        names = keys.get(source, "")
        selection.keys = names if isinstance(names, str) else "+".join(names)
        selection.look_back_seconds = _whole_seconds(look_backs[source]) if source in look_backs else 0
    outputs = {
        name: output
        for source, selection in found.items()
        for feature, output in zip(selection.feature_names, selection.outputs, strict=False)
        for name in (f"{source}:{feature}", output.alias)
        if name
    }
    for name, value in (options.defaults or {}).items():
        if name not in outputs:
            raise InvalidRequest(f"there is a default for {name!r}, which is no group:feature or alias in the list")
        if outputs[name].HasField("default_value"):
            raise InvalidRequest(f"feature {name!r} has two defaults")
        if (converted := untyped_value(name, value)) is not None:
            outputs[name].default_value.CopyFrom(converted)


def _drop_needless_outputs(selections: Sequence[wire.FeatureSelection]) -> None:
    """Equal lists then give equal versions of a service from every client, and plain reads stay fast."""
    positions = [output.position for selection in selections for output in selection.outputs]
    is_in_order = positions == sorted(positions)
    for selection in selections:
        for output in selection.outputs if is_in_order else ():
            output.position = 0
        if not any(output.ByteSize() for output in selection.outputs):
            del selection.outputs[:]


def in_model_order(selections: Sequence[wire.FeatureSelection]) -> list[tuple[str, str, str]]:
    """Returns the group, the feature and the name in a matrix of each feature that the selections name, by position."""
    columns = []
    for selection, feature, output in outputs_in_order(selections):
        group = without_version(selection.feature_group)
        own = f"{selection.role}__{feature}" if selection.role else f"{group}:{feature}"
        columns.append((selection.feature_group, feature, output.alias or own))
    return columns


def outputs_in_order(selections: Iterable[Selection]) -> list[tuple[Selection, str, wire.FeatureOutput]]:
    """Returns each feature that the selections name, with its selection and its output, by position."""
    columns = [
        (selection, feature, output)
        for selection in selections
        # A group that was selected as a whole may have one output for all its features.
        for feature, output in zip(selection.feature_names, cycle(selection.outputs or [wire.FeatureOutput()]))
    ]
    return sorted(columns, key=lambda column: column[2].position)


def _whole_seconds(look_back: dt.timedelta) -> int:
    second = dt.timedelta(seconds=1)
    if not isinstance(look_back, dt.timedelta) or look_back < second or look_back % second:
        raise InvalidRequest(f"look_back is a timedelta of whole seconds, at least one, got {look_back!r}")
    return look_back // second


def output_names(selections: Sequence[tuple[str, str, Sequence[str]]]) -> list[str]:
    """Names the columns of a read as a training set names them, so that a model finds the same names in both.

    A feature keeps its name if it is unique without regard to case. Otherwise it is called `group__feature`, and
    `group__keys__feature` if it is read with several keys.

    Args:
        selections: The feature group, the name of the keys and the features of each selection.
    """
    uses = Counter(feature.lower() for _, _, features in selections for feature in features)
    in_group = Counter((group, feature.lower()) for group, _, features in selections for feature in features)

    def name(group: str, keys: str, feature: str) -> str:
        if uses[feature.lower()] == 1:
            return feature
        return f"{group}__{feature}" if in_group[group, feature.lower()] == 1 else f"{group}__{keys}__{feature}"

    return [name(group, keys, feature) for group, keys, features in selections for feature in features]


def record_identifier(schema: Schema, value: Any) -> str:
    """Converts the key of one record of a group to text."""
    if isinstance(value, tuple) and not schema.key_parts:
        raise InvalidRequest(f"feature group {schema.name!r} has no composite key, got the tuple {value!r}")
    return identifier(value)


def is_single(value: object, schema: Schema | None = None) -> bool:
    """Whether a value is one record identifier, and not a list or column of them. So is a tuple, for a composite key."""
    if isinstance(value, tuple) and schema is not None and schema.key_parts:
        return not any(isinstance(part, tuple) for part in value)
    return value is None or isinstance(value, (str, int, float, decimal.Decimal, np.generic))


def identifiers(values: Any, name: str = "record identifiers", *, are_composite: bool = False) -> list[str]:
    """Converts the keys of a read to texts. A missing key becomes an empty text, which finds no record.

    Whole numbers become their digits, also floats such as 42.0, which pandas makes of integers next to a missing value.

    Args:
        values: A list, NumPy array, or column of a frame.
        name: The name of the values for errors.
        are_composite: Whether a key may be a tuple of parts.
    """
    # A frame would give the names of its columns, and an array without dimensions the letters of its text.
    is_list = isinstance(values, Iterable) and not isinstance(values, (str, bytes, Mapping))
    if not is_list or hasattr(values, "columns") or getattr(values, "ndim", 1) == 0:
        raise InvalidRequest(f"{name} are a list or a column, got {values!r}")
    exact_max = _exact_max(values)
    if hasattr(values, "to_pylist"):
        values = values.to_pylist()
    elif hasattr(values, "tolist"):
        values = values.tolist()
    texts = list(values)
    if all(type(value) is str for value in texts):
        return texts
    if not are_composite and any(isinstance(value, tuple) for value in texts):
        raise InvalidRequest(f"{name}: an identifier is a text or a whole number, got a tuple")
    return [key(value, f"{name}, row {row}", exact_max) for row, value in enumerate(texts)]


def _exact_max(values: Any) -> int:
    """The number from which on the floats of a column or a NumPy scalar stand for several integers."""
    dtype = getattr(values, "dtype", getattr(values, "type", ""))
    # The values of pandas' categories and of Arrow's dictionaries have a type of their own.
    dtype = getattr(getattr(dtype, "categories", None), "dtype", getattr(dtype, "value_type", dtype))
    kind = str(dtype).lower()
    if kind in ("float16", "halffloat", "halffloat[pyarrow]"):
        return 2**11
    return MAX_EXACT_FLOAT32 if kind in ("float32", "float", "float[pyarrow]") else MAX_EXACT


def key(value: Any, name: str, exact_max: int = MAX_EXACT) -> str:
    """Converts one key of a read to text, which is empty for a missing key."""
    if isinstance(value, tuple):
        parts = [key(part, name, exact_max) for part in value]
        return join_parts(parts) if all(parts) else ""
    return "" if is_missing(value) else identifier(value, name, exact_max)


def identifier(value: Any, name: str = "record identifier", exact_max: int = MAX_EXACT) -> str:
    """Converts one record identifier to text. A float must be whole and below `exact_max`, or what its type allows."""
    if isinstance(value, str):
        return value
    if isinstance(value, tuple):
        return join_parts(identifier(part, name, exact_max) for part in value)
    if hasattr(value, "item"):
        exact_max, value = min(exact_max, _exact_max(value)), value.item()
    if is_missing(value):
        raise InvalidRequest(f"{name}: there is no value")
    if isinstance(value, float) and value.is_integer() and abs(value) >= exact_max:
        raise InvalidRequest(f"{name}: the float {value!r} may have lost digits: give identifiers as integers or texts")
    if isinstance(value, decimal.Decimal) and value.is_finite():
        # Digit by digit, as in a put: 5.00 and 5 are two records if the identifiers are texts.
        return format(value, "f")
    if (isinstance(value, float) and value.is_integer()) or (isinstance(value, int) and not isinstance(value, bool)):
        return str(int(value))
    raise InvalidRequest(f"{name}: an identifier is a text or a whole number, got {value!r}")
