//! [`Open`]: the agent that verifies ("opens") incoming frames and hands their messages to the replica. A *frame* is a batch of messages under one MAC, and a *link* is one connection to a peer. An *agent* is a pipeline stage, which does a bounded amount of work in each *turn*.

use super::{PEERS_MAX, SignatureVerifier};
use crate::io::agent::FULL_PAUSE;
use crate::io::{Agent, Driver};
use crate::meter::{Metered, Report};
use bytes::Bytes;
use quorate_consensus::task::Task;
use quorate_core::base::ring::{Consumer, Load, Producer};
use quorate_core::base::{Instant, NodeId};
use quorate_core::limits::INCOMING_BYTES_MAX;
use quorate_core::wire::Opened;
use quorate_core::wire::frame::FrameError;
use quorate_core::wire::hop::{Incoming, LinkId, PeerCounters};
use quorate_core::wire::opener::Opener;
use std::collections::BTreeMap;

/// The maximum bytes of frames that one turn opens. Hashing them takes about a tenth of a millisecond.
const TURN_BYTES_MAX: usize = 1 << 20;
/// The maximum number of frames that one turn opens.
const TURN_FRAMES_MAX: usize = 256;
/// A turn ends after this many signatures, or about half a millisecond, so that the replica gets the verified
/// messages soon.
const TURN_SIGNATURES_MAX: usize = 16;

/// Opens frames. A link that delivers an invalid frame is abandoned, and the shared counter `refused` tells
/// the receiver to close it.
pub struct Open {
    incoming: Consumer<Incoming>,
    out: Producer<Opened>,
    /// Tracks how many bytes are queued in `out`.
    load: Load,
    peer_counters: BTreeMap<NodeId, PeerCounters>,
    links: [Option<Link>; PEERS_MAX],
    /// Verifies signatures, if this agent runs on another CPU core than the replica.
    verifier: Option<SignatureVerifier>,
    /// The consensus cores' expensive computations and the ring for their results, if this agent runs on
    /// another CPU core than the replica.
    tasks: Option<(Consumer<Task>, Producer<Task>)>,
    /// The number of those computations that have run.
    computed: u64,
    /// The messages of one frame that did not fit into `out` or into the turn. While there are any, no frame
    /// is taken, so the receiver eventually stops reading too.
    waiting: Vec<Opened>,
    /// The size of that frame, whose memory its bodies share.
    frame_bytes: usize,
    /// When to retry. The consumer that frees space in `out` may not wake this agent.
    again_at: Option<Instant>,
    counters: Counters,
}

struct Link {
    id: LinkId,
    /// The link's receiving keys and frame counters.
    opener: Opener,
}

/// The agent's statistics.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct Counters {
    /// Frames opened.
    pub frames: u64,
    /// The total size of those frames, in bytes.
    pub bytes: u64,
    /// Messages handed to the replica.
    pub messages: u64,
    /// Valid signatures in those messages.
    pub signatures: u64,
    /// Frames with an invalid MAC.
    pub forged: u64,
    /// Frames that were repeated, missing or reordered.
    pub disordered: u64,
    /// Frames that were authentic but malformed, and data that was no frame at all.
    pub malformed: u64,
}

impl Open {
    /// Creates the agent between the network's receiver and the replica.
    pub fn new(
        incoming: Consumer<Incoming>,
        out: Producer<Opened>,
        peer_counters: BTreeMap<NodeId, PeerCounters>,
    ) -> Open {
        assert!(peer_counters.keys().all(|peer| usize::from(peer.0) < PEERS_MAX));
        Open {
            incoming,
            out,
            load: Load::default(),
            peer_counters,
            links: [const { None }; PEERS_MAX],
            verifier: None,
            tasks: None,
            computed: 0,
            waiting: Vec::new(),
            frame_bytes: 0,
            again_at: None,
            counters: Counters::default(),
        }
    }
    /// Checks signatures too, so that the replica need not.
    #[must_use]
    pub fn with_verifier(mut self, verifier: Option<SignatureVerifier>) -> Open {
        self.verifier = verifier;
        self
    }
    /// Makes this agent also run the expensive computations of the replica's consensus cores, in order.
    #[must_use]
    pub fn computing(mut self, tasks: Consumer<Task>, results: Producer<Task>) -> Open {
        self.tasks = Some((tasks, results));
        self
    }
    pub fn counters(&self) -> Counters {
        self.counters
    }
    /// Does one bounded turn of work and returns how much was done.
    pub fn turn(&mut self) -> usize {
        let mut signatures = 0;
        let mut done = self.flush(&mut signatures);
        let (mut frames, mut bytes) = (0, 0);
        let bytes_max = if self.load.bytes(&mut self.out) < INCOMING_BYTES_MAX { TURN_BYTES_MAX } else { 0 };
        while self.waiting.is_empty() && frames < TURN_FRAMES_MAX && bytes < bytes_max {
            let Some(incoming) = self.incoming.pop() else { break };
            done += 1;
            match incoming {
                Incoming::Up { peer, link, keys } => {
                    self.links[usize::from(peer.0)] =
                        Some(Link { id: link, opener: Opener::new(peer, keys) });
                }
                Incoming::Down { peer, link } => self.forget(peer, link),
                Incoming::Frame { peer, link, frame } => {
                    frames += 1;
                    bytes += frame.len();
                    self.open(peer, link, frame);
                    self.flush(&mut signatures);
                }
            }
        }
        done + self.compute()
    }

    /// Runs at most one task, because a task can take milliseconds and frames wait meanwhile.
    fn compute(&mut self) -> usize {
        let Some((tasks, results)) = &mut self.tasks else { return 0 };
        let Some(mut task) = (results.space() != 0).then(|| tasks.pop()).flatten() else { return 0 };
        task.run();
        assert!(results.push(task).is_ok(), "the ring had space");
        self.computed += 1;
        1
    }

    fn open(&mut self, peer: NodeId, link: LinkId, frame: Bytes) {
        let known = self.links[usize::from(peer.0)].as_mut().filter(|known| known.id == link);
        // Drop the frames that follow an invalid one, because their link has been abandoned.
        let Some(known) = known else { return };
        match known.opener.open(frame, &mut self.waiting) {
            Ok(header) => {
                self.counters.frames += 1;
                self.counters.bytes += header.length as u64;
                self.frame_bytes = header.length;
                self.waiting.reverse();
            }
            Err(error) => {
                match error {
                    FrameError::Mac => self.counters.forged += 1,
                    FrameError::Counter { .. } => self.counters.disordered += 1,
                    _ => self.counters.malformed += 1,
                }
                self.forget(peer, link);
                if let Some(peer_counters) = self.peer_counters.get(&peer) {
                    peer_counters.refused.set(link.0);
                }
            }
        }
    }
    fn forget(&mut self, peer: NodeId, link: LinkId) {
        let place = &mut self.links[usize::from(peer.0)];
        if place.as_ref().is_some_and(|known| known.id == link) {
            *place = None;
        }
    }
    /// Hands the waiting messages to the replica until the turn's limit on `signatures` is reached. The
    /// oldest is last in the vector.
    fn flush(&mut self, signatures: &mut usize) -> usize {
        let mut done = 0;
        while *signatures < TURN_SIGNATURES_MAX
            && let Some(mut message) = self.waiting.pop()
        {
            // Verify a message only once there is space for it.
            if let Some(verifier) = self.verifier.as_mut().filter(|_| self.out.space() != 0) {
                *signatures += verifier.verify(&mut message);
                self.counters.signatures += message.checks.len() as u64;
            }
            if let Err(message) = self.out.push(message) {
                self.waiting.push(message);
                break;
            }
            self.load.add(if self.waiting.is_empty() { std::mem::take(&mut self.frame_bytes) } else { 0 });
            done += 1;
        }
        self.counters.messages += done as u64;
        done
    }
}

impl Agent for Open {
    fn name(&self) -> &'static str {
        "open"
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        let done = self.turn();
        let is_held_up = done == 0 && !(self.waiting.is_empty() && self.incoming.is_empty());
        self.again_at = is_held_up.then(|| driver.now().after(FULL_PAUSE));
        done
    }
    fn deadline(&self) -> Option<Instant> {
        self.again_at
    }
}
impl Metered for Open {
    fn report(&self, to: &mut dyn Report) {
        let Counters { frames, bytes, messages, signatures, forged, disordered, malformed } = self.counters;
        to.counter(
            "quorate_peer_frames_opened_total",
            "Frames from peers that passed authentication.",
            &[],
            frames,
        );
        to.counter("quorate_peer_received_bytes_total", "Bytes of authenticated frames.", &[], bytes);
        to.counter("quorate_peer_messages_opened_total", "Messages handed to the replica.", &[], messages);
        let help = "Signatures verified on a separate core before they reached the replica.";
        to.counter("quorate_signatures_checked_ahead_total", help, &[], signatures);
        let help = "Threshold cryptography tasks that ran on a separate core instead of the replica's.";
        to.counter("quorate_tasks_offloaded_total", help, &[], self.computed);
        for (why, count) in [("tag", forged), ("counter", disordered), ("malformed", malformed)] {
            let help = "Invalid frames that closed their link.";
            to.counter("quorate_peer_frames_refused_total", help, &[("why", why)], count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::verifier::tests::{ORIGIN, batch, key, verifier};
    use quorate_core::base::ring::ring;
    use quorate_core::base::{GroupId, Term};
    use quorate_core::crypto::DirectionKeys;
    use quorate_core::wire::frame::Priority;
    use quorate_core::wire::sealer::Sealer;
    use quorate_core::wire::{pbft, raft};

    const PEER: NodeId = NodeId(2);
    const LINK: LinkId = LinkId(7);

    struct Rig {
        rx: Producer<Incoming>,
        open: Open,
        replica: Consumer<Opened>,
        peer_counters: PeerCounters,
        sealer: Sealer,
    }
    fn keys() -> DirectionKeys {
        DirectionKeys::derive(&[1; 32], false)
    }
    fn rig(capacity: usize) -> Rig {
        let (mut rx, incoming) = ring(64);
        let (out, replica) = ring(capacity);
        let peer_counters = PeerCounters::default();
        let open = Open::new(incoming, out, BTreeMap::from([(PEER, peer_counters.clone())]));
        rx.push(Incoming::Up { peer: PEER, link: LINK, keys: keys() }).expect("the ring has space");
        Rig { rx, open, replica, peer_counters, sealer: Sealer::new(PEER, keys()) }
    }
    impl Rig {
        fn frame(&mut self, terms: std::ops::Range<u64>) -> Bytes {
            for term in terms {
                let message = raft::Message::TimeoutNow { term: Term(term) }.into();
                self.sealer.push(Priority::Urgent, GroupId(1), &message).expect("it fits");
            }
            self.sealer.seal(Priority::Urgent).parts.concat().into()
        }
        fn bring(&mut self, frame: Bytes) {
            self.rx.push(Incoming::Frame { peer: PEER, link: LINK, frame }).expect("the ring has space");
        }
        fn terms(&mut self) -> Vec<u64> {
            std::iter::from_fn(|| self.replica.pop())
                .map(|opened| match opened.message {
                    quorate_core::wire::Message::Raft(raft::Message::TimeoutNow { term }) => term.0,
                    other => panic!("nobody sent {other:?}"),
                })
                .collect()
        }
    }

    #[test]
    fn messages_come_out_in_order_and_a_full_ring_holds_the_next_frame_back() {
        let mut rig = rig(4);
        for start in [0, 6, 12] {
            let frame = rig.frame(start..start + 6);
            rig.bring(frame);
        }
        let mut seen = Vec::new();
        while rig.open.turn() != 0 {
            seen.append(&mut rig.terms());
        }
        assert_eq!(seen, (0..18).collect::<Vec<_>>());
        assert_eq!(rig.open.counters().messages, 18);
    }

    /// A turn ends after many signatures, and a message is not verified before there is space for it.
    #[test]
    fn signatures_are_verified_once_and_a_few_per_turn() {
        let mut rig = rig(64);
        rig.open.verifier = Some(verifier());
        let request = pbft::Message::Request { batch: batch(ORIGIN, &key(2)) }.into();
        for _ in 0..100 {
            rig.sealer.push(Priority::Urgent, GroupId(1), &request).expect("it fits");
        }
        let frame = rig.sealer.seal(Priority::Urgent).parts.concat().into();
        rig.bring(frame);
        let seen = |rig: &Rig| rig.open.counters().signatures as usize;
        for turn in 1..=4 {
            rig.open.turn();
            assert_eq!(seen(&rig), turn * TURN_SIGNATURES_MAX);
        }
        assert_eq!((rig.open.turn(), seen(&rig)), (0, 64), "the replica's ring is full");
        let taken = std::iter::from_fn(|| rig.replica.pop()).map(|opened| opened.checks.len());
        assert_eq!(taken.sum::<usize>(), 64);
        while rig.open.turn() != 0 {}
        assert_eq!(seen(&rig), 100);
    }

    #[test]
    fn an_invalid_frame_closes_its_link_and_later_frames_are_dropped() {
        let mut rig = rig(64);
        let (good, bad, behind) = (rig.frame(0..1), rig.frame(1..2), rig.frame(2..3));
        rig.bring(good);
        let mut bad = bad.to_vec();
        *bad.last_mut().expect("not empty") ^= 1;
        rig.bring(bad.into());
        rig.bring(behind);
        while rig.open.turn() != 0 {}
        assert_eq!(rig.terms(), [0]);
        assert_eq!(rig.peer_counters.refused.get(), LINK.0);
        let counters = rig.open.counters();
        assert_eq!((counters.frames, counters.forged, counters.disordered, counters.malformed), (1, 1, 0, 0));
    }

    #[test]
    fn a_repeated_frame_ends_its_link() {
        let mut rig = rig(64);
        let frame = rig.frame(0..1);
        rig.bring(frame.clone());
        rig.bring(frame);
        while rig.open.turn() != 0 {}
        assert_eq!((rig.terms(), rig.open.counters().disordered), (vec![0], 1));
        assert_eq!(rig.peer_counters.refused.get(), LINK.0);
    }

    #[test]
    fn frames_of_an_earlier_connection_are_dropped() {
        let mut rig = rig(64);
        let old = rig.frame(0..1);
        rig.rx.push(Incoming::Up { peer: PEER, link: LinkId(8), keys: keys() }).expect("the ring has space");
        rig.bring(old);
        rig.rx.push(Incoming::Down { peer: PEER, link: LINK }).expect("the ring has space");
        rig.sealer = Sealer::new(PEER, keys());
        let frame = rig.frame(5..6);
        rig.rx.push(Incoming::Frame { peer: PEER, link: LinkId(8), frame }).expect("the ring has space");
        while rig.open.turn() != 0 {}
        assert_eq!(rig.terms(), [5]);
    }
}
