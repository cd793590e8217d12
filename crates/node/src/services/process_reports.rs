//! The last report of each process of the cluster, for `granary status`. Reports are only kept in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use granary_proto::internal::ProcessReport;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

/// A process reports every five seconds.
pub(super) const REMEMBERED_FOR: Duration = Duration::from_secs(30);
const REPORT_BYTES_MAX: usize = 256 << 10;
const BYTES_MAX: usize = 3 << 20;
const PROCESSES_MAX: usize = 4_096;

/// The reports by the ids of their processes.
#[derive(Debug, Default)]
pub(crate) struct ProcessReports(Mutex<BTreeMap<u64, Received>>);

#[derive(Debug)]
struct Received {
    report: ProcessReport,
    bytes: usize,
    at: Instant,
}

impl ProcessReports {
    /// Replaces the last report of the process. Returns whether there was room.
    pub(super) fn record(&self, report: ProcessReport, now: Instant) -> bool {
        let (bytes, mut reports) = (report.encoded_len(), self.0.lock());
        reports.retain(|id, received| *id != report.id && now < received.at + REMEMBERED_FOR);
        let used: usize = reports.values().map(|received| received.bytes).sum();
        let has_room = bytes <= REPORT_BYTES_MAX && used + bytes <= BYTES_MAX && reports.len() < PROCESSES_MAX;
        if has_room {
            reports.insert(report.id, Received { report, bytes, at: now });
        }
        has_room
    }

    pub(super) fn recent(&self, now: Instant) -> Vec<ProcessReport> {
        let with_age = |it: &Received| ProcessReport { age_ms: (now - it.at).as_millis() as u64, ..it.report.clone() };
        self.0.lock().values().filter(|received| now < received.at + REMEMBERED_FOR).map(with_age).collect()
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
    }
}
