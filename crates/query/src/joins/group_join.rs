//! The join of one block of the spine with one feature group's history, which streams through it.

use std::mem::size_of;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, new_null_array};
use arrow::compute::interleave;
use arrow::datatypes::{Field, Schema, SchemaRef};
use granary_types::invariants::{Invariant, check};
use granary_types::ttl::is_fresh;
use granary_types::{EventTime, supersedes};

use super::candidates::Newest;
use super::event::{Event, Operation, Source};
use super::feature_classes::{FeatureClasses, JoinedClass};
use super::hidden_events::HiddenEvents;
use super::lookups::{Lookups, VisibleEvent};
use super::spine::column_indexes;
use super::{Error, HISTORY, JoinSpec};

/// Finds the newest event of each feature for each lookup.
#[derive(Debug)]
pub(super) struct GroupJoin<'a> {
    spec: &'a JoinSpec,
    /// The output columns.
    schema: SchemaRef,
    lookups: Arc<Lookups>,
    hidden: HiddenEvents,
    classes: FeatureClasses<'a>,
}

/// The output columns of a join with a history of this schema.
///
/// # Errors
/// `MissingColumn`, `AmbiguousColumn`.
pub(super) fn output_schema(spec: &JoinSpec, history: &Schema) -> Result<SchemaRef, Error> {
    let columns = feature_columns(spec, history)?.into_iter().map(|index| history.field(index).data_type().clone());
    let fields = spec.features.iter().zip(columns).map(|(feature, kind)| Field::new(&feature.output, kind, true));
    Ok(Arc::new(Schema::new(fields.collect::<Vec<_>>())))
}

fn feature_columns(spec: &JoinSpec, history: &Schema) -> Result<Vec<usize>, Error> {
    column_indexes(HISTORY, history, spec.features.iter().map(|feature| feature.feature.as_str()))
}

impl<'a> GroupJoin<'a> {
    /// `hidden` must have all reverts and hard deletes of the history. `schema` is the [`output_schema`].
    pub(super) fn new(spec: &'a JoinSpec, schema: SchemaRef, mut hidden: HiddenEvents) -> Self {
        hidden.finish();
        let lookups = Arc::clone(&hidden.lookups);
        let classes = FeatureClasses::new(spec, lookups.count(), Arc::clone(&schema));
        Self { spec, schema, lookups, hidden, classes }
    }

    /// Adds a batch of the history. Batches can come in any order. Returns how many of its events count for a lookup.
    ///
    /// # Errors
    /// `MissingColumn`, `Damaged`.
    pub(super) fn push(&mut self, batch: &RecordBatch) -> Result<usize, Error> {
        let mut events = self.lookups.events(batch, |lookups| !lookups.is_empty())?;
        events.retain(|visible| is_version(&visible.event));
        let masks = self.classes.read_patches(batch, &self.lookups, &mut events)?;
        if !self.hidden.is_empty() {
            for VisibleEvent { row, event, arrival, lookups: all, .. } in std::mem::take(&mut events) {
                self.hidden.visible_ranges(&event, arrival, all.clone(), |lookups| {
                    events.push(VisibleEvent { row, event, arrival, is_cut_short: lookups.end < all.end, lookups });
                });
            }
        }
        let indexes = feature_columns(self.spec, batch.schema_ref())?;
        let columns = indexes.into_iter().map(|index| Arc::clone(batch.column(index))).collect();
        self.classes.push(&RecordBatch::try_new(Arc::clone(&self.schema), columns)?, &events, &masks)?;
        Ok(events.len())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.lookups.memory_bytes() + self.hidden.memory_bytes() + self.classes.memory_bytes()
    }

    /// The features of the events that are the newest for some lookup, including deletes, each once. The history
    /// must have no patches.
    ///
    /// # Errors
    /// `Undecidable`, also if another share of the history has a newer event. The coordinator then scans the history itself.
    pub(super) fn into_winners(self) -> Result<Vec<RecordBatch>, Error> {
        let newest = self.classes.finish(&self.lookups)?.remove(0).newest;
        check_ties(self.spec, &self.lookups, &newest)?;
        Ok(newest.batches)
    }

    /// The features for all rows of the spine, after all batches were added.
    ///
    /// # Errors
    /// `BeyondRetention`, `Undecidable`.
    pub(super) fn finish(self) -> Result<JoinedFeatures, Error> {
        check_updates(self.spec, &self.lookups)?;
        let columns = vec![(0, Vec::new()); self.schema.fields().len()];
        let mut joined = JoinedFeatures { columns, rows: Vec::new(), oldest_event_us: i64::MAX };
        let classes = self.classes.finish(&self.lookups)?;
        let has_value = |newest: &Newest, lookup: usize| {
            newest.of(lookup).is_some_and(|it| is_served(self.spec, &it.event, self.lookups.cut_off(lookup)))
        };
        for JoinedClass { features, is_of_record, newest } in &classes {
            check_invariants(&self.hidden, newest);
            check_retention(self.spec, &self.hidden, newest)?;
            check_ties(self.spec, &self.lookups, newest)?;
            for (index, feature) in features.iter().copied().enumerate() {
                let arrays = newest.batches.iter().map(|batch| Arc::clone(batch.column(index)));
                let null = new_null_array(self.schema.field(feature).data_type(), 1);
                joined.columns[feature] = (joined.rows.len(), arrays.chain([null]).collect());
            }
            let mut record = |lookup: usize| {
                let exists = || classes.iter().any(|class| has_value(&class.newest, lookup));
                let found = newest.of(lookup).filter(|_| has_value(newest, lookup) || *is_of_record && exists())?;
                joined.oldest_event_us = joined.oldest_event_us.min(found.event.version.event_time.micros());
                Some((found.batch as usize, found.row as usize))
            };
            let null = (newest.batches.len(), 0);
            let rows = self.lookups.of_rows().map(|lookup| lookup.and_then(&mut record).unwrap_or(null)).collect();
            joined.rows.push(rows);
        }
        Ok(joined)
    }
}

/// Whether an event competes with the other versions of its record. A hard delete hides them instead.
fn is_version(event: &Event) -> bool {
    !matches!(event.operation, Operation::Reset | Operation::Marker) && event.source != Source::NotServed
}

/// Whether a read at the cut-off returns the values of the newest event.
fn is_served(spec: &JoinSpec, newest: &Event, cut_off: EventTime) -> bool {
    let expires_at = newest.expires_at().filter(|_| !spec.ignores_ttl);
    newest.operation != Operation::Delete
        && is_fresh(newest.version.event_time, expires_at, spec.look_back_seconds, cut_off.nanos())
}

/// Refuses the join if the features of a lookup depend on which of several imported rows is taken.
fn check_ties(spec: &JoinSpec, lookups: &Lookups, newest: &Newest) -> Result<(), Error> {
    for lookup in 0..lookups.count() {
        let tied = newest.of(lookup).filter(|it| it.is_tied && is_served(spec, &it.event, lookups.cut_off(lookup)));
        if let Some(tied) = tied {
            let (identifier, event_time) = (lookups.identifier(lookup), tied.event.version.event_time);
            return Err(Error::Undecidable(granary_offline_store::Error::RowsTied { identifier, event_time }));
        }
    }
    Ok(())
}

/// Refuses the join if another program may have replaced a value that was known at a cut-off.
pub(super) fn check_updates(spec: &JoinSpec, lookups: &Lookups) -> Result<(), Error> {
    let Some((group, updates)) = &spec.updates else { return Ok(()) };
    let check = |lookup| updates.check_known_at(group, lookups.cut_off(lookup));
    (0..lookups.count()).try_for_each(check).map_err(Error::Undecidable)
}

/// Refuses the join if an event that retention has removed could change the features of a lookup.
fn check_retention(spec: &JoinSpec, hidden: &HiddenEvents, newest: &Newest) -> Result<(), Error> {
    let lookups = &hidden.lookups;
    let Some((group, removed)) = &spec.removed else { return Ok(()) };
    // The table has these times in microseconds, rounded down.
    let end_of = |micros: i64| EventTime::from_nanos(i128::from(micros) * 1_000 + 999);
    let removed_until = end_of(removed.last_event_us).unwrap_or(EventTime::MAX);
    for (lookup, key_end) in lookups.by_key().flat_map(|of_key| of_key.clone().map(move |it| (it, of_key.end))) {
        let (cut_off, found) = (lookups.cut_off(lookup), newest.of(lookup).map(|candidate| &candidate.event));
        let may_be_newest = found.is_none_or(|event| event.version.event_time <= removed_until)
            && !hidden.has_reset_after(removed_until, lookup, key_end)
            && is_fresh(removed_until, None, spec.look_back_seconds, cut_off.nanos());
        let may_be_served = spec.ignores_ttl || cut_off.micros() <= removed.last_expiry_us;
        if may_be_newest && (may_be_served || found.is_some_and(|event| is_served(spec, event, cut_off))) {
            let removed_until = EventTime::from_micros(removed.last_event_us).unwrap_or(removed_until);
            return Err(Error::BeyondRetention { group: group.clone(), removed_until, cut_off });
        }
    }
    Ok(())
}

/// Checks for each lookup PIT-1, that its event is a version which an online read could have had (TS-1), and PIT-2 against
/// the event that the key's previous lookup has found. A candidate does not keep its arrival, so whether a backdated
/// event is hidden is not checked.
fn check_invariants(hidden: &HiddenEvents, newest: &Newest) {
    let lookups = &hidden.lookups;
    for of_key in lookups.by_key() {
        let mut previous: Option<&Event> = None;
        for lookup in of_key.clone() {
            let (cut_off, found) = (lookups.cut_off(lookup), newest.of(lookup).map(|candidate| &candidate.event));
            let counts = |event: &Event| hidden.is_empty() || !hidden.hides(event, lookup, of_key.end);
            let is_visible = found.is_none_or(|event| lookups.visible_at(event, event.version.stamp) <= cut_off);
            check(Invariant::NothingAfterCutOff, is_visible, || format!("{found:?} was joined as of {cut_off}"));
            let could_be_online =
                found.is_none_or(|event| is_version(event) && (event.is_backdated() || counts(event)));
            check(Invariant::TrainingEqualsServing, could_be_online, || format!("{found:?} is hidden as of {cut_off}"));
            if let Some(previous) = previous.filter(|event| !event.is_backdated() && counts(event)) {
                let is_newest = found.is_some_and(|found| !supersedes(&previous.version, &found.version));
                check(Invariant::NothingNewerLeftOut, is_newest, || format!("{previous:?} is missing as of {cut_off}"));
            }
            previous = found;
        }
    }
}

/// The features of one feature group for a block of the spine.
#[derive(Debug)]
pub(super) struct JoinedFeatures {
    /// For each feature, an index in `rows`, and arrays with its values. The last one has one null.
    columns: Vec<(usize, Vec<ArrayRef>)>,
    /// For each class of features and each row of the spine, the array and the row of its values.
    rows: Vec<Vec<(usize, usize)>>,
    /// The oldest event time of a joined record; the greatest time if there is none.
    pub(super) oldest_event_us: i64,
}

impl JoinedFeatures {
    /// `arrays` has the values of each feature, one for each lookup.
    pub(super) fn of_lookups(lookups: &Lookups, arrays: Vec<ArrayRef>) -> Self {
        let columns =
            arrays.iter().map(|values| (0, vec![Arc::clone(values), new_null_array(values.data_type(), 1)])).collect();
        Self {
            columns,
            rows: vec![lookups.of_rows().map(|lookup| lookup.map_or((1, 0), |lookup| (0, lookup))).collect()],
            oldest_event_us: i64::MAX,
        }
    }

    /// The output columns for some rows of the spine.
    pub(super) fn of_rows(&self, rows: Range<usize>) -> Result<Vec<ArrayRef>, Error> {
        let column = |(class, arrays): &(usize, Vec<ArrayRef>)| {
            let arrays: Vec<&dyn Array> = arrays.iter().map(AsRef::as_ref).collect();
            Ok(interleave(&arrays, &self.rows[*class][rows.clone()])?)
        };
        self.columns.iter().map(column).collect()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let values: usize = self.columns.iter().flat_map(|it| &it.1).map(|array| array.get_array_memory_size()).sum();
        values + self.rows.iter().map(Vec::len).sum::<usize>() * size_of::<(usize, usize)>()
    }
}
