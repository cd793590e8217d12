"""The client for asyncio: `AsyncStore` and its `AsyncFeatureGroup`s.

Calls of single records and features are sent by the event loop. Frames, queries and training sets are handled by a
`Store` in a thread, because their conversion would block the loop.
"""

from __future__ import annotations

import asyncio
import datetime as dt
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, Literal, TypeVar, Unpack, overload

from . import control, records
from .connection import BULK_TIMEOUT, DEFAULT_TIMEOUT, AsyncConnection, with_defaults
from .consistency import Consistency, Session, to_wire
from .credentials import Credentials
from .definitions import FeatureGroupDefinition
from .features import AsyncFeatureQuery, ServiceGroups, get_many, join_tables
from .group_table import LoadOptions
from .ingest import PutResult, put_one
from .load import LoadResult
from .offline import AsOf
from .queries import JoinOptions
from .records import Target
from .schema import Schema
from .selection import (
    KeyNames,
    LookBack,
    RecordKey,
    SelectionOptions,
    ServiceVersion,
    is_single,
    parse_service,
    record_identifier,
)
from .services import FeatureService, parse_feature_service
from .store import Store, read_of
from .table import Table
from .times import Moment
from .views import are_pending

Frame = TypeVar("Frame")


class AsyncStore:
    """A feature store for asyncio. Its methods are those of `Store`, which documents them.

    `AsyncStore(endpoint)` takes the arguments of `connect`. The first call opens the connection, in its event loop.
    The attribute `sync` is a `Store` with all other methods and options: `await asyncio.to_thread(store.sync.jobs)`.
    """

    def __init__(
        self,
        endpoint: str | None = None,
        *,
        query_endpoint: str | None = None,
        timeout: float = DEFAULT_TIMEOUT,
        time_zone: str | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        endpoint, query_endpoint = with_defaults(endpoint, query_endpoint)
        self._connection = AsyncConnection(endpoint, timeout, credentials, query_endpoint)
        self._service_groups: ServiceGroups = {}
        #: The store for threads, with the methods that are missing here.
        self.sync = Store(
            endpoint, query_endpoint=query_endpoint, timeout=timeout, time_zone=time_zone, credentials=credentials
        )

    async def feature_group(self, name: str) -> AsyncFeatureGroup:
        """As `Store.feature_group`."""
        return AsyncFeatureGroup(self, await self._connection.run(control.describe_feature_group(name)))

    async def feature_service(self, service: str | ServiceVersion) -> FeatureService:
        """As `Store.feature_service`."""
        call = control.describe_feature_service(parse_service(service))
        return parse_feature_service(await self._connection.run(call))

    def features(
        self,
        features: str | ServiceVersion | Iterable[str],
        entities: Mapping[str, Any],
        *,
        inputs: Mapping[str, Any] | None = None,
        at: Moment | None = None,
        roles: Mapping[str, str] | None = None,
        keys: KeyNames = None,
        look_back: LookBack = None,
        defaults: Mapping[str, Any] | None = None,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> AsyncFeatureQuery:
        """As `Store.features`: `await store.features("fraud@3", {"user_id": ids}).numpy()`."""
        options = SelectionOptions(roles, keys, look_back, defaults)
        read = read_of(features, entities, options, consistency, timeout, inputs, at)
        return AsyncFeatureQuery(self._connection, read, self._service_groups, self.sync._empty_reads)

    @overload
    async def training_set(
        self, labels: str, features: Iterable[str] | None = None, *, cut_off: str, **options: Unpack[JoinOptions]
    ) -> Table: ...

    @overload
    async def training_set(
        self, labels: Frame, features: Iterable[str] | None = None, *, cut_off: str, **options: Unpack[JoinOptions]
    ) -> Frame: ...

    async def training_set(
        self, labels: Any, features: Iterable[str] | None = None, *, cut_off: str, **options: Unpack[JoinOptions]
    ) -> Any:
        """As `Store.training_set`."""
        return await asyncio.to_thread(lambda: self.sync.training_set(labels, features, cut_off=cut_off, **options))

    async def rebuild_training_set(self, name: str, *, timeout: float = BULK_TIMEOUT) -> Table:
        """As `Store.rebuild_training_set`."""
        return await asyncio.to_thread(self.sync.rebuild_training_set, name, timeout=timeout)

    async def sql(self, statement: str, *, wait: bool = True, timeout: float = BULK_TIMEOUT) -> Table:
        """As `Store.sql`."""
        return await asyncio.to_thread(self.sync.sql, statement, wait=wait, timeout=timeout)

    async def close(self) -> None:
        """Closes the connections. A later call opens them again."""
        self.sync.close()
        await self._connection.close()

    async def __aenter__(self) -> AsyncStore:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()


class AsyncFeatureGroup:
    """A feature group for asyncio. Its methods are those of `FeatureGroup`, which documents them."""

    def __init__(self, store: AsyncStore, definition: FeatureGroupDefinition) -> None:
        self._connection = store._connection
        self._time_zone = store.sync._time_zone
        #: The feature group for threads, with the methods that are missing here.
        self.sync = store.sync._group(definition)
        self._empty_reads = store.sync._empty_reads

    @property
    def schema(self) -> Schema:
        """As `FeatureGroup.schema`."""
        return self.sync.schema

    async def describe(self) -> FeatureGroupDefinition:
        """As `FeatureGroup.describe`."""
        self.sync._definition = await self._connection.run(control.describe_feature_group(self.schema.name))
        return self.sync._definition

    async def _schema_with(self, features: Iterable[Any]) -> Schema:
        """As `FeatureGroup._schema_with`."""
        if self.schema.lacks(features):
            await self.describe()
        return self.schema

    async def load(self, data: Any, **options: Unpack[LoadOptions]) -> LoadResult:
        """As `FeatureGroup.load`."""
        return await asyncio.to_thread(lambda: self.sync.load(data, **options))

    async def put(
        self,
        data: Any,
        *,
        merge: bool | Sequence[str] = False,
        errors: Literal["raise", "skip"] = "raise",
        ttl: dt.timedelta | None = None,
        target: Target = None,
        write_id: bytes | None = None,
        wait_for_views: bool = False,
        timeout: float = 60.0,
    ) -> PutResult:
        """As `FeatureGroup.put`."""
        if isinstance(data, Mapping) and merge is False:
            schema = await self._schema_with(data)
            request = records.put_request(schema, data, write_id, records.put_options(self._time_zone, ttl, target))
            result = await self._connection.run(put_one(schema, request))
            is_pending = wait_for_views and await self._connection.run(are_pending(result.session))
            return replace(result, views_pending=True) if is_pending else result
        put = partial(self.sync.put, merge=merge, ttl=ttl, target=target, write_id=write_id, timeout=timeout)
        return await asyncio.to_thread(put, data, errors=errors, wait_for_views=wait_for_views)

    @overload
    async def get(  # type: ignore[overload-overlap]  # a text is also an iterable of texts
        self, record: RecordKey, features: list[str] | None = None, *, consistency: Consistency = "linearizable"
    ) -> dict[str, Any] | None: ...

    @overload
    async def get(
        self,
        record: Iterable[RecordKey],
        features: list[str] | None = None,
        *,
        consistency: Consistency = "linearizable",
    ) -> Table: ...

    async def get(
        self, record: Any, features: list[str] | None = None, *, consistency: Consistency = "linearizable"
    ) -> dict[str, Any] | Table | None:
        """As `FeatureGroup.get`."""
        level, watch = to_wire(consistency), self._empty_reads.watch
        if is_single(record, self.schema):
            key, known = record_identifier(self.schema, record), self.schema
            found = await self._connection.run(watch(records.get(known, key, features, level)))
            if await self._schema_with(found or ()) is not known:
                return await self._connection.run(records.get(self.schema, key, features, level))
            return found
        calls = get_many(self.schema, record, features, level)
        return Table(join_tables([await self._connection.run(watch(call)) for call in calls]))

    async def update(
        self,
        record: RecordKey,
        values: Mapping[str, Any],
        *,
        ttl: dt.timedelta | None = None,
        target: Literal["online"] | None = None,
        write_id: bytes | None = None,
    ) -> Session:
        """As `FeatureGroup.update`."""
        key, options = record_identifier(self.schema, record), records.put_options(self._time_zone, ttl, target)
        return await self._connection.run(
            records.update(await self._schema_with(values), key, values, write_id, options)
        )

    async def delete(
        self, record: RecordKey, event_time: Any = None, *, hard: bool = False, target: Target = None
    ) -> Session:
        """As `FeatureGroup.delete`."""
        key = record_identifier(self.schema, record)
        return await self._connection.run(records.delete(self.schema, key, event_time, hard, target, self._time_zone))

    async def history(self, record: RecordKey, *, as_of: AsOf | None = None, wait: bool = True) -> Table:
        """As `FeatureGroup.history`."""
        return await asyncio.to_thread(self.sync.history, record, as_of=as_of, wait=wait)

    def _repr_html_(self) -> str:
        return self.sync._repr_html_()
