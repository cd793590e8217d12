//! Expands `Action` and `NotAction` into Granary's actions.
//!
//! `ReadFeature` and `WriteFeature` are never among them. They need no permit, and a document cannot name a feature, so
//! a `Deny` that matched them by a wildcard or by `NotAction` would close all features to the operations that it means
//! to leave alone.

use std::collections::BTreeSet;

use cedar_policy::Effect;
use granary_auth::Action;

use super::expression::{LINE_LEN_MAX, quote};
use super::{Patterns, Report, matches_pattern};

/// The actions of a statement.
pub(super) struct Actions {
    pub(super) matched: Vec<Action>,
    source: Patterns,
}

impl Actions {
    pub(super) fn new(source: Patterns, skip_unknown: bool, report: &mut Report) -> Self {
        let (mut named, mut unknown) = (BTreeSet::new(), Vec::new());
        for pattern in &source.patterns {
            let found: Vec<_> = Action::ALL.iter().copied().filter(|it| matches_action(pattern, *it)).collect();
            if !is_well_formed(pattern) {
                report.refuse(format!("action {pattern:?} is neither \"*\" nor service:name"));
            } else if !found.is_empty() && found.iter().all(|it| it.is_on_features()) {
                report.refuse(format!("action {pattern:?} is not supported: features have no ARN, hide them in Cedar"));
            } else if found.is_empty() {
                unknown.push(pattern.as_str());
            }
            named.extend(found);
        }
        match unknown.join(", ") {
            names if names.is_empty() => {}
            names if skip_unknown => report.note_here(format!("skipped actions that Granary does not have: {names}")),
            names => report.refuse(format!("unknown actions, which --skip-unknown-actions leaves out: {names}")),
        }
        let is_matched = |action: &Action| !action.is_on_features() && named.contains(action) != source.is_negated;
        Self { matched: Action::ALL.iter().copied().filter(is_matched).collect(), source }
    }

    /// The constraint on `action` in the scope of a statement.
    pub(super) fn scope(&self, effect: Effect) -> String {
        if effect == Effect::Permit && !self.source.is_negated && self.source.patterns.iter().any(|it| it == "*") {
            return "action".to_owned();
        }
        let names = self.matched.iter().map(|it| if self.covers(it.group()) { it.group() } else { it.name() });
        let mut uids: Vec<_> = names.map(|name| format!("Action::{}", quote(name))).collect();
        uids.dedup();
        match uids.join(", ") {
            uid if uids.len() == 1 => format!("action in {uid}"),
            line if line.len() <= LINE_LEN_MAX => format!("action in [{line}]"),
            _ => format!("action in [\n    {}\n  ]", uids.join(",\n    ")),
        }
    }

    /// Whether a group of actions may stand for its members. A list of all of them is not enough: the group may grow.
    fn covers(&self, group: &str) -> bool {
        let members = || Action::ALL.iter().copied().filter(|it| it.group() == group);
        let matches_all = |pattern: &String| members().all(|it| matches_action(pattern, it));
        members().all(|it| self.matched.contains(&it))
            && (self.source.is_negated || self.source.patterns.iter().any(matches_all))
    }
}

/// Notes where Granary's own actions make a document mean more or less than on AWS.
pub(super) fn note_differences(allowed: &BTreeSet<Action>, denied: &BTreeSet<Action>, report: &mut Report) {
    let lacks_history = |actions: &BTreeSet<Action>| {
        let reads = [Action::GetRecord, Action::AthenaStartQueryExecution, Action::S3GetObject];
        reads.iter().any(|it| actions.contains(it)) && !actions.contains(&Action::ReadHistory)
    };
    if lacks_history(allowed) {
        report.note_once(
            "the history of a feature group (SQL, Athena, its files over S3) needs granary:ReadHistory on the group, \
             which the document does not allow",
        );
    }
    if lacks_history(denied) {
        report.note_once("the document denies reads, but not granary:ReadHistory, which is enough to read with SQL");
    }
    if allowed.contains(&Action::S3PutObject) && !allowed.contains(&Action::WriteHistory) {
        report.note_once("putting files into the directory of a feature group also needs granary:WriteHistory");
    }
    for action in allowed.iter().filter(|it| it.is_privileged()) {
        report.note_once(&format!(
            "an Allow matches {}: on the resource \"*\" this is an administrator's permission",
            action.iam_name()
        ));
    }
}

fn matches_action(pattern: &str, action: Action) -> bool {
    matches_pattern(&pattern.to_ascii_lowercase(), &action.iam_name().to_ascii_lowercase())
}

fn is_well_formed(pattern: &str) -> bool {
    let is_word = |text: &str, symbols: &str| {
        !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || symbols.contains(it))
    };
    pattern == "*"
        || pattern.split_once(':').is_some_and(|(service, name)| is_word(service, "-") && is_word(name, "-_*?"))
}
