//! The offline store: the whole history of every feature group, in one Delta table for each, on any object store.
//!
//! A [`Warehouse`] is the root of an object store, and an [`OfflineTable`] is one feature group's table in it. The
//! compactor writes rows into Parquet files ([`OfflineTable::write_files`]), and commits the files of a flush together
//! with the change-log offsets that they reach ([`OfflineTable::append`]). The query service reads the table
//! ([`OfflineTable::delta`]). [`OfflineTable::import_external_files`] imports files that other programs wrote into the
//! table's directory. A group can ask for an Iceberg table: then [`OfflineTable::publish_iceberg`] publishes Iceberg
//! metadata for the same files, and [`OfflineTable::adopt_iceberg_properties`] takes over the properties that Iceberg
//! clients set. [`OfflineTable::as_of`] reads an earlier version. `docs/reference/formats/offline-table.md` describes
//! columns, directories and commits.
//!
//! [`OfflineTable::optimize`] combines small files. A file that was written but not committed, because its writer died,
//! belongs to no table version. [`OfflineTable::vacuum`] deletes such orphans, and files that were replaced.
//! [`OfflineTable::begin_load`] adds rows in bulk, [`OfflineTable::apply_retention`] removes old ones, and
//! [`OfflineTable::erase`] removes records with all their traces. [`Warehouse::drop_table`] deletes the table of a
//! deleted group. Each read of Granary's files verifies their checksums, and [`OfflineTable::verify`] reads all of them.
//!
//! One cluster owns a warehouse and its tables ([`Warehouse::for_cluster`]), and stores copies of its catalog there.
//! A restored cluster takes them over ([`Warehouse::take_over`]), and a clone copies them ([`Warehouse::copy_table`]).
//!
//! Not here: when to flush and what to acknowledge (`granary-compactor`), SQL (`granary-query`).
//!
//! Keeps CP-1 (committed rows are the change log up to the committed offset, each once) and CP-2 (offsets come from
//! commits only, and never decrease). CL-3 relies on [`OfflineTable::durable_offsets`], which returns only what is in a
//! commit that survives a power failure.
//!
//! Futures that read or write Delta's log are boxed here, because an `async fn` is compiled again in each crate that
//! awaits it, together with everything that it awaits.

mod blocking;
mod cloning;
mod data_skipping;
mod dropped_columns;
mod erasure;
mod error;
mod event_time_bounds;
mod feed;
mod feed_position;
mod file_check;
mod file_tags;
mod file_writer;
mod iceberg;
mod iceberg_columns;
mod import;
mod layout;
mod load;
mod log_names;
mod markers;
mod mentions;
mod named_features;
mod optimize;
mod parquet_file;
mod parquet_reader;
mod pins;
mod profiling;
mod record_batch;
mod replaced_files;
mod retention;
mod rewind;
mod schema;
mod seal;
mod settings;
mod sorted_file;
mod table;
mod table_file;
mod time_travel;
mod updates;
mod vacuum;
mod verification;
mod warehouse;
mod witness;

pub use erasure::{ErasureSummary, RemainingFile, ReplacedRows, RowTest};
pub use error::Error;
pub use feed::Changes;
pub use feed_position::{FeedPosition, LoadPosition};
pub use iceberg::is_proposed_metadata;
pub use import::{
    ImportReport, ImportSummary, ImportedContent, ImportedFile, OutsideFile, RejectedFiles, is_data_file,
};
pub use layout::is_granary_file_name;
pub use load::history::{LoadHistory, LoadStage, LoadState, LoadedFile, PastLoad, RowHashes};
pub use load::row_hashes::RowHashWriter;
pub use load::runs::{PastRun, RunLog, Unpublished};
pub use load::{Load, LoadOutcome, LoadRecord, LoadRows};
pub use markers::Markers;
pub use mentions::Mentions;
pub use named_features::Named;
pub use optimize::{OptimizePlan, OptimizeScope, OptimizeSummary};
pub use parquet_file::{WrittenFile, is_written_by_granary};
pub use profiling::{DataFile, TableState};
pub use record_batch::{OfflineRow, Operation, UNORDERED, record_batch};
pub use retention::RemovedHistory;
pub use schema::{
    API_INVOCATION_TIME, EFFECTIVE_STAMP, EVENT_NANOS, EVENT_TIME, EXPIRES_AT, FEATURES, IS_DELETED, IS_ONLINE,
    MERGED_STAMP, NO_ROW_STOOD, NOT_SERVED, OPERATION, PRINCIPAL, REVERTED_STAMP, SEQUENCE, STREAM, WRITE_ID,
    WRITE_STAMP, WRITE_TIME, arrow_schema, feature_type,
};
pub use settings::{Options, Settings};
pub use table::OfflineTable;
pub use table::commit::{CommitOutcome, OffsetMove, lost_events};
pub use table::foreign_commits::ForeignCommits;
pub use table::log::LogSegment;
pub use table_file::{expiry_micros, ttl_of};
pub use time_travel::{AsOf, TableVersion};
pub use updates::Updates;
pub use vacuum::VacuumPlan;
pub use verification::{Verification, Verifications, VerifySummary};
pub use warehouse::aws_settings::with_aws_defaults;
pub use warehouse::bucket::open_bucket;
pub use warehouse::owner::{Claim, Owner, RecordedWitnesses};
pub use warehouse::{Warehouse, open_delta_table};

/// How often the processes of a cluster read the owner of their warehouse.
pub const OWNER_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
