//! A sample of the records that this node has served, by which their distribution is compared with that of training.
//!
//! It is only in memory. Each feature group keeps its latest sampled reads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use granary_proto::internal::row_result::Status as RowStatus;
use granary_proto::internal::served_sample_server::ServedSample;
use granary_proto::internal::{ReadServedSampleRequest, ReadServedSampleResponse, RecordKey, RowResult, ServedRecord};
use granary_types::EventTime;
use granary_types::ttl::is_fresh;
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

/// The most records of one group.
const RECORDS_MAX: usize = 2_000;
/// The most bytes of all groups.
const BYTES_MAX: usize = 16 << 20;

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
    /// The bytes and the records of each group, the oldest first.
    by_id: BTreeMap<u32, (usize, VecDeque<ServedRecord>)>,
    bytes: usize,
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
        let first = self.keys_read.fetch_add(keys.len() as u64, Ordering::Relaxed);
        // Not every hundredth key, which would always be the same one of a repeated batch. Multiples of the golden
        // ratio are spread evenly, also among the numbers of any arithmetic sequence.
        let is_chosen = |number: u64| number.wrapping_mul(0x9E37_79B9_7F4A_7C15) / (u64::MAX / 100 + 1) < self.percent;
        (first..)
            .zip(keys)
            .filter(|(number, key)| is_chosen(*number) && !key.is_view)
            .map(|(_, key)| key.clone())
            .collect()
    }

    /// Adds the result of reading a whole record. If the sample is too large, the largest group loses its oldest records.
    pub(crate) fn add(&self, key: &RecordKey, found: &RowResult, read_at_us: i64) {
        if !matches!(found.status(), RowStatus::Found | RowStatus::NotFound) {
            return;
        }
        let look_back = Some(key.look_back_seconds).filter(|seconds| *seconds > 0);
        let is_recent = EventTime::from_parts(found.event_seconds, found.event_nanos)
            .is_ok_and(|time| is_fresh(time, None, look_back, i128::from(read_at_us) * 1_000));
        let row: &[u8] = if is_recent { &found.row } else { &[] };
        // Copies, because both are parts of larger buffers.
        let (record, row) = (Bytes::copy_from_slice(&key.record), Bytes::copy_from_slice(row));
        let served = ServedRecord { record, row, event_seconds: found.event_seconds, read_at_us };
        let mut groups = self.groups.lock();
        groups.bytes += bytes_of(&served);
        let (bytes, records) = groups.by_id.entry(key.feature_group).or_default();
        *bytes += bytes_of(&served);
        records.push_back(served);
        if records.len() > RECORDS_MAX {
            groups.remove_oldest(key.feature_group);
        }
        while groups.bytes > BYTES_MAX {
            let largest = groups.by_id.iter().max_by_key(|(_, (bytes, _))| *bytes).map_or(0, |(id, _)| *id);
            groups.remove_oldest(largest);
        }
    }

    /// Forgets the records of a feature group.
    pub(crate) fn forget(&self, id: u32) {
        let mut groups = self.groups.lock();
        groups.bytes -= groups.by_id.remove(&id).map_or(0, |(bytes, _)| bytes);
    }

    fn of_group(&self, id: u32) -> Vec<ServedRecord> {
        self.groups.lock().by_id.get(&id).map(|(_, records)| records.iter().cloned().collect()).unwrap_or_default()
    }
}

impl Groups {
    fn remove_oldest(&mut self, id: u32) {
        let Some((bytes, records)) = self.by_id.get_mut(&id) else { return };
        let freed = records.pop_front().as_ref().map_or(0, bytes_of);
        (*bytes, self.bytes) = (*bytes - freed, self.bytes - freed);
        if records.len() < records.capacity() / 4 {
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
        Ok(Response::new(ReadServedSampleResponse { records: self.of_group(request.get_ref().feature_group) }))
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
    }

    #[test]
    fn a_record_beyond_the_look_back_counts_as_not_found() {
        let (sample, key) = (ServedRecords::new(1), RecordKey { look_back_seconds: 60, ..RecordKey::default() });
        let found = RowResult { row: vec![1].into(), event_seconds: 100, ..RowResult::default() };
        [160_000_000, 160_000_001].into_iter().for_each(|read_at_us| sample.add(&key, &found, read_at_us));
        assert_eq!(sample.of_group(0).iter().map(|served| served.row.len()).collect::<Vec<_>>(), [1, 0]);
    }

    #[test]
    fn large_records_do_not_displace_those_of_another_group() {
        let sample = ServedRecords::new(1);
        for (feature_group, count, len) in [(1, 2_500, 10), (2, 100, 300_000)] {
            let key = RecordKey { feature_group, ..RecordKey::default() };
            let found = RowResult { row: vec![0; len].into(), ..RowResult::default() };
            (0..count).for_each(|time| sample.add(&key, &found, time));
        }
        assert_eq!((sample.of_group(1).len(), sample.of_group(1)[0].read_at_us), (RECORDS_MAX, 500));
        assert!((50..56).contains(&sample.of_group(2).len()));
    }
}
