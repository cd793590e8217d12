"""Connections to a router and a query service, with a deadline for every call and retries within a budget.

`Connection` and `AsyncConnection` send the same `Call`s: a call has its request and the function that parses the
response, so both clients share everything but the waiting.
"""

from __future__ import annotations

import asyncio
import os
import random
import re
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import Message

from . import errors
from .credentials import Credentials, LoadedCredentials, TlsFiles, from_environment
from .tracing import trace_headers

T = TypeVar("T")

#: Seconds that a call may take unless `connect` or the call says otherwise.
DEFAULT_TIMEOUT = 10.0
#: Seconds that a query or a training set may take by default.
BULK_TIMEOUT = 600.0

_OPTIONS: list[tuple[str, Any]] = [
    # By default gRPC waits up to two minutes between attempts to connect, and meanwhile fails all calls.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # Despite its name, this is the timeout of an attempt to connect. It grows with the pause, for slow networks.
    ("grpc.min_reconnect_backoff_ms", 300),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
]


def _options(machine_ms: int, process_ms: int) -> list[tuple[str, Any]]:
    """A connection is given up when the server's kernel, or its process, has been silent for so long."""
    keepalive = [("grpc.keepalive_time_ms", machine_ms), ("grpc.keepalive_timeout_ms", machine_ms)]
    return [*_OPTIONS, *keepalive, ("grpc.http2.ping_timeout_ms", process_ms)]


# Another router can take a call at once, and should get the call before the default timeout.
_ROUTER_OPTIONS = _options(machine_ms=1_000, process_ms=5_000)
# A query or an upload would have to start again, so it should outlast a short fault of the network.
_QUERY_OPTIONS = _options(machine_ms=10_000, process_ms=30_000)

# gRPC's words for a call that was never sent, because the last attempt to connect got no answer.
_UNANSWERED = re.compile(
    "failed to connect to all addresses.*(timed out|timeout|deadline|shutdown|no route to host)", re.IGNORECASE
)
# Its words for the calls of a connection that was given up.
_SERVER_LOST = re.compile(r"(recvmsg|sendmsg): ?Connection timed out|[Pp]ing timeout")
_CONNECT_PAUSE = 0.05
_ATTEMPT_TIME_MIN = 0.05


@dataclass(frozen=True)
class Method:
    """A method of the API. `is_repeatable` says that a second call has no other effect than one."""

    path: str
    response: type[Message]
    is_repeatable: bool = True
    #: Whether requests and responses are streams.
    streams: tuple[bool, bool] = (False, False)

    @property
    def needs_query_service(self) -> bool:
        return self.path.startswith(("/granary.v1.Query/", "/granary.v1.Jobs/"))


@dataclass(frozen=True)
class Call(Generic[T]):
    """A call of a method, and how its response is parsed.

    The request of a method that takes a stream is a function that returns the messages, so that they can be sent again.
    """

    method: Method
    request: Any
    parse: Callable[[Any], T]
    #: Seconds, or None for the connection's default.
    timeout: float | None = None
    #: In addition to those of the credentials.
    headers: tuple[tuple[str, str], ...] = ()
    #: Where a stream of requests leaves its own exception, which gRPC would hide. It is raised if the call fails.
    request_failures: Sequence[Exception] = ()


class Retries:
    """Decides whether a failed call is repeated, and after how long.

    All calls of a connection share a budget: 10 retries, and one more for each 5 responses. So a server in trouble gets
    a fifth more requests, and not many times as many.
    """

    BUDGET_MAX = 20.0
    _REPEATED = frozenset({grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.RESOURCE_EXHAUSTED})

    def __init__(self) -> None:
        self._budget = self.BUDGET_MAX / 2
        self._refilled_at = time.monotonic()

    def record_response(self) -> None:
        if self._budget < self.BUDGET_MAX:
            self._budget += 0.2

    def delay(self, method: Method, error: grpc.RpcError, attempt: int, deadline: float) -> float | None:
        """Returns the seconds to wait before the next attempt, or None if there should be none."""
        details = (error.details() or "") if error.code() is grpc.StatusCode.UNAVAILABLE else ""
        if _UNANSWERED.match(details) or (method.is_repeatable and _SERVER_LOST.search(details)):
            # No live server has the call, so the retry adds no load, and needs no budget.
            return _CONNECT_PAUSE if time.monotonic() + 2 * _CONNECT_PAUSE < deadline else None
        if not method.is_repeatable or error.code() not in self._REPEATED:
            return None
        if errors.is_limit(error) or errors.tls_advice(error):
            return None
        now = time.monotonic()
        if wait := errors.retry_after(error):
            # The server sets the pace, so the retry needs no budget. The jitter keeps callers from returning together.
            wait += random.uniform(0, 0.01 * 2 ** min(attempt, 5))
            return wait if now + wait + _ATTEMPT_TIME_MIN < deadline else None
        # One retry per second, so that a quiet client can also wait for a server that restarts.
        self._budget = min(self.BUDGET_MAX, self._budget + now - self._refilled_at)
        self._refilled_at = now
        pause = min(1.0, 0.05 * 2 ** min(attempt, 5)) * random.uniform(0.5, 1.0)
        # An attempt gets at least as much time as its pause. With less, it would only turn a refusal into a timeout.
        if self._budget < 1 or now + 2 * pause >= deadline:
            return None
        self._budget -= 1
        return pause


def _final_error(error: grpc.RpcError, refusal: str, endpoint: str) -> Exception:
    """The last attempt may have had only a moment, so its timeout also says why the attempt before was refused."""
    final = errors.from_rpc(error, endpoint)
    if refusal and isinstance(final, errors.DeadlineExceeded):
        return errors.DeadlineExceeded(f"{final}, after this refusal: {refusal}")
    return final


class _Channel:
    """An open channel of one process, with its callables by method.

    New certificates need a new channel. The old one is dropped and not closed, so that its calls can finish.
    """

    def __init__(self, endpoint: str, tls: TlsFiles | None, owner: object, module: Any) -> None:
        self.owner = owner
        self.tls = tls
        target, _ = parse_endpoint(endpoint)

        def create(options: list[tuple[str, Any]]) -> Any:
            if tls is None:
                return module.insecure_channel(target, options=options)
            return module.secure_channel(target, grpc.ssl_channel_credentials(*tls), options=options)

        # Each connects at its first call.
        self.channel, self.query_channel = create(_ROUTER_OPTIONS), create(_QUERY_OPTIONS)
        self._callables: dict[str, Callable[..., Any]] = {}

    def callable(self, method: Method) -> Callable[..., Any]:
        found = self._callables.get(method.path)
        if found is None:
            kind = "_".join("stream" if is_stream else "unary" for is_stream in method.streams)
            found = getattr(self.query_channel if method.needs_query_service else self.channel, kind)(
                method.path,
                request_serializer=_serialize,
                response_deserializer=method.response.FromString,
            )
            self._callables[method.path] = found
        return found


def _serialize(message: Message) -> bytes:
    return message.SerializeToString()


def with_defaults(endpoint: str | None, query_endpoint: str | None) -> tuple[str, str | None]:
    """Takes missing endpoints from GRANARY_ENDPOINT, which the commands also read, and GRANARY_QUERY_ENDPOINT.

    The second variable is ignored if `endpoint` is given, because it may name another cluster.
    """
    if endpoint:
        return endpoint, query_endpoint
    endpoint = os.environ.get("GRANARY_ENDPOINT") or "http://127.0.0.1:7460"
    return endpoint, query_endpoint or os.environ.get("GRANARY_QUERY_ENDPOINT")


def parse_endpoint(endpoint: str) -> tuple[str, bool]:
    """Splits a URL such as `http://host:7460` into gRPC's target and whether TLS is used."""
    if "@" in endpoint:
        raise errors.InvalidRequest("the endpoint cannot contain credentials: use credentials=Credentials(...)")
    scheme, separator, target = endpoint.partition("://")
    if not separator:
        scheme, target = "http", endpoint
    if scheme not in ("http", "https"):
        raise errors.InvalidRequest(f"the endpoint must begin with http:// or https:// endpoint={endpoint}")
    target = target.rstrip("/")
    if not target or "/" in target:
        raise errors.InvalidRequest(f"the endpoint must be a host and a port endpoint={endpoint}")
    if ":" not in target.rpartition("]")[2]:
        target += ":443" if scheme == "https" else ":80"
    return target, scheme == "https"


class _ConnectionBase:
    """What connections for threads and for asyncio have in common."""

    _queries: _ConnectionBase | None

    def __init__(
        self,
        endpoint: str,
        timeout: float = DEFAULT_TIMEOUT,
        credentials: Credentials | None = None,
        query_endpoint: str | None = None,
    ) -> None:
        _, uses_tls = parse_endpoint(endpoint)
        self.credentials = LoadedCredentials(credentials or from_environment(), uses_tls)
        self.endpoint = endpoint
        self.timeout = timeout
        self._retries = Retries()
        self._open: _Channel | None = None
        self._queries = type(self)(query_endpoint, timeout, credentials) if query_endpoint else None


class Connection(_ConnectionBase):
    """A connection for threads. It is opened by the first call of each process, so it survives a fork."""

    _queries: Connection | None

    def __reduce__(self) -> tuple[type[Connection], tuple[str, float, Credentials, str | None]]:
        # Ray, Spark and process pools send stores to other processes.
        query_endpoint = self._queries.endpoint if self._queries else None
        return Connection, (self.endpoint, self.timeout, self.credentials.source, query_endpoint)

    def run(self, call: Call[T]) -> T:
        """Sends a call and returns its parsed response. A stream of responses is parsed as it arrives.

        Raises:
            GranaryError: Of the type that says what to do.
        """
        if (other := self.for_method(call.method)) is not self:
            return other.run(call)
        timeout = self.timeout if call.timeout is None else call.timeout
        # A query may take minutes, but a server that is away is reported after the connection's timeout.
        started = time.monotonic()
        deadline, retry_until = started + timeout, started + min(timeout, self.timeout)
        attempt, refusal = 0, ""
        while True:
            try:
                result = self._attempt(call, timeout)
                self._retries.record_response()
                return result
            except grpc.RpcError as error:
                if call.request_failures:
                    raise call.request_failures[0] from None
                delay = self._retries.delay(call.method, error, attempt, retry_until)
                if delay is None:
                    raise _final_error(error, refusal, self.endpoint) from None
                refusal = error.details() or ""
            time.sleep(delay)
            attempt += 1
            timeout = deadline - time.monotonic()

    def _attempt(self, call: Call[T], timeout: float) -> T:
        self.credentials.refresh()
        send = self._channel().callable(call.method)
        takes_stream, returns_stream = call.method.streams
        request = call.request() if takes_stream else call.request
        metadata = (self.credentials.metadata or ()) + call.headers + trace_headers()
        response = send(request, timeout=timeout, metadata=metadata)
        try:
            return call.parse(response)
        finally:
            if returns_stream:
                response.cancel()  # ends the query if the parser has stopped early

    def open_stream(self, method: Method, request: Message) -> Any:
        """Starts a call without a deadline and without retries on this connection, and returns gRPC's iterator of its responses."""
        self.credentials.refresh()
        return self._channel().callable(method)(request, metadata=(self.credentials.metadata or ()) + trace_headers())

    def for_method(self, method: Method) -> Connection:
        """The connection that gets the calls of a method."""
        return self._queries if self._queries and method.needs_query_service else self

    def _channel(self) -> _Channel:
        # Two threads may both open a channel at first. They share its connection, and the other one is dropped.
        pid = os.getpid()
        channel, tls = self._open, self.credentials.tls
        if channel is None or channel.owner != pid or channel.tls is not tls:
            channel = self._open = _Channel(self.endpoint, tls, pid, grpc)
        return channel

    def close(self) -> None:
        """Closes the connection. A later call opens it again."""
        if self._queries:
            self._queries.close()
        channel, self._open = self._open, None
        if channel is not None and channel.owner == os.getpid():
            channel.channel.close()
            channel.query_channel.close()


class AsyncConnection(_ConnectionBase):
    """A connection for asyncio. It is opened by the first call in each event loop."""

    _queries: AsyncConnection | None

    async def run(self, call: Call[T]) -> T:
        """As `Connection.run`."""
        if self._queries and call.method.needs_query_service:
            return await self._queries.run(call)
        timeout = self.timeout if call.timeout is None else call.timeout
        started = time.monotonic()
        deadline, retry_until = started + timeout, started + min(timeout, self.timeout)
        attempt, refusal = 0, ""
        while True:
            try:
                response = await self._attempt(call, timeout)
                self._retries.record_response()
                return call.parse(response)
            except grpc.RpcError as error:
                delay = self._retries.delay(call.method, error, attempt, retry_until)
                if delay is None:
                    raise _final_error(error, refusal, self.endpoint) from None
                refusal = error.details() or ""
            await asyncio.sleep(delay)
            attempt += 1
            timeout = deadline - time.monotonic()

    async def _attempt(self, call: Call[Any], timeout: float) -> Any:
        self.credentials.refresh()
        send = self._channel().callable(call.method)
        takes_stream, returns_stream = call.method.streams
        request = call.request() if takes_stream else call.request
        metadata = (self.credentials.metadata or ()) + call.headers + trace_headers()
        response = send(request, timeout=timeout, metadata=metadata)
        return [message async for message in response] if returns_stream else await response

    def _channel(self) -> _Channel:
        loop = asyncio.get_running_loop()
        channel, tls = self._open, self.credentials.tls
        if channel is None or channel.owner is not loop or channel.tls is not tls:
            channel = self._open = _Channel(self.endpoint, tls, loop, grpc.aio)
        return channel

    async def close(self) -> None:
        """Closes the connection. A later call opens it again."""
        if self._queries:
            await self._queries.close()
        channel, self._open = self._open, None
        if channel is not None and channel.owner is asyncio.get_running_loop():
            await channel.channel.close()
            await channel.query_channel.close()
