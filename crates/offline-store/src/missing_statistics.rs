//! Adds the statistics and tags of files that other Delta writers have committed without them.

use std::collections::HashMap;
use std::sync::Arc;

use deltalake_core::DeltaTableError;
use deltalake_core::kernel::{Action, Add, LogicalFileView, Metadata, MetadataExt};
use deltalake_core::logstore::ObjectStoreRef;
use deltalake_core::protocol::DeltaOperation;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::{FeatureGroup, WriteStamp};
use object_store::ObjectMeta;
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::errors::ParquetError;
use serde_json::Value;

use crate::data_skipping::{PROPERTY, Statistics, column_list, covers, indexed_columns};
use crate::file_tags::{FileTags, latest_stamp_of, modified_at};
use crate::markers::Markers;
use crate::parquet_file::is_written_by_granary;
use crate::parquet_reader::{ReadError, content_crc32, open_committed, read_columns};
use crate::schema::EVENT_TIME;
use crate::{Error, OfflineTable};

/// The most files that are read in one call.
const FILES_MAX: usize = 1_000;
const FILES_IN_FLIGHT: usize = 4;

/// The statistics and tags of a file of the table.
#[derive(Debug)]
struct FileStatistics {
    size: i64,
    stats: String,
    tags: FileTags,
}

impl OfflineTable {
    /// Adds missing statistics to the log, in a commit that changes no data, and lists the columns that have statistics
    /// in every file. Does nothing for a version that it has checked already.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Table`], [`Error::Busy`].
    pub(crate) async fn add_missing_statistics(&mut self) -> Result<(), Error> {
        if self.statistics_checked_at == Some(self.version()) {
            return Ok(());
        }
        self.check_other_writers().await?;
        let measured = self.measure_files().await?;
        self.commit_statistics(&measured).await?;
        self.update_column_list().await?;
        self.statistics_checked_at = Some(self.version());
        Ok(())
    }

    /// Reads files that lack statistics. If there are too many, reads only those without statistics of the event time,
    /// which Granary's own files have.
    async fn measure_files(&mut self) -> Result<HashMap<String, FileStatistics>, Error> {
        let columns = indexed_columns(&self.group).map(|(name, _)| name.to_owned());
        // Tags would hide where the rows of a mixed file came from.
        let (stamps, mixed) = (self.import_stamps().await?, self.mixed_files().await?);
        let (mut lacking, mut without_time) = (Vec::new(), Vec::new());
        for file in self.delta.snapshot()?.log_data().iter() {
            let stats = parse(file.stats().as_deref());
            let path = file.path().into_owned();
            let is_skipped = self.unmeasurable.contains(&path)
                || mixed.contains_key(&path)
                || file.deletion_vector_descriptor().is_some();
            let is_untagged = stamps.contains_key(&path) && FileTags::of(&file) == FileTags::default();
            if is_skipped || !is_untagged && columns.iter().all(|column| covers(&stats, column)) {
                continue;
            }
            if is_untagged || !covers(&stats, EVENT_TIME) {
                without_time.push(file.clone());
            }
            lacking.push(file);
        }
        let chosen = if lacking.len() <= FILES_MAX { lacking } else { without_time };
        let (store, group) = (self.file_store()?, self.group.clone());
        let reads = chosen.into_iter().take(FILES_MAX).map(|file| {
            let (store, group, stamp) = (store.clone(), group.clone(), stamps.get(&*file.path()).copied());
            async move { Ok::<_, Error>((file.path().into_owned(), measure(&store, &file, &group, stamp).await?)) }
        });
        let mut reads = stream::iter(reads).buffer_unordered(FILES_IN_FLIGHT);
        let mut measured = Vec::new();
        while let Some((path, found)) = reads.try_next().await? {
            match found {
                Some(found) => measured.push((path, found)),
                None => self.unmeasurable.push(path),
            }
        }
        Ok(measured.into_iter().collect())
    }

    async fn commit_statistics(&mut self, measured: &HashMap<String, FileStatistics>) -> Result<(), Error> {
        let attempts = self.warehouse.settings().commit_attempts_max;
        for _ in 0..attempts {
            let files = self.delta.snapshot()?.log_data();
            let actions: Vec<Action> = files
                .iter()
                .filter_map(|file| {
                    let found = measured.get(&*file.path())?;
                    let is_complete =
                        file.stats().as_deref() == Some(found.stats.as_str()) && FileTags::of(&file) == found.tags;
                    (file.size() == found.size && !is_complete).then(|| Action::Add(found.to_add(&file)))
                })
                .collect();
            if actions.is_empty() {
                return Ok(());
            }
            self.try_commit(actions, DeltaOperation::Update { predicate: None }).await?;
        }
        Err(Error::Busy { attempts })
    }

    async fn update_column_list(&mut self) -> Result<(), Error> {
        let attempts = self.warehouse.settings().commit_attempts_max;
        for _ in 0..attempts {
            let Some((metadata, operation)) = self.updated_column_list()? else { return Ok(()) };
            self.try_commit(vec![Action::Metadata(metadata)], operation).await?;
        }
        Err(Error::Busy { attempts })
    }

    /// The table's metadata with an updated list of the columns that have statistics in every file, or `None` if the
    /// list is up to date.
    pub(crate) fn updated_column_list(&self) -> Result<Option<(Metadata, DeltaOperation)>, Error> {
        let snapshot = self.delta.snapshot()?;
        let mut columns: Vec<&str> = indexed_columns(&self.group).map(|(name, _)| name).into();
        for file in snapshot.log_data().iter() {
            let stats = parse(file.stats().as_deref());
            columns.retain(|column| covers(&stats, column));
        }
        let list = column_list(columns);
        if snapshot.metadata().configuration().get(PROPERTY) == Some(&list) {
            return Ok(None);
        }
        let metadata = snapshot.metadata().clone();
        let metadata = metadata.add_config_key(PROPERTY.to_owned(), list.clone()).map_err(DeltaTableError::from)?;
        let properties = HashMap::from([(PROPERTY.to_owned(), list)]);
        Ok(Some((metadata, DeltaOperation::SetTableProperties { properties })))
    }

    /// Whether the table lists columns for which Granary's new files have no statistics. It does as long as it has no
    /// list, or if another program extended the list.
    pub(crate) fn lists_unavailable_statistics(&self) -> Result<bool, Error> {
        let listed = &self.delta.snapshot()?.table_config().data_skipping_stats_columns;
        let own = indexed_columns(&self.group);
        let is_own = |column: &[String]| matches!(column, [name] if own.iter().any(|(own, _)| own == name));
        Ok(listed.as_ref().is_none_or(|listed| !listed.iter().all(|column| is_own(column.path()))))
    }
}

impl FileStatistics {
    /// The file's `add` action with these statistics and tags.
    fn to_add(&self, file: &LogicalFileView) -> Add {
        #[expect(deprecated, reason = "the Arrow arrays it points to are private")]
        let mut add = file.add_action();
        add.data_change = false;
        add.stats = Some(self.stats.clone());
        add.tags.get_or_insert_default().extend(self.tags.to_map());
        add
    }
}

fn parse(stats: Option<&str>) -> Value {
    stats.and_then(|stats| serde_json::from_str(stats).ok()).unwrap_or_default()
}

/// Reads a file's statistics. `None` if the file cannot be read. `import_stamp` counts for its rows without a write
/// stamp.
async fn measure(
    store: &ObjectStoreRef,
    file: &LogicalFileView,
    group: &Arc<FeatureGroup>,
    import_stamp: Option<WriteStamp>,
) -> Result<Option<FileStatistics>, Error> {
    let Some((meta, footer)) = open_committed(store, &file.object_store_path()).await? else { return Ok(None) };
    let (is_own, tags) = (is_written_by_granary(footer.metadata()), FileTags::of(file));
    let (stats, latest_stamp) = (parse(file.stats().as_deref()), latest_stamp_of(&footer)?);
    let content_crc32 = match tags.latest_stamp {
        Some(_) => tags.content_crc32,
        None => match content_crc32(store, &meta).await {
            Err(ReadError::Store(error)) => return Err(error),
            crc32 => crc32.ok(),
        },
    };
    let tags = match tags {
        FileTags { latest_stamp: Some(_), .. } => tags,
        _ if is_own => FileTags { latest_stamp: Some(latest_stamp), ..tags },
        _ => FileTags { latest_import: import_stamp, latest_stamp: Some(latest_stamp.max(modified_at(file))), ..tags },
    };
    let ttl_seconds = import_stamp.map(|_| tags.ttl_seconds.or(group.ttl_seconds()).unwrap_or(0));
    let markers = match Markers::of_file(store, &meta, footer.clone()).await {
        Err(ParquetError::External(error)) => return Err(ParquetError::External(error).into()),
        markers => markers.ok(),
    };
    let tags = FileTags { ttl_seconds: ttl_seconds.filter(|_| !is_own), content_crc32, markers, ..tags };
    if indexed_columns(group).iter().all(|(column, _)| covers(&stats, column)) {
        return Ok(Some(FileStatistics { size: file.size(), stats: file.stats().unwrap_or_default(), tags }));
    }
    let statistics = match is_own {
        true => Statistics::of_own_file(group, &footer)?,
        false => match read_statistics(store, &meta, footer, group).await {
            Ok(statistics) => statistics,
            Err(ParquetError::External(error)) => return Err(ParquetError::External(error).into()),
            Err(error) => {
                tracing::debug!(%error, path = %meta.location, "external file has no statistics");
                return Ok(None);
            }
        },
    };
    Ok(Some(FileStatistics { size: file.size(), stats: statistics.to_json(), tags }))
}

/// Computes the statistics from the rows, because footers of other programs may be wrong.
async fn read_statistics(
    store: &ObjectStoreRef,
    meta: &ObjectMeta,
    footer: ArrowReaderMetadata,
    group: &FeatureGroup,
) -> Result<Statistics, ParquetError> {
    let columns = indexed_columns(group);
    let mut batches = read_columns(store, meta, footer, |name| columns.iter().any(|(column, _)| *column == name))?;
    let mut statistics = Statistics::new(group);
    while let Some(batch) = batches.try_next().await? {
        statistics.add(&batch)?;
    }
    Ok(statistics)
}
