//! Trim watermarks: the last trimmed event of each feature group in each stream, as reported by the shards.
//!
//! An event is trimmed only after it was read back from a commit of its group's table (CL-3). A table whose offset of a
//! stream is below the group's watermark has therefore lost data: it was deleted or truncated, or replaced by an older
//! copy. A group without a watermark has nothing to lose yet, because all of its events are still in the change logs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use granary_proto::internal::ReadSegmentsResponse;
use granary_types::{FeatureGroupId, StreamId};
use parking_lot::Mutex;

/// The watermarks that this process has received. They never decrease, so an outdated one is still a lower bound.
/// Clones share their contents.
#[derive(Debug, Default, Clone)]
pub(crate) struct TrimWatermarks(Arc<Mutex<Watermarks>>);

#[derive(Debug, Default)]
struct Watermarks {
    groups: BTreeMap<FeatureGroupId, BTreeMap<StreamId, u64>>,
    /// For each stream: the trimmed sequence up to which the watermarks of all groups are known.
    complete_until: BTreeMap<StreamId, u64>,
}

impl TrimWatermarks {
    /// The trimmed sequence of a stream up to which all watermarks are known. Only higher ones need to be requested.
    pub(crate) fn complete_until(&self, stream: StreamId) -> u64 {
        self.0.lock().complete_until.get(&stream).copied().unwrap_or(0)
    }

    /// Records a replica's response to a request for the watermarks after [`Self::complete_until`].
    pub(crate) fn record(&self, stream: StreamId, response: &ReadSegmentsResponse) {
        let Watermarks { groups, complete_until } = &mut *self.0.lock();
        for trimmed in &response.trimmed_groups {
            let group = groups.entry(FeatureGroupId(trimmed.feature_group)).or_default();
            let watermark = group.entry(stream).or_insert(0);
            *watermark = trimmed.sequence.max(*watermark);
        }
        let complete_until = complete_until.entry(stream).or_insert(0);
        *complete_until = response.trimmed_sequence.max(*complete_until);
    }

    /// The watermarks of a group, which its table's offsets must reach, by stream.
    pub(crate) fn of_group(&self, group: FeatureGroupId) -> BTreeMap<StreamId, u64> {
        self.0.lock().groups.get(&group).cloned().unwrap_or_default()
    }

    /// Whether it is certain that no event of the group was trimmed: each of `streams` has reported its watermarks, and
    /// none of them is the group's.
    pub(crate) fn is_untrimmed(&self, group: FeatureGroupId, mut streams: impl Iterator<Item = StreamId>) -> bool {
        let watermarks = self.0.lock();
        !watermarks.groups.contains_key(&group) && streams.all(|stream| watermarks.complete_until.contains_key(&stream))
    }

    /// The groups that have watermarks.
    pub(crate) fn groups(&self) -> BTreeSet<FeatureGroupId> {
        self.0.lock().groups.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use granary_proto::internal::TrimmedGroup;
    use granary_types::{ClusterId, ShardId};

    use super::*;

    #[test]
    fn a_group_is_known_to_be_untrimmed_only_after_every_stream_has_reported() {
        let stream = |shard| StreamId { cluster: ClusterId(1), shard: ShardId(shard), incarnation: 1 };
        let (streams, watermarks) = ([stream(1), stream(2)], TrimWatermarks::default());
        let is_untrimmed = |group| watermarks.is_untrimmed(FeatureGroupId(group), streams.into_iter());
        assert!(!is_untrimmed(1));
        watermarks.record(stream(1), &ReadSegmentsResponse::default());
        assert!(!is_untrimmed(1), "the other stream may have its watermark");
        let trimmed_groups = vec![TrimmedGroup { feature_group: 2, sequence: 7 }];
        watermarks.record(stream(2), &ReadSegmentsResponse { trimmed_groups, ..Default::default() });
        assert!(is_untrimmed(1) && !is_untrimmed(2));
    }
}
