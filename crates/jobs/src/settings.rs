//! The settings of jobs.

/// The settings of a [`JobService`](crate::JobService).
#[derive(Debug, Clone)]
pub struct Settings {
    /// The limit of the jobs that one process runs at a time. Guaranteed [permits](granary_query::Permits) can double it.
    pub jobs_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self { jobs_max: 16 }
    }
}
