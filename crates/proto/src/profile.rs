//! Methods of the messages of a profile, which the command line, the console and the metrics share.

use crate::v1::{Drift, DriftMeasure, ExpectationState, FeatureGroupProfile, FeatureProfile};

impl Drift {
    /// The measure that is furthest above its threshold, or nearest to it, with its name.
    pub fn worst(&self) -> Option<(&'static str, DriftMeasure)> {
        let all = [("PSI", self.psi), ("distance", self.distance), ("increase of nulls", self.null_increase)];
        let known = all.into_iter().filter_map(|(name, measure)| Some((name, measure?)));
        known.max_by(|(_, one), (_, other)| (one.value / one.threshold).total_cmp(&(other.value / other.threshold)))
    }

    /// `drifted`, `stable`, or what is known if the values themselves could not be compared.
    pub fn verdict(&self) -> &'static str {
        match (self.drifted, self.psi.or(self.distance)) {
            (true, _) => "drifted",
            (false, Some(_)) => "stable",
            (false, None) => "only nulls compared",
        }
    }

    /// The worst measure relative to its threshold. Above 1 the feature has drifted.
    pub fn ratio(&self) -> f64 {
        self.worst().map_or(0.0, |(_, measure)| (measure.value / measure.threshold).max(0.0))
    }

    /// The worst measure and its threshold, for people.
    pub fn summary(&self) -> String {
        let Some((name, DriftMeasure { value, threshold })) = self.worst() else { return String::new() };
        let value = if value.abs() < 1e6 { format!("{value:.2}") } else { format!("{value:.1e}") };
        format!("{name} {value}, threshold {threshold:.2}")
    }
}

impl FeatureProfile {
    /// The comparisons with the training set that were made, each with what was compared: `written` or `served`.
    pub fn comparisons(&self) -> impl Iterator<Item = (&'static str, &Drift)> {
        let both = [("written", &self.written_drift), ("served", &self.served_drift)];
        both.into_iter().filter_map(|(source, drift)| Some((source, drift.as_ref()?)))
    }

    /// Whether what is written or served has drifted.
    pub fn has_drifted(&self) -> bool {
        self.comparisons().any(|(_, drift)| drift.drifted)
    }
}

impl FeatureGroupProfile {
    /// The number of features that have drifted.
    pub fn drifted_count(&self) -> usize {
        self.features.iter().filter(|feature| feature.has_drifted()).count()
    }

    /// The number of expectations that have failed.
    pub fn failed_count(&self) -> usize {
        self.expectations.iter().filter(|result| result.state() == ExpectationState::Failed).count()
    }
}
