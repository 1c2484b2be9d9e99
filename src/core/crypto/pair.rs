//! Pairwise keys that two nodes share without a handshake, so that a third node can relay an authenticated
//! message between them.
//!
//! A frame's MAC authenticates it only to the other end of the link. A [`Mac`] authenticates a message to one
//! node, whoever delivers it. An *authenticator* holds one MAC per replica (Castro and Liskov, TOCS 2002,
//! 5.2).
//!
//! The shared key is the Diffie-Hellman product of the two signing keys, converted to the curve's Montgomery
//! form. One key pair can safely serve both purposes (Thormarker, "On using the same key pair for Ed25519 and
//! an X25519 based KEM", 2021). The configuration therefore needs no additional key, and a rotation replaces
//! both at once.

use super::{SigningKey, VerifyingKey};
use crate::base::{NodeId, NodeSet, SortedMap};
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// A truncated keyed BLAKE3 hash. A MAC is checked once and cannot be attacked offline, so 128 bits are more
/// than enough.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Mac(pub [u8; 16]);

impl Mac {
    fn of(hash: &blake3::Hash) -> Mac {
        Mac(std::array::from_fn(|at| hash.as_bytes()[at]))
    }
    /// Computes an insecure stand-in for a MAC, for the simulator. See
    /// [`Keyring::modelled`](super::Keyring::modelled).
    pub(super) fn modelled(from: &[u8; 32], to: &[u8; 32], message: &[u8]) -> Mac {
        let mut hasher = blake3::Hasher::new_derive_key("quorate v1 modelled mac");
        Mac::of(&hasher.update(from).update(to).update(message).finalize())
    }
}
impl fmt::Debug for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        super::write_hex(&self.0[..4], f)
    }
}

/// One [`Mac`] of a message for each of several nodes, sorted by node. Each of them can authenticate the
/// message, no matter who relays it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Authenticator(Option<Arc<[(NodeId, Mac)]>>);

impl Authenticator {
    /// Returns the nodes for which it holds a MAC.
    pub(crate) fn nodes(&self) -> NodeSet {
        self.macs().iter().map(|(node, _)| *node).collect()
    }
    /// Returns the MAC for `node`, if there is one.
    pub fn of(&self, node: NodeId) -> Option<&Mac> {
        self.macs().iter().find(|(to, _)| *to == node).map(|(_, mac)| mac)
    }
    /// Returns all MACs in ascending order of node id.
    pub fn macs(&self) -> &[(NodeId, Mac)] {
        self.0.as_deref().unwrap_or_default()
    }
}
/// The node ids must be in ascending order.
impl FromIterator<(NodeId, Mac)> for Authenticator {
    fn from_iter<I: IntoIterator<Item = (NodeId, Mac)>>(macs: I) -> Authenticator {
        let mut macs = macs.into_iter().peekable();
        // Most batches are signed and have no MACs. An empty authenticator does not allocate.
        let macs: Option<Arc<[_]>> = macs.peek().is_some().then(|| macs.collect());
        assert!(macs.as_ref().is_none_or(|macs| macs.is_sorted_by(|(one, _), (next, _)| one < next)));
        Authenticator(macs)
    }
}

/// The key shared with each other node.
pub(super) type Pairs = SortedMap<NodeId, Pair>;

/// The keys that this node shares with one other node. Each direction has its own key, so a message cannot be
/// reflected to its sender as if the other node had sent it.
#[derive(Clone)]
pub(super) struct Pair {
    send: Zeroizing<[u8; 32]>,
    receive: Zeroizing<[u8; 32]>,
}

impl Pair {
    /// Derives the keys that `own` shares with `other`. It costs one scalar multiplication on the curve.
    pub fn of(own: &SigningKey, other: &VerifyingKey) -> Option<Pair> {
        let (product, me, peer) = (own.agree(other)?, own.public().0, other.0);
        let key = |from: &[u8; 32], to: &[u8; 32]| {
            let mut hasher = blake3::Hasher::new_derive_key("quorate v1 key of a pair of nodes");
            Zeroizing::new(*hasher.update(&*product).update(from).update(to).finalize().as_bytes())
        };
        Some(Pair { send: key(&me, &peer), receive: key(&peer, &me) })
    }
    pub fn mac(&self, message: &[u8]) -> Mac {
        Mac::of(&blake3::keyed_hash(&self.send, message))
    }
    /// Checks a MAC from the other node. The comparison takes constant time, so an attacker cannot guess a
    /// MAC byte by byte.
    pub fn matches(&self, message: &[u8], mac: &Mac) -> bool {
        let right = Mac::of(&blake3::keyed_hash(&self.receive, message));
        right.0.iter().zip(mac.0).fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
    }
}
