//! Measures the skew of each service that is logged at regular intervals, and exports it as metrics.
//!
//! Every query service does this, and none has to be elected: a process that finds a recent report in the warehouse only exports it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::Caller;
use granary_catalog::{CatalogView, FeatureService, ServiceVersion};
use granary_proto::v1::{MeasureSkewRequest, SkewReport};
use granary_statistics::{ROWS_MIN, StatisticsStore};
use granary_types::{ApiError, ErrorKind, FeatureGroup, FeatureGroupId};
use tokio::time::{Instant, timeout};

use super::causes::Cause;
use crate::Error;
use crate::service::{Inner, QueryHandle};

/// How often the stored reports are read.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A report is replaced after the first time. After the second, a measurement that has failed or had few rows is repeated.
const INTERVAL: Duration = Duration::from_mins(15);
const RETRY_INTERVAL: Duration = Duration::from_mins(2);
/// The pause after a measurement is at least this many times as long as the measurement.
const PAUSE_PER_WORK: u32 = 10;

/// What this process remembers of a log.
#[derive(Default)]
struct Monitored {
    /// Such as `fraud@1`.
    service: String,
    report: Option<SkewReport>,
    is_failing: bool,
    paused_until: Option<Instant>,
}

impl QueryHandle {
    /// Measures the skew of all services that are logged, at regular intervals, and exports it as metrics. Never ends.
    pub fn monitor_skew(&self) -> BoxFuture<'static, ()> {
        Arc::clone(&self.0).monitor_skew()
    }
}

impl Inner {
    fn monitor_skew(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut logs = HashMap::<FeatureGroupId, Monitored>::new();
            loop {
                self.runtime.sleep(POLL_INTERVAL).await;
                let (catalog, mut before) = (Arc::clone(&self.catalog.borrow()), std::mem::take(&mut logs));
                for log in measurable_logs(&catalog) {
                    let mut monitored = before.remove(&log.id).unwrap_or_default();
                    self.update_skew(log, &mut monitored).await;
                    logs.insert(log.id, monitored);
                }
                self.export_skew(logs.values());
            }
        })
    }

    async fn update_skew(self: &Arc<Self>, log: &FeatureGroup, monitored: &mut Monitored) {
        let (Some(layout), began) = (&log.serving_log, self.runtime.instant()) else { return };
        monitored.service = layout.reference();
        if let Ok(stored) = async { StatisticsStore::new(&self.warehouse, log)?.skew().await }.await {
            monitored.report = stored;
        }
        if monitored.report.as_ref().is_some_and(|report| self.is_recent(report)) {
            monitored.is_failing = false;
        } else if monitored.paused_until <= Some(began) {
            let request = MeasureSkewRequest {
                feature_service: layout.service.clone(),
                version: layout.version,
                ..Default::default()
            };
            let result = self.measure_in_time(request).await;
            if let (Err(error), false) = (&result, monitored.is_failing) {
                // The message may quote values, and `granary feature-service skew` shows it.
                tracing::warn!(service = monitored.service, kind = ?error.kind, "cannot measure the skew, trying again");
            }
            monitored.is_failing = result.is_err();
            monitored.report = result.ok().or(monitored.report.take());
            monitored.paused_until = Some(began + RETRY_INTERVAL.max(PAUSE_PER_WORK * began.elapsed()));
        }
    }

    async fn measure_in_time(self: &Arc<Self>, request: MeasureSkewRequest) -> Result<SkewReport, ApiError> {
        self.check_cluster()?;
        let measured = timeout(self.settings.query_time_max, Arc::clone(self).measure_skew(Caller::trusted(), request));
        let late = |_| ApiError::new(ErrorKind::Unknown, Error::DeadlinePassed.to_string());
        Ok(measured.await.map_err(late)??)
    }

    fn is_recent(&self, report: &SkewReport) -> bool {
        let interval = if report.logged_rows < ROWS_MIN as u64 { RETRY_INTERVAL } else { INTERVAL };
        self.runtime.now_micros() - report.computed_at_us < interval.as_micros() as i64
    }

    /// Replaces all series. A share of few rows is left out, so that it raises no alert.
    fn export_skew<'a>(&self, logs: impl Iterator<Item = &'a Monitored>) {
        self.metrics.skew.reset();
        self.metrics.skew_failing.reset();
        for Monitored { service, report, is_failing, .. } in logs {
            self.metrics.skew_failing.with_label_values(&[service]).set((*is_failing).into());
            let total = report.as_ref().and_then(|report| report.total.as_ref());
            let Some(total) = total.filter(|total| total.compared_rows >= ROWS_MIN as u64) else { continue };
            let rows_of = |name| total.causes.iter().find(|it| it.cause == name).map_or(0, |it| it.rows);
            let causes = Cause::ALL.map(Cause::name).map(|name| (name, rows_of(name)));
            for (cause, rows) in causes.into_iter().chain([("any", total.differing_rows)]) {
                let series = self.metrics.skew.with_label_values(&[service.as_str(), cause]);
                series.set(rows as f64 / total.compared_rows as f64);
            }
        }
    }
}

/// The logs that are being written, of the versions whose groups all have a history.
fn measurable_logs(catalog: &CatalogView) -> Vec<&Arc<FeatureGroup>> {
    let has_history = |version: &&ServiceVersion| {
        version.selections.iter().filter_map(|it| catalog.table_of(it.group)).all(|group| group.offline.is_some())
    };
    let versions = catalog.services().flat_map(|service: &Arc<FeatureService>| &service.versions).filter(has_history);
    versions.filter_map(|it| catalog.group_by_id(FeatureGroupId(it.logging.as_ref()?.feature_group_id))).collect()
}
