//! A cache of the stored profiles and of the measured skew, by which a list of many groups does not wait for the object store.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use granary_query::{GuardedQueryService, StoredProfile, StoredSkew};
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
    query: GuardedQueryService,
    runtime: Runtime,
    entries: Arc<Mutex<HashMap<FeatureGroupId, Entry>>>,
    /// Held by the one task that reads.
    reading: Arc<tokio::sync::Mutex<()>>,
}

struct Entry {
    read_at: Instant,
    profile: Option<StoredProfile>,
    skew: Option<StoredSkew>,
}

impl Profiles {
    pub(crate) fn new(query: GuardedQueryService, runtime: Runtime) -> Self {
        Self { query, runtime, entries: Arc::default(), reading: Arc::default() }
    }

    /// For each group its profile, or `None` if it has none or that cannot be read.
    pub(crate) async fn of(&self, groups: &[Arc<FeatureGroup>]) -> Vec<Option<StoredProfile>> {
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

    /// The skew of a serving log that was among the groups of [`Self::of`].
    pub(crate) fn skew(&self, log: &FeatureGroup) -> Option<StoredSkew> {
        let now = self.runtime.instant();
        self.entries.lock().get(&log.id).filter(|entry| now - entry.read_at < USABLE_FOR)?.skew.clone()
    }

    /// Reads the whole profile of a group.
    pub(crate) async fn read(&self, group: &FeatureGroup) -> Result<Option<StoredProfile>, Error> {
        let profile = self.query.stored_profile(group).await?;
        let skew = if group.serving_log.is_some() { self.query.stored_skew(group).await? } else { None };
        let entry =
            Entry { read_at: self.runtime.instant(), profile: profile.as_ref().map(StoredProfile::reduced), skew };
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
