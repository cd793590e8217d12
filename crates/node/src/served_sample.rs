//! A sample of the records that this node has served, by which their distribution is compared with that of training.
//!
//! It is only in memory. Each reader of a feature group keeps its latest sampled reads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use granary_proto::internal::RowStatus;
use granary_proto::internal::served_sample_server::ServedSample;
use granary_proto::internal::{ReadServedSampleRequest, ReadServedSampleResponse, RecordKey, RowResult, ServedRecord};
use granary_row::PatchedRow;
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

/// The most records of one reader of a group.
const RECORDS_MAX: usize = 2_000;
/// The most bytes of all groups.
const BYTES_MAX: usize = 16 << 20;
/// A reader is forgotten after a day without reads.
const IDLE_US_MAX: i64 = 86_400_000_000;

/// The sampled reads of a node.
#[derive(Debug)]
pub(crate) struct ServedRecords {
    percent: u64,
    /// Counts the keys of all reads.
    keys_read: AtomicU64,
    groups: Mutex<Groups>,
}

#[derive(Debug, Default)]
struct Groups {
    /// By group and reader. None is empty.
    samples: BTreeMap<(u32, u32), Sample>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Sample {
    /// The oldest first.
    records: VecDeque<ServedRecord>,
    bytes: usize,
    dropped_until_us: Option<i64>,
}

impl ServedRecords {
    pub(crate) fn new(percent: u32) -> Self {
        Self { percent: percent.into(), keys_read: AtomicU64::new(0), groups: Mutex::default() }
    }

    /// The keys of a read that belong into the sample.
    pub(crate) fn choose(&self, keys: &[RecordKey]) -> Vec<RecordKey> {
        if self.percent == 0 {
            return Vec::new();
        }
        let reads = |key: &RecordKey| 1 + key.repeats as usize;
        let first = self.keys_read.fetch_add(keys.iter().map(reads).sum::<usize>() as u64, Ordering::Relaxed);
        // Not every hundredth key, which would always be the same one of a repeated batch. Multiples of the golden
        // ratio are spread evenly, also among the numbers of any arithmetic sequence.
        let is_chosen = |number: u64| number.wrapping_mul(0x9E37_79B9_7F4A_7C15) / (u64::MAX / 100 + 1) < self.percent;
        (first..)
            .zip(keys.iter().flat_map(|key| std::iter::repeat_n(key, reads(key))))
            .filter(|(number, key)| is_chosen(*number) && !key.is_view)
            .map(|(_, key)| key.clone())
            .collect()
    }

    /// Adds the result of reading a whole record. If the sample is too large, the largest reader loses its oldest records.
    pub(crate) fn add(&self, key: &RecordKey, found: &RowResult, read_at_us: i64) {
        if !matches!(found.status(), RowStatus::Found | RowStatus::NotFound) {
            return;
        }
        let Ok((put_time, patches)) = found.events() else { return };
        let (values, is_found) =
            (PatchedRow { put_time, patches: &patches, row: &found.row }, found.status() == RowStatus::Found);
        // What the router passes on, as far as this node's clock can tell.
        let look_back_seconds = Some(key.look_back_seconds).filter(|seconds| *seconds > 0);
        let Ok(row) = values.served(look_back_seconds, i128::from(read_at_us) * 1_000, |_| false) else { return };
        let served = ServedRecord {
            // Copies, because both are parts of larger buffers.
            record: Bytes::copy_from_slice(&key.record),
            row: Bytes::copy_from_slice(row.as_deref().unwrap_or_default()),
            event_seconds: values.event_time().seconds(),
            read_at_us,
            reader: key.reader,
            is_expired: found.details().expired || is_found && row.is_none(),
        };
        let (mut groups, id) = (self.groups.lock(), (key.feature_group, key.reader));
        groups.bytes += bytes_of(&served);
        let sample = groups.samples.entry(id).or_default();
        sample.bytes += bytes_of(&served);
        sample.records.push_back(served);
        if sample.records.len() > RECORDS_MAX {
            groups.remove_oldest(id);
        }
        while groups.bytes > BYTES_MAX {
            let largest = groups.samples.iter().max_by_key(|(_, sample)| sample.bytes).map_or(id, |(id, _)| *id);
            groups.remove_oldest(largest);
        }
    }

    /// Forgets the records of a feature group.
    pub(crate) fn forget(&self, id: u32) {
        self.groups.lock().remove_samples(id, |_| true);
    }

    fn of_group(&self, id: u32) -> ReadServedSampleResponse {
        let (mut groups, mut response) = (self.groups.lock(), ReadServedSampleResponse::default());
        let newest_us = groups.samples.values().map(Sample::last_read_us).max().unwrap_or(0);
        groups.remove_samples(id, |sample| sample.last_read_us() < newest_us - IDLE_US_MAX);
        for ((_, reader), sample) in groups.samples.range((id, 0)..=(id, u32::MAX)) {
            response.records.extend(sample.records.iter().cloned());
            response.dropped_until_us.extend(sample.dropped_until_us.map(|time_us| (*reader, time_us)));
        }
        response
    }
}

impl Sample {
    fn last_read_us(&self) -> i64 {
        self.records.back().map_or(0, |served| served.read_at_us)
    }
}

impl Groups {
    fn remove_samples(&mut self, group: u32, is_removed: impl Fn(&Sample) -> bool) {
        let removed = self.samples.extract_if((group, 0)..=(group, u32::MAX), |_, sample| is_removed(sample));
        self.bytes -= removed.map(|(_, sample)| sample.bytes).sum::<usize>();
    }

    fn remove_oldest(&mut self, id: (u32, u32)) {
        let Some(Sample { records, bytes, dropped_until_us }) = self.samples.get_mut(&id) else { return };
        let oldest = records.pop_front().expect("no sample is empty");
        (*bytes, self.bytes) = (*bytes - bytes_of(&oldest), self.bytes - bytes_of(&oldest));
        *dropped_until_us = Some(oldest.read_at_us);
        if records.is_empty() {
            self.samples.remove(&id);
        } else if records.len() < records.capacity() / 4 {
            records.shrink_to_fit();
        }
    }
}

fn bytes_of(served: &ServedRecord) -> usize {
    size_of::<ServedRecord>() + served.record.len() + served.row.len()
}

#[tonic::async_trait]
impl ServedSample for ServedRecords {
    async fn read_served_sample(
        &self,
        request: Request<ReadServedSampleRequest>,
    ) -> Result<Response<ReadServedSampleResponse>, Status> {
        Ok(Response::new(self.of_group(request.get_ref().feature_group)))
    }

    async fn forget_served_sample(
        &self,
        request: Request<ReadServedSampleRequest>,
    ) -> Result<Response<ReadServedSampleResponse>, Status> {
        self.forget(request.get_ref().feature_group);
        Ok(Response::new(ReadServedSampleResponse::default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_of_a_repeated_batch_is_chosen_about_equally_often() {
        let keys: Vec<_> = (0..100).map(|slot| RecordKey { slot, ..RecordKey::default() }).collect();
        let (sample, mut chosen) = (ServedRecords::new(1), [0; 100]);
        (0..10_000).flat_map(|_| sample.choose(&keys)).for_each(|key| chosen[key.slot as usize] += 1);
        assert!(chosen.iter().all(|count| (90..=110).contains(count)), "{chosen:?}");
        assert_eq!([0, 100].map(|percent| ServedRecords::new(percent).choose(&keys).len()), [0, 100]);
        assert_eq!(ServedRecords::new(100).choose(&[RecordKey { repeats: 6, ..RecordKey::default() }]).len(), 7);
    }

    #[test]
    fn a_record_beyond_the_look_back_counts_as_not_found() {
        let (sample, key) = (ServedRecords::new(1), RecordKey { look_back_seconds: 60, ..RecordKey::default() });
        let found = RowResult { row: vec![1].into(), event_seconds: 100, ..RowResult::default() };
        [160_000_000, 160_000_001].into_iter().for_each(|read_at_us| sample.add(&key, &found, read_at_us));
        assert_eq!(sample.of_group(0).records.iter().map(|served| served.row.len()).collect::<Vec<_>>(), [1, 0]);
    }

    #[test]
    fn large_records_do_not_displace_those_of_another_group() {
        let sample = ServedRecords::new(1);
        for (feature_group, count, len) in [(1, 2_500, 10), (2, 100, 300_000)] {
            let key = RecordKey { feature_group, ..RecordKey::default() };
            let found = RowResult { row: vec![0; len].into(), ..RowResult::default() };
            (0..count).for_each(|time| sample.add(&key, &found, time));
        }
        assert_eq!((sample.of_group(1).records.len(), sample.of_group(1).dropped_until_us[&0]), (RECORDS_MAX, 499));
        assert!((50..56).contains(&sample.of_group(2).records.len()));
    }
}
