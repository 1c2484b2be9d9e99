//! Keeps a flood of unauthenticated connections from locking members out.
//!
//! Unauthenticated connections share a fixed limit. A new one is always admitted, and evicts a connection of
//! the source address that has the most, so a flood displaces only itself. Within that address, the victim
//! comes from the handshake step with the most connections.
//!
//! An IPv6 /64 counts as one address, and a connection from an unknown address weighs 64 times as much as one
//! from a peer's address. A peer's addresses are the IP address that it is listed with, and the one that its
//! last link came from. So a flood from other addresses cannot displace a peer's handshake, however slow that
//! handshake is. A flood from the peer's own address must reach the peer's handshake step faster than the
//! peer completes that step. The same holds for a flood from 64 or more addresses while the peer's address is
//! unknown.
//!
//! During a key rotation, a dialer can refuse one of the node's two keys before it has authenticated. That
//! refusal changes the key only for connections from the same address.

use super::Rx;
use crate::io::unauthenticated::{Source, source_of};
use crate::net::connection::{Connection, Stage};
use crate::net::handshake::{Handshake, HandshakeError};
use quorate_core::base::{NodeId, SortedMap, SortedSet};
use quorate_core::crypto::PublicKey;
use quorate_core::wire::hello::RefusalCode;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::net::IpAddr;

/// A connection from an unknown address counts as this many from a peer's, so that a flood from many addresses cannot displace a peer.
const UNKNOWN_SOURCE_WEIGHT: usize = 64;
/// The number of refusals that [`RefusedKeys`] remembers.
const REFUSALS_MAX: usize = 1024;

/// An accepted connection during its handshake.
#[derive(Clone, Copy)]
struct PendingHandshake {
    /// Rises with each connection.
    id: u64,
    /// The address from which the connection came.
    source: Source,
    /// How far the handshake has progressed.
    step: u8,
}

/// During a key rotation, the key of this node that each dialer has refused, oldest first.
///
/// A refusal is not authenticated, so it counts only for its source address. Otherwise anyone could make this
/// node offer a member the wrong key forever.
#[derive(Default)]
pub(super) struct RefusedKeys(VecDeque<(Source, NodeId, PublicKey)>);

impl RefusedKeys {
    /// The refusals from one source.
    pub fn of(&self, source: Source) -> SortedMap<NodeId, PublicKey> {
        self.0.iter().filter(|refusal| refusal.0 == source).map(|(_, peer, key)| (*peer, *key)).collect()
    }
    fn add(&mut self, source: Source, peer: NodeId, key: PublicKey) {
        self.0.retain(|refusal| (refusal.0, refusal.1) != (source, peer));
        if self.0.len() == REFUSALS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((source, peer, key));
    }
}

impl Rx {
    /// The unauthenticated connection to close for a new one.
    pub(super) fn handshake_to_evict(&self) -> Option<u64> {
        let pending = |(id, connection): (&u64, &Connection)| match &connection.stage {
            Stage::Handshaking { handshake, dialled: None, .. } => {
                Some(PendingHandshake { id: *id, source: handshake.source(), step: handshake.step() })
            }
            _ => None,
        };
        let handshakes: Vec<PendingHandshake> = self.connections.iter().filter_map(pending).collect();
        let known = self.peers.values().flat_map(|peer| [source_of(&peer.address), peer.source]);
        victim(&handshakes, &known.flatten().collect())
    }

    /// Remembers that the dialer of an accepted connection has refused the key that it was shown.
    pub(super) fn note_refused_key(&mut self, handshake: &Handshake, error: &HandshakeError) {
        let is_key = matches!(error, HandshakeError::RefusedByPeer { code: Some(RefusalCode::Key), .. });
        if let Some(peer) = handshake.peer().filter(|_| is_key) {
            let shown = handshake.secret_for(&self.identity, peer).public();
            self.refused_keys.add(handshake.source(), peer, shown);
        }
    }
}

/// Chooses the connection to evict: the source with the highest weight, within it the handshake step with the
/// most connections, and within that the oldest. `known` holds the addresses of peers.
fn victim(handshakes: &[PendingHandshake], known: &SortedSet<IpAddr>) -> Option<u64> {
    let (mut by_source, mut by_step) = (SortedMap::<_, usize>::new(), SortedMap::<_, usize>::new());
    for PendingHandshake { source, step, .. } in handshakes {
        let is_known = source.is_some_and(|address| known.contains(&address));
        *by_source.entry(*source).or_default() += if is_known { 1 } else { UNKNOWN_SOURCE_WEIGHT };
        *by_step.entry((*source, *step)).or_default() += 1;
    }
    let rank =
        |it: &&PendingHandshake| (by_source[&it.source], by_step[&(it.source, it.step)], Reverse(it.id));
    handshakes.iter().max_by_key(rank).map(|pending| pending.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::rx::UNAUTHENTICATED_MAX;

    const MEMBER: &str = "10.0.0.1:1";

    /// Whether a member's handshake in `step` outlives 1,000 later connections.
    fn survives(is_known: bool, step: u8, flood: impl Fn(u64) -> (String, u8)) -> bool {
        let known = source_of(MEMBER).filter(|_| is_known).into_iter().collect();
        let mut handshakes = vec![PendingHandshake { id: 0, source: source_of(MEMBER), step }];
        for id in 1..=1000 {
            if handshakes.len() == UNAUTHENTICATED_MAX {
                let evicted = victim(&handshakes, &known).unwrap();
                handshakes.retain(|pending| pending.id != evicted);
            }
            let (address, step) = flood(id);
            handshakes.push(PendingHandshake { id, source: source_of(&address), step });
        }
        handshakes[0].id == 0
    }

    #[test]
    fn a_flood_displaces_only_itself() {
        for step in 0..3 {
            assert!(survives(false, step, |id| (format!("10.9.9.9:{id}"), step)), "from one address");
            assert!(survives(false, step, |id| (format!("[2001:db8::{id}]:1"), step)), "from one network");
            let many = |id| (format!("10.9.{}.{}:1", id / 250, id % 250), step);
            assert!(survives(true, step, many) && !survives(false, step, many), "from many addresses");
            assert!(survives(true, step, |_| (MEMBER.into(), (step + 1) % 3)), "from the member's address");
        }
    }

    #[test]
    fn a_refused_key_counts_only_for_its_source() {
        let (mut refused, member) = (RefusedKeys::default(), source_of(MEMBER));
        refused.add(member, NodeId(2), PublicKey([1; 32]));
        for key in 0..=255 {
            refused.add(source_of("10.9.9.9:1"), NodeId(2), PublicKey([key; 32]));
        }
        assert_eq!(refused.of(member), SortedMap::from([(NodeId(2), PublicKey([1; 32]))]));
        assert_eq!((refused.0.len(), source_of("[::ffff:10.0.0.1]:9")), (2, member));
    }
}
