//! Searches an HNSW [`Graph`] for the rows nearest to a query vector. A row holds one quantised vector (a
//! code), and its owner is the caller's number for that vector.

use super::{Graph, Rows, Target};
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A filtered search first follows this many candidates without its filter, to reach the neighbourhood of its target.
const APPROACH_BREADTH: usize = 16;
/// A search with a filter or a radius gives up after it has computed this many distances per unit of
/// `Reach::breadth`.
const DISTANCES_PER_CANDIDATE: usize = 128;

/// A row and its estimated distance, packed into one integer that sorts by the distance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Near(i64);

impl Near {
    #[inline]
    pub fn new(distance: f32, row: u32) -> Near {
        let bits = distance.to_bits() as i32;
        Near(i64::from(if bits < 0 { bits ^ i32::MAX } else { bits }) << 32 | i64::from(row))
    }
    #[inline]
    pub fn row(self) -> u32 {
        self.0 as u32
    }
    #[inline]
    pub fn distance(self) -> f32 {
        let bits = (self.0 >> 32) as i32;
        f32::from_bits(if bits < 0 { bits ^ i32::MAX } else { bits } as u32)
    }
}

/// How far a search goes.
#[derive(Clone, Copy)]
pub struct Reach {
    /// The number of candidates that the search follows.
    pub breadth: usize,
    /// The search also follows all candidates within this distance.
    pub radius: f32,
}

/// The result of a search.
#[derive(Default)]
pub struct Found {
    /// The owners of the nearest rows.
    pub owners: Vec<u32>,
    /// The number of distances that were estimated.
    pub distances: usize,
    /// The number of owners that the filter has tested.
    pub tested: usize,
    /// The number of owners that passed the filter.
    pub passed: usize,
    /// False if the search gave up, or if the codes are too coarse to lead to the nearest rows.
    pub is_reliable: bool,
}

/// A set of rows, as a bitmap.
#[derive(Default)]
struct Marks(Vec<u64>);

impl Marks {
    #[inline]
    fn has(&self, row: u32) -> bool {
        self.0.get(row as usize / 64).is_some_and(|word| word >> (row % 64) & 1 == 1)
    }
    /// Marks a row. Returns whether it was unmarked before.
    #[inline]
    fn insert(&mut self, row: u32) -> bool {
        if self.0.len() <= row as usize / 64 {
            self.0.resize(row as usize / 64 + 1024, 0);
        }
        let (word, bit) = (&mut self.0[row as usize / 64], 1 << (row % 64));
        std::mem::replace(word, *word | bit) & bit == 0
    }
}

/// The caller's filter on owners, and what a search has learned from it.
struct Filter<'a> {
    accepts: &'a mut dyn FnMut(u32) -> bool,
    rejected: Marks,
    /// The rejected rows whose neighbours were looked at.
    crossed: Marks,
    /// The rejected neighbours of the current row, whose own neighbours are tried next.
    bridges: Vec<u32>,
}

/// The state of one search through the graph.
pub(super) struct Walk<'a> {
    graph: &'a Graph,
    rows: &'a Rows,
    target: &'a Target,
    visited: Marks,
    found: Found,
    /// The search gives up after it has estimated this many distances.
    distances_max: usize,
}

impl Graph {
    /// Finds the rows near `target` whose owners `filter` accepts.
    pub fn search(
        &self,
        rows: &Rows,
        target: &Target,
        reach: Reach,
        filter: Option<&mut dyn FnMut(u32) -> bool>,
    ) -> Found {
        let mut walk = Walk::new(self, rows, target);
        let mut entries = Vec::from_iter(self.entry().and_then(|entry| walk.descend(entry, 0)));
        walk.distances_max = DISTANCES_PER_CANDIDATE * reach.breadth;
        let nearest = if let Some(accepts) = filter {
            entries = walk.nearest(0, &entries, APPROACH_BREADTH);
            let (rejected, crossed, bridges) = Default::default();
            walk.search(0, &entries, reach, Some(&mut Filter { accepts, rejected, crossed, bridges }))
        } else {
            walk.search(0, &entries, reach, None)
        };
        let farthest = nearest.last().and_then(|near| Some((near.distance(), rows.codes.get(near.row())?)));
        let is_sharp = farthest.is_some_and(|(distance, code)| !rows.quantizer.is_blurred(distance, code));
        Found {
            owners: nearest.iter().filter_map(|near| rows.owner(near.row())).collect(),
            is_reliable: is_sharp
                && reach.breadth <= nearest.len()
                && walk.found.distances < walk.distances_max,
            ..walk.found
        }
    }
}

impl<'a> Walk<'a> {
    pub fn new(graph: &'a Graph, rows: &'a Rows, target: &'a Target) -> Walk<'a> {
        Walk {
            graph,
            rows,
            target,
            visited: Marks::default(),
            found: Found::default(),
            distances_max: usize::MAX,
        }
    }

    #[inline]
    fn near(&mut self, row: u32) -> Option<Near> {
        self.found.distances += 1;
        Some(Near::new(self.rows.quantizer.estimate(self.target, self.rows.codes.get(row)?), row))
    }

    /// Walks greedily through the layers above `layer`.
    pub fn descend(&mut self, entry: u32, layer: usize) -> Option<Near> {
        let (graph, mut best) = (self.graph, self.near(entry)?);
        for layer in (layer + 1..=Graph::top_layer(entry)).rev() {
            loop {
                graph.links(layer, best.row()).for_each(|row| self.rows.prefetch(row));
                match graph.links(layer, best.row()).filter_map(|row| self.near(row)).min() {
                    Some(nearer) if nearer < best => best = nearer,
                    _ => break,
                }
            }
        }
        Some(best)
    }

    /// The nearest rows of a layer that are not deleted, in order.
    pub fn nearest(&mut self, layer: usize, entries: &[Near], breadth: usize) -> Vec<Near> {
        self.search(layer, entries, Reach { breadth, radius: f32::NEG_INFINITY }, None)
    }

    /// Runs a best-first search of one layer from `entries`, and returns the nearest live rows in order.
    /// `open` holds the candidates to follow, and `best` the results so far.
    fn search(
        &mut self,
        layer: usize,
        entries: &[Near],
        reach: Reach,
        mut filter: Option<&mut Filter<'_>>,
    ) -> Vec<Near> {
        self.visited.0.fill(0);
        let (mut open, mut best) =
            (BinaryHeap::with_capacity(512), BinaryHeap::with_capacity(reach.breadth + 1));
        let (mut next, radius) =
            (Vec::with_capacity(2 * self.graph.width(layer)), Near::new(reach.radius, u32::MAX));
        for entry in entries {
            open.push(Reverse(*entry));
            let is_kept = match &mut filter {
                Some(filter) => self.passes(filter, entry.row()),
                None => self.visited.insert(entry.row()) && self.rows.owner(entry.row()).is_some(),
            };
            best.extend(is_kept.then_some(*entry));
        }
        let limit = |best: &BinaryHeap<Near>| match best.peek() {
            Some(worst) if reach.breadth <= best.len() => radius.max(*worst),
            _ => Near(i64::MAX),
        };
        while let Some(Reverse(nearest)) = open.pop().filter(|it| it.0 <= limit(&best))
            && self.found.distances < self.distances_max
        {
            match &mut filter {
                Some(filter) => self.expand_filtered(filter, nearest.row(), &mut next),
                None => next
                    .extend(self.graph.links(layer, nearest.row()).filter(|row| self.visited.insert(*row))),
            }
            next.iter().for_each(|row| self.rows.prefetch(*row));
            for row in next.drain(..) {
                let Some(near) = self.near(row).filter(|near| *near < limit(&best)) else { continue };
                open.push(Reverse(near));
                self.prefetch_links(layer, row);
                if self.rows.owner(row).is_some() {
                    best.push(near);
                    if reach.breadth < best.len() && best.peek().is_some_and(|worst| radius < *worst) {
                        best.pop();
                    }
                }
            }
        }
        let mut sorted = best.into_vec();
        sorted.sort_unstable();
        sorted
    }

    #[inline]
    fn prefetch_links(&self, layer: usize, row: u32) {
        let list = self.graph.list(layer, row);
        (0..list.len().min(32)).step_by(16).for_each(|at| prefetch_index::prefetch_index(list, at));
    }

    /// Applies the filter to an unvisited row, and marks the row as visited or rejected. Returns whether it
    /// passed.
    #[inline]
    fn passes(&mut self, filter: &mut Filter<'_>, row: u32) -> bool {
        if filter.rejected.has(row) {
            return false;
        }
        let passes = self.rows.owner(row).is_some_and(&mut filter.accepts);
        (self.found.tested, self.found.passed) =
            (self.found.tested + 1, self.found.passed + usize::from(passes));
        (if passes { &mut self.visited } else { &mut filter.rejected }).insert(row);
        passes
    }

    /// Collects a row's unvisited neighbours that pass the filter. In place of a rejected neighbour, it tries
    /// that neighbour's neighbours, as in ACORN (Patel et al., 2024).
    fn expand_filtered(&mut self, filter: &mut Filter<'_>, row: u32, next: &mut Vec<u32>) {
        let (graph, mut count) = (self.graph, 0);
        for link in graph.links(0, row) {
            if self.visited.has(link) {
                count += 1;
            } else if self.passes(filter, link) {
                next.push(link);
            } else if !filter.crossed.has(link) {
                self.prefetch_links(0, link);
                filter.bridges.push(link);
            }
        }
        for at in 0..filter.bridges.len() {
            if graph.width(0) <= count + next.len() {
                break;
            }
            filter.crossed.insert(filter.bridges[at]);
            for link in graph.links(0, filter.bridges[at]) {
                if self.visited.has(link) {
                    count += 1;
                } else if self.passes(filter, link) {
                    next.push(link);
                }
            }
        }
        filter.bridges.clear();
    }
}
