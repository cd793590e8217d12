//! The join of one block of the spine with one feature group's history, which streams through it.

use std::mem::size_of;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, new_null_array};
use arrow::compute::interleave;
use arrow::datatypes::{Field, Schema, SchemaRef};
use granary_types::invariants::{Invariant, check};
use granary_types::supersedes;

use super::candidates::{Candidates, Newest};
use super::event::{Event, Operation};
use super::lookups::Lookups;
use super::resets::{Resets, ResetsBuilder};
use super::spine::column_indexes;
use super::{Error, HISTORY, JoinSpec};

/// Finds the newest version for each lookup among the puts and soft deletes of a history.
#[derive(Debug)]
pub(super) struct GroupJoin<'a> {
    spec: &'a JoinSpec,
    /// The output columns.
    schema: SchemaRef,
    lookups: Arc<Lookups>,
    resets: Resets,
    candidates: Candidates,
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
    /// `resets` must have all resets of the history. `schema` is the [`output_schema`].
    pub(super) fn new(spec: &'a JoinSpec, schema: SchemaRef, resets: ResetsBuilder) -> Self {
        let (lookups, resets) = resets.finish();
        let candidates = Candidates::new(lookups.count(), Arc::clone(&schema));
        Self { spec, schema, lookups, resets, candidates }
    }

    /// Adds a batch of the history. Batches can come in any order. Returns how many of its events count for a lookup.
    ///
    /// # Errors
    /// `MissingColumn`, `Damaged`.
    pub(super) fn push(&mut self, batch: &RecordBatch) -> Result<usize, Error> {
        let mut events = self.lookups.visible_events(batch)?;
        events.retain_mut(|visible| {
            let end = self.resets.not_hiding(&visible.event, visible.lookups.clone()).end;
            (visible.is_cut_short, visible.lookups.end) = (end < visible.lookups.end, end);
            visible.event.operation != Operation::Reset && !visible.lookups.is_empty()
        });
        let indexes = feature_columns(self.spec, batch.schema_ref())?;
        let columns = indexes.into_iter().map(|index| Arc::clone(batch.column(index))).collect();
        self.candidates.push(RecordBatch::try_new(Arc::clone(&self.schema), columns)?, &events)?;
        Ok(events.len())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.lookups.memory_bytes() + self.resets.memory_bytes() + self.candidates.memory_bytes()
    }

    /// The features of the events that are the newest for some lookup, including soft deletes, each once.
    pub(super) fn into_winners(self) -> Result<Vec<RecordBatch>, Error> {
        Ok(self.candidates.finish(self.lookups.by_key())?.batches)
    }

    /// The features for all rows of the spine, after all batches were added.
    pub(super) fn finish(self) -> Result<JoinedFeatures, Error> {
        let newest = self.candidates.finish(self.lookups.by_key())?;
        check_invariants(&self.lookups, &self.resets, &newest);
        let look_back = self.spec.look_back_seconds.map_or(i128::MAX, |seconds| i128::from(seconds) * 1_000_000_000);
        let record = |lookup: usize| {
            let candidate = newest.of(lookup)?;
            let age = self.lookups.cut_off(lookup).nanos() - candidate.event.version.event_time.nanos();
            let exists = candidate.event.operation == Operation::Put && age <= look_back;
            exists.then_some((candidate.batch as usize, candidate.row as usize))
        };
        let null = (newest.batches.len(), 0);
        let rows = self.lookups.of_rows().map(|lookup| lookup.and_then(record).unwrap_or(null)).collect();
        let column = |(index, field): (usize, &Arc<Field>)| {
            let arrays = newest.batches.iter().map(|batch| Arc::clone(batch.column(index)));
            arrays.chain([new_null_array(field.data_type(), 1)]).collect()
        };
        Ok(JoinedFeatures { columns: self.schema.fields().iter().enumerate().map(column).collect(), rows })
    }
}

/// Checks PIT-1 for each lookup, and PIT-2 against the event that the key's previous lookup has found.
fn check_invariants(lookups: &Lookups, resets: &Resets, newest: &Newest) {
    for of_key in lookups.by_key() {
        let mut previous: Option<&Event> = None;
        for lookup in of_key {
            let (cut_off, found) = (lookups.cut_off(lookup), newest.of(lookup).map(|candidate| &candidate.event));
            let is_visible = found.is_none_or(|event| lookups.visible_at(event) <= cut_off);
            check(Invariant::NothingAfterCutOff, is_visible, || format!("{found:?} was joined as of {cut_off}"));
            if let Some(previous) = previous.filter(|event| !resets.not_hiding(event, lookup..lookup + 1).is_empty()) {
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
    /// For each feature, arrays with its values. The last one has one null.
    columns: Vec<Vec<ArrayRef>>,
    /// For each row of the spine, the array and the row of its values.
    rows: Vec<(usize, usize)>,
}

impl JoinedFeatures {
    /// The output columns for some rows of the spine.
    pub(super) fn of_rows(&self, rows: Range<usize>) -> Result<Vec<ArrayRef>, Error> {
        let column = |arrays: &Vec<ArrayRef>| {
            let arrays: Vec<&dyn Array> = arrays.iter().map(AsRef::as_ref).collect();
            Ok(interleave(&arrays, &self.rows[rows.clone()])?)
        };
        self.columns.iter().map(column).collect()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let values: usize = self.columns.iter().flatten().map(|array| array.get_array_memory_size()).sum();
        values + self.rows.len() * size_of::<(usize, usize)>()
    }
}
