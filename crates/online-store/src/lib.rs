//! The store of one replica of a shard (the online store): a state machine to which committed entries are applied.
//!
//! [`ShardStore::apply`] is a pure function of state and entry. It decides which shard owns a slot, recognises retries,
//! resolves old against new values with `granary_types::Cell`, and appends to the change log. It reads no clock and no
//! random numbers, and does not wait for the disk: it writes into a bounded memtable, and one background thread, the
//! checkpointer, moves the rows from there into SSTables and into the engine's tree.
//!
//! The store is not durable by itself: the Raft log and the snapshots are, with the SSTables that they refer to. After a
//! restart, the store has exactly the state of a snapshot, and the Raft log is applied from there. The store knows
//! neither the network nor consensus: `granary-node` adapts it to `granary_consensus::StateMachine`.
//!
//! | state | stored in |
//! |---|---|
//! | control: slots, stamps, recent writes, deleted groups, views, change log | memory, snapshots |
//! | rows: the cells | memtable, row cache, SSTables, and the engine's tree unless they came from a bulk load |
//!
//! Invariants kept here: ON-1, CL-1, CL-2, CL-3 (with the offset that the caller passes), RG-1 (by epoch, at apply),
//! RG-2, ST-1.

mod change_log;
mod checkpointer;
mod error;
mod inner;
mod reads;
mod settings;
mod snapshot;
mod state_digest;
mod state_machine;
mod storage;
mod store;
mod ttl;
mod v12;
mod v12_merge;

pub use change_log::{ChangeLogStatus, OpenSegment, Pressure, decode_segment};
pub use checkpointer::Progress;
pub use checkpointer::thread::CheckpointerThread;
pub use error::Error;
pub use reads::expiry::{ExpiredRecord, ScanPage, SweepPlan, SweepSettings, SweptGroup};
pub use reads::get::RequestedKey;
pub use reads::views::{OutboxPage, OutboxStatus};
pub use settings::Settings;
pub use snapshot::{ExportedCell, PinnedSnapshot};
pub use state_digest::StateDigest;
#[doc(hidden)]
pub use state_machine::dedup::DedupWindow;
pub use state_machine::deleted_groups::DeletedGroupsStatus;
pub use state_machine::load::check_piece;
pub use state_machine::outbox::outbox_bytes_max;
pub use state_machine::restore::check_restore_piece;
pub use state_machine::sources::merge_partition_states;
pub use state_machine::views::OpenView;
pub use storage::row_cache::RowCache;
pub use store::{EngineState, ShardStore, Status};
