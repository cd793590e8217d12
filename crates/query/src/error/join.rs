//! The errors of point-in-time joins.

use arrow::error::ArrowError;
use granary_types::EventTime;
use thiserror::Error as ThisError;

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
    #[error(
        "cut-off column {column:?} must be a timestamp, a date, ISO-8601 text or Unix seconds, got type {data_type}"
    )]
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
    /// The spine's key was read from texts as floats, but the identifiers are texts.
    #[error(
        "spine column {column:?} has texts such as 5.0 or NaN, which were read as floats, but the record identifiers are \
         texts: name the column with --key to keep its texts, or give the labels as Parquet"
    )]
    KeyTextsLost {
        /// Its name.
        column: String,
    },
    /// Two output columns would have the same name.
    #[error("the join would give two columns called {column:?}: rename it in the spine, or join the feature only once")]
    DuplicateOutput {
        /// The name.
        column: String,
    },
    /// A row may need an event that retention has removed.
    #[error(
        "the retention of feature group {group:?} has removed the events up to {removed_until}, and the row with the \
         cut-off {cut_off} may need one of them: leave out older labels, and set a look-back that ends after that time"
    )]
    BeyondRetention {
        /// Its name.
        group: String,
        /// The latest event time that was removed.
        removed_until: EventTime,
        /// The row's cut-off.
        cut_off: EventTime,
    },
    /// The features of a row depend on which of several imported rows is taken, or on values that another program has
    /// replaced.
    #[error(transparent)]
    Undecidable(granary_offline_store::Error),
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
