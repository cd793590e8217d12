//! The metadata that follows a table's commits: checkpoints of its Delta log, and Iceberg documents. No flush waits for
//! either. What fails or is skipped is made up for when the table is next written, scanned or maintained.

use std::time::Duration;

use granary_offline_store::OfflineTable;
use granary_runtime::Runtime;
use granary_types::with_causes;

use crate::iceberg::IcebergPublisher;
use crate::metrics::Metrics;
use crate::settings::Settings;
use crate::table_queue::TableQueue;

/// Keeps a table whose checkpoints fail from being tried after every commit.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// The queues of tables whose metadata may be behind, and the tasks that write it.
#[derive(Debug)]
pub(crate) struct MetadataPublisher {
    runtime: Runtime,
    metrics: Metrics,
    pub(crate) iceberg: IcebergPublisher,
    checkpoints: TableQueue,
}

impl MetadataPublisher {
    pub(crate) fn new(runtime: &Runtime, settings: &Settings, metrics: &Metrics) -> Self {
        Self {
            runtime: runtime.clone(),
            metrics: metrics.clone(),
            iceberg: IcebergPublisher::new(runtime.clone(), settings, metrics.clone()),
            checkpoints: TableQueue::new(settings.tables_open_max),
        }
    }

    /// Queues a table's newest version for the metadata that it may lack.
    pub(crate) fn queue(&self, table: &OfflineTable) {
        self.iceberg.queue(table);
        if table.may_need_checkpoint() {
            self.checkpoints.push(table);
        }
    }

    /// Writes the checkpoints of the queued tables, one at a time. Never ends.
    pub(crate) async fn write_checkpoints(&self) {
        loop {
            let mut has_failed = false;
            for mut table in self.checkpoints.take_all().await {
                match self.runtime.run_outside_simulation(table.checkpoint_if_due()).await {
                    Ok(was_due) => self.metrics.checkpoints.inc_by(was_due.into()),
                    // An erasure has replaced the log, which now begins with a checkpoint. The auditor reports a loss.
                    Err(granary_offline_store::Error::LogReplaced { .. }) => {}
                    Err(error) => {
                        has_failed = true;
                        self.metrics.maintenance_failures.inc();
                        tracing::warn!(error = with_causes(&error), table = %table.url(), "checkpoint the table log");
                    }
                }
            }
            if has_failed {
                self.runtime.sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
    }
}
