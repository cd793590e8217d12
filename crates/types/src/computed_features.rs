//! Relates the [definitions of computed features](crate::computed) to features and feature groups.

use crate::computed::{Expression, Variable, WindowView};
use crate::{Error, Feature, FeatureGroup, FeatureGroupId, FeatureOrdinal};

impl Expression {
    /// A feature that holds the results of the expression.
    pub fn as_feature(&self, ordinal: FeatureOrdinal, name: &str) -> Feature {
        Feature { collection: self.collection, ..Feature::new(ordinal, name, self.kind) }
    }
}

impl Variable {
    /// The variable for a feature of `table`.
    pub fn of(table: &str, Feature { ordinal, name, kind, collection, .. }: &Feature) -> Self {
        Self { table: table.to_owned(), name: name.clone(), ordinal: *ordinal, kind: *kind, collection: *collection }
    }

    /// The feature, without its description.
    pub fn as_feature(&self) -> Feature {
        Feature { collection: self.collection, ..Feature::new(self.ordinal, &self.name, self.kind) }
    }

    /// Whether `group` has this very feature.
    pub fn is_in(&self, group: &FeatureGroup) -> bool {
        let own = (&self.name, self.kind, self.collection);
        group.schema.by_ordinal(self.ordinal).is_some_and(|it| (&it.name, it.kind, it.collection) == own)
    }
}

impl FeatureGroup {
    /// Refuses an operation that only stored features support. `what` completes "a view cannot be", such as `written
    /// to`.
    ///
    /// # Errors
    /// `Invalid` if the group is a view.
    pub fn check_not_view(&self, what: &str) -> Result<(), Error> {
        let Some(view) = &self.view else { return Ok(()) };
        let (name, source) = (&self.name, &view.source_name);
        Err(Error::invalid(format!(
            "feature view {name:?} cannot be {what}: it is computed from feature group {source:?}"
        )))
    }

    /// The definition of a view.
    ///
    /// # Errors
    /// `Invalid` if the group is no view.
    pub fn as_view(&self) -> Result<&WindowView, Error> {
        self.view.as_deref().ok_or_else(|| Error::invalid(format!("feature group {:?} is no feature view", self.name)))
    }

    /// Whether this group is a view of the group `source`.
    pub fn is_view_of(&self, source: FeatureGroupId) -> bool {
        self.view.as_ref().is_some_and(|view| view.source == source)
    }
}
