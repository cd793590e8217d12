//! Building blocks of the engine's crash tests: a replica over the storage engine, assembled like in a node, and the
//! state that it must reach whatever happens to its directory.
//!
//! - [`history`]: the Raft log. Entry `n` is a function of `n`, so the log is not stored, only its length.
//! - [`engine`]: sled, with settings that make a short history use every part of it.
//! - [`replica`]: restores the newest snapshot, replays the log, and then attaches the engine, as `granary_node` does.
//! - [`reads`]: reads all records before, during and after the verification of the engine.
//! - [`oracle`]: the same history without an engine, and without interruptions.
//!
//! Every test checks the same rule (ST-1). After a crash, a power cut or damage, each read of a replica must either be
//! refused, or equal that of a replica that was never interrupted. The exported state must be equal byte for byte.

pub mod engine;
pub mod history;
pub mod oracle;
pub mod reads;
pub mod replica;
