//! Tests of authentication.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

mod credentials;
