//! Computes the values of a view's entity from its cell. The router does that, so values age without any write, and
//! nodes only copy bytes.

use std::sync::Arc;

use granary_proto::internal::RowStatus as Status;
use granary_proto::internal::{Projection, RowResult};
use granary_types::{Error, ErrorKind, EventTime, FeatureGroup, FeatureOrdinal, FeatureType, FeatureValue, Scalar};
use granary_windows::{Cell, CellReader, Layout, ReadError, nanos_of};

use crate::metrics::Metrics;

/// The cut-off of a read, in nanoseconds since the Unix epoch. It is a whole microsecond, so a Timestamp can name it.
#[derive(Debug, Clone, Copy)]
pub(super) struct CutOff {
    pub(super) nanos: i64,
    /// Whether the caller has chosen it.
    is_fixed: bool,
}

impl CutOff {
    pub(super) fn now(now_nanos: u64) -> Self {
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

/// Reads some features of one view, for one entity after the other.
pub(super) struct ViewReader<'a> {
    metrics: &'a Metrics,
    group: Arc<FeatureGroup>,
    layout: Layout,
    cells: CellReader,
    cut_off: CutOff,
    features: Vec<FeatureOrdinal>,
    /// The values of the last entity by their ordinals, and the ordinal of the first aggregate.
    values: Vec<Option<FeatureValue>>,
    first_aggregate: usize,
    /// False if any text is a key, and the key is not wanted.
    parses_keys: bool,
    wants_time: bool,
}

impl<'a> ViewReader<'a> {
    /// `None` unless the group is a view.
    pub(super) fn of(
        group: &Arc<FeatureGroup>,
        features: &[FeatureOrdinal],
        cut_off: CutOff,
        metrics: &'a Metrics,
    ) -> Option<Self> {
        let view = group.view.as_ref()?;
        let layout = Layout::of(view);
        let has_text_key = group.key_parts.is_empty() && group.record_identifier_feature().kind == FeatureType::String;
        Some(Self {
            cells: CellReader::new(&layout, features.iter().filter_map(|feature| view.aggregate_of(*feature))),
            values: vec![None; group.schema.ordinal_count()],
            first_aggregate: view.ordinal_of(0).0.into(),
            parses_keys: !has_text_key || features.contains(&group.record_identifier),
            wants_time: features.contains(&group.event_time),
            group: Arc::clone(group),
            features: features.to_vec(),
            layout,
            cut_off,
            metrics,
        })
    }

    /// A reader for [`Self::row`]. No projection means all features.
    pub(super) fn of_rows(
        group: &Arc<FeatureGroup>,
        projection: Option<&Projection>,
        cut_off: CutOff,
        metrics: &'a Metrics,
    ) -> Option<Self> {
        group.view.as_ref()?;
        let is_wanted =
            |it: &FeatureOrdinal| projection.is_none_or(|all| all.ordinals.binary_search(&it.0.into()).is_ok());
        let features: Vec<_> = group.schema.features().iter().map(|it| it.ordinal).filter(is_wanted).collect();
        Self::of(group, &features, cut_off, metrics)
    }

    /// Computes the [values](Self::value) of an entity, and returns their cut-off. An entity without a cell has no
    /// events. `None` for a null key, and for a key of the wrong type.
    pub(super) fn read(&mut self, entity: &[u8], found: &RowResult) -> Result<Option<EventTime>, Error> {
        if entity.is_empty() || (self.parses_keys && self.set_keys(entity).is_err()) {
            return Ok(None);
        }
        let (cell, CutOff { nanos, is_fixed }) = (Cell::decode(&self.layout, &found.row)?, self.cut_off);
        let nanos = if is_fixed { nanos } else { cell.present_cut_off(nanos, found.stamp.cast_signed()) };
        let time = EventTime::from_micros(nanos / 1_000)?;
        if self.wants_time {
            self.values[usize::from(self.group.event_time.0)] = Some(Scalar::Timestamp(time.micros()).into());
        }
        match self.cells.read(&cell, nanos, found.complete_from, &mut self.values[self.first_aggregate..]) {
            Ok(()) => Ok(Some(time)),
            Err(ReadError::Malformed(error)) => Err(error.into()),
            Err(error) => {
                self.metrics.refused_view_reads.inc_by(u64::from(!is_fixed));
                let advice = if is_fixed { "use a training set" } else { "see the runbook GranaryViewReadsRefused" };
                let message = format!("feature view {:?}: {error}, {advice}: cut_off={time}", self.group.name);
                Err(Error::new(ErrorKind::Conflict, message))
            }
        }
    }

    /// The value of one of the reader's features for the entity that was just read.
    pub(super) fn value(&self, feature: FeatureOrdinal) -> Option<&FeatureValue> {
        self.values[usize::from(feature.0)].as_ref()
    }

    /// The values of an entity as a row, whose event time is the cut-off.
    pub(super) fn row(&mut self, entity: &[u8], found: &RowResult) -> Result<RowResult, Error> {
        let Some(time) = self.read(entity, found)? else {
            return Ok(RowResult::of(Status::NotFound));
        };
        let values: Vec<_> =
            self.features.iter().filter_map(|it| Some((*it, self.values[usize::from(it.0)].take()?))).collect();
        Ok(RowResult {
            status: Status::Found.into(),
            row: granary_row::encode_values(self.group.schema.version, None, &values),
            event_seconds: time.seconds(),
            event_nanos: time.subsec_nanos(),
            ..RowResult::default()
        })
    }

    fn set_keys(&mut self, entity: &[u8]) -> Result<(), Error> {
        let identifier = self.group.parse_identifier(String::from_utf8_lossy(entity).into_owned())?;
        let whole = FeatureValue::parse(self.group.record_identifier_feature(), identifier.text())?;
        let parts = self.group.key_part_values(&identifier)?;
        for (feature, value) in parts.into_iter().chain([(self.group.record_identifier, whole)]) {
            self.values[usize::from(feature.0)] = Some(value);
        }
        Ok(())
    }
}

pub(super) fn not_ready(view: &FeatureGroup) -> Error {
    let name = view.short_reference();
    let message = format!(
        "feature view {name:?} is being filled from its source's history: see `granary feature-view wait {name}`"
    );
    Error::new(ErrorKind::Unavailable, message)
}
