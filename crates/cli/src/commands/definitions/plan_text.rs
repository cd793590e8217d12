//! A plan as text for people.

use granary_proto::v1::{DefinitionChange, DefinitionPlan};

use crate::output::counted;

/// Each action that changes the store, with its sign and the noun by which the summary counts the action.
const ACTIONS: [(&str, char, &str); 4] = [
    ("create", '+', "new definition"),
    ("update", '~', "update"),
    ("new version", '>', "new version"),
    ("drop", '-', "drop"),
];

/// The changes and the summary of a plan that is not applied yet.
pub(super) fn planned(plan: &DefinitionPlan) -> String {
    changes(plan) + &summary(&format!("Plan {}", plan.id), plan)
}

/// A paragraph for each change, with an empty line after each paragraph.
pub(super) fn changes(plan: &DefinitionPlan) -> String {
    plan.changes.iter().map(paragraph).collect()
}

fn paragraph(change: &DefinitionChange) -> String {
    let DefinitionChange { action, kind, name, version, details, backfill, affected_services, place } = change;
    let sign = ACTIONS.iter().find(|known| known.0 == action.as_str()).map_or('=', |known| known.1);
    let version = if *version == 0 { String::new() } else { format!("@{version}") };
    let place = if place.is_empty() { String::new() } else { format!("  ({place})") };
    let mut text = format!("{sign} {action}: {kind} {name}{version}{place}\n");
    for line in details.iter().flat_map(|detail| detail.lines()) {
        text += &format!("    {line}\n");
    }
    if !backfill.is_empty() {
        text += &format!("    backfill: {backfill}\n");
    }
    if !affected_services.is_empty() {
        text += &format!("    affected services: {}\n", affected_services.join(", "));
    }
    text + "\n"
}

/// One line that begins with `heading`, and counts the changes.
pub(super) fn summary(heading: &str, plan: &DefinitionPlan) -> String {
    let count = |action: &str| plan.changes.iter().filter(|change| change.action == action).count();
    let backfills = plan.changes.iter().filter(|change| !change.backfill.is_empty()).count();
    let counts = ACTIONS.into_iter().map(|(action, _, noun)| (count(action), noun)).chain([(backfills, "backfill")]);
    let counts: Vec<_> = counts.filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun)).collect();
    match (counts.is_empty(), plan.differs) {
        (false, _) => format!("{heading}: {}.", counts.join(", ")),
        (true, true) => format!("{heading}: no changes, but the store keeps what the files do not have."),
        (true, false) => format!("{heading}: no changes. The store is as the files describe it."),
    }
}
