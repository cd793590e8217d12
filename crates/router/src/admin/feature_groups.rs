//! Creates and deletes feature groups by commands to the meta group, and describes them from this router's catalog.
//! [`crate::admin::catalog_changes`] changes them.

use std::sync::Arc;
use std::time::Duration;

use granary_auth::{Action, Operation, Resource};
use granary_catalog::{CatalogView, OfflineDefaults, check_new, resolve_offline};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::{feature_group_from_wire, features_from_wire, kind_of_code};
use granary_proto::internal::meta_client::MetaClient;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::meta_reply::Result as Reply;
use granary_proto::internal::{CreateGroup, DeleteGroup, MetaCommand, MetaError, MetaReply, ProposeRequest};
use granary_proto::v1::CreateFeatureGroupRequest;
use granary_shard_client::{Deadline, ReplicaCallError};
use granary_types::{Error, ErrorKind, FeatureGroup, Subject};
use serde_json::{Value, json};

use crate::Router;
use crate::admin::{indirect_access, reserved_tags};
use crate::attempts::Attempts;
use crate::catalog::catalog_missing;
use crate::write::outcome::final_error;

/// How many seconds a creation is tried in. An attempt fails only if another group took the location in the same
/// second.
const CREATE_ATTEMPTS_MAX: u32 = 5;

/// The reply of the meta group to a command.
pub(crate) struct MetaResponse {
    pub(crate) reply: Reply,
    /// The version of the catalog after the command.
    pub(crate) version: u64,
    /// Whether there was an earlier attempt, which may have been applied too.
    pub(crate) is_retry: bool,
}

fn offline_key(create: &CreateGroup) -> Option<&str> {
    Some(create.request.as_ref()?.offline.as_ref()?.kms_key_id.as_str()).filter(|key| !key.is_empty())
}

/// Refuses a KMS key for the offline store unless the warehouse is on S3, where it takes effect.
pub(super) fn check_offline_key(catalog: &CatalogView, create: &CreateGroup) -> Result<(), Error> {
    match offline_key(create).map(|_| catalog.warehouse.as_ref()) {
        Some(None) => {
            let message = "the offline store's KmsKeyId needs a warehouse on S3, and no compactor has run yet";
            Err(Error::new(ErrorKind::Unavailable, message))
        }
        Some(Some(warehouse)) if !warehouse.location.starts_with("s3") => Err(Error::invalid(
            "the offline store is not on S3, so its KmsKeyId would encrypt nothing: leave it out, and encrypt the \
             volume or the bucket",
        )),
        _ => Ok(()),
    }
}

impl Router {
    /// Refuses a group with a history in a build that cannot store one.
    pub(super) fn check_has_offline_store(&self, create: &CreateGroup) -> Result<(), Error> {
        if self.context.settings.has_offline_store || create.request.as_ref().is_none_or(|it| it.offline.is_none()) {
            return Ok(());
        }
        Err(Error::invalid("this build of Granary lacks the feature `offline`, so groups need --no-offline"))
    }

    /// Creates a feature group and returns it once this router's own catalog shows it, so that a put that follows
    /// finds it.
    ///
    /// # Errors
    /// `Invalid` for a group that breaks a rule; `InUse` if its name or its table's is taken, in any case;
    /// `LimitExceeded` if there are too many groups; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn create_feature_group(&self, request: CreateFeatureGroupRequest) -> Result<Arc<FeatureGroup>, Error> {
        let began = self.context.runtime.instant();
        let tags = request.tags.clone().into_iter().collect();
        let details = json!({ "features": request.features.len(), "tags": tags });
        let audit = self.caller.authorize_change(
            Action::CreateFeatureGroup,
            Resource::NewGroup(&request.name, &tags),
            details,
        )?;
        // Boxed, because the future contains the command, and would make the futures of the callers large.
        let result = audit.finish(Box::pin(self.create_unmeasured(request)).await);
        self.context.metrics.observe_request("create_feature_group", began.elapsed().as_secs_f64(), &result);
        result
    }

    async fn create_unmeasured(&self, request: CreateFeatureGroupRequest) -> Result<Arc<FeatureGroup>, Error> {
        let _permit = self.context.admit(1)?;
        let runtime = &self.context.runtime;
        let deadline = self.context.deadline(None);
        indirect_access::authorize_push_source(&self.caller, &self.context.view(), &request.name, &request.tags)?;
        for _ in 0..CREATE_ATTEMPTS_MAX {
            let now_ms = runtime.now_millis();
            if let Some(group) = self.create_at(now_ms, request.clone(), deadline).await? {
                return Ok(group);
            }
            // Locations and tables are named after the second of creation, and another group has taken the name of this
            // second.
            runtime.sleep(Duration::from_millis(1_000 - now_ms % 1_000)).await;
        }
        Err(Error::new(ErrorKind::Unavailable, "groups with almost the same name are being created, try again"))
    }

    /// Creates the group with the creation time `now_ms`; `None` if its location is taken in this second.
    async fn create_at(
        &self,
        now_ms: u64,
        request: CreateFeatureGroupRequest,
        deadline: Deadline,
    ) -> Result<Option<Arc<FeatureGroup>>, Error> {
        let settings = &self.context.settings;
        let name = request.name.clone();
        for feature in features_from_wire(0, &request.features)? {
            feature.check_metadata()?;
        }
        let mut create = CreateGroup {
            request: Some(request),
            now_ms,
            feature_groups_max: settings.feature_groups_max,
            ..CreateGroup::default()
        };
        resolve_offline(&mut create, &self.offline_defaults())?;
        check_new(&create)?;
        self.check_has_offline_store(&create)?;
        self.authorize_location(&create.resolved_uri)?;
        if offline_key(&create).is_some() {
            self.sync_catalog(None).await?;
            check_offline_key(&self.context.view(), &create)?;
        }
        let response = self.propose(Command::CreateFeatureGroup(create), deadline).await?;
        match response.reply {
            Reply::FeatureGroup(group) => {
                let group = Arc::new(feature_group_from_wire(&group)?);
                self.wait_for_catalog(|view| view.group_by_id(group.id).is_some()).await;
                Ok(Some(group))
            }
            // An earlier attempt of this call, whose response was lost, may have taken the name.
            Reply::Error(error) if response.is_retry && kind_of_code(&error.kind) == ErrorKind::InUse => {
                let find_created =
                    |view: &CatalogView| view.group(&name).filter(|group| group.created_at_ms == now_ms).cloned();
                self.wait_for_catalog(|view| find_created(view).is_some()).await;
                find_created(&self.context.view()).map(Some).ok_or_else(|| meta_error(error))
            }
            Reply::Error(error) if kind_of_code(&error.kind) == ErrorKind::Unavailable => Ok(None),
            Reply::Error(error) => Err(meta_error(error)),
            Reply::Node(_) | Reply::Done(_) | Reply::FeatureService(_) => Err(unexpected_reply()),
        }
    }

    pub(super) fn offline_defaults(&self) -> OfflineDefaults {
        let settings = &self.context.settings;
        OfflineDefaults {
            account: settings.account_id.clone(),
            region: settings.region.clone(),
            s3_uri: settings.default_s3_uri.clone(),
        }
    }

    /// A group imports the files in its directory, so a new group below it would write to its history.
    pub(super) fn authorize_location(&self, uri: &str) -> Result<(), Error> {
        // A directory can have several URIs, but each ends in its unique `<name>-<seconds>/data`.
        let is_above = |directory: &str| uri.rsplit('/').skip(2).any(|part| part.eq_ignore_ascii_case(directory));
        for group in self.context.view().groups_with_deleted() {
            if group.offline.as_ref().and_then(|it| it.resolved_uri.rsplit('/').nth(1)).is_some_and(is_above) {
                self.caller.authorize_operation(Operation::LOAD, Resource::Group(group))?;
            }
        }
        Ok(())
    }

    /// Deletes a feature group. Its records cannot be read any more when this returns. The offline store keeps its
    /// history.
    ///
    /// # Errors
    /// `NotFound`; `InUse` while a feature service reads the group; `Unavailable` or `Unknown` if the meta group did
    /// not respond.
    pub async fn delete_feature_group(&self, name: &str) -> Result<(), Error> {
        let began = self.context.runtime.instant();
        let audit = self.authorize_change(Action::DeleteFeatureGroup, name, Value::Null).await?;
        let result = audit.finish(self.delete_group_unmeasured(name).await);
        self.context.metrics.observe_request("delete_feature_group", began.elapsed().as_secs_f64(), &result);
        result
    }

    async fn delete_group_unmeasured(&self, name: &str) -> Result<(), Error> {
        let _permit = self.context.admit(1)?;
        let deadline = self.context.deadline(None);
        let group = self.context.view().group(name).cloned();
        let before = group.as_ref().map(|group| group.id);
        // A clock that was set back must not make the change older than an earlier one.
        let now_ms = self.context.runtime.now_millis().max(group.map_or(0, |group| group.updated_at_ms + 1));
        let delete = Command::DeleteFeatureGroup(DeleteGroup { name: name.to_owned(), now_ms });
        indirect_access::authorize(&self.caller, &self.context.view(), &delete)?;
        let response = self.propose(delete, deadline).await?;
        match response.reply {
            Reply::Error(error) => {
                let is_gone = kind_of_code(&error.kind) == ErrorKind::NotFound;
                let by_this_call = response.is_retry && before.is_some();
                if !(is_gone && by_this_call) {
                    return Err(meta_error(error));
                }
            }
            Reply::Done(_) | Reply::FeatureGroup(_) => {}
            Reply::Node(_) | Reply::FeatureService(_) => return Err(unexpected_reply()),
        }
        self.wait_for_catalog(|view| view.group(name).is_none_or(|group| Some(group.id) != before)).await;
        Ok(())
    }

    /// The feature group `name`.
    ///
    /// # Errors
    /// `NotFound`; `Unavailable` if the catalog could not be brought up to date.
    pub async fn describe_feature_group(&self, name: &str) -> Result<Arc<FeatureGroup>, Error> {
        self.authorized_group(Action::DescribeFeatureGroup, name).await
    }

    /// The feature groups that the caller may describe, in order of their names.
    ///
    /// # Errors
    /// `Unavailable` before there is a catalog.
    pub fn list_feature_groups(&self) -> Result<Vec<Arc<FeatureGroup>>, Error> {
        let view = self.context.view();
        crate::catalog::check_serving(&view)?;
        if view.version == 0 {
            return Err(catalog_missing(&view));
        }
        self.caller.authorize(Action::ListFeatureGroups, Resource::Cluster)?;
        self.visible_groups(&view)
    }

    /// Sends a command to the meta group, by way of any node.
    pub(crate) async fn propose(&self, command: Command, deadline: Deadline) -> Result<MetaResponse, Error> {
        reserved_tags::check(&command)?;
        self.context.replicas.check_reach()?;
        let request = ProposeRequest { command: Some(MetaCommand { command: Some(command) }) };
        let (runtime, settings) = (&self.context.runtime, &self.context.settings);
        let mut attempts = Attempts::new(settings);
        let mut may_have_run = false;
        let mut is_retry = false;
        let mut last = catalog_missing(&self.context.view());
        loop {
            let view = self.context.view();
            let mut is_paid = true;
            for node in view.nodes() {
                let Some(time) = deadline.remaining(runtime, settings.replicas.attempt_timeout) else { break };
                if !is_paid && !self.context.replicas.retry_budget().withdraw(runtime.instant()) {
                    break;
                }
                is_paid = false;
                let client = MetaClient::new(self.context.replicas.channel(&node.address)?);
                let mut client = client.max_encoding_message_size(MESSAGE_LEN_MAX);
                let error = match tokio::time::timeout(time, client.propose(request.clone())).await {
                    Ok(Ok(response)) => match response.into_inner().reply {
                        Some(MetaReply { version, result: Some(reply) }) => {
                            self.context.replicas.retry_budget().deposit();
                            return Ok(MetaResponse { reply, version, is_retry });
                        }
                        Some(MetaReply { result: None, .. }) | None => ReplicaCallError::Lost(unexpected_reply()),
                    },
                    Ok(Err(status)) => ReplicaCallError::from(status),
                    Err(_) => ReplicaCallError::TimedOut,
                };
                self.context.metrics.replicas.failed_attempts.with_label_values(&[error.reason()]).inc();
                may_have_run |= error.may_have_run();
                is_retry = true;
                let is_final = error.is_final();
                last = error.into_error();
                if is_final {
                    return Err(final_error(last, may_have_run, false));
                }
            }
            let Some(pause) = attempts.next_pause(runtime, deadline) else {
                let kind = if may_have_run { ErrorKind::Unknown } else { last.kind };
                return Err(Error::new(kind, format!("the meta group did not respond: {}", last.message)));
            };
            self.context.metrics.retries.with_label_values(&["propose", "refused"]).inc();
            self.context.wait_before_retry(pause, None, true, deadline).await;
        }
    }

    /// Waits until this router's catalog shows a committed change. If that takes too long, only logs a warning, because
    /// the change remains committed.
    pub(crate) async fn wait_for_catalog(&self, predicate: impl FnMut(&CatalogView) -> bool) {
        let mut catalog = self.context.catalog.clone();
        let waited =
            granary_catalog::watch::wait_for(&mut catalog, predicate, self.context.settings.catalog_wait).await;
        if let Err(error) = waited {
            tracing::warn!(%error, "the catalog of the router does not show a committed change in time");
        }
    }
}

pub(crate) fn meta_error(error: MetaError) -> Error {
    let MetaError { kind, message, feature_group, feature } = error;
    let error = Error::new(kind_of_code(&kind), message);
    match (feature_group.is_empty(), feature.is_empty()) {
        (true, _) => error,
        (false, true) => error.about(Subject::FeatureGroup { name: feature_group }),
        (false, false) => error.about(Subject::Feature { group: feature_group, name: feature }),
    }
}

pub(crate) fn unexpected_reply() -> Error {
    Error::new(ErrorKind::Internal, "the reply of the meta group does not match the command")
}
