//! The directory of a table's Iceberg metadata: `metadata/`, next to `data/`.
//!
//! ```text
//! metadata/v12.metadata.json                     a metadata document, numbered by the Delta version that it shows
//! metadata/version-hint.text                     12
//! metadata/snap-12-x7Kq0b2Zr9TtWm4A.avro         the manifest list of snapshot 12
//! metadata/manifest-12-9TtWm4Ax7Kq0b2Zr.avro     a manifest that was written for snapshot 12
//! metadata/00001-5f0c….metadata.json             a document that an Iceberg client proposes
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::FeatureGroup;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use url::{Position, Url};

use crate::layout::alphanumeric;
use crate::{Error, Warehouse};

const DIRECTORY: &str = "metadata";
const HINT: &str = "version-hint.text";
/// The names of manifest lists begin with this.
pub(crate) const SNAPSHOT: &str = "snap";
/// Proposed documents are kept for a day, in milliseconds.
const PROPOSAL_RETENTION_MS: i64 = 24 * 60 * 60 * 1_000;
/// The names of manifests begin with this.
pub(crate) const MANIFEST: &str = "manifest";

/// The metadata directory of one table.
#[derive(Debug, Clone)]
pub(crate) struct MetadataDir {
    warehouse: Warehouse,
    store: Arc<dyn ObjectStore>,
    /// The part of URIs before a path of the store, such as `s3://bucket`.
    scheme_and_host: String,
    data: Path,
    metadata: Path,
}

/// The contents of the directory.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// The numbers of the documents.
    pub(crate) numbers: BTreeSet<u64>,
    /// Manifests and lists, with the numbers of the documents that they were written for.
    pub(crate) avro: Vec<(u64, Path)>,
    /// Documents that Iceberg clients proposed, with their times in milliseconds since the Unix epoch.
    proposals: Vec<(i64, Path)>,
}

/// The outcome of [`MetadataDir::put_document`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PutOutcome {
    Created,
    /// There is a document of this number: another one, or this very one if the first response was lost.
    AlreadyExists,
}

impl MetadataDir {
    /// The metadata directory of the group's table at `table`.
    pub(crate) fn new(warehouse: &Warehouse, group: &FeatureGroup, table: &Url) -> Result<Self, Error> {
        let wrong = |reason: String| Error::Location { location: table.to_string(), reason };
        let data = Path::from_url_path(table.path()).map_err(|error| wrong(error.to_string()))?;
        let mut parts: Vec<_> = data.parts().collect();
        parts.pop().ok_or_else(|| wrong("has no directory above it".to_owned()))?;
        let metadata = Path::from_iter(parts).join(DIRECTORY);
        // Includes the part before the host, which is the container in Azure's URLs.
        let scheme_and_host = table[..Position::BeforePath].to_owned();
        Ok(Self { warehouse: warehouse.clone(), store: warehouse.group_store(group)?, scheme_and_host, data, metadata })
    }

    fn store(&self) -> &dyn ObjectStore {
        self.store.as_ref()
    }

    fn uri(&self, path: &Path) -> String {
        format!("{}/{path}", self.scheme_and_host)
    }

    /// The path of a file that [`Self::uri`] named in this directory. Metadata that was copied here names files in
    /// another location.
    fn path(&self, uri: &str) -> Result<Path, Error> {
        let path = uri.strip_prefix(&self.scheme_and_host).and_then(|path| Path::parse(path.strip_prefix('/')?).ok());
        path.filter(|path| path.prefix_matches(&self.metadata))
            .ok_or_else(|| Error::IcebergFileMissing { uri: uri.to_owned() })
    }

    /// Whether a URI is in this directory.
    pub(crate) fn contains(&self, uri: &str) -> bool {
        self.path(uri).is_ok()
    }

    /// The URI of a file of the table, by its path below the table.
    pub(crate) fn file_uri(&self, path: &str) -> String {
        format!("{}/{path}", self.uri(&self.data))
    }

    fn document(&self, number: u64) -> Path {
        self.metadata.clone().join(document_name(number))
    }

    pub(crate) fn document_uri(&self, number: u64) -> String {
        self.uri(&self.document(number))
    }

    /// Lists the directory, with one request for each thousand objects.
    pub(crate) async fn list(&self) -> Result<Listing, Error> {
        let mut listing = Listing::default();
        let mut objects = self.store().list(Some(&self.metadata));
        while let Some(object) = objects.try_next().await? {
            let name = object.location.filename().unwrap_or_default();
            if let Some(number) = name.strip_prefix('v').and_then(|name| name.strip_suffix(".metadata.json")) {
                listing.numbers.extend(number.parse::<u64>().ok());
            } else if let Some(number) = number_of_avro(name) {
                listing.avro.push((number, object.location));
            } else if is_proposed_metadata(name) {
                listing.proposals.push((object.last_modified.timestamp_millis(), object.location));
            }
        }
        Ok(listing)
    }

    pub(crate) async fn read_document(&self, number: u64) -> Result<Bytes, Error> {
        Ok(self.store().get(&self.document(number)).await?.bytes().await?)
    }

    /// Writes a document, unless there is one of this number.
    pub(crate) async fn put_document(&self, number: u64, content: Vec<u8>) -> Result<PutOutcome, Error> {
        match self.store().put_opts(&self.document(number), content.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(PutOutcome::Created),
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
                Ok(PutOutcome::AlreadyExists)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Writes `number` to the version hint, unless it is there already.
    pub(crate) async fn update_hint(&self, number: u64) -> Result<(), Error> {
        let (path, content) = (self.metadata.clone().join(HINT), number.to_string());
        let found = match self.store().get(&path).await {
            Ok(found) => found.bytes().await?,
            Err(object_store::Error::NotFound { .. }) => Bytes::new(),
            Err(error) => return Err(error.into()),
        };
        if found == content.as_bytes() {
            return Ok(());
        }
        self.store().put(&path, content.into()).await?;
        Ok(())
    }

    /// Reads a file that [`Self::put_avro`] wrote.
    ///
    /// # Errors
    /// [`Error::IcebergFileMissing`] if it does not exist, or is not in this directory; [`Error::ObjectStore`].
    pub(crate) async fn read_avro(&self, uri: &str) -> Result<Bytes, Error> {
        match self.store().get(&self.path(uri)?).await {
            Ok(found) => Ok(found.bytes().await?),
            Err(object_store::Error::NotFound { .. }) => Err(Error::IcebergFileMissing { uri: uri.to_owned() }),
            Err(error) => Err(error.into()),
        }
    }

    /// A new unique URI for a manifest or a manifest list (`kind`) that is written for the document `number`.
    pub(crate) fn new_avro_uri(&self, kind: &str, number: u64) -> String {
        let random = alphanumeric(self.warehouse.runtime().random_id());
        self.uri(&self.metadata.clone().join(format!("{kind}-{number}-{random}.avro")))
    }

    pub(crate) async fn put_avro(&self, uri: &str, content: Vec<u8>) -> Result<(), Error> {
        self.store().put(&self.path(uri)?, content.into()).await?;
        Ok(())
    }

    /// The URIs of all manifests.
    pub(crate) async fn manifests(&self) -> Result<Vec<String>, Error> {
        let is_manifest = |path: &&Path| path.filename().is_some_and(|name| name.starts_with(MANIFEST));
        Ok(self
            .list()
            .await?
            .avro
            .iter()
            .map(|(_, path)| path)
            .filter(is_manifest)
            .map(|path| self.uri(path))
            .collect())
    }

    pub(crate) async fn delete_avro(&self, uri: &str) -> Result<(), Error> {
        self.delete(vec![self.path(uri)?]).await
    }

    /// Deletes old proposed documents. They were adopted, or never will be.
    pub(crate) async fn delete_old_proposals(&self, listing: &Listing) -> Result<(), Error> {
        let now = i64::try_from(self.warehouse.runtime().now_millis()).unwrap_or(i64::MAX);
        let old = listing.proposals.iter().filter(|(at, _)| now.saturating_sub(*at) > PROPOSAL_RETENTION_MS);
        self.delete(old.map(|(_, path)| path.clone()).collect()).await
    }

    /// Deletes the documents in `listing` except the newest `kept`, and the manifests and lists that are older than
    /// `oldest` and not in `used`.
    pub(crate) async fn prune(
        &self,
        listing: &Listing,
        kept: usize,
        oldest: u64,
        used: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let documents = listing.numbers.iter().rev().skip(kept.max(1)).map(|number| self.document(*number));
        let avro = listing.avro.iter().filter(|(number, path)| *number < oldest && !used.contains(&self.uri(path)));
        self.delete(documents.chain(avro.map(|(_, path)| path.clone())).collect()).await
    }

    async fn delete(&self, paths: Vec<Path>) -> Result<(), Error> {
        let mut deleted = self.store().delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(one) = deleted.next().await {
            match one {
                // Another compactor has deleted it.
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// The number of the document that a manifest or a list was written for. `None` for names that Granary does not give.
fn number_of_avro(name: &str) -> Option<u64> {
    let mut parts = name.strip_suffix(".avro")?.split('-');
    let (kind, number, random, end) = (parts.next()?, parts.next()?, parts.next()?, parts.next());
    ((kind == SNAPSHOT || kind == MANIFEST) && random.len() == 16 && end.is_none()).then(|| number.parse().ok())?
}

/// The name of a document.
pub(crate) fn document_name(number: u64) -> String {
    format!("v{number}.metadata.json")
}

/// The number of the document at a URI.
pub(crate) fn document_number(uri: &str) -> Option<u64> {
    let name = uri.rsplit('/').next()?;
    name.strip_prefix('v')?.strip_suffix(".metadata.json")?.parse().ok()
}

/// Whether an object in a table's `metadata/` has a name that Iceberg clients give to documents that they propose:
/// `00001-<uuid>.metadata.json`. The table itself never names such a document.
pub fn is_proposed_metadata(name: &str) -> bool {
    let parts = name.strip_suffix(".metadata.json").and_then(|name| name.split_once('-'));
    let digits = |text: &str| text.len() >= 5 && text.bytes().all(|byte| byte.is_ascii_digit());
    parts.is_some_and(|(number, uuid)| digits(number) && uuid::Uuid::try_parse(uuid).is_ok())
}
