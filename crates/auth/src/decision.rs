//! The results of policies: the verdict on a request, and the features that are hidden.

use std::collections::BTreeMap;
use std::sync::Arc;

use granary_types::computed::{Expression, WindowView};
use granary_types::{FeatureGroup, FeatureGroupId, FeatureOrdinal};

/// The result of some statements, from the weakest to the strongest, with the id of the one that decides.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// No statement applies.
    NotPermitted,
    /// A `permit` applies, and no `forbid`.
    Permitted(Arc<str>),
    /// A `forbid` applies.
    Forbidden(Arc<str>),
}

/// The features of a group that a caller may not read. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HiddenFeatures(Option<Arc<BTreeMap<FeatureOrdinal, Arc<str>>>>);

impl HiddenFeatures {
    /// Whether every feature may be read.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// How many features are hidden.
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |features| features.len())
    }

    /// Whether this feature is hidden.
    pub fn contains(&self, feature: FeatureOrdinal) -> bool {
        self.forbidden_by(feature).is_some()
    }

    /// The id of the statement that hides a feature.
    pub fn forbidden_by(&self, feature: FeatureOrdinal) -> Option<&Arc<str>> {
        self.0.as_ref()?.get(&feature)
    }

    pub(crate) fn ordinals(&self) -> impl Iterator<Item = FeatureOrdinal> {
        self.0.iter().flat_map(|features| features.keys().copied())
    }

    /// Hides the features of a view that are computed from the `hidden` features of its source. Fails if a hidden
    /// feature decides to which entity an event belongs.
    pub(crate) fn inherit(&mut self, view: &WindowView, hidden: &Self) -> Result<(), Verdict> {
        let refusal = |it: &Expression| {
            it.variables.iter().find_map(|it| hidden.forbidden_by(it.ordinal)).cloned().map(Verdict::Forbidden)
        };
        for (index, aggregate) in view.aggregates.iter().enumerate() {
            if let Some(verdict) = refusal(&view.arguments[aggregate.argument]) {
                self.add(&[view.ordinal_of(index)], &verdict);
            }
        }
        view.keys.iter().find_map(refusal).map_or(Ok(()), Err)
    }

    /// The features of a view that are computed from the hidden features of its inputs. A hidden key hides all features, and so does
    /// any hidden input of a scheduled view or a serving log. Empty for other groups.
    pub(crate) fn of_view(group: &FeatureGroup, hidden_in: impl Fn(FeatureGroupId) -> Self) -> Self {
        let mut inherited = Self::default();
        let of_key = group.view.as_ref().and_then(|view| inherited.inherit(view, &hidden_in(view.source)).err());
        let mut of_inputs =
            group.inputs().iter().filter_map(|input| hidden_in(input.group).refusal_of(&input.features));
        if let Some(verdict) = of_key.or_else(|| of_inputs.next()) {
            let features = group.schema.features().iter().map(|feature| feature.ordinal);
            inherited.add(&features.filter(|it| !group.is_key_or_event_time(*it)).collect::<Vec<_>>(), &verdict);
        }
        inherited
    }

    /// The verdict of the statement that hides one of these features, if there is such a statement.
    pub(crate) fn refusal_of(&self, features: &[FeatureOrdinal]) -> Option<Verdict> {
        features.iter().find_map(|feature| self.forbidden_by(*feature)).cloned().map(Verdict::Forbidden)
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        if let Some(features) = &other.0 {
            Arc::make_mut(self.0.get_or_insert_default()).extend(BTreeMap::clone(features));
        }
    }

    /// Hides these features, if the verdict forbids them.
    pub fn add(&mut self, features: &[FeatureOrdinal], verdict: &Verdict) {
        if let Verdict::Forbidden(id) = verdict {
            Arc::make_mut(self.0.get_or_insert_default()).extend(features.iter().map(|it| (*it, Arc::clone(id))));
        }
    }
}
