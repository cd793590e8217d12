//! Point-in-time joins: add to each row of a spine the newest record of a feature group as of the row's cut-off.
//!
//! Training data must not contain values from after the moment that a label describes. This join is also called an
//! "as-of join" or "point-in-time correct join".
//!
//! A row gets what an online read at its cut-off would have returned, had every event arrived at its event time (TS-1).
//! `docs/internals/adr/0004-point-in-time-join.md` has the reasons. For a spine row with key `k` and cut-off `c`:
//!
//! 1. The join sees the events of `k` whose event time is at or before `c`, and that no revert has taken back.
//! 2. Each feature has the newest event that sets it. A hard delete hides the older events, as it does online.
//! 3. If that event is a delete, has expired at `c`, or is older than the look-back before `c`, the feature is null.
//! 4. Without a record, a key or a cut-off, the features are null. The result has each spine row once, in the same
//!    order.
//!
//! With `only_written_by_cut_off`, events and reverts count only from their write stamps on.
//!
//! Invariants: TS-1, PIT-1 (nothing from after the cut-off) and PIT-2 (nothing newer left out).
//!
//! A block of the spine is indexed, and the history streams past it in any order. A spine of several blocks is spilled and
//! joined in the order of the record identifier (`docs/internals/adr/0029-streaming-join.md`). So memory depends on the
//! length of neither.
//!
//! * `request` finds the feature groups of a request, `plan` opens their tables, and `history` scans them.
//! * `operator` is the join in DataFusion's plan, and `table_function` its name in SQL.
//! * `execution` runs it: in `blocks` that fit into memory, and with `sorted_join` in the order of the identifier.
//!   `finished_groups` holds or spills the results of a block.
//! * `lookups`, `hidden_events`, `candidates`, `feature_classes` and `group_join` join one block: pure computation over Arrow batches.
//! * `distributed` lets other query services scan shares of a history, for which they run `partial`.
//! * `composite_keys` adds their record identifiers to the spine.
//! * `result_columns` puts the features in the order of their positions, and fills in their defaults.
//! * `view_scan` reads the events of a window view from its source: for `view_join`, and through `view_source` for
//!   repairs.
//! * `computed_columns` evaluates the expressions of a feature service.
//! * `samples` samples the result of a training set that is saved.

use std::sync::Arc;

use granary_offline_store::{AsOf, RemovedHistory, Updates};
use granary_proto::signature::Output;
use granary_proto::v1::FeatureOutput;
use granary_types::FeatureGroup;

pub(crate) mod arrivals;
mod blocks;
mod candidates;
mod composite_keys;
mod computed_columns;
mod cut_off;
mod distributed;
mod environment;
mod event;
mod execution;
mod feature_classes;
mod finished_groups;
mod group_join;
mod hidden_events;
mod history;
mod key_conversion;
mod key_index;
mod key_ranges;
pub(crate) mod labels;
mod lookups;
mod operator;
#[cfg(test)]
mod oracle_tests;
mod output_names;
mod partial;
mod plan;
mod request;
mod result_columns;
mod samples;
mod sorted_join;
mod spill;
mod spine;
mod spine_reader;
mod table_function;
mod view_join;
mod view_scan;
mod view_source;

use composite_keys::CompositeKey;

pub use crate::error::join::Error;
pub(crate) use distributed::{PartialJoinRunner, worker};
pub(crate) use environment::JoinEnvironment;
pub(crate) use operator::PointInTimeJoinExec;
pub(crate) use partial::run_partial;
pub(crate) use plan::JoinPlan;
pub(crate) use request::{joined_groups, joins_of, note_uses, statement_of};
pub(crate) use result_columns::ResultColumns;
pub(crate) use samples::Samples;
pub(crate) use spine::{JOINED_BATCH_ROWS, batch_bytes, column_indexes, plain_type};
pub(crate) use table_function::JoinFunction;
pub(crate) use view_source::{SeenFiles, ViewTable, visit_events_of};

/// The name of the history in error messages.
const HISTORY: &str = "the feature group's history";

/// The columns of offline tables that say when and how an event was written. No feature may have these names.
pub mod provenance {
    pub use granary_offline_store::{
        EFFECTIVE_STAMP, EVENT_NANOS, EVENT_TIME, EXPIRES_AT, FEATURES, IS_ONLINE, OPERATION, REVERTED_STAMP, SEQUENCE,
        WRITE_STAMP,
    };

    /// The columns that describe an event. [`REVERTED_STAMP`] is only read for markers, and [`EFFECTIVE_STAMP`] only
    /// with `only_written_by_cut_off`.
    pub const ALL: [&str; 6] = [EVENT_TIME, EVENT_NANOS, WRITE_STAMP, OPERATION, SEQUENCE, EXPIRES_AT];
}

/// One feature group of the request with the options of its join.
pub(crate) struct JoinedGroup {
    pub(crate) group: Arc<FeatureGroup>,
    /// The version of its table; `None` for the newest.
    as_of: Option<AsOf>,
    pub(crate) spec: JoinSpec,
}

/// The options of the join with one feature group.
#[derive(Debug, Clone)]
pub(crate) struct JoinSpec {
    /// The spine's column that has the record identifier. For a composite key, the join adds this column to the spine.
    key_column: String,
    composite_key: Option<CompositeKey>,
    /// The history's column that has the record identifier: the group's record identifier feature.
    identifier: String,
    /// The features to join, in order.
    features: Vec<JoinedFeature>,
    /// Ignores records whose event time is more than this many seconds before the row's cut-off.
    look_back_seconds: Option<u64>,
    /// Ignores events that were written after the row's cut-off.
    only_written_by_cut_off: bool,
    /// With `only_written_by_cut_off`, a window view then only ignores the corrections of the events that were known.
    windows_include_late_events: bool,
    /// Also joins records that had expired at the row's cut-off.
    ignores_ttl: bool,
    /// The name of the feature group and what retention has removed from its table, if anything.
    removed: Option<(String, RemovedHistory)>,
    /// Only with `only_written_by_cut_off`: the name of the feature group and when other programs have changed its rows, if ever.
    updates: Option<(String, Updates)>,
    /// The feature group, if its table has patches or updates.
    patched: Option<Arc<FeatureGroup>>,
    signature: Signature,
}

impl JoinedGroup {
    /// The join of some `columns` of a group's table, which may be those of provenance, by the spine's column that is
    /// named like the record identifier feature. The columns keep their names. No permission is checked.
    pub(crate) fn of_columns(group: &Arc<FeatureGroup>, columns: &[&str]) -> Self {
        let identifier = group.record_identifier_feature().name.clone();
        let spec = JoinSpec {
            key_column: identifier.clone(),
            composite_key: None,
            identifier,
            features: columns.iter().copied().map(JoinedFeature::as_is).collect(),
            look_back_seconds: None,
            only_written_by_cut_off: false,
            windows_include_late_events: false,
            ignores_ttl: false,
            removed: None,
            updates: None,
            patched: None,
            signature: Signature::default(),
        };
        Self { group: Arc::clone(group), as_of: None, spec }
    }

    /// Lets a join of what was known at the cut-off also count the events that arrived later, if the group is a window view.
    pub(crate) fn include_late_events_in_windows(&mut self) {
        self.spec.windows_include_late_events = true;
    }

    /// The same join, which adds only the event time of each record, as the column `output`. Not for a window view. In a
    /// plan it must follow all joins of features.
    pub(crate) fn event_times(&self, output: String) -> Self {
        let features = vec![JoinedFeature { feature: provenance::EVENT_TIME.to_owned(), output }];
        let spec = JoinSpec { features, signature: Signature::default(), ..self.spec.clone() };
        Self { group: Arc::clone(&self.group), as_of: self.as_of, spec }
    }
}

impl JoinSpec {
    /// The names of the spine's columns with the key: one, or one for each part of a composite key.
    pub(crate) fn spine_columns(&self) -> Vec<&str> {
        self.composite_key.as_ref().map_or_else(|| vec![self.key_column.as_str()], |key| key.columns().collect())
    }

    /// The key as a request names it, such as `user+merchant`.
    fn key_name(&self) -> String {
        self.spine_columns().join("+")
    }
}

/// How a model gets the features of one join.
#[derive(Debug, Clone, Default)]
struct Signature {
    /// The role and the outputs of the request, with which the join can be repeated.
    role: String,
    requested: Vec<FeatureOutput>,
    /// One for each feature.
    outputs: Vec<Output>,
}

/// A feature and the name of its output column.
#[derive(Debug, Clone, PartialEq, Eq)]
struct JoinedFeature {
    /// The name of the history's column.
    feature: String,
    /// The name of the output column.
    output: String,
}

impl JoinedFeature {
    /// A column that keeps its name.
    fn as_is(name: &str) -> Self {
        Self { feature: name.to_owned(), output: name.to_owned() }
    }
}
