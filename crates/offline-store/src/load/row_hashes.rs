//! The hashes of the rows of loaded files, by which a load tells which rows of a changed file are new.
//!
//! A load writes one object with the hashes of all its files, before its commit. The load history says which part belongs
//! to which file. Only the last version of a path is compared, so a vacuum deletes the objects of the earlier versions.

use std::collections::HashSet;
use std::fmt;

use futures::TryStreamExt;
use object_store::buffered::BufWriter;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use tokio::io::AsyncWriteExt;

use super::history::{LoadHistory, RowHashes};
use crate::{Error, OfflineTable};

pub(crate) const DIRECTORY: &str = "_granary/loaded-rows";
const HASH_BYTES: usize = size_of::<u128>();
/// A request for a whole large object would time out.
const HASHES_PER_REQUEST: u64 = 1 << 19;

impl RowHashes {
    /// The memory that [`OfflineTable::read_row_hashes`] needs.
    pub fn bytes(&self) -> usize {
        self.count as usize * HASH_BYTES
    }
}

/// Writes the hashes of one load, file by file.
pub struct RowHashWriter {
    out: BufWriter,
    /// The present file, without its checksum.
    file: RowHashes,
    checksum: crc32fast::Hasher,
}

impl fmt::Debug for RowHashWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RowHashWriter").field("file", &self.file).finish_non_exhaustive()
    }
}

impl RowHashWriter {
    /// Adds rows to the present file.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub async fn add(&mut self, hashes: &[u128]) -> Result<(), Error> {
        let bytes = hashes.iter().map(|hash| hash.to_le_bytes()).collect::<Vec<_>>().into_flattened();
        self.checksum.update(&bytes);
        self.file.count += hashes.len() as u64;
        Ok(self.out.put(bytes.into()).await?)
    }

    /// Ends the present file. Its hashes can be read after [`Self::finish`].
    pub fn end_file(&mut self) -> RowHashes {
        let ended = RowHashes { crc32: std::mem::take(&mut self.checksum).finalize(), ..self.file };
        self.file = RowHashes { first: ended.first + ended.count, count: 0, ..self.file };
        ended
    }

    /// Completes the object, unless no file has a row.
    ///
    /// # Errors
    /// [`Error::Io`] with the error of the object store.
    pub async fn finish(mut self) -> Result<(), Error> {
        if self.file.first > 0 {
            self.out.shutdown().await?;
        }
        Ok(())
    }

    /// Discards what was written.
    pub async fn abort(mut self) {
        if let Err(error) = self.out.abort().await {
            tracing::debug!(%error, "abort the upload of the hashes of rows");
        }
    }
}

impl OfflineTable {
    /// Begins a new object. Makes no request.
    pub fn row_hash_writer(&self) -> RowHashWriter {
        let file = RowHashes { object: self.warehouse.runtime().random_id() as u64, ..RowHashes::default() };
        let out = BufWriter::new(self.delta.object_store(), path_of(file.object)).with_max_concurrency(2);
        RowHashWriter { out, file, checksum: crc32fast::Hasher::new() }
    }

    /// The hashes in the order of the rows; `None` if they are lost or damaged.
    ///
    /// # Errors
    /// [`Error::ObjectStore`].
    pub async fn read_row_hashes(&self, file: RowHashes) -> Result<Option<Vec<u128>>, Error> {
        let (store, path, end) = (self.delta.object_store(), path_of(file.object), file.first + file.count);
        let (mut hashes, mut checksum) = (Vec::with_capacity(file.count as usize), crc32fast::Hasher::new());
        for first in (file.first..end).step_by(HASHES_PER_REQUEST as usize) {
            let range = first * HASH_BYTES as u64..end.min(first + HASHES_PER_REQUEST) * HASH_BYTES as u64;
            let bytes = match store.get_range(&path, range).await {
                Err(object_store::Error::NotFound { .. }) => return Ok(None),
                found => found?,
            };
            checksum.update(&bytes);
            hashes.extend(bytes.as_chunks().0.iter().map(|hash| u128::from_le_bytes(*hash)));
        }
        Ok((checksum.finalize() == file.crc32).then_some(hashes))
    }

    /// The objects that no load has needed since `since_ms`.
    pub(crate) async fn unused_row_hashes(&self, since_ms: i64) -> Result<Vec<Path>, Error> {
        let listing = self.delta.object_store().list(Some(&Path::from(DIRECTORY)));
        let mut objects: Vec<ObjectMeta> = listing.try_collect().await?;
        objects.retain(|object| object.last_modified.timestamp_millis() < since_ms);
        if objects.is_empty() {
            return Ok(Vec::new());
        }
        let needed = needed_since(&self.clone().load_history().await?, since_ms);
        Ok(objects.into_iter().map(|object| object.location).filter(|path| !needed.contains(path)).collect())
    }
}

/// The objects with a file that was the last version of its path at some time since `since_ms`.
fn needed_since(history: &LoadHistory, since_ms: i64) -> HashSet<Path> {
    let (mut needed, mut replaced) = (HashSet::new(), HashSet::new());
    for load in history.loads.iter().rev() {
        let last_versions = load.files.iter().filter(|file| !replaced.contains(&file.path));
        needed.extend(last_versions.filter_map(|file| Some(file.row_hashes?.object)));
        if load.loaded_at_ms.cast_signed() < since_ms {
            replaced.extend(load.files.iter().map(|file| file.path));
        }
    }
    needed.into_iter().map(path_of).collect()
}

fn path_of(object: u64) -> Path {
    Path::from(DIRECTORY).join(format!("{object:016x}"))
}

#[cfg(test)]
mod tests {
    use super::super::history::tests::load;
    use super::*;
    use crate::{LoadedFile, PastLoad};

    #[test]
    fn hashes_are_needed_until_all_their_paths_have_later_versions() {
        let of_paths = |(object, paths): (u64, &[u64])| {
            let row_hashes = Some(RowHashes { object, ..RowHashes::default() });
            let files = paths.iter().map(|path| LoadedFile { path: *path, row_hashes, ..LoadedFile::default() });
            PastLoad { files: files.collect(), ..load(object, 0) }
        };
        let mut history = LoadHistory::default();
        history.loads.extend([(10, &[1, 2][..]), (20, &[1]), (30, &[1]), (40, &[2])].map(of_paths));
        let needed = |objects: &[u64]| objects.iter().copied().map(path_of).collect::<HashSet<_>>();
        assert_eq!(needed_since(&history, 30), needed(&[10, 20, 30, 40]));
        assert_eq!(needed_since(&history, 31), needed(&[10, 30, 40]));
        assert_eq!(needed_since(&history, 41), needed(&[30, 40]));
    }
}
