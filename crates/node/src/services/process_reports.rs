//! The last report of each process of the cluster, for `granary status`. Reports are only kept in memory.
//!
//! The last report of each role is kept longer, so that its age shows that all processes of the role are gone.

use std::collections::BTreeMap;
use std::time::Duration;

use granary_proto::internal::ProcessReport;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

/// A process reports every five seconds.
pub(super) const REMEMBERED_FOR: Duration = Duration::from_secs(30);
/// A role is no longer missed after this time, or after `granary cluster forget-role`.
const ROLE_REMEMBERED_FOR: Duration = Duration::from_hours(24);
/// So long a router is missed that has fallen silent.
const ROUTER_REMEMBERED_FOR: Duration = Duration::from_hours(1);
const REPORT_BYTES_MAX: usize = 256 << 10;
const BYTES_MAX: usize = 3 << 20;
const PROCESSES_MAX: usize = 4_096;
/// How often arriving reports make room by a scan for old reports.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// The reports by the ids of their processes.
#[derive(Debug, Default)]
pub(crate) struct ProcessReports(Mutex<Reports>);

#[derive(Debug, Default)]
struct Reports {
    by_id: BTreeMap<u64, Received>,
    bytes: usize,
    scanned_at: Option<Instant>,
}

#[derive(Debug)]
struct Received {
    report: ProcessReport,
    bytes: usize,
    at: Instant,
}

impl ProcessReports {
    pub(super) fn knows(&self, process: u64) -> bool {
        self.0.lock().by_id.contains_key(&process)
    }

    /// Replaces the last report of the process. Returns whether there was room.
    pub(super) fn record(&self, report: ProcessReport, now: Instant) -> bool {
        let (bytes, mut reports) = (report.encoded_len(), self.0.lock());
        if let Some(replaced) = reports.by_id.remove(&report.id) {
            reports.bytes -= replaced.bytes;
        }
        if reports.scanned_at.is_none_or(|at| now >= at + SCAN_INTERVAL) {
            reports.forget_old(now);
        }
        let has_room =
            bytes <= REPORT_BYTES_MAX && reports.bytes + bytes <= BYTES_MAX && reports.by_id.len() < PROCESSES_MAX;
        if has_room {
            reports.bytes += bytes;
            reports.by_id.insert(report.id, Received { report, bytes, at: now });
        }
        has_room
    }

    /// A process that still runs comes back with its next report.
    pub(super) fn forget_role(&self, role: &str) {
        self.0.lock().retain(|received| received.report.role != role);
    }

    pub(super) fn recent(&self, now: Instant) -> Vec<ProcessReport> {
        let with_age = |it: &Received| ProcessReport { age_ms: (now - it.at).as_millis() as u64, ..it.report.clone() };
        let mut reports = self.0.lock();
        reports.forget_old(now);
        reports.by_id.values().map(with_age).collect()
    }
}

impl Reports {
    fn forget_old(&mut self, now: Instant) {
        let mut last_of_role = BTreeMap::new();
        for (id, received) in &self.by_id {
            let last = last_of_role.entry(received.report.role.as_str()).or_insert((received.at, *id));
            *last = (received.at, *id).max(*last);
        }
        let last_ids: Vec<u64> = last_of_role.into_values().map(|(_, id)| id).collect();
        let has_room = self.bytes < BYTES_MAX / 2 && self.by_id.len() < PROCESSES_MAX / 2;
        self.retain(|it| {
            let of_process =
                if it.report.role == "router" && has_room { ROUTER_REMEMBERED_FOR } else { REMEMBERED_FOR };
            now < it.at + if last_ids.contains(&it.report.id) { ROLE_REMEMBERED_FOR } else { of_process }
        });
        self.scanned_at = Some(now);
    }

    fn retain(&mut self, is_kept: impl Fn(&Received) -> bool) {
        self.by_id.retain(|_, received| is_kept(received));
        self.bytes = self.by_id.values().map(|received| received.bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_bounded_replaced_and_forgotten() {
        let (reports, start) = (ProcessReports::default(), Instant::now());
        let report = |id| ProcessReport { id, name: "n".repeat(200 << 10), ..ProcessReport::default() };
        assert_eq!((1..=20).filter(|id| reports.record(report(*id), start)).count(), 15);
        assert!(reports.record(report(1), start + Duration::from_secs(20)));
        let left = reports.recent(start + REMEMBERED_FOR);
        assert_eq!(left.iter().map(|it| (it.id, it.age_ms)).collect::<Vec<_>>(), [(1, 10_000)]);
        assert_eq!(reports.recent(start + ROLE_REMEMBERED_FOR).len(), 1);
        assert_eq!(reports.recent(start + ROLE_REMEMBERED_FOR + REMEMBERED_FOR).len(), 0);
        for days in [2, 4] {
            let (ids, now) = (days * 20..days * 20 + 20, start + Duration::from_hours(24 * days));
            assert_eq!(ids.filter(|id| reports.record(report(*id), now)).count(), 15, "old reports make room");
        }
    }
}
