//! Scheduled views: queries whose results become features at regular times (`docs/reference/scheduled-views.md`).
//!
//! A *run* is identified by its *end*, a multiple of the period in seconds since the Unix epoch.

use crate::{FeatureGroupId, FeatureOrdinal};

/// The name of the feature that has the end of a row's run. It is null in the row of a key that has left the result.
pub const PERIOD_END: &str = "period_end";

/// What makes a feature group a scheduled view. The group's first features are the columns of the query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledView {
    /// The statement that has created this version of the view.
    pub sql: String,
    /// The query of that statement.
    pub query: String,
    /// The time between two runs, at least 1.
    pub period_seconds: u32,
    /// How long after its end a run is due; at least the delay of each view among the inputs.
    pub delay_seconds: u32,
    /// The end of the first run, if the statement sets it.
    pub since: Option<i64>,
    /// What the query reads, and then all that these inputs read.
    pub inputs: Vec<ViewInput>,
    /// The principal that has created this version, for whom the runs count; empty without authentication.
    pub created_by: String,
}

/// A feature group or a version of a scheduled view that a scheduled view reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewInput {
    /// The id of the group.
    pub group: FeatureGroupId,
    /// The name of the group, without a version.
    pub name: String,
    /// The features that are read. The query sees no others.
    pub features: Vec<FeatureOrdinal>,
    /// False for the input of an input.
    pub is_direct: bool,
}

impl ScheduledView {
    /// The time between two runs, in seconds.
    pub fn period(&self) -> i64 {
        self.period_seconds.into()
    }

    /// The last end at or before a time.
    pub fn end_until(&self, time: i64) -> i64 {
        time - time.rem_euclid(self.period())
    }

    /// The first end at or after a time.
    pub fn end_from(&self, time: i64) -> i64 {
        self.end_until(time + self.period() - 1)
    }

    /// When a run is due. That is also the event time of its rows.
    pub fn due_at(&self, end: i64) -> i64 {
        end + i64::from(self.delay_seconds)
    }

    /// The end of the last run that is due at a time in milliseconds since the Unix epoch.
    pub fn last_due(&self, now_ms: u64) -> i64 {
        self.end_until((now_ms / 1_000).cast_signed() - i64::from(self.delay_seconds))
    }

    /// The inputs that the query names.
    pub fn direct_inputs(&self) -> impl Iterator<Item = &ViewInput> {
        self.inputs.iter().filter(|input| input.is_direct)
    }
}
