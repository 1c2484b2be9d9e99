//! [`Tx`]: sends authenticated frames to peers. Each link (an authenticated connection) has at most one send outstanding, and the next send carries the frames queued meanwhile.

use super::queue::Queue;
use crate::io::{Agent, Completion, Driver, Fd, Op, Outcome, Token};
use crate::meter::{Metered, Report};
use bytes::Bytes;
use quorate_core::base::ring::Consumer;
use quorate_core::base::{Instant, NodeId, SortedMap};
use quorate_core::wire::hop::{LinkId, PeerCounters, SealedFrame, SendLink};
use std::collections::BTreeMap;
use std::time::Duration;

/// The agent that sends frames to peers. If a send fails or stalls, it gives the link up and sets the peer's
/// shared counter `stalled`, which tells the receiver (`rx`) to close the link.
pub struct Tx {
    /// A send that takes longer than this ends its link.
    stall_max: Duration,
    frames: Consumer<SealedFrame>,
    links: Consumer<SendLink>,
    /// The counters shared with the other agents, for every possible peer.
    peer_counters: BTreeMap<NodeId, PeerCounters>,
    /// The peers that have or once had a link.
    peers: SortedMap<NodeId, Peer>,
    /// This agent's index on its thread. I/O tokens carry it, so that completions come back to this agent.
    slot: u8,
    counters: Counters,
}

#[derive(Default)]
struct Peer {
    peer_counters: PeerCounters,
    link: Option<Link>,
    /// An empty vector, kept to reuse its capacity. The driver holds at most one such vector per peer.
    spare: Vec<Bytes>,
}

struct Link {
    id: LinkId,
    fd: Fd,
    queue: Queue,
    sending: Option<Sending>,
    /// Set once sending has stopped. The receiver (`rx`) has been told and will close the link.
    given_up: bool,
}

/// The outstanding send.
struct Sending {
    bytes: usize,
    since: Instant,
}

#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub(crate) struct Counters {
    /// Sends handed to the driver.
    pub sends: u64,
    /// Frames queued for sending.
    pub frames: u64,
    /// Bytes sent to peers.
    pub bytes: u64,
    /// Bytes discarded because their link closed.
    pub discarded_bytes: u64,
    /// Sends that failed or took longer than `stall_max`.
    pub failures: u64,
}

impl Tx {
    /// Creates the agent. `frames` comes from the `seal` agent, and `links` reports which links are up.
    pub fn new(
        stall_max: Duration,
        frames: Consumer<SealedFrame>,
        links: Consumer<SendLink>,
        peer_counters: BTreeMap<NodeId, PeerCounters>,
    ) -> Tx {
        let peers = SortedMap::new();
        Tx { stall_max, frames, links, peer_counters, peers, slot: 0, counters: Counters::default() }
    }

    /// Applies the pending link changes, and returns their number.
    fn take_links(&mut self) -> usize {
        let mut done = 0;
        while let Some(change) = self.links.pop() {
            done += 1;
            let (SendLink::Up { peer, .. } | SendLink::Down { peer, .. }) = change;
            let Some(peer_counters) = self.peer_counters.get(&peer) else { continue };
            let fresh = || Peer { peer_counters: peer_counters.clone(), ..Peer::default() };
            let peer = self.peers.entry(peer).or_insert_with(fresh);
            match change {
                SendLink::Up { link, socket, .. } => {
                    self.counters.discarded_bytes += peer.drop_link();
                    let queue = Queue::default();
                    peer.link =
                        Some(Link { id: link, fd: Fd(socket), queue, sending: None, given_up: false });
                }
                SendLink::Down { link, .. } => {
                    if peer.link.as_ref().is_some_and(|known| known.id == link) {
                        self.counters.discarded_bytes += peer.drop_link();
                    }
                }
            }
        }
        done
    }

    /// Moves the pending frames to the queues of their links, and returns their number. The shared counter
    /// `left` counts the bytes that have left this agent, whether sent or discarded.
    fn take_frames(&mut self) -> usize {
        let mut done = 0;
        while let Some(frame) = self.frames.pop() {
            done += 1;
            let link = self.peers.get_mut(&frame.peer).and_then(|peer| peer.link.as_mut());
            match link {
                Some(link) if link.id == frame.link && !link.given_up => {
                    link.queue.push(frame.priority, frame.sealed);
                    self.counters.frames += 1;
                }
                // The frame was authenticated with the keys of a link that is gone.
                _ => {
                    self.peer_counters[&frame.peer].left.add(frame.sealed.bytes as u64);
                    self.counters.discarded_bytes += frame.sealed.bytes as u64;
                }
            }
        }
        done
    }

    /// Starts a send on each idle link that has frames, and gives up the links whose send has stalled.
    /// Returns the number of links affected.
    fn send(&mut self, driver: &mut dyn Driver) -> usize {
        let (now, mut done) = (driver.now(), 0);
        for (id, peer) in &mut self.peers {
            let Some(link) = &mut peer.link else { continue };
            match &link.sending {
                None if !link.queue.is_empty() => {
                    let mut parts = std::mem::take(&mut peer.spare);
                    let bytes = link.queue.take(&mut parts);
                    link.sending = Some(Sending { bytes, since: now });
                    let token = Token { agent: self.slot, value: token_value(*id, link.id) };
                    driver.submit(Op::Send { fd: link.fd, parts }, token);
                    self.counters.sends += 1;
                    done += 1;
                }
                Some(sending) if sending.since.after(self.stall_max) <= now && !link.given_up => {
                    self.counters.failures += 1;
                    peer.give_up();
                    done += 1;
                }
                _ => {}
            }
        }
        done
    }
}

impl Peer {
    /// Drops the link and its unsent frames. Returns the number of bytes dropped.
    fn drop_link(&mut self) -> u64 {
        let Some(link) = self.link.take() else { return 0 };
        let bytes = link.queue.bytes() + link.sending.map_or(0, |sending| sending.bytes);
        self.peer_counters.left.add(bytes as u64);
        bytes as u64
    }
    /// Stops sending on the link, and asks the receiver (`rx`) to close it.
    fn give_up(&mut self) {
        if let Some(link) = &mut self.link {
            link.given_up = true;
            self.peer_counters.stalled.set(link.id.0);
        }
    }
}

/// Packs the peer and the link id into one token, so that a completion for an older link can be recognized.
fn token_value(peer: NodeId, link: LinkId) -> u64 {
    u64::from(peer.0) | link.0 << 8
}

impl Agent for Tx {
    fn name(&self) -> &'static str {
        "tx"
    }
    fn start(&mut self, slot: u8, _driver: &mut dyn Driver) -> std::io::Result<()> {
        self.slot = slot;
        Ok(())
    }
    fn complete(&mut self, completion: Completion, _driver: &mut dyn Driver) {
        let peer = NodeId(completion.token.value as u8);
        let Some(peer) = self.peers.get_mut(&peer) else { return };
        let link = LinkId(completion.token.value >> 8);
        let current = peer.link.as_mut().filter(|known| known.id == link);
        match completion.outcome {
            Outcome::Sent { bytes, mut parts } => {
                parts.clear();
                peer.spare = parts;
                self.counters.bytes += bytes as u64;
                // The bytes of an older link were counted when that link was dropped.
                if let Some(sending) = current.and_then(|link| link.sending.take()) {
                    peer.peer_counters.left.add(sending.bytes as u64);
                }
            }
            _ if current.is_some() => {
                self.counters.failures += 1;
                peer.give_up();
            }
            _ => {}
        }
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        // Link changes come first, so that nothing is sent over a link that is about to be closed.
        self.take_links() + self.take_frames() + self.send(driver)
    }
    fn deadline(&self) -> Option<Instant> {
        let links = self.peers.values().filter_map(|peer| peer.link.as_ref());
        let sending = links.filter(|link| !link.given_up).filter_map(|link| link.sending.as_ref());
        sending.map(|sending| sending.since.after(self.stall_max)).min()
    }
}
impl Metered for Tx {
    fn report(&self, to: &mut dyn Report) {
        let Counters { sends, frames, bytes, discarded_bytes, failures } = self.counters;
        to.counter("quorate_peer_sends_total", "Send operations submitted to the kernel.", &[], sends);
        to.counter("quorate_peer_frames_sent_total", "Frames submitted to the kernel.", &[], frames);
        to.counter("quorate_peer_sent_bytes_total", "Bytes sent to peers.", &[], bytes);
        let help = "Bytes discarded because their link closed.";
        to.counter("quorate_peer_discarded_bytes_total", help, &[], discarded_bytes);
        let help = "Sends that failed or timed out.";
        to.counter("quorate_peer_send_failures_total", help, &[], failures);
    }
}
