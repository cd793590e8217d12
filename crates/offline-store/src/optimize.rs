//! Rewrites the small files of a table into large ones, as Delta's `OPTIMIZE` does.
//!
//! A commit replaces files only if the version that it builds on still has all of them, and is made on no other version.
//! So no row is lost or doubled, whatever flushes, other rewrites and other programs commit meanwhile (CP-1). Replaced
//! files stay until a vacuum.

mod plan;
pub(crate) mod replacement;

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};

use self::plan::FileGroup;
pub use self::plan::{OptimizePlan, OptimizeScope};
use self::replacement::Replacement;
use crate::blocking::run_blocking;
use crate::sorted_file::{Rows, row_keys};
use crate::table_file::TableFile;
use crate::{Error, OfflineTable};

/// The number of files that are read at the same time.
const FILES_IN_FLIGHT: usize = 4;
/// New files are collected for this long before a commit, because flushes must repeat theirs if one comes between.
const COMMIT_INTERVAL: Duration = Duration::from_secs(30);

/// The result of [`OfflineTable::optimize`].
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct OptimizeSummary {
    /// The number of files that were replaced.
    pub removed_files: usize,
    /// The number of files that replace them.
    pub added_files: usize,
}

impl OfflineTable {
    /// Rewrites the files of a plan, one group after the other, and commits from time to time. Leaves out files that
    /// another commit has removed. After each group, `progress` gets the number of its files, and returns
    /// whether to go on. If not, the groups up to then are committed.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Parquet`], [`Error::Table`], [`Error::Busy`], [`Error::FileMissing`], [`Error::ImportOverwritten`];
    /// [`Error::TableMismatch`] if a file has other rows than the log says. Earlier commits stay.
    pub fn optimize<'a>(
        &'a mut self,
        plan: &'a OptimizePlan,
        progress: &'a (dyn Fn(usize) -> bool + Sync),
    ) -> BoxFuture<'a, Result<OptimizeSummary, Error>> {
        Box::pin(async move {
            let (mut summary, mut pending, planned) = (OptimizeSummary::default(), Vec::new(), self.clone());
            for group in &plan.groups {
                match planned.write_replacement(group).await {
                    Ok(replacement) => pending.extend(replacement),
                    Err(error) => return Err(self.abandon(pending, error).await),
                }
                if !progress(group.files.len()) {
                    break;
                }
                if pending.first().is_some_and(|oldest| self.age_of(oldest) >= COMMIT_INTERVAL) {
                    summary.add(&self.commit_replacements(std::mem::take(&mut pending)).await?);
                }
            }
            summary.add(&self.commit_replacements(pending).await?);
            Ok(summary)
        })
    }

    /// Writes the rows of a group's files into new ones. `None` if that would gain nothing.
    async fn write_replacement(&self, group: &FileGroup) -> Result<Option<Replacement>, Error> {
        let Some(directory) = &group.directory else {
            return self.copy_rows(group.files.clone(), Arc::new(Ok)).await.map(Some);
        };
        let written_at_ms = self.warehouse.runtime().now_millis();
        let (old, batches) = self.read_group(group).await?;
        if old.len() < 2 {
            return Ok(None);
        }
        let (batches, features) =
            (Arc::new(Rows { batches, constants: None, is_serial: false }), Arc::clone(&self.group));
        let own = Arc::clone(&batches);
        let keys = run_blocking(move || row_keys(&features, &own.batches)).await?;
        let new = vec![self.write_sorted(directory.clone(), batches, keys).await?];
        Ok(Some(Replacement { old, new, written_at_ms, version: self.version() }))
    }

    /// The files that fit into memory, and their rows. The next rewrite takes the others.
    async fn read_group(&self, group: &FileGroup) -> Result<(Vec<TableFile>, Vec<RecordBatch>), Error> {
        let bytes_max = self.warehouse.settings().optimize_memory_bytes;
        let reads: Vec<_> = group.files.iter().map(|file| self.read_small_file(file, bytes_max / 2)).collect();
        // Several files at a time only if they are tiny, because each may need half of the memory.
        let is_tiny = |file: &TableFile| file.rows.is_some_and(|rows| rows <= 10_000);
        let in_flight = if group.files.iter().all(is_tiny) { FILES_IN_FLIGHT } else { 1 };
        let mut reads = stream::iter(reads).buffered(in_flight).zip(stream::iter(&group.files));
        let (mut files, mut batches, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < bytes_max
            && let Some((rows, file)) = reads.next().await
        {
            let Some(rows) = rows? else { continue };
            bytes += rows.iter().map(RecordBatch::get_array_memory_size).sum::<usize>();
            batches.extend(rows);
            files.push(file.clone());
        }
        Ok((files, batches))
    }

    /// `None` if the rows take more memory than `bytes_max`, or have a column that this handle's group lacks.
    async fn read_small_file(&self, file: &TableFile, bytes_max: usize) -> Result<Option<Vec<RecordBatch>>, Error> {
        let (mut rows, mut batches, mut bytes) = (self.read_rows(file, &Arc::default()).await?, Vec::new(), 0);
        let columns = self.schema().fields().len();
        while let Some(batch) = rows.try_next().await? {
            bytes += batch.get_array_memory_size();
            if bytes > bytes_max || batch.num_columns() > columns {
                return Ok(None);
            }
            batches.push(batch);
        }
        Ok(Some(batches))
    }
}

impl OptimizeSummary {
    pub(crate) fn add(&mut self, committed: &[Replacement]) {
        for Replacement { old, new, .. } in committed {
            self.removed_files += old.len();
            self.added_files += new.len();
        }
    }
}
