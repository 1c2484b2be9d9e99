//! [`Aggregation`]: aggregates vectors in up to four passes over their coordinates. Each pass applies the earlier stages to one block of coordinates at a time, so no stage stores whole vectors.
//!
//! The stages are *clipping*, which scales long vectors down; *bucketing*, which averages small groups of
//! vectors; and *mixing*, which replaces each vector by the average of its nearest neighbours. The *rule*
//! then combines the results. A *row* is one vector's values in the current block, and a *window* is the part
//! of one input vector that a step reads.

use super::gram::{FLUSH_EVERY, Products};
use super::kernels::{self, BLOCK, Row, Rows, Value};
use super::select::{Gram, lowest};
use super::simd::InstructionSet;
use super::streams::{self, AHEAD, GROUP, RUN};
use super::{Error, Outcome, Pipeline, Rule};
use crate::encoding::bytes_of;

/// An aggregation in progress.
pub struct Aggregation {
    method: Pipeline,
    dimension: usize,
    pub(super) instructions: InstructionSet,
    /// The passes that remain, with the current one last.
    passes: Vec<Pass>,
    /// The next coordinate of the current pass.
    position: usize,
    /// The sums that the current pass accumulates: one per vector, or one per pair of vectors.
    sums: Vec<f64>,
    /// The factor that clips each vector.
    scales: Vec<f64>,
    /// The vectors of each bucket, if there are any. The later stages see each bucket as one vector.
    buckets: Vec<Vec<usize>>,
    /// For each vector, the neighbours whose average replaces it. Empty without mixing.
    neighbours: Vec<Vec<usize>>,
    /// The vectors that the rule uses, by rising index.
    chosen: Vec<usize>,
    /// The sorting network for the chosen vectors.
    network: Vec<(usize, usize)>,
    /// The weight of each chosen vector. Under a coordinate-wise rule, it is the number of the vector's
    /// values that were kept.
    weights: Vec<f64>,
    /// The distances from the aggregate, if they are known before the last pass. That pass then reads only the chosen vectors.
    distances: Option<Vec<f64>>,
    /// The coordinates of the aggregate that have been computed so far.
    vector: Vec<f32>,
    /// A sum was not finite, or the aggregate is saturated, so the inputs need a check.
    pub(super) has_invalid_input: bool,
    /// Accumulates the Gram matrix, if mixing or the rule needs it.
    products: Option<Products>,
    /// The number of vectors whose median is the center of the Gram matrix, and the sorting network for them.
    center: (usize, Vec<(usize, usize)>),
    stages: Stages,
    /// The current block of the previous aggregate, and of the new one.
    start: Row,
    output: Row,
    scratch: Vec<Row>,
    /// The partial sums of the aggregate for the range of coordinates that `run_stream` is processing.
    run: Vec<streams::Line>,
}

/// The current block of all vectors after each stage. A stage that does not apply is empty.
#[derive(Default)]
struct Stages {
    padded: Vec<Row>,
    clipped: Vec<Row>,
    bucketed: Vec<Row>,
    mixed: Vec<Row>,
}

/// One pass over all coordinates, named after what it computes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// The norms, for clipping.
    Norms,
    /// The Gram matrix, for mixing.
    Neighbours,
    /// The distances from the previous aggregate, for centered clipping, or from the trusted vector.
    Offsets,
    /// The Gram matrix, for the rule.
    Selection,
    /// The aggregate, and the distances from it.
    Output,
}

impl Aggregation {
    /// Starts an aggregation of `inputs` vectors. The pipeline must have passed [`Pipeline::check_limits`].
    pub fn of(method: Pipeline, inputs: usize, dimension: usize) -> Result<Aggregation, Error> {
        use Rule::*;
        method.check(inputs)?;
        let (count, buckets) = (inputs.div_ceil(method.bucket), method.buckets(inputs));
        let is_centered = method.rule == CenteredClip;
        let selects = !matches!(method.rule, Mean | Median | TrimmedMean | CenteredClip | Meamed | Monna);
        let passes = [
            (Pass::Output, true),
            (Pass::Selection, selects),
            (Pass::Offsets, is_centered || method.rule == Monna),
            (Pass::Neighbours, method.nnm),
            (Pass::Norms, method.arc || (method.clip.is_some() && !is_centered)),
        ];
        // The geometric median resists outliers whatever f is, so f = 0 must not make the first vector the center.
        let centering = if method.faulty == 0 { count } else { count.min(2 * method.faulty + 1) };
        let mut job = Aggregation {
            method,
            dimension,
            instructions: InstructionSet::available().last().unwrap_or(InstructionSet::Portable),
            passes: passes.into_iter().filter_map(|(pass, is_needed)| is_needed.then_some(pass)).collect(),
            position: 0,
            sums: vec![0.0; inputs.max(count * count)],
            scales: vec![1.0; inputs],
            neighbours: Vec::new(),
            chosen: Vec::new(),
            network: Vec::new(),
            weights: Vec::new(),
            vector: Vec::with_capacity(dimension),
            distances: None,
            has_invalid_input: false,
            products: (selects || method.nnm).then(|| Products::new(count)),
            center: (centering, kernels::sorting_network(centering)),
            stages: Stages { bucketed: vec![Row::ZERO; buckets.len()], ..Stages::default() },
            buckets,
            start: Row::ZERO,
            output: Row::ZERO,
            run: Vec::new(),
            scratch: vec![Row::ZERO; count],
        };
        job.choose((0..count).collect());
        Ok(job)
    }

    /// Leaves the outcome's distances empty, unless computing them is the only step that would detect a
    /// non-finite input.
    pub(super) fn skip_distances(&mut self) {
        let sees_inputs = self.buckets.is_empty() && (1 < self.passes.len() || !self.is_by_coordinate());
        self.distances = sees_inputs.then(Vec::new);
    }

    /// The first coordinate of the next step. It returns to 0 with each of up to four passes over the vectors.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Processes about `coordinates` coordinates of each vector. Returns the outcome after the last step, and
    /// panics if it is called again after that.
    ///
    /// Every call must pass the same vectors, which [`check_vector`](super::check_vector) has accepted.
    pub(crate) fn step(
        &mut self,
        vectors: &[&[f32]],
        previous: Option<&[f32]>,
        coordinates: usize,
    ) -> Option<Outcome> {
        let length = coordinates.clamp(1, self.dimension.max(1)).next_multiple_of(BLOCK);
        let range = self.position..self.dimension.min(self.position + length);
        let windows: Vec<&[u8]> = vectors.iter().map(|vector| bytes_of(&vector[range.clone()])).collect();
        self.step_window(&windows, previous.map(|previous| bytes_of(&previous[range])))
    }

    /// Like `step`, for vectors that are stored in pieces as little-endian bytes.
    ///
    /// Each window holds the same coordinates from [`position`](Self::position) on: a multiple of [`BLOCK`], or all that remain.
    pub fn step_window(&mut self, windows: &[&[u8]], previous: Option<&[u8]>) -> Option<Outcome> {
        let inputs: Vec<&[Value]> = windows.iter().map(|window| window.as_chunks().0).collect();
        let previous =
            previous.filter(|_| self.method.rule == Rule::CenteredClip).map(|bytes| bytes.as_chunks().0);
        let (pass, length) = (*self.passes.last().expect("the aggregation has not ended"), inputs[0].len());
        assert_eq!(inputs.len(), self.scales.len());
        assert!(length.is_multiple_of(BLOCK) || self.position + length == self.dimension);
        let mut stages = std::mem::take(&mut self.stages);
        self.instructions.run(
            #[inline(always)]
            || {
                let streamed = if self.streams(pass, &stages) { length / BLOCK * BLOCK } else { 0 };
                for at in (0..streamed).step_by(RUN) {
                    self.run_stream(pass, (&inputs, previous), at..streamed.min(at + RUN));
                }
                for at in (streamed..length).step_by(BLOCK) {
                    self.run_block(pass, &mut stages, (&inputs, previous), at);
                }
            },
        );
        self.stages = stages;
        if self.position < self.dimension {
            return None;
        }
        self.passes.pop();
        self.has_invalid_input |= self.sums.iter().any(|sum| !sum.is_finite());
        self.end_pass(pass)
    }

    /// Whether a pass can use the kernels of `streams`, which read one vector after another.
    fn streams(&self, pass: Pass, stages: &Stages) -> bool {
        let is_unmixed = stages.bucketed.is_empty() && stages.mixed.is_empty();
        match pass {
            Pass::Norms => true,
            Pass::Offsets => is_unmixed && stages.clipped.is_empty(),
            Pass::Output => is_unmixed && !self.is_by_coordinate(),
            Pass::Neighbours | Pass::Selection => false,
        }
    }

    /// Processes a range of whole blocks with the kernels of `streams`, which read the windows in place.
    #[inline(always)]
    fn run_stream(
        &mut self,
        pass: Pass,
        (windows, previous): (&[&[Value]], Option<&[Value]>),
        range: std::ops::Range<usize>,
    ) {
        let (begin, previous) = (self.position, previous.map(|it| &it[range.clone()]));
        self.position += range.len();
        let center = match pass {
            Pass::Output => {
                let term = |(index, weight): (&usize, &f64)| {
                    let (values, scale) = (&windows[*index][range.clone()], self.scales[*index]);
                    // Rounding each clipped value to `f32` is slow, so adaptive clipping skips it. Models
                    // with a fixed radius keep the rounding, because their results must not change.
                    if self.method.arc { (values, 1.0, scale * weight) } else { (values, scale, *weight) }
                };
                let mut terms = Vec::from_iter(self.chosen.iter().zip(&self.weights).map(term));
                let start =
                    (self.method.rule == Rule::CenteredClip).then(|| previous.unwrap_or(&streams::ZEROS));
                terms.extend(start.map(|it| (it, 1.0, 1.0 - self.weights.iter().sum::<f64>())));
                self.run.resize(range.len() / kernels::LANES, streams::Line::default());
                let is_in_range = streams::weighted_sum(&mut self.vector, &mut self.run, &terms);
                if self.distances.is_some() {
                    self.has_invalid_input |= !is_in_range;
                    return;
                }
                Some(bytes_of(&self.vector[begin..]).as_chunks().0)
            }
            Pass::Offsets if self.method.rule == Rule::Monna => {
                Some(&windows[self.method.trusted][range.clone()])
            }
            _ => previous.filter(|_| pass == Pass::Offsets),
        };
        for (sums, windows) in self.sums.chunks_mut(GROUP).zip(windows.chunks(GROUP)) {
            for at in 0..range.len() / BLOCK {
                let center = center.map_or(Row::ZERO.block(), |it| &it.as_chunks().0[at]);
                for (sum, window) in sums.iter_mut().zip(windows) {
                    *sum +=
                        kernels::squared_distance(&window[range.clone()].as_chunks().0[at], center, AHEAD);
                }
            }
        }
    }

    /// Processes the block that begins `at` coordinates into the windows: applies the stages to it, and adds
    /// its part to the result of `pass`.
    #[inline(always)]
    fn run_block(
        &mut self,
        pass: Pass,
        Stages { padded, clipped, bucketed, mixed }: &mut Stages,
        (windows, previous): (&[&[Value]], Option<&[Value]>),
        at: usize,
    ) {
        let length = BLOCK.min(windows[0].len() - at);
        self.position += length;
        if length < BLOCK {
            *padded = windows.iter().map(|window| Row::padded(&window[at..])).collect();
        }
        let inputs = if length < BLOCK { Rows::Staged(padded) } else { Rows::Inputs(windows, at) };
        let mut rows = inputs;
        if !clipped.is_empty() {
            for (index, (row, scale)) in clipped.iter_mut().zip(&self.scales).enumerate() {
                row.map(rows.get(index), |value| (f64::from(value) * scale) as f32);
            }
            rows = Rows::Staged(clipped);
        }
        if !bucketed.is_empty() && pass != Pass::Norms {
            kernels::average(bucketed, rows, &self.buckets);
            rows = Rows::Staged(bucketed);
        }
        if !mixed.is_empty() {
            kernels::mix(mixed, rows, &self.neighbours, &mut self.scratch);
            rows = Rows::Staged(mixed);
        }
        if let Some(previous) = previous {
            self.start = Row::padded(&previous[at..at + length]);
        } else if self.method.rule == Rule::Monna && pass == Pass::Offsets {
            self.start.load(rows.get(self.method.trusted));
        }
        let instructions = self.instructions;
        let prefetch = |index: usize| {
            if let Some(next) = windows.get(index).and_then(|window| window.get(at + BLOCK..)?.first_chunk())
            {
                instructions.prefetch(next);
            }
        };
        let (measured, center) = match pass {
            Pass::Norms => (rows, &Row::ZERO),
            Pass::Offsets => (rows, &self.start),
            Pass::Neighbours | Pass::Selection => return self.add_products(rows, prefetch),
            Pass::Output => {
                if self.is_by_coordinate() {
                    self.by_coordinate(rows, length)
                } else {
                    self.weighted(rows)
                }
                self.vector.extend_from_slice(&self.output.0[..length]);
                if self.distances.is_some() {
                    self.has_invalid_input |=
                        !self.output.0.iter().fold(true, |all, value| all & (value.abs() < f32::MAX));
                    return;
                }
                (inputs, &self.output)
            }
        };
        for (index, sum) in self.sums[..measured.count()].iter_mut().enumerate() {
            *sum += kernels::squared_distance(measured.get(index), center.block(), BLOCK);
        }
    }

    /// Adds a block to the Gram matrix. The products are taken relative to the median of 2f + 1 rows, which
    /// lies among the values of correct vectors.
    #[inline(always)]
    fn add_products(&mut self, rows: Rows<'_>, prefetch: impl Fn(usize)) {
        let Some(products) = &mut self.products else { return };
        let (count, network) = &self.center;
        for (index, row) in self.scratch[..*count].iter_mut().enumerate() {
            row.load(rows.get(index));
        }
        kernels::sort(&mut self.scratch, network);
        products.add(&mut self.sums, rows, &self.scratch[(count - 1) / 2], prefetch);
        if self.position.is_multiple_of(FLUSH_EVERY) || self.position == self.dimension {
            products.flush(&mut self.sums);
        }
    }

    /// Computes the weighted sum of the chosen rows. Under centered clipping, the weight that is missing to a
    /// total of 1 goes to `start`. Under other rules it is only a rounding error.
    #[inline(always)]
    fn weighted(&mut self, rows: Rows<'_>) {
        let (count, rest) = (self.chosen.len(), 1.0 - self.weights.iter().sum::<f64>());
        let term = |at: usize| match self.chosen.get(at) {
            Some(index) => (rows.get(*index), self.weights[at]),
            None => (self.start.block(), rest),
        };
        let terms = count + usize::from(self.method.rule == Rule::CenteredClip);
        kernels::weighted_sum(&mut self.output, terms, term);
    }

    /// Computes one block of the aggregate under a coordinate-wise rule: sorts each coordinate, and averages
    /// the values that the rule keeps. The block has `length` coordinates.
    #[inline(always)]
    fn by_coordinate(&mut self, rows: Rows<'_>, length: usize) {
        let (count, faulty) = (self.chosen.len(), self.method.faulty);
        let sorted = &mut self.scratch[..count];
        for (row, index) in sorted.iter_mut().zip(&self.chosen) {
            row.load(rows.get(*index));
        }
        kernels::sort(sorted, &self.network);
        let kept = match self.method.rule {
            Rule::Median => kernels::middle(sorted),
            Rule::Bulyan => kernels::nearest_to_median(sorted, count - 2 * faulty),
            Rule::Meamed => kernels::nearest_to_median(sorted, count - faulty),
            _ => &sorted[faulty..count - faulty],
        };
        let unsorted = matches!(self.method.rule, Rule::Bulyan | Rule::Meamed).then(|| kernels::bounds(kept));
        let (low, high) =
            unsorted.as_ref().map_or((&kept[0], &kept[kept.len() - 1]), |(low, high)| (low, high));
        for (weight, index) in self.weights.iter_mut().zip(&self.chosen) {
            // The zero padding always counts as within the bounds, so subtract it.
            *weight +=
                f64::from(kernels::count_within(rows.get(*index), low, high)) - (BLOCK - length) as f64;
        }
        let share = 1.0 / kept.len() as f64;
        kernels::weighted_sum(&mut self.output, kept.len(), |at| (kept[at].block(), share));
    }

    /// Turns the sums of a finished pass into clipping factors, neighbours or weights for the next one.
    /// Returns the outcome after the last pass.
    fn end_pass(&mut self, pass: Pass) -> Option<Outcome> {
        let (inputs, count) = (self.scales.len(), self.scratch.len());
        let Pipeline { rule, faulty, clip, nnm, arc, .. } = self.method;
        let gram = Gram { products: &self.sums, count };
        let distances = || self.sums[..inputs].iter().map(|square| square.sqrt());
        let clipping =
            || distances().take(count).map(|norm| clip.map_or(1.0, |radius| (radius / norm).min(1.0)));
        match (pass, rule) {
            (Pass::Norms, _) => {
                self.scales = self.method.scales(&distances().collect::<Vec<_>>());
                self.stages.clipped = vec![Row::ZERO; inputs];
            }
            (Pass::Neighbours, _) => {
                self.neighbours = gram.neighbours(count - faulty);
                self.stages.mixed = vec![Row::ZERO; count];
            }
            (Pass::Offsets, Rule::Monna) => {
                self.choose(lowest(&self.chosen, count - faulty, |i| self.sums[i]))
            }
            (Pass::Offsets, _) => self.weights = clipping().map(|scale| scale / count as f64).collect(),
            (Pass::Selection, Rule::Krum | Rule::MultiKrum | Rule::Mda | Rule::Smea) => {
                let chosen = match rule {
                    Rule::Mda => gram.smallest_diameter(faulty),
                    Rule::Smea => gram.smallest_eigenvalue(faulty),
                    Rule::Krum => gram.krum(faulty, 1),
                    _ => gram.krum(faulty, count - faulty),
                };
                let is_of_inputs = clip.is_none() && !nnm && !arc && self.buckets.is_empty();
                self.distances =
                    is_of_inputs.then(|| gram.distances_from_mean(&chosen)).or(self.distances.take());
                self.choose(chosen);
            }
            (Pass::Selection, Rule::Bulyan) => self.choose(gram.bulyan(faulty)),
            (Pass::Selection, Rule::Caf) => self.weights = gram.filter(faulty),
            (Pass::Selection, _) => self.weights = gram.geometric_median(),
            (Pass::Output, _) => {
                let distances = self.distances.take().unwrap_or_else(|| distances().collect());
                let weights = self.input_weights();
                return Some(Outcome { vector: std::mem::take(&mut self.vector), distances, weights });
            }
        }
        self.position = 0;
        self.sums.fill(0.0);
        None
    }

    /// Sets the vectors that the rule uses, and resets their weights.
    fn choose(&mut self, chosen: Vec<usize>) {
        let weight = if self.is_by_coordinate() { 0.0 } else { 1.0 / chosen.len() as f64 };
        self.weights = vec![weight; chosen.len()];
        self.network = kernels::sorting_network(chosen.len());
        self.chosen = chosen;
    }

    /// Computes the weight of each input, by tracing the rule's weights back through mixing, bucketing and
    /// clipping.
    fn input_weights(&self) -> Vec<f64> {
        let total = if self.is_by_coordinate() { self.weights.iter().sum::<f64>().max(1.0) } else { 1.0 };
        let mut weights = vec![0.0; self.scales.len()];
        for (index, weight) in self.chosen.iter().zip(&self.weights) {
            let sources = self.neighbours.get(*index).map_or(std::slice::from_ref(index), Vec::as_slice);
            for source in sources {
                let inputs = self.buckets.get(*source).map_or(std::slice::from_ref(source), Vec::as_slice);
                for input in inputs {
                    weights[*input] +=
                        weight / total / (sources.len() * inputs.len()) as f64 * self.scales[*input];
                }
            }
        }
        weights
    }

    fn is_by_coordinate(&self) -> bool {
        matches!(self.method.rule, Rule::Median | Rule::TrimmedMean | Rule::Bulyan | Rule::Meamed)
    }
}
