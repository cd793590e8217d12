//! Converts between Arrow columns and the values of features.
//!
//! `from_arrow` has the rules of a put, for streams that clients send. `stored` has the one Arrow type of each feature, which
//! online reads and the offline tables share. `granary-ingest` adds the more lenient rules of files.

mod from_arrow;
mod stored;
mod to_json;

pub use from_arrow::{count_rows, input_columns, parse_columns, put_columns};
pub use stored::{
    arrow_type, counted_len_at, event_times_of, identifier_at, record_keys, scalar_at, to_array, value_at,
};
