//! The permissions that a job needs for as long as it can be stopped.
//!
//! They are checked against the present catalog. A load may stay open for hours, and meanwhile its group can get a feature or a tag
//! that protects values from the job's caller.

use std::sync::Arc;

use granary_auth::{Action, Caller, Operation, Resource};
use granary_catalog::CatalogView;
use granary_proto::internal::job_input::Request;
use granary_types::{ApiError, FeatureGroup, FeatureOrdinal};
use tokio::sync::watch;

/// What one job needs on each of its groups.
#[derive(Debug)]
pub(crate) struct Permissions {
    catalog: watch::Receiver<Arc<CatalogView>>,
    action: Action,
    features: FeatureRights,
}

#[derive(Debug)]
enum FeatureRights {
    /// The job changes no values.
    None,
    /// The job removes whole records.
    Removal,
    /// The job writes whole rows into the group with this reference.
    WholeRows(String),
    /// The job writes some features. Its rows were checked for the features that were `protected` at its start.
    Merge { written: Vec<String>, protected: Vec<FeatureOrdinal> },
}

impl Permissions {
    /// For a job that needs `action` on `groups`. A load and a revert have one group.
    pub(crate) fn of(
        request: &Request,
        action: Action,
        groups: &[Arc<FeatureGroup>],
        caller: &Caller,
        catalog: watch::Receiver<Arc<CatalogView>>,
    ) -> Self {
        let features = match request {
            Request::Load(load) if !load.merged_features.is_empty() => {
                let protected = caller.protected_features(&groups[0]).map(|it| it.ordinals());
                FeatureRights::Merge { written: load.merged_features.clone(), protected: protected.unwrap_or_default() }
            }
            Request::Load(_) | Request::Revert(_) => FeatureRights::WholeRows(groups[0].reference()),
            Request::Backfill(backfill) => FeatureRights::WholeRows(backfill.name.clone()),
            Request::Purge(_) | Request::Drop(_) => FeatureRights::Removal,
            Request::Optimize(_) | Request::Vacuum(_) | Request::Verify(_) | Request::Run(_) => FeatureRights::None,
        };
        Self { catalog, action, features }
    }

    /// Checks the permissions on the present definition of a group, or on the given definition if the catalog has none.
    ///
    /// # Errors
    /// `Forbidden`; `Unavailable` before the policies are loaded.
    pub(crate) fn check(&self, caller: &Caller, group: &Arc<FeatureGroup>) -> Result<(), ApiError> {
        let group = &Arc::clone(self.catalog.borrow().group_by_id(group.id).unwrap_or(group));
        caller.authorize(self.action, Resource::Group(group))?;
        match &self.features {
            FeatureRights::Removal => caller.authorize_removal(group),
            FeatureRights::WholeRows(written) if *written == group.reference() => {
                caller.authorize_operation(Operation::LOAD, Resource::Group(group)).map(drop)
            }
            FeatureRights::Merge { written, protected } => {
                let now = caller.protected_features(group)?;
                let written = written.iter().filter_map(|name| group.schema.by_name(name)).map(|it| it.ordinal);
                now.check_writable(written, "leave the feature out of the merge")?;
                let new = now.ordinals().into_iter().filter(|feature| !protected.contains(feature));
                now.check_unprotected(new, "the feature became protected during the merge, so repeat the merge")
            }
            FeatureRights::WholeRows(_) | FeatureRights::None => Ok(()),
        }
    }
}
