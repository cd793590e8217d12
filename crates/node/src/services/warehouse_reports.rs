//! What compactors and query services have recently reported about the owners of their warehouses and about the
//! backup, for `granary status`.

use std::collections::BTreeMap;

use granary_proto::internal::{BackupReport, WarehouseReport};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::process_reports::REMEMBERED_FOR;

/// A cluster has one warehouse, but its processes may be configured with others by mistake.
const WAREHOUSES_MAX: usize = 16;

/// The last reports, with their times.
#[derive(Debug, Default)]
pub(crate) struct WarehouseReports {
    by_location: Mutex<BTreeMap<String, (WarehouseReport, Instant)>>,
    backup: Mutex<Option<(BackupReport, Instant)>>,
}

impl WarehouseReports {
    pub(super) fn record_backup(&self, report: BackupReport, now: Instant) {
        *self.backup.lock() = Some((report, now));
    }

    pub(super) fn backup(&self, now: Instant) -> Option<BackupReport> {
        let (report, at) = self.backup.lock().clone()?;
        Some(BackupReport { age_ms: report.age_ms.saturating_add((now - at).as_millis() as u64), ..report })
    }

    pub(super) fn record(&self, report: WarehouseReport, now: Instant) {
        let mut reports = self.by_location.lock();
        reports.retain(|_, (_, at)| now < *at + REMEMBERED_FOR);
        if reports.len() < WAREHOUSES_MAX || reports.contains_key(&report.location) {
            reports.insert(report.location.clone(), (report, now));
        }
    }

    pub(super) fn recent(&self, now: Instant) -> Vec<WarehouseReport> {
        let reports = self.by_location.lock();
        reports.values().filter(|(_, at)| now < *at + REMEMBERED_FOR).map(|(report, _)| report.clone()).collect()
    }
}
