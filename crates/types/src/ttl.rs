//! Time to live (TTL) and look-back: for how long after its event time a record is returned.
//!
//! Routers apply [`is_fresh`] when they read, because apply never reads a clock. Point-in-time joins apply the same
//! function at each cut-off (TS-1).

use crate::{Error, EventTime};

/// The unit of a [`Ttl`]: those of SageMaker's `TtlDuration`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TtlUnit {
    /// 1 s.
    Seconds,
    /// 60 s.
    Minutes,
    /// 3,600 s.
    Hours,
    /// 86,400 s.
    Days,
    /// 604,800 s.
    Weeks,
}

/// A time to live. It keeps the unit that the caller gave, because `DescribeFeatureGroup` returns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ttl {
    /// The unit.
    pub unit: TtlUnit,
    /// The number of units, at least 1.
    pub value: u32,
}

impl Ttl {
    /// A time to live of `value` units.
    ///
    /// # Errors
    /// `Invalid` for zero.
    pub fn new(unit: TtlUnit, value: u32) -> Result<Self, Error> {
        if value == 0 {
            return Err(Error::invalid("a time to live is at least 1"));
        }
        Ok(Self { unit, value })
    }

    /// The shortest time to live of at least `seconds`.
    pub fn at_least(seconds: u64) -> Self {
        match u32::try_from(seconds) {
            Ok(seconds) => Self { unit: TtlUnit::Seconds, value: seconds.max(1) },
            Err(_) => Self { unit: TtlUnit::Hours, value: seconds.div_ceil(3_600).try_into().unwrap_or(u32::MAX) },
        }
    }

    /// The time to live in seconds.
    pub fn seconds(self) -> u64 {
        let unit = match self.unit {
            TtlUnit::Seconds => 1,
            TtlUnit::Minutes => 60,
            TtlUnit::Hours => 3_600,
            TtlUnit::Days => 86_400,
            TtlUnit::Weeks => 604_800,
        };
        u64::from(self.value) * unit
    }
}

/// The time at which a record with this event time and time to live expires, at most [`EventTime::MAX`].
pub fn expires_at(event_time: EventTime, ttl_seconds: u64) -> EventTime {
    let nanos = event_time.nanos() + i128::from(ttl_seconds) * 1_000_000_000;
    EventTime::from_nanos(nanos).unwrap_or(EventTime::MAX)
}

/// Whether a read at `read_nanos` since the Unix epoch returns a record with this event time.
///
/// A record of 12:00 with a TTL of one hour is returned until just before 13:00. With a look-back of one hour it is
/// returned up to and including 13:00.
pub fn is_fresh(
    event_time: EventTime,
    expires_at: Option<EventTime>,
    look_back_seconds: Option<u64>,
    read_nanos: i128,
) -> bool {
    expires_at.is_none_or(|end| read_nanos < end.nanos())
        && look_back_seconds
            .is_none_or(|seconds| read_nanos - event_time.nanos() <= i128::from(seconds) * 1_000_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_to_live_must_count_from_the_event_time() {
        let event_time = EventTime::parse_iso("2024-01-01T00:00:00.5Z").expect("valid");
        let ttl = Ttl::new(TtlUnit::Weeks, 1).expect("positive");
        assert_eq!(expires_at(event_time, ttl.seconds()).to_string(), "2024-01-08T00:00:00.500Z");
        assert_eq!(expires_at(EventTime::MAX, 1), EventTime::MAX);
        assert!(Ttl::new(TtlUnit::Days, 0).is_err());
    }
}
