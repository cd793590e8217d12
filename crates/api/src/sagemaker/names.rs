//! Checks the names of feature groups in requests.

use percent_encoding::percent_decode_str;

use super::arn::name_of;
use super::constraints::{NAME_OR_ARN, Violations};
use super::error::{AwsError, ErrorModel};

/// Checks the constraints of a member that contains a name or an ARN, and returns the name.
pub(super) fn checked_name(model: ErrorModel, field: &str, text: &str) -> Result<String, AwsError> {
    let mut violations = Violations::default();
    if model == ErrorModel::ControlPlane {
        violations.length(field, text, 1, 256);
        violations.pattern(field, text, NAME_OR_ARN);
    } else {
        check_runtime_name(field, text, &mut violations);
    }
    violations.finish(model)?;
    Ok(name_of(text).expect("it matches the pattern").to_owned())
}

/// The group's name in the required member `FeatureGroupName` of the control plane.
pub(super) fn required_name(name_or_arn: &Option<String>) -> Result<String, AwsError> {
    let mut violations = Violations::default();
    let given = violations.required("featureGroupName", name_or_arn).cloned().unwrap_or_default();
    violations.finish(ErrorModel::ControlPlane)?;
    checked_name(ErrorModel::ControlPlane, "featureGroupName", &given)
}

/// Checks a name or ARN by the constraints of the runtime.
pub(super) fn check_runtime_name(field: &str, text: &str, violations: &mut Violations) {
    violations.length(field, text, 1, 150);
    violations.pattern(field, text, NAME_OR_ARN);
}

/// The group's name in a path segment that is not decoded.
pub(super) fn name_in_segment(model: ErrorModel, segment: &str) -> Result<String, AwsError> {
    let text = percent_decode_str(segment)
        .decode_utf8()
        .map_err(|_| AwsError::invalid(model, "the feature group's name in the path is not UTF-8"))?;
    checked_name(model, "featureGroupName", &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arns_in_paths_are_decoded() {
        let encoded = "arn%3Aaws%3Asagemaker%3Aus-east-1%3A123456789012%3Afeature-group%2Fmy-fg";
        assert_eq!(name_in_segment(ErrorModel::Runtime, encoded).as_deref(), Ok("my-fg"));
        assert!(name_in_segment(ErrorModel::Runtime, "a%20b").is_err());
    }
}
