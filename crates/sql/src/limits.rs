//! Limits of what a short statement can make DataFusion plan or compute. Those of its text are in [`crate::parser`].
//!
//! * `expanded_size` refuses a statement whose plan would be far larger than its text.
//! * `inlined_size` bounds the copies that the optimizer makes of conditions.
//! * `schema_limits` refuses too many columns and too large types.
//! * [`values`] refuses computed values that are too large for the memory.

pub(crate) mod expanded_size;
pub(crate) mod inlined_size;
pub(crate) mod schema_limits;
pub mod values;
