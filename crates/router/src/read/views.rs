//! Computes the row of a view's entity from its cell. The router does that, so values age without any write, and nodes
//! only copy bytes.

use std::sync::Arc;

use bytes::Bytes;
use granary_proto::internal::row_result::Status;
use granary_proto::internal::{Projection, RowResult};
use granary_types::computed::WindowView;
use granary_types::{
    Error, ErrorKind, EventTime, FeatureGroup, FeatureOrdinal, FeatureValue, RecordIdentifier, Scalar,
};
use granary_windows::{Cell, Layout, ReadError, nanos_of};

/// The cut-off of a read, in nanoseconds since the Unix epoch. It is a whole microsecond, so a Timestamp can name it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CutOff {
    pub(super) nanos: i64,
    /// Whether the caller has chosen it.
    is_fixed: bool,
}

impl CutOff {
    pub(crate) fn now(now_nanos: u64) -> Self {
        Self { nanos: (now_nanos + 1).next_multiple_of(1_000).cast_signed(), is_fixed: false }
    }

    /// # Errors
    /// `Invalid` for a time at which there are no windows.
    pub(super) fn at(time: EventTime) -> Result<Self, Error> {
        let nanos = nanos_of(time).filter(|_| time.is_whole_micros());
        let wrong = || {
            Error::invalid(format!("the cut-off of a read is a whole microsecond of the years 1679 to 2260: at={time}"))
        };
        Ok(Self { nanos: nanos.ok_or_else(wrong)?, is_fixed: true })
    }
}

/// Reads some features of one view.
pub(super) struct ViewReader {
    group: Arc<FeatureGroup>,
    view: Arc<WindowView>,
    layout: Layout,
    /// The wanted features, ascending, and the indexes of the aggregates among them.
    features: Vec<FeatureOrdinal>,
    aggregates: Vec<usize>,
}

impl ViewReader {
    /// `None` unless the group is a view.
    pub(super) fn of(group: &Arc<FeatureGroup>, projection: Option<&Projection>) -> Option<Self> {
        let view = Arc::clone(group.view.as_ref()?);
        let all = group.schema.features().iter().map(|feature| feature.ordinal);
        let features: Vec<_> = all
            .filter(|it| projection.is_none_or(|wanted| wanted.ordinals.binary_search(&it.0.into()).is_ok()))
            .collect();
        let aggregates = features.iter().filter_map(|feature| view.aggregate_of(*feature)).collect();
        Some(Self { group: Arc::clone(group), layout: Layout::of(&view), view, features, aggregates })
    }

    /// The row of an entity, whose event time is the cut-off. An entity without a cell has no events, and a key of the
    /// wrong type is not found.
    pub(super) fn row(&self, entity: Bytes, found: &RowResult, cut_off: CutOff) -> Result<RowResult, Error> {
        let Ok(mut values) = self.key_values(entity) else {
            return Ok(RowResult { status: Status::NotFound.into(), ..RowResult::default() });
        };
        let cell = Cell::decode(&self.layout, &found.row)?;
        let nanos = if cut_off.is_fixed { cut_off.nanos } else { cell.present_cut_off(cut_off.nanos) };
        let time = EventTime::from_nanos(nanos.into())?;
        values.reserve(self.aggregates.len() + 1);
        values.push((self.group.event_time, Scalar::Timestamp(time.micros()).into()));
        values.retain(|(feature, _)| self.features.binary_search(feature).is_ok());
        let add = |aggregate, value| values.push((self.view.ordinal_of(aggregate), value));
        cell.read(&self.aggregates, nanos, found.complete_from, add).map_err(|error| match error {
            ReadError::Malformed(error) => error.into(),
            ReadError::OutOfReach => Error::new(
                ErrorKind::Conflict,
                format!("feature view {:?}: {error}, use a training set: cut_off={time}", self.group.name),
            ),
        })?;
        values.sort_unstable_by_key(|(feature, _)| *feature);
        let row = granary_row::encode_values(self.group.schema.version, None, &values);
        Ok(RowResult {
            status: Status::Found.into(),
            row,
            event_seconds: time.seconds(),
            event_nanos: time.subsec_nanos(),
            ..RowResult::default()
        })
    }

    fn key_values(&self, entity: Bytes) -> Result<Vec<(FeatureOrdinal, FeatureValue)>, Error> {
        let identifier = self.group.parse_identifier(RecordIdentifier::new(entity)?.text())?;
        let mut values = self.group.key_part_values(&identifier)?;
        values.push((
            self.group.record_identifier,
            FeatureValue::parse(self.group.record_identifier_feature(), identifier.text())?,
        ));
        Ok(values)
    }
}

pub(super) fn not_ready(FeatureGroup { name, .. }: &FeatureGroup) -> Error {
    let message = format!(
        "feature view {name:?} is being filled from its source's history: see `granary feature-view wait {name}`"
    );
    Error::new(ErrorKind::Unavailable, message)
}
