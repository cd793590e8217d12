//! A node's identity: one file in its data directory, fsynced before the node's first vote.
//!
//! An empty directory gets a new identity. If the file lists a replica whose Raft log is gone, that replica never
//! starts again: with an empty log it could vote twice.
//!
//! The file contains its location: the inode and birth time of the lock file next to it, which no copy has. A directory
//! that was copied, or restored from a backup, may be older than what its replicas acknowledged. So it is refused until
//! an operator confirms, with a file named `allow-moved-data`, that it was moved.
//! `docs/reference/formats/node-directory.md` specifies the bytes.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use granary_catalog::RaftGroup;
use granary_consensus::create_synced;
use granary_encryption::{Cipher, WrappedKey, WrappingKeys};
use granary_types::{ClusterId, NodeId, ReplicaId, ShardId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::raft_log;

const FILE: &str = "identity.json";
const LOCK: &str = "lock";
/// Created by an operator who moved the whole directory while the node was stopped, and never started the old one
/// again.
const MOVED: &str = "allow-moved-data";
/// Entries that show that a directory without an identity file contains the data of a node.
const DATA_ENTRIES: [&str; 5] = ["raft", "meta", "shards", "sled", "fjall"];
/// The format of the whole directory. It changes whenever one of its files does.
const FORMAT: u32 = 9;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process uses it.
    #[error("data directory is in use by another process: path={path}")]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The file is not the JSON of an identity.
    #[error("identity file is damaged: path={path}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Why.
        #[source]
        source: serde_json::Error,
    },
    /// The file has an invalid value.
    #[error("identity file has an invalid value: path={path} field={field}")]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The field with the value.
        field: &'static str,
    },
    /// The file is valid JSON, but not what was written.
    #[error("identity file is damaged, its checksum is wrong: path={path}")]
    Checksum {
        /// The file.
        path: PathBuf,
    },
    /// There are replicas, but no identity.
    #[error(
        "identity file is missing, but there is data of a node: put the file back, or start with an empty directory as a new node: path={path}"
    )]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The directory was copied.
    #[error(
        "data directory is a copy: start the node on the original, or replace its replicas; if the whole directory was moved while the node was stopped, and the original will never start again, create a file named {MOVED} in it: path={path}"
    )]
    Copied {
        /// The directory.
        path: PathBuf,
    },
    /// The identity says that the replica ran here, but its Raft log is gone. The replica may have voted.
    #[error(
        "raft log of shard {shard} replica {replica} is missing although the replica ran here; it must be replaced, not restarted"
    )]
    LogMissing {
        /// The shard.
        shard: ShardId,
        /// The replica.
        replica: ReplicaId,
    },
    /// An older or a newer Granary wrote the directory.
    #[error(
        "another version of Granary wrote this data directory, and there is no migration: run that version, or start \
         with an empty directory and an empty warehouse: path={} format={found} supported_format={FORMAT}",
        path.display()
    )]
    Format {
        /// The identity file.
        path: PathBuf,
        /// What the file says.
        found: u32,
    },
    /// The data key cannot be wrapped or unwrapped.
    #[error(transparent)]
    Key(#[from] granary_encryption::Error),
    /// A key is configured for a directory that was created without a key.
    #[error(
        "a key is configured, but the directory is not encrypted: set encryption.allow_unencrypted, and replace the \
         nodes one by one (docs/operations/encryption.md)"
    )]
    NotEncrypted,
    /// The file system returned an error.
    #[error("read or write the identity")]
    Io(#[from] io::Error),
}

/// The identity as stored in the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityFile {
    format: u32,
    /// XXH3-64 of the compact JSON with this field empty, 16 hex digits.
    checksum: String,
    /// The location of the directory, see [`location`].
    place: String,
    uuid: String,
    cluster: Option<String>,
    node: u64,
    meta: Option<MetaMembership>,
    replicas: Vec<ReplicaRecord>,
    /// The version of the catalog by which a replica was last deleted here. An older catalog may still list it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deleted_at_version: Option<u64>,
    /// The key of all other files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data_key: Option<WrappedKey>,
}

/// The node's replica of the meta group and the group's first members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetaMembership {
    /// This node's replica of the meta group.
    pub replica: u64,
    /// The group's first members.
    pub members: Vec<MetaMember>,
}

/// One of the first members of the meta group. Its replica id is its node id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetaMember {
    /// The node.
    pub node: u64,
    /// The id of the node's disk, 32 hex digits.
    pub uuid: String,
    /// The address at which other nodes reach it.
    pub address: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplicaRecord {
    shard: u32,
    replica: u64,
    /// Whether it has taken part in its group. If so, its Raft log must exist.
    started: bool,
}

impl IdentityFile {
    fn new(uuid: u128) -> Self {
        Self {
            format: FORMAT,
            checksum: String::new(),
            place: String::new(),
            uuid: hex(uuid),
            cluster: None,
            node: 0,
            meta: None,
            replicas: vec![],
            deleted_at_version: None,
            data_key: None,
        }
    }

    fn read(path: &Path) -> Result<Option<Self>, Error> {
        let bytes = match fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let damaged = |source| Error::Damaged { path: path.to_owned(), source };
        #[derive(Deserialize)]
        struct AnyFormat {
            format: u32,
        }
        let AnyFormat { format } = serde_json::from_slice(&bytes).map_err(damaged)?;
        if format != FORMAT {
            return Err(Error::Format { path: path.to_owned(), found: format });
        }
        let state: Self = serde_json::from_slice(&bytes).map_err(damaged)?;
        if state.checksum != state.sum() {
            return Err(Error::Checksum { path: path.to_owned() });
        }
        state.check(path)?;
        Ok(Some(state))
    }

    fn sum(&self) -> String {
        let unsummed = Self { checksum: String::new(), ..self.clone() };
        let bytes = serde_json::to_vec(&unsummed).expect("strings and numbers are JSON");
        format!("{:016x}", xxh3_64(&bytes))
    }

    /// An id that cannot be read must not count as absent: the node would create or join a cluster under another id.
    fn check(&self, path: &Path) -> Result<(), Error> {
        let invalid = |field| Error::Invalid { path: path.to_owned(), field };
        if unhex(&self.uuid).is_none() {
            return Err(invalid("uuid"));
        }
        match &self.cluster {
            Some(cluster) if unhex(cluster).is_none() => Err(invalid("cluster")),
            Some(_) if self.node == 0 => Err(invalid("node")),
            _ => Ok(()),
        }
    }
}

/// A locked data directory and the identity in it.
#[derive(Debug)]
pub struct Identity {
    dir: PathBuf,
    state: IdentityFile,
    /// Held until the process ends.
    _lock: File,
}

impl Identity {
    /// Locks `dir` (created if missing) and reads the identity, or writes a new one under `fresh_uuid`.
    ///
    /// # Errors
    /// When the directory is in use, or the file is damaged or cannot be written.
    pub fn open(dir: &Path, fresh_uuid: u128) -> Result<Self, Error> {
        create_synced(dir)?;
        // Never truncated or replaced: it also distinguishes the original directory from a copy.
        let lock = File::options().create(true).truncate(false).write(true).open(dir.join(LOCK))?;
        lock.try_lock().map_err(|_| Error::InUse { path: dir.to_owned() })?;
        let path = dir.join(FILE);
        let location = location(&lock)?;
        let mut state = match IdentityFile::read(&path)? {
            Some(state) => state,
            None if DATA_ENTRIES.iter().any(|name| dir.join(name).exists()) => return Err(Error::Missing { path }),
            None => IdentityFile::new(fresh_uuid),
        };
        let moved = dir.join(MOVED);
        if !state.place.is_empty() && state.place != location {
            if !moved.exists() {
                return Err(Error::Copied { path: dir.to_owned() });
            }
            tracing::warn!(path = %dir.display(), "an operator has confirmed that the data directory was moved, not copied");
        }
        state.place = location;
        let identity = Self { dir: dir.to_owned(), state, _lock: lock };
        identity.save()?;
        // The confirmation is valid once: a copy made from now on needs another one.
        match fs::remove_file(moved) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        Ok(identity)
    }

    /// Locks the directory of a stopped node, or a copy of it, and changes nothing.
    pub(crate) fn read(dir: &Path) -> Result<Self, Error> {
        let (lock, path) = (File::open(dir.join(LOCK))?, dir.join(FILE));
        lock.try_lock().map_err(|_| Error::InUse { path: dir.to_owned() })?;
        let state = IdentityFile::read(&path)?.ok_or(Error::Missing { path })?;
        Ok(Self { dir: dir.to_owned(), state, _lock: lock })
    }

    /// The cipher of the directory, if that is encrypted. Changes nothing.
    pub(crate) async fn cipher(&self, keys: &WrappingKeys) -> Result<Option<Cipher>, Error> {
        let Some(wrapped) = &self.state.data_key else { return Ok(None) };
        Ok(Some(keys.unwrap_key(wrapped).await?))
    }

    /// Like [`Self::cipher`], but a node that has not joined a cluster gets a data key, and the current wrapping key takes
    /// the place of an earlier key. Must succeed before any other file is opened.
    pub(crate) async fn unlock(
        &mut self,
        keys: &WrappingKeys,
        allows_unencrypted: bool,
    ) -> Result<Option<Cipher>, Error> {
        let cipher = match self.cipher(keys).await? {
            Some(cipher) => cipher,
            None if !keys.is_configured() => return Ok(None),
            None if self.membership().is_none() && !["meta", "shards"].iter().any(|it| self.dir.join(it).exists()) => {
                // A start without the key has left an empty Raft log.
                raft_log::remove(&self.dir)?;
                Cipher::random()
            }
            None if allows_unencrypted => return Ok(None),
            None => return Err(Error::NotEncrypted),
        };
        let wrapped = keys.wrap_key(&cipher).await?;
        if wrapped.wrapping_key != self.wrapping_key() {
            self.state.data_key = Some(wrapped);
            self.save()?;
            tracing::info!(wrapping_key = self.wrapping_key(), "wrapped the data key");
        }
        Ok(Some(cipher))
    }

    /// The name of the key that the directory needs. Empty if the directory is not encrypted.
    pub(crate) fn wrapping_key(&self) -> String {
        self.state.data_key.as_ref().map(|key| key.wrapping_key.clone()).unwrap_or_default()
    }

    /// The id of the disk.
    pub fn uuid(&self) -> u128 {
        unhex(&self.state.uuid).unwrap_or_default()
    }

    /// The cluster and the node's id in it, once the node belongs to one.
    pub fn membership(&self) -> Option<(ClusterId, NodeId)> {
        let cluster = unhex(self.state.cluster.as_deref()?)?;
        Some((ClusterId(cluster), NodeId(self.state.node)))
    }

    /// The node's replica of the meta group, if it has one.
    pub fn meta_membership(&self) -> Option<&MetaMembership> {
        self.state.meta.as_ref()
    }

    /// Makes the node a member of a cluster, durably.
    ///
    /// # Errors
    /// When the node already belongs to another cluster or has another id, or the file cannot be written.
    pub fn join(&mut self, cluster: ClusterId, node: NodeId, meta: Option<MetaMembership>) -> Result<(), Error> {
        if let Some(have) = self.membership() {
            if have == (cluster, node) {
                return Ok(());
            }
            return Err(io::Error::other(format!(
                "node already belongs to a cluster: cluster={:032x} node={}",
                have.0.0, have.1
            ))
            .into());
        }
        let before = self.state.clone();
        self.state.cluster = Some(hex(cluster.0));
        self.state.node = node.0;
        self.state.meta = meta;
        self.save().inspect_err(|_| self.state = before)
    }

    /// The replicas that have files here.
    pub fn replicas(&self) -> Vec<(ShardId, ReplicaId)> {
        self.state.replicas.iter().map(|record| (ShardId(record.shard), ReplicaId(record.replica))).collect()
    }

    /// [`Self::replicas`] without those of the meta group.
    pub(crate) fn shard_replicas(&self) -> Vec<(ShardId, ReplicaId)> {
        self.replicas().into_iter().filter(|(shard, _)| *shard != ShardId::META).collect()
    }

    /// Whether the replica has files here.
    pub fn has_replica(&self, shard: ShardId, replica: ReplicaId) -> bool {
        self.state.replicas.iter().any(|record| (record.shard, record.replica) == (shard.0, replica.0))
    }

    /// Whether a replica may start that the catalog of this version assigns to the node. It may not while the catalog
    /// is so old that the replica may have been deleted here since.
    ///
    /// # Errors
    /// [`Error::LogMissing`] for a voter without files, unless its group is being created. Later replicas get their
    /// files as learners, so the directory is an older copy.
    pub fn may_start(&self, catalog_version: u64, group: RaftGroup<'_>, replica: ReplicaId) -> Result<bool, Error> {
        if self.has_replica(group.id, replica) {
            return Ok(true);
        }
        if Some(catalog_version) < self.state.deleted_at_version {
            return Ok(false);
        }
        let is_new = group.has_first_voters || group.learner().is_some_and(|learner| learner.replica == replica);
        if is_new { Ok(true) } else { Err(Error::LogMissing { shard: group.id, replica }) }
    }

    /// Records durably that the files of a replica were deleted, because the catalog of this version has retired it.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn forget_replica(&mut self, shard: ShardId, replica: ReplicaId, catalog_version: u64) -> Result<(), Error> {
        let before = self.state.clone();
        self.state.replicas.retain(|record| (record.shard, record.replica) != (shard.0, replica.0));
        self.state.meta.take_if(|meta| shard == ShardId::META && meta.replica == replica.0);
        self.state.deleted_at_version = self.state.deleted_at_version.max(Some(catalog_version));
        self.save().inspect_err(|_| self.state = before)
    }

    /// Records the replica durably, before its first vote.
    ///
    /// # Errors
    /// [`Error::LogMissing`] when the replica has taken part in its group and has no Raft log: with an
    /// empty log it could vote a second time. When the file cannot be written; the replica must not start.
    pub fn register_replica(&mut self, shard: ShardId, replica: ReplicaId, has_log: bool) -> Result<(), Error> {
        let record = self.state.replicas.iter().find(|record| (record.shard, record.replica) == (shard.0, replica.0));
        if record.is_some_and(|record| record.started) {
            return if has_log { Ok(()) } else { Err(Error::LogMissing { shard, replica }) };
        }
        if record.is_none() {
            self.add(ReplicaRecord { shard: shard.0, replica: replica.0, started: false })?;
        }
        Ok(())
    }

    /// Records durably that the replica takes part in its group, before other replicas can reach it.
    ///
    /// # Errors
    /// When the file cannot be written; the replica must stop.
    pub fn mark_started(&mut self, shard: ShardId, replica: ReplicaId) -> Result<(), Error> {
        let is_it = |record: &&mut ReplicaRecord| (record.shard, record.replica) == (shard.0, replica.0);
        match self.state.replicas.iter_mut().find(is_it) {
            Some(record) if record.started => Ok(()),
            Some(record) => {
                record.started = true;
                self.save()
            }
            None => self.add(ReplicaRecord { shard: shard.0, replica: replica.0, started: true }),
        }
    }

    fn add(&mut self, record: ReplicaRecord) -> Result<(), Error> {
        self.state.replicas.push(record);
        let saved = self.save();
        if saved.is_err() {
            self.state.replicas.pop();
        }
        saved
    }

    fn save(&self) -> Result<(), Error> {
        let state = IdentityFile { checksum: self.state.sum(), ..self.state.clone() };
        let bytes = serde_json::to_vec_pretty(&state).map_err(io::Error::other)?;
        let temporary = self.dir.join("identity.json.new");
        let mut file = File::create(&temporary)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, self.dir.join(FILE))?;
        File::open(&self.dir)?.sync_all()?;
        Ok(())
    }
}

/// What distinguishes the lock file from a copy of it: its inode, and the inode's birth time if the file system has it.
fn location(lock: &File) -> io::Result<String> {
    let metadata = lock.metadata()?;
    let born = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    Ok(format!("{}@{}.{:09}", metadata.ino(), born.as_secs(), born.subsec_nanos()))
}

/// Formats a number as 32 hex digits.
pub fn hex(value: u128) -> String {
    format!("{value:032x}")
}

/// Parses 32 hex digits.
pub fn unhex(text: &str) -> Option<u128> {
    u128::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_survives_reopening_and_locks_its_directory() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut identity = Identity::open(dir.path(), 7).expect("a new identity");
        assert_eq!((identity.uuid(), identity.membership()), (7, None));
        assert!(matches!(Identity::open(dir.path(), 8), Err(Error::InUse { .. })));
        identity.join(ClusterId(9), NodeId(2), None).expect("joins");
        assert!(identity.join(ClusterId(10), NodeId(2), None).is_err());
        drop(identity);
        let identity = Identity::open(dir.path(), 8).expect("opens again");
        assert_eq!((identity.uuid(), identity.membership()), (7, Some((ClusterId(9), NodeId(2)))));
    }

    #[test]
    fn replica_without_its_log_never_starts_again() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (shard, replica) = (ShardId(1), ReplicaId(4));
        let mut identity = Identity::open(dir.path(), 7).expect("a new identity");
        identity.register_replica(shard, replica, false).expect("a new replica");
        identity.register_replica(shard, replica, false).expect("again, as it never started");
        identity.mark_started(shard, replica).expect("recorded");
        drop(identity);
        let mut identity = Identity::open(dir.path(), 8).expect("opens again");
        identity.register_replica(shard, replica, true).expect("its log is there");
        assert!(matches!(identity.register_replica(shard, replica, false), Err(Error::LogMissing { .. })));
        identity.register_replica(shard, ReplicaId(5), false).expect("another replica has a record of its own");
    }

    #[test]
    fn an_old_catalog_does_not_bring_a_deleted_replica_back() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (id, replica) = (ShardId(1), ReplicaId(4));
        let group = RaftGroup { id, replicas: &[], moving: None, has_first_voters: true };
        member(dir.path()).forget_replica(id, replica, 20).expect("recorded");
        let identity = Identity::open(dir.path(), 8).expect("opens again");
        assert!(!identity.may_start(19, group, replica).expect("it only has to wait"));
        let changed = RaftGroup { has_first_voters: false, ..group };
        assert!(matches!(identity.may_start(30, changed, ReplicaId(100)), Err(Error::LogMissing { .. })));
    }

    #[test]
    fn damaged_file_is_refused() {
        let dir = tempfile::tempdir().expect("temporary directory");
        fs::write(dir.path().join(FILE), b"{").expect("writes");
        assert!(matches!(Identity::open(dir.path(), 1), Err(Error::Damaged { .. })));
        fs::remove_file(dir.path().join(FILE)).expect("removes");
        let mut identity = Identity::open(dir.path(), 1).expect("a new identity");
        identity.state.uuid = "x".to_owned();
        identity.save().expect("writes");
        drop(identity);
        assert!(matches!(Identity::open(dir.path(), 1), Err(Error::Invalid { .. })));
    }

    fn member(dir: &Path) -> Identity {
        let mut identity = Identity::open(dir, 7).expect("a new identity");
        identity.join(ClusterId(9), NodeId(2), None).expect("joins");
        identity.mark_started(ShardId(1), ReplicaId(4)).expect("recorded");
        identity
    }

    #[test]
    fn flipped_bit_is_refused_or_does_not_change_the_identity() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let before = member(dir.path()).state;
        let whole = fs::read(dir.path().join(FILE)).expect("reads");
        let mut refused = 0;
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            fs::write(dir.path().join(FILE), &bytes).expect("writes");
            match Identity::open(dir.path(), 8) {
                // Between JSON tokens, one kind of white space may replace another.
                Ok(identity) => assert_eq!(identity.state.sum(), before.sum(), "bit {bit}"),
                Err(Error::Io(error)) => panic!("bit {bit}: {error}"),
                Err(_) => refused += 1,
            }
        }
        assert!(refused > whole.len() * 6, "{refused} of {}", whole.len() * 8);
    }

    #[test]
    fn copy_is_refused_until_an_operator_confirms_that_it_was_moved() {
        let parent = tempfile::tempdir().expect("temporary directory");
        let (dir, copy) = (parent.path().join("original"), parent.path().join("copy"));
        drop(member(&dir));
        fs::create_dir(&copy).expect("makes");
        for name in [FILE, LOCK] {
            fs::copy(dir.join(name), copy.join(name)).expect("copies");
        }
        assert!(matches!(Identity::open(&copy, 8), Err(Error::Copied { .. })));
        // A renamed directory is still the original.
        fs::rename(&dir, parent.path().join("elsewhere")).expect("renames");
        drop(Identity::open(&parent.path().join("elsewhere"), 8).expect("the same directory"));
        fs::write(copy.join(MOVED), b"").expect("writes");
        drop(Identity::open(&copy, 8).expect("confirmed"));
        assert!(!copy.join(MOVED).exists(), "a confirmation is valid once");
        drop(Identity::open(&copy, 8).expect("its location was recorded"));
    }

    #[test]
    fn data_without_an_identity_is_refused() {
        let dir = tempfile::tempdir().expect("temporary directory");
        drop(member(dir.path()));
        fs::create_dir(dir.path().join("shards")).expect("makes");
        fs::remove_file(dir.path().join(FILE)).expect("removes");
        assert!(matches!(Identity::open(dir.path(), 8), Err(Error::Missing { .. })));
    }

    #[test]
    fn another_format_is_refused_and_left_as_it_is() {
        let dir = tempfile::tempdir().expect("temporary directory");
        for format in [FORMAT - 1, FORMAT + 1] {
            let file = format!(r#"{{"format":{format},"other":"fields"}}"#);
            fs::write(dir.path().join(FILE), &file).expect("writes");
            assert!(matches!(Identity::open(dir.path(), 8), Err(Error::Format { found, .. }) if found == format));
            assert_eq!(fs::read_to_string(dir.path().join(FILE)).expect("reads"), file);
        }
    }
}
