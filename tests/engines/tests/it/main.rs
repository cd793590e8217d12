//! The crash tests of the storage engine; the library's documentation explains them.
//!
//! `GRANARY_CRASHES` multiplies the number of kills, power cuts and corruptions. `GRANARY_SEED` sets the first seed,
//! which every test prints.

mod conformance;
mod corruption;
mod disk_errors;
mod kill;
mod power_cut;
mod process;
mod repair;
mod support;
