//! The data keys of a backup, through which all its other objects are written and read.
//!
//! Each key is stored wrapped, and twice, because all objects depend on it. There is one key, unless two processes have
//! begun the backup at once. A process without a wrapping key stops writing when the catalog names a wrapping key, or when
//! the process finds a data key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::TryStreamExt;
use granary_catalog::CatalogView;
use granary_encryption::{Cipher, WrappedKey, WrappingKeys};
use granary_proto::internal::BackupKey;
use granary_types::ApiError;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use prost::Message;
use tokio::sync::{Mutex, OnceCell};

use crate::Error;
use crate::error::if_intact;
use crate::frames::{FrameReader, FrameWriter};

/// The keys of one repository.
#[derive(Debug)]
pub(crate) struct DataKeys {
    store: Arc<dyn ObjectStore>,
    directory: Path,
    pub(crate) wrapping: WrappingKeys,
    /// By their ids. Locked while a key is unwrapped, so that concurrent reads call KMS once.
    unwrapped: Mutex<BTreeMap<u64, Cipher>>,
    /// The key of new objects.
    current: OnceCell<Option<Cipher>>,
}

impl DataKeys {
    pub(crate) fn new(store: Arc<dyn ObjectStore>, root: Path, wrapping: WrappingKeys) -> Self {
        Self { store, directory: root.join("keys"), wrapping, unwrapped: Mutex::default(), current: OnceCell::new() }
    }

    pub(crate) async fn writer(&self, path: Path) -> Result<FrameWriter, Error> {
        Ok(FrameWriter { path, cipher: self.current().await? })
    }

    /// An object whose data key is gone is damaged. A missing wrapping key gives [`Error::Key`].
    pub(crate) async fn reader(&self, path: Path) -> Result<FrameReader, Error> {
        let mut reader = FrameReader::open(&self.store, path).await?;
        if let Some(id) = reader.key_id {
            reader.cipher = Some(Box::pin(self.cipher(id)).await?.ok_or_else(|| reader.damaged())?);
        }
        Ok(reader)
    }

    pub(crate) async fn put_message(&self, path: Path, message: &impl Message) -> Result<(), Error> {
        let writer = self.writer(path).await?;
        self.store.put(&writer.path, writer.object_of(message)?).await?;
        Ok(())
    }

    pub(crate) async fn read_message<M: Message + Default>(&self, path: Path) -> Result<M, Error> {
        self.reader(path).await?.only_message().await
    }

    /// Whether an object exists and is not encrypted.
    pub(crate) async fn is_plain(&self, path: Path) -> Result<bool, Error> {
        Ok(if_intact(FrameReader::open(&self.store, path).await)?.is_some_and(|reader| reader.key_id.is_none()))
    }

    /// Wraps all keys with the current wrapping key, and returns its name unless the backup is not encrypted.
    pub(crate) async fn rewrap(&self) -> Result<Option<String>, Error> {
        let mut name = None;
        self.current().await?;
        for id in self.stored_ids().await? {
            if let Some(cipher) = self.cipher(id).await? {
                name = Some(self.store_key(&cipher).await?);
            }
        }
        Ok(name)
    }

    /// Stores the keys in use again if a copy is missing or damaged. Otherwise this process would write what no other can read.
    /// Fails if this process does not encrypt, and another process has stored a key meanwhile.
    pub(crate) async fn refresh(&self) -> Result<(), Error> {
        if !self.wrapping.is_configured() {
            return Box::pin(self.find_or_create()).await.map(drop);
        }
        let unwrapped = self.unwrapped.lock().await.clone();
        for (id, cipher) in unwrapped {
            for path in self.paths(id) {
                if self.read_key(&path).await?.is_none() {
                    tracing::warn!(%path, "a data key of the backup is missing or damaged, storing it again");
                    self.store_key(&cipher).await?;
                }
            }
        }
        Ok(())
    }

    async fn current(&self) -> Result<Option<Cipher>, Error> {
        self.current.get_or_try_init(|| Box::pin(self.find_or_create())).await.cloned()
    }

    async fn find_or_create(&self) -> Result<Option<Cipher>, Error> {
        for id in self.stored_ids().await? {
            if let Some(cipher) = self.cipher(id).await? {
                return Ok(Some(cipher));
            }
        }
        let Some(cipher) = self.wrapping.is_configured().then(Cipher::random) else { return Ok(None) };
        self.store_key(&cipher).await?;
        self.unwrapped.lock().await.insert(cipher.id(), cipher.clone());
        Ok(Some(cipher))
    }

    /// `None` if no copy is intact. After an interrupted rotation the copies have different wrapping keys.
    async fn cipher(&self, id: u64) -> Result<Option<Cipher>, Error> {
        let (mut unwrapped, mut outcome) = (self.unwrapped.lock().await, Ok(None));
        if let Some(cipher) = unwrapped.get(&id) {
            return Ok(Some(cipher.clone()));
        }
        for path in self.paths(id) {
            let Some(wrapped) = self.read_key(&path).await? else { continue };
            match self.wrapping.unwrap_key(&wrapped).await {
                Ok(cipher) if cipher.id() == id => return Ok(Some(unwrapped.entry(id).or_insert(cipher).clone())),
                Ok(_) => {}
                Err(error) => outcome = Err(Error::Key(error)),
            }
        }
        outcome
    }

    /// Writes the copies that do not have the current wrapping key, and returns the name of that key.
    async fn store_key(&self, cipher: &Cipher) -> Result<String, Error> {
        let WrappedKey { wrapping_key, ciphertext } = self.wrapping.wrap_key(cipher).await?;
        let message = BackupKey { wrapping_key, ciphertext };
        for path in self.paths(cipher.id()) {
            if self.read_key(&path).await?.is_none_or(|stored| stored.wrapping_key != message.wrapping_key) {
                let writer = FrameWriter { path, cipher: None };
                self.store.put(&writer.path, writer.object_of(&message)?).await?;
            }
        }
        Ok(message.wrapping_key)
    }

    async fn read_key(&self, path: &Path) -> Result<Option<WrappedKey>, Error> {
        let Some(reader) = if_intact(FrameReader::open(&self.store, path.clone()).await)? else { return Ok(None) };
        let key = if_intact(reader.only_message::<BackupKey>().await)?;
        Ok(key.map(|BackupKey { wrapping_key, ciphertext }| WrappedKey { wrapping_key, ciphertext }))
    }

    async fn stored_ids(&self) -> Result<BTreeSet<u64>, Error> {
        let objects: Vec<ObjectMeta> = self.store.list(Some(&self.directory)).try_collect().await?;
        Ok(objects.iter().filter_map(|it| u64::from_str_radix(it.location.filename()?.get(..16)?, 16).ok()).collect())
    }

    fn paths(&self, id: u64) -> [Path; 2] {
        [1, 2].map(|copy| self.directory.clone().join(format!("{id:016x}-{copy}")))
    }
}

/// Checks that a process with these keys would not write the records of a cluster with a key to a backup without encryption.
///
/// # Errors
/// `Invalid`.
pub fn check_has_key(keys: &WrappingKeys, catalog: &CatalogView) -> Result<(), ApiError> {
    let message = "the cluster has a key, so the backup needs encryption.key_file or encryption.kms_key_id too";
    if catalog.has_wrapping_key() && !keys.is_configured() { Err(ApiError::invalid(message)) } else { Ok(()) }
}
