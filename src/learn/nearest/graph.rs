//! [`Graph`]: the links of an HNSW graph (Malkov and Yashunin, 2018). Its nodes are rows, each of which holds one quantised vector (a code).
//!
//! Several threads may change the graph while others search. A reader can then see a mix of a list's old and
//! new links, which only costs a little recall. The graph's shape depends on the order of changes, so it may
//! differ between replicas.

use super::walk::{Near, Walk};
use super::{Rows, Target};
use quorate_core::base::lock;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

const LAYERS: usize = 7;
/// Of every `1 << LAYER_BITS` consecutive nodes of a layer, one is also in the next layer. So a row's number
/// determines its layers and the location of its link lists.
const LAYER_BITS: usize = 4;
const PAGE_BITS: usize = 8;
const LOCKS: usize = 64;
/// `diverse` runs another round if a round chooses fewer neighbours than this. Vectors of few dimensions
/// rarely get fewer.
const ROUND_NEIGHBOURS_MIN: usize = 4;
/// Terminates a list of links.
const NONE: u32 = u32::MAX;

/// An HNSW graph. A clone shares the links of the rows that were reserved before it was made.
#[derive(Clone)]
pub struct Graph {
    /// The maximum number of links per row in an upper layer. The lowest layer allows twice as many.
    degree: usize,
    /// The number of candidates that an insertion follows.
    breadth: usize,
    /// The link lists of each layer, in pages of `1 << PAGE_BITS` lists.
    layers: [Vec<Arc<[AtomicU32]>>; LAYERS],
    shared: Arc<Shared>,
}

struct Shared {
    /// The row where searches begin, or `NONE` in an empty graph.
    entry: AtomicU32,
    /// Striped locks, chosen by row number, that guard changes to the link lists.
    locks: [Mutex<()>; LOCKS],
}

/// The node of the layer below that stands for this node of `layer`.
fn below(layer: usize, index: u32) -> u32 {
    let mixed = (index ^ (layer as u32) << 28).wrapping_mul(0x9e37_79b9);
    index << LAYER_BITS | (mixed ^ mixed >> 15).wrapping_mul(0x85eb_ca6b) >> (32 - LAYER_BITS)
}

impl Graph {
    /// `degree` and `breadth` are known as `M` and `efConstruction`.
    pub fn new(degree: usize, breadth: usize) -> Graph {
        let shared = Shared { entry: NONE.into(), locks: [const { Mutex::new(()) }; LOCKS] };
        Graph { degree, breadth: breadth.max(degree), layers: Default::default(), shared: shared.into() }
    }

    /// The highest layer that has the row.
    pub fn top_layer(row: u32) -> usize {
        let index = |layer: usize| row >> (LAYER_BITS * layer);
        (1..LAYERS).take_while(|layer| below(*layer, index(*layer)) == index(layer - 1)).count()
    }

    /// The maximum number of links per row in this layer.
    #[inline]
    pub(super) fn width(&self, layer: usize) -> usize {
        if layer == 0 { 2 * self.degree } else { self.degree }
    }

    /// The bytes that a row takes, on average.
    pub fn row_bytes(degree: usize) -> usize {
        8 * degree + degree / 3
    }

    /// Allocates the link lists of the rows below `end`.
    pub fn reserve(&mut self, end: u32) {
        for layer in 0..LAYERS {
            let len = self.width(layer) << PAGE_BITS;
            while self.layers[layer].len() <= end as usize >> (LAYER_BITS * layer + PAGE_BITS) {
                self.layers[layer].push((0..len).map(|_| NONE.into()).collect());
            }
        }
    }

    /// The cells that hold a row's links in one of its layers. It is empty for a row that was not reserved.
    #[inline]
    pub(super) fn list(&self, layer: usize, row: u32) -> &[AtomicU32] {
        let (index, width) = (row as usize >> (LAYER_BITS * layer), self.width(layer));
        let page = self.layers[layer].get(index >> PAGE_BITS);
        page.map_or(&[], |page| &page[(index & ((1 << PAGE_BITS) - 1)) * width..][..width])
    }

    /// The neighbours of a row in one of its layers.
    #[inline]
    pub fn links(&self, layer: usize, row: u32) -> impl Iterator<Item = u32> {
        self.list(layer, row).iter().map(|link| link.load(Relaxed)).take_while(|link| *link != NONE)
    }

    /// Replaces the neighbours of a row in one of its layers.
    pub fn set_links(&self, layer: usize, row: u32, links: &[u32]) {
        let links = links.iter().chain([&NONE]);
        // The end is written first, so that a reader does not run into the links of an older list.
        let pairs = Vec::from_iter(self.list(layer, row).iter().zip(links));
        pairs.into_iter().rev().for_each(|(cell, link)| cell.store(*link, Relaxed));
    }

    /// Where searches begin.
    pub fn entry(&self) -> Option<u32> {
        Some(self.shared.entry.load(Relaxed)).filter(|row| *row != NONE)
    }

    /// Sets the row where searches begin. No insertion may be running.
    pub fn set_entry(&self, row: Option<u32>) {
        self.shared.entry.store(row.unwrap_or(NONE), Relaxed);
    }

    /// A row below `end` that `is_linked` accepts, from the highest layer that has one.
    pub fn highest(end: u32, is_linked: impl Fn(u32) -> bool) -> Option<u32> {
        let row_of = |layer: usize, index| (1..=layer).rev().fold(index, |index, layer| below(layer, index));
        let rows = |layer: usize| (0..=end >> (LAYER_BITS * layer)).map(move |index| row_of(layer, index));
        (0..LAYERS).rev().flat_map(rows).find(|row| *row < end && is_linked(*row))
    }

    /// Links a row with its nearest neighbours. With `is_new`, the row's old links are cleared first. Without
    /// it, the row is in the graph already, and the graph must not be empty.
    pub(super) fn insert(&self, rows: &Rows, row: u32, is_new: bool) {
        let (top_layer, mut target) = (Graph::top_layer(row), Target::default());
        target.set(rows.codes.get(row).expect("a row has a code"));
        if is_new {
            (0..=top_layer).for_each(|layer| self.set_links(layer, row, &[]));
        }
        let Err(entry) = self.shared.entry.compare_exchange(NONE, row, Relaxed, Relaxed) else { return };
        let (mut walk, top) = (Walk::new(self, rows, &target), top_layer.min(Graph::top_layer(entry)));
        let mut entries = Vec::from_iter(walk.descend(entry, top));
        // The neighbours link back only after all of the row's lists are written, so that a search cannot
        // reach it earlier.
        let mut chosen = Vec::new();
        for layer in (0..=top).rev() {
            let mut found = walk.nearest(layer, &entries, self.breadth);
            found.retain(|near| near.row() != row);
            let neighbours = diverse(rows, Vec::new(), &found, self.degree);
            let _guard = lock(&self.shared.locks[row as usize % LOCKS]);
            self.set_links(layer, row, &neighbours);
            chosen.push((layer, neighbours));
            if !found.is_empty() {
                entries = found;
            }
        }
        for (layer, neighbours) in chosen.into_iter().rev() {
            neighbours.into_iter().for_each(|neighbour| self.link(rows, layer, neighbour, row));
        }
        let raise = |entry| (Graph::top_layer(entry) < top_layer).then_some(row);
        _ = self.shared.entry.try_update(Relaxed, Relaxed, raise);
    }

    /// Adds a link. If the list overflows, drops its links to deleted rows, and then prunes it with
    /// `diverse`.
    fn link(&self, rows: &Rows, layer: usize, from: u32, to: u32) {
        let _guard = lock(&self.shared.locks[from as usize % LOCKS]);
        let mut links = Vec::from_iter(self.links(layer, from));
        if links.contains(&to) {
            return;
        }
        links.push(to);
        if self.width(layer) < links.len() {
            links.retain(|link| rows.owner(*link).is_some());
        }
        if self.width(layer) < links.len() {
            links = diverse(rows, Vec::new(), &by_distance(rows, from, &links), self.width(layer));
        }
        self.set_links(layer, from, &links);
    }

    /// Replaces a row's links to deleted rows by links to their neighbours, as in FreshDiskANN (Singh et al., 2021).
    pub(super) fn repair(&self, rows: &Rows, row: u32) {
        let is_live = |link: &u32| rows.owner(*link).is_some();
        for layer in 0..=Graph::top_layer(row) {
            let guard = lock(&self.shared.locks[row as usize % LOCKS]);
            let (kept, deleted): (Vec<u32>, Vec<u32>) = self.links(layer, row).partition(is_live);
            if deleted.is_empty() {
                continue;
            }
            let (before, count) = (kept.len(), kept.len() + deleted.len());
            let mut candidates = Vec::from_iter(deleted.iter().flat_map(|link| self.links(layer, *link)));
            candidates.sort_unstable();
            candidates.dedup();
            candidates.retain(|link| *link != row && is_live(link) && !kept.contains(link));
            if 2 * (before + candidates.len()) < count {
                drop(guard);
                return self.insert(rows, row, false);
            }
            let links = diverse(rows, kept, &by_distance(rows, row, &candidates), count);
            self.set_links(layer, row, &links);
            drop(guard);
            links[before..].iter().for_each(|link| self.link(rows, layer, *link, row));
        }
    }
}

/// The rows `others`, sorted by their distance from the row `from`.
fn by_distance(rows: &Rows, from: u32, others: &[u32]) -> Vec<Near> {
    others.iter().for_each(|row| rows.prefetch(*row));
    let mut target = Target::default();
    let Some(code) = rows.codes.get(from) else { return Vec::new() };
    target.set(code);
    let near = |row: &u32| Some(Near::new(rows.quantizer.estimate(&target, rows.codes.get(*row)?), *row));
    let mut sorted = Vec::from_iter(others.iter().filter_map(near));
    sorted.sort_unstable();
    sorted
}

/// Extends `chosen` to at most `count` neighbours. It adds each of the sorted candidates that is no nearer to
/// an already chosen neighbour than to the row itself.
///
/// A *hub*, such as a placeholder of zeros, is nearer to all vectors than they are to each other. It would be
/// their only neighbour, and could link back to few of them. So if a round chooses too few neighbours,
/// another round follows in which the neighbours chosen so far exclude no candidate.
fn diverse(rows: &Rows, mut chosen: Vec<u32>, candidates: &[Near], count: usize) -> Vec<u32> {
    let (mut target, mut first) = (Target::default(), 0);
    loop {
        for (near, code) in candidates.iter().filter_map(|near| Some((near, rows.codes.get(near.row())?))) {
            if count <= chosen.len() {
                return chosen;
            }
            target.set(code);
            let mut others = chosen[first..].iter().filter_map(|row| rows.codes.get(*row));
            // Copies of one vector would otherwise fill each other's lists, and a search could not leave them.
            let covers =
                |other: &[u8]| rows.quantizer.estimate(&target, other) < near.distance() || other == code;
            if !chosen[..first].contains(&near.row()) && !others.any(covers) {
                chosen.push(near.row());
            }
        }
        if !(1..ROUND_NEIGHBOURS_MIN).contains(&(chosen.len() - first)) {
            return chosen;
        }
        first = chosen.len();
    }
}
