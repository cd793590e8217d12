//! The query service: SQL and point-in-time joins over the offline store, on DataFusion.
//!
//! * `service` has the service ([`GuardedQueryService`]) with its limits, deadlines and metrics. All queries run
//!   through it, also those of Arrow Flight SQL. `grpc` has its calls.
//! * `skew`, `lineage`, `usage` and `subscriptions` answer the calls of these names. Subscriptions share their reads of
//!   the `change_logs`.
//! * [`Permits`] shares the concurrent queries and jobs between principals.
//! * `sql` creates a DataFusion session for each query, in the dialects of [`granary_sql`].
//! * `tables` provides the feature groups as tables, under their own names and under those of the AWS data catalog.
//! * [`trino`] runs queries in the SQL dialect of Trino, for clients of Amazon Athena.
//! * `access` decides which feature groups a caller sees. `tables` checks the permission to read when it opens one.
//! * [`joins`] computes point-in-time joins. It reads its input through `sql`.
//! * `definitions` parses the statements of computed features, and `expressions` evaluates their expressions
//!   ([`SqlEngine`]).
//! * [`DeltaSource`] reads a user's own Delta table for `granary load`.
//!
//! Queries only read, except that they add missing columns. A table that does not exist yet has no rows. Only this
//! crate and `granary-sql` use DataFusion: `granary-jobs`, which changes tables, gets what it needs through a
//! [`QueryHandle`].
//!
//! The CPU work of queries runs on [`Settings::tokio_runtime`], never on the threads that serve requests. A query
//! yields to others every few milliseconds, and is cancelled when its client disconnects.

mod access;
mod change_logs;
mod definitions;
mod delta_source;
mod error;
mod expressions;
mod grpc;
mod held_bytes;
mod job_memory;
pub mod joins;
mod lineage;
mod memory_pool;
mod metrics;
mod permits;
mod repeats;
mod service;
mod settings;
mod skew;
pub mod spool;
mod sql;
mod subscriptions;
mod tables;
mod temp_files;
mod trim_points;
pub mod trino;
mod type_erased;
mod usage;

pub use access::{GroupAccess, authorize_files, count_file_read, may_read_files};
pub use datafusion::execution::memory_pool::MemoryReservation;
pub use definitions::{SqlEngine, duration_literal, identifier, string_literal};
pub use delta_source::DeltaSource;
pub use error::Error;
pub use granary_sql::functions::intervals::{interval_texts, is_interval};
pub use granary_sql::refusals::local_times::InputZone;
pub use granary_sql::type_names::type_name;
pub use permits::{Permit, Permits};
pub use service::{
    ANOTHER_SET, GuardedQueryService, QueryHandle, QueryService, ResponseStream, SELECTED, StoredProfile, TableHistory,
    describe_deleted,
};
pub use settings::{STACK_BYTES, Settings};
pub use skew::StoredSkew;
pub use sql::obsolete_rows::ObsoleteRows;
pub use sql::scheduled_query::QueryChecker;
pub use sql::scheduled_runs::{InputChanges, ReadRuns, RunQueries};
pub use tables::information_schema::ListedTable;
