//! The directory with the SSTables of one replica, and its open files.
//!
//! A file is called `<number>.sst`, and numbers only grow. A file that fails a checksum is renamed to
//! `<number>.damaged`, so that no snapshot which refers to the file is restored again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use granary_encryption::Cipher;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::format::Extent;
use crate::error::Error;

/// The directory.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    files: Mutex<Files>,
    pub(crate) usage: Arc<Usage>,
    pub(crate) cipher: Option<Cipher>,
}

#[derive(Debug, Default)]
struct Files {
    last_number: u64,
    open: BTreeMap<u64, Weak<OpenFile>>,
    /// The lengths of files that the current rows no longer need, by number.
    obsolete: BTreeMap<u64, u64>,
}

/// What the files of a directory use together.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// The memory of the cached indexes, and its bound.
    pub(crate) index_bytes: AtomicUsize,
    pub(crate) index_bytes_max: AtomicUsize,
    pub(crate) written_bytes: AtomicU64,
}

/// An open file. The directory keeps the file for as long as this exists.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) number: u64,
    path: PathBuf,
    file: File,
    /// Encrypts each part, with its offset as the context. Extents and checksums are those of the stored bytes.
    pub(super) cipher: Option<Cipher>,
    synced_len: AtomicU64,
    /// This file's part of [`Usage::index_bytes`].
    index_bytes: AtomicUsize,
    usage: Arc<Usage>,
    /// The index that was read last, if it is not cached. The sorted keys of a load need it many times in a row.
    pub(super) last_index: Mutex<(Extent, Bytes)>,
}

impl Directory {
    /// Creates the directory if it is missing.
    pub(crate) fn open(path: &Path, cipher: Option<Cipher>) -> Result<Self, Error> {
        create_synced(path).map_err(Error::file("create", path))?;
        let directory = Self { path: path.to_owned(), files: Mutex::default(), usage: Arc::default(), cipher };
        directory.files.lock().last_number = directory.list()?.iter().map(|(number, _)| *number).max().unwrap_or(0);
        Ok(directory)
    }

    pub(super) fn create_file(&self) -> Result<Arc<OpenFile>, Error> {
        let mut files = self.files.lock();
        files.last_number += 1;
        let (number, path) = (files.last_number, self.path_of(files.last_number));
        let file = File::create_new(&path).map_err(Error::file("create", &path))?;
        Ok(self.register(&mut files, number, file, 0))
    }

    /// Opens a file that a snapshot refers to, so `len` bytes of the file are durable.
    pub(super) fn open_file(&self, number: u64, len: u64) -> Result<Arc<OpenFile>, Error> {
        let (mut files, path) = (self.files.lock(), self.path_of(number));
        if let Some(open) = files.open.get(&number).and_then(Weak::upgrade) {
            return Ok(open);
        }
        match File::open(&path) {
            Ok(file) => Ok(self.register(&mut files, number, file, len)),
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::Sstable { what: "is missing", path }),
            Err(error) => Err(Error::file("open", &path)(error)),
        }
    }

    fn register(&self, files: &mut Files, number: u64, file: File, synced_len: u64) -> Arc<OpenFile> {
        let (path, usage) = (self.path_of(number), Arc::clone(&self.usage));
        let open = Arc::new(OpenFile {
            number,
            path,
            file,
            cipher: self.cipher.clone(),
            synced_len: synced_len.into(),
            index_bytes: 0.into(),
            usage,
            last_index: Mutex::default(),
        });
        files.open.insert(number, Arc::downgrade(&open));
        open
    }

    /// Records that only snapshots may still need a file.
    pub(crate) fn mark_obsolete(&self, number: u64, len: u64) {
        self.files.lock().obsolete.insert(number, len);
    }

    pub(crate) fn obsolete_bytes(&self) -> u64 {
        self.files.lock().obsolete.values().sum()
    }

    /// The bytes of the obsolete files that a new snapshot would free. A file that a long scan keeps open is not one of them.
    pub(crate) fn removable_bytes(&self, is_in_last_snapshot: impl Fn(u64) -> bool) -> u64 {
        let files = self.files.lock();
        let is_open = |number| files.open.get(&number).is_some_and(|file| file.strong_count() > 0);
        let removable = files.obsolete.iter().filter(|(number, _)| is_in_last_snapshot(**number) || !is_open(**number));
        removable.map(|(_, len)| len).sum()
    }

    /// Removes the files that are neither open nor in `kept`.
    pub(crate) fn remove_others(&self, kept: &BTreeSet<u64>) -> Result<(), Error> {
        let mut unused = self.list()?;
        let mut files = self.files.lock();
        let Files { open, obsolete, .. } = &mut *files;
        open.retain(|_, file| file.strong_count() > 0);
        let is_used = |number: &u64| kept.contains(number) || open.contains_key(number);
        unused.retain(|(number, _)| !is_used(number));
        obsolete.retain(|number, _| is_used(number));
        drop(files);
        for (_, path) in &unused {
            fs::remove_file(path).map_err(Error::file("remove", path))?;
        }
        if unused.is_empty() { Ok(()) } else { self.sync() }
    }

    /// Makes the names of the files durable.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        File::open(&self.path).and_then(|directory| directory.sync_all()).map_err(Error::file("sync", &self.path))
    }

    /// The free bytes of the disk, if the system tells them.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        granary_store::disk::disk_space(&self.path).map(|(_, free)| free.cast_unsigned())
    }

    /// The numbers and paths of all files, in no order.
    pub(crate) fn list(&self) -> Result<Vec<(u64, PathBuf)>, Error> {
        let paths: io::Result<Vec<_>> = fs::read_dir(&self.path).and_then(|all| all.map(|it| Ok(it?.path())).collect());
        let numbered = |path: PathBuf| Some((path.file_stem()?.to_str()?.parse().ok()?, path));
        Ok(paths.map_err(Error::file("list", &self.path))?.into_iter().filter_map(numbered).collect())
    }

    fn path_of(&self, number: u64) -> PathBuf {
        self.path.join(format!("{number:012}.sst"))
    }
}

impl OpenFile {
    /// Reads a part and verifies its checksum.
    pub(super) fn read(&self, extent: Extent) -> Result<Bytes, Error> {
        let mut bytes = vec![0; extent.len as usize];
        let what = match self.file.read_exact_at(&mut bytes, extent.offset) {
            Ok(()) if xxh3_64(&bytes) == extent.checksum => {
                let Some(cipher) = &self.cipher else { return Ok(bytes.into()) };
                match cipher.decrypt(&extent.offset.to_be_bytes(), bytes) {
                    Ok(part) => return Ok(part.into()),
                    Err(_) => "cannot be decrypted",
                }
            }
            Ok(()) => "fails a checksum",
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => "is truncated",
            Err(error) => return Err(Error::file("read", &self.path)(error)),
        };
        // If this fails, the damage is found again after the next start.
        drop(fs::rename(&self.path, self.path.with_extension("damaged")));
        Err(Error::Sstable { what, path: self.path.clone() })
    }

    pub(super) fn write(&self, bytes: &[u8], offset: u64) -> Result<(), Error> {
        self.usage.written_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.file.write_all_at(bytes, offset).map_err(Error::file("write", &self.path))
    }

    /// A file that was renamed or removed can still be read, but no snapshot may refer to it.
    pub(super) fn check_exists(&self) -> Result<(), Error> {
        let exists = fs::exists(&self.path).map_err(Error::file("find", &self.path))?;
        if exists { Ok(()) } else { Err(Error::Sstable { what: "is missing", path: self.path.clone() }) }
    }

    /// Frees the space of a file that nothing refers to. If that fails, the file is removed after the next snapshot.
    pub(super) fn discard(&self) {
        drop(self.file.set_len(0));
    }

    /// Makes the first `len` bytes durable.
    pub(super) fn sync(&self, len: u64) -> Result<(), Error> {
        if self.synced_len() < len {
            self.file.sync_data().map_err(Error::file("sync", &self.path))?;
            self.synced_len.fetch_max(len, Ordering::SeqCst);
        }
        Ok(())
    }

    pub(super) fn synced_len(&self) -> u64 {
        self.synced_len.load(Ordering::SeqCst)
    }

    /// Whether another index may be cached. No index is evicted, because hashed keys use all partitions alike.
    pub(super) fn has_room_for_index(&self) -> bool {
        self.usage.index_bytes.load(Ordering::Relaxed) < self.usage.index_bytes_max.load(Ordering::Relaxed)
    }

    pub(super) fn count_cached_index(&self, bytes: usize) {
        self.index_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.usage.index_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.usage.index_bytes.fetch_sub(*self.index_bytes.get_mut(), Ordering::Relaxed);
    }
}

/// Creates a directory and its missing parents, and makes their names durable.
fn create_synced(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    fs::create_dir_all(&path)?;
    path.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}
