//! Converts Arrow columns to the values of features.
//!
//! `from_arrow` has the rules of a put, for streams that clients send. `from_files` adds the more lenient rules of files.

mod from_arrow;
mod from_files;

pub use from_arrow::{count_rows, parse_columns, put_columns};
pub use from_files::{FeatureValues, features_of, values_of};
