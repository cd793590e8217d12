//! Applies the notes of purges to one saved training set: a row with an erased key is removed, and a row to which an erased
//! record has contributed is joined again.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::{concat_batches, filter_record_batch, interleave_record_batch};
use arrow::datatypes::SchemaRef;
use futures::TryStreamExt;
use granary_catalog::CatalogView;
use granary_proto::signature::{key_name, split_key_name};
use granary_proto::v1::{JoinedFeatureGroup, SavedTrainingSet};
use granary_types::{ApiError, ErrorKind, EventTime, Feature, FeatureGroup, FeatureGroupId};

use super::erasure::{Keys, Note};
use crate::Error;
use crate::joins::labels;
use crate::service::Inner;
use crate::spool::{Spool, SpooledRows};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Kept,
    JoinedAgain,
    Removed,
}

/// Decides about the rows of a set by their labels.
struct Judge<'a> {
    set: &'a SavedTrainingSet,
    /// Each group or view, with the name of its key in the labels.
    keys: Vec<(&'a FeatureGroup, String, &'a Keys)>,
    now: EventTime,
}

impl<'a> Judge<'a> {
    /// Adds a note. The error says why the rows with the erased records cannot be found.
    fn add(&mut self, catalog: &'a CatalogView, note: &'a Note, labels: &RecordBatch) -> Result<(), String> {
        let set = self.set;
        let known = |id: &u32| Some((&**catalog.group_by_id(FeatureGroupId(*id))?, note.keys.get(id)?));
        for ((join, _), index) in
            set.joins.iter().zip(&set.feature_group_ids).zip(0..).filter(|((_, id), _)| **id == note.group)
        {
            match known(set.view_ids.get(&index).unwrap_or(&note.group)) {
                Some((group, keys)) => self.keys.push((group, join.spine_key_column.clone(), keys)),
                None if note.found_nothing => {}
                None => {
                    return Err(format!(
                        "a purge could not tell which rows {:?} has given its records",
                        join.feature_group
                    ));
                }
            }
        }
        let Some((group, keys)) = known(&note.group).filter(|_| set.label_versions.contains_key(&note.group)) else {
            return Ok(());
        };
        let mut names = key_columns(set, group, labels);
        names.retain(|name| {
            split_key_name(group, name).is_ok_and(|columns| labels::records(labels, group, &columns).is_ok())
        });
        if names.is_empty() && !note.found_nothing {
            let key = key_name(group, "", "");
            return Err(format!(
                "a record was erased from {:?}, and the labels from there lack its key {key}",
                group.name
            ));
        }
        self.keys.extend(names.into_iter().map(|name| (group, name, keys)));
        Ok(())
    }

    fn fates(&self, labels: &RecordBatch) -> Result<Vec<Fate>, Error> {
        let cut_offs = labels::cut_offs(labels, &self.set.cut_off_column, self.now)?;
        let mut fates = vec![Fate::Kept; labels.num_rows()];
        for (group, name, keys) in &self.keys {
            let records = labels::records(labels, group, &split_key_name(group, name)?)?;
            for ((fate, record), cut_off) in fates.iter_mut().zip(records).zip(&cut_offs) {
                *fate = (*fate).max(match record.and_then(|record| keys.affected.get(&record)) {
                    Some(key) if key.is_erased => Fate::Removed,
                    Some(key) if cut_off.is_some_and(|it| (key.first..=key.last).contains(&it.micros())) => {
                        Fate::JoinedAgain
                    }
                    _ => Fate::Kept,
                });
            }
        }
        Ok(fates)
    }
}

/// The names under which labels have the key of a group. A query that reads the group twice has the key twice.
fn key_columns(set: &SavedTrainingSet, group: &FeatureGroup, labels: &RecordBatch) -> Vec<String> {
    let of_part = |part: &Feature| -> Vec<&str> {
        let is_part = |name: &&String| set.label_origins.get(*name).unwrap_or(name).eq_ignore_ascii_case(&part.name);
        labels.schema_ref().fields().iter().map(|field| field.name()).filter(is_part).map(String::as_str).collect()
    };
    let parts: Vec<_> = group.key_features().map(of_part).collect();
    let count = parts.iter().map(Vec::len).min().unwrap_or(0);
    (0..count).map(|index| parts.iter().map(|names| names[index]).collect::<Vec<_>>().join("+")).collect()
}

impl Inner {
    /// The inner error says why the set cannot keep any row.
    pub(super) async fn erase_in_set(
        &self,
        set: &SavedTrainingSet,
        notes: &[&Note],
    ) -> Result<Result<(), String>, Error> {
        let catalog = Arc::clone(&self.catalog.borrow());
        let mut stored = self.read_rows(set).await?;
        let labels_of = |rows: &RecordBatch| rows.project(&Vec::from_iter(0..set.label_columns as usize));
        let Some(mut rows) = stored.next().await? else { return Ok(Ok(())) };
        let (schema, labels) = (rows.schema(), labels_of(&rows)?);
        let mut judge = Judge { set, keys: Vec::new(), now: EventTime::from_micros(self.runtime.now_micros())? };
        if let Err(reason) = notes.iter().try_for_each(|note| judge.add(&catalog, note, &labels)) {
            return Ok(Err(reason));
        }
        let (mut changed, mut worst, mut has_changed) =
            (Spool::create(self.engine.temporary_file()?, labels.schema())?, Fate::Kept, false);
        loop {
            let labels = labels_of(&rows)?;
            let fates = judge.fates(&labels)?;
            (worst, has_changed) =
                (fates.iter().copied().fold(worst, Fate::max), has_changed || fates.contains(&Fate::JoinedAgain));
            changed.write(&filter_record_batch(
                &labels,
                &fates.iter().map(|it| Some(*it == Fate::JoinedAgain)).collect(),
            )?)?;
            let Some(next) = stored.next().await? else { break };
            rows = next;
        }
        if worst == Fate::Kept {
            return Ok(Ok(()));
        }
        let joined = if has_changed { self.join_with_present(set, &changed.finish()?, &schema).await? } else { None };
        let (mut new_rows, mut waiting) =
            (joined.as_ref().map(SpooledRows::read).transpose()?, RecordBatch::new_empty(Arc::clone(&schema)));
        let (mut stored, mut writer) = (self.read_rows(set).await?, self.write_rows(set)?);
        while let Some(rows) = stored.next().await? {
            let (mut taken, mut places) = (0, Vec::new());
            for (row, fate) in judge.fates(&labels_of(&rows)?)?.into_iter().enumerate() {
                match fate {
                    Fate::Kept => places.push((0, row)),
                    Fate::JoinedAgain if joined.is_some() => {
                        places.push((1, taken));
                        taken += 1;
                    }
                    Fate::JoinedAgain | Fate::Removed => {}
                }
            }
            while waiting.num_rows() < taken {
                let missing = || ApiError::new(ErrorKind::Internal, "a join has returned too few rows");
                waiting = concat_batches(
                    &schema,
                    [&waiting, &new_rows.as_mut().and_then(Iterator::next).ok_or_else(missing)??],
                )?;
            }
            writer.write(&interleave_record_batch(&[&rows, &waiting], &places)?).await?;
            waiting = waiting.slice(taken, waiting.num_rows() - taken);
        }
        self.replace_set(set, writer.finish(set.clone(), schema).await?).await.map(|_| Ok(()))
    }

    /// The rows for some labels of a set by the newest table versions; `None` if the set's columns no longer exist.
    async fn join_with_present(
        &self,
        set: &SavedTrainingSet,
        labels: &SpooledRows,
        schema: &SchemaRef,
    ) -> Result<Option<SpooledRows>, Error> {
        let joins = set.joins.iter().map(|join| JoinedFeatureGroup { as_of: None, ..join.clone() }).collect();
        let joined = async {
            let (own, mut rows) = self.join_again(&SavedTrainingSet { joins, ..set.clone() }, labels).await?;
            if !own.fields().iter().map(|it| it.data_type()).eq(schema.fields().iter().map(|it| it.data_type())) {
                return Ok(None);
            }
            let mut file = Spool::create(self.engine.temporary_file()?, own)?;
            while let Some(batch) = rows.try_next().await? {
                file.write(&batch)?;
            }
            file.finish().map(Some)
        };
        match joined.await.map_err(ApiError::from) {
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Invalid) => Ok(None),
            joined => Ok(joined?),
        }
    }
}
