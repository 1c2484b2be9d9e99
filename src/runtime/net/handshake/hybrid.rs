//! The steps that post-quantum keys add to the Noise handshake between peers: an ML-KEM key exchange
//! (`share`) and an ML-DSA signature from each side (`proof`).
//!
//! ```text
//! dialer                                   acceptor
//! share, noise 1        ->
//!                       <-                 share, noise 2
//! noise 3, proof        ->
//!                       <-                 proof, ready
//! ```
//! The dialer sends its proof first, so an unauthenticated client cannot make a node compute an ML-DSA
//! signature. A peer's greeting (what it remembers of this node's state) is checked only after its proof,
//! because a greeting that shows lost state can stop this node.

use super::{Established, Handshake, HandshakeError, Identity, Member, State, refused};
use quorate_core::crypto::{Cosignature, Noise, Side};
use quorate_core::wire::hello::{CAPABILITY_POST_QUANTUM, Hello, Packet, RefusalCode};

/// Refuses the peer unless both sides, or neither, have post-quantum keys. Nothing is negotiated, so nothing
/// can be downgraded.
pub(super) fn check_kind(identity: &Identity, hello: &Hello) -> Result<(), HandshakeError> {
    let (ours, theirs) =
        (identity.secret.is_post_quantum(), hello.capabilities & CAPABILITY_POST_QUANTUM != 0);
    if ours == theirs {
        return Ok(());
    }
    let (with, without) = if ours { (identity.node, hello.node) } else { (hello.node, identity.node) };
    let text = format!(
        "node {with} has post-quantum keys, but node {without} offers only a classical handshake; all nodes must run a release with \
         `init --post-quantum`, and use the key files that it wrote"
    );
    Err(refused(RefusalCode::Handshake, text))
}

impl Handshake {
    /// Processes the peer's half of the ML-KEM key exchange.
    pub(super) fn take_share(&mut self, identity: &Identity, share: &[u8]) -> Result<(), HandshakeError> {
        let taken = self.exchange.as_mut().ok_or(HandshakeError::OutOfTurn)?.take_share(share);
        taken.ok_or_else(|| {
            refused(RefusalCode::Handshake, format!("node {}: invalid ML-KEM share", identity.node))
        })
    }

    /// Verifies the peer's ML-DSA signature, and then checks its greeting. The acceptor answers with its own
    /// proof and returns the established link. The dialer returns `None`, because it must still wait for
    /// `Ready`.
    pub(super) fn take_proof(
        &mut self,
        identity: &Identity,
        member: Option<&Member>,
        noise: Box<Noise>,
        proof: &Cosignature,
        out: &mut Vec<u8>,
    ) -> Result<Option<Established>, HandshakeError> {
        let (us, them) = (identity.node, self.theirs.expect("a hello came before").node);
        let exchange = self.exchange.as_ref().expect("only a hybrid handshake awaits a proof");
        if !identity.peers.get(&them).is_some_and(|listed| exchange.is_proved(*listed, proof)) {
            let text = format!(
                "the ML-DSA signature of node {them} is invalid at node {us}: the handshake was altered in transit, or that node is an impostor"
            );
            return Err(refused(RefusalCode::Handshake, text));
        }
        self.check_greeting(identity, member)?;
        if self.side == Side::Dialer {
            self.state = State::Ready(noise);
            return Ok(None);
        }
        self.send_proof(out);
        Packet::Ready.encode(out);
        Ok(Some(self.finish(identity, *noise)))
    }

    pub(super) fn send_proof(&self, out: &mut Vec<u8>) {
        self.exchange.iter().for_each(|exchange| Packet::Proof(exchange.prove()).encode(out));
    }
}

#[cfg(test)]
mod tests {
    use super::super::Incarnations;
    use super::super::tests::{identity, refusal, run};
    use super::*;
    use quorate_core::base::NodeId;
    use quorate_core::crypto::SecretKey;

    fn secret(node: u8) -> SecretKey {
        SecretKey::generate([node; 32], true)
    }
    /// The dialer, node 2, and the acceptor, node 1.
    fn pair() -> (Identity, Identity) {
        let keys = [secret(1), secret(2)];
        let of = |node: u8| {
            let peers = [(NodeId(3 - node), keys[usize::from(2 - node)].public())].into();
            Identity { secret: keys[usize::from(node - 1)].clone(), peers, ..identity(node) }
        };
        (of(2), of(1))
    }

    /// Passes every packet through `alter`. Returns whether the dialer and the acceptor got a link.
    fn linked(pair: &(Identity, Identity), mut alter: impl FnMut(Packet) -> Option<Packet>) -> [bool; 2] {
        let mut bytes = Vec::new();
        let mut sides = [
            (Handshake::dial(&pair.0, NodeId(1), [1; 32], &mut bytes), &pair.0, false),
            (Handshake::accept(&pair.1, [2; 32]), &pair.1, false),
        ];
        for receiver in [1, 0, 1, 0, 1, 0] {
            let (sent, mut passed) = (std::mem::take(&mut bytes), Vec::new());
            let mut rest = &sent[..];
            while let Some((packet, length)) = Packet::decode(rest).unwrap() {
                alter(packet).iter().for_each(|packet| packet.encode(&mut passed));
                rest = &rest[length..];
            }
            let (handshake, identity, is_linked) = &mut sides[receiver];
            *is_linked |=
                matches!(handshake.receive(identity, &Incarnations::new(), &passed, &mut bytes), Ok(Some(_)));
        }
        sides.map(|side| side.2)
    }

    #[test]
    fn post_quantum_members_agree_on_keys_however_the_bytes_are_cut() {
        let (dialer, acceptor) = pair();
        for step in [100, usize::MAX] {
            let (dialed, accepted) = run(&dialer, &acceptor, step);
            let (dialed, accepted) = (dialed.unwrap().unwrap(), accepted.unwrap().unwrap());
            assert_eq!(dialed.keys.send.mac_hasher().mac(), accepted.keys.receive.mac_hasher().mac());
            assert_eq!(dialed.keys.receive.mac_hasher().mac(), accepted.keys.send.mac_hasher().mac());
        }
    }

    #[test]
    fn the_handshake_cannot_be_downgraded() {
        let pair = pair();
        assert_eq!(linked(&pair, Some), [true; 2]);
        let strip_capability = |packet| match packet {
            Packet::Hello(hello) => Some(Packet::Hello(Hello {
                capabilities: hello.capabilities & !CAPABILITY_POST_QUANTUM,
                ..hello
            })),
            other => Some(other),
        };
        assert_eq!(linked(&pair, strip_capability), [false; 2]);
        assert_eq!(
            linked(&pair, |packet| Some(packet).filter(|it| !matches!(it, Packet::Share(_)))),
            [false; 2]
        );
        assert_eq!(
            linked(&pair, |packet| Some(packet).filter(|it| !matches!(it, Packet::Proof(_)))),
            [false; 2]
        );
        // Number 0 is the dialer's share, 1 the acceptor's, 2 the dialer's proof and 3 the acceptor's.
        for (target, expected) in [(0, [false; 2]), (1, [false; 2]), (2, [false; 2]), (3, [false, true])] {
            let mut numbers = 0..;
            let alter = |packet| match packet {
                Packet::Share(mut share) if numbers.next() == Some(target) => {
                    *share.last_mut().unwrap() ^= 1;
                    Some(Packet::Share(share))
                }
                Packet::Proof(_) if numbers.next() == Some(target) => Some(Packet::Proof(Cosignature::NONE)),
                other => Some(other),
            };
            assert_eq!(linked(&pair, alter), expected, "packet {target}");
        }
    }

    #[test]
    fn a_members_x25519_key_alone_opens_no_link() {
        let (dialer, acceptor) = pair();
        let classical = SecretKey::parse(&dialer.secret.to_hex()[..64]).unwrap();
        let (code, text) = refusal(&Identity { secret: classical.clone(), ..dialer.clone() }, &acceptor);
        assert!(code == RefusalCode::Handshake && text.contains("node 2 offers only a classical"), "{text}");
        let impostor = Identity { secret: classical.with_identity_seed(&[9; 32]), ..dialer };
        assert_eq!(refusal(&impostor, &acceptor).0, RefusalCode::Key);
    }
}
