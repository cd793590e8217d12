//! The feature groups that a caller sees in the offline store, and those whose files it may read.

use std::sync::Arc;

use granary_auth::{Action, Caller, Resource};
use granary_catalog::CatalogView;
use granary_proto::v1::PrincipalUsage;
use granary_quotas::GroupUse;
use granary_types::computed::without_version;
use granary_types::{Error, FeatureGroup};

/// One version of the catalog as a caller sees it: with the groups that it may describe, or whose history it may read.
#[derive(Debug)]
pub struct GroupAccess {
    caller: Caller,
    visible: Arc<CatalogView>,
    concealed: Vec<Arc<FeatureGroup>>,
}

impl GroupAccess {
    /// Decides about each group of `catalog`.
    ///
    /// # Errors
    /// `Unavailable` before the policies are loaded.
    pub fn new(caller: &Caller, catalog: Arc<CatalogView>) -> Result<Self, Error> {
        let (mut visible, mut concealed) = (Vec::new(), Vec::new());
        for group in catalog.groups() {
            let may = |action| caller.may(action, Resource::Group(group));
            let is_visible = may(Action::DescribeFeatureGroup)? || may(Action::ReadHistory)?;
            let list = if is_visible { &mut visible } else { &mut concealed };
            list.push(Arc::clone(group));
        }
        let visible = if concealed.is_empty() { catalog } else { Arc::new(catalog.with_only(visible)) };
        Ok(Self { caller: caller.clone(), visible, concealed })
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The catalog with only the groups that the caller sees.
    pub fn visible(&self) -> &Arc<CatalogView> {
        &self.visible
    }

    /// Refuses a request that names a group which the caller does not see.
    ///
    /// # Errors
    /// `Forbidden` for `action`.
    pub fn check_concealed(&self, action: Action, is_named: impl Fn(&FeatureGroup) -> bool) -> Result<(), Error> {
        match self.concealed.iter().find(|group| is_named(group)) {
            Some(group) => self.caller.authorize(action, Resource::Group(group)),
            None => Ok(()),
        }
    }

    /// The group whose table has the history of `group`: the source of a view, or else the group itself.
    pub(crate) fn source_of(&self, group: &Arc<FeatureGroup>) -> Result<Arc<FeatureGroup>, Error> {
        let Some(view) = &group.view else { return Ok(Arc::clone(group)) };
        self.visible.group_by_id(view.source).cloned().ok_or_else(|| self.visible.unknown_group(&view.source_name))
    }

    /// Finds a group that the caller sees. Otherwise a caller without `action` is refused, whether or not it exists.
    pub(crate) fn group(&self, action: Action, name: &str) -> Result<&Arc<FeatureGroup>, Error> {
        if let Some(group) = self.visible.group(name) {
            return Ok(group);
        }
        self.check_concealed(action, |group| group.name == without_version(name))?;
        self.caller.authorize(action, Resource::group_named(name))?;
        Err(self.visible.unknown_group(name))
    }
}

/// Checks the permission to read a group's files, which contain all of its features, also dropped features.
///
/// # Errors
/// `Forbidden` without `ReadHistory`, or if a feature is hidden.
pub fn authorize_files(caller: &Caller, group: &Arc<FeatureGroup>) -> Result<(), Error> {
    let hidden = caller.authorize_read(Action::ReadHistory, group)?;
    let all = group.schema.all_features_ever().map(|feature| feature.ordinal);
    caller.authorize_features(group, &hidden, all).map_err(|error| Error {
        message: format!("{}; the group's files and their statistics need every feature", error.message),
        ..error
    })
}

/// Counts a read of a group's files in the group's usage, as a read of all features.
pub fn count_file_read(caller: &Caller, group: &FeatureGroup) {
    if let Some(meter) = caller.usage_meter() {
        meter.count_use(GroupUse { features: None, ..GroupUse::without_features(group.id, PrincipalUsage::FILE, 1) });
    }
}

/// Like [`authorize_files`], for filtering a list.
///
/// # Errors
/// `Unavailable` before the policies are loaded.
pub fn may_read_files(caller: &Caller, group: &Arc<FeatureGroup>) -> Result<bool, Error> {
    Ok(caller.may_read(Action::ReadHistory, group)?.is_some_and(|hidden| hidden.is_empty()))
}
