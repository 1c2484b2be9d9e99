//! [`Ciphertext`]: a message that only enough members together can read.
//!
//! ```text
//! ciphertext   U = r * g1 (48) · W = r * H(label, U, V) (96) · V = message XOR stream(r * x * g1)
//! ```
//!
//! `r` is the sender's random nonce, `x` is the group's shared secret, `g1` is the curve's generator, and `H`
//! hashes to the curve. `W` proves that the sender knew `r`, and binds the label. Without it, a Byzantine
//! member could present another member's `U` as its own, and have the group decrypt that message early.

use super::{Base, Combined, G1, G1_BYTES, G2, G2_BYTES, PublicKeys, draw, pair_equally};
use bytes::Bytes;
use zeroize::Zeroizing;

/// A ciphertext is this much longer than its message.
pub const CIPHERTEXT_OVERHEAD_BYTES: usize = G1_BYTES + G2_BYTES;
const PROOF_DOMAIN: &[u8] = b"QUORATE-V01-CS01-with-BLS12381G2_XMD:SHA-256_SSWU_RO_";

/// A ciphertext whose proof has been verified, so that members may release their shares for it.
#[derive(Clone, Debug)]
pub struct Ciphertext {
    /// `U`, the point that each member multiplies by its secret to make a decryption share.
    base: Base,
    /// `V`, the encrypted message.
    masked: Bytes,
}

impl PublicKeys {
    /// Encrypts a message for the use that `label` names. `seed` must be secret; it may be used for other labels and messages too.
    pub fn encrypt(&self, label: &[u8], message: &[u8], seed: &[u8; 32]) -> Vec<u8> {
        let mut hasher = blake3::Hasher::new_derive_key("quorate threshold encryption nonce");
        hasher.update(seed).update(blake3::hash(label).as_bytes()).update(message);
        let nonce = Zeroizing::new(draw(&mut hasher.finalize_xof()));
        let base = G1::generator().times(&nonce).to_compressed();
        let mut out = [&base[..], &[0; G2_BYTES], message].concat();
        let (head, masked) = out.split_at_mut(CIPHERTEXT_OVERHEAD_BYTES);
        mask(&self.encryption.times(&nonce).to_compressed(), masked);
        head[G1_BYTES..].copy_from_slice(&challenge(label, &base, masked).times(&nonce).to_compressed());
        out
    }
}

impl Ciphertext {
    /// `None` unless the bytes are an unaltered ciphertext for `label`.
    pub fn verify(label: &[u8], bytes: &Bytes) -> Option<Ciphertext> {
        let (base, rest) = bytes.split_first_chunk::<G1_BYTES>()?;
        let (proof, masked) = rest.split_first_chunk::<G2_BYTES>()?;
        let (point, proof) = (G1::decode(base)?, G2::decode(proof)?);
        let is_valid = pair_equally((&G1::generator(), &proof), (&point, &challenge(label, base, masked)));
        is_valid.then(|| Ciphertext { base: Base(point), masked: bytes.slice(CIPHERTEXT_OVERHEAD_BYTES..) })
    }

    /// The base of a ciphertext that the caller has made itself, and so need not verify.
    pub fn base_of_own(bytes: &[u8]) -> Base {
        bytes.first_chunk().and_then(Base::from_bytes).expect("`encrypt` has written it")
    }

    /// The base of the decryption shares.
    pub fn base(&self) -> &Base {
        &self.base
    }

    /// The message, given the combined shares for [`Ciphertext::base`].
    pub fn decrypt(&self, key: &Combined) -> Vec<u8> {
        let mut message = self.masked.to_vec();
        mask(&key.0, &mut message);
        message
    }
}

/// Computes `H(label, U, V)`.
fn challenge(label: &[u8], base: &[u8; G1_BYTES], masked: &[u8]) -> G2 {
    let mut hasher = blake3::Hasher::new_derive_key("quorate threshold encryption proof");
    hasher.update(blake3::hash(label).as_bytes()).update(base).update(masked);
    G2::hash(hasher.finalize().as_bytes(), PROOF_DOMAIN)
}

/// XORs `bytes` with the key stream of `key`, which both encrypts and decrypts.
fn mask(key: &[u8; G1_BYTES], bytes: &mut [u8]) {
    let mut stream =
        blake3::Hasher::new_derive_key("quorate threshold encryption stream").update(key).finalize_xof();
    let mut block = [0; 4096];
    for chunk in bytes.chunks_mut(block.len()) {
        stream.fill(&mut block[..chunk.len()]);
        let (words, rest) = chunk.as_chunks_mut::<16>();
        for (word, mask) in words.iter_mut().zip(block.as_chunks().0) {
            *word = (u128::from_ne_bytes(*word) ^ u128::from_ne_bytes(*mask)).to_ne_bytes();
        }
        rest.iter_mut().zip(&block[16 * words.len()..]).for_each(|(byte, mask)| *byte ^= mask);
    }
}
