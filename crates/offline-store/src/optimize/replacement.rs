//! Replaces files of a table by new ones, in a commit that is fenced by the old files.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use deltalake_core::kernel::{Action, Add, Remove};
use deltalake_core::protocol::DeltaOperation;
use futures::TryStreamExt;

use super::plan::FILE_BYTES;
use crate::file_tags::import_stamp;
use crate::file_writer::FileWriter;
use crate::table_file::TableFile;
use crate::{Error, OfflineTable, WrittenFile};

/// A new file is not committed if it is older, because a vacuum deletes old orphans.
pub(crate) const UNCOMMITTED_AGE_MAX: Duration = Duration::from_hours(1);

/// New files that are not committed yet, and the files whose place they take.
pub(crate) struct Replacement {
    pub(crate) old: Vec<TableFile>,
    pub(crate) new: Vec<WrittenFile>,
    /// Before the first new file was written.
    pub(crate) written_at_ms: u64,
    /// The version that the old files were read from. A later erasure may have deleted the new ones.
    pub(crate) version: u64,
}

/// Returns the rows of a batch that are kept.
pub(crate) type RowFilter = Arc<dyn Fn(RecordBatch) -> Result<RecordBatch, Error> + Send + Sync>;

impl OfflineTable {
    /// Copies rows of the loaded version's files, of any size and any writer, into files of Granary.
    pub(crate) async fn copy_rows(&self, old: Vec<TableFile>, filter: RowFilter) -> Result<Replacement, Error> {
        let (stamps, written_at_ms) = (self.import_stamps()?, self.warehouse.runtime().now_millis());
        let imported: HashMap<_, _> = self.imported_contents()?.into_iter().map(|it| (it.path().clone(), it)).collect();
        let mut writer = FileWriter::new(self, self.warehouse.settings().optimize_memory_bytes);
        let copied = async {
            for file in &old {
                let copied = async {
                    let mut batches = self.read_rows(file, &stamps).await?;
                    while let Some(batch) = batches.try_next().await? {
                        writer.write(filter(batch)?).await?;
                    }
                    Ok::<(), Error>(())
                };
                let copied = copied.await;
                // Other content fails the old checksum, but is no damage.
                if let (Err(_), Some(content)) = (&copied, imported.get(&file.location)) {
                    content.check().await?;
                }
                copied?;
            }
            writer.flush().await
        };
        let copied = copied.await;
        let replacement = Replacement { old, new: writer.files, written_at_ms, version: self.version() };
        match copied {
            Ok(()) => Ok(replacement),
            Err(error) => Err(self.abandon(vec![replacement], error).await),
        }
    }

    /// Deletes the new files after an error, and returns it. They may have rows that were erased in the meantime.
    pub(crate) async fn abandon(&self, uncommitted: Vec<Replacement>, error: Error) -> Error {
        self.discard(uncommitted.into_iter().flat_map(|one| one.new).collect()).await;
        error
    }

    /// Commits the replacements whose old files are all in the table, and returns them. Whether a commit was made is read
    /// from the table, because an object store's client that repeats a request can report a conflict with the commit
    /// itself.
    pub(crate) async fn commit_replacements(
        &mut self,
        mut pending: Vec<Replacement>,
    ) -> Result<Vec<Replacement>, Error> {
        if let Err(error) = self.refresh().await {
            return Err(self.abandon(pending, error).await);
        }
        let outdated = self.take_outdated(&mut pending).await?;
        self.discard(outdated.into_iter().flat_map(|one| one.new).collect()).await;
        self.note_replaced_imports(&self.imported_among(&pending)?).await?;
        let (attempts, mut committed) = (self.warehouse.settings().commit_attempts_max, Vec::new());
        for _ in 0..attempts {
            if pending.is_empty() {
                return Ok(committed);
            }
            let (actions, operation) = self.replacing_commit(&pending)?;
            self.try_commit(actions, operation).await?;
            let mut outdated = self.take_outdated(&mut pending).await?;
            let paths: HashSet<String> = self.files()?.into_iter().map(|file| file.path).collect();
            // The others are left to a vacuum: they may have been committed, and replaced again at once.
            outdated.retain(|one| one.new.first().is_none_or(|new| paths.contains(&new.path)));
            committed.extend(outdated);
        }
        if pending.is_empty() { Ok(committed) } else { Err(Error::Busy { attempts }) }
    }

    /// All files of the loaded version.
    pub(crate) fn files(&self) -> Result<Vec<TableFile>, Error> {
        Ok(self.delta.snapshot()?.log_data().iter().map(|file| TableFile::of(&file)).collect())
    }

    /// Removes from `pending` what cannot be committed on the loaded version, and returns it.
    async fn take_outdated(&self, pending: &mut Vec<Replacement>) -> Result<Vec<Replacement>, Error> {
        let (erasure, files) = (self.last_erasure().await?, self.files()?);
        let files: HashMap<&str, &TableFile> = files.iter().map(|file| (file.path.as_str(), file)).collect();
        let is_present = |old: &TableFile| files.get(old.path.as_str()) == Some(&old);
        let is_outdated = |one: &mut Replacement| {
            !one.old.iter().all(is_present) || self.age_of(one) > UNCOMMITTED_AGE_MAX || erasure > Some(one.version)
        };
        Ok(pending.extract_if(.., is_outdated).collect())
    }

    /// The old files that other programs wrote.
    fn imported_among(&self, pending: &[Replacement]) -> Result<Vec<TableFile>, Error> {
        let (old, files) = (old_paths(pending), self.delta.snapshot()?.log_data());
        let imported = files.iter().filter(|file| old.contains(&*file.path()) && import_stamp(file).is_some());
        Ok(imported.map(|file| TableFile::of(&file)).collect())
    }

    fn replacing_commit(&self, pending: &[Replacement]) -> Result<(Vec<Action>, DeltaOperation), Error> {
        let (old, now_ms) = (old_paths(pending), i64::try_from(self.warehouse.runtime().now_millis()).ok());
        let files = self.delta.snapshot()?.log_data();
        let old: Vec<_> = files.iter().filter(|file| old.contains(&*file.path())).collect();
        let new = || pending.iter().flat_map(|one| &one.new);
        // Delta's streaming readers skip a commit that changes no data.
        let data_change =
            new().map(|file| file.rows).sum::<usize>() < old.iter().filter_map(|it| it.num_records()).sum();
        let removals = old.iter().map(|file| Remove { deletion_timestamp: now_ms, ..file.remove_action(data_change) });
        let adds = new().map(|file| Action::Add(Add { data_change, ..file.to_add() }));
        let actions = removals.map(Action::Remove).chain(adds).collect();
        let operation = match data_change {
            true => DeltaOperation::Delete { predicate: None },
            false => DeltaOperation::Optimize { predicate: None, target_size: FILE_BYTES.cast_signed() },
        };
        Ok((actions, operation))
    }

    pub(super) fn age_of(&self, replacement: &Replacement) -> Duration {
        Duration::from_millis(self.warehouse.runtime().now_millis().saturating_sub(replacement.written_at_ms))
    }
}

fn old_paths(replacements: &[Replacement]) -> HashSet<&str> {
    replacements.iter().flat_map(|one| &one.old).map(|file| file.path.as_str()).collect()
}
