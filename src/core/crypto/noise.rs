//! The Noise handshake between two nodes: the `XX` pattern with static keys. It also authenticates the
//! plaintext hello messages that both sides sent before it.

use super::keys::{PublicKey, SecretKey};
use super::link_keys::{DirectionKeys, LinkKeys};
use snow::params::{CipherChoice, DHChoice, HashChoice};
use snow::resolvers::{CryptoResolver, DefaultResolver};
use snow::types::{Cipher, Dh, Hash, Random};
use thiserror::Error;
use zeroize::Zeroizing;

/// The Noise protocol name, which is hashed into the handshake.
const PATTERN: &str = "Noise_XX_25519_ChaChaPoly_BLAKE2s";

/// Bytes of the largest handshake message without its per-shard payload: two keys of 32, two authentication
/// tags of 16, and up to 32 of payload.
pub const NOISE_MAX: usize = 128;
/// Bytes of the largest handshake message. From feature level 4 on, its payload has 16 more bytes for each
/// shard: an incarnation (the id of one run of a node) and a log position.
pub(crate) const MESSAGE_BYTES_MAX: usize = NOISE_MAX + 16 * crate::limits::CORES_MAX;

/// A node's role in the handshake, which decides who sends first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// The side that opened the connection. It sends messages 1 and 3.
    Dialer,
    /// The side that accepted the connection. It sends message 2.
    Acceptor,
}

/// The handshake failed, because the plaintext hellos were altered in transit or the bytes are not a valid
/// handshake message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("Noise handshake message {message} failed authentication: the handshake was altered in transit")]
pub struct NoiseError {
    /// The number of the failed message, from 1 to 3.
    pub message: u8,
}

/// A handshake under way.
pub struct Noise {
    state: snow::HandshakeState,
    side: Side,
    /// The number of handshake messages that were sent or received so far.
    messages: u8,
}

impl Noise {
    /// Begins a handshake. `bound` is the prologue: the plaintext hellos of both sides. `entropy` generates
    /// the ephemeral key and must be fresh.
    pub fn new(side: Side, secret: &SecretKey, bound: &[u8], entropy: [u8; 32]) -> Noise {
        let builder = snow::Builder::with_resolver(
            PATTERN.parse().expect("the pattern is well formed"),
            Box::new(SeededResolver(Zeroizing::new(entropy))),
        )
        .local_private_key(secret.bytes())
        .and_then(|b| b.prologue(bound))
        .expect("each parameter is set once");
        let state = match side {
            Side::Dialer => builder.build_initiator(),
            Side::Acceptor => builder.build_responder(),
        };
        Noise { state: state.expect("every part of the pattern is built in"), side, messages: 0 }
    }
    /// The next message, when it is this side's turn.
    #[cfg(test)]
    pub(crate) fn write(&mut self) -> Vec<u8> {
        self.write_with(&[])
    }
    /// The next message with a payload. Messages 2 and 3 encrypt and authenticate it.
    pub fn write_with(&mut self, payload: &[u8]) -> Vec<u8> {
        assert!(self.state.is_my_turn() && !self.is_finished());
        let mut message = vec![0; MESSAGE_BYTES_MAX];
        let len =
            self.state.write_message(payload, &mut message).expect("the state allows a message that fits");
        message.truncate(len);
        self.messages += 1;
        message
    }
    /// Processes the peer's next message.
    #[cfg(test)]
    pub(crate) fn read(&mut self, message: &[u8]) -> Result<(), NoiseError> {
        self.read_payload(message).map(drop)
    }
    /// Processes the peer's next message and returns its payload.
    pub fn read_payload(&mut self, message: &[u8]) -> Result<Vec<u8>, NoiseError> {
        self.messages += 1;
        let mut payload = [0; MESSAGE_BYTES_MAX];
        let error = NoiseError { message: self.messages };
        if self.is_finished() || self.state.is_my_turn() || MESSAGE_BYTES_MAX < message.len() {
            return Err(error);
        }
        self.state.read_message(message, &mut payload).map(|len| payload[..len].to_vec()).map_err(|_| error)
    }
    /// The peer's static key, once it is known.
    pub fn remote(&self) -> Option<PublicKey> {
        self.state.get_remote_static()?.try_into().ok().map(PublicKey)
    }
    /// Whether all three messages have passed.
    pub fn is_finished(&self) -> bool {
        self.state.is_handshake_finished()
    }
    /// The link's keys.
    pub fn finish(self, encrypt: bool) -> LinkKeys {
        self.finish_with(encrypt, |split| *split)
    }
    /// Like `finish`, but derives each direction's keys from `mix` of that direction's Noise secret.
    pub(super) fn finish_with(mut self, encrypt: bool, mix: impl Fn(&[u8; 32]) -> [u8; 32]) -> LinkKeys {
        assert!(self.is_finished());
        let (dialer, acceptor) = self.state.dangerously_get_raw_split();
        let (dialer, acceptor) = (Zeroizing::new(dialer), Zeroizing::new(acceptor));
        let (dialer, acceptor) = (Zeroizing::new(mix(&dialer)), Zeroizing::new(mix(&acceptor)));
        let (send, receive) = match self.side {
            Side::Dialer => (&dialer, &acceptor),
            Side::Acceptor => (&acceptor, &dialer),
        };
        LinkKeys {
            send: DirectionKeys::derive(send, encrypt),
            receive: DirectionKeys::derive(receive, encrypt),
        }
    }
}

/// A resolver for `snow` that uses the library's default primitives, but takes its randomness from this seed.
struct SeededResolver(Zeroizing<[u8; 32]>);

/// A random generator that expands the caller's entropy with BLAKE3.
struct SeededRandom(blake3::OutputReader);

impl Random for SeededRandom {
    fn try_fill_bytes(&mut self, dest: &mut [u8]) -> Result<(), snow::Error> {
        self.0.fill(dest);
        Ok(())
    }
}
impl CryptoResolver for SeededResolver {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        let mut hasher = blake3::Hasher::new_derive_key("quorate v1 handshake randomness");
        hasher.update(&*self.0);
        Some(Box::new(SeededRandom(hasher.finalize_xof())))
    }
    fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
        DefaultResolver.resolve_dh(choice)
    }
    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        DefaultResolver.resolve_hash(choice)
    }
    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        DefaultResolver.resolve_cipher(choice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(bound_dialer: &[u8], bound_acceptor: &[u8]) -> (Noise, Noise) {
        let (dialer, acceptor) = (SecretKey::from_entropy([1; 32]), SecretKey::from_entropy([2; 32]));
        (
            Noise::new(Side::Dialer, &dialer, bound_dialer, [3; 32]),
            Noise::new(Side::Acceptor, &acceptor, bound_acceptor, [4; 32]),
        )
    }

    #[test]
    fn both_sides_learn_each_other_and_agree_on_keys_that_differ_by_direction() {
        let (mut dialer, mut acceptor) = pair(b"hellos", b"hellos");
        acceptor.read(&dialer.write()).expect("message 1");
        dialer.read(&acceptor.write()).expect("message 2");
        acceptor.read(&dialer.write()).expect("message 3");
        assert_eq!(dialer.remote(), Some(SecretKey::from_entropy([2; 32]).public()));
        assert_eq!(acceptor.remote(), Some(SecretKey::from_entropy([1; 32]).public()));
        let (dialer, acceptor) = (dialer.finish(false), acceptor.finish(false));
        assert_eq!(dialer.send.mac_hasher().mac(), acceptor.receive.mac_hasher().mac());
        assert_eq!(dialer.receive.mac_hasher().mac(), acceptor.send.mac_hasher().mac());
        assert_ne!(dialer.send.mac_hasher().mac(), dialer.receive.mac_hasher().mac());
    }

    #[test]
    fn hellos_altered_in_transit_fail_the_handshake() {
        let (mut dialer, mut acceptor) = pair(b"hellos", b"hellos, downgraded");
        acceptor.read(&dialer.write()).expect("message 1 is in the clear");
        assert_eq!(dialer.read(&acceptor.write()), Err(NoiseError { message: 2 }));
    }

    #[test]
    fn any_bytes_at_any_turn_are_an_error_and_no_panic() {
        for len in [0, 1, 31, 32, 48, 96, 128, 129, 4096] {
            let (mut dialer, mut acceptor) = pair(b"h", b"h");
            assert!(dialer.read(&vec![0; len]).is_err(), "it is the dialer's turn to write");
            if acceptor.read(&vec![0x5a; len]).is_ok() {
                acceptor.write();
                assert!(acceptor.read(&vec![0x5a; len]).is_err());
            }
        }
    }
}
