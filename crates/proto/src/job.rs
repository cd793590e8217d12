//! The words for the kinds and states of jobs, and their errors.

use granary_types::Error;

use crate::convert::{kind_code, kind_of_code};
use crate::v1::{JobError, JobKind, JobProgress, JobState};

impl JobKind {
    /// A word such as `load`, for people and as a label of metrics.
    pub fn word(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Load => "load",
            Self::Purge => "purge",
            Self::Drop => "drop",
            Self::Revert => "revert",
            Self::Optimize => "optimize",
            Self::Vacuum => "vacuum",
            Self::Verify => "verify",
            Self::Run => "run",
            Self::Backfill => "backfill",
        }
    }
}

impl JobState {
    /// A word such as `running`, for people and as a label of metrics.
    pub fn word(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

impl JobProgress {
    /// The count of the step for people, such as `20 of 50 rows`; empty if the step counts nothing.
    pub fn count_text(&self) -> String {
        match self {
            Self { unit, .. } if unit.is_empty() => String::new(),
            Self { done, total: 0, unit, .. } => format!("{done} {unit}"),
            Self { done, total, unit, .. } => format!("{done} of {total} {unit}"),
        }
    }
}

impl From<Error> for JobError {
    fn from(error: Error) -> Self {
        Self { kind: kind_code(error.kind).to_owned(), message: error.message }
    }
}

impl From<JobError> for Error {
    fn from(error: JobError) -> Self {
        Self::new(kind_of_code(&error.kind), error.message)
    }
}
