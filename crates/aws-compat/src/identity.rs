//! The few operations of STS and IAM that clients call to find out who they are.

use axum::body::Body;
use granary_api::aws::Call;
use granary_auth::{Caller, Principal, is_iam_role_name};
use http::{Response, StatusCode};

use crate::Settings;
use crate::url_encoding::parse_form;
use crate::xml::Xml;

const STS: &str = "https://sts.amazonaws.com/doc/2011-06-15/";
const IAM: &str = "https://iam.amazonaws.com/doc/2010-05-08/";

/// A parameter of a query-protocol call, which is in the body or in the query.
fn parameter(call: &Call, name: &str) -> Option<String> {
    let body = std::str::from_utf8(&call.body).unwrap_or_default();
    let mut pairs = parse_form(body).chain(parse_form(call.uri.query().unwrap_or_default()));
    pairs.find(|(key, _)| key == name).map(|(_, value)| value)
}

/// The role that every caller has, and the only one without authentication.
pub(crate) const SHARED_ROLE: &str = "granary";

/// The role that stands for the caller. SDKs look for one (`get_execution_role`) and pass it to CreateFeatureGroup.
fn own_role(caller: &Caller) -> String {
    caller.principal().map_or_else(|| SHARED_ROLE.to_owned(), Principal::iam_role)
}

/// The ARNs of the IAM roles and the user that the caller counts as in permissions.
pub(crate) fn iam_arns(caller: &Caller, account_id: &str) -> Vec<String> {
    let mut names = vec![format!("role/{SHARED_ROLE}")];
    if let Some(principal) = caller.principal() {
        names.extend([format!("role/{}", own_role(caller)), format!("user/{}", principal.name())]);
        names.extend(principal.roles().iter().map(|role| format!("role/{role}")));
    }
    names.iter().map(|name| format!("arn:aws:iam::{account_id}:{name}")).collect()
}

/// The ARN of the caller, as STS returns it.
pub(crate) fn caller_arn(caller: &Caller, account_id: &str) -> String {
    format!("arn:aws:sts::{account_id}:assumed-role/{}/caller", own_role(caller))
}

/// STS: returns the caller's identity. As on AWS, this needs no permission.
pub(crate) fn sts(caller: &Caller, call: &Call, settings: &Settings) -> Response<Body> {
    match parameter(call, "Action").as_deref() {
        Some("GetCallerIdentity") => {
            let account = &settings.account_id;
            let xml = Xml::new().root("GetCallerIdentityResponse", STS, |xml| {
                xml.element("GetCallerIdentityResult", |xml| {
                    xml.text("Arn", caller_arn(caller, account));
                    xml.text("UserId", account);
                    xml.text("Account", account);
                });
                metadata(xml);
            });
            xml.respond(StatusCode::OK)
        }
        action => unknown_action(STS, action),
    }
}

/// IAM: every role exists, because feature groups may name any.
pub(crate) fn iam(call: &Call, settings: &Settings) -> Response<Body> {
    match (parameter(call, "Action").as_deref(), parameter(call, "RoleName")) {
        (Some("GetRole"), Some(name)) if is_iam_role_name(&name) => {
            let xml = Xml::new().root("GetRoleResponse", IAM, |xml| {
                xml.element("GetRoleResult", |xml| {
                    xml.element("Role", |xml| {
                        xml.text("Path", "/");
                        xml.text("RoleName", &name);
                        xml.text("RoleId", "AROAGRANARY0000000000");
                        xml.text("Arn", format_args!("arn:aws:iam::{}:role/{name}", settings.account_id));
                        xml.text("CreateDate", "2020-01-01T00:00:00Z");
                    });
                });
                metadata(xml);
            });
            xml.respond(StatusCode::OK)
        }
        (Some("GetRole"), _) => error(IAM, "ValidationError", "RoleName must be 1 to 64 letters, digits or +=,.@_-"),
        (action, _) => unknown_action(IAM, action),
    }
}

fn metadata(xml: &mut Xml) {
    // The request's id is in a header, but SDKs require the element.
    xml.element("ResponseMetadata", |xml| xml.text("RequestId", "see-x-amzn-requestid"));
}

fn unknown_action(namespace: &str, action: Option<&str>) -> Response<Body> {
    let message = format!("Granary does not serve the action {}", action.unwrap_or("that has no name"));
    error(namespace, "InvalidAction", &message)
}

fn error(namespace: &str, code: &str, message: &str) -> Response<Body> {
    let xml = Xml::new().root("ErrorResponse", namespace, |xml| {
        xml.element("Error", |xml| {
            xml.text("Type", "Sender");
            xml.text("Code", code);
            xml.text("Message", message);
        });
        xml.text("RequestId", "see-x-amzn-requestid");
    });
    xml.respond(StatusCode::BAD_REQUEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_principal_has_a_valid_role_of_its_own() {
        let names =
            ["a-b", "a:b", "a/b", "spiffe://example.org/ns/serving/sa/a", "spiffe://example.org/ns/serving/sa/b"];
        let roles =
            std::collections::BTreeSet::from(names.map(|name| Principal::new(name, []).expect("valid").iam_role()));
        assert_eq!(roles.len(), names.len());
        assert!(roles.contains("a-b") && roles.iter().all(|role| is_iam_role_name(role)), "{roles:?}");
    }
}
