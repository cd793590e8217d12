//! Statistics of features, their drift from training sets, and the results of expectations
//! (`docs/internals/adr/0032-statistics.md`).
//!
//! A [`Profiler`] follows the commits of an offline table. It reads the new rows, or a sample if they are many, and
//! merges them into sketches: one series by hour of event time, and one by write time. It compares samples of the recent puts
//! and of what the nodes have served with the samples that training sets have left ([`RowSampler`]).
//!
//! * `sample`, `numbers`, `sketch`, `row_sampler`, `comparison` and `profile` only compute.
//! * `scan` reads a table, `baselines` the catalog, and `served` and `freshness` the nodes.
//! * `store` keeps the results in the warehouse, and `update` brings them up to date. They can always be computed again
//!   from the table, so any process may do that, and may be killed meanwhile.
//! * `training_samples` keeps the samples of training sets, from which an erased record can be removed.

mod baselines;
mod comparison;
mod freshness;
mod hourly;
mod numbers;
mod patches;
mod profile;
mod profiler;
mod reverts;
mod row_sampler;
mod sample;
mod scan;
mod served;
mod sketch;
mod store;
mod training_samples;
mod update;

use granary_runtime::Runtime;
use granary_types::{ErrorKind, with_causes};

pub use freshness::{age_text, judge_freshness};
pub use granary_drift::ROWS_MIN;
pub use hourly::{hourly_rows, hourly_schema};
pub use profiler::{ProfileOptions, Profiler, update_statistics};
pub use row_sampler::RowSampler;
pub use sample::observed;
pub use store::StatisticsStore;

const HOUR_US: i64 = 3_600_000_000;
const DAY_US: i64 = 24 * HOUR_US;

/// Why statistics cannot be computed or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The table or the object store returned an error.
    #[error("read or write statistics")]
    Table(#[from] granary_offline_store::Error),
    /// An object is gone, because the statistics were replaced or deleted meanwhile.
    #[error("statistics were replaced while they were read: object={0}")]
    Missing(String),
    /// Stored bytes cannot be decoded.
    #[error("statistics are damaged: {0}")]
    Damaged(String),
    /// The requested training set has no statistics of the group.
    #[error("there is no training set {0:?} with a sample of this feature group")]
    NoBaseline(String),
    /// A computation panicked.
    #[error("the computation of statistics ended early, which is a bug")]
    TaskDied,
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::NotFound { path, .. } => Self::Missing(path),
            error => Self::Table(error.into()),
        }
    }
}

impl From<arrow::error::ArrowError> for Error {
    fn from(error: arrow::error::ArrowError) -> Self {
        Self::Table(error.into())
    }
}

impl From<datasketches::error::Error> for Error {
    fn from(error: datasketches::error::Error) -> Self {
        Self::Damaged(error.to_string())
    }
}

impl From<Error> for granary_types::Error {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Table(error) => error.kind(),
            Error::Missing(_) => ErrorKind::Unavailable,
            Error::Damaged(_) => ErrorKind::Corrupt,
            Error::NoBaseline(_) => ErrorKind::NotFound,
            Error::TaskDied => ErrorKind::Internal,
        };
        Self::new(kind, with_causes(&error))
    }
}

/// Runs CPU work on a blocking thread.
async fn compute<T: Send + 'static>(
    runtime: &Runtime,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    runtime.blocking(work).await.map_err(|_| Error::TaskDied)?
}

/// The start of the period of this length that a time is in.
fn floor(time_us: i64, period_us: i64) -> i64 {
    time_us.saturating_sub(time_us.rem_euclid(period_us))
}
