//! Distances between vectors, for search. [`Kernel`] gives the same bits with every instruction set.
//!
//! The sums have a fixed order, and use only additions and multiplications: a fused multiply-add rounds differently, and is slow on
//! processors that lack it.

use crate::aggregate::simd::InstructionSet;

/// The number of independent partial sums. It does not depend on the width of the registers, so every
/// processor adds in the same order.
const LANES: usize = 32;

/// How the distance between two vectors is measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine of the angle. Both vectors must have passed [`normalize`].
    Cosine,
}

/// Computes one metric with the fastest instruction set of this processor.
#[derive(Clone, Copy, Debug)]
pub struct Kernel {
    metric: Metric,
    instructions: InstructionSet,
}

impl Kernel {
    /// Detects the instruction set.
    pub fn new(metric: Metric) -> Kernel {
        let instructions = InstructionSet::available().last().unwrap_or(InstructionSet::Portable);
        Kernel { metric, instructions }
    }

    /// The distance between two vectors of equal length. It is infinite, never NaN, if a sum overflows.
    pub fn distance(self, a: &[f32], b: &[f32]) -> f32 {
        assert_eq!(a.len(), b.len());
        let mut total = 0.0;
        if self.metric == Metric::L2 {
            self.instructions.run(
                #[inline(always)]
                || total = sum(a, b, |a, b| (a - b) * (a - b)),
            );
        } else {
            self.instructions.run(
                #[inline(always)]
                || total = sum(a, b, |a, b| a * b),
            );
        }
        match self.metric {
            _ if total.is_nan() => f32::INFINITY,
            Metric::L2 => total,
            Metric::InnerProduct => 1.0 - total,
            Metric::Cosine => (1.0 - total).clamp(0.0, 2.0),
        }
    }
}

/// The resolution of a unit vector in 32-bit fixed point. It is far finer than that of a cosine distance.
const STEP: f32 = 1.0 / (1 << 30) as f32;

/// Rounds a unit vector's values towards zero, to multiples of `STEP`.
pub fn truncate(vector: &mut [f32]) {
    vector.iter_mut().for_each(|value| *value = (*value / STEP) as i32 as f32 * STEP);
}

#[inline(always)]
fn sum(a: &[f32], b: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    let mut lanes = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        // Builds without LTO do not inline `zip`, and then do not vectorise the loop.
        for lane in 0..LANES {
            lanes[lane] += term(a[lane], b[lane]);
        }
    }
    // Without `black_box`, the compiler arranges the loop above to suit the additions below, in narrow
    // registers.
    let lanes = std::hint::black_box(lanes);
    let eight: [f32; 8] =
        std::array::from_fn(|i| (lanes[i] + lanes[i + 16]) + (lanes[i + 8] + lanes[i + 24]));
    let four: [f32; 4] = std::array::from_fn(|i| eight[i] + eight[i + 4]);
    let total = (four[0] + four[2]) + (four[1] + four[3]);
    a_rest.iter().zip(b_rest).fold(total, |total, (a, b)| total + term(*a, *b))
}

/// Scales a vector to length 1. A vector of zeros stays as it is.
pub fn normalize(vector: &mut [f32]) {
    let length = vector.iter().fold(0.0, |sum, value| sum + f64::from(*value) * f64::from(*value)).sqrt();
    if 0.0 < length {
        vector.iter_mut().for_each(|value| *value = (f64::from(*value) / length) as f32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_vector_gives_nearly_the_same_distance() {
        let axis = |value: f32| [vec![value], vec![-1e-20; 199]].concat();
        for mut pair in [
            [vector(200, 1), vector(200, 2)],
            [vector(32_768, 3), vector(32_768, 4)],
            [axis(1.0), axis(-1.0)],
            [axis(-1.0), axis(1.0)],
        ] {
            pair.iter_mut().for_each(|vector| normalize(vector));
            let exact = Kernel::new(Metric::L2).distance(&pair[0], &pair[1]);
            pair.iter_mut().for_each(|vector| truncate(vector));
            assert!((Kernel::new(Metric::L2).distance(&pair[0], &pair[1]) / exact - 1.0).abs() < 1e-6);
        }
    }

    fn vector(len: usize, seed: u64) -> Vec<f32> {
        let mut state = seed;
        let mut next = move || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 40) as f32 / (1 << 23) as f32 - 1.0
        };
        (0..len).map(|_| next()).collect()
    }

    #[test]
    fn every_instruction_set_gives_the_same_bits_and_they_are_close_to_the_definition() {
        for len in (1..100).chain([384, 1536]) {
            let (mut a, mut b) = (vector(len, len as u64), vector(len, 7777 + len as u64));
            normalize(&mut a);
            normalize(&mut b);
            let pairs = || a.iter().zip(&b).map(|(a, b)| (f64::from(*a), f64::from(*b)));
            let product: f64 = pairs().map(|(a, b)| a * b).sum();
            let squares: f64 = pairs().map(|(a, b)| (a - b) * (a - b)).sum();
            for (metric, expected) in [
                (Metric::L2, squares),
                (Metric::InnerProduct, 1.0 - product),
                (Metric::Cosine, squares / 2.0),
            ] {
                let portable = Kernel { metric, instructions: InstructionSet::Portable }.distance(&a, &b);
                assert!((f64::from(portable) - expected).abs() < 1e-5, "{metric:?} of {len}");
                for instructions in InstructionSet::available() {
                    assert_eq!(
                        Kernel { metric, instructions }.distance(&a, &b).to_bits(),
                        portable.to_bits()
                    );
                }
            }
        }
    }

    #[test]
    fn overflow_and_zeros_give_no_nan() {
        let (a, b) = ([f32::MAX, f32::MAX], [f32::MAX, f32::MIN]);
        assert_eq!(Kernel::new(Metric::InnerProduct).distance(&a, &b), f32::INFINITY);
        let mut zeros = [0.0; 2];
        normalize(&mut zeros);
        assert_eq!(Kernel::new(Metric::Cosine).distance(&zeros, &[1.0, 0.0]), 1.0);
    }
}
