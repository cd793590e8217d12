//! The commands that create views and the services of statements, the versions of views, and the rules between a view
//! and its inputs.

use std::sync::Arc;

use granary_proto::convert::feature_group_from_wire;
use granary_proto::internal::{CreateGroup, Define};
use granary_proto::v1;
use granary_types::computed::{ViewVersion, WindowView};
use granary_types::{Error, ErrorKind, Feature, FeatureGroup, FeatureGroupId};

use super::CatalogState;

/// The most views of one group. Each put to the group is one more write for each of its views.
const VIEWS_PER_SOURCE_MAX: usize = 32;
/// The most versions of one view. All of them are kept up to date.
const VIEW_VERSIONS_MAX: usize = 16;

impl CatalogState {
    /// Makes all changes or none.
    pub(super) fn define(&mut self, command: &Define) -> Result<(), Error> {
        let mut changed = self.clone();
        command.views.iter().try_for_each(|view| changed.create_view(view, command))?;
        command.services.iter().try_for_each(|service| changed.define_service(service, command.now_ms))?;
        *self = changed;
        Ok(())
    }

    fn create_view(
        &mut self,
        wire: &v1::FeatureGroup,
        &Define { now_ms, feature_groups_max, .. }: &Define,
    ) -> Result<(), Error> {
        let versions = self.versions_of(&wire.name).count();
        if versions >= VIEW_VERSIONS_MAX {
            let message = format!(
                "feature view {:?} has {VIEW_VERSIONS_MAX} versions, which is the limit: prune old versions first, in an apply of its own",
                wire.name
            );
            return Err(Error::new(ErrorKind::LimitExceeded, message));
        }
        // Deleted versions count, so that a number does not come to mean another definition.
        let used = self.groups.values().filter(|it| it.name == wire.name).filter_map(|it| it.view_version);
        let number = used.map(|version| version.number).max().unwrap_or(0) + 1;
        let group = feature_group_from_wire(&v1::FeatureGroup {
            id: self.next_feature_group,
            created_at_ms: now_ms,
            updated_at_ms: now_ms,
            view_version: Some(v1::ViewVersion { number, is_ready: false, is_current: versions == 0 }),
            ..wire.clone()
        })?;
        match &group.view {
            Some(view) => self.check_source(view)?,
            None => _ = group.as_scheduled()?,
        }
        self.add_group(Arc::new(group), &CreateGroup { feature_groups_max, ..CreateGroup::default() })?;
        self.choose_current_version(&wire.name);
        Ok(())
    }

    fn check_source(&self, view: &WindowView) -> Result<(), Error> {
        let source = self.live_group(&view.source_name)?;
        if source.id != view.source || !view.variables().all(|variable| variable.is_in(source)) {
            return Err(Error::new(ErrorKind::Conflict, format!("{:?} has changed meanwhile, try again", source.name)));
        }
        if self.live_groups().filter(|group| group.is_view_of(source.id)).count() >= VIEWS_PER_SOURCE_MAX {
            let message = format!(
                "feature group {:?} has {VIEWS_PER_SOURCE_MAX} views with their versions, which is the limit",
                source.name
            );
            return Err(Error::new(ErrorKind::LimitExceeded, message));
        }
        Ok(())
    }

    /// Makes the version current, unless a newer version is ready, and likewise the services that have waited for it.
    pub(super) fn mark_view_ready(&mut self, id: FeatureGroupId) -> Result<(), Error> {
        let found = self.live_groups().find(|group| group.id == id);
        let mut view =
            FeatureGroup::clone(found.ok_or_else(|| Error::new(ErrorKind::NotFound, "the view was deleted"))?);
        view.view_version.iter_mut().for_each(|version| version.is_ready = true);
        let name = view.name.clone();
        self.insert_group(Arc::new(view));
        self.choose_current_version(&name);
        self.choose_current_services();
        Ok(())
    }

    /// The versions of a view, the oldest first.
    pub(super) fn versions_of<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a Arc<FeatureGroup>, ViewVersion)> {
        self.live_groups()
            .filter(move |group| group.name == name)
            .filter_map(|group| Some((group, group.view_version?)))
    }

    fn choose_current_version(&mut self, name: &str) {
        let versions: Vec<_> = self.versions_of(name).map(|(group, version)| (Arc::clone(group), version)).collect();
        let Some((current, _)) = versions.iter().max_by_key(|(_, version)| (version.is_ready, version.number)) else {
            return;
        };
        self.names.insert(name.to_owned(), current.id);
        for (group, version) in
            versions.iter().filter(|(group, version)| version.is_current != (group.id == current.id))
        {
            let view_version = Some(ViewVersion { is_current: group.id == current.id, ..*version });
            self.insert_group(Arc::new(FeatureGroup { view_version, ..FeatureGroup::clone(group) }));
        }
    }

    /// Rejects the deletion of a group, or the drop of one `feature` of it, that views read.
    pub(super) fn check_no_view_reads(&self, group: &FeatureGroup, feature: Option<&Feature>) -> Result<(), Error> {
        let readers = self.live_groups().filter(|view| view.reads(group.id, feature.map(|it| it.ordinal)));
        let names: Vec<_> = readers.map(|view| format!("{:?}", view.short_reference())).collect();
        if names.is_empty() {
            return Ok(());
        }
        let part = feature.map(|feature| format!("feature {:?} of ", feature.name)).unwrap_or_default();
        let message = format!(
            "{part}feature group {:?} is used by feature views, delete them first: {}",
            group.name,
            names.join(", ")
        );
        Err(Error::new(ErrorKind::InUse, message))
    }
}
