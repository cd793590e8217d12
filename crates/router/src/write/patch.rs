//! Which features a write sets (`docs/internals/adr/0063-patches.md`). A merge is a patch, and so is the put of a caller from
//! whom features are protected.

use granary_auth::ProtectedFeatures;
use granary_row::RowView;
use granary_types::expectation::Observed;
use granary_types::{Error, FeatureGroup, FeatureOrdinal, NamedFeatures, Needs, WriteKind};

use crate::write::encoded_record::EncodedRecord;

/// The rights of a caller on the features of a group.
pub(crate) struct FeatureRights<'a> {
    pub(crate) group: &'a FeatureGroup,
    pub(crate) protected: ProtectedFeatures<'a>,
}

impl FeatureRights<'_> {
    /// Names the features in `written`.
    ///
    /// # Errors
    /// `Forbidden` if the caller may not write one of them.
    pub(crate) fn name(&self, written: impl Iterator<Item = FeatureOrdinal>) -> Result<NamedFeatures, Error> {
        let mut ordinals: Vec<_> = written.collect();
        self.protected.check_writable(ordinals.iter().copied(), "leave the feature out, and it keeps its value")?;
        ordinals.sort_unstable();
        let mut protected = self.protected.ordinals();
        protected.retain(|it| ordinals.binary_search(it).is_err());
        Ok(NamedFeatures { ordinals, protected, time_type: None })
    }

    /// Makes a put a patch of all other features, if it leaves out protected features.
    ///
    /// # Errors
    /// As [`Self::name`].
    pub(crate) fn put(&self, record: EncodedRecord) -> Result<EncodedRecord, Error> {
        if self.protected.is_empty() {
            return Ok(record);
        }
        let named = self.name(RowView::open(&record.row)?.present())?;
        if named.protected.is_empty() {
            return Ok(record);
        }
        let all = self.group.schema.features().iter().map(|feature| feature.ordinal);
        let ordinals = all.filter(|it| named.protected.binary_search(it).is_err()).collect();
        Ok(self.patch(record, NamedFeatures { ordinals, ..named }))
    }

    /// Makes a put a patch.
    pub(crate) fn patch(&self, record: EncodedRecord, mut named: NamedFeatures) -> EncodedRecord {
        named.ordinals = self.group.patched_features(named.ordinals);
        let without_others = |feature| named.ordinals.binary_search(&feature).is_err().then_some(Observed::Null);
        let needs = self.group.expectations.enforce(without_others).map_or(Needs::OtherFeatures, |()| Needs::Nothing);
        EncodedRecord { kind: WriteKind::Patch(needs), named: Some(Box::new(named)), ..record }
    }
}
