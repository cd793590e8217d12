//! The versions of a record's events in a window, where a patch corrects the preceding put.
//!
//! Events are taken in the order in which they begin to count. So a put that arrives late takes over the patches after it,
//! and changes nothing for earlier cut-offs.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use granary_offline_store::Operation;
use granary_types::setters::Setters;
use granary_types::{FeatureGroup, FeatureOrdinal};

use super::event::Event;

/// A version of the event in a row.
pub(super) struct Correction<'a> {
    pub(super) row: usize,
    /// `None` if the row is a patch that is no longer an event of its own.
    pub(super) setters: Option<&'a Setters<usize>>,
    /// Later than that of the event's earlier versions.
    pub(super) stamp: i64,
    pub(super) counts_from: i64,
}

/// The place of a patch among the events of its record, and its row.
type Placed = (usize, usize);

/// The patches and updates that count so far.
#[derive(Default)]
struct Patches {
    all: BTreeSet<Placed>,
    /// `None` has the updates, which set all features.
    by_feature: HashMap<Option<FeatureOrdinal>, BTreeSet<Placed>>,
}

impl Patches {
    fn insert(&mut self, event: &Event, patch: Placed) {
        self.all.insert(patch);
        let features = event.patched().into_iter().flatten().copied().map(Some);
        for feature in features.chain(event.patched().is_none().then_some(None)) {
            self.by_feature.entry(feature).or_default().insert(patch);
        }
    }

    /// The first one in some places, and the last one of each feature. The others have no effect.
    fn effective(&self, places: Range<usize>) -> BTreeSet<Placed> {
        let places = (places.start, 0)..(places.end, 0);
        let Some(first) = self.all.range(places.clone()).next() else { return BTreeSet::new() };
        let last = self.by_feature.values().filter_map(|patches| patches.range(places.clone()).next_back());
        last.chain([first]).copied().collect()
    }
}

/// A put or a delete, or the start of the record, and the patches up to the next one.
#[derive(Default)]
struct Run {
    put: Option<usize>,
    first_patch: Option<Placed>,
    setters: Setters<usize>,
}

impl Run {
    fn new(group: &FeatureGroup, events: &[Event], put: Option<usize>, patches: BTreeSet<Placed>) -> Self {
        let mut run = Self { put, ..Self::default() };
        run.setters.set_all(put);
        patches.into_iter().for_each(|patch| run.add(group, events, patch));
        run
    }

    /// The row that the patches correct.
    fn corrected(&self) -> Option<usize> {
        self.put.or_else(|| Some(self.first_patch?.1))
    }

    fn add(&mut self, group: &FeatureGroup, events: &[Event], patch @ (_, row): Placed) {
        let features = group.schema.features().iter().map(|feature| feature.ordinal);
        let mut features = match events[row].patched() {
            Some(named) => named.to_vec(),
            None => features.collect(),
        };
        features.retain(|feature| self.setters.of(*feature) < Some(row));
        self.setters.patch(&features, row);
        self.first_patch = Some(self.first_patch.map_or(patch, |first| first.min(patch)));
    }
}

/// Calls `found` with each version that patches and updates give an event. `rows` are those of one record, each with the
/// first cut-off that sees it.
pub(super) fn corrections(
    group: &FeatureGroup,
    events: &[Event],
    rows: impl Iterator<Item = (usize, i64)>,
    mut found: impl FnMut(Correction<'_>),
) {
    let mut rows = Vec::from_iter(rows.enumerate());
    rows.sort_by_key(|(_, (_, counts_from))| *counts_from);
    // By the place after their put or delete.
    let (mut runs, mut counts) = (BTreeMap::from([(0, Run::default())]), HashMap::new());
    let mut patches = Patches::default();
    for (place, (row, counts_from)) in rows {
        let arrived = row;
        let mut report = |row: usize, run: Option<&Run>| {
            // A put keeps its own row. The stamps of writes are whole microseconds.
            let count = counts.entry(row).or_insert(i64::from(events[row].named.is_none()));
            if *count == 0 && row != arrived {
                // An event's only version counts from its write, but this patch has corrected another event until now.
                found(Correction { row, setters: None, stamp: events[row].stamp, counts_from: 0 });
                *count = 1;
            }
            let stamp = events[row].stamp + std::mem::replace(count, *count + 1);
            found(Correction { row, setters: run.map(|run| &run.setters), stamp, counts_from });
        };
        let end = runs.range(place + 1..).next().map_or(usize::MAX, |(start, _)| *start);
        let (start, run) = runs.range_mut(..=place).next_back().expect("a run begins at the start");
        let (before, mut next) = (run.corrected(), None);
        if events[row].named.is_some() {
            patches.insert(&events[row], (place, row));
            run.add(group, events, (place, row));
        } else {
            let put = (events[row].operation == Operation::Put).then_some(row);
            let later = Run::new(group, events, put, patches.effective(place..end));
            if later.first_patch.is_none() {
                runs.insert(place + 1, later);
                continue;
            }
            *run = Run::new(group, events, run.put, patches.effective(*start..place));
            next = Some(later);
        }
        before.filter(|row| Some(*row) != run.corrected()).into_iter().for_each(|row| report(row, None));
        for run in [&*run].into_iter().chain(&next) {
            run.corrected().into_iter().for_each(|row| report(row, Some(run)));
        }
        runs.extend(next.map(|run| (place + 1, run)));
    }
}
