//! Helpers for the syntax tree of a parsed statement.

pub mod ast;
pub(crate) mod relation;
pub mod visitor;
