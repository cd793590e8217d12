//! The replicas of this node, by shard: which of them run, and why others do not.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use granary_consensus::Group;
use granary_types::{ReplicaId, ShardId};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use crate::replica::Replica;

/// The state of a replica of this node.
#[derive(Debug)]
pub(crate) enum ReplicaState {
    Running(Arc<Replica>),
    /// It could not start; the next attempt is due at this instant.
    Waiting(Instant),
    /// It stays stopped until it is replaced, or an operator has acted.
    Stopped,
}

/// The replicas of this node, by shard.
#[derive(Debug, Default)]
pub struct Replicas {
    states: RwLock<BTreeMap<ShardId, ReplicaState>>,
    /// Why a shard's state was rebuilt or its replica does not run, for `status`.
    notes: Mutex<HashMap<ShardId, String>>,
    /// The replicas that must be replaced, that of the meta group included.
    damaged: Mutex<HashMap<ShardId, ReplicaId>>,
    meta: RwLock<Option<Group>>,
}

impl Replicas {
    /// The replica of `shard`, if it runs here.
    pub fn get(&self, shard: ShardId) -> Option<Arc<Replica>> {
        match self.states.read().get(&shard) {
            Some(ReplicaState::Running(replica)) => Some(Arc::clone(replica)),
            _ => None,
        }
    }

    /// All replicas that run, ordered by shard.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        let running = |state: &ReplicaState| match state {
            ReplicaState::Running(replica) => Some(Arc::clone(replica)),
            ReplicaState::Waiting(_) | ReplicaState::Stopped => None,
        };
        self.states.read().values().filter_map(running).collect()
    }

    /// The replica of the meta group, if one runs here.
    pub fn meta(&self) -> Option<Group> {
        self.meta.read().clone()
    }

    pub(crate) fn replace_meta(&self, group: Option<Group>) -> Option<Group> {
        std::mem::replace(&mut self.meta.write(), group)
    }

    pub(crate) fn damaged(&self) -> HashMap<ShardId, ReplicaId> {
        self.damaged.lock().clone()
    }

    pub(crate) fn set_damaged(&self, shard: ShardId, replica: ReplicaId) {
        self.damaged.lock().insert(shard, replica);
    }

    /// Removes all that is known about the replica of a shard.
    pub(crate) fn forget(&self, shard: ShardId) {
        self.remove(shard);
        self.notes.lock().remove(&shard);
        self.damaged.lock().remove(&shard);
    }

    /// Why the replica of a shard was rebuilt or does not run.
    pub fn note(&self, shard: ShardId) -> Option<String> {
        self.notes.lock().get(&shard).cloned()
    }

    /// The notes of all shards.
    pub fn notes(&self) -> Vec<(ShardId, String)> {
        self.notes.lock().iter().map(|(shard, note)| (*shard, note.clone())).collect()
    }

    pub(crate) fn set_note(&self, shard: ShardId, note: String) {
        self.notes.lock().insert(shard, note);
    }

    pub(crate) fn set(&self, shard: ShardId, state: ReplicaState) {
        self.states.write().insert(shard, state);
    }

    pub(crate) fn remove(&self, shard: ShardId) {
        self.states.write().remove(&shard);
    }

    pub(crate) fn clear(&self) {
        self.states.write().clear();
    }

    /// Whether the replica of `shard` should be started now.
    pub(crate) fn is_start_due(&self, shard: ShardId, now: Instant) -> bool {
        match self.states.read().get(&shard) {
            None => true,
            Some(ReplicaState::Waiting(at)) => now >= *at,
            Some(ReplicaState::Running(_) | ReplicaState::Stopped) => false,
        }
    }
}
