//! Stores the samples of saved training sets, which can become baselines.
//!
//! An erasure deletes the table versions of a training set, so the set cannot be joined again. Its record is removed
//! from the sample instead. The versions of a sample are numbered and created by conditional puts, so that of two
//! concurrent erasures neither brings back the other's record.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use granary_proto::internal::TrainingSample;
use granary_types::FeatureType;
use object_store::path::Path;
use object_store::{ObjectMeta, PutMode};

use crate::Error;
use crate::sample::record_hash;
use crate::store::{READ_ATTEMPTS, StatisticsStore, number_of};

const SAMPLES: &str = "training-samples";

impl StatisticsStore {
    /// Stores the sample of a new training set.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn put_sample(&self, sample: TrainingSample) -> Result<(), Error> {
        self.delete_sample(&sample.training_set).await?;
        self.write(&self.sample_path(&sample.training_set, 1), sample, PutMode::Overwrite).await
    }

    /// Deletes the sample of a training set, if there is one.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn delete_sample(&self, training_set: &str) -> Result<(), Error> {
        self.delete(self.samples_of(training_set).await?.into_iter().map(|object| object.location).collect()).await
    }

    /// The sample of a training set. `None` if the sample is missing or damaged.
    ///
    /// # Errors
    /// [`Error::Table`].
    pub async fn sample(&self, training_set: &str) -> Result<Option<TrainingSample>, Error> {
        let mut attempts = 1..READ_ATTEMPTS;
        loop {
            let Some(newest) = self.samples_of(training_set).await?.pop() else { return Ok(None) };
            match self.read(newest.location).await {
                Err(Error::Missing(_)) if attempts.next().is_some() => {}
                Err(Error::Damaged(_)) => return Ok(None),
                read => return read.map(Some),
            }
        }
    }

    /// Removes from all samples the rows of some records, whose identifiers have the type `kind`. Can be
    /// repeated after any failure.
    ///
    /// # Errors
    /// [`Error::Table`]; [`Error::Missing`] if other erasures came first again and again.
    pub async fn erase_from_samples(&self, kind: FeatureType, records: &[String]) -> Result<(), Error> {
        let records: Arc<HashSet<u64>> = Arc::new(records.iter().map(|record| record_hash(kind, record)).collect());
        let name = |object: ObjectMeta| Some(object.location.parts().nth_back(1)?.as_ref().to_owned());
        for name in self.list(SAMPLES).await?.into_iter().filter_map(name).collect::<BTreeSet<_>>() {
            let mut attempts = 1..READ_ATTEMPTS;
            while let Err(error) = self.erase_from_sample(&name, &records).await {
                match error {
                    Error::Missing(_) if attempts.next().is_some() => {}
                    // Which records it has is not known.
                    Error::Damaged(_) => self.delete_sample(&name).await?,
                    error => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// The objects of all samples.
    pub(crate) async fn list_samples(&self) -> Result<BTreeSet<Path>, Error> {
        Ok(self.list(SAMPLES).await?.into_iter().map(|object| object.location).collect())
    }

    /// Fails with [`Error::Missing`] if the sample was changed or deleted meanwhile.
    async fn erase_from_sample(&self, name: &str, records: &HashSet<u64>) -> Result<(), Error> {
        let (mut older, changed) = (self.samples_of(name).await?, || Error::Missing(name.to_owned()));
        let Some(newest) = older.pop() else { return Ok(()) };
        let (mut sample, mut number): (TrainingSample, _) =
            (self.read(newest.location.clone()).await?, number_of(&newest));
        if remove_records(&mut sample, records) {
            number += 1;
            self.create(&self.sample_path(name, number), sample).await?.then_some(()).ok_or_else(changed)?;
            older.push(newest);
        }
        if self.samples_of(name).await?.last().map(number_of) != Some(number) {
            return Err(changed());
        }
        self.delete(older.into_iter().map(|object| object.location).collect()).await
    }

    /// The versions of a set's sample, the oldest first.
    async fn samples_of(&self, training_set: &str) -> Result<Vec<ObjectMeta>, Error> {
        let mut objects = self.list_below(&self.path(SAMPLES, training_set)).await?;
        objects.sort_by_key(number_of);
        Ok(objects)
    }

    fn sample_path(&self, training_set: &str, number: u64) -> Path {
        self.path(SAMPLES, training_set).join(format!("{number:020}"))
    }
}

/// Returns whether the sample had rows of the records.
fn remove_records(sample: &mut TrainingSample, records: &HashSet<u64>) -> bool {
    let mut has_changed = false;
    for join in sample.joined.values_mut().chain(&mut sample.written) {
        let before = join.sampled.len();
        join.sampled.retain(|row| !records.contains(&row.record));
        join.rows -= (before - join.sampled.len()) as u64;
        has_changed |= join.sampled.len() < before;
    }
    has_changed
}
