//! Threshold signatures (Boldyreva 2003) and threshold encryption (Baek and Zheng 2003) on BLS12-381.
//!
//! A trusted dealer splits a secret `x` with Shamir's scheme. Both uses compute `x * P` for a [`Base`] point
//! `P` from any `needed` [`Share`]s: for a signature, `P` is the hash of the message; for decryption, it is
//! part of the ciphertext. The result is unique, so it does not depend on which members contributed. Deal
//! separate keys for signing and for decryption.
//!
//! `g1` and `g2` are the generators of the curve's two groups, and `x_i` is the part of the secret that
//! member `i` holds.

mod combine;
mod curve;
mod dealing;
mod encryption;
#[cfg(test)]
mod tests;

pub(crate) use combine::Combined;
pub use combine::Combiner;
pub use curve::with_stand_in;
pub use dealing::DealtKeys;
pub use dealing::{DEALING_BYTES_MAX, Dealing, Recipients};
pub use encryption::{CIPHERTEXT_OVERHEAD_BYTES, Ciphertext};

use crate::base::{NodeId, NodeSet};
use blstrs::Scalar;
use curve::{G1, G1_BYTES, G2, G2_BYTES, SIGN_FLAG, pair_equally};
use group::ff::Field;
use zeroize::Zeroizing;

const MESSAGE_DOMAIN: &[u8] = b"QUORATE-V01-CS01-with-BLS12381G1_XMD:SHA-256_SSWU_RO_";

/// The public part of a dealt key. It is equal on all members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublicKeys {
    /// The number of shares that determine the result. From 1 to the number of members.
    needed: usize,
    /// `x * g1`, to encrypt.
    encryption: G1,
    /// `x * g2`, to verify a combined result.
    combined: G2,
    /// `x_i * g2` for each member in ascending order of id, to verify single shares.
    members: Vec<(NodeId, G2)>,
}

/// One member's part of the secret.
#[derive(Clone)]
pub struct SecretShare(Zeroizing<Scalar>);

/// The point that members multiply by their secrets. It is in the prime-order subgroup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Base(G1);

/// A member's contribution to a signature or a decryption, not verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Share(pub [u8; G1_BYTES]);

/// Deals a key from 32 random bytes. Panics unless `needed` is from 1 to the number of members, none of which has id 0.
pub fn deal(members: NodeSet, needed: usize, seed: &[u8; 32]) -> (PublicKeys, Vec<(NodeId, SecretShare)>) {
    assert!((1..=members.len()).contains(&needed));
    assert!(!members.contains(NodeId(0)), "the share at 0 would be the secret");
    let mut stream = blake3::Hasher::new_derive_key("quorate threshold dealer").update(seed).finalize_xof();
    let polynomial: Zeroizing<Vec<Scalar>> = Zeroizing::new((0..needed).map(|_| draw(&mut stream)).collect());
    let at = |id| polynomial.iter().rev().fold(Scalar::ZERO, |sum, factor| sum * abscissa(id) + factor);
    let secrets: Vec<_> = members.iter().map(|id| (id, SecretShare(Zeroizing::new(at(id))))).collect();
    let keys = PublicKeys {
        needed,
        encryption: G1::generator().times(&polynomial[0]),
        combined: G2::generator().times(&polynomial[0]),
        members: secrets.iter().map(|(id, secret)| (*id, secret.public())).collect(),
    };
    (keys, secrets)
}

impl PublicKeys {
    /// Whether `secret` is the share that was dealt to `member`.
    pub(crate) fn matches(&self, member: NodeId, secret: &SecretShare) -> bool {
        self.of(member) == Some(&secret.public())
    }

    /// Whether `share` is the contribution of `member` for `base`. It costs two pairings.
    pub fn verifies(&self, member: NodeId, base: &Base, share: &Share) -> bool {
        self.of(member).zip(share.point()).is_some_and(|(key, point)| base.yields(&point, key))
    }

    /// Encodes the keys: `needed u8 · encryption 48 · combined 96 · (id u8 · key 96)...`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.needed as u8];
        out.extend(self.encryption.to_compressed());
        out.extend(self.combined.to_compressed());
        for (id, key) in &self.members {
            out.push(id.0);
            out.extend(key.to_compressed());
        }
        out
    }

    /// Decodes the keys and checks each point. It trusts the dealer that the keys are consistent with each
    /// other.
    pub(crate) fn decode(bytes: &[u8]) -> Option<PublicKeys> {
        let (needed, bytes) = bytes.split_first()?;
        let (encryption, bytes) = bytes.split_first_chunk::<G1_BYTES>()?;
        let (combined, bytes) = bytes.split_first_chunk::<G2_BYTES>()?;
        let member = |row: &[u8]| Some((NodeId(row[0]), G2::decode(row[1..].try_into().ok()?)?));
        let members: Vec<_> = bytes.chunks(1 + G2_BYTES).map(member).collect::<Option<_>>()?;
        let needed = usize::from(*needed);
        let is_valid = (1..=members.len()).contains(&needed)
            && members.iter().all(|(id, _)| (1..u64::BITS as u8).contains(&id.0))
            && members.is_sorted_by(|a, b| a.0 < b.0);
        is_valid.then_some(PublicKeys {
            needed,
            encryption: G1::decode(encryption)?,
            combined: G2::decode(combined)?,
            members,
        })
    }

    /// Returns the key against which the shares of `member` are verified.
    fn of(&self, member: NodeId) -> Option<&G2> {
        self.members.iter().find(|(id, _)| *id == member).map(|(_, key)| key)
    }
}

impl SecretShare {
    /// This member's contribution for `base`.
    pub fn share(&self, base: &Base) -> Share {
        Share(base.0.times(&self.0).to_compressed())
    }
    /// The secret, for a key file.
    pub fn to_bytes(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(self.0.to_bytes_le())
    }
    /// The inverse of [`SecretShare::to_bytes`].
    pub(crate) fn from_bytes(bytes: &[u8; 32]) -> Option<SecretShare> {
        Scalar::from_bytes_le(bytes).into_option().map(|secret| SecretShare(Zeroizing::new(secret)))
    }
    fn public(&self) -> G2 {
        G2::generator().times(&self.0)
    }
}

impl Base {
    /// The base of a signature over `message`.
    pub fn of_message(message: &[u8]) -> Base {
        Base(G1::hash(message, MESSAGE_DOMAIN))
    }
    /// The compressed point.
    pub fn to_bytes(self) -> [u8; G1_BYTES] {
        self.0.to_compressed()
    }
    /// The inverse of [`Base::to_bytes`].
    pub fn from_bytes(bytes: &[u8; G1_BYTES]) -> Option<Base> {
        G1::decode(bytes).map(Base)
    }
    /// Whether `point` is this base times the secret of `key`.
    fn yields(&self, point: &G1, key: &G2) -> bool {
        point.is_in_subgroup() && pair_equally((point, &G2::generator()), (&self.0, key))
    }
}

impl Share {
    /// The negative point, which decodes but does not verify. Fault injection sends it.
    pub fn negated(mut self) -> Share {
        self.0[0] ^= SIGN_FLAG;
        self
    }
    /// Decodes the share's point, which is on the curve but may lie outside the subgroup. The subgroup check
    /// is made only once, on the combined result.
    fn point(&self) -> Option<G1> {
        G1::decode_unchecked(&self.0)
    }
}

/// Returns the point at which the dealer's polynomial is evaluated for `member`, which is its id.
fn abscissa(member: NodeId) -> Scalar {
    Scalar::from(u64::from(member.0))
}

/// Draws a random scalar from `stream`. It reduces twice as many bytes as a scalar has, so that the bias is
/// negligible.
fn draw(stream: &mut blake3::OutputReader) -> Scalar {
    let mut wide = Zeroizing::new([0; 64]);
    stream.fill(&mut *wide);
    Scalar::from_be_bytes_mod_order(&*wide)
}
