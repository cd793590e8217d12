//! Notes: small JSON documents in a directory below a table.

use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Error, OfflineTable};

impl OfflineTable {
    pub(crate) async fn put_note(
        &self,
        directory: &str,
        name: &str,
        note: &(impl Serialize + Sync),
    ) -> Result<(), Error> {
        let json = serde_json::to_vec(note).expect("a note is JSON");
        self.delta.object_store().put(&note_path(directory, name), json.into()).await?;
        Ok(())
    }

    pub(crate) async fn notes<T: DeserializeOwned>(&self, directory: &str) -> Result<Vec<(ObjectMeta, T)>, Error> {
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

pub(crate) fn note_path(directory: &str, name: &str) -> Path {
    Path::from(directory).join(format!("{name}.json"))
}
