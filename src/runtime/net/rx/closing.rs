//! Closes connections and reports why a link is down.

use super::{Announcement, Kind, Rx};
use crate::io::{Driver, Fd, Op};
use crate::net::connection::{Linked, Stage};
use quorate_core::base::{Instant, NodeId};
use quorate_core::wire::hop::{LinkEvent, LinkId};

impl Rx {
    /// Closes a connection, whether it is in its handshake, established or being refused. `why` is reported
    /// to the operator.
    pub(super) fn end(&mut self, id: u64, why: &str, driver: &mut dyn Driver) {
        let Some(connection) = self.connections.remove(&id) else { return };
        let (fd, now) = (connection.fd, driver.now());
        match connection.stage {
            Stage::Linked(linked) => self.end_link(id, fd, *linked, why, driver),
            Stage::Closing { .. } => driver.submit(Op::Close { fd }, self.token(Kind::Send, 0)),
            Stage::Handshaking { dialled, .. } => {
                driver.submit(Op::Close { fd }, self.token(Kind::Send, 0));
                self.counters.refused += 1;
                if let Some(peer) = dialled {
                    self.peers.get_mut(&peer).expect("only peers are dialled").connection = None;
                    self.dial_later(peer, now);
                }
                self.report_refusal(dialled, format!("handshake failed: {why}"));
            }
        }
    }

    /// Closes an established link, and schedules a new dial. If the other agents already know of the link,
    /// the socket is closed only after they have been told that it is down.
    pub(super) fn end_link(
        &mut self,
        id: u64,
        fd: Fd,
        mut linked: Linked,
        why: &str,
        driver: &mut dyn Driver,
    ) {
        let (peer, link) = (linked.peer, LinkId(id));
        let state = self.peers.get_mut(&peer).expect("links are of peers");
        if state.connection == Some(id) {
            state.connection = None;
            state.peer_counters.level.set(0);
            state.peer_counters.clock_offset.set(0);
        }
        // Reset the backoff only after a link that lasted, so that a flapping peer is redialled slowly.
        if linked.since.after(self.settings.reconnect_max) <= driver.now() {
            state.backoff.reset();
        }
        self.dial_later(peer, driver.now());
        self.counters.ended += 1;
        if linked.is_announced() {
            // Frames that arrived before the link closed are still delivered.
            let frames = std::iter::from_fn(|| linked.pop());
            self.announcements.extend(frames.map(|frame| Announcement::Frame { peer, link, frame }));
            self.announcements.push_back(Announcement::Down { peer, link, fd });
        } else {
            self.announcements
                .retain(|announcement| !matches!(announcement, Announcement::Up { link: waiting, .. } if *waiting == link));
            driver.submit(Op::Close { fd }, self.token(Kind::Send, 0));
        }
        self.tell(LinkEvent::Down { peer, why: why.into() });
    }

    /// Schedules the next connection attempt after a backoff, if this node is the one that dials and has no
    /// connection to the peer.
    pub(super) fn dial_later(&mut self, to: NodeId, now: Instant) {
        let peer = self.peers.get_mut(&to).expect("only peers are dialled");
        if peer.dials && peer.connection.is_none() && !peer.dialling {
            let at = now.after(peer.backoff.pause(&mut self.prng)).max(peer.blocked_until());
            peer.dial_at = Some(at);
            self.due_by(at);
        }
    }

    /// Reports a link event to operators. The event is dropped if the queue is full.
    pub(super) fn tell(&mut self, event: LinkEvent) {
        self.counters.events_dropped += u64::from(self.rings.events.push(event).is_err());
    }

    /// Reports why a link could not be established, unless the reason is the same as last time.
    pub(super) fn report_refusal(&mut self, peer: Option<NodeId>, why: String) {
        let reported = match peer.and_then(|peer| self.peers.get_mut(&peer)) {
            Some(peer) => &mut peer.refused,
            None => &mut self.last_refusal,
        };
        if *reported != why {
            reported.clone_from(&why);
            let who = peer.map_or("an unidentified peer".into(), |peer| format!("node {peer}"));
            self.tell(LinkEvent::Refused { who, why });
        }
    }
}
