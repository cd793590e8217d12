//! Maps record identifiers to slots, slots to shards, and shards to nodes.
//!
//! * [`slot_of`] is a fixed hash: a record's slot never changes.
//! * [`SlotTable`] states explicitly which shard owns each slot, and at which epoch.
//! * [`planner`] proposes slot tables. Only the planner uses a hash ring. Ownership is never computed from the ring, so
//!   two versions of Granary, or two lists of members, cannot disagree about an owner.
//! * [`replicas`] spreads the replicas of shards over nodes.
//! * [`rebalancer`] proposes moves of replicas when nodes are lost, join or leave.
//!
//! Everything here is a pure function that proposes a placement. Ownership itself is decided by the shard's own log
//! when an entry is applied (RG-1), and the data is moved elsewhere.

pub mod planner;
pub mod rebalancer;
pub mod replicas;
mod ring;
mod slot;
mod table;

use granary_types::{Epoch, ShardId, Slot};

pub use planner::{Move, Plan};
pub use replicas::place_replicas;
pub use slot::{SLOT_COUNT, slot_of, slots};
pub use table::SlotTable;

/// Why a slot table is invalid or cannot be planned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The table must have a shard and an epoch for every slot.
    #[error("a slot table must have {SLOT_COUNT} shards and epochs: shards={shards} epochs={epochs}")]
    WrongLength {
        /// How many shards were given.
        shards: usize,
        /// How many epochs were given.
        epochs: usize,
    },
    /// A slot is owned by a shard that does not exist, or by the meta group.
    #[error("slot is owned by an unknown shard: slot={slot} shard={shard}")]
    UnknownShard {
        /// The slot.
        slot: Slot,
        /// Its owner according to the table.
        shard: ShardId,
    },
    /// Epochs count from 1.
    #[error("slot has no epoch: slot={slot} epoch={epoch}")]
    NoEpoch {
        /// The slot.
        slot: Slot,
        /// Its epoch according to the table.
        epoch: Epoch,
    },
    /// Every slot needs an owner, and each shard must own at least one slot.
    #[error("slots can be assigned to 1 to {SLOT_COUNT} shards: shards={shards}")]
    ShardCount {
        /// How many shards were given.
        shards: usize,
    },
    /// The meta group owns no slots and is not placed by this crate.
    #[error("the meta group cannot own slots")]
    MetaShard,
    /// No two replicas of a shard may be on the same node.
    #[error("each replica of a shard needs a node of its own: replicas={replicas} nodes={nodes}")]
    TooFewNodes {
        /// The replicas of each shard.
        replicas: usize,
        /// How many nodes there are.
        nodes: usize,
    },
    /// A shard without replicas would store nothing.
    #[error("a shard needs at least one replica")]
    NoReplicas,
}
