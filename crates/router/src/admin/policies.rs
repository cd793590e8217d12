//! Puts, deletes and lists access policies. A text is validated here, and the meta group stores it as it is.

use std::sync::Arc;

use granary_auth::{Action, Resource};
use granary_catalog::{CatalogView, Policies};
use granary_proto::internal::meta_command::Command;
use granary_proto::v1;
use granary_types::feature_group::check_name;
use granary_types::{Error, ErrorKind};
use serde_json::json;

use crate::Router;
use crate::admin::feature_services::done;

impl Router {
    /// Validates a policy, and creates or replaces it.
    ///
    /// # Errors
    /// `Invalid` with the mistake; `LimitExceeded`; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn put_policy(&self, request: v1::PutPolicyRequest) -> Result<(), Error> {
        let v1::PutPolicyRequest { name, text, allow_unknown, dry_run } = request;
        self.caller.authorize(Action::ChangePolicies, Resource::Cluster)?;
        check_name("policy", &name)?;
        self.sync_catalog(None).await?;
        let view = self.context.view();
        if view.awaits_inherited_policies() {
            let message = "the permissions from before the upgrade are not stored yet: upgrade all nodes, and resume paused moves";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        let updated_by = self.caller.principal().map(|principal| principal.name().to_string()).unwrap_or_default();
        let stored = v1::Policy { name, text, updated_by, updated_at_ms: self.context.runtime.now_millis() };
        let engine = Arc::clone(&self.context.settings.policy_engine);
        let validate =
            move || engine.validate(&stored.name, &stored.text, (!allow_unknown).then_some(&view)).map(|()| stored);
        let validated = self.context.runtime.blocking(validate).await;
        let stored =
            validated.map_err(|error| Error::new(ErrorKind::Internal, format!("validate the policy: {error}")))??;
        if dry_run {
            return Ok(());
        }
        let details = json!({ "put": stored.name, "text": stored.text });
        let audit = self.caller.authorize_change(Action::ChangePolicies, Resource::Cluster, details)?;
        self.execute_change("put_policy", audit, Command::PutPolicy(stored), done, |_| None).await
    }

    /// Deletes a policy.
    ///
    /// # Errors
    /// `NotFound`; otherwise as [`Router::put_policy`].
    pub async fn delete_policy(&self, name: &str) -> Result<(), Error> {
        self.caller.authorize(Action::ChangePolicies, Resource::Cluster)?;
        self.sync_catalog(None).await?;
        let view = self.context.view();
        let details = json!({ "delete": name, "text": view.policies().get(name)?.text });
        let audit = self.caller.authorize_change(Action::ChangePolicies, Resource::Cluster, details)?;
        let find_applied = |view: &CatalogView| view.policies().get(name).is_err().then_some(());
        self.execute_change("delete_policy", audit, Command::DeletePolicy(name.to_owned()), done, find_applied).await
    }

    /// The policies, as this router knows them.
    ///
    /// # Errors
    /// `Unavailable` before there is a catalog.
    pub fn policies(&self) -> Result<Arc<Policies>, Error> {
        self.caller.authorize(Action::ReadPolicies, Resource::Cluster)?;
        self.ready()?;
        Ok(Arc::clone(self.context.view().policies()))
    }
}
