//! The Cargo features that a build can lack.

/// The message for something that needs a feature which this build lacks.
pub(crate) fn lacks(feature: &str) -> String {
    format!("this build of Granary lacks the feature `{feature}`")
}
