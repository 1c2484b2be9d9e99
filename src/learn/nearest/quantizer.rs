//! [`Quantizer`]: compresses a vector into a code of one byte per dimension, and bounds the error of the distances computed from such codes.
//!
//! A vector is rotated first. The rotation changes no distance, and spreads the few large values that many
//! models produce over all dimensions.
//!
//! ```text
//! code   scale f32 · length f32 · error f32 · values i8...
//! ```

use crate::aggregate::simd::InstructionSet;
use crate::distance::Metric;

const HEADER_BYTES: usize = 12;
/// No distance between vectors with values up to this overflows.
const MAGNITUDE_MAX: f64 = 1e15;
/// An absolute error margin that covers underflow.
const TINY: f64 = 1e-30;
/// How far the squared length of a normalised vector may be from 1.
const UNIT_TOLERANCE: f64 = 1e-6;
/// A relative error margin that covers a few roundings to single precision.
const ROUNDING: f64 = 2.0 * f32::EPSILON as f64;

/// Makes and compares the codes of one indexed field.
#[derive(Clone, Copy)]
pub struct Quantizer {
    metric: Metric,
    dimensions: usize,
    pub(super) instructions: InstructionSet,
}

#[derive(Clone, Copy, Default)]
struct Header {
    /// The factor that turns the code's integers back into the vector's values.
    scale: f32,
    /// The Euclidean length of the rounded vector.
    length: f32,
    /// The Euclidean distance between the rounded vector and the original. It is infinite for a vector that
    /// cannot be quantised.
    error: f32,
}

impl Header {
    #[inline]
    fn of(code: &[u8]) -> (Header, &[u8]) {
        let (header, values) = code.split_first_chunk::<HEADER_BYTES>().expect("a code has a header");
        let [scale, length, error] = pulp::cast(*header);
        (Header { scale, length, error }, values)
    }
}

/// A query vector, prepared for comparison with many codes.
#[derive(Default)]
pub struct Target {
    header: Header,
    values: Vec<i16>,
}

impl Target {
    /// Whether its distances can be estimated.
    pub fn is_bounded(&self) -> bool {
        self.header.error.is_finite()
    }

    pub(super) fn set(&mut self, code: &[u8]) {
        let (header, values) = Header::of(code);
        self.header = header;
        self.values.clear();
        self.values.extend(values.iter().map(|value| i16::from(*value as i8)));
    }
}

impl Quantizer {
    /// Detects the instruction set.
    pub fn new(metric: Metric, dimensions: usize) -> Quantizer {
        let instructions = InstructionSet::available().last().unwrap_or(InstructionSet::Portable);
        Quantizer { metric, dimensions, instructions }
    }

    /// The length of a code.
    pub fn code_bytes(self) -> usize {
        HEADER_BYTES + self.dimensions
    }

    /// Returns the code of a vector. Under `Metric::Cosine`, the vector must have been normalised.
    pub fn encode(self, vector: Vec<f64>) -> Vec<u8> {
        let Target { header, values } = self.round(vector, i8::MAX.into());
        let header = [header.scale, header.length, header.error].into_iter().flat_map(f32::to_le_bytes);
        header.chain(values.iter().map(|value| *value as u8)).collect()
    }

    /// Quantises a query vector like `encode`, but with as many bits per value as a 32-bit dot product
    /// allows.
    pub fn target(self, vector: Vec<f64>) -> Target {
        self.round(vector, (i32::MAX as usize / (128 * self.dimensions)).min(i16::MAX as usize) as f64)
    }

    /// Whether the distances of a code can be estimated.
    pub fn is_bounded(code: &[u8]) -> bool {
        Header::of(code).0.error.is_finite()
    }

    /// Rotates a vector and rounds its values to integers from `-steps` to `steps`. The header records the
    /// rounding error.
    fn round(self, mut vector: Vec<f64>, steps: f64) -> Target {
        assert_eq!(vector.len(), self.dimensions);
        let zeros = |length, error| Target {
            header: Header { scale: 0.0, length, error },
            values: vec![0; self.dimensions],
        };
        let squared = dot_f64(&vector, &vector);
        match (largest(&vector), self.metric == Metric::Cosine) {
            // A zero vector has cosine 0 with every vector, so treat it as a unit vector in an extra
            // dimension.
            (0.0, true) => return zeros(1.0, 0.0),
            (_, true) if UNIT_TOLERANCE < (squared - 1.0).abs() => return zeros(0.0, f32::INFINITY),
            (largest, _) if MAGNITUDE_MAX < largest => return zeros(0.0, f32::INFINITY),
            _ => {}
        }
        let mut target = Target::default();
        self.instructions.run(
            #[inline(always)]
            || {
                rotate(&mut vector);
                let scale =
                    Some(largest(&vector) / steps).filter(|scale| TINY <= *scale).unwrap_or(0.0) as f32;
                let (step, inverse) =
                    (f64::from(scale), if scale == 0.0 { 0.0 } else { 1.0 / f64::from(scale) });
                target
                    .values
                    .extend(vector.iter().map(|value| (value * inverse + 0.5f64.copysign(*value)) as i16));
                let squares: i64 =
                    target.values.iter().map(|value| i64::from(i32::from(*value).pow(2))).sum();
                vector
                    .iter_mut()
                    .zip(&target.values)
                    .for_each(|(value, rounded)| *value -= step * f64::from(*rounded));
                let error =
                    dot_f64(&vector, &vector).sqrt() * (1.0 + ROUNDING) + 1e-12 * squared.sqrt() + TINY;
                target.header =
                    Header { scale, length: (step * (squares as f64).sqrt()) as f32, error: error as f32 };
            },
        );
        target
    }

    /// The inner product of the rounded vectors, and the code's header.
    #[inline(always)]
    fn product(self, target: &Target, code: &[u8]) -> (f64, Header) {
        let (header, values) = Header::of(code);
        let sum = match self.instructions {
            InstructionSet::Portable => dot(&target.values, values),
            #[cfg(target_arch = "x86_64")]
            InstructionSet::Avx2(simd) => dot_avx2(simd, &target.values, values),
            #[cfg(target_arch = "x86_64")]
            InstructionSet::Avx512(simd) => dot_avx512(simd, &target.values, values),
        };
        (f64::from(sum) * f64::from(header.scale) * f64::from(target.header.scale), header)
    }

    /// The distance between the rounded vectors.
    #[inline]
    pub(super) fn estimate(self, target: &Target, code: &[u8]) -> f32 {
        let (product, header) = self.product(target, code);
        let squared =
            f64::from(header.length).powi(2) + f64::from(target.header.length).powi(2) - 2.0 * product;
        (match self.metric {
            Metric::L2 => squared,
            Metric::InnerProduct => 1.0 - product,
            Metric::Cosine => squared / 2.0,
        }) as f32
    }

    /// Whether a code is so near the target that its rounding error dominates the estimated distance.
    pub(super) fn is_blurred(self, estimate: f32, code: &[u8]) -> bool {
        self.metric != Metric::InnerProduct && estimate < 16.0 * Header::of(code).0.error.powi(2)
    }

    /// The fraction of the worst-case error that the actual error hardly ever exceeds, because the errors of
    /// the dimensions have random signs.
    pub fn likely_share(self) -> f64 {
        (6.0 / (self.dimensions as f64).sqrt()).min(1.0)
    }

    /// Returns a lower and an upper bound of the distance, allowing for the fraction `share` of the
    /// worst-case error. With a `share` of 1, both the true distance of the original vectors and the one that
    /// `Kernel` computes lie within the bounds.
    #[inline]
    pub fn bounds(self, target: &Target, code: &[u8], share: f64) -> [f64; 2] {
        self.bounds_of(self.product(target, code), target, share)
    }

    /// Calls `visit` with the number and the distance bounds of each code. It skips most of the codes whose
    /// lower bound is above `limit`. `share` is as in `bounds`.
    #[inline]
    pub fn scan<'a>(
        self,
        target: &Target,
        codes: impl Iterator<Item = (u32, &'a [u8])>,
        (limit, share): (f64, f64),
        mut visit: impl FnMut(u32, [f64; 2]),
    ) {
        let (a, a_error) = (f64::from(target.header.length), f64::from(target.header.error));
        // The limit as a Euclidean distance, so that excluding a code takes no square root. The margins exceed those of `bounds_of`.
        let radius = match self.metric {
            Metric::L2 => ((limit + 2.0 * TINY) / (1.0 - self.sum_error())).max(0.0).sqrt(),
            Metric::Cosine if limit < 2.0 => {
                (2.0 * (limit + 3.0 * UNIT_TOLERANCE + self.sum_error())).max(0.0).sqrt()
            }
            _ => f64::INFINITY,
        };
        self.instructions.run(
            #[inline(always)]
            || {
                for (number, code) in codes {
                    let (product, header) = self.product(target, code);
                    let (b, reach) = (f64::from(header.length), radius + a_error + f64::from(header.error));
                    let squared = a * a + b * b - 2.0 * product - ROUNDING * (a + b) * (a + b);
                    if squared <= reach * reach * (1.0 + ROUNDING) {
                        visit(number, self.bounds_of((product, header), target, share));
                    }
                }
            },
        );
    }

    /// The relative error of the single-precision sums by which `Kernel` computes exact distances.
    #[inline(always)]
    fn sum_error(self) -> f64 {
        (self.dimensions / 32 + 48) as f64 * f64::from(f32::EPSILON)
    }

    #[inline(always)]
    fn bounds_of(self, (product, header): (f64, Header), target: &Target, share: f64) -> [f64; 2] {
        let [a, b] = [f64::from(target.header.length), f64::from(header.length)];
        let [a_error, b_error] = [f64::from(target.header.error), f64::from(header.error)];
        if !(a_error + b_error).is_finite() {
            return [f64::NEG_INFINITY, f64::INFINITY];
        }
        let sum_error = self.sum_error();
        if self.metric == Metric::InnerProduct {
            let rounding = sum_error * (a + a_error) * (b + b_error) + ROUNDING * (1.0 + product.abs());
            let error = share * ((a + a_error) * b_error + a_error * b) + rounding;
            return [1.0 - product - error, 1.0 - product + error];
        }
        let (squared, rounding) = (a * a + b * b - 2.0 * product, ROUNDING * (a + b) * (a + b));
        let (error, above) = (a_error + b_error, (squared + rounding).sqrt());
        // The square of the rounding error always adds to the squared distance, whatever the signs of its
        // parts.
        let error = error.min(share * error + error * error / above.max(TINY));
        let low = ((squared - rounding).max(0.0).sqrt() - error).max(0.0);
        let [low, high] = [low * low, (above + error) * (above + error)];
        if self.metric == Metric::L2 {
            return [low * (1.0 - sum_error) - TINY, high * (1.0 + sum_error) + TINY];
        }
        let rounding = 2.0 * UNIT_TOLERANCE + sum_error;
        [(low / 2.0 - rounding).min(2.0), high / 2.0 + rounding]
    }
}

#[inline(always)]
fn largest(vector: &[f64]) -> f64 {
    f64::from_bits(vector.iter().fold(0, |most, value| value.abs().to_bits().max(most)))
}

#[inline(always)]
fn dot_f64(a: &[f64], b: &[f64]) -> f64 {
    let ((a, a_rest), (b, b_rest), mut lanes) = (a.as_chunks::<8>(), b.as_chunks::<8>(), [0.0; 8]);
    for (a, b) in a.iter().zip(b) {
        lanes = std::array::from_fn(|at| lanes[at] + a[at] * b[at]);
    }
    lanes.into_iter().chain(a_rest.iter().zip(b_rest).map(|(a, b)| a * b)).sum()
}

/// Rotates a vector: flips a fixed pattern of signs and applies the Walsh-Hadamard transform, first to the
/// longest prefix whose length is a power of two, and then to the equally long suffix. Saved indexes depend
/// on this exact rotation.
#[inline(always)]
fn rotate(vector: &mut [f64]) {
    let len = 1 << vector.len().ilog2();
    let factor = 1.0 / (len as f64).sqrt();
    for (start, seed) in [(0, 0x9e37_79b9u32), (vector.len() - len, 0x85eb_ca6b)] {
        let part = &mut vector[start..start + len];
        for (at, value) in part.iter_mut().enumerate() {
            let mixed = (at as u32 + 1).wrapping_mul(seed);
            let sign = u64::from((mixed ^ mixed >> 15).wrapping_mul(seed) >> 31) << 63;
            *value = f64::from_bits(value.to_bits() ^ sign) * factor;
        }
        let mut half = 1;
        if 4 <= len {
            for four in part.as_chunks_mut().0 {
                let [a, b, c, d] = *four;
                *four = [(a + b) + (c + d), (a - b) + (c - d), (a + b) - (c + d), (a - b) - (c - d)];
            }
            half = 4;
        }
        while half < len {
            for block in part.chunks_exact_mut(2 * half) {
                let (low, high) = block.split_at_mut(half);
                low.iter_mut().zip(high).for_each(|(a, b)| (*a, *b) = (*a + *b, *a - *b));
            }
            half *= 2;
        }
    }
}

#[inline(always)]
fn dot(a: &[i16], b: &[u8]) -> i32 {
    a.iter().zip(b).fold(0, |sum, (a, b)| sum.wrapping_add(i32::from(*a) * i32::from(*b as i8)))
}

/// Uses intrinsics, because the compiler's vectorisation would use only half of each register.
#[cfg(target_arch = "x86_64")]
#[inline(always)]
fn dot_avx2(simd: pulp::x86::V3, a: &[i16], b: &[u8]) -> i32 {
    simd.vectorize(
        #[inline(always)]
        move || {
            let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<16>(), b.as_chunks::<16>());
            let mut sums = simd.avx._mm256_setzero_si256();
            for at in 0..a.len().min(b.len()) {
                let wide = simd.avx2._mm256_cvtepi8_epi16(pulp::cast(b[at]));
                sums = simd.avx2._mm256_add_epi32(sums, simd.avx2._mm256_madd_epi16(pulp::cast(a[at]), wide));
            }
            let rest = if a_rest.is_empty() { 0 } else { dot(a_rest, b_rest) };
            pulp::cast::<_, [i32; 8]>(sums).iter().fold(rest, |total, sum| total.wrapping_add(*sum))
        },
    )
}

#[cfg(target_arch = "x86_64")]
#[inline(always)]
fn dot_avx512(simd: pulp::x86::V4, a: &[i16], b: &[u8]) -> i32 {
    simd.vectorize(
        #[inline(always)]
        move || {
            let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<32>(), b.as_chunks::<32>());
            let mut sums = simd.avx512f._mm512_setzero_si512();
            for at in 0..a.len().min(b.len()) {
                let wide = simd.avx512bw._mm512_cvtepi8_epi16(pulp::cast(b[at]));
                sums = simd
                    .avx512f
                    ._mm512_add_epi32(sums, simd.avx512bw._mm512_madd_epi16(pulp::cast(a[at]), wide));
            }
            let total = simd.avx512f._mm512_reduce_add_epi32(sums);
            if a_rest.is_empty() { total } else { total.wrapping_add(dot(a_rest, b_rest)) }
        },
    )
}
