//! Checks that the data files of a table are the files that its log describes.

use std::collections::{BTreeSet, HashMap, HashSet};

use futures::future::{BoxFuture, ready};
use futures::{FutureExt, TryStreamExt};
use object_store::ObjectMeta;
use object_store::path::Path;
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::file::metadata::ParquetMetaData;

use crate::parquet_reader::{ReadError, open_committed, read_footer};
use crate::verification::Finding;
use crate::{DataFile, Error, OfflineTable};

const FOOTERS_IN_FLIGHT: usize = 64;

impl OfflineTable {
    /// Granary's files in the newest version that are gone, have no valid footer, or have another size or number of
    /// rows than the log says, and those in which a verification has found damage that is still there. Lists the table, and makes one request for each file.
    ///
    /// # Errors
    /// [`Error::ObjectStore`], [`Error::Table`], [`Error::LogReplaced`].
    pub fn damaged_files(&mut self) -> BoxFuture<'_, Result<BTreeSet<Path>, Error>> {
        Box::pin(async move {
            let suspects = self.suspect_files().await?;
            // A purge may have replaced files meanwhile, and a listing may be incomplete.
            self.refresh().await?;
            let (mut damaged, found) = (BTreeSet::new(), self.warehouse.verification(&self.group).await?.damaged_files);
            for file in self.data_files()?.into_iter().filter(|file| file.imported_at.is_none()) {
                let is_suspect = suspects.contains(&file.location) || found.contains(file.location.as_ref());
                if is_suspect && self.verify_file(&file, None).await? == Finding::Damaged {
                    damaged.insert(file.location);
                }
            }
            Ok(damaged)
        })
    }

    /// Records that the table has lost history, and removes files of [`Self::damaged_files`] from its log, so that the
    /// other files can be read again. Does nothing without files.
    ///
    /// # Errors
    /// Those of [`crate::Warehouse::check_witness`], and [`Error::Busy`].
    pub fn accept_lost_files<'a>(&'a mut self, files: &'a BTreeSet<Path>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if files.is_empty() {
                return Ok(());
            }
            self.warehouse.check_witness(&self.group, Some(self)).await?;
            self.note_accepted_loss(None).await?;
            self.remove_files(|view, _| files.contains(&view.object_store_path())).await?;
            self.warehouse.forget_damage(&self.group, files).await
        })
    }

    /// A file and its footer. `None` if it is gone, has no valid footer, or differs from what the log says.
    pub(crate) async fn open_as_logged(
        &self,
        file: &DataFile,
    ) -> Result<Option<(ObjectMeta, ArrowReaderMetadata)>, Error> {
        match open_committed(&self.delta.object_store(), &file.location).await {
            Err(error) if error.damaged_path().is_some() => Ok(None),
            opened => Ok(opened?.filter(|(meta, footer)| is_as_logged(file, meta, footer.metadata()))),
        }
    }

    async fn suspect_files(&self) -> Result<HashSet<Path>, Error> {
        let own = self.data_files()?.into_iter().filter(|file| file.imported_at.is_none());
        let mut unlisted: HashMap<Path, DataFile> = own.map(|file| (file.location.clone(), file)).collect();
        let check = |meta: ObjectMeta| {
            let (file, store) = (unlisted.remove(&meta.location), self.delta.object_store());
            async move {
                let Some(file) = file else { return Ok(None) };
                match read_footer(&store, &meta).await {
                    Ok(footer) if is_as_logged(&file, &meta, &footer) => Ok(None),
                    Err(ReadError::Store(error)) if error.damaged_path().is_none() => Err(error),
                    _ => Ok(Some(file.location)),
                }
            }
        };
        let checks = self.list_outside_log().await?.err_into::<Error>().map_ok(check);
        let differing = checks.try_buffer_unordered(FOOTERS_IN_FLIGHT).try_filter_map(|path| ready(Ok(path)));
        let mut suspects: HashSet<Path> = differing.try_collect().boxed().await?;
        suspects.extend(unlisted.into_keys());
        Ok(suspects)
    }
}

fn is_as_logged(file: &DataFile, meta: &ObjectMeta, footer: &ParquetMetaData) -> bool {
    meta.size == file.bytes && (file.rows == 0 || u64::try_from(footer.file_metadata().num_rows()) == Ok(file.rows))
}
