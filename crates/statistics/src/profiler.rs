//! Updates the statistics of feature groups, and makes their profiles.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use futures::future::BoxFuture;
use granary_catalog::CatalogView;
use granary_offline_store::{OfflineTable, Warehouse};
use granary_proto::internal::{Baseline, Summaries, Summary};
use granary_proto::v1::FeatureGroupProfile;
use granary_runtime::Runtime;
use granary_transport::ChannelPool;
use granary_types::FeatureGroup;
use object_store::ObjectMeta;
use tokio::sync::watch;

use crate::baseline_store::training_set_of;
use crate::profile::Inputs;
use crate::served::ServedSample;
use crate::store::StatisticsStore;
use crate::update::{Statistics, Updater};
use crate::{DAY_US, Error, compute};

/// Features are compared with this many of the newest training sets.
const BASELINES_MAX: usize = 8;
/// Of the events after a training set's last cut-off, the newest days are taken until they have this many puts.
const LATER_PUTS_MIN: u64 = 10_000;
const LATER_DAYS_MAX: usize = 31;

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
    /// By default each feature is compared with the newest training set that has it.
    pub training_set: Option<String>,
    /// In microseconds since the Unix epoch. By default the rows of the 24 hours up to the last write are judged.
    pub written_since_us: Option<i64>,
}

/// The inputs of a profile that are cheap to get.
struct Sources {
    store: StatisticsStore,
    baselines: Vec<ObjectMeta>,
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
            let Sources { baselines, served: ServedSample { records, unreachable_nodes }, .. } = &sources;
            (table.as_ref().map(OfflineTable::version), group.updated_at_ms, unreachable_nodes).hash(&mut hasher);
            (records.len(), records.first().map(|newest| newest.read_at_us)).hash(&mut hasher);
            baselines.iter().for_each(|object| (&object.location, object.last_modified).hash(&mut hasher));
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
        Ok(Sources { baselines: store.list_baselines().await?, store, served })
    }

    async fn profile_of(
        &self,
        group: &Arc<FeatureGroup>,
        table: Option<OfflineTable>,
        sources: Sources,
        options: ProfileOptions,
    ) -> Result<FeatureGroupProfile, Error> {
        let Sources { store, baselines: objects, served } = sources;
        let newest = read_baselines(&store, objects.iter().take(BASELINES_MAX).collect()).await?;
        let mut baselines = newest.clone();
        if let Some(name) = &options.training_set {
            let named = objects.iter().filter(|object| training_set_of(object) == Some(name));
            baselines = read_baselines(&store, named.collect()).await?;
            baselines.first().ok_or_else(|| Error::NoBaseline(name.clone()))?;
        }
        let (mut statistics, mut table) = (Statistics::default(), table.map(|table| table.with_group(group)));
        if let Some(table) = &mut table {
            statistics = Updater { store: &store, table, baselines: &newest }.update().await?;
            if let Some(since_us) = options.written_since_us {
                let updater = Updater { store: &store, table, baselines: &baselines };
                statistics.recent = updater.written_since(since_us, &statistics).await?;
            }
        }
        let mut later_hours = Vec::new();
        for baseline in &baselines {
            later_hours.push(hours_after(&store, &statistics, baseline).await?);
        }
        let (is_chosen, now_us) = (options.written_since_us.is_some(), self.runtime.now_micros());
        let last_erasure = statistics.manifest.last_erasure;
        let inputs = Inputs { group: Arc::clone(group), statistics, baselines, later_hours, served, is_chosen, now_us };
        let profile = compute(&self.runtime, move || inputs.profile()).await?;
        if options == ProfileOptions::default() {
            store.put_profile(profile.clone()).await?;
            // A purge may have ended meanwhile, and this profile may have the values of its record.
            if is_erased_since(table, last_erasure).await || store.list_baselines().await? != objects {
                store.delete_profile().await?;
            }
        }
        Ok(profile)
    }
}

/// Brings the stored statistics of a table up to its newest version.
///
/// # Errors
/// [`Error::Table`].
pub fn update_statistics(store: &StatisticsStore, mut table: OfflineTable) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let baselines =
            read_baselines(store, store.list_baselines().await?.iter().take(BASELINES_MAX).collect()).await?;
        Updater { store, table: &mut table, baselines: &baselines }.update().await.map(drop)
    })
}

/// Whether the table may have another erasure than `known` now.
async fn is_erased_since(table: Option<OfflineTable>, known: u64) -> bool {
    let Some(mut table) = table else { return false };
    table.refresh().await.is_err() || !table.last_erasure().await.is_ok_and(|last| last.unwrap_or(0) == known)
}

/// Leaves out those that were deleted meanwhile. The newest comes first.
async fn read_baselines(store: &StatisticsStore, objects: Vec<&ObjectMeta>) -> Result<Vec<Baseline>, Error> {
    let mut baselines: Vec<Baseline> = Vec::new();
    for object in objects {
        match store.read(object.location.clone()).await {
            Err(Error::Missing(_)) => {}
            baseline => baselines.push(baseline?),
        }
    }
    baselines.sort_by_key(|baseline| std::cmp::Reverse(baseline.created_at_us));
    Ok(baselines)
}

/// The newest hours of event time after a baseline's last cut-off. None if rows were written after the baseline.
async fn hours_after(
    store: &StatisticsStore,
    statistics: &Statistics,
    baseline: &Baseline,
) -> Result<Vec<Summary>, Error> {
    let mut hours: Vec<Summary> = Vec::new();
    if statistics.recent.range(baseline.created_at_us..).any(|(_, period)| period.puts > 0) {
        return Ok(hours);
    }
    let days = statistics.manifest.days.range(baseline.last_cut_off_us.div_euclid(DAY_US)..).rev();
    for day in days.take(LATER_DAYS_MAX).map(|(day, _)| *day).collect::<Vec<_>>() {
        // Another process may have committed these rows, in objects of other names.
        let summaries: Summaries = store.read_named(|manifest| manifest.days.get(&day)).await?;
        hours.extend(summaries.periods.into_iter().filter(|hour| hour.start_us > baseline.last_cut_off_us));
        if hours.iter().map(|hour| hour.puts).sum::<u64>() >= LATER_PUTS_MIN {
            break;
        }
    }
    Ok(hours)
}
