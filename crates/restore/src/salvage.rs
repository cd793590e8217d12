//! Adds to the backup what the survivors of a lost majority have beyond it.
//!
//! A survivor cannot know whether its last entries were committed. They count if they continue the backup's log: their
//! writers were told either that they had succeeded, or that the outcome was unknown.

use std::path::PathBuf;

use futures::future::BoxFuture;
use granary_backup::{Archive, Base, ClusterClient, Inventory, Manifest, ReplayPlan, Settings};
use granary_catalog::CatalogView;
use granary_node::StoppedNode;
use granary_offline_store::Warehouse;
use granary_proto::convert::write_from_wire;
use granary_proto::internal::shard_command::Command;
use granary_proto::internal::{RaftLogId, ReadLogRequest, ReadLogResponse, RestorePoint, ShardCommand};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind, FeatureGroupId, NodeId, ReplicaId, ShardId, StreamId, WriteKind};
use prost::Message;

use crate::Source;
use crate::plan::Plan;

const LISTED_WRITES_MAX: usize = 100_000;
/// How often in a row a running compactor may be faster.
const CONFLICTS_MAX: u32 = 100;

/// What a salvage has found.
#[derive(Debug, Default)]
pub struct Salvage {
    /// Whether a restore has replaced the nodes' shards, so that no entry was added.
    pub is_closed: bool,
    /// The shards of which a survivor has a replica.
    pub shards: Vec<SalvagedShard>,
    /// Whether a newer catalog was added.
    pub has_newer_catalog: bool,
    /// For a closed backup: the first 100,000 of the writes that came after its end.
    pub lost_writes: Vec<LostWrite>,
    /// Whether there are more such writes, or the survivors have purged some of them from their logs.
    pub has_unlisted_writes: bool,
}

/// A shard with a survivor.
#[derive(Debug, Clone, Copy)]
pub struct SalvagedShard {
    /// The shard.
    pub shard: ShardId,
    /// The Raft entries that the survivor has beyond the backup. 0 if the backup wins.
    pub entries: u64,
}

/// A write that the old cluster may have acknowledged, and that the restored cluster does not have.
#[derive(Debug, Clone)]
pub struct LostWrite {
    /// The name of the feature group, or its id if the restored cluster does not know the group.
    pub feature_group: String,
    /// The record identifier.
    pub record: String,
    /// When the leader received the write, in milliseconds since the Unix epoch.
    pub written_at_ms: u64,
}

/// A replica that is left of a shard.
#[derive(Clone, Copy)]
struct Survivor<'a> {
    stream: StreamId,
    replica: ReplicaId,
    host: Host<'a>,
}

#[derive(Clone, Copy)]
enum Host<'a> {
    Stopped(&'a StoppedNode),
    Running(&'a ClusterClient, NodeId),
}

impl Survivor<'_> {
    async fn read_after(self, after_index: u64) -> Result<ReadLogResponse, Error> {
        let request =
            ReadLogRequest { shard: self.stream.shard.0, replica: self.replica.0, after_index, until_index: u64::MAX };
        match self.host {
            Host::Stopped(node) => node.read_log(&request),
            Host::Running(client, node) => client.read_log(node, request).await,
        }
    }

    async fn end_of_log(self) -> Result<RaftLogId, Error> {
        Ok(self.read_after(u64::MAX).await?.end_of_log.unwrap_or_default())
    }

    /// Returns the last entry in the base.
    async fn put_base(self, runtime: &Runtime, archive: &Archive, head: &Manifest) -> Result<RaftLogId, Error> {
        let parts = match self.host {
            Host::Stopped(node) => node.read_base(runtime, self.stream.shard, self.replica)?,
            Host::Running(client, node) => client.read_base(node, self.stream).await?,
        };
        let erasures = head.shards[&self.stream].point.as_ref().map_or(0, |point| point.erasures);
        let base = archive.put_base(runtime, Base::after(head, self.stream, erasures), parts).await?;
        let torn = || {
            Error::new(
                ErrorKind::Corrupt,
                format!("the log of shard {} does not follow its snapshot", self.stream.shard),
            )
        };
        self.read_after(base.index).await?.chunk.and_then(|chunk| chunk.after).ok_or_else(torn)
    }
}

/// Salvages the data directories of stopped nodes of one cluster. Can be repeated.
///
/// # Errors
/// `InUse` while a node runs, `NotFound` if the warehouse has no backup of that cluster, `Corrupt`, `Unavailable`.
pub fn salvage_directories<'a>(
    runtime: &'a Runtime,
    warehouse: &'a Warehouse,
    settings: &'a Settings,
    directories: &'a [PathBuf],
) -> BoxFuture<'a, Result<Salvage, Error>> {
    Box::pin(async move {
        let mut nodes = Vec::new();
        for directory in directories {
            nodes.push(StoppedNode::open(directory, &settings.wrapping_keys).await?);
        }
        let source = Source::find(warehouse, settings).await?;
        let is_theirs = |archive: &Archive| nodes.iter().all(|node| node.cluster() == archive.cluster);
        let archive = source.repository.archives().await?.into_iter().rfind(is_theirs);
        let archive = archive.ok_or_else(|| {
            Error::new(ErrorKind::NotFound, "the directories are not all of one cluster that has this backup")
        })?;
        let mut inventory = Inventory::read(&archive).await?;
        let banned = source.catalog().map(|catalog| catalog.recovery().banned_nodes.clone()).unwrap_or_default();
        let is_newest = archive.cluster == source.inventory.archive.cluster;
        let is_banned = is_newest && nodes.iter().all(|node| banned.contains(&node.id().0));
        let mut salvage = Salvage { is_closed: is_banned || inventory.head.is_closed, ..Salvage::default() };
        // The catalog comes first, because the entries may have rows of new schemas.
        salvage.has_newer_catalog = is_newest && !is_banned && salvage_catalog(&source, &archive, &nodes).await?;
        let ends = if is_banned { inventory.replaced_shards().await? } else { inventory.head.clone() };
        let survivors = survivors_of(&ends, &nodes).await?;
        if salvage.is_closed {
            return list_lost_writes(&ends, &*source.catalog()?, survivors, salvage).await;
        }
        let is_broken = match ReplayPlan::new(&mut inventory, None, &|_| true, &settings.temp_dir).await {
            Err(granary_backup::Error::NotRestorable { .. }) => true,
            planned => planned.map(|_| false)?,
        };
        let mut head = inventory.head_for_append();
        for survivor in survivors {
            salvage.shards.push(salvage_shard(runtime, &archive, &mut head, survivor, is_broken).await?);
        }
        Ok(salvage)
    })
}

async fn survivors_of<'a>(manifest: &Manifest, nodes: &'a [StoppedNode]) -> Result<Vec<Survivor<'a>>, Error> {
    let mut survivors = Vec::new();
    for stream in Vec::from_iter(manifest.points().map(|(stream, _)| stream)) {
        let on = |node: &'a StoppedNode| {
            Some(Survivor { stream, replica: node.replica_of(stream.shard)?, host: Host::Stopped(node) })
        };
        survivors.extend(most_recent(nodes.iter().filter_map(on).collect()).await?);
    }
    Ok(survivors)
}

/// Salvages the replicas of lost shards whose nodes are not lost.
pub(crate) async fn salvage_running_nodes(
    client: &ClusterClient,
    Plan { catalog, inventory, .. }: &Plan,
    shards: &[ShardId],
    lost_nodes: &[NodeId],
) -> Result<(), Error> {
    let mut head = inventory.head.clone();
    inventory.archive.follow(&mut head).await?;
    for shard in catalog.shards() {
        if !shards.contains(&shard.id) || catalog.is_restoring(shard.id) {
            continue;
        }
        let left = shard.replicas.iter().filter(|entry| !lost_nodes.contains(&entry.node));
        let replicas = left
            .map(|it| Survivor { stream: shard.stream, replica: it.replica, host: Host::Running(client, it.node) })
            .collect();
        if let Some(survivor) = most_recent(replicas).await? {
            salvage_shard(client.runtime(), &inventory.archive, &mut head, survivor, false).await?;
        }
    }
    Ok(())
}

/// The order in which an election compares the ends of logs.
fn rank(RaftLogId { term, leader, index }: RaftLogId) -> (u64, u64, u64) {
    (term, leader, index)
}

async fn most_recent(replicas: Vec<Survivor<'_>>) -> Result<Option<Survivor<'_>>, Error> {
    let mut ranked = Vec::new();
    for replica in replicas {
        ranked.push((rank(replica.end_of_log().await?), replica));
    }
    Ok(ranked.into_iter().max_by_key(|(rank, _)| *rank).map(|(_, replica)| replica))
}

async fn salvage_catalog(source: &Source, archive: &Archive, nodes: &[StoppedNode]) -> Result<bool, Error> {
    let known = source.catalog().map(|catalog| catalog.to_wire()).unwrap_or_default();
    let catalogs = nodes.iter().map(|node| node.catalog_after(&known)).collect::<Result<Vec<_>, _>>()?;
    let Some(newest) = catalogs.into_iter().flatten().max_by_key(|catalog| catalog.version) else { return Ok(false) };
    archive.put_catalog(&newest).await?;
    Ok(true)
}

/// Takes the survivor's snapshot as a base if the backup is broken, or the survivor's log does not reach back to it.
async fn salvage_shard(
    runtime: &Runtime,
    archive: &Archive,
    head: &mut Manifest,
    survivor: Survivor<'_>,
    is_broken: bool,
) -> Result<SalvagedShard, Error> {
    let (stream, end) = (survivor.stream, survivor.end_of_log().await?);
    let log = head.shards.get(&stream).cloned().unwrap_or_default();
    // An earlier salvage may have taken the longer log of a deposed leader.
    let replaces_salvage = log.is_salvaged() && rank(end) > rank(log.last);
    let (needs_base, index_before) =
        (is_broken || log.base_needed_from.is_some(), log.point.map_or(u64::MAX, |point| point.index));
    let has_more = end.index > index_before || end.index == index_before && needs_base;
    if rank(end) < rank(log.last) || !(has_more || replaces_salvage) {
        return Ok(SalvagedShard { shard: stream.shard, entries: 0 });
    }
    let continues = survivor.read_after(log.last.index).await?.chunk.is_some_and(|chunk| chunk.after == Some(log.last));
    let after = if continues && !needs_base { log.last } else { survivor.put_base(runtime, archive, head).await? };
    append_entries(runtime, archive, head, survivor, after, end).await?;
    Ok(SalvagedShard {
        shard: stream.shard,
        entries: end.index.saturating_sub(index_before).max(replaces_salvage.into()),
    })
}

/// Stores the survivor's entries after `last`, which a base or the log has, up to `end`.
async fn append_entries(
    runtime: &Runtime,
    archive: &Archive,
    head: &mut Manifest,
    survivor: Survivor<'_>,
    mut last: RaftLogId,
    end: RaftLogId,
) -> Result<(), Error> {
    let (stream, mut conflicts) = (survivor.stream, 0);
    loop {
        let (chunk, mut next) = (survivor.read_after(last.index).await?.chunk.unwrap_or_default(), head.clone());
        let log = next.shards.get_mut(&stream).filter(|_| !head.is_closed).ok_or(granary_backup::Error::Closed)?;
        (log.last, log.base_needed_from) = (last, None);
        if (chunk.commands.is_empty() && last != end) || !log.append(chunk) {
            return Err(Error::new(
                ErrorKind::Unavailable,
                format!("the log of shard {} has changed: it may have a leader again", stream.shard),
            ));
        }
        // A salvage that is killed must not leave an older state than there was.
        if let Some(point) = log.point.as_mut().filter(|point| point.index < log.last.index || log.last == end) {
            *point = RestorePoint { index: log.last.index, digest: None, is_read_only: false, ..point.clone() };
        }
        match archive.append(runtime, &mut next).await {
            Err(granary_backup::Error::Overtaken) if conflicts < CONFLICTS_MAX => {
                conflicts += 1;
                archive.follow(head).await?;
                continue;
            }
            appended => (_, conflicts, last, *head) = (appended?, 0, next.shards[&stream].last, next),
        }
        if last.index >= end.index {
            return Ok(());
        }
    }
}

async fn list_lost_writes(
    head: &Manifest,
    catalog: &CatalogView,
    survivors: Vec<Survivor<'_>>,
    mut salvage: Salvage,
) -> Result<Salvage, Error> {
    for survivor in survivors {
        let RestorePoint { mut index, mut is_read_only, .. } =
            head.shards[&survivor.stream].point.clone().unwrap_or_default();
        let end = survivor.end_of_log().await?.index;
        salvage.shards.push(SalvagedShard { shard: survivor.stream.shard, entries: end.saturating_sub(index) });
        while index < end && salvage.lost_writes.len() < LISTED_WRITES_MAX {
            let commands = survivor.read_after(index).await?.chunk.unwrap_or_default().commands;
            // The first entries may be purged.
            salvage.has_unlisted_writes |= commands.is_empty();
            index += commands.len().max(1) as u64;
            for command in commands.into_iter().filter_map(|command| ShardCommand::decode(command).ok()?.command) {
                match command {
                    Command::SetReadOnly(value) => is_read_only = value,
                    command if !is_read_only => salvage.lost_writes.extend(writes_of(command, catalog)),
                    _ => {}
                }
            }
        }
        salvage.has_unlisted_writes |= index < end;
    }
    salvage.lost_writes.sort_by_key(|write| write.written_at_ms);
    Ok(salvage)
}

/// The rows of loads are not listed, because the restored cluster sends them again from the table.
fn writes_of(command: Command, catalog: &CatalogView) -> Vec<LostWrite> {
    let batch = match command {
        Command::Write(batch) => batch,
        Command::WriteV12(batch) => batch.into(),
        _ => return Vec::new(),
    };
    let name = |id| catalog.group_by_id(FeatureGroupId(id)).map_or_else(|| id.to_string(), |group| group.name.clone());
    let is_expiry = |write: &_| write_from_wire(write).is_ok_and(|it| matches!(it.kind, WriteKind::Expiry { .. }));
    let of_clients = batch.writes.iter().filter(|write| !is_expiry(write));
    let lost = of_clients.map(|write| LostWrite {
        feature_group: name(write.feature_group),
        record: String::from_utf8_lossy(&write.record).into_owned(),
        written_at_ms: batch.stamp / 1_000_000,
    });
    lost.collect()
}
