//! Changes feature groups, and searches them. A change is one command to the meta group. Every router then receives the
//! new catalog, and this router waits for it before it returns.

use std::sync::Arc;

use granary_auth::{Action, AuditEntry, Resource};
use granary_catalog::CatalogView;
use granary_catalog::search::{SearchPage, search};
use granary_proto::convert::feature_group_from_wire;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::meta_reply::Result as Reply;
use granary_proto::internal::{DropGroup, FreeFeatureNames, SetWarehouse, UpdateFeature, UpdateGroup, UpdateTags};
use granary_proto::v1;
use granary_proto::v1::update_feature_group_request::Change;
use granary_types::{Error, ErrorKind, FeatureGroup, SchemaVersion};
use serde_json::json;

use crate::Router;
use crate::admin::feature_groups::{meta_error, unexpected_reply};
use crate::admin::indirect_access;

impl Router {
    /// Adds or drops features of a group, or changes its online store, its throughput or its expectations. When this
    /// returns, the router accepts puts with the new features.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` for a change that is not allowed; `InUse` for a feature that cannot be dropped, and for a
    /// name that is not free; `LimitExceeded`; `Unavailable` or `Unknown` if the meta
    /// group did not respond.
    pub async fn update_feature_group(
        &self,
        request: v1::UpdateFeatureGroupRequest,
    ) -> Result<Arc<FeatureGroup>, Error> {
        let now_ms = self.context.runtime.now_millis();
        let added: Vec<String> = match &request.change {
            Some(Change::Additions(additions)) => additions.features.iter().map(|added| added.name.clone()).collect(),
            _ => Vec::new(),
        };
        let name = request.name.clone();
        let details = match &request.change {
            Some(Change::Additions(_)) | None => json!({ "added_features": added }),
            Some(Change::Drops(drops)) => json!({ "dropped_features": drops.names }),
            Some(change) => json!({ "change": format!("{change:?}") }),
        };
        let audit = self.authorize_change(Action::UpdateFeatureGroup, &name, details).await?;
        let dropped = if let Some(Change::Drops(drops)) = &request.change { drops.names.clone() } else { Vec::new() };
        let known = self.context.view().group(&name).map_or(SchemaVersion(0), |group| group.schema.version);
        // An earlier attempt of this call, whose response was lost, may have added or dropped the features.
        let find_applied = move |view: &CatalogView| {
            let group = view.group(&name)?;
            let is_ours = |name: &String| group.schema.by_name(name).is_some_and(|it| it.created_at_ms == now_ms);
            let is_gone =
                |name: &String| group.schema.dropped().iter().any(|it| it.feature.name == *name && it.version > known);
            let is_applied = added.iter().all(is_ours) && dropped.iter().all(is_gone);
            (added.len() + dropped.len() > 0 && is_applied).then(|| Arc::clone(group))
        };
        let command = Command::UpdateFeatureGroup(UpdateGroup { request: Some(request), now_ms, free_names: None });
        self.execute_change("update_feature_group", audit, command, group_of, find_applied).await
    }

    /// Changes the description and the parameters of a feature, and returns its group.
    ///
    /// # Errors
    /// As [`Router::update_feature_group`]; `NotFound` also for the feature.
    pub async fn update_feature_metadata(
        &self,
        request: v1::UpdateFeatureMetadataRequest,
    ) -> Result<Arc<FeatureGroup>, Error> {
        let now_ms = self.context.runtime.now_millis();
        let details = json!({
            "feature": request.feature,
            "description": request.description,
            "set_parameters": request.set_parameters,
            "remove_parameters": request.remove_parameters,
        });
        let audit = self.authorize_change(Action::UpdateFeatureMetadata, &request.feature_group, details).await?;
        let command = Command::UpdateFeature(UpdateFeature { request: Some(request), now_ms });
        self.execute_change("update_feature_metadata", audit, command, group_of, |_| None).await
    }

    /// Sets and removes tags of a group.
    ///
    /// # Errors
    /// As [`Router::update_feature_group`].
    pub async fn update_tags(&self, request: v1::UpdateTagsRequest) -> Result<Arc<FeatureGroup>, Error> {
        let action = if request.set.is_empty() { Action::DeleteTags } else { Action::AddTags };
        if action == Action::AddTags && !request.remove.is_empty() {
            self.authorized_group(Action::DeleteTags, &request.feature_group).await?;
        }
        let details = json!({ "set": request.set, "remove": request.remove });
        let audit = self.authorize_change(action, &request.feature_group, details).await?;
        let command = Command::UpdateTags(UpdateTags { request: Some(request) });
        self.execute_change("update_tags", audit, command, group_of, |_| None).await
    }

    /// Records in the catalog that the drop of a deleted group begins, or that it is complete. Can be repeated.
    ///
    /// # Errors
    /// `Forbidden`; `InUse` if the group is not deleted; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn record_drop(&self, group: &Arc<FeatureGroup>, is_complete: bool) -> Result<(), Error> {
        self.caller.authorize(Action::DropFeatureGroup, Resource::Group(group))?;
        let command = Command::DropFeatureGroup(DropGroup { feature_group: group.id.0, is_complete });
        Box::pin(self.propose_change(command, |_| Ok(()), |_| None)).await
    }

    /// Records in the catalog that no file has the columns of the features that `group` has dropped. For jobs: it checks
    /// no permission. Can be repeated.
    ///
    /// # Errors
    /// `NotFound`; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn free_feature_names(&self, group: &FeatureGroup) -> Result<(), Error> {
        let free_names = Some(FreeFeatureNames { feature_group: group.id.0, schema_version: group.schema.version.0 });
        let command = Command::UpdateFeatureGroup(UpdateGroup { free_names, ..UpdateGroup::default() });
        Box::pin(self.propose_change(command, |_| Ok(()), |_| None)).await
    }

    /// Records in the catalog what the warehouse has. For jobs: it checks no permission.
    ///
    /// # Errors
    /// `InUse` if the cluster has another warehouse; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn record_warehouse(&self, change: SetWarehouse) -> Result<(), Error> {
        Box::pin(self.propose_change(Command::SetWarehouse(change), |_| Ok(()), |_| None)).await
    }

    /// Searches feature groups or features in this router's catalog.
    ///
    /// # Errors
    /// `Invalid` for an invalid search; `Overloaded`; `Unavailable` before there is a catalog.
    pub async fn search(&self, request: v1::SearchRequest) -> Result<SearchPage, Error> {
        let began = self.context.runtime.instant();
        let result = self.search_unmeasured(request).await;
        self.context.metrics.observe_request("search", began.elapsed().as_secs_f64(), &result);
        result
    }

    async fn search_unmeasured(&self, request: v1::SearchRequest) -> Result<SearchPage, Error> {
        let permit = self.context.admit(1)?;
        self.ready()?;
        self.caller.authorize(Action::Search, Resource::Cluster)?;
        let mut view = self.context.view();
        if !self.caller.is_unrestricted() {
            view = Arc::new(view.with_only(self.visible_groups(&view)?));
        }
        let settings = &self.context.settings;
        let arn_prefix = format!("arn:aws:sagemaker:{}:{}:feature-group/", settings.region, settings.account_id);
        // A search over many features takes long enough to delay other requests on the same thread.
        let found = self.context.runtime.blocking(move || {
            // The search counts as in flight until it is done, even if its caller has stopped waiting.
            let _permit = permit;
            search(&view, &arn_prefix, &request)
        });
        let found = found.await;
        found.map_err(|error| Error::new(ErrorKind::Internal, format!("search: {error}")))?
    }

    /// Sends a change to the meta group, and waits until this router's catalog shows it. `decode` converts the reply.
    /// If a retry is refused, `find_applied` returns what an earlier attempt of the same call has changed.
    pub(crate) async fn execute_change<T>(
        &self,
        operation: &str,
        audit: AuditEntry,
        command: Command,
        decode: fn(Reply) -> Result<T, Error>,
        find_applied: impl Fn(&CatalogView) -> Option<T>,
    ) -> Result<T, Error> {
        let began = self.context.runtime.instant();
        if let Err(refused) = indirect_access::authorize(&self.caller, &self.context.view(), &command) {
            return audit.finish(Err(refused));
        }
        // Boxed, because the future contains the command, and would make the futures of the callers large.
        let result = audit.finish(Box::pin(self.propose_change(command, decode, find_applied)).await);
        self.context.metrics.observe_request(operation, began.elapsed().as_secs_f64(), &result);
        result
    }

    pub(super) async fn propose_change<T>(
        &self,
        command: Command,
        decode: fn(Reply) -> Result<T, Error>,
        find_applied: impl Fn(&CatalogView) -> Option<T>,
    ) -> Result<T, Error> {
        let _permit = self.context.admit(1)?;
        let deadline = self.context.deadline(None);
        let response = self.propose(command, deadline).await?;
        let is_refused = matches!(response.reply, Reply::Error(_));
        if !is_refused || response.is_retry {
            self.wait_for_catalog(|view| view.version >= response.version).await;
        }
        match response.reply {
            Reply::Error(error) => {
                let applied = response.is_retry.then(|| find_applied(&self.context.view())).flatten();
                applied.ok_or_else(|| meta_error(error))
            }
            reply => decode(reply),
        }
    }
}

fn group_of(reply: Reply) -> Result<Arc<FeatureGroup>, Error> {
    match reply {
        Reply::FeatureGroup(group) => Ok(Arc::new(feature_group_from_wire(&group)?)),
        _ => Err(unexpected_reply()),
    }
}
