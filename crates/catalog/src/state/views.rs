//! The command that creates views and the services of statements, and the rules between a view and its source.

use std::sync::Arc;

use granary_proto::convert::feature_group_from_wire;
use granary_proto::internal::{CreateGroup, Define};
use granary_proto::v1;
use granary_types::computed::WindowView;
use granary_types::{Error, ErrorKind, Feature, FeatureGroup, FeatureGroupStatus};

use super::CatalogState;

/// The most views of one group. Each put to the group is one more write for each of its views.
const VIEWS_PER_SOURCE_MAX: usize = 32;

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
        let id = self.next_feature_group;
        let group = feature_group_from_wire(&v1::FeatureGroup {
            id,
            created_at_ms: now_ms,
            updated_at_ms: now_ms,
            ..wire.clone()
        })?;
        let view = group.view.as_deref().ok_or_else(|| Error::invalid("a view needs a definition"))?;
        if let Ok(existing) = self.live_group(&group.name)
            && let Some(old) = existing.view.as_deref()
        {
            let [old_names, names] =
                [&**existing, &group].map(|it| it.schema.features().iter().map(|feature| &feature.name));
            let is_same = old_names.eq(names) && WindowView { sql: view.sql.clone(), ..old.clone() } == *view;
            let message = format!(
                "feature view {:?} exists with another definition: choose another name, or delete the view",
                group.name
            );
            return if is_same { Ok(()) } else { Err(Error::new(ErrorKind::InUse, message)) };
        }
        let source = self.live_group(&view.source_name)?;
        if source.id != view.source || !view.variables().all(|variable| variable.is_in(source)) {
            return Err(Error::new(ErrorKind::Conflict, format!("{:?} has changed meanwhile, try again", source.name)));
        }
        if self.views_of(source).count() >= VIEWS_PER_SOURCE_MAX {
            let message =
                format!("feature group {:?} has {VIEWS_PER_SOURCE_MAX} views, which is the limit", source.name);
            return Err(Error::new(ErrorKind::LimitExceeded, message));
        }
        self.add_group(Arc::new(group), &CreateGroup { feature_groups_max, ..CreateGroup::default() }).map(drop)
    }

    fn views_of(&self, source: &FeatureGroup) -> impl Iterator<Item = &Arc<FeatureGroup>> {
        self.groups.values().filter(|group| group.status == FeatureGroupStatus::Created && group.is_view_of(source.id))
    }

    /// Rejects the deletion of a group, or the drop of one `feature` of it, that views read.
    pub(super) fn check_no_view_reads(&self, group: &FeatureGroup, feature: Option<&Feature>) -> Result<(), Error> {
        let reads =
            |view: &WindowView| feature.is_none_or(|feature| view.variables().any(|it| it.ordinal == feature.ordinal));
        let readers = self.views_of(group).filter(|it| it.view.as_deref().is_some_and(reads));
        let names: Vec<_> = readers.map(|view| format!("{:?}", view.name)).collect();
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
