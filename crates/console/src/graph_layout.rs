//! A layered layout of a graph without cycles, after Sugiyama: the vertical positions of nodes in given columns.
//!
//! An edge that skips a column gets a *lane* there, so that no edge passes behind a box. The edges from one node share
//! their lanes. Each column is then sorted by the positions of the neighbours, which removes most crossings. Parts of the
//! graph that are not connected are placed below each other.

use std::collections::{BTreeMap, HashMap};

/// The heights in pixels that a node and a lane take, with the space around them.
const NODE_HEIGHT: f64 = 54.0;
const LANE_HEIGHT: f64 = 12.0;
/// The space between parts that are not connected, in pixels.
const PART_GAP: f64 = 10.0;
/// How often the columns are sorted from the right to the left and back.
const SWEEPS: usize = 4;

pub(crate) struct GraphLayout {
    /// The nodes in their given order, and then the lanes.
    pub(crate) places: Vec<Place>,
    /// For each edge, its place in each column from its first node to its second node.
    pub(crate) routes: Vec<Vec<usize>>,
    /// In pixels.
    pub(crate) height: f64,
}

/// A node or a lane.
#[derive(Default)]
pub(crate) struct Place {
    pub(crate) column: usize,
    /// The distance of its middle from the top, in pixels.
    pub(crate) y: f64,
    height: f64,
    /// The connected places in the columns to the left and to the right.
    left: Vec<usize>,
    right: Vec<usize>,
}

impl GraphLayout {
    /// Takes the column and the inputs of each node. An input must be in an earlier column. The cost grows with the
    /// number of columns that all edges span together.
    pub(crate) fn new(columns: &[usize], inputs: &[Vec<usize>]) -> Self {
        let places = columns.iter().map(|&column| Place { column, height: NODE_HEIGHT, ..Place::default() });
        let mut layout = Self { places: places.collect(), routes: Vec::new(), height: 0.0 };
        let mut lanes = HashMap::new();
        for (node, inputs) in inputs.iter().enumerate() {
            for &input in inputs {
                layout.add_route(input, node, &mut lanes);
            }
        }
        let mut is_seen = vec![false; layout.places.len()];
        for node in 0..columns.len() {
            if !is_seen[node] {
                let part = layout.connected_part(node, &mut is_seen);
                layout.arrange(part);
            }
        }
        layout
    }

    /// `lanes` has the lane of each node's edges in each column.
    fn add_route(&mut self, from: usize, to: usize, lanes: &mut HashMap<(usize, usize), usize>) {
        let mut route = vec![from];
        for column in self.places[from].column + 1..self.places[to].column {
            route.push(*lanes.entry((from, column)).or_insert_with(|| {
                self.places.push(Place { column, height: LANE_HEIGHT, ..Place::default() });
                self.places.len() - 1
            }));
        }
        route.push(to);
        for step in route.windows(2) {
            self.places[step[0]].right.push(step[1]);
            self.places[step[1]].left.push(step[0]);
        }
        self.routes.push(route);
    }

    /// The places that are connected with `first`, by column. They are in the order of a depth-first search, in which a
    /// tree has no crossings.
    fn connected_part(&self, first: usize, is_seen: &mut [bool]) -> Vec<Vec<usize>> {
        let (mut columns, mut waiting) = (BTreeMap::<usize, Vec<usize>>::new(), vec![first]);
        while let Some(index) = waiting.pop() {
            if !std::mem::replace(&mut is_seen[index], true) {
                let place = &self.places[index];
                columns.entry(place.column).or_default().push(index);
                waiting.extend(place.right.iter().chain(&place.left).rev().copied());
            }
        }
        columns.into_values().collect()
    }

    /// Positions a connected part below the earlier parts.
    fn arrange(&mut self, mut columns: Vec<Vec<usize>>) {
        for column in &columns {
            self.spread(column);
        }
        for _ in 0..SWEEPS {
            for column in columns.iter_mut().rev() {
                self.align(column, |place| &place.right);
            }
            for column in &mut columns {
                self.align(column, |place| &place.left);
            }
        }
        let part = columns.concat();
        let tops = part.iter().map(|&index| self.places[index].y - self.places[index].height / 2.0);
        let shift = self.height + PART_GAP - tops.fold(f64::INFINITY, f64::min);
        for index in part {
            let place = &mut self.places[index];
            place.y += shift;
            self.height = self.height.max(place.y + place.height / 2.0);
        }
    }

    /// Moves each place of a column towards the mean position of its neighbours on one side.
    fn align(&mut self, column: &mut [usize], side: fn(&Place) -> &Vec<usize>) {
        for &index in column.iter() {
            let neighbours = side(&self.places[index]);
            if !neighbours.is_empty() {
                let mean = neighbours.iter().map(|&other| self.places[other].y).sum::<f64>() / neighbours.len() as f64;
                self.places[index].y = mean;
            }
        }
        column.sort_by(|&one, &other| self.places[one].y.total_cmp(&self.places[other].y));
        self.spread(column);
    }

    /// Moves the places of a sorted column apart until none overlap: each to the middle between where pushing down and
    /// where pushing up would put it.
    fn spread(&mut self, column: &[usize]) {
        let (mut pushed_down, mut bottom) = (Vec::new(), f64::NEG_INFINITY);
        for place in column.iter().map(|&index| &self.places[index]) {
            let y = place.y.max(bottom + place.height / 2.0);
            bottom = y + place.height / 2.0;
            pushed_down.push(y);
        }
        let mut top = f64::INFINITY;
        for (&index, down) in column.iter().zip(pushed_down).rev() {
            let place = &mut self.places[index];
            let up = place.y.min(top - place.height / 2.0);
            top = up - place.height / 2.0;
            place.y = up.midpoint(down);
        }
    }
}
