//! Keeps the links in step with the members and native clients of the local replica's epoch. A removed peer
//! is disconnected and refused, an added one is dialled and accepted, and one whose keys changed must
//! authenticate with the new keys.
//!
//! Two replicas may be in different epochs. The one that is behind lists an outdated key, and it can catch up
//! only over a link. A node that holds two keys therefore offers the second to a peer that refuses the first.
//! Each side trusts only the keys that its own epoch lists.

use super::{Peer, PeerAddress, Rx};
use crate::io::Driver;
use crate::net::connection::{Connection, Stage};
use crate::net::handshake::HandshakeError;
use crossbeam::channel::Receiver;
use quorate_core::base::{NodeId, SortedMap};
use quorate_core::crypto::{PublicKey, SecretKey};
use quorate_core::limits::is_client;
use quorate_core::wire::current_membership::{CurrentMembership, SharedMembership};
use quorate_core::wire::hello::RefusalCode;
use quorate_core::wire::hop::PeerCounters;
use std::collections::BTreeMap;

/// The membership that the receiver tracks, with the shared counters of every possible peer.
pub struct Following {
    /// The group's current membership.
    pub membership: SharedMembership,
    /// The shared counters of every possible peer.
    pub peer_counters: BTreeMap<NodeId, PeerCounters>,
    /// New secret keys of this node, created at an operator's request since the node started.
    pub keys: Receiver<SecretKey>,
    /// The last version of `membership` that was processed.
    pub seen: u64,
}

impl Rx {
    /// Makes the receiver open and close links as the group's membership changes.
    #[must_use]
    pub fn following(mut self, following: Following) -> Rx {
        self.following = Some(following);
        self
    }

    /// Updates the peers if the membership has changed. Returns 1 if so, and otherwise 0.
    pub(super) fn follow_membership(&mut self, driver: &mut dyn Driver) -> usize {
        let Some(following) = &mut self.following else { return 0 };
        let Some(current) = following.membership.news(&mut following.seen) else { return 0 };
        let me = self.identity.node;
        let own = current.membership.members.iter().find(|member| member.id == me).map(|member| member.key);
        // A node that is not a member links only to native clients, which may need to learn the membership
        // from it.
        let links_to_members = current.is_linked(me) || is_client(me);
        let may_link = |id| (links_to_members || is_client(id)) && following.peer_counters.contains_key(&id);
        let others = current.linked().filter(|(id, ..)| may_link(*id));
        let others: SortedMap<_, _> = others.map(|(id, key, address)| (id, (key, address))).collect();
        for id in &current.membership.wide_ids {
            following
                .peer_counters
                .get(&id.position())
                .inspect(|peer| peer.follow_generation(id.generation()));
        }
        self.take_keys();
        if let Some(own) = own {
            self.identity.take_up(own);
        }
        self.disconnect_changed_peers(&others, &current, driver);
        for (id, (key, address)) in others {
            self.add_peer(id, key, address);
        }
        self.due_by(driver.now());
        1
    }

    /// Closes the connections of peers that have left the group or whose keys have changed, and forgets the
    /// peers that have left.
    fn disconnect_changed_peers(
        &mut self,
        others: &SortedMap<NodeId, (PublicKey, String)>,
        current: &CurrentMembership,
        driver: &mut dyn Driver,
    ) {
        let epoch = current.membership.epoch;
        let is_listed = |(id, key): &(&NodeId, &PublicKey)| others.get(*id).is_some_and(|one| one.0 == **key);
        let changed = self.identity.peers.iter().filter(|peer| !is_listed(peer));
        let changed: Vec<NodeId> = changed.map(|(id, _)| *id).collect();
        for id in changed {
            // Only current members count towards the bound on Byzantine members.
            self.contradicted_by.remove(id);
            self.rejections.forget(id);
            // A new node with the same position (node number) may start with a lower incarnation (run
            // number).
            self.incarnations.remove(&id);
            let why = match others.contains_key(&id) {
                true => format!("node {id} has new keys since epoch {epoch}"),
                false => format!("node {id} is not a member since epoch {epoch}"),
            };
            let is_with_peer = |connection: &Connection| match &connection.stage {
                Stage::Linked(linked) => linked.peer == id,
                Stage::Handshaking { handshake, dialled, .. } => {
                    *dialled == Some(id) || handshake.peer() == Some(id)
                }
                Stage::Closing { .. } => false,
            };
            let peer_connections = self.connections.iter().filter(|(_, connection)| is_with_peer(connection));
            for connection in peer_connections.map(|(number, _)| *number).collect::<Vec<_>>() {
                self.end(connection, &why, driver);
            }
            if !others.contains_key(&id) {
                self.peers.remove(&id);
                self.identity.peers.remove(&id);
            }
        }
    }

    /// Adds a peer, or updates its key and address.
    fn add_peer(&mut self, id: NodeId, key: PublicKey, address: String) {
        self.identity.peers.insert(id, key);
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.address = address;
            return;
        }
        let following = self.following.as_ref().expect("only who follows lets anybody in");
        let peer_counters = following.peer_counters.get(&id).expect("ids of members are bounded").clone();
        let peer = Peer::new(id < self.identity.node, PeerAddress { address, peer_counters }, &self.settings);
        self.peers.insert(id, peer);
    }

    /// Adopts the newest secret key created since the last call as this node's second key.
    fn take_keys(&mut self) {
        let Some(following) = &self.following else { return };
        if let Some(newest) = following.keys.try_iter().last() {
            self.identity.other = Some(newest);
        }
    }

    /// Offers this node's other key next time to a peer that refused its key: the peer's epoch may list the
    /// other one.
    pub(super) fn try_other_key(&mut self, peer: Option<NodeId>, error: &HandshakeError) {
        let is_key = matches!(error, HandshakeError::RefusedByPeer { code: Some(RefusalCode::Key), .. });
        if let Some(peer) = peer.filter(|_| is_key) {
            self.take_keys();
            self.identity.change_key_for(peer);
        }
    }
}
