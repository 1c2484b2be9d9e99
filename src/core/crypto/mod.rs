//! Keys, MACs, signatures and key derivation, as pure computation.
//!
//! This module draws no entropy. The caller passes in 32 random bytes for each key (`io::entropy`), so a
//! simulated run is a function of its seed. Every derived key has its purpose in its context string, so no
//! derived key serves two purposes.

pub mod aead;
pub(crate) mod check;
pub(crate) mod exchange;
pub mod hybrid;
pub(crate) mod identity;
pub mod joint;
pub(crate) mod keys;
pub mod link_keys;
pub(crate) mod noise;
pub(crate) mod pair;
pub mod sign;
pub mod signer;
pub mod threshold;

pub use check::Check;
pub use exchange::Exchange;
pub use hybrid::COSIGNATURE_BYTES;
pub use hybrid::{Cosignature, HybridSignature};
pub use identity::{ClusterId, Fingerprint};
pub use keys::{PublicKey, SecretKey};
pub use link_keys::{DirectionKeys, LinkKeys, MacHasher};
pub use noise::{Noise, NoiseError, Side};
pub use pair::{Authenticator, Mac};
pub use sign::{Keyring, Signature, Signed, SigningKey, VerifyingKey};
pub use signer::Signer;

use thiserror::Error;

/// Why a key or id in a file cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum HexError {
    /// The text is too short or too long.
    #[error("expected {expected} hexadecimal digits, found {found} characters")]
    Length {
        /// The number of digits required.
        expected: usize,
        /// The length of the text in bytes.
        found: usize,
    },
    /// A character is not a hexadecimal digit.
    #[error("character {place} is not a hexadecimal digit")]
    Digit {
        /// The character's position, counted from 1.
        place: usize,
    },
}

/// Writes bytes as lower-case hexadecimal digits.
fn write_hex(bytes: &[u8], out: &mut impl std::fmt::Write) -> std::fmt::Result {
    bytes.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
}

/// Reads exactly `N` bytes from hexadecimal digits, of either case.
fn read_hex<const N: usize>(text: &str) -> Result<[u8; N], HexError> {
    let digits = text.as_bytes();
    if digits.len() != 2 * N {
        return Err(HexError::Length { expected: 2 * N, found: digits.len() });
    }
    let mut bytes = [0; N];
    for (place, digit) in digits.iter().enumerate() {
        let value = (*digit as char).to_digit(16).ok_or(HexError::Digit { place: place + 1 })?;
        bytes[place / 2] = bytes[place / 2] << 4 | value as u8;
    }
    Ok(bytes)
}
