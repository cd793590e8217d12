//! Erases records from a table: from its files, from files that have left it, and from the statistics and file names in
//! its log (`docs/internals/adr/0030-erasure.md`).
//!
//! Events that were written after the erasure in their shard stay, because they belong to a new record. So a flush never
//! commits a file with an erased row. Optimizations and loads that are under way are fenced by a commit. After it, every file
//! with such a row that is not in the table can be deleted. The files that a fenced writer leaves when it is killed are deleted
//! by the next scan of the directory.

mod file_names;
mod references;
mod replaced_rows;

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use arrow::array::{Array, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{cast, filter_record_batch, not, or};
use arrow::datatypes::{DataType, Float64Type, Int64Type, TimestampMicrosecondType};
use deltalake_core::DeltaTable;
use deltalake_core::kernel::{Action, Transaction};
use deltalake_core::protocol::DeltaOperation;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::{ErrorKind, FeatureGroup, FeatureType, WriteStamp};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use parquet::errors::ParquetError;

use crate::blocking::run_blocking;
use crate::layout::is_granary_file_path;
use crate::parquet_file::is_written_for;
use crate::parquet_reader::{open_committed, read_columns};
use crate::replaced_files::ReplacedImports;
use crate::schema::{EVENT_TIME, SEQUENCE, WRITE_STAMP, feature_type};
use crate::table::log::list_log;
use crate::table::transactions::ERASURE_TRANSACTION;
use crate::table_file::TableFile;
use crate::warehouse::durable_local::{remove_empty_directories, remove_staged_files};
use crate::{AsOf, Error, Mentions, OfflineTable};
pub use file_names::RemainingFile;
pub use references::RowTest;
pub use replaced_rows::ReplacedRows;

/// The application transaction whose version is the time of the last erasure, in microseconds.
const TIME_TRANSACTION: &str = "granary.erasedAt";
/// The number of files that are searched at the same time.
const FILES_IN_FLIGHT: usize = 8;

/// The result of [`OfflineTable::erase`].
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ErasureSummary {
    /// The rows that left the table.
    pub rows: u64,
    /// The files of the table that had such rows.
    pub rewritten_files: u64,
    /// Those, and the replaced files and orphans with such rows.
    pub deleted_files: u64,
    /// The oldest version that the table has now.
    pub version: u64,
    /// The external files that stay, and may have a record. The paths are below the table.
    pub remaining_files: Vec<(String, RemainingFile)>,
}

/// The erased records, each with the stamp before which its events are erased. Numbers are compared by value.
#[derive(Debug)]
struct ErasedRecords {
    group: Arc<FeatureGroup>,
    stamps: HashMap<Vec<u8>, WriteStamp>,
    /// Rows of other records that are erased too.
    replaced: Option<ReplacedRows>,
}

/// What a search has found in a file.
struct Matches {
    rows: u64,
    /// The event times of these rows.
    times_us: Option<Range<i64>>,
    /// Whether Granary wrote the file for this table.
    is_own: bool,
}

impl OfflineTable {
    /// Erases the rows of these records that have an earlier stamp than the given one, or are from no change log. All of
    /// these events must be in the table. Deletes all earlier versions. Can be repeated after any failure.
    ///
    /// # Errors
    /// Those of [`Self::optimize`]; [`Error::ImportOverwritten`], since the log may have identifiers of the earlier file.
    pub fn erase<'a>(
        &'a mut self,
        records: &'a [(String, WriteStamp)],
    ) -> BoxFuture<'a, Result<ErasureSummary, Error>> {
        self.erase_with(records, None)
    }

    /// As [`Self::erase`], and also erases some `replaced` rows of a scheduled view.
    ///
    /// # Errors
    /// The same.
    pub fn erase_with<'a>(
        &'a mut self,
        records: &'a [(String, WriteStamp)],
        replaced: Option<ReplacedRows>,
    ) -> BoxFuture<'a, Result<ErasureSummary, Error>> {
        Box::pin(async move {
            let mentions = Mentions::of(records.iter().map(|(record, _)| record.as_str()));
            let (records, mut summary) =
                (Arc::new(ErasedRecords::new(&self.group, records, replaced)), ErasureSummary::default());
            let began = UNIX_EPOCH + Duration::from_nanos(self.warehouse.runtime().now_nanos());
            // The compactor does this too, but later, and not for a deleted group.
            self.remove_deleted_imports().await?;
            let clean = self.rewrite_without(&records, &mut summary).await?;
            let replaced = self.replaced_imports().await?;
            let unnamed = self.find_outside_files(&records, &clean, &replaced, &mut summary).await?;
            summary.version = self.commit_erasure().await?;
            self.publish_iceberg().await?;
            // A load may have been committed since the search. It is a write that came after the erasure.
            let named: HashSet<Path> = self.files()?.into_iter().map(|file| file.location).collect();
            let unnamed: Vec<Path> = unnamed.into_iter().filter(|path| !named.contains(path)).collect();
            summary.deleted_files = unnamed.len() as u64;
            self.delete_all(unnamed).await?;
            self.delete_all(replaced.notes.into_iter().map(|(note, _)| note.location).collect()).await?;
            if self.forget_deleted_files().await? {
                summary.version = self.commit_erasure().await?;
            }
            self.truncate_log(summary.version).await?;
            self.add_remaining_files(&mentions, &mut summary.remaining_files).await?;
            if let Some(directory) = self.warehouse.local_directory(self.url()) {
                run_blocking(move || {
                    remove_staged_files(&directory, &|_, written| written < began)?;
                    Ok(remove_empty_directories(&directory, &|name| mentions.are_in(name), false)?)
                })
                .await?;
            }
            Ok(summary)
        })
    }

    /// The version of the last erasure up to the loaded version. No earlier one can be read.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn last_erasure(&self) -> BoxFuture<'_, Result<Option<u64>, Error>> {
        Box::pin(async move { Ok(self.transaction_version(ERASURE_TRANSACTION).await?.map(i64::cast_unsigned)) })
    }

    /// When the [last erasure](Self::last_erasure) was committed, in microseconds since the Unix epoch.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn erased_at_us(&self) -> BoxFuture<'_, Result<Option<i64>, Error>> {
        Box::pin(self.transaction_version(TIME_TRANSACTION))
    }

    /// Whether the log has files from before the last erasure, which has then not ended, or a backup was copied over the table.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`].
    pub fn has_erased_versions(&self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let Some(erasure) = self.last_erasure().await? else { return Ok(false) };
            let count = if self.warehouse.lists_in_order() { 1 } else { usize::MAX };
            let files = list_log(&self.delta.object_store(), 0).take(count);
            files.try_any(|file| std::future::ready(file.version < erasure)).await
        })
    }

    /// Deletes the files of loads and optimizations that began before the last erasure and were not in the table then. They can
    /// never be committed, and may have erased rows. `orphans` has each file with the version at which its writer began.
    pub(crate) async fn delete_fenced_orphans(&self, orphans: &[(Path, u64)]) -> Result<(), Error> {
        let Some(erasure) = self.last_erasure().await? else { return Ok(()) };
        let fenced =
            orphans.iter().filter(|(path, base)| *base < erasure && is_granary_file_path(&self.group, path.as_ref()));
        let mut fenced: HashSet<Path> = fenced.map(|(path, _)| path.clone()).collect();
        if fenced.is_empty() {
            return Ok(());
        }
        let then = match self.as_of(AsOf::Version(erasure)).await {
            // The erasure is so old that a vacuum has taken care of its orphans.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            then => then?,
        };
        for file in then.files()? {
            fenced.remove(&file.location);
        }
        self.delete_all(fenced.into_iter().collect()).await
    }

    /// Replaces files until the loaded version has no erased row. Returns the files that are known to have none.
    async fn rewrite_without(
        &mut self,
        records: &Arc<ErasedRecords>,
        summary: &mut ErasureSummary,
    ) -> Result<HashSet<(Path, u64)>, Error> {
        let (attempts, mut clean) = (self.warehouse.settings().commit_attempts_max, HashSet::new());
        let key = |file: &TableFile| (file.location.clone(), file.bytes);
        for _ in 0..attempts {
            self.refresh().await?;
            let (searched, mut files) = (self.clone(), self.files()?);
            files.retain(|file| !clean.contains(&key(file)));
            let searches: Vec<_> = files.iter().map(|file| searched.search(&file.location, records)).collect();
            let found: Vec<_> = stream::iter(searches).buffered(FILES_IN_FLIGHT).try_collect().await?;
            if let Some(times) = found.iter().flatten().filter_map(|it| it.times_us.clone()).reduce(hull) {
                // First, because no repetition could tell the times of the rows that are gone.
                let after = self.load_documents().await?;
                self.change_load_history(|history| history.add_erasure(&times, after)).await?;
            }
            let mut is_clean = true;
            for (file, matches) in files.into_iter().zip(found) {
                let rows = matches.ok_or_else(|| Error::FileMissing { path: file.path.clone() })?.rows;
                if rows == 0 {
                    clean.insert(key(&file));
                    continue;
                }
                is_clean = false;
                let erased = Arc::clone(records);
                let others = move |batch: RecordBatch| Ok(filter_record_batch(&batch, &not(&erased.mask(&batch)?)?)?);
                let replacement = searched.copy_rows(vec![file], Arc::new(others)).await?;
                for committed in self.commit_replacements(vec![replacement]).await? {
                    clean.extend(committed.new.into_iter().map(|new| (Path::from(new.path), new.size)));
                    (summary.rows, summary.rewritten_files) = (summary.rows + rows, summary.rewritten_files + 1);
                }
            }
            if is_clean {
                return Ok(clean);
            }
        }
        Err(Error::Busy { attempts })
    }

    /// Searches all other Parquet files below the table. Returns those that Granary may delete: its own with erased
    /// rows, and all that it has replaced, since their names may be identifiers.
    async fn find_outside_files(
        &self,
        records: &Arc<ErasedRecords>,
        clean: &HashSet<(Path, u64)>,
        replaced: &ReplacedImports,
        summary: &mut ErasureSummary,
    ) -> Result<Vec<Path>, Error> {
        let is_unknown = |file: &ObjectMeta| {
            file.location.extension() == Some("parquet") && !clean.contains(&(file.location.clone(), file.size))
        };
        let listing = self.list_outside_log().await?.try_filter(|file| std::future::ready(is_unknown(file)));
        let files: Vec<ObjectMeta> = listing.try_collect().await?;
        let (replaced, files): (Vec<_>, Vec<_>) =
            files.into_iter().partition(|file| replaced.noted_at_ms(file).is_some());
        let mut deletable: Vec<Path> = replaced.into_iter().map(|file| file.location).collect();
        let searches: Vec<_> = files.iter().map(|file| self.search(&file.location, records)).collect();
        let found: Vec<_> = stream::iter(searches).buffered(FILES_IN_FLIGHT).collect().await;
        for (file, matches) in files.into_iter().zip(found) {
            match matches {
                Ok(None) => {}
                // A repetition no longer knows the replaced rows that have left the table, so no file of a view stays.
                Ok(Some(Matches { rows: 0, is_own, .. })) if !is_own || records.replaced.is_none() => {}
                // At another path the file is somebody's copy.
                Ok(Some(Matches { is_own: true, .. })) if is_granary_file_path(&self.group, file.location.as_ref()) => {
                    deletable.push(file.location)
                }
                Err(error @ (Error::ObjectStore(_) | Error::Parquet(ParquetError::External(_)))) => return Err(error),
                Ok(Some(_)) => summary.remaining_files.push((file.location.into(), RemainingFile::HasRows)),
                Err(_) => summary.remaining_files.push((file.location.into(), RemainingFile::NotSearched)),
            }
        }
        Ok(deletable)
    }

    /// Counts the erased rows in a file. `None` if it does not exist.
    async fn search(&self, path: &Path, records: &Arc<ErasedRecords>) -> Result<Option<Matches>, Error> {
        let store = self.file_store()?;
        let identifier = self.group.record_identifier_feature().name.as_str();
        let opened = open_committed(&store, path).await?;
        let Some((meta, footer)) = opened.filter(|(_, footer)| footer.schema().index_of(identifier).is_ok()) else {
            let reason = format!("file {path} cannot be searched for record identifiers");
            return match store.head(path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(error.into()),
                Ok(_) => Err(Error::TableMismatch { group: self.group.id, reason }),
            };
        };
        let mut matches = Matches { rows: 0, times_us: None, is_own: is_written_for(&self.group, footer.metadata()) };
        let wanted = [identifier, EVENT_TIME, SEQUENCE, WRITE_STAMP];
        let mut batches = read_columns(&store, &meta, footer, |name| wanted.contains(&name))?;
        while let Some(batch) = batches.try_next().await? {
            let records = Arc::clone(records);
            let erased = run_blocking(move || Ok(filter_record_batch(&batch, &records.mask(&batch)?)?)).await?;
            matches.rows += erased.num_rows() as u64;
            matches.times_us = matches.times_us.into_iter().chain(event_times(&erased)).reduce(hull);
        }
        Ok(Some(matches))
    }

    /// Makes a commit after which no load that has already begun can be committed. Returns its version.
    async fn commit_erasure(&mut self) -> Result<u64, Error> {
        self.refresh().await?;
        let (attempts, before) = (self.warehouse.settings().commit_attempts_max, self.version());
        for _ in 0..attempts {
            let fence = Action::Txn(Transaction::new(ERASURE_TRANSACTION, (self.version() + 1).cast_signed()));
            let time = Action::Txn(Transaction::new(TIME_TRANSACTION, self.warehouse.runtime().now_micros()));
            self.try_commit_witnessed(vec![fence, time], DeltaOperation::Delete { predicate: None }).await?;
            if let Some(version) = self.last_erasure().await?.filter(|version| *version > before) {
                return Ok(version);
            }
        }
        Err(Error::Busy { attempts })
    }

    /// Writes a checkpoint of `version` and deletes all earlier files of the log, whose statistics have identifiers.
    pub(crate) async fn truncate_log(&self, version: u64) -> Result<(), Error> {
        let mut delta = DeltaTable::new(self.delta.log_store());
        delta.load_version(version).await?;
        deltalake_core::checkpoints::create_checkpoint(&delta, None).await?;
        let old = list_log(&self.delta.object_store(), 0).try_filter(|file| std::future::ready(file.version < version));
        self.delete_all(old.map_ok(|file| file.meta.location).try_collect().await?).await
    }
}

/// The period of some rows. A row of another program may be at any time.
fn event_times(rows: &RecordBatch) -> Option<Range<i64>> {
    let times = rows.column_by_name(EVENT_TIME).and_then(|it| it.as_primitive_opt::<TimestampMicrosecondType>());
    let of_row = |row| match times.filter(|times| times.is_valid(row)) {
        Some(times) => times.value(row)..times.value(row) + 1,
        None => i64::MIN..i64::MAX,
    };
    (0..rows.num_rows()).map(of_row).reduce(hull)
}

fn hull(one: Range<i64>, other: Range<i64>) -> Range<i64> {
    one.start.min(other.start)..one.end.max(other.end)
}

/// The same bytes for -0 and 0, which are one record.
fn bytes_of(identifier: f64) -> [u8; 8] {
    (identifier + 0.0).to_le_bytes()
}

impl ErasedRecords {
    fn new(group: &Arc<FeatureGroup>, records: &[(String, WriteStamp)], replaced: Option<ReplacedRows>) -> Self {
        let mut stamps: HashMap<Vec<u8>, WriteStamp> = HashMap::new();
        for (text, stamp) in records {
            let key = match group.record_identifier_feature().kind {
                FeatureType::Integral => text.parse().ok().map(|number: i64| number.to_le_bytes().to_vec()),
                FeatureType::Fractional => text.parse().ok().map(|number| bytes_of(number).to_vec()),
                _ => Some(text.as_bytes().to_vec()),
            };
            let Some(key) = key else { continue };
            let latest = stamps.entry(key).or_default();
            *latest = *stamp.max(latest);
        }
        Self { group: Arc::clone(group), stamps, replaced }
    }

    /// Which rows are erased.
    fn mask(&self, batch: &RecordBatch) -> Result<BooleanArray, Error> {
        let feature = self.group.record_identifier_feature();
        let identifiers = batch.column(batch.schema_ref().index_of(&feature.name)?);
        let (identifiers, find) = (cast(identifiers, &feature_type(feature))?, |key: &[u8]| self.stamps.get(key));
        let erased_at: Vec<Option<&WriteStamp>> = match feature.kind {
            FeatureType::Integral => {
                identifiers.as_primitive::<Int64Type>().iter().map(|id| find(&id?.to_le_bytes())).collect()
            }
            FeatureType::Fractional => {
                identifiers.as_primitive::<Float64Type>().iter().map(|id| find(&bytes_of(id?))).collect()
            }
            _ => identifiers.as_string::<i32>().iter().map(|id| find(id?.as_bytes())).collect(),
        };
        let numbers = |name| batch.column_by_name(name).map(|column| cast(column, &DataType::Int64)).transpose();
        let (sequences, stamps) = (numbers(SEQUENCE)?, numbers(WRITE_STAMP)?);
        let is_later = |row: usize, erased_at: WriteStamp| match (&sequences, &stamps) {
            (Some(sequences), Some(stamps)) if sequences.is_valid(row) && stamps.is_valid(row) => {
                stamps.as_primitive::<Int64Type>().value(row).cast_unsigned() > erased_at.0
            }
            _ => false,
        };
        let erased = erased_at.iter().enumerate().map(|(row, stamp)| stamp.is_some_and(|stamp| !is_later(row, *stamp)));
        let erased = BooleanArray::from(erased.collect::<Vec<_>>());
        match &self.replaced {
            Some(replaced) => Ok(or(&erased, &replaced.mask(&identifiers, batch)?)?),
            None => Ok(erased),
        }
    }
}
