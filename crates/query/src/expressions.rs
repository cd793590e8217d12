//! Scalar SQL expressions outside of a query: the computed features of services, and the keys and arguments of views
//! (`docs/internals/adr/0045-expressions.md`). They have the functions, the arithmetic and the workarounds of `granary
//! sql`.

mod growth;
mod planner;
mod program;

pub(crate) use planner::{Planner, feature_type, visit_names};
pub(crate) use program::SqlProgram;
