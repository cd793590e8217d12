//! SQL queries over the feature groups, on DataFusion.
//!
//! [`Engine`] has what all queries share: open tables, memory and temporary files. It creates a [`Session`] for each
//! query, which plans and runs one statement.
//!
//! * `tables` provides the feature groups as tables, under their own names and under those of the AWS data catalog.
//! * `rewrite` changes statements and plans where DataFusion refuses what users write, or returns something else than
//!   they expect.
//! * `workarounds` repairs wrong answers of DataFusion and delta-rs, until a later version is right.
//! * `functions` has the arithmetic operators and the comparison of floats.
//! * `scheduled_query` plans the query of a scheduled view, and `scheduled_runs` runs it.
//! * `limits` refuses statements that are too large to plan, and `schema_limits` those with too many columns or too large types.
//! * `value_limits` refuses computed values that are too large for the memory.
//! * `local_times` refuses the expressions of a load that would take a local time as UTC.
//! * `scan_conditions` removes the repeated conditions of a scan.
//! * `footer_cache` keeps the footers of Parquet files between queries.
//! * `cancellation` makes running queries stop when they are cancelled, and yield to others.
//! * `error_messages` and `type_names` translate DataFusion's errors and types to words that SQL users know.

pub(crate) mod bounded_parsing;
mod cancellable_frames;
mod cancellable_planning;
pub(crate) mod cancellation;
mod engine;
pub(crate) mod error_messages;
mod footer_cache;
pub(crate) mod functions;
pub(crate) mod limits;
pub(crate) mod local_times;
pub(crate) mod memory_pool;
mod parser_budget;
pub(crate) mod parser_dialect;
mod relation_planner;
pub(crate) mod rewrite;
mod scan_conditions;
pub(crate) mod scheduled_query;
pub(crate) mod scheduled_runs;
mod schema_limits;
mod session;
mod statements;
pub(crate) mod tables;
pub(crate) mod type_erased;
pub(crate) mod type_names;
pub(crate) mod value_limits;
pub(crate) mod workarounds;

pub(crate) use cancellation::Cancellation;
pub(crate) use engine::{Engine, WAREHOUSE_URL, expression_state};
pub(crate) use session::{Session, SqlExtension};

/// The default catalog.
pub(crate) const CATALOG: &str = "granary";
/// The default schema. It has all feature groups under their own names.
pub(crate) const SCHEMA: &str = "feature_groups";

/// The dialects of SQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Dialect {
    /// That of `granary sql`, gRPC and Flight SQL, which is DataFusion's.
    Native,
    /// That of Athena's API.
    Trino,
}
