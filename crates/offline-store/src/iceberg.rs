//! Iceberg metadata (format v2) for the Parquet files of a Delta table.
//!
//! The Delta log is the only source of truth. Offsets and CP-1 depend on it alone. After a commit,
//! [`OfflineTable::publish_iceberg`] translates the log to Iceberg metadata, for readers that do not support Delta. It
//! may be killed at any point, run twice at once, or not run for a while. A metadata document is numbered by the Delta
//! version that it shows, and is written only if no document of that number exists. The next call begins with the
//! newest document and the log.
//!
//! A document normally extends the one before: new files get a manifest of their own, and older manifests are named
//! again. All manifests are written again only if the log removed files or named some a second time, if it is not the
//! log that was shown, or if manifests are missing.

mod erasure;
mod log_changes;
mod manifest;
mod manifest_writer;
mod metadata;
mod metadata_dir;
mod partition_spec;
mod properties;

use std::collections::BTreeSet;

use deltalake_core::kernel::Action;
use deltalake_core::logstore::get_actions;
use futures::future::BoxFuture;
use granary_types::FeatureGroup;

use self::log_changes::read_changes;
use self::manifest::{DataFile, decode_list, encode_list};
use self::manifest_writer::ManifestWriter;
use self::metadata::{DeltaVersion, Metadata, NewSnapshot, Operation, Totals};
pub use self::metadata_dir::is_proposed_metadata;
use self::metadata_dir::{Listing, MetadataDir, PutOutcome};
use self::partition_spec::UNPARTITIONED;
use crate::{Error, OfflineTable, Warehouse};

/// The number of metadata documents that are kept. Each repeats all snapshots, and a reader needs an older document
/// only between learning its name and reading it.
const DOCUMENTS_MAX: usize = 20;

impl OfflineTable {
    /// Publishes the newest version of the table as Iceberg metadata, if it is an Iceberg table and this version is not
    /// published yet. Returns the number of the document that was written. Makes some ten requests, and does not change
    /// the table itself.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Table`], [`Error::LogReplaced`]; [`Error::Iceberg`] for a file that Iceberg
    /// cannot describe. After an error, call it again when the table is next used.
    pub fn publish_iceberg(&mut self) -> BoxFuture<'_, Result<Option<u64>, Error>> {
        Box::pin(async move {
            if !self.group.is_iceberg() {
                return Ok(None);
            }
            let dir = MetadataDir::new(&self.warehouse, &self.group, self.url())?;
            let attempts = self.warehouse.settings().commit_attempts_max;
            for _ in 0..attempts {
                // The documents are read before the log. The log is therefore at least as new, or has been replaced.
                let listing = dir.list().await?;
                let mut published = PublishedDocument::newest(&dir, &listing).await?;
                self.refresh().await?;
                let Some(new) = next_document(self, &dir, &mut published).await? else {
                    let newest = published.map_or(0, |published| published.number);
                    dir.update_hint(newest).await?;
                    return Ok(None);
                };
                let document = serde_json::to_vec(&new.metadata).map_err(|error| invalid(error.to_string()))?;
                if dir.put_document(new.number, document).await? == PutOutcome::AlreadyExists {
                    // The manifests stay: if a response was lost, the existing document is this one.
                    continue;
                }
                dir.update_hint(new.number).await?;
                dir.delete_old_proposals(&listing).await?;
                prune(self, &dir, &listing, &new.metadata).await?;
                return Ok(Some(new.number));
            }
            Err(Error::Busy { attempts })
        })
    }
}

impl Warehouse {
    /// The location of a group's newest Iceberg metadata, as the `metadata_location` of a Glue table. In a bucket, this
    /// is the document itself: `s3://lake/prefix/bucket/key/metadata/v12.metadata.json`. On a local disk, it is below
    /// the URI that the group was given, where Granary's own S3 API serves it. `None` if the group has no Iceberg
    /// table, or no metadata yet. Makes one request.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Location`].
    pub async fn iceberg_metadata_location(&self, group: &FeatureGroup) -> Result<Option<String>, Error> {
        if !group.is_iceberg() {
            return Ok(None);
        }
        let dir = MetadataDir::new(self, group, &self.table_url(group)?)?;
        let newest = dir.list().await?.numbers.last().copied();
        Ok(newest.map(|number| document_location(self, group, &dir, number)))
    }
}

/// The location at which readers find a document.
fn document_location(warehouse: &Warehouse, group: &FeatureGroup, dir: &MetadataDir, number: u64) -> String {
    match warehouse.is_bucket() {
        true => dir.document_uri(number),
        false => format!("{}/metadata/{}", table_location(group), metadata_dir::document_name(number)),
    }
}

/// The directory above a group's files, by SageMaker's URI. This is the table's location for Glue and its clients.
fn table_location(group: &FeatureGroup) -> String {
    let resolved = group.offline.as_ref().map(|offline| offline.resolved_uri.trim_end_matches('/'));
    resolved.and_then(|uri| uri.rsplit_once('/')).map(|(above, _)| above.to_owned()).unwrap_or_default()
}

/// The newest document.
struct PublishedDocument {
    number: u64,
    /// `None` if Granary did not write the document, or wrote it in another location. The next document is then written
    /// from the log alone.
    metadata: Option<Metadata>,
}

impl PublishedDocument {
    async fn newest(dir: &MetadataDir, listing: &Listing) -> Result<Option<Self>, Error> {
        let Some(number) = listing.numbers.last().copied() else { return Ok(None) };
        let bytes = dir.read_document(number).await?;
        let is_of_this_table = |metadata: &Metadata| {
            let snapshot = metadata.current_snapshot();
            metadata.delta_version().is_some() && snapshot.is_none_or(|snapshot| dir.contains(&snapshot.manifest_list))
        };
        let metadata = serde_json::from_slice::<Metadata>(&bytes).ok().filter(is_of_this_table);
        if metadata.is_none() {
            let document = dir.document_uri(number);
            tracing::warn!(document, "iceberg metadata is not granary's or from another location, writing it again");
        }
        Ok(Some(Self { number, metadata }))
    }
}

/// A document that is not written yet. Its manifests are.
struct NewDocument {
    number: u64,
    metadata: Metadata,
}

/// Builds the next document, or returns `None` if the newest one is up to date. If manifests are missing or damaged,
/// the document is built from the log alone.
async fn next_document(
    table: &OfflineTable,
    dir: &MetadataDir,
    published: &mut Option<PublishedDocument>,
) -> Result<Option<NewDocument>, Error> {
    loop {
        match build_document(table, dir, published.as_ref()).await {
            Err(error @ (Error::IcebergFileMissing { .. } | Error::Avro(_))) => {
                if published.as_mut().and_then(|published| published.metadata.take()).is_none() {
                    return Err(error);
                }
                tracing::warn!(%error, table = %table.url(), "iceberg metadata is incomplete, writing it again");
            }
            built => return built,
        }
    }
}

async fn build_document(
    table: &OfflineTable,
    dir: &MetadataDir,
    published: Option<&PublishedDocument>,
) -> Result<Option<NewDocument>, Error> {
    let group = &table.group;
    let known = published.and_then(|published| published.metadata.as_ref());
    let newest = newest_commit(table).await?;
    if known.is_some_and(|known| known.delta_version() == Some(newest.version) && known.has_columns_of(group)) {
        return Ok(None);
    }
    let version = newest.version.number;
    let snapshots = read_changes(table, dir, known).await?;
    // The last snapshot has the number of its document, and a snapshot before it has the number below.
    let count = snapshots.len().max(1) as u64;
    let number = published.map_or(version, |last| version.max(last.number + count));
    let mut metadata = match (known, published) {
        (Some(known), Some(published)) => {
            let mut metadata = known.clone();
            metadata.set_previous(dir.document_uri(published.number), kept_documents(table) - 1);
            metadata
        }
        _ => Metadata::new(group, table.delta.snapshot()?.metadata().id(), table_location(group)),
    };
    metadata.update(group, newest.version, newest.committed_at_ms, table.iceberg_properties()?);
    for (id, change) in (number + 1 - count..).zip(snapshots) {
        add_snapshot(table, dir, id, &mut metadata, change).await?;
    }
    Ok(Some(NewDocument { number, metadata }))
}

/// The newest commit of the log.
struct DeltaCommit {
    version: DeltaVersion,
    committed_at_ms: i64,
}

async fn newest_commit(table: &OfflineTable) -> Result<DeltaCommit, Error> {
    let version = table.version();
    let bytes = table.delta.log_store().read_commit_entry(version).await?.ok_or_else(|| table.log_replaced())?;
    let timestamp = get_actions(version, &bytes)?.into_iter().find_map(|action| match action {
        Action::CommitInfo(info) => info.in_commit_timestamp.or(info.timestamp),
        _ => None,
    });
    let now = || i64::try_from(table.warehouse.runtime().now_millis()).unwrap_or(i64::MAX);
    let version = DeltaVersion { number: version, commit_crc32: crc32fast::hash(&bytes) };
    Ok(DeltaCommit { version, committed_at_ms: timestamp.unwrap_or_else(now) })
}

/// Adds a snapshot to the document. The files of an `append` are the new files, and those of another operation are all files.
async fn add_snapshot(
    table: &OfflineTable,
    dir: &MetadataDir,
    number: u64,
    metadata: &mut Metadata,
    (operation, files): (Operation, Vec<DataFile>),
) -> Result<(), Error> {
    let parent = metadata.current_snapshot();
    if parent.is_none() && files.is_empty() {
        return Ok(());
    }
    let operation = if parent.is_none() { Operation::Append } else { operation };
    let before = if operation == Operation::Append { metadata.total() } else { Totals::default() };
    let older = match parent {
        Some(parent) if operation == Operation::Append => decode_list(&dir.read_avro(&parent.manifest_list).await?)?,
        _ => Vec::new(),
    };
    let snapshot = i64::try_from(number).map_err(|_| invalid(format!("version {number} is too large")))?;
    let parent = parent.map(|parent| parent.snapshot_id);
    let added = sum(&files);
    let manifests = ManifestWriter { group: &table.group, dir, number, snapshot }.write(older, files).await?;
    let manifest_list = dir.new_avro_uri(metadata_dir::SNAPSHOT, number);
    dir.put_avro(&manifest_list, encode_list(&table.group, &manifests, snapshot, parent)?).await?;
    let has_unpartitioned = manifests.iter().any(|manifest| manifest.spec == UNPARTITIONED);
    let new = NewSnapshot { id: snapshot, manifest_list, added, total: before.plus(added), operation };
    let kept = table.warehouse.settings().iceberg_snapshots_max;
    metadata.add_snapshot(&table.group, new, has_unpartitioned, kept);
    Ok(())
}

fn sum(files: &[DataFile]) -> Totals {
    let one = |file: &DataFile| Totals { files: 1, rows: file.rows, bytes: file.size };
    files.iter().map(one).fold(Totals::default(), Totals::plus)
}

/// Deletes old documents, and the manifests and lists that no kept snapshot names. A manifest is named by the snapshots
/// from the one that it was written for until the last one before it was merged. A manifest that is older than the
/// oldest snapshot is therefore needed only if that snapshot names it.
async fn prune(table: &OfflineTable, dir: &MetadataDir, listing: &Listing, metadata: &Metadata) -> Result<(), Error> {
    let kept = kept_documents(table);
    if listing.numbers.len() < kept {
        return Ok(());
    }
    let Some(oldest) = metadata.snapshots.first() else {
        return dir.prune(listing, kept - 1, 0, &BTreeSet::new()).await;
    };
    let mut used = BTreeSet::from([oldest.manifest_list.clone()]);
    match dir.read_avro(&oldest.manifest_list).await {
        Ok(list) => used.extend(decode_list(&list)?.into_iter().map(|manifest| manifest.uri)),
        // It is not known which manifests it named, so nothing can be deleted until another snapshot is the oldest.
        Err(Error::IcebergFileMissing { .. }) => return Ok(()),
        Err(error) => return Err(error),
    }
    let oldest = u64::try_from(oldest.snapshot_id).unwrap_or(0);
    dir.prune(listing, kept - 1, oldest, &used).await
}

fn kept_documents(table: &OfflineTable) -> usize {
    table.warehouse.settings().iceberg_snapshots_max.clamp(1, DOCUMENTS_MAX)
}

fn invalid(reason: String) -> Error {
    Error::Iceberg { reason }
}
