//! Converts between Arrow columns and the values of features.
//!
//! `from_arrow` has the rules of a put, for streams that clients send. `from_files` adds the more lenient rules of files.
//! `stored` has the one Arrow type of each feature, which online reads and the offline tables share.

mod from_arrow;
mod from_files;
mod stored;
mod to_json;

pub use from_arrow::{count_rows, input_columns, parse_columns, put_columns};
pub use from_files::{FeatureValues, convert_value, features_of, listed, missing_features, values_of};
pub use stored::{
    arrow_type, counted_len_at, event_times_of, identifier_at, record_keys, scalar_at, to_array, value_at,
};
