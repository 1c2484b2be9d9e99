//! The two groups of the pairing, [`G1`] and [`G2`]: BLS12-381, or in a simulation a stand-in for it.
//!
//! The stand-in represents the point `s * g` by the scalar `s`, so a pairing is one multiplication. Dealing, interpolation and all
//! verification run unchanged on top of it, and accept and refuse the same things. It keeps no secret from code that reads the bytes of a
//! key. Its encodings lack the compression flag, so a thread outside [`with_stand_in`] decodes none of them.

use blstrs::{Bls12, G1Affine, G1Projective, G2Affine, G2Prepared, G2Projective, Scalar};
use group::ff::Field;
use group::{Curve, CurveAffine, Group};
use pairing::{MillerLoopResult, MultiMillerLoop};
use std::cell::Cell;

pub(super) const G1_BYTES: usize = 48;
pub(super) const G2_BYTES: usize = 96;
/// The bit of the first byte that tells a point from its negative, in both encodings.
pub(super) const SIGN_FLAG: u8 = 0x20;

thread_local! {
    static USES_STAND_IN: Cell<bool> = const { Cell::new(false) };
}

/// Runs a simulation with insecure, cheap arithmetic on this thread. Keys that are dealt inside `body` work only there.
pub fn with_stand_in<T>(body: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            USES_STAND_IN.set(self.0);
        }
    }
    let _restore = Restore(USES_STAND_IN.replace(true));
    body()
}

macro_rules! group {
    ($name:ident, $affine:ident, $projective:ident, $bytes:ident) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(super) enum $name {
            Curve($affine),
            StandIn(Scalar),
        }

        impl $name {
            pub fn generator() -> $name {
                if USES_STAND_IN.get() {
                    $name::StandIn(Scalar::ONE)
                } else {
                    $name::Curve($affine::generator())
                }
            }
            pub fn hash(message: &[u8], domain: &[u8]) -> $name {
                if USES_STAND_IN.get() {
                    let mut stream = blake3::Hasher::new().update(domain).update(message).finalize_xof();
                    return $name::StandIn(super::draw(&mut stream));
                }
                $name::Curve($projective::hash_to_curve(message, domain, &[]).to_affine())
            }
            pub fn times(&self, factor: &Scalar) -> $name {
                match self {
                    $name::Curve(point) => $name::Curve((point * factor).to_affine()),
                    $name::StandIn(log) => $name::StandIn(log * factor),
                }
            }
            pub fn to_compressed(self) -> [u8; $bytes] {
                match self {
                    $name::Curve(point) => point.to_compressed(),
                    $name::StandIn(log) => encode_log(log),
                }
            }
            /// A point of the prime-order subgroup. The identity is refused, because every pairing with it is equal.
            pub fn decode(bytes: &[u8; $bytes]) -> Option<$name> {
                if USES_STAND_IN.get() {
                    return decode_log(bytes).filter(|log| *log != Scalar::ZERO).map($name::StandIn);
                }
                let point = $affine::from_compressed(bytes).into_option();
                point.filter(|point| (!point.is_identity()).into()).map($name::Curve)
            }
        }
    };
}

group!(G1, G1Affine, G1Projective, G1_BYTES);
group!(G2, G2Affine, G2Projective, G2_BYTES);

impl G1 {
    /// A point of the curve, perhaps outside the subgroup.
    pub fn decode_unchecked(bytes: &[u8; G1_BYTES]) -> Option<G1> {
        if USES_STAND_IN.get() {
            return decode_log(bytes).map(G1::StandIn);
        }
        G1Affine::from_compressed_unchecked(bytes).into_option().map(G1::Curve)
    }

    pub fn is_in_subgroup(&self) -> bool {
        match self {
            G1::Curve(point) => point.is_torsion_free().into(),
            G1::StandIn(_) => true,
        }
    }

    /// The sum of the weighted points. Its time depends on the weights, and is short for small ones.
    pub fn integer_sum(terms: &[(G1, i128)]) -> G1 {
        let (mut points, mut logs) = (G1Projective::identity(), Scalar::ZERO);
        let all = terms.iter().fold(0, |all, (_, weight)| all | weight.unsigned_abs());
        for bit in (0..u128::BITS - all.leading_zeros()).rev() {
            (points, logs) = (points.double(), logs.double());
            for (term, weight) in terms.iter().filter(|(_, weight)| weight.unsigned_abs() >> bit & 1 == 1) {
                match (term, *weight < 0) {
                    (G1::Curve(point), false) => points += point,
                    (G1::Curve(point), true) => points -= point,
                    (G1::StandIn(log), false) => logs += log,
                    (G1::StandIn(log), true) => logs -= log,
                }
            }
        }
        if USES_STAND_IN.get() { G1::StandIn(logs) } else { G1::Curve(points.to_affine()) }
    }

    pub fn is_identity(&self) -> bool {
        match self {
            G1::Curve(point) => point.is_identity().into(),
            G1::StandIn(log) => *log == Scalar::ZERO,
        }
    }

    /// Returns the sum of the weighted points, or `None` if any term is `None`.
    pub fn weighted_sum(terms: impl Iterator<Item = Option<(G1, Scalar)>>) -> Option<G1> {
        let (mut points, mut logs) = (G1Projective::identity(), Scalar::ZERO);
        for term in terms {
            match term? {
                (G1::Curve(point), weight) => points += point * weight,
                (G1::StandIn(log), weight) => logs += log * weight,
            }
        }
        Some(if USES_STAND_IN.get() { G1::StandIn(logs) } else { G1::Curve(points.to_affine()) })
    }
}

/// Whether two pairings are equal, with one final exponentiation for both.
pub(super) fn pair_equally(left: (&G1, &G2), right: (&G1, &G2)) -> bool {
    match (left, right) {
        ((G1::Curve(a), G2::Curve(b)), (G1::Curve(c), G2::Curve(d))) => {
            let terms = [(a, &G2Prepared::from(*b)), (&-c, &G2Prepared::from(*d))];
            Bls12::multi_miller_loop(&terms).final_exponentiation().is_identity().into()
        }
        ((G1::StandIn(a), G2::StandIn(b)), (G1::StandIn(c), G2::StandIn(d))) => a * b == c * d,
        _ => false,
    }
}

/// Encodes a stand-in point, given as its discrete logarithm `log`. The bytes are the sign flag, zeros, and
/// the smaller of the scalar and its negative.
fn encode_log<const N: usize>(log: Scalar) -> [u8; N] {
    let (plus, minus) = (log.to_bytes_le(), (-log).to_bytes_le());
    let mut bytes = [0; N];
    bytes[0] = if minus < plus { SIGN_FLAG } else { 0 };
    bytes[N - 32..].copy_from_slice(&plus.min(minus));
    bytes
}

fn decode_log<const N: usize>(bytes: &[u8; N]) -> Option<Scalar> {
    let size = Scalar::from_bytes_le(bytes.last_chunk()?).into_option()?;
    let log = if bytes[0] == SIGN_FLAG { -size } else { size };
    (encode_log(log) == *bytes).then_some(log)
}
