//! [`KeySet`]: an operator that consists of several Ed25519 keys, of which a threshold must sign.
//!
//! Wherever a cluster lists the operator's key, it lists a fingerprint of the set, and a *joint signature*
//! carries the set itself. So a verifier needs nothing but those 32 bytes. A set of one key is that key, and its
//! signature is an ordinary one.
//!
//! ```text
//! joint signature   the first signature 64 · set · signers u64 (a bit for each key) · the further signatures 64...
//! set               threshold u8 · count u8 · key 32...        (keys ascending)
//! ```

use super::hybrid::{Cosignature, HybridSignature, marked};
use super::{Signature, VerifyingKey};
use crate::base::Arrange;
use crate::limits::NODES_MAX;

/// The last bytes of a set's fingerprint, which is not an Ed25519 point.
const MARKER: [u8; 2] = [0x6a, 0xd5];
/// The size of the longest joint signature.
pub const SIGNATURE_BYTES_MAX: usize = 10 + (32 + 64) * NODES_MAX;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeySet {
    threshold: u8,
    keys: Vec<VerifyingKey>,
}

impl KeySet {
    /// `None` unless the keys are valid and distinct, and at least `threshold` in number.
    pub fn new(threshold: u8, keys: impl IntoIterator<Item = VerifyingKey>) -> Option<KeySet> {
        let mut keys = Vec::from_iter(keys);
        keys.arrange();
        let is_sound = keys.is_sorted_by(|a, b| a < b) && keys.iter().all(VerifyingKey::is_valid);
        let fits = (1..=keys.len()).contains(&threshold.into()) && keys.len() <= NODES_MAX;
        (is_sound && fits).then_some(KeySet { threshold, keys })
    }

    pub fn threshold(&self) -> usize {
        self.threshold.into()
    }

    pub fn contains(&self, key: VerifyingKey) -> bool {
        self.keys.contains(&key)
    }

    /// What the cluster lists as the operator's key.
    pub fn public(&self) -> VerifyingKey {
        if let [only] = self.keys[..] { only } else { fingerprint(&self.encode()) }
    }

    /// The keys of the set that have a valid signature of `message` among `shares`, in ascending order.
    pub fn signers(
        &self,
        message: &[u8],
        shares: &[(VerifyingKey, Signature)],
    ) -> Vec<(VerifyingKey, Signature)> {
        let share_of = |key: &VerifyingKey| {
            shares.iter().find(|(signer, signature)| signer == key && key.verify(message, signature)).copied()
        };
        self.keys.iter().filter_map(share_of).collect()
    }

    /// The set's signature of `message`, if enough of its keys have signed.
    pub fn combine(&self, message: &[u8], shares: &[(VerifyingKey, Signature)]) -> Option<HybridSignature> {
        let signers = self.signers(message, shares);
        let ((_, first), further) = signers.get(..self.threshold())?.split_first()?;
        if self.keys.len() == 1 {
            return Some((*first).into());
        }
        let has_signed = |key| signers[..self.threshold()].iter().any(|(signer, _)| signer == key);
        let bits = self.keys.iter().rev().fold(0, |bits: u64, key| bits << 1 | u64::from(has_signed(key)));
        let mut rest = [&self.encode()[..], &bits.to_le_bytes()].concat();
        rest.extend(further.iter().flat_map(|(_, signature)| signature.0));
        Some(HybridSignature { classical: *first, cosignature: Cosignature::of_operator(&rest)? })
    }

    fn encode(&self) -> Vec<u8> {
        [self.threshold, self.keys.len() as u8]
            .into_iter()
            .chain(self.keys.iter().flat_map(|key| key.0))
            .collect()
    }
}

fn fingerprint(set: &[u8]) -> VerifyingKey {
    VerifyingKey(marked(blake3::Hasher::new_derive_key("quorate v1 key set fingerprint").update(set), MARKER))
}

impl VerifyingKey {
    /// Whether it is the fingerprint of several keys.
    pub fn is_joint(&self) -> bool {
        self.0.ends_with(&MARKER) && !self.is_point()
    }
}

/// The length of what follows the first signature of a joint signature, given the beginning of those bytes. It is even, and
/// so never that of an ML-DSA cosignature.
pub(super) fn rest_bytes(rest: &[u8]) -> Option<usize> {
    let [threshold, count] = rest.first_chunk()?.map(usize::from);
    ((1..=count).contains(&threshold) && (2..=NODES_MAX).contains(&count))
        .then(|| 2 + 32 * count + 8 + 64 * (threshold - 1))
}

/// Whether the set with the fingerprint `listed` has signed `message`.
pub(super) fn verify(listed: VerifyingKey, message: &[u8], first: &Signature, rest: &[u8]) -> bool {
    if rest_bytes(rest) != Some(rest.len()) {
        return false;
    }
    let (set, rest) = rest.split_at(2 + 32 * usize::from(rest[1]));
    let (bits, further) = rest.split_first_chunk().expect("the length was checked");
    let (bits, keys) = (u64::from_le_bytes(*bits), set[2..].as_chunks::<32>().0);
    let signers =
        keys.iter().zip(0..).filter(|(_, at)| bits >> at & 1 == 1).map(|(key, _)| VerifyingKey(*key));
    let signatures = std::iter::once(*first).chain(further.as_chunks().0.iter().copied().map(Signature));
    fingerprint(set) == listed
        && bits >> keys.len() == 0
        && bits.count_ones() == u32::from(set[0])
        && signers.zip(signatures).all(|(key, signature)| key.verify(message, &signature))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::SigningKey;

    fn keys() -> [SigningKey; 4] {
        [1, 2, 3, 4].map(|byte| SigningKey::from_entropy([byte; 32]))
    }
    fn shares(signers: &[SigningKey]) -> Vec<(VerifyingKey, Signature)> {
        signers.iter().map(|key| (key.public(), key.sign(b"x"))).collect()
    }

    #[test]
    fn a_joint_signature_needs_the_threshold_of_distinct_keys_and_no_byte_of_it_may_change() {
        let (keys, set) = (keys(), KeySet::new(3, keys().map(|key| key.public())).unwrap());
        assert!(set.public().is_joint() && !set.public().is_post_quantum() && !set.public().is_valid());
        assert_eq!(set.public().to_string(), include_str!("joint.hex").trim(), "clusters store it");
        let stranger = shares(&[SigningKey::from_entropy([9; 32])]);
        assert_eq!(set.combine(b"x", &[shares(&keys[..2]), shares(&keys[..2]), stranger].concat()), None);
        assert_eq!(set.combine(b"y", &shares(&keys)), None);
        for signers in [&keys[..3], &keys[1..], &keys[..]] {
            let bytes = set.combine(b"x", &shares(signers)).unwrap().to_bytes();
            let holds = |bytes: &[u8], message| {
                HybridSignature::from_bytes(bytes).is_some_and(|it| it.is_by(set.public(), message))
            };
            assert!(holds(&bytes, b"x") && !holds(&bytes, b"y"));
            for at in 0..bytes.len() {
                let mut altered = bytes.clone();
                altered[at] ^= 1;
                assert!(!holds(&altered, b"x") && !holds(&bytes[..at], b"x"), "byte {at}");
            }
        }
        let lower = KeySet::new(2, keys.each_ref().map(SigningKey::public)).unwrap();
        assert!(!lower.combine(b"x", &shares(&keys)).unwrap().is_by(set.public(), b"x"));
        assert!(keys.iter().all(|key| !key.sign_hybrid(b"x").is_by(set.public(), b"x")));
    }

    #[test]
    fn a_set_of_one_is_the_ordinary_operator_key() {
        let [key, ..] = keys();
        let set = KeySet::new(1, [key.public()]).unwrap();
        assert_eq!(set.public(), key.public());
        assert_eq!(set.combine(b"x", &shares(std::slice::from_ref(&key))), Some(key.sign_hybrid(b"x")));
        assert_eq!(KeySet::new(2, [key.public(); 2]), None);
    }
}
