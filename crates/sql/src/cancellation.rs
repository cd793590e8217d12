//! The flag that cancels a query.
//!
//! DataFusion plans and computes in long steps that wait for nothing, so they have to look at this flag: the rules of
//! [`planning`], the functions of window `frames`, and the [operators](crate::rules::cancellable_operators).

pub(crate) mod frames;
pub mod planning;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::error::{DataFusionError, Result};

tokio::task_local! {
    /// That of the query that is being planned or polled.
    static CURRENT: Cancellation;
}

/// Cancels one query. Clones belong to the same query.
#[derive(Debug, Clone, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// Makes all operators of the query fail at their next batch.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Lets the planner and the functions that run in `query` see this cancellation.
    pub fn scope<F: Future>(&self, query: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), query)
    }

    /// The same for one step of a query.
    pub(crate) fn sync_scope<T>(self, step: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self, step)
    }

    /// # Errors
    /// Once the query is cancelled.
    pub(crate) fn check(&self) -> Result<()> {
        if self.0.load(Ordering::Relaxed) {
            return Err(DataFusionError::Execution("the query was cancelled".to_owned()));
        }
        Ok(())
    }
}

/// Fails if the present query was cancelled. Operators that become functions also call this for their types: the
/// planner asks for these types so often that one of its steps can take hours for a long chain of operators.
pub(crate) fn check_cancelled() -> Result<()> {
    CURRENT.try_with(Cancellation::check).unwrap_or(Ok(()))
}
