"""Reads and writes of single records, as dicts."""

from __future__ import annotations

import base64
import datetime as dt
import decimal
import itertools
import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal
from zoneinfo import ZoneInfo

import numpy as np
from numpy.typing import NDArray

from . import errors
from .connection import Call, Method
from .consistency import Session
from .definitions import to_ttl
from .frames import COLLECTIONS, MAX_EXACT, MAX_EXACT_FLOAT32, is_missing, json_text
from .schema import Schema, element_type
from .times import EPOCH, from_micros
from .wire import feature_store as wire

_SERVICE = "/granary.v1.FeatureStore/"
#: Repeatable, because every write has a write id.
PUT_RECORD = Method(_SERVICE + "PutRecord", wire.WriteResponse)
UPDATE_RECORD = Method(_SERVICE + "UpdateRecord", wire.WriteResponse)
DELETE_RECORD = Method(_SERVICE + "DeleteRecord", wire.WriteResponse)
GET_FEATURES = Method(_SERVICE + "GetFeatures", wire.GetFeaturesResponse)
GET_RECORD = Method(_SERVICE + "GetRecord", wire.GetRecordResponse)
LIST_RECORDS = Method(_SERVICE + "ListRecords", wire.ListRecordsResponse)

_MICROSECOND = dt.timedelta(microseconds=1)
_INT64 = range(-(2**63), 2**63)

#: The only store that a write goes to; None for all stores of the group.
Target = Literal["online", "offline"] | None


@dataclass(frozen=True)
class PutOptions:
    """The options of a put or an update, which count for all its rows."""

    time_zone: str | None
    ttl: wire.Ttl | None
    stores: list[wire.TargetStore]
    merge: bool


def put_options(time_zone: str | None, ttl: dt.timedelta | None, target: Target, merge: bool = False) -> PutOptions:
    """Checks the arguments of `FeatureGroup.put` and `FeatureGroup.update`."""
    return PutOptions(time_zone, to_ttl(ttl), _stores(target), merge)


def _stores(target: Target) -> list[wire.TargetStore]:
    if target is None:
        return []
    if target not in ("online", "offline"):
        raise errors.InvalidRequest(f"target is 'online', 'offline', or None for all stores, got {target!r}")
    return [wire.TARGET_STORE_ONLINE if target == "online" else wire.TARGET_STORE_OFFLINE]


def put_request(
    schema: Schema, record: Mapping[str, Any], write_id: bytes | None, options: PutOptions
) -> wire.PutRecordRequest:
    """Builds the request that replaces a record.

    Raises:
        InvalidRequest: For a value that no feature can hold, with the feature's name.
    """
    return wire.PutRecordRequest(
        feature_group=schema.name,
        record=_feature_values(schema, record, options.time_zone),
        write_id=write_id or os.urandom(16),
        ttl=options.ttl,
        target_stores=options.stores,
    )


def update(
    schema: Schema, identifier: str, values: Mapping[str, Any], write_id: bytes | None, options: PutOptions
) -> Call[Session]:
    """Replaces some values of a record. A missing value removes that of the record."""
    features = _feature_values(schema, values, options.time_zone)
    given = {feature.name for feature in features}
    request = wire.UpdateRecordRequest(
        feature_group=schema.name,
        record_identifier=identifier,
        features=features,
        null_features=[name for name in values if name not in given],
        write_id=write_id or os.urandom(16),
        ttl=options.ttl,
        target_stores=options.stores,
    )
    return Call(UPDATE_RECORD, request, _session, headers=schema.headers)


def delete(
    schema: Schema, identifier: str, event_time: Any, hard: bool, target: Target, time_zone: str | None
) -> Call[Session]:
    """Deletes a record as of an event time."""
    time = _feature_value(schema, schema.event_time, event_time, time_zone)
    if time is None and not schema.uses_write_time:
        raise errors.InvalidRequest("a deletion needs an event time")
    request = wire.DeleteRecordRequest(
        feature_group=schema.name,
        record_identifier=identifier,
        event_time="" if time is None else time.text or str(time.integral or time.fractional),
        mode=wire.DELETION_MODE_HARD if hard else wire.DELETION_MODE_SOFT,
        target_stores=_stores(target),
        write_id=os.urandom(16),
    )

    def parse(response: wire.WriteResponse) -> Session:
        if newer := response.newer_event_time:
            message = f"record {identifier!r} is not deleted, because it has values with the newer event time {newer}"
            errors.warn(message, errors.NotDeletedWarning)
        return _session(response)

    return Call(DELETE_RECORD, request, parse)


def _session(response: wire.WriteResponse) -> Session:
    return Session((response.session,))


def untyped_value(name: str, value: Any) -> wire.Value | None:
    """Converts a value of a feature whose type only the server knows. Returns None for a missing value."""
    if isinstance(value, Mapping):
        return _to_value(name, value, "Json", None)
    if isinstance(value, np.ndarray) and value.dtype == np.float32:
        return _to_value(name, value, "List[Float32]", None)
    has_bytes = isinstance(value, (list, tuple)) and any(isinstance(element, bytes) for element in value)
    return _to_value(name, value, "List[Bytes]" if has_bytes else "such", None)


def _feature_values(schema: Schema, record: Mapping[str, Any], time_zone: str | None) -> list[wire.FeatureValue]:
    values = []
    for name, value in record.items():
        converted = _feature_value(schema, name, value, time_zone)
        if converted is not None:
            values.append(wire.FeatureValue(name=name, value=converted))
    return values


def _feature_value(schema: Schema, name: str, value: Any, time_zone: str | None) -> wire.Value | None:
    if name == schema.event_time and time_zone is not None and type(value) is dt.date:
        value = dt.datetime.combine(value, dt.time())
    if name == schema.event_time and isinstance(value, np.float32) and abs(value) >= MAX_EXACT_FLOAT32:
        raise errors.InvalidRequest(f"feature {name!r} takes a time, and the float32 {value} may have lost digits")
    return _to_value(name, value, schema.types.get(name, "String"), time_zone)


def _to_value(name: str, value: Any, type_name: str, time_zone: str | None) -> wire.Value | None:
    """Converts a value by the rules of `frames`. Returns None for a missing one."""
    if type_name == "Json" and not is_missing(value):
        try:
            value = json_text(value)
        except (TypeError, ValueError) as error:
            raise errors.InvalidRequest(f"feature {name!r}: the value cannot be written as JSON: {error}") from None
    if isinstance(value, (bytes, bytearray, memoryview)):
        return wire.Value(binary=bytes(value))
    if isinstance(value, str):
        if type_name == "Bytes":
            raise errors.InvalidRequest(f"feature {name!r} takes bytes, got a text: encode it")
        try:
            return wire.Value(text=value)
        except UnicodeEncodeError as error:
            raise errors.InvalidRequest(f"feature {name!r}: the text is no Unicode: {error}") from None
    if is_missing(value):
        return None
    if isinstance(value, np.datetime64):
        value = _from_numpy_time(name, value)
    elif isinstance(value, np.float32) and type_name == "Integral" and abs(value) >= MAX_EXACT_FLOAT32:
        raise errors.InvalidRequest(f"feature {name!r} takes an integer, and the float32 {value} may have lost digits")
    elif isinstance(value, np.generic):
        value = value.item()
    if isinstance(value, bool):
        return wire.Value(boolean=value)
    if isinstance(value, int):
        if type_name == "Fractional" and abs(value) > MAX_EXACT:
            raise errors.InvalidRequest(f"feature {name!r}: a Fractional feature cannot hold {value} exactly")
        if type_name == "Float32" and abs(value) > MAX_EXACT and value % 2 ** (value.bit_length() - 24):
            raise errors.InvalidRequest(f"feature {name!r}: a Float32 feature cannot hold {value} exactly")
        return wire.Value(integral=value) if value in _INT64 else wire.Value(text=str(value))
    if isinstance(value, float):
        return None if is_missing(value) else wire.Value(fractional=value)
    if isinstance(value, decimal.Decimal):
        return None if value.is_nan() else wire.Value(text=format(value, "f"))
    if isinstance(value, dt.date):
        return wire.Value(text=_time_text(name, value, type_name, time_zone))
    if isinstance(value, (set, frozenset)) and type_name.startswith("Vector"):
        raise errors.InvalidRequest(f"feature {name!r}: a Vector needs its elements in order, and a set has no order")
    if isinstance(value, COLLECTIONS):
        return _collection(name, value, element_type(type_name), time_zone)
    raise errors.InvalidRequest(
        f"feature {name!r}: no {type_name} feature holds a value of type {type(value).__name__}"
    )


def _collection(name: str, elements: Any, kind: str, time_zone: str | None) -> wire.Value:
    if kind == "Float32" and (floats := _exact_floats(elements)) is not None:
        return wire.Value(floats=floats.tobytes())
    return wire.Value(list=wire.TextList(texts=[_element(name, element, kind, time_zone) for element in elements]))


def _exact_floats(elements: Any) -> NDArray[np.float32] | None:
    """The elements as floats of 32 bits, if all are such floats. The server decides about any others."""
    if not isinstance(elements, np.ndarray):
        if not all(isinstance(element, (float, np.floating)) for element in elements):
            return None
        elements = np.array(list(elements))
    if elements.ndim != 1 or elements.dtype.kind != "f" or isinstance(elements, np.ma.MaskedArray):
        return None
    with np.errstate(over="ignore"):
        floats: NDArray[np.float32] = elements.astype("<f4", copy=False)
    return floats if floats is elements or (floats == elements).all() else None


def _element(name: str, element: Any, type_name: str, time_zone: str | None) -> str:
    """The text of an element. Bytes, which are sent as Base64, must not be mistaken for texts or numbers."""
    if isinstance(element, COLLECTIONS):
        raise errors.InvalidRequest(f"feature {name!r}: no feature holds lists of lists")
    value = _to_value(name, element, type_name, time_zone)
    if value is None:
        raise errors.InvalidRequest(f"feature {name!r}: the list has an element without a value")
    kind = str(value.WhichOneof("kind"))
    if (kind == "binary") != (type_name == "Bytes"):
        raise errors.InvalidRequest(f"feature {name!r} has elements of type {type_name}, got {type(element).__name__}")
    if kind == "boolean":
        return str(value.boolean).lower() if type_name == "String" else str(int(value.boolean))
    if kind == "fractional":
        # The server keeps the texts of a list that has other texts than its own, such as 1.0 for 1.
        return repr(value.fractional).removesuffix("" if type_name == "String" else ".0")
    return base64.b64encode(value.binary).decode() if kind == "binary" else str(getattr(value, kind))


def _from_numpy_time(name: str, value: np.datetime64) -> dt.datetime:
    micros = value.astype("datetime64[us]")
    if micros != value:
        raise errors.InvalidRequest(f"feature {name!r}: a time with nanoseconds must be a text or in a frame")
    converted: dt.datetime = micros.item()
    return converted


def _time_text(name: str, value: dt.date, type_name: str, time_zone: str | None) -> str:
    """Writes a time as an event time: ISO-8601 in UTC, or Unix seconds for a Fractional feature."""
    if not isinstance(value, dt.datetime):
        value = dt.datetime(value.year, value.month, value.day, tzinfo=dt.timezone.utc)
    if value.tzinfo is None:
        if time_zone is None:
            raise errors.InvalidRequest(
                f"feature {name!r}: the time {value} has no time zone: add one, such as tzinfo=timezone.utc, or say "
                f"which one such times are in, with time_zone='UTC' in connect()"
            )
        value = value.replace(tzinfo=ZoneInfo(time_zone))
        if value.replace(fold=0).utcoffset() != value.replace(fold=1).utcoffset():
            raise errors.InvalidRequest(
                f"feature {name!r}: the time {value:%Y-%m-%d %H:%M:%S} does not exist, or occurs twice, in {time_zone}"
            )
    # pandas' timestamps have nanoseconds.
    nanos = (value - EPOCH) // _MICROSECOND * 1_000 + getattr(value, "nanosecond", 0)
    seconds, fraction = divmod(nanos, 1_000_000_000)
    if type_name == "Fractional":
        return _decimal_seconds(nanos)
    # Always nine digits, as the server writes them, because SQL sorts these texts.
    return f"{(EPOCH + dt.timedelta(seconds=seconds)).replace(tzinfo=None).isoformat()}.{fraction:09}Z"


def _decimal_seconds(nanos: int) -> str:
    return format(decimal.Decimal(nanos).scaleb(-9).normalize(), "f")


def get(
    schema: Schema, identifier: str, features: list[str] | None, consistency: wire.Consistency | None
) -> Call[dict[str, Any] | None]:
    """Reads a record as a dict of typed values, with None for missing ones. Returns None if there is no record."""
    request = wire.GetFeaturesRequest(
        keys=[wire.EntityKeys(record_identifiers=[identifier])],
        selections=[wire.FeatureSelection(feature_group=schema.name, feature_names=features or [])],
        format=wire.FEATURES_FORMAT_COLUMNS,
        consistency=consistency,
    )

    def parse(response: wire.GetFeaturesResponse) -> dict[str, Any] | None:
        record = _parse_record(schema, response)
        if record is None or features:
            return record
        record |= schema.key_values(identifier)
        return {name: record[name] for name in schema.in_order(record)}

    return Call(GET_FEATURES, request, parse, headers=schema.headers)


def _parse_record(schema: Schema, response: wire.GetFeaturesResponse) -> dict[str, Any] | None:
    read = response.selections[0]
    for failure in read.failures:
        raise errors.from_kind(failure.code, failure.message)
    if read.statuses[0] != wire.ENTITY_STATUS_FOUND:
        return None
    return {column.name: _single_value(column, schema.types.get(column.name)) for column in read.columns}


def _single_value(column: wire.FeatureColumn, type_name: str | None) -> Any:
    """Decodes a column of one row."""
    if column.present and not column.present[0] & 1:
        return None
    kind = str(column.WhichOneof("values"))
    if kind == "texts":
        return _from_json(column.texts.data) if type_name == "Json" else column.texts.data
    if kind in ("doubles", "integers"):
        return getattr(column, kind).values[0]
    if kind == "lists":
        elements = column.lists.WhichOneof("elements")
        return [] if elements is None else _scalars(elements, getattr(column.lists, elements))
    return _scalars(kind, getattr(column, kind))[0]


def _from_json(text: str) -> Any:
    """A single string and `null` stay texts, so that a put of the result writes the same value."""
    value = json.loads(text)
    return text if value is None or isinstance(value, str) else value


def _scalars(kind: str, values: Any) -> list[Any]:
    """Decodes the field `kind` of a column or of its elements."""
    if kind == "floats":
        floats: list[float] = np.frombuffer(values, "<f4").tolist()
        return floats
    if kind == "timestamps_us":
        return [EPOCH + micros * _MICROSECOND for micros in values.values]
    if kind not in ("texts", "blobs"):
        return list(values.values)
    data = values.data.encode() if kind == "texts" else values.data
    parts = [data[start:end] for start, end in itertools.pairwise(itertools.accumulate(values.lengths, initial=0))]
    return [part.decode() for part in parts] if kind == "texts" else parts


def expires_at(schema: Schema, identifier: str) -> Call[dt.datetime | None]:
    """Reads the end of a record's time to live."""

    def parse(response: wire.GetRecordResponse) -> dt.datetime | None:
        if not response.found:
            raise errors.NotFound(f"feature group {schema.name!r} has no record {identifier!r}")
        if not response.expires_at:
            return None
        return from_micros(int(np.datetime64(response.expires_at.removesuffix("Z"), "us").astype(np.int64)))

    names = [schema.event_time]
    request = wire.GetRecordRequest(feature_group=schema.name, record_identifier=identifier, feature_names=names)
    return Call(GET_RECORD, request, parse)
