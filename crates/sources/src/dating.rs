//! When a message was produced, as far as its timestamp and its reading tell. All times are milliseconds since the Unix epoch.

use granary_proto::v1::Source;

/// A timestamp that is further ahead of the consumer's clock does not say when its message was produced.
const CLOCK_SKEW_MS: i64 = 10_000;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Dating {
    /// The message counts as older than all that came after this time.
    pub(crate) latest_ms: i64,
    /// `None` if the timestamp is missing, or was in the future at this reading or at an earlier reading.
    pub(crate) trusted_ms: Option<i64>,
}

impl Dating {
    pub(crate) fn of(timestamp_ms: Option<i64>, read_ms: i64, source: &Source) -> Self {
        Self {
            latest_ms: timestamp_ms.unwrap_or(i64::MAX).min(read_ms),
            trusted_ms: timestamp_ms.filter(|it| !is_in_future(*it, read_ms) && !source.distrusts(*it)),
        }
    }

    /// The earliest and the latest time at which the message may have been produced.
    pub(crate) fn range_ms(self) -> (u64, u64) {
        let latest_ms = self.latest_ms.max(0).cast_unsigned();
        (if self.trusted_ms.is_some() { latest_ms } else { 0 }, latest_ms)
    }

    /// The time from which a write counts as later than the message, in microseconds. The time of the reading would not do,
    /// because a message may have waited in the topic. Every write counts as later than a message from the future.
    pub(crate) fn earliest_us(self) -> i64 {
        self.trusted_ms.filter(|it| *it == self.latest_ms).unwrap_or(0).saturating_mul(1_000)
    }
}

pub(crate) fn is_in_future(timestamp_ms: i64, read_ms: i64) -> bool {
    timestamp_ms > read_ms + CLOCK_SKEW_MS
}
