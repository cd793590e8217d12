//! A cache of the stored profiles, by which a list of many groups does not wait for the object store.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use granary_proto::v1::FeatureGroupProfile;
use granary_query::QueryService;
use granary_runtime::{Runtime, TaskKind};
use granary_types::{Error, FeatureGroup, FeatureGroupId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// An older entry is read again in the background.
const FRESH_FOR: Duration = Duration::from_secs(10);
/// A page waits until an older entry is read again, but not longer than the second time.
const USABLE_FOR: Duration = Duration::from_mins(2);
const WAIT_MAX: Duration = Duration::from_secs(3);
const READS_IN_FLIGHT: usize = 16;

/// The profiles of the groups in the catalog, with only what a list shows of their features. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Profiles {
    query: QueryService,
    runtime: Runtime,
    entries: Arc<Mutex<HashMap<FeatureGroupId, Entry>>>,
    /// Held by the one task that reads.
    reading: Arc<tokio::sync::Mutex<()>>,
}

struct Entry {
    read_at: Instant,
    profile: Option<Arc<FeatureGroupProfile>>,
}

impl Profiles {
    pub(crate) fn new(query: QueryService, runtime: Runtime) -> Self {
        Self { query, runtime, entries: Arc::default(), reading: Arc::default() }
    }

    /// For each group its profile, or `None` if it has none or that cannot be read.
    pub(crate) async fn of(&self, groups: &[Arc<FeatureGroup>]) -> Vec<Option<Arc<FeatureGroupProfile>>> {
        if !self.older_than(USABLE_FOR, groups).is_empty() {
            let read = async { self.read_all(groups, self.reading.lock().await).await };
            // What was read until then is kept.
            tokio::time::timeout(WAIT_MAX, read).await.ok();
        } else if !self.older_than(FRESH_FOR, groups).is_empty()
            && let Ok(guard) = Arc::clone(&self.reading).try_lock_owned()
        {
            let (profiles, groups) = (self.clone(), groups.to_vec());
            self.runtime.spawn(
                TaskKind::Request,
                "read profiles",
                async move { profiles.read_all(&groups, guard).await },
            );
        }
        let (entries, now) = (self.entries.lock(), self.runtime.instant());
        let usable =
            |group: &Arc<FeatureGroup>| entries.get(&group.id).filter(|entry| now - entry.read_at < USABLE_FOR);
        groups.iter().map(|group| usable(group)?.profile.clone()).collect()
    }

    /// Reads the whole profile of a group.
    pub(crate) async fn read(&self, group: &FeatureGroup) -> Result<Option<FeatureGroupProfile>, Error> {
        let profile = self.query.statistics(group)?.profile().await?;
        let entry = Entry { read_at: self.runtime.instant(), profile: profile.as_ref().map(reduced).map(Arc::new) };
        self.entries.lock().insert(group.id, entry);
        Ok(profile)
    }

    fn older_than(&self, age: Duration, groups: &[Arc<FeatureGroup>]) -> Vec<Arc<FeatureGroup>> {
        let (entries, now) = (self.entries.lock(), self.runtime.instant());
        groups
            .iter()
            .filter(|group| entries.get(&group.id).is_none_or(|entry| now - entry.read_at >= age))
            .cloned()
            .collect()
    }

    async fn read_all(&self, groups: &[Arc<FeatureGroup>], _guard: impl Send) {
        let catalog = self.query.catalog();
        self.entries.lock().retain(|id, _| {
            catalog.group_by_id(*id).is_some_and(|group| catalog.group(&group.reference()) == Some(group))
        });
        let outdated = self.older_than(FRESH_FOR, groups);
        let reads: Vec<_> = outdated.iter().map(|group| self.read(group)).collect();
        stream::iter(reads).buffer_unordered(READS_IN_FLIGHT).count().await;
    }
}

/// Leaves out the distributions, except for the share of nulls in what is written.
fn reduced(profile: &FeatureGroupProfile) -> FeatureGroupProfile {
    let features = profile.features.iter().map(|feature| granary_proto::v1::FeatureProfile {
        name: feature.name.clone(),
        written: feature.written.as_ref().map(|it| granary_proto::v1::Distribution {
            null_share: it.null_share,
            is_sample: it.is_sample,
            ..Default::default()
        }),
        training_set: feature.training_set.clone(),
        written_drift: feature.written_drift,
        served_drift: feature.served_drift,
        ..Default::default()
    });
    let (feature_group, expectations) = (profile.feature_group.clone(), profile.expectations.clone());
    FeatureGroupProfile {
        feature_group,
        features: features.collect(),
        expectations,
        unreachable_nodes: Vec::new(),
        ..*profile
    }
}
