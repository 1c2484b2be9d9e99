//! [`Graph`]: an HNSW graph of the `usearch` library, which also stores its vectors. Its shape depends on the order of writes, so
//! replicas may differ in it.

use super::schema::VectorOptions;
use quorate_learn::distance::Metric;
use std::cell::RefCell;
use usearch::{Index, IndexOptions, MetricKind, ScalarKind};

/// A search follows at least this many candidates. Clients send Redis's default of 10, whose recall is poor.
pub(super) const BREADTH_MIN: usize = 128;
/// The library cannot pause a search or an insertion. What asks for more than these limits is searched exactly.
pub(super) const BREADTH_MAX: usize = 1024;
const CONSTRUCTION_BREADTH_MAX: usize = 1024;
const LINKS_MAX: usize = 128;
const FIRST_CAPACITY: usize = 1024;
/// No sum over vectors with values up to this overflows. The library is compiled on the assumption that none does.
const MAGNITUDE_MAX: f32 = 1e15;

/// Its keys are slots. A method that returns `None` has failed, for lack of memory as a rule.
pub(crate) struct Graph {
    index: Index,
    /// The number of removed vectors. Their nodes stay, under keys above all slots.
    stale: usize,
    /// The library returns a vector only as a copy.
    buffer: RefCell<Vec<f32>>,
}

/// Whether a graph can hold this vector, or search for it.
pub(super) fn fits(vector: &[f32]) -> bool {
    vector.iter().all(|value| value.abs() <= MAGNITUDE_MAX)
}

impl VectorOptions {
    /// The memory charge depends on it, so changing it needs a new feature level.
    pub fn has_graph(&self) -> bool {
        self.is_hnsw && self.m <= LINKS_MAX && self.ef_construction <= CONSTRUCTION_BREADTH_MAX
    }
}

impl Graph {
    pub fn new(options: &VectorOptions) -> Option<Graph> {
        let index = Index::new(&IndexOptions {
            dimensions: options.dimensions,
            // The vectors of a cosine field are normalized.
            metric: if options.metric.1 == Metric::L2 { MetricKind::L2sq } else { MetricKind::IP },
            quantization: ScalarKind::F32,
            connectivity: options.m,
            expansion_add: options.ef_construction.max(options.m),
            expansion_search: BREADTH_MIN,
            multi: false,
        })
        .ok()?;
        index.reserve_capacity_and_threads(FIRST_CAPACITY, 1).ok()?;
        Some(Graph { index, stale: 0, buffer: vec![0.0; options.dimensions].into() })
    }

    pub fn len(&self) -> usize {
        self.nodes() - self.stale
    }

    pub fn nodes(&self) -> usize {
        self.index.size()
    }

    /// The slot must not have a vector.
    pub fn insert(&mut self, slot: u32, vector: &[f32]) -> Option<()> {
        #[cfg(test)]
        super::tests::failures::inject("graph", b"");
        if self.index.capacity() <= self.nodes() {
            self.index.reserve_capacity_and_threads(2 * self.nodes(), 1).ok()?;
        }
        self.index.add(slot.into(), vector).ok()
    }

    /// The library's own removal reuses the node, which can leave its former neighbours unreachable.
    pub fn remove(&mut self, slot: u32) {
        self.stale +=
            self.index.rename(slot.into(), (1 << 32) + self.stale as u64).expect("the new key is unused");
    }

    /// Passes the slot's vector to `read`, bit for bit as it was inserted. `None` if the slot has none.
    pub fn read<T>(&self, slot: u32, read: impl FnOnce(&[f32]) -> T) -> Option<T> {
        let mut buffer = self.buffer.borrow_mut();
        let found = self.index.get(slot.into(), &mut buffer[..]).expect("the buffer fits one vector");
        (found == 1).then(|| read(&buffer))
    }

    /// Follows `breadth` candidates. Returns the nearest `count` slots in order, and then those up to the first that is farther.
    pub fn search(&self, query: &[f32], breadth: usize, count: usize) -> Option<Vec<u32>> {
        #[cfg(test)]
        super::tests::failures::inject("graph", b"");
        let found = self.index.search(query, breadth).ok()?;
        let live = |(key, distance): (&u64, &f32)| Some((u32::try_from(*key).ok()?, *distance));
        let (mut slots, distances): (Vec<u32>, Vec<f32>) =
            found.keys.iter().zip(&found.distances).filter_map(live).unzip();
        let last = distances.get(count).copied().unwrap_or(f32::INFINITY);
        slots.truncate(distances.partition_point(|distance| *distance <= last) + 1);
        Some(slots)
    }
}
