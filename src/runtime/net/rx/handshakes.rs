//! Advances a few peer handshakes in each turn (one call from the event loop) of the receiver, until each
//! ends in an authenticated link or a refusal. An incarnation is one run of a peer's process.

use super::{BLOCKED, REFUSAL_TIMEOUT, Rx, TURN_HANDSHAKES_MAX};
use crate::io::Driver;
use crate::net::connection::{Linked, Stage};
use crate::net::continuity::Greeting;
use crate::net::handshake::{Established, HandshakeError, Member};
use quorate_core::base::{Instant, NodeId, incarnation};
use quorate_core::limits::is_client;
use quorate_core::wire::hello::RefusalCode;

/// The reason given for closing the link of a peer that does not support the cluster's feature level.
const OUTDATED: &str = "it does not support the cluster's feature level; install a newer release on it";

impl Rx {
    /// Advances at most `TURN_HANDSHAKES_MAX` handshakes, and returns how many.
    pub(super) fn advance_handshakes(&mut self, driver: &mut dyn Driver) -> usize {
        let mut done = 0;
        while done < TURN_HANDSHAKES_MAX {
            let Some(id) = self.handshaking.pop_front() else { break };
            done += usize::from(self.advance_handshake(id, driver));
        }
        done
    }

    /// Processes the bytes received for one handshake. Returns whether there were any.
    pub(super) fn advance_handshake(&mut self, id: u64, driver: &mut dyn Driver) -> bool {
        if !self.should_run_handshake(id, driver) {
            return false;
        }
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        let Stage::Handshaking { handshake, inbox, .. } = &mut connection.stage else { return false };
        if inbox.is_empty() {
            return false;
        }
        let bytes = std::mem::take(inbox);
        let clock = driver.clock();
        let greeting = |peer| {
            let peer_counters = self.peers.get(&peer).map(|peer| &peer.peer_counters);
            let (incarnation, position) = peer_counters.map_or((0, 0), |peer_counters| peer_counters.seen());
            let shards = peer_counters
                .map_or(Vec::new(), |peer_counters| self.shards.seen(peer, peer_counters.generation.get()));
            Greeting { incarnation, position, clock, shards }
        };
        let member =
            self.continuity.as_ref().map(|own| Member { own, shards: &self.shards, greeting: &greeting });
        match handshake.receive_as(
            &self.identity,
            member.as_ref(),
            &self.incarnations,
            &bytes,
            &mut connection.outbox,
        ) {
            Ok(None) => {}
            Ok(Some(established)) => self.established(id, established, driver),
            Err(error) => self.refused(id, &error, driver.now()),
        }
        self.flush(id, driver);
        true
    }

    /// Turns a connection whose handshake has succeeded into a link, which replaces any older link to the
    /// peer. Closes the connection instead if the peer's incarnation or feature level is outdated, or if the
    /// peer is blocked.
    pub(super) fn established(&mut self, id: u64, established: Established, driver: &mut dyn Driver) {
        let Established { peer, incarnation, keys, rest, level, clock } = established;
        // Refuse a late handshake from an earlier run of the peer. Otherwise this node would remember that
        // run's incarnation together with a log position that a later run reported.
        if self.incarnations.get(&peer).is_some_and(|seen| incarnation < *seen) {
            return self.end(id, "a later incarnation of the peer has connected before", driver);
        }
        self.incarnations.insert(peer, incarnation);
        // The level may have risen during the handshake.
        if level < self.level_checked && !is_client(peer) {
            return self.end(id, OUTDATED, driver);
        }
        if driver.now() < self.peers[&peer].blocked_until() {
            return self.end(id, BLOCKED, driver);
        }
        let older = self.peers[&peer].connection.filter(|older| *older != id);
        if let Some(older) = older {
            self.end(older, "the peer reconnected", driver);
        }
        let now = driver.now();
        let mut linked = Linked::new(self.identity.node, peer, keys, now);
        let taken = linked.take(&rest, now);
        let connection = self.connections.get_mut(&id).expect("it has just shaken hands");
        connection.stage = Stage::Linked(Box::new(linked));
        let state = self.peers.get_mut(&peer).expect("the handshake knows members only");
        (state.connection, state.dial_at) = (Some(id), None);
        state.peer_counters.incarnation.set(incarnation);
        state.peer_counters.level.set(level);
        clock.into_iter().for_each(|clock| state.peer_counters.set_clock(now, clock));
        self.contradicted_by.remove(peer);
        self.rejections.forget(peer);
        self.due_by(now.after(self.settings.silence_max));
        self.await_turn(id);
        if let Err(error) = taken {
            self.end(id, &error.to_string(), driver);
        }
    }

    /// Handles a failed handshake: keeps the connection open briefly to send the refusal, records what the
    /// failure shows about this node's state or keys, and reports the reason.
    pub(super) fn refused(&mut self, id: u64, error: &HandshakeError, now: Instant) {
        let connection = self.connections.get_mut(&id).expect("it has just shaken hands");
        if let (HandshakeError::Refused { code: RefusalCode::UnknownNode, .. }, Some(notice)) =
            (error, &mut self.notice)
        {
            notice(&self.identity.secret, &mut connection.outbox);
        }
        let until = now.after(REFUSAL_TIMEOUT);
        let handshaking = std::mem::replace(&mut connection.stage, Stage::Closing { until });
        self.due_by(until);
        self.counters.refused += 1;
        let Stage::Handshaking { handshake, dialled, .. } = handshaking else {
            unreachable!("it was shaking hands")
        };
        if let Some(peer) = dialled {
            self.peers.get_mut(&peer).expect("only peers are dialled").connection = None;
            self.dial_later(peer, now);
        }
        if let Some(peer) = handshake.peer().filter(|_| handshake.is_contradicted()) {
            self.contradicted(peer, &error.to_string());
        }
        // A native client counts only the refusals on shard 0, because the other shards are also refused when
        // the two sides have different numbers of shards.
        if let Some(node) = dialled.filter(|_| is_client(self.identity.node) && self.shard() == 0) {
            let nodes = self.peers.keys().filter(|id| !is_client(**id)).count();
            let why = self.rejections.count(now, self.identity.node, node, nodes, error);
            self.failure = self.failure.take().or(why);
        }
        if dialled.is_none() {
            self.note_refused_key(&handshake, error);
        }
        self.try_other_key(handshake.peer(), error);
        let who = dialled.or(handshake.peer().filter(|peer| self.peers.contains_key(peer)));
        self.report_refusal(who, error.to_string());
    }

    /// Records a peer's evidence that this node has lost durable state. Stops the node once so many peers
    /// agree that at least one of them must be correct.
    fn contradicted(&mut self, peer: NodeId, evidence: &str) {
        self.contradicted_by.insert(peer);
        let others = self.peers.keys().filter(|id| !is_client(**id)).count();
        let is_byzantine = self.continuity.as_ref().is_some_and(|own| own.is_byzantine);
        let faulty = if is_byzantine || (self.has_byzantine_group)() { others / 3 } else { 0 };
        if faulty < self.contradicted_by.len() {
            self.failure = Some(incarnation::refusal(evidence));
        }
    }

    /// After the feature level has changed, closes the links of members that do not support it.
    pub(super) fn close_outdated_links(&mut self, driver: &mut dyn Driver) -> usize {
        let needed = self.continuity.as_ref().map_or(0, |own| own.level_min());
        if needed == self.level_checked {
            return 0;
        }
        self.level_checked = needed;
        let members = self.peers.iter().filter(|(id, _)| !is_client(**id)).map(|(_, peer)| peer);
        let outdated = members.filter(|peer| (1..needed).contains(&peer.peer_counters.level.get()));
        let links: Vec<u64> = outdated.filter_map(|peer| peer.connection).collect();
        links.iter().for_each(|id| self.end(*id, OUTDATED, driver));
        links.len()
    }
}
