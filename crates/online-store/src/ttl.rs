//! When a row with a time to live expires.

use granary_row::RowView;
use granary_types::EventTime;
use granary_types::ttl::expires_at;

/// When a record expires, if it has a time to live.
fn expiry_of(event_time: EventTime, row: &[u8]) -> Option<EventTime> {
    RowView::ttl_seconds_of(row).map(|seconds| expires_at(event_time, seconds))
}

/// Whether a time of expiry has passed at `now_nanos` since the Unix epoch.
pub(crate) fn has_passed(expiry: EventTime, now_nanos: u64) -> bool {
    expiry.nanos() <= i128::from(now_nanos)
}

/// Whether a record has expired at `now_nanos` since the Unix epoch.
pub(crate) fn is_expired(event_time: EventTime, row: &[u8], now_nanos: u64) -> bool {
    expiry_of(event_time, row).is_some_and(|expiry| has_passed(expiry, now_nanos))
}
