//! Small JSON documents below a table, which say what a vacuum must keep and what it may delete: pins of versions, and
//! lists of the files of other programs that a rewrite has replaced.
//!
//! A vacuum announces the files that it will delete, and then reads the pins. A pin is written, and then reads these
//! announcements. So one of the two always sees the other.

use std::collections::{BTreeMap, HashSet};

use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_types::ErrorKind;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::table_file::TableFile;
use crate::{AsOf, Error, OfflineTable};

const PINS: &str = "_granary/pins";
const REPLACED: &str = "_granary/replaced";
const VACUUMS: &str = "_granary/vacuums";
/// An older announcement is that of a vacuum that was killed.
const VACUUM_AGE_MAX_MS: i64 = 7 * 86_400_000;

/// A file of another program whose rows were copied. It is Granary's to delete once it has left the table.
#[derive(Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ReplacedImport {
    pub(crate) path: String,
    size: u64,
}

/// The replaced files of other programs, by the document that lists them.
#[derive(Debug)]
pub(crate) struct ReplacedImports {
    pub(crate) notes: Vec<(ObjectMeta, HashSet<ReplacedImport>)>,
}

impl ReplacedImports {
    /// When the file's replacement was noted. `None` if it was not, or if the file was written again since.
    pub(crate) fn noted_at_ms(&self, file: &ObjectMeta) -> Option<i64> {
        let key = ReplacedImport { path: file.location.to_string(), size: file.size };
        let notes =
            self.notes.iter().filter(|(note, files)| file.last_modified <= note.last_modified && files.contains(&key));
        notes.map(|(note, _)| note.last_modified.timestamp_millis()).max()
    }
}

impl OfflineTable {
    /// Keeps the files and the log of these versions until [`Self::unpin`] or an erasure. Replaces a pin of this name.
    ///
    /// # Errors
    /// Those of [`Self::as_of`] if a version cannot be read any more, or a vacuum is deleting one of its files.
    /// Nothing is pinned then.
    pub fn pin<'a>(&'a self, name: &'a str, versions: &'a [u64]) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.put_note(PINS, name, &versions).await?;
            let announced = self.notes::<Vec<u64>>(VACUUMS).await?;
            let doomed: HashSet<u64> = announced.into_iter().flat_map(|(_, hashes)| hashes).collect();
            for version in versions {
                match self.check_version_stays(*version, &doomed).await {
                    Err(error) if error.kind() == ErrorKind::NotFound => return self.unpin(name).await.and(Err(error)),
                    checked => checked?,
                }
            }
            Ok(())
        })
    }

    /// `doomed` has the hashes of the paths that vacuums are deleting.
    async fn check_version_stays(&self, version: u64, doomed: &HashSet<u64>) -> Result<(), Error> {
        let files = self.as_of(AsOf::Version(version)).await?.files()?;
        match files.into_iter().find(|file| doomed.contains(&hash_of(&file.location))) {
            Some(file) => Err(Error::VersionLostFile { version, file: file.path, newest: self.version() }),
            None => Ok(()),
        }
    }

    /// Announces that a vacuum will delete these files, unless they are pinned by now. Returns the announcements that the
    /// vacuum must delete at its end. They have hashes, because a path may contain a record identifier.
    pub(crate) async fn announce_vacuum(&self, files: &[ObjectMeta]) -> Result<Vec<Path>, Error> {
        let runtime = self.warehouse.runtime();
        let name = format!("{:032x}", runtime.random_id());
        self.put_note(VACUUMS, &name, &files.iter().map(|file| hash_of(&file.location)).collect::<Vec<_>>()).await?;
        let listed: Vec<ObjectMeta> = self.delta.object_store().list(Some(&Path::from(VACUUMS))).try_collect().await?;
        let is_stale = |note: &ObjectMeta| {
            note.last_modified.timestamp_millis() < runtime.now_millis().cast_signed() - VACUUM_AGE_MAX_MS
        };
        Ok(listed.into_iter().filter(is_stale).map(|note| note.location).chain([note_path(VACUUMS, &name)]).collect())
    }

    /// Removes a pin, if it exists.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub fn unpin<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.delete_all(vec![note_path(PINS, name)]))
    }

    /// The pinned versions, by the name of the pin.
    pub(crate) async fn pins(&self) -> Result<BTreeMap<String, Vec<u64>>, Error> {
        let name = |note: ObjectMeta| Some(note.location.filename()?.strip_suffix(".json")?.to_owned());
        Ok(self.notes(PINS).await?.into_iter().filter_map(|(note, versions)| Some((name(note)?, versions))).collect())
    }

    /// Must be called before the commit that replaces the files.
    pub(crate) async fn note_replaced_imports(&self, files: &[TableFile]) -> Result<(), Error> {
        if files.is_empty() {
            return Ok(());
        }
        let files = files.iter().map(|file| ReplacedImport { path: file.location.to_string(), size: file.bytes });
        let name = format!("{:032x}", self.warehouse.runtime().random_id());
        self.put_note(REPLACED, &name, &files.collect::<Vec<_>>()).await
    }

    pub(crate) async fn replaced_imports(&self) -> Result<ReplacedImports, Error> {
        Ok(ReplacedImports { notes: self.notes(REPLACED).await? })
    }

    async fn put_note(&self, directory: &str, name: &str, note: &(impl Serialize + Sync)) -> Result<(), Error> {
        let json = serde_json::to_vec(note).expect("a note is JSON");
        self.delta.object_store().put(&note_path(directory, name), json.into()).await?;
        Ok(())
    }

    async fn notes<T: DeserializeOwned>(&self, directory: &str) -> Result<Vec<(ObjectMeta, T)>, Error> {
        let (store, mut notes) = (self.delta.object_store(), Vec::new());
        let listed: Vec<ObjectMeta> = store.list(Some(&Path::from(directory))).try_collect().await?;
        for meta in listed.into_iter().filter(|meta| meta.location.extension() == Some("json")) {
            let json = match store.get(&meta.location).await {
                Err(object_store::Error::NotFound { .. }) => continue,
                found => found?.bytes().await?,
            };
            let reason = |error| format!("{} cannot be read: {error}", meta.location);
            let note = serde_json::from_slice(&json);
            let note = note.map_err(|error| Error::TableMismatch { group: self.group.id, reason: reason(error) })?;
            notes.push((meta, note));
        }
        Ok(notes)
    }
}

fn hash_of(path: &Path) -> u64 {
    xxhash_rust::xxh3::xxh3_64(path.as_ref().as_bytes())
}

fn note_path(directory: &str, name: &str) -> Path {
    Path::from(directory).join(format!("{name}.json"))
}
