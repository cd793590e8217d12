//! Decodes change-log segments into rows, grouped by feature group.

use std::collections::BTreeMap;
use std::sync::Arc;

use granary_catalog::CatalogView;
use granary_offline_store::OfflineRow;
use granary_proto::internal::{ChangeEvent, Segment};
use granary_row::RowView;
use granary_types::{FeatureGroup, FeatureGroupId, StreamId};

use crate::Error;

/// The events of one stream that can be written now.
#[derive(Debug)]
pub(crate) struct DecodedEvents {
    pub(crate) stream: StreamId,
    /// Every event up to this one is in `groups`, needs no table, or was committed before.
    pub(crate) until: u64,
    pub(crate) groups: BTreeMap<FeatureGroupId, GroupRows>,
    /// The first event that the catalog does not cover yet. It waits, with all events after it.
    pub(crate) blocked: Option<BlockedEvent>,
}

/// The rows of one feature group.
#[derive(Debug)]
pub(crate) struct GroupRows {
    pub(crate) group: Arc<FeatureGroup>,
    pub(crate) rows: Vec<OfflineRow>,
}

/// An event whose feature group or schema is newer than this process's catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockedEvent {
    pub(crate) sequence: u64,
    pub(crate) group: FeatureGroupId,
}

/// Decodes the events after `committed` in consecutive segments. This is CPU work, so call it outside the async
/// threads.
///
/// # Errors
/// [`Error::CorruptSegment`].
pub(crate) fn decode(
    stream: StreamId,
    segments: &[Segment],
    committed: u64,
    catalog: &CatalogView,
) -> Result<DecodedEvents, Error> {
    let corrupt = |reason: String| Error::CorruptSegment { stream, reason };
    let mut decoded = DecodedEvents { stream, until: committed, groups: BTreeMap::new(), blocked: None };
    for segment in segments {
        let events = granary_online_store::decode_segment(segment).map_err(|error| corrupt(error.to_string()))?;
        // The sparse segment of one replica may overlap the segments of another replica.
        let done = decoded.until;
        for event in events.into_iter().filter(|event| event.sequence > done) {
            let sequence = event.sequence;
            decoded.add(event, catalog).map_err(|reason| corrupt(format!("event {sequence}: {reason}")))?;
            if decoded.blocked.is_some() {
                return Ok(decoded);
            }
            decoded.until = sequence;
        }
        decoded.until = done.max(segment.last_sequence);
    }
    Ok(decoded)
}

/// The rows of all events in consecutive segments whose group and schema the catalog has, for a restore.
///
/// # Errors
/// [`Error::CorruptSegment`].
pub fn decode_known(
    stream: StreamId,
    segments: &[Segment],
    catalog: &CatalogView,
) -> Result<BTreeMap<FeatureGroupId, Vec<OfflineRow>>, Error> {
    let corrupt = |reason: String| Error::CorruptSegment { stream, reason };
    let mut decoded = DecodedEvents { stream, until: 0, groups: BTreeMap::new(), blocked: None };
    for segment in segments {
        let events = granary_online_store::decode_segment(segment).map_err(|error| corrupt(error.to_string()))?;
        events.into_iter().try_for_each(|event| decoded.add(event, catalog)).map_err(corrupt)?;
    }
    Ok(decoded.groups.into_iter().map(|(id, group)| (id, group.rows)).collect())
}

impl DecodedEvents {
    /// Adds an event to the rows of its group, or sets `blocked` if it has to wait.
    fn add(&mut self, event: ChangeEvent, catalog: &CatalogView) -> Result<(), String> {
        let write = event.write.as_ref().ok_or("it holds no write")?;
        let blocked = BlockedEvent { sequence: event.sequence, group: FeatureGroupId(write.feature_group) };
        if catalog.is_dropped(blocked.group) {
            return Ok(());
        }
        let Some(group) = catalog.group_by_id(blocked.group) else {
            self.blocked = Some(blocked);
            return Ok(());
        };
        if !write.offline || group.offline.is_none() {
            return Ok(());
        }
        let row = OfflineRow::of_event(self.stream, event).map_err(|error| error.message)?;
        if RowView::open(&row.row).map_err(|error| error.to_string())?.schema_version() > group.schema.version {
            self.blocked = Some(blocked);
            return Ok(());
        }
        let rows = self.groups.entry(group.id);
        rows.or_insert_with(|| GroupRows { group: group.clone(), rows: Vec::new() }).rows.push(row);
        Ok(())
    }
}
