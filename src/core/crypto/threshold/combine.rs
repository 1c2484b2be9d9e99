//! [`Combiner`]: collects the members' shares of a threshold signature or decryption, combines them, and verifies the result once. It verifies single shares only when that fails.
//!
//! `needed` is the threshold, and the *base* is the curve point that each member multiplies by its part of
//! the secret. A check costs two pairings, unless `2 * needed - 1` shares lie on one polynomial. At least
//! `needed` of those come from correct members, so that polynomial is the dealer's.

use super::{Base, G1, G1_BYTES, PublicKeys, Share, abscissa};
use crate::base::canary::{self, Canary};
use crate::base::{NodeId, NodeSet};
use blstrs::Scalar;
use group::ff::Field;

/// The largest `needed` for which shares are compared with each other. Above it, the comparison costs as much
/// as the pairings.
const COMPARED_NEEDED_MAX: usize = 6;

/// The verified product of a base and the dealt secret: a signature, or the key to a ciphertext.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Combined(pub(super) [u8; G1_BYTES]);

/// The shares for one base. It takes one share per member, and may do so before the base is known.
#[derive(Clone, Debug, Default)]
pub struct Combiner {
    senders: NodeSet,
    /// The shares in the order of arrival, without those that proved invalid.
    shares: Vec<(NodeId, Share)>,
    /// The number of shares at the start of `shares` that were verified one by one.
    verified: usize,
    result: Option<Combined>,
}

impl Combined {
    /// A bit that nobody can predict without enough shares.
    pub fn coin(&self) -> bool {
        blake3::derive_key("quorate threshold coin", &self.0)[0] & 1 == 1
    }
}

impl PublicKeys {
    /// The number of shares with which `Combiner::combine_with` is fastest.
    pub fn shares_wanted(&self) -> usize {
        if self.needed <= COMPARED_NEEDED_MAX { 2 * self.needed - 1 } else { self.needed }
    }
}

impl Combiner {
    /// Stores the first share of a member, whose id must be below 64.
    pub fn add(&mut self, member: NodeId, share: Share) {
        if self.senders.insert(member) && self.result.is_none() {
            self.shares.push((member, share));
        }
    }

    /// The result, once enough valid shares have arrived. `report` gets each share that proves invalid, once.
    ///
    /// All calls must pass the same keys and base.
    pub fn combine(
        &mut self,
        keys: &PublicKeys,
        base: &Base,
        mut report: impl FnMut(NodeId, Share),
    ) -> Option<Combined> {
        while self.result.is_none() {
            let chosen = self.shares.get(..keys.needed)?;
            let point = interpolate(chosen)
                .filter(|point| canary::on(Canary::SharesUnverified) || base.yields(point, &keys.combined));
            self.result = point.map(|point| Combined(point.to_compressed()));
            if self.result.is_none() && !self.remove_invalid(keys, base, &mut report) {
                // Valid shares give an invalid result only if the dealer's keys do not belong together.
                return None;
            }
        }
        self.shares = Vec::new();
        self.result
    }

    /// Like `combine`, and faster with `shares_wanted` shares. It requires that fewer than `needed` members are faulty.
    pub fn combine_with(
        &mut self,
        keys: &PublicKeys,
        base: &Base,
        report: impl FnMut(NodeId, Share),
    ) -> Option<Combined> {
        if self.result.is_none() && keys.needed <= COMPARED_NEEDED_MAX {
            let agreed = self
                .shares
                .get(..keys.shares_wanted())
                .and_then(|all| interpolate_agreeing(all, keys.needed));
            self.result = agreed.map(|point| Combined(point.to_compressed()));
        }
        self.combine(keys, base, report)
    }

    /// Verifies the first `needed` shares one by one, and removes and reports the invalid ones. Returns
    /// whether there were any.
    fn remove_invalid(
        &mut self,
        keys: &PublicKeys,
        base: &Base,
        report: &mut impl FnMut(NodeId, Share),
    ) -> bool {
        let is_invalid = |(member, share): &mut (NodeId, Share)| !keys.verifies(*member, base, share);
        let invalid = self.shares.extract_if(self.verified..keys.needed, is_invalid);
        let count = invalid.inspect(|(member, share)| report(*member, *share)).count();
        self.verified = keys.needed - count;
        0 < count
    }
}

/// Lagrange interpolation at zero. `None` if a share is not a point of the curve.
fn interpolate(shares: &[(NodeId, Share)]) -> Option<G1> {
    let term = |(member, share): &(NodeId, Share)| {
        let others = || shares.iter().filter(|(other, _)| other != member).map(|(other, _)| abscissa(*other));
        let denominator: Scalar = others().map(|other| other - abscissa(*member)).product();
        let weight = others().product::<Scalar>() * denominator.invert().expect("the members differ");
        Some((share.point()?, weight))
    };
    G1::weighted_sum(shares.iter().map(term))
}

/// The value at zero, if all shares lie on the polynomial through the first `needed`.
fn interpolate_agreeing(shares: &[(NodeId, Share)], needed: usize) -> Option<G1> {
    let points: Vec<(i128, G1)> =
        shares.iter().map(|(id, share)| Some((id.0.into(), share.point()?))).collect::<Option<_>>()?;
    let (chosen, others) = points.split_at(needed);
    for (at, point) in others {
        let (mut terms, denominator) = lagrange_terms(chosen, *at)?;
        terms.push((*point, -denominator));
        if !G1::integer_sum(&terms).is_identity() {
            return None;
        }
    }
    let (terms, denominator) = lagrange_terms(chosen, 0)?;
    // The comparisons can miss a small-order component that a faulty member has added to its share.
    let multiple = Some(G1::integer_sum(&terms)).filter(G1::is_in_subgroup)?;
    Some(multiple.times(&Scalar::from(u64::try_from(denominator).ok()?).invert().into_option()?))
}

/// The terms of a polynomial's value at `at`, and their common denominator, which is positive. `None` if the numbers are too large.
fn lagrange_terms(points: &[(i128, G1)], at: i128) -> Option<(Vec<(G1, i128)>, i128)> {
    let product = |own: i128, from: i128| -> i128 {
        points.iter().filter(|(other, _)| *other != own).map(|(other, _)| from - other).product()
    };
    let denominator =
        points.iter().try_fold(1, |all, (own, _)| least_multiple(all, product(*own, *own).abs()))?;
    let term = |(own, point): &(i128, G1)| {
        Some((*point, product(*own, at).checked_mul(denominator / product(*own, *own))?))
    };
    Some((points.iter().map(term).collect::<Option<_>>()?, denominator))
}

/// The least common multiple of two positive numbers.
fn least_multiple(one: i128, other: i128) -> Option<i128> {
    let (mut divisor, mut rest) = (one, other);
    while rest != 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    (one / divisor).checked_mul(other)
}
