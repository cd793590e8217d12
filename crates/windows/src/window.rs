//! Sawtooth windows: the head of a window slides with the cut-off, and its tail moves in hops.

use granary_types::EventTime;

/// A second in nanoseconds.
pub const SECOND: i64 = 1_000_000_000;
/// A minute in nanoseconds.
pub const MINUTE: i64 = 60 * SECOND;
/// A day in nanoseconds. Every hop divides a day.
pub const DAY: i64 = 1_440 * MINUTE;

const HOPS: [i64; 7] = [SECOND, 10 * SECOND, MINUTE, 10 * MINUTE, 60 * MINUTE, DAY / 4, DAY];

/// A window has at least this many hops, so it is at most 4.2 % too long.
const HOP_COUNT_MIN: i64 = 24;

/// The length and the hop of a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Window {
    pub(crate) length: i64,
    pub(crate) hop: i64,
}

impl Window {
    /// The window of a length, with the largest hop that fits into it 24 times.
    pub fn of(seconds: u32) -> Self {
        let length = i64::from(seconds) * SECOND;
        Self { length, hop: HOPS.into_iter().rfind(|hop| hop * HOP_COUNT_MIN <= length).unwrap_or(SECOND) }
    }

    /// The earliest event time in the window at a cut-off.
    #[inline]
    pub fn tail(self, cut_off: i64) -> i64 {
        self.floor(cut_off - self.length)
    }

    /// The first cut-off at which an event has left the window.
    #[inline]
    pub(crate) fn exit_of(self, time: i64) -> i64 {
        self.floor(time) + self.reach()
    }

    /// The greatest age of an event in the window.
    pub fn reach(self) -> i64 {
        self.length + self.hop
    }

    #[inline]
    pub(crate) fn floor(self, time: i64) -> i64 {
        time - time.rem_euclid(self.hop)
    }
}

/// The years 1679 to 2260. At other times, windows do not fit into 64 bits.
const TIMES: std::ops::Range<i64> = -106_285 * DAY..106_286 * DAY;

/// A time in nanoseconds. `None` outside of the years 1679 to 2260.
#[inline]
pub fn nanos_of(time: EventTime) -> Option<i64> {
    i64::try_from(time.nanos()).ok().filter(|nanos| TIMES.contains(nanos))
}

/// As [`nanos_of`], for microseconds since the Unix epoch and 0 to 999 further nanoseconds.
#[inline]
pub fn nanos_of_parts(micros: i64, nanos: i32) -> Option<i64> {
    let time = micros.checked_mul(1_000)?.checked_add(nanos.into())?;
    (TIMES.contains(&time) && (0..1_000).contains(&nanos)).then_some(time)
}
