//! Batches of commands that take effect together, and their rehearsal on a copy of the state.
//!
//! A plan rehearses its commands one by one. Its batch is refused if any definition has changed since, so the batch
//! gives each group the id and the ordinals that it had in the rehearsal, and later commands can refer to these.

use std::sync::Arc;

use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{Batch, MetaCommand};
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureGroupId, FeatureGroupStatus};

use super::{CatalogState, UnknownCommand};
use crate::FeatureService;

/// How many pruned services keep the numbers of their versions from being used again.
const PRUNED_SERVICES_MAX: usize = 10_000;

impl CatalogState {
    pub(super) fn apply_batch(&mut self, index: u64, batch: &Batch) -> Result<Result<(), Error>, UnknownCommand> {
        if batch.id == self.definitions.last_batch {
            return Ok(Ok(()));
        }
        if batch.definitions_version != self.definitions.index {
            let message = "a definition in the store has changed since the plan, so nothing was applied: plan again";
            return Ok(Err(Error::new(ErrorKind::Conflict, message)));
        }
        let mut changed = self.clone();
        for command in &batch.commands {
            if command.command.as_ref().is_some_and(|command| !changes_definitions(command)) {
                return Ok(Err(Error::invalid("a batch only changes definitions")));
            }
            if let Err(refusal) = changed.execute(index, command)? {
                return Ok(Err(refusal));
            }
        }
        for pruned in self.services.values().filter(|it| !changed.services.contains_key(&it.name)) {
            let versions = Arc::make_mut(&mut changed.definitions.pruned_services);
            if versions.len() >= PRUNED_SERVICES_MAX {
                versions.pop_first();
            }
            versions.insert(pruned.name.clone(), pruned.newest().version);
        }
        changed.definitions.last_batch = batch.id;
        *self = changed;
        Ok(Ok(()))
    }

    /// Applies a command to a private copy of the state, as a batch would.
    ///
    /// # Errors
    /// The refusal of the command, which has then changed nothing.
    pub fn rehearse(&mut self, command: &MetaCommand) -> Result<(), Error> {
        let outcome = self.execute(self.version + 1, command);
        outcome.map_err(|unknown| Error::new(ErrorKind::Internal, unknown.to_string()))?.map(drop)
    }

    /// The groups and all versions of the views that are not deleted, the oldest first.
    pub fn live_groups(&self) -> impl DoubleEndedIterator<Item = &Arc<FeatureGroup>> {
        self.groups.values().filter(|group| group.status == FeatureGroupStatus::Created)
    }

    /// The group with this id, even if it is deleted.
    pub fn group_by_id(&self, id: FeatureGroupId) -> Option<&Arc<FeatureGroup>> {
        self.groups.get(&id)
    }

    /// The feature services, sorted by name.
    pub fn services(&self) -> impl Iterator<Item = &Arc<FeatureService>> {
        self.services.values()
    }
}

/// Whether a command makes the plans that were made before it invalid.
pub(super) fn changes_definitions(command: &Command) -> bool {
    match command {
        Command::UpdateFeatureGroup(update) => update.free_names.is_none(),
        // A new log takes the next id of a group.
        Command::SetServingLog(set) => set.group.is_some(),
        Command::CreateFeatureGroup(_)
        | Command::DeleteFeatureGroup(_)
        | Command::UpdateFeature(_)
        | Command::UpdateTags(_)
        | Command::SetProperties(_)
        | Command::CreateFeatureService(_)
        | Command::UpdateFeatureService(_)
        | Command::DeleteFeatureService(_)
        | Command::DefineSource(_)
        | Command::DeleteSource(_)
        | Command::Define(_) => true,
        Command::RegisterNode(_)
        | Command::CreateShards(_)
        | Command::Membership(_)
        | Command::SetBaseline(_)
        | Command::PutPolicy(_)
        | Command::DeletePolicy(_)
        | Command::InheritPolicies(_)
        | Command::SetClosedHistories(_)
        | Command::DropFeatureGroup(_)
        | Command::SetWarehouse(_)
        | Command::SetBackup(_)
        | Command::SetQuota(_)
        | Command::DeleteQuota(_)
        | Command::SetFence(_)
        | Command::RecordErasures(_)
        | Command::BeginRestore(_)
        | Command::AdvanceRestore(_)
        | Command::RevokeKey(_)
        | Command::ExpireKey(_)
        | Command::RecordKeyUses(_)
        | Command::MarkViewReady(_)
        | Command::ChangeSource(_)
        | Command::AddPurge(_)
        | Command::Batch(_) => false,
    }
}
