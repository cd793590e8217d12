//! Refusals of queries that DataFusion would answer, but not as their author means them.
//!
//! * [`comparison_check`] refuses comparisons of texts with numbers or dates, and of structs.
//! * [`local_times`] refuses the expressions of a load that would take a local time as UTC.
//! * [`with_names`] refuses a table name that differs only in case from a name in `WITH`.

pub mod comparison_check;
pub mod local_times;
pub mod with_names;
