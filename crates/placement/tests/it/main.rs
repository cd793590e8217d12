//! Tests of the placement rules through their public interface.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

mod planner;
mod rebalancer;
mod replicas;
mod slots;
