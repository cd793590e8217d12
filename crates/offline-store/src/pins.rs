//! Pins of table versions, whose files a vacuum must keep.
//!
//! A vacuum announces the files that it will delete, and then reads the pins. A pin is written, and then reads these
//! announcements. So one of the two always sees the other.

use std::collections::{BTreeMap, HashSet};

use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_types::ErrorKind;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};

use crate::table::notes::note_path;
use crate::{AsOf, Error, OfflineTable};

const PINS: &str = "_granary/pins";
const VACUUMS: &str = "_granary/vacuums";
/// An older announcement is that of a vacuum that was killed.
const VACUUM_AGE_MAX_MS: i64 = 7 * 86_400_000;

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

    /// Whether the table has a pin of this name.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub async fn has_pin(&self, name: &str) -> Result<bool, Error> {
        match self.delta.object_store().head(&note_path(PINS, name)).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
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
}

fn hash_of(path: &Path) -> u64 {
    xxhash_rust::xxh3::xxh3_64(path.as_ref().as_bytes())
}
