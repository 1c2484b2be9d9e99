//! What a PBFT replica knows about its peers: the status that each has reported, and what each has already
//! been sent. It also times this replica's own status messages, which go out sooner after a *stall*, an
//! unusually long wait without progress.
//!
//! A Byzantine peer can claim to lack something as often as it likes. So data that is large or needs a disk
//! read is not resent at once: an answer must not cost a correct replica more than the request costs the
//! attacker. A peer that really lacks the data asks other replicas in the meantime.

use quorate_core::base::{Arrange, Instant, Latency, NodeId, NodeSet, Slot, SortedMap, SortedSet, View};
use quorate_core::wire::pbft::{Status, Vote};
use std::time::Duration;

/// The minimum interval between two answers to the same peer.
const ANSWER_PAUSE: Duration = Duration::from_millis(5);
/// Without a stall, the status interval is longer by this factor. With 20 replicas, statuses were otherwise a
/// fifth of all messages.
pub(super) const ROUTINE_FACTOR: u32 = 4;
/// For this many status intervals, a peer that did not answer is not asked for large data, as long as there
/// are others.
const SKIP_INTERVALS: u32 = 64;

/// The status that a peer has reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PeerStatus {
    pub view: View,
    /// Whether the peer's view has begun.
    pub active: bool,
    pub stable: Slot,
    pub executed: Slot,
    /// The peer finds the view's primary slow or unfair.
    pub complains: bool,
    /// The peer wants votes directly from the voters, not only through the primary.
    pub directly: bool,
    /// The peer is making progress and asks for nothing.
    pub moves: bool,
    /// The voters whose MACs were invalid for the peer, as forwarded by this view's primary.
    pub bad_macs: NodeSet,
    /// When the status arrived, the peer was more than a window behind this replica, or behind this replica's
    /// stable snapshot.
    pub lags: bool,
    /// When this status was received.
    pub heard: Instant,
    /// Since when the peer has been reporting the same executed slot.
    pub since: Instant,
}

impl PeerStatus {
    /// Converts a status that has just arrived.
    pub fn of(status: Status, now: Instant) -> PeerStatus {
        let Status { view, active, stable, executed, complains, directly, moves, bad_macs, .. } = status;
        PeerStatus {
            view,
            active,
            stable,
            executed,
            complains,
            directly,
            moves,
            bad_macs,
            lags: false,
            heard: now,
            since: now,
        }
    }
}

/// The kinds of large or expensive messages, each with its own rate limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum LargeMessage {
    /// This replica's view-change. Each copy costs the receiver a signature check, and during a view change
    /// every replica asks every other.
    Change,
    /// The current view's new-view message.
    NewView,
    /// A proof that a replica is faulty.
    Proof,
    /// Everything that the peer may have missed while the connection was down.
    Lost,
    /// Proposals that a stalled peer may lack.
    Proposals,
    /// The primary's signatures that the peer lacks. Each answer costs a signature.
    Signatures,
    /// The checkpoints that have a snapshot. Each is a signed message, and a peer would take repeats for a flood.
    Snapshots,
}

/// The kinds of request that go to one peer at a time, in rotation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Turn {
    /// The request in a status: the decided slots with their values.
    Status,
    /// A request for values by their digests.
    Values,
}

/// For each peer, the highest slot or epoch that it has been sent, and when.
#[derive(Clone, Debug, Default)]
pub(super) struct SentWatermarks<T>(SortedMap<NodeId, (T, Instant)>);

impl<T: Copy + Ord> SentWatermarks<T> {
    /// Whether data that starts at `from` may be sent to the peer now. New data may be sent at once, and
    /// repeated data only after `pause`.
    pub fn may_send(&self, now: Instant, to: NodeId, from: T, pause: Duration) -> bool {
        self.0.get(&to).is_none_or(|(upto, at)| *upto < from || pause <= now.since(*at))
    }
    /// Records that the peer has been sent the data up to `upto`.
    pub fn record_sent(&mut self, now: Instant, to: NodeId, upto: T) {
        let before = self.0.get(&to).map_or(upto, |(upto, _)| *upto);
        self.0.insert(to, (upto.max(before), now));
    }
}

/// How many views may be left within a period because one peer claims to have executed more. Otherwise a
/// Byzantine peer could end every view by raising its claim.
const BELIEVED_TIMES: u32 = 2;

/// The peers' statuses, the rate limits on answers, and the status timer.
#[derive(Clone, Debug)]
pub(super) struct Peers {
    statuses: SortedMap<NodeId, PeerStatus>,
    /// When each peer was last answered.
    answered: SortedMap<NodeId, Instant>,
    /// For each peer, the last slot of an answer that was truncated, and whether the peer has asked for the
    /// rest.
    cut_short: SortedMap<NodeId, (Slot, bool)>,
    /// When each peer was last sent each kind of large message.
    sent_at: SortedMap<(NodeId, LargeMessage), Instant>,
    /// The decided values sent to each peer, by slot.
    pub values: SentWatermarks<Slot>,
    /// The prepares resent to each peer, by slot.
    pub prepares: SentWatermarks<Slot>,
    /// The commits resent to each peer, by slot.
    pub commits: SentWatermarks<Slot>,
    /// The epoch certificates sent to each peer, by epoch.
    pub epoch_certificates: SentWatermarks<u64>,
    /// The values that each peer has requested by digest and been sent since this replica's last status.
    /// Bounded by the number of values that this replica has.
    given: SortedMap<NodeId, SortedSet<Vote>>,
    /// When the next regular status is due.
    beat_at: Instant,
    /// Whether this replica is waiting for progress.
    awaits_progress: bool,
    /// The start of the stall timer: the last execution, the start of the wait, or the last status.
    pub moved_at: Instant,
    /// When a slot was last executed, or execution last had to wait for the local store.
    pub executed_at: Instant,
    /// How long slots take from being accepted to being executed.
    latency: Latency,
    /// How long a stall may now last before a status is sent. It doubles up to the status interval.
    pause: Duration,
    /// The executed slot at which this replica last found that the primary had sent it no pre-prepare for the
    /// next slot.
    left_out: Option<Slot>,
    /// For each peer, the executed slot that it claimed when a view was left because of its claim, and how
    /// often that has happened. The claim may have been false.
    disbelieved: SortedMap<NodeId, (Slot, u32)>,
    /// When `disbelieved` was last updated.
    disbelieved_at: Instant,
    /// The position in the rotation of peers that are asked for large data, so that a peer that withholds it
    /// costs only one round. Each kind of request has its own rotation. The kinds alternate, so with a shared
    /// rotation over two peers, each kind would always go to the same peer.
    rotations: SortedMap<Turn, usize>,
    /// The peers that have been asked for large data since the last execution.
    asked: NodeSet,
    /// The peers that were asked without ending a stall, and when.
    unanswered: SortedMap<NodeId, Instant>,
}

impl Peers {
    /// Starts without any statuses. The stall threshold follows the slot latency, between `least` and `most`.
    pub fn new(now: Instant, least: Duration, most: Duration) -> Peers {
        let (statuses, answered, disbelieved) = (SortedMap::new(), SortedMap::new(), SortedMap::new());
        let (sent_at, given) = (SortedMap::new(), SortedMap::new());
        let (beat_at, moved_at, executed_at, disbelieved_at) = (now, now, now, now);
        Peers {
            statuses,
            answered,
            sent_at,
            values: SentWatermarks::default(),
            prepares: SentWatermarks::default(),
            commits: SentWatermarks::default(),
            epoch_certificates: SentWatermarks::default(),
            given,
            beat_at,
            awaits_progress: false,
            moved_at,
            executed_at,
            latency: Latency::new(least, most),
            pause: least,
            left_out: None,
            disbelieved,
            disbelieved_at,
            rotations: SortedMap::new(),
            asked: NodeSet::default(),
            unanswered: SortedMap::new(),
            cut_short: SortedMap::new(),
        }
    }
    /// Stores a peer's status, and returns it with `since` filled in.
    pub fn hear(&mut self, from: NodeId, mut status: PeerStatus) -> PeerStatus {
        if let Some(before) = self.status(from).filter(|before| before.executed == status.executed) {
            status.since = before.since;
        }
        self.statuses.insert(from, status);
        status
    }
    /// The last status that a peer has reported.
    pub fn status(&self, node: NodeId) -> Option<PeerStatus> {
        self.statuses.get(&node).copied()
    }
    /// Whether a peer wants votes directly from the voters.
    pub fn wants_directly(&self, node: NodeId) -> bool {
        self.statuses.get(&node).is_some_and(|status| status.directly)
    }
    /// The voters whose forwarded MACs the peer has reported as invalid in `view`.
    pub fn bad_macs_for(&self, node: NodeId, view: View) -> NodeSet {
        let status = self.statuses.get(&node).filter(|status| status.view == view);
        status.map_or(NodeSet::default(), |status| status.bad_macs)
    }
    /// Records an execution. `accepted` is when this replica accepted the slot, if it did.
    pub fn progressed(&mut self, now: Instant, accepted: Option<Instant>) {
        if let Some(accepted) = accepted {
            self.latency.sample(now.since(accepted));
        }
        (self.moved_at, self.executed_at, self.pause) = (now, now, self.stall_after());
        self.asked = NodeSet::default();
    }
    /// Uses the minimum stall threshold while this replica is in no active view. It then executes only what
    /// it asks for, so the last view's latency is irrelevant. With that latency, one replica managed 1,000
    /// slots/s while the group did 1,600.
    pub fn follows(&mut self) {
        self.pause = self.latency.least();
    }
    /// Notes that peers are committing the slot after `executed`, for which this replica got no pre-prepare.
    /// The next status then goes out as soon as peers would answer it, once per slot.
    pub fn leaves_out(&mut self, executed: Slot) {
        if self.left_out.replace(executed) != Some(executed) {
            self.pause = self.pause.min(ANSWER_PAUSE);
        }
    }
    /// The usual time from a slot's assignment to its execution.
    pub fn slots_take(&self) -> Duration {
        self.latency.smoothed()
    }
    /// The stall threshold: a longer wait counts as a stall.
    pub fn stall_after(&self) -> Duration {
        self.latency.silence()
    }
    /// Records whether this replica is waiting for progress. A new wait restarts the stall timer.
    pub fn awaits_progress(&mut self, now: Instant, awaits_progress: bool) {
        if awaits_progress && !self.awaits_progress {
            self.moved_at = now;
        }
        self.awaits_progress = awaits_progress;
    }
    /// When this replica's next status is due. A stall makes it earlier.
    pub fn status_at(&self) -> Instant {
        let stall = self.moved_at.after(self.pause);
        if self.awaits_progress { self.beat_at.min(stall) } else { self.beat_at }
    }
    /// Marks the statuses of these peers as current. They are silent only because the group is quiescent.
    pub fn refresh(&mut self, now: Instant, peers: NodeSet) {
        self.statuses
            .iter_mut()
            .filter(|(node, _)| peers.contains(**node))
            .for_each(|(_, status)| status.heard = now);
    }
    /// Restarts the status timer after quiescence.
    pub fn resume(&mut self, at: Instant) {
        self.beat_at = at;
    }
    /// Frees the records that limit repeated answers.
    pub fn shrink(&mut self) {
        (self.values, self.prepares, self.commits) = Default::default();
        (self.answered, self.given) = Default::default();
    }
    /// Whether the regular status is due while slots are being executed.
    pub fn is_routine(&self, now: Instant) -> bool {
        self.beat_at <= now && now < self.executed_at.after(self.pause)
    }
    /// Records that this replica is sending its status. During a stall, the next one follows after `every` at
    /// the latest.
    pub fn beat(&mut self, now: Instant, every: Duration) {
        self.unanswered.retain(|_, at| now.since(*at) < SKIP_INTERVALS * every);
        if self.awaits_progress && self.moved_at.after(self.pause) <= now {
            self.unanswered.extend(self.asked.iter().map(|node| (node, now)));
            self.asked = NodeSet::default();
        }
        (self.beat_at, self.moved_at) = (now.after(ROUTINE_FACTOR * every), now);
        self.pause = (2 * self.pause).min(every);
        self.given.clear();
    }
    /// Picks the next of `others` to ask for large data. A peer that did not answer, because it is Byzantine
    /// or lags itself, is skipped for a while. A stall in every rotation could make catching up slower than
    /// the group.
    pub fn next_in_turn(&mut self, kind: Turn, me: NodeId, others: &[NodeId]) -> Option<NodeId> {
        if others.iter().all(|node| self.unanswered.contains_key(node)) {
            self.unanswered.clear();
        }
        loop {
            let rotation = self.rotations.entry(kind).or_default();
            *rotation += 1;
            // Different replicas start with different peers.
            let turn = *rotation + usize::from(me.0);
            let node = *others.get(turn % others.len().max(1))?;
            if !self.unanswered.contains_key(&node) {
                self.asked.insert(node);
                return Some(node);
            }
        }
    }
    /// The highest slot that at least one correct replica reports as stable. `weak` is `f + 1`.
    pub fn attested_stable(&self, weak: usize) -> Slot {
        let mut reported: Vec<Slot> = self.statuses.values().map(|status| status.stable).collect();
        reported.arrange_by(|a, b| b.cmp(a));
        reported.get(weak - 1).copied().unwrap_or(Slot::ZERO)
    }
    /// Whether a peer claims to have executed more than `executed`. Claims that have already ended a view
    /// within `pause` do not count.
    pub fn is_ahead(&self, now: Instant, pause: Duration, executed: Slot) -> bool {
        let is_over = pause <= now.since(self.disbelieved_at);
        let is_news = |(node, status): (&NodeId, &PeerStatus)| match self.disbelieved.get(node) {
            Some((before, times)) if !is_over => {
                *times < BELIEVED_TIMES && executed.max(*before) < status.executed
            }
            _ => executed < status.executed,
        };
        self.statuses.iter().any(is_news)
    }
    /// Records that a view is being left because of peers' claims to be ahead. For `pause`, the same claim
    /// cannot end further views, nor can a lower one or one that keeps rising. This expires because the claim
    /// may be true: if a Byzantine primary led the next view, this replica would otherwise stay behind.
    pub fn disbelieve(&mut self, now: Instant, pause: Duration, executed: Slot) {
        if pause <= now.since(self.disbelieved_at) {
            self.disbelieved.clear();
        }
        self.disbelieved_at = now;
        for (node, status) in self.statuses.iter().filter(|(_, status)| executed < status.executed) {
            let (before, times) = self.disbelieved.entry(*node).or_default();
            (*before, *times) = (status.executed.max(*before), *times + 1);
        }
    }
    /// The highest view that at least one correct replica reports as active. `weak` is `f + 1`.
    pub fn attested_view(&self, weak: usize) -> Option<View> {
        let mut reported: Vec<View> = self.statuses.values().filter(|w| w.active).map(|w| w.view).collect();
        reported.arrange_by(|a, b| b.cmp(a));
        reported.get(weak - 1).copied()
    }
    /// Forgets the peers that are not members of the new epoch.
    pub fn retain(&mut self, members: NodeSet) {
        self.statuses.retain(|node, _| members.contains(*node));
        self.answered.retain(|node, _| members.contains(*node));
        self.disbelieved.retain(|node, _| members.contains(*node));
        self.unanswered.retain(|node, _| members.contains(*node));
        self.sent_at.retain(|(node, _), _| members.contains(*node));
        self.values.0.retain(|node, _| members.contains(*node));
        self.prepares.0.retain(|node, _| members.contains(*node));
        self.commits.0.retain(|node, _| members.contains(*node));
        // Non-members request certificates too, so all entries are cleared.
        self.epoch_certificates.0.clear();
        self.given.retain(|node, _| members.contains(*node));
    }
    /// Resets the rate limits on messages that are specific to a view.
    pub fn leave_view(&mut self) {
        self.sent_at.retain(|(_, what), _| *what == LargeMessage::Proof);
        self.prepares.0.clear();
        self.commits.0.clear();
    }
    /// Whether the peer may be answered now. If so, starts its `ANSWER_PAUSE`.
    pub fn may_answer(&mut self, now: Instant, to: NodeId) -> bool {
        let may = self.answered.get(&to).is_none_or(|at| ANSWER_PAUSE <= now.since(*at));
        if may {
            self.answered.insert(to, now);
        }
        may
    }
    /// Records that an answer to this peer ended at `last`, although more is decided.
    pub fn cut_short(&mut self, to: NodeId, last: Slot) {
        let cut = self.cut_short.entry(to).or_default();
        *cut = (last, false).max(*cut);
    }
    /// The last slot of the furthest truncated answer to this peer.
    pub fn cut_at(&self, to: NodeId) -> Option<Slot> {
        self.cut_short.get(&to).map(|(last, _)| *last)
    }
    /// Whether a peer is asking for the rest of a truncated answer. That needs no pause, because a Byzantine
    /// replica gets each slot only once this way.
    pub fn asks_for_rest(&mut self, from: NodeId, executed: Slot) -> bool {
        let cut = self.cut_short.get_mut(&from).filter(|(last, _)| *last <= executed);
        cut.is_some_and(|(_, has_asked)| !std::mem::replace(has_asked, true))
    }
    /// Records that the peer is being sent a large message.
    pub fn tell(&mut self, now: Instant, to: NodeId, what: LargeMessage) {
        self.sent_at.insert((to, what), now);
    }
    /// Whether the peer may be sent this kind of large message now, and if so records it. At most one is sent
    /// per `pause`.
    pub fn may_send(&mut self, now: Instant, to: NodeId, what: LargeMessage, pause: Duration) -> bool {
        let may = self.sent_at.get(&(to, what)).is_none_or(|at| pause <= now.since(*at));
        if may {
            self.tell(now, to, what);
        }
        may
    }
    /// Whether the peer has been sent this value since this replica's last status.
    pub fn has_given(&self, to: NodeId, value: Vote) -> bool {
        self.given.get(&to).is_some_and(|given| given.contains(&value))
    }
    /// Records that the peer has been sent these values.
    pub fn gave(&mut self, to: NodeId, values: impl IntoIterator<Item = Vote>) {
        self.given.entry(to).or_default().extend(values);
    }
    /// The last status of each peer.
    pub fn statuses(&self) -> impl Iterator<Item = (NodeId, PeerStatus)> {
        self.statuses.iter().map(|(node, status)| (*node, *status))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);
    const PAUSE: Duration = Duration::from_millis(50);

    fn peers() -> Peers {
        Peers::new(Instant::ZERO, PAUSE, PAUSE)
    }

    #[test]
    fn new_values_are_sent_at_once_and_repeated_ones_after_a_pause() {
        let (mut peers, now) = (peers(), Instant::ZERO);
        let may = |peers: &Peers, at: Instant, slot| peers.values.may_send(at, PEER, Slot(slot), PAUSE);
        assert!(may(&peers, now, 1));
        peers.values.record_sent(now, PEER, Slot(8));
        assert!(!may(&peers, now, 1) && !may(&peers, now, 8) && may(&peers, now, 9));
        let later = now.after(PAUSE);
        assert!(may(&peers, later, 1));
        peers.values.record_sent(later, PEER, Slot(4));
        assert!(!may(&peers, later, 5), "values up to slot 8 were already sent");
        assert!(peers.values.may_send(later, NodeId(3), Slot(1), PAUSE));
    }

    #[test]
    fn a_peer_that_did_not_answer_is_skipped_for_a_while_unless_none_answered() {
        let (mut peers, others) = (peers(), [1, 2, 3].map(NodeId));
        let ask = |peers: &mut Peers| peers.next_in_turn(Turn::Values, NodeId(4), &others).map(|node| node.0);
        let stall = |peers: &mut Peers, at: Instant| {
            peers.awaits_progress(at, true);
            peers.beat(at.after(PAUSE), PAUSE);
        };
        assert_eq!([(); 3].map(|()| ask(&mut peers)), [Some(3), Some(1), Some(2)]);
        peers.progressed(Instant::ZERO, None);
        assert_eq!(ask(&mut peers), Some(3));
        stall(&mut peers, Instant::ZERO);
        assert_eq!([(); 3].map(|()| ask(&mut peers)), [Some(1), Some(2), Some(1)]);
        peers.progressed(Instant::ZERO.after(PAUSE), None);
        peers.beat(Instant::ZERO.after(SKIP_INTERVALS * PAUSE), PAUSE);
        assert_eq!(ask(&mut peers), Some(2), "the stalled peer is still skipped");
        peers.progressed(Instant::ZERO.after(SKIP_INTERVALS * PAUSE), None);
        peers.beat(Instant::ZERO.after((SKIP_INTERVALS + 1) * PAUSE), PAUSE);
        assert_eq!(ask(&mut peers), Some(3));
        assert_eq!([(); 2].map(|()| ask(&mut peers)), [Some(1), Some(2)]);
        stall(&mut peers, Instant::ZERO.after((SKIP_INTERVALS + 2) * PAUSE));
        assert_eq!(
            [(); 3].map(|()| ask(&mut peers)),
            [Some(3), Some(1), Some(2)],
            "skipped peers are asked if no other is left"
        );
        assert_eq!(peers.next_in_turn(Turn::Values, NodeId(1), &[]), None);
    }

    #[test]
    fn a_claim_to_be_ahead_ends_at_most_two_views_per_period() {
        let (mut peers, long) = (peers(), 10 * PAUSE);
        let says = |peers: &mut Peers, slot| {
            peers.hear(PEER, PeerStatus { executed: Slot(slot), ..PeerStatus::default() });
        };
        let is_ahead = |peers: &Peers, at| peers.is_ahead(at, long, Slot(5));
        says(&mut peers, 9);
        assert!(is_ahead(&peers, Instant::ZERO));
        peers.disbelieve(Instant::ZERO, long, Slot(5));
        assert!(!is_ahead(&peers, Instant::ZERO), "the same again");
        says(&mut peers, 10);
        assert!(is_ahead(&peers, Instant::ZERO));
        peers.disbelieve(Instant::ZERO, long, Slot(5));
        says(&mut peers, 11);
        assert!(!is_ahead(&peers, Instant::ZERO), "it says more each time");
        let later = Instant::ZERO.after(long);
        assert!(is_ahead(&peers, later));
        peers.disbelieve(later, long, Slot(5));
        says(&mut peers, 12);
        assert!(is_ahead(&peers, later), "another while");
    }

    #[test]
    fn large_messages_are_resent_after_a_pause_or_in_another_view() {
        let (mut peers, now) = (peers(), Instant::ZERO);
        for what in [LargeMessage::Change, LargeMessage::NewView, LargeMessage::Proof] {
            assert!(peers.may_send(now, PEER, what, PAUSE) && !peers.may_send(now, PEER, what, PAUSE));
        }
        assert!(peers.may_send(now, NodeId(3), LargeMessage::Change, PAUSE));
        assert!(peers.may_send(now.after(PAUSE), PEER, LargeMessage::Change, PAUSE));
        peers.leave_view();
        let allowed = [LargeMessage::Change, LargeMessage::NewView, LargeMessage::Proof]
            .map(|what| peers.may_send(now, PEER, what, PAUSE));
        assert_eq!(allowed, [true, true, false], "a replica that is proven faulty stays so");
        peers.retain(NodeSet::default());
        assert!(peers.sent_at.is_empty());
    }
}
