//! Remembers when other Delta writers have changed or removed rows: `UPDATE`, `MERGE`, `DELETE`, an overwrite, `RESTORE`.
//!
//! The earlier rows are gone, and new values may have the write times of the earlier values. So nothing can tell what was known
//! before the update, and a revert cannot take the update back. Both are refused until a user accepts the update.
//!
//! Two kinds of update may also undo acknowledged writes that their user did not mean to touch, so all joins, reverts and the
//! retention wait until they are accepted. A `RESTORE` removes the events and the settings since its target. And an imported row that
//! a `MERGE` or an overwrite changes counts as written then, so it wins over the puts and deletes that had corrected it.
//!
//! The log is cleaned up, so the next commit of Granary copies the times of these commits into application transactions.

use deltalake_core::kernel::{Action, Transaction};
use deltalake_core::logstore::get_actions;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::EventTime;
use serde_json::Value;

use crate::error::UPDATES_ACCEPTED_PROPERTY;
use crate::layout::{is_granary_file_name, name_of};
use crate::{Error, OfflineTable};

/// The application transactions with the times of [`Updates`].
const FIRST: &str = "granary.log.firstUpdateAt";
const LAST: &str = "granary.log.lastUpdateAt";
const LAST_UNDO: &str = "granary.log.lastUndoAt";

const COMMITS_IN_FLIGHT: usize = 8;

/// The period in which other Delta writers have changed or removed rows, in milliseconds since the Unix epoch by their clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Updates {
    first_ms: i64,
    last_ms: i64,
    /// The time of the last update that may have undone acknowledged writes; 0 for none.
    last_undo_ms: i64,
}

impl Updates {
    /// Checks that no update may have undone acknowledged writes in the table of `group`.
    ///
    /// # Errors
    /// [`Error::WritesUndone`].
    pub fn check_nothing_undone(self, group: &str) -> Result<(), Error> {
        if self.last_undo_ms == 0 {
            return Ok(());
        }
        Err(Error::WritesUndone { group: group.to_owned(), last_ms: self.last_ms })
    }

    /// Checks that the table of `group` has the values that were known at a cut-off.
    ///
    /// # Errors
    /// [`Error::ValuesReplaced`].
    pub fn check_known_at(self, group: &str, cut_off: EventTime) -> Result<(), Error> {
        self.check_none_between(group, cut_off.micros(), i64::MAX)
    }

    /// Checks that no update can lie in a period, which is in microseconds since the Unix epoch and excludes its end.
    ///
    /// # Errors
    /// [`Error::ValuesReplaced`].
    pub fn check_none_between(self, group: &str, from_us: i64, until_us: i64) -> Result<(), Error> {
        if from_us.div_euclid(1_000) > self.last_ms || until_us <= self.first_ms.saturating_mul(1_000) {
            return Ok(());
        }
        Err(Error::ValuesReplaced { group: group.to_owned(), last_ms: self.last_ms })
    }

    fn merge(self, other: Self) -> Self {
        Self {
            first_ms: self.first_ms.min(other.first_ms),
            last_ms: self.last_ms.max(other.last_ms),
            last_undo_ms: self.last_undo_ms.max(other.last_undo_ms),
        }
    }

    /// The part of the period that is later than a time.
    fn after(self, time_ms: i64) -> Option<Self> {
        (self.last_ms > time_ms).then(|| Self {
            first_ms: self.first_ms.max(time_ms + 1),
            last_undo_ms: if self.last_undo_ms > time_ms { self.last_undo_ms } else { 0 },
            ..self
        })
    }
}

impl OfflineTable {
    /// The updates up to the loaded version that no user has accepted. Reads the commits since the last commit of Granary.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`].
    pub fn unaccepted_updates(&self) -> BoxFuture<'_, Result<Option<Updates>, Error>> {
        Box::pin(async move {
            let accepted = self.delta.snapshot()?.metadata().configuration().get(UPDATES_ACCEPTED_PROPERTY);
            let accepted_ms = accepted.and_then(|text| text.parse().ok()).unwrap_or(0);
            let transactions = self.transactions().await?;
            let [first_ms, last_ms, last_undo_ms] =
                [FIRST, LAST, LAST_UNDO].map(|it| transactions.get(it).unwrap_or(0));
            let mut all = self.unrecorded_updates().await?;
            all.push(Updates { first_ms, last_ms, last_undo_ms });
            Ok(all.into_iter().filter_map(|updates| updates.after(accepted_ms)).reduce(Updates::merge))
        })
    }

    /// What the next commit must record about updates.
    pub(crate) async fn update_actions(&self) -> Result<Vec<Action>, Error> {
        let updates = if self.is_own_commit().await? { None } else { self.unaccepted_updates().await? };
        let times = |it: Updates| [(FIRST, it.first_ms), (LAST, it.last_ms), (LAST_UNDO, it.last_undo_ms)];
        Ok(updates.into_iter().flat_map(times).map(|(name, time)| Action::Txn(Transaction::new(name, time))).collect())
    }

    /// The updates since the last commit of Granary. Any commit that has left the log may have been an update.
    async fn unrecorded_updates(&self) -> Result<Vec<Updates>, Error> {
        let log = self.delta.log_store();
        let reads = (self.last_own_version().await? + 1..=self.version()).rev().map(|version| {
            let log = log.clone();
            async move { Ok::<_, Error>((version, log.read_commit_entry(version).await?)) }
        });
        let (mut commits, mut updates) = (stream::iter(reads).buffered(COMMITS_IN_FLIGHT), Vec::new());
        let mut time_ms = self.warehouse.runtime().now_micros() / 1_000;
        while let Some((version, commit)) = commits.try_next().await? {
            let Some(commit) = commit else {
                updates.push(Updates { first_ms: 0, last_ms: time_ms, last_undo_ms: time_ms });
                break;
            };
            updates.extend(update_of(&get_actions(version, &commit)?, &mut time_ms));
        }
        Ok(updates)
    }
}

/// The update that a commit is, if it may have changed or removed rows. Sets `time_ms` to the commit's time, if the commit has a time.
fn update_of(actions: &[Action], time_ms: &mut i64) -> Option<Updates> {
    let (mut operation, mut metrics, mut removed) = (None, None, Vec::new());
    for action in actions {
        match action {
            Action::CommitInfo(info) => {
                *time_ms = info.in_commit_timestamp.or(info.timestamp).unwrap_or(*time_ms);
                (operation, metrics) = (info.operation.as_deref(), info.info.get("operationMetrics"));
            }
            Action::Remove(remove) if remove.data_change => removed.push(name_of(&remove.path)),
            _ => {}
        }
    }
    // Spark writes `numTargetRowsUpdated` as a text, and delta-rs writes `num_target_rows_updated` as a number.
    let is_zero = |metric: &str| {
        let mut metrics = metrics.and_then(Value::as_object).into_iter().flatten();
        metrics.any(|(name, count)| name.replace('_', "").eq_ignore_ascii_case(metric) && (count == 0 || count == "0"))
    };
    let only_inserts = is_zero("numTargetRowsUpdated") && is_zero("numTargetRowsDeleted");
    let is_restore = operation == Some("RESTORE");
    let may_renew_imports =
        !matches!(operation, Some("UPDATE" | "DELETE")) && !removed.iter().all(|name| is_granary_file_name(name));
    let last_undo_ms = if is_restore || may_renew_imports { *time_ms } else { 0 };
    let updates = Updates { first_ms: *time_ms, last_ms: *time_ms, last_undo_ms };
    (is_restore || !removed.is_empty() && !only_inserts).then_some(updates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commits_that_may_change_or_remove_rows_are_updates() {
        let remove = r#"{"remove":{"path":"day=1/20240131T083000Z_0123456789abcdef.parquet","dataChange":true}}"#;
        let (rearrange, remove_other) = (remove.replace("true", "false"), remove.replace("Z_", "-"));
        for (operation, metrics, rest, last_undo_ms) in [
            ("UPDATE", "{}", remove, Some(0)),
            ("WRITE", "{}", remove, Some(0)),
            ("WRITE", "{}", "", None),
            ("OPTIMIZE", "{}", rearrange.as_str(), None),
            ("MERGE", r#"{"num_target_rows_updated":1,"num_target_rows_deleted":0}"#, remove, Some(0)),
            ("MERGE", r#"{"num_target_rows_updated":0,"num_target_rows_deleted":1}"#, remove, Some(0)),
            ("MERGE", r#"{"num_target_rows_updated":0,"num_target_rows_deleted":0}"#, remove, None),
            ("MERGE", r#"{"numTargetRowsUpdated":"0","numTargetRowsDeleted":"0"}"#, remove, None),
            ("UPDATE", "{}", remove_other.as_str(), Some(0)),
            ("MERGE", "{}", remove_other.as_str(), Some(7)),
            ("RESTORE", "{}", "", Some(7)),
            ("RESTORE", "{}", remove, Some(7)),
        ] {
            let info = format!(r#"{{"timestamp":7,"operation":"{operation}","operationMetrics":{metrics}}}"#);
            let commit = format!("{{\"commitInfo\":{info}}}\n{rest}");
            let actions = get_actions(1, &commit.into()).expect("a commit");
            let expected = last_undo_ms.map(|last_undo_ms| Updates { first_ms: 7, last_ms: 7, last_undo_ms });
            assert_eq!(update_of(&actions, &mut 9), expected, "{operation} {metrics} {rest}");
        }
    }
}
