//! The errors of the offline store.

use chrono::{DateTime, SecondsFormat};
use granary_types::{ErrorKind, FeatureGroupId, damage, outage, with_causes};
use thiserror::Error as ThisError;

/// An error of the offline store.
#[derive(Debug, ThisError)]
pub enum Error {
    /// The warehouse's URL or a group's location cannot be used.
    #[error("use location: {reason} location={location}")]
    Location {
        /// The location as it was given.
        location: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The object store accepts a second conditional put of the same key, so that two commits of one version could both
    /// succeed.
    #[error("the object store ignores conditional puts, which table commits need: location={location}")]
    NoConditionalPut {
        /// The URL of the warehouse.
        location: String,
    },
    /// The process's cluster does not own the warehouse, or its nodes have been replaced by another cluster (ID-1).
    #[error("the warehouse is not used: {reason}")]
    NotOwner {
        /// Why, with the location and the clusters.
        reason: String,
    },
    /// The table at the group's location names another owner than the warehouse does (ID-1).
    #[error("the table belongs to another cluster: location={location} owner={found} warehouse_owner={expected}")]
    TableOfOtherOwner {
        /// The URL of the table.
        location: String,
        /// The generation and the cluster in the table's properties.
        found: String,
        /// Those of the warehouse.
        expected: String,
    },
    /// A stored version of the catalog does not match its checksum.
    #[error("the stored catalog is damaged: path={path}")]
    CatalogDamaged {
        /// Its path in the object store.
        path: String,
    },
    /// The feature group has no offline store.
    #[error("feature group has no offline store: group={group}")]
    NoOfflineStore {
        /// The group's name.
        group: String,
    },
    /// The table at the group's location belongs to another group, or has a column of another type.
    #[error("table does not fit the feature group: {reason} group={group}")]
    TableMismatch {
        /// The group.
        group: FeatureGroupId,
        /// What differs.
        reason: String,
    },
    /// The table's log is not the one that this handle has read: its newest commit was deleted, truncated or replaced.
    /// A new handle reads the log as it is now.
    #[error(
        "a purge, a drop or a restore has replaced the table's log meanwhile, so try again: location={location} version={version}"
    )]
    LogReplaced {
        /// The URL of the table.
        location: String,
        /// The version that this handle had read.
        version: u64,
    },
    /// The table cannot be read, because a commit in the middle of its log is gone.
    #[error(
        "the table's log has lost a commit: bring its file back, or move the later files of _delta_log away and accept \
         their loss: location={location} version={version}"
    )]
    LogGap {
        /// The URL of the table.
        location: String,
        /// The first missing version.
        version: u64,
    },
    /// The requested version was never committed or has left the log, or the requested time is before the oldest one.
    #[error("the table has no such version, it has the versions {existing}: {requested}")]
    NoSuchVersion {
        /// The requested version or time, as `key=value`.
        requested: String,
        /// The oldest and the newest version with their times, for people.
        existing: String,
    },
    /// The requested version is from before an erasure, which deletes all earlier versions.
    #[error("the table's earlier versions were deleted when a record was erased: {requested} oldest_version={oldest}")]
    VersionErased {
        /// The requested version or time, as `key=value`.
        requested: String,
        /// The version of the erasure.
        oldest: u64,
    },
    /// The table has lost the column of a feature that this handle's group still has. Nothing was committed.
    #[error("a feature of {group} was dropped meanwhile: repeat this")]
    FeatureDropped {
        /// The name of the group.
        group: String,
    },
    /// A load cannot be committed. Nothing was loaded, and it can be repeated.
    #[error("the load must be repeated: {reason}")]
    LoadOutdated {
        /// What happened while it ran.
        reason: &'static str,
    },
    /// The requested time has not come yet, so its version is not known.
    #[error("the time is in the future: {requested} newest_version={newest}")]
    TimeInFuture {
        /// The requested time, as `key=value`.
        requested: String,
        /// The newest version.
        newest: u64,
    },
    /// An earlier version cannot be read any more.
    #[error("a file of the version was deleted or overwritten: version={version} file={file} newest_version={newest}")]
    VersionLostFile {
        /// The version.
        version: u64,
        /// The path of the file below the table.
        file: String,
        /// The newest version.
        newest: u64,
    },
    /// An earlier version is that of another program, or has commits of another copy of the table.
    #[error(
        "another program has committed the version, or a backup that was copied over the table has replaced a commit of the version or a commit that vouches for it: version={version}"
    )]
    VersionReplaced {
        /// The version.
        version: u64,
    },
    /// The object store did not respond to the first request.
    #[error(
        "the object store does not respond: check its address, and that there are credentials location={location} \
         seconds={seconds}"
    )]
    Unreachable {
        /// The URL of the warehouse.
        location: String,
        /// The timeout.
        seconds: u64,
    },
    /// A row cannot be decoded, or does not fit its group's schema.
    #[error("decode row: {reason} stream={stream} sequence={sequence}")]
    CorruptRow {
        /// The row's stream.
        stream: String,
        /// Its sequence number there.
        sequence: u64,
        /// What is wrong.
        reason: String,
    },
    /// A row was written under a newer schema than the one that the caller knows. Refresh the catalog and retry.
    #[error("row is newer than the known schema: row_schema={row} known_schema={known}")]
    NewerSchema {
        /// The row's schema version.
        row: u32,
        /// The schema version that the caller knows.
        known: u32,
    },
    /// The object store failed.
    #[error("reach object store")]
    ObjectStore(#[from] object_store::Error),
    /// The table's log could not be read or written. If a commit ends with this error, it may have been made: read the
    /// offsets.
    #[error("reach table log")]
    Table(#[from] deltalake_core::DeltaTableError),
    /// Other commits came first in every attempt.
    #[error("table is too busy to commit: attempts={attempts}")]
    Busy {
        /// The number of attempts.
        attempts: usize,
    },
    /// Rows could not be converted to columns.
    #[error("build columns")]
    Arrow(#[from] arrow::error::ArrowError),
    /// Columns could not be written as Parquet.
    #[error("encode parquet")]
    Parquet(#[from] parquet::errors::ParquetError),
    /// Iceberg metadata cannot express the table, or was not written by Granary. The table itself is unchanged.
    #[error("build iceberg metadata: {reason}")]
    Iceberg {
        /// What is wrong.
        reason: String,
    },
    /// A manifest or manifest list that the newest Iceberg document names does not exist in the table's directory. It
    /// was deleted, or the document was copied from another location. The next document is then written from the log
    /// alone.
    #[error("iceberg metadata names a file that is not there: uri={uri}")]
    IcebergFileMissing {
        /// The URI of the file.
        uri: String,
    },
    /// A metadata document that an Iceberg client proposed is invalid, or changes more than the properties of the
    /// table.
    #[error("adopt iceberg metadata: {reason}")]
    IcebergProposal {
        /// What is wrong with it.
        reason: String,
    },
    /// The metadata that an Iceberg client's document is based on has changed. Read it again. Nothing was changed.
    #[error("iceberg metadata has changed since it was read: {reason}")]
    IcebergOutdated {
        /// What changed.
        reason: String,
    },
    /// A file of Iceberg metadata could not be encoded or decoded.
    #[error("encode or decode avro")]
    Avro(#[source] apache_avro::Error),
    /// A file on the local disk could not be created or synced.
    #[error("sync local disk")]
    Io(#[from] std::io::Error),
    /// An offset is lower than when it was read before (CP-2).
    #[error("table offset decreased: stream={stream} from={from} to={to}")]
    OffsetRetreated {
        /// The stream.
        stream: String,
        /// The offset that was read before.
        from: u64,
        /// The offset that is read now.
        to: u64,
    },
    /// A vacuum cannot wait as long as it was asked to, because the log forgets earlier when a file was removed.
    #[error(
        "the grace must not be longer than the table's delta.deletedFileRetentionDuration, which must be an interval \
         such as \"interval 7 days\": retention_seconds={seconds}"
    )]
    GraceTooLong {
        /// The value of that property; 0 if it cannot be parsed.
        seconds: u64,
    },
    /// The table's newest version has a file that does not exist.
    #[error(
        "the table has a file that does not exist: restore the file, or the commits that replaced it, or see `granary offline accept-data-loss` path={path}"
    )]
    FileMissing {
        /// Its path below the table.
        path: String,
    },
    /// The log describes an external file that has been overwritten since its import.
    #[error(
        "an imported file was overwritten or deleted: wait for the next scan, or, if the group is deleted, move the file \
         out of the table's directory path={path}"
    )]
    ImportOverwritten {
        /// Its path below the table.
        path: String,
    },
    /// The newest commits of the table are not Granary's.
    #[error(
        "another program has committed version {version} of the table of {group}, which only Granary may write: stop that \
         program, and take its commits back with `granary offline accept-data-loss {group}`"
    )]
    ForeignCommit {
        /// The name of the feature group.
        group: String,
        /// The first version that is not Granary's.
        version: u64,
    },
    /// See [`crate::Updates`]. The request needs the earlier rows.
    #[error(
        "another program has changed or removed rows of {group}, last at {}, so their earlier values are gone: read a version \
         from before that, or see `granary offline accept-data-loss`",
        DateTime::from_timestamp_millis(*last_ms).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
    )]
    ValuesReplaced {
        /// The name of the feature group.
        group: String,
        /// The time of the last such commit, in milliseconds since the Unix epoch.
        last_ms: i64,
    },
    /// See [`crate::Updates`].
    #[error(
        "a RESTORE, a MERGE or an overwrite of another program may have undone acknowledged writes in the table of {group}: \
         check the table, and see `granary offline accept-data-loss`"
    )]
    WritesUndone {
        /// The name of the feature group.
        group: String,
    },
    /// A row has the operation [`UNORDERED`](crate::UNORDERED).
    #[error(
        "another program has updated imported rows that correct each other, so their order is lost: find the rows with \
         granary_operation = 'unordered' in \"<table>$raw\", purge their records, and put the right rows"
    )]
    RowsUnordered,
    /// An imported row differs from another row with the same record, event time and write time.
    #[error(
        "rows of record {identifier:?} differ, but have the same event time {event_time} and the same write_time, so no row \
         is the latest: import the right row in a new file without write_time, or use `granary load`, where the last row wins"
    )]
    RowsTied {
        /// The record identifier.
        identifier: String,
        /// The event time of the rows.
        event_time: granary_types::EventTime,
    },
    /// The table was deleted or replaced by an older copy, and lacks a change that no shard knows of.
    #[error(
        "the table of {group} has lost acknowledged loads, imports, purges or settings: restore it, or see `granary offline accept-data-loss`"
    )]
    ChangesLost {
        /// The name of the feature group.
        group: String,
    },
    /// A backup was copied over the table, and has replaced commits in the middle of its log.
    #[error(
        "the table of {group} has lost acknowledged commits, which another copy has replaced: restore it exactly, or see `granary offline accept-data-loss`"
    )]
    CommitsReplaced {
        /// The name of the feature group.
        group: String,
    },
    /// The table was deleted, truncated or replaced by an older copy, and lacks events that the shards have trimmed.
    #[error("the table of {group} has lost acknowledged events: restore it, or see `granary offline accept-data-loss`")]
    EventsLost {
        /// The name of the feature group.
        group: String,
    },
    /// A blocking task panicked or was cancelled.
    #[error("blocking task ended early")]
    TaskDied,
}

impl Error {
    /// Whether the object store is away, so that it helps to wait. Wrong credentials and a missing bucket are not.
    pub fn is_outage(&self) -> bool {
        use object_store::Error as Store;
        match self {
            Self::Unreachable { .. } => true,
            _ if self.damaged_path().is_some() => false,
            Self::ObjectStore(error) => !matches!(
                error,
                Store::PermissionDenied { .. } | Store::Unauthenticated { .. } | Store::NotFound { .. }
            ),
            _ => false,
        }
    }

    /// The path in the bucket of the file that does not match its checksums, if that is the cause.
    pub fn damaged_path(&self) -> Option<String> {
        damage::find_path(&with_causes(self)).map(str::to_owned)
    }

    /// Whether the log is not the one that Granary has written, so that an operator must decide.
    pub fn is_loss_of_commits(&self) -> bool {
        matches!(self, Self::ChangesLost { .. } | Self::CommitsReplaced { .. } | Self::ForeignCommit { .. })
    }

    /// The kind of error, which says what a caller should do.
    pub fn kind(&self) -> ErrorKind {
        let is_of_store = |text: &str| outage::find(text).is_some() || outage::refusal(text).is_some();
        match self {
            _ if self.damaged_path().is_some() => ErrorKind::Corrupt,
            Self::Location { .. } | Self::NoConditionalPut { .. } | Self::NoOfflineStore { .. } => ErrorKind::Invalid,
            Self::CorruptRow { .. } | Self::OffsetRetreated { .. } | Self::FileMissing { .. } => ErrorKind::Corrupt,
            Self::LogReplaced { .. } | Self::Unreachable { .. } => ErrorKind::Unavailable,
            Self::NewerSchema { .. } | Self::ObjectStore(_) | Self::Table(_) | Self::Busy { .. } | Self::Io(_) => {
                ErrorKind::Unavailable
            }
            Self::LoadOutdated { .. }
            | Self::FeatureDropped { .. }
            | Self::NotOwner { .. }
            | Self::TableOfOtherOwner { .. } => ErrorKind::Unavailable,
            Self::CatalogDamaged { .. } | Self::LogGap { .. } => ErrorKind::Corrupt,
            Self::NoSuchVersion { .. }
            | Self::VersionLostFile { .. }
            | Self::VersionReplaced { .. }
            | Self::VersionErased { .. } => ErrorKind::NotFound,
            Self::IcebergProposal { .. }
            | Self::TimeInFuture { .. }
            | Self::GraceTooLong { .. }
            | Self::ValuesReplaced { .. }
            | Self::WritesUndone { .. } => ErrorKind::Invalid,
            Self::IcebergOutdated { .. } | Self::ImportOverwritten { .. } => ErrorKind::Conflict,
            Self::ChangesLost { .. }
            | Self::CommitsReplaced { .. }
            | Self::EventsLost { .. }
            | Self::ForeignCommit { .. }
            | Self::RowsUnordered
            | Self::RowsTied { .. } => ErrorKind::Corrupt,
            Self::Iceberg { .. } | Self::IcebergFileMissing { .. } | Self::Avro(_) => ErrorKind::Internal,
            Self::Arrow(_) | Self::Parquet(_) if is_of_store(&with_causes(self)) => ErrorKind::Unavailable,
            Self::TableMismatch { .. } | Self::Arrow(_) | Self::Parquet(_) | Self::TaskDied => ErrorKind::Internal,
        }
    }
}
