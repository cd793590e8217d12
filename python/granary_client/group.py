"""A feature group for threads: its definition and its records."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any, Literal, overload

from . import control, records
from .consistency import Consistency, Session, to_wire
from .errors import InvalidRequest, RowsRefused
from .features import get_many, join_tables
from .frames import check_dicts, check_keys, check_same_keys, frame_columns, is_frame, prepare_put, to_arrow
from .group_table import TableCalls
from .ingest import PutResult, put_many, put_one
from .load import merged_features
from .records import Target
from .schema import Schema
from .selection import (
    RecordKey,
    is_single,
    record_identifier,
)
from .table import Table
from .wire.feature_store import ListRecordsRequest
from .views import are_pending


class FeatureGroup(TableCalls):
    """A feature group. Make it with `Store.feature_group` or `Store.create_feature_group`."""

    def add_features(self, types: Mapping[str, str]) -> None:
        """Adds features, such as `{"score": "Fractional"}`, and updates `schema`.

        Existing records and their history have no values of them. Versions of feature services stay as they are.

        Args:
            types: The types by name, as `Schema` lists them. Up to 100.

        Raises:
            InvalidRequest: For a name that the group has already, and for an unknown type.
            AlreadyExists: For the name of a dropped feature, until `optimize` has freed it.
        """
        self._definition = self._connection.run(control.add_features(self.name, types))

    def drop_features(self, *names: str) -> None:
        """Drops features, online and in the history, and updates `schema`. That cannot be undone.

        No file is rewritten. To use a name again, first call `optimize`, which removes the column from all files.

        Raises:
            InvalidRequest: For an unknown feature, the key and the event time.
            AlreadyExists: While a version of a feature service or an expectation reads one of the features.
        """
        self._definition = self._connection.run(control.drop_features(self.name, names))

    def update_feature(
        self, name: str, *, description: str | None = None, parameters: Mapping[str, str | None] | None = None
    ) -> None:
        """Describes a feature, for people, for `Store.search_features` and for policies.

        Args:
            description: None keeps the description, and an empty text removes it.
            parameters: Sets these parameters, and removes a parameter whose value is None. Other parameters stay.
        """
        self._definition = self._connection.run(control.update_feature(self.name, name, description, parameters or {}))

    def update_tags(self, tags: Mapping[str, str | None]) -> None:
        """Sets tags, and removes a tag whose value is None: `{"team": "growth", "draft": None}`. Other tags stay."""
        self._definition = self._connection.run(control.update_tags(self.name, tags))

    def set_ttl(self, ttl: dt.timedelta | None) -> None:
        """Sets the time to live of the records that are put from now on. With None these records never expire."""
        self._definition = self._connection.run(control.set_ttl(self.name, ttl))

    def _schema_with(self, features: Iterable[Any]) -> Schema:
        """The schema, which is read again if it lacks one of these features: their types decide how values are sent."""
        if self.schema.lacks(features):
            self.describe()
        return self.schema

    def put(
        self,
        data: Any,
        *,
        merge: bool | Sequence[str] = False,
        errors: Literal["raise", "skip"] = "raise",
        progress: bool = False,
        ttl: dt.timedelta | None = None,
        target: Target = None,
        write_id: bytes | None = None,
        wait_for_views: bool = False,
        timeout: float = 60.0,
    ) -> PutResult:
        """Writes records: each row replaces the whole record, unless the record has a newer event time.

        All rows are kept in the history. Of two rows with the same identifier and event time, the later row wins, as in
        a load. The module `granary_client.frames` has the rules for missing values, times and types.

        Args:
            data: A dict for one record, or a frame, Arrow table or list of dicts for many. Features for which a frame
                has no column become null, with a `MissingFeaturesWarning`.
            merge: The rows are patches: they set only the features that have a column, and the others keep their
                values. A list names these features, and then the data must have exactly their columns.
            errors: With `skip`, refused rows are in the result, with a warning, and raise no error.
            progress: Prints the number of written rows.
            ttl: How long after their event time these records are served, and joined to training sets.
            target: Writes only to the `online` or the `offline` store. The default is all stores of the group.
            write_id: The `write_id` of a `PutInterrupted`, to repeat that put with the same data within 10 minutes: it
                continues with the first row without an outcome, and no row is written twice. A cluster under a heavy
                write load may remember the ids of writes for only one minute.
            wait_for_views: Returns only when the group's views count the rows, or after 10 seconds with
                `views_pending` set in the result.
            timeout: Seconds for which a batch of rows is repeated while the server is overloaded or away, at most 600.

        Returns:
            The number of written rows, and the rows that newer events have superseded.

        Raises:
            InvalidRequest: For one dict that is wrong, or an unknown column. Nothing was written.
            RowsRefused: If some of many rows are invalid. It lists them, and all other rows were written.
            PutInterrupted: If the server was away or overloaded for too long, or access ended after some rows.
        """
        if errors not in ("raise", "skip"):
            raise InvalidRequest(f"errors is 'raise' or 'skip', got {errors!r}")
        if wait_for_views:
            put = partial(self.put, merge=merge, errors=errors, progress=progress, ttl=ttl, target=target)
            result = put(data, write_id=write_id, timeout=timeout)
            return replace(result, views_pending=self._connection.run(are_pending(result.session)))
        options = records.put_options(self._time_zone, ttl, target, merge is not False)
        if options.merge and isinstance(data, Mapping):
            try:
                return self.put([data], merge=merge, ttl=ttl, target=target, write_id=write_id, timeout=timeout)
            except RowsRefused as error:
                raise InvalidRequest(error.refused[0].reason) from None
        if options.merge:
            data = self._to_patches(data, merge)
        if isinstance(data, Mapping):
            request = records.put_request(self._schema_with(data), data, write_id, options)
            return self._connection.run(put_one(self.schema, request))
        if is_frame(data):
            data = to_arrow(data, self._schema_with(frame_columns(data)).types)
            check_keys(data, *self.schema.required_features)
            data = prepare_put(data, self.schema.types, self.schema.event_time, self._time_zone)
        elif not isinstance(data, Sequence) or isinstance(data, (str, bytes)):
            raise InvalidRequest(f"a put takes a dict, a frame or a list of dicts, got {type(data).__name__}")
        else:
            check_dicts(data)
            self._schema_with(set().union(*data))
        return put_many(
            self._connection,
            self.schema,
            data,
            write_id=write_id,
            options=options,
            timeout=timeout,
            progress=progress,
            skips_errors=errors == "skip",
        )

    def _to_patches(self, data: Any, merge: bool | Sequence[str]) -> Any:
        """Converts the data of a merge to a table, because a dict cannot tell a null from a feature that it leaves out."""
        if isinstance(data, (list, tuple)):
            check_same_keys(data)
        elif not is_frame(data):
            raise InvalidRequest(f"a put takes a dict, a frame or a list of dicts, got {type(data).__name__}")
        schema = self._schema_with(frame_columns(data) if is_frame(data) else set().union(*data))
        table = to_arrow(data, schema.types)
        columns = {name for name in table.column_names if name in schema.value_features}
        if different := sorted(columns.symmetric_difference(merged_features(schema, merge, table))):
            raise InvalidRequest(f"the merged features and the columns differ in {', '.join(different)}")
        return table

    @overload
    def get(  # type: ignore[overload-overlap]  # a text is also an iterable of texts
        self, record: RecordKey, features: list[str] | None = None, *, consistency: Consistency = "linearizable"
    ) -> dict[str, Any] | None: ...

    @overload
    def get(
        self,
        record: Iterable[RecordKey],
        features: list[str] | None = None,
        *,
        consistency: Consistency = "linearizable",
    ) -> Table: ...

    def get(
        self, record: Any, features: list[str] | None = None, *, consistency: Consistency = "linearizable"
    ) -> dict[str, Any] | Table | None:
        """Reads the latest values of one record, or of several.

        Args:
            record: A record identifier, or a list or column of them. Up to 10,000 are read by one call. A composite key
                is a tuple of its parts.
            features: The names of some features. The default is all that the caller may read.
            consistency: As in `Store.features`.

        Returns:
            For one identifier a dict, with None for missing values, or None if there is no record. For several a
            `Table` with a row for each, in their order; all other values are missing if there is no record. A Json is
            parsed in a dict, unless it is a single string or `null`, and is its text in a table.
        """
        level, watch = to_wire(consistency), self._empty_reads.watch
        if is_single(record, self.schema):
            key, known = record_identifier(self.schema, record), self.schema
            found = self._connection.run(watch(records.get(known, key, features, level)))
            if self._schema_with(found or ()) is not known:
                return self._connection.run(records.get(self.schema, key, features, level))
            return found
        calls = get_many(self.schema, record, features, level)
        return Table(join_tables([self._connection.run(watch(call)) for call in calls]))

    def expires_at(self, record: RecordKey) -> dt.datetime | None:
        """Returns when the time to live of a record ends, in UTC, or None if the record never expires.

        Raises:
            NotFound: If there is no record, or the record has expired.
        """
        return self._connection.run(records.expires_at(self.schema, record_identifier(self.schema, record)))

    def update(
        self,
        record: RecordKey,
        values: Mapping[str, Any],
        *,
        ttl: dt.timedelta | None = None,
        target: Literal["online"] | None = None,
        write_id: bytes | None = None,
    ) -> Session:
        """Patches a record: sets some features, and leaves the others. A missing value, such as None, sets a null.

        Without the event time feature among `values`, they count from now on.

        Args:
            ttl: The time to live of the new values. By default it is the longest that the record's values have.
            target: With `online`, the history does not get the update.
            write_id: 16 bytes. Calls with the same id are applied once.

        Raises:
            NotFound: If there is no record.
        """
        key, options = record_identifier(self.schema, record), records.put_options(self._time_zone, ttl, target)
        return self._connection.run(records.update(self._schema_with(values), key, values, write_id, options))

    def delete(
        self, record: RecordKey, event_time: Any = None, *, hard: bool = False, target: Target = None
    ) -> Session:
        """Deletes a record as of an event time. The history stays.

        A record with a newer event time stays in place, with a `NotDeletedWarning`.

        Args:
            event_time: A time, or its text in the format of the event time feature. None if the group has no event
                time.
            hard: Forgets the event time, so that a later put with an older one is the latest value.
            target: As in `put`.
        """
        key = record_identifier(self.schema, record)
        return self._connection.run(records.delete(self.schema, key, event_time, hard, target, self._time_zone))

    def identifiers(self, *, include_deleted: bool = False) -> Iterator[str]:
        """Returns the identifiers of all records, in no particular order. Reads them in pages of 1,000.

        Args:
            include_deleted: Also lists the records that were deleted without `hard`.
        """
        request = ListRecordsRequest(feature_group=self.name, include_soft_deleted=include_deleted)
        for page in control.pages(self._connection, records.LIST_RECORDS, request):
            yield from page.record_identifiers

    def scan(self, features: list[str] | None = None, *, limit: int | None = None) -> Table:
        """Returns the latest values of all online records, in no particular order, and not as of a single moment.

        Args:
            features: The features to return after the key and the event time. The default is all that you may read.
            limit: The most records.
        """
        if limit is not None and (not isinstance(limit, int) or limit < 0):
            raise InvalidRequest(f"limit is a number of records, got {limit!r}")
        schema = self.schema
        if not features and (schema.is_scheduled or schema.uses_write_time):
            # A read of such a whole group lacks the event time.
            features = self.get([""]).arrow().column_names
        names = features and list(dict.fromkeys([*schema.key_features, schema.event_time, *features]))
        # The empty key has no record, and gives the columns of an empty result.
        rows = self.get(list(islice(self.identifiers(), limit)) or [""], names).arrow()
        # A record may have been deleted since it was listed.
        return Table(rows.filter(rows[schema.event_time].is_valid()))

    def expect(self, *rules: str) -> None:
        """Replaces the expectations of the group. Without any rule, it removes them.

        Args:
            rules: Such as `amount is not null else refuse`, `nulls(city) <= 5%` and `freshness <= 10m`.

        Raises:
            InvalidRequest: For a rule that cannot be parsed. Its message lists all forms.
        """
        self._definition = self._connection.run(control.set_expectations(self.name, rules))

    def _repr_html_(self) -> str:
        return self._definition._repr_html_()

    def __repr__(self) -> str:
        features = ", ".join(f"{name}: {kind}" for name, kind in self.schema.types.items())
        return f"<FeatureGroup {self.name} ({features})>"
