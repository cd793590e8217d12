//! The snapshot files of one group: immutable and checksummed, synced before they are used, and replaced by renaming.
//!
//! | part | bytes, integers big endian |
//! |---|---|
//! | magic | `granSNAP` |
//! | format version | u32, 1 |
//! | header length | u32 |
//! | header | message `SnapshotHeader`: cluster, group, last log id, membership |
//! | body | the state machine's, opaque |
//! | body length | u64 |
//! | checksum | u64, XXH3-64 of everything before it |
//!
//! With a cipher, these bytes are stored in encrypted blocks. Lengths, offsets and transfers are those of the plain bytes.
//!
//! Invariants:
//!
//! - A file with its final name is synced, and so is the name in the directory.
//! - No part of a file is used before the whole file is verified, and the name of a file must match its header.
//! - The newest file is kept, and the one before it as a fallback while the state is small.
//! - A file of the state machine is removed only when no snapshot refers to it that is kept or being sent.
//! - The Raft log is purged only up to such a file (ST-1).
//!
//! | name | content |
//! |---|---|
//! | `<index>-<term>-<leader>.snapshot` | a snapshot |
//! | `<n>.tmp` | a file that is being written; removed at the next start |
//! | `<length>-<checksum>.partial` | the beginning of a file from a peer; at most one, kept until the replica advances |
//! | `….damaged` | a file that failed verification; removed with the next snapshot |

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use granary_encryption::Cipher;
use granary_encryption::blocks::{BlockFile, BlockWriter};
use granary_proto::convert::{cluster_from_wire, cluster_to_wire};
use granary_proto::internal as wire;
use granary_types::{ClusterId, ShardId, with_causes};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use xxhash_rust::xxh3::Xxh3;

use crate::codec::{Malformed, log_id_from_wire, log_id_to_wire, membership_to_wire, stored_membership_from_wire};
use crate::type_config::{LogId, SnapshotMeta};
use crate::{StateMachine, fsync};

const MAGIC: &[u8; 8] = b"granSNAP";
const FORMAT_VERSION: u32 = 1;
/// Magic, format version, header length.
const PREFIX_LEN: u64 = 8 + 4 + 4;
/// Body length, checksum.
const TRAILER_LEN: u64 = 8 + 8;
/// Enough for a membership of a thousand members.
const HEADER_LEN_MAX: u32 = 1 << 20;
/// For a larger state, no older snapshot is kept as a fallback. Its files and the log since it would take too much space,
/// and time at a start.
const FALLBACK_BYTES_MAX: u64 = 16 << 20;
const BUFFER_LEN: usize = 1 << 20;
/// A file is synced each time that this many bytes were written. A single sync at the end would block the syncs of the
/// Raft logs for as long as it takes.
const UNSYNCED_BYTES_MAX: usize = 16 << 20;

const SUFFIX: &str = ".snapshot";
const SUFFIX_TEMPORARY: &str = ".tmp";
const SUFFIX_PARTIAL: &str = ".partial";
const SUFFIX_DAMAGED: &str = ".damaged";

/// A snapshot file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file cannot be read or written.
    #[error("snapshot file: path={}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The checksum or the format of the file is wrong.
    #[error("snapshot is damaged: path={} found={found}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        found: &'static str,
    },
    /// The file belongs to another cluster or group.
    #[error("snapshot belongs to another cluster or group: path={} cluster={cluster:032x} group={group}", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The cluster that it belongs to.
        cluster: u128,
        /// The group that it belongs to.
        group: u32,
    },
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Io { source, path } => {
                Self::new(source.kind(), format!("snapshot file: path={}: {source}", path.display()))
            }
            other => Self::new(io::ErrorKind::InvalidData, other),
        }
    }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
    let path = path.to_owned();
    move |source| match source.kind() {
        io::ErrorKind::InvalidData => SnapshotError::Damaged { path, found: "block that cannot be decrypted" },
        _ => SnapshotError::Io { path, source },
    }
}

/// Identifies a snapshot file, and during a transfer the file that is exported from it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileId {
    /// The length of the whole file, in bytes.
    pub len: u64,
    /// The checksum at its end.
    pub checksum: u64,
}

/// A verified snapshot file, open. Cheap to clone. It stays readable after it was removed from the directory.
#[derive(Debug, Clone)]
pub struct SnapshotFile(Arc<OpenFile>);

#[derive(Debug)]
struct OpenFile {
    path: PathBuf,
    file: BlockFile,
    meta: SnapshotMeta,
    len: u64,
    body_start: u64,
    body_len: u64,
    temporary: bool,
    /// Whether an export has failed.
    is_unusable: AtomicBool,
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        if self.temporary {
            // It was renamed if it was installed. If removing it fails, the next start removes it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl SnapshotFile {
    /// The path from which the file was opened.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// The last log id and the membership of the snapshot.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.0.meta
    }

    /// The length of the whole file, in bytes.
    pub fn file_len(&self) -> u64 {
        self.0.len
    }

    /// The id of the file.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn id(&self) -> io::Result<FileId> {
        let mut checksum = [0; 8];
        self.0.file.read_exact_at(&mut checksum, self.0.len - 8)?;
        Ok(FileId { len: self.0.len, checksum: u64::from_be_bytes(checksum) })
    }

    /// The part that the state machine wrote.
    pub fn body(&self) -> impl Read + use<> {
        let section = BodyReader { file: Arc::clone(&self.0), at: self.0.body_start, left: self.0.body_len };
        BufReader::with_capacity(BUFFER_LEN, section)
    }

    /// Has the snapshot replaced if it is the newest.
    pub(super) fn mark_unusable(&self) {
        self.0.is_unusable.store(true, Ordering::Relaxed);
    }

    /// The index of the last entry in the snapshot.
    pub fn index(&self) -> u64 {
        self.0.meta.last_log_id.map_or(0, |id| id.index)
    }
}

struct BodyReader {
    file: Arc<OpenFile>,
    at: u64,
    left: u64,
}

impl Read for BodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let want = usize::try_from(self.left).map_or(buffer.len(), |left| left.min(buffer.len()));
        let n = self.file.file.read_at(&mut buffer[..want], self.at)?;
        if n == 0 && want > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.at += n as u64;
        self.left -= n as u64;
        Ok(n)
    }
}

/// The snapshot files of one group.
#[derive(Debug)]
pub struct SnapshotStore {
    dir: PathBuf,
    cluster: ClusterId,
    group: ShardId,
    cipher: Option<Cipher>,
    newest: Mutex<Option<SnapshotFile>>,
    temporary_names: AtomicU64,
    /// The owner of the files that snapshots refer to, once it is restored.
    machine: Option<Arc<dyn StateMachine>>,
    /// Locked while files are published or removed.
    is_closed: Mutex<bool>,
    /// The snapshots that are being sent.
    pinned: Mutex<Vec<Weak<SnapshotFile>>>,
    fallback_index: Mutex<Option<u64>>,
}

impl SnapshotStore {
    /// Opens the directory, removes unfinished files, and finds the newest valid file. Blocks, and reads whole files.
    ///
    /// A damaged or foreign file is renamed with a warning, and the one before it is tried.
    ///
    /// # Errors
    /// If the directory or a file cannot be read.
    pub fn open(dir: &Path, cluster: ClusterId, group: ShardId, cipher: Option<Cipher>) -> Result<Self, SnapshotError> {
        fsync::create_synced(dir).map_err(io_error(dir))?;
        let store = Self {
            dir: dir.to_owned(),
            cluster,
            group,
            cipher,
            newest: Mutex::new(None),
            temporary_names: AtomicU64::new(0),
            machine: None,
            is_closed: Mutex::new(false),
            pinned: Mutex::default(),
            fallback_index: Mutex::default(),
        };
        for path in store.files(SUFFIX_TEMPORARY)? {
            fs::remove_file(&path).map_err(io_error(&path))?;
        }
        store.find_newest()?;
        Ok(store)
    }

    fn find_newest(&self) -> Result<(), SnapshotError> {
        let mut files = self.files(SUFFIX)?;
        while let Some(path) = files.pop() {
            match self.verify(&path, false).and_then(|found| check_file_name(&path, found)) {
                Ok(found) => {
                    *self.newest.lock() = Some(found);
                    break;
                }
                Err(error @ (SnapshotError::Damaged { .. } | SnapshotError::Foreign { .. })) => {
                    rename_damaged(&path, &error)?
                }
                Err(error) => return Err(error),
            }
        }
        *self.fallback_index.lock() = files.last().and_then(|path| index_in_name(path));
        Ok(())
    }

    /// Restores `machine` from the newest snapshot that it accepts, if there is one. Returns false, with the machine unchanged,
    /// if none is left that covers the log up to `purged`. Blocks.
    pub(crate) fn restore(&mut self, machine: &Arc<dyn StateMachine>, purged: Option<LogId>) -> io::Result<bool> {
        self.machine = Some(Arc::clone(machine));
        loop {
            if self.newest().and_then(|newest| newest.meta().last_log_id) < purged {
                return Ok(false);
            }
            let Some(newest) = self.newest() else { break };
            // A large snapshot from a peer needs the space of an earlier attempt to restore it. Otherwise nothing is removed
            // before the start has succeeded, so that an operator can salvage the files.
            if newest.file_len() > FALLBACK_BYTES_MAX {
                self.clean_up()?;
            }
            match machine.restore(newest.index(), &mut newest.body()) {
                Ok(()) => break,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => rename_damaged(newest.path(), &error)?,
                Err(error) => return Err(error),
            }
            *self.newest.lock() = None;
            self.find_newest()?;
        }
        Ok(true)
    }

    /// The length of the newest file, in bytes; 0 without one.
    pub(crate) fn newest_len(&self) -> u64 {
        self.newest.lock().as_ref().map_or(0, SnapshotFile::file_len)
    }

    /// The approximate size of an exported snapshot, in bytes.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.newest_len() + self.machine.as_ref().and_then(|machine| machine.file_bytes()).unwrap_or(0)
    }

    /// The index after which the log is needed to do without the newest snapshot. `None` if there is no fallback.
    pub(crate) fn fallback_index(&self) -> Option<u64> {
        *self.fallback_index.lock()
    }

    /// Whether a new snapshot should replace all others.
    pub(crate) fn wants_replacement(&self) -> bool {
        self.newest().is_some_and(|newest| newest.0.is_unusable.load(Ordering::Relaxed))
            || self.machine.as_ref().is_some_and(|machine| machine.wants_snapshot())
    }

    /// Keeps the files that a snapshot refers to, until the result is dropped.
    pub(super) fn pin(&self, file: SnapshotFile) -> Arc<SnapshotFile> {
        let (file, mut pinned) = (Arc::new(file), self.pinned.lock());
        pinned.retain(|other| other.strong_count() > 0);
        pinned.push(Arc::downgrade(&file));
        file
    }

    pub(crate) fn is_sending(&self) -> bool {
        self.pinned.lock().iter().any(|file| file.strong_count() > 0)
    }

    /// Writes a whole snapshot file with the exported body of `file`. Blocks.
    pub(super) fn export(&self, file: &SnapshotFile, out: &mut dyn Write) -> io::Result<()> {
        let machine = self.machine.as_ref().ok_or_else(|| io::Error::other("state machine is not restored"))?;
        // The new checksum must not hide damage that the file has suffered since it was opened.
        verify_checksum(&file.0.file, file.path())?;
        self.encode(out, file.meta(), |out| machine.export(&mut file.body(), out))
    }

    /// The newest valid file.
    pub fn newest(&self) -> Option<SnapshotFile> {
        self.newest.lock().clone()
    }

    /// A new path for a file that is to be received. Unless the file is installed, the next start removes it.
    pub fn temporary_path(&self) -> PathBuf {
        let name = self.temporary_names.fetch_add(1, Ordering::Relaxed);
        self.dir.join(format!("{name}{SUFFIX_TEMPORARY}"))
    }

    /// The file of an interrupted transfer, and how many of its bytes are here.
    pub fn partial(&self) -> Option<(FileId, u64)> {
        let path = self.files(SUFFIX_PARTIAL).ok()?.pop()?;
        let name = path.file_name()?.to_str()?.strip_suffix(SUFFIX_PARTIAL)?.to_owned();
        let (len, checksum) = name.split_once('-')?;
        let id = FileId { len: len.parse().ok()?, checksum: u64::from_str_radix(checksum, 16).ok()? };
        Some((id, self.open_file(&path).ok()?.whole_blocks().ok()?.0))
    }

    /// Removes the file of an interrupted transfer.
    pub(crate) fn remove_partial(&self) -> Result<(), SnapshotError> {
        remove_files(&self.files(SUFFIX_PARTIAL)?)
    }

    /// Opens the file of a transfer in order to append at `offset`; zero starts the transfer over. Removes the parts of
    /// other files.
    ///
    /// # Errors
    /// If the part that is here does not end at `offset`, or on an I/O error.
    pub(crate) fn open_partial(
        &self,
        id: FileId,
        offset: u64,
    ) -> io::Result<(PathBuf, BlockWriter<impl Write + use<>>)> {
        let path = self.dir.join(format!("{}-{:016x}{SUFFIX_PARTIAL}", id.len, id.checksum));
        for other in self.files(SUFFIX_PARTIAL)?.into_iter().filter(|other| *other != path) {
            fs::remove_file(other)?;
        }
        let file = File::options().create(true).append(true).open(&path)?;
        let (len, stored_len) = if offset == 0 { (0, 0) } else { self.open_file(&path)?.whole_blocks()? };
        if len != offset {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "partial snapshot does not end at that offset"));
        }
        file.set_len(stored_len)?;
        Ok((path, BlockWriter::new(PeriodicSyncWriter { file, unsynced: 0 }, self.cipher.clone(), offset)))
    }

    /// Writes a snapshot, which is durable when this returns. Blocks.
    ///
    /// # Errors
    /// If the body cannot be produced or the file cannot be written. No file is left behind.
    pub fn write(
        &self,
        meta: &SnapshotMeta,
        write_body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<SnapshotFile> {
        let path = self.temporary_path();
        let written = self.write_file(&path, meta, write_body).and_then(|()| Ok(self.publish(&path)?));
        if written.is_err() {
            // The first error is the one to report.
            let _ = fs::remove_file(&path);
        }
        written
    }

    fn write_file(
        &self,
        path: &Path,
        meta: &SnapshotMeta,
        write_body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let out =
            BufWriter::with_capacity(BUFFER_LEN, PeriodicSyncWriter { file: File::create_new(path)?, unsynced: 0 });
        let mut out = BlockWriter::new(out, self.cipher.clone(), 0);
        self.encode(&mut out, meta, write_body)?;
        out.finish()?.into_inner().map_err(io::IntoInnerError::into_error)?.file.sync_all()
    }

    fn encode(
        &self,
        out: &mut dyn Write,
        meta: &SnapshotMeta,
        write_body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let header = wire::SnapshotHeader {
            cluster: cluster_to_wire(self.cluster),
            group: self.group.0,
            last: meta.last_log_id.as_ref().map(log_id_to_wire),
            membership_log_id: meta.last_membership.log_id().as_ref().map(log_id_to_wire),
            membership: Some(membership_to_wire(meta.last_membership.membership())),
        };
        let header = header.encode_to_vec();
        let header_len = u32::try_from(header.len()).ok().filter(|len| *len <= HEADER_LEN_MAX);
        let header_len = header_len.ok_or_else(|| io::Error::other("snapshot header is too long"))?;

        let mut out = HashingWriter::new(out);
        out.write_all(MAGIC)?;
        out.write_all(&FORMAT_VERSION.to_be_bytes())?;
        out.write_all(&header_len.to_be_bytes())?;
        out.write_all(&header)?;
        let body_start = out.written;
        write_body(&mut out)?;
        let body_len = out.written - body_start;
        out.write_all(&body_len.to_be_bytes())?;
        let checksum = out.hasher.digest();
        out.inner.write_all(&checksum.to_be_bytes())
    }

    /// Verifies a file that was received under a [`Self::temporary_path`]. Unless it is installed, it is removed when
    /// the last handle to it is dropped. Blocks.
    ///
    /// # Errors
    /// If the file is damaged, belongs to another cluster or group, or cannot be read.
    pub fn receive(&self, path: &Path) -> Result<SnapshotFile, SnapshotError> {
        self.verify(path, true)
    }

    /// Installs a received file, or a copy of a file from elsewhere, in this store. It is durable when this returns.
    /// Blocks.
    ///
    /// # Errors
    /// If the file cannot be synced, renamed or copied.
    pub fn install(&self, received: &SnapshotFile) -> io::Result<SnapshotFile> {
        let here = received.path().parent() == Some(self.dir.as_path());
        if here && !received.0.temporary {
            return Ok(received.clone());
        }
        if here {
            received.0.file.file.sync_all()?;
            return Ok(self.publish(received.path())?);
        }
        let path = self.temporary_path();
        fs::copy(received.path(), &path)?;
        File::open(&path)?.sync_all()?;
        Ok(self.publish(&path)?)
    }

    /// Renames a synced file to its final name and removes older ones.
    fn publish(&self, path: &Path) -> Result<SnapshotFile, SnapshotError> {
        let _changing = self.lock_unless_closed()?;
        let mut opened = self.read_header(path)?;
        let to = self.dir.join(file_name(opened.meta.last_log_id.as_ref()));
        fs::rename(path, &to).map_err(io_error(path))?;
        self.sync_dir()?;
        opened.path = to;
        let (file, before) = (SnapshotFile(Arc::new(opened)), self.newest().map_or(0, |newest| newest.index()));
        if before < file.index() {
            *self.fallback_index.lock() = Some(before);
        }
        if before <= file.index() {
            *self.newest.lock() = Some(file.clone());
        }
        self.prune_or_warn();
        Ok(file)
    }

    /// Removes what an earlier process left and no snapshot needs. Blocks.
    pub(crate) fn clean_up(&self) -> Result<(), SnapshotError> {
        let _changing = self.lock_unless_closed()?;
        // That process may have ended before the name of the newest file was durable.
        self.sync_dir()?;
        self.prune_or_warn();
        Ok(())
    }

    /// Removes all snapshots but the newest, and the files that only they refer to. Blocks.
    pub(crate) fn keep_only_newest(&self) -> Result<(), SnapshotError> {
        let _changing = self.lock_unless_closed()?;
        self.prune(false)?;
        remove_files(&self.files(SUFFIX_DAMAGED)?)?;
        self.sync_dir()
    }

    /// Refuses further changes, so that a snapshot which is still being written cannot disturb the next user of the
    /// directory. Blocks.
    pub(crate) fn close(&self) {
        *self.is_closed.lock() = true;
    }

    fn lock_unless_closed(&self) -> Result<MutexGuard<'_, bool>, SnapshotError> {
        let is_closed = self.is_closed.lock();
        if *is_closed { Err(io_error(&self.dir)(io::Error::other("replica has stopped"))) } else { Ok(is_closed) }
    }

    fn sync_dir(&self) -> Result<(), SnapshotError> {
        File::open(&self.dir).and_then(|dir| dir.sync_all()).map_err(io_error(&self.dir))
    }

    /// The index of the oldest snapshot file, by its name.
    pub(crate) fn oldest_index(&self) -> Result<Option<u64>, SnapshotError> {
        Ok(self.files(SUFFIX)?.first().and_then(|path| index_in_name(path)))
    }

    fn prune_or_warn(&self) {
        // A fallback that cannot be read is of no use, and would keep all files of the state machine.
        let has_fallback = self.state_bytes() <= FALLBACK_BYTES_MAX && self.prune(true).is_ok();
        if !has_fallback && let Err(error) = self.prune(false) {
            tracing::warn!(error = with_causes(&error), "old snapshots cannot be removed");
        }
    }

    /// Removes older snapshots, with them the damaged ones, and then the files of the state machine that are not needed.
    fn prune(&self, keeps_fallback: bool) -> Result<(), SnapshotError> {
        let (mut old, newest) = (self.files(SUFFIX)?, self.newest());
        // A file whose name could not be synced may come after the newest.
        let newest = old.iter().position(|path| Some(path.as_path()) == newest.as_ref().map(SnapshotFile::path));
        let kept = old.split_off(newest.unwrap_or(old.len().saturating_sub(1)).saturating_sub(keeps_fallback.into()));
        self.fallback_index.lock().take_if(|_| !keeps_fallback);
        if !old.is_empty() {
            old.extend(self.files(SUFFIX_DAMAGED)?);
        }
        remove_files(&old)?;
        let Some(machine) = &self.machine else { return Ok(()) };
        let pinned: Vec<_> = self.pinned.lock().iter().filter_map(Weak::upgrade).collect();
        let mut bodies: Vec<_> = pinned.iter().map(|file| Box::new(file.body()) as Box<dyn Read>).collect();
        for path in &kept {
            bodies.push(Box::new(SnapshotFile(Arc::new(self.read_header(path)?)).body()));
        }
        machine.remove_unused_files(&mut bodies).map_err(|source| SnapshotError::Io { path: self.dir.clone(), source })
    }

    /// The files with this suffix, oldest first.
    fn files(&self, suffix: &str) -> Result<Vec<PathBuf>, SnapshotError> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(io_error(&self.dir))? {
            let entry = entry.map_err(io_error(&self.dir))?;
            if entry.file_name().to_string_lossy().ends_with(suffix) {
                files.push(entry.path());
            }
        }
        files.sort();
        Ok(files)
    }

    fn open_file(&self, path: &Path) -> Result<BlockFile, SnapshotError> {
        Ok(BlockFile { file: File::open(path).map_err(io_error(path))?, cipher: self.cipher.clone() })
    }

    fn verify(&self, path: &Path, temporary: bool) -> Result<SnapshotFile, SnapshotError> {
        verify_checksum(&self.open_file(path)?, path)?;
        let mut opened = self.read_header(path)?;
        opened.temporary = temporary;
        Ok(SnapshotFile(Arc::new(opened)))
    }

    /// Opens a file and reads its header, without verifying its checksum.
    fn read_header(&self, path: &Path) -> Result<OpenFile, SnapshotError> {
        let file = self.open_file(path)?;
        let len = file.content_len().map_err(io_error(path))?;
        let damaged = |found| SnapshotError::Damaged { path: path.to_owned(), found };
        let mut prefix = [0; PREFIX_LEN as usize];
        file.read_exact_at(&mut prefix, 0).map_err(io_error(path))?;
        if prefix[..8] != *MAGIC {
            return Err(damaged("not a snapshot"));
        }
        if prefix[8..12] != FORMAT_VERSION.to_be_bytes() {
            return Err(damaged("unknown format version"));
        }
        let header_len = u32::from_be_bytes([prefix[12], prefix[13], prefix[14], prefix[15]]);
        let body_start = PREFIX_LEN + u64::from(header_len);
        if header_len > HEADER_LEN_MAX || body_start + TRAILER_LEN > len {
            return Err(damaged("wrong header length"));
        }
        let mut header = vec![0; header_len as usize];
        file.read_exact_at(&mut header, PREFIX_LEN).map_err(io_error(path))?;
        let header = wire::SnapshotHeader::decode(header.as_slice()).map_err(|_| damaged("malformed header"))?;
        let mut body_len = [0; 8];
        file.read_exact_at(&mut body_len, len - TRAILER_LEN).map_err(io_error(path))?;
        let body_len = u64::from_be_bytes(body_len);
        if body_len != len - body_start - TRAILER_LEN {
            return Err(damaged("wrong body length"));
        }
        let cluster = cluster_from_wire(&header.cluster).map_err(|_| damaged("malformed cluster id"))?;
        if cluster != self.cluster || header.group != self.group.0 {
            return Err(SnapshotError::Foreign { path: path.to_owned(), cluster: cluster.0, group: header.group });
        }
        let meta = meta_from_header(header).map_err(|error| damaged(error.0))?;
        Ok(OpenFile {
            path: path.to_owned(),
            file,
            meta,
            len,
            body_start,
            body_len,
            temporary: false,
            is_unusable: AtomicBool::new(false),
        })
    }
}

fn verify_checksum(file: &BlockFile, path: &Path) -> Result<(), SnapshotError> {
    let len = file.content_len().map_err(io_error(path))?;
    let damaged = |found| SnapshotError::Damaged { path: path.to_owned(), found };
    if len < PREFIX_LEN + TRAILER_LEN {
        return Err(damaged("short file"));
    }
    let (mut hasher, mut buffer, mut checksum) = (Xxh3::new(), vec![0; BUFFER_LEN], [0; 8]);
    for at in (0..len - 8).step_by(BUFFER_LEN) {
        let part = &mut buffer[..usize::try_from(len - 8 - at).map_or(BUFFER_LEN, |left| left.min(BUFFER_LEN))];
        file.read_exact_at(part, at).map_err(io_error(path))?;
        hasher.update(part);
    }
    file.read_exact_at(&mut checksum, len - 8).map_err(io_error(path))?;
    if hasher.digest() == u64::from_be_bytes(checksum) { Ok(()) } else { Err(damaged("wrong checksum")) }
}

fn rename_damaged(path: &Path, error: &dyn std::error::Error) -> Result<(), SnapshotError> {
    tracing::warn!(path = %path.display(), %error, "snapshot cannot be used and is renamed");
    fs::rename(path, path.with_extension(&SUFFIX_DAMAGED[1..])).map_err(io_error(path))
}

fn index_in_name(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.split('-').next()?.parse().ok()
}

/// A file may be gone already, for example that of a transfer which has just ended.
fn remove_files(paths: &[PathBuf]) -> Result<(), SnapshotError> {
    paths.iter().try_for_each(|path| match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io_error(path)),
    })
}

fn meta_from_header(header: wire::SnapshotHeader) -> Result<SnapshotMeta, Malformed> {
    Ok(SnapshotMeta {
        last_log_id: header.last.map(log_id_from_wire),
        last_membership: stored_membership_from_wire(header.membership_log_id, header.membership)?,
    })
}

/// Checks that the name of a file matches its header. A file that was renamed or overwritten with another one must not
/// count as the newest.
fn check_file_name(path: &Path, found: SnapshotFile) -> Result<SnapshotFile, SnapshotError> {
    let name = file_name(found.meta().last_log_id.as_ref());
    match path.file_name().is_some_and(|here| *here == *name) {
        true => Ok(found),
        false => Err(SnapshotError::Damaged { path: path.to_owned(), found: "name of another snapshot" }),
    }
}

/// The name of a snapshot file. Names sort by index, then term, which is the order in which snapshots replace each
/// other.
fn file_name(last: Option<&LogId>) -> String {
    let (index, term, leader) = last.map_or((0, 0, 0), |id| (id.index, id.leader_id.term, id.leader_id.node_id));
    format!("{index:020}-{term:020}-{leader:020}{SUFFIX}")
}

/// Syncs a file while it is written, so that never more than [`UNSYNCED_BYTES_MAX`] and one buffer are unsynced.
struct PeriodicSyncWriter {
    file: File,
    unsynced: usize,
}

impl Write for PeriodicSyncWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        let n = self.file.write(bytes)?;
        self.unsynced += n;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Hashes and counts the bytes that are written through it.
struct HashingWriter<W> {
    inner: W,
    hasher: Xxh3,
    written: u64,
}

impl<W: Write> HashingWriter<W> {
    fn new(inner: W) -> Self {
        Self { inner, hasher: Xxh3::new(), written: 0 }
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let n = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..n]);
        self.written += n as u64;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn an_encrypted_transfer_resumes_after_its_last_whole_block() -> io::Result<()> {
        let (dir, body, mut sent) = (tempfile::tempdir()?, b"secret".repeat(10_000), Vec::new());
        let store = SnapshotStore::open(dir.path(), ClusterId(1), ShardId(1), Some(Cipher::random()))?;
        store.encode(&mut sent, &SnapshotMeta::default(), |out| out.write_all(&body))?;
        let (path, mut first) = store.open_partial(FileId::default(), 0)?;
        first.write_all(&sent[..40_000])?;
        first.finish()?;
        assert!(!fs::read(&path)?.windows(6).any(|bytes| bytes == b"secret"));
        assert_eq!(store.partial(), Some((FileId::default(), 32_768)));
        let ((_, mut rest), mut received) = (store.open_partial(FileId::default(), 32_768)?, Vec::new());
        rest.write_all(&sent[32_768..])?;
        rest.finish()?;
        store.receive(&path)?.body().read_to_end(&mut received)?;
        assert!(received == body);
        Ok(())
    }

    #[test]
    fn two_callers_can_remove_old_files_at_the_same_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = SnapshotStore::open(dir.path(), ClusterId(1), ShardId(1), None).expect("an empty store");
        for index in 0..1_000 {
            fs::write(dir.path().join(format!("{index:020}-1-1{SUFFIX}")), b"").expect("a file");
        }
        let start = Barrier::new(2);
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    start.wait();
                    store.keep_only_newest().expect("no error for a file that the other caller has removed");
                });
            }
        });
        assert_eq!(store.oldest_index().expect("a listing"), Some(999));
    }
}
