//! SQL queries over the feature groups, on DataFusion and in the dialects of [`granary_sql`].
//!
//! [`Engine`] has what all queries share: open tables, memory and temporary files. It creates a [`Session`] for each
//! query, which plans and runs one statement.
//!
//! * `event_time_order` sorts the texts of event times as instants.
//! * `scheduled_query` plans the query of a scheduled view, and `scheduled_runs` runs it.
//! * `footer_cache` keeps the footers of Parquet files between queries.

mod column_origins;
mod engine;
mod event_time_order;
mod footer_cache;
pub(crate) mod obsolete_rows;
pub(crate) mod scheduled_query;
pub(crate) mod scheduled_runs;
mod session;

pub(crate) use engine::{Engine, expression_state};
pub(crate) use session::{Session, SqlExtension};
