//! The stamps, times to live and markers of the files in a table's loaded version: from their tags, or else from the
//! files themselves.

use std::collections::HashMap;
use std::sync::Arc;

use deltalake_core::kernel::LogicalFileView;
use futures::{StreamExt, TryStreamExt, stream};
use granary_types::WriteStamp;

use crate::file_tags::{FileTags, import_stamp, import_ttl, latest_stamp_of, modified_at};
use crate::markers::Markers;
use crate::parquet_reader::open_committed;
use crate::{Error, OfflineTable};

/// The number of footers that are read at the same time.
const FOOTERS_IN_FLIGHT: usize = 16;

/// The files of a version whose rows may lack a write stamp, by path, and the stamp that counts for such rows.
pub(crate) type ImportStamps = Arc<HashMap<String, WriteStamp>>;

impl OfflineTable {
    /// The import stamp of each file in [`Self::version`] that Granary did not write, by its path below the table, as
    /// `delta().snapshot()` names it. It counts as the write stamp of rows that have none. Each imported file has a
    /// stamp of its own, which is later than the write stamps that were in the table.
    ///
    /// Computed once for each version.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn import_stamps(&self) -> Result<ImportStamps, Error> {
        let snapshot = self.delta.snapshot()?;
        let stamp = |file: LogicalFileView| Some((file.path().into_owned(), import_stamp(&file)?));
        Ok(Arc::clone(
            self.import_stamps.get_or_init(|| Arc::new(snapshot.log_data().iter().filter_map(stamp).collect())),
        ))
    }

    /// The time to live of the rows of other programs, in seconds, by the paths of [`Self::import_stamps`]. A file
    /// whose rows never expire is left out.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn import_ttls(&self) -> Result<HashMap<String, u64>, Error> {
        let files = self.delta.snapshot()?.log_data();
        let imported = files.iter().filter(|file| import_stamp(file).is_some());
        let with_ttl = |file: LogicalFileView| {
            Some((file.path().into_owned(), import_ttl(FileTags::of(&file).ttl_seconds, &self.group)?))
        };
        Ok(imported.filter_map(with_ttl).collect())
    }

    /// The markers that the files of the loaded version may have, one summary for each file that may have any.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn markers(&self) -> Result<Vec<Markers>, Error> {
        let markers = |file: LogicalFileView| match FileTags::of(&file) {
            FileTags { imported_at: Some(_), .. } => Markers::default(),
            FileTags { markers, .. } => markers.unwrap_or(Markers::ANY),
        };
        let files = self.delta.snapshot()?.log_data();
        Ok(files.iter().map(markers).filter(|markers| *markers != Markers::default()).collect())
    }

    /// The latest write stamp in the loaded version. Reads the footers of files without tags, once for each handle.
    ///
    /// # Errors
    /// [`Error::Table`], [`Error::ObjectStore`], [`Error::Parquet`].
    pub(crate) async fn latest_stamp(&mut self) -> Result<WriteStamp, Error> {
        let (mut latest, mut known, mut unread) = (WriteStamp::default(), HashMap::new(), Vec::new());
        for file in self.delta.snapshot()?.log_data().iter() {
            let path = file.object_store_path();
            match (FileTags::of(&file).latest_stamp, self.untagged_stamps.get(&path)) {
                (Some(stamp), _) => latest = latest.max(stamp),
                (None, Some(stamp)) => drop(known.insert(path, *stamp)),
                (None, None) => unread.push((path, modified_at(&file))),
            }
        }
        let store = self.delta.object_store();
        let reads = unread.into_iter().map(|(path, modified)| {
            let store = store.clone();
            async move {
                // If a file does not exist, readers of the table fail too, until it is removed from the table.
                let file = open_committed(&store, &path).await?;
                let latest = file.map(|(_, footer)| latest_stamp_of(&footer)).transpose()?.unwrap_or_default();
                Ok::<_, Error>((latest.max(modified), path))
            }
        });
        let mut reads = stream::iter(reads).buffer_unordered(FOOTERS_IN_FLIGHT);
        while let Some((stamp, path)) = reads.try_next().await? {
            known.insert(path, stamp);
        }
        latest = known.values().copied().fold(latest, WriteStamp::max);
        self.untagged_stamps = Arc::new(known);
        Ok(latest)
    }
}
