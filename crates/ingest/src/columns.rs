//! Converts between Arrow columns and the values of features: the rules of `granary-columns`, and the more lenient rules of files.

mod from_files;

pub use from_files::{
    FeatureValues, convert_value, features_of, listed, missing_features, respell_integers, values_of,
};
pub use granary_columns::*;
