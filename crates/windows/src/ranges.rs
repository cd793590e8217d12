//! Computes aggregates for many cut-offs of many entities, from events in any order.
//!
//! The pairs of entity and cut-off, called lookups, are sorted. So an event counts for one range of them. Counts and
//! sums take the event in a difference array, and the other functions in a segment tree for each entity.

use std::ops::Range;

use granary_types::FeatureValue;
use granary_types::computed::Function;
use granary_types::mutants::{Mutant, is_planted};

use crate::codec::Malformed;
use crate::event::{Datum, Event, EventOrder, ValueCursor};
use crate::exact::{Exact, Term};
use crate::layout::Layout;
use crate::state::{Measure, State};
use crate::window::Window;

/// All aggregates of a view for all lookups.
#[derive(Debug)]
pub struct RangeAggregates<'a> {
    cut_offs: &'a [i64],
    /// The indexes of the aggregates of each window, the shortest window first.
    by_window: Vec<(Window, Vec<usize>)>,
    aggregates: Vec<RangeAggregate>,
}

impl<'a> RangeAggregates<'a> {
    /// Aggregates without events. `cut_offs` has the cut-off of every lookup, ascending for each entity.
    pub fn new(layout: &Layout, cut_offs: &'a [i64]) -> Self {
        let aggregates = layout.outputs.iter().map(|it| RangeAggregate::new(it.measure, cut_offs.len())).collect();
        Self { cut_offs, by_window: layout.by_window(0..layout.outputs.len()), aggregates }
    }

    /// The memory that [`Self::new`] takes for each lookup.
    pub fn bytes_per_lookup(layout: &Layout) -> usize {
        let bytes = |[counts, sums, squares, nodes]: [usize; 4]| {
            counts * size_of::<i64>() + (sums + squares) * size_of::<Exact>() + nodes * size_of::<State>()
        };
        layout.outputs.iter().map(|it| bytes(items_per_lookup(it.measure))).sum()
    }

    /// A guess of [`Self::heap_bytes`] for each lookup: a few values for each `last` and each `approx_distinct`.
    pub fn estimated_heap_bytes(layout: &Layout) -> usize {
        let states = layout.outputs.iter().map(|it| it.measure.empty());
        128 * states.filter(|state| matches!(state, State::Last(_) | State::Distinct(_))).count()
    }

    /// The memory that the events have added.
    pub fn heap_bytes(&self) -> usize {
        self.aggregates.iter().map(|aggregate| aggregate.heap_bytes).sum()
    }

    /// Adds an event to those lookups of its `entity` whose windows have the event, and whose cut-offs are within
    /// `known`.
    ///
    /// # Errors
    /// If the event's values are malformed.
    pub fn add(&mut self, entity: &Range<usize>, known: &Range<i64>, event: &Event<'_>) -> Result<(), Malformed> {
        let time = event.order.time;
        let first_cut_off = known.start.max(time + i64::from(!is_planted(Mutant::WindowIncludesCutOff)));
        let start = entity.start + self.cut_offs[entity.clone()].partition_point(|cut_off| *cut_off < first_cut_off);
        let mut seen_by = &self.cut_offs[start..entity.end];
        // An event leaves a window no later than it leaves any longer window.
        for (window, aggregates) in self.by_window.iter().rev() {
            if seen_by.first().is_none_or(|next| *next >= time + window.reach()) {
                break;
            }
            let (exit, mut values) = (window.exit_of(time).min(known.end), ValueCursor::of(event));
            seen_by = &seen_by[..seen_by.partition_point(|cut_off| *cut_off < exit)];
            for index in aggregates {
                let aggregate = &mut self.aggregates[*index];
                let datum = values.seek(aggregate.measure.value)?;
                aggregate.add(entity, start..start + seen_by.len(), event.order, datum);
            }
        }
        Ok(())
    }

    /// The aggregates in the order of the view.
    pub fn finish(self) -> Vec<RangeAggregate> {
        self.aggregates
    }
}

/// One aggregate for all lookups.
#[derive(Debug)]
pub struct RangeAggregate {
    measure: Measure,
    /// By how much each lookup differs from the previous lookup of its entity. Lists that the function does not need
    /// are empty.
    counts: Vec<i64>,
    /// The same for the sums, and for the sums of squares.
    sums: [Vec<Exact>; 2],
    /// The tree of the entity with the lookups `a..b` is at `2a..2b`, and its root at `2a + 1`.
    trees: Vec<State>,
    heap_bytes: usize,
}

impl RangeAggregate {
    fn new(measure: Measure, lookups: usize) -> Self {
        let [counts, sums, squares, nodes] = items_per_lookup(measure).map(|count| count * lookups);
        let sums = [sums, squares].map(|len| vec![Exact::default(); len]);
        Self { measure, counts: vec![0; counts], sums, trees: vec![measure.empty(); nodes], heap_bytes: 0 }
    }

    #[inline]
    fn add(&mut self, entity: &Range<usize>, lookups: Range<usize>, order: EventOrder, datum: Datum<'_>) {
        if lookups.is_empty() || matches!(datum, Datum::Null) {
            return;
        }
        if !self.trees.is_empty() {
            return self.add_to_tree(entity, lookups, order, datum);
        }
        let exit = (lookups.end < entity.end).then_some(lookups.end);
        if !self.counts.is_empty() {
            self.counts[lookups.start] += 1;
            exit.into_iter().for_each(|lookup| self.counts[lookup] -= 1);
        }
        if let Datum::Word(word) = datum {
            let term = self.measure.term(word);
            self.add_to_sums(lookups.start, term, term);
            exit.into_iter().for_each(|lookup| self.add_to_sums(lookup, term.negated(), term));
        }
    }

    /// `signed` is `term` or its negation.
    #[inline(always)]
    fn add_to_sums(&mut self, lookup: usize, signed: Term, term: Term) {
        let [sums, squares] = &mut self.sums;
        self.heap_bytes -= sums[lookup].heap_bytes();
        sums[lookup].add_term(signed);
        self.heap_bytes += sums[lookup].heap_bytes();
        if let Some(sum) = squares.get_mut(lookup) {
            self.heap_bytes -= sum.heap_bytes();
            sum.add(&signed.times(term));
            self.heap_bytes += sum.heap_bytes();
        }
    }

    fn add_to_tree(&mut self, entity: &Range<usize>, lookups: Range<usize>, order: EventOrder, datum: Datum<'_>) {
        let tree = &mut self.trees[2 * entity.start..2 * entity.end];
        let mut add = |state: &mut State| {
            self.heap_bytes -= state.kept_bytes();
            self.measure.add(state, order, datum);
            self.heap_bytes += state.kept_bytes();
        };
        let [mut start, mut end] = [lookups.start, lookups.end].map(|lookup| lookup - entity.start + entity.len());
        while start < end {
            if start % 2 == 1 {
                add(&mut tree[start]);
            }
            if end % 2 == 1 {
                add(&mut tree[end - 1]);
            }
            (start, end) = (start.div_ceil(2), end / 2);
        }
    }

    /// The value of each lookup of an entity.
    pub fn values(&self, entity: Range<usize>) -> Vec<Option<FeatureValue>> {
        let (mut values, mut state) = (vec![None; entity.len()], self.measure.empty());
        if !self.trees.is_empty() && !entity.is_empty() {
            self.descend(&self.trees[2 * entity.start..2 * entity.end], 1, state, &mut values);
            return values;
        }
        for (lookup, value) in entity.zip(&mut values) {
            let (count, sums) = match &mut state {
                State::Count(count) => (count, &mut [][..]),
                State::Sum(count, sum) => (count, std::slice::from_mut(sum)),
                State::Moments(count, sums) => (count, &mut sums[..]),
                _ => unreachable!("the other functions have trees"),
            };
            *count += self.counts.get(lookup).unwrap_or(&0);
            sums.iter_mut().zip(&self.sums).for_each(|(sum, differences)| sum.add(&differences[lookup]));
            *value = self.measure.finish(&state);
        }
        values
    }

    /// Sets the values of the leaves below a node. `state` has the events of the node's ancestors.
    fn descend(&self, tree: &[State], node: usize, mut state: State, values: &mut [Option<FeatureValue>]) {
        self.measure.merge(&mut state, &tree[node]);
        if let Some(leaf) = node.checked_sub(values.len()) {
            values[leaf] = self.measure.finish(&state);
        } else {
            self.descend(tree, 2 * node, state.clone(), values);
            self.descend(tree, 2 * node + 1, state, values);
        }
    }
}

/// The counts, the sums, the sums of squares and the nodes of trees.
fn items_per_lookup(measure: Measure) -> [usize; 4] {
    match measure.empty() {
        State::Count(_) => [1, 0, 0, 0],
        State::Sum(..) => [usize::from(measure.function == Function::Avg), 1, 0, 0],
        State::Moments(..) => [1, 1, 1, 0],
        State::Extreme(_) | State::Last(_) | State::Distinct(_) => [0, 0, 0, 2],
    }
}
