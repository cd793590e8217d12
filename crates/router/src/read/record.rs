//! A record that a read returns: an encoded row that has not expired, whose values are decoded when they are used.

use std::sync::Arc;

use bytes::Bytes;
use granary_proto::internal::RowResult;
use granary_row::{PatchedRow, RowView, ValueRef};
use granary_types::{Error, EventTime, FeatureGroup, FeatureOrdinal};

/// A record that exists and has not expired.
#[derive(Debug, Clone, PartialEq)]
pub struct OnlineRecord {
    /// The feature group, which has the names of the features.
    pub group: Arc<FeatureGroup>,
    /// The event time of the record's newest event.
    pub event_time: EventTime,
    /// When the last of its values expires, if they all do.
    pub expires_at: Option<EventTime>,
    /// The row, which was validated when the record was created.
    row: Bytes,
}

impl OnlineRecord {
    /// The names and values of the requested features, in the order of the schema.
    pub fn named(&self) -> impl Iterator<Item = (&str, ValueRef<'_>)> {
        // A feature that is newer than this router's catalog has no name here yet, and a dropped feature has none any more.
        let name_of = |ordinal| self.group.schema.by_ordinal(ordinal).map(|feature| feature.name.as_str());
        self.row().values().filter_map(move |(ordinal, value)| Some((name_of(ordinal)?, value)))
    }

    /// The values of the requested features, in order of their ordinals.
    pub fn values(&self) -> impl Iterator<Item = (FeatureOrdinal, ValueRef<'_>)> {
        self.row().values().filter(|(ordinal, _)| self.group.schema.find_index(*ordinal).is_some())
    }

    /// The value of a feature; `None` if the record has none, or the feature was not requested.
    pub fn get(&self, feature: &str) -> Option<ValueRef<'_>> {
        self.row().value(self.group.schema.by_name(feature)?.ordinal)
    }

    /// The length of the encoded row in bytes, to reserve memory for its values.
    pub fn encoded_len(&self) -> usize {
        self.row.len()
    }

    fn row(&self) -> RowView<'_> {
        RowView::open(&self.row).expect("the row was validated before")
    }

    /// Decodes a row that was found; `None` if the record has expired at `now_nanos` (since the Unix epoch).
    pub(crate) fn open(group: &Arc<FeatureGroup>, found: RowResult, now_nanos: u64) -> Result<Option<Self>, Error> {
        let (put_time, patches) = found.events()?;
        let values = PatchedRow { put_time, patches: &patches, row: &found.row };
        let Some(row) = values.served(None, now_nanos.into(), |it| group.is_key_or_event_time(it))? else {
            return Ok(None);
        };
        RowView::open(&row)?;
        Ok(Some(Self {
            group: Arc::clone(group),
            event_time: values.event_time(),
            expires_at: values.expires_at(),
            row,
        }))
    }
}
