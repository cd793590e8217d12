//! Limits the memory of the values that a query computes, and the steps of its functions.
//!
//! DataFusion's memory pool counts the state of sorts, joins and aggregates. It does not count what expressions return, so a
//! short statement could allocate gigabytes.
//!
//! * `budget` has the limits, and counts the results of each call in a plan.
//! * `estimates` predicts the size of a result that can be much larger than its arguments, before it is allocated.
//! * `functions` and `windows` wrap a function in these checks, and `rules` puts the wrappers into plans.
//! * `operators` checks the inputs of joins, aggregates, `unnest` and projections, which can copy a value many times.
//! * `aggregates` checks the results of aggregates, and `hash_joins` the matches of joins on an equality.
//! * `costs` predicts the steps of a function whose time is not linear, and `long_calls` runs it. `patterns` makes such
//!   functions of `LIKE` and `~`.
//! * `sizes` measures values.

pub(crate) mod aggregates;
pub mod budget;
mod costs;
mod estimates;
mod functions;
mod hash_joins;
pub mod long_calls;
pub(crate) mod operators;
mod patterns;
pub mod rules;
pub mod sizes;
mod windows;
