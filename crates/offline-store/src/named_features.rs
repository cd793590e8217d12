//! The column [`FEATURES`](crate::FEATURES), which says which features the row of a patch or of an update names.
//!
//! A patch has `a,b`. SageMaker's update has `a,b,*`, because it sets all other features too, and it lists the event time
//! feature if it has got a time. A name has a prime for each dropped feature that had it before.

use granary_types::{Feature, FeatureGroup, FeatureOrdinal};

const ALL: &str = "*";

/// The features that a row names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Named {
    /// In ascending order. Those of a patch include the key and the event time.
    pub features: Vec<FeatureOrdinal>,
    /// Whether the row is SageMaker's update, which counts as a put of its whole row.
    pub is_update: bool,
}

fn label(group: &FeatureGroup, feature: &Feature) -> String {
    let earlier = group.schema.dropped().iter().filter(|dropped| dropped.feature.name == feature.name);
    format!("{}{}", feature.name, "'".repeat(earlier.count()))
}

impl Named {
    /// A patch of these features.
    pub fn patch(group: &FeatureGroup, features: impl IntoIterator<Item = FeatureOrdinal>) -> Self {
        Self { features: group.patched_features(features), is_update: false }
    }

    /// Reads a value of the column. Features that the group no longer has are left out.
    pub fn parse(group: &FeatureGroup, text: &str) -> Self {
        let feature =
            |it: &str| group.schema.by_name(it.trim_end_matches('\'')).filter(|found| label(group, found) == it);
        let features = text.split(',').filter_map(feature).map(|feature| feature.ordinal);
        if !text.ends_with(ALL) {
            return Self::patch(group, features);
        }
        let mut features: Vec<_> = features.collect();
        features.sort_unstable();
        Self { features, is_update: true }
    }

    /// The value of the column.
    pub fn text(&self, group: &FeatureGroup) -> String {
        let listed =
            self.features.iter().filter(|it| !group.is_key(**it) && (self.is_update || **it != group.event_time));
        let labels = listed.filter_map(|ordinal| Some(label(group, group.schema.by_ordinal(*ordinal)?)));
        labels.chain(self.is_update.then(|| ALL.to_owned())).collect::<Vec<_>>().join(",")
    }

    /// Whether the row sets a feature. Its other values are copies.
    pub fn sets(&self, feature: FeatureOrdinal) -> bool {
        self.is_update || self.features.binary_search(&feature).is_ok()
    }

    /// Whether the row is an update that has kept the event time of its record. It counts only from its write on.
    pub fn counts_from_write(&self, group: &FeatureGroup) -> bool {
        self.is_update && self.features.binary_search(&group.event_time).is_err()
    }
}
