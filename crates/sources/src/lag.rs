//! The lag of one partition, in messages and in time.
//!
//! The time comes from the moments at which the end of the partition was seen to pass an offset. The timestamps of messages
//! would not do, because producers choose them. They only estimate the age of a backlog from before the first sample.

use std::collections::VecDeque;

use granary_proto::internal::PartitionProgress;
use granary_proto::v1::SourcePartition;
use tokio::time::Instant;

/// With more marks, the newest are combined, so the lag is too high for a while when a consumer catches up.
const MARKS_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct PartitionLag {
    pub(crate) progress: PartitionProgress,
    end: Option<u64>,
    /// The end in the first sample.
    backlog_end: u64,
    /// The timestamp of the last message that was written, in milliseconds since the Unix epoch.
    last_timestamp_ms: Option<i64>,
    /// The ends that the progress has not reached, the oldest first.
    marks: VecDeque<Mark>,
    complete_at: Option<Instant>,
}

#[derive(Debug)]
struct Mark {
    end: u64,
    first_seen: Instant,
    last_seen: Instant,
}

impl PartitionLag {
    /// Records that the partition had no message from `end` on, at or after an instant.
    pub(crate) fn observe_end(&mut self, end: u64, at: Instant) {
        if self.end.replace(end).is_none() {
            self.backlog_end = end;
        }
        let is_full = self.marks.len() >= MARKS_MAX;
        match self.marks.back_mut().filter(|last| is_full || last.end >= end) {
            Some(last) => (last.end, last.last_seen) = (end.max(last.end), at),
            None => self.marks.push_back(Mark { end, first_seen: at, last_seen: at }),
        }
        self.set_progress(self.progress, None);
    }

    /// The progress goes back after a restore.
    pub(crate) fn set_progress(&mut self, progress: PartitionProgress, timestamp_ms: Option<i64>) {
        self.complete_at = self.complete_at.filter(|_| progress.next_offset >= self.progress.next_offset);
        (self.progress, self.last_timestamp_ms) = (progress, timestamp_ms.or(self.last_timestamp_ms));
        while let Some(reached) = self.marks.pop_front_if(|mark| mark.end <= progress.next_offset) {
            self.complete_at = Some(reached.last_seen);
        }
    }

    /// `now_ms` is the time since the Unix epoch.
    pub(crate) fn report(&self, now: Instant, now_ms: u64) -> SourcePartition {
        let age_ms = |at: Instant| now.saturating_duration_since(at).as_millis() as u64;
        let PartitionProgress { partition, next_offset, .. } = self.progress;
        let of_backlog = self
            .last_timestamp_ms
            .filter(|_| next_offset < self.backlog_end)
            .map(|ms| now_ms.saturating_sub(ms.max(0) as u64));
        SourcePartition {
            partition,
            consumer: String::new(),
            next_offset,
            end_offset: self.end.map(|end| end.max(next_offset)),
            lag_ms: self.marks.front().map_or(0, |mark| age_ms(mark.first_seen).max(of_backlog.unwrap_or(0))),
            complete_age_ms: self.complete_at.map(age_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_lag_is_the_age_of_the_oldest_message_that_is_not_written() {
        let (start, mut lag) = (granary_runtime::Runtime::system().instant(), PartitionLag::default());
        for (second, end) in [(0, 5), (1, 5), (2, 9), (3, 9), (4, 20)] {
            lag.observe_end(end, start + Duration::from_secs(second));
        }
        let mut at_second_10 = |next_offset, timestamp_ms| {
            lag.set_progress(PartitionProgress { next_offset, ..Default::default() }, Some(timestamp_ms));
            let report = lag.report(start + Duration::from_secs(10), 70_000);
            (report.lag_ms, report.complete_age_ms)
        };
        assert_eq!(at_second_10(2, 40_000), (30_000, None), "a backlog from before the first sample");
        assert_eq!(at_second_10(6, 0), (8_000, Some(9_000)), "the producer's old timestamp does not count");
        assert_eq!(at_second_10(20, 0), (0, Some(6_000)));
        assert_eq!(at_second_10(19, 0).1, None, "after a restore");
    }
}
