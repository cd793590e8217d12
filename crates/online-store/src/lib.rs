//! The store of one replica of a shard (the online store): a state machine to which committed entries are applied.
//!
//! [`ShardStore::apply`] is a pure function of state and entry. It decides which shard owns a slot, recognises retries,
//! resolves old against new values with `granary_types::Cell`, and appends to the change log. It reads no clock and no
//! random numbers, and does not wait for the disk: it writes into a bounded memtable, and one background thread, the
//! checkpointer, moves the rows from there into the engine's tree.
//!
//! The store is not durable by itself: the Raft log and the snapshot files are, and the tree is a copy that can be
//! rebuilt. It knows neither the network nor consensus: `granary-node` adapts it to `granary_consensus::StateMachine`.
//!
//! There are two kinds of state:
//!
//! | state | stored in | after a restart it is at |
//! |---|---|---|
//! | control: slots, stamps, recent writes, write timestamps, deleted groups, views, change log | memory, snapshots | the newest snapshot's index S |
//! | rows: the cells | memtable, row cache, tree, snapshots | the tree's marker N, N >= S; some rows may be later |
//!
//! So during a replay the rows may be **ahead** of the control state. That is correct because merging a cell is
//! idempotent, and because no effect on the control state depends on a row, with one exception: whether a hard delete
//! was stale. A cell therefore remembers its latest resets (`cell.rs` has the format), from which the original decision
//! is read.
//!
//! Invariants kept here: ON-1, CL-1, CL-2, CL-3 (with the offset that the caller passes), RG-1 (by epoch, at apply),
//! RG-2, ST-1.

mod change_log;
mod error;
mod inner;
mod reads;
mod settings;
mod snapshot;
mod state_digest;
mod state_hash;
mod state_machine;
mod storage;
mod store;

pub use change_log::{ChangeLogStatus, OpenSegment, Pressure, decode_segment};
pub use error::Error;
pub use reads::expiry::{ExpiredRecord, ScanPage};
pub use reads::get::RequestedKey;
pub use reads::views::{OutboxPage, OutboxStatus};
pub use settings::Settings;
pub use snapshot::writer::PinnedSnapshot;
pub use state_digest::StateDigest;
#[doc(hidden)]
pub use state_machine::dedup::DedupWindow;
pub use state_machine::deleted_groups::DeletedGroupsStatus;
pub use state_machine::outbox::outbox_bytes_max;
pub use state_machine::update::MergeResult;
pub use state_machine::views::OpenView;
pub use storage::checkpointer::Progress;
pub use storage::checkpointer::thread::CheckpointerThread;
pub use storage::recovery::Recovery;
pub use store::{ShardStore, Status};
