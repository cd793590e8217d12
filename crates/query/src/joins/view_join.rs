//! Computes the features of a window view for one block of the spine, from the table of the view's source.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::ArrayRef;
use granary_ingest::columns::to_array;
use granary_row::columns::Column;
use granary_types::computed::{Aggregate, WindowView};
use granary_types::{ApiError, EventTime, Feature, FeatureGroup, FeatureValue, Scalar};
use granary_views::TableEvent;
use granary_windows::{RangeAggregate, RangeAggregates, nanos_of};

use super::JoinSpec;
use super::group_join::{JoinedFeatures, check_updates};
use super::lookups::Lookups;
use super::view_scan::{ViewScan, Wanted};
use crate::error::Error;

/// After how many events the memory of the aggregates is reserved again.
const EVENTS_PER_RESERVATION: usize = 1_024;

/// The join of some features of a view.
pub(super) struct ViewJoin {
    pub(super) group: Arc<FeatureGroup>,
    /// Has only the aggregates among these features, in their order.
    pub(super) scan: ViewScan,
    pub(super) features: Vec<Feature>,
}

/// Reserves an amount of memory in all.
pub(super) type Reserve<'a> = &'a mut (dyn FnMut(usize) -> Result<(), Error> + Send);

/// The view with only the aggregates among some of its features, and their arguments. A caller may not be permitted to
/// read the others.
pub(super) fn narrowed(view: &WindowView, features: &[Feature]) -> WindowView {
    let (mut arguments, mut aggregates) = (Vec::new(), Vec::new());
    for aggregate in features.iter().filter_map(|feature| Some(view.aggregates[view.aggregate_of(feature.ordinal)?])) {
        let expression = &view.arguments[aggregate.argument];
        let argument = arguments.iter().position(|known| known == expression).unwrap_or(arguments.len());
        arguments.extend((argument == arguments.len()).then(|| expression.clone()));
        aggregates.push(Aggregate { argument, ..aggregate });
    }
    WindowView { arguments, aggregates, ..view.clone() }
}

impl ViewJoin {
    fn has_aggregates(&self) -> bool {
        self.features.iter().any(|feature| !self.group.is_key_or_event_time(feature.ordinal))
    }

    /// The least memory for a row of the spine.
    fn bytes_per_lookup(&self) -> usize {
        size_of::<i64>() + RangeAggregates::bytes_per_lookup(self.scan.layout())
    }

    /// The estimated memory for a row of the spine, with the values that the windows keep.
    pub(super) fn estimated_bytes_per_lookup(&self) -> usize {
        self.bytes_per_lookup() + RangeAggregates::estimated_heap_bytes(self.scan.layout())
    }

    /// Returns the features, the number of events that counted, and the number of errors of expressions. The scan takes
    /// `scan_bytes` in addition to what is reserved.
    ///
    /// # Errors
    /// `Invalid` for a cut-off whose windows the table does not have; those of `reserve` and of the scan.
    pub(super) async fn run(
        &self,
        spec: &JoinSpec,
        lookups: &Lookups,
        scan_bytes: usize,
        reserve: Reserve<'_>,
    ) -> Result<(JoinedFeatures, usize, u64), Error> {
        check_updates(spec, lookups)?;
        let in_range = |time| {
            nanos_of(time).ok_or_else(|| {
                ApiError::invalid(format!("a view has values for the years 1679 to 2260: cut_off={time}"))
            })
        };
        let cut_offs =
            (0..lookups.count()).map(|lookup| in_range(lookups.cut_off(lookup))).collect::<Result<Vec<_>, _>>()?;
        let fixed_bytes = lookups.memory_bytes() + lookups.count() * self.bytes_per_lookup();
        reserve(fixed_bytes)?;
        let mut all = RangeAggregates::new(self.scan.layout(), &cut_offs);
        let (mut events, mut errors) = (0, 0);
        if let Some(period) = self.period(spec, &cut_offs)? {
            let mut add = |TableEvent { entity, event, .. }: TableEvent<'_>, known: &Range<i64>| {
                let Some(of_entity) = lookups.of_identifier(entity) else { return Ok(()) };
                all.add(&of_entity, known, &event).map_err(ApiError::from)?;
                events += 1;
                if events % EVENTS_PER_RESERVATION == 0 {
                    reserve(fixed_bytes + all.heap_bytes())?;
                }
                Ok(())
            };
            let wanted = match (spec.only_written_by_cut_off, spec.windows_include_late_events) {
                (false, _) => Wanted::Events,
                (true, false) => Wanted::EventsAsKnown,
                (true, true) => Wanted::EventsUncorrected,
            };
            errors = self.scan.run(period, wanted, scan_bytes, &mut add).await?;
        }
        Ok((self.finish(lookups, all.finish()).await?, events, errors))
    }

    /// The event times that some window has.
    fn period(&self, spec: &JoinSpec, cut_offs: &[i64]) -> Result<Option<Range<i64>>, ApiError> {
        let (Some(&first), Some(&last), true) = (cut_offs.iter().min(), cut_offs.iter().max(), self.has_aggregates())
        else {
            return Ok(None);
        };
        let tail = self.scan.layout().longest_window().tail(first);
        if let Some((source, removed)) =
            spec.removed.as_ref().filter(|(_, removed)| removed.last_event_us >= tail.div_euclid(1_000))
        {
            let (until, cut_off) =
                (EventTime::from_micros(removed.last_event_us)?, EventTime::from_nanos(first.into())?);
            return Err(ApiError::invalid(format!(
                "the retention of feature group {source:?} has removed the events up to {until}, and a window of feature view \
                 {:?} needs some of them at the cut-off {cut_off}: leave out older labels",
                self.group.name
            )));
        }
        Ok(Some(tail..last))
    }

    async fn finish(&self, lookups: &Lookups, all: Vec<RangeAggregate>) -> Result<JoinedFeatures, Error> {
        let (mut aggregates, mut arrays) = (all.into_iter(), Vec::<ArrayRef>::new());
        // An empty text is a null key, as in an online read.
        let with_identifier =
            |of_key: Range<usize>| (self.group.parse_identifier(lookups.identifier(of_key.start)).ok(), of_key);
        let entities: Vec<_> = lookups.by_key().filter(|of_key| !of_key.is_empty()).map(with_identifier).collect();
        for feature in &self.features {
            let aggregate = if self.group.is_key_or_event_time(feature.ordinal) { None } else { aggregates.next() };
            let mut column = Column::new(feature, lookups.count());
            for (identifier, of_key) in &entities {
                let values = match (identifier, &aggregate) {
                    (None, _) => vec![None; of_key.len()],
                    (Some(_), Some(aggregate)) => aggregate.values(of_key.clone()),
                    (Some(_), None) if feature.ordinal == self.group.event_time => of_key
                        .clone()
                        .map(|lookup| Some(Scalar::Timestamp(lookups.cut_off(lookup).micros()).into()))
                        .collect(),
                    (Some(identifier), None) => {
                        let part = self
                            .group
                            .key_part_values(identifier)?
                            .into_iter()
                            .find(|(part, _)| *part == feature.ordinal);
                        vec![
                            Some(part.map_or_else(
                                || FeatureValue::parse(feature, identifier.text()),
                                |(_, value)| Ok(value)
                            )?);
                            of_key.len()
                        ]
                    }
                };
                values.iter().for_each(|value| column.push_optional(value.as_ref()));
            }
            arrays.push(to_array(column)?);
            tokio::task::yield_now().await;
        }
        Ok(JoinedFeatures::of_lookups(lookups, arrays))
    }
}
