//! Remembers refused files, so that a refusal does not lapse with a surprising effect.
//!
//! * A copy of the warehouse gives a file that was too old a new modification time. The file may still be one that was removed long ago.
//! * A new feature makes a refused file fit. Its rows would then win over the corrections that were imported or loaded meanwhile.
//!
//! Each refusal leaves an object next to those of [`past_imports`](super::past_imports), whose name is a hash of the file's path and size.

use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt, PutMode};
use serde::{Deserialize, Serialize};

use super::scan::TOO_OLD;
use crate::{Error, OfflineTable};

const PUTS_IN_FLIGHT: usize = 16;

pub(super) const REFUSED_BEFORE: &str = "a file of this name and size was refused before, and the table may have newer rows by \
                                         now: if this file's rows should win over them, copy it to a new name";

/// The first refusal of a file.
#[derive(Debug, Serialize, Deserialize)]
struct PastRefusal {
    modified_us: i64,
    is_too_old: bool,
}

impl OfflineTable {
    /// Notes the files that are refused for the first time.
    pub(super) async fn remember_refusals(&self, refused: &[(ObjectMeta, String)]) -> Result<(), Error> {
        let puts: Vec<_> =
            refused.iter().map(|(meta, reason)| self.remember_refusal(meta, reason == TOO_OLD)).collect();
        stream::iter(puts).buffer_unordered(PUTS_IN_FLIGHT).try_collect().await
    }

    async fn remember_refusal(&self, file: &ObjectMeta, is_too_old: bool) -> Result<(), Error> {
        let refusal = PastRefusal { modified_us: file.last_modified.timestamp_micros(), is_too_old };
        let (path, json) = (self.past_refusal_path(file)?, serde_json::to_vec(&refusal).expect("it is JSON"));
        // A file that was refused for another reason may have become too old since.
        let mode = if is_too_old { PutMode::Overwrite } else { PutMode::Create };
        match self.warehouse.object_store().put_opts(&path, json.into(), mode.into()).await {
            Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether a file that fits the table must stay refused.
    pub(super) async fn stays_refused(&self, file: &ObjectMeta) -> Result<bool, Error> {
        let json = match self.warehouse.object_store().get(&self.past_refusal_path(file)?).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(false),
            found => found?.bytes().await?,
        };
        let Ok(refusal) = serde_json::from_slice::<PastRefusal>(&json) else { return Ok(true) };
        Ok(refusal.is_too_old || self.witness().await?.changed_at_us > refusal.modified_us)
    }

    fn past_refusal_path(&self, file: &ObjectMeta) -> Result<Path, Error> {
        self.note_of_file(&format!("refused {} {}", file.size, file.location))
    }
}
