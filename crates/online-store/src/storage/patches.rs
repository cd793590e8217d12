//! How the patches of a record combine with its other events (`docs/internals/adr/0063-patches.md`).
//!
//! A cell keeps a patch only with the features of which it is the newest event. So the cell does not depend on the order in
//! which puts, soft deletes and patches arrive.

use bytes::Bytes;
use granary_row::{Error, Part, PatchedRow, RowView, combine};
use granary_types::{EventTime, FeatureOrdinal, Patch, Version, WriteStamp};

use super::cell::{Patches, StoredCell};

/// Whether a feature is among some features, which ascend.
fn is_among(features: &[FeatureOrdinal], feature: FeatureOrdinal) -> bool {
    features.binary_search(&feature).is_ok()
}

fn features_of(patches: &[Patch]) -> Vec<FeatureOrdinal> {
    let mut features: Vec<_> = patches.iter().flat_map(|patch| &patch.features).copied().collect();
    features.sort_unstable();
    features
}

/// The values that `top` has for some features, and those that `base` has for the others, with the time to live of `base`.
fn overlay(base: Option<&Bytes>, top: Option<&Bytes>, features: &[FeatureOrdinal]) -> Result<Option<Bytes>, Error> {
    let (is_top, is_base) = (|feature| is_among(features, feature), |feature| !is_among(features, feature));
    let parts: [Option<Part<'_>>; 2] =
        [base.map(|row| (&row[..], &is_base as _)), top.map(|row| (&row[..], &is_top as _))];
    let ttl_seconds = base.and_then(|row| RowView::ttl_seconds_of(row));
    base.or(top).map(|_| combine(ttl_seconds, parts.into_iter().flatten())).transpose()
}

impl StoredCell {
    /// The values, whether or not they have expired. `None` for a record that is absent, deleted or freed.
    pub(crate) fn values(&self) -> Option<PatchedRow<'_>> {
        let put = self.cell.latest.as_ref().filter(|latest| latest.value.is_some());
        let put_time = put.map(|put| put.version.event_time);
        Some(PatchedRow { put_time, patches: self.patch_list(), row: self.row()? })
    }

    /// The version of the event behind [`granary_types::Cell::latest`].
    pub(crate) fn put_version(&self) -> Option<Version> {
        let version = self.cell.latest.as_ref()?.version;
        Some(Version { stamp: self.origin.unwrap_or(version.stamp), ..version })
    }

    /// The version of the record's newest event, unless that is a hard delete.
    pub(crate) fn newest_version(&self) -> Option<Version> {
        self.patch_list().last().map(|patch| patch.version).or_else(|| self.put_version())
    }

    /// The event time of that event.
    pub(crate) fn newest_time(&self) -> Option<EventTime> {
        self.newest_version().map(|version| version.event_time)
    }

    /// Merges a put or, without a row, a soft delete, which the cell gets at `stamp`. Newer patches stay.
    pub(crate) fn set_all(mut self, event: Version, stamp: WriteStamp, row: Option<Bytes>) -> Result<Self, Error> {
        let patches = self.patches.take();
        let new = self.write(Version { stamp, ..event }, row);
        let Some(Patches { mut list, row, .. }) = patches else { return Ok(new) };
        list.retain(|patch| patch.version > event);
        if list.is_empty() {
            return Ok(new);
        }
        let row = overlay(new.cell.live(), row.as_ref(), &features_of(&list))?;
        Ok(new.with_patches(Patches { list, row, changed_at: stamp }))
    }

    /// Merges a patch with the values in `row`, which the cell gets at `stamp`. `None` if newer events set all its features.
    pub(crate) fn patch(&self, mut patch: Patch, row: &Bytes, stamp: WriteStamp) -> Result<Option<Self>, Error> {
        let (older, newer) =
            self.patch_list().split_at(self.patch_list().partition_point(|it| it.version < patch.version));
        let taken = features_of(newer);
        patch.features.retain(|feature| !is_among(&taken, *feature));
        if patch.features.is_empty() || self.put_version() >= Some(patch.version) {
            return Ok(None);
        }
        let row = overlay(self.row(), Some(row), &patch.features)?;
        let mut list = older.to_vec();
        list.retain_mut(|older| {
            older.features.retain(|feature| !is_among(&patch.features, *feature));
            !older.features.is_empty()
        });
        list.push(patch);
        list.extend_from_slice(newer);
        Ok(Some(Self { is_loaded: false, ..self.clone() }.with_patches(Patches { list, row, changed_at: stamp })))
    }
}
