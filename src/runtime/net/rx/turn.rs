//! The work that the receiver (`Rx`) does in each turn, which is one call from its thread's event loop. It
//! handles link failures reported by other agents, deadlines, pending announcements and received data. An
//! announcement tells the other agents that a link (an authenticated connection) is up or down, or carries
//! one of its last frames.

use super::{Announcement, Kind, Rx, TURN_FRAMES_MAX};
use crate::io::agent::FULL_PAUSE;
use crate::io::{Driver, Op, Token, unauthenticated};
use crate::net::connection::{Connection, Stage};
use quorate_core::base::ring::{Load, Producer};
use quorate_core::base::{Instant, NodeId};
use quorate_core::limits::{INCOMING_BYTES_MAX, is_client};
use quorate_core::wire::hop::{Incoming, LinkEvent, LinkId, SealLink, SendLink};

/// The most bytes from native clients that may be queued for the `open` agent. Messages from members wait
/// behind them in the same queue.
const CLIENT_BYTES_MAX: usize = 1 << 20;

/// The number of bytes queued for the `open` agent, which verifies incoming frames.
#[derive(Default)]
pub(super) struct Waiting {
    all: Load,
    from_clients: Load,
}

impl Waiting {
    fn add(&mut self, incoming: &Incoming) {
        let (peer, bytes) = match incoming {
            Incoming::Frame { peer, frame, .. } => (*peer, frame.len()),
            _ => (NodeId::default(), 0),
        };
        self.all.add(bytes);
        self.from_clients.add(if is_client(peer) { bytes } else { 0 });
    }
    /// Whether the byte limits allow another frame from `peer` to be queued.
    fn has_space(&mut self, ring: &mut Producer<Incoming>, peer: NodeId) -> bool {
        // Query both every time, because a `Load` drops the consumed entries only when it is queried.
        let (all, from_clients) = (self.all.bytes(ring), self.from_clients.bytes(ring));
        all < INCOMING_BYTES_MAX && (!is_client(peer) || from_clients < CLIENT_BYTES_MAX)
    }
}

impl Rx {
    /// Closes the links that other agents have marked as unusable.
    pub(super) fn poll_peer_counters(&mut self, driver: &mut dyn Driver) -> usize {
        let (now, mut done) = (driver.now(), 0);
        while let Some((id, why)) = self.peers.values().find_map(|peer| peer.unusable_link(now)) {
            self.end(id, why, driver);
            done += 1;
        }
        done
    }

    /// Handles the expired deadlines, and computes the next one.
    pub(super) fn tick(&mut self, driver: &mut dyn Driver) -> usize {
        let now = driver.now();
        if now < self.due {
            return 0;
        }
        let silence_max = self.settings.silence_max;
        if self.due != Instant::ZERO && silence_max / 4 < now.since(self.due) {
            // This node was paused for a while, so messages that its peers sent meanwhile may still be
            // unread. Restart the silence timeouts.
            self.connections.values_mut().for_each(|connection| connection.restart_timeouts(now));
        }
        let late = |c: &Connection| c.deadline(silence_max).is_some_and(|at| at <= now);
        let late: Vec<u64> = self.connections.iter().filter(|(_, c)| late(c)).map(|(id, _)| *id).collect();
        let mut done = late.len();
        for id in late {
            let why = self.connections[&id].lateness(now, silence_max);
            self.end(id, &why, driver);
        }
        done += self.dial_due(driver);
        if let (Some(at), Some(listener)) = (self.accept_at, self.listener)
            && at <= now
        {
            self.accept_at = None;
            driver.submit(Op::Accept { listener }, self.token(Kind::Accept, 0));
        }
        let connections = self.connections.values().filter_map(|c| c.deadline(silence_max));
        let dials = self.peers.values().filter_map(|peer| peer.dial_at);
        self.due = connections.chain(dials).chain(self.accept_at).min().unwrap_or(Instant(u64::MAX));
        done
    }

    /// Dials the peers whose backoff has ended, and returns their number.
    pub(super) fn dial_due(&mut self, driver: &mut dyn Driver) -> usize {
        let (now, slot, mut done) = (driver.now(), self.slot, 0);
        for (id, peer) in &mut self.peers {
            if peer.dial_at.is_some_and(|at| at <= now) {
                (peer.dial_at, peer.dialling) = (None, true);
                let token = Token { agent: slot, value: (Kind::Connect as u64) << 56 | u64::from(id.0) };
                let address = self.alternatives.choose(*id, &peer.address);
                let address = (self.redirects)(address).unwrap_or_else(|| address.into());
                driver.submit(Op::Connect { address }, token);
                self.counters.dialled += 1;
                done += 1;
            }
        }
        done
    }

    /// Passes the pending announcements to the other agents, in order, while their rings have space.
    pub(super) fn announce(&mut self, driver: &mut dyn Driver) -> usize {
        let mut done = 0;
        while !self.announcements.is_empty()
            && 0 < self.rings.open.space()
            && 0 < self.rings.seal.space()
            && 0 < self.rings.tx.space()
        {
            done += 1;
            match self.announcements.pop_front().expect("not empty") {
                Announcement::Up { peer, link } => self.announce_up(peer, link, driver),
                Announcement::Frame { peer, link, frame } => {
                    self.counters.frames += 1;
                    pass(&mut self.rings.open, &mut self.load, Incoming::Frame { peer, link, frame });
                }
                Announcement::Down { peer, link, fd } => {
                    pass(&mut self.rings.open, &mut self.load, Incoming::Down { peer, link });
                    push(&mut self.rings.seal, SealLink::Down { peer, link });
                    push(&mut self.rings.tx, SendLink::Down { peer, link });
                    driver.submit(Op::Close { fd }, self.token(Kind::Send, 0));
                }
            }
        }
        done
    }

    /// Tells the other agents that a link is up, and gives them its keys and its socket.
    pub(super) fn announce_up(&mut self, peer: NodeId, link: LinkId, driver: &mut dyn Driver) {
        let connection = self.connections.get_mut(&link.0).expect("ending it takes its announcement back");
        let fd = connection.fd;
        let Stage::Linked(linked) = &mut connection.stage else { unreachable!("only links are announced") };
        let keys = linked.keys.take().expect("it is announced once");
        pass(&mut self.rings.open, &mut self.load, Incoming::Up { peer, link, keys: keys.receive });
        push(&mut self.rings.seal, SealLink::Up { peer, link, keys: keys.send });
        push(&mut self.rings.tx, SendLink::Up { peer, link, socket: fd.0 });
        self.counters.links += 1;
        let state = self.peers.get_mut(&peer).expect("links are of peers");
        state.refused.clear();
        self.alternatives.confirm(peer, &state.address);
        state.peer_counters.lost.add(1);
        let address = driver.peer_address(fd).unwrap_or_default();
        state.source = unauthenticated::source_of(&address);
        self.tell(LinkEvent::Up { peer, address });
    }

    /// Passes a bounded number of frames from each link to the `open` agent.
    pub(super) fn hand_over(&mut self, driver: &mut dyn Driver) -> usize {
        let mut done = 0;
        let mut waiting = std::mem::take(&mut self.waiting);
        // Rotate the order, because the first link may use up all the space.
        if !waiting.is_empty() {
            waiting.rotate_left(1);
        }
        waiting.retain(|id| {
            let (handed, has_more) = self.hand_over_link(*id);
            done += handed;
            self.hold_back(*id, driver);
            has_more
        });
        self.waiting = waiting;
        if done == 0 && !self.waiting.is_empty() {
            // The `open` agent may not wake this agent when it frees space.
            self.due_by(driver.now().after(FULL_PAUSE));
        }
        done
    }

    /// Passes on the frames of one link. Returns how many were passed, and whether the link has more.
    fn hand_over_link(&mut self, id: u64) -> (usize, bool) {
        let Some(Connection { stage: Stage::Linked(linked), .. }) = self.connections.get_mut(&id) else {
            return (0, false);
        };
        let may_pass_frames = linked.is_announced() && self.load.has_space(&mut self.rings.open, linked.peer);
        let mut done = 0;
        while may_pass_frames && done < TURN_FRAMES_MAX && linked.bytes() != 0 && self.rings.open.space() != 0
        {
            let frame = linked.pop().expect("there are bytes of frames");
            let frame = Incoming::Frame { peer: linked.peer, link: LinkId(id), frame };
            pass(&mut self.rings.open, &mut self.load, frame);
            done += 1;
        }
        self.counters.frames += done as u64;
        (done, linked.bytes() != 0)
    }
}

/// Pushes a value to the `open` agent and counts its bytes in `load`.
fn pass(ring: &mut Producer<Incoming>, load: &mut Waiting, incoming: Incoming) {
    load.add(&incoming);
    push(ring, incoming);
}

fn push<T>(ring: &mut Producer<T>, value: T) {
    assert!(ring.push(value).is_ok(), "the caller checked for space");
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::ring::ring;
    use quorate_core::limits::NODES_MAX;

    #[test]
    fn native_clients_have_a_byte_limit_that_counts_only_queued_frames() {
        let ((mut tx, mut rx), mut waiting) = (ring(4), Waiting::default());
        let frame = |peer| {
            let frame = vec![0; CLIENT_BYTES_MAX].into();
            Incoming::Frame { peer: NodeId(peer), link: LinkId(1), frame }
        };
        let (member, client) = (1, NODES_MAX as u8 + 1);
        for _ in 0..100 {
            pass(&mut tx, &mut waiting, frame(member));
            assert!(waiting.has_space(&mut tx, NodeId(client)), "a member does not use a client's quota");
            rx.pop().expect("it was passed on");
        }
        pass(&mut tx, &mut waiting, frame(client));
        assert_eq!([member, client].map(|peer| waiting.has_space(&mut tx, NodeId(peer))), [true, false]);
        assert_eq!([&waiting.all, &waiting.from_clients].map(Load::remembered), [1, 1]);
    }
}
