//! The statements that define feature groups, views, services and sources (`docs/reference/definitions.md`).
//!
//! * `text` splits a file at its keywords and commas, and `statement` and `options` parse what all statements share.
//! * `group`, `view`, `scheduled_view`, `service` and `source` check one kind each. Expressions are stored as they were written.
//! * `plan` compares the definitions with the catalog, and `export` writes the catalog as statements.

mod export;
mod group;
mod options;
mod plan;
mod scheduled_view;
mod scope;
mod service;
mod source;
mod statement;
mod text;
mod view;

use granary_expressions::{Engine, Plan, Program, Scope, Store};
use granary_proto::v1::{DefinitionFile, ExportDefinitionsResponse};
use granary_types::computed::Expression;
use granary_types::{Error, ErrorKind};

pub use self::export::name as identifier;
pub use self::text::{duration_literal, string_literal};
use crate::expressions::{Planner, SqlProgram};
use crate::settings::STACK_BYTES;

/// Parses definitions and evaluates expressions with the scalar functions of Granary's SQL, for routers, nodes and the
/// Rust client.
#[derive(Debug, Default)]
pub struct SqlEngine(Planner);

impl Engine for SqlEngine {
    fn plan(&self, store: &Store<'_>, files: &[DefinitionFile], scope: Scope) -> Result<Plan, Error> {
        with_large_stack(|| plan::plan(&self.0, store, files, scope))
    }

    fn export(&self, store: &Store<'_>) -> Result<ExportDefinitionsResponse, Error> {
        with_large_stack(|| export::export(&self.0, store))
    }

    fn compile(&self, expressions: &[Expression]) -> Result<Box<dyn Program>, Error> {
        Ok(Box::new(SqlProgram::compile(&self.0, expressions)?))
    }
}

/// The query of a scheduled view may be as deep as any query, and the threads of a router have small stacks.
fn with_large_stack<T: Send>(work: impl FnOnce() -> Result<T, Error> + Send) -> Result<T, Error> {
    std::thread::scope(|scope| {
        let thread =
            std::thread::Builder::new().name("plan".to_owned()).stack_size(STACK_BYTES).spawn_scoped(scope, work);
        let thread = thread.map_err(|error| Error::new(ErrorKind::Overloaded, format!("start a thread: {error}")))?;
        thread.join().unwrap_or_else(|_| Err(Error::new(ErrorKind::Internal, "the plan ended early, which is a bug")))
    })
}
