//! `Tag`: its constraints and rules, and the feature group that a tagged ARN names.

use std::collections::{BTreeMap, BTreeSet};

use granary_types::feature_group::TAG_COUNT_MAX;
use granary_types::{Error, ErrorKind};
use serde::{Deserialize, Serialize};

use super::arn;
use super::constraints::{RESOURCE_ARN, TAG_TEXT, Violations};
use super::error::{AwsError, ErrorModel, message_of};

/// `Tag`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Tag {
    pub(super) key: Option<String>,
    pub(super) value: Option<String>,
}

/// A group's tags in a response, sorted by key.
pub(super) fn to_list(tags: &BTreeMap<String, String>) -> Vec<Tag> {
    tags.iter().map(|(key, value)| Tag { key: Some(key.clone()), value: Some(value.clone()) }).collect()
}

/// Checks the constraints of a list of tags.
pub(super) fn check(tags: &[Tag], violations: &mut Violations) {
    violations.count("tags", tags.len(), 0, TAG_COUNT_MAX);
    for (index, tag) in tags.iter().enumerate() {
        for (member, text, least, most) in [("key", &tag.key, 1, 128), ("value", &tag.value, 0, 256)] {
            let field = format!("tags.{}.member.{member}", index + 1);
            if let Some(text) = violations.required(&field, text) {
                violations.length(&field, text, least, most);
                violations.pattern(&field, text, TAG_TEXT);
            }
        }
    }
}

/// Checks the rules of tags: keys are unique, and do not begin with AWS's reserved prefix.
pub(super) fn check_keys(tags: &[Tag]) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for key in tags.iter().filter_map(|tag| tag.key.as_deref()) {
        if key.get(..4).is_some_and(|prefix| prefix.eq_ignore_ascii_case("aws:")) {
            return Err(format!("tag key {key:?} begins with \"aws:\", which is reserved"));
        }
        if !seen.insert(key) {
            return Err(format!("tag key {key:?} is given twice"));
        }
    }
    Ok(())
}

/// Checks the constraints of the ARN of a tagged resource.
pub(super) fn check_arn<'a>(arn: &'a Option<String>, violations: &mut Violations) -> Option<&'a String> {
    let arn = violations.required("resourceArn", arn)?;
    violations.length("resourceArn", arn, 0, 256);
    violations.pattern("resourceArn", arn, RESOURCE_ARN);
    Some(arn)
}

/// The name of the feature group with this ARN. No other resources have tags here.
pub(super) fn group_of_arn(arn: &str) -> Result<String, AwsError> {
    let name = arn::name_of(arn).filter(|_| arn.starts_with("arn:"));
    name.map(str::to_owned).ok_or_else(|| {
        AwsError::invalid(
            ErrorModel::ControlPlane,
            format!("Granary keeps tags of feature groups, and {arn:?} is the ARN of none"),
        )
    })
}

/// The error of an operation on tags. AWS's service model does not declare `ResourceNotFound` for them.
pub(super) fn tag_error(error: Error) -> AwsError {
    match error.kind {
        ErrorKind::NotFound => {
            AwsError::constraints(ErrorModel::ControlPlane, message_of(ErrorModel::ControlPlane, error))
        }
        _ => AwsError::from_error(ErrorModel::ControlPlane, error),
    }
}
