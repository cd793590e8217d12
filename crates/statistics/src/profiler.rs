//! Updates the statistics of feature groups, and makes their profiles.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use futures::future::BoxFuture;
use granary_catalog::CatalogView;
use granary_offline_store::{OfflineTable, Warehouse};
use granary_proto::v1::FeatureGroupProfile;
use granary_runtime::Runtime;
use granary_transport::ChannelPool;
use granary_types::FeatureGroup;
use granary_types::expectation::Rule;
use object_store::path::Path;
use tokio::sync::watch;

use crate::baselines::{Baseline, Reader, baselines, readers};
use crate::freshness::RecordLister;
use crate::profile::ProfileBuilder;
use crate::scan::EARLIER;
use crate::served::ServedSample;
use crate::store::StatisticsStore;
use crate::update::{Statistics, Updater};
use crate::{Error, compute};

/// The ages of online records that can change without their table are sampled again after this time.
const RECORD_AGES_INTERVAL_MS: u64 = 300_000;

/// Makes profiles of the groups in a catalog.
#[derive(Debug)]
pub struct Profiler {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    warehouse: Arc<Warehouse>,
    channels: ChannelPool,
}

/// What a profile compares. With the defaults, it is stored for [`StatisticsStore::profile`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProfileOptions {
    /// By default the group is compared with the baselines of all feature services.
    pub training_set: Option<String>,
    /// In microseconds since the Unix epoch. See [`granary_proto::v1::ProfileRequest::written_since_us`].
    pub written_since_us: Option<i64>,
}

/// The inputs of a profile that are cheap to get.
struct Sources {
    store: StatisticsStore,
    baselines: Vec<Baseline>,
    readers: Vec<Reader>,
    /// The objects of the samples of training sets; empty without baselines.
    samples: BTreeSet<Path>,
    served: ServedSample,
}

impl Profiler {
    /// Connects to the nodes when it first needs them.
    pub fn new(runtime: Runtime, catalog: watch::Receiver<Arc<CatalogView>>, warehouse: Arc<Warehouse>) -> Self {
        Self {
            channels: ChannelPool::new(
                &runtime,
                granary_transport::Settings::default(),
                granary_catalog::watch::own_cluster(&catalog),
            ),
            runtime,
            catalog,
            warehouse,
        }
    }

    /// Brings the statistics of a group up to the newest version of its table, if it has one, and makes its profile.
    ///
    /// # Errors
    /// [`Error::NoBaseline`], [`Error::Table`].
    pub fn profile<'a>(
        &'a self,
        group: &'a Arc<FeatureGroup>,
        table: Option<OfflineTable>,
        options: ProfileOptions,
    ) -> BoxFuture<'a, Result<FeatureGroupProfile, Error>> {
        Box::pin(async move { self.profile_of(group, table, self.sources(group).await?, options).await })
    }

    /// Like [`Self::profile`] with the default options. Returns `None` if nothing has changed since the call that has left
    /// `fingerprint`.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub fn profile_if_changed<'a>(
        &'a self,
        group: &'a Arc<FeatureGroup>,
        table: Option<OfflineTable>,
        fingerprint: &'a mut u64,
    ) -> BoxFuture<'a, Result<Option<FeatureGroupProfile>, Error>> {
        Box::pin(async move {
            let (sources, mut hasher) = (self.sources(group).await?, DefaultHasher::new());
            let Sources { baselines, readers, samples, served: ServedSample { records, unreachable_nodes }, .. } =
                &sources;
            (table.as_ref().map(OfflineTable::version), group.updated_at_ms, unreachable_nodes).hash(&mut hasher);
            (records.len(), records.first().map(|newest| newest.read_at_us)).hash(&mut hasher);
            (baselines, readers, samples).hash(&mut hasher);
            if group.offline.is_none()
                || group.expectations.list.iter().any(|it| matches!(it.rule, Rule::RecordAge(..)))
            {
                (self.runtime.now_millis() / RECORD_AGES_INTERVAL_MS).hash(&mut hasher);
            }
            if hasher.finish() == *fingerprint && sources.store.has_profile().await? {
                return Ok(None);
            }
            let profile = self.profile_of(group, table, sources, ProfileOptions::default()).await?;
            *fingerprint = hasher.finish();
            Ok(Some(profile))
        })
    }

    /// Makes the nodes forget what they have served of a group. Those that do not respond keep their sample.
    pub async fn forget_served(&self, group: &FeatureGroup) {
        let catalog = Arc::clone(&self.catalog.borrow());
        ServedSample::forget(&self.channels, &catalog, group).await;
    }

    async fn sources(&self, group: &FeatureGroup) -> Result<Sources, Error> {
        let (store, catalog) = (StatisticsStore::new(&self.warehouse, group)?, Arc::clone(&self.catalog.borrow()));
        let served = ServedSample::collect(&self.runtime, &self.channels, &catalog, group).await;
        let (baselines, readers) = (baselines(&catalog, group), readers(&catalog, group));
        let samples = if baselines.is_empty() { BTreeSet::new() } else { store.list_samples().await? };
        Ok(Sources { store, baselines, readers, samples, served })
    }

    async fn profile_of(
        &self,
        group: &Arc<FeatureGroup>,
        table: Option<OfflineTable>,
        sources: Sources,
        options: ProfileOptions,
    ) -> Result<FeatureGroupProfile, Error> {
        let Sources { store, mut baselines, readers, samples, served } = sources;
        let baseline_times_us = baselines.iter().map(|baseline| baseline.created_at_us).collect();
        if let Some(name) = &options.training_set {
            let created_at_us = store.sample(name).await?.ok_or_else(|| Error::NoBaseline(name.clone()))?.created_at_us;
            baselines = vec![Baseline { training_set: name.clone(), created_at_us, ..Baseline::default() }];
        }
        let mut table = table.map(|table| table.with_group(group));
        let (statistics, since_us) = match &mut table {
            Some(table) => of_period(Updater { store: &store, table, baseline_times_us }, &baselines, &options).await?,
            None => Default::default(),
        };
        let (is_chosen, last_erasure) = (options.written_since_us.is_some(), statistics.manifest.last_erasure);
        let builder = ProfileBuilder {
            group: Arc::clone(group),
            statistics,
            served,
            readers,
            since_us,
            is_chosen,
            compared: BTreeMap::new(),
        };
        let profile = self.build(builder, &store, baselines).await?;
        if options == ProfileOptions::default() {
            store.put_profile(profile.clone()).await?;
            // A purge may have ended meanwhile, and this profile may have the values of its record.
            if is_erased_since(table, last_erasure).await
                || (!samples.is_empty() && store.list_samples().await? != samples)
            {
                store.delete_profile().await?;
            }
        }
        Ok(profile)
    }

    async fn build(
        &self,
        mut builder: ProfileBuilder,
        store: &StatisticsStore,
        baselines: Vec<Baseline>,
    ) -> Result<FeatureGroupProfile, Error> {
        let mut lost_baselines = Vec::new();
        for baseline in baselines {
            match store.sample(&baseline.training_set).await?.filter(|it| it.created_at_us == baseline.created_at_us) {
                Some(sample) => {
                    builder = compute(&self.runtime, move || builder.add_baseline(&baseline, &sample).map(|()| builder))
                        .await?
                }
                None => lost_baselines.push(baseline.training_set),
            }
        }
        lost_baselines.dedup();
        let catalog = Arc::clone(&self.catalog.borrow());
        let now_nanos = self.runtime.now_nanos();
        let records = RecordLister { channels: &self.channels, catalog: &catalog, group: &builder.group, now_nanos }
            .sample()
            .await;
        let now_us = self.runtime.now_micros();
        compute(&self.runtime, move || Ok(FeatureGroupProfile { lost_baselines, ..builder.finish(records, now_us)? }))
            .await
    }
}

/// Updates the stored statistics, and returns statistics for the period that a profile is about, with the start of that period.
async fn of_period(
    mut updater: Updater<'_>,
    baselines: &[Baseline],
    options: &ProfileOptions,
) -> Result<(Statistics, i64), Error> {
    let mut statistics = updater.update().await?;
    let horizon_us = statistics.recent.range(EARLIER + 1..).next().map_or(EARLIER + 1, |(start_us, _)| *start_us);
    let oldest_us = baselines.first().map(|baseline| baseline.created_at_us.max(horizon_us));
    let has_later_puts =
        |time_us: &i64| statistics.recent.values().any(|it| it.puts > 0 && it.last_write_us >= *time_us);
    let since_us = options.written_since_us.or(oldest_us.filter(has_later_puts));
    if let Some(since_us) = since_us.filter(|_| *options != ProfileOptions::default()) {
        updater.baseline_times_us = oldest_us.map(|_| since_us).into_iter().collect();
        updater.read_again(since_us.max(EARLIER + 1), &mut statistics).await?;
    }
    Ok((statistics, since_us.unwrap_or(horizon_us).max(EARLIER + 1)))
}

/// Brings the stored statistics of a table up to its newest version.
///
/// # Errors
/// [`Error::Table`].
pub fn update_statistics(store: &StatisticsStore, mut table: OfflineTable) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        // A manifest that cannot be read is replaced, and the next profile adds the baselines again.
        let baseline_times_us = store.read_manifest().await.unwrap_or_default().baseline_times_us;
        Updater { store, table: &mut table, baseline_times_us }.update().await.map(drop)
    })
}

/// Whether the table may have another erasure than `known` now.
async fn is_erased_since(table: Option<OfflineTable>, known: u64) -> bool {
    let Some(mut table) = table else { return false };
    table.refresh().await.is_err() || !table.last_erasure().await.is_ok_and(|last| last.unwrap_or(0) == known)
}
