//! Sends the cells of the old shards to the shards that have their slots now, and proves that all have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use granary_backup::{ClusterClient, Erasures, ReplayPlan};
use granary_catalog::CatalogView;
use granary_online_store::{ExportedCell, ShardStore, merge_partition_states};
use granary_proto::convert::{stream_to_wire, u128_from_wire};
use granary_proto::internal::backup_leader_request::Call;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::{
    GroupCells, OwnedSlots, PartitionState, RestoreEnd, RestorePiece, RestoredCell, SealSegment, ShardCommand,
    ShardControlState,
};
use granary_row::RowView;
use granary_types::{Error, ErrorKind, EventTime, FeatureGroupId, FeatureGroupStatus, ShardId, StreamId, with_causes};
use prost::Message;
use tokio::sync::{Mutex, mpsc};

use crate::Mode;
use crate::proof::{Cells, Proof};
use crate::write_ids::WriteIds;

/// The size of one Raft entry.
const PIECE_BYTES: usize = 256 << 10;
const PARTITIONS_PER_PIECE: usize = 16;
const QUEUED_PIECES: usize = 4;
const OPENINGS_IN_FLIGHT: usize = 4;

/// An old shard whose cells were sent.
#[derive(Debug)]
pub(crate) struct CopiedShard {
    pub(crate) stream: StreamId,
    /// All events of its change log are in sealed segments.
    pub(crate) control: ShardControlState,
    /// The newest event time among the restored records of each group.
    pub(crate) newest_events: BTreeMap<FeatureGroupId, Option<EventTime>>,
    proof: Proof,
}

/// What the new shards inherit from the old shards, apart from the cells.
#[derive(Debug, Default)]
pub(crate) struct OldShards {
    count: usize,
    parts: Vec<OldShard>,
    last_stamp: u64,
    proof: Proof,
}

#[derive(Debug)]
struct OldShard {
    slots: BTreeSet<u32>,
    groups: Vec<GroupCells>,
    ids: WriteIds,
    partitions: Vec<PartitionState>,
}

impl OldShards {
    pub(crate) fn new(count: usize) -> Self {
        Self { count, ..Self::default() }
    }

    pub(crate) fn add(&mut self, CopiedShard { control, proof, .. }: CopiedShard) {
        let slots = control.slots.into_iter().flat_map(|owned| owned.slots).collect();
        let ids = WriteIds::of_shard(&control.recent_writes, self.count);
        self.parts.push(OldShard { slots, groups: control.group_cells, ids, partitions: control.partitions });
        self.last_stamp = self.last_stamp.max(control.last_stamp);
        self.proof.replayed.add(proof.replayed);
        self.proof.purged.add(proof.purged);
        self.proof.left_out.add(proof.left_out);
    }

    pub(crate) fn cells(&self) -> u64 {
        self.proof.replayed.count
    }

    pub(crate) fn last_stamp(&self) -> u64 {
        self.last_stamp
    }
}

/// The shards that one attempt fills.
#[derive(Debug)]
pub(crate) struct NewShards {
    client: ClusterClient,
    catalog: Arc<CatalogView>,
    erasures: Arc<Erasures>,
    /// Without its table, a scheduled view could never remove the keys that leave its result.
    views_without_tables: BTreeSet<FeatureGroupId>,
    /// What each leader has last reported. Locked during a call, because each piece names the cells before it.
    shards: BTreeMap<ShardId, (StreamId, Mutex<Cells>)>,
}

impl NewShards {
    pub(crate) fn new(
        client: &ClusterClient,
        catalog: &Arc<CatalogView>,
        erasures: &Arc<Erasures>,
        mode: &Mode,
    ) -> Arc<Self> {
        let restored = catalog.shards().iter().filter(|shard| catalog.is_restoring(shard.id));
        let shards = restored.map(|shard| (shard.id, (shard.stream, Mutex::default()))).collect();
        let views = catalog.groups_with_versions().filter(|group| group.schedule.is_some());
        Arc::new(Self {
            client: client.clone(),
            catalog: Arc::clone(catalog),
            erasures: Arc::clone(erasures),
            views_without_tables: views.filter(|view| !mode.keeps_table(&view.name)).map(|view| view.id).collect(),
            shards,
        })
    }

    /// Replays an old shard, and sends its cells.
    pub(crate) async fn copy(self: &Arc<Self>, plan: &Arc<ReplayPlan>, stream: StreamId) -> Result<CopiedShard, Error> {
        let (this, runtime, (sender, mut pieces)) =
            (Arc::clone(self), self.client.runtime(), mpsc::channel(QUEUED_PIECES));
        let replayed = plan.replay(runtime, stream).await?;
        let split = runtime.blocking(move || {
            // The closure must own the directory too.
            let replayed = replayed;
            this.split(stream, &replayed.store, &sender)
        });
        let send = async move {
            while let Some((shard, cells)) = pieces.recv().await {
                self.send(shard, RestorePiece { cells, ..RestorePiece::default() }).await?;
            }
            Ok::<_, Error>(())
        };
        let (copied, sent) = tokio::join!(split, send);
        let failed = |error| {
            Error::new(ErrorKind::Corrupt, format!("read the replayed shard {}: {}", stream.shard, with_causes(&error)))
        };
        sent.and(copied.flatten().map_err(failed))
    }

    /// Divides the cells of a store into pieces for the new shards. Blocks.
    fn split(
        &self,
        stream: StreamId,
        store: &ShardStore,
        pieces: &mpsc::Sender<(ShardId, Vec<RestoredCell>)>,
    ) -> io::Result<CopiedShard> {
        let (status, seal) = (store.status(), ShardCommand { command: Some(Command::Seal(SealSegment::default())) });
        let sealed = store.apply(status.applied_index + 1, &seal.encode_to_vec().into());
        let state = sealed.and_then(|_| store.pin_snapshot()).map_err(io::Error::other)?;
        let mut proof = Proof { replayed: Cells { count: status.cells, hash: status.state_hash }, ..Proof::default() };
        let mut unsent = BTreeMap::<ShardId, (usize, Vec<RestoredCell>)>::new();
        let send = |shard, (_, cells)| pieces.blocking_send((shard, cells)).map_err(io::Error::other);
        let mut newest_events = BTreeMap::new();
        let mut visit = |cell: ExportedCell| {
            if self.erasures.contains(&cell) {
                proof.purged.add(Cells { count: 1, hash: cell.digest });
            } else if let Some(shard) = self.destination(&cell)? {
                let newest = newest_events.entry(cell.group).or_default();
                *newest = cell.event_time.max(*newest);
                let piece = unsent.entry(shard).or_default();
                piece.0 += cell.stored.encoded_len();
                piece.1.push(cell.stored);
                if piece.0 >= PIECE_BYTES {
                    send(shard, std::mem::take(piece))?;
                }
            } else {
                proof.left_out.add(Cells { count: 1, hash: cell.digest });
            }
            Ok(())
        };
        state.for_each_cell(&mut visit).map_err(io::Error::other)?;
        unsent.into_iter().try_for_each(|(shard, piece)| send(shard, piece))?;
        Ok(CopiedShard { stream, control: state.control(), newest_events, proof })
    }

    /// `None` for a cell that is not restored.
    fn destination(&self, cell: &ExportedCell) -> io::Result<Option<ShardId>> {
        let Some(group) = self.catalog.group_by_id(cell.group).filter(|_| self.is_restored(cell.group)) else {
            return Ok(None);
        };
        // A later feature would get the ordinal of the unknown feature, and its values.
        if let Some(row) = &cell.row
            && RowView::open(row).map_err(io::Error::other)?.schema_version() > group.schema.version
        {
            let advice = "salvage a node of the meta group, or clone an earlier moment";
            return Err(io::Error::other(format!(
                "a record is newer than the stored definition of {}: {advice}",
                group.name
            )));
        }
        let shard =
            self.catalog.shard_of(cell.slot).map(|(shard, _)| shard).filter(|shard| self.shards.contains_key(shard));
        shard.map(Some).ok_or_else(|| io::Error::other(format!("slot {} belongs to no restored shard", cell.slot)))
    }

    fn is_restored(&self, group: FeatureGroupId) -> bool {
        self.catalog.group_by_id(group).is_some_and(|group| {
            group.status == FeatureGroupStatus::Created
                && group.view.is_none()
                && !self.views_without_tables.contains(&group.id)
        })
    }

    async fn send(&self, shard: ShardId, piece: RestorePiece) -> Result<(), Error> {
        let (stream, reported) = &self.shards[&shard];
        let mut reported = reported.lock().await;
        let piece = RestorePiece { cells_before: reported.count, ..piece };
        let response = self.client.call_leader(*stream, Call::Restore(piece)).await?;
        *reported = Cells { count: response.cells, hash: u128_from_wire("state hash", &response.state_hash)? };
        Ok(())
    }

    /// Opens the shards for reads if they have exactly the slots and the cells of the old shards.
    pub(crate) async fn prove_and_open(&self, old: &OldShards, last_stamp: u64) -> Result<Proof, Error> {
        let mut proof = Proof { shards: self.shards.len(), ..old.proof.clone() };
        for (_, reported) in self.shards.values() {
            proof.restored.add(*reported.lock().await);
        }
        let mut accounted = proof.restored;
        accounted.add(proof.purged);
        accounted.add(proof.left_out);
        let mut old_slots: Vec<u32> = old.parts.iter().flat_map(|part| &part.slots).copied().collect();
        let mut new_slots: Vec<u32> =
            self.shards.keys().flat_map(|shard| self.slots_of(*shard)).flat_map(|it| it.slots).collect();
        old_slots.sort_unstable();
        new_slots.sort_unstable();
        if accounted != proof.replayed || old_slots != new_slots {
            let message = format!("the new shards lack slots or cells of the backup, and stay closed: {proof:?}");
            return Err(Error::new(ErrorKind::Corrupt, message));
        }
        let openings: Vec<_> = self.shards.values().map(|(stream, _)| self.open(*stream, old, last_stamp)).collect();
        stream::iter(openings).buffer_unordered(OPENINGS_IN_FLIGHT).try_collect::<()>().await.map(|()| proof)
    }

    async fn open(&self, stream: StreamId, old: &OldShards, last_stamp: u64) -> Result<(), Error> {
        let slots = self.slots_of(stream.shard);
        let shares_slot =
            |part: &&OldShard| slots.iter().flat_map(|owned| &owned.slots).any(|slot| part.slots.contains(slot));
        let parts: Vec<_> = old.parts.iter().filter(shares_slot).collect();
        let groups = parts.iter().flat_map(|part| &part.groups);
        let group_cells =
            groups.filter(|group| self.is_restored(FeatureGroupId(group.feature_group))).copied().collect();
        let mut partitions =
            merge_partition_states(&Vec::from_iter(parts.iter().map(|part| (&part.slots, &part.partitions[..]))));
        partitions.retain(|partition| self.is_restored(FeatureGroupId(partition.source)));
        for partitions in partitions.chunks(PARTITIONS_PER_PIECE) {
            self.send(stream.shard, RestorePiece { partitions: partitions.to_vec(), ..RestorePiece::default() })
                .await?;
        }
        let ids = WriteIds::merged(&Vec::from_iter(parts.iter().map(|part| &part.ids)), self.shards.len());
        for recent_writes in ids.to_wire(PIECE_BYTES) {
            self.send(stream.shard, RestorePiece { recent_writes, ..RestorePiece::default() }).await?;
        }
        let last_stamp = last_stamp.max(ids.last_stamp());
        let end = RestoreEnd { stream: Some(stream_to_wire(stream)), slots, last_stamp, group_cells };
        self.send(stream.shard, RestorePiece { end: Some(end), ..RestorePiece::default() }).await
    }

    fn slots_of(&self, shard: ShardId) -> Vec<OwnedSlots> {
        let owned = self
            .catalog
            .slot_table()
            .into_iter()
            .flat_map(|table| table.iter())
            .filter(|(_, owner, _)| *owner == shard);
        owned.map(|(slot, _, epoch)| OwnedSlots { epoch: epoch.0, slots: vec![slot.0.into()] }).collect()
    }
}
