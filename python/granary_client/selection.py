"""Names of features and feature services, as texts such as `users:age` and `fraud@3`."""

from __future__ import annotations

import datetime as dt
import decimal
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from .errors import InvalidRequest
from .frames import MAX_EXACT, MAX_EXACT_FLOAT32, is_missing
from .wire import feature_store as wire

#: One look-back for all feature groups, or look-backs by group.
LookBack = dt.timedelta | Mapping[str, dt.timedelta] | None


@dataclass(frozen=True)
class Selection:
    """Features of one feature group. None means all features but the record identifier."""

    feature_group: str
    features: tuple[str, ...] | None
    #: The name of the keys, or an empty text for the name of the group's record identifier.
    keys: str = ""
    #: Older records count as missing. 0 looks back without limit.
    look_back_seconds: int = 0

    def to_wire(self) -> wire.FeatureSelection:
        """The message for a read or a feature service."""
        return wire.FeatureSelection(
            feature_group=self.feature_group,
            feature_names=self.features or (),
            keys=self.keys,
            look_back_seconds=self.look_back_seconds,
        )


@dataclass(frozen=True)
class ServiceVersion:
    """A feature service and its version; 0 means the newest."""

    name: str
    version: int = 0

    def __str__(self) -> str:
        return f"{self.name}@{self.version}" if self.version else self.name


def parse_service(text: str | ServiceVersion) -> ServiceVersion:
    """Parses `fraud@3`, or `fraud` for the newest version."""
    if isinstance(text, ServiceVersion):
        return text
    name, separator, version = text.partition("@")
    if not name or ":" in name or (separator and not version.isdecimal()):
        raise InvalidRequest(f"a feature service is written as name@version, such as fraud@3, or name, got {text!r}")
    return ServiceVersion(name, int(version or 0))


def parse_features(
    features: Iterable[str], keys: Mapping[str, str] | None = None, look_back: LookBack = None
) -> list[Selection]:
    """Parses a list of `group:feature`, or `group` for all features of a group but its record identifier.

    Args:
        features: The features in the order of the model's columns. Those of one group must be next to each other.
        keys: For a group whose keys do not have the name of its record identifier: their name, by group.
        look_back: The greatest age of a record, for all groups or by group.
    """
    if isinstance(features, str):
        raise InvalidRequest(f"features are a list of texts such as ['users:age'], got the text {features!r}")
    found: dict[str, list[str] | None] = {}
    last = ""
    for text in features:
        group, separator, feature = text.partition(":")
        if not group or (separator and not feature):
            raise InvalidRequest(f"a feature is written as group:feature, such as users:age, got {text!r}")
        if group in found and (group != last or not separator or found[group] is None):
            raise InvalidRequest(f"the features of group {group!r} must be next to each other, got {text!r} apart")
        chosen = found.setdefault(group, [] if separator else None)
        if chosen is not None:
            chosen.append(feature)
        last = group
    if not found:
        raise InvalidRequest("the list of features is empty")
    if not isinstance(look_back, Mapping):
        look_back = {} if look_back is None else dict.fromkeys(found, look_back)
    return _selections(found, keys or {}, look_back)


def _selections(
    found: Mapping[str, list[str] | None], keys: Mapping[str, str], look_backs: Mapping[str, dt.timedelta]
) -> list[Selection]:
    for what, by_group in (("are keys", keys), ("is a look-back", look_backs)):
        unknown = [group for group in by_group if group not in found]
        if unknown:
            raise InvalidRequest(f"there {what} for group {unknown[0]!r}, but no feature of it")
    seconds = {group: _whole_seconds(look_back) for group, look_back in look_backs.items()}
    return [
        Selection(group, None if chosen is None else tuple(chosen), keys.get(group, ""), seconds.get(group, 0))
        for group, chosen in found.items()
    ]


def _whole_seconds(look_back: dt.timedelta) -> int:
    second = dt.timedelta(seconds=1)
    if not isinstance(look_back, dt.timedelta) or look_back < second or look_back % second:
        raise InvalidRequest(f"look_back is a timedelta of whole seconds, at least one, got {look_back!r}")
    return look_back // second


def output_names(selections: Sequence[tuple[str, str, Sequence[str]]]) -> list[str]:
    """Names the columns of a read as a training set names them, so that a model finds the same names in both.

    A feature keeps its name if it is unique without regard to case. Otherwise it is called `group__feature`, and
    `group__keys__feature` if the group is read with several keys.

    Args:
        selections: The feature group, the name of the keys and the features of each selection.
    """
    uses = Counter(feature.lower() for _, _, features in selections for feature in features)
    groups = Counter(group for group, _, _ in selections)
    names = []
    for group, keys, features in selections:
        prefix = group if groups[group] == 1 else f"{group}__{keys}"
        names += [feature if uses[feature.lower()] == 1 else f"{prefix}__{feature}" for feature in features]
    return names


def is_single(value: object) -> bool:
    """Whether a value is one record identifier, and not a list or column of them."""
    return value is None or isinstance(value, (str, int, float, decimal.Decimal, np.generic))


def identifiers(values: Any, name: str = "record identifiers") -> list[str]:
    """Converts the keys of a read to texts. A missing key becomes an empty text, which finds no record.

    Whole numbers become their digits, also floats such as 42.0, which pandas makes of integers next to a missing value.

    Args:
        values: A list, NumPy array, or column of a frame.
        name: The name of the values for errors.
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
    return "" if is_missing(value) else identifier(value, name, exact_max)


def identifier(value: Any, name: str = "record identifier", exact_max: int = MAX_EXACT) -> str:
    """Converts one record identifier to text. A float must be whole and below `exact_max`, or what its type allows."""
    if isinstance(value, str):
        return value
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
