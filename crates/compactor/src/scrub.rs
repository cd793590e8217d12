//! Slowly reads all tables to find damaged files, and reports what it and `granary offline verify` have found.

use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_offline_store::{Verifications, Warehouse};
use granary_runtime::Runtime;
use granary_types::{FeatureGroup, with_causes};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::tables::FailingTables;

/// How often the stored results are listed, unless scrubs are due more often.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a scrub has failed.
const RETRY_INTERVAL: Duration = Duration::from_mins(10);

/// The task.
#[derive(Debug)]
pub(crate) struct Scrubber {
    pub(crate) runtime: Runtime,
    pub(crate) catalog: watch::Receiver<Arc<CatalogView>>,
    pub(crate) warehouse: Arc<Warehouse>,
    pub(crate) failing: FailingTables,
    /// The time between two scrubs of a table. Zero means that there are none.
    pub(crate) interval: Duration,
}

impl Scrubber {
    /// Never ends.
    pub(crate) async fn run(&self) {
        let due = Mutex::default();
        tokio::join!(self.report(&due), self.scrub(&due));
    }

    fn pause(&self, longest: Duration) -> Duration {
        if self.interval.is_zero() { longest } else { longest.min(self.interval) }
    }

    /// Follows the stored results, and names the tables whose scrub is due.
    async fn report(&self, due: &Mutex<Vec<Arc<FeatureGroup>>>) {
        let mut known = Verifications::default();
        loop {
            self.runtime.sleep(self.pause(REPORT_INTERVAL)).await;
            let updated = self.runtime.run_outside_simulation(self.warehouse.update_verifications(&mut known)).await;
            if let Err(error) = updated {
                tracing::debug!(error = with_causes(&error), "read the results of scrubs");
                continue;
            }
            let catalog = self.catalog.borrow().clone();
            let groups = || catalog.groups_with_versions().filter(|group| group.offline.is_some());
            let damaged = groups().filter_map(|it| Some((it.short_reference(), known.of(it)?.damaged_files.len())));
            self.failing.set_damaged_files(damaged.filter(|(_, files)| *files > 0).collect());
            let is_due = |group: &&Arc<FeatureGroup>| {
                let last_ms = known.of(group).and_then(|it| it.verified_at_ms).unwrap_or(group.created_at_ms);
                Duration::from_millis(self.runtime.now_millis().saturating_sub(last_ms)) >= self.interval
            };
            *due.lock() = groups().filter(is_due).cloned().collect();
        }
    }

    async fn scrub(&self, due: &Mutex<Vec<Arc<FeatureGroup>>>) {
        while !self.interval.is_zero() {
            let (groups, mut has_failed) = (std::mem::take(&mut *due.lock()), false);
            for group in groups {
                if let Err(error) = self.runtime.run_outside_simulation(self.scrub_table(&group)).await {
                    tracing::warn!(
                        group = group.name,
                        error = with_causes(&error),
                        "scrub offline table, retrying later"
                    );
                    has_failed = true;
                }
            }
            // It may have tables that were scrubbed since.
            due.lock().clear();
            self.runtime.sleep(self.pause(if has_failed { RETRY_INTERVAL } else { REPORT_INTERVAL }) * 2).await;
        }
    }

    async fn scrub_table(&self, group: &FeatureGroup) -> Result<(), granary_offline_store::Error> {
        let is_dropped = || self.catalog.borrow().is_dropped(group.id);
        while !is_dropped() && !self.warehouse.scrub(group).await? {}
        Ok(())
    }
}
