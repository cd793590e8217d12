//! Looks up names in this router's catalog, and brings the catalog up to date before it reports one as unknown.
//!
//! A feature group or a feature may have been created a moment ago through another router. Names that this router knows
//! cost nothing more than the lookup.

use std::sync::Arc;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_proto::internal::Fence;
use granary_types::{Error, ErrorKind, FeatureGroup, SchemaVersion};

use crate::Router;

impl Router {
    /// Returns what `find` finds in this router's catalog. If that is an error, brings the catalog up to date and calls
    /// `find` again.
    ///
    /// # Errors
    /// Those of `find`; `Unavailable` if the catalog could not be brought up to date, or was never received.
    pub async fn look_up<T, E: From<Error>>(&self, find: impl Fn(&CatalogView) -> Result<T, E>) -> Result<T, E> {
        let view = self.context.view();
        check_serving(&view)?;
        let error = match find(&view) {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        self.sync_catalog(None).await?;
        let current = self.context.view();
        if current.version == view.version { Err(error) } else { find(&current) }
    }

    /// Replaces the names of views by their [references](FeatureGroup::reference) in one catalog, so that the steps of a
    /// read agree when another version becomes current. `names_of` returns the group and the features of a selection.
    ///
    /// # Errors
    /// `Unavailable` if a current version cannot serve its selection, and the catalog could not be brought up to date.
    pub(crate) async fn pin_versions<T>(
        &self,
        selections: &mut [T],
        names_of: fn(&mut T) -> (&mut String, &[String]),
    ) -> Result<(), Error> {
        let mut catalog = self.context.view();
        let may_be_stale = selections.iter_mut().any(|selection| {
            let (name, features) = names_of(selection);
            unpinned_view(&catalog, name).is_some_and(|view| !view.can_serve(features))
        });
        if may_be_stale {
            self.sync_catalog(None).await?;
            catalog = self.context.view();
        }
        for (name, _) in selections.iter_mut().map(names_of) {
            if let Some(view) = unpinned_view(&catalog, name) {
                *name = view.reference();
            }
        }
        Ok(())
    }

    /// Brings the catalog up to date if a client knows a newer schema of `group`, in which a name may belong to another
    /// feature.
    ///
    /// # Errors
    /// `Unavailable` if that failed.
    pub async fn learn_schema(&self, group: &str, version: SchemaVersion) -> Result<(), Error> {
        let is_behind = self.context.view().group(group).is_some_and(|known| known.schema.version < version);
        if is_behind { self.sync_catalog(None).await } else { Ok(()) }
    }

    /// Waits until the catalog has every change that was acknowledged before this call.
    pub(crate) async fn sync_catalog(&self, timeout: Option<Duration>) -> Result<(), Error> {
        if self.context.view().version == 0 {
            return Err(catalog_missing(&self.context.view()));
        }
        let context = &self.context;
        context.replicas.check_reach()?;
        let deadline = context.deadline(timeout);
        let limit = deadline.remaining(&context.runtime, context.settings.catalog_wait).unwrap_or_default();
        // Boxed, because it is rarely needed, and would make the futures of all requests larger.
        Box::pin(context.catalog_sync.run(limit)).await?;
        context.view().check_restored()
    }

    /// Refuses `subject`, a noun in the plural, while the cluster is being created. A new cluster is formed a moment after
    /// it has begun to respond, and this call waits for that.
    ///
    /// # Errors
    /// `Unavailable`.
    pub async fn wait_until_formed(&self, subject: &str) -> Result<(), Error> {
        let check = || self.context.view().membership().check_formed(subject);
        if check().is_err() {
            self.sync_catalog(None).await?;
            let (mut catalog, limit) = (self.context.catalog.clone(), self.context.settings.catalog_wait);
            granary_catalog::watch::wait_for(&mut catalog, |it| it.membership().is_formed(), limit).await.ok();
        }
        check()
    }
}

/// Refuses while the nodes belong to another cluster, wait for a restore, or were replaced. Any answer could then be wrong.
pub(crate) fn check_serving(view: &CatalogView) -> Result<(), Error> {
    view.check_cluster()?;
    if view.recovery().fence() == Fence::All {
        let message = "a restore has replaced this cluster, so its values are out of date: use the new cluster";
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    view.check_restored()
}

/// The current version of a view, if `name` has no version.
fn unpinned_view<'a>(catalog: &'a CatalogView, name: &str) -> Option<&'a Arc<FeatureGroup>> {
    catalog.group(name).filter(|group| group.view_version.is_some() && group.name == name)
}

/// The feature group `name`.
///
/// # Errors
/// `NotFound`; `Unavailable` before there is a catalog.
pub(crate) fn find_group(view: &CatalogView, name: &str) -> Result<Arc<FeatureGroup>, Error> {
    view.group(name).cloned().ok_or_else(|| view.unknown_group(name))
}

/// The error while `view` is the empty catalog of a new process, with the nodes' reason if they refuse the process.
pub(crate) fn catalog_missing(view: &CatalogView) -> Error {
    let cause = view.refusal.as_ref().map(|reason| format!(": the nodes refuse this process: {reason}"));
    Error::new(
        ErrorKind::Unavailable,
        format!("the router has not received the catalog yet{}", cause.unwrap_or_default()),
    )
}
