//! Access policies in Cedar.
//!
//! * [`CedarEngine`] evaluates them for `granary-auth`.
//! * [`policy`] validates them, and [`iam`] translates AWS's policy documents into them.
//!
//! `docs/operations/permissions.md` describes the behaviour.

mod cedar_engine;
mod entities;
pub mod iam;
pub mod policy;

pub use cedar_engine::CedarEngine;
