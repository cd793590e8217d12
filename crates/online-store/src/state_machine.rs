//! The replicated state machine: what a committed entry does to the state of a replica.

pub(crate) mod apply;
mod apply_views;
pub(crate) mod control;
pub(crate) mod dedup;
pub(crate) mod deleted_groups;
pub(crate) mod group_cells;
pub(crate) mod load;
pub(crate) mod outbox;
pub(crate) mod record;
mod replay_watches;
pub(crate) mod restore;
pub(crate) mod slots;
pub(crate) mod sources;
pub(crate) mod views;
mod write;
