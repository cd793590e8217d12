//! The objects that an archive has, and the periods that they can restore.

use std::collections::{BTreeMap, BTreeSet};

use granary_proto::internal::{BackupGap, BackupVerification};
use granary_proto::v1::BackupPeriod;
use granary_types::StreamId;

use crate::archive::LOG;
use crate::error::{if_intact, time_text};
use crate::{Archive, Base, Error, Manifest};

/// A listing of an archive. An object leaves it when it is found to be damaged.
#[derive(Debug, Clone)]
pub struct Inventory {
    /// The archive.
    pub archive: Archive,
    /// The newest manifest that can be read.
    pub head: Manifest,
    /// The number of the newest object of the log, which may be damaged or gone.
    pub(crate) last_number: u64,
    /// The sizes of the log's objects, by their numbers.
    pub(crate) log: BTreeMap<u64, u64>,
    pub(crate) bases: BTreeSet<Base>,
    /// The bases whose checksums were verified.
    pub(crate) checked_bases: BTreeSet<Base>,
}

impl Inventory {
    /// Lists an archive, which takes one request for each 1,000 objects.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn read(archive: &Archive) -> Result<Self, Error> {
        let recorded_end = archive.recorded_end().await?;
        let listed = Self::with_log(archive, archive.numbered(LOG).await?).await?;
        Ok(Self { last_number: listed.last_number.max(recorded_end), ..listed })
    }

    /// Lists only the log after the newest bases, so that a compactor does not begin with the objects of a whole week.
    pub(crate) async fn read_recent(archive: &Archive) -> Result<Self, Error> {
        let newest = BTreeMap::from_iter(archive.bases().await?.into_iter().map(|base| (base.stream, base.next_log)));
        let recent = Self::with_log(archive, archive.log_from(newest.into_values().min().unwrap_or(0)).await?).await?;
        if recent.head.number > 0 { Ok(recent) } else { Self::with_log(archive, archive.numbered(LOG).await?).await }
    }

    async fn with_log(archive: &Archive, mut log: BTreeMap<u64, u64>) -> Result<Self, Error> {
        let mut head = Manifest::default();
        let last_number = log.keys().last().copied().unwrap_or(0);
        while let Some(last) = log.last_entry().filter(|_| head.number == 0) {
            match if_intact(archive.read_manifest(*last.key()).await)? {
                Some(manifest) => head = manifest,
                None => drop(last.remove()),
            }
        }
        let bases = archive.bases().await?;
        Ok(Self { archive: archive.clone(), head, last_number, log, bases, checked_bases: BTreeSet::new() })
    }

    /// Lists the archive again, and remembers which bases are intact.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn refresh(&mut self) -> Result<(), Error> {
        let listed = Self::read(&self.archive).await?;
        *self = Self { checked_bases: std::mem::take(&mut self.checked_bases), ..listed };
        Ok(())
    }

    /// The manifest that the next object of the log continues, also if the newest objects are damaged.
    pub fn head_for_append(&self) -> Manifest {
        Manifest { number: self.last_number, ..self.head.clone() }
    }

    /// The periods whose moments can be restored, oldest first. Both ends belong to a period.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn periods(&self) -> Result<Vec<BackupPeriod>, Error> {
        let (mut periods, mut before) = (Vec::<BackupPeriod>::new(), u64::MAX);
        while let Some((&last, _)) = self.log.range(..before).next_back() {
            before = last;
            let Some(manifest) = if_intact(self.archive.read_manifest(last).await)? else { continue };
            before = self.unbroken_from(last);
            let Some(start) = self.latest_first_base(&manifest, before) else { continue };
            // Earlier objects may be of the shards that a restore has replaced.
            before = start.next_log;
            let until_ms = periods.last().map_or(u64::MAX, |later| later.from_ms - 1).min(manifest.complete_at_ms());
            periods.extend(without_gaps(start.taken_at_ms, until_ms, &manifest.gaps).into_iter().rev());
        }
        periods.reverse();
        Ok(periods)
    }

    /// Of each shard's oldest base that needs no object before `first`, the base that was taken last.
    fn latest_first_base(&self, manifest: &Manifest, first: u64) -> Option<Base> {
        let oldest = |(stream, _)| self.bases_of(stream).find(|base| base.next_log >= first && base.precedes(manifest));
        manifest.points().map(oldest).collect::<Option<Vec<_>>>()?.into_iter().max_by_key(|base| base.taken_at_ms)
    }

    /// The first of the consecutive objects that end with `last`; `last + 1` if that object is missing.
    pub(crate) fn unbroken_from(&self, last: u64) -> u64 {
        (1..=last).rev().find(|number| !self.log.contains_key(number)).map_or(1, |missing| missing + 1)
    }

    pub(crate) fn bases_of(&self, stream: StreamId) -> impl DoubleEndedIterator<Item = Base> {
        self.bases.iter().copied().filter(move |base| base.stream == stream)
    }

    /// The last states of the shards that a restore of lost shards has replaced.
    ///
    /// # Errors
    /// [`Error::Store`], [`Error::Damaged`].
    pub async fn replaced_shards(&self) -> Result<Manifest, Error> {
        let mut replaced = Manifest::default();
        for (stream, based_at) in BTreeMap::from_iter(self.bases.iter().map(|base| (base.stream, base.next_log))) {
            if !self.head.shards.contains_key(&stream) {
                let without =
                    self.first_manifest(|it| it.number >= based_at && !it.shards.contains_key(&stream)).await?;
                replaced
                    .shards
                    .extend(self.archive.read_manifest(without.number - 1).await?.shards.remove_entry(&stream));
            }
        }
        Ok(replaced)
    }

    /// The first manifest from which on a condition holds, found by bisection; or else the head.
    pub(crate) async fn first_manifest(&self, holds: impl Fn(&Manifest) -> bool) -> Result<Manifest, Error> {
        let (mut numbers, mut found): (Vec<_>, _) = (self.log.keys().copied().collect(), self.head.clone());
        while !numbers.is_empty() {
            let middle = numbers.len() / 2;
            match if_intact(self.archive.read_manifest(numbers[middle]).await)? {
                Some(manifest) if holds(&manifest) => {
                    found = manifest;
                    numbers.truncate(middle);
                }
                Some(_) => drop(numbers.drain(..=middle)),
                None => drop(numbers.remove(middle)),
            }
        }
        Ok(found)
    }

    pub(crate) fn exclude_damaged(&mut self, verification: &BackupVerification) {
        self.log.retain(|number, _| !verification.damaged_log.contains(number));
        self.bases.retain(|base| !verification.damaged_bases.contains(&base.name()));
    }

    /// What is missing, as sentences for an operator.
    pub(crate) fn problems(&self) -> Vec<String> {
        let (mut problems, unbroken_from) = (Vec::new(), self.unbroken_from(self.last_number));
        // The retention deletes the log before its bases.
        if self.log.range(..unbroken_from).next().is_some() || unbroken_from > self.last_number.max(1) {
            let path = self.archive.path(LOG, unbroken_from - 1);
            problems.push(format!("an object of the log is missing or damaged: path={path}"));
        }
        let needs_base = |stream: &&StreamId| {
            let mut bases = self.bases_of(**stream);
            self.head.shards[*stream].base_needed_from.is_some() || bases.all(|base| base.next_log < unbroken_from)
        };
        let shards: Vec<_> = self.head.shards.keys().filter(needs_base).map(|stream| stream.shard.0).collect();
        if !shards.is_empty() {
            problems.push(format!("the backup has a gap until some shards have a new base: shards={shards:?}"));
        }
        problems
    }

    /// The error for a moment that cannot be restored, which names the last good time before that moment.
    pub(crate) async fn refusal(&self, at_ms: Option<u64>) -> Result<Error, Error> {
        let periods = self.periods().await?;
        let earlier = periods.iter().rfind(|period| at_ms.is_none_or(|at_ms| period.until_ms < at_ms));
        let advice = match (earlier, periods.first()) {
            (Some(period), _) => format!(
                "`granary restore --clone` with `--at` can restore last_good_time={}",
                time_text(period.until_ms)
            ),
            (None, Some(period)) => format!("the first moment that it has is {}", time_text(period.from_ms)),
            (None, None) => "it has no moment with an intact base and log for every shard".to_owned(),
        };
        let reason = self.problems().into_iter().chain([advice]).collect::<Vec<_>>().join("; ");
        Ok(Error::NotRestorable { wanted: at_ms.map_or_else(|| "its newest state".to_owned(), time_text), reason })
    }
}

fn without_gaps(mut from_ms: u64, until_ms: u64, gaps: &[BackupGap]) -> Vec<BackupPeriod> {
    let mut periods = Vec::new();
    for gap in gaps {
        periods.push(BackupPeriod { from_ms, until_ms: gap.from_ms.min(until_ms) });
        from_ms = from_ms.max(gap.until_ms);
    }
    periods.push(BackupPeriod { from_ms, until_ms });
    periods.retain(|period| period.from_ms <= period.until_ms);
    periods
}
