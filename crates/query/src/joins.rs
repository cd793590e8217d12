//! Point-in-time joins: add to each row of a spine the newest record of a feature group as of the row's cut-off.
//!
//! Training data must not contain values from after the moment that a label describes. This join is also called an
//! "as-of join" or "point-in-time correct join".
//!
//! `docs/adr/0004-point-in-time-join.md` has the reasons for these rules. For a spine row with key `k` and cut-off `c`:
//!
//! 1. The join sees the events of `k` whose event time is at or before `c`. With `only_written_by_cut_off` they
//!    must also be written (by their stamp) at or before `c`.
//! 2. The newest version wins, by the same rules as in the online store: events with the stamp of the last visible
//!    reset or an earlier one are ignored, and among the others the version wins that no other supersedes. Imported
//!    rows are ignored if their event time is at or before that of a reset, whenever they were written.
//! 3. If the newest version is a soft delete, or is older than the look-back before `c`, there is no record.
//! 4. Without a record, a key or a cut-off, the features are null. The result has each spine row once, in the same
//!    order.
//!
//! Invariants: PIT-1 (nothing from after the cut-off) and PIT-2 (nothing newer left out).
//!
//! A block of the spine is indexed, and the history streams past it in any order. A spine of several blocks is spilled and
//! joined in the order of the record identifier (`docs/adr/0029-streaming-join.md`). So memory depends on the length of
//! neither.
//!
//! * `request` finds the feature groups of a request, `plan` opens their tables, and `history` scans them.
//! * `operator` is the join in DataFusion's plan, and `table_function` its name in SQL.
//! * `execution` runs it: in `blocks` that fit into memory, and with `sorted_join` in the order of the identifier.
//!   `finished_groups` holds or spills the results of a block.
//! * `lookups`, `resets`, `candidates` and `group_join` join one block: pure computation over Arrow batches.
//! * `distributed` lets other query services scan shares of a history, for which they run `partial`.
//! * `baselines` samples the result of a training set that is saved.

use std::sync::Arc;

use arrow::error::ArrowError;
use granary_offline_store::AsOf;
use granary_types::FeatureGroup;
use thiserror::Error as ThisError;

mod baselines;
mod blocks;
mod candidates;
mod cut_off;
mod distributed;
mod environment;
mod event;
mod execution;
mod finished_groups;
mod group_join;
mod history;
mod key_conversion;
mod key_index;
mod key_ranges;
mod lookups;
mod operator;
#[cfg(test)]
mod oracle_tests;
mod output_names;
mod partial;
mod plan;
mod request;
mod resets;
mod sorted_join;
mod spill;
mod spine;
mod spine_reader;
mod table_function;

pub(crate) use baselines::Baselines;
pub(crate) use distributed::{PartialJoinRunner, worker};
pub(crate) use environment::JoinEnvironment;
pub(crate) use operator::PointInTimeJoinExec;
pub(crate) use partial::run_partial;
pub(crate) use plan::JoinPlan;
pub(crate) use request::{joined_groups, joins_of};
pub(crate) use spill::open as open_temporary_file;
pub(crate) use spine::{JOINED_BATCH_ROWS, batch_bytes, column_indexes, plain_type};
pub(crate) use table_function::JoinFunction;

/// The name of the history in error messages.
const HISTORY: &str = "the feature group's history";

/// The columns of offline tables that say when and how an event was written. No feature may have these names.
pub mod provenance {
    /// Event time, `timestamp(us, UTC)`, rounded down.
    pub const EVENT_TIME: &str = "granary_event_time";
    /// The nanoseconds of the event time within its microsecond, 0 to 999.
    pub const EVENT_NANOS: &str = "granary_event_nanos";
    /// The write stamp, `bigint`.
    pub const WRITE_STAMP: &str = "granary_write_stamp";
    /// `put`, `delete` or `reset`.
    pub const OPERATION: &str = "granary_operation";
    /// The event's sequence number in its change log; null in imported rows.
    pub const SEQUENCE: &str = "granary_sequence";
    /// All of these columns.
    pub const ALL: [&str; 5] = [EVENT_TIME, EVENT_NANOS, WRITE_STAMP, OPERATION, SEQUENCE];
}

/// The reason why a join fails.
#[derive(Debug, ThisError)]
pub enum Error {
    /// A column does not exist.
    #[error("{of} has no column {column:?}")]
    MissingColumn {
        /// Spine or history.
        of: &'static str,
        /// The requested name.
        column: String,
    },
    /// Several columns match a name.
    #[error("{of} has more than one column {column:?}, give one of them another name")]
    AmbiguousColumn {
        /// Spine or history.
        of: &'static str,
        /// The requested name.
        column: String,
    },
    /// The cut-off column has a type that is no time.
    #[error("cut-off column {column:?} must be a timestamp, ISO-8601 text or Unix seconds, got type {data_type}")]
    CutOffType {
        /// Its name.
        column: String,
        /// Its type.
        data_type: String,
    },
    /// A cut-off cannot be parsed.
    #[error("cut-off column {column:?} has an invalid value: {reason}")]
    CutOffValue {
        /// Its name.
        column: String,
        /// What is wrong with the value.
        reason: String,
    },
    /// The spine's key cannot be a record identifier.
    #[error("spine column {column:?} of type {data_type} cannot be compared with record identifiers of type {wanted}")]
    KeyType {
        /// Its name.
        column: String,
        /// Its type.
        data_type: String,
        /// The type of record identifiers.
        wanted: String,
    },
    /// The spine's key is a float that may stand for several identifiers.
    #[error(
        "spine column {column:?} of type {data_type} has the key {number}, which is no whole number or may have lost \
         digits: give the keys as integers or texts"
    )]
    KeyValue {
        /// Its name.
        column: String,
        /// Its type.
        data_type: String,
        /// The key.
        number: f64,
    },
    /// Two output columns would have the same name.
    #[error("the join would give two columns called {column:?}: rename it in the spine, or join the feature only once")]
    DuplicateOutput {
        /// The name.
        column: String,
    },
    /// The history has rows that an offline table cannot have.
    #[error("history is damaged: {reason}")]
    Damaged {
        /// What is wrong.
        reason: String,
    },
    /// An Arrow computation failed.
    #[error("compute over arrow arrays")]
    Arrow(#[from] ArrowError),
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
    /// The spine's column that has the record identifier.
    pub(crate) key_column: String,
    /// The history's column that has the record identifier: the group's record identifier feature.
    identifier: String,
    /// The features to join, in order.
    features: Vec<JoinedFeature>,
    /// Ignores records whose event time is more than this many seconds before the row's cut-off.
    look_back_seconds: Option<u64>,
    /// Ignores events that were written after the row's cut-off.
    only_written_by_cut_off: bool,
}

/// A feature and the name of its output column.
#[derive(Debug, Clone, PartialEq, Eq)]
struct JoinedFeature {
    /// The name of the history's column.
    feature: String,
    /// The name of the output column.
    output: String,
}
