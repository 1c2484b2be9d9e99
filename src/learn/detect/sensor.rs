//! [`Sensor`]: measures a node's peers from its data plane, and produces one [`Window`] of features per period.
//!
//! It knows no protocol: it sends its own probes, and only counts consensus messages.
//!
//! The duration of log writes is the only feature that a peer reports itself. A Byzantine node can hide its own slow disk that way, but
//! cannot accuse another node.

use super::message::Message;
use super::{POSITIONS, contains, nodes_of};

/// The time between two probes of a peer.
pub const PERIOD_US: u64 = 250_000;
/// A tick that is this late means that this node was paused. Its measurements would then wrongly blame the
/// peers.
const PAUSE_US: u64 = 150_000;
/// The extra time that a new peer gets for its first answer, because nodes do not start at the same moment.
const FIRST_ANSWER_US: u64 = 3_500_000;
/// The error of a measured clock offset is half the round trip, so no offset is taken from a longer round
/// trip.
const CLOCK_RTT_US_MAX: u64 = 500_000;
/// The number of probes whose send time is kept. An answer to an older probe shows that the peer is alive,
/// but gives no round-trip time.
const PROBES_KEPT: u32 = 64;

/// A node's two clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// The monotonic clock.
    pub us: u64,
    /// The wall clock, in milliseconds since the Unix epoch.
    pub clock_ms: u64,
}

/// The features of one peer in one period.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Sample {
    /// The peer.
    pub node: u8,
    /// Whether its connection is up.
    pub is_linked: bool,
    /// The last round-trip time, or the age of the oldest unanswered probe if that is longer.
    pub rtt_ms: Option<f32>,
    /// The time since its last answer.
    pub silence_ms: f32,
    /// The mean duration of its log writes. This is the only feature that the peer reports itself.
    pub flush_ms: Option<f32>,
    /// Its wall clock minus this node's.
    pub clock_offset_ms: Option<f32>,
    /// Consensus messages sent to it.
    pub sent: u32,
    /// Consensus messages received from it.
    pub received: u32,
    /// Its messages that broke the protocol's rules.
    pub violations: u32,
    /// How often its connection was lost.
    pub resets: u32,
}

/// What a node has measured in one period.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Window {
    /// The end of the period.
    pub now: Now,
    /// How late this node's own timer was.
    pub lateness_ms: f32,
    /// The mean duration of this node's own log writes.
    pub flush_ms: Option<f32>,
    /// The bytes that this node has submitted to its log, as a measure of the load on the cluster.
    pub logged_bytes: u64,
    /// One sample for each peer, ordered by node number.
    pub samples: Vec<Sample>,
}

#[derive(Clone, Copy, Default)]
struct Peer {
    sample: Sample,
    /// The sequence number of the oldest unanswered probe, or of the next probe if all are answered.
    awaited: u32,
    /// When the peer last answered a probe. For a new peer it lies in the future, by `FIRST_ANSWER_US`.
    answered_at: u64,
    /// `Sensor::flushes` at the last pong to this peer.
    reported: Flushes,
}

/// The running totals of the timed log writes.
#[derive(Clone, Copy, Default)]
struct Flushes {
    count: u64,
    sum_us: u64,
}

/// Probes the peers and collects their measurements. A sensor on which `tick` is never called still answers
/// probes.
pub struct Sensor {
    peers: Box<[Peer; POSITIONS]>,
    /// The peers that were probed at the last tick, as a bit mask.
    probed: u64,
    /// The number of the next probe.
    sequence: u32,
    /// The send times of the latest probes, by sequence number modulo `PROBES_KEPT`.
    sent_at: [u64; PROBES_KEPT as usize],
    due: u64,
    /// The ticket (increasing record number) of the log write that is being timed, and its start time.
    flushing: Option<(u64, u64)>,
    flushes: Flushes,
    flushes_at_tick: Flushes,
    logged_bytes: u64,
}

impl Default for Sensor {
    fn default() -> Sensor {
        Sensor {
            peers: Box::new([Peer::default(); POSITIONS]),
            probed: 0,
            sequence: 0,
            sent_at: [0; PROBES_KEPT as usize],
            due: 0,
            flushing: None,
            flushes: Flushes::default(),
            flushes_at_tick: Flushes::default(),
            logged_bytes: 0,
        }
    }
}

impl Sensor {
    /// When `tick` is due, on the monotonic clock.
    #[inline]
    pub fn deadline(&self) -> u64 {
        self.due
    }

    /// Counts consensus messages to a peer.
    #[inline]
    pub fn count_sent(&mut self, to: u8, count: u32) {
        self.count(to, count, |sample| &mut sample.sent);
    }
    /// Counts consensus messages from a peer.
    #[inline]
    pub fn count_received(&mut self, from: u8, count: u32) {
        self.count(from, count, |sample| &mut sample.received);
    }
    /// Counts bytes that are submitted to this node's log.
    #[inline]
    pub fn count_logged(&mut self, bytes: usize) {
        self.logged_bytes = self.logged_bytes.saturating_add(bytes as u64);
    }
    /// Counts a message that breaks the protocol's rules.
    pub fn count_violation(&mut self, from: u8) {
        self.count(from, 1, |sample| &mut sample.violations);
    }
    /// Counts a lost connection.
    pub fn count_reset(&mut self, peer: u8) {
        self.count(peer, 1, |sample| &mut sample.resets);
    }
    #[inline]
    fn count(&mut self, node: u8, count: u32, field: impl FnOnce(&mut Sample) -> &mut u32) {
        if let Some(peer) = self.peers.get_mut(usize::from(node)) {
            let counter = field(&mut peer.sample);
            *counter = counter.saturating_add(count);
        }
    }

    /// Times log writes, one at a time. The log has been given the records up to number `submitted`, and
    /// those up to `durable` are synced.
    #[inline]
    pub fn follow_log(&mut self, now_us: u64, submitted: u64, durable: u64) {
        if let Some((_, since)) = self.flushing.take_if(|(ticket, _)| *ticket <= durable) {
            self.flushes.count += 1;
            self.flushes.sum_us += now_us.saturating_sub(since);
        }
        if self.flushing.is_none() && durable < submitted {
            self.flushing = Some((submitted, now_us));
        }
    }

    /// The mean duration of the writes since `before`, or the age of a write that hangs.
    fn flush_us(&self, now_us: u64, before: Flushes) -> Option<u64> {
        let mean = (self.flushes.sum_us - before.sum_us).checked_div(self.flushes.count - before.count);
        let age = self.flushing.map(|(_, since)| now_us.saturating_sub(since));
        mean.max(age.filter(|age| PERIOD_US / 2 < *age))
    }

    /// Handles a peer's probe or answer. Returns the answer to a probe.
    pub fn receive(&mut self, now: Now, from: u8, payload: &[u8]) -> Option<Vec<u8>> {
        let reported = self.peers.get(usize::from(from))?.reported;
        match Message::decode(payload)? {
            Message::Ping { sequence } => {
                let flush_us =
                    self.flush_us(now.us, reported).map_or(0, |us| us.clamp(1, u32::MAX.into()) as u32);
                self.peers[usize::from(from)].reported = self.flushes;
                return Some(Message::Pong { sequence, clock_ms: now.clock_ms, flush_us }.encode());
            }
            Message::Pong { sequence, clock_ms, flush_us } => {
                self.handle_pong(now, from, sequence, clock_ms, flush_us)
            }
            Message::Opinions(_) | Message::Update(_) => {}
        }
        None
    }

    /// Records a peer's answer to the probe `sequence`. A repeated or very old answer only shows that the
    /// peer is alive.
    fn handle_pong(&mut self, now: Now, from: u8, sequence: u32, clock_ms: u64, flush_us: u32) {
        let peer = &mut self.peers[usize::from(from)];
        peer.answered_at = now.us;
        let age = self.sequence.wrapping_sub(sequence);
        if !(1..=PROBES_KEPT.min(self.sequence.wrapping_sub(peer.awaited))).contains(&age) {
            return;
        }
        peer.awaited = sequence.wrapping_add(1);
        let rtt_us = now.us.saturating_sub(self.sent_at[(sequence % PROBES_KEPT) as usize]);
        peer.sample.rtt_ms = Some(ms(rtt_us));
        if flush_us != 0 {
            peer.sample.flush_ms = Some(ms(flush_us.into()));
        }
        if rtt_us < CLOCK_RTT_US_MAX {
            let offset = clock_ms.wrapping_sub(now.clock_ms) as i64;
            peer.sample.clock_offset_ms = Some(offset as f32 + ms(rtt_us / 2));
        }
    }

    /// Ends a period. Returns its window, and the probe to send to all `peers`. `linked` are those with a
    /// connection. Both are bit masks of node numbers.
    pub fn tick(&mut self, now: Now, peers: u64, linked: u64) -> (Window, Vec<u8>) {
        let lateness_us = if self.probed == 0 { 0 } else { now.us.saturating_sub(self.due) };
        for node in nodes_of(peers & !self.probed) {
            let peer = &mut self.peers[usize::from(node)];
            let answered_at = now.us + FIRST_ANSWER_US;
            *peer = Peer { awaited: self.sequence, answered_at, reported: peer.reported, ..Peer::default() };
        }
        self.probed = peers;
        let sample = |node| self.close_sample(now.us, node, contains(linked, node), lateness_us);
        let samples = nodes_of(peers).map(sample).collect();
        let flush_ms = self.flush_us(now.us, self.flushes_at_tick).map(ms);
        let probe = Message::Ping { sequence: self.sequence }.encode();
        self.sent_at[(self.sequence % PROBES_KEPT) as usize] = now.us;
        (self.sequence, self.flushes_at_tick) = (self.sequence.wrapping_add(1), self.flushes);
        self.due = now.us + PERIOD_US;
        let logged_bytes = std::mem::take(&mut self.logged_bytes);
        (Window { now, lateness_ms: ms(lateness_us), flush_ms, logged_bytes, samples }, probe)
    }

    /// Finishes a peer's sample for this period. If this node was paused, the times that it measured are
    /// discarded.
    fn close_sample(&mut self, now_us: u64, node: u8, is_linked: bool, lateness_us: u64) -> Sample {
        let peer = &mut self.peers[usize::from(node)];
        let mut sample = Sample { node, is_linked, ..std::mem::take(&mut peer.sample) };
        if PAUSE_US < lateness_us {
            peer.answered_at = (peer.answered_at + lateness_us).min(now_us.max(peer.answered_at));
            (peer.awaited, sample.rtt_ms, sample.clock_offset_ms, sample.sent) =
                (self.sequence, None, None, 0);
        } else if !is_linked {
            // Probes to a disconnected peer were dropped. The next one is dropped too, unless the link comes
            // up first.
            peer.awaited = self.sequence;
        }
        let unanswered = self.sequence.wrapping_sub(peer.awaited).min(PROBES_KEPT);
        if 0 < unanswered {
            let oldest = self.sent_at[(self.sequence.wrapping_sub(unanswered) % PROBES_KEPT) as usize];
            sample.rtt_ms = Some(ms(now_us.saturating_sub(oldest)).max(sample.rtt_ms.unwrap_or(0.0)));
        }
        sample.silence_ms = ms(now_us.saturating_sub(peer.answered_at));
        sample
    }
}

fn ms(us: u64) -> f32 {
    us as f32 / 1000.0
}
