//! Tests of the store through its public API, on a tree that can be damaged and can interrupt writes.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

mod commands;
mod concurrency;
mod costs;
mod damage;
mod dead_cells;
mod deleted_groups;
mod expiry;
mod limits;
mod list;
mod load;
mod model;
mod patches;
mod purity;
mod replay;
mod restore;
mod stamps;
mod tree;
mod updates;
mod views;
