//! The rights on features in a put or an update: which features the write may name, and which it must keep
//! (`docs/internals/adr/0055-protected-features.md`).

use granary_auth::ProtectedFeatures;
use granary_catalog::CatalogView;
use granary_proto::internal::{self, HistoryCheck};
use granary_row::RowView;
use granary_types::expectation::Observed;
use granary_types::feature_group::TRUST_ONLINE_TAG;
use granary_types::{Error, EventTime, FeatureGroup, FeatureGroupId, FeatureOrdinal, KeptFeatures, Targets, Write};

/// How far the clock of a caller may be ahead of the router's clock.
const CLOCK_SKEW_US_MAX: i64 = 1_000_000;

/// What the writes of one call have in common.
pub(crate) struct FeatureRights<'a> {
    pub(crate) group: &'a FeatureGroup,
    pub(crate) protected: ProtectedFeatures<'a>,
    pub(crate) targets: Targets,
    pub(crate) has_own_ttl: bool,
}

impl FeatureRights<'_> {
    /// The protected features that a write neither has in its `row` nor sets to null; `None` if there are none.
    ///
    /// # Errors
    /// `Forbidden` if the write changes a feature that the caller may not write, or cannot keep a protected feature.
    pub(crate) fn kept(&self, row: &[u8], nulls: &[FeatureOrdinal]) -> Result<Option<KeptFeatures>, Error> {
        if self.protected.is_empty() {
            return Ok(None);
        }
        let mut written: Vec<_> = RowView::open(row)?.present().chain(nulls.iter().copied()).collect();
        self.protected.check_writable(written.iter().copied(), "leave the feature out, and it keeps its value")?;
        written.sort_unstable();
        let mut ordinals = self.protected.ordinals();
        ordinals.retain(|it| written.binary_search(it).is_err());
        if !self.targets.online {
            let hint = "a put cannot keep its value without the online store, but `granary load --merge` can";
            self.protected.check_unprotected(ordinals.iter().copied(), hint)?;
        }
        if self.has_own_ttl {
            self.protected
                .check_unprotected(ordinals.iter().copied(), "a time to live would apply to this feature too")?;
        }
        let without_them = |feature| ordinals.contains(&feature).then_some(Observed::Null);
        let are_required = self.group.expectations.enforce(without_them).is_err();
        Ok((!ordinals.is_empty()).then_some(KeptFeatures { ordinals, are_required }))
    }
}

/// Refuses to copy kept features into the future, where they would outrank the writes of their owners until then.
///
/// # Errors
/// `Invalid`.
pub(crate) fn check_not_in_future(write: &Write) -> Result<(), Error> {
    if write.kept.is_some() && write.event_time.micros() > write.invoked_at_us + CLOCK_SKEW_US_MAX {
        return Err(Error::invalid(format!(
            "the write must keep the features that its caller may not read or write, but their values in the future are \
             not known: event_time={}",
            write.event_time
        )));
    }
    Ok(())
}

/// What a shard needs from the catalog to tell whether the history may have other values of a write's kept features.
pub(crate) fn history_check(catalog: &CatalogView, write: &internal::Write) -> HistoryCheck {
    let group = FeatureGroupId(write.feature_group);
    let tag = catalog.group_by_id(group).and_then(|group| group.tags.get(TRUST_ONLINE_TAG));
    let accepted_until_us = tag.and_then(|text| EventTime::parse_iso(text).ok()).map_or(0, EventTime::micros);
    let warehouse = catalog.warehouse.as_ref();
    let newest_offline_only_us = warehouse.and_then(|it| it.newest_offline_only_us(group, accepted_until_us));
    HistoryCheck { newest_offline_only_us, accepted_until_us }
}
