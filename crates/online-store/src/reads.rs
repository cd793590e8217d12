//! Reads of the current state: rows by key, listings of a feature group, and scans for expired records.

pub(crate) mod expiry;
pub(crate) mod get;
pub(crate) mod list;
pub(crate) mod views;
