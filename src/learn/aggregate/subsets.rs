//! The aggregation rules that search for the vectors which lie closest together: MDA (minimum-diameter
//! averaging), SMEA (smallest maximum eigenvalue averaging) and CAF (covariance-bound agnostic filter). They
//! need only the Gram matrix.
//!
//! The linear algebra is written out, because a library promises no fixed order of its sums, and replicas
//! must get the same bits.

use super::select::Gram;
use quorate_core::base::Arrange;

/// The maximum number of operations in a search. A search cannot be interrupted, so it holds up its shard.
pub(super) const WORK_MAX: u64 = 1 << 25;
/// The number of bisection steps by which SMEA finds a subset's top eigenvalue.
pub(super) const BISECTIONS: u64 = 36;

/// The steps of the power method in each iteration of CAF.
pub(super) fn power_steps(n: u64, f: u64) -> u64 {
    ((1 << 20) / (f * n * n)).clamp(40, 500)
}

/// The numbers below `count`, in the order of SplitMix64's outputs from `seed`.
pub(super) fn shuffled(count: usize, seed: u64) -> Vec<usize> {
    let output = |index: usize| {
        let mut x = seed.wrapping_add((index as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (x ^ x >> 31, index)
    };
    let mut keyed: Vec<(u64, usize)> = (0..count).map(output).collect();
    keyed.arrange();
    keyed.into_iter().map(|(_, index)| index).collect()
}

impl Gram<'_> {
    /// MDA's choice: the `n - f` vectors with the smallest diameter.
    pub fn smallest_diameter(&self, faulty: usize) -> Vec<usize> {
        let of_row = |i: usize| (0..i).map(move |j| (self.squared_distance(i, j), [i, j]));
        let mut pairs: Vec<_> = (0..self.count).flat_map(of_row).collect();
        pairs.arrange_by(|a, b| b.0.total_cmp(&a.0));
        let mut best = (f64::INFINITY, vec![false; self.count]);
        drop_ends(&pairs, faulty, &mut vec![false; self.count], &mut best);
        (0..self.count).filter(|i| !best.1[*i]).collect()
    }

    /// SMEA's choice: the `n - f` vectors whose covariance has the smallest top eigenvalue.
    pub fn smallest_eigenvalue(&self, faulty: usize) -> Vec<usize> {
        let (size, mut best) = (self.count - faulty, (f64::INFINITY, 0));
        if faulty == 0 {
            return (0..size).collect();
        }
        let (all, weights) = (combinations(self.count, size), vec![1.0 / size as f64; size]);
        let (mut matrix, mut scratch) = (Vec::new(), vec![0.0; size * size]);
        // In a shuffled order, few subsets are better than all before them.
        for index in shuffled(all.len() / size, 0) {
            self.center(&all[index * size..][..size], &weights, &mut matrix);
            if !are_eigenvalues_below(best.0, &matrix, size, &mut scratch) {
                continue;
            }
            let (mut low, mut high) = (0.0, matrix.iter().step_by(size + 1).sum::<f64>().max(0.0));
            for _ in 0..BISECTIONS {
                let middle = (low + high) / 2.0;
                if are_eigenvalues_below(middle, &matrix, size, &mut scratch) {
                    high = middle
                } else {
                    low = middle
                }
            }
            best = (low, index);
        }
        all[best.1 * size..][..size].to_vec()
    }

    /// CAF's weights. Each iteration removes a vector. The result is the weights of the iteration with the
    /// lowest top eigenvalue.
    pub fn filter(&self, faulty: usize) -> Vec<f64> {
        let count = self.count;
        let (all, mut matrix): (Vec<usize>, _) = ((0..count).collect(), Vec::new());
        let (mut masses, mut best) = (vec![1.0; count], (f64::INFINITY, vec![1.0 / count as f64; count]));
        for _ in 0..2 * faulty {
            let total: f64 = masses.iter().sum();
            if total <= (count - 2 * faulty) as f64 {
                break;
            }
            let weights: Vec<f64> = masses.iter().map(|mass| mass / total).collect();
            self.center(&all, &weights, &mut matrix);
            let scores = squared_projections(&matrix, &weights, power_steps(count as u64, faulty as u64));
            let (variance, highest) = (dot(&scores, &weights), scores.iter().copied().fold(0.0, f64::max));
            if variance < best.0 {
                best = (variance, weights);
            }
            if !highest.is_normal() {
                break;
            }
            masses.iter_mut().zip(scores).for_each(|(mass, score)| *mass *= 1.0 - score / highest);
        }
        best.1
    }

    /// Sets `matrix` to the products of the `rows`, relative to their weighted average.
    fn center(&self, rows: &[usize], weights: &[f64], matrix: &mut Vec<f64>) {
        matrix.clear();
        rows.iter().for_each(|i| matrix.extend(rows.iter().map(|j| self.product(*i, *j))));
        let with_mean: Vec<f64> = matrix.chunks(rows.len()).map(|row| dot(row, weights)).collect();
        let of_mean = dot(&with_mean, weights);
        for (row, own) in matrix.chunks_mut(rows.len()).zip(&with_mean) {
            row.iter_mut().zip(&with_mean).for_each(|(value, other)| *value += of_mean - (own + other));
        }
    }
}

/// Searches for the `left` further vectors to drop so that the rest have the smallest diameter. Only dropping
/// an end of the farthest pair can lower the diameter, so there are 2^f cases. Ties keep the lower indices.
fn drop_ends(pairs: &[(f64, [usize; 2])], left: usize, dropped: &mut [bool], best: &mut (f64, Vec<bool>)) {
    let Some(at) = pairs.iter().position(|(_, [i, j])| !dropped[*i] && !dropped[*j]) else { return };
    let (diameter, ends) = pairs[at];
    if 0 < left {
        for end in ends {
            dropped[end] = true;
            drop_ends(&pairs[at..], left - 1, dropped, best);
            dropped[end] = false;
        }
    } else if (diameter, &*dropped) < (best.0, &best.1[..]) {
        *best = (diameter, dropped.to_vec());
    }
}

/// All subsets of `size` numbers below `count`, one after the other.
fn combinations(count: usize, size: usize) -> Vec<usize> {
    let mut subset: Vec<usize> = (0..size).collect();
    let mut all = subset.clone();
    while let Some(at) = (0..size).rfind(|at| subset[*at] < count - size + at) {
        let first = subset[at] + 1;
        subset[at..].iter_mut().zip(first..).for_each(|(member, number)| *member = number);
        all.extend(&subset);
    }
    all
}

/// Whether all eigenvalues are below `bound`, which holds if `bound * I - matrix` has a Cholesky factor.
fn are_eigenvalues_below(bound: f64, matrix: &[f64], size: usize, factor: &mut [f64]) -> bool {
    for i in 0..size {
        let (above, row) = factor.split_at_mut(i * size);
        for (j, other) in above.chunks(size).enumerate() {
            row[j] = (-matrix[i * size + j] - dot(&row[..j], other)) * other[j];
        }
        let pivot = bound - matrix[i * size + i] - dot(&row[..i], row);
        if pivot <= 0.0 || pivot.is_nan() {
            return false;
        }
        row[i] = pivot.sqrt().recip();
    }
    true
}

/// The squared offsets along the main axis of the covariance, or 0 for a vector without weight. The power method finds the axis, as a
/// combination of the vectors, starting from the one that adds most to the variance.
fn squared_projections(matrix: &[f64], weights: &[f64], steps: u64) -> Vec<f64> {
    let count = weights.len();
    let spread = |i: &usize| weights[*i] * matrix[i * count + i];
    let (mut axis, mut offsets) = (vec![0.0; count], vec![0.0; count]);
    axis[(0..count).max_by(|a, b| spread(a).total_cmp(&spread(b))).unwrap_or(0)] = 1.0;
    for _ in 0..steps {
        offsets.iter_mut().zip(matrix.chunks(count)).for_each(|(offset, row)| *offset = dot(row, &axis));
        let length = dot(&offsets, &axis).sqrt();
        for ((offset, factor), weight) in offsets.iter_mut().zip(&mut axis).zip(weights) {
            *offset = if length.is_normal() && 0.0 < *weight { *offset / length } else { 0.0 };
            *factor = *offset * weight;
        }
    }
    offsets.iter().map(|offset| offset * offset).collect()
}

fn dot(left: &[f64], right: &[f64]) -> f64 {
    left.iter().zip(right).map(|(a, b)| a * b).sum()
}
