//! Remembers when other Delta writers have changed rows in place, with `UPDATE` or `MERGE`.
//!
//! The earlier values of such rows are gone, and the new values may have the write times of the earlier values. So nothing can tell what
//! was known before the update, and a revert cannot take the update back. Both are refused until a user accepts the update.
//!
//! The log is cleaned up, so the next commit of Granary copies the times of these commits into two application transactions.

use deltalake_core::kernel::{Action, Transaction};
use deltalake_core::logstore::get_actions;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::EventTime;
use serde_json::Value;

use crate::error::UPDATES_ACCEPTED_PROPERTY;
use crate::{Error, OfflineTable};

/// The application transactions with the times of [`Updates`].
const FIRST: &str = "granary.log.firstUpdateAt";
const LAST: &str = "granary.log.lastUpdateAt";

const COMMITS_IN_FLIGHT: usize = 8;

/// The period in which other Delta writers have changed rows in place, in milliseconds since the Unix epoch by their clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Updates {
    first_ms: i64,
    last_ms: i64,
}

impl Updates {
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
}

impl OfflineTable {
    /// The updates up to the loaded version that no user has accepted. Reads the commits since the last commit of Granary.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`].
    pub fn unaccepted_updates(&self) -> BoxFuture<'_, Result<Option<Updates>, Error>> {
        Box::pin(async move {
            let accepted = self.delta.snapshot()?.metadata().configuration().get(UPDATES_ACCEPTED_PROPERTY);
            let accepted_ms = accepted.and_then(|text| text.parse().ok()).unwrap_or(i64::MIN);
            let recorded = self.transaction_version(FIRST).await?.zip(self.transaction_version(LAST).await?);
            // The first update after the accepted time is not known if both lie in the recorded period.
            let recorded = recorded.map(|(first, last)| [first.max(accepted_ms.saturating_add(1)).min(last), last]);
            let mut times = self.unrecorded_updates().await?;
            times.extend(recorded.into_iter().flatten());
            times.retain(|time| *time > accepted_ms);
            Ok(times.iter().min().zip(times.iter().max()).map(|(&first_ms, &last_ms)| Updates { first_ms, last_ms }))
        })
    }

    /// What the next commit must record about updates.
    pub(crate) async fn update_actions(&self) -> Result<Vec<Action>, Error> {
        let updates = if self.is_own_commit().await? { None } else { self.unaccepted_updates().await? };
        let transactions = updates.into_iter().flat_map(|it| [(FIRST, it.first_ms), (LAST, it.last_ms)]);
        Ok(transactions.map(|(application, time)| Action::Txn(Transaction::new(application, time))).collect())
    }

    /// The times of the updates since the last commit of Granary, as far back as the log goes.
    async fn unrecorded_updates(&self) -> Result<Vec<i64>, Error> {
        let log = self.delta.log_store();
        let reads = (self.last_own_version().await? + 1..=self.version()).rev().map(|version| {
            let log = log.clone();
            async move { Ok::<_, Error>((version, log.read_commit_entry(version).await?)) }
        });
        let (mut commits, mut times) = (stream::iter(reads).buffered(COMMITS_IN_FLIGHT), Vec::new());
        while let Some((version, Some(commit))) = commits.try_next().await? {
            times.extend(update_time(&get_actions(version, &commit)?, self.warehouse.runtime().now_micros() / 1_000));
        }
        Ok(times)
    }
}

/// The time of a commit if it may have changed rows in place.
fn update_time(actions: &[Action], now_ms: i64) -> Option<i64> {
    let info =
        actions.iter().find_map(|action| if let Action::CommitInfo(info) = action { Some(info) } else { None })?;
    // Spark writes `numUpdatedRows` as a text, and delta-rs writes `num_updated_rows` as a number.
    let counts_no_update = |(name, count): (&String, &Value)| {
        ["numupdatedrows", "numtargetrowsupdated"].contains(&name.replace('_', "").to_lowercase().as_str())
            && (count == 0 || count == "0")
    };
    let metrics = info.info.get("operationMetrics").and_then(Value::as_object);
    let is_update = matches!(info.operation.as_deref(), Some("UPDATE" | "MERGE"))
        && actions.iter().any(|action| matches!(action, Action::Remove(_)))
        && !metrics.into_iter().flatten().any(counts_no_update);
    is_update.then(|| info.in_commit_timestamp.or(info.timestamp).unwrap_or(now_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commits_that_may_change_rows_are_updates() {
        let remove = r#"{"remove":{"path":"a.parquet","dataChange":true}}"#;
        for (operation, metrics, rest, expected) in [
            ("UPDATE", r#"{"numUpdatedRows":"2"}"#, remove, Some(7)),
            ("MERGE", r#"{"num_target_rows_updated":1,"num_target_rows_deleted":0}"#, remove, Some(7)),
            ("MERGE", "{}", remove, Some(7)),
            ("MERGE", "{}", "", None),
            ("MERGE", r#"{"numTargetRowsUpdated":"0"}"#, remove, None),
            ("MERGE", r#"{"num_target_rows_updated":0}"#, remove, None),
            ("DELETE", "{}", remove, None),
        ] {
            let info = format!(r#"{{"timestamp":7,"operation":"{operation}","operationMetrics":{metrics}}}"#);
            let commit = format!("{{\"commitInfo\":{info}}}\n{rest}");
            let actions = get_actions(1, &commit.into()).expect("a commit");
            assert_eq!(update_time(&actions, 9), expected, "{operation} {metrics}");
        }
    }
}
