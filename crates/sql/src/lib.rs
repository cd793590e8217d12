//! The SQL of Granary: its two dialects, on DataFusion. This crate knows no feature group and opens no table.
//!
//! **The dialects are frozen.** An exotic fault of DataFusion gets a [refusal](refusals), not a rewrite.
//!
//! Each module uses only those that are listed before it:
//!
//! * [`syntax`] and [`plans`] have helpers that change parsed statements and plans.
//! * [`cancellation`] lets a query notice that it was cancelled.
//! * [`type_names`] and [`errors`] translate DataFusion's types and errors to words that SQL users know.
//! * [`hidden_columns`] names the columns that `*` leaves out.
//! * [`functions`] has the operators and the functions that DataFusion lacks or defines differently.
//! * [`limits`] refuses plans, types and values that are too large.
//! * [`refusals`] refuses queries whose answers would mislead.
//! * [`workarounds`] repairs wrong answers of DataFusion and sqlparser, until a later version is right.
//! * [`parser`] parses a caller's SQL with a bounded stack and in bounded time.
//! * [`rewrite`] changes valid queries that DataFusion refuses, plans slowly or understands differently.
//! * [`trino`] and [`native`] turn the text of a statement into a plan, each for its dialect.
//! * [`rules`] lists the rules of the analyzer and the optimizers, in their order.
//! * [`state`] puts functions and rules together into DataFusion's session state.

pub mod cancellation;
pub mod errors;
pub mod functions;
pub mod hidden_columns;
pub mod limits;
pub mod native;
pub mod parser;
pub mod plans;
pub mod refusals;
mod relation_planner;
pub mod rewrite;
pub mod rules;
pub mod state;
pub mod syntax;
pub mod trino;
pub mod type_names;
pub mod workarounds;

/// The default catalog.
pub const CATALOG: &str = "granary";
/// The default schema. It has all feature groups under their own names.
pub const SCHEMA: &str = "feature_groups";

/// The dialects of SQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Dialect {
    /// That of `granary sql`, gRPC and Flight SQL, which is DataFusion's.
    Native,
    /// That of Athena's API.
    Trino,
}
