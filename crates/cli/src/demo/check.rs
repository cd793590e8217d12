//! Comparisons that return a description of the difference.

use std::fmt::Debug;

use granary_proto::v1::{FeatureValue, value};

use super::input::{Input, Row};

/// Compares a value with the expected one.
pub(super) fn equal<T: PartialEq + Debug>(what: &str, got: T, expected: T) -> Result<(), String> {
    if got == expected { Ok(()) } else { Err(format!("{what}: got {got:?}, expected {expected:?}")) }
}

/// Compares two means, whose sums may have been added in different orders.
pub(super) fn close(what: &str, got: Option<f64>, expected: Option<f64>) -> Result<(), String> {
    match (got, expected) {
        (None, None) => Ok(()),
        (Some(got), Some(expected)) if (got - expected).abs() <= 1e-9 * expected.abs().max(1.0) => Ok(()),
        (got, expected) => Err(format!("{what}: got {got:?}, expected {expected:?}")),
    }
}

/// Compares a record with the texts that were put, in the order of the features.
pub(super) fn same_record(input: &Input, row: &Row, got: &[FeatureValue]) -> Result<(), String> {
    let expected: Vec<(&str, &str)> = row.present().map(|(index, text)| (input.features[index].0, text)).collect();
    let got: Vec<(&str, &str)> = got.iter().map(|feature| (feature.name.as_str(), text(feature))).collect();
    equal(input.id(row), got, expected)
}

fn text(feature: &FeatureValue) -> &str {
    match feature.value.as_ref().and_then(|value| value.kind.as_ref()) {
        Some(value::Kind::Text(text)) => text,
        _ => "(not a text)",
    }
}
