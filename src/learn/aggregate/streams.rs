//! Kernels for passes that need no staged rows. They read long runs of few vectors at a time, which the processor prefetches much better
//! than one block of each. For the same terms, the results have the bits of those in `kernels`.

use super::kernels::{BLOCK, LANES, Value, read};

/// The coordinates of one run.
pub(super) const RUN: usize = 128 * BLOCK;
/// The vectors that are read together, and how many values ahead they are prefetched.
pub(super) const GROUP: usize = 5;
pub(super) const AHEAD: usize = 64;

/// Values, the factor that clips them, and their weight.
pub(super) type Term<'a> = (&'a [Value], f64, f64);

pub(super) static ZEROS: [Value; RUN] = [[0; 4]; RUN];

/// Appends the weighted sum of `terms`, which have as many values as `sums`. That is zero before and after.
///
/// Returns whether the result is within the range of float32.
#[inline(always)]
pub(super) fn weighted_sum(out: &mut Vec<f32>, sums: &mut [f64], terms: &[Term<'_>]) -> bool {
    let (rest, groups) = terms.as_rchunks::<GROUP>();
    for term in rest {
        add(sums, &[*term], 0);
    }
    for group in &groups[..groups.len().saturating_sub(1)] {
        add(sums, group, 0);
    }
    let (mut row, mut largest) = ([0.0; AHEAD], 0);
    // Rounding overlaps with the loads of the last group.
    for (at, sums) in sums.as_chunks_mut::<AHEAD>().0.iter_mut().enumerate() {
        if let Some(last) = groups.last() {
            add(sums, last, at * AHEAD / LANES);
        }
        for (value, sum) in row.iter_mut().zip(sums) {
            *value = (std::mem::take(sum) as f32).clamp(f32::MIN, f32::MAX);
            largest = value.abs().to_bits().max(largest);
        }
        out.extend_from_slice(&row);
    }
    largest < f32::MAX.to_bits()
}

#[inline(always)]
fn add<const N: usize>(sums: &mut [f64], terms: &[Term<'_>; N], first_line: usize) {
    match terms.iter().all(|(_, scale, _)| *scale == 1.0) {
        true => add_clipped(sums, terms, first_line, |value, _| value),
        false => add_clipped(sums, terms, first_line, |value, scale| f64::from((value * scale) as f32)),
    }
}

#[inline(always)]
fn add_clipped<const N: usize>(
    sums: &mut [f64],
    terms: &[Term<'_>; N],
    first_line: usize,
    clip: impl Fn(f64, f64) -> f64,
) {
    let (sums, terms) = (sums.as_chunks_mut::<LANES>().0, *terms);
    for (at, stored) in sums.iter_mut().enumerate() {
        let mut lines = [&[[0; 4]; LANES]; N];
        for (line, (values, ..)) in lines.iter_mut().zip(&terms) {
            *line = &values.as_chunks().0[first_line.wrapping_add(at)];
        }
        let mut sums = *stored;
        for (values, (_, scale, weight)) in lines.iter().zip(&terms) {
            super::simd::prefetch_ahead(&values[0], AHEAD);
            for (sum, value) in sums.iter_mut().zip(*values) {
                *sum = clip(read(*value).into(), *scale).mul_add(*weight, *sum);
            }
        }
        *stored = sums;
    }
}
