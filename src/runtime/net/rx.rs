//! [`Rx`]: dials and accepts connections, runs handshakes, receives frames, and announces links to the other
//! agents.
//!
//! In each pair of nodes the one with the higher id dials, so there is one connection per pair and no tie to
//! break. A newly authenticated connection replaces an older one to the same peer, because the peer may have
//! noticed the loss of the old one before this node.
//!
//! `open`, `seal` and `tx` see a link's events in the same order: up, frames, down. The socket is closed only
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

/// Connections whose other end has not proved to be anyone. A further one displaces one of them (`unauthenticated`).
const UNAUTHENTICATED_MAX: usize = 64;
/// Handshakes that one turn moves on: each costs up to a quarter of a millisecond of arithmetic.
const TURN_HANDSHAKES_MAX: usize = 4;
/// Frames of one link that one turn hands on.
const TURN_FRAMES_MAX: usize = 64;
/// How long a refusal may take to leave.
const FAREWELL: Duration = Duration::from_secs(1);
/// Accepting goes on after this long when it failed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Why a peer has no link for a while.
const BLOCKED: &str = "the peer flooded this node and is blocked for a few seconds";

/// What an operator may choose.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `host:port`, or a path; none for who only dials.
    pub listen: Option<String>,
    /// First pause before dialling again.
    pub reconnect_min: Duration,
    /// Longest pause before dialling again.
    pub reconnect_max: Duration,
    /// A handshake that takes longer ends.
    pub handshake_max: Duration,
    /// A link over which nothing came for this long ends: several keep-alives of the peer.
    pub silence_max: Duration,
}

/// A peer as this node reaches it.
#[derive(Clone, Debug)]
pub struct PeerAddress {
    /// `host:port`, or a path.
    pub address: String,
    /// The counters that this node's agents share about the peer.
    pub peer_counters: PeerCounters,
}

/// Whom the receiver tells what.
pub struct Rings {
    /// Carries received frames and link changes to `open`.
    pub open: Producer<Incoming>,
    /// Carries link changes to `seal`.
    pub seal: Producer<SealLink>,
    /// Carries link changes to `tx`.
    pub tx: Producer<SendLink>,
    /// What operators want to hear. Full: dropped and counted.
    pub events: Producer<LinkEvent>,
}

/// Makes and takes connections, and receives.
pub struct Rx {
    settings: Settings,
    identity: Identity,
    incarnations: Incarnations,
    entropy: Box<dyn Entropy>,
    prng: Prng,
    rings: Rings,
    /// The number of bytes queued for `open`.
    load: turn::Waiting,
    slot: u8,
    listener: Option<Fd>,
    /// Of a node with several shards.
    port: Option<SharedPort>,
    /// Accepting ended and goes on then.
    accept_at: Option<Instant>,
    /// By a number that rises and is the link's id too. Oldest first.
    connections: SortedMap<u64, Connection>,
    last_connection: u64,
    peers: SortedMap<NodeId, Peer>,
    /// Connections whose handshake has something to look at.
    shaking: VecDeque<u64>,
    /// Links that have brought frames which were not handed on yet: in most turns few of them, and to look at each costs a cache miss.
    waiting: Vec<u64>,
    announcements: VecDeque<Announcement>,
    /// No deadline is before it.
    due: Instant,
    /// The last reason for which a stranger was turned away.
    last_refusal: String,
    refused_keys: unauthenticated::RefusedKeys,
    /// Tracks the current membership, in a group whose members can change.
    following: Option<Following>,
    /// Of a member; a native client has none.
    continuity: Option<Continuity>,
    shards: Shards,
    /// Whether a group of the node tolerates Byzantine members now, although group 1 may not.
    has_byzantine_group: Box<dyn Fn() -> bool + Send>,
    /// The address to dial in place of a peer's own.
    redirects: Redirect,
    notice: Option<RefusalNotice>,
    alternatives: addresses::Alternatives,
    /// The feature level that all links were checked against.
    level_checked: u64,
    /// Peers that have shown that this node has lost durable state.
    contradicted_by: NodeSet,
    rejections: rejections::Rejections,
    failure: Option<String>,
    counters: Counters,
}

struct Peer {
    address: String,
    peer_counters: PeerCounters,
    /// This node makes the connection.
    dials: bool,
    dialling: bool,
    /// When to dial. Running while there is neither a connection nor an attempt, for peers that this node dials.
    dial_at: Option<Instant>,
    backoff: Backoff,
    /// Its link, or the connection that was dialled to become one.
    connection: Option<u64>,
    /// The last reason for which there was no link; told once.
    refused: String,
    /// Where its last link came from.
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
    fn blocked_until(&self) -> Instant {
        Instant(self.peer_counters.blocked_until.get())
    }
    /// Its link, if another agent has found that it is beyond use, and why.
    fn beyond_use(&self, now: Instant) -> Option<(u64, &'static str)> {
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

/// What waits for room in the rings; each keeps its place in the order.
enum Announcement {
    Up { peer: NodeId, link: LinkId },
    Frame { peer: NodeId, link: LinkId, frame: Bytes },
    Down { peer: NodeId, link: LinkId, fd: Fd },
}

/// What has been done so far.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct Counters {
    /// Peer links established.
    pub links: u64,
    /// Peer links closed.
    pub ended: u64,
    /// Connections taken in.
    pub accepted: u64,
    /// Attempts to connect.
    pub dialled: u64,
    /// Handshakes that came to nothing, on either side.
    pub refused: u64,
    /// Strangers hung up on because too many of them were there.
    pub evicted: u64,
    /// Bytes received over links.
    pub bytes: u64,
    /// Whole frames handed on.
    pub frames: u64,
    /// Times that a link was not read from because its frames waited.
    pub held_back: u64,
    /// Events that nobody took.
    pub events_dropped: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    Accept = 0,
    Connect = 1,
    Receive = 2,
    Send = 3,
}

impl Rx {
    /// An agent that reaches `peers`, which must be those of `identity`.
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
            shaking: VecDeque::new(),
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
    /// Checks in every handshake that this member has lost nothing, and that the peer supports the feature level.
    pub fn checking(mut self, continuity: Continuity) -> Rx {
        self.continuity = Some(continuity);
        self
    }
    /// While `has_byzantine_group` holds, one peer's claim of a rollback does not stop this node.
    #[must_use]
    pub fn distrusting(self, has_byzantine_group: impl Fn() -> bool + Send + 'static) -> Rx {
        Rx { has_byzantine_group: Box::new(has_byzantine_group), ..self }
    }
    /// The same for addresses that are not known yet.
    #[must_use]
    pub fn redirecting(self, redirects: Redirect) -> Rx {
        Rx { redirects, ..self }
    }
    /// Sends `notice` after each refusal of a node that is not a member.
    #[must_use]
    pub fn refusing_with(self, notice: Option<RefusalNotice>) -> Rx {
        Rx { notice, ..self }
    }
    /// What has been done so far.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    fn token(&self, kind: Kind, value: u64) -> Token {
        Token { agent: self.slot, value: (kind as u64) << 56 | value }
    }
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
        let mut done = self.follow_membership(driver) + self.take_passed(driver) + self.shake_hands(driver);
        done += self.heed_level(driver) + self.poll_peer_counters(driver) + self.tick(driver);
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

/// Gives the address to dial in place of a peer's own.
pub type Redirect = Box<dyn Fn(&str) -> Option<String> + Send>;
/// Appends bytes to the refusal of a node that is not a member, given this node's key.
pub type RefusalNotice = Box<dyn FnMut(&quorate_core::crypto::SecretKey, &mut Vec<u8>) + Send>;
