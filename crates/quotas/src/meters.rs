//! The meters of a process, and the tasks that give them their quotas and their shares.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ahash::RandomState;
use granary_catalog::{CatalogView, Quotas};
use granary_proto::internal::{DailyUsage, QuotaShare, UsageReport};
use granary_proto::v1::{Quota, QuotaScope, Usage};
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind, FeatureGroupId};
use parking_lot::RwLock;
use prometheus::Registry;
use tokio::sync::watch;

use crate::daily_usage::{OTHERS, UsageTable};
use crate::ledger_client::LedgerClient;
use crate::memory_budget::{MemoryBudget, MemoryKind, MemoryReservation};
use crate::meter::Meter;
use crate::metrics::Metrics;

const INTERVAL: Duration = Duration::from_secs(1);
/// A meter is removed after so many idle intervals.
const IDLE_INTERVALS_MAX: u32 = 300;
/// Further principals without a quota of their own share the meter [`OTHERS`].
const PRINCIPALS_MAX: usize = 2_000;
/// After so many intervals a report has all daily rows, because a node may have been restarted.
const FULL_REPORT_INTERVALS: u32 = 30;

/// The meters of the active principals, and of the feature groups that have a quota.
#[derive(Debug)]
pub struct Meters {
    runtime: Runtime,
    state: RwLock<State>,
    ledger: OnceLock<Arc<LedgerClient>>,
    budgets: [Arc<MemoryBudget>; MemoryKind::LABELS.len()],
}

#[derive(Debug, Default)]
struct State {
    catalog_version: u64,
    quotas: Arc<Quotas>,
    principals: HashMap<String, Arc<Meter>, RandomState>,
    groups: HashMap<String, Arc<Meter>, RandomState>,
    /// The versions of a view share a meter.
    groups_by_id: HashMap<FeatureGroupId, Arc<Meter>, RandomState>,
    /// What the principals run in the cluster. A new meter begins with these counts.
    first_shares: HashMap<String, QuotaShare, RandomState>,
}

impl Meters {
    /// Meters that limit nothing until they are started.
    pub fn new(runtime: &Runtime) -> Arc<Self> {
        Arc::new(Self {
            runtime: runtime.clone(),
            state: RwLock::default(),
            ledger: OnceLock::new(),
            budgets: Default::default(),
        })
    }

    /// Follows the quotas of `catalog`, and reports to its nodes over the connections of `runtime`.
    ///
    /// # Errors
    /// If `registry` has the metrics already.
    pub fn start(
        self: &Arc<Self>,
        runtime: &Runtime,
        mut catalog: watch::Receiver<Arc<CatalogView>>,
        registry: &Registry,
    ) -> prometheus::Result<()> {
        let ledger = Arc::clone(self.ledger.get_or_init(|| Arc::new(LedgerClient::new(runtime, catalog.clone()))));
        let reports = Arc::clone(self).keep_reporting(ledger, Metrics::register(registry)?);
        runtime.background().spawn_until_shutdown("usage-reports", reports);
        let meters = Arc::clone(self);
        catalog.mark_changed();
        runtime.spawn_until_shutdown("quotas", async move {
            while catalog.changed().await.is_ok() {
                let view = Arc::clone(&catalog.borrow_and_update());
                meters.apply(&view);
            }
        });
        Ok(())
    }

    /// Follows the running queries and jobs of all principals, for a process that admits such work. The response to a report
    /// covers only the principals that have already called this process. Never ends.
    pub async fn follow_running_tasks(self: Arc<Self>) {
        let limits_tasks = |quota: &Quota| {
            quota.scope() == QuotaScope::Principal && quota.running_queries.or(quota.running_jobs).is_some()
        };
        loop {
            let is_needed = self.state.read().quotas.all().any(limits_tasks);
            let usage = if is_needed { self.cluster_usage().await.unwrap_or_default() } else { Vec::new() };
            self.set_first_shares(usage);
            self.runtime.sleep(INTERVAL).await;
        }
    }

    fn set_first_shares(&self, cluster_usage: Vec<Usage>) {
        let mut shares = HashMap::default();
        for usage in cluster_usage {
            let (other_queries, other_jobs) = (usage.running_queries, usage.running_jobs);
            if usage.scope() == QuotaScope::Principal && other_queries + other_jobs > 0 {
                shares.insert(usage.name, QuotaShare { fractions: Vec::new(), other_queries, other_jobs });
            }
        }
        self.state.write().first_shares = shares;
    }

    /// An empty reservation in a budget of this process.
    pub fn reservation(&self, kind: MemoryKind, owner: Arc<str>) -> MemoryReservation {
        self.budgets[kind as usize].reservation(owner)
    }

    /// The meter of a principal.
    pub fn of_principal(&self, name: &str) -> Arc<Meter> {
        if let Some(meter) = self.state.read().principals.get(name) {
            return Arc::clone(meter);
        }
        let State { principals, quotas, first_shares, .. } = &mut *self.state.write();
        let has_room = principals.len() < PRINCIPALS_MAX || quotas.get(QuotaScope::Principal, name).is_some();
        let name = if has_room { name } else { OTHERS };
        let meter = principals.entry(name.to_owned()).or_insert_with(|| {
            let meter = Meter::new(QuotaScope::Principal, name);
            meter.set_share(&first_shares.remove(name).unwrap_or_default());
            meter
        });
        meter.set_quota(quotas.of_principal(name), self.runtime.instant());
        Arc::clone(meter)
    }

    /// The meter of a feature group, if the group has a quota.
    pub fn of_group(&self, group: FeatureGroupId) -> Option<Arc<Meter>> {
        self.state.read().groups_by_id.get(&group).cloned()
    }

    /// Gives the meters the quotas of a catalog, unless they have newer quotas.
    pub fn apply(&self, view: &CatalogView) {
        let State { catalog_version, quotas, principals, groups, groups_by_id, .. } = &mut *self.state.write();
        if view.version <= *catalog_version {
            return;
        }
        let now = self.runtime.instant();
        *catalog_version = view.version;
        if **quotas != **view.quotas() {
            *quotas = Arc::clone(view.quotas());
            principals.iter().for_each(|(name, meter)| meter.set_quota(quotas.of_principal(name), now));
            groups.iter().for_each(|(name, meter)| meter.set_quota(quotas.get(meter.scope, name), now));
        }
        groups_by_id.clear();
        for group in view.groups_with_deleted() {
            if let Some(quota) = quotas.get(QuotaScope::FeatureGroup, &group.name) {
                let meter = groups.entry(group.name.clone()).or_insert_with(|| Meter::new(quota.scope(), &group.name));
                meter.set_quota(Some(quota), now);
                groups_by_id.insert(group.id, Arc::clone(meter));
            }
        }
    }

    /// The recent use of all processes.
    ///
    /// # Errors
    /// `Unavailable` if no node responds.
    pub async fn cluster_usage(&self) -> Result<Vec<Usage>, Error> {
        self.ledger.get().ok_or_else(no_ledger)?.usage().await.ok_or_else(no_ledger)
    }

    /// The rows of today and yesterday that the nodes have, of one group or of all. A row can be there in several versions.
    ///
    /// # Errors
    /// `Unavailable` if no node responds.
    pub async fn daily_usage(&self, group: Option<FeatureGroupId>) -> Result<Vec<DailyUsage>, Error> {
        self.ledger.get().ok_or_else(no_ledger)?.daily_usage(group).await.ok_or_else(no_ledger)
    }

    async fn keep_reporting(self: Arc<Self>, ledger: Arc<LedgerClient>, metrics: Metrics) {
        let (process, mut began) = (self.runtime.random_id() as u64, self.runtime.instant());
        let mut daily = UsageTable::default();
        for interval in (0..FULL_REPORT_INTERVALS).cycle() {
            tokio::time::sleep_until(began + INTERVAL).await;
            let changed = self.collect_uses(process, &mut daily);
            let (meters, now) = (self.remove_idle(&metrics), self.runtime.instant());
            let seconds = (now - std::mem::replace(&mut began, now)).as_secs_f64();
            metrics.record_memory(&self.budgets);
            let rows = if interval == 0 { daily.rows().cloned().collect() } else { changed };
            if meters.is_empty() && rows.is_empty() {
                continue;
            }
            let mut report = UsageReport { process, meters: Vec::with_capacity(meters.len()), daily: rows };
            for meter in &meters {
                let (counts, of_meter) = meter.end_interval(seconds, now);
                of_meter.usage.iter().for_each(|usage| metrics.record(counts, usage));
                report.meters.push(of_meter);
            }
            // Without a response, the rates stay as they are, and only the queries and jobs of this process count.
            let mut shares = ledger.report(&report).await.unwrap_or_default().into_iter();
            meters.iter().for_each(|meter| meter.set_share(&shares.next().unwrap_or_default()));
        }
    }

    /// Moves the recent uses of all principals into `daily`, and returns the rows that have changed.
    fn collect_uses(&self, process: u64, daily: &mut UsageTable) -> Vec<DailyUsage> {
        let (now_ms, mut changed) = (self.runtime.now_millis(), Vec::new());
        daily.remove_closed_days(now_ms);
        let principals: Vec<_> = self.state.read().principals.values().cloned().collect();
        for meter in principals {
            let uses = std::mem::take(&mut *meter.uses.lock());
            changed.extend(uses.into_rows(process, meter.name(), now_ms).map(|row| daily.add_own(row)));
        }
        changed
    }

    /// Removes the meters that nothing uses, and returns the other meters.
    fn remove_idle(&self, metrics: &Metrics) -> Vec<Arc<Meter>> {
        let is_idle = |_: &String, meter: &mut Arc<Meter>| {
            Arc::strong_count(meter) == 1
                && (meter.scope == QuotaScope::FeatureGroup || meter.idle_intervals() >= IDLE_INTERVALS_MAX)
        };
        let State { principals, groups, .. } = &mut *self.state.write();
        principals.extract_if(is_idle).chain(groups.extract_if(is_idle)).for_each(|(_, meter)| metrics.remove(&meter));
        principals.values().chain(groups.values()).cloned().collect()
    }
}

fn no_ledger() -> Error {
    Error::new(ErrorKind::Unavailable, "no node has returned the usage")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meter::Task;

    #[tokio::test]
    async fn the_first_task_of_a_principal_counts_the_tasks_of_other_processes() {
        let meters = Meters::new(&Runtime::system());
        let usage = |name: &str, running_queries, running_jobs| Usage {
            name: name.to_owned(),
            running_queries,
            running_jobs,
            ..Usage::default()
        };
        meters.set_first_shares(vec![usage("reader", 1, 0), usage("loader", 0, 1)]);
        let quota = Quota { running_queries: Some(1), running_jobs: Some(1), ..Quota::default() };
        for (name, admitted) in [("reader", [false, true]), ("loader", [true, false]), ("idle", [true, true])] {
            let meter = meters.of_principal(name);
            meter.set_quota(Some(&quota), meters.runtime.instant());
            assert_eq!([Task::Query, Task::Job].map(|task| meter.start(task).is_ok()), admitted, "{name}");
        }
    }
}
