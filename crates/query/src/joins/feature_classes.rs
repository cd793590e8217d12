//! The candidates of a join, for each *class* of features: those that every event so far sets together or not at all.
//!
//! All features are one class until a patch sets only some of them. So a history without patches is joined once, and one with
//! patches once for each set of features that has its own writers.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, SchemaRef};
use granary_offline_store::Named;

use super::candidates::{Candidates, Newest};
use super::event::Operation;
use super::lookups::{Lookups, VisibleEvent};
use super::{Error, JoinSpec, provenance};

/// For each row of a batch that is a patch, whether it sets each feature of the join. Empty without patches.
pub(super) type Masks = Vec<Option<Arc<[bool]>>>;

#[derive(Debug)]
pub(super) struct FeatureClasses<'a> {
    spec: &'a JoinSpec,
    /// Each with the indexes of its features among those of the join.
    classes: Vec<(Vec<usize>, Candidates)>,
}

impl<'a> FeatureClasses<'a> {
    /// `schema` has the features of the join.
    pub(super) fn new(spec: &'a JoinSpec, lookups: usize, schema: SchemaRef) -> Self {
        Self { spec, classes: vec![((0..schema.fields().len()).collect(), Candidates::new(lookups, schema))] }
    }

    /// Marks the patches among the events of a batch, and splits the classes that they set in part. An update without an
    /// event time loses the lookups before its write.
    pub(super) fn read_patches(
        &mut self,
        batch: &RecordBatch,
        lookups: &Lookups,
        events: &mut Vec<VisibleEvent>,
    ) -> Result<Masks, Error> {
        let texts = batch.column_by_name(provenance::FEATURES).filter(|texts| texts.null_count() < texts.len());
        let (Some(group), Some(texts)) = (&self.spec.patched, texts) else { return Ok(Masks::new()) };
        let (texts, mut masks, mut parsed) =
            (cast(texts, &DataType::Utf8)?, vec![None; batch.num_rows()], HashMap::new());
        for visible in events.iter_mut().filter(|visible| texts.is_valid(visible.row)) {
            let (named, mask) = parsed.entry(texts.as_string::<i32>().value(visible.row)).or_insert_with_key(|text| {
                let named = Named::parse(group, text);
                // Every event sets the columns of provenance.
                let sets = |name| group.schema.by_name(name).is_none_or(|feature| named.sets(feature.ordinal));
                let mask: Arc<[bool]> = self.spec.features.iter().map(|it| sets(&it.feature)).collect();
                (named, mask)
            });
            if named.counts_from_write(group) {
                visible.lookups.start = lookups.first_after(visible.lookups.clone(), visible.event.version.stamp);
            } else if !named.is_update {
                (visible.event.operation, masks[visible.row]) = (Operation::Patch, Some(Arc::clone(mask)));
            }
        }
        events.retain(|visible| !visible.lookups.is_empty());
        parsed.values().try_for_each(|(_, mask)| self.split(mask))?;
        Ok(masks)
    }

    fn split(&mut self, mask: &[bool]) -> Result<(), Error> {
        for (features, candidates) in std::mem::take(&mut self.classes) {
            let (set, others): (Vec<_>, Vec<_>) = (0..features.len()).partition(|index| mask[features[*index]]);
            if set.is_empty() || others.is_empty() {
                self.classes.push((features, candidates));
                continue;
            }
            for part in [set, others] {
                self.classes.push((part.iter().map(|index| features[*index]).collect(), candidates.project(&part)?));
            }
        }
        Ok(())
    }

    /// Offers each event to the classes that it sets. `features` has their rows.
    pub(super) fn push(&mut self, features: &RecordBatch, events: &[VisibleEvent], masks: &Masks) -> Result<(), Error> {
        for (columns, candidates) in &mut self.classes {
            if masks.is_empty() {
                candidates.push(features.project(columns)?, events)?;
            } else {
                let sets = |it: &&VisibleEvent| masks[it.row].as_ref().is_none_or(|mask| mask[columns[0]]);
                candidates.push(features.project(columns)?, &Vec::from_iter(events.iter().filter(sets).cloned()))?;
            }
        }
        Ok(())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.classes.iter().map(|(_, candidates)| candidates.memory_bytes()).sum()
    }

    /// The features and the newest events of each class.
    pub(super) fn finish(self, lookups: &Lookups) -> impl Iterator<Item = Result<(Vec<usize>, Newest), Error>> {
        self.classes.into_iter().map(|(features, candidates)| Ok((features, candidates.finish(lookups.by_key())?)))
    }
}
