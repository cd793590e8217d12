//! The consumer, which writes the messages of Kafka's topics to feature groups (`docs/internals/adr/0060-sources.md`).
//!
//! A consumer keeps no state. Kafka's consumer group only suggests which consumer reads a partition. The shards decide which
//! consumer may write, and know which messages they have taken. So whatever goes wrong, a consumer gives up its *session* and
//! begins the next session, and each message still takes effect once (SR-1).
//!
//! * `consumer` starts a `runner` for each source, whose `supervisor` runs one `session` after the other.
//! * A session makes a `claim` in all shards, and then writes what the `reader` reads. `lag` measures how far it is behind.
//! * `format` turns messages into JSON, `mapping` turns JSON into the values of features, and `encoder` into writes.
//! * `start` finds the offsets at which a run begins, and `topic_check` notices a topic that was created again.
//! * A message that does not fit is *rejected*. `dead_letter` has its record, `dead_letter_queue` reads these records,
//!   and `replay` tries their messages again, unless `history` knows a later write.
//! * `purges` recognises the messages of purged records, and `dating` says when a message was produced.

mod claim;
mod consumer;
mod context;
mod dating;
mod dead_letter;
mod dead_letter_queue;
mod encoder;
mod format;
mod halt;
mod history;
mod kafka;
mod lag;
mod mapping;
mod metrics;
mod purges;
mod reader;
mod replay;
mod runner;
mod session;
mod start;
mod supervisor;
mod topic_check;

pub use consumer::Consumer;
pub use context::{Context, LoadConnections};
pub use kafka::connection::{Connection, Connections, Registry, Sasl, Secret, Tls};
