//! Accessors for the messages about sources.

use std::ops::RangeInclusive;

use granary_types::{Error, EventTime, FeatureGroup, Write};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::internal::{PartitionProgress, PartitionState, ReplayWatch};
use crate::v1::{Source, SourceDefinition, SourceRun, SourceStatus, TimestampRange};

/// Where a source begins to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceStart {
    /// At the oldest message that the topic has.
    Beginning,
    /// After the newest message.
    End,
    /// At the first message with this timestamp or a later one, in milliseconds since the Unix epoch.
    Time(i64),
}

impl SourceStart {
    /// Parses `beginning`, `end`, or a time in ISO 8601.
    ///
    /// # Errors
    /// `Invalid`.
    pub fn parse(text: &str) -> Result<Self, Error> {
        match (text, EventTime::parse_iso(text)) {
            ("beginning", _) => Ok(Self::Beginning),
            ("end", _) => Ok(Self::End),
            (_, Ok(time)) if time.micros() >= 0 => Ok(Self::Time((time.micros() + 999) / 1_000)),
            _ => Err(Error::invalid(format!(
                "a source starts at 'beginning', at 'end', or at a time such as '2026-01-31T08:30:00Z': got {text:?}"
            ))),
        }
    }
}

impl Source {
    /// The definition, which every source of a catalog has.
    pub fn definition(&self) -> &SourceDefinition {
        self.definition.as_ref().expect("the catalog checks that a source has a definition")
    }

    /// The present run, which every source of a catalog has.
    pub fn run(&self) -> &SourceRun {
        self.run.as_ref().expect("the catalog checks that a source has a run")
    }

    /// Whether the source is neither paused nor stopped.
    pub fn is_active(&self) -> bool {
        !self.is_paused && self.stop_reason.is_empty()
    }

    /// What stands for a rejected message of this source in the lists of the purged records of the source's group.
    pub fn hash_of_rejected(&self, message_id: &str) -> u64 {
        xxh3_64_with_seed(message_id.as_bytes(), self.id.into())
    }

    /// Whether `untrusted_timestamps` covers a timestamp.
    pub fn distrusts(&self, timestamp_ms: i64) -> bool {
        self.untrusted_timestamps.iter().any(|it| (it.first_ms..=it.last_ms).contains(&timestamp_ms))
    }
}

impl SourceRun {
    /// The numbers of the runs up to this run in which an offset means the same message as in the run `number`.
    pub fn runs_of_same_topic(&self, number: u32) -> RangeInclusive<u32> {
        let (earlier, later) = self.new_topic_runs.split_at(self.new_topic_runs.partition_point(|it| *it <= number));
        earlier.last().copied().unwrap_or(1)..=later.first().map_or(self.number, |it| it - 1)
    }
}

impl TimestampRange {
    const COUNT_MAX: usize = 64;

    /// Returns at most 64 ascending ranges that cover all given ranges. If there are too many, the smallest gaps are closed.
    pub fn cover(mut ranges: Vec<Self>) -> Vec<Self> {
        ranges.sort_unstable_by_key(|it| it.first_ms);
        ranges.dedup_by(|next, kept| {
            let overlaps = next.first_ms <= kept.last_ms.saturating_add(1);
            if overlaps {
                kept.last_ms = kept.last_ms.max(next.last_ms);
            }
            overlaps
        });
        while ranges.len() > Self::COUNT_MAX {
            let gap = |index: &usize| ranges[*index].first_ms.abs_diff(ranges[index - 1].last_ms);
            let index = (1..ranges.len()).min_by_key(gap).expect("there are many ranges");
            ranges[index - 1].last_ms = ranges.remove(index).last_ms;
        }
        ranges
    }
}

impl SourceDefinition {
    /// The values of `format`.
    pub const FORMATS: [&str; 4] = ["json", "avro", "debezium-json", "debezium-avro"];
    /// The number of recent messages that `max_rejected` refers to.
    pub const RECENT_MESSAGES: u32 = 1_000;
    /// The tables of the variables that are no fields of a message's value.
    pub const METADATA_TABLES: [&str; 2] = ["kafka", "debezium"];

    /// Whether the values are Avro, with the id of their schema in front.
    pub fn is_avro(&self) -> bool {
        self.format.ends_with("avro")
    }

    /// Whether the values are Debezium's envelopes.
    pub fn is_debezium(&self) -> bool {
        self.format.starts_with("debezium")
    }
}

impl SourceStatus {
    /// The values of `state`.
    pub const STATES: [&str; 4] = [Self::RUNNING, Self::WAITING, Self::PAUSED, Self::STOPPED];
    /// All partitions are being read.
    pub const RUNNING: &str = "running";
    /// Not all partitions can be read now. The source continues by itself.
    pub const WAITING: &str = "waiting";
    /// A user has paused the source.
    pub const PAUSED: &str = "paused";
    /// A consumer has stopped the source, which needs a person.
    pub const STOPPED: &str = "stopped";

    /// The state of a source that has a problem, or has none.
    pub fn state_of(source: &Source, has_problem: bool) -> &'static str {
        match () {
            () if !source.stop_reason.is_empty() => Self::STOPPED,
            () if source.is_paused => Self::PAUSED,
            () if has_problem => Self::WAITING,
            () => Self::RUNNING,
        }
    }
}

impl ReplayWatch {
    /// A watch of the versions that some writes to a group would have.
    pub fn of<'a>(group: &FeatureGroup, writes: impl Iterator<Item = &'a Write>) -> Self {
        let is_written = writes.flat_map(Self::keys_of).map(|key| (key, false)).collect();
        Self { feature_group: group.id.0, uses_write_time: group.uses_write_time, is_written, ..Self::default() }
    }

    /// The key of a write's record, and the key of that record with the write's event time. Shards store these keys.
    pub fn keys_of(write: &Write) -> [u64; 2] {
        let of_record = xxh3_64(write.record.as_bytes());
        [of_record, xxh3_64_with_seed(&write.event_time.nanos().to_le_bytes(), of_record)]
    }
}

impl PartitionProgress {
    /// Progress only moves to a higher rank: to a later offset, or to the same offset with its first fingerprint.
    pub fn rank(&self) -> (u64, bool) {
        (self.next_offset, self.last.is_some())
    }
}

impl PartitionState {
    /// The number of the partition.
    pub fn partition(&self) -> u32 {
        self.progress.map_or(0, |it| it.partition)
    }

    /// Each message before this offset was skipped, or is taken by some shard.
    pub fn next_offset(&self) -> u64 {
        self.progress.map_or(0, |it| it.next_offset)
    }

    /// Whether `taken` has an offset.
    pub fn has_taken(&self, offset: u64) -> bool {
        self.taken.get(&(offset / 64)).is_some_and(|word| word >> (offset % 64) & 1 == 1)
    }

    /// Adds an offset to `taken`. Returns whether the offset is new.
    pub fn take(&mut self, offset: u64) -> bool {
        let (word, bit) = (self.taken.entry(offset / 64).or_default(), 1 << (offset % 64));
        std::mem::replace(word, *word | bit) & bit == 0
    }

    /// Adds the offsets that another shard has taken.
    pub fn add_taken(&mut self, other: &Self) {
        other.taken.iter().for_each(|(key, word)| *self.taken.entry(*key).or_default() |= word);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cover_joins_overlapping_ranges_and_closes_the_smallest_gaps() {
        let range = |first_ms, last_ms| TimestampRange { first_ms, last_ms };
        let joined = TimestampRange::cover(vec![range(12, i64::MAX), range(1, 8), range(2, 3), range(9, 10)]);
        assert_eq!(joined, [range(1, 10), range(12, i64::MAX)]);
        let bounded = TimestampRange::cover((1..=66).rev().map(|it| range(it * it + it, it * it + it)).collect());
        assert_eq!((bounded.len(), &bounded[..2]), (64, &[range(2, 12), range(20, 20)][..]));
    }
}
