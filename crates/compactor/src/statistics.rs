//! Keeps the statistics and profiles of all feature groups up to date, and exports drift and expectations as metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_offline_store::{OfflineTable, Warehouse};
use granary_proto::v1::{ExpectationState, FeatureGroupProfile};
use granary_runtime::Runtime;
use granary_statistics::{Profiler, judge_freshness};
use granary_types::{FeatureGroup, FeatureGroupId, with_causes};
use prometheus::Registry;
use tokio::sync::watch;

use crate::Settings;
use crate::metrics::Freshness;
use crate::metrics::StatisticsMetrics;
use crate::tables::refreshed;
use crate::turns::Turns;

/// The pause after a round is at least this many times as long as the round, which bounds its share of a processor.
const PAUSE_PER_WORK: u32 = 10;
/// But a round that has read a long history is not followed by a longer pause than this.
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// The number of features of a group whose drift has a series: those nearest to their thresholds, or furthest above.
const DRIFT_SERIES_MAX: usize = 10;

/// The task that profiles all groups.
#[derive(Debug)]
pub(crate) struct StatisticsCollector {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    warehouse: Arc<Warehouse>,
    profiler: Profiler,
    interval: Duration,
    open_max: usize,
    groups: BTreeMap<FeatureGroupId, GroupState>,
    metrics: StatisticsMetrics,
    freshness: Freshness,
    turns: Turns,
    began_at_ms: u64,
}

/// What is remembered of a group between rounds.
#[derive(Debug, Default)]
struct GroupState {
    table: Option<OfflineTable>,
    fingerprint: u64,
    /// The fingerprint of the table when its load history was last read.
    loads_fingerprint: u64,
    /// Without the features.
    profile: FeatureGroupProfile,
    /// The feature, the source and the value of each series of drift.
    drift: Vec<([String; 2], f64)>,
    drifted_features: usize,
    drifted_by_service: BTreeMap<String, usize>,
    is_failing: bool,
}

impl StatisticsCollector {
    pub(crate) fn new(
        runtime: &Runtime,
        catalog: &watch::Receiver<Arc<CatalogView>>,
        warehouse: &Arc<Warehouse>,
        settings: &Settings,
        freshness: Freshness,
        turns: Turns,
        registry: &Registry,
    ) -> Result<Self, prometheus::Error> {
        Ok(Self {
            profiler: Profiler::new(runtime.clone(), catalog.clone(), Arc::clone(warehouse)),
            runtime: runtime.clone(),
            catalog: catalog.clone(),
            warehouse: Arc::clone(warehouse),
            interval: settings.statistics_interval,
            open_max: settings.tables_open_max,
            groups: BTreeMap::new(),
            metrics: StatisticsMetrics::new(registry)?,
            freshness,
            turns,
            began_at_ms: runtime.now_millis(),
        })
    }

    /// Profiles all groups, again and again. Ends at once if statistics are disabled, and otherwise never.
    pub(crate) async fn run(mut self) {
        let mut pause = self.interval;
        while !self.interval.is_zero() {
            self.runtime.sleep(pause).await;
            let (catalog, began) = (Arc::clone(&self.catalog.borrow()), self.runtime.instant());
            let mut before = std::mem::take(&mut self.groups);
            let groups: Vec<_> = catalog.groups_with_versions().cloned().collect();
            let due: BTreeSet<_> = self.turns.next(&catalog, &groups).iter().map(|group| group.id).collect();
            for group in &groups {
                let mut state = before.remove(&group.id).unwrap_or_default();
                if state.is_failing || due.contains(&group.id) {
                    self.update(group, &mut state).await;
                }
                state.table.take_if(|_| self.groups.len() >= self.open_max);
                self.groups.insert(group.id, state);
            }
            self.export(&catalog);
            let work = self.runtime.instant() - began;
            self.metrics.seconds.inc_by(work.as_secs_f64());
            pause = (PAUSE_PER_WORK * work).min(PAUSE_MAX).max(self.interval);
        }
    }

    async fn update(&self, group: &Arc<FeatureGroup>, state: &mut GroupState) {
        let profile = async {
            state.table = match refreshed(state.table.take()).await? {
                None if group.offline.is_some() => self.warehouse.existing_table(group).await?,
                table => table,
            };
            if let Some(table) = &mut state.table {
                let fingerprint = table.fingerprint().await?;
                if fingerprint != state.loads_fingerprint {
                    self.freshness.loaded(group.id, &table.load_history().await?.loads, self.began_at_ms);
                    state.loads_fingerprint = fingerprint;
                }
            }
            self.profiler.profile_if_changed(group, state.table.clone(), &mut state.fingerprint).await
        };
        let result = profile.await;
        match (std::mem::replace(&mut state.is_failing, result.is_err()), result) {
            (_, Ok(None)) => {}
            (_, Ok(Some(profile))) => {
                (state.drift, state.drifted_features) = (drift_series(&profile), profile.drifted_count());
                state.drifted_by_service = drifted_by_service(&profile);
                state.profile = FeatureGroupProfile { features: Vec::new(), ..profile };
            }
            (was_failing, Err(error)) => {
                self.metrics.failures.inc();
                if !was_failing {
                    tracing::warn!(
                        group = group.short_reference(),
                        error = with_causes(&error),
                        "update statistics, retrying later"
                    );
                }
            }
        }
    }

    /// Replaces all series.
    fn export(&mut self, catalog: &CatalogView) {
        let StatisticsMetrics {
            drift,
            failed_expectations,
            findings,
            service_findings,
            record_age,
            served_age,
            served_missing,
            ..
        } = &self.metrics;
        for gauges in [drift, failed_expectations, findings, service_findings, record_age, served_age, served_missing] {
            gauges.reset();
        }
        for group in catalog.groups_with_versions() {
            let Some(GroupState { profile, drift, drifted_features, drifted_by_service, is_failing, .. }) =
                self.groups.get_mut(&group.id)
            else {
                continue;
            };
            let name = group.short_reference();
            for ([feature, source], ratio) in &*drift {
                self.metrics.drift.with_label_values(&[&name, feature, source]).set(*ratio);
            }
            for (service, count) in &*drifted_by_service {
                service_findings.with_label_values(&[&name, service]).set(*count as f64);
            }
            export_ages(&self.metrics, &name, profile, self.runtime.now_micros());
            judge_freshness(group, profile, self.runtime.now_micros());
            for result in profile.expectations.iter().filter(|result| result.state() != ExpectationState::Unknown) {
                let Some(rule) = group.expectations.list.iter().find(|it| it.text == result.expectation) else {
                    continue;
                };
                let feature = rule.rule.feature().and_then(|it| group.schema.by_ordinal(it)).map_or("", |it| &it.name);
                let series = self.metrics.failed_expectations.with_label_values(&[&name, feature, &rule.text]);
                series.set((result.state() == ExpectationState::Failed).into());
            }
            for (kind, count) in [
                ("drift", *drifted_features),
                ("expectation", profile.failed_count()),
                ("lost_baseline", profile.lost_baselines.len()),
                ("failed_update", usize::from(*is_failing)),
            ] {
                self.metrics.findings.with_label_values(&[&name, kind]).set(count as f64);
            }
        }
    }
}

fn export_ages(metrics: &StatisticsMetrics, group: &str, profile: &FeatureGroupProfile, now_us: i64) {
    for (percent, label) in [(50, "50"), (95, "95")] {
        if let Some(age) = profile.records.as_ref().and_then(|records| records.age_seconds(percent, now_us)) {
            metrics.record_age.with_label_values(&[group, label]).set(age as f64);
        }
        for served in &profile.served {
            if let Some(age) = served.age_percentiles_seconds.get(percent) {
                metrics.served_age.with_label_values(&[group, &served.reader(), label]).set(*age as f64);
            }
        }
    }
    for served in &profile.served {
        metrics
            .served_missing
            .with_label_values(&[group, &served.reader()])
            .set(served.not_found_share + served.expired_share);
    }
}

fn drifted_by_service(profile: &FeatureGroupProfile) -> BTreeMap<String, usize> {
    let mut features = BTreeMap::<_, BTreeSet<_>>::new();
    for feature in &profile.features {
        for drift in &feature.drifts {
            features.entry(&drift.feature_service).or_default().extend(drift.drifted.then_some(&feature.name));
        }
    }
    features.into_iter().map(|(service, features)| (service.clone(), features.len())).collect()
}

fn drift_series(profile: &FeatureGroupProfile) -> Vec<([String; 2], f64)> {
    let mut series = Vec::new();
    for feature in &profile.features {
        for drift in feature.worst_drifts().into_iter().flatten() {
            series.push(([feature.name.as_str(), drift.source()].map(str::to_owned), drift.ratio));
        }
    }
    series.sort_by(|one, other| other.1.total_cmp(&one.1));
    series.truncate(DRIFT_SERIES_MAX);
    series
}
