//! Parses and formats the ARNs of feature groups.

use granary_types::feature_group::check_name;

use crate::Settings;

/// The ARN of a feature group. The name keeps its case, as on AWS.
pub(super) fn arn_of(settings: &Settings, name: &str) -> String {
    format!("arn:aws:sagemaker:{}:{}:feature-group/{name}", settings.region, settings.account_id)
}

/// The name in a name or an ARN, or `None` if it is neither. The account and region of an ARN are not compared with
/// this deployment's: one deployment is one account, and code that moves here from AWS keeps its ARNs.
pub(super) fn name_of(name_or_arn: &str) -> Option<&str> {
    let name = match name_or_arn.strip_prefix("arn:aws") {
        Some(rest) => name_in_arn(rest)?,
        None => name_or_arn,
    };
    check_name("feature group", name).is_ok().then_some(name)
}

/// `rest` follows `arn:aws`: `[a-z\-]*:sagemaker:[a-z0-9\-]*:[0-9]{12}:feature-group/NAME`.
fn name_in_arn(rest: &str) -> Option<&str> {
    resource_in_arn(rest)?.strip_prefix("feature-group/")
}

/// The resource in an ARN of SageMaker; `rest` follows `arn:aws`.
pub(super) fn resource_in_arn(rest: &str) -> Option<&str> {
    let mut parts = rest.splitn(5, ':');
    let (partition, service) = (parts.next()?, parts.next()?);
    let (region, account, resource) = (parts.next()?, parts.next()?, parts.next()?);
    let is_valid = partition.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
        && service == "sagemaker"
        && region.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        && account.len() == 12
        && account.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then_some(resource)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_arns_are_parsed() {
        let settings = Settings::default();
        let arn = arn_of(&settings, "FG-online-1");
        assert_eq!(arn, "arn:aws:sagemaker:us-east-1:000000000000:feature-group/FG-online-1");
        assert_eq!(name_of(&arn), Some("FG-online-1"));
        assert_eq!(name_of("fg"), Some("fg"));
        for text in ["", "a/b", "arn:aws:sagemaker:us-east-1:1:feature-group/a", "arn:aws:s3:::b", "fg-"] {
            assert_eq!(name_of(text), None, "{text:?}");
        }
    }
}
