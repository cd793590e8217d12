//! The page of permissions: who may do what, and why.

use granary_api::explain_decision;
use granary_auth::{Action, Operation, ResourceType};
use granary_catalog::Policies;
use granary_proto::v1::{ExplainRequest, ExplainResponse};
use granary_types::Error;
use maud::{Markup, html};

use crate::Visit;
use crate::format::age;
use crate::layout::{Page, Section, badge, muted, paginate, table};

pub(crate) fn show(visit: &Visit) -> Result<Page, Error> {
    let (caller, policies) = (&visit.caller, visit.router().policies());
    let body = html! {
        h1 { "Access" }
        @match caller.principal() {
            None => p { "This server lets visitors without credentials do everything. No policy applies to them." },
            Some(principal) => p {
                "You are " strong { (principal.name()) } @if caller.is_unrestricted() { ", an administrator" }
                @for role in principal.roles() { " " span.badge { "role " (role) } }
            },
        }
        @match policies {
            Ok(policies) => { (question(visit)) (list(visit, &policies)) },
            Err(error) => section { p { "The policies cannot be shown: " (error) "." } },
        }
    };
    Ok(Page::new(Section::Access, "Access", body))
}

fn question(visit: &Visit) -> Markup {
    let [principal, roles, group, address] =
        ["principal", "roles", "group", "address"].map(|name| visit.parameter(name).trim());
    html! {
        section {
            h2 { "What may a principal do?" }
            form {
                label { "Principal, or id of a key" input name="principal" value=(principal) required; }
                label { "Further roles, with commas" input name="roles" value=(roles); }
                label { "Feature group, or none for the cluster" input name="group" value=(group); }
                label { "Address of the request" input name="address" value=(address); }
                button { "Explain" }
            }
            @if !principal.is_empty() {
                @match decisions(visit, [principal, roles, group, address]) {
                    Ok(decisions) => (table("Decisions", &["Action", "Decision", "Why"], html! { @for (action, it) in &decisions { (decision_row(action, it)) } })),
                    Err(error) => p role="alert" { (badge(false, "invalid")) " " (error) },
                }
            }
        }
    }
}

fn decisions(
    visit: &Visit,
    [principal, roles, group, address]: [&str; 4],
) -> Result<Vec<(&'static str, ExplainResponse)>, Error> {
    let router = visit.router();
    let resource_type = if group.is_empty() { ResourceType::Cluster } else { ResourceType::FeatureGroup };
    let explain = |(name, _): (&'static str, Action)| {
        let request = ExplainRequest {
            principal: principal.to_owned(),
            roles: roles.split(',').map(str::trim).filter(|role| !role.is_empty()).map(str::to_owned).collect(),
            action: name.to_owned(),
            resource: group.to_owned(),
            source_ip: address.to_owned(),
        };
        Ok((name, explain_decision(&visit.console.access, &router, &request)?))
    };
    let named = Operation::NAMED.map(|(name, operation)| (name, operation.action()));
    let all = Action::ALL.iter().map(|action| (action.name(), *action)).chain(named);
    all.filter(|(_, action)| action.resource_type() == resource_type).map(explain).collect()
}

fn decision_row(action: &str, decision: &ExplainResponse) -> Markup {
    html! {
        tr {
            th scope="row" { (action) }
            td { (badge(decision.allowed, if decision.allowed { "allowed" } else { "denied" })) }
            td {
                @if decision.statement.is_empty() { (decision.reason) } @else { details { summary { (decision.reason) } pre { (decision.statement) } } }
                @for hidden in &decision.hidden_features { div { (muted(format!("{} is hidden by statement {}", hidden.name, hidden.statement_id))) } }
                @for it in &decision.unwritable_features { div { (muted(format!("statement {} forbids writing {}", it.statement_id, it.name))) } }
            }
        }
    }
}

fn list(visit: &Visit, policies: &Policies) -> Markup {
    let all: Vec<_> = policies.by_name.values().collect();
    let (shown, pages) = paginate(visit, &all);
    html! {
        section {
            h2 { "Policies" }
            p.muted { "What no statement permits is denied, except to administrators." }
            @for policy in shown {
                p { strong { (policy.name) } (muted(html! { ", changed " (age(policy.updated_at_ms.cast_signed() * 1_000, visit.now_us())) @if !policy.updated_by.is_empty() { " by " (policy.updated_by) } })) }
                pre { (policy.text) }
            }
            (pages)
        }
    }
}
