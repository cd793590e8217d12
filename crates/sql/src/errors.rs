//! Converts DataFusion's errors to the kinds and messages that callers get.

mod messages;

use arrow::error::ArrowError;
use datafusion::error::DataFusionError;
use granary_types::{ErrorKind, damage, outage, with_causes};

/// How to write a query whose subquery DataFusion cannot turn into a join.
pub(crate) const ADVICE: &str = "write a join, with GROUP BY or row_number() if it needs them";

/// Part of the message for values that are too large whatever else runs, so that a retry cannot help.
pub(crate) const NEVER_FITS: &str = "too large for query.memory_limit:";

/// Converts a DataFusion error by its kind. An error of Granary that DataFusion passed on is returned unchanged.
pub fn of_datafusion(error: &DataFusionError) -> granary_types::Error {
    let root = error.find_root();
    if let DataFusionError::External(source) = root
        && let Some(ours) = source.downcast_ref::<granary_types::Error>()
    {
        return ours.clone();
    }
    // The reader of Parquet files would call the file damaged.
    if let Some(failure) = of_object_store(error) {
        return failure;
    }
    let kind = match root {
        DataFusionError::SQL(..)
        | DataFusionError::Plan(_)
        | DataFusionError::SchemaError(..)
        | DataFusionError::NotImplemented(_)
        | DataFusionError::Configuration(_)
        | DataFusionError::Execution(_) => ErrorKind::Invalid,
        DataFusionError::ArrowError(error, _) => of_arrow(error),
        DataFusionError::ResourcesExhausted(message) if message.contains(NEVER_FITS) => ErrorKind::Invalid,
        DataFusionError::ResourcesExhausted(_) => ErrorKind::Overloaded,
        DataFusionError::ObjectStore(_) | DataFusionError::IoError(_) => ErrorKind::Unavailable,
        DataFusionError::ParquetError(error) => match messages::failed_condition(&error.to_string()) {
            Some(message) => return granary_types::Error::invalid(messages::for_users(&message)),
            None if is_cast_error(&error.to_string()) => ErrorKind::Invalid,
            None => ErrorKind::Corrupt,
        },
        _ => ErrorKind::Internal,
    };
    let message = root.strip_backtrace();
    // DataFusion reports types that a function does not take as errors of several kinds, including internal ones.
    let kind = if messages::is_type_mismatch(&message) || messages::invalid_regex(&message).is_some() {
        ErrorKind::Invalid
    } else {
        kind
    };
    granary_types::Error::new(kind, messages::for_users(&message))
}

/// One sentence, if the cause of an error is an object store that is unavailable or refuses access, or a damaged file.
pub fn of_object_store(error: &dyn std::error::Error) -> Option<granary_types::Error> {
    let text = with_causes(error);
    if let Some(path) = damage::find_path(&text) {
        return Some(granary_types::Error::new(ErrorKind::Corrupt, damage::sentence(path)));
    }
    let sentence = outage::find(&text).map(str::to_owned).or_else(|| outage::refusal_with_path(&text))?;
    Some(granary_types::Error::new(ErrorKind::Unavailable, sentence))
}

/// Whether the Parquet reader failed because a value has not the type that the query asks for.
fn is_cast_error(message: &str) -> bool {
    ["CastError", "ParseError", "Cast error", "Parser error"].iter().any(|kind| message.contains(kind))
}

fn of_arrow(error: &ArrowError) -> ErrorKind {
    match error {
        // The query computes something that is impossible with its data, such as a cast or a division.
        ArrowError::ComputeError(_)
        | ArrowError::DivideByZero
        | ArrowError::ArithmeticOverflow(_)
        | ArrowError::CastError(_)
        | ArrowError::ParseError(_)
        | ArrowError::InvalidArgumentError(_) => ErrorKind::Invalid,
        // In a query, Arrow only does I/O to spill.
        ArrowError::IoError(..) => ErrorKind::Overloaded,
        _ => ErrorKind::Internal,
    }
}
