"""The methods of a `FeatureGroup` that read, fill and maintain its table in the offline store."""

from __future__ import annotations

import datetime as dt
import warnings
from collections.abc import Iterable, Sequence
from typing import Any, Literal, TypedDict, TypeVar, Unpack, overload

from . import control, erasure, history, jobs, offline
from .changes import Subscription, subscribe_request
from .connection import BULK_TIMEOUT, Call, Connection
from .definitions import FeatureGroupDefinition
from .empty_reads import EmptyReads
from .erasure import PurgeReceipt
from .errors import Conflict, InvalidRequest, NotFound
from .frames import is_frame
from .history import DataLoss
from .jobs import Job
from .load import LoadResult, load, load_options
from .offline import AsOf
from .offline_status import OfflineStatus, offline_status
from .profile import Profile, profile
from .schema import Schema
from .selection import (
    RecordKey,
    is_single,
    record_identifier,
)
from .table import Table
from .times import Moment
from .wire.jobs import OptimizeRequest, VacuumRequest, VerifyTableRequest

T = TypeVar("T")


class LoadOptions(TypedDict, total=False):
    """The options of `FeatureGroup.load` that do not change the type of its result."""

    online: bool | None
    records_per_second: int | None
    merge: bool | Sequence[str]
    select: str | None
    where: str | None
    again: bool
    id: str | None
    csv_escape: Literal["quote", "backslash"] | None
    csv_null: str
    timeout: float | None


class TableCalls:
    """The state of a `FeatureGroup`, and its methods that need the query service."""

    def __init__(
        self, connection: Connection, definition: FeatureGroupDefinition, time_zone: str | None, empty_reads: EmptyReads
    ) -> None:
        self._connection = connection
        self._definition = definition
        self._time_zone = time_zone
        self._empty_reads = empty_reads

    @property
    def name(self) -> str:
        """The name of the feature group."""
        return self.schema.name

    @property
    def schema(self) -> Schema:
        """The names and types of the features, as this object has last read them."""
        return self._definition.schema

    def describe(self) -> FeatureGroupDefinition:
        """Reads the present definition of the group, with its settings, tags and expectations, and updates `schema`.

        Raises:
            NotFound: If the group was deleted.
        """
        self._definition = self._connection.run(control.describe_feature_group(self.name))
        return self._definition

    @overload
    def load(self, data: Any, *, detach: Literal[False] = False, **options: Unpack[LoadOptions]) -> LoadResult: ...

    @overload
    def load(self, data: Any, *, detach: Literal[True], **options: Unpack[LoadOptions]) -> Job | None: ...

    def load(
        self,
        data: Any,
        *,
        online: bool | None = None,
        records_per_second: int | None = None,
        merge: bool | Sequence[str] = False,
        select: str | None = None,
        where: str | None = None,
        again: bool = False,
        id: str | None = None,
        csv_escape: Literal["quote", "backslash"] | None = None,
        csv_null: str = "",
        timeout: float | None = None,
        detach: bool = False,
    ) -> LoadResult | Job | None:
        """Writes rows into both stores as files, much faster than `put`: all rows, or none.

        Each path is compared with its last loaded version, and only new rows are loaded, with a `RepeatedLoadWarning`
        about the others. A frame is always loaded, unless its `id` was used. Files are read as by `granary load`. Times
        without a zone, in frames and in files, are in the `time_zone` of `connect`.

        Args:
            data: A frame of pandas or Polars, a PyArrow table, or one or several files or directories of Parquet,
                Arrow, CSV or JSON lines, or Delta tables. They may be `s3://` URLs, which are read with the credentials
                of the environment. Features without a column are null in the new rows, with a `MissingFeaturesWarning`.
            online: False loads into the history alone. By default the online store gets the newest row of each record, if
                the group has one, and True fails if it has none.
            records_per_second: The most records that the online store gets in a second.
            merge: The rows are patches, which set only these features. True stands for the columns of a frame.
            select: A select list in SQL that computes the features from the columns of a row, such as
                `"card, ts AS at, cents / 100.0 AS amount"`.
            where: A condition in SQL over the columns of a row. Other rows are left out.
            again: Also loads what was loaded before, so that its rows win over those that were written since.
            id: With the same id, any load is made only once. By default the id is random.
            csv_escape: How a quoted field of CSV contains a quote: `quote` as pandas writes it, or `backslash` as Spark
                does. By default the only way in which the file can be read.
            csv_null: An unquoted field of CSV with this text is null, as an empty field is.
            timeout: Seconds to wait; by default no limit. The job goes on after a timeout.
            detach: Returns the `Job` when all rows are sent, or None if everything was loaded before.

        Raises:
            InvalidRequest: If a file cannot be read, or a row is invalid. The message has the first 20 rows, counted
                from 1 in each file.
            AlreadyExists: If `id` was used for other data, or if `online` is True and a file is only in the history.
        """
        options = load_options(
            self.schema,
            online=online,
            records_per_second=records_per_second,
            again=again,
            load_id=id,
            time_zone=self._time_zone,
            csv_escape=csv_escape,
            csv_null=csv_null,
            select=select,
            where=where,
        )
        if is_frame(data):
            self.describe()
        result = load(self._connection, self.schema, data, options, merge, timeout, detach)
        if isinstance(result, Job) or (result and result.rows):
            self._empty_reads.reset(self.name, is_loaded_offline=online is False)
        return result

    def subscribe(
        self,
        start: str = "now",
        *,
        features: Sequence[str] | None = None,
        until_caught_up: bool = False,
        retry_for: float = 300.0,
    ) -> Subscription:
        """Follows the puts, updates, deletes, expiries and reverts of the group, in order for each record.

        Args:
            start: `now`, `beginning` for all events that the history still has, or a `Changes.position`.
            features: By default all that you may read. The key and the event time are always included.
            until_caught_up: Ends the iteration when it has given all events from before this call.
            retry_for: Seconds without progress after which the iteration raises the error of a fault.

        Raises:
            Conflict: Also during the iteration: if the retention has removed events after the position, if a restore
                has taken back events before the position, or if the position is from another group or cluster.
            InvalidRequest: For a view, and for a group without an offline store.
        """
        return Subscription(self._connection, subscribe_request(self.name, start, features), until_caught_up, retry_for)

    def history(self, record: RecordKey, *, as_of: AsOf | None = None, wait: bool = True) -> Table:
        """Returns every version of a record, the oldest event time first.

        `write_time` says when a version was written, and `is_deleted` whether it is a deletion.

        Args:
            as_of: Reads an older version of the table, as in `read`.
            wait: First waits until the offline store has all writes from before this call.
        """
        condition = offline.is_record(self.schema, record_identifier(self.schema, record))
        return self.read(where=condition, as_of=as_of, wait=wait)

    def read(
        self, *, where: str | None = None, as_of: AsOf | None = None, wait: bool = True, timeout: float = BULK_TIMEOUT
    ) -> Table:
        """Returns the `history` of all records, now or in an older version of the table: `read(as_of=3).pandas()`.

        Args:
            where: A condition in SQL, such as `trips > 5`.
            as_of: A number from `versions`, a datetime with a time zone, or a timedelta for so long ago. A time stands
                for the last version that was committed by then, and is no event time. An older version lacks the
                features that were added later.
            wait: First waits until the offline store has all writes from before this call.
            timeout: Seconds, for the query.

        Raises:
            NotFound: If the version never existed, or a vacuum or a purge has deleted it.
        """
        return self._query(offline.history(self.schema, where or "true", as_of, timeout), wait)

    def versions(self, *, wait: bool = True) -> Table:
        """Returns the last 1,000 versions of the table, the newest first, with `version`, `timestamp` and `operation`.

        Args:
            wait: As in `read`.
        """
        statement = f"SELECT * FROM {offline.quote(self.name + '$history')} ORDER BY version DESC"
        return self._query(offline.sql(statement, BULK_TIMEOUT), wait)

    def offline_status(self, *, wait: bool = True) -> OfflineStatus:
        """Returns the newest version of the table, its size, its retention and its external files.

        Args:
            wait: As in `read`. Pass False for a table that is damaged, and so takes no writes.

        Raises:
            NotFound: If the group was deleted.
        """
        tables = self._query(offline_status(self.name, BULK_TIMEOUT), wait)
        if not tables:
            raise NotFound(f"feature group {self.name!r} was deleted, or has no offline store")
        return tables[0]

    def _query(self, call: Call[T], wait: bool) -> T:
        if wait:
            self._connection.run(offline.wait(self.name, 60.0))
        return self._connection.run(call)

    def profile(
        self,
        *,
        training_set: str | None = None,
        written_since: Moment | None = None,
        wait: bool = True,
        timeout: float = BULK_TIMEOUT,
    ) -> Profile:
        """Returns the statistics of the features, their drift since training, and the results of the expectations.

        Args:
            training_set: The name of a saved one. By default the baselines of all feature services are compared.
            written_since: Judges the rows written from then on. By default those of the 24 hours up to the last write,
                after the oldest training set.
            wait: First waits until the offline store has all writes from before this call.
        """
        return self._query(profile(self.name, training_set, written_since, timeout), wait)

    @overload
    def purge(
        self,
        records: RecordKey | Iterable[RecordKey],
        *,
        backups: bool = False,
        timeout: float | None = None,
        detach: Literal[False] = False,
    ) -> PurgeReceipt: ...

    @overload
    def purge(
        self, records: RecordKey | Iterable[RecordKey], *, backups: bool = False, detach: Literal[True]
    ) -> Job: ...

    def purge(
        self,
        records: RecordKey | Iterable[RecordKey],
        *,
        backups: bool = False,
        timeout: float | None = None,
        detach: bool = False,
    ) -> PurgeReceipt | Job:
        """As `Store.purge`, with the name of this group."""
        listed: Any = [record_identifier(self.schema, records)] if is_single(records, self.schema) else records
        self._empty_reads.reset(self.name)
        return erasure.purge(self._connection, self.name, listed, backups, timeout, detach)

    def revert(
        self,
        written_from: Moment,
        written_until: Moment = dt.timedelta(),
        *,
        by: str | None = None,
        apply: bool = False,
        detach: bool = False,
    ) -> Job:
        """Takes back the events of a period of write time, online and in the history.

        Args:
            written_from: The beginning of the period: a datetime with a time zone, or a timedelta for so long ago.
            written_until: The end of the period, which is left out. The default is now, by the clock of this machine.
            by: Only the events that this principal has written.
            apply: Writes the changes. By default the job's outcome only says what would change.
            detach: Returns the job at once. Check its outcome later, as this call otherwise does.

        Raises:
            Conflict: If some records were not restored. The outcome of the job that the message names lists them.
        """
        request = jobs.revert_request(self.name, (written_from, written_until), by, apply)
        job = self._run_job("Revert", request, detach)
        if apply:
            self._empty_reads.reset(self.name)
        left = ["unrestored_records", "records_beyond_retention", "may_miss_removed_events"]
        if apply and job.outcome and (found := {name: job.outcome[name] for name in left if job.outcome[name]}):
            raise Conflict(f"the revert has not restored everything, see job {job.id}: {found}")
        return job

    def optimize(self, *, dry_run: bool = False, detach: bool = False) -> Job:
        """Combines the small files of the table, and the external files, into large, sorted files.

        Also rewrites the files that have columns of dropped features, so that new features may have these names.

        Args:
            dry_run: Only counts the files, in the job's outcome.
            detach: Returns the job at once, and not at its end.
        """
        return self._run_job("Optimize", OptimizeRequest(feature_group=self.name, dry_run=dry_run), detach)

    def vacuum(self, *, grace: dt.timedelta | None = None, dry_run: bool = False, detach: bool = False) -> Job:
        """Deletes the files that have left the table. Versions that have such a file can no longer be read.

        Args:
            grace: Keeps the files that left the table less than this long ago. The default is the table's, a week.
            dry_run: Only counts the files, in the job's outcome.
            detach: Returns the job at once, and not at its end.
        """
        if grace is not None and (not isinstance(grace, dt.timedelta) or grace < dt.timedelta()):
            raise InvalidRequest(f"grace is a timedelta that is not negative, got {grace!r}")
        grace_ms = None if grace is None else grace // dt.timedelta(milliseconds=1)
        request = VacuumRequest(feature_group=self.name, grace_ms=grace_ms, dry_run=dry_run)
        return self._run_job("Vacuum", request, detach)

    def verify_table(self, *, detach: bool = False) -> Job:
        """Reads all files of the table, and compares them with their checksums. The outcome lists `damaged_files`.

        Args:
            detach: Returns the job at once, and not at its end.
        """
        return self._run_job("VerifyTable", VerifyTableRequest(feature_group=self.name), detach)

    def set_retention(self, retention: dt.timedelta | None, *, history_reloaded: bool = False) -> None:
        """Sets for how long after their event time rows stay in the history. Online values are not affected.

        Args:
            retention: At least an hour. None keeps rows forever, which is the default.
            history_reloaded: States that the table has every event again that a shorter retention had removed. Until
                then, SQL leaves out that period, and the call warns of that. First raise the retention, and load the
                events.
        """
        removed_until = self._connection.run(history.set_retention(self.name, retention, history_reloaded))
        if removed_until and (retention is None or dt.datetime.now(dt.timezone.utc) - removed_until < retention):
            message = f"events up to {removed_until.isoformat()} were removed, and SQL leaves out that period"
            warnings.warn(f"{message}: load them again, and then pass history_reloaded=True", stacklevel=2)

    def accept_data_loss(self, *, apply: bool = False) -> DataLoss:
        """Finds the acknowledged events and loads that the table has lost, for example by a restore from an older copy.

        Such a table is neither read nor written to until it is restored, or until the loss is accepted. Nor is a
        table to which another program has committed, until this call has taken those commits back.

        Args:
            apply: Accepts the loss: that history stays lost. Without it, the call changes nothing.
        """
        return self._connection.run(history.accept_data_loss(self.name, not apply))

    def _run_job(self, method: str, request: Any, detach: bool) -> Job:
        call = jobs.start(method, request)
        return jobs.parse(self._connection.run(call) if detach else jobs.run(self._connection, call, None))
