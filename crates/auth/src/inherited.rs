//! The inherited policies: what the callers of a cluster without policies could do before cluster version 13.
//!
//! They name the principals of the key file at the time of the upgrade, so a later key starts without permissions.

use std::collections::BTreeSet;

use granary_proto::v1::Policy;

use crate::action::Action;

/// The name of the first policy.
const NAME: &str = "before-upgrade";
/// So many of the longest names fit into one policy.
const PRINCIPALS_PER_POLICY: usize = 500;

/// The policies for the principals of access keys, and for all names that begin with one of `prefixes`.
pub(crate) fn policies(principals: &BTreeSet<&str>, prefixes: &[String], now_ms: u64) -> Vec<Policy> {
    let names: Vec<_> = principals.iter().map(|name| format!("    {name:?}")).collect();
    let of_keys = names.chunks(PRINCIPALS_PER_POLICY);
    let of_keys = of_keys.map(|names| statement(&format!("[\n{}\n  ].contains(principal.name)", names.join(",\n"))));
    let mut texts: Vec<_> = of_keys.collect();
    for prefix in prefixes {
        texts.resize(texts.len().max(1), String::new());
        texts[0] += &statement(&format!("principal.name like \"{prefix}*\""));
    }
    let policy = |(text, number)| Policy {
        name: if number == 1 { NAME.to_owned() } else { format!("{NAME}-{number}") },
        text: format!(
            "// Keeps the permissions from before the upgrade. Grant narrower ones, and delete this policy.\n{text}"
        ),
        updated_by: crate::CLUSTER.to_owned(),
        updated_at_ms: now_ms,
    };
    texts.into_iter().zip(1..).map(policy).collect()
}

fn statement(condition: &str) -> String {
    let privileged = Action::ALL.iter().filter(|action| action.is_privileged());
    let privileged: Vec<_> = privileged.map(|action| format!("Action::{:?}", action.name())).collect();
    let privileged = privileged.join(", ");
    format!(
        "permit (principal, action, resource)\nwhen {{\n  {condition}\n}}\nunless {{ action in [{privileged}] }};\n"
    )
}
