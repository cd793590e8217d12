//! Authorization in the router. Each operation asks the router's caller, so every API has the same permissions.

use std::sync::Arc;

use granary_auth::{Action, AuditEntry, Caller, HiddenFeatures, Resource};
use granary_catalog::CatalogView;
use granary_runtime::Runtime;
use granary_types::{Error, ErrorKind, FeatureGroup};
use serde_json::Value;

use crate::Router;
use crate::catalog::find_group;

/// A router that cannot be used without a caller. A server keeps only this, so a handler cannot forget to ask.
#[derive(Debug, Clone)]
pub struct GuardedRouter(Router);

impl GuardedRouter {
    /// Hides a router.
    pub fn new(router: Router) -> Self {
        Self(router)
    }

    /// The router, with the permissions of `caller`.
    pub fn for_caller(&self, caller: Caller) -> Router {
        Router { caller, ..self.0.clone() }
    }

    /// As [`Router::ready`].
    ///
    /// # Errors
    /// As there.
    pub fn ready(&self) -> Result<(), Error> {
        self.0.ready()
    }

    /// The most requests that the router runs at a time.
    pub fn capacity(&self) -> usize {
        self.0.context.settings.requests_in_flight_max
    }

    /// As [`Router::runtime`].
    pub fn runtime(&self) -> &Runtime {
        self.0.runtime()
    }
}

impl Router {
    /// The caller whose permissions this router has.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The feature group `name`, if the caller may apply `action` to it.
    ///
    /// # Errors
    /// `Forbidden`; `NotFound`; `Unavailable` if the catalog could not be brought up to date.
    pub async fn authorized_group(&self, action: Action, name: &str) -> Result<Arc<FeatureGroup>, Error> {
        self.resolve(action, name, |group, _| Ok(group)).await
    }

    /// Finds a group, checks the permission, and lets `resolve` look up features in it. The catalog is brought up to date
    /// before a name is reported as unknown, but not for a refusal.
    pub(crate) async fn resolve<T>(
        &self,
        action: Action,
        name: &str,
        resolve: impl Fn(Arc<FeatureGroup>, HiddenFeatures) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let found = self.look_up(|view| {
            let group = find_group(view, name)?;
            match self.caller.authorize_read(action, &group).and_then(|hidden| resolve(group, hidden)) {
                Err(error) if error.kind == ErrorKind::Forbidden => Ok(Err(error)),
                resolved => resolved.map(Ok),
            }
        });
        found.await.map_err(|error| self.caller.conceal_groups(action, error))?
    }

    /// The feature group `name` for a put, if it has these features.
    pub(crate) async fn group_to_put(&self, name: &str, features: Vec<&str>) -> Result<Arc<FeatureGroup>, Error> {
        let check = |group: Arc<FeatureGroup>, _| match features.iter().find(|it| group.schema.by_name(it).is_none()) {
            Some(unknown) => Err(group.unknown_feature(unknown)),
            None => Ok(group),
        };
        self.resolve(Action::PutRecord, name, check).await
    }

    /// Checks the permission to change a group, as it is now, and begins the entry in the audit log.
    pub(crate) async fn authorize_change(
        &self,
        action: Action,
        name: &str,
        details: Value,
    ) -> Result<AuditEntry, Error> {
        if self.caller.is_unrestricted() {
            return self.caller.authorize_change(action, Resource::group_named(name), details);
        }
        // The meta group finds the group by its name, which may have got other tags or another owner a moment ago.
        self.sync_catalog(None).await?;
        let group = find_group(&self.context.view(), name).map_err(|it| self.caller.conceal_groups(action, it))?;
        self.caller.authorize_change(action, Resource::Group(&group), details)
    }

    /// The groups that the caller may describe, in order of their names.
    pub(crate) fn visible_groups(&self, view: &CatalogView) -> Result<Vec<Arc<FeatureGroup>>, Error> {
        let mut visible = Vec::new();
        for group in view.groups() {
            if self.caller.may(Action::DescribeFeatureGroup, Resource::Group(group))? {
                visible.push(Arc::clone(group));
            }
        }
        Ok(visible)
    }

    /// The name that the caller's writes carry.
    pub(crate) fn writer(&self) -> Option<Arc<str>> {
        self.caller.principal().map(|principal| Arc::clone(principal.name()))
    }
}

/// Fails a batch of `entries` whose every entry was forbidden, so that it cannot be mistaken for a success.
pub(crate) fn refuse_if_all_forbidden<'a>(
    entries: usize,
    errors: impl Iterator<Item = &'a Error>,
) -> Result<(), Error> {
    let mut forbidden = errors.filter(|error| error.kind == ErrorKind::Forbidden);
    forbidden.next().filter(|_| forbidden.count() + 1 == entries).map_or(Ok(()), |first| Err(first.clone()))
}
