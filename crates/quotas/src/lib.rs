//! Rate limiting: counts what each principal uses, and enforces the quotas of the catalog (ADR 52).
//!
//! * A [`Meter`] has the token buckets and the counters of one principal or feature group in one process. A request
//!   only locks its meters for a moment, and never waits for another process.
//! * [`Meters`] has all meters of a process, and reports them to some nodes every second.
//! * The [`Ledger`] of a node divides each quota between the processes by their demand.

mod ledger;
mod ledger_client;
mod memory_budget;
mod meter;
mod meters;
mod metrics;
mod token_bucket;

pub use ledger::Ledger;
pub use memory_budget::{MemoryKind, MemoryReservation};
pub use meter::{Meter, Rate, RunningGuard, Task};
pub use meters::Meters;
