//! Sets, deletes and lists quotas, and returns the use of the cluster.

use granary_auth::{Action, CLUSTER, Resource};
use granary_catalog::{CatalogView, Quotas};
use granary_proto::internal::meta_command::Command;
use granary_proto::v1::{DeleteQuotaRequest, Quota, QuotaScope, Usage};
use granary_types::Error;
use serde_json::json;

use crate::Router;
use crate::admin::feature_services::done;
use crate::catalog::find_group;

impl Router {
    /// Creates or replaces a quota.
    ///
    /// # Errors
    /// `Invalid`; `NotFound` for an unknown group; `LimitExceeded`; `Unavailable` or `Unknown` if the meta group did not
    /// respond.
    pub async fn set_quota(&self, quota: Quota) -> Result<(), Error> {
        self.check_quota_change(quota.scope, &quota.name).await?;
        if quota.scope() == QuotaScope::FeatureGroup {
            let group = find_group(&self.context.view(), &quota.name);
            if group.map_err(|error| self.caller.conceal_groups(Action::DescribeFeatureGroup, error))?.name
                != quota.name
            {
                return Err(Error::invalid("all versions of a view share a quota: leave the version out"));
            }
        } else if quota.name == CLUSTER {
            return Err(Error::invalid("no quota applies to Granary's own processes"));
        }
        let mut details = json!({ "set": quota.name, "scope": quota.scope().word() });
        for (name, limit) in Quota::LIMIT_NAMES.into_iter().zip(quota.limits()) {
            details[name] = json!(limit);
        }
        let audit = self.caller.authorize_change(Action::ChangeQuotas, Resource::Cluster, details)?;
        self.execute_change("set_quota", audit, Command::SetQuota(quota), done, |_| None).await?;
        self.apply_quotas();
        Ok(())
    }

    /// Deletes a quota.
    ///
    /// # Errors
    /// `NotFound`; otherwise as [`Router::set_quota`].
    pub async fn delete_quota(&self, owner: DeleteQuotaRequest) -> Result<(), Error> {
        self.check_quota_change(owner.scope, &owner.name).await?;
        let details = json!({ "delete": owner.name, "scope": owner.scope().word() });
        let audit = self.caller.authorize_change(Action::ChangeQuotas, Resource::Cluster, details)?;
        let find_applied = |view: &CatalogView| view.quotas().get(owner.scope(), &owner.name).is_none().then_some(());
        self.execute_change("delete_quota", audit, Command::DeleteQuota(owner.clone()), done, find_applied).await?;
        self.apply_quotas();
        Ok(())
    }

    /// All quotas, or without `ReadQuotas` the quota of the caller.
    ///
    /// # Errors
    /// `Unavailable` before there is a catalog.
    pub fn quotas(&self) -> Result<Vec<Quota>, Error> {
        self.ready()?;
        let view = self.context.view();
        Ok(match self.only_visible_principal()? {
            Some(name) => view.quotas().of_principal(name).into_iter().cloned().collect(),
            None => view.quotas().all().cloned().collect(),
        })
    }

    /// The recent use of the whole cluster, or without `ReadQuotas` the use by the caller.
    ///
    /// # Errors
    /// `Overloaded`; `Unavailable` if no node responds.
    pub async fn usage(&self) -> Result<Vec<Usage>, Error> {
        let (_permit, only) = (self.context.admit(1)?, self.only_visible_principal()?);
        let meters = self.caller.meters().ok_or_else(|| Error::invalid("only a server knows the usage"))?;
        let mut usage = meters.cluster_usage().await?;
        usage.retain(|usage| only.is_none_or(|name| usage.scope() == QuotaScope::Principal && usage.name == name));
        Ok(usage)
    }

    /// The caller's name, unless the caller may see everything.
    fn only_visible_principal(&self) -> Result<Option<&str>, Error> {
        let sees_all = self.caller.may(Action::ReadQuotas, Resource::Cluster)?;
        Ok(self.caller.principal().filter(|_| !sees_all).map(|principal| &**principal.name()))
    }

    async fn check_quota_change(&self, scope: i32, name: &str) -> Result<(), Error> {
        self.caller.authorize(Action::ChangeQuotas, Resource::Cluster)?;
        Quotas::check_owner(scope, name)?;
        self.sync_catalog(None).await?;
        self.wait_until_formed("quotas").await
    }

    fn apply_quotas(&self) {
        if let Some(meters) = self.caller.meters() {
            meters.apply(&self.context.view());
        }
    }
}
