//! `SetBaseline`: makes a saved training set the baseline of a version of a feature service. The catalog names the set, and the
//! warehouse has its samples.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use granary_auth::{Action, Caller, Resource};
use granary_catalog::{CatalogView, ServiceSelection, ServiceVersion};
use granary_proto::convert::kind_of_code;
use granary_proto::internal::SetBaseline;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::meta_reply::Result as Reply;
use granary_proto::v1::{Baseline, FeatureService, JoinedFeatureGroup, SavedTrainingSet, SetBaselineRequest};
use granary_statistics::{ROWS_MIN, StatisticsStore};
use granary_types::{ApiError, ErrorKind, FeatureGroup};
use serde_json::json;

use super::saved::{no_such_set, principal_of};
use crate::Error;
use crate::service::Inner;

impl Inner {
    pub(crate) fn set_baseline(
        self: Arc<Self>,
        caller: Caller,
        request: SetBaselineRequest,
    ) -> BoxFuture<'static, Result<FeatureService, Error>> {
        Box::pin(async move {
            let SetBaselineRequest { feature_service, version, training_set, ignored_features } = &request;
            let details =
                json!({ "version": version, "training_set": training_set, "ignored_features": ignored_features });
            let audit = caller.authorize_change(Action::SetBaseline, Resource::Service(feature_service), details)?;
            Ok(audit.finish(self.change_baseline(&caller, &request).await.map_err(ApiError::from))?)
        })
    }

    async fn change_baseline(&self, caller: &Caller, request: &SetBaselineRequest) -> Result<FeatureService, Error> {
        self.catalog_sync.run(self.settings.node_call_timeout).await?;
        let (catalog, name) = (Arc::clone(&self.catalog.borrow()), &request.feature_service);
        catalog.membership().check_formed("baselines")?;
        let version = catalog.service_without_suggestions(name)?.version(request.version)?;
        let baseline = match request.training_set.is_empty() {
            true => None,
            false => Some(self.checked_baseline(caller, &catalog, version, request).await?),
        };
        let command = SetBaseline {
            feature_service: name.clone(),
            version: version.version,
            version_created_at_ms: version.created_at_ms,
            baseline,
        };
        let nodes: Vec<_> =
            catalog.nodes().iter().filter_map(|node| self.trim_points.replicas.channel(&node.address).ok()).collect();
        let service = match granary_catalog::propose(
            &self.runtime,
            &nodes,
            "the baseline",
            Command::SetBaseline(command),
        )
        .await?
        {
            Some(Reply::FeatureService(service)) => service,
            Some(Reply::Error(error)) => return Err(ApiError::new(kind_of_code(&error.kind), error.message).into()),
            _ => return Err(ApiError::new(ErrorKind::Internal, "the meta group has sent an unexpected reply").into()),
        };
        for group in version.selections.iter().filter_map(|selection| catalog.table_of(selection.group)) {
            // Only so that the console need not wait for the compactor's next round.
            StatisticsStore::new(&self.warehouse, group)?.delete_profile().await.ok();
        }
        Ok(service)
    }

    async fn checked_baseline(
        &self,
        caller: &Caller,
        catalog: &CatalogView,
        version: &ServiceVersion,
        request: &SetBaselineRequest,
    ) -> Result<Baseline, Error> {
        let name = &request.training_set;
        let set = self
            .visible_sets(caller)
            .await?
            .into_iter()
            .find(|set| set.name == *name)
            .ok_or_else(|| no_such_set(name))?;
        let refusal = |reason: &str| {
            Err(ApiError::invalid(format!("training set {name:?} cannot be the baseline: {reason}")).into())
        };
        if !has_joins_of(&set, catalog, version) {
            return refusal(&format!(
                "it does not have the features of {}@{}",
                request.feature_service, version.version
            ));
        }
        if set.rows < ROWS_MIN as u64 {
            return refusal(&format!("it needs at least {ROWS_MIN} rows, rows={}", set.rows));
        }
        let groups: Vec<_> = self.groups_of(&set).into_iter().flatten().collect();
        for group in &groups {
            if StatisticsStore::new(&self.warehouse, group)?.sample(name).await?.is_none_or(|it| it.written.is_none()) {
                return refusal(&format!("the warehouse has no sample of its rows from {:?}", group.name));
            }
        }
        let ignored: BTreeSet<_> = request.ignored_features.iter().cloned().collect();
        ignored.iter().try_for_each(|feature| check_ignored(&groups, feature))?;
        Ok(Baseline {
            training_set: set.name,
            training_set_created_at_ms: set.created_at_ms,
            ignored_features: ignored.into_iter().collect(),
            set_by: principal_of(caller).to_owned(),
            set_at_ms: self.runtime.now_millis(),
        })
    }

    /// Deleting a baseline would silence the alarms of its model.
    pub(super) async fn check_is_no_baseline(&self, caller: &Caller, set: &SavedTrainingSet) -> Result<(), Error> {
        self.catalog_sync.run(self.settings.node_call_timeout).await?;
        let catalog = Arc::clone(&self.catalog.borrow());
        let is_set = |it: &Baseline| it.training_set == set.name && it.training_set_created_at_ms == set.created_at_ms;
        for service in catalog.services() {
            let Some(version) = service.versions.iter().find(|it| it.baseline.as_deref().is_some_and(is_set)) else {
                continue;
            };
            let user = match caller.may(Action::DescribeFeatureService, Resource::Service(&service.name))? {
                true => format!("{}@{}", service.name, version.version),
                false => "a feature service".to_owned(),
            };
            let message =
                format!("training set {:?} is the baseline of {user}: replace or remove that baseline first", set.name);
            return Err(ApiError::new(ErrorKind::InUse, message).into());
        }
        Ok(())
    }
}

/// Whether a set has joined what a version selects, in the same order.
fn has_joins_of(set: &SavedTrainingSet, catalog: &CatalogView, version: &ServiceVersion) -> bool {
    let is_same = |((join, selection), index): ((&JoinedFeatureGroup, &ServiceSelection), u32)| {
        let joined = set.view_ids.get(&index).or(set.feature_group_ids.get(index as usize));
        let group = catalog.group_by_id(selection.group).filter(|group| Some(&group.id.0) == joined);
        let features = join.feature_names.iter().map(|name| Some(group?.schema.by_name(name)?.ordinal));
        BTreeSet::from_iter(features) == selection.features.iter().copied().map(Some).collect()
            && (&join.role, join.look_back_seconds, join.ignore_ttl)
                == (&selection.role, selection.look_back_seconds, false)
    };
    set.joins.len() == version.selections.len() && set.joins.iter().zip(&version.selections).zip(0..).all(is_same)
}

fn check_ignored(groups: &[Arc<FeatureGroup>], name: &str) -> Result<(), ApiError> {
    let found =
        name.split_once(':').and_then(|(group, feature)| Some((groups.iter().find(|it| it.name == group)?, feature)));
    let invalid = || {
        ApiError::invalid(format!(
            "an ignored feature is GROUP:FEATURE, with a group that the set has read: feature={name:?}"
        ))
    };
    let (group, feature) = found.ok_or_else(invalid)?;
    group.schema.by_name(feature).map(drop).ok_or_else(|| group.unknown_feature(feature))
}
