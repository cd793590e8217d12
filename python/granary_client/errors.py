"""Exceptions of the client. Their types say what the caller should do."""

from __future__ import annotations

import inspect
import re
import warnings
from dataclasses import dataclass
from typing import Any

import grpc


@dataclass(frozen=True)
class RefusedRow:
    """A row that was not written, and the reason. `row` is its position in the data, from 0."""

    row: int
    reason: str


class GranaryError(Exception):
    """The base of all exceptions of this package."""

    def __reduce__(self) -> tuple[object, ...]:
        # By default a copy for another process calls `__init__` with the message alone.
        return type(self).__new__, (type(self), *self.args), self.__dict__


class InvalidRequest(GranaryError, ValueError):
    """The request is wrong and changed nothing. The message says what to correct."""


class FrameError(InvalidRequest):
    """A column of a frame cannot be used as it is. Nothing was sent.

    Attributes:
        column: The name of the column, or None if the whole frame is wrong.
        row: The position of the first wrong row, from 0, or None if all rows are wrong.
    """

    def __init__(self, message: str, column: str | None = None, row: int | None = None) -> None:
        place = "" if column is None else f"column {column!r}: " if row is None else f"column {column!r}, row {row}: "
        super().__init__(place + message)
        self.column = column
        self.row = row


class Unauthenticated(GranaryError):
    """The credentials are missing, wrong or expired. See `Credentials`."""


class PermissionDenied(GranaryError):
    """The policies do not allow the call. The message names the action, the resource and the reason."""


class TlsError(GranaryError):
    """The TLS handshake failed because of a certificate or the endpoint. The message says what to check."""


class NotFound(GranaryError, LookupError):
    """The feature group, service or record does not exist. The message names those that do."""


class AlreadyExists(GranaryError):
    """The name is taken, or a feature service still uses the feature group."""


class Conflict(GranaryError):
    """The stored record is newer, or the readable features changed during a read. Read again. Nothing was changed."""


class LimitExceeded(GranaryError):
    """A limit is reached. Delete something, or have the limit raised."""


class Overloaded(GranaryError):
    """The server asks for a slower pace, also after retries. Nothing was changed."""


class Throttled(Overloaded):
    """A quota is used up, or an overloaded router has refused the call. Try again after `retry_after` seconds."""

    def __init__(self, message: str, retry_after: float = 0.0) -> None:
        super().__init__(message)
        self.retry_after = retry_after


class Unavailable(GranaryError, ConnectionError):
    """The server could not be reached, also after retries.

    Reads and writes of records can be repeated. A change of a feature group may have been made: look first.
    """


class DeadlineExceeded(GranaryError, TimeoutError):
    """The call took longer than its timeout. A write may have been applied."""


class OutcomeUnknown(GranaryError):
    """A response was lost, and the retry was refused. The write may have been applied: read the record to find out."""


class ServerError(GranaryError):
    """The server failed in a way that the caller cannot correct. Report it to an operator."""


class PutInterrupted(GranaryError):
    """A put of many rows ended before all rows had an outcome.

    Put the same data again with `write_id=error.write_id`: rows that were already written are not written twice if this
    happens within 10 minutes. The cause (`__cause__`) says why the put ended.

    Attributes:
        write_id: Says which row a repeat begins with, and the write ids of all rows. It has 24 bytes.
        written: The number of rows that are known to be written.
        refused: The refused rows before the one that a repeat begins with. The repeat does not report them again.
    """

    def __init__(self, message: str, write_id: bytes, written: int, refused: list[RefusedRow]) -> None:
        super().__init__(message)
        self.write_id = write_id
        self.written = written
        self.refused = refused


class RowsRefused(GranaryError, ValueError):
    """A put has refused some rows, and has written all others. `errors="skip"` returns a result instead.

    Attributes:
        refused: The rows that were not written, in order, with their reasons.
        written: The number of the other rows.
    """

    def __init__(self, message: str, written: int, refused: list[RefusedRow]) -> None:
        super().__init__(message)
        self.written = written
        self.refused = refused


class MissingPackage(GranaryError, ImportError):
    """The call needs a package that is not installed. The message has the command that installs it."""


class DevServerError(GranaryError):
    """The local server of `granary_client.dev` did not start. The message has the end of its log."""


class OnlyNullsWarning(UserWarning):
    """A training set or a read has no value from a feature group, probably by mistake. The message says why."""


class NotDeletedWarning(UserWarning):
    """A delete is in the history, but the record is still served, because it has a newer event time."""


def warn(message: str, category: type[Warning] = UserWarning) -> None:
    """Warns at the line that has called this package."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__name__", "").startswith("granary_client."):
        frame, level = frame.f_back, level + 1
    warnings.warn(message, category, stacklevel=level)


_BY_STATUS: dict[grpc.StatusCode, type[GranaryError]] = {
    grpc.StatusCode.INVALID_ARGUMENT: InvalidRequest,
    grpc.StatusCode.OUT_OF_RANGE: InvalidRequest,
    grpc.StatusCode.UNAUTHENTICATED: Unauthenticated,
    grpc.StatusCode.PERMISSION_DENIED: PermissionDenied,
    grpc.StatusCode.NOT_FOUND: NotFound,
    grpc.StatusCode.ALREADY_EXISTS: AlreadyExists,
    grpc.StatusCode.FAILED_PRECONDITION: InvalidRequest,
    grpc.StatusCode.ABORTED: Conflict,
    grpc.StatusCode.RESOURCE_EXHAUSTED: Overloaded,
    grpc.StatusCode.UNAVAILABLE: Unavailable,
    grpc.StatusCode.DEADLINE_EXCEEDED: DeadlineExceeded,
}

_BY_KIND: dict[str, type[GranaryError]] = {
    "invalid": InvalidRequest,
    "forbidden": PermissionDenied,
    "not_found": NotFound,
    "in_use": AlreadyExists,
    "conflict": Conflict,
    "limit_exceeded": LimitExceeded,
    "overloaded": Overloaded,
    "unavailable": Unavailable,
    "unknown": DeadlineExceeded,
}

#: gRPC reports a failed handshake as UNAVAILABLE, so only its message tells it from a server that is away.
_TLS_ADVICE = {
    "CERTIFICATE_VERIFY_FAILED": "the server's certificate is expired or untrusted: check ca_file (GRANARY_CA_FILE)",
    "Hostname Verification|not in peer certificate": "the server's certificate is not for the host of the endpoint",
    "WRONG_VERSION_NUMBER": "the server does not use TLS: its endpoint begins with http://",
    "http1.x server .HTTP status 400": "the server seems to require TLS: try an endpoint that begins with https://",
    # In TLS 1.3 the refusal arrives after the handshake, where gRPC only reports that it cannot decrypt.
    "ALERT_[A-Z_]*(CERTIFICATE|UNKNOWN_CA|DECRYPT)|failed to connect.*TSI_DATA_CORRUPTED": (
        "the server seems to refuse the client certificate: check cert_file (GRANARY_CERT_FILE)"
    ),
}


def from_rpc(error: grpc.RpcError, endpoint: str) -> GranaryError:
    """Converts an error of a gRPC call, of the synchronous or the asyncio API."""
    status, details = error.code(), error.details() or ""
    kind = _BY_STATUS.get(status, ServerError)
    if wait := retry_after(error):
        return Throttled(details, wait)
    if status is grpc.StatusCode.UNKNOWN and details.startswith("the outcome is unknown"):
        return OutcomeUnknown(details)
    if kind is Overloaded and is_limit(error):
        kind = LimitExceeded
    if kind is Unauthenticated:
        variables = "GRANARY_ACCESS_KEY_ID, GRANARY_TOKEN, GRANARY_TOKEN_FILE or GRANARY_CERT_FILE"
        return Unauthenticated(f"{details}; check connect(credentials=...), or {variables} endpoint={endpoint}")
    if advice := tls_advice(error):
        return TlsError(f"{advice}; {details} endpoint={endpoint}")
    if kind is Unavailable:
        return Unavailable(f"{details} endpoint={endpoint}")
    if status is grpc.StatusCode.UNIMPLEMENTED and not details:
        advice = "a cluster needs connect(router, query_endpoint=query_service)"
        return ServerError(f"{status.name}: the server does not have this call; {advice} endpoint={endpoint}")
    if kind is ServerError:
        return ServerError(f"{status.name}: {details}")
    return kind(details)


def tls_advice(error: grpc.RpcError) -> str | None:
    """What to correct after a TLS handshake that would fail again. None for any other error."""
    details = (error.details() or "") if error.code() is grpc.StatusCode.UNAVAILABLE else ""
    return next((advice for pattern, advice in _TLS_ADVICE.items() if re.search(pattern, details)), None)


def retry_after(error: grpc.RpcError) -> float:
    """The seconds that a throttled caller should wait; 0 for any other error."""
    if error.code() is not grpc.StatusCode.RESOURCE_EXHAUSTED:
        return 0.0
    metadata: Any = error.trailing_metadata() or ()
    return next((int(it) / 1_000 for key, it in metadata if key == "grpc-retry-pushback-ms" and it.isdigit()), 0.0)


def is_limit(error: grpc.RpcError) -> bool:
    """Whether a RESOURCE_EXHAUSTED means that a limit is reached, and not that the server is overloaded."""
    metadata: Any = error.trailing_metadata() or ()
    return any(tuple(entry) == ("granary-error-kind", "limit_exceeded") for entry in metadata)


def from_kind(kind: str, message: str) -> GranaryError:
    """Converts the error of one entity, row or job, whose kind is a word such as `unavailable`."""
    return _BY_KIND.get(kind, ServerError)(message)
