//! Methods of the messages of a profile, which the command line, the console and the metrics share.

use crate::v1::{Drift, ExpectationState, FeatureGroupProfile, FeatureProfile, RecordTimes, ServedFreshness};

impl Drift {
    /// `drifted`, `stable`, or what is known if the values themselves are not compared.
    pub fn verdict(&self) -> &'static str {
        match (self.drifted, self.only_nulls) {
            (true, _) => "drifted",
            (false, false) => "stable",
            (false, true) => "only nulls compared",
        }
    }

    /// What was compared: `written` or `served`.
    pub fn source(&self) -> &'static str {
        if self.is_served { "served" } else { "written" }
    }

    /// The feature service whose baseline was compared, or else the training set.
    pub fn baseline_name(&self) -> &str {
        if self.feature_service.is_empty() { &self.training_set } else { &self.feature_service }
    }
}

impl FeatureProfile {
    /// The worst comparison of the written values, and that of the served values.
    pub fn worst_drifts(&self) -> [Option<&Drift>; 2] {
        [false, true].map(|is_served| self.drifts.iter().find(|drift| drift.is_served == is_served))
    }

    /// The comparisons that have found drift.
    pub fn findings(&self) -> impl Iterator<Item = &Drift> {
        self.drifts.iter().filter(|drift| drift.drifted)
    }

    /// Whether what is written or served has drifted.
    pub fn has_drifted(&self) -> bool {
        self.findings().next().is_some()
    }
}

impl RecordTimes {
    /// The age that at least so many percent of the records do not exceed.
    pub fn age_seconds(&self, percent: usize, now_us: i64) -> Option<u64> {
        Some((now_us.saturating_sub(*self.percentiles_us.get(percent)?) / 1_000_000).max(0).cast_unsigned())
    }
}

impl ServedFreshness {
    /// Who has read, for people.
    pub fn reader(&self) -> String {
        match (&*self.feature_service, &*self.role) {
            ("", _) => "direct reads".to_owned(),
            (service, "") => service.to_owned(),
            (service, role) => format!("{service} as {role}"),
        }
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

impl ExpectationState {
    /// The state of an expectation that could be judged.
    pub fn of(has_passed: bool) -> Self {
        if has_passed { Self::Passed } else { Self::Failed }
    }
}
