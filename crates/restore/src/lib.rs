//! Restores a cluster, its lost shards or a clone from the backup (`docs/internals/adr/0051-backup.md`).
//!
//! [`Restore::plan`] verifies all that is needed, and changes nothing. [`Restore::run`] then takes these steps. It may be
//! killed at any point: the next attempt begins with step 1, or with step 6 if step 5 of a restore in place has ended.
//!
//! 1. The catalog gets the definitions and policies, and empty replicas for the shards.
//! 2. The old cluster is fenced: the warehouse gets its next owner, the old log is closed, and the tables are marked.
//! 3. Each old shard is replayed. Its cells go to the new shards, and the rest of its change log to the tables.
//! 4. The hashes and counts of the new shards must add up to those of the old shards.
//! 5. The shards open for reads.
//! 6. The new shards are backed up, and then accept writes.

mod definitions;
mod kms_keys;
mod plan;
mod proof;
mod request;
mod restore;
mod run;
mod salvage;
mod shards;
mod source;
mod tables;
mod unfinished_jobs;
mod write_ids;

pub use plan::Summary;
pub use proof::{Cells, Proof, TableProof};
pub use request::{CopiedTables, Mode, Request};
pub use restore::Restore;
pub use salvage::{LostWrite, Salvage, SalvagedShard, salvage_directories};
pub use source::Source;
