//! What compactors and query services have recently reported about the owners of their warehouses, for `granary
//! status`.

use std::collections::BTreeMap;
use std::time::Duration;

use granary_proto::internal::WarehouseReport;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A process reports every five seconds.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
/// A cluster has one warehouse, but its processes may be configured with others by mistake.
const WAREHOUSES_MAX: usize = 16;

/// The last report on each warehouse, by its location.
#[derive(Debug, Default)]
pub(crate) struct WarehouseReports(Mutex<BTreeMap<String, (WarehouseReport, Instant)>>);

impl WarehouseReports {
    pub(super) fn record(&self, report: WarehouseReport, now: Instant) {
        let mut reports = self.0.lock();
        reports.retain(|_, (_, at)| now < *at + REMEMBERED_FOR);
        if reports.len() < WAREHOUSES_MAX || reports.contains_key(&report.location) {
            reports.insert(report.location.clone(), (report, now));
        }
    }

    pub(super) fn recent(&self, now: Instant) -> Vec<WarehouseReport> {
        let reports = self.0.lock();
        reports.values().filter(|(_, at)| now < *at + REMEMBERED_FOR).map(|(report, _)| report.clone()).collect()
    }
}
