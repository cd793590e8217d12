//! `MeasureSkew`: compares the answers in a serving log with a training set for the same keys and moments
//! (`docs/internals/adr/0057-serving-logs.md`).
//!
//! * `comparison` reads a sample of the log, and joins it with the history.
//! * `causes` says why a value differs.
//! * `monitor` measures all logs at regular intervals.

mod causes;
mod comparison;
mod monitor;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_catalog::{CatalogView, ServiceVersion};
use granary_proto::v1::{MeasureSkewRequest, Skew, SkewReport};
use granary_sql::cancellation::Cancellation;
use granary_statistics::StatisticsStore;
use granary_types::serving_log::LOG_DELAY_MAX;
use granary_types::{ApiError, ErrorKind, FeatureGroup, FeatureGroupId};

use crate::service::{GuardedQueryService, Inner, QueryService};
use crate::{Error, authorize_files, may_read_files};

/// The name of the call in metrics and traces.
pub(crate) const METHOD: &str = "measure_skew";
/// The length of the default period.
const PERIOD_US: i64 = 86_400_000_000;

/// The last measured skew of whole answers. It can be cached for all callers, because reading it takes a caller.
#[derive(Debug, Clone)]
pub struct StoredSkew {
    log: FeatureGroupId,
    total: Skew,
}

impl StoredSkew {
    fn new(log: FeatureGroupId, report: SkewReport) -> Self {
        Self { log, total: report.total.unwrap_or_default() }
    }

    /// `None` unless the caller may read the whole log.
    ///
    /// # Errors
    /// `Unavailable` before the policies are loaded.
    ///
    /// # Panics
    /// If the skew is that of another log.
    pub fn for_caller(self, caller: &Caller, log: &Arc<FeatureGroup>) -> Result<Option<Skew>, ApiError> {
        assert_eq!(self.log, log.id, "permissions are checked on the skew's own log");
        Ok(may_read_files(caller, log)?.then_some(self.total))
    }
}

impl GuardedQueryService {
    /// The skew of a serving log as it was last measured.
    ///
    /// # Errors
    /// Those of the object store.
    pub async fn stored_skew(&self, log: &FeatureGroup) -> Result<Option<StoredSkew>, ApiError> {
        let service = self.for_caller(Caller::trusted());
        let report = StatisticsStore::new(&service.inner.warehouse, log)?.skew().await?;
        Ok(report.map(|report| StoredSkew::new(log.id, report)))
    }
}

impl QueryService {
    /// The skew of a serving log as it was last measured for the default period.
    ///
    /// # Errors
    /// `Forbidden` unless the caller may read the whole log; those of the object store.
    pub async fn stored_skew(&self, log: &Arc<FeatureGroup>) -> Result<Option<SkewReport>, ApiError> {
        authorize_files(&self.caller, log)?;
        Ok(StatisticsStore::new(&self.inner.warehouse, log)?.skew().await?)
    }
}

impl Inner {
    /// The report about the default period is stored.
    pub(crate) fn measure_skew(
        self: Arc<Self>,
        caller: Caller,
        request: MeasureSkewRequest,
    ) -> BoxFuture<'static, Result<SkewReport, Error>> {
        Box::pin(async move {
            caller.authorize(Action::DescribeFeatureService, Resource::Service(&request.feature_service))?;
            let period = period_of(&request, self.runtime.now_micros())?;
            self.catalog_sync.run(self.settings.node_call_timeout).await?;
            let catalog = Arc::clone(&self.catalog.borrow());
            let (version, log) = find_log(&catalog, &request)?;
            authorize_files(&caller, log)?;
            caller.count_query_of(log.id)?;
            let tables = version.selections.iter().filter_map(|selection| catalog.table_of(selection.group));
            if let Some(group) = tables.clone().find(|group| group.offline.is_none()) {
                let message =
                    format!("feature group {:?} has no offline store, so no training set can be compared", group.name);
                return Err(ApiError::invalid(message).into());
            }
            let since_end = Duration::from_micros((self.runtime.now_micros() - period.end).max(0).cast_unsigned());
            self.runtime.sleep(LOG_DELAY_MAX.saturating_sub(since_end)).await;
            for group in tables.chain([log]).collect::<Vec<_>>() {
                self.wait_until_flushed(group.id).await?;
            }
            let session = self.session(&caller, Cancellation::default())?;
            let report = comparison::compare(&self, &session, (version, log), period).await?;
            if request.since_us.or(request.until_us).is_none() {
                // A measurement that began later may have ended earlier.
                let store = StatisticsStore::new(&self.warehouse, log)?;
                if store.skew().await.ok().flatten().is_none_or(|stored| stored.until_us < report.until_us) {
                    store.put_skew(report.clone()).await?;
                }
            }
            Ok(report)
        })
    }
}

fn period_of(request: &MeasureSkewRequest, now_us: i64) -> Result<Range<i64>, ApiError> {
    let end = request.until_us.map_or(now_us, |until_us| until_us.min(now_us));
    let start = request.since_us.unwrap_or(end.saturating_sub(PERIOD_US)).max(0);
    if start >= end {
        return Err(ApiError::invalid("the period of the reads must begin before it ends, and before now"));
    }
    Ok(start..end)
}

fn find_log<'a>(
    catalog: &'a CatalogView,
    MeasureSkewRequest { feature_service: name, version, .. }: &MeasureSkewRequest,
) -> Result<(&'a ServiceVersion, &'a Arc<FeatureGroup>), ApiError> {
    let service = catalog.service_without_suggestions(name)?;
    let version = service.version(*version)?;
    let log = catalog.serving_log(service, version).ok_or_else(|| {
        let service = format!("{name}@{}", version.version);
        let message =
            format!("{service} has no serving log: start one with `granary feature-service log {service} 1%`");
        ApiError::new(ErrorKind::NotFound, message)
    })?;
    Ok((version, log))
}
