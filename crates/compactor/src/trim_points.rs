//! Trim points: the last trimmed event of each feature group in each stream, as reported by the shards.
//!
//! An event is trimmed only after it was read back from a commit of its group's table (CL-3). A table whose offset of a
//! stream is below the group's trim point has therefore lost data: it was deleted or truncated, or replaced by an older
//! copy. A group without a trim point has nothing to lose yet, because all of its events are still in the change logs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use granary_proto::internal::ReadSegmentsResponse;
use granary_types::{FeatureGroupId, StreamId};
use parking_lot::Mutex;

/// The trim points that this process has received. They never decrease, so an outdated one is still a lower bound.
/// Clones share their contents.
#[derive(Debug, Default, Clone)]
pub(crate) struct TrimPoints(Arc<Mutex<Reported>>);

#[derive(Debug, Default)]
struct Reported {
    groups: BTreeMap<FeatureGroupId, BTreeMap<StreamId, u64>>,
    /// For each stream: the trimmed sequence up to which the trim points of all groups are known.
    complete_until: BTreeMap<StreamId, u64>,
}

impl TrimPoints {
    /// The trimmed sequence of a stream up to which all trim points are known. Only higher ones need to be requested.
    pub(crate) fn complete_until(&self, stream: StreamId) -> u64 {
        self.0.lock().complete_until.get(&stream).copied().unwrap_or(0)
    }

    /// Records a replica's response to a request for the trim points after [`Self::complete_until`].
    pub(crate) fn record(&self, stream: StreamId, response: &ReadSegmentsResponse) {
        let Reported { groups, complete_until } = &mut *self.0.lock();
        for trimmed in &response.trimmed_groups {
            let group = groups.entry(FeatureGroupId(trimmed.feature_group)).or_default();
            let trim_point = group.entry(stream).or_insert(0);
            *trim_point = trimmed.sequence.max(*trim_point);
        }
        let complete_until = complete_until.entry(stream).or_insert(0);
        *complete_until = response.trimmed_sequence.max(*complete_until);
    }

    /// The trim points of a group, which its table's offsets must reach, by stream.
    pub(crate) fn of_group(&self, group: FeatureGroupId) -> BTreeMap<StreamId, u64> {
        self.0.lock().groups.get(&group).cloned().unwrap_or_default()
    }

    /// Whether it is certain that no event of the group was trimmed: each of `streams` has reported its trim points,
    /// and none of them is the group's.
    pub(crate) fn is_untrimmed(&self, group: FeatureGroupId, mut streams: impl Iterator<Item = StreamId>) -> bool {
        let trim_points = self.0.lock();
        !trim_points.groups.contains_key(&group)
            && streams.all(|stream| trim_points.complete_until.contains_key(&stream))
    }

    /// The groups that have trim points.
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
        let (streams, trim_points) = ([stream(1), stream(2)], TrimPoints::default());
        let is_untrimmed = |group| trim_points.is_untrimmed(FeatureGroupId(group), streams.into_iter());
        assert!(!is_untrimmed(1));
        trim_points.record(stream(1), &ReadSegmentsResponse::default());
        assert!(!is_untrimmed(1), "the other stream may have its trim point");
        let trimmed_groups = vec![TrimmedGroup { feature_group: 2, sequence: 7 }];
        trim_points.record(stream(2), &ReadSegmentsResponse { trimmed_groups, ..Default::default() });
        assert!(is_untrimmed(1) && !is_untrimmed(2));
    }
}
