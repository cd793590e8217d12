"""The client for threads: a `Store`, and the functions that make a store."""

from __future__ import annotations

import datetime as dt
import os
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import Any, Literal, Self, TypedDict, TypeVar, Unpack, overload

from . import control, definitions, erasure, jobs, search, sources
from .access import Access
from .backup import BackupStatus, describe_backup
from .connection import BULK_TIMEOUT, DEFAULT_TIMEOUT, Call, Connection, with_defaults
from .consistency import Consistency, to_wire
from .credentials import Credentials
from .definition_files import DefinitionFileCalls
from .definitions import Feature, FeatureGroupDefinition, Granularity
from .dev_server import DevServer
from .empty_reads import EmptyReads
from .erasure import DeletedFeatureGroup, PurgeReceipt
from .errors import AlreadyExists, InvalidRequest, NotFound
from .features import FeatureQuery, FeatureRead, ServiceGroups, parse_entities
from .group import FeatureGroup
from .jobs import Job
from .queries import QueryCalls
from .quotas import Quotas
from .request_inputs import parse_inputs
from .schema import feature_definition
from .selection import (
    KeyNames,
    LookBack,
    RecordKey,
    SelectionOptions,
    ServiceVersion,
    parse_features,
    parse_service,
    service_or_features,
)
from .services import FeatureService, parse_feature_service
from .sources import Source, SourceStatus
from .wire import feature_store as wire
from .times import Moment, to_micros
from .views import Definitions, FeatureView, define



def read_of(
    features: str | ServiceVersion | Iterable[str],
    entities: Mapping[str, Any],
    options: SelectionOptions,
    consistency: Consistency,
    timeout: float | None,
    inputs: Mapping[str, Any] | None,
    at: Moment | None,
) -> FeatureRead:
    """Parses the arguments of `Store.features`."""
    wanted, keys = service_or_features(features, options), parse_entities(entities)
    values, at_us = parse_inputs(inputs, len(next(iter(keys.values())))), None if at is None else to_micros(at, "at")
    return FeatureRead(wanted, keys, timeout, to_wire(consistency), values, at_us)


class GroupOptions(TypedDict, total=False):
    """The options of `Store.create_feature_group` that do not change the type of its result."""

    types: Mapping[str, str] | None
    ttl: dt.timedelta | None
    description: str
    tags: Mapping[str, str] | None
    online: bool
    offline: bool
    granularity: Granularity | None
    s3_uri: str | None
    exist_ok: bool


class Store(QueryCalls, DefinitionFileCalls):
    """A feature store. Safe for use by several threads, and after a fork.

    Make it with `connect` or `dev`. Every method raises a `GranaryError` of the type that says what to do.
    """

    def __init__(
        self,
        endpoint: str,
        *,
        query_endpoint: str | None = None,
        timeout: float = DEFAULT_TIMEOUT,
        time_zone: str | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        self._connection = Connection(endpoint, timeout, credentials, query_endpoint)
        self._time_zone = time_zone
        self._service_groups: ServiceGroups = {}
        self._empty_reads = EmptyReads()

    @property
    def access(self) -> Access:
        """Policies and your identity: `store.access.whoami()`."""
        return Access(self._connection)

    @property
    def quotas(self) -> Quotas:
        """Limits for principals and feature groups, and their use: `store.quotas.usage()`."""
        return Quotas(self._connection)

    @property
    def endpoint(self) -> str:
        """The URL of the server."""
        return self._connection.endpoint

    @overload
    def create_feature_group(
        self,
        name: str,
        data: Any,
        *,
        record_identifier: str | Sequence[str],
        event_time: str | None,
        plan: Literal[False] = False,
        **options: Unpack[GroupOptions],
    ) -> FeatureGroup: ...

    @overload
    def create_feature_group(
        self,
        name: str,
        data: Any,
        *,
        record_identifier: str | Sequence[str],
        event_time: str | None,
        plan: Literal[True],
        **options: Unpack[GroupOptions],
    ) -> dict[str, str]: ...

    def create_feature_group(
        self,
        name: str,
        data: Any,
        *,
        record_identifier: str | Sequence[str],
        event_time: str | None,
        types: Mapping[str, str] | None = None,
        plan: bool = False,
        ttl: dt.timedelta | None = None,
        description: str = "",
        tags: Mapping[str, str] | None = None,
        online: bool = True,
        offline: bool = True,
        granularity: Granularity | None = None,
        s3_uri: str | None = None,
        exist_ok: bool = False,
    ) -> FeatureGroup | dict[str, str]:
        """Creates a feature group, by default with an online and an offline store. Stores no rows.

        Integers and decimals without a fraction become Integral, doubles and other decimals Fractional, and narrower
        floats Float32. Texts become String, booleans Boolean, times and dates Timestamp, and bytes Bytes. Structs, maps
        and nested lists become Json, other lists `List[…]`, and numbers in lists of a fixed size `Vector[…]`. A column
        of Unix seconds as event time becomes Fractional.

        Args:
            name: Letters, digits, hyphens and underscores.
            data: A frame, Arrow table or list of dicts with the columns, or the types by name, as `plan` returns them.
            record_identifier: The column that identifies a record, or a list with the columns of a composite key.
            event_time: The column with the time since when the values are true. With None, the moment of each write
                takes its place, as the feature `written_at`.
            types: Types for some of the columns, such as `{"age": "Integral"}`.
            plan: Returns the types by name, and creates nothing.
            ttl: How long after its event time a record is served, and joined to training sets.
            tags: Values by key, which searches and policies can read.
            online: Keeps the latest values, for `get` and `features`.
            offline: Keeps the history, for training sets and SQL.
            granularity: The event time that a directory of the history covers: `hour`, `day`, or by default `month`.
            s3_uri: Where the history is stored, as `s3://bucket/prefix`. The default is the cluster's location.
            exist_ok: Returns the existing group if it has the same features, in any order, and the same key, event
                time, time to live and stores. The other settings and each tag are compared only if they are given.

        Raises:
            FrameError: For a column that no feature can hold.
            AlreadyExists: If the name is taken. With `exist_ok`, only if the group differs, with each difference.
        """
        keys = (record_identifier,) if isinstance(record_identifier, str) else tuple(record_identifier)
        chosen = control.choose_types(data, keys, event_time, types or {})
        if plan:
            return chosen
        simple, parts = (keys[0], ()) if len(keys) == 1 else ("", keys)
        request = wire.CreateFeatureGroupRequest(
            name=name,
            features=[feature_definition(feature, kind) for feature, kind in chosen.items()],
            record_identifier_feature=simple,
            key_features=parts,
            event_time_feature=event_time,
            uses_write_time=event_time is None,
            online=definitions.online_config(online, ttl),
            offline=definitions.offline_config(offline, granularity, s3_uri),
            description=description,
            tags=control.check_texts(tags, "tags"),
        )
        return self._group(control.create_feature_group(self._connection, request, exist_ok))

    def _group(self, definition: FeatureGroupDefinition) -> FeatureGroup:
        return FeatureGroup(self._connection, definition, self._time_zone, self._empty_reads)

    def feature_group(self, name: str) -> FeatureGroup:
        """Returns an existing feature group.

        Raises:
            NotFound: With the names of those that exist.
        """
        return self._group(self._connection.run(control.describe_feature_group(name)))

    def feature_groups(self, contains: str = "") -> list[str]:
        """Returns the names of the feature groups that you may describe: all names, or those that contain a text."""
        return [group.name for group in control.listed_groups(self._connection, contains)]

    def search_feature_groups(
        self, text: str = "", *, tags: Mapping[str, str] | None = None, where: Mapping[str, str] | None = None
    ) -> list[str]:
        """Returns the sorted names of the groups that meet all conditions, and that you may describe. Case matters.

        Args:
            text: A part of the name, of the description or of a tag.
            tags: Tags that a group must have.
            where: Values of the properties of SageMaker's Search, such as `{"RecordIdentifierFeatureName": "user_id"}`.
        """
        return search.feature_groups(self._connection, text, tags, where)

    def search_features(
        self, text: str = "", *, parameters: Mapping[str, str] | None = None, where: Mapping[str, str] | None = None
    ) -> list[Feature]:
        """Returns the features that meet all conditions, and that you may describe, sorted by name. Case matters.

        Args:
            text: A part of the name, of the description or of a parameter.
            parameters: Parameters that a feature must have.
            where: Values of the properties of SageMaker's Search, such as `{"FeatureGroupName": "users"}`.
        """
        return search.features(self._connection, text, parameters, where)

    def delete_feature_group(self, name: str) -> None:
        """Deletes a feature group. The nodes free its records. Its table is kept until `drop_feature_group`."""
        self._connection.run(control.delete_feature_group(name))
        self._empty_reads.reset(name)

    def deleted_feature_groups(self, *, timeout: float = BULK_TIMEOUT) -> list[DeletedFeatureGroup]:
        """Returns the feature groups that were deleted and not dropped, in the order of their creation."""
        return self._connection.run(erasure.deleted_groups(timeout))

    @overload
    def drop_feature_group(
        self,
        name: str,
        *,
        id: int | None = None,
        backups: bool = False,
        timeout: float | None = None,
        detach: Literal[False] = False,
    ) -> list[int]: ...

    @overload
    def drop_feature_group(
        self, name: str, *, id: int | None = None, backups: bool = False, detach: Literal[True]
    ) -> Job: ...

    def drop_feature_group(
        self,
        name: str,
        *,
        id: int | None = None,
        backups: bool = False,
        timeout: float | None = None,
        detach: bool = False,
    ) -> list[int] | Job:
        """Erases all that is left of deleted feature groups: their tables, and their traces on the nodes.

        This cannot be undone. A group that has the name now is not touched.

        Args:
            id: Drops only this one. The default is all deleted groups of the name.
            backups: Also takes a new backup and deletes all earlier ones, of all groups. Needs `ChangeCluster` too.
            timeout: Seconds to wait; by default no limit. The job goes on after a timeout.
            detach: Returns the `Job` at once, in place of its result.

        Returns:
            The ids of the dropped groups.

        Raises:
            NotFound: If no deleted group has the name.
            Unavailable: If a node is down, or the compactor is behind. Repeat the call.
        """
        return erasure.drop(self._connection, name, id, backups, timeout, detach)

    @overload
    def purge(
        self,
        feature_group: str,
        records: str | int | Iterable[RecordKey],
        *,
        backups: bool = False,
        timeout: float | None = None,
        detach: Literal[False] = False,
    ) -> PurgeReceipt: ...

    @overload
    def purge(
        self,
        feature_group: str,
        records: str | int | Iterable[RecordKey],
        *,
        backups: bool = False,
        detach: Literal[True],
    ) -> Job: ...

    def purge(
        self,
        feature_group: str,
        records: str | int | Iterable[RecordKey],
        *,
        backups: bool = False,
        timeout: float | None = None,
        detach: bool = False,
    ) -> PurgeReceipt | Job:
        """Erases records with their whole history, from the group of this name and all deleted groups that had it.

        This cannot be undone. The tables lose all earlier versions, and every node rewrites its files. So erase many
        records with one call.

        Args:
            records: A record identifier, or a list or column of up to 10,000. Composite keys are a list of tuples.
            backups: Also takes a new backup and deletes all earlier ones, of all groups. Needs `ChangeCluster` too.
            timeout: Seconds to wait; by default no limit. The job goes on after a timeout.
            detach: Returns the `Job` at once, in place of its result.

        Raises:
            Unavailable: If a node is down, or the compactor is behind. Repeat the call.
        """
        self._empty_reads.reset(feature_group)
        return erasure.purge(self._connection, feature_group, records, backups, timeout, detach)

    def backup_status(self, *, timeout: float = BULK_TIMEOUT) -> BackupStatus:
        """Returns which times the continuous backup can restore. Needs the permission `DescribeCluster`."""
        return self._connection.run(describe_backup(timeout))

    def jobs(self, feature_group: str | None = None, *, running: bool = False, limit: int = 50) -> list[Job]:
        """Returns your jobs, or all jobs for an administrator, the newest first and without their outcomes.

        Args:
            running: Only the jobs that have not ended.
            limit: The most jobs, up to 1,000.
        """
        return self._connection.run(jobs.listing(feature_group, running, limit))

    def job(self, id: str) -> Job:
        """Returns a job as it is now.

        Raises:
            NotFound: If there is no such job. The last 1,000 jobs are kept.
            PermissionDenied: If it is not yours, and you are no administrator.
        """
        return jobs.parse(self._connection.run(jobs.get(id)))

    def wait_for_job(self, id: str, *, timeout: float | None = None) -> Job:
        """Returns a job when it has ended. If it has failed, that is in its `error`, and is not raised.

        Args:
            timeout: Seconds to wait; by default no limit. The job goes on after a timeout.
        """
        return jobs.parse(jobs.wait(self._connection, self._connection.run(jobs.get(id)), timeout))

    def cancel_job(self, id: str, *, timeout: float | None = None) -> Job:
        """Cancels a job, and returns it when it has stopped. A job that was about to end may have succeeded by then.

        Raises:
            Conflict: If the job has ended, or has begun a change that it must complete.
        """
        return jobs.parse(jobs.wait(self._connection, self._connection.run(jobs.cancel(id)), timeout))

    def define(self, sql: str, *, wait: bool = True) -> Definitions:
        """Runs `CREATE` statements for feature groups, feature views, feature services and sources, all or none.

        Args:
            sql: Up to 5,000 statements, separated by semicolons. A statement that equals the present definition changes
                nothing.
            wait: Returns only when the views have their history. Until then, online reads of a new view fail.
                Sources are not awaited: see `Source.wait`.

        Raises:
            InvalidRequest: With the line and the column of the mistake.
        """
        response = self._connection.run(define(sql))
        views = {group.name: self._view(group.name, group) for group in response.feature_views}
        for view in views.values() if wait else ():
            view.wait()
        services = {it.name: parse_feature_service(it) for it in response.feature_services}
        return Definitions(views, services, {name: self.source(name) for name in response.sources})

    def feature_view(self, name: str) -> FeatureView:
        """An existing feature view: `cards`, or `cards@2` for one version. `feature_groups` lists the views too."""
        call = control.describe_feature_group(name)
        return self._connection.run(Call(call.method, call.request, partial(self._view, name)))

    def _view(self, name: str, group: wire.FeatureGroup) -> FeatureView:
        return FeatureView(self._connection, name, group, self._group(definitions.parse_definition(group, name)).get)

    def source(self, name: str) -> Source:
        """Returns an existing source, which writes the messages of a Kafka topic to a feature group.

        Raises:
            NotFound: If there is no such source.
        """
        found = self._connection.run(sources.describe(name)).source
        return Source(self._connection, found, lambda group, limit: self.feature_group(group).scan(limit=limit))

    def sources(self) -> list[SourceStatus]:
        """Returns the state and the lag of each source whose feature group you may describe, sorted by name."""
        return self._connection.run(sources.listing())

    def create_feature_service(
        self,
        name: str,
        features: Iterable[str],
        *,
        roles: Mapping[str, str] | None = None,
        keys: KeyNames = None,
        look_back: LookBack = None,
        defaults: Mapping[str, Any] | None = None,
        description: str = "",
    ) -> FeatureService:
        """Stores the features of a model under a name, or creates the next version if the name exists.

        A version never changes. The same list again creates none.

        Args:
            features: In the order of the model's columns: `group:feature`, `group:feature as alias`, or `group` for all
                features of a group but its record identifier. A role can take the place of the group.
            roles: Names for several uses of a group, such as `{"origin": "airports", "destination": "airports"}`. The
                features of a role are called `role__feature`, and its keys have the name of the role.
            keys: For groups and roles whose keys have another name: that name, by group or role. A composite key
                needs a list with a name for each part, and has the names of its parts by default.
            look_back: Older values count as missing, online and in training sets. One timedelta for all groups, or a
                dict such as `{"weather": timedelta(hours=6)}`.
            defaults: The values that a model gets in place of missing ones, online and in training sets, by
                `group:feature`, `role:feature` or alias: `{"users:trips": 0}`.

        Returns:
            The version, for `features` and `training_set`. Its text is `name@version`.
        """
        selections = parse_features(features, SelectionOptions(roles, keys, look_back, defaults))
        try:
            return self._connection.run(control.create_feature_service(name, selections, description))
        except AlreadyExists as exists:
            try:
                return self._connection.run(control.update_feature_service(name, selections, description or None))
            except NotFound:
                # The name of the existing service differs in case.
                raise exists from None

    def feature_service(self, service: str | ServiceVersion) -> FeatureService:
        """Returns a version of a feature service with its features: `fraud@3`, or `fraud` for the current version.

        Raises:
            NotFound: If there is no such service or version.
        """
        return parse_feature_service(self._connection.run(control.describe_feature_service(parse_service(service))))

    def feature_services(self, contains: str = "") -> list[str]:
        """Returns the names of the feature services that you may describe: all names, or those that contain a text."""
        return control.list_feature_services(self._connection, contains)

    def update_feature_service(self, name: str, *, description: str) -> FeatureService:
        """Replaces the description of a service, and returns its newest version. No version is created."""
        return self._connection.run(control.update_feature_service(name, [], description))

    def delete_feature_service(self, name: str | ServiceVersion) -> None:
        """Deletes a feature service with all its versions (`fraud`), or one of its older versions (`fraud@1`).

        Raises:
            InvalidRequest: For the newest version, which can only be deleted with the service.
        """
        service = parse_service(name)
        if service.version == 0 and "@" in str(name):
            raise InvalidRequest(f"versions count from 1, got {name!r}")
        self._connection.run(control.delete_feature_service(service))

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
    ) -> FeatureQuery:
        """Reads the latest features of some entities for a model. Call `.numpy()` or `.pandas()` of the result.

        Args:
            features: A feature service such as `fraud@3` (`fraud` for its current version), or a list of features as in
                `create_feature_service`.
            entities: Record identifiers by the name of the keys: `{"user_id": ["42", "43"]}`. Each group needs the list
                that is named like its record identifier, or as `keys` says. All lists have the same length. A single
                text or number counts for all rows, and a missing key gives missing values. Up to 10,000 records are
                read by one call.
            inputs: The request inputs of the feature service, by name: `{"amount": [9.5, 120.0]}`. A single value, or a
                list with one vector, counts for all rows.
            at: The cut-off of views and the value of `request.time`, for replays; by default now. The read fails if a
                stored record has changed since then.
            roles: As in `create_feature_service`, for a list of features. So are `keys`, `look_back` and `defaults`.
            consistency: `linearizable` sees every acknowledged write. At the other levels any replica may answer: a
                `Session` sees the write that returned the session, a timedelta sees the writes that were acknowledged
                so long ago, and `eventual` sees whatever the replica has.
            timeout: Seconds.
        """
        options = SelectionOptions(roles, keys, look_back, defaults)
        read = read_of(features, entities, options, consistency, timeout, inputs, at)
        return FeatureQuery(self._connection, read, self._service_groups, self._empty_reads)

    def close(self) -> None:
        """Closes the connection. A later call opens it again."""
        self._connection.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.endpoint!r})"


class DevStore(Store):
    """A store with a server of its own, which ends with the program, also after a crash.

    Attributes:
        server: The server, with its `data_dir`.
    """

    def __init__(self, server: DevServer, time_zone: str | None) -> None:
        super().__init__(server.endpoint, time_zone=time_zone)
        self.server = server
        self._empty_reads = EmptyReads(is_development=True)

    def __reduce__(self) -> tuple[partial[Store], tuple[str]]:
        # Another process gets a plain store, which does not stop the server.
        return partial(Store, time_zone=self._time_zone), (self.endpoint,)

    def close(self) -> None:
        """Closes the connection and stops the server."""
        super().close()
        self.server.close()


def connect(
    endpoint: str | None = None,
    *,
    query_endpoint: str | None = None,
    timeout: float = DEFAULT_TIMEOUT,
    time_zone: str | None = None,
    credentials: Credentials | None = None,
) -> Store:
    """Returns a store. The connection is opened by the first call.

    Args:
        endpoint: The URL of a router. The default is the variable GRANARY_ENDPOINT, or http://127.0.0.1:7460.
            With `https://` the connection uses TLS.
        query_endpoint: The URL of a query service, which runs SQL, training sets, loads and other jobs. `granary dev`
            needs none. Without `endpoint`, the default is the variable GRANARY_QUERY_ENDPOINT.
        timeout: Seconds that a call may take, with its retries. Queries and puts of frames have their own.
        time_zone: The zone of times that have none, such as `UTC` or `Europe/Berlin`. Without it they are refused.
        credentials: By default each attribute of `Credentials` comes from the variable of its name, such as
            GRANARY_ACCESS_KEY_ID or GRANARY_TOKEN_FILE.

    Raises:
        InvalidRequest: If the credentials are incomplete or ambiguous, or one of their files cannot be used.
    """
    endpoint, query_endpoint = with_defaults(endpoint, query_endpoint)
    return Store(endpoint, query_endpoint=query_endpoint, timeout=timeout, time_zone=time_zone, credentials=credentials)


def dev(
    data_dir: str | os.PathLike[str] | None = None,
    *,
    time_zone: str | None = None,
    settings: Mapping[str, object] | None = None,
) -> DevStore:
    """Starts a local server on free ports and returns a store for it.

    The server is the program that the variable GRANARY names, or else the program of the wheel granary-server, or else
    `granary` on the PATH. The server ends with `close`, with the `with` block, or with this program, also after a crash.

    Args:
        data_dir: A directory that keeps the data for the next time. The default is a temporary one.
        time_zone: As in `connect`.
        settings: Configuration keys, such as `{"query.memory_limit": "2GiB"}`. The server ignores the configuration
            in the variables GRANARY_CONFIG and GRANARY__*.

    Raises:
        DevServerError: If there is no program, or it does not start, with the end of its log.
    """
    defaults = {"compactor.flush_interval": "1s", "node.change_log_seal_interval": "40ms"}
    return DevStore(DevServer(data_dir, {**defaults, **(settings or {})}), time_zone)
