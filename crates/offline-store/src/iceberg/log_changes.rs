//! Reads what changed in the Delta log since the version that the newest Iceberg document shows.

use chrono::{DateTime, Days, NaiveDate, NaiveDateTime};
use deltalake_core::kernel::{Action, Add};
use deltalake_core::logstore::get_actions;
use granary_types::FeatureGroup;
use serde_json::Value;

use super::invalid;
use super::manifest::DataFile;
use super::metadata::{DeltaVersion, Metadata, Operation};
use super::metadata_dir::MetadataDir;
use crate::blocking::run_blocking;
use crate::iceberg_columns::parse_day;
use crate::layout::{is_granary_file_name, name_of};
use crate::schema::EVENT_TIME;
use crate::{Error, OfflineTable};

/// If a document is more versions behind, all files are read from the newest version, and not commit by commit.
const VERSIONS_BEHIND_MAX: u64 = 1_000;

/// The snapshots that show the change of a table, in order. New rows always have an `append` of their own, because incremental
/// readers read no other snapshot.
pub(super) async fn read_changes(
    table: &OfflineTable,
    dir: &MetadataDir,
    known: Option<&Metadata>,
) -> Result<Vec<(Operation, Vec<DataFile>)>, Error> {
    let mut commits = Commits { rewrite: Some(Operation::Overwrite), ..Commits::default() };
    if let Some(known) = known
        && let Some(shown) = known.delta_version()
        && let Some(read) = commits_since(table, dir, shown).await?
        // The table has fewer files if a commit has named a file a second time.
        && known.total().files + read.more_files == table.delta.snapshot()?.log_data().num_files() as i64
    {
        commits = read;
    }
    let mut snapshots = Vec::from_iter((!commits.appended.is_empty()).then_some((Operation::Append, commits.appended)));
    if let Some(operation) = commits.rewrite {
        snapshots.push((operation, all_files(table, dir).await?));
    }
    Ok(snapshots)
}

/// What some commits have done.
#[derive(Default)]
struct Commits {
    /// The files with new rows.
    appended: Vec<DataFile>,
    /// Set if files were removed or named again.
    rewrite: Option<Operation>,
    /// By how much the number of files has grown.
    more_files: i64,
}

async fn all_files(table: &OfflineTable, dir: &MetadataDir) -> Result<Vec<DataFile>, Error> {
    let (snapshot, group, dir) = (table.delta.snapshot()?.clone(), table.group.clone(), dir.clone());
    let all_files = move || {
        let views = snapshot.log_data();
        let files = views.iter().map(|view| {
            let (path, stats) = (view.path(), view.stats());
            let file = LoggedFile {
                path: &path,
                size: view.size(),
                stats: stats.as_deref(),
                has_deletes: view.deletion_vector_descriptor().is_some(),
            };
            file.to_data_file(&group, &dir)
        });
        files.collect()
    };
    run_blocking(all_files).await
}

/// The commits after version `shown`. `None` if it is not known what happened.
async fn commits_since(table: &OfflineTable, dir: &MetadataDir, shown: DeltaVersion) -> Result<Option<Commits>, Error> {
    let (log, newest) = (table.delta.log_store(), table.version());
    if newest < shown.number || newest - shown.number > VERSIONS_BEHIND_MAX {
        return Ok(None);
    }
    let commit = log.read_commit_entry(shown.number).await?;
    if commit.is_none_or(|bytes| crc32fast::hash(&bytes) != shown.commit_crc32) {
        return Ok(None);
    }
    let mut commits = Commits::default();
    for version in shown.number + 1..=newest {
        let Some(bytes) = log.read_commit_entry(version).await? else { return Ok(None) };
        let (mut adds, mut removed, mut rewrite) = (Vec::new(), 0, Operation::Overwrite);
        let actions = get_actions(version, &bytes)?;
        if !crate::table::ancestors::is_own(&actions) {
            return Ok(None);
        }
        for action in actions {
            match action {
                Action::Add(add) => adds.push(add),
                Action::Remove(_) => removed += 1,
                Action::CommitInfo(info) if info.operation.as_deref() == Some("OPTIMIZE") => {
                    rewrite = Operation::Replace
                }
                _ => {}
            }
        }
        if removed > 0 {
            commits.more_files += adds.len() as i64 - removed;
            commits.rewrite = commits.rewrite.max(Some(rewrite));
            continue;
        }
        for Add { path, size, stats, deletion_vector, data_change, .. } in &adds {
            if *data_change {
                let file =
                    LoggedFile { path, size: *size, stats: stats.as_deref(), has_deletes: deletion_vector.is_some() };
                commits.appended.push(file.to_data_file(&table.group, dir)?);
                commits.more_files += 1;
            } else {
                commits.rewrite = commits.rewrite.max(Some(Operation::Replace));
            }
        }
    }
    Ok(Some(commits))
}

/// A file as the Delta log describes it.
struct LoggedFile<'a> {
    path: &'a str,
    size: i64,
    stats: Option<&'a str>,
    /// Whether some of its rows are deleted by a deletion vector.
    has_deletes: bool,
}

impl LoggedFile<'_> {
    /// Translates the file to Iceberg's description.
    fn to_data_file(&self, group: &FeatureGroup, dir: &MetadataDir) -> Result<DataFile, Error> {
        let path = self.path;
        if self.has_deletes {
            return Err(invalid(format!("file {path} has a deletion vector, which format v2 cannot express")));
        }
        let stats: Value = self.stats.and_then(|stats| serde_json::from_str(stats).ok()).unwrap_or_default();
        let rows = stats["numRecords"].as_i64().ok_or_else(|| invalid(format!("file {path} has no row count")))?;
        let range = event_times(&stats);
        // Other programs may write any rows below a path that names a day.
        let is_certain =
            |day: &&str| range.map_or_else(|| is_granary_file_name(name_of(path)), |range| is_within(day, range));
        let day = parse_day(&group.event_time_feature().name, path).filter(is_certain);
        // Granary widens its ranges to whole milliseconds. Other programs may not, so the ranges of their files are
        // left out.
        let event_times = day.and(range);
        Ok(DataFile { uri: dir.file_uri(path), day: day.map(str::to_owned), rows, size: self.size, event_times })
    }
}

/// The range of the event times in a file, in microseconds. `None` if the log does not have it, or if rows without an
/// event time are possible.
fn event_times(stats: &Value) -> Option<(i64, i64)> {
    let micros =
        |range: &str| Some(DateTime::parse_from_rfc3339(stats[range][EVENT_TIME].as_str()?).ok()?.timestamp_micros());
    let is_complete = stats["nullCount"][EVENT_TIME].as_i64() == Some(0);
    micros("minValues").zip(micros("maxValues")).filter(|_| is_complete)
}

/// Whether a range lies within a day. Its end is rounded up to a whole millisecond, which may be the first of the next
/// day.
fn is_within(day: &str, (first, last): (i64, i64)) -> bool {
    let begin = NaiveDate::parse_from_str(day, "%Y-%m-%d").ok().and_then(|day| day.and_hms_opt(0, 0, 0));
    let end = begin.and_then(|begin| begin.checked_add_days(Days::new(1)));
    let micros = |time: NaiveDateTime| time.and_utc().timestamp_micros();
    begin.zip(end).is_some_and(|(begin, end)| micros(begin) <= first && last <= micros(end))
}
