//! [`Aggregation`]: the passes over the vectors. Each pass applies the earlier stages block by block, so no stage stores whole vectors.

use super::kernels::{self, BLOCK, Row, Sum};
use super::select::Gram;
use super::simd::InstructionSet;
use super::{Error, Method, Outcome, Rule};

/// An aggregation in progress.
pub struct Aggregation {
    method: Method,
    dimension: usize,
    pub(super) instructions: InstructionSet,
    /// The passes that remain, with the current one last.
    passes: Vec<Pass>,
    /// The next coordinate of the current pass.
    position: usize,
    /// What the current pass adds up: one value per vector, or per pair.
    sums: Vec<f64>,
    /// The factor that clips each vector.
    scales: Vec<f64>,
    /// Whose average replaces each vector. Empty without mixing.
    neighbours: Vec<Vec<usize>>,
    /// The vectors that the rule uses, by rising index.
    chosen: Vec<usize>,
    /// Sorts the chosen vectors.
    network: Vec<(usize, usize)>,
    /// The factor of each chosen vector, or under a rule by coordinate, the number of its values that were kept.
    weights: Vec<f64>,
    vector: Vec<f32>,
    rows: Vec<Row>,
    scratch: Vec<Row>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// The norms, for clipping.
    Norms,
    /// The Gram matrix, for mixing.
    Neighbours,
    /// The distances from the previous aggregate, for centered clipping.
    Offsets,
    /// The Gram matrix, for the rule.
    Selection,
    /// The aggregate, and the distances from it.
    Output,
}

impl Aggregation {
    /// Prepares the aggregation of `count` vectors with `dimension` values each.
    pub fn new(method: Method, count: usize, dimension: usize) -> Result<Aggregation, Error> {
        method.check(count)?;
        let is_centered = method.rule == Rule::CenteredClip;
        let selects =
            matches!(method.rule, Rule::Krum | Rule::MultiKrum | Rule::GeometricMedian | Rule::Bulyan);
        let passes = [
            (Pass::Output, true),
            (Pass::Selection, selects),
            (Pass::Offsets, is_centered),
            (Pass::Neighbours, method.nnm),
            (Pass::Norms, method.clip.is_some() && !is_centered),
        ];
        let mut job = Aggregation {
            method,
            dimension,
            instructions: InstructionSet::available().last().unwrap_or(InstructionSet::Portable),
            passes: passes.into_iter().filter_map(|(pass, is_needed)| is_needed.then_some(pass)).collect(),
            position: 0,
            sums: vec![0.0; count * count],
            scales: vec![1.0; count],
            neighbours: Vec::new(),
            chosen: Vec::new(),
            network: Vec::new(),
            weights: Vec::new(),
            vector: Vec::with_capacity(dimension),
            rows: vec![Row::ZERO; count],
            scratch: vec![Row::ZERO; count],
        };
        job.choose((0..count).collect());
        Ok(job)
    }

    /// Processes about `coordinates` of each vector, in one of up to four passes. Returns the outcome after the last step.
    ///
    /// Every call must pass the same vectors, which [`check_vector`](super::check_vector) has accepted. Panics if it is called again after that.
    pub fn step(
        &mut self,
        vectors: &[&[f32]],
        previous: Option<&[f32]>,
        coordinates: usize,
    ) -> Option<Outcome> {
        assert_eq!(vectors.len(), self.rows.len());
        let pass = *self.passes.last().expect("the aggregation has not ended");
        let previous = previous.filter(|_| self.method.rule == Rule::CenteredClip);
        let end = self.position.saturating_add(coordinates.max(1)).min(self.dimension);
        self.instructions.run(
            #[inline(always)]
            || {
                while self.position < end {
                    self.run_block(pass, vectors, previous);
                    self.position += BLOCK;
                }
            },
        );
        if self.position < self.dimension {
            return None;
        }
        self.passes.pop();
        self.end_pass(pass)
    }

    #[inline(always)]
    fn run_block(&mut self, pass: Pass, vectors: &[&[f32]], previous: Option<&[f32]>) {
        for ((row, vector), scale) in self.rows.iter_mut().zip(vectors).zip(&self.scales) {
            row.load(vector, self.position);
            if *scale < 1.0 {
                row.scale(*scale);
            }
        }
        if !self.neighbours.is_empty() {
            kernels::mix(&mut self.rows, &self.neighbours, &mut self.scratch);
        }
        let mut center = Row::ZERO;
        if let Some(previous) = previous {
            center.load(previous, self.position);
        }
        match pass {
            Pass::Norms | Pass::Offsets => (),
            Pass::Neighbours | Pass::Selection => {
                self.scratch.copy_from_slice(&self.rows);
                kernels::sort(&mut self.scratch, &self.network);
                let median = kernels::middle(&self.scratch)[0];
                return kernels::add_gram(&mut self.sums, &self.rows, &median, &mut self.scratch);
            }
            Pass::Output => {
                let length = BLOCK.min(self.dimension - self.position);
                center =
                    if self.is_by_coordinate() { self.by_coordinate(length) } else { self.weighted(&center) };
                self.vector.extend_from_slice(&center.0[..length]);
                for (row, vector) in self.rows.iter_mut().zip(vectors) {
                    row.load(vector, self.position);
                }
            }
        }
        for (sum, row) in self.sums.iter_mut().zip(&self.rows) {
            *sum += kernels::squared_distance(row, &center);
        }
    }

    /// The weight that the vectors leave goes to `center`. That is only rounding, except under centered clipping.
    #[inline(always)]
    fn weighted(&self, center: &Row) -> Row {
        let mut sum = Sum::ZERO;
        sum.add(center, 1.0 - self.weights.iter().sum::<f64>());
        for (index, weight) in self.chosen.iter().zip(&self.weights) {
            sum.add(&self.rows[*index], *weight);
        }
        sum.finish()
    }

    #[inline(always)]
    fn by_coordinate(&mut self, length: usize) -> Row {
        let (count, faulty) = (self.chosen.len(), self.method.faulty);
        let sorted = &mut self.scratch[..count];
        for (row, index) in sorted.iter_mut().zip(&self.chosen) {
            *row = self.rows[*index];
        }
        kernels::sort(sorted, &self.network);
        let kept = match self.method.rule {
            Rule::Median => kernels::middle(sorted),
            Rule::Bulyan => kernels::nearest_to_median(sorted, count - 2 * faulty),
            _ => &sorted[faulty..count - faulty],
        };
        let bounds = kernels::bounds(kept);
        for (weight, index) in self.weights.iter_mut().zip(&self.chosen) {
            *weight += f64::from(kernels::count_within(&self.rows[*index], &bounds, length));
        }
        kernels::mean(kept)
    }

    fn end_pass(&mut self, pass: Pass) -> Option<Outcome> {
        let (count, Method { rule, faulty, clip, .. }) = (self.rows.len(), self.method);
        let gram = Gram { products: &self.sums, count };
        let distances = || self.sums[..count].iter().map(|square| square.sqrt());
        let clipping = || distances().map(|norm| clip.map_or(1.0, |radius| (radius / norm).min(1.0)));
        match (pass, rule) {
            (Pass::Norms, _) => self.scales = clipping().collect(),
            (Pass::Neighbours, _) => self.neighbours = gram.neighbours(count - faulty),
            (Pass::Offsets, _) => self.weights = clipping().map(|scale| scale / count as f64).collect(),
            (Pass::Selection, Rule::Krum) => self.choose(gram.krum(&self.chosen, faulty, 1)),
            (Pass::Selection, Rule::MultiKrum) => {
                self.choose(gram.krum(&self.chosen, faulty, count - faulty))
            }
            (Pass::Selection, Rule::Bulyan) => self.choose(gram.bulyan(faulty)),
            (Pass::Selection, _) => self.weights = gram.geometric_median(),
            (Pass::Output, _) => {
                let (distances, weights) = (distances().collect(), self.input_weights());
                return Some(Outcome { vector: std::mem::take(&mut self.vector), distances, weights });
            }
        }
        self.position = 0;
        self.sums.fill(0.0);
        None
    }

    fn choose(&mut self, chosen: Vec<usize>) {
        let weight = if self.is_by_coordinate() { 0.0 } else { 1.0 / chosen.len() as f64 };
        self.weights = vec![weight; chosen.len()];
        self.network = kernels::sorting_network(chosen.len());
        self.chosen = chosen;
    }

    /// Traces the rule's weights back through mixing and clipping.
    fn input_weights(&self) -> Vec<f64> {
        let total = if self.is_by_coordinate() { self.weights.iter().sum::<f64>().max(1.0) } else { 1.0 };
        let mut weights = vec![0.0; self.rows.len()];
        for (index, weight) in self.chosen.iter().zip(&self.weights) {
            let sources = self.neighbours.get(*index).map_or(std::slice::from_ref(index), Vec::as_slice);
            for source in sources {
                weights[*source] += weight / total / sources.len() as f64 * self.scales[*source];
            }
        }
        weights
    }

    fn is_by_coordinate(&self) -> bool {
        matches!(self.method.rule, Rule::Median | Rule::TrimmedMean | Rule::Bulyan)
    }
}
