//! The recovery point of a Raft log: the position up to which the log was synced. It distinguishes lost data from a
//! torn write.
//!
//! A log cannot tell from its own bytes whether a tail that is missing or zero was ever synced. The recovery point can,
//! because it has a file of its own: what is missing after it was a torn write, what is missing before it was lost.
//!
//! The file has two slots, each in a page of its own, which are written in turn. The valid slot with the higher
//! sequence number counts.
//!
//! | bytes of a slot, integers big endian | content |
//! |---|---|
//! | 8 | `granNOTE` |
//! | 4 | format version, 1 |
//! | 8 | sequence number |
//! | 8 | end: the position up to which the log was synced |
//! | 1 | clean: 1 after an orderly shutdown, 0 otherwise |
//! | 8 | checksum, XXH3-64 of the bytes before it |
//!
//! The recovery point is written after each sync of the log and before the sync is reported. It is itself synced at
//! every [`SYNC_EVERY`]th write, at startup and at shutdown. After a crash of the process it is therefore exactly the
//! end of what was acknowledged. After a power failure it may be up to [`SYNC_EVERY`] syncs behind, but never ahead.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::{Error, fsync};

const MAGIC: &[u8; 8] = b"granNOTE";
const FORMAT_VERSION: u32 = 1;
const SLOT_LEN: usize = 8 + 4 + 8 + 8 + 1 + 8;
/// Each slot has a page of its own, so that a torn write of one does not damage the other.
const PAGE_LEN: u64 = 4_096;
/// One small additional sync for this many syncs of the log, which is less than 2 % of them.
const SYNC_EVERY: u32 = 64;

/// The content of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RecoveryPoint {
    /// The position up to which the log was synced.
    pub(crate) end: u64,
    /// Whether the log was closed in an orderly shutdown, with all of it synced.
    pub(crate) clean: bool,
}

/// The open file with the recovery point of an open log.
#[derive(Debug)]
pub(crate) struct RecoveryPointFile {
    path: PathBuf,
    file: File,
    last: Mutex<LastWrite>,
}

#[derive(Debug)]
struct LastWrite {
    sequence: u64,
    end: u64,
    unsynced: u32,
}

impl RecoveryPointFile {
    /// The path of the file, next to the log's directory.
    pub(crate) fn path(log_dir: &Path) -> PathBuf {
        with_suffix(log_dir, ".recovery-point")
    }

    /// Opens the file of the log in `log_dir`, if there is one.
    ///
    /// # Errors
    /// [`Error::RecoveryPointDamaged`] if neither slot is valid, [`Error::Io`].
    pub(crate) fn open(log_dir: &Path) -> Result<Option<(Self, RecoveryPoint)>, Error> {
        let path = &Self::path(log_dir);
        let file = match File::options().read(true).write(true).open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::io("open raft log recovery point", path)(error)),
        };
        let mut newest: Option<(u64, RecoveryPoint)> = None;
        for page in 0..2 {
            let mut slot = [0; SLOT_LEN];
            match file.read_exact_at(&mut slot, page * PAGE_LEN) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => continue,
                Err(error) => return Err(Error::io("read raft log recovery point", path)(error)),
            }
            newest = newest.into_iter().chain(decode(&slot)).max_by_key(|(sequence, _)| *sequence);
        }
        let (sequence, recovery_point) = newest.ok_or_else(|| Error::RecoveryPointDamaged { path: path.to_owned() })?;
        let last = Mutex::new(LastWrite { sequence, end: recovery_point.end, unsynced: 0 });
        Ok(Some((Self { path: path.to_owned(), file, last }, recovery_point)))
    }

    /// Creates the file, with a recovery point at zero. It gets its name only once it is complete.
    pub(crate) fn create(log_dir: &Path) -> Result<Self, Error> {
        let path = Self::path(log_dir);
        let temporary = with_suffix(log_dir, ".recovery-point.new");
        let created = (|| {
            let file = File::create(&temporary)?;
            file.write_all_at(&encode(0, RecoveryPoint::default()), 0)?;
            file.write_all_at(&encode(1, RecoveryPoint::default()), PAGE_LEN)?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            fsync::sync_parent(&path)?;
            File::options().read(true).write(true).open(&path)
        })();
        let file = created.map_err(Error::io("create raft log recovery point", &path))?;
        Ok(Self { path, file, last: Mutex::new(LastWrite { sequence: 1, end: 0, unsynced: 0 }) })
    }

    /// Moves the recovery point to `end`, up to which the log is synced. Lower positions, which are late, are ignored.
    ///
    /// # Errors
    /// If the file cannot be written or synced. The log must not be used any more then.
    pub(crate) fn advance(&self, end: u64) -> io::Result<()> {
        let mut last = self.last.lock();
        if end <= last.end {
            return Ok(());
        }
        self.write(&mut last, RecoveryPoint { end, clean: false })?;
        last.unsynced += 1;
        if last.unsynced >= SYNC_EVERY { self.sync(&mut last) } else { Ok(()) }
    }

    /// Writes and syncs the recovery point, when a process opens the log and when it has closed it.
    pub(crate) fn save(&self, recovery_point: RecoveryPoint) -> Result<(), Error> {
        let mut last = self.last.lock();
        self.write(&mut last, recovery_point)
            .and_then(|()| self.sync(&mut last))
            .map_err(Error::io("write raft log recovery point", &self.path))
    }

    fn write(&self, last: &mut LastWrite, recovery_point: RecoveryPoint) -> io::Result<()> {
        let sequence = last.sequence + 1;
        self.file.write_all_at(&encode(sequence, recovery_point), (sequence % 2) * PAGE_LEN)?;
        (last.sequence, last.end) = (sequence, recovery_point.end);
        Ok(())
    }

    fn sync(&self, last: &mut LastWrite) -> io::Result<()> {
        self.file.sync_data()?;
        last.unsynced = 0;
        Ok(())
    }
}

fn with_suffix(log_dir: &Path, suffix: &str) -> PathBuf {
    let mut name = log_dir.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    log_dir.with_file_name(name)
}

fn encode(sequence: u64, recovery_point: RecoveryPoint) -> [u8; SLOT_LEN] {
    let mut slot = [0; SLOT_LEN];
    slot[..8].copy_from_slice(MAGIC);
    slot[8..12].copy_from_slice(&FORMAT_VERSION.to_be_bytes());
    slot[12..20].copy_from_slice(&sequence.to_be_bytes());
    slot[20..28].copy_from_slice(&recovery_point.end.to_be_bytes());
    slot[28] = u8::from(recovery_point.clean);
    let checksum = xxh3_64(&slot[..29]);
    slot[29..].copy_from_slice(&checksum.to_be_bytes());
    slot
}

fn decode(slot: &[u8; SLOT_LEN]) -> Option<(u64, RecoveryPoint)> {
    let number = |at: usize| slot[at..at + 8].try_into().map(u64::from_be_bytes).ok();
    let known = slot[..8] == *MAGIC && slot[8..12] == FORMAT_VERSION.to_be_bytes();
    if !known || number(29)? != xxh3_64(&slot[..29]) {
        return None;
    }
    Some((number(12)?, RecoveryPoint { end: number(20)?, clean: slot[28] == 1 }))
}
