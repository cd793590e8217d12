//! Backfills the cells of window views, and keeps them equal to their source's table
//! (`docs/internals/adr/0044-window-views.md`).
//!
//! Nodes forward new puts to the cells. Everything else is one [`Repair`] from the table: the backfill, corrections,
//! deletes, loads, reverts and purges. This crate has that protocol, and reads the table through the trait [`Source`].

mod cells;
mod client;
mod events;
mod repair;
mod source;
mod verify;

pub use client::ViewClient;
pub use events::{EventColumns, ViewProgram};
pub use repair::{CONCEALED_REPAIR_ERROR, Repair, RepairOutcome, check_retention};
pub use source::{Offsets, Source, SourceTable, TableEvent, TableState, Visitor, is_after};
pub use verify::Verifier;
