//! The rule for the values of a record: a put or a delete sets all features, a patch sets those that it names, and a feature
//! has the value of the newest event that sets it.

use std::collections::BTreeMap;

use crate::FeatureOrdinal;

/// The newest event of each feature of a record. It takes the events in the order of their versions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Setters<T> {
    put: Option<T>,
    patched: BTreeMap<FeatureOrdinal, T>,
}

impl<T: Copy> Setters<T> {
    /// Takes a put or, for `None`, a delete.
    pub fn set_all(&mut self, put: Option<T>) {
        self.put = put;
        self.patched.clear();
    }

    /// Takes a patch.
    pub fn patch(&mut self, features: &[FeatureOrdinal], patch: T) {
        self.patched.extend(features.iter().map(|feature| (*feature, patch)));
    }

    /// The event whose value a feature has, unless that has expired.
    pub fn of(&self, feature: FeatureOrdinal) -> Option<T> {
        self.patched.get(&feature).copied().or(self.put)
    }

    /// The features whose newest event is a patch, in ascending order.
    pub fn patched(&self) -> impl Iterator<Item = (FeatureOrdinal, T)> {
        self.patched.iter().map(|(feature, patch)| (*feature, *patch))
    }

    /// The events by which the record exists, some of them several times.
    pub fn events(&self) -> impl Iterator<Item = T> {
        self.put.into_iter().chain(self.patched.values().copied())
    }
}
