//! [`Graph`]: an HNSW graph of the `hnsw_rs` library. Its shape depends on the order of writes, so replicas may differ in it.

use super::schema::VectorOptions;
use hnsw_rs::prelude::{Distance, Hnsw};
use quorate_learn::distance::{Kernel, Metric};

/// A search follows at least this many candidates. Clients send Redis's default of 10, whose recall is poor.
pub(super) const BREADTH_MIN: usize = 128;
/// The library cannot pause a search or an insertion. What asks for more than these limits is searched exactly.
pub(super) const BREADTH_MAX: usize = 1024;
const CONSTRUCTION_BREADTH_MAX: usize = 1024;
const LINKS_MAX: usize = 128;
const LAYERS_MAX: usize = 16;

pub(crate) struct Graph(Hnsw<'static, f32, Measure>);

struct Measure(Kernel, Metric);

impl Distance<f32> for Measure {
    fn eval(&self, a: &[f32], b: &[f32]) -> f32 {
        #[cfg(test)]
        super::tests::failures::inject("graph", b"");
        // The library panics on a negative distance. This mapping keeps the order.
        match self.0.distance(a, b) {
            distance if self.1 != Metric::InnerProduct => distance,
            distance if distance < 0.0 => 1.0 / (1.0 - distance),
            distance => 1.0 + distance,
        }
    }
}

impl VectorOptions {
    /// The memory charge depends on it, so changing it needs a new feature level.
    pub fn has_graph(&self) -> bool {
        self.is_hnsw && self.m <= LINKS_MAX && self.ef_construction <= CONSTRUCTION_BREADTH_MAX
    }
}

impl Graph {
    pub fn new(options: &VectorOptions) -> Graph {
        let measure = Measure(Kernel::new(options.metric.1), options.metric.1);
        let breadth = options.ef_construction.max(options.m);
        Graph(Hnsw::new(options.m, 0, LAYERS_MAX, breadth, measure))
    }

    pub fn insert(&mut self, vector: &[f32], node: usize) {
        self.0.insert_slice((vector, node));
    }

    /// Up to `breadth` nodes, the nearest first.
    pub fn search(&self, query: &[f32], breadth: usize) -> impl Iterator<Item = usize> {
        self.0.search(query, breadth, breadth).into_iter().map(|neighbour| neighbour.d_id)
    }
}

impl Drop for Graph {
    /// The library frees its nodes with rayon, which would start a thread for every core. A pool of only this thread prevents that.
    fn drop(&mut self) {
        if rayon::current_thread_index().is_none() {
            std::mem::forget(rayon::ThreadPoolBuilder::new().num_threads(1).use_current_thread().build());
        }
    }
}
