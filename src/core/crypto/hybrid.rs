//! ML-DSA-65 (FIPS 204) beside Ed25519, for clusters with the post-quantum option.
//!
//! A *cosignature* is the ML-DSA signature that accompanies an Ed25519 signature. Public keys stay 32 bytes:
//! such a cluster lists a *fingerprint* in place of each link key (a node's static X25519 key) and of the
//! operator's key. A fingerprint is a hash of the classical key and the ML-DSA key. A [`Cosignature`] carries
//! both public keys, and the verifier hashes them.
//!
//! A fingerprint ends with two fixed marker bytes and is not an Ed25519 point, so no classical key is
//! mistaken for one. The listed key therefore decides whether a cosignature is required. Nothing that a peer
//! sends can waive that, and code that checks only Ed25519 rejects every signature of the operator.
//!
//! ```text
//! cosignature   classical public key 32 · ML-DSA public key 1952 · ML-DSA signature 3309
//! ```
//!
//! A link's keys derive from the Noise handshake's secrets, the ML-KEM secret and the transcript. Lists of
//! signing keys hold a member's fingerprint under the id `128 + position`.

use super::joint;
use super::sign::OPERATOR;
use super::{HexError, Keyring, PublicKey, Signature, SigningKey, VerifyingKey, read_hex, write_hex};
use crate::base::{Body, NodeId, SortedMap};
use crate::limits::NODES_MAX;
use bytes::Bytes;
use ml_dsa::{EncodedVerifyingKey, MlDsa65, Seed};
use std::fmt;
use zeroize::Zeroizing;

const PUBLIC_KEYS_BYTES: usize = 32 + 1952;
/// The size of a [`Cosignature`].
pub const COSIGNATURE_BYTES: usize = PUBLIC_KEYS_BYTES + 3309;

/// The last bytes of a fingerprint. An X25519 public key never has its top bit set.
const MARKER: [u8; 2] = [0x65, 0xd5];
/// The context string of every ML-DSA signature (FIPS 204, 5.2).
const CONTEXT: &[u8] = b"quorate v1";
/// In a key file, what separates the classical key from the ML-DSA seed.
const SEED_PREFIX: &str = "+ml-dsa-65:";
/// A list of signing keys holds a member's fingerprint under the member's id plus this offset.
const SLOT_OFFSET: u8 = 128;

/// The ML-DSA half of a hybrid signature, with the signer's public keys. It is empty in a classical cluster.
/// For an operator of several keys, it is the rest of the joint signature instead (`joint`).
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Cosignature(Bytes);

/// An Ed25519 signature and, in a post-quantum cluster, a cosignature of the same message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HybridSignature {
    pub classical: Signature,
    pub cosignature: Cosignature,
}

/// The kind of owner of a fingerprint, which determines the type of its classical key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    /// A node or a native client, with its X25519 link key.
    Node = 0,
    /// The operator, with its Ed25519 key.
    Operator = 1,
}

/// A private ML-DSA key, bound to a classical key.
pub(super) struct Cosigner {
    key: ml_dsa::SigningKey<MlDsa65>,
    /// The classical and the ML-DSA public key, with which every cosignature begins.
    public_keys: Vec<u8>,
    pub holder: Holder,
    pub fingerprint: [u8; 32],
}

/// The fingerprints in a [`Keyring`]: the post-quantum ones by member, and that of an operator with several keys.
#[derive(Clone, Default)]
pub(super) struct Fingerprints(SortedMap<NodeId, [u8; 32]>, Option<VerifyingKey>);

impl Cosignature {
    /// No cosignature.
    pub const NONE: Cosignature = Cosignature(Bytes::new());

    /// Copies `bytes`, which must be empty or [`COSIGNATURE_BYTES`] long.
    pub fn from_bytes(bytes: &[u8]) -> Option<Cosignature> {
        [0, COSIGNATURE_BYTES].contains(&bytes.len()).then(|| Cosignature(Bytes::copy_from_slice(bytes)))
    }
    /// Like `from_bytes` for the operator, whose signature may be a joint one.
    pub fn of_operator(bytes: &[u8]) -> Option<Cosignature> {
        let is_joint = joint::rest_bytes(bytes) == Some(bytes.len());
        if is_joint {
            Some(Cosignature(Bytes::copy_from_slice(bytes)))
        } else {
            Cosignature::from_bytes(bytes)
        }
    }
    /// Parses a concatenation of cosignatures.
    pub(crate) fn list(bytes: &[u8]) -> Option<Vec<Cosignature>> {
        bytes.chunks(COSIGNATURE_BYTES).map(Cosignature::from_bytes).collect()
    }
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
    /// Returns the encoded cosignature as a message body.
    pub(crate) fn body(&self) -> Body {
        Body::new(self.0.clone())
    }
    pub fn is_none(&self) -> bool {
        self.0.is_empty()
    }

    /// Verifies that the owner of the fingerprint `listed` has signed `message`. If so, returns the classical
    /// public key that the cosignature carries.
    pub(super) fn verify(&self, holder: Holder, listed: &[u8; 32], message: &[u8]) -> Option<[u8; 32]> {
        let (public_keys, signature) = self.0.split_at_checked(PUBLIC_KEYS_BYTES)?;
        let (classical, key) = public_keys.split_first_chunk::<32>()?;
        if fingerprint(holder, classical, &key_digest(key)) != *listed {
            return None;
        }
        let signature = ml_dsa::Signature::<MlDsa65>::try_from(signature).ok()?;
        let key = EncodedVerifyingKey::<MlDsa65>::try_from(key).ok()?;
        let key = ml_dsa::VerifyingKey::<MlDsa65>::decode(&key);
        key.verify_with_context(message, CONTEXT, &signature).then_some(*classical)
    }
}

impl fmt::Debug for Cosignature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.last_chunk::<4>() {
            Some(end) => write_hex(end, f),
            None => f.write_str("none"),
        }
    }
}

impl HybridSignature {
    /// Reads the result of [`HybridSignature::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<HybridSignature> {
        let (classical, rest) = bytes.split_first_chunk()?;
        Some(HybridSignature {
            classical: Signature(*classical),
            cosignature: Cosignature::of_operator(rest)?,
        })
    }
    /// Reads a signature of `operator` from the front of `bytes`.
    pub fn take(bytes: &mut &[u8], operator: VerifyingKey) -> Option<HybridSignature> {
        let joint =
            if operator.is_joint() { joint::rest_bytes(bytes.get(size_of::<Signature>()..)?)? } else { 0 };
        HybridSignature::from_bytes(
            bytes.split_off(..HybridSignature::size(operator.is_post_quantum()) + joint)?,
        )
    }
    /// The Ed25519 signature, followed by the cosignature if there is one.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.classical.0, self.cosignature.bytes()].concat()
    }
    /// The length of the encoding in a post-quantum or a classical cluster.
    pub const fn size(is_post_quantum: bool) -> usize {
        size_of::<Signature>() + if is_post_quantum { COSIGNATURE_BYTES } else { 0 }
    }
    /// Whether `operator` has signed `message`.
    pub fn is_by(&self, operator: VerifyingKey, message: &[u8]) -> bool {
        Keyring::checking([(OPERATOR, operator)]).verify_hybrid(OPERATOR, message, self)
    }
}

impl From<Signature> for HybridSignature {
    fn from(classical: Signature) -> HybridSignature {
        HybridSignature { classical, cosignature: Cosignature::NONE }
    }
}

impl Cosigner {
    pub fn new(holder: Holder, classical: [u8; 32], seed: &[u8; 32]) -> Cosigner {
        let key = ml_dsa::SigningKey::<MlDsa65>::from_seed(&Seed::from(*seed));
        let public = ml_dsa::Keypair::verifying_key(&key).encode();
        let public_keys = [&classical[..], &public[..]].concat();
        assert_eq!(public_keys.len(), PUBLIC_KEYS_BYTES);
        let fingerprint = fingerprint(holder, &classical, &key_digest(&public[..]));
        Cosigner { key, public_keys, holder, fingerprint }
    }
    /// Uses the deterministic variant of ML-DSA, because a protocol core has no randomness.
    pub fn sign(&self, message: &[u8]) -> Cosignature {
        let signature = self.key.expanded_key().sign_deterministic(message, CONTEXT);
        let signature = signature.expect("the context is short").encode();
        Cosignature([&self.public_keys[..], &signature[..]].concat().into())
    }
    /// The digest of the public ML-DSA key, from which a peer computes the fingerprint.
    pub fn key_digest(&self) -> [u8; 32] {
        key_digest(&self.public_keys[32..])
    }
}

/// Returns the content of a key file: the classical key's text, followed by the ML-DSA seed of `cosigner` if
/// there is one.
pub(super) fn join_secret(classical: Zeroizing<String>, cosigner: Option<&Cosigner>) -> Zeroizing<String> {
    let Some(cosigner) = cosigner else { return classical };
    // The capacity is exact, so that growing leaves no copy behind.
    let mut text = Zeroizing::new(String::with_capacity(classical.len() + SEED_PREFIX.len() + 64));
    text.push_str(&classical);
    text.push_str(SEED_PREFIX);
    write_hex(&cosigner.key.as_seed()[..], &mut *text).expect("a string takes everything");
    text
}

/// A secret from which a key is made.
pub type KeySeed = Zeroizing<[u8; 32]>;

/// Splits the content of a key file into the classical key's text and, if there is one, the ML-DSA seed.
pub fn split_secret(text: &str) -> Result<(&str, Option<KeySeed>), HexError> {
    match text.rsplit_once(SEED_PREFIX) {
        Some((classical, seed)) => Ok((classical, Some(Zeroizing::new(read_hex(seed)?)))),
        None => Ok((text, None)),
    }
}

/// A classical and an ML-DSA seed. Neither reveals the other, so breaking the classical key does not expose the ML-DSA key.
pub(super) fn seeds(entropy: &[u8; 32]) -> [KeySeed; 2] {
    ["quorate v1 classical half of a key", "quorate v1 ml-dsa half of a key"]
        .map(|purpose| Zeroizing::new(blake3::derive_key(purpose, entropy)))
}

fn key_digest(key: &[u8]) -> [u8; 32] {
    blake3::derive_key("quorate v1 ml-dsa public key", key)
}

pub(super) fn fingerprint(holder: Holder, classical: &[u8; 32], key_digest: &[u8; 32]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 hybrid key fingerprint");
    marked(hasher.update(&[holder as u8]).update(classical).update(key_digest), MARKER)
}

/// The first value from a hash stream that, with the marker, is not an Ed25519 point. Half of all values qualify.
pub(super) fn marked(hasher: &blake3::Hasher, marker: [u8; 2]) -> [u8; 32] {
    let mut sequence = hasher.finalize_xof();
    loop {
        let mut candidate = [0; 32];
        sequence.fill(&mut candidate);
        candidate[30..].copy_from_slice(&marker);
        if !VerifyingKey(candidate).is_point() {
            return candidate;
        }
    }
}

fn is_fingerprint(key: &[u8; 32]) -> bool {
    key.ends_with(&MARKER) && !VerifyingKey(*key).is_point()
}

/// The id under which a list of signing keys holds a member's fingerprint. No node or client has such an id.
pub fn identity_slot(member: NodeId) -> NodeId {
    NodeId(member.0 | SLOT_OFFSET)
}

/// The member that an entry in a list of signing keys belongs to.
pub fn slot_owner(id: NodeId) -> NodeId {
    let member = id.0.checked_sub(SLOT_OFFSET).filter(|member| usize::from(*member) <= NODES_MAX);
    member.map_or(id, NodeId)
}

impl PublicKey {
    /// Returns whether this is the fingerprint of an X25519 and an ML-DSA key.
    pub fn is_post_quantum(&self) -> bool {
        is_fingerprint(&self.0)
    }
    /// Returns the entry for `member` in a list of signing keys, if this key is a fingerprint.
    pub fn identity_entry(&self, member: NodeId) -> Option<(NodeId, VerifyingKey)> {
        self.is_post_quantum().then(|| (identity_slot(member), VerifyingKey(self.0)))
    }
}

impl VerifyingKey {
    /// Whether it is a fingerprint that includes an ML-DSA key.
    pub fn is_post_quantum(&self) -> bool {
        is_fingerprint(&self.0)
    }
}

impl SigningKey {
    /// Signs with Ed25519 and, if this key has one, with its ML-DSA key.
    pub fn sign_hybrid(&self, message: &[u8]) -> HybridSignature {
        let cosignature = self.cosigner().map_or(Cosignature::NONE, |cosigner| cosigner.sign(message));
        HybridSignature { classical: self.sign(message), cosignature }
    }
    /// Whether it includes an ML-DSA key.
    pub fn is_post_quantum(&self) -> bool {
        self.cosigner().is_some()
    }
}

impl Fingerprints {
    /// Collects the fingerprints from a list of signing keys.
    pub fn of(listed: &[(NodeId, VerifyingKey)]) -> Fingerprints {
        let fingerprints = listed.iter().filter(|(_, key)| key.is_post_quantum());
        let joint = listed.iter().find(|(id, key)| *id == OPERATOR && key.is_joint()).map(|(_, key)| *key);
        Fingerprints(fingerprints.map(|(id, key)| (slot_owner(*id), key.0)).collect(), joint)
    }
}

impl Keyring {
    /// Whether view changes, checkpoints, evidence and the operator's requests need cosignatures.
    pub fn is_post_quantum(&self) -> bool {
        !self.fingerprints().0.is_empty()
    }
    /// Whether `node` has signed `message` with both of its keys. In a classical cluster there must be no cosignature.
    pub fn verify_both(
        &self,
        node: NodeId,
        message: &[u8],
        signature: &Signature,
        cosignature: &Cosignature,
    ) -> bool {
        if let Some(listed) = self.fingerprints().1.filter(|_| node == OPERATOR) {
            return joint::verify(listed, message, signature, cosignature.bytes());
        } else if !self.is_post_quantum() {
            return cosignature.is_none() && self.verify(node, message, signature);
        }
        if node != OPERATOR {
            let is_cosigned = |listed| cosignature.verify(Holder::Node, listed, message).is_some();
            return self.is_signed_for(node, |signer| {
                self.verify_own(signer, message, signature)
                    && self.fingerprints().0.get(&signer).is_some_and(is_cosigned)
            });
        }
        let Some(listed) = self.fingerprints().0.get(&node) else { return false };
        let classical = cosignature.verify(Holder::Operator, listed, message).map(VerifyingKey);
        classical.is_some_and(|key| Keyring::checking([(node, key)]).verify(node, message, signature))
    }
    /// Like [`Keyring::verify_both`], with both signatures in one value.
    pub fn verify_hybrid(&self, node: NodeId, message: &[u8], signature: &HybridSignature) -> bool {
        self.verify_both(node, message, &signature.classical, &signature.cosignature)
    }
    /// Signs as this node, for [`Keyring::verify_both`].
    pub fn sign_both(&self, message: &[u8]) -> (Signature, Cosignature) {
        let cosignature = self.cosigner().map_or(Cosignature::NONE, |cosigner| cosigner.sign(message));
        (self.sign(message), cosignature)
    }
    /// Like `sign_both`, with both signatures in one value.
    pub fn sign_hybrid(&self, message: &[u8]) -> HybridSignature {
        let (classical, cosignature) = self.sign_both(message);
        HybridSignature { classical, cosignature }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Digest;
    use crate::base::hex::to_hex;
    use crate::crypto::SecretKey;

    fn node(number: u8) -> SecretKey {
        SecretKey::generate([number; 32], true)
    }
    fn listed(id: u8, key: &SecretKey) -> impl Iterator<Item = (NodeId, VerifyingKey)> + use<> {
        [(NodeId(id), key.signing().public())].into_iter().chain(key.public().identity_entry(NodeId(id)))
    }

    #[test]
    fn a_members_signature_needs_both_halves() {
        let (one, two) = (node(1), node(2));
        let ring = Keyring::new(one.signing(), listed(1, &one).chain(listed(2, &two)));
        let (signature, cosignature) = ring.sign_both(b"x");
        let holds = |signature: &Signature, cosignature: &Cosignature| {
            ring.verify_both(NodeId(1), b"x", signature, cosignature)
        };
        assert!(holds(&signature, &cosignature));
        assert!(!holds(&signature, &Cosignature::NONE) && !holds(&Signature::NONE, &cosignature));
        let (of_other_member, of_other_message) = (two.signing().sign_hybrid(b"x"), ring.sign_both(b"y").1);
        assert!(!holds(&signature, &of_other_member.cosignature) && !holds(&signature, &of_other_message));
        for at in [0, 32, PUBLIC_KEYS_BYTES - 1, PUBLIC_KEYS_BYTES, COSIGNATURE_BYTES - 1] {
            let mut bytes = cosignature.bytes().to_vec();
            bytes[at] ^= 1;
            let altered = Cosignature::from_bytes(&bytes).unwrap();
            assert!(!ring.verify_both(NodeId(1), b"x", &signature, &altered), "byte {at}");
        }
        let without_fingerprint = Keyring::checking(listed(1, &one).take(1).chain(listed(2, &two)));
        assert!(!without_fingerprint.verify_both(NodeId(1), b"x", &signature, &Cosignature::NONE));
        let classical = Keyring::checking(listed(1, &one).take(1));
        assert!(classical.verify_both(NodeId(1), b"x", &signature, &Cosignature::NONE));
        assert!(!classical.verify_both(NodeId(1), b"x", &signature, &cosignature));
    }

    #[test]
    fn the_operators_ed25519_key_alone_signs_nothing() {
        let classical = SigningKey::from_entropy([1; 32]);
        let key = classical.clone().with_operator_seed(&[2; 32]);
        let (listed, signature) = (key.public(), key.sign_hybrid(b"x"));
        assert!(listed.is_post_quantum() && !classical.public().is_post_quantum());
        assert_eq!(HybridSignature::from_bytes(&signature.to_bytes()).as_ref(), Some(&signature));
        assert!(signature.is_by(listed, b"x") && !signature.is_by(listed, b"y"));
        assert!(!classical.sign_hybrid(b"x").is_by(listed, b"x"));
        assert!(!classical.with_operator_seed(&[3; 32]).sign_hybrid(b"x").is_by(listed, b"x"));
        assert!(!Keyring::checking([(OPERATOR, listed)]).verify(OPERATOR, b"x", &signature.classical));
        assert!(!HybridSignature { classical: Signature::NONE, ..signature }.is_by(listed, b"x"));
    }

    #[test]
    fn key_files_keep_both_halves() {
        let (secret, operator) = (node(1), SigningKey::generate_operator([1; 32], true));
        assert_eq!(SecretKey::parse(&secret.to_hex()).unwrap().public(), secret.public());
        assert_eq!(SigningKey::parse(&operator.to_hex()).unwrap().public(), operator.public());
        let cut = SecretKey::parse(&secret.to_hex()[..100]).unwrap_err();
        assert_eq!(cut, HexError::Length { expected: 64, found: 25 });
        assert_eq!(SecretKey::generate([1; 32], false).public(), SecretKey::from_entropy([1; 32]).public());
    }

    /// Configuration files and logs store these values, so their encoding must not change.
    #[test]
    fn fingerprints_and_cosignatures_keep_their_encoding() {
        let (secret, operator) = (node(1), SigningKey::generate_operator([1; 32], true));
        let signature = Digest::of(&secret.signing().sign_hybrid(b"x").to_bytes());
        let text = format!("{}\n{}\n{}\n", secret.public(), operator.public(), to_hex(&signature.0));
        assert_eq!(text, include_str!("hybrid.hex"));
    }
}
