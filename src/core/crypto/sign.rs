//! Ed25519 signatures, for statements that third parties must be able to verify.
//!
//! A frame's MAC convinces only the node that holds the same key. A statement that must be shown to others is
//! signed: a view change, a batch that another node relays, or evidence of Byzantine behaviour. Keys are
//! generated from entropy that the caller passes in.
//!
//! Verification follows ZIP 215 (Zcash; Chalkias, Garillot and Nikolaenko, "Taming the many EdDSAs", 2020),
//! which multiplies the equations by the cofactor. Single and batch verification therefore agree, and all
//! correct replicas reach the same verdict.

use super::hybrid::{self, Cosigner, Fingerprints, Holder};
use super::pair::{Authenticator, Mac, Pair, Pairs};
use super::{HexError, Signer, read_hex, write_hex};
use crate::base::{NodeId, NodeSet, SortedMap};
use ed25519_dalek::Signer as _;
use ed25519_zebra::{VerificationKey, batch};
use rand_core::{Infallible, TryCryptoRng, TryRng};
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// An Ed25519 signature (RFC 8032).
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Signature(pub [u8; 64]);

impl Signature {
    /// A placeholder that means "not signed". No key produces it.
    pub const NONE: Signature = Signature([0; 64]);
}
impl Default for Signature {
    fn default() -> Signature {
        Signature::NONE
    }
}
impl fmt::Debug for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0[..4], f)
    }
}

/// A node's private signing key. Wiped from memory when dropped; never printed by accident.
#[derive(Clone)]
pub struct SigningKey {
    /// The key itself. For an external key, it only holds the seed: see [`SigningKey::seed`].
    memory: ed25519_dalek::SigningKey,
    /// The device that holds the key and signs with it, if the key is outside the process.
    external: Option<Arc<dyn Signer>>,
    /// The ML-DSA key, in a post-quantum cluster.
    cosigner: Option<Arc<Cosigner>>,
}

impl SigningKey {
    /// Makes a key from 32 bytes of the system's entropy.
    pub fn from_entropy(entropy: [u8; 32]) -> SigningKey {
        SigningKey { memory: ed25519_dalek::SigningKey::from_bytes(&entropy), external: None, cosigner: None }
    }
    /// Makes the operator's key for a post-quantum or a classical cluster.
    pub fn generate_operator(entropy: [u8; 32], post_quantum: bool) -> SigningKey {
        if !post_quantum {
            return SigningKey::from_entropy(entropy);
        }
        let [classical, seed] = hybrid::seeds(&entropy);
        SigningKey::from_entropy(*classical).with_operator_seed(&seed)
    }
    /// Adds an ML-DSA key, which makes this an operator's post-quantum key. The ML-DSA seed must not be
    /// derivable from the classical key.
    #[must_use]
    pub fn with_operator_seed(self, seed: &[u8; 32]) -> SigningKey {
        let cosigner = Cosigner::new(Holder::Operator, self.ed25519_public().0, seed);
        self.with_cosigner(Some(Arc::new(cosigner)))
    }
    pub(super) fn with_cosigner(self, cosigner: Option<Arc<Cosigner>>) -> SigningKey {
        SigningKey { cosigner, ..self }
    }
    pub(super) fn cosigner(&self) -> Option<&Cosigner> {
        self.cosigner.as_deref()
    }
    /// A key that stays in `signer`. `seed` must be secret, and the same whenever this key is opened.
    pub fn external(signer: Arc<dyn Signer>, seed: &[u8; 32]) -> SigningKey {
        SigningKey { external: Some(signer), ..SigningKey::from_entropy(*seed) }
    }
    /// The secret from which the keys that accompany this one are derived. It is in memory even if the key is external.
    pub(super) fn seed(&self) -> &[u8; 32] {
        self.memory.as_bytes()
    }
    /// Reads 64 hexadecimal digits, and the operator's ML-DSA seed if one follows.
    pub fn parse(text: &str) -> Result<SigningKey, HexError> {
        let (classical, seed) = hybrid::split_secret(text)?;
        let key = SigningKey::from_entropy(read_hex(classical)?);
        Ok(match seed {
            Some(seed) => key.with_operator_seed(&seed),
            None => key,
        })
    }
    /// The content of the key file: hexadecimal digits, or the reference to an external key. The text is wiped when dropped.
    pub fn to_hex(&self) -> Zeroizing<String> {
        hybrid::join_secret(self.classical_text(), self.cosigner())
    }
    fn classical_text(&self) -> Zeroizing<String> {
        if let Some(signer) = &self.external {
            return Zeroizing::new(signer.reference());
        }
        // The capacity is exact, so that no reallocation leaves a partial copy of the secret behind.
        let mut text = Zeroizing::new(String::with_capacity(64));
        write_hex(self.seed(), &mut *text).expect("a string takes everything");
        text
    }
    /// Returns the matching public key. For an operator with an ML-DSA key, this is the fingerprint of both
    /// public keys.
    pub fn public(&self) -> VerifyingKey {
        let of_operator = self.cosigner().filter(|cosigner| cosigner.holder == Holder::Operator);
        of_operator.map_or_else(|| self.ed25519_public(), |cosigner| VerifyingKey(cosigner.fingerprint))
    }
    fn ed25519_public(&self) -> VerifyingKey {
        match &self.external {
            Some(signer) => signer.public(),
            None => VerifyingKey(self.memory.verifying_key().to_bytes()),
        }
    }
    /// Signs `message` with this key.
    pub fn sign(&self, message: &[u8]) -> Signature {
        match &self.external {
            Some(signer) => signer.sign(message),
            None => Signature(self.memory.sign(message).to_bytes()),
        }
    }
    /// The Diffie-Hellman product with `other`. `None` if `other` is not a valid key, or if this key can only sign.
    pub(super) fn agree(&self, other: &VerifyingKey) -> Option<Zeroizing<[u8; 32]>> {
        let point = ed25519_dalek::VerifyingKey::from_bytes(&other.0).ok().filter(|key| !key.is_weak())?;
        if let Some(signer) = &self.external {
            return signer.agree(&point.to_montgomery().to_bytes());
        }
        let scalar = Zeroizing::new(self.memory.to_scalar_bytes());
        Some(Zeroizing::new(point.to_montgomery().mul_clamped(*scalar).to_bytes()))
    }
}
impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey(of {})", self.public())
    }
}

/// A node's public signing key, as every member's configuration lists it. The default value belongs to
/// nobody, and no signature verifies under it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct VerifyingKey(pub [u8; 32]);

impl VerifyingKey {
    /// Reads 64 hexadecimal digits.
    pub fn parse(text: &str) -> Result<VerifyingKey, HexError> {
        read_hex(text).map(VerifyingKey)
    }
    /// Returns whether the key is a curve point against which a signature can be checked.
    pub fn is_valid(&self) -> bool {
        ed25519_dalek::VerifyingKey::from_bytes(&self.0).is_ok_and(|key| !key.is_weak())
    }
    pub(super) fn is_point(&self) -> bool {
        ed25519_dalek::VerifyingKey::from_bytes(&self.0).is_ok()
    }
    /// Whether the key is valid, and its owner has signed `message`.
    pub fn verify(&self, message: &[u8], signature: &Signature) -> bool {
        let signature = ed25519_zebra::Signature::from_bytes(&signature.0);
        decompressed((OPERATOR, *self)).is_some_and(|(_, key)| key.verify(&signature, message).is_ok())
    }
}
impl std::str::FromStr for VerifyingKey {
    type Err = HexError;
    fn from_str(text: &str) -> Result<VerifyingKey, HexError> {
        VerifyingKey::parse(text)
    }
}
impl fmt::Display for VerifyingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0, f)
    }
}
impl fmt::Debug for VerifyingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A signer, the digest that it signed, and the signature.
pub type Signed = (NodeId, [u8; 32], Signature);

/// The signing keys of a group: this node's private key, and the public keys of the members. The other two
/// fields are the members' post-quantum fingerprints, and the sets of delegates (see `with_delegates`).
#[derive(Clone)]
pub struct Keyring(Keys, Fingerprints, Vec<NodeSet>);

#[derive(Clone)]
enum Keys {
    Real {
        own: Box<SigningKey>,
        /// Further private keys of this node, with which it signs in other epochs.
        spare: Vec<SigningKey>,
        /// The members' public keys. They are decompressed once here, which saves a third of the cost of each
        /// verification.
        others: SortedMap<NodeId, VerificationKey>,
        /// The MAC keys that this node shares with each member.
        pairs: Pairs,
    },
    /// Insecure stand-in keys for the simulator, created by [`Keyring::modelled`].
    Modelled { me: NodeId, own: VerifyingKey, members: SortedMap<NodeId, VerifyingKey> },
}

impl Keyring {
    /// Creates a key ring. Invalid public keys are left out, so no signature verifies under them.
    pub fn new(own: SigningKey, members: impl IntoIterator<Item = (NodeId, VerifyingKey)>) -> Keyring {
        let members: Vec<_> = members.into_iter().collect();
        let others = members.iter().copied().filter_map(decompressed).collect();
        let pairs = pairs(&own, &others);
        Keyring(
            Keys::Real { own: Box::new(own), spare: Vec::new(), others, pairs },
            Fingerprints::of(&members),
            Vec::new(),
        )
    }
    /// Creates a key ring that only verifies signatures and is never used to sign.
    pub fn checking(members: impl IntoIterator<Item = (NodeId, VerifyingKey)>) -> Keyring {
        let own = Box::new(SigningKey::from_entropy([0; 32]));
        let members: Vec<_> = members.into_iter().collect();
        let others = members.iter().copied().filter_map(decompressed).collect();
        Keyring(
            Keys::Real { own, spare: Vec::new(), others, pairs: Pairs::new() },
            Fingerprints::of(&members),
            Vec::new(),
        )
    }
    pub(super) fn fingerprints(&self) -> &Fingerprints {
        &self.1
    }
    /// This node's ML-DSA key, if it has one.
    pub(super) fn cosigner(&self) -> Option<&Cosigner> {
        match &self.0 {
            Keys::Real { own, .. } => own.cosigner(),
            Keys::Modelled { .. } => None,
        }
    }
    /// Adds a spare private key. `renewed` switches to it when the membership lists its public key for this
    /// node.
    #[must_use]
    pub fn with_spare(mut self, key: SigningKey) -> Keyring {
        if let Keys::Real { spare, .. } = &mut self.0 {
            spare.push(key);
        }
        self
    }
    /// Returns a copy whose public keys are replaced by `now`, so that signatures under earlier keys no
    /// longer verify. The copy signs with the key that is listed for `me`, if this ring holds its private
    /// key.
    #[must_use]
    pub fn renewed(&self, me: NodeId, now: impl IntoIterator<Item = (NodeId, VerifyingKey)>) -> Keyring {
        let now: Vec<_> = now.into_iter().collect();
        let mut ring = Keyring(self.0.clone(), Fingerprints::of(&now), self.2.clone());
        match &mut ring.0 {
            Keys::Real { own, spare, others, pairs: shared } => {
                others.clear();
                for (node, key) in now {
                    let held = spare.iter().position(|held| node == me && held.public() == key);
                    if let Some(at) = held {
                        std::mem::swap(&mut **own, &mut spare[at]);
                    }
                    others.extend(decompressed((node, key)));
                }
                *shared = pairs(own, others);
            }
            Keys::Modelled { own, members, .. } => {
                *members = now.into_iter().collect();
                *own = members.get(&me).copied().unwrap_or(*own);
            }
        }
        ring
    }
    /// Creates a key ring for the simulator, where real signatures would take most of the run time. A hash of
    /// the signer and the message stands in for a signature.
    ///
    /// Any code could forge such a signature. Only the simulator and tests may create this kind of ring, and
    /// there only the ring's owner signs with it.
    pub fn modelled(me: NodeId, members: NodeSet) -> Keyring {
        let key = |node| (node, modelled_key(node, 0));
        let members = members.iter().map(key).collect();
        Keyring(Keys::Modelled { me, own: modelled_key(me, 0), members }, Fingerprints::default(), Vec::new())
    }
    /// Adds a stand-in key to a `modelled` ring, for an id that is not a node.
    #[must_use]
    pub fn with_modelled(mut self, id: NodeId) -> Keyring {
        if let Keys::Modelled { me, own, members } = &mut self.0 {
            members.insert(id, modelled_key(id, 0));
            *own = if *me == id { modelled_key(id, 0) } else { *own };
        }
        self
    }
    /// Signs as this node.
    pub fn sign(&self, message: &[u8]) -> Signature {
        match &self.0 {
            Keys::Real { own, .. } => own.sign(message),
            Keys::Modelled { own, .. } => modelled(own, message),
        }
    }
    /// Returns a MAC that proves to `to`, and to nobody else, that this node sent `message`. Returns `None`
    /// if the two share no key.
    pub fn mac(&self, to: NodeId, message: &[u8]) -> Option<Mac> {
        match &self.0 {
            Keys::Real { pairs, .. } => pairs.get(&to).map(|pair| pair.mac(message)),
            Keys::Modelled { own, members, .. } => {
                members.get(&to).map(|to| Mac::modelled(&own.0, &to.0, message))
            }
        }
    }
    /// Returns a MAC of `message` for each node in `to`, which must be in ascending order. Nodes that share
    /// no key with this one are left out.
    pub fn authenticator(&self, to: &[NodeId], message: &[u8]) -> Authenticator {
        to.iter().filter_map(|to| self.mac(*to, message).map(|mac| (*to, mac))).collect()
    }
    /// Returns whether `mac` proves that `from` sent `message` to this node.
    pub fn is_from(&self, from: NodeId, message: &[u8], mac: &Mac) -> bool {
        match &self.0 {
            Keys::Real { pairs, .. } => pairs.get(&from).is_some_and(|pair| pair.matches(message, mac)),
            Keys::Modelled { own, members, .. } => {
                members.get(&from).is_some_and(|from| *mac == Mac::modelled(&from.0, &own.0, message))
            }
        }
    }
    /// A secret that only this node and the holder of `other` can compute: their Diffie-Hellman product, hashed with both public keys.
    /// `None` if `other` is not a valid key.
    pub(super) fn shared_secret(&self, other: &VerifyingKey) -> Option<Zeroizing<[u8; 32]>> {
        let mut hasher = blake3::Hasher::new_derive_key("quorate v1 shared secret");
        let own = match &self.0 {
            Keys::Real { own, .. } => {
                hasher.update(&*own.agree(other)?);
                own.public()
            }
            Keys::Modelled { own, .. } => *own,
        };
        hasher.update(&own.min(*other).0).update(&own.max(*other).0);
        Some(Zeroizing::new(*hasher.finalize().as_bytes()))
    }
    /// Returns the public key against which the signatures of `node` are verified.
    pub fn listed(&self, node: NodeId) -> Option<VerifyingKey> {
        match &self.0 {
            Keys::Real { others, .. } => others.get(&node).map(|key| VerifyingKey((*key).into())),
            Keys::Modelled { members, .. } => members.get(&node).copied(),
        }
    }
    /// Returns whether the ring has a public key for `node`.
    pub fn knows(&self, node: NodeId) -> bool {
        match &self.0 {
            Keys::Real { others, .. } => others.contains_key(&node),
            Keys::Modelled { members, .. } => members.contains_key(&node),
        }
    }
    /// Returns whether `node` signed `message`. The ring holds no keys of small order. A signature whose
    /// point R has small order is accepted, because only the key's owner can make one.
    pub fn verify(&self, node: NodeId, message: &[u8], signature: &Signature) -> bool {
        self.is_signed_for(node, |signer| self.verify_own(signer, message, signature))
    }
    /// Lets every node of each set sign on behalf of the set's lowest node, as its *delegate*. The
    /// hierarchical protocol uses this: a region's id is that of its lowest node, and any of its nodes may
    /// sign for it.
    #[must_use]
    pub fn with_delegates(self, sets: &[NodeSet]) -> Keyring {
        Keyring(self.0, self.1, sets.to_vec())
    }
    /// Whether `has_signed` holds for `node` or for one of its delegates.
    pub(super) fn is_signed_for(&self, node: NodeId, has_signed: impl Fn(NodeId) -> bool) -> bool {
        match self.2.iter().find(|set| set.iter().next() == Some(node)) {
            Some(delegates) => delegates.iter().any(has_signed),
            None => has_signed(node),
        }
    }
    /// Whether the key of `node` itself has signed `message`.
    pub(super) fn verify_own(&self, node: NodeId, message: &[u8], signature: &Signature) -> bool {
        match &self.0 {
            Keys::Real { others, .. } => {
                let signature = ed25519_zebra::Signature::from_bytes(&signature.0);
                others.get(&node).is_some_and(|key| key.verify(&signature, message).is_ok())
            }
            Keys::Modelled { members, .. } => {
                members.get(&node).is_some_and(|key| *signature == modelled(key, message))
            }
        }
    }
    /// Returns whether all signatures are valid, using batch verification. It checks one sum with random
    /// coefficients, so that errors cannot cancel out. The coefficients are derived from all keys, messages
    /// and signatures, so no signer can predict them.
    pub fn verify_all(&self, signed: &[Signed]) -> bool {
        let Keys::Real { others, .. } = &self.0 else {
            return signed.iter().all(|(node, message, signature)| self.verify(*node, message, signature));
        };
        let mut seed = blake3::Hasher::new_derive_key("quorate v1 coefficients of signatures");
        let mut equation = batch::Verifier::new();
        for (node, message, signature) in signed {
            let Some(key) = others.get(node) else { return false };
            seed.update(key.as_ref()).update(message).update(&signature.0);
            let signature = ed25519_zebra::Signature::from_bytes(&signature.0);
            equation.queue(((*key).into(), signature, message));
        }
        equation.verify(Coefficients(seed.finalize_xof())).is_ok()
    }
}
impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Keys::Real { own, others, .. } => write!(f, "Keyring({own:?}, {} members)", others.len()),
            Keys::Modelled { me, members, .. } => {
                write!(f, "Keyring(modelled, of {me}, {} members)", members.len())
            }
        }
    }
}

/// Derives the MAC keys that `own` shares with each of `others`.
fn pairs(own: &SigningKey, others: &SortedMap<NodeId, VerificationKey>) -> Pairs {
    let pair = |(node, key): (&NodeId, &VerificationKey)| {
        Some((*node, Pair::of(own, &VerifyingKey((*key).into()))?))
    };
    others.iter().filter_map(pair).collect()
}

fn decompressed((id, key): (NodeId, VerifyingKey)) -> Option<(NodeId, VerificationKey)> {
    let decompressed = VerificationKey::try_from(key.0).ok()?;
    key.is_valid().then_some((id, decompressed))
}

/// A deterministic random generator for the coefficients of batch verification.
struct Coefficients(blake3::OutputReader);

impl TryCryptoRng for Coefficients {}
impl TryRng for Coefficients {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        rand_core::utils::next_word_via_fill(self)
    }
    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        rand_core::utils::next_word_via_fill(self)
    }
    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill(bytes);
        Ok(())
    }
}

/// Returns the stand-in public key of `node` after `generation` rotations, for the simulator. See
/// [`Keyring::modelled`].
pub fn modelled_key(node: NodeId, generation: u8) -> VerifyingKey {
    VerifyingKey(std::array::from_fn(|at| if at == 0 { node.0 } else { generation }))
}

/// Returns the stand-in signature of `message`: a hash of the public key and the message.
fn modelled(key: &VerifyingKey, message: &[u8]) -> Signature {
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 modelled signature");
    hasher.update(&key.0);
    hasher.update(message);
    let mut signature = [0; 64];
    hasher.finalize_xof().fill(&mut signature);
    Signature(signature)
}

/// The pseudo node id that marks a batch as coming from the operator. No member or native client has this id.
pub const OPERATOR: NodeId = NodeId(u8::MAX);

#[cfg(test)]
mod tests {
    use super::*;
    use ed25519_dalek::Verifier as _;

    /// RFC 8032, 7.1, test 2.
    #[test]
    fn a_signature_is_the_one_that_rfc_8032_lists() {
        let secret = "4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb";
        let key = SigningKey::parse(secret).expect("digits");
        let public = "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c";
        assert_eq!(key.public().to_string(), public);
        let mut text = String::new();
        write_hex(&key.sign(&[0x72]).0, &mut text).expect("a string takes everything");
        assert!(text.starts_with("92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da"));
        assert!(text.ends_with("085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aeeb00d291612bb0c00"));
    }

    /// Vector 4 of "Taming the many EdDSAs": the key and R have a small-order component, which only
    /// multiplying by the cofactor removes.
    #[test]
    fn single_and_batch_verification_agree_on_a_signature_that_needs_the_cofactor() {
        let key = "cdb267ce40c5cd45306fa5d2f29731459387dbf9eb933b7bd5aed9a765b88d4d";
        let key = VerifyingKey::parse(key).expect("digits");
        let message = "e47d62c63f830dc7a6851a0b1f33ae4bb2f507fb6cffec4011eaccd55b53f56c";
        let message = read_hex(message).expect("digits");
        let signature = "160a1cb0dc9c0258cd0a7d23e94d8fa878bcb1925f2c64246b2dee1796bed512\
                         5ec6bc982a269b723e0668e540911a9a6a58921d6925e434ab10aa7940551a09";
        let signature = Signature(read_hex(signature).expect("digits"));
        let plain = ed25519_dalek::VerifyingKey::from_bytes(&key.0).expect("a point");
        assert!(plain.verify(&message, &ed25519_dalek::Signature::from_bytes(&signature.0)).is_err());

        let own = SigningKey::from_entropy([1; 32]);
        let ring = Keyring::checking([(NodeId(1), own.public()), (NodeId(2), key)]);
        assert!(key.is_valid() && ring.verify(NodeId(2), &message, &signature));
        for others in 0..20 {
            let mut signed: Vec<Signed> =
                (0..others).map(|n| (NodeId(1), [n; 32], own.sign(&[n; 32]))).collect();
            signed.push((NodeId(2), message, signature));
            assert!(ring.verify_all(&signed));
            signed.push((NodeId(2), [0; 32], signature));
            assert!(!ring.verify_all(&signed));
        }
    }

    #[test]
    fn only_the_signer_and_only_the_message_pass() {
        let keys: Vec<SigningKey> = (1..=2).map(|n| SigningKey::from_entropy([n; 32])).collect();
        let members = (1..).map(NodeId).zip(keys.iter().map(SigningKey::public));
        let ring = Keyring::new(keys[0].clone(), members);
        let signature = ring.sign(b"x");
        assert!(ring.verify(NodeId(1), b"x", &signature));
        assert!(!ring.verify(NodeId(2), b"x", &signature));
        assert!(!ring.verify(NodeId(1), b"y", &signature));
        assert!(!ring.verify(NodeId(3), b"x", &signature), "no member");
        assert!(!ring.verify(NodeId(1), b"x", &Signature::NONE));
        assert!(!format!("{:?}", keys[0]).contains("0101"));
    }

    #[test]
    fn a_mac_verifies_only_for_its_sender_and_receiver() {
        let keys: Vec<SigningKey> = (1..=3).map(|n| SigningKey::from_entropy([n; 32])).collect();
        let publics = || (1..).map(NodeId).zip(keys.iter().map(SigningKey::public));
        let members = publics().map(|(node, _)| node).collect();
        let real = keys.iter().map(|key| Keyring::new(key.clone(), publics()));
        let modelled = (1..=3).map(|node| Keyring::modelled(NodeId(node), members));
        for rings in [real.collect::<Vec<_>>(), modelled.collect()] {
            let [one, two, three] = &rings[..] else { unreachable!("three were made") };
            let mac = one.mac(NodeId(2), b"x").expect("two is known");
            assert!(two.is_from(NodeId(1), b"x", &mac));
            assert!(!two.is_from(NodeId(1), b"y", &mac) && !two.is_from(NodeId(3), b"x", &mac));
            assert!(!three.is_from(NodeId(1), b"x", &mac), "it is for two");
            assert!(!one.is_from(NodeId(2), b"x", &mac), "a MAC cannot be reflected to its sender");
            assert_eq!(one.mac(NodeId(4), b"x"), None);
        }
    }

    #[test]
    fn a_delegate_signs_only_for_the_lowest_node_of_its_own_set() {
        let key = |node| SigningKey::from_entropy([node; 32]);
        let ring = Keyring::checking((1..=4).map(|node| (NodeId(node), key(node).public())))
            .with_delegates(&[NodeSet(0b110), NodeSet(0b11000)]);
        let signers =
            |node| (1..=4).filter(|by| ring.verify(NodeId(node), b"x", &key(*by).sign(b"x"))).collect();
        assert_eq!([1, 2, 3, 4].map::<_, Vec<u8>>(signers), [vec![1, 2], vec![2], vec![3, 4], vec![4]]);
    }

    #[test]
    fn modelled_signatures_bind_signer_and_message() {
        let ring = Keyring::modelled(NodeId(1), [1, 2].into_iter().map(NodeId).collect());
        let signature = ring.sign(b"x");
        assert!(ring.verify(NodeId(1), b"x", &signature));
        assert!(!ring.verify(NodeId(2), b"x", &signature) && !ring.verify(NodeId(1), b"y", &signature));
        let non_member = modelled(&modelled_key(NodeId(3), 0), b"x");
        assert!(!ring.verify(NodeId(3), b"x", &non_member), "no member");
    }

    #[test]
    fn a_renewed_ring_signs_with_its_new_key_and_rejects_earlier_keys() {
        let keys: Vec<SigningKey> = (1..=4).map(|n| SigningKey::from_entropy([n; 32])).collect();
        let (me, peer) = (NodeId(1), NodeId(2));
        let publics = [(me, keys[0].public()), (peer, keys[1].public())];
        let ring = Keyring::new(keys[0].clone(), publics).with_spare(keys[2].clone());
        let before = ring.sign(b"x");
        let renewed = ring.renewed(me, [(me, keys[2].public()), (NodeId(3), keys[1].public())]);
        assert!(renewed.verify(me, b"x", &renewed.sign(b"x")));
        assert!(!renewed.verify(me, b"x", &before) && ring.verify(me, b"x", &before));
        assert!(!renewed.knows(peer) && renewed.verify(NodeId(3), b"x", &keys[1].sign(b"x")));
        let third = Keyring::new(keys[1].clone(), [(me, keys[2].public())]);
        let mac = renewed.mac(NodeId(3), b"x").expect("it is known");
        assert!(third.is_from(me, b"x", &mac) && renewed.mac(peer, b"x").is_none());

        let ring = Keyring::modelled(me, [me, peer].into_iter().collect());
        let renewed = ring.renewed(me, [(me, modelled_key(me, 1)), (peer, modelled_key(peer, 0))]);
        assert!(renewed.verify(me, b"x", &renewed.sign(b"x")));
        assert!(!renewed.verify(me, b"x", &ring.sign(b"x")));
    }

    #[test]
    fn keys_round_trip_and_a_weak_key_is_detected() {
        let key = SigningKey::from_entropy([7; 32]);
        assert_eq!(SigningKey::parse(&key.to_hex()).expect("digits").public(), key.public());
        assert_eq!(VerifyingKey::parse(&key.public().to_string()), Ok(key.public()));
        assert!(key.public().is_valid());
        let identity = VerifyingKey(std::array::from_fn(|i| u8::from(i == 0)));
        assert!(!identity.is_valid(), "of small order");
    }
}
