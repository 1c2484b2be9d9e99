//! [`Combiner`]: collects shares, combines them, and verifies the result once. It verifies single shares only when that fails.

use super::{Base, G1, G1_BYTES, PublicKeys, Share, abscissa};
use crate::base::canary::{self, Canary};
use crate::base::{NodeId, NodeSet};
use blstrs::Scalar;
use group::ff::Field;

/// The verified product of a base and the dealt secret: a signature, or the key to a ciphertext.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Combined(pub(super) [u8; G1_BYTES]);

/// The shares for one base. It takes one share per member, and may do so before the base is known.
#[derive(Clone, Debug, Default)]
pub struct Combiner {
    senders: NodeSet,
    /// In the order of arrival, without those that proved invalid.
    shares: Vec<(NodeId, Share)>,
    /// This many shares at the front were verified one by one.
    verified: usize,
    result: Option<Combined>,
}

impl Combined {
    /// A bit that nobody can predict without enough shares.
    pub fn coin(&self) -> bool {
        blake3::derive_key("quorate threshold coin", &self.0)[0] & 1 == 1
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

    /// Verifies the chosen shares one by one. Returns whether any was invalid.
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
