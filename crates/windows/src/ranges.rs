//! Computes an aggregate for many cut-offs of many entities, from events in any order.
//!
//! The pairs of entity and cut-off, called lookups, are sorted. So an event counts for one range of them. Counts and
//! sums take the event in a difference array, and the other functions in a segment tree for each entity.

use std::ops::Range;

use granary_types::FeatureValue;
use granary_types::mutants::{Mutant, is_planted};

use crate::event::{Datum, EventOrder};
use crate::exact::Exact;
use crate::layout::Layout;
use crate::state::{Measure, State};
use crate::window::Window;

/// One aggregate for all lookups.
#[derive(Debug)]
pub struct RangeAggregate {
    measure: Measure,
    window: Window,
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
    /// An aggregate of a view without events.
    pub fn new(layout: &Layout, aggregate: usize, lookups: usize) -> Self {
        let output = layout.outputs[aggregate];
        let [counts, sums, squares, nodes] = items_per_lookup(output.measure).map(|count| count * lookups);
        let sums = [sums, squares].map(|len| vec![Exact::default(); len]);
        let trees = vec![output.measure.empty(); nodes];
        Self { measure: output.measure, window: output.window, counts: vec![0; counts], sums, trees, heap_bytes: 0 }
    }

    /// The memory that [`Self::new`] takes for each lookup.
    pub fn bytes_per_lookup(layout: &Layout, aggregate: usize) -> usize {
        let [counts, sums, squares, nodes] = items_per_lookup(layout.outputs[aggregate].measure);
        counts * size_of::<i64>() + (sums + squares) * size_of::<Exact>() + nodes * size_of::<State>()
    }

    /// The memory that the events have added.
    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// Adds an event to those lookups of its `entity` whose windows have the event, and whose cut-offs are within
    /// `known`. `cut_offs` has the cut-off of every lookup, and `data` the [values](crate::Event::decode_values) of the
    /// event.
    #[inline]
    pub fn add_to_all(
        all: &mut [Self],
        cut_offs: &[i64],
        entity: &Range<usize>,
        known: &Range<i64>,
        order: EventOrder,
        data: &[Datum<'_>],
    ) {
        let first_cut_off = known.start.max(order.time + i64::from(!is_planted(Mutant::WindowIncludesCutOff)));
        let start = entity.start + cut_offs[entity.clone()].partition_point(|cut_off| *cut_off < first_cut_off);
        let later = &cut_offs[start..entity.end];
        let Some(next) = later.first() else { return };
        for aggregate in all {
            let datum = data[aggregate.measure.value];
            if matches!(datum, Datum::Null) || *next >= order.time + aggregate.window.reach() {
                continue;
            }
            let exit = aggregate.window.exit_of(order.time).min(known.end);
            let lookups = start..start + later.partition_point(|cut_off| *cut_off < exit);
            if aggregate.counts.is_empty() {
                aggregate.add_to_tree(entity, lookups, order, datum);
            } else if !lookups.is_empty() {
                aggregate.add_difference(lookups.start, 1, datum);
                if lookups.end < entity.end {
                    aggregate.add_difference(lookups.end, -1, datum);
                }
            }
        }
    }

    #[inline]
    fn add_difference(&mut self, lookup: usize, sign: i64, datum: Datum<'_>) {
        self.counts[lookup] += sign;
        let Datum::Word(word) = datum else { return };
        let (number, mut term) = (self.measure.number(word), Exact::of_integer(sign));
        for sum in self.sums.iter_mut().filter_map(|sums| sums.get_mut(lookup)) {
            term = term.times(&number);
            self.heap_bytes -= sum.heap_bytes();
            sum.add(&term);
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
        if self.counts.is_empty() && !entity.is_empty() {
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
            *count += self.counts[lookup];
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
        State::Sum(..) => [1, 1, 0, 0],
        State::Moments(..) => [1, 1, 1, 0],
        State::Extreme(_) | State::Last(_) | State::Distinct(_) => [0, 0, 0, 2],
    }
}
