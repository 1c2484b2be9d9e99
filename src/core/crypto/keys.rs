//! X25519 static keys: a node's identity towards its peers.

use super::hybrid::{self, Cosigner, Holder};
use super::{HexError, SigningKey, read_hex, write_hex};
use snow::params::DHChoice;
use snow::resolvers::{CryptoResolver, DefaultResolver};
use std::fmt;
use std::sync::Arc;
use zeroize::{Zeroize, Zeroizing};

/// A node's private key. Wiped from memory when dropped; never printed by accident.
pub struct SecretKey(
    [u8; 32],
    /// The signing key, if it is held outside the process, such as in an HSM.
    Option<Box<SigningKey>>,
    /// The ML-DSA key, in a post-quantum cluster.
    Option<Arc<Cosigner>>,
);

impl SecretKey {
    /// Makes a key from 32 bytes of the system's entropy.
    pub fn from_entropy(entropy: [u8; 32]) -> SecretKey {
        SecretKey(entropy, None, None)
    }
    /// Makes a key for a post-quantum or a classical cluster.
    pub fn generate(entropy: [u8; 32], post_quantum: bool) -> SecretKey {
        if !post_quantum {
            return SecretKey::from_entropy(entropy);
        }
        let [classical, seed] = hybrid::seeds(&entropy);
        SecretKey::from_entropy(*classical).with_identity_seed(&seed)
    }
    /// Adds the ML-DSA key with this seed, which must not follow from the classical key.
    #[must_use]
    pub fn with_identity_seed(mut self, seed: &[u8; 32]) -> SecretKey {
        self.2 = Some(Arc::new(Cosigner::new(Holder::Node, self.x25519_public(), seed)));
        self
    }
    /// Whether it includes an ML-DSA key.
    pub fn is_post_quantum(&self) -> bool {
        self.2.is_some()
    }
    pub(super) fn cosigner(&self) -> Option<&Arc<Cosigner>> {
        self.2.as_ref()
    }
    /// Creates the key of a node whose signing key is held outside the process. The X25519 key is derived
    /// from the signing key's seed, so no secret is on the disk.
    pub fn external(signing: SigningKey) -> SecretKey {
        let link = blake3::derive_key("quorate v1 link key of an external key", signing.seed());
        SecretKey(link, Some(Box::new(signing)), None)
    }
    /// Reads 64 hexadecimal digits, and the ML-DSA seed if one follows.
    pub fn parse(text: &str) -> Result<SecretKey, HexError> {
        let (classical, seed) = hybrid::split_secret(text)?;
        let key = SecretKey::from_entropy(read_hex(classical)?);
        Ok(match seed {
            Some(seed) => key.with_identity_seed(&seed),
            None => key,
        })
    }
    /// The content of the key file: hexadecimal digits, or the reference to an external key. The text is wiped when dropped.
    pub fn to_hex(&self) -> Zeroizing<String> {
        hybrid::join_secret(self.classical_text(), self.2.as_deref())
    }
    fn classical_text(&self) -> Zeroizing<String> {
        if let Some(signing) = &self.1 {
            return signing.to_hex();
        }
        // The capacity is exact, so that no reallocation leaves a partial copy of the secret behind.
        let mut text = Zeroizing::new(String::with_capacity(2 * self.0.len()));
        write_hex(&self.0, &mut *text).expect("a string takes everything");
        text
    }
    /// Returns the matching public key. With an ML-DSA key, this is the fingerprint of both public keys.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.2.as_ref().map_or_else(|| self.x25519_public(), |cosigner| cosigner.fingerprint))
    }
    fn x25519_public(&self) -> [u8; 32] {
        let mut dh = DefaultResolver.resolve_dh(&DHChoice::Curve25519).expect("X25519 is built in");
        dh.set(&self.0);
        dh.pubkey().try_into().expect("X25519 keys are 32 bytes")
    }
    /// Returns the node's signing key. Unless it is external, it is derived from this key, so that a node has
    /// only one secret to keep.
    pub fn signing(&self) -> SigningKey {
        let key = match &self.1 {
            Some(signing) => SigningKey::clone(signing),
            None => SigningKey::from_entropy(blake3::derive_key("quorate v1 node signing key", &self.0)),
        };
        key.with_cosigner(self.2.clone())
    }
    /// Returns the raw secret key, which the Noise handshake needs.
    pub(super) fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}
impl Clone for SecretKey {
    fn clone(&self) -> SecretKey {
        SecretKey(self.0, self.1.clone(), self.2.clone())
    }
}
impl Drop for SecretKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}
impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey(of {})", self.public().short())
    }
}

/// A node's public key, as every member's configuration lists it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// Reads 64 hexadecimal digits.
    pub fn parse(text: &str) -> Result<PublicKey, HexError> {
        read_hex(text).map(PublicKey)
    }
    /// Returns sixteen hexadecimal digits of the key's hash, for messages that operators compare.
    pub fn short(&self) -> String {
        let mut text = String::with_capacity(16);
        write_hex(&blake3::hash(&self.0).as_bytes()[..8], &mut text).expect("a string takes everything");
        text
    }
}
impl std::str::FromStr for PublicKey {
    type Err = HexError;
    fn from_str(text: &str) -> Result<PublicKey, HexError> {
        PublicKey::parse(text)
    }
}
impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0, f)
    }
}
impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({})", self.short())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 7748, 6.1: Bob's key pair.
    #[test]
    fn the_public_key_is_the_one_that_rfc_7748_lists() {
        let secret = "5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb";
        let public = SecretKey::parse(secret).expect("digits").public().to_string();
        assert_eq!(public, "de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f");
    }

    #[test]
    fn keys_survive_text_and_a_secret_is_never_printed() {
        let secret = SecretKey::from_entropy([7; 32]);
        let again = SecretKey::parse(&secret.to_hex()).expect("digits");
        assert_eq!(again.public(), secret.public());
        let public = secret.public();
        assert_eq!(PublicKey::parse(&public.to_string()), Ok(public));
        assert!(!format!("{secret:?}").contains("0707"));
        assert_eq!(public.short().len(), 16);
    }
}
