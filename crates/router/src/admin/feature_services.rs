//! Creates, changes and deletes feature services by commands to the meta group, and describes them from this router's
//! catalog. [`Router::get_features`] reads the features that a service selects.

use std::sync::Arc;

use granary_auth::{Action, AuditEntry, Resource};
use granary_catalog::{CatalogView, FeatureService};
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::meta_reply::Result as Reply;
use granary_proto::internal::{CreateService, DeleteService, UpdateService};
use granary_proto::v1;
use granary_row::columns::PutColumn;
use granary_types::Error;
use serde_json::json;

use crate::admin::feature_groups::unexpected_reply;
use crate::catalog::catalog_missing;
use crate::read::computed::{PlannedService, ServiceRead};
use crate::{Router, ServedVersion};

impl Router {
    /// Creates a feature service, with its list of features as version 1. When this returns, the router can serve it.
    ///
    /// # Errors
    /// `Invalid` for a list that breaks a rule; `NotFound` for an unknown group; `InUse` if the name is taken;
    /// `LimitExceeded`; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn create_feature_service(
        &self,
        request: v1::CreateFeatureServiceRequest,
    ) -> Result<v1::FeatureService, Error> {
        let now_ms = self.context.runtime.now_millis();
        let name = request.name.clone();
        let audit = self.authorize_selections(Action::CreateFeatureService, &name, &request.selections).await?;
        // An earlier attempt of this call, whose response was lost, may have taken the name.
        let find_applied = move |view: &CatalogView| {
            let service = view.service(&name).ok().filter(|service| service.created_at_ms == now_ms)?;
            view.describe_service(service, 1).ok()
        };
        let command = Command::CreateFeatureService(CreateService { request: Some(request), now_ms });
        self.execute_change("create_feature_service", audit, command, service_of, find_applied).await
    }

    /// Changes the list of a feature service, which creates the next version, or its description. A list that equals
    /// the newest one creates no version.
    ///
    /// # Errors
    /// As [`Router::create_feature_service`]; `NotFound` also for the service; `LimitExceeded` also if it has too many
    /// versions.
    pub async fn update_feature_service(
        &self,
        request: v1::UpdateFeatureServiceRequest,
    ) -> Result<v1::FeatureService, Error> {
        let now_ms = self.context.runtime.now_millis();
        let audit = self.authorize_selections(Action::UpdateFeatureService, &request.name, &request.selections).await?;
        let command = Command::UpdateFeatureService(UpdateService { request: Some(request), now_ms, tags: None });
        self.execute_change("update_feature_service", audit, command, service_of, |_| None).await
    }

    /// Deletes a feature service, or one of its older versions. When this returns, reads of it are refused.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` for the newest version; `InUse` for the current version; `Unavailable` or `Unknown` if
    /// the meta group did not respond.
    pub async fn delete_feature_service(&self, request: v1::DeleteFeatureServiceRequest) -> Result<(), Error> {
        let (name, version) = (request.name.clone(), request.version);
        let details = json!({ "version": version });
        let audit = self.caller.authorize_change(Action::DeleteFeatureService, Resource::Service(&name), details)?;
        let exists = move |view: &CatalogView| view.selections(&name, version).is_ok();
        // If it existed before this call and is gone after a retry, an earlier attempt has deleted it.
        let existed = exists(&self.context.view());
        let find_applied = move |view: &CatalogView| (existed && !exists(view)).then_some(());
        let command = Command::DeleteFeatureService(DeleteService { request: Some(request) });
        self.execute_change("delete_feature_service", audit, command, done, find_applied).await
    }

    /// A version of a feature service; 0 for the current version.
    ///
    /// # Errors
    /// `NotFound` for the service or the version; `Unavailable` if the catalog could not be brought up to date.
    pub async fn describe_feature_service(&self, name: &str, version: u32) -> Result<v1::FeatureService, Error> {
        self.caller.authorize(Action::DescribeFeatureService, Resource::Service(name))?;
        self.look_up(|view| view.describe_service(view.service(name)?, version)).await
    }

    /// The feature services that the caller may describe, in order of their names.
    ///
    /// # Errors
    /// `Unavailable` before there is a catalog.
    pub fn list_feature_services(&self) -> Result<Vec<Arc<FeatureService>>, Error> {
        let view = self.context.view();
        crate::catalog::check_serving(&view)?;
        if view.version == 0 {
            return Err(catalog_missing(&view));
        }
        self.caller.authorize(Action::ListFeatureServices, Resource::Cluster)?;
        let mut visible = Vec::new();
        for service in view.services() {
            if self.caller.may(Action::DescribeFeatureService, Resource::Service(&service.name))? {
                visible.push(Arc::clone(service));
            }
        }
        Ok(visible)
    }

    /// A service shows the features of its groups, and keeps the groups from being deleted.
    async fn authorize_selections(
        &self,
        action: Action,
        name: &str,
        selections: &[v1::FeatureSelection],
    ) -> Result<AuditEntry, Error> {
        let groups: Vec<&str> = selections.iter().map(|selection| selection.feature_group.as_str()).collect();
        if !self.caller.is_unrestricted() {
            self.caller.authorize(action, Resource::Service(name))?;
            for group in &groups {
                self.describe_feature_group(group).await?;
            }
        }
        self.caller.authorize_change(action, Resource::Service(name), json!({ "feature_groups": groups }))
    }

    /// What a read of a version of a feature service needs, where 0 is the current version: the version, its
    /// selections, which name their lists of keys, and its expressions with the request `inputs`.
    ///
    /// # Errors
    /// As [`Router::describe_feature_service`] and [`Router::plan_service`]; `Invalid` for inputs that the service does
    /// not take.
    pub async fn prepare_service(
        &self,
        name: &str,
        version: u32,
        inputs: Vec<PutColumn>,
    ) -> Result<(ServedVersion, Vec<v1::FeatureSelection>, Option<ServiceRead>), Error> {
        let find = |view: &CatalogView| {
            Ok::<_, Error>((view.selections(name, version)?, ServedVersion::find(view, name, version)?))
        };
        let ((version, selections), served) = self.look_up(find).await?;
        let computed = match served.version().statement.clone() {
            Some(statement) => Some(ServiceRead { plan: self.plan_service(name, version, statement).await?, inputs }),
            None if inputs.is_empty() => None,
            None => return Err(Error::invalid(format!("feature service {name:?} takes no request inputs"))),
        };
        Ok((served, selections, computed))
    }

    /// The planned expressions of a version of a feature service.
    ///
    /// # Errors
    /// `Invalid` if this process cannot evaluate them.
    pub async fn plan_service(
        &self,
        name: &str,
        version: u32,
        statement: Arc<v1::ServiceStatement>,
    ) -> Result<Arc<PlannedService>, Error> {
        let context = &self.context;
        context.planned_services.plan(&context.runtime, &context.settings.expressions, (name, version), statement).await
    }
}

pub(super) fn service_of(reply: Reply) -> Result<v1::FeatureService, Error> {
    match reply {
        Reply::FeatureService(service) => Ok(service),
        _ => Err(unexpected_reply()),
    }
}

pub(super) fn done(reply: Reply) -> Result<(), Error> {
    match reply {
        Reply::Done(_) => Ok(()),
        _ => Err(unexpected_reply()),
    }
}
