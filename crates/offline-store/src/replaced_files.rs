//! Lists of the external files that an optimization has replaced. A vacuum deletes no other external file.

use std::collections::HashSet;

use object_store::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::table_file::TableFile;
use crate::{Error, OfflineTable};

const REPLACED: &str = "_granary/replaced";

/// An external file whose rows were copied. It is Granary's to delete once it has left the table.
#[derive(Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ReplacedImport {
    pub(crate) path: String,
    size: u64,
}

/// The replaced external files, by the document that lists them.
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
}
