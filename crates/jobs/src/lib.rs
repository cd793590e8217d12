//! Jobs: the operations that change the offline tables for a user (`docs/internals/adr/0036-jobs.md`).
//!
//! * `service` has the gRPC service ([`JobService`]).
//! * `load`, `purge`, `drop_group`, `revert`, `optimize` and `vacuum` each check a request, and return an `Operation`.
//! * `bulk` brings the rows of loads and runs into the online store.
//! * `backup` waits for the continuous backup, and erases from it.
//! * `purged_records` tells sources which records were purged.
//! * `retention` and `data_loss` have the calls that are one commit, and no job.
//! * `views` backfills, repairs and verifies window views.
//! * `runs` makes the runs of scheduled views, and `scheduler` starts a job when some are due.
//! * `runner` runs an operation as a job, and `takeover` continues the jobs of processes that have died.
//! * `job` is what an operation sees of its job: it reports progress there, and asks whether it may begin its change.
//! * `store` keeps the jobs in the warehouse, so that every process knows all of them.
//!
//! Reverts write through the router that they are given. Operations read through a handle of the query service.

mod backup;
mod bulk;
mod cloning;
mod context;
mod data_loss;
mod drop_group;
mod dropped_groups;
mod error;
mod horizons;
mod job;
mod load;
mod metrics;
mod operation;
mod optimize;
mod overlap;
mod permissions;
mod purge;
mod purged_records;
mod quotas;
mod retention;
mod retry;
mod revert;
mod runner;
mod runs;
mod scheduler;
mod service;
mod settings;
mod store;
mod takeover;
mod vacuum;
mod verify_table;
mod views;

pub use cloning::{WritingJobs, copy_running_jobs, writing_jobs};
pub use context::{Context, DocumentEraser, ErasedDocuments};
pub use service::JobService;
pub use settings::Settings;

use error::Error;
