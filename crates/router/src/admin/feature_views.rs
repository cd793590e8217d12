//! Creates views and feature services from statements, and reports how far the views are.

use std::sync::Arc;
use std::time::Duration;

use granary_auth::{Action, AuditEntry, Caller, Resource};
use granary_catalog::CatalogView;
use granary_expressions::Created;
use granary_proto::convert::{feature_group_from_wire, feature_group_to_wire};
use granary_proto::internal::Define;
use granary_proto::internal::meta_command::Command;
use granary_proto::v1;
use granary_types::{Error, ErrorKind, FeatureGroup};
use granary_views::{CONCEALED_REPAIR_ERROR, ViewClient, check_retention};
use serde_json::json;

use super::feature_services::done;
use crate::catalog::find_group;
use crate::{Router, Session};

/// A shard that does not report the status of a view within this time counts as not ready.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

impl Router {
    /// Runs `CREATE FEATURE VIEW` and `CREATE FEATURE SERVICE` statements, all or none. A new view can be read once a
    /// query service has filled it.
    ///
    /// # Errors
    /// `Invalid` and `NotFound`, with the place in the text; `InUse` for a name that has another definition;
    /// `LimitExceeded`; `Unavailable` or `Unknown` if the meta group did not respond. The call can be repeated.
    pub async fn define(&self, sql: String) -> Result<v1::DefineResponse, Error> {
        let (context, permit) = (&self.context, self.context.admit(1)?);
        self.sync_catalog(None).await?;
        if context.view().membership().cluster_version < granary_catalog::COMPUTED_FEATURES_VERSION {
            let message = "computed features need a newer cluster version: upgrade all nodes, and resume paused moves";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        let (catalog, caller, engine) =
            (context.view(), self.caller.clone(), Arc::clone(&context.settings.expressions));
        let parsed = context.runtime.blocking(move || {
            let _permit = permit;
            let define = engine
                .parse_definitions(&sql, &|name| describe(&caller, &catalog, name), &|it| may_create(&caller, it))?;
            Ok::<_, Error>((authorize(&caller, &catalog, &define)?, define))
        });
        let (audits, define) =
            parsed.await.map_err(|error| Error::new(ErrorKind::Internal, format!("parse definitions: {error}")))??;
        let command = Define {
            now_ms: context.runtime.now_millis(),
            feature_groups_max: context.settings.feature_groups_max,
            ..define.clone()
        };
        let result = Box::pin(self.propose_change(Command::Define(command), done, |_| None)).await;
        audits.into_iter().fold(result, |result, audit| audit.finish(result))?;
        self.look_up(|catalog| {
            let views = define.views.iter().map(|view| Ok(feature_group_to_wire(&*find_group(catalog, &view.name)?)));
            let services =
                define.services.iter().map(|service| catalog.describe_service(catalog.service(&service.name)?, 0));
            Ok(v1::DefineResponse {
                feature_views: views.collect::<Result<_, Error>>()?,
                feature_services: services.collect::<Result<_, _>>()?,
            })
        })
        .await
    }

    /// Asks the shards whether a view is ready, and how far it lags.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` for a feature group that is no view; `Overloaded`.
    pub async fn feature_view_status(&self, name: &str) -> Result<v1::FeatureViewStatus, Error> {
        let (_permit, group) =
            (self.context.admit(1)?, self.authorized_group(Action::DescribeFeatureGroup, name).await?);
        group.as_view()?;
        let mut status = self.view_client(STATUS_TIMEOUT).status(group.id).await;
        if !status.repair_error.is_empty() && self.caller.may_read(Action::ReadHistory, &group)?.is_none() {
            CONCEALED_REPAIR_ERROR.clone_into(&mut status.repair_error);
        }
        Ok(status)
    }

    /// Waits until linearizable reads of all views count the puts of a session, or without a session all puts that were
    /// acknowledged before. Returns `false` if the timeout or the router's deadline passes first.
    ///
    /// # Errors
    /// `Invalid` for the session of another cluster; `Overloaded`.
    pub async fn wait_for_views(&self, session: Option<&Session>, timeout: Option<Duration>) -> Result<bool, Error> {
        self.caller.check_valid()?;
        self.ready()?;
        let (_permit, longest) = (self.context.admit(1)?, self.context.settings.request_timeout);
        let client = self.view_client(timeout.map_or(longest, |timeout| timeout.min(longest)));
        session.map_or(Ok(()), |session| session.check_cluster(client.catalog.cluster))?;
        let mut shards = client.shards();
        shards.retain(|shard| session.is_none_or(|session| session.index_of(*shard) > 0));
        let mut is_delivered = false;
        let delivery = async { is_delivered = client.wait_for_delivery(shards).await.is_ok() };
        // While a shard is down, these waits must not take the places of other requests.
        self.context.limit_slow_read(1, std::pin::pin!(delivery)).await;
        Ok(is_delivered)
    }

    fn view_client(&self, timeout: Duration) -> ViewClient<'_> {
        ViewClient {
            runtime: &self.context.runtime,
            replicas: &self.context.replicas,
            catalog: self.context.view(),
            timeout,
        }
    }
}

fn describe(caller: &Caller, catalog: &CatalogView, name: &str) -> Result<Arc<FeatureGroup>, Error> {
    let found = catalog.groups().find(|group| group.name.eq_ignore_ascii_case(name));
    let group =
        found.ok_or_else(|| caller.conceal_groups(Action::DescribeFeatureGroup, catalog.unknown_group(name)))?;
    caller.authorize(Action::DescribeFeatureGroup, Resource::Group(group)).map(|()| Arc::clone(group))
}

fn may_create(caller: &Caller, created: Created<'_>) -> Result<(), Error> {
    match created {
        Created::View(name) => caller.authorize(Action::CreateFeatureGroup, Resource::group_named(name)),
        Created::Service(name) => caller.authorize(Action::CreateFeatureService, Resource::Service(name)),
    }
}

/// The creator of a view must be permitted to read the history of its inputs. That history must also be long enough.
fn authorize(caller: &Caller, catalog: &CatalogView, define: &Define) -> Result<Vec<AuditEntry>, Error> {
    let mut audits = Vec::new();
    for group in define.views.iter().map(feature_group_from_wire) {
        let group = group?;
        let (view, resource) = (group.as_view()?, Resource::NewGroup(&group.name, &group.tags));
        let source = find_group(catalog, &view.source_name)?;
        let hidden = caller.authorize_read(Action::ReadHistory, &source)?;
        caller.authorize_features(&source, &hidden, view.variables().map(|variable| variable.ordinal))?;
        let witness = catalog.warehouse.as_ref().and_then(|warehouse| warehouse.witnesses.get(&source.id));
        check_retention(&group, witness.map_or(0, |witness| witness.retention_seconds))?;
        audits.push(caller.authorize_change(Action::CreateFeatureGroup, resource, json!({ "sql": view.sql }))?);
    }
    for service in &define.services {
        let (resource, sql) = (Resource::Service(&service.name), service.statement.as_ref().map(|it| &it.sql));
        if service.replaces {
            caller.authorize(Action::UpdateFeatureService, resource)?;
        }
        audits.push(caller.authorize_change(Action::CreateFeatureService, resource, json!({ "sql": sql }))?);
    }
    Ok(audits)
}
