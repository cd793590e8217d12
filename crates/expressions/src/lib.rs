//! The interface to the SQL engine for computed features, and what training and serving share around it.
//!
//! `granary-query` implements [`Engine`] with the functions of Granary's SQL. Routers and nodes know only the trait, so
//! they compile without DataFusion, and the binary gives them the engine (`docs/internals/adr/0045-expressions.md`).

mod engine;
mod plan;
mod service;

pub use engine::{Engine, Evaluated, NoEngine, Program, variables_of};
pub use plan::{Access, Named, Plan, Scope, Store};
pub use service::{ComputedService, Source};
