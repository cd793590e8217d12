//! The commands of backups and restores (`docs/internals/adr/0051-backup.md`).
//!
//! Each attempt of a restore gets new replicas and a new stream for its shards. So no attempt finds the cells of an
//! earlier attempt, and of two attempts at once the earlier attempt fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use granary_placement::SlotTable;
use granary_proto::internal::{
    AdvanceRestore, BackupErasures, BackupSettings, BeginRestore, Catalog, Fence, Recovery, RestorePhase,
};
use granary_types::{Error, ErrorKind, FeatureGroup, ShardId};

use super::shards::{first_table, invalid};
use crate::view::DefinitionsVersion;
use crate::{CatalogState, DENY_BY_DEFAULT_VERSION, Policies, bypasses_kms_key};

const FORMER_BACKUPS_MAX: usize = 16;

impl CatalogState {
    pub(super) fn set_backup(&mut self, settings: &BackupSettings) {
        let Recovery { backup, former_backups, .. } = &mut self.recovery;
        former_backups.extend(backup.replace(settings.clone()));
        former_backups.retain(|former| former.url != settings.url);
        former_backups.drain(..former_backups.len().saturating_sub(FORMER_BACKUPS_MAX));
    }

    pub(super) fn record_erasures(&mut self, new: BackupErasures) {
        let known = self.recovery.erasures.get_or_insert_default();
        known.count = known.count.max(new.count);
        known.discard_before = known.discard_before.max(new.discard_before);
    }

    pub(super) fn check_backup_keeps_key(&self, group: &FeatureGroup) -> Result<(), Error> {
        if self.recovery.backup.as_ref().is_some_and(|backup| backup.is_enabled && bypasses_kms_key(backup, group)) {
            return Err(Error::invalid(
                "the backup would store the group's records without a KMS key: set backup.kms_key_id for the \
                 compactor, or leave out the offline store's KmsKeyId",
            ));
        }
        Ok(())
    }

    pub(super) fn begin_restore(&mut self, index: u64, command: &BeginRestore) -> Result<(), Error> {
        if self.recovery.attempt == command.attempt {
            return Ok(());
        }
        let mut next = match &command.source {
            Some(source) => self.with_definitions_of(index, source, command.shards)?,
            None => self.without_lost_shards(command)?,
        };
        next.recovery.set_phase(RestorePhase::Filling);
        next.recovery.attempt = command.attempt;
        next.recovery.proof.clear();
        let shards = next.recovery.restoring_shards.iter().copied().map(ShardId).collect();
        next.place_shards(&shards, self.replication_factor())?;
        let owners = next.table.as_ref().map(|table| table.counts()).unwrap_or_default();
        let is_kept =
            |shard: &ShardId| *shard == ShardId::META || owners.contains_key(shard) && !shards.contains(shard);
        next.shards.retain(|shard, _| owners.contains_key(shard));
        next.membership.moves.retain(|shard, _| is_kept(shard));
        next.membership.changed_groups.retain(is_kept);
        *self = next;
        Ok(())
    }

    pub(super) fn advance_restore(&mut self, command: &AdvanceRestore) -> Result<(), Error> {
        if self.recovery.attempt != command.attempt {
            return Err(Error::new(ErrorKind::InUse, "a later restore has taken over"));
        }
        match (self.recovery.phase(), command.phase()) {
            (RestorePhase::Filling, RestorePhase::Proven) => {
                self.recovery.set_phase(RestorePhase::Proven);
                self.recovery.proof.clone_from(&command.proof);
            }
            (RestorePhase::Proven, RestorePhase::Done) => {
                self.recovery.set_phase(RestorePhase::Done);
                self.recovery.restoring_shards.clear();
            }
            _ => {}
        }
        Ok(())
    }

    /// The nodes of this state, with everything else from `source`.
    fn with_definitions_of(&self, index: u64, source: &Catalog, shards: u32) -> Result<Self, Error> {
        self.view().check_restorable()?;
        let (mut source, table) = (Self::from_wire(source)?, first_table(shards)?);
        if (source.membership.cluster_version..self.membership.cluster_version).contains(&(crate::HORIZON_VERSION - 1))
        {
            source.await_horizons();
        }
        Ok(Self {
            cluster: self.cluster,
            nodes: self.nodes.clone(),
            shards: self.shards.clone(),
            membership: self.membership.clone(),
            next_node: self.next_node,
            next_replica: self.next_replica,
            table: Some(Arc::new(table)),
            key_states: Arc::new(source.key_states.merged_with(&self.key_states)),
            definitions: DefinitionsVersion { index, ..source.definitions },
            policies: self.restored_policies(index, &source.policies),
            recovery: Recovery {
                restoring_shards: (1..=shards).collect(),
                is_partial: false,
                fence: Fence::None.into(),
                banned_nodes: self.recovery.banned_nodes.clone(),
                ..source.recovery
            },
            ..source
        })
    }

    /// The policies of a backup. One that never had any leaves those of this cluster, or else the permissions to inherit.
    fn restored_policies(&self, index: u64, source: &Policies) -> Arc<Policies> {
        let inherits = self.membership.cluster_version >= DENY_BY_DEFAULT_VERSION && self.policies.by_name.is_empty();
        match source.version {
            0 if inherits => Arc::default(),
            0 => Arc::clone(&self.policies),
            _ => Arc::new(Policies::new(index, source.by_name.values().cloned())),
        }
    }

    /// Gives the slots of each lost shard to a shard with a new id. Session tokens and the cursors of views name shards
    /// by their ids, so they cannot take the new shard for the lost shard.
    fn without_lost_shards(&self, command: &BeginRestore) -> Result<Self, Error> {
        let lost: BTreeSet<u32> = command.lost_shards.iter().copied().collect();
        let are_known = !lost.is_empty() && lost.iter().all(|shard| self.shards.contains_key(&ShardId(*shard)));
        // The proposer has seen whether the shards of a proven attempt have accepted writes.
        let names_all = self.recovery.restoring_shards.iter().all(|shard| lost.contains(shard));
        let may_begin = are_known
            && names_all
            && command.phase() == self.recovery.phase()
            && (self.recovery.is_partial || self.recovery.phase() == RestorePhase::Done);
        let Some(table) = self.table.as_ref().filter(|_| may_begin) else {
            return Err(Error::new(ErrorKind::InUse, "another restore has changed the shards"));
        };
        let is_filling = |shard: &u32| {
            self.recovery.phase() == RestorePhase::Filling && self.recovery.restoring_shards.contains(shard)
        };
        let served = lost.into_iter().filter(|shard| !is_filling(shard));
        let first_id = self.shards.keys().last().map_or(1, |shard| shard.0 + 1);
        let successors: BTreeMap<u32, u32> = served.zip(first_id..).collect();
        let (mut owners, mut epochs) = table.to_vectors();
        for (owner, epoch) in owners.iter_mut().zip(&mut epochs) {
            if let Some(successor) = successors.get(owner) {
                (*owner, *epoch) = (*successor, *epoch + 1);
            }
        }
        let mut next = self.clone();
        next.table = Some(Arc::new(SlotTable::from_vectors(&owners, &epochs).map_err(invalid)?));
        next.recovery.is_partial = true;
        next.recovery.restoring_shards.retain(is_filling);
        next.recovery.restoring_shards.extend(successors.values());
        let is_new = |node: &&u64| !self.recovery.banned_nodes.contains(node);
        next.recovery.banned_nodes.extend(command.lost_nodes.iter().filter(is_new));
        Ok(next)
    }
}
