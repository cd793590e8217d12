//! Keeps a replay from replacing a write that it has not seen (`docs/internals/adr/0060-sources.md`).
//!
//! A replay names the versions that it wants to write, and then reads both stores. The stores have every write from before that
//! moment, and the watch notes every write after it.

use std::collections::BTreeMap;
use std::sync::Arc;

use granary_proto::internal::{ReplayWatch, SourceOffset};
use granary_types::{FeatureGroupId, Write, WriteKind};

/// At most one watch for each source. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplayWatches(BTreeMap<u32, Arc<ReplayWatch>>);

impl ReplayWatches {
    /// Changes nothing if the source has a watch.
    pub(crate) fn begin(&mut self, source: u32, partition: u32, watch: &ReplayWatch) {
        self.0.entry(source).or_insert_with(|| Arc::new(ReplayWatch { source, partition, ..watch.clone() }));
    }

    pub(crate) fn end(&mut self, source: u32, partition: u32) {
        self.0.retain(|_, watch| (watch.source, watch.partition) != (source, partition));
    }

    pub(crate) fn remove(&mut self, source: u32) {
        self.0.remove(&source);
    }

    /// Whether this is the write of a replay, and might replace a write or a load that has come during the watch.
    pub(crate) fn is_overtaken(&self, write: &Write, message: Option<&SourceOffset>) -> bool {
        let watch = message.and_then(|it| self.0.get(&it.source)).filter(|it| is_own(it, message));
        watch.filter(|it| it.feature_group == write.group.0).is_some_and(|watch| {
            watch.has_load || ReplayWatch::keys_of(write).iter().any(|key| watch.is_written.get(key) == Some(&true))
        })
    }

    /// Notes an accepted write. A hard delete and a revert compete with every version of their record.
    pub(crate) fn note_write(&mut self, write: &Write, message: Option<&SourceOffset>, is_revert: bool) {
        let is_expiry = matches!(write.kind, WriteKind::Expiry { .. });
        for watch in self.of_group(write.group).filter(|it| !is_expiry && !is_own(it, message)) {
            let [of_record, of_version] = ReplayWatch::keys_of(write);
            let is_whole = watch.uses_write_time || is_revert || write.kind == WriteKind::HardDelete;
            let key = if is_whole { of_record } else { of_version };
            if watch.is_written.get(&key) == Some(&false) {
                Arc::make_mut(watch).is_written.insert(key, true);
            }
        }
    }

    pub(crate) fn note_load(&mut self, group: FeatureGroupId) {
        self.of_group(group).filter(|it| !it.has_load).for_each(|watch| Arc::make_mut(watch).has_load = true);
    }

    pub(crate) fn from_wire(watches: Vec<ReplayWatch>) -> Self {
        Self(watches.into_iter().map(|watch| (watch.source, Arc::new(watch))).collect())
    }

    pub(crate) fn to_wire(&self) -> Vec<ReplayWatch> {
        self.0.values().map(|watch| ReplayWatch::clone(watch)).collect()
    }

    fn of_group(&mut self, group: FeatureGroupId) -> impl Iterator<Item = &mut Arc<ReplayWatch>> {
        self.0.values_mut().filter(move |watch| watch.feature_group == group.0)
    }
}

fn is_own(watch: &ReplayWatch, message: Option<&SourceOffset>) -> bool {
    message.is_some_and(|it| (it.source, it.partition) == (watch.source, watch.partition))
}
