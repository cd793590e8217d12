//! Tests of the translation. Decisions are made by Cedar, with the entities of real requests.

use std::collections::BTreeMap;

use cedar_policy::{Authorizer, Context, Decision, PolicySet};
use granary_auth::{Action, Principal, Resource};
use serde_json::{Value, json};

use super::{DOCUMENT_BYTES_MAX, Grantee, Options, Translation, matches_pattern, translate};
use crate::entities::RequestEntities;
use crate::policy;

const ARN_PREFIX: &str = "arn:aws:sagemaker:us-east-1:000000000000:";
const STRICT: Options = Options { grantee: Grantee::Everyone, skip_unknown_actions: false };
const SKIPPING: Options = Options { grantee: Grantee::Everyone, skip_unknown_actions: true };

fn document(statements: &Value) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

fn translated(statements: &Value) -> Translation {
    translate(&document(statements), &STRICT).expect("the document is valid")
}

fn get_if(condition: &Value) -> Value {
    json!({"Effect": "Allow", "Action": "sagemaker:GetRecord", "Resource": "*", "Condition": condition})
}

fn alice() -> Principal {
    Principal::new("alice", ["analysts".to_owned()]).expect("the names are valid")
}

/// Decides a request of alice from 10.1.2.3 over TLS, at noon on 2030-06-15.
fn allows(translation: &Translation, action: Action, group: &str, tags: &[(&str, &str)]) -> bool {
    let statements = policy::parse("test", &translation.cedar).expect("the translation is valid");
    let policies = PolicySet::from_policies(statements.iter().map(|it| it.policy.clone())).expect("the ids differ");
    let tags: BTreeMap<_, _> = tags.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let entities = RequestEntities::new(&alice(), action, Resource::NewGroup(group, &tags), ARN_PREFIX);
    let context = json!({
        "source_ip": {"__extn": {"fn": "ip", "arg": "10.1.2.3"}},
        "time": {"__extn": {"fn": "datetime", "arg": "2030-06-15T12:00:00Z"}},
        "tls": true,
    });
    let request = entities.request(Context::from_json_value(context, None).expect("the context is valid"));
    let response = Authorizer::new().is_authorized(&request, &policies, &entities.entities);
    assert_eq!(response.diagnostics().errors().count(), 0, "{}", translation.cedar);
    response.decision() == Decision::Allow
}

#[test]
fn a_statement_keeps_its_sid_and_shape() {
    let statement = json!({
        "Sid": "Serving",
        "Effect": "Allow",
        "Action": "SageMaker:*getrec?rd",
        "Resource": "arn:aws:sagemaker:*:*:feature-group/prod-*",
        "Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}},
    });
    let options = Options { grantee: Grantee::Role("models".to_owned()), ..STRICT };
    let expected = r#"@id("Serving")
permit (
  principal in Role::"models",
  action in [Action::"GetRecord", Action::"BatchGetRecord"],
  resource
)
when { resource.arn like "arn:aws:sagemaker:*:*:feature-group/prod-*" }
unless { context.source_ip.isInRange(ip("192.0.2.0/24")) };
"#;
    assert_eq!(translate(&document(&statement), &options).expect("the document is valid").cedar, expected);
}

#[test]
fn only_the_grantee_is_allowed() {
    for (grantee, expected) in [
        (Grantee::User("alice".to_owned()), true),
        (Grantee::User("analysts".to_owned()), false),
        (Grantee::Role("analysts".to_owned()), true),
        (Grantee::Role("alice".to_owned()), false),
        (Grantee::Role("the \"best\"".to_owned()), false),
    ] {
        let translation = translate(&document(&get_if(&json!({}))), &Options { grantee, ..STRICT }).expect("valid");
        assert_eq!(allows(&translation, Action::GetRecord, "users", &[]), expected, "{}", translation.cedar);
    }
}

#[test]
fn conditions_on_tags_follow_iam_for_missing_keys_several_values_and_case() {
    // The results for a group with the value "growth", with "Growth", and without the tag.
    for (operator, values, expected) in [
        ("StringEquals", json!(["ads", "growth"]), [true, false, false]),
        ("StringEquals", json!("*"), [false, false, false]),
        ("StringEqualsIfExists", json!(["ads", "growth"]), [true, false, true]),
        ("StringNotEquals", json!(["ads", "growth"]), [false, true, true]),
        ("StringNotEqualsIfExists", json!("growth"), [false, true, true]),
        ("StringLike", json!("*"), [true, true, false]),
        ("StringLikeIfExists", json!("g*"), [true, false, true]),
        ("StringNotLike", json!(["a*", "g*h"]), [false, true, true]),
        ("Null", json!("true"), [false, false, true]),
        ("Null", json!(false), [true, true, false]),
    ] {
        for key in ["aws:ResourceTag/team", "SAGEMAKER:resourcetag/TEAM"] {
            let translation = translated(&get_if(&json!({operator: {key: values}})));
            let groups: [&[(&str, &str)]; 3] = [&[("Team", "growth")], &[("team", "Growth")], &[("other", "growth")]];
            let results = groups.map(|tags| allows(&translation, Action::GetRecord, "users", tags));
            assert_eq!(results, expected, "{}", translation.cedar);
        }
    }
}

#[test]
fn conditions_on_the_request_decide_whether_a_deny_applies() {
    for (operator, key, values, holds) in [
        ("IpAddress", "aws:SourceIp", json!(["2001:DB8::/32", "10.9.9.9/8"]), true),
        ("IpAddressIfExists", "aws:SourceIp", json!("10.1.2.4"), false),
        ("NotIpAddress", "aws:SourceIp", json!(["192.0.2.0/24", "10.1.2.3"]), false),
        ("NotIpAddress", "aws:SourceIp", json!("::/0"), true),
        ("DateEquals", "aws:CurrentTime", json!("2030-06-15T14:00:00+02:00"), true),
        ("DateNotEquals", "aws:CurrentTime", json!(1_907_755_200), false),
        ("DateLessThan", "aws:CurrentTime", json!("2030-06-15T12:00:00Z"), false),
        ("DateLessThan", "aws:CurrentTime", json!("2030-06-15T12:00:00.1Z"), true),
        ("DateLessThanEquals", "aws:CurrentTime", json!("2030-06-15T12:00:00Z"), true),
        ("DateLessThanEquals", "aws:CurrentTime", json!("2030-06-15"), false),
        ("DateGreaterThan", "aws:CurrentTime", json!("2030-06-15T12:00:00Z"), false),
        ("DateGreaterThan", "aws:CurrentTime", json!("2030-06-15"), true),
        ("DateGreaterThanEquals", "aws:CurrentTime", json!("2030-06-15T12:00:00Z"), true),
        ("DateGreaterThanEquals", "aws:CurrentTime", json!("2030-06-16"), false),
        ("Bool", "aws:SecureTransport", json!("false"), false),
        ("BoolIfExists", "aws:SecureTransport", json!(true), true),
        ("StringLike", "aws:username", json!("al*"), true),
        ("StringNotEquals", "aws:username", json!(["bob", "alice"]), false),
        ("Null", "aws:username", json!("true"), false),
        ("Null", "aws:SourceIp", json!("false"), true),
    ] {
        let mut deny = get_if(&json!({operator: {key: values}}));
        deny["Effect"] = json!("Deny");
        let translation = translated(&json!([get_if(&json!({})), deny]));
        assert_eq!(allows(&translation, Action::GetRecord, "users", &[]), !holds, "{deny}");
    }
}

#[test]
fn all_conditions_must_hold() {
    let mut statement = get_if(&json!({
        "StringEquals": {"aws:RequestTag/a": "1", "aws:RequestTag/b": 2},
        "Null": {"aws:RequestTag/c": "false"},
    }));
    statement["Action"] = json!("sagemaker:CreateFeatureGroup");
    let (translation, tags) = (translated(&statement), [("a", "1"), ("b", "2"), ("c", "")]);
    assert!(allows(&translation, Action::CreateFeatureGroup, "users", &tags));
    for missing in tags {
        let others: Vec<_> = tags.into_iter().filter(|it| *it != missing).collect();
        assert!(!allows(&translation, Action::CreateFeatureGroup, "users", &others), "{missing:?}");
    }
}

#[test]
fn a_deny_never_hides_features() {
    for (element, pattern) in [("NotAction", "sagemaker:GetRecord"), ("Action", "granary:*"), ("Action", "*")] {
        let translation = translated(&json!({"Effect": "Deny", element: pattern, "Resource": "*"}));
        let statements = policy::parse("test", &translation.cedar).expect("the translation is valid");
        assert!(statements[0].may_apply(&alice(), Action::ReadHistory), "{pattern}");
        assert!(!statements[0].may_apply(&alice(), Action::ReadFeature), "{pattern}");
        assert!(!statements[0].may_apply(&alice(), Action::WriteFeature), "{pattern}");
    }
}

#[test]
fn a_long_list_of_resources_stays_within_the_depth_limit() {
    let arns: Vec<_> = (0..200).map(|number| format!("{ARN_PREFIX}feature-group/g{number}-*")).collect();
    for (element, is_listed) in [("Resource", true), ("NotResource", false)] {
        let translation = translated(&json!({"Effect": "Allow", "Action": "sagemaker:GetRecord", element: arns}));
        let results = ["g0-a", "g199-a", "g200-a", "G0-a"].map(|it| allows(&translation, Action::GetRecord, it, &[]));
        // A grant covers one letter case, and a restriction covers all.
        assert_eq!(results, [is_listed, is_listed, !is_listed, false]);
    }
}

#[test]
fn a_restriction_covers_every_account_region_and_case() {
    let arn = "arn:aws:sagemaker:eu-west-1:123456789012:feature-group/users";
    let statement = |effect: &str, element: &str| json!({"Effect": effect, "Action": "sagemaker:*", element: arn});
    for (statements, expected) in [
        (json!([get_if(&json!({})), statement("Deny", "Resource")]), [false, false, true]),
        (statement("Allow", "NotResource"), [false, false, true]),
        (statement("Allow", "Resource"), [false, false, false]),
        (json!([get_if(&json!({})), statement("Deny", "NotResource")]), [false, false, false]),
    ] {
        let translation = translated(&statements);
        let results = ["users", "Users", "orders"].map(|it| allows(&translation, Action::GetRecord, it, &[]));
        assert_eq!(results, expected, "{}", translation.cedar);
    }
}

#[test]
fn a_deny_of_a_database_covers_its_tables() {
    let deny = json!({"Effect": "Deny", "Action": "glue:*", "Resource": "arn:aws:glue:eu-west-1:1:database/hr"});
    assert!(translated(&deny).cedar.contains(r#"like "arn:aws:glue:*:*:table/hr/*""#));
}

#[test]
fn special_characters_stay_text() {
    for text in ["say \"hi\"", "back\\", "two\r\nlines", "it's; // é\u{301}\0"] {
        let key = format!("aws:ResourceTag/{text}");
        let mut statement = get_if(&json!({"StringLike": {key: format!("{text}*")}}));
        statement["Sid"] = json!("a \"quoted\" \\");
        let translation = translated(&statement);
        assert!(allows(&translation, Action::GetRecord, "users", &[(text, &format!("{text}more"))]), "{text}");
        assert!(!allows(&translation, Action::GetRecord, "users", &[(text, "more")]), "{text}");
    }
}

#[test]
fn all_problems_are_named_at_once() {
    let text = r#"{"Version": "2020-01-01", "Comment": "", "Statement": [
        {"Sid": "A", "Effect": "Deny", "Effect": "Allow", "Principal": "*", "Resource": [],
         "Action": ["GetRecord", "sagemaker:GetRecrod", "granary:ReadFeature"]},
        {"Sid": "A", "Effect": "allow", "Action": "*", "NotAction": "s3:*",
         "Resource": ["users", "arn:aws:s3:::a?", "arn:aws:s3:::${aws:username}", "arn:aws-cn:s3:::a"]},
        {"Effect": "Allow", "Action": "sagemaker:AddTags", "Resource": "*", "Condition": {
            "StringEqualsIgnoreCase": {"aws:SourceVpc": "a"}, "ForAnyValue:StringLike": {"aws:TagKeys": "a"},
            "StringEquals": {"aws:RequestTag/a": "${aws:userid}", "aws:SourceIp": "a", "aws:username": null},
            "IpAddress": {"aws:SourceIp": "10.0.0.0/33"}, "DateLessThan": {"aws:CurrentTime": "2030"},
            "NullIfExists": {"aws:username": "true"}, "Bool": {"aws:SecureTransport": "yes"}, "StringLike": {}}},
        7]}"#;
    let message = translate(text, &STRICT).expect_err("it has problems").message;
    let expected = r#"Version|"Comment"|duplicate key "Effect"|"Principal"|"Resource" must|"GetRecord"|GetRecrod
        ReadFeature|2 (A): an earlier|Effect must|NotAction|"users"|wildcard ?|${aws:username}|aws-cn|IgnoreCase
        SourceVpc|ForAnyValue|TagKeys|RequestTag/a|${aws:userid}|type of "aws:SourceIp"|"aws:username" must|/33|"2030"
        NullIfExists|"yes"|has no key|statement 4"#;
    let expected: Vec<_> = expected.split(['|', '\n']).map(str::trim).collect();
    for part in &expected {
        assert!(message.contains(part), "{part} is missing in {message}");
    }
    assert_eq!(message.lines().count(), 1 + expected.len(), "{message}");
}

#[test]
fn documents_without_an_effect_or_beyond_the_limits_are_refused() {
    let keys: BTreeMap<_, _> = (0..17).map(|number| (format!("aws:ResourceTag/{number}"), "a")).collect();
    for (text, expected) in [
        ("{".to_owned(), "not JSON"),
        ("[]".to_owned(), "must be an object"),
        ("{}".to_owned(), "Statement is missing"),
        (" ".repeat(DOCUMENT_BYTES_MAX + 1), "at most"),
        (document(&get_if(&json!({"StringEquals": keys}))), "at most 16 conditions"),
        (document(&json!({"Effect": "Allow", "NotAction": "*", "Resource": "*"})), "no statement"),
        (document(&json!({"Effect": "Allow", "Action": "*", "NotResource": "*"})), "no statement"),
    ] {
        let message = translate(&text, &STRICT).expect_err(expected).message;
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn skipping_an_unknown_action_keeps_the_deny_of_all_others() {
    let text = document(&json!([get_if(&json!({})), {"Effect": "Deny", "NotAction": "iam:*", "Resource": "*"}]));
    let translation = translate(&text, &SKIPPING).expect("the document is valid");
    assert!(!allows(&translation, Action::GetRecord, "users", &[]));
    assert!(translation.notes[0].contains("iam:*"), "{:?}", translation.notes);
}

#[test]
fn wildcards_match_any_text_or_one_character() {
    for pattern in ["abab", "*", "*ab", "a**b", "abab*", "????", "*?a?"] {
        assert!(matches_pattern(pattern, "abab"), "{pattern}");
    }
    for pattern in ["", "ab", "*a", "b*", "???", "abab?", "aba*bab"] {
        assert!(!matches_pattern(pattern, "abab"), "{pattern}");
    }
}
