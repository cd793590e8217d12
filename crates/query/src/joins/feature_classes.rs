//! The candidates of a join, for each *class* of features: those that every event so far sets together or not at all.
//!
//! All features are one class until a patch sets only some of them. So a history without patches is joined once, and one with
//! patches once for each set of features that has its own writers. The key and the event time last as long as any feature of
//! their record, so a join of these follows all features.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, SchemaRef};
use granary_offline_store::Named;
use granary_types::FeatureOrdinal;

use super::candidates::{Candidates, Newest};
use super::event::Operation;
use super::lookups::{Lookups, VisibleEvent};
use super::{Error, JoinSpec, provenance};

/// For each row of a batch that is a patch, whether it sets each of the followed features. Empty without patches.
pub(super) type Masks = Vec<Option<Arc<[bool]>>>;

#[derive(Debug)]
pub(super) struct FeatureClasses<'a> {
    spec: &'a JoinSpec,
    /// Those of the join, and then those that it only follows. `None` for a column of provenance, which every event sets.
    followed: Vec<Option<FeatureOrdinal>>,
    classes: Vec<Class>,
}

#[derive(Debug)]
struct Class {
    /// The indexes of its features among the followed ones, ascending.
    members: Vec<usize>,
    /// Its members among the features of the join, or else any one of these, because a batch needs a column.
    columns: Vec<usize>,
    candidates: Candidates,
}

/// The result of a class.
pub(super) struct JoinedClass {
    /// The indexes of its features among those of the join.
    pub(super) features: Vec<usize>,
    /// Whether they are of the key or the event time.
    pub(super) is_of_record: bool,
    pub(super) newest: Newest,
}

impl<'a> FeatureClasses<'a> {
    /// `schema` has the features of the join.
    pub(super) fn new(spec: &'a JoinSpec, lookups: usize, schema: SchemaRef) -> Self {
        let ordinal = |name| Some(spec.patched.as_ref()?.schema.by_name(name)?.ordinal);
        let mut followed: Vec<_> = spec.features.iter().map(|it| ordinal(&it.feature)).collect();
        if let Some(group) = spec.patched.as_ref().filter(|_| followed.iter().any(|it| is_of_record(spec, *it))) {
            followed.extend(group.schema.features().iter().map(|feature| Some(feature.ordinal)));
        }
        let (members, columns) = ((0..followed.len()).collect(), (0..schema.fields().len()).collect());
        Self { spec, followed, classes: vec![Class { members, columns, candidates: Candidates::new(lookups, schema) }] }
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
                let mask: Arc<[bool]> = self.followed.iter().map(|it| it.is_none_or(|it| named.sets(it))).collect();
                (named, mask)
            });
            if named.counts_from_write(group) {
                visible.lookups.start = lookups.first_after(visible.lookups.clone(), visible.event.version.stamp);
            } else if !named.is_update {
                (visible.event.operation, masks[visible.row]) = (Operation::Patch, Some(Arc::clone(mask)));
            }
        }
        events.retain(|visible| !visible.lookups.is_empty());
        self.split(&Vec::from_iter(self.followed.iter().map(|it| is_of_record(self.spec, *it))))?;
        parsed.values().try_for_each(|(_, mask)| self.split(mask))?;
        Ok(masks)
    }

    fn split(&mut self, mask: &[bool]) -> Result<(), Error> {
        for class in std::mem::take(&mut self.classes) {
            let (set, others): (Vec<_>, Vec<_>) = class.members.iter().partition(|member| mask[**member]);
            if set.is_empty() || others.is_empty() {
                self.classes.push(class);
                continue;
            }
            for members in [set, others] {
                let mut part: Vec<_> = members.iter().filter_map(|it| class.columns.binary_search(it).ok()).collect();
                part.resize(part.len().max(1), 0);
                let columns = part.iter().map(|index| class.columns[*index]).collect();
                self.classes.push(Class { members, columns, candidates: class.candidates.project(&part)? });
            }
        }
        Ok(())
    }

    /// Offers each event to the classes that it sets. `features` has their rows.
    pub(super) fn push(&mut self, features: &RecordBatch, events: &[VisibleEvent], masks: &Masks) -> Result<(), Error> {
        for Class { members, columns, candidates } in &mut self.classes {
            if masks.is_empty() {
                candidates.push(features.project(columns)?, events)?;
            } else {
                let sets = |it: &&VisibleEvent| masks[it.row].as_ref().is_none_or(|mask| mask[members[0]]);
                candidates.push(features.project(columns)?, &Vec::from_iter(events.iter().filter(sets).cloned()))?;
            }
        }
        Ok(())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.classes.iter().map(|class| class.candidates.memory_bytes()).sum()
    }

    pub(super) fn finish(self, lookups: &Lookups) -> Result<Vec<JoinedClass>, Error> {
        let finish = |Class { mut members, candidates, .. }: Class| {
            let is_of_record = members.iter().all(|member| is_of_record(self.spec, self.followed[*member]));
            members.retain(|member| *member < self.spec.features.len());
            Ok(JoinedClass { features: members, is_of_record, newest: candidates.finish(lookups.by_key())? })
        };
        self.classes.into_iter().map(finish).collect()
    }
}

fn is_of_record(spec: &JoinSpec, feature: Option<FeatureOrdinal>) -> bool {
    spec.patched.as_ref().zip(feature).is_some_and(|(group, feature)| group.is_key_or_event_time(feature))
}
