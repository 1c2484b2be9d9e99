//! Loops over one block of coordinates. They are inlined into `InstructionSet::run`, where the compiler vectorises them.

/// The coordinates of a block. The rows of 20 vectors fit the first-level cache.
pub(super) const BLOCK: usize = 256;
/// Sums are kept in this many independent parts, whatever the width of the registers.
const LANES: usize = 16;

/// One vector's values in a block. Beyond the vector's end they are zero.
#[derive(Clone, Copy)]
#[repr(align(64))]
pub(super) struct Row(pub [f32; BLOCK]);

impl Row {
    pub const ZERO: Row = Row([0.0; BLOCK]);

    #[inline(always)]
    pub fn load(&mut self, vector: &[f32], start: usize) {
        match vector[start..].first_chunk() {
            Some(whole) => self.0 = *whole,
            None => {
                *self = Row::ZERO;
                self.0[..vector.len() - start].copy_from_slice(&vector[start..]);
            }
        }
    }

    #[inline(always)]
    pub fn scale(&mut self, factor: f64) {
        for value in &mut self.0 {
            *value = (f64::from(*value) * factor) as f32;
        }
    }

    /// Replaces each value by a function of it and the other row's value.
    #[inline(always)]
    pub fn update(&mut self, other: &Row, combine: impl Fn(f32, f32) -> f32) {
        for (value, other) in self.0.iter_mut().zip(&other.0) {
            *value = combine(*value, *other);
        }
    }
}

/// A weighted sum of rows, in double precision so that it cannot overflow.
pub(super) struct Sum([f64; BLOCK]);

impl Sum {
    pub const ZERO: Sum = Sum([0.0; BLOCK]);

    #[inline(always)]
    pub fn add(&mut self, row: &Row, weight: f64) {
        for (sum, value) in self.0.iter_mut().zip(&row.0) {
            *sum += f64::from(*value) * weight;
        }
    }

    #[inline(always)]
    pub fn finish(&self) -> Row {
        let mut row = Row::ZERO;
        for (value, sum) in row.0.iter_mut().zip(&self.0) {
            *value = (*sum as f32).clamp(f32::MIN, f32::MAX);
        }
        row
    }
}

#[inline(always)]
pub(super) fn mean(rows: &[Row]) -> Row {
    let mut sum = Sum::ZERO;
    for row in rows {
        sum.add(row, 1.0 / rows.len() as f64);
    }
    sum.finish()
}

/// Replaces each row by the average of its `neighbours`. `scratch` has as many rows.
#[inline(always)]
pub(super) fn mix(rows: &mut [Row], neighbours: &[Vec<usize>], scratch: &mut [Row]) {
    let share = 1.0 / neighbours[0].len() as f32;
    for (part, row) in scratch.iter_mut().zip(&*rows) {
        part.update(row, |_, value| value * share);
    }
    for (row, neighbours) in rows.iter_mut().zip(neighbours) {
        // A quarter of a row stays in registers.
        for (quarter, values) in row.0.as_chunks_mut::<{ BLOCK / 4 }>().0.iter_mut().enumerate() {
            let mut sums = [0.0; BLOCK / 4];
            for neighbour in neighbours {
                let part = &scratch[*neighbour].0.as_chunks::<{ BLOCK / 4 }>().0[quarter];
                for (sum, value) in sums.iter_mut().zip(part) {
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
            (*low, *high) =
                (if *high < *low { *high } else { *low }, if *low > *high { *low } else { *high });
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
            *high = if is_nearer { *high } else { low };
        }
    }
    &sorted[sorted.len() - count..]
}

/// The lowest and highest value of each coordinate.
#[inline(always)]
pub(super) fn bounds(rows: &[Row]) -> (Row, Row) {
    let (mut low, mut high) = (rows[0], rows[0]);
    for row in rows {
        low.update(row, |low, value| if value < low { value } else { low });
        high.update(row, |high, value| if high < value { value } else { high });
    }
    (low, high)
}

/// How many of the first `length` values are within the bounds.
#[inline(always)]
pub(super) fn count_within(row: &Row, (low, high): &(Row, Row), length: usize) -> u32 {
    let mut count = 0;
    for at in 0..length.min(BLOCK) {
        count += u32::from((low.0[at] <= row.0[at]) & (row.0[at] <= high.0[at]));
    }
    count
}

#[inline(always)]
pub(super) fn squared_distance(row: &Row, center: &Row) -> f64 {
    let mut centered = *row;
    centered.update(center, |value, center| value - center);
    dot(&centered, &centered).unwrap_or_else(|| wide_dot(row, row, center))
}

/// Adds the products of all pairs of rows, relative to `center`, to the lower triangle of `gram`.
///
/// Without a center, an offset that all vectors share would swamp their differences.
#[inline(always)]
pub(super) fn add_gram(gram: &mut [f64], rows: &[Row], center: &Row, scratch: &mut [Row]) {
    for (centered, row) in scratch.iter_mut().zip(rows) {
        *centered = *row;
        centered.update(center, |value, center| value - center);
    }
    for (i, sums) in gram.chunks_mut(rows.len()).enumerate() {
        for (j, sum) in sums[..=i].iter_mut().enumerate() {
            *sum += dot(&scratch[i], &scratch[j]).unwrap_or_else(|| wide_dot(&rows[i], &rows[j], center));
        }
    }
}

/// `None` if single precision overflows.
#[inline(always)]
fn dot(left: &Row, right: &Row) -> Option<f64> {
    let mut sums = [0.0; LANES];
    for (left, right) in left.0.as_chunks::<LANES>().0.iter().zip(right.0.as_chunks::<LANES>().0) {
        for lane in 0..LANES {
            sums[lane] += left[lane] * right[lane];
        }
    }
    // The barrier keeps the compiler from splitting the lanes above to suit the additions below.
    let sums = std::hint::black_box(sums);
    let quarter = |lane: usize| (sums[lane] + sums[lane + 8]) + (sums[lane + 4] + sums[lane + 12]);
    let sum = (quarter(0) + quarter(2)) + (quarter(1) + quarter(3));
    sum.is_finite().then_some(f64::from(sum))
}

/// The product of two rows relative to `center`. No finite input overflows it.
#[cold]
fn wide_dot(left: &Row, right: &Row, center: &Row) -> f64 {
    let centered = |row: &Row, at: usize| f64::from(row.0[at]) - f64::from(center.0[at]);
    (0..BLOCK).map(|at| centered(left, at) * centered(right, at)).sum()
}
