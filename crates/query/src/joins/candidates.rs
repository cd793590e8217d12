//! The newest event so far for each lookup, with its features: a segment tree with range updates.
//!
//! An event counts for a range of lookups. It is offered to the few nodes that cover this range, and each node keeps
//! the newer of two events. The newest event of a lookup is the newest on the path from its leaf to the root. So events
//! can arrive in any order, and one for a key with many lookups costs only the logarithm of their number.
//!
//! Unless the event is hidden from later lookups, the range ends with the lookups of the key. Such an event is offered only to a *start*, which each lookup
//! has besides its leaf. At the end, each start passes its event on to the later lookups of its key.
//!
//! The features of events that were replaced are removed by a compaction whenever the memory has doubled. Memory is
//! therefore proportional to the number of lookups, however many events there are.

use std::mem::{replace, size_of, take};
use std::ops::Range;

use arrow::array::{RecordBatch, UInt32Array, make_comparator};
use arrow::compute::{BatchCoalescer, SortOptions, take_record_batch};
use arrow::datatypes::SchemaRef;
use granary_types::{EventTime, supersedes};

use super::Error;
use super::event::{Event, Operation, Source};
use super::lookups::VisibleEvent;

/// The most rows in a batch after a compaction. Small enough that a batch of wide records has only megabytes.
const COMPACTED_BATCH_ROWS: usize = 8_192;
/// In the tree: the node has no candidate.
const NONE: u32 = u32::MAX;

/// An event that is, or was, the newest for some lookup.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) event: Event,
    /// Batch and row of its features.
    pub(super) batch: u32,
    pub(super) row: u32,
    /// How many nodes have this candidate. Without any, batch and row are no longer valid.
    nodes: u32,
    /// Whether another event with the same version says something else, so that the right result is not known.
    pub(super) is_tied: bool,
}

/// The newest events for a fixed number of lookups.
#[derive(Debug, Clone)]
pub(super) struct Candidates {
    /// Indexes of candidates. Node `n` of the first third has the children `2n` and `2n + 1`. The second third are the
    /// lookups' leaves, and the last their starts.
    tree: Vec<u32>,
    /// In the order of their batches. Each batch has at least one.
    candidates: Vec<Candidate>,
    schema: SchemaRef,
    batches: Vec<RecordBatch>,
    batch_bytes: usize,
    /// The result of [`Self::used_bytes`] after the last compaction.
    compacted_bytes: usize,
}

impl Candidates {
    /// `schema` is that of the features.
    pub(super) fn new(lookups: usize, schema: SchemaRef) -> Self {
        let (candidates, batches) = (Vec::new(), Vec::new());
        Self { tree: vec![NONE; 3 * lookups], candidates, schema, batches, batch_bytes: 0, compacted_bytes: 0 }
    }

    /// The same candidates with only some of their features.
    pub(super) fn project(&self, columns: &[usize]) -> Result<Self, Error> {
        let mut projected = Self { schema: self.schema.project(columns)?.into(), batch_bytes: 0, ..self.clone() };
        for features in take(&mut projected.batches) {
            projected.keep(features.project(columns)?);
        }
        Ok(projected)
    }

    /// Offers puts and deletes to their lookups. `features` has their rows.
    pub(super) fn push(&mut self, features: RecordBatch, events: &[VisibleEvent]) -> Result<(), Error> {
        let (first, batch) = (self.candidates.len(), to_u32(self.batches.len()));
        self.batches.push(features);
        // In a sorted file the newest event of a key is the last, and the others then lose at once.
        for VisibleEvent { row, event, lookups, is_cut_short, .. } in events.iter().rev() {
            let index = to_u32(self.candidates.len());
            self.candidates.push(Candidate { event: *event, batch, row: to_u32(*row), nodes: 0, is_tied: false });
            match is_cut_short {
                true => self.offer_to_range(lookups.clone(), index)?,
                false => self.offer(2 * self.lookup_count() + lookups.start, index)?,
            }
            self.candidates.pop_if(|candidate| candidate.nodes == 0);
        }

        let features = self.batches.pop().expect("it was pushed above");
        let mut rows = Vec::new();
        for candidate in self.candidates[first..].iter_mut().filter(|candidate| candidate.nodes > 0) {
            rows.push(replace(&mut candidate.row, to_u32(rows.len())));
        }
        if !rows.is_empty() {
            self.keep(take_rows(&features, rows)?);
        }
        // A compaction visits all lookups, so it waits for a candidate's worth of new memory for each.
        if self.used_bytes() > 2 * self.compacted_bytes + self.lookup_count() * size_of::<Candidate>() {
            self.compact()?;
        }
        Ok(())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.tree.len() * size_of::<u32>() + self.candidates.capacity() * size_of::<Candidate>() + self.batch_bytes
    }

    /// `keys` are the lookups of each key.
    pub(super) fn finish(mut self, keys: impl Iterator<Item = Range<usize>>) -> Result<Newest, Error> {
        let count = self.lookup_count();
        for lookups in keys {
            for lookup in lookups.clone() {
                let next = (lookup + 1 < lookups.end).then_some(2 * count + lookup + 1);
                self.pass_on(2 * count + lookup, [count + lookup].into_iter().chain(next))?;
            }
        }
        self.compact()?;
        let leaves = self.tree[count..2 * count].to_vec();
        Ok(Newest { leaves, candidates: self.candidates, batches: self.batches })
    }

    fn lookup_count(&self) -> usize {
        self.tree.len() / 3
    }

    fn used_bytes(&self) -> usize {
        self.candidates.len() * size_of::<Candidate>() + self.batch_bytes
    }

    fn keep(&mut self, features: RecordBatch) {
        self.batch_bytes += features.get_array_memory_size();
        self.batches.push(features);
    }

    /// Offers a candidate to the fewest nodes that cover the lookups.
    fn offer_to_range(&mut self, lookups: Range<usize>, index: u32) -> Result<(), Error> {
        let (mut left, mut right) = (self.lookup_count() + lookups.start, self.lookup_count() + lookups.end);
        while left < right {
            if left % 2 == 1 {
                self.offer(left, index)?;
            }
            if right % 2 == 1 {
                self.offer(right - 1, index)?;
            }
            (left, right) = (left.div_ceil(2), right / 2);
        }
        Ok(())
    }

    /// Gives a node this candidate, unless it has a better one.
    #[inline]
    fn offer(&mut self, node: usize, index: u32) -> Result<(), Error> {
        let present = self.tree[node];
        if present != NONE {
            if !self.wins(index as usize, present as usize)? {
                return Ok(());
            }
            self.candidates[present as usize].nodes -= 1;
        }
        self.candidates[index as usize].nodes += 1;
        self.tree[node] = index;
        Ok(())
    }

    /// Whether the candidate `one` is joined rather than `other`.
    fn wins(&mut self, one: usize, other: usize) -> Result<bool, Error> {
        let [version, other_version] = [one, other].map(|index| &self.candidates[index].event.version);
        if version == other_version { self.wins_tie(one, other) } else { Ok(supersedes(version, other_version)) }
    }

    /// Only a row of another program can have the version of another event. Events that differ are tied then. The put that is served longest
    /// stands for them, whatever the order of the input, but an imported copy of Granary's own event has no time to live of its own.
    #[cold]
    fn wins_tie(&mut self, one: usize, other: usize) -> Result<bool, Error> {
        let pair = [one, other].map(|index| self.candidates[index]);
        let ranks = pair.map(|Candidate { event, .. }| {
            (event.operation == Operation::Put, !event.is_imported(), event.expires_at().unwrap_or(EventTime::MAX))
        });
        let differ = match pair
            .map(|it| if it.event.source == Source::OfflineOnly { Source::ChangeLog } else { it.event.source })
        {
            [Source::File, Source::File] | [Source::ChangeLog, Source::ChangeLog] => {
                ranks[0] != ranks[1] || self.features_differ(pair)?
            }
            [Source::File, Source::ChangeLog] | [Source::ChangeLog, Source::File] => {
                ranks[0].0 != ranks[1].0 || self.features_differ(pair)?
            }
            _ => false,
        };
        let is_tied = differ || pair[0].is_tied || pair[1].is_tied;
        (self.candidates[one].is_tied, self.candidates[other].is_tied) = (is_tied, is_tied);
        Ok(ranks[0] > ranks[1])
    }

    fn features_differ(&self, [one, other]: [Candidate; 2]) -> Result<bool, Error> {
        let [ones, others] = [one, other].map(|candidate| self.batches[candidate.batch as usize].columns());
        for (ones, others) in ones.iter().zip(others) {
            if make_comparator(ones, others, SortOptions::default())?(one.row as usize, other.row as usize).is_ne() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes a node's candidate, if it has one, and offers it to others.
    fn pass_on(&mut self, node: usize, others: impl IntoIterator<Item = usize>) -> Result<(), Error> {
        let index = replace(&mut self.tree[node], NONE);
        if index != NONE {
            others.into_iter().try_for_each(|other| self.offer(other, index))?;
            self.candidates[index as usize].nodes -= 1;
        }
        Ok(())
    }

    /// Moves the candidates of the inner nodes into the leaves, and removes those that no node has.
    fn compact(&mut self) -> Result<(), Error> {
        for node in 1..self.lookup_count() {
            self.pass_on(node, [2 * node, 2 * node + 1])?;
        }
        let (mut new_indexes, mut kept) = (Vec::with_capacity(self.candidates.len()), 0);
        for candidate in &self.candidates {
            new_indexes.push(kept);
            kept += u32::from(candidate.nodes > 0);
        }
        for index in self.tree.iter_mut().filter(|index| **index != NONE) {
            *index = new_indexes[*index as usize];
        }

        let batch_rows = (kept as usize).clamp(1, COMPACTED_BATCH_ROWS);
        self.compact_batches(batch_rows)?;
        self.candidates.retain(|candidate| candidate.nodes > 0);
        for (index, candidate) in self.candidates.iter_mut().enumerate() {
            (candidate.batch, candidate.row) = (to_u32(index / batch_rows), to_u32(index % batch_rows));
        }
        self.compacted_bytes = self.used_bytes();
        Ok(())
    }

    /// Copies the features of the candidates that some node has into new batches, and frees the old ones meanwhile.
    fn compact_batches(&mut self, batch_rows: usize) -> Result<(), Error> {
        let mut compacted = BatchCoalescer::new(SchemaRef::clone(&self.schema), batch_rows);
        let by_batch = self.candidates.chunk_by(|one, other| one.batch == other.batch);
        for (features, candidates) in take(&mut self.batches).into_iter().zip(by_batch) {
            let rows = candidates.iter().filter(|candidate| candidate.nodes > 0).map(|candidate| candidate.row);
            compacted.push_batch(take_rows(&features, rows.collect())?)?;
        }
        compacted.finish_buffered_batch()?;
        self.batch_bytes = 0;
        while let Some(features) = compacted.next_completed_batch() {
            self.keep(features);
        }
        Ok(())
    }
}

/// The newest event of each lookup, after all events were offered.
#[derive(Debug)]
pub(super) struct Newest {
    leaves: Vec<u32>,
    candidates: Vec<Candidate>,
    /// The features of the candidates.
    pub(super) batches: Vec<RecordBatch>,
}

impl Newest {
    pub(super) fn of(&self, lookup: usize) -> Option<&Candidate> {
        self.candidates.get(self.leaves[lookup] as usize)
    }
}

fn take_rows(batch: &RecordBatch, rows: Vec<u32>) -> Result<RecordBatch, Error> {
    Ok(take_record_batch(batch, &UInt32Array::from(rows))?)
}

fn to_u32(index: usize) -> u32 {
    u32::try_from(index).expect("a block of the spine has millions of rows at most, and a few candidates for each")
}
