//! The entries of the audit log for a change of a saved training set: one for each feature group.

use std::collections::BTreeSet;

use granary_auth::{Action, AuditEntry, Caller, Resource};
use granary_proto::v1::SavedTrainingSet;
use serde_json::json;

use crate::Error;

/// A change in progress.
pub(super) struct SetAudit(Vec<AuditEntry>);

impl SetAudit {
    /// Begins the entries for the groups that a set joins.
    pub(super) fn begin(caller: &Caller, set: &SavedTrainingSet, change: &str) -> Self {
        let details = json!({ "training_set": set.name, "change": change });
        let groups: BTreeSet<_> = set.joins.iter().map(|join| &join.feature_group).collect();
        Self(
            groups
                .into_iter()
                .map(|group| caller.audit(Action::ReadHistory, Resource::group_named(group), details.clone()))
                .collect(),
        )
    }

    /// Writes the entries, and passes the result on.
    pub(super) fn finish<T>(self, result: Result<T, Error>) -> Result<T, Error> {
        for entry in self.0 {
            match &result {
                Ok(_) => entry.succeeded(),
                Err(error) => entry.failed(error),
            }
        }
        result
    }
}
