//! Compactor settings.

use std::time::Duration;

use granary_runtime::Backoff;

use crate::failpoint::{Failpoint, FailpointHook};

/// Settings of a compactor.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The longest time for which an event waits for others that are written with it.
    pub flush_interval: Duration,
    /// Events of this total size are written at once, however recent they are. Bounds the memory for buffered events:
    /// each stream may use an equal share of it, and one segment more.
    pub flush_bytes: usize,
    /// The pause before the change logs are read again when they had nothing new.
    pub poll_interval: Duration,
    /// Timeout of a call to a node. After a fifth of it, a read is sent to another replica as well.
    pub call_timeout: Duration,
    /// The number of tables that are written at the same time.
    pub tables_in_flight: usize,
    /// The number of table handles that are kept open, each with the list of its table's files.
    pub tables_open_max: usize,
    /// The interval at which one of the tables is checked for data loss, whether or not it has new events. The tables
    /// take turns.
    pub audit_interval: Duration,
    /// The interval at which each table's directory is listed for files that other programs wrote. Zero means never.
    pub external_files_scan_interval: Duration,
    /// The interval at which tables are rewritten and vacuumed, and their retention is applied. Zero means never.
    pub maintenance_interval: Duration,
    /// The time between two scrubs of a table. Zero means never.
    pub scrub_interval: Duration,
    /// The shortest time between two updates of the statistics of features. Zero means that there are none.
    pub statistics_interval: Duration,
    /// The shortest time between two Iceberg metadata documents of one table.
    pub iceberg_interval: Duration,
    /// The first pause after a failure. It doubles with each further failure, up to `backoff_max`, and is shortened by
    /// chance to between half and all of its length.
    pub backoff_min: Duration,
    /// The longest pause after a failure.
    pub backoff_max: Duration,
    /// `None` for a compactor that leaves the backup as the catalog has it, as in a simulation.
    pub backup: Option<granary_backup::Settings>,
    /// For tests.
    pub hook: Option<FailpointHook>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            flush_interval: Duration::from_secs(5),
            flush_bytes: 64 << 20,
            poll_interval: Duration::from_millis(200),
            call_timeout: Duration::from_secs(5),
            tables_in_flight: 64,
            tables_open_max: 4_096,
            audit_interval: Duration::from_secs(5),
            external_files_scan_interval: Duration::from_secs(30),
            maintenance_interval: Duration::from_mins(10),
            scrub_interval: Duration::from_hours(7 * 24),
            statistics_interval: Duration::from_secs(30),
            iceberg_interval: Duration::from_secs(5),
            backoff_min: Duration::from_millis(100),
            backoff_max: Duration::from_secs(10),
            backup: None,
            hook: None,
        }
    }
}

impl Settings {
    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(self.backoff_min, self.backoff_max)
    }

    /// Calls the hook, if there is one.
    pub(crate) async fn reached(&self, failpoint: Failpoint) {
        if let Some(hook) = &self.hook {
            hook.call(failpoint).await;
        }
    }
}
