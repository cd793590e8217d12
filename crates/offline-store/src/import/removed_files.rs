//! Finds the files that commits removed from a table. They stay in the table's directory until a vacuum, and must not
//! be imported as new files.
//!
//! A checkpoint forgets removed files after `delta.deletedFileRetentionDuration`. A file therefore counts as new only
//! if it is younger than that, and a table that forgets at once imports nothing. The commits themselves remember
//! removals for longer. Those since the last scan are read as well, so that nothing is imported twice if the property
//! was shorter for a while.

use std::collections::BTreeMap;
use std::time::Duration;

use deltalake_core::kernel::Action;
use deltalake_core::logstore::get_actions;
use deltalake_core::table::config::TablePropertiesExt;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectMeta;

use crate::{Error, OfflineTable};

/// The table property with the time for which removed files are remembered.
const PROPERTY: &str = "delta.deletedFileRetentionDuration";
/// The shortest such time with which files are imported.
const RETENTION_MIN: Duration = Duration::from_secs(3_600);
/// The most commits that are read.
const COMMITS_MAX: u64 = 1_000;
const COMMITS_IN_FLIGHT: usize = 16;

/// The removed files by path.
#[derive(Debug, Default)]
pub(super) struct RemovedFiles(BTreeMap<String, Vec<RemovedFile>>);

/// A removed file, as far as the log describes it.
#[derive(Debug)]
struct RemovedFile {
    size: Option<i64>,
    removed_at_ms: Option<i64>,
}

impl RemovedFiles {
    /// Whether it contains a file of this path and size. A file of another size is another file, written later.
    pub(super) fn contains(&self, path: &str, size: u64) -> bool {
        let is_same = |file: &RemovedFile| file.size.is_none() || file.size == i64::try_from(size).ok();
        self.0.get(path).is_some_and(|files| files.iter().any(is_same))
    }

    /// Whether a file was modified after the last removal of its path. It may have other rows, or be a mere copy.
    pub(super) fn is_written_again(&self, file: &ObjectMeta) -> bool {
        let removals = self.0.get(file.location.as_ref()).into_iter().flatten().filter_map(|file| file.removed_at_ms);
        removals.max().is_some_and(|removed_at_ms| file.last_modified.timestamp_millis() > removed_at_ms)
    }

    fn add(&mut self, path: String, size: Option<i64>, removed_at_ms: Option<i64>) {
        self.0.entry(path).or_default().push(RemovedFile { size, removed_at_ms });
    }
}

impl OfflineTable {
    /// For how long the log remembers a removed file. `None` if the property cannot be parsed.
    pub(crate) fn removal_retention(&self) -> Result<Option<Duration>, Error> {
        let snapshot = self.delta.snapshot()?;
        let property = snapshot.metadata().configuration().get(PROPERTY);
        // Programs differ in how they parse intervals, so the shortest result counts.
        let parsed = property.map_or(Some(Duration::MAX), |text| parse_interval(text));
        Ok(parsed.map(|parsed| parsed.min(snapshot.table_config().deleted_file_retention_duration())))
    }

    /// The greatest age at which a file can be distinguished from a removed one. A seventh of the retention time is
    /// kept as a margin for clocks that differ. The inner `Err` is the reason if no file can be distinguished from a
    /// removed one.
    pub(super) fn importable_age(&self) -> Result<Result<Duration, String>, Error> {
        let property = self.delta.snapshot()?.metadata().configuration().get(PROPERTY);
        Ok(match self.removal_retention()? {
            Some(retention) if retention >= RETENTION_MIN => Ok(retention / 7 * 6),
            _ => Err(format!(
                "{PROPERTY} is {:?}, so the table forgets removed files too early to distinguish them from new ones: use \
                 `granary load`",
                property.map(String::as_str).unwrap_or_default()
            )),
        })
    }

    /// All files that the log says were removed. Also reads the commits after version `since`, or the last thousand.
    pub(super) async fn removed_files(&self, since: Option<u64>) -> Result<RemovedFiles, Error> {
        let (log_store, newest) = (self.delta.log_store(), self.version());
        let mut removed = RemovedFiles::default();
        let mut tombstones = self.delta.snapshot()?.all_tombstones(log_store.as_ref());
        while let Some(file) = tombstones.try_next().await? {
            // delta-rs returns 0 if the log does not say the size.
            removed.add(file.path().into_owned(), file.size().filter(|size| *size > 0), file.deletion_timestamp());
        }
        let first = since.map_or(0, |version| version + 1).max((newest + 1).saturating_sub(COMMITS_MAX));
        let reads = (first..=newest).map(|version| {
            let log_store = log_store.clone();
            async move { Ok::<_, Error>((version, log_store.read_commit_entry(version).await?)) }
        });
        let mut commits = stream::iter(reads).buffer_unordered(COMMITS_IN_FLIGHT);
        while let Some((version, commit)) = commits.try_next().await? {
            // A commit that was cleaned up is in a checkpoint.
            let Some(commit) = commit else { continue };
            for action in get_actions(version, &commit)? {
                match action {
                    // The caller asks only about files that are not in the table. If one was added, it has been removed
                    // since.
                    Action::Add(add) => removed.add(add.path, Some(add.size), None),
                    Action::Remove(remove) => removed.add(remove.path, remove.size, remove.deletion_timestamp),
                    _ => {}
                }
            }
        }
        Ok(removed)
    }
}

/// Parses an interval as Spark writes it: `interval 1 week`, `INTERVAL 36 hours`, `1 day 12 hours`.
fn parse_interval(text: &str) -> Option<Duration> {
    let text = text.to_lowercase();
    let words: Vec<&str> = text.split_whitespace().collect();
    let parts = words.strip_prefix(&["interval"]).unwrap_or(&words);
    if parts.is_empty() || !parts.len().is_multiple_of(2) {
        return None;
    }
    parts.chunks(2).try_fold(Duration::ZERO, |sum, part| {
        let number: u64 = part[0].parse().ok()?;
        let nanos: u64 = match part[1].strip_suffix('s').unwrap_or(part[1]) {
            "week" => 7 * 24 * 3_600 * 1_000_000_000,
            "day" => 24 * 3_600 * 1_000_000_000,
            "hour" => 3_600 * 1_000_000_000,
            "minute" => 60 * 1_000_000_000,
            "second" => 1_000_000_000,
            "millisecond" => 1_000_000,
            "microsecond" => 1_000,
            "nanosecond" => 1,
            _ => return None,
        };
        sum.checked_add(Duration::from_nanos(nanos).checked_mul(u32::try_from(number).ok()?)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spark_intervals_are_parsed() {
        let hours = |hours: u64| Some(Duration::from_secs(hours * 3_600));
        for (text, expected) in [
            ("interval 1 week", hours(168)),
            ("INTERVAL 7 DAYS", hours(168)),
            ("interval 1 day 12 hours", hours(36)),
            ("36 hours", hours(36)),
            ("interval 1 second", Some(Duration::from_secs(1))),
            ("interval 0 weeks", Some(Duration::ZERO)),
            ("interval 1 month", None),
            ("interval -1 day", None),
            ("interval", None),
            ("", None),
            ("a week", None),
        ] {
            assert_eq!(parse_interval(text), expected, "{text}");
        }
    }

    #[test]
    fn a_file_of_another_size_does_not_count_as_removed() {
        let mut removed = RemovedFiles::default();
        removed.add("a".into(), Some(1), None);
        removed.add("b".into(), None, None);
        assert!(
            removed.contains("a", 1)
                && !removed.contains("a", 2)
                && removed.contains("b", 2)
                && !removed.contains("c", 1)
        );
    }
}
