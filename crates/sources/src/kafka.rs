//! All that calls librdkafka. Its calls block, so they run on threads of their own.

pub(crate) mod connection;
pub(crate) mod member;
pub(crate) mod partitions;
mod topic_id;

use granary_types::{Error, ErrorKind};
use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A message of a topic.
#[derive(Debug, Clone, Default)]
pub(crate) struct Message {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    /// Milliseconds since the Unix epoch.
    pub(crate) timestamp_ms: Option<i64>,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    /// The id of the broker that has served the message; `None` for a stored message.
    pub(crate) broker: Option<i32>,
}

impl Message {
    /// The shards store this hash, so it must never change.
    pub(crate) fn hash(&self) -> u64 {
        let add = |hash, part: &Option<Vec<u8>>| xxh3_64_with_seed(part.as_deref().unwrap_or_default(), hash);
        [&self.key, &self.value].into_iter().fold(self.timestamp_ms.unwrap_or(0).cast_unsigned(), add)
    }

    pub(crate) fn byte_len(&self) -> usize {
        [&self.key, &self.value].into_iter().flatten().map(Vec::len).sum()
    }
}

/// Keeps the last error of a client with its reason. A call that fails often says no more than that it has timed out.
#[derive(Debug, Default)]
struct LastError(Mutex<String>);

impl LastError {
    fn record(&self, error: &KafkaError, reason: &str) {
        tracing::debug!(%error, reason, "librdkafka reports an error");
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::AllBrokersDown) {
            reason.clone_into(&mut self.0.lock());
        }
    }

    fn explain(&self, what: &str, error: impl std::fmt::Display) -> Error {
        let last = self.0.lock();
        let last = if last.is_empty() { String::new() } else { format!("; the last error was: {last}") };
        Error::new(ErrorKind::Unavailable, format!("{what}: {error}{last}"))
    }

    fn clear(&self) {
        self.0.lock().clear();
    }
}

/// The status of a source has the errors that matter, so librdkafka's log is only for debugging.
fn log(level: RDKafkaLogLevel, facility: &str, message: &str) {
    tracing::debug!(?level, facility, message);
}

/// Starts a thread that the process does not wait for, because closing a client can take long while the brokers are away.
#[expect(clippy::disallowed_methods, reason = "the simulation has no Kafka")]
pub(crate) fn spawn_thread(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    spawned.map(drop).map_err(|error| Error::new(ErrorKind::Overloaded, format!("start a thread: {error}")))
}
