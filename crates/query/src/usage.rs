//! `GetGroupUsage`: who reads and writes a feature group, and which features nobody reads (`docs/guides/usage.md`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_catalog::CatalogView;
use granary_proto::internal::{DailyUsage, DailyUsages};
use granary_proto::v1::{FeatureUsage, GetGroupUsageRequest, GetGroupUsageResponse, GroupUsage, PrincipalUsage};
use granary_quotas::{DAY_MS, DAYS_MAX, Meters, OTHERS, names_feature, updated_usage};
use granary_runtime::Backoff;
use granary_statistics::StatisticsStore;
use granary_types::{ApiError, Feature, FeatureGroup};

use crate::Error;
use crate::service::profile::ANOTHER_SERVICE;
use crate::service::{Inner, QueryHandle};

const DAYS_DEFAULT: u32 = 30;
/// The counts are stored soon after a start, so that a short run of `granary dev` keeps some, and then about once a minute.
const STORE_PAUSE_MIN: Duration = Duration::from_secs(4);
const STORE_PAUSE_MAX: Duration = Duration::from_mins(1);

impl QueryHandle {
    /// Stores the counts of who uses which group in the warehouse, at regular intervals. Never ends.
    pub fn keep_storing_usage(&self, meters: Arc<Meters>) -> BoxFuture<'static, ()> {
        Arc::clone(&self.0).keep_storing_usage(meters)
    }
}

impl Inner {
    pub(crate) fn group_usage(
        self: Arc<Self>,
        caller: Caller,
        GetGroupUsageRequest { feature_group, days }: GetGroupUsageRequest,
    ) -> BoxFuture<'static, Result<GetGroupUsageResponse, Error>> {
        Box::pin(async move {
            let named = match feature_group.is_empty() {
                true => caller.authorize(Action::ListFeatureGroups, Resource::Cluster).map(|()| None)?,
                false => Some(self.current_group(&caller, Action::ReadHistory, &feature_group).await?),
            };
            if days > DAYS_MAX {
                return Err(
                    ApiError::invalid(format!("the use of at most {DAYS_MAX} days is kept: days={days}")).into()
                );
            }
            let meters = caller.meters().ok_or_else(|| ApiError::invalid("this caller has no usage"))?;
            let only_id = named.as_ref().filter(|group| group.view_version.is_none()).map(|group| group.id);
            let reported = meters.daily_usage(only_id).await?;
            let stored = StatisticsStore::of_cluster(&self.warehouse)?.usage().await?;
            let (catalog, now_ms) = (Arc::clone(&self.catalog.borrow()), self.runtime.now_millis());
            let summarize = move || {
                let usage = updated_usage(stored, reported, now_ms);
                let start_ms = (now_ms / DAY_MS + 1 - u64::from(if days == 0 { DAYS_DEFAULT } else { days })) * DAY_MS;
                let report = Report::new(&caller, &catalog, &usage, start_ms..now_ms)?;
                let groups = match &named {
                    Some(group) if feature_group.contains('@') => vec![group],
                    Some(group) => with_versions(&catalog, group),
                    None => catalog.groups().flat_map(|group| with_versions(&catalog, group)).collect(),
                };
                groups
                    .into_iter()
                    .filter_map(|group| report.of_group(group).transpose())
                    .collect::<Result<_, ApiError>>()
            };
            Ok(GetGroupUsageResponse { groups: self.runtime.blocking(summarize).await.map_err(|_| Error::Panicked)?? })
        })
    }

    /// Every query service does this. Each object is complete in itself, so it does not matter whose put is the last.
    fn keep_storing_usage(self: Arc<Self>, meters: Arc<Meters>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut pauses = Backoff::new(STORE_PAUSE_MIN, STORE_PAUSE_MAX);
            loop {
                self.runtime.sleep(pauses.next_pause(&self.runtime)).await;
                if let Err(error) = self.store_usage(&meters).await {
                    tracing::debug!(%error, "cannot store the usage of feature groups, and will try again");
                }
            }
        })
    }

    async fn store_usage(&self, meters: &Meters) -> Result<(), Error> {
        self.check_cluster()?;
        let (reported, store) = (meters.daily_usage(None).await?, StatisticsStore::of_cluster(&self.warehouse)?);
        if reported.is_empty() {
            return Ok(());
        }
        let (stored, now_ms) = (store.usage().await?, self.runtime.now_millis());
        let update = move || Some(updated_usage(stored.clone(), reported, now_ms)).filter(|usage| *usage != stored);
        if let Some(usage) = self.runtime.blocking(update).await.map_err(|_| Error::Panicked)? {
            store.put_usage(usage).await?;
        }
        Ok(())
    }
}

/// The use in a period, as one caller may see it.
struct Report<'a> {
    caller: &'a Caller,
    sees_principals: bool,
    catalog: &'a CatalogView,
    /// By the id of the group.
    rows: HashMap<u32, Vec<&'a DailyUsage>>,
    counted_since_ms: u64,
}

impl<'a> Report<'a> {
    fn new(
        caller: &'a Caller,
        catalog: &'a CatalogView,
        usage: &'a DailyUsages,
        period_ms: std::ops::Range<u64>,
    ) -> Result<Self, ApiError> {
        let mut rows = HashMap::<_, Vec<_>>::new();
        for row in usage.rows.iter().filter(|row| row.last_at_ms >= period_ms.start) {
            rows.entry(row.feature_group).or_default().push(row);
        }
        let counted_since_ms = usage.complete_since_ms.unwrap_or(period_ms.end).max(period_ms.start);
        let sees_principals = caller.may(Action::ReadQuotas, Resource::Cluster)?;
        Ok(Self { caller, sees_principals, catalog, rows, counted_since_ms })
    }

    /// `None` if the caller may not read the group's history.
    fn of_group(&self, group: &Arc<FeatureGroup>) -> Result<Option<GroupUsage>, ApiError> {
        let Some(hidden) = self.caller.may_read(Action::ReadHistory, group)? else { return Ok(None) };
        // After a restore to an earlier point, a group can have the id of a group that was lost.
        let rows = self.rows.get(&group.id.0).into_iter().flatten().filter(|row| row.last_at_ms >= group.created_at_ms);
        let rows: Vec<&DailyUsage> = rows.copied().collect();
        let is_listed = |it: &&Feature| it.ordinal != group.event_time && !hidden.contains(it.ordinal);
        let features: Vec<_> = group.value_features().filter(is_listed).collect();
        let views: Vec<_> = self.catalog.groups_with_versions().filter(|view| view.reads(group.id, None)).collect();
        let judged = features
            .iter()
            .filter(|_| group.serving_log.is_none())
            .map(|feature| judge(feature, &rows, views.iter().any(|view| view.reads(group.id, Some(feature.ordinal)))));
        Ok(Some(GroupUsage {
            feature_group: if self.catalog.versions_of(&group.name).len() > 1 {
                group.reference()
            } else {
                group.name.clone()
            },
            counted_since_ms: self.counted_since_ms.max(group.created_at_ms),
            principals: self.by_principal(&rows, &features)?,
            features: judged.collect(),
        }))
    }

    fn by_principal(&self, rows: &[&DailyUsage], features: &[&Feature]) -> Result<Vec<PrincipalUsage>, ApiError> {
        let own_name = self.caller.meter().map(|meter| &**meter.name());
        let services: BTreeSet<&str> = rows.iter().filter_map(|row| service_name(row)).collect();
        let mut concealed = BTreeSet::new();
        for name in services {
            concealed
                .extend((!self.caller.may(Action::DescribeFeatureService, Resource::Service(name))?).then_some(name));
        }
        let mut parts = BTreeMap::<_, Vec<&DailyUsage>>::new();
        for row in rows {
            let is_shown = self.sees_principals || own_name == Some(row.principal.as_str());
            let principal = if is_shown { row.principal.as_str() } else { OTHERS };
            let is_concealed = service_name(row).is_some_and(|name| concealed.contains(name));
            let service = if is_concealed { ANOTHER_SERVICE } else { row.feature_service.as_str() };
            parts.entry((row.kind.as_str(), principal, service)).or_default().push(row);
        }
        let sum = |((kind, principal, service), rows): ((&str, &str, &str), Vec<&DailyUsage>)| PrincipalUsage {
            principal: principal.to_owned(),
            kind: kind.to_owned(),
            feature_service: service.to_owned(),
            count: rows.iter().map(|row| row.count).sum(),
            last_at_ms: rows.iter().map(|row| row.last_at_ms).max().unwrap_or_default(),
            features: features.iter().filter(|it| last_named(it, &rows).is_some()).map(|it| it.name.clone()).collect(),
            has_read_all: rows.iter().any(|row| row.has_read_all),
        };
        let mut principals: Vec<_> = parts.into_iter().map(sum).collect();
        principals
            .sort_by_key(|it| (PrincipalUsage::KINDS.iter().position(|kind| *kind == it.kind), Reverse(it.count)));
        Ok(principals)
    }
}

/// A group, and for a view also its other versions, which services can still read.
fn with_versions<'a>(catalog: &'a CatalogView, group: &'a Arc<FeatureGroup>) -> Vec<&'a Arc<FeatureGroup>> {
    let others = group.view_version.map(|_| catalog.versions_of(&group.name)).unwrap_or_default();
    std::iter::once(group).chain(others.into_iter().filter(|other| other.id != group.id)).collect()
}

fn service_name(row: &DailyUsage) -> Option<&str> {
    Some(row.feature_service.split_once('@')?.0)
}

/// The last day on which a read has named the feature. The rows are sorted by day.
fn last_named(feature: &Feature, rows: &[&DailyUsage]) -> Option<u32> {
    rows.iter().rfind(|row| names_feature(row, feature.ordinal.0)).map(|row| row.day)
}

fn judge(feature: &Feature, rows: &[&DailyUsage], is_in_view: bool) -> FeatureUsage {
    let day = last_named(feature, rows);
    let state = match day {
        Some(_) => FeatureUsage::READ,
        None if is_in_view => FeatureUsage::IN_A_VIEW,
        None if rows.iter().any(|row| row.has_read_all) => FeatureUsage::NOT_NAMED,
        None => FeatureUsage::UNUSED,
    };
    let last_named_day_ms = day.map(|day| u64::from(day) * DAY_MS);
    FeatureUsage { name: feature.name.clone(), state: state.to_owned(), last_named_day_ms }
}
