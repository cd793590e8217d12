"""The methods of a `Store` that read the offline store: training sets and SQL."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, TypedDict, TypeVar, Unpack, overload

from . import control, joins, offline, result_files, saved_sets, skew
from .connection import BULK_TIMEOUT, Call, Connection
from .empty_joins import warn_of_nulls
from .errors import InvalidRequest, PermissionDenied
from .features import DType
from .lineage import LineageNode, get_lineage
from .offline import AsOf
from .offline_status import OfflineStatus, offline_status
from .result_files import Destination
from .saved_sets import SavedTrainingSet
from .selection import (
    KeyNames,
    LookBack,
    SelectionOptions,
    ServiceVersion,
    in_model_order,
    parse_service,
    service_or_features,
)
from .services import FeatureService
from .skew import SkewReport
from .table import Table
from .times import Moment
from .training_matrix import TrainingMatrix, column_names, to_matrix
from .usage import GroupUsage, get_group_usage
from .wire.feature_store import FeatureSelection
from .wire.query import TrainingSetOptions

if TYPE_CHECKING:
    import pyarrow

T = TypeVar("T")
Frame = TypeVar("Frame")


class JoinOptions(TypedDict, total=False):
    """The options of `Store.training_set` that do not change the type of its result."""

    service: str | ServiceVersion | None
    roles: Mapping[str, str] | None
    keys: KeyNames
    look_back: LookBack
    defaults: Mapping[str, Any] | None
    as_of: Moment | Mapping[str, AsOf] | None
    ignore_ttl: bool
    only_written_by_cut_off: bool
    name: str | None
    pin: bool
    rows_per_file: int | None
    wait: bool
    timeout: float


class QueryCalls:
    """The part of `Store` that reads the offline store."""

    _connection: Connection
    _time_zone: str | None

    @overload
    def training_set(
        self,
        labels: Any,
        features: Iterable[str] | None = None,
        *,
        cut_off: str,
        to: Destination,
        **options: Unpack[JoinOptions],
    ) -> int: ...

    @overload
    def training_set(
        self, labels: str, features: Iterable[str] | None = None, *, cut_off: str, **options: Unpack[JoinOptions]
    ) -> Table: ...

    @overload
    def training_set(
        self, labels: Frame, features: Iterable[str] | None = None, *, cut_off: str, **options: Unpack[JoinOptions]
    ) -> Frame: ...

    def training_set(
        self,
        labels: Any,
        features: Iterable[str] | None = None,
        *,
        service: str | ServiceVersion | None = None,
        cut_off: str,
        roles: Mapping[str, str] | None = None,
        keys: KeyNames = None,
        look_back: LookBack = None,
        defaults: Mapping[str, Any] | None = None,
        as_of: Moment | Mapping[str, AsOf] | None = None,
        ignore_ttl: bool = False,
        only_written_by_cut_off: bool = False,
        name: str | None = None,
        pin: bool = False,
        to: Destination | None = None,
        rows_per_file: int | None = None,
        wait: bool = True,
        timeout: float = BULK_TIMEOUT,
    ) -> Any:
        """Appends to each label the features that a read at its cut-off would have returned (a point-in-time join).

        If a feature group gives no value to any label, an `OnlyNullsWarning` says why. Rows for `to` are not checked.

        Args:
            labels: A frame of pandas or Polars, a PyArrow table, or the text of a SELECT. With `to`, also the files of
                a `pyarrow.dataset.dataset(...)`, which may be larger than memory. The labels need a column with the
                record identifier of each feature group, under the name of the group's identifier or the name in `keys`.
            features: As in `create_feature_service`. So are `roles`, `keys` and `defaults`.
            service: A feature service, in place of `features`.
            cut_off: The column with the time that a row may know about: times, ISO-8601 texts, or Unix seconds.
            look_back: Ignores values that are older than this at the cut-off: for all groups, or a dict by group.
            as_of: Reads older versions of the tables, as `FeatureGroup.read` does: one time for all groups, or a
                version or a time by group or role, such as `{"users": 3}`. A service is then joined, and saved, as
                the list of its features.
            ignore_ttl: Also joins values whose time to live had passed at the cut-off, which a model is not served.
            only_written_by_cut_off: Also ignores values that were written after the cut-off.
            name: Saves the rows, so that `rebuild_training_set` returns them until the set is deleted.
            pin: Has no effect: every saved set is kept.
            to: Writes the rows as they arrive to this `.parquet`, `.arrow` or `.csv` file, locally or at an `s3://`
                URL. A query that fails leaves an older file unchanged. CSV cannot hold lists.
            rows_per_file: Makes `to` a new directory of files `part-00000.parquet`, … with at most this many rows each.
            wait: First waits until the offline store has all writes from before this call.
            timeout: Seconds, for the join, and at most 60 of them for the wait.

        Returns:
            The labels, of the same type, with the same rows in the same order, and a column for each feature. Features
            are named by their alias, `role__feature` or `feature`, which becomes `group__feature` if another column has
            that name. There is a warning if the other column is one of the labels. Values are missing where there was
            no record. The result for a SELECT is a `Table`, and the result with `to` is the number of rows.

        Raises:
            NotFound: For an unknown group, service or table version.
            AlreadyExists: If another training set has the name.
        """
        chosen = service if features is None else features
        if chosen is None or (features is not None and service is not None):
            raise InvalidRequest("a training set needs either a list of features or a service")
        wanted = service_or_features(chosen, SelectionOptions(roles, keys, look_back, defaults))
        result_files.check_options(to, rows_per_file)
        if as_of is not None and isinstance(wanted, ServiceVersion):
            described, _ = control.describe_with_groups(self._connection, wanted)
            if described.statement.computed_features:
                raise InvalidRequest("as_of cannot be used with a feature service that has expressions")
            wanted = list(described.selections)
        options = joins.join_options(wanted, cut_off, ignore_ttl, only_written_by_cut_off, name, pin)
        if as_of is not None:
            joins.set_versions(options.joins, as_of)
        if to is not None:
            call = self._join_call(labels, options, timeout)
            return self._write(call, wait, _read_by_join(labels, options), to, rows_per_file)
        if isinstance(labels, str):
            return Table(self._join(labels, options, wait, timeout))
        spine = joins.prepare_labels(labels, cut_off, self._time_zone)
        joined = joins.joined_columns(spine, self._join(spine, options, wait, timeout))
        joins.warn_of_renamed(spine, joined, cut_off, partial(self._given_names, wanted))
        return joins.attach(labels, joined)

    def training_matrix(
        self,
        labels: Any,
        service: str | ServiceVersion,
        *,
        cut_off: str,
        dtype: DType = "float64",
        only_written_by_cut_off: bool = False,
        name: str | None = None,
        pin: bool = False,
        wait: bool = True,
        timeout: float = BULK_TIMEOUT,
    ) -> TrainingMatrix:
        """Returns the features of `training_set` as a matrix with the columns of `features(service, ...).matrix()`.

        The matrix has a row for each label, and a column for each number, boolean and dimension of a vector. The
        labels are a frame, and the other arguments are those of `training_set`.

        Raises:
            InvalidRequest: For a feature of another type, and for an integer that the dtype cannot hold exactly.
        """
        described, groups = control.describe_with_groups(self._connection, parse_service(service))
        types = {reference: group.schema.types for reference, group in groups.items()}
        features = [(shown, types[group][feature]) for group, feature, shown in in_model_order(described.selections)]
        for computed in described.statement.computed_features:
            features.insert(computed.position, (computed.name, computed.expression.type_name))
        # The other features are only read by expressions.
        features = features[: described.statement.output_count or None]
        names, version = column_names(features), ServiceVersion(described.name, described.version)
        spine = joins.prepare_labels(labels, cut_off, self._time_zone)
        options = joins.join_options(version, cut_off, False, only_written_by_cut_off, name, pin)
        joined = joins.joined_columns(spine, self._join(spine, options, wait, timeout))
        return TrainingMatrix(to_matrix(joined, features, dtype), names, version.version)

    def _join(self, labels: Any, options: TrainingSetOptions, wait: bool, timeout: float) -> pyarrow.Table:
        rows = self._query(self._join_call(labels, options, timeout), wait, _read_by_join(labels, options))
        warn_of_nulls(self._connection, options, rows)
        return rows

    def _join_call(self, labels: Any, options: TrainingSetOptions, timeout: float) -> Call[pyarrow.Table]:
        if isinstance(labels, str):
            return joins.join_to_query(labels, options, timeout)
        if hasattr(type(labels), "scanner"):
            scan = partial(joins.scan_labels, labels, options.cut_off_column, self._time_zone)
            return joins.join_to_tables(scan, options, timeout)
        spine = joins.prepare_labels(labels, options.cut_off_column, self._time_zone)
        return joins.join_to_tables(lambda: [spine], options, timeout)

    def _query(self, call: Call[T], wait: bool, reads: str) -> T:
        if wait:
            self._connection.run(offline.wait("", min(call.timeout or BULK_TIMEOUT, 60.0), reads))
        return self._connection.run(call)

    def _write(self, call: Call[Any], wait: bool, reads: str, to: Destination, rows_per_file: int | None) -> int:
        with result_files.writer(to, rows_per_file) as write:
            rows: int = self._query(replace(call, parse=write), wait, reads)
        return rows

    def _given_names(self, features: ServiceVersion | Sequence[FeatureSelection]) -> tuple[str, ...]:
        """The aliases of features, and the prefixes of those with a role."""
        if isinstance(features, ServiceVersion):
            try:
                features = self._connection.run(control.describe_feature_service(features)).selections
            except PermissionDenied:
                return ()
        aliases = (output.alias for selection in features for output in selection.outputs if output.alias)
        return ("request__", *aliases, *(f"{selection.role}__" for selection in features if selection.role))

    def training_sets(self, *, timeout: float = BULK_TIMEOUT) -> list[SavedTrainingSet]:
        """Returns the saved training sets, the newest first. You see a set if you may read all of its groups."""
        return self._connection.run(saved_sets.listing(timeout))

    @overload
    def rebuild_training_set(self, name: str, *, timeout: float = ...) -> Table: ...

    @overload
    def rebuild_training_set(
        self, name: str, *, to: Destination, rows_per_file: int | None = None, timeout: float = ...
    ) -> int: ...

    def rebuild_training_set(
        self,
        name: str,
        *,
        to: Destination | None = None,
        rows_per_file: int | None = None,
        timeout: float = BULK_TIMEOUT,
    ) -> Table | int:
        """Returns a saved training set: the same rows in the same order, whatever has happened since but a purge.

        Args:
            name: The `name` that `training_set` was given.
            to: As in `training_set`. So are `rows_per_file` and `timeout`.

        Returns:
            The labels with their features; call `.pandas()` of the result. A named index of pandas comes back as a
            column. With `to`, the result is the number of rows.

        Raises:
            NotFound: If there is no such set, or if it is lost, as after the drop of a group.
            PermissionDenied: If you are neither the creator of the set nor an administrator.
        """
        result_files.check_options(to, rows_per_file)
        call = saved_sets.rebuild(name, timeout)
        if to is not None:
            return self._write(call, False, "", to, rows_per_file)
        return Table(joins.restore_cut_off(self._connection.run(call)))

    def pin_training_set(self, name: str, *, timeout: float = BULK_TIMEOUT) -> SavedTrainingSet:
        """Checks that a saved training set has its rows. Raises as `rebuild_training_set` does."""
        return self._connection.run(saved_sets.pin(name, timeout))

    def unpin_training_set(self, name: str, *, timeout: float = BULK_TIMEOUT) -> SavedTrainingSet:
        """The same as `pin_training_set`. To free the space of a set, delete it."""
        return self.pin_training_set(name, timeout=timeout)

    def set_baseline(
        self,
        service: str | ServiceVersion,
        training_set: str | None,
        *,
        ignore: Iterable[str] = (),
        timeout: float = BULK_TIMEOUT,
    ) -> None:
        """Makes a saved training set the baseline of a version of a feature service, against which drift is measured.

        Args:
            service: Such as `fraud@1`. The name alone means the current version.
            training_set: The name of a set with the version's features and at least 100 rows. None removes the baseline.
            ignore: Features that may drift, such as `users:days_since_signup`.

        Raises:
            InvalidRequest: If the set has other features, or too few rows.
        """
        ignored = [ignore] if isinstance(ignore, str) else list(ignore)
        self._connection.run(saved_sets.set_baseline(parse_service(service), training_set or "", ignored, timeout))

    def set_serving_log(
        self, service: str | ServiceVersion, share: float, *, to: str = "", id_input: str = ""
    ) -> FeatureService:
        """Logs a share of the answers of a service's version to a table of the offline store, and returns the version.

        Args:
            service: Such as `fraud@1`. The name alone means the current version.
            share: Of the reads, from 0 to 1. 0 stops the logging, and keeps the table.
            to: The name of a new log; by default such as `fraud_v1_log`.
            id_input: A request input that identifies a prediction. It becomes the record identifier of a new log, so
                that `training_set` joins labels with the log by that column.

        Raises:
            InvalidRequest: For another share, and if the version has a log with another name or identifier.
        """
        return self._connection.run(skew.set_serving_log(parse_service(service), share, to, id_input))

    def measure_skew(
        self,
        service: str | ServiceVersion,
        *,
        since: Moment | None = None,
        until: Moment | None = None,
        timeout: float = BULK_TIMEOUT,
    ) -> SkewReport:
        """Compares the logged answers of a service's version with a training set for the same keys and moments.

        It first waits until the answers of the period are in the log, which takes up to five seconds.

        Args:
            service: Such as `fraud@1`. The name alone means the current version.
            since: The beginning of the period of the reads; by default 24 hours before its end.
            until: The end of the period; by default now.

        Raises:
            NotFound: If the version has no serving log.
        """
        return self._connection.run(skew.measure_skew(parse_service(service), since, until, timeout))

    def delete_training_set(self, name: str, *, timeout: float = BULK_TIMEOUT) -> None:
        """Deletes a saved training set with its rows. Only its creator and administrators may."""
        self._connection.run(saved_sets.delete(name, timeout))

    @overload
    def sql(self, statement: str, *, wait: bool = True, timeout: float = ...) -> Table: ...

    @overload
    def sql(
        self,
        statement: str,
        *,
        to: Destination,
        rows_per_file: int | None = None,
        wait: bool = True,
        timeout: float = ...,
    ) -> int: ...

    def sql(
        self,
        statement: str,
        *,
        to: Destination | None = None,
        rows_per_file: int | None = None,
        wait: bool = True,
        timeout: float = BULK_TIMEOUT,
    ) -> Table | int:
        """Runs a SELECT over the history. Feature groups are tables. Call `.pandas()` of the result.

        Args:
            to: Writes the rows to a file and returns their number, as in `training_set`. So does `rows_per_file`.
            wait: First waits until the offline store has all writes from before this call.
            timeout: Seconds, for the query.
        """
        result_files.check_options(to, rows_per_file)
        call = offline.sql(statement, timeout)
        if to is None:
            return self._query(call, wait, statement)
        return self._write(call, wait, statement, to, rows_per_file)

    def lineage(self, name: str | None = None, *, kind: str | None = None) -> list[LineageNode]:
        """Returns the groups, views, services and saved training sets that you may describe, each after what it reads.

        Args:
            name: Only the nodes with this name, and all that is upstream or downstream of them. `cards` means all
                versions here, and `cards@2` one version.
            kind: The `LineageNode.kind` that `name` means, if a group, a service or a training set share the name.

        Raises:
            NotFound: If nothing has the name.
        """
        return self._connection.run(get_lineage(name, kind))

    def group_usage(self, name: str | None = None, *, days: int = 30) -> list[GroupUsage]:
        """Returns who has read and written the groups and views whose history you may read, and which features nobody has read.

        Args:
            name: Only this group, or all versions of this view. `cards@2` is one version.
            days: Today in UTC and the days before it, so many in all: 1 to 90.

        Raises:
            NotFound: If no group has the name.
        """
        return self._connection.run(get_group_usage(name, days))

    def offline_status(self, *, timeout: float = BULK_TIMEOUT) -> list[OfflineStatus]:
        """Returns the state of the table of each feature group that you may describe or read."""
        return self._connection.run(offline_status("", timeout))

    def wait_for_offline(self, feature_group: str = "", timeout: float = 60.0) -> None:
        """Waits until the offline store has all writes from before this call, of one feature group or of all.

        Raises:
            DeadlineExceeded: After `timeout` seconds.
        """
        self._connection.run(offline.wait(feature_group, timeout))


def _read_by_join(labels: Any, options: TrainingSetOptions) -> str:
    """A text that mentions all that a join reads."""
    names = [options.feature_service, *(join.feature_group for join in options.joins)]
    return " ".join([*names, labels] if isinstance(labels, str) else names)
