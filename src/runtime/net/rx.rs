//! [`Rx`]: the agent that dials and accepts connections, runs handshakes, receives frames, and announces links (authenticated connections) to the other agents. An agent is a task that does a bounded amount of work in each turn, which is one call from its thread's event loop.
//!
//! In each pair of nodes the one with the higher id dials, so there is one connection per pair and no tie to
//! break. A newly authenticated connection replaces an older one to the same peer, because the peer may have
//! noticed the loss of the old one before this node.
//!
//! The agents `open` (which verifies incoming frames), `seal` (which authenticates outgoing ones) and `tx`
//! (which sends them) see a link's events in the same order: up, frames, down. The socket is closed only
//! after `tx` has been told, so nothing is sent on a descriptor that has been reused. An agent that finds a
//! link unusable reports it through a shared counter.

mod addresses;
mod closing;
mod connections;
mod handshakes;
mod membership;
mod rejections;
mod shards;
mod turn;
mod unauthenticated;

pub use addresses::Addresses;
pub use membership::Following;

use super::backoff::Backoff;
use super::connection::{Connection, Stage};
use super::continuity::{Continuity, Shards};
use super::handshake::{Identity, Incarnations};
use crate::io::driver::listen_for;
use crate::io::port::SharedPort;
use crate::io::unauthenticated::Source;
use crate::io::{Agent, Completion, Driver, Entropy, Fd, Op, Outcome, Token};
use crate::meter::{Metered, Report};
use bytes::Bytes;
use quorate_core::base::ring::Producer;
use quorate_core::base::{Instant, NodeId, NodeSet, Prng, SortedMap};
use quorate_core::wire::hop::{Incoming, LinkEvent, LinkId, PeerCounters, SealLink, SendLink};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

/// The maximum number of unauthenticated connections. Beyond it, a new connection displaces an older one,
/// which the module `unauthenticated` chooses.
const UNAUTHENTICATED_MAX: usize = 64;
/// The maximum number of handshakes that one turn advances. Each costs up to a quarter of a millisecond of
/// cryptography.
const TURN_HANDSHAKES_MAX: usize = 4;
/// The maximum number of frames per link that one turn passes on.
const TURN_FRAMES_MAX: usize = 64;
/// How long a connection stays open to send a refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before accepting again after an accept has failed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The reason that is reported while a peer is blocked.
const BLOCKED: &str = "the peer flooded this node and is blocked for a few seconds";

/// The configurable network settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address to listen on: `host:port` or a socket path. `None` for a node that only dials.
    pub listen: Option<String>,
    /// First pause before dialling again.
    pub reconnect_min: Duration,
    /// Longest pause before dialling again.
    pub reconnect_max: Duration,
    /// The timeout of a handshake.
    pub handshake_max: Duration,
    /// A link on which nothing arrives for this long is closed. It spans several of the peer's keep-alives.
    pub silence_max: Duration,
}

/// A peer's address and shared counters.
#[derive(Clone, Debug)]
pub struct PeerAddress {
    /// `host:port`, or a path.
    pub address: String,
    /// The counters that this node's agents share about the peer.
    pub peer_counters: PeerCounters,
}

/// The rings (bounded queues) to the other agents.
pub struct Rings {
    /// Carries received frames and link changes to `open`.
    pub open: Producer<Incoming>,
    /// Carries link changes to `seal`.
    pub seal: Producer<SealLink>,
    /// Carries link changes to `tx`.
    pub tx: Producer<SendLink>,
    /// Carries link events for operators. When it is full, events are dropped and counted.
    pub events: Producer<LinkEvent>,
}

/// The agent that makes and accepts connections, and receives frames.
pub struct Rx {
    settings: Settings,
    identity: Identity,
    /// The latest incarnation (one run of a process) of each peer that has completed a handshake.
    incarnations: Incarnations,
    entropy: Box<dyn Entropy>,
    prng: Prng,
    rings: Rings,
    /// The number of bytes queued for `open`.
    load: turn::Waiting,
    /// This agent's index on its thread. I/O tokens carry it, so that completions come back to this agent.
    slot: u8,
    listener: Option<Fd>,
    /// The listening port that the shards share, on a node with several shards.
    port: Option<SharedPort>,
    /// When to accept again, after an accept has ended.
    accept_at: Option<Instant>,
    /// The connections by id, oldest first. Ids increase, and a link has the id of its connection.
    connections: SortedMap<u64, Connection>,
    /// The id of the newest connection.
    last_connection: u64,
    peers: SortedMap<NodeId, Peer>,
    /// The connections whose handshake has unprocessed bytes.
    handshaking: VecDeque<u64>,
    /// The links that have frames to pass on. In most turns they are few, and checking every link would cost
    /// a cache miss each.
    waiting: Vec<u64>,
    announcements: VecDeque<Announcement>,
    /// A lower bound on all of this agent's deadlines.
    due: Instant,
    /// The last reason for which an unauthenticated connection was refused.
    last_refusal: String,
    /// During a key rotation, which of this node's two keys each dialer has refused.
    refused_keys: unauthenticated::RefusedKeys,
    /// Tracks the current membership, in a group whose members can change.
    following: Option<Following>,
    /// This node's own state, against which handshakes check whether its disk was rolled back. A native
    /// client has none.
    continuity: Option<Continuity>,
    /// The same state for all shards of this node, because one handshake checks all of them.
    shards: Shards,
    /// Whether a group of the node tolerates Byzantine members now, although group 1 may not.
    has_byzantine_group: Box<dyn Fn() -> bool + Send>,
    /// Gives the address to dial in place of a peer's configured one.
    redirects: Redirect,
    /// Appends extra bytes to the refusal of a node that is not a member.
    notice: Option<RefusalNotice>,
    /// Further addresses to try for peers that may have moved.
    alternatives: addresses::Alternatives,
    /// The feature level that all links were checked against.
    level_checked: u64,
    /// Peers that have shown that this node has lost durable state.
    contradicted_by: NodeSet,
    /// On a native client, the nodes' refusals, which decide when the client must exit.
    rejections: rejections::Rejections,
    /// Set when the process must stop, with the reason.
    failure: Option<String>,
    counters: Counters,
}

struct Peer {
    address: String,
    peer_counters: PeerCounters,
    /// Whether this node is the one that dials.
    dials: bool,
    /// Whether a connection attempt is in progress.
    dialling: bool,
    /// When to dial next. Set for a peer that this node dials, while there is neither a connection nor an
    /// attempt.
    dial_at: Option<Instant>,
    backoff: Backoff,
    /// The id of the peer's link, or of the dialled connection that is still in its handshake.
    connection: Option<u64>,
    /// The last reason for which the link could not be established. A repeated reason is reported only once.
    refused: String,
    /// The network address from which the peer's last link came.
    source: Source,
}

impl Peer {
    fn new(dials: bool, PeerAddress { address, peer_counters }: PeerAddress, settings: &Settings) -> Peer {
        Peer {
            address,
            peer_counters,
            dials,
            dialling: false,
            dial_at: dials.then_some(Instant::ZERO),
            backoff: Backoff::new(settings.reconnect_min, settings.reconnect_max),
            connection: None,
            refused: String::new(),
            source: None,
        }
    }
    /// The time until which the peer is refused because it flooded this node.
    fn blocked_until(&self) -> Instant {
        Instant(self.peer_counters.blocked_until.get())
    }
    /// The id of the peer's link and the reason, if another agent has found the link unusable.
    fn unusable_link(&self, now: Instant) -> Option<(u64, &'static str)> {
        let id = self.connection?;
        if self.peer_counters.refused.get() == id {
            Some((id, "received a frame that is unauthenticated, out of order or malformed"))
        } else if self.peer_counters.stalled.get() == id {
            Some((id, "sending on the link failed"))
        } else if now < self.blocked_until() {
            Some((id, BLOCKED))
        } else {
            None
        }
    }
}

/// A link event or frame that waits for space in the rings. They are delivered in order.
enum Announcement {
    Up { peer: NodeId, link: LinkId },
    Frame { peer: NodeId, link: LinkId, frame: Bytes },
    Down { peer: NodeId, link: LinkId, fd: Fd },
}

/// The receiver's counters for metrics.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct Counters {
    /// Peer links established.
    pub links: u64,
    /// Peer links closed.
    pub ended: u64,
    /// Connections accepted.
    pub accepted: u64,
    /// Attempts to connect.
    pub dialled: u64,
    /// Handshakes that failed, on either side.
    pub refused: u64,
    /// Unauthenticated connections closed because there were too many.
    pub evicted: u64,
    /// Bytes received over links.
    pub bytes: u64,
    /// Complete frames passed on.
    pub frames: u64,
    /// Times that reading from a link was paused because too many of its frames were waiting.
    pub held_back: u64,
    /// Link events dropped because their ring was full.
    pub events_dropped: u64,
}

/// The kind of an I/O operation. It is stored in the top byte of the operation's token.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    Accept = 0,
    Connect = 1,
    Receive = 2,
    Send = 3,
}

impl Rx {
    /// Creates the agent. `peers` must have the same ids as `identity.peers`.
    pub fn new(
        settings: Settings,
        identity: Identity,
        peers: BTreeMap<NodeId, PeerAddress>,
        mut entropy: Box<dyn Entropy>,
        rings: Rings,
    ) -> Rx {
        assert!(peers.keys().eq(identity.peers.keys()));
        let peer = |(id, peer)| (id, Peer::new(id < identity.node, peer, &settings));
        let peers = peers.into_iter().map(peer).collect();
        Rx {
            prng: Prng::from_seed(entropy.seed()),
            settings,
            identity,
            incarnations: Incarnations::new(),
            entropy,
            rings,
            load: turn::Waiting::default(),
            slot: 0,
            listener: None,
            port: None,
            accept_at: None,
            connections: SortedMap::new(),
            last_connection: 0,
            peers,
            handshaking: VecDeque::new(),
            waiting: Vec::new(),
            announcements: VecDeque::new(),
            due: Instant::ZERO,
            last_refusal: String::new(),
            refused_keys: Default::default(),
            following: None,
            continuity: None,
            shards: Shards::default(),
            has_byzantine_group: Box::new(|| false),
            redirects: Box::new(|_| None),
            notice: None,
            alternatives: Default::default(),
            level_checked: 0,
            contradicted_by: NodeSet::default(),
            rejections: Default::default(),
            failure: None,
            counters: Counters::default(),
        }
    }
    /// Checks in every handshake that this member has lost no durable state, and that the peer supports the
    /// feature level.
    pub fn checking(mut self, continuity: Continuity) -> Rx {
        self.continuity = Some(continuity);
        self
    }
    /// While `has_byzantine_group` returns true, a single peer's claim that this node has lost durable state
    /// does not stop this node.
    #[must_use]
    pub fn distrusting(self, has_byzantine_group: impl Fn() -> bool + Send + 'static) -> Rx {
        Rx { has_byzantine_group: Box::new(has_byzantine_group), ..self }
    }
    /// Dials the address that `redirects` gives for a peer's address, including addresses that become known
    /// later.
    #[must_use]
    pub fn redirecting(self, redirects: Redirect) -> Rx {
        Rx { redirects, ..self }
    }
    /// Sends `notice` after each refusal of a node that is not a member.
    #[must_use]
    pub fn refusing_with(self, notice: Option<RefusalNotice>) -> Rx {
        Rx { notice, ..self }
    }
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Builds the token of an I/O operation. `value` is a connection's id, or a peer's id for `Connect`.
    fn token(&self, kind: Kind, value: u64) -> Token {
        Token { agent: self.slot, value: (kind as u64) << 56 | value }
    }
    /// Makes sure that the agent checks its deadlines no later than `at`.
    fn due_by(&mut self, at: Instant) {
        self.due = self.due.min(at);
    }
}

impl Agent for Rx {
    fn name(&self) -> &'static str {
        "rx"
    }
    fn start(&mut self, slot: u8, driver: &mut dyn Driver) -> io::Result<()> {
        self.slot = slot;
        let Some(address) = self.settings.listen.as_ref().filter(|_| self.shard() == 0) else {
            return Ok(());
        };
        let listener = listen_for("peers", address, driver)?;
        self.listener = Some(listener);
        driver.submit(Op::Accept { listener }, self.token(Kind::Accept, 0));
        Ok(())
    }
    fn complete(&mut self, completion: Completion, driver: &mut dyn Driver) {
        let Completion { token: Token { value, .. }, outcome, last } = completion;
        let (kind, id) = (value >> 56, value & ((1 << 56) - 1));
        if kind == Kind::Accept as u64 {
            if let Outcome::Accepted(fd) = outcome {
                self.counters.accepted += 1;
                self.admit(fd, driver);
            }
            if last {
                let at = driver.now().after(ACCEPT_PAUSE);
                self.accept_at = Some(at);
                self.due_by(at);
            }
        } else if kind == Kind::Connect as u64 {
            match outcome {
                Outcome::Connected(fd) => self.dialled(NodeId(id as u8), fd, driver),
                Outcome::Failed { error, .. } => self.dial_failed(NodeId(id as u8), &error, driver.now()),
                _ => unreachable!("connecting ends in a connection or fails"),
            }
        } else if kind == Kind::Receive as u64 {
            let mut taken = Ok(());
            if let Outcome::Received { buffer, len } = outcome {
                let now = driver.now();
                taken = self.received(id, driver.received(buffer, len), now);
                driver.recycle(buffer);
            }
            match taken {
                Err(why) => self.end(id, &why, driver),
                Ok(()) if last => self.receive_over(id, &outcome, driver),
                Ok(()) => self.hold_back(id, driver),
            }
        } else {
            let Some(connection) = self.connections.get_mut(&id) else { return };
            connection.sending = false;
            match outcome {
                Outcome::Failed { error, .. } => self.end(id, &format!("sending failed: {error}"), driver),
                _ => self.flush(id, driver),
            }
        }
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        let mut done =
            self.follow_membership(driver) + self.take_passed(driver) + self.advance_handshakes(driver);
        done += self.close_outdated_links(driver) + self.poll_peer_counters(driver) + self.tick(driver);
        done += self.announce(driver);
        if self.announcements.is_empty() {
            done += self.hand_over(driver);
        }
        done
    }
    fn deadline(&self) -> Option<Instant> {
        (self.due != Instant(u64::MAX)).then_some(self.due)
    }
    fn failure(&self) -> Option<String> {
        self.failure.clone()
    }
}
impl Metered for Rx {
    fn report(&self, to: &mut dyn Report) {
        let c = self.counters;
        for (name, help, value) in [
            ("quorate_peer_links_total", "Peer links established.", c.links),
            ("quorate_peer_links_ended_total", "Peer links closed.", c.ended),
            ("quorate_peer_accepted_total", "Connections accepted on the peer port.", c.accepted),
            ("quorate_peer_dialled_total", "Attempts to connect to a peer.", c.dialled),
            ("quorate_peer_handshakes_refused_total", "Handshakes that failed.", c.refused),
            (
                "quorate_peer_strangers_evicted_total",
                "Unauthenticated connections closed to admit newer ones.",
                c.evicted,
            ),
            ("quorate_peer_link_bytes_total", "Bytes received over links.", c.bytes),
            ("quorate_peer_frames_received_total", "Complete frames received.", c.frames),
            (
                "quorate_peer_held_back_total",
                "Times that backpressure paused reading from a link.",
                c.held_back,
            ),
            (
                "quorate_peer_events_dropped_total",
                "Link events dropped because the queue was full.",
                c.events_dropped,
            ),
        ] {
            to.counter(name, help, &[], value);
        }
        for (id, peer) in &self.peers {
            let linked = peer.connection.and_then(|id| self.connections.get(&id));
            let up = linked.is_some_and(|c| matches!(c.stage, Stage::Linked(_)));
            to.gauge(
                "quorate_peer_up",
                "1 while the link to the peer is up.",
                &[("peer", &id.to_string())],
                up.into(),
            );
        }
    }
}

/// Gives the address to dial in place of a peer's configured one.
pub type Redirect = Box<dyn Fn(&str) -> Option<String> + Send>;
/// Appends bytes to the refusal of a node that is not a member, given this node's key.
pub type RefusalNotice = Box<dyn FnMut(&quorate_core::crypto::SecretKey, &mut Vec<u8>) + Send>;
