//! [`Graph`]: an HNSW graph of the `usearch` library, which also stores its vectors. Its shape depends on the order of writes, so
//! replicas may differ in it.

use super::schema::VectorOptions;
use crate::table::prefetch::Lines;
use quorate_learn::distance::{Kernel, coarse_error, join, split};
use std::cell::{RefCell, RefMut};
use usearch::{Index, IndexOptions, MetricKind, ScalarKind, VectorType};

/// A search follows at least this many candidates. Clients send Redis's default of 10, whose recall is poor.
pub(super) const BREADTH_MIN: usize = 128;
/// The library cannot pause a search or an insertion. What asks for more than these limits is searched exactly.
pub(super) const BREADTH_MAX: usize = 1024;
const CONSTRUCTION_BREADTH_MAX: usize = 1024;
const LINKS_MAX: usize = 128;
const FIRST_CAPACITY: usize = 1024;
/// No sum over vectors with values up to this overflows. The library is compiled on the assumption that none does.
const MAGNITUDE_MAX: f32 = 1e15;
/// A search mostly waits for memory. So from this many dimensions on, a cosine graph reads only the upper 16 bits of each value.
pub(super) const COARSE_DIMENSIONS_MIN: usize = 128;

/// Its keys are slots. A method that returns `None` has failed, for lack of memory as a rule.
pub(crate) struct Graph {
    index: Index,
    /// The number of removed vectors. Their nodes stay, under keys above all slots.
    stale: usize,
    /// Its vectors are `split`.
    is_coarse: bool,
    /// The library returns a vector only as a copy.
    buffer: RefCell<Vec<f32>>,
}

/// Whether a graph can hold this vector, or search for it.
pub(super) fn fits(vector: &[f32]) -> bool {
    // The Euclidean distance stands for the cosine only between unit vectors.
    let has_no_direction = COARSE_DIMENSIONS_MIN <= vector.len() && vector.iter().all(|value| *value == 0.0);
    !has_no_direction && vector.iter().all(|value| value.abs() <= MAGNITUDE_MAX)
}

impl VectorOptions {
    /// The memory charge depends on it, so changing it needs a new feature level.
    pub fn has_graph(&self) -> bool {
        self.is_hnsw && self.m <= LINKS_MAX && self.ef_construction <= CONSTRUCTION_BREADTH_MAX
    }
}

impl Graph {
    pub fn new(options: &VectorOptions) -> Option<Graph> {
        let mut index = Index::new(&IndexOptions {
            dimensions: options.dimensions,
            metric: MetricKind::L2sq,
            quantization: ScalarKind::F32,
            connectivity: options.m,
            expansion_add: options.ef_construction.max(options.m),
            expansion_search: BREADTH_MIN,
            multi: false,
        })
        .ok()?;
        let (dimensions, kernel) = (options.dimensions, Kernel::new(options.metric.1));
        let is_coarse = options.is_fixed_point;
        let len = if is_coarse { dimensions / 2 } else { dimensions };
        // The library's portable distances use neither AVX2 nor several accumulators.
        let distance = move |a: *const f32, b: *const f32| {
            // SAFETY: the library passes two aligned vectors of `dimensions` values, and changes neither during the call.
            let (a, b) = unsafe { (std::slice::from_raw_parts(a, len), std::slice::from_raw_parts(b, len)) };
            if is_coarse {
                return kernel.coarse_distance(a, b);
            }
            b.chunks(128).take(4).for_each(|part| Lines::of(part).prefetch());
            kernel.distance(a, b)
        };
        <f32 as VectorType>::change_metric(&mut index, Box::new(distance)).ok()?;
        index.reserve_capacity_and_threads(FIRST_CAPACITY, 1).ok()?;
        Some(Graph { index, stale: 0, is_coarse, buffer: vec![0.0; options.dimensions].into() })
    }

    fn stored_form(&self, vector: &[f32]) -> RefMut<'_, Vec<f32>> {
        let mut buffer = self.buffer.borrow_mut();
        buffer.copy_from_slice(vector);
        if self.is_coarse {
            split(&mut buffer);
        }
        buffer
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
        self.index.add(slot.into(), &self.stored_form(vector)).ok()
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
        if self.is_coarse {
            join(&mut buffer);
        }
        (found == 1).then(|| read(&buffer))
    }

    /// Follows `breadth` candidates. Returns the nearest `count` slots in order, and then those up to the first that is farther.
    pub fn search(&self, query: &[f32], breadth: usize, count: usize) -> Option<Vec<u32>> {
        #[cfg(test)]
        super::tests::failures::inject("graph", b"");
        let found = self.index.search(&self.stored_form(query), breadth).ok()?;
        let live = |(key, distance): (&u64, &f32)| Some((u32::try_from(*key).ok()?, *distance));
        let (mut slots, distances): (Vec<u32>, Vec<f32>) =
            found.keys.iter().zip(&found.distances).filter_map(live).unzip();
        let last = distances.get(count).copied().unwrap_or(f32::INFINITY);
        // The caller ranks by exact distances, and both of two coarse ones can be off.
        let last =
            if self.is_coarse { (last.sqrt() + 2.0 * coarse_error(query.len())).powi(2) } else { last };
        slots.truncate(distances.partition_point(|distance| *distance <= last) + 1);
        Some(slots)
    }
}
