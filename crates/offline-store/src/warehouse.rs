//! The warehouse: the root of the offline store, which is a bucket, or a directory in a bucket or on a local disk.

pub(crate) mod aws_settings;
mod backup_store;
pub(crate) mod bucket;
mod drop_table;
pub(crate) mod durable_local;
pub(crate) mod import_memory;
mod kms;
mod long_transfers;
mod owned_store;
pub(crate) mod owner;
mod read_only_store;
mod sealing_store;
mod stored_catalogs;
pub(crate) mod verifying_store;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use deltalake_core::logstore::{
    LogStore, LogStoreFactory, LogStoreRef, ObjectStoreRef, StorageConfig, default_logstore, logstore_factories,
};
use deltalake_core::{DeltaTable, DeltaTableBuilder};
use futures::future::BoxFuture;
use granary_runtime::Runtime;
use granary_types::{FeatureGroup, FeatureGroupId};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use parking_lot::Mutex;
use url::Url;

use crate::layout::{bucket_url, store_path, table_url};
use crate::warehouse::durable_local::DurableLocal;
use crate::warehouse::import_memory::ImportMemory;
use crate::warehouse::kms::KmsClients;
use crate::warehouse::owned_store::OwnedStore;
use crate::warehouse::owner::Ownership;
use crate::warehouse::read_only_store::ReadOnlyStore;
use crate::warehouse::sealing_store::{ReadCommits, SealingStore};
use crate::warehouse::verifying_store::{Seals, VerifyingStore};
use crate::{Error, Options, Settings};

/// The URL schemes of the supported object stores, in addition to the local disk.
const BUCKET_SCHEMES: [&str; 8] = ["s3", "s3a", "gs", "az", "azure", "abfs", "abfss", "adl"];
/// The timeout for the three requests of the probe, each of which may be retried for 20 seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(45);
/// The directory of the objects with which [`Warehouse::open`] probes the store.
const PROBE_DIRECTORY: &str = "_granary_probe";
/// The directory of [`Warehouse::private_directory`].
const PRIVATE_DIRECTORY: &str = "_granary";
/// The directory of [`Warehouse::purged_records_directory`] among the private objects.
pub(crate) const PURGED_RECORDS: &str = "purged-records";

/// The root of the offline store. Cheap to clone.
#[derive(Clone)]
pub struct Warehouse {
    root: Url,
    /// Not checked: [`Self::object_store`] is.
    store: ObjectStoreRef,
    /// `None` unless the warehouse is [for a cluster](Self::for_cluster).
    ownership: Option<Arc<Ownership>>,
    /// `None` unless the warehouse is on S3.
    kms: Option<Arc<KmsClients>>,
    /// The groups of which the log has said that their KMS key has no effect. At most those of the catalog.
    warned: Arc<Mutex<BTreeSet<FeatureGroupId>>>,
    /// The error of the last read that the store has refused.
    refused_read: Arc<Mutex<Option<String>>>,
    /// [`Options::store`], with which the bucket of the backup is opened too.
    store_options: Arc<BTreeMap<String, String>>,
    pub(crate) seals: Seals,
    commits: ReadCommits,
    is_read_only: bool,
    local: bool,
    runtime: Runtime,
    settings: Settings,
    pub(crate) import_memory: Arc<ImportMemory>,
}

impl fmt::Debug for Warehouse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Warehouse").field("root", &self.root.as_str()).finish_non_exhaustive()
    }
}

impl Warehouse {
    /// Opens the warehouse at `url`: `file:///dir` (created if it does not exist), `s3://bucket/prefix`, `gs://`,
    /// `az://`.
    ///
    /// Environment variables (`AWS_ACCESS_KEY_ID`, `GOOGLE_...`, `AZURE_...`) configure the store, and `options.store`
    /// overrides them. Probes the store with two conditional puts of one key, of which the second must be refused.
    /// The owner is not checked: a process of a cluster continues with [`Self::for_cluster`].
    ///
    /// # Errors
    /// [`Error::Location`] if the URL is invalid, [`Error::NoConditionalPut`] if two compactors would not be safe on
    /// the store, [`Error::ObjectStore`] if the store returns an error, [`Error::Unreachable`] if it does not respond.
    pub async fn open(url: &str, options: Options) -> Result<Self, Error> {
        let wrong = |reason: String| Error::Location { location: url.to_owned(), reason };
        let root = Url::parse(url).map_err(|error| wrong(error.to_string()))?;
        check_secrets(&root)?;
        if root.scheme() == "file" {
            let directory = root.to_file_path().map_err(|()| wrong("is not an absolute path".to_owned()))?;
            tokio::fs::create_dir_all(directory).await?;
            return Self::with_store(Arc::new(DurableLocal::new(options.runtime.clone())), root, options).await;
        }
        let bucket = bucket::open(&root, options.store.clone()).map_err(|error| wrong(error.to_string()))?;
        let kms = bucket.kms.map(Arc::new);
        Ok(Self { kms, ..Self::with_store(bucket.store, root, options).await? })
    }

    /// Opens a warehouse below `root` in an existing store, such as one of a simulation, or one that injects faults.
    /// `store` is rooted at the file system or bucket, not at `root`.
    ///
    /// # Errors
    /// The errors of [`Self::open`].
    pub fn with_store(
        store: Arc<dyn ObjectStore>,
        root: Url,
        options: Options,
    ) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let warehouse = Self::new(store, root, options);
            let runtime = warehouse.runtime.clone();
            tokio::select! {
                probed = warehouse.probe() => probed?,
                () = runtime.sleep(PROBE_TIMEOUT) => {
                    let location = warehouse.root.to_string();
                    return Err(Error::Unreachable { location, seconds: PROBE_TIMEOUT.as_secs() });
                }
            }
            Ok(warehouse)
        })
    }

    /// Opens a warehouse whose stores refuse every write. Makes no request, and creates no directory.
    ///
    /// # Errors
    /// [`Error::Location`] if the URL is invalid.
    pub async fn open_read_only(url: &str, options: Options) -> Result<Self, Error> {
        let root = parse_root(url)?;
        let bucket = open_store(&root, &options.store, &options.runtime)?;
        Ok(Self { kms: bucket.kms.map(Arc::new), ..Self::new(bucket.store, root, options) }.read_only())
    }

    fn new(store: Arc<dyn ObjectStore>, root: Url, options: Options) -> Self {
        register_schemes();
        Self {
            local: root.scheme() == "file",
            root,
            store,
            ownership: None,
            kms: None,
            warned: Arc::default(),
            refused_read: Arc::default(),
            store_options: Arc::new(options.store),
            seals: Seals::default(),
            commits: ReadCommits::default(),
            is_read_only: false,
            runtime: options.runtime,
            import_memory: Arc::new(ImportMemory::new(options.settings.import_memory_bytes)),
            settings: options.settings,
        }
    }

    /// The same warehouse, with stores that refuse every write.
    pub(crate) fn read_only(&self) -> Self {
        Self { store: Arc::new(ReadOnlyStore(Arc::clone(&self.store))), is_read_only: true, ..self.clone() }
    }

    /// The error of the last read since the last call that the store has refused, except because of the KMS key of one group.
    pub fn take_refused_read(&self) -> Option<String> {
        self.refused_read.lock().take()
    }

    /// Whether the KMS keys of groups have an effect, which they only have on S3.
    pub fn has_kms(&self) -> bool {
        self.kms.is_some()
    }

    /// The KMS key with which the files of a group are written.
    pub fn kms_key_in_effect<'a>(&self, group: &'a FeatureGroup) -> Option<&'a str> {
        let has_effect = self.has_kms() && !self.settings.kms_exempt_groups.contains(&group.name);
        group.offline.as_ref()?.kms_key_id.as_deref().filter(|_| has_effect)
    }

    /// The URL of the warehouse.
    pub fn root(&self) -> &Url {
        &self.root
    }

    /// The URL of the warehouse as a catalog has it.
    pub fn location(&self) -> &str {
        self.root.as_str().trim_end_matches('/')
    }

    /// The [`Self::location`] of the warehouse that has this URL.
    ///
    /// # Errors
    /// [`Error::Location`] if no warehouse can have the URL.
    pub fn location_of(url: &str) -> Result<String, Error> {
        let wrong = |reason: String| Error::Location { location: url.to_owned(), reason };
        let root = Url::parse(url).map_err(|error| wrong(error.to_string()))?;
        check_secrets(&root)?;
        let is_directory = url.starts_with("file:///") && root.path() != "/";
        if !(is_directory || BUCKET_SCHEMES.contains(&root.scheme()) && root.has_host()) {
            return Err(wrong("is neither file:///path nor a bucket of s3://, gs:// or az://".to_owned()));
        }
        Ok(root.as_str().trim_end_matches('/').to_owned())
    }

    /// The URL of a group's table.
    ///
    /// # Errors
    /// [`Error::NoOfflineStore`], or [`Error::Location`] if the group's location cannot be used.
    pub fn table_url(&self, group: &FeatureGroup) -> Result<Url, Error> {
        table_url(&self.root, group)
    }

    /// The underlying object store. Its root is that of the file system or bucket, not [`Self::root`].
    pub fn object_store(&self) -> Arc<dyn ObjectStore> {
        self.while_owned(Arc::clone(&self.store))
    }

    /// `store` for as long as the process's cluster owns the warehouse, and without writes if that is read-only. It
    /// verifies what it reads of tables.
    fn while_owned(&self, store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        let store = Arc::new(VerifyingStore::new(store, self.seals.clone()));
        let store: Arc<dyn ObjectStore> = if self.is_read_only { Arc::new(ReadOnlyStore(store)) } else { store };
        match self.ownership.clone() {
            Some(ownership) => Arc::new(OwnedStore { store, ownership, refused_read: Arc::clone(&self.refused_read) }),
            None => store,
        }
    }

    /// Like [`Self::object_store`], for the files of a group: S3 encrypts them with the group's KMS key, if it has one.
    /// Warns once if the key has no effect.
    ///
    /// # Errors
    /// [`Error::ObjectStore`] if the key cannot be sent, [`Error::NotOwner`].
    pub fn group_store(&self, group: &FeatureGroup) -> Result<Arc<dyn ObjectStore>, Error> {
        self.owner()?;
        let key = group.offline.as_ref().and_then(|offline| offline.kms_key_id.as_ref());
        let Some(key) = key else { return Ok(self.object_store()) };
        let reason = match &self.kms {
            None => "the offline store is not on S3",
            Some(_) if self.settings.kms_exempt_groups.contains(&group.name) => "the configuration exempts the group",
            Some(kms) => return Ok(self.while_owned(kms.client(key)?)),
        };
        if self.warned.lock().insert(group.id) {
            tracing::warn!(group = group.name, reason, "the offline store's KmsKeyId has no effect");
        }
        Ok(self.object_store())
    }

    /// Whether the warehouse is on a local disk.
    pub fn is_local(&self) -> bool {
        self.local
    }

    /// Whether listings are in the order of the paths. Those of a local disk and of S3's directory buckets are not.
    pub(crate) fn lists_in_order(&self) -> bool {
        !self.local && !self.root.host_str().is_some_and(|bucket| bucket.ends_with("-s3") && bucket.contains("--x"))
    }

    /// Whether the warehouse is in a bucket, where other programs find it without Granary.
    pub fn is_bucket(&self) -> bool {
        BUCKET_SCHEMES.contains(&self.root.scheme())
    }

    /// The directory in [`Self::object_store`] for `s3://bucket/`, by the same rule as for tables.
    ///
    /// # Errors
    /// [`Error::Location`] if the name cannot be a segment of a path.
    pub fn bucket(&self, bucket: &str) -> Result<Path, Error> {
        let wrong = |reason: String| Error::Location { location: format!("s3://{bucket}"), reason };
        if bucket.is_empty() || bucket.contains('/') || matches!(bucket, "." | "..") {
            return Err(wrong("is no bucket's name".to_owned()));
        }
        let url = bucket_url(&self.root, "s3", bucket).ok_or_else(|| wrong("cannot be placed".to_owned()))?;
        Path::from_url_path(url.path()).map_err(|error| wrong(error.to_string()))
    }

    /// The directory in [`Self::object_store`] for Granary's own objects, which are neither rows nor files of users. No
    /// bucket can have its name.
    ///
    /// # Errors
    /// [`Error::Location`] if the root is not a valid path.
    pub fn private_directory(&self) -> Result<Path, Error> {
        let wrong = |error: object_store::path::Error| Error::Location {
            location: self.root.to_string(),
            reason: error.to_string(),
        };
        Ok(Path::from_url_path(self.root.path()).map_err(wrong)?.join(PRIVATE_DIRECTORY))
    }

    /// The directory in [`Self::group_store`] for the statistics of a group.
    ///
    /// # Errors
    /// Those of [`Self::private_directory`].
    pub fn statistics_directory(&self, group: &FeatureGroup) -> Result<Path, Error> {
        // Another cluster that is given this warehouse uses the same ids again.
        Ok(self.private_directory()?.join("statistics").join(format!("{}-{}", group.id, group.created_at_ms)))
    }

    /// The directory in [`Self::object_store`] for the hashes of the records that were purged from the groups of a name.
    ///
    /// # Errors
    /// Those of [`Self::private_directory`].
    pub fn purged_records_directory(&self, group: &str) -> Result<Path, Error> {
        Ok(self.private_directory()?.join(PURGED_RECORDS).join(group.to_ascii_lowercase()))
    }

    /// The store of the log of a group's table.
    pub(crate) fn log_store(&self, group: &FeatureGroup) -> Result<LogStoreRef, Error> {
        let builder = DeltaTableBuilder::from_url(self.table_url(group)?)?;
        let store = Arc::new(SealingStore::new(self.group_store(group)?, self.commits.clone()));
        Ok(builder.with_storage_backend(store, self.root.clone()).build_storage()?)
    }

    /// The clock and the source of randomness.
    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// The limits and sizes with which tables are written.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The local directory of a URL in this warehouse, if the warehouse is on a local disk and may be written.
    pub(crate) fn local_directory(&self, url: &Url) -> Option<PathBuf> {
        (self.local && !self.is_read_only).then(|| url.to_file_path().ok()).flatten()
    }

    /// Refuses a store that accepts two conditional puts of one key, because two racing commits could then both
    /// succeed.
    ///
    /// # Errors
    /// [`Error::NoConditionalPut`]; [`Error::ObjectStore`] if the store cannot be written.
    pub async fn probe(&self) -> Result<(), Error> {
        self.probe_store(&*self.store, store_path(&self.root)?, self.root.as_str()).await
    }

    /// As [`Self::probe`], below `directory` of any store, which errors call `location`.
    ///
    /// # Errors
    /// Those of [`Self::probe`].
    pub async fn probe_store(&self, store: &dyn ObjectStore, directory: Path, location: &str) -> Result<(), Error> {
        let key = directory.join(PROBE_DIRECTORY).join(format!("{:032x}", self.runtime.random_id()));
        let put = || store.put_opts(&key, PutPayload::from_static(b"probe"), PutMode::Create.into());
        put().await?;
        let second = put().await;
        // A leftover object is harmless. A missing permission to delete must not keep the process from starting.
        if let Err(error) = store.delete(&key).await {
            tracing::debug!(%error, %key, "delete the probe object");
        }
        match second {
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => Err(Error::NoConditionalPut { location: location.to_owned() }),
        }
    }
}

/// Opens the newest version of any Delta table, for reading. `store` is the whole bucket or disk of `url`. Files that
/// Granary wrote are verified.
///
/// # Errors
/// [`Error::Table`] if the log cannot be read.
pub fn open_delta_table(url: Url, store: Arc<dyn ObjectStore>) -> BoxFuture<'static, Result<DeltaTable, Error>> {
    register_schemes();
    let store = Arc::new(VerifyingStore::new(store, Seals::default()));
    Box::pin(
        async move { Ok(DeltaTableBuilder::from_url(url.clone())?.with_storage_backend(store, url).load().await?) },
    )
}

fn parse_root(url: &str) -> Result<Url, Error> {
    let root =
        Url::parse(url).map_err(|error| Error::Location { location: url.to_owned(), reason: error.to_string() })?;
    check_secrets(&root)?;
    Ok(root)
}

/// Opens the disk or the bucket of `root`. Makes no request.
fn open_store(root: &Url, options: &BTreeMap<String, String>, runtime: &Runtime) -> Result<bucket::Bucket, Error> {
    let wrong = |reason: String| Error::Location { location: root.to_string(), reason };
    if root.scheme() != "file" {
        return bucket::open(root, options.clone()).map_err(|error| wrong(error.to_string()));
    }
    root.to_file_path().map_err(|()| wrong("is not an absolute path".to_owned()))?;
    Ok(bucket::Bucket { store: Arc::new(DurableLocal::new(runtime.clone())), kms: None })
}

/// Refuses a URL with credentials, which would appear in logs, errors and metadata. In Azure's
/// `abfss://container@account`, the container is not a credential.
fn check_secrets(root: &Url) -> Result<(), Error> {
    let names_container = matches!(root.scheme(), "abfs" | "abfss");
    if root.password().is_none() && (root.username().is_empty() || names_container) {
        return Ok(());
    }
    let location = format!("{}://{}{}", root.scheme(), root.host_str().unwrap_or_default(), root.path());
    let reason = "holds credentials, which belong in the environment or the configuration".to_owned();
    Err(Error::Location { location, reason })
}

/// Creates log stores that commit by conditional puts, for every object store. `deltalake-aws` and similar crates are
/// not needed.
#[derive(Debug)]
struct ConditionalPutLog;

impl LogStoreFactory for ConditionalPutLog {
    fn with_options(
        &self,
        prefixed_store: ObjectStoreRef,
        root_store: ObjectStoreRef,
        location: &Url,
        options: &StorageConfig,
    ) -> deltalake_core::DeltaResult<Arc<dyn LogStore>> {
        Ok(default_logstore(prefixed_store, root_store, location, options))
    }
}

fn register_schemes() {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        for scheme in BUCKET_SCHEMES {
            let url = Url::parse(&format!("{scheme}://")).expect("a scheme makes a URL");
            logstore_factories().insert(url, Arc::new(ConditionalPutLog));
        }
    });
}
