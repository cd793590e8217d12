//! Metrics of each feature group's freshness: the time from a write to its commit, and the newest event time.

use std::collections::BTreeMap;
use std::sync::Arc;

use granary_offline_store::{LoadState, OfflineRow, Operation, PastLoad};
use granary_types::FeatureGroupId;
use parking_lot::Mutex;
use prometheus::{HistogramOpts, HistogramVec, IntGaugeVec, Opts, Registry};

use super::registered;

/// The number of groups with series of their own. The oldest groups have them.
const GROUPS_MAX: usize = 1_000;
/// The label of further groups, and of deleted ones. No group can have this name.
const OTHER_GROUPS: &str = "(other)";
/// The objective of an alert must be one of these.
const SECONDS: [f64; 9] = [1.0, 5.0, 10.0, 15.0, 30.0, 60.0, 300.0, 900.0, 3_600.0];

/// The metrics. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Freshness {
    delay: HistogramVec,
    newest_event: IntGaugeVec,
    labels: Arc<Mutex<BTreeMap<FeatureGroupId, String>>>,
}

/// The times of the rows of a commit, in microseconds since the Unix epoch.
#[derive(Debug)]
pub(crate) struct RowTimes {
    invoked_at_us: Vec<i64>,
    newest_event_us: Option<i64>,
}

impl RowTimes {
    pub(crate) fn of(rows: &[OfflineRow]) -> Self {
        // Neither the marks of expired records nor one event in the future may hide that a producer has stopped.
        let puts = rows.iter().filter(|row| matches!(row.operation, Operation::Put));
        Self {
            invoked_at_us: rows.iter().map(|row| row.invoked_at_us).collect(),
            newest_event_us: puts.map(|row| row.event_time.micros().min(row.invoked_at_us)).max(),
        }
    }
}

impl Freshness {
    pub(super) fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let delay = HistogramOpts::new(
            "granary_compactor_commit_delay_seconds",
            "Time from the arrival of a write at a router to its commit to the offline table",
        );
        let newest_event = Opts::new(
            "granary_compactor_newest_event_timestamp_seconds",
            "Newest event time of the puts and online loads since this process began, at most their write time",
        );
        Ok(Self {
            delay: registered(registry, HistogramVec::new(delay.buckets(SECONDS.to_vec()), &["feature_group"])?)?,
            newest_event: registered(registry, IntGaugeVec::new(newest_event, &["feature_group"])?)?,
            labels: Arc::default(),
        })
    }

    /// Gives these groups series, and removes those of all others.
    pub(crate) fn set_groups(&self, groups: BTreeMap<FeatureGroupId, String>) {
        let groups: BTreeMap<_, _> = groups.into_iter().take(GROUPS_MAX).collect();
        let mut labels = self.labels.lock();
        for (_, name) in labels.iter().filter(|(id, _)| !groups.contains_key(*id)) {
            // An error means that it had no value.
            let _ = self.delay.remove_label_values(&[name]);
            let _ = self.newest_event.remove_label_values(&[name]);
        }
        // Shown from the beginning on, so that the first commit is seen as an increase.
        for name in groups.values() {
            self.delay.with_label_values(&[name]);
        }
        *labels = groups;
    }

    /// Records a commit to the table of `group`.
    pub(crate) fn committed(&self, group: FeatureGroupId, times: &RowTimes, now_us: i64) {
        let labels = self.labels.lock();
        let name = labels.get(&group).map(String::as_str);
        let delay = self.delay.with_label_values(&[name.unwrap_or(OTHER_GROUPS)]).local();
        for invoked_at_us in &times.invoked_at_us {
            // A router's clock may be ahead.
            let micros = u64::try_from(now_us.saturating_sub(*invoked_at_us)).unwrap_or(0);
            delay.observe(std::time::Duration::from_micros(micros).as_secs_f64());
        }
        delay.flush();
        drop(labels);
        self.raise_newest_event(group, times.newest_event_us);
    }

    /// Records the online loads of a group that were committed since a time. Their rows pass no change log.
    pub(crate) fn loaded(&self, group: FeatureGroupId, loads: &[PastLoad], since_ms: u64) {
        let online = loads.iter().filter(|it| it.state != LoadState::CompleteOffline && it.loaded_at_ms >= since_ms);
        self.raise_newest_event(
            group,
            online.filter_map(|it| Some(it.newest_event_us?.min(it.write_times_us.end))).max(),
        );
    }

    fn raise_newest_event(&self, group: FeatureGroupId, newest_us: Option<i64>) {
        if let Some((name, newest_us)) = self.labels.lock().get(&group).zip(newest_us) {
            let newest = self.newest_event.with_label_values(&[name]);
            newest.set(newest.get().max(newest_us / 1_000_000));
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus::core::Collector;

    use super::*;

    #[test]
    fn series_are_bounded_and_removed_with_their_group() {
        let freshness = Freshness::register(&Registry::new()).expect("registered");
        let series = |metric: &dyn Collector| metric.collect()[0].get_metric().len();
        freshness.set_groups((0..1_500).map(|id| (FeatureGroupId(id), format!("group-{id}"))).collect());
        let times = RowTimes { invoked_at_us: vec![1], newest_event_us: Some(1) };
        for id in 0..1_500 {
            freshness.committed(FeatureGroupId(id), &times, 2);
        }
        assert_eq!((series(&freshness.delay), series(&freshness.newest_event)), (GROUPS_MAX + 1, GROUPS_MAX));
        assert_eq!(freshness.delay.with_label_values(&[OTHER_GROUPS]).get_sample_count(), 500);

        // A new group with the name of a deleted one starts from nothing.
        freshness.set_groups([(FeatureGroupId(2_000), "group-0".to_owned())].into());
        assert_eq!((series(&freshness.delay), series(&freshness.newest_event)), (2, 0));
        assert_eq!(freshness.delay.with_label_values(&["group-0"]).get_sample_count(), 0);
    }
}
