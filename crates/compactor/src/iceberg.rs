//! Publishes Iceberg metadata after the flushes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use granary_offline_store::OfflineTable;
use granary_runtime::Runtime;
use granary_types::{FeatureGroupId, with_causes};
use parking_lot::Mutex;

use crate::metrics::Metrics;
use crate::settings::Settings;
use crate::table_queue::TableQueue;

/// A queue of tables whose newest version may not be published yet, and the task that publishes them.
#[derive(Debug)]
pub(crate) struct IcebergPublisher {
    runtime: Runtime,
    metrics: Metrics,
    interval: Duration,
    in_flight: usize,
    queued: TableQueue,
    /// Tables whose last publication failed, which is logged once.
    failing: Mutex<BTreeSet<FeatureGroupId>>,
}

impl IcebergPublisher {
    pub(crate) fn new(runtime: Runtime, settings: &Settings, metrics: Metrics) -> Self {
        Self {
            runtime,
            metrics,
            interval: settings.iceberg_interval,
            in_flight: settings.tables_in_flight.max(1),
            queued: TableQueue::new(settings.tables_open_max),
            failing: Mutex::default(),
        }
    }

    /// Queues a table's newest version, if it is an Iceberg table.
    pub(crate) fn queue(&self, table: &OfflineTable) {
        if table.group().is_iceberg() {
            self.metrics.iceberg_waiting.set(i64::try_from(self.queued.push(table)).unwrap_or(i64::MAX));
        }
    }

    /// Whether the last publication of a group's table has failed.
    pub(crate) fn is_failing(&self, group: FeatureGroupId) -> bool {
        self.failing.lock().contains(&group)
    }

    /// Publishes the queued tables, each at most once in an interval. Never ends.
    pub(crate) async fn run(&self) {
        loop {
            let queued = self.queued.take_all().await;
            self.metrics.iceberg_waiting.set(0);
            let publications = queued.into_iter().map(|table| self.publish(table));
            stream::iter(publications).buffer_unordered(self.in_flight).collect::<()>().await;
            self.runtime.sleep(self.interval).await;
        }
    }

    async fn publish(&self, mut table: OfflineTable) {
        let published = self.runtime.run_outside_simulation(table.publish_iceberg()).await;
        let (id, name) = (table.group().id, table.group().name.clone());
        match published {
            Ok(number) => {
                if let Some(number) = number {
                    tracing::debug!(group = name, number, "published iceberg metadata");
                    self.metrics.iceberg_published.inc();
                }
                if self.failing.lock().remove(&id) {
                    tracing::info!(group = name, "iceberg metadata is published again");
                }
            }
            Err(error) => {
                self.metrics.iceberg_failures.inc();
                if self.failing.lock().insert(id) {
                    tracing::warn!(
                        group = name,
                        error = with_causes(&error),
                        "publish iceberg metadata, retrying later"
                    );
                } else {
                    tracing::debug!(group = name, error = with_causes(&error), "publish iceberg metadata still fails");
                }
            }
        }
    }
}
