//! Checks the constraints of SageMaker's service model, and reports violations in AWS's words.
//!
//! botocore checks required members, types and minima before it sends a request. The server checks patterns, enums and
//! maxima.

use std::fmt::Display;

use granary_types::feature_group::check_name;

use super::arn;
use super::error::{AwsError, ErrorModel};

/// The longest value that a message repeats, in characters. AWS repeats all of it, even 350 KB.
const SHOWN_LEN_MAX: usize = 512;

/// A pattern of the service model, and the code that matches it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pattern {
    text: &'static str,
    matches: fn(&str) -> bool,
}

/// The name of a feature group or a feature.
pub(super) const NAME: Pattern =
    Pattern { text: "[a-zA-Z0-9]([_-]*[a-zA-Z0-9]){0,63}", matches: |text| check_name("feature group", text).is_ok() };
/// The name or ARN of a feature group.
pub(super) const NAME_OR_ARN: Pattern = Pattern {
    text: "(arn:aws[a-z\\-]*:sagemaker:[a-z0-9\\-]*:[0-9]{12}:feature-group/)?([a-zA-Z0-9]([_-]*[a-zA-Z0-9]){0,63})",
    matches: |text| arn::name_of(text).is_some(),
};
/// An encryption key of AWS KMS.
pub(super) const KMS_KEY: Pattern = Pattern {
    text: "[a-zA-Z0-9:/_-]*",
    matches: |text| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":/_-".contains(&byte)),
};
/// A location of an offline store.
pub(super) const S3_URI: Pattern = Pattern {
    text: "(https|s3)://([^/]+)/?(.*)",
    matches: |text| {
        let rest = text.strip_prefix("s3://").or_else(|| text.strip_prefix("https://"));
        rest.is_some_and(|rest| rest.chars().next().is_some_and(|first| first != '/'))
    },
};
/// An execution role.
pub(super) const ROLE_ARN: Pattern =
    Pattern { text: "arn:aws[a-z\\-]*:iam::\\d{12}:role/?[a-zA-Z_0-9+=,.@\\-_/]+", matches: is_role_arn };
/// The key or value of a tag.
pub(super) const TAG_TEXT: Pattern =
    Pattern { text: "([\\p{L}\\p{Z}\\p{N}_.:/=+\\-@]*)", matches: |text| text.chars().all(|c| is_text(c) || c == '@') };
/// The key or value of a feature's parameter.
pub(super) const PARAMETER_TEXT: Pattern =
    Pattern { text: "([\\p{L}\\p{Z}\\p{N}_.:/=+\\-]*)", matches: |text| text.chars().all(is_text) };
/// The ARN of a resource that can have tags.
pub(super) const RESOURCE_ARN: Pattern =
    Pattern { text: "arn:aws[a-z-]*:sagemaker:[a-z0-9-]*:[0-9]{12}:.+", matches: is_resource_arn };

/// Matches `[\p{L}\p{Z}\p{N}_.:/=+\-]`: white space except control characters.
fn is_text(c: char) -> bool {
    c.is_alphanumeric() || (c.is_whitespace() && !c.is_control()) || "_.:/=+-".contains(c)
}

fn is_resource_arn(text: &str) -> bool {
    text.strip_prefix("arn:aws").and_then(arn::resource_in_arn).is_some_and(|resource| !resource.is_empty())
}

fn is_role_arn(text: &str) -> bool {
    let Some(rest) = text.strip_prefix("arn:aws") else { return false };
    let Some((partition, rest)) = rest.split_once(":iam::") else { return false };
    let Some((account, role)) = rest.split_once(":role") else { return false };
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-/".contains(&byte);
    partition.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
        && account.len() == 12
        && account.bytes().all(|byte| byte.is_ascii_digit())
        && !role.is_empty()
        && role != "/"
        && role.bytes().all(inner)
}

/// The most violations that a message describes. Further ones are only counted.
const MESSAGES_MAX: usize = 20;

/// The violated constraints of a request, collected to report them all at once. A field is passed as `Display`, and its
/// name is formatted only for a violation: a batch of records has thousands of fields.
#[derive(Debug, Default)]
pub(super) struct Violations {
    /// Descriptions of the first violations.
    messages: Vec<String>,
    count: usize,
}

impl Violations {
    fn add(&mut self, value: &str, field: impl Display, constraint: &str) {
        let shown: String = value.chars().take(SHOWN_LEN_MAX).collect();
        self.push(format_args!("Value '{shown}' at '{field}' failed to satisfy constraint: {constraint}"));
    }

    fn push(&mut self, violation: std::fmt::Arguments<'_>) {
        self.count += 1;
        if self.messages.len() < MESSAGES_MAX {
            self.messages.push(violation.to_string());
        }
    }

    /// Checks that a member is present, and returns its value.
    pub(super) fn required<'a, T>(&mut self, field: impl Display, value: &'a Option<T>) -> Option<&'a T> {
        if value.is_none() {
            self.push(format_args!("Value null at '{field}' failed to satisfy constraint: Member must not be null"));
        }
        value.as_ref()
    }

    /// Checks that a string has between `least` and `most` characters.
    pub(super) fn length(&mut self, field: impl Display, text: &str, least: usize, most: usize) {
        let length = text.chars().count();
        if length < least {
            self.add(text, field, &format!("Member must have length greater than or equal to {least}"));
        } else if length > most {
            self.add(text, field, &format!("Member must have length less than or equal to {most}"));
        }
    }

    /// Checks that a list has between `least` and `most` members.
    pub(super) fn count(&mut self, field: impl Display, count: usize, least: usize, most: usize) {
        let list = || format!("[{count} members]");
        if count < least {
            self.add(&list(), field, &format!("Member must have length greater than or equal to {least}"));
        } else if count > most {
            self.add(&list(), field, &format!("Member must have length less than or equal to {most}"));
        }
    }

    pub(super) fn pattern(&mut self, field: impl Display, text: &str, pattern: Pattern) {
        if !(pattern.matches)(text) {
            self.add(text, field, &format!("Member must satisfy regular expression pattern: {}", pattern.text));
        }
    }

    /// Checks that a string is a member of an enum.
    pub(super) fn one_of(&mut self, field: impl Display, text: &str, members: &[&str]) {
        if !members.contains(&text) {
            self.add(text, field, &format!("Member must satisfy enum value set: [{}]", members.join(", ")));
        }
    }

    /// Checks that a number is between `least` and `most`.
    pub(super) fn range(&mut self, field: impl Display, number: i64, least: i64, most: i64) {
        if number < least {
            self.add(&number.to_string(), field, &format!("Member must have value greater than or equal to {least}"));
        } else if number > most {
            self.add(&number.to_string(), field, &format!("Member must have value less than or equal to {most}"));
        }
    }

    /// Checks the length and pattern of a feature group's or feature's name.
    pub(super) fn name(&mut self, field: impl Display, text: &str) {
        self.length(&field, text, 1, granary_types::feature_group::NAME_LEN_MAX);
        self.pattern(field, text, NAME);
    }

    /// Returns all violations as one error, if there are any.
    pub(super) fn finish(self, model: ErrorModel) -> Result<(), AwsError> {
        let errors = match self.count {
            0 => return Ok(()),
            1 => "1 validation error".to_owned(),
            count => format!("{count} validation errors"),
        };
        Err(AwsError::constraints(model, format!("{errors} detected: {}", self.messages.join("; "))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violations_are_reported_in_the_words_of_aws() {
        let mut violations = Violations::default();
        violations.name("featureGroupName", "-x");
        violations.required::<String>("recordIdentifierFeatureName", &None);
        violations.one_of("featureDefinitions.1.member.featureType", "Int", &["Integral", "Fractional", "String"]);
        violations.range("maxResults", 101, 1, 100);
        let error = violations.finish(ErrorModel::ControlPlane).expect_err("four are broken");
        assert_eq!(error.code, "ValidationException");
        assert_eq!(
            error.message,
            "4 validation errors detected: \
             Value '-x' at 'featureGroupName' failed to satisfy constraint: Member must satisfy regular expression \
             pattern: [a-zA-Z0-9]([_-]*[a-zA-Z0-9]){0,63}; \
             Value null at 'recordIdentifierFeatureName' failed to satisfy constraint: Member must not be null; \
             Value 'Int' at 'featureDefinitions.1.member.featureType' failed to satisfy constraint: Member must \
             satisfy enum value set: [Integral, Fractional, String]; \
             Value '101' at 'maxResults' failed to satisfy constraint: Member must have value less than or equal to 100"
        );
    }

    #[test]
    fn a_message_describes_a_bounded_number_of_violations() {
        let mut violations = Violations::default();
        for member in 0..10_000 {
            violations.name(format_args!("member.{member}"), "-");
        }
        let message = violations.finish(ErrorModel::ControlPlane).expect_err("all are broken").message;
        assert!(message.starts_with("10000 validation errors detected: Value '-' at 'member.0'"), "{message}");
        assert_eq!(message.matches("failed to satisfy").count(), MESSAGES_MAX);
    }

    #[test]
    fn patterns_match_like_those_of_the_service_model() {
        let cases: [(Pattern, &[&str], &[&str]); 7] = [
            (S3_URI, &["s3://b", "https://b/p/q", "s3://b/"], &["s3://", "b/p", "s3:///p", "ftp://b"]),
            (KMS_KEY, &["", "arn:aws:kms:eu-west-1:1:key/a-b_c"], &["a b", "a*"]),
            (
                ROLE_ARN,
                &["arn:aws:iam::123456789012:role/service-role/x", "arn:aws-cn:iam::123456789012:role/x"],
                &["arn:aws:iam::12345:role/x", "arn:aws:iam::123456789012:user/x", "arn:aws:iam::123456789012:role/"],
            ),
            (TAG_TEXT, &["", "Größe 1_2.3:4/5=6+7-8@9"], &["a*", "a#", "a\tb"]),
            (PARAMETER_TEXT, &["", "Größe 1_2.3:4/5=6+7-8"], &["a@b", "a*"]),
            (
                RESOURCE_ARN,
                &["arn:aws:sagemaker:us-east-1:123456789012:model/m", "arn:aws:sagemaker::123456789012:x"],
                &["arn:aws:sagemaker:us-east-1:123456789012:", "arn:aws:s3:::b", "x"],
            ),
            (NAME_OR_ARN, &["fg", "arn:aws:sagemaker:us-east-1:123456789012:feature-group/FG-1"], &["arn:fg", "a/b"]),
        ];
        for (pattern, good, bad) in cases {
            for text in good {
                assert!((pattern.matches)(text), "{text:?} should match {}", pattern.text);
            }
            for text in bad {
                assert!(!(pattern.matches)(text), "{text:?} should not match {}", pattern.text);
            }
        }
    }
}
