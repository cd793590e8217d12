//! Rebuilds the states of shards from their bases and logs, with the state machine that the nodes run.
//!
//! A plan first verifies every object that it needs, so damage is found before a restore has changed anything.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::{StreamExt, stream};
use granary_encryption::Cipher;
use granary_online_store::ShardStore;
use granary_proto::convert::u128_to_wire;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::{LogChunk, RestorePoint, ShardCommand};
use granary_runtime::{Runtime, SpillDirectory};
use granary_types::{ErrorKind, StreamId, WriteStamp, with_causes};
use prost::Message;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::archive::LogObject;
use crate::error::if_intact;
use crate::{Archive, Base, Error, Inventory, Manifest, frames};

/// How many objects are read at a time.
pub(crate) const READS_IN_FLIGHT: usize = 8;
const NANOS_PER_MILLI: u64 = 1_000_000;

/// The base of each shard for one moment, with the entries after that base in a temporary file.
#[derive(Debug)]
pub struct ReplayPlan {
    /// The shards, each with its state in the first manifest that reaches the moment.
    pub points: BTreeMap<StreamId, RestorePoint>,
    archive: Archive,
    /// `None` for the end of the log.
    at: Option<WriteStamp>,
    shards: BTreeMap<StreamId, ShardPlan>,
    spool: File,
    /// Encrypts the spool and the replayed shards, with a key that is stored nowhere.
    cipher: Option<Cipher>,
    temp_dir: PathBuf,
}

#[derive(Debug)]
struct ShardPlan {
    base: Base,
    chunks: Vec<SpooledChunk>,
    /// The base and the chunks have all entries up to this index, and all writes before this time.
    last_index: u64,
    complete_at_ms: u64,
    /// Whether the log has begun again since, perhaps with other entries at the same indexes than a salvage had added.
    has_ended: bool,
}

#[derive(Debug)]
struct SpooledChunk {
    after_index: u64,
    offset: u64,
    len: usize,
}

/// The state of a shard, whose files are deleted when this is dropped.
#[derive(Debug)]
pub struct ReplayedShard {
    /// The state.
    pub store: Arc<ShardStore>,
    _directory: SpillDirectory,
}

impl ReplayPlan {
    /// Plans the selected shards as of `at`, or at the end of the log. A damaged base gives way to an older base.
    ///
    /// # Errors
    /// [`Error::NotRestorable`], which names the last good time; [`Error::Store`], [`Error::Io`].
    pub async fn new(
        inventory: &mut Inventory,
        at: Option<WriteStamp>,
        is_selected: &(dyn Fn(StreamId) -> bool + Sync),
        temp_dir: &Path,
    ) -> Result<Self, Error> {
        let at_ms = at.map(|at| at.0.div_ceil(NANOS_PER_MILLI));
        let manifest = match at_ms {
            Some(at_ms) => inventory.first_manifest(|manifest| manifest.complete_at_ms() >= at_ms).await?,
            None => inventory.head.clone(),
        };
        let points = manifest.points().filter(|(stream, _)| is_selected(*stream));
        let mut plan = Self {
            points: points.map(|(stream, point)| (stream, point.clone())).collect(),
            archive: inventory.archive.clone(),
            at,
            shards: BTreeMap::new(),
            spool: tempfile::tempfile_in(temp_dir)?,
            cipher: inventory.archive.keys.wrapping.is_configured().then(Cipher::random),
            temp_dir: temp_dir.to_owned(),
        };
        plan.choose_bases(inventory, &manifest).await?;
        plan.spool_log(inventory, manifest.number).await?;
        let is_reached = |(stream, point): (&StreamId, &RestorePoint)| match (plan.shards.get(stream), at_ms) {
            (None, _) => false,
            (Some(shard), Some(at_ms)) => shard.complete_at_ms >= at_ms,
            (Some(shard), None) => shard.last_index >= point.index && manifest.number == inventory.last_number,
        };
        if plan.points.is_empty() || !plan.points.iter().all(is_reached) {
            return Err(inventory.refusal(at_ms).await?);
        }
        Ok(plan)
    }

    /// The replayed states have the erasures up to this number.
    pub fn erasures(&self) -> u64 {
        let of_shard = |(stream, point): (&StreamId, &RestorePoint)| {
            self.at.map_or(point.erasures, |_| self.shards[stream].base.erasures)
        };
        self.points.iter().map(of_shard).min().unwrap_or(0)
    }

    /// The compressed size of the bases and of the entries.
    pub fn bytes(&self) -> u64 {
        self.shards.values().map(|it| it.base.bytes + it.chunks.iter().map(|chunk| chunk.len as u64).sum::<u64>()).sum()
    }

    pub(crate) fn bases(&self) -> Vec<Base> {
        self.shards.values().map(|shard| shard.base).collect()
    }

    async fn choose_bases(&mut self, inventory: &mut Inventory, manifest: &Manifest) -> Result<(), Error> {
        let until_ms = self.at.map_or(u64::MAX, |at| at.0 / NANOS_PER_MILLI);
        loop {
            let newest = |stream: &StreamId| {
                inventory.bases_of(*stream).rfind(|base| base.precedes(manifest) && base.taken_at_ms <= until_ms)
            };
            let mut bases: Vec<_> = self.points.keys().filter_map(newest).collect();
            let plan = |&base: &Base| {
                (
                    base.stream,
                    ShardPlan { base, chunks: Vec::new(), last_index: base.index, complete_at_ms: 0, has_ended: false },
                )
            };
            self.shards = bases.iter().map(plan).collect();
            bases.retain(|base| !inventory.checked_bases.contains(base));
            if bases.is_empty() {
                return Ok(());
            }
            check_bases(inventory, bases).await?;
        }
    }

    async fn spool_log(&mut self, inventory: &mut Inventory, last: u64) -> Result<(), Error> {
        let (first, archive) =
            (self.bases().iter().map(|base| base.next_log).min().unwrap_or(last), &inventory.archive);
        let read = |number| async move { (number, archive.read_log(number).await) };
        let mut objects = stream::iter(first..=last).map(read).buffered(READS_IN_FLIGHT);
        while let Some((number, object)) = objects.next().await {
            match if_intact(object)? {
                Some(object) => self.spool_object(&object)?,
                None => drop(inventory.log.remove(&number)),
            }
        }
        Ok(())
    }

    /// Takes only entries that follow without a hole, so nothing is ever replayed across a gap.
    fn spool_object(&mut self, (manifest, chunks): &LogObject) -> io::Result<()> {
        for (stream, plan) in self.shards.iter_mut().filter(|(_, plan)| plan.base.next_log <= manifest.number) {
            let Some(shard) = manifest.shards.get(stream) else { continue };
            plan.has_ended |= shard.base_needed_from > Some(plan.base.index);
            if plan.has_ended {
                continue;
            }
            if let Some((entries, content)) = chunks.get(stream)
                && let after_index = shard.last.index - entries
                && (after_index..shard.last.index).contains(&plan.last_index)
            {
                let (offset, mut content) = (self.spool.stream_position()?, content.to_vec());
                if let Some(cipher) = &self.cipher {
                    cipher.encrypt(&offset.to_be_bytes(), &mut content, 0);
                }
                plan.chunks.push(SpooledChunk { after_index, offset, len: content.len() });
                self.spool.write_all(&content)?;
                plan.last_index = shard.last.index;
            }
            if let Some(point) = shard.point.as_ref().filter(|point| point.index <= plan.last_index) {
                plan.complete_at_ms = point.complete_at_ms;
            }
        }
        Ok(())
    }

    /// Rebuilds one of the plan's shards, which takes about twice the shard's size on disk. The base must match its state
    /// hash. At the end of the log, the state must also match what a replica has reported for that index.
    ///
    /// # Errors
    /// [`Error::Diverged`] if either does not match; [`Error::Store`], [`Error::Damaged`], [`Error::Io`].
    pub async fn replay(self: &Arc<Self>, runtime: &Runtime, stream: StreamId) -> Result<ReplayedShard, Error> {
        let (mut base, (sender, frames)) =
            (self.archive.open_base(&self.shards[&stream].base).await?, mpsc::channel(4));
        let download = async move {
            while let Some(frame) = base.next().await?
                && sender.send(frame).await.is_ok()
            {}
            Ok::<_, Error>(())
        };
        let (plan, abandoned) = (Arc::clone(self), CancellationToken::new());
        let _guard = abandoned.clone().drop_guard();
        let rebuild =
            runtime.blocking(move || plan.rebuild(stream, BodyReader { frames, rest: Bytes::new() }, &abandoned));
        let (downloaded, rebuilt) = tokio::join!(download, rebuild);
        downloaded.and(rebuilt?)
    }

    /// Replays one shard after the other, and returns the number of all cells and the sum of the state hashes.
    ///
    /// # Errors
    /// Those of [`Self::replay`].
    pub async fn replay_all(self: &Arc<Self>, runtime: &Runtime) -> Result<(u64, u128), Error> {
        let (mut cells, mut hash) = (0, 0_u128);
        for stream in self.points.keys() {
            let replayed = self.replay(runtime, *stream).await?;
            let status = replayed.store.status();
            (cells, hash) = (cells + status.cells, hash.wrapping_add(status.state_hash));
            runtime.blocking(move || drop(replayed)).await?;
        }
        Ok((cells, hash))
    }

    fn rebuild(
        &self,
        stream: StreamId,
        mut body: BodyReader,
        abandoned: &CancellationToken,
    ) -> Result<ReplayedShard, Error> {
        let (plan, point, failed) = (&self.shards[&stream], &self.points[&stream], |error| store_error(stream, error));
        let directory = SpillDirectory::create(&self.temp_dir)?;
        let store = ShardStore::open(&directory.path, store_settings(), self.cipher.clone()).map_err(failed)?;
        store.restore(plan.base.index, &mut body).map_err(failed)?;
        'log: for chunk in &plan.chunks {
            let mut content = vec![0; chunk.len];
            self.spool.read_exact_at(&mut content, chunk.offset)?;
            if let Some(cipher) = &self.cipher {
                content = cipher.decrypt(&chunk.offset.to_be_bytes(), content)?;
            }
            let commands = LogChunk::decode(frames::decompress(&content)?).map_err(io::Error::other)?.commands;
            let entries = (chunk.after_index + 1..=point.index).zip(commands);
            for (index, command) in entries.filter(|(index, command)| *index > plan.base.index && !command.is_empty()) {
                if abandoned.is_cancelled() || self.at.is_some_and(|at| proposed_at(&command) > at.0) {
                    break 'log;
                }
                futures::executor::block_on(store.wait_for_capacity());
                store.apply(index, &command).map_err(failed)?;
            }
        }
        if self.at.is_none() {
            compare(&store, point).map_err(|reason| Error::Diverged { shard: stream.shard, reason })?;
        }
        Ok(ReplayedShard { store, _directory: directory })
    }
}

/// Reads bases to their ends, and returns those that are damaged. These and the missing bases leave the inventory.
pub(crate) async fn check_bases(inventory: &mut Inventory, bases: Vec<Base>) -> Result<Vec<Base>, Error> {
    let (archive, mut damaged) = (&inventory.archive, Vec::new());
    let check = |base| async move { (base, archive.check_base(base).await) };
    let mut checks = stream::iter(bases).map(check).buffer_unordered(READS_IN_FLIGHT);
    while let Some((base, result)) = checks.next().await {
        damaged.extend(matches!(result, Err(Error::Damaged { .. })).then_some(base));
        match if_intact(result)? {
            Some(()) => inventory.checked_bases.insert(base),
            None => inventory.bases.remove(&base),
        };
    }
    Ok(damaged)
}

fn compare(store: &ShardStore, point: &RestorePoint) -> Result<(), String> {
    let (Some(own), Some(reported)) = (store.digests().pop(), &point.digest) else { return Ok(()) };
    let hashes = (u128_to_wire(own.state_hash), own.change_log_digest.map(u128_to_wire).unwrap_or_default());
    if hashes == (reported.state_hash.clone(), reported.change_log_digest.clone())
        && (own.next_sequence, own.last_stamp, own.recent_writes)
            == (reported.next_sequence, reported.last_stamp, reported.recent_writes)
    {
        return Ok(());
    }
    Err(format!("the hashes or counts differ from those of the replica: index={}", point.index))
}

/// The leader's clock in a command that changes records, otherwise 0.
fn proposed_at(command: &Bytes) -> u64 {
    match ShardCommand::decode(command.clone()).ok().and_then(|command| command.command) {
        Some(Command::Write(batch)) => batch.stamp,
        Some(Command::Load(piece)) => piece.stamp,
        Some(Command::Erase(erase)) => erase.stamp,
        Some(Command::FreeDeletedGroups(free)) => free.stamp,
        Some(Command::ForgetDeadCells(forget)) => forget.stamp,
        _ => 0,
    }
}

fn store_settings() -> granary_online_store::Settings {
    granary_online_store::Settings {
        memtable_bytes: 24 << 20,
        checkpoint_bytes: 12 << 20,
        index_cache_bytes: 16 << 20,
        row_cache_bytes: 1 << 20,
        ..granary_online_store::Settings::default()
    }
}

fn store_error(stream: StreamId, error: granary_online_store::Error) -> Error {
    match error.kind() {
        ErrorKind::Corrupt => Error::Diverged { shard: stream.shard, reason: with_causes(&error) },
        _ => io::Error::other(error).into(),
    }
}

/// The body of a base, while its frames are downloaded.
struct BodyReader {
    frames: mpsc::Receiver<Bytes>,
    rest: Bytes,
}

impl Read for BodyReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty()
            && let Some(frame) = self.frames.blocking_recv()
        {
            self.rest = frames::decompress(&frame)?;
        }
        (&mut self.rest).reader().read(out)
    }
}
