//! The entries of the audit log for a change of a saved training set: one for each action and feature group.

use std::collections::BTreeSet;

use granary_auth::{Action, AuditEntry, Caller, Resource};
use granary_proto::v1::SavedTrainingSet;
use serde_json::json;

use crate::Error;

/// A change in progress.
pub(super) struct SetAudit<'a> {
    caller: &'a Caller,
    details: serde_json::Value,
    entries: Vec<AuditEntry>,
}

impl<'a> SetAudit<'a> {
    /// Begins the entries for the groups that a set joins. `changes_pins` says whether table versions are pinned or
    /// released.
    pub(super) fn begin(caller: &'a Caller, set: &SavedTrainingSet, change: &str, changes_pins: bool) -> Self {
        let details = json!({ "training_set": set.name, "change": change });
        let mut audit = Self { caller, details, entries: Vec::new() };
        let action = if changes_pins { Action::PinHistory } else { Action::ReadHistory };
        for group in set.joins.iter().map(|join| &join.feature_group).collect::<BTreeSet<_>>() {
            audit.add(action, group);
        }
        audit
    }

    pub(super) fn add(&mut self, action: Action, group: &str) {
        self.entries.push(self.caller.audit(action, Resource::group_named(group), self.details.clone()));
    }

    /// Writes the entries, and passes the result on.
    pub(super) fn finish<T>(self, result: Result<T, Error>) -> Result<T, Error> {
        for entry in self.entries {
            match &result {
                Ok(_) => entry.succeeded(),
                Err(error) => entry.failed(error),
            }
        }
        result
    }
}
