//! The inner loops of vector aggregation, each over one block of coordinates. They are inlined into
//! `InstructionSet::run`, where the compiler vectorises them.

use super::simd::{prefetch_ahead, prefetch_next};

/// The number of coordinates in a block. The blocks of 20 vectors fit the first-level cache.
pub const BLOCK: usize = 256;
/// The number of independent partial sums. It does not depend on the width of the registers, so every
/// processor adds in the same order.
pub(super) const LANES: usize = 16;
/// Sums over rows are made for this many coordinates at a time, which stay in registers.
const STRIP: usize = 64;

/// The bytes of a float32, without alignment, so that inputs can be read in place.
pub(super) type Value = [u8; 4];
pub(super) type Block = [Value; BLOCK];

#[inline(always)]
pub(super) fn read(value: Value) -> f32 {
    f32::from_le_bytes(value)
}

/// One vector's values in a block. Beyond the vector's end they are zero.
#[derive(Clone, Copy)]
#[repr(align(64))]
pub(super) struct Row(pub [f32; BLOCK]);

impl Row {
    pub const ZERO: Row = Row([0.0; BLOCK]);

    /// A row of up to `BLOCK` values, padded with zeros.
    pub fn padded(values: &[Value]) -> Row {
        let mut row = Row::ZERO;
        row.0.iter_mut().zip(values).for_each(|(to, value)| *to = read(*value));
        row
    }

    #[inline(always)]
    pub fn block(&self) -> &Block {
        pulp::bytemuck::cast_slice(&self.0).first_chunk().expect("a row is a block")
    }

    /// Sets each value to a function of the block's value.
    #[inline(always)]
    pub fn map(&mut self, block: &Block, map: impl Fn(f32) -> f32) {
        for (to, values) in self.0.as_chunks_mut::<LANES>().0.iter_mut().zip(block.as_chunks::<LANES>().0) {
            prefetch_next(&values[0]);
            let values = *values;
            for (to, value) in to.iter_mut().zip(values) {
                *to = map(read(value));
            }
        }
    }

    /// Copies a block into the row. Adding zero keeps the loop from becoming a call of `memcpy`, and turns -0
    /// into 0.
    #[inline(always)]
    pub fn load(&mut self, block: &Block) {
        self.map(block, |value| value + 0.0);
    }
}

/// The current block of every vector.
#[derive(Clone, Copy)]
pub(super) enum Rows<'a> {
    /// The blocks are read from the inputs, starting at this coordinate.
    Inputs(&'a [&'a [Value]], usize),
    /// The blocks are copies, after padding, clipping or mixing.
    Staged(&'a [Row]),
}

impl<'a> Rows<'a> {
    #[inline(always)]
    pub fn count(self) -> usize {
        match self {
            Rows::Inputs(inputs, _) => inputs.len(),
            Rows::Staged(rows) => rows.len(),
        }
    }

    #[inline(always)]
    pub fn get(self, index: usize) -> &'a Block {
        match self {
            Rows::Inputs(inputs, at) => inputs[index][at..].first_chunk().expect("a partial block is staged"),
            Rows::Staged(rows) => rows[index].block(),
        }
    }
}

/// The sum of the blocks times their weights. It is made in double precision, so that tiny weights and huge values do no harm.
#[inline(always)]
pub(super) fn weighted_sum<'a>(out: &mut Row, count: usize, term: impl Fn(usize) -> (&'a Block, f64)) {
    let mut sums = [0.0; BLOCK];
    for at in (0..count / 4).map(|group| 4 * group) {
        add_terms(&mut sums, [term(at), term(at + 1), term(at + 2), term(at + 3)]);
    }
    for at in count - count % 4..count {
        add_terms(&mut sums, [term(at)]);
    }
    for (value, sum) in out.0.iter_mut().zip(&sums) {
        *value = (*sum as f32).clamp(f32::MIN, f32::MAX);
    }
}

#[inline(always)]
fn add_terms<const N: usize>(sums: &mut [f64; BLOCK], terms: [(&Block, f64); N]) {
    for (at, stored) in sums.as_chunks_mut::<LANES>().0.iter_mut().enumerate() {
        let mut sums = *stored;
        for (block, weight) in terms {
            let values = &block.as_chunks::<LANES>().0[at];
            prefetch_next(&values[0]);
            for (sum, value) in sums.iter_mut().zip(values) {
                *sum = f64::from(read(*value)).mul_add(weight, *sum);
            }
        }
        *stored = sums;
    }
}

/// Sets each row of `averages` to the average of the rows in its bucket.
#[inline(always)]
pub(super) fn average(averages: &mut [Row], rows: Rows<'_>, buckets: &[Vec<usize>]) {
    for (row, bucket) in averages.iter_mut().zip(buckets) {
        let share = 1.0 / bucket.len() as f64;
        weighted_sum(row, bucket.len(), |at| (rows.get(bucket[at]), share));
    }
}

/// Sets each row of `mixed` to the average of its `neighbours` among `rows`. `scratch` has as many rows.
#[inline(always)]
pub(super) fn mix(mixed: &mut [Row], rows: Rows<'_>, neighbours: &[Vec<usize>], scratch: &mut [Row]) {
    let share = 1.0 / neighbours[0].len() as f32;
    for (index, part) in scratch.iter_mut().enumerate() {
        part.map(rows.get(index), |value| value * share);
    }
    for (row, neighbours) in mixed.iter_mut().zip(neighbours) {
        for (strip, values) in row.0.as_chunks_mut::<STRIP>().0.iter_mut().enumerate() {
            let mut sums = [0.0; STRIP];
            for neighbour in neighbours {
                for (sum, value) in sums.iter_mut().zip(&scratch[*neighbour].0.as_chunks::<STRIP>().0[strip])
                {
                    *sum += value;
                }
            }
            for (value, sum) in values.iter_mut().zip(sums) {
                *value = sum.clamp(f32::MIN, f32::MAX);
            }
        }
    }
}

/// The comparators of Batcher's merge exchange sort (Knuth, algorithm 5.2.2 M).
pub(super) fn sorting_network(count: usize) -> Vec<(usize, usize)> {
    let halvings = |from: usize| {
        std::iter::successors(Some(from), |value| Some(value / 2)).take_while(|value| 0 < *value)
    };
    let (top, mut network) = (count.next_power_of_two() / 2, Vec::new());
    for p in halvings(top) {
        let merges = halvings(top).take_while(|q| p < *q).map(|q| (q - p, p));
        for (distance, bit) in std::iter::once((p, 0)).chain(merges) {
            network
                .extend((0..count - distance).filter(|low| low & p == bit).map(|low| (low, low + distance)));
        }
    }
    network
}

/// Sorts each coordinate across the rows.
#[inline(always)]
pub(super) fn sort(rows: &mut [Row], network: &[(usize, usize)]) {
    for &(low, high) in network {
        let (below, above) = rows.split_at_mut(high);
        for (low, high) in below[low].0.iter_mut().zip(&mut above[0].0) {
            let (less, more) =
                (if *high < *low { *high } else { *low }, if *low > *high { *low } else { *high });
            // Adding zero keeps the compiler from using masked stores, which are slow on AMD.
            (*low, *high) = (less + 0.0, more + 0.0);
        }
    }
}

/// The one or two middle rows.
#[inline(always)]
pub(super) fn middle(sorted: &[Row]) -> &[Row] {
    &sorted[(sorted.len() - 1) / 2..=sorted.len() / 2]
}

/// The `count` values nearest to each coordinate's median; the lower one in a tie.
///
/// They are adjacent in sorted order, so exactly one of them is among the rows `i`, `i + count`, `i + 2 * count` and so on.
#[inline(always)]
pub(super) fn nearest_to_median(sorted: &mut [Row], count: usize) -> &[Row] {
    let (below, above) = (sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2]);
    for high in count..sorted.len() {
        let (lower, higher) = sorted.split_at_mut(high);
        for at in 0..BLOCK {
            let (low, high) = (lower[high - count].0[at], &mut higher[0].0[at]);
            let is_nearer =
                f64::from(low) + f64::from(*high) < f64::from(below.0[at]) + f64::from(above.0[at]);
            *high = if is_nearer { *high } else { low } + 0.0;
        }
    }
    &sorted[sorted.len() - count..]
}

/// The lowest and highest value of each coordinate.
#[inline(always)]
pub(super) fn bounds(rows: &[Row]) -> (Row, Row) {
    let (mut low, mut high) = (rows[0], rows[0]);
    for row in rows {
        for ((low, high), value) in low.0.iter_mut().zip(&mut high.0).zip(row.0) {
            (*low, *high) = (
                if value < *low { value } else { *low } + 0.0,
                if *high < value { value } else { *high } + 0.0,
            );
        }
    }
    (low, high)
}

/// How many values are within the bounds.
#[inline(always)]
pub(super) fn count_within(block: &Block, low: &Row, high: &Row) -> u32 {
    let mut count = 0u32;
    for ((value, low), high) in block.iter().zip(&low.0).zip(&high.0) {
        count = count.wrapping_add(u32::from((*low <= read(*value)) & (read(*value) <= *high)));
    }
    count
}

/// The squared distance between two blocks. Meanwhile it prefetches the values that lie `ahead` values
/// further on.
#[inline(always)]
pub(super) fn squared_distance(block: &Block, center: &Block, ahead: usize) -> f64 {
    // Two chains of additions hide their latency.
    let mut sums = [0.0f32; 2 * LANES];
    for (values, center) in
        block.as_chunks::<{ 2 * LANES }>().0.iter().zip(center.as_chunks::<{ 2 * LANES }>().0)
    {
        prefetch_ahead(&values[0], ahead);
        prefetch_ahead(&values[LANES], ahead);
        for lane in 0..2 * LANES {
            let difference = read(values[lane]) - read(center[lane]);
            sums[lane] = difference.mul_add(difference, sums[lane]);
        }
    }
    let sum = total(&std::array::from_fn(|lane| sums[lane] + sums[lane + LANES]));
    if sum.is_finite() { sum } else { wide_dot(block, block, center) }
}

/// `left * right + sums`, rounded once.
#[inline(always)]
pub(super) fn fused<const N: usize>(left: [f32; N], right: [f32; N], mut sums: [f32; N]) -> [f32; N] {
    for lane in 0..N {
        sums[lane] = left[lane].mul_add(right[lane], sums[lane]);
    }
    sums
}

/// Adds up the partial sums in a fixed order.
#[inline(always)]
pub(super) fn total(lanes: &[f32; LANES]) -> f64 {
    // The barrier keeps the compiler from splitting the lanes of the caller's loop to suit the additions below.
    let lanes = std::hint::black_box(lanes);
    let mut sums = [0.0; 4];
    for (lane, sum) in sums.iter_mut().enumerate() {
        *sum = f64::from((lanes[lane] + lanes[lane + 8]) + (lanes[lane + 4] + lanes[lane + 12]));
    }
    (sums[0] + sums[2]) + (sums[1] + sums[3])
}

/// The dot product of two blocks after subtracting `center`, in double precision. No finite input overflows
/// it.
#[inline(always)]
pub(super) fn wide_dot(left: &Block, right: &Block, center: &Block) -> f64 {
    let mut sums = [0.0f64; LANES];
    for start in (0..BLOCK).step_by(LANES) {
        for (lane, sum) in sums.iter_mut().enumerate() {
            let centered =
                |block: &Block| f64::from(read(block[start + lane])) - f64::from(read(center[start + lane]));
            *sum = centered(left).mul_add(centered(right), *sum);
        }
    }
    std::hint::black_box(&sums).iter().sum()
}
