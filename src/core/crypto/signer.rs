//! [`Signer`]: an Ed25519 key outside the process, such as in an HSM. The runtime supplies the implementation, so this crate stays free of I/O.

use super::{Signature, VerifyingKey};
use std::panic::RefUnwindSafe;
use zeroize::Zeroizing;

/// The private half of a [`SigningKey::external`](super::SigningKey::external).
///
/// A protocol core cannot fail, and an invalid signature would end up in its log and its certificates. So while the device fails, these
/// methods must wait for it or end the process.
pub trait Signer: Send + Sync + RefUnwindSafe {
    fn public(&self) -> VerifyingKey;
    /// Signs `message` (RFC 8032).
    fn sign(&self, message: &[u8]) -> Signature;
    /// X25519 of the key's scalar and `point`, which is a [`VerifyingKey::montgomery`]. `None` if the key can only sign.
    fn agree(&self, point: &[u8; 32]) -> Option<Zeroizing<[u8; 32]>>;
    /// What a key file holds in place of the key.
    fn reference(&self) -> String;
}

/// The X25519 private key that corresponds to the Ed25519 key with this seed. A device needs it for [`Signer::agree`].
pub fn agreement_scalar(seed: &[u8; 32]) -> Zeroizing<[u8; 32]> {
    Zeroizing::new(ed25519_dalek::SigningKey::from_bytes(seed).to_scalar_bytes())
}

impl VerifyingKey {
    /// The same point as an X25519 public key. `None` unless the key is valid.
    pub fn montgomery(&self) -> Option<[u8; 32]> {
        let point = ed25519_dalek::VerifyingKey::from_bytes(&self.0).ok().filter(|key| !key.is_weak())?;
        Some(point.to_montgomery().to_bytes())
    }
}
