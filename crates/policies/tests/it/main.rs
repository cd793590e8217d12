//! Tests of authorization.

mod decisions;
