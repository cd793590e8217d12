//! The traits of the SQL engine.

use std::fmt::Debug;

use granary_proto::v1::{DefinitionFile, ExportDefinitionsResponse};
use granary_row::columns::Column;
use granary_types::Error;
use granary_types::computed::{Expression, Variable};

use crate::plan::{Plan, Scope, Store};

/// Parses definitions and plans expressions. Both take milliseconds, so call them on a blocking thread.
pub trait Engine: Debug + Send + Sync {
    /// Checks the statements in some files, and returns the commands that give their definitions to the store.
    ///
    /// # Errors
    /// `Invalid`, `NotFound`, `InUse` and `LimitExceeded`, with file, line and column; those of the store's access.
    fn plan(&self, store: &Store<'_>, files: &[DefinitionFile], scope: Scope) -> Result<Plan, Error>;

    /// Writes the statements of all definitions that the caller may describe.
    ///
    /// # Errors
    /// Those of the store's access.
    fn export(&self, store: &Store<'_>) -> Result<ExportDefinitionsResponse, Error>;

    /// Plans expressions that [`Self::plan`] has returned.
    ///
    /// # Errors
    /// `Invalid` if this build does not know a function, or would give a result another type.
    fn compile(&self, expressions: &[Expression]) -> Result<Box<dyn Program>, Error>;
}

/// Planned expressions.
pub trait Program: Debug + Send + Sync {
    /// Evaluates all expressions. `inputs` has a column of `rows` values for each of the [`variables_of`] the
    /// expressions. The result of a row does not depend on the other rows.
    ///
    /// # Errors
    /// `Internal` if the inputs do not fit the variables. An error in a row only makes its result null.
    fn evaluate(&self, inputs: Vec<Column>, rows: usize) -> Result<Evaluated, Error>;

    /// As [`Self::evaluate`]. A slow program calls `check` between parts of the rows, with the bytes of the results so far.
    ///
    /// # Errors
    /// As [`Self::evaluate`], and those of `check`.
    fn evaluate_checked(
        &self,
        inputs: Vec<Column>,
        rows: usize,
        _check: &dyn Fn(usize) -> Result<(), Error>,
    ) -> Result<Evaluated, Error> {
        self.evaluate(inputs, rows)
    }
}

/// The results of a [`Program`].
#[derive(Debug, Default)]
pub struct Evaluated {
    /// One for each expression, with the expression's index as its ordinal. All numbers are finite.
    pub columns: Vec<Column>,
    /// How many values are null because of an error, such as a division by zero, an overflow or NaN.
    pub errors: u64,
}

/// The variables of some expressions, each once, in the order of their first use.
pub fn variables_of(expressions: &[Expression]) -> Vec<Variable> {
    let mut seen = std::collections::HashSet::new();
    expressions.iter().flat_map(|it| &it.variables).filter(|variable| seen.insert(*variable)).cloned().collect()
}

/// The engine of a process without SQL, which refuses all definitions and expressions.
#[derive(Debug, Clone, Copy)]
pub struct NoEngine;

const NO_ENGINE: &str = "this process evaluates no SQL: call a router that has the feature `offline`, or give the settings of \
                         a direct client a `granary_query::SqlEngine`";

impl Engine for NoEngine {
    fn plan(&self, _: &Store<'_>, _: &[DefinitionFile], _: Scope) -> Result<Plan, Error> {
        Err(Error::invalid(NO_ENGINE))
    }

    fn export(&self, _: &Store<'_>) -> Result<ExportDefinitionsResponse, Error> {
        Err(Error::invalid(NO_ENGINE))
    }

    fn compile(&self, expressions: &[Expression]) -> Result<Box<dyn Program>, Error> {
        if expressions.is_empty() { Ok(Box::new(Self)) } else { Err(Error::invalid(NO_ENGINE)) }
    }
}

impl Program for NoEngine {
    fn evaluate(&self, _: Vec<Column>, _: usize) -> Result<Evaluated, Error> {
        Ok(Evaluated::default())
    }
}
