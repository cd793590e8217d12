//! The outcomes of writes in a stream, and why a stream was closed.

use std::ops::RangeInclusive;

use granary_router::Session;
use granary_types::Error;

/// The outcomes of some writes, which are identified by their index in the stream, from 0. Each write has exactly one
/// outcome.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcomes {
    /// The writes that were applied.
    pub written: Vec<RangeInclusive<u64>>,
    /// The writes that are invalid and were not applied, with the reason.
    pub refused: Vec<(u64, Error)>,
    /// The applied writes that did not become the online value, with the newer event time of their record. After a
    /// [hard delete](crate::Delete::hard) with this event time, the record accepts older ones again.
    pub superseded: Vec<(u64, String)>,
    /// The session in which a read sees the applied writes.
    pub session: Session,
}

impl Outcomes {
    /// Whether no write got its outcome, because the cluster holds them back to leave room for other writes.
    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.refused.is_empty()
    }

    /// The number of writes that were applied.
    pub fn written_count(&self) -> u64 {
        self.written.iter().map(|range| range.end() - range.start() + 1).sum()
    }
}

/// Why a connection has ended.
#[derive(Debug)]
pub(crate) struct StreamClosed {
    pub(crate) error: Error,
    /// Whether there was no connection, so that no write can have been applied.
    pub(crate) nothing_sent: bool,
}
