//! Aggregation kernels that read the input vectors in place, for passes that need no clipped or mixed copies
//! of them. They read long runs of coordinates from a few vectors at a time, which the processor prefetches
//! much better than one block of each vector. For the same terms, the results are bit-identical to those of
//! `kernels`.

use super::kernels::{BLOCK, LANES, Value, read};

/// The number of coordinates in one run.
pub(super) const RUN: usize = 128 * BLOCK;
/// The number of vectors that a sum reads together. Each further group loads and stores the partial sums
/// again.
const TERMS: usize = 10;
/// `GROUP` is the number of vectors whose distances are measured together. `AHEAD` is the prefetch distance,
/// in values.
pub(super) const GROUP: usize = 5;
pub(super) const AHEAD: usize = 64;

/// Values, the factor that clips them, and their weight.
pub(super) type Term<'a> = (&'a [Value], f64, f64);

pub(super) static ZEROS: [Value; RUN] = [[0; 4]; RUN];

/// Partial sums, aligned so that no access straddles two cache lines.
#[derive(Clone, Copy, Debug, Default)]
#[repr(align(64))]
pub(super) struct Line([f64; LANES]);

/// Appends the weighted sum of `terms`, which have as many values as the scratch space `sums`.
///
/// Returns whether the result is within the range of float32.
#[inline(always)]
pub(super) fn weighted_sum(out: &mut Vec<f32>, sums: &mut [Line], terms: &[Term<'_>]) -> bool {
    let (begin, mut largest) = (out.len(), [0; LANES / 2]);
    out.reserve(sums.len() * LANES);
    let (earlier, last) = terms.split_at(terms.len().saturating_sub(TERMS));
    for (index, group) in earlier.chunks(TERMS).enumerate() {
        add(sums, group, index == 0, |line, sum| *line = sum);
    }
    // Rounding overlaps with the loads of the last group.
    add(
        sums,
        last,
        earlier.is_empty(),
        #[inline(always)]
        |_, sum| round(out, &mut largest, sum),
    );
    let is_in_range = largest.iter().all(|bits| *bits < f32::MAX.to_bits());
    if !is_in_range {
        out[begin..].iter_mut().for_each(|value| *value = value.clamp(f32::MIN, f32::MAX));
    }
    is_in_range
}

/// Appends `sums` to `out` as float32. `largest` tracks the bits of the largest magnitudes, to detect an
/// overflow.
#[inline(always)]
fn round(out: &mut Vec<f32>, largest: &mut [u32; LANES / 2], sums: Line) {
    let mut row = [0.0; LANES];
    for (value, sum) in row.iter_mut().zip(sums.0) {
        *value = sum as f32;
    }
    for (at, largest) in largest.iter_mut().enumerate() {
        *largest = row[at].abs().to_bits().max(row[at + LANES / 2].abs().to_bits()).max(*largest);
    }
    // Without this, the call that could grow the vector forces every loaded value onto the stack.
    assert!(LANES <= out.capacity().wrapping_sub(out.len()));
    out.extend_from_slice(&row);
}

/// Adds a group of terms to the partial sums, which start from zero if `is_first`. `store` receives each line
/// of `sums` with its new value.
#[inline(always)]
fn add(sums: &mut [Line], terms: &[Term<'_>], is_first: bool, store: impl FnMut(&mut Line, Line)) {
    match terms.iter().all(|(_, scale, _)| *scale == 1.0) {
        true => add_clipped(sums, terms, is_first, store, |value, _| value),
        false => add_clipped(sums, terms, is_first, store, |value, scale| f64::from((value * scale) as f32)),
    }
}

#[inline(always)]
fn add_clipped(
    sums: &mut [Line],
    terms: &[Term<'_>],
    is_first: bool,
    mut store: impl FnMut(&mut Line, Line),
    clip: impl Fn(f64, f64) -> f64,
) {
    for (at, stored) in sums.iter_mut().enumerate() {
        let mut line = if is_first { Line([0.0; LANES]) } else { *stored };
        // With a constant number of terms, the compiler unrolls this loop and runs out of registers.
        for (values, scale, weight) in terms {
            let values = &values.as_chunks::<LANES>().0[at];
            super::simd::prefetch_ahead(&values[0], AHEAD);
            for (sum, value) in line.0.iter_mut().zip(values) {
                *sum = clip(read(*value).into(), *scale).mul_add(*weight, *sum);
            }
        }
        store(stored, line);
    }
}
