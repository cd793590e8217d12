//! Tests of the query service through gRPC, with a warehouse in a temporary directory.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

mod fixture;
mod imported_rows;
mod join_function;
mod offline_wait;
mod point_in_time;
mod sorted_join;
mod sql;
mod sqllogictest;
mod time_travel;
mod training_set;
mod trino;
mod unix_seconds;
mod valid_rows;
