//! Decisions and the validation of policies.

use std::sync::Arc;

use cedar_policy::{Authorizer, Context, Decision, Entities, PolicySet, Request, Schema};
use granary_auth::{AccessControl, Action, Caller, Grant, GrantedRole, Operation, Resource, Settings, schema_text};
use granary_catalog::{CatalogView, Policies};
use granary_policies::{CedarEngine, policy};
use granary_proto::convert::feature_group_from_wire;
use granary_proto::v1;
use granary_runtime::Runtime;
use granary_types::{ErrorKind, FeatureGroup, FeatureOrdinal};
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::json;

const EVERYTHING: &str = "permit (principal, action, resource);";

fn group(team: &str) -> Arc<FeatureGroup> {
    let feature =
        |name: &str| v1::Feature { name: name.into(), r#type: v1::FeatureType::String.into(), ..Default::default() };
    let wire = v1::FeatureGroup {
        name: "users".into(),
        features: ["id", "at", "salary", "city"].map(feature).into(),
        record_identifier_feature: "id".into(),
        event_time_feature: "at".into(),
        online: Some(v1::OnlineConfig::default()),
        tags: [("team".into(), team.into())].into(),
        ..Default::default()
    };
    Arc::new(feature_group_from_wire(&wire).expect("a valid group"))
}

fn policies(text: &str) -> Policies {
    Policies::new(1, [v1::Policy { name: "p".into(), text: text.into(), ..Default::default() }])
}

fn with_cedar() -> AccessControl {
    AccessControl::new(
        &Runtime::system(),
        Settings { policy_engine: Arc::new(CedarEngine::default()), ..Settings::default() },
    )
}

fn with_policy(text: &str) -> AccessControl {
    let access = with_cedar();
    access.set_policies(policies(text)).expect("it can be parsed");
    access
}

fn caller(access: &AccessControl, name: &str, role: &str, is_tls: bool) -> Caller {
    access.impersonate(name, &[role.to_owned()], Some([127, 0, 0, 1].into()), is_tls).expect("valid names")
}

#[test]
fn only_administrators_get_in_while_the_policies_are_unknown_or_unreadable() {
    let access = with_cedar();
    let check =
        |name| caller(&access, name, "r", false).authorize(Action::Search, Resource::Cluster).map_err(|it| it.kind);
    assert_eq!([check("ann"), check("admin")], [Err(ErrorKind::Unavailable), Ok(())]);
    access.set_policies(policies(EVERYTHING)).expect("it can be parsed");
    assert_eq!(check("ann"), Ok(()));
    access.set_policies(policies("the syntax of a later version")).expect_err("it cannot be parsed");
    assert_eq!([check("ann"), check("admin")], [Err(ErrorKind::Unavailable), Ok(())]);
}

#[test]
fn without_an_engine_a_policy_lets_only_administrators_in() {
    let access = AccessControl::open(&Runtime::system());
    let check =
        |name| caller(&access, name, "r", false).authorize(Action::Search, Resource::Cluster).map_err(|it| it.kind);
    access.set_policies(Policies::default()).expect("there are none");
    assert_eq!(check("ann"), Err(ErrorKind::Forbidden));
    let refusal = access.set_policies(policies(EVERYTHING)).expect_err("there is no engine");
    assert_eq!(refusal.message, "this build of Granary lacks the feature `policies`");
    assert_eq!([check("ann"), check("admin")], [Err(ErrorKind::Unavailable), Ok(())]);
}

#[test]
fn a_grant_opens_only_its_groups_and_only_to_its_grantee() {
    let actions = [Action::ReadHistory, Action::PutRecord, Action::DeleteFeatureGroup];
    for (role, expected) in [
        (GrantedRole::Reader, [true, false, false]),
        (GrantedRole::Writer, [true, true, false]),
        (GrantedRole::Owner, [true, true, true]),
    ] {
        for (grantee, pattern, applies) in [
            ("ann", "users", true),
            ("role:r", "u*", true),
            ("ann", "user", false),
            ("r", "*", false),
            ("a\"n", "*", false),
        ] {
            let grant = Grant::new(grantee, role, pattern).expect("valid names");
            policy::validate(&grant.policy_name(), &grant.policy_text(), None).expect("a valid policy");
            let (ann, group) = (caller(&with_policy(&grant.policy_text()), "ann", "r", false), group("a"));
            let allowed = actions.map(|it| ann.authorize_operation(Operation::of(it), Resource::Group(&group)).is_ok());
            assert_eq!(allowed, expected.map(|it| it && applies), "{grant:?}");
            assert_eq!(ann.may(Action::ChangePolicies, Resource::Cluster), Ok(false));
        }
    }
}

#[test]
fn an_explanation_has_all_that_its_operation_needs() {
    let forbid = |what: &str| format!("{EVERYTHING} @id(\"no\") forbid (principal, {what});");
    let read_only = forbid(r#"action == Action::"WriteFeature", resource == Feature::"users/city""#);
    for (text, denied) in [
        (read_only, "DeleteRecord PurgeRecord DropFeatureGroup WriteHistory Load Revert"),
        (forbid(r#"action == Action::"RunQuery", resource"#), "ReadHistory Sql"),
        (forbid(r#"action == Action::"PutRecord", resource"#), "UpdateRecord Revert"),
    ] {
        let (ann, group) = (caller(&with_policy(&text), "ann", "r", false), group("a"));
        let all =
            "DeleteRecord PurgeRecord DropFeatureGroup WriteHistory Load Revert ReadHistory Sql UpdateRecord Vacuum";
        for name in all.split(' ') {
            let found = ann.explain(Operation::find(name).expect(name), Resource::Group(&group)).expect(name);
            let is_denied = denied.split(' ').any(|it| it == name);
            let id = found.statement.expect("a statement decides").0;
            assert_eq!((found.is_allowed, id == "p/no"), (!is_denied, is_denied), "{name}: {}", found.reason);
        }
    }
}

#[test]
fn an_explanation_asks_for_the_address_only_if_it_is_read() {
    let inside = r#"unless { context.source_ip.isInRange(ip("10.0.0.0/8")) };"#;
    let access =
        with_policy(&format!(r#"{EVERYTHING} forbid (principal, action in Action::"Write", resource) {inside}"#));
    let explain = |action, address: Option<[u8; 4]>| {
        let ann = access.impersonate("ann", &[], address.map(Into::into), false).expect("a valid name");
        ann.explain(Operation::of(action), Resource::Group(&group("a"))).map(|it| it.is_allowed).map_err(|it| it.kind)
    };
    assert_eq!(explain(Action::GetRecord, None), Ok(true));
    assert_eq!(explain(Action::PutRecord, None), Err(ErrorKind::Invalid));
    assert_eq!([[10, 0, 0, 1], [11, 0, 0, 1]].map(|it| explain(Action::PutRecord, Some(it))), [Ok(true), Ok(false)]);
}

#[test]
fn a_resource_is_written_as_cedar_writes_it() {
    for name in ["users", "a\"b\\c", "it's\n\0", "\u{301}é\u{301}*"] {
        let uid = cedar_policy::EntityUid::from_type_name_and_id(
            "FeatureService".parse().expect("a type"),
            cedar_policy::EntityId::new(name),
        );
        assert_eq!(Resource::Service(name).to_string(), uid.to_string());
    }
}

#[test]
fn a_request_without_a_caller_is_refused() {
    assert_eq!(Caller::of(&http::Extensions::new()).expect_err("no caller").kind, ErrorKind::Forbidden);
}

#[test]
fn a_statement_that_fails_never_opens_anything() {
    let failing = "(principal, action, resource) when { 9223372036854775807 + 1 < 0 };";
    for text in [format!("{EVERYTHING} forbid {failing}"), format!("permit {failing}")] {
        assert_eq!(caller(&with_policy(&text), "ann", "r", false).may(Action::Search, Resource::Cluster), Ok(false));
    }
}

#[test]
fn mistakes_in_policies_are_named() {
    let catalog = CatalogView::empty().with_only(vec![group("a")]);
    let chain =
        |terms| format!("permit (principal, action, resource) when {{ {} }};", vec!["context.tls"; terms].join(" && "));
    for (text, expected) in [
        ("\npermit (principal action", "line 2"),
        ("// nothing", "at least one statement"),
        (r#"permit (principal, action == Action::"GetRecrd", resource);"#, "\"GetRecord\""),
        (r#"forbid (principal, action, resource) unless { context.mfa };"#, "mfa"),
        (r#"forbid (principal, action, resource) when { resource.getTag("a") == "b" };"#, "hasTag"),
        (r#"forbid (principal == Role::"r", action, resource);"#, "p/1"),
        (r#"forbid (principal, action == Action::"GetRecord", resource == Feature::"users/city");"#, "ReadFeature"),
        (r#"forbid (principal, action, resource == Feature::"users/salry");"#, "\"salary\""),
        (r#"forbid (principal, action, resource == Feature::"users/id");"#, "cannot be hidden"),
        (r#"permit (principal, action, resource == Feature::"users/city");"#, "cannot be permitted"),
        (&format!("@id(\"a\") {EVERYTHING}").repeat(2), "same id"),
        (&chain(45), "nests more than"),
    ] {
        let error = policy::validate("p", text, Some(&catalog)).expect_err(text);
        assert!(error.kind == ErrorKind::Invalid && error.message.contains(expected), "{text}: {error}");
    }
    // What is accepted can be evaluated on an ordinary thread.
    let deepest =
        (1..45).rev().map(chain).find(|text| policy::validate("p", text, None).is_ok()).expect("one is valid");
    assert_eq!(caller(&with_policy(&deepest), "ann", "r", true).may(Action::Search, Resource::Cluster), Ok(true));
}

fn any_statement() -> impl Strategy<Value = String> {
    let principal = select(vec!["", "", r#"== User::"ann""#, r#"in Role::"hr""#, r#"is User in Role::"ann""#]);
    let action = select(vec!["", r#"== Action::"GetRecord""#, r#"in [Action::"Read"]"#, r#"in Action::"Write""#]);
    let resource = select(vec![
        "",
        "is Feature",
        "is FeatureGroup",
        r#"== FeatureGroup::"users""#,
        r#"in FeatureGroup::"users""#,
        r#"is Feature in FeatureGroup::"other""#,
        r#"== Feature::"users/city""#,
    ]);
    let condition = select(vec![
        "true",
        "context.tls",
        r#"resource.getTag("team") == "a""#,
        r#"resource.name == "city" || !context.tls"#,
        r#"principal.name like "b*""#,
    ]);
    (select(vec!["permit", "forbid"]), principal, action, resource, condition).prop_map(
        |(effect, principal, action, resource, condition)| {
            format!("{effect} (principal {principal}, action {action}, resource {resource}) when {{ {condition} }};\n")
        },
    )
}

/// Principal, role, the group's team, and whether the connection has TLS.
type Situation = (&'static str, &'static str, &'static str, bool);

/// The oracle: Cedar over all statements, with nothing skipped or remembered.
fn cedar_allows(
    policies: &PolicySet,
    actions: &Entities,
    situation: Situation,
    action: Action,
    feature: Option<&str>,
) -> bool {
    let (name, role, team, tls) = situation;
    let uid = |kind: &str, id: &str| json!({ "type": kind, "id": id });
    let (kind, id) = feature.map_or(("FeatureGroup", "users".to_owned()), |it| ("Feature", format!("users/{it}")));
    let parents = Vec::from_iter(feature.map(|_| uid("FeatureGroup", "users")));
    let entities = json!([
        { "uid": uid("User", name), "attrs": { "name": name }, "parents": [uid("Role", role)] },
        { "uid": uid(kind, &id), "attrs": { "name": feature.unwrap_or("users") }, "parents": parents, "tags": { "team": team } },
    ]);
    let entities = actions.clone().add_entities_from_json_value(entities, None).expect("valid entities");
    let [principal, action, resource] = [("User", name), ("Action", action.name()), (kind, &id)]
        .map(|(kind, id)| format!("{kind}::{id:?}").parse().expect("a uid"));
    let context = Context::from_json_value(json!({ "tls": tls }), None).expect("a context");
    let request = Request::new(principal, action, resource, context, None).expect("a request");
    Authorizer::new().is_authorized(&request, policies, &entities).decision() == Decision::Allow
}

#[test]
fn remembered_decisions_equal_those_of_cedar() {
    let actions = Schema::from_cedarschema_str(&schema_text()).expect("a schema").0.action_entities().expect("actions");
    let situation = (select(vec!["ann", "bob"]), select(vec!["hr", "ann"]), select(vec!["a", "b"]), any::<bool>());
    let cases = (prop::collection::vec(any_statement(), 1..8), prop::collection::vec(situation, 10));
    proptest!(ProptestConfig::with_cases(100), |((statements, situations) in cases)| {
        let text = statements.concat() + r#"permit (principal, action, resource is Feature);"#;
        let (access, set) = (with_policy(&text), text.parse().expect("valid statements"));
        for situation @ (name, role, team, tls) in situations {
            let (caller, group) = (caller(&access, name, role, tls), group(team));
            let allows = |action, feature| cedar_allows(&set, &actions, situation, action, feature);
            prop_assert_eq!(caller.may(Action::PutRecord, Resource::Group(&group))?, allows(Action::PutRecord, None));
            let read = caller.explain(Operation::of(Action::GetRecord), Resource::Group(&group))?;
            prop_assert_eq!(read.is_allowed, allows(Action::GetRecord, None));
            let readable = [0, 1, 2, 3].map(|ordinal| !read.hidden.contains(FeatureOrdinal(ordinal)));
            let reads = ["salary", "city"].map(|feature| allows(Action::ReadFeature, Some(feature)));
            // A refused read has no answer from which to hide features.
            prop_assert_eq!(readable, [true, true, reads[0] || !read.is_allowed, reads[1] || !read.is_allowed]);
            let protected = caller.protected_features(&group)?;
            let writable = [0, 1, 2, 3].map(|ordinal| protected.write_forbidden_by(FeatureOrdinal(ordinal)).is_none());
            let [salary, city] = ["salary", "city"].map(|feature| allows(Action::WriteFeature, Some(feature)));
            prop_assert_eq!(writable, [true, true, salary, city]);
            let unprotected = [0, 1, 2, 3].map(|ordinal| !protected.ordinals().contains(&FeatureOrdinal(ordinal)));
            prop_assert_eq!(unprotected, [true, true, reads[0] && salary, reads[1] && city]);
        }
    });
}
