//! [`Exchange`]: the post-quantum half of the handshake between two nodes, which runs beside [`Noise`].
//!
//! The *dialer*, which opened the connection, sends an ephemeral ML-KEM-768 key (FIPS 203), and the
//! *acceptor* answers with a ciphertext for it. Each of these two messages is a *share*. Each side then signs
//! the whole transcript with ML-DSA. The link's keys depend on the X25519 secrets and on the ML-KEM secret,
//! so they stay secret while either does.
//!
//! ```text
//! share   digest of the sender's ML-DSA key 32 · encapsulation key 1184 (dialer) or ciphertext 1088 (acceptor)
//! ```

use super::hybrid::{Cosigner, Holder, KeySeed, fingerprint};
use super::{Cosignature, LinkKeys, Noise, PublicKey, SecretKey, Side};
use ml_kem::ml_kem_768::{Ciphertext, DecapsulationKey, EncapsulationKey};
use ml_kem::{B32, Decapsulate, Key, KeyExport, Seed};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The size of the dialer's share, which is the longer one.
pub const SHARE_BYTES_MAX: usize = 32 + 1184;

/// One side's state. Both sides must record the same messages in the same order.
pub struct Exchange {
    side: Side,
    /// This node's private ML-DSA key.
    cosigner: Arc<Cosigner>,
    transcript: blake3::Hasher,
    entropy: KeySeed,
    /// The dialer's ephemeral key, once the dialer has made its share.
    ephemeral: Option<Box<DecapsulationKey>>,
    /// The acceptor's ML-KEM ciphertext, once it has received the dialer's share.
    ciphertext: Vec<u8>,
    /// The digest of the peer's ML-DSA key, and the shared secret. Set once the peer's share has been
    /// received.
    agreed: Option<([u8; 32], KeySeed)>,
}

impl Exchange {
    /// `None` if `secret` is classical. `hellos` is the Noise prologue, and `entropy` must be fresh.
    pub fn new(side: Side, secret: &SecretKey, hellos: &[u8], entropy: &[u8; 32]) -> Option<Exchange> {
        let mut exchange = Exchange {
            side,
            cosigner: secret.cosigner()?.clone(),
            transcript: blake3::Hasher::new_derive_key("quorate v1 hybrid handshake transcript"),
            entropy: Zeroizing::new(blake3::derive_key("quorate v1 ml-kem randomness", entropy)),
            ephemeral: None,
            ciphertext: Vec::new(),
            agreed: None,
        };
        exchange.record(hellos);
        Some(exchange)
    }
    /// Adds a Noise message to the transcript.
    pub fn record(&mut self, message: &[u8]) {
        self.transcript.update(&(message.len() as u64).to_le_bytes()).update(message);
    }
    /// Returns this side's share. The acceptor must have received the dialer's share first.
    pub fn share(&mut self) -> Vec<u8> {
        let mut share = self.cosigner.key_digest().to_vec();
        if self.side == Side::Dialer {
            let mut seed = Zeroizing::new([0; 64]);
            blake3::Hasher::new_keyed(&self.entropy).finalize_xof().fill(&mut *seed);
            let key = Box::new(DecapsulationKey::from_seed(Seed::from(*seed)));
            share.extend_from_slice(&key.encapsulation_key().to_bytes());
            self.ephemeral = Some(key);
        } else {
            assert!(self.has_share());
            share.append(&mut self.ciphertext);
        }
        self.record(&share);
        share
    }
    /// Processes the peer's share. Returns `None` if it is malformed, or if the peer has already sent one.
    pub fn take_share(&mut self, share: &[u8]) -> Option<()> {
        let (key_digest, rest) = share.split_first_chunk().filter(|_| !self.has_share())?;
        let secret = if self.side == Side::Dialer {
            self.ephemeral.take()?.decapsulate(&Ciphertext::try_from(rest).ok()?)
        } else {
            let key = EncapsulationKey::new(&Key::<EncapsulationKey>::try_from(rest).ok()?).ok()?;
            let (ciphertext, secret) = key.encapsulate_deterministic(&B32::from(*self.entropy));
            self.ciphertext = ciphertext.to_vec();
            secret
        };
        self.agreed = Some((*key_digest, Zeroizing::new(secret.0)));
        self.record(share);
        Some(())
    }
    /// Returns whether the peer's share has been received.
    pub fn has_share(&self) -> bool {
        self.agreed.is_some()
    }
    /// Returns the fingerprint (the hash of both public keys) that the peer claims, given the static key that
    /// Noise has authenticated.
    pub fn claimed(&self, remote: PublicKey) -> Option<PublicKey> {
        self.agreed
            .as_ref()
            .map(|(key_digest, _)| PublicKey(fingerprint(Holder::Node, &remote.0, key_digest)))
    }
    /// Signs the transcript, which must be complete.
    pub fn prove(&self) -> Cosignature {
        self.cosigner.sign(&self.signed_by(self.side))
    }
    /// Whether the holder of the fingerprint `listed` has signed the transcript as the other side.
    pub fn is_proved(&self, listed: PublicKey, proof: &Cosignature) -> bool {
        let other = if self.side == Side::Dialer { Side::Acceptor } else { Side::Dialer };
        proof.verify(Holder::Node, &listed.0, &self.signed_by(other)).is_some()
    }
    /// The link's keys. Panics without the peer's share.
    pub fn finish(&self, noise: Noise, encrypt: bool) -> LinkKeys {
        let (_, secret) = self.agreed.as_ref().expect("the share comes before the Noise messages");
        noise.finish_with(encrypt, |split| {
            let mut hasher = blake3::Hasher::new_derive_key("quorate v1 hybrid link secret");
            hasher.update(split).update(&**secret).update(self.transcript.finalize().as_bytes());
            *hasher.finalize().as_bytes()
        })
    }

    /// Returns the digest that `side` signs: the transcript, followed by that side's role.
    fn signed_by(&self, side: Side) -> [u8; 32] {
        *self.transcript.clone().update(&[side as u8]).finalize().as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a handshake whose X25519 secrets are always the same. Returns a MAC under the dialer's sending key.
    fn mac(kem_entropy: u8) -> [u8; 32] {
        let [mut dialer, mut acceptor] = [(Side::Dialer, 1), (Side::Acceptor, 2)].map(|(side, number)| {
            let secret = SecretKey::generate([number; 32], true);
            let exchange = Exchange::new(side, &secret, b"", &[kem_entropy + number; 32]).unwrap();
            (Noise::new(side, &secret, b"", [number; 32]), exchange, secret.public())
        });
        let share = dialer.1.share();
        assert_eq!(acceptor.1.take_share(&share[1..]), None);
        assert_eq!(acceptor.1.take_share(&[0xff; SHARE_BYTES_MAX]), None, "its coefficients are too large");
        acceptor.1.take_share(&share).unwrap();
        assert_eq!(acceptor.1.take_share(&share), None);
        dialer.1.take_share(&acceptor.1.share()).unwrap();
        acceptor.0.read(&dialer.0.write()).unwrap();
        dialer.0.read(&acceptor.0.write()).unwrap();
        acceptor.0.read(&dialer.0.write()).unwrap();
        assert_eq!(acceptor.1.claimed(acceptor.0.remote().unwrap()), Some(dialer.2));
        let proof = dialer.1.prove();
        assert!(acceptor.1.is_proved(dialer.2, &proof) && !acceptor.1.is_proved(acceptor.2, &proof));
        assert!(!dialer.1.is_proved(dialer.2, &proof), "a reflected proof");
        // Only the ML-KEM secret may make the keys differ.
        (dialer.1.transcript, acceptor.1.transcript) = Default::default();
        let mac = dialer.1.finish(dialer.0, false).send.mac_hasher().mac();
        assert_eq!(acceptor.1.finish(acceptor.0, false).receive.mac_hasher().mac(), mac);
        mac
    }

    #[test]
    fn the_x25519_secrets_do_not_determine_the_link_keys() {
        assert_ne!(mac(10), mac(20));
    }
}
