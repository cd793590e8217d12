//! The ledger of a node: the last usage report of each process, from which quotas are divided by max-min fairness.
//!
//! It also keeps the [daily rows](crate::daily_usage) of today and yesterday, for the query services.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use granary_proto::internal::usage_ledger_server::UsageLedger;
use granary_proto::internal::{DailyUsages, MeterReport, QuotaShare, QuotaShares, ReadDailyUsageRequest, UsageReport};
use granary_proto::v1::{GetUsageRequest, GetUsageResponse, Quota, Usage};
use granary_runtime::Runtime;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::daily_usage::UsageTable;

/// A process that has not reported for this time has stopped, and its shares go to the other processes.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);
/// The most meters in all reports together.
const METERS_MAX: usize = 100_000;
/// Each process counts as wanting this part of an equal share at least, so that its first requests pass.
const DEMAND_MIN: f64 = 0.05;

/// The use and the demands, by scope and name.
type Report = BTreeMap<(i32, String), (Usage, Vec<f64>)>;
/// By process, with the time of arrival.
type Reports = BTreeMap<u64, (Instant, Report)>;

/// The gRPC service `UsageLedger`.
#[derive(Debug)]
pub struct Ledger {
    runtime: Runtime,
    reports: Arc<Mutex<Reports>>,
    daily: Arc<Mutex<UsageTable>>,
}

impl Ledger {
    /// An empty ledger.
    pub fn new(runtime: Runtime) -> Self {
        Self { runtime, reports: Arc::default(), daily: Arc::default() }
    }

    /// Works on the recent reports. With many principals, that takes too long for a thread that serves reads.
    async fn with_reports<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Reports, Instant) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let (reports, now) = (Arc::clone(&self.reports), self.runtime.instant());
        let result = self.runtime.blocking(move || {
            let mut reports = reports.lock();
            reports.retain(|_, (arrived_at, _)| now < *arrived_at + REPORT_LIFETIME);
            work(&mut reports, now)
        });
        result.await.map_err(|error| Status::internal(error.to_string()))
    }

    /// As [`Self::with_reports`], for the daily rows.
    async fn with_daily<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut UsageTable) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let (daily, now_ms) = (Arc::clone(&self.daily), self.runtime.now_millis());
        let result = self.runtime.blocking(move || {
            let mut daily = daily.lock();
            daily.remove_closed_days(now_ms);
            work(&mut daily)
        });
        result.await.map_err(|error| Status::internal(error.to_string()))
    }
}

#[tonic::async_trait]
impl UsageLedger for Ledger {
    async fn report_usage(&self, request: Request<UsageReport>) -> Result<Response<QuotaShares>, Status> {
        let mut report = request.into_inner();
        let rows = std::mem::take(&mut report.daily);
        let shares = self.with_reports(move |reports, now| record(reports, report, now)).await?;
        if !rows.is_empty() {
            self.with_daily(move |daily| daily.merge(rows)).await?;
        }
        Ok(Response::new(QuotaShares { shares }))
    }

    async fn get_usage(&self, _: Request<GetUsageRequest>) -> Result<Response<GetUsageResponse>, Status> {
        Ok(Response::new(GetUsageResponse { usage: self.with_reports(|reports, _| sum(reports)).await? }))
    }

    async fn read_daily_usage(&self, request: Request<ReadDailyUsageRequest>) -> Result<Response<DailyUsages>, Status> {
        let group = request.into_inner().feature_group;
        let read = move |daily: &mut UsageTable| {
            daily.rows().filter(|row| group.is_none_or(|id| id == row.feature_group)).cloned().collect()
        };
        Ok(Response::new(DailyUsages { rows: self.with_daily(read).await?, ..DailyUsages::default() }))
    }
}

/// Replaces the report of a process, and returns the shares of the process.
fn record(reports: &mut Reports, report: UsageReport, now: Instant) -> Vec<QuotaShare> {
    reports.remove(&report.process);
    let room = METERS_MAX.saturating_sub(reports.values().map(|(_, meters)| meters.len()).sum());
    let (mut own, mut shares) = (Report::new(), Vec::new());
    for MeterReport { usage, demands } in report.meters {
        let usage = usage.unwrap_or_default();
        let key = (usage.scope, usage.name.clone());
        let others = || reports.values().filter_map(|(_, meters)| meters.get(&key)).collect::<Vec<_>>();
        shares.push(usage.quota.as_ref().map(|quota| share(quota, &demands, &others())).unwrap_or_default());
        if own.len() < room {
            own.insert(key, (usage, demands));
        }
    }
    reports.insert(report.process, (now, own));
    shares
}

fn share(quota: &Quota, demands: &[f64], others: &[&(Usage, Vec<f64>)]) -> QuotaShare {
    let mut fractions = Vec::new();
    for (index, (demand, limit)) in demands.iter().zip(quota.limits()).enumerate() {
        let limit = limit.unwrap_or(u64::MAX) as f64;
        let wanted = others.iter().filter_map(|(_, demands)| demands.get(index)).filter(|demand| **demand >= 0.0);
        fractions.push(fair_fraction(demand / limit, wanted.map(|demand| demand / limit).collect()));
    }
    QuotaShare {
        fractions,
        other_queries: others.iter().map(|(usage, _)| usage.running_queries).sum(),
        other_jobs: others.iter().map(|(usage, _)| usage.running_jobs).sum(),
    }
}

/// The fraction of a limit for a process that wants the fraction `own`, beside the `demands` of other processes. Small
/// demands are met, and large demands get equal parts of the rest. What nobody wants is divided equally.
fn fair_fraction(own: f64, mut demands: Vec<f64>) -> f64 {
    demands.push(own);
    demands.sort_by(f64::total_cmp);
    let (count, mut left) = (demands.len() as f64, 1.0);
    let least = DEMAND_MIN / count;
    for (served, demand) in demands.into_iter().enumerate() {
        let equal_part = left / (count - served as f64);
        if demand > equal_part {
            return own.max(least).min(equal_part);
        }
        left -= demand.max(least);
    }
    own.max(least) + left / count
}

fn sum(reports: &Reports) -> Vec<Usage> {
    let mut sums = BTreeMap::new();
    for (key, (usage, _)) in reports.values().flat_map(|(_, meters)| meters) {
        let add = |sum: &mut Usage| {
            sum.reads_per_second += usage.reads_per_second;
            sum.writes_per_second += usage.writes_per_second;
            sum.bytes_per_second += usage.bytes_per_second;
            sum.running_queries += usage.running_queries;
            sum.running_jobs += usage.running_jobs;
            sum.throttled_per_second += usage.throttled_per_second;
        };
        sums.entry(key).and_modify(add).or_insert_with(|| usage.clone());
    }
    sums.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_divided_by_demand() {
        const ALL: f64 = f64::INFINITY;
        let cases: [(&[f64], &[f64]); 5] = [
            (&[0.0], &[1.0]),
            (&[ALL, ALL], &[0.5, 0.5]),
            (&[0.6, 0.2], &[0.7, 0.3]),
            (&[ALL, 0.1, 0.8], &[0.45, 0.1, 0.45]),
            (&[ALL, 0.0], &[0.975, 0.025]),
        ];
        for (demands, fractions) in cases {
            for (index, expected) in fractions.iter().enumerate() {
                let mut others = demands.to_vec();
                let fraction = fair_fraction(others.remove(index), others);
                assert!((fraction - expected).abs() < 1e-9, "{demands:?} {index}: {fraction}");
            }
        }
    }
}
