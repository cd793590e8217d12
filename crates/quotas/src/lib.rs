//! Rate limiting: counts what each principal uses, and enforces the quotas of the catalog (ADR 52).
//!
//! * A [`Meter`] has the rate limits and the counters of one principal or feature group in one process. A request
//!   only locks its meters for a moment, and never waits for another process.
//! * [`Meters`] has all meters of a process, and reports them to some nodes every second.
//! * The [`Ledger`] of a node divides each quota between the processes by their demand.
//! * `daily_usage` counts who uses which feature group. These counts take the same way to the nodes.

mod daily_usage;
mod ledger;
mod ledger_client;
mod memory_budget;
mod meter;
mod meters;
mod metrics;
mod rate_limit;

pub use daily_usage::{DAY_MS, DAYS_MAX, GroupUse, OTHERS, names_feature, updated_usage};
pub use ledger::Ledger;
pub use memory_budget::{MemoryKind, MemoryReservation};
pub use meter::{Meter, Rate, RunningGuard, Task};
pub use meters::Meters;
