//! The settings of jobs.

/// The settings of a [`JobService`](crate::JobService).
#[derive(Debug, Clone)]
pub struct Settings {
    /// The most jobs that one process runs at a time. Further jobs are refused as overloaded.
    pub jobs_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self { jobs_max: 16 }
    }
}
