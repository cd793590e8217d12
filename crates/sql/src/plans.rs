//! Helpers that build and change the expressions of logical plans.

pub mod computed_column;
pub(crate) mod conversion;
pub(crate) mod expressions;
