//! The compactor: reads the shards' change logs and writes each event into the offline tables exactly once.
//!
//! It is crash-only: it keeps nothing on disk and may be killed at any point. One round is:
//!
//! 1. read sealed segments from any replica of each shard, and wait until the backup has them (BK-1);
//! 2. for each table with events among them, read the streams' offsets *from the table*, and drop committed events;
//! 3. write Parquet files, then commit them together with the new offsets, which fails if an offset has changed;
//! 4. read the offsets back from the table, and only then acknowledge the events to the shards, which trim their logs.
//!
//! CP-1 therefore holds whichever process dies, and at any time. Two compactors at once are safe, only wasteful: one of
//! them commits. The other sees that an offset has changed, drops what it has read, and starts again. If the outcome of
//! a commit is unknown, it is looked up in the table, and the commit is never repeated blindly. Every error is handled
//! in the same way: drop what was read, back off, and start again from the offsets.
//!
//! A replica that does not respond is no such error. Another one is asked at once, buffered events stay and are flushed
//! in time, and the compactor backs off from the node.
//!
//! The offset of a stream in a table means that the table holds every event of its feature group up to that sequence
//! number. It is the number of the group's last event in a flush, so a group without events has no commits. The shard's
//! trimmed sequence says how far all tables together hold the stream (CL-3).
//!
//! A table that was deleted, truncated, or replaced by an older copy must not silently start again. The shards know the
//! last trimmed event of each feature group. A table whose offset is lower has lost data. It is not written to
//! ([`Error::DataLoss`]) until it is restored, or an operator accepts the loss (`granary-jobs`). Tables without
//! new events are checked in turn.
//!
//! Other tasks run next to the rounds and do not delay them. They store the catalog, audit the tables, write
//! checkpoints of their logs, publish Iceberg metadata, create the tables of new Iceberg groups, import files that
//! other programs wrote into the tables' directories, maintain and scrub the tables, and keep their statistics.
//! The requests that these tasks make do not grow with the number of shards or of commits
//! (`docs/performance.md`).
//!
//! This is not the compaction of an LSM tree: the storage engines do that themselves. Also not here: the format of the
//! tables (`granary-offline-store`).

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests run in real time"))]

mod audit;
mod backup;
mod catalog_copies;
mod change_log_consumer;
mod change_log_reader;
mod commit;
mod decode;
mod error;
mod external_files;
mod failpoint;
mod flush;
mod flush_requests;
mod iceberg;
mod maintenance;
mod metadata;
mod metrics;
mod run;
mod scrub;
mod settings;
mod statistics;
mod table_creator;
mod table_queue;
mod tables;
mod trim_points;
mod turns;

pub use backup::{backup_repository, backup_settings, check_kms_keys};
pub use decode::decode_known;
pub use error::Error;
pub use failpoint::{Failpoint, FailpointHook};
pub use run::Compactor;
pub use settings::Settings;
