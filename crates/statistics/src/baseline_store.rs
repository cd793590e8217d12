//! Stores the baselines of training sets, each with the sample that it was computed from.
//!
//! An erasure deletes the table versions of a training set, so the set cannot be joined again. Its record is removed
//! from the sample instead. The versions of a sample are numbered and created by conditional puts, so that of two
//! concurrent erasures neither brings back the other's record.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use granary_proto::internal::BaselineSample;
use granary_types::FeatureType;
use object_store::path::Path;
use object_store::{ObjectMeta, PutMode};

use crate::baseline::baseline;
use crate::sample::record_hash;
use crate::store::{READ_ATTEMPTS, StatisticsStore, number_of};
use crate::{Error, compute};

const BASELINES: &str = "training-sets";
const SAMPLES: &str = "training-samples";

impl StatisticsStore {
    /// Stores the sample and the baseline of a new training set.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn put_baseline(&self, sample: BaselineSample) -> Result<(), Error> {
        let name = sample.training_set.clone();
        self.delete_baseline(&name).await?;
        self.write(&self.sample_path(&name, 1), sample.clone(), PutMode::Overwrite).await?;
        self.write_baseline(sample).await
    }

    /// Deletes the baseline of a training set and its sample, if there are any.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn delete_baseline(&self, training_set: &str) -> Result<(), Error> {
        let samples = self.samples_of(training_set).await?.into_iter().map(|object| object.location);
        let baselines =
            self.list(BASELINES).await?.into_iter().filter(|object| training_set_of(object) == Some(training_set));
        self.delete(baselines.map(|object| object.location).collect()).await?;
        self.delete(samples.collect()).await
    }

    /// Computes all baselines again without the rows of some records, whose identifiers have the type `kind`. Can be
    /// repeated after any failure.
    ///
    /// # Errors
    /// [`Error::Table`]; [`Error::Missing`] if other erasures came first again and again.
    pub async fn erase_from_baselines(&self, kind: FeatureType, records: &[String]) -> Result<(), Error> {
        let records: Arc<HashSet<u64>> = Arc::new(records.iter().map(|record| record_hash(kind, record)).collect());
        let name = |object: ObjectMeta| Some(object.location.parts().nth_back(1)?.as_ref().to_owned());
        for name in self.list(SAMPLES).await?.into_iter().filter_map(name).collect::<BTreeSet<_>>() {
            let mut attempts = 1..READ_ATTEMPTS;
            while let Err(error) = self.erase_from_baseline(&name, &records).await {
                match error {
                    Error::Missing(_) if attempts.next().is_some() => {}
                    // Which records it has is not known.
                    Error::Damaged(_) => self.delete_baseline(&name).await?,
                    error => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// The objects of the baselines, the newest first.
    pub(crate) async fn list_baselines(&self) -> Result<Vec<ObjectMeta>, Error> {
        let mut objects = self.list(BASELINES).await?;
        objects.sort_by(|one, other| other.location.cmp(&one.location));
        Ok(objects)
    }

    /// Fails with [`Error::Missing`] if the sample was changed or deleted meanwhile.
    async fn erase_from_baseline(&self, name: &str, records: &HashSet<u64>) -> Result<(), Error> {
        let (mut older, changed) = (self.samples_of(name).await?, || Error::Missing(name.to_owned()));
        let Some(newest) = older.pop() else { return self.delete_baseline(name).await };
        let (mut sample, mut number): (BaselineSample, _) =
            (self.read(newest.location.clone()).await?, number_of(&newest));
        if remove_records(&mut sample, records) {
            number += 1;
            self.create(&self.sample_path(name, number), sample.clone()).await?.then_some(()).ok_or_else(changed)?;
            older.push(newest);
        }
        // An older version stays until the baseline is written, and so shows that this is still to be done.
        if older.is_empty() {
            return Ok(());
        }
        self.write_baseline(sample).await?;
        if self.samples_of(name).await?.last().map(number_of) != Some(number) {
            return Err(changed());
        }
        self.delete(older.into_iter().map(|object| object.location).collect()).await
    }

    async fn write_baseline(&self, sample: BaselineSample) -> Result<(), Error> {
        let path = self.baseline_path(&sample.training_set, sample.created_at_us);
        self.write(&path, compute(&self.runtime, move || baseline(&sample)).await?, PutMode::Overwrite).await
    }

    /// The versions of a set's sample, the oldest first.
    async fn samples_of(&self, training_set: &str) -> Result<Vec<ObjectMeta>, Error> {
        let mut objects = self.list_below(&self.path(SAMPLES, training_set)).await?;
        objects.sort_by_key(number_of);
        Ok(objects)
    }

    /// The name begins with the time of the set, because the time of the object changes with each erasure.
    fn baseline_path(&self, training_set: &str, created_at_us: i64) -> Path {
        self.path(BASELINES, &format!("{created_at_us:020}-{training_set}"))
    }

    fn sample_path(&self, training_set: &str, number: u64) -> Path {
        self.path(SAMPLES, training_set).join(format!("{number:020}"))
    }
}

/// The name of the training set that a baseline belongs to.
pub(crate) fn training_set_of(baseline: &ObjectMeta) -> Option<&str> {
    Some(baseline.location.filename()?.split_once('-')?.1)
}

/// Returns whether the sample had rows of the records.
fn remove_records(sample: &mut BaselineSample, records: &HashSet<u64>) -> bool {
    let mut has_changed = false;
    for join in &mut sample.joins {
        let before = join.sampled.len();
        join.sampled.retain(|row| !records.contains(&row.record));
        join.rows -= (before - join.sampled.len()) as u64;
        has_changed |= join.sampled.len() < before;
    }
    has_changed
}
