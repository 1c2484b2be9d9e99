//! What is known of the other replicas, each by its own word, and what each was told already.
//!
//! A liar may say as often as it likes that it lacks something. What is long, or costs a read of the log, is therefore not told it again at
//! once: an answer must not cost a correct replica more than the question costs a liar. Whoever does lack it asks others in turn meanwhile.

use quorate_core::base::{Arrange, Instant, Latency, NodeId, NodeSet, Slot, SortedMap, SortedSet, View};
use quorate_core::wire::pbft::{Status, Vote};
use std::time::Duration;

/// Not more often than this is one peer told what it misses.
const ANSWER_PAUSE: Duration = Duration::from_millis(5);
/// While nothing stands still, the own status is said so many times as rarely: with 20 replicas it was a fifth of all messages.
pub(super) const CALM: u32 = 4;
/// For so many regular pauses nobody is asked for what is long who was asked in vain, while there are others.
const SPARED: u32 = 64;

/// Where a replica says it stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PeerStatus {
    pub view: View,
    pub active: bool,
    pub stable: Slot,
    pub executed: Slot,
    /// It finds the view's primary slow or unfair.
    pub complains: bool,
    /// It wants votes from their voters.
    pub directly: bool,
    /// It asks for nothing: slots come to their end there.
    pub moves: bool,
    /// Whose votes do not convince it, as this view's primary passed them on.
    pub bad_macs: NodeSet,
    /// It was more than a window behind this replica then, or behind its stable snapshot.
    pub lags: bool,
    /// When this status was received.
    pub heard: Instant,
    /// Since when it is known not to have executed more.
    pub since: Instant,
}

impl PeerStatus {
    /// What was heard just now.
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

/// What is long, and one thing at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Long {
    /// The own view-change: each check of it costs a signature, and while views change everybody asks everybody.
    Change,
    /// What the view began with.
    NewView,
    /// That the primary is convicted.
    Proof,
    /// Everything that it may have missed, after a link was lost.
    Lost,
    /// Proposals that it may lack, because it stands still.
    Proposals,
    /// Signatures that it lacks: each answer costs one.
    Signatures,
    /// The checkpoints that have a snapshot. Each is a signed message, and a peer would take repeats for a flood.
    Snapshots,
}

/// What one peer in turn is asked for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Turn {
    /// With the own status: what is decided, values included.
    Status,
    /// Values by their digests.
    Values,
}

/// Up to where each was told something that rises, and when last.
#[derive(Clone, Debug, Default)]
pub(super) struct SentWatermarks<T>(SortedMap<NodeId, (T, Instant)>);

impl<T: Copy + Ord> SentWatermarks<T> {
    /// Whether this one is told what begins here: beyond what it was told before at once, the same again only after a pause.
    pub fn may_tell(&self, now: Instant, to: NodeId, from: T, pause: Duration) -> bool {
        self.0.get(&to).is_none_or(|(upto, at)| *upto < from || pause <= now.since(*at))
    }
    /// It was told what ends here.
    pub fn record_sent(&mut self, now: Instant, to: NodeId, upto: T) {
        let before = self.0.get(&to).map_or(upto, |(upto, _)| *upto);
        self.0.insert(to, (upto.max(before), now));
    }
}

/// So many views at most are left within a while because one peer says that it has executed more: a liar could else say more each time.
const BELIEVED_TIMES: u32 = 2;

/// What is known of the others.
#[derive(Clone, Debug)]
pub(super) struct Peers {
    statuses: SortedMap<NodeId, PeerStatus>,
    answered: SortedMap<NodeId, Instant>,
    /// The last slot of the answer to each, if more was decided than fits an answer, and whether it has asked for the rest.
    cut_short: SortedMap<NodeId, (Slot, bool)>,
    /// When each was told something long last.
    sent_at: SortedMap<(NodeId, Long), Instant>,
    /// Decided values, by slot.
    pub values: SentWatermarks<Slot>,
    /// Own prepares on what is open, by slot.
    pub prepares: SentWatermarks<Slot>,
    /// Own commits on what is open, by slot.
    pub commits: SentWatermarks<Slot>,
    /// How epochs began, by their numbers.
    pub epoch_certificates: SentWatermarks<u64>,
    /// Values that each has asked for by their digests and got since the last own status: no more than there are here.
    given: SortedMap<NodeId, SortedSet<Vote>>,
    /// The regular status is due.
    beat_at: Instant,
    /// Something waits to be executed.
    stands: bool,
    /// When something was executed last, or began to wait for that, or the status was said about its waiting.
    pub moved_at: Instant,
    /// When something was executed last, or had to wait for the own store.
    pub executed_at: Instant,
    /// How long slots take from being accepted to being executed.
    latency: Latency,
    /// How long a standstill is borne now; doubles up to the regular pause.
    pause: Duration,
    /// After which slot it was left out last.
    left_out: Option<Slot>,
    /// Up to where each had executed when a view was left because of it, and how often that was so: it may have lied.
    disbelieved: SortedMap<NodeId, (Slot, u32)>,
    /// When `disbelieved` was last updated.
    disbelieved_at: Instant,
    /// Of whom what is long is asked: each in turn, so that one that keeps it back costs a round. Statuses and questions for single values have
    /// turns of their own: of two peers each kind would else ask the same one for ever, as the two take turns.
    rotors: SortedMap<Turn, usize>,
    /// Who was asked for them since something was executed last.
    asked: NodeSet,
    /// Who was asked before a standstill, and when that was.
    vain: SortedMap<NodeId, Instant>,
}

impl Peers {
    /// Nobody has been heard. A standstill is borne for as long as slots take, and for `least` to `most`.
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
            stands: false,
            moved_at,
            executed_at,
            latency: Latency::new(least, most),
            pause: least,
            left_out: None,
            disbelieved,
            disbelieved_at,
            rotors: SortedMap::new(),
            asked: NodeSet::default(),
            vain: SortedMap::new(),
            cut_short: SortedMap::new(),
        }
    }
    /// Somebody says where it stands. Gives back the word, with the time since which it stands still.
    pub fn hear(&mut self, from: NodeId, mut status: PeerStatus) -> PeerStatus {
        if let Some(before) = self.status(from).filter(|before| before.executed == status.executed) {
            status.since = before.since;
        }
        self.statuses.insert(from, status);
        status
    }
    /// Where one stands, as it says.
    pub fn status(&self, node: NodeId) -> Option<PeerStatus> {
        self.statuses.get(&node).copied()
    }
    /// Whether one wants votes from their voters.
    pub fn wants_directly(&self, node: NodeId) -> bool {
        self.statuses.get(&node).is_some_and(|status| status.directly)
    }
    /// Whose votes do not convince one in this view when this primary passes them on.
    pub fn bad_macs_for(&self, node: NodeId, view: View) -> NodeSet {
        let status = self.statuses.get(&node).filter(|status| status.view == view);
        status.map_or(NodeSet::default(), |status| status.bad_macs)
    }
    /// Something was executed here, accepted at that time if it was.
    pub fn progressed(&mut self, now: Instant, accepted: Option<Instant>) {
        if let Some(accepted) = accepted {
            self.latency.sample(now.since(accepted));
        }
        (self.moved_at, self.executed_at, self.pause) = (now, now, self.stall_after());
        self.asked = NodeSet::default();
    }
    /// Whoever works in no view executes only what it asks for, and how long slots took in the last one says nothing about that: asking as
    /// rarely as there, one replica followed 1,600 slots/s by 1,000.
    pub fn follows(&mut self) {
        self.pause = self.latency.least();
    }
    /// Others commit what follows `executed`, and here nobody has told of it: that is asked for as soon as anybody answers, once.
    pub fn leaves_out(&mut self, executed: Slot) {
        if self.left_out.replace(executed) != Some(executed) {
            self.pause = self.pause.min(ANSWER_PAUSE);
        }
    }
    /// How long slots usually take from their assignment on.
    pub fn slots_take(&self) -> Duration {
        self.latency.smoothed()
    }
    /// What takes longer has come to a standstill.
    pub fn stall_after(&self) -> Duration {
        self.latency.silence()
    }
    /// Whether something waits to be executed. What has just begun to has its time.
    pub fn stands(&mut self, now: Instant, stands: bool) {
        if stands && !self.stands {
            self.moved_at = now;
        }
        self.stands = stands;
    }
    /// When the own status is due, earlier while something stands still.
    pub fn status_at(&self) -> Instant {
        let stall = self.moved_at.after(self.pause);
        if self.stands { self.beat_at.min(stall) } else { self.beat_at }
    }
    /// These peers are silent by agreement, so their last status is still current.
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
    /// Forgets what limits the repetition of answers.
    pub fn shrink(&mut self) {
        (self.values, self.prepares, self.commits) = Default::default();
        (self.answered, self.given) = Default::default();
    }
    /// Whether the regular status is due while slots are being executed.
    pub fn is_routine(&self, now: Instant) -> bool {
        self.beat_at <= now && now < self.executed_at.after(self.pause)
    }
    /// The own status is said. It is said again after `every` at the latest, if something stands still then.
    pub fn beat(&mut self, now: Instant, every: Duration) {
        self.vain.retain(|_, at| now.since(*at) < SPARED * every);
        if self.stands && self.moved_at.after(self.pause) <= now {
            self.vain.extend(self.asked.iter().map(|node| (node, now)));
            self.asked = NodeSet::default();
        }
        (self.beat_at, self.moved_at) = (now.after(CALM * every), now);
        self.pause = (2 * self.pause).min(every);
        self.given.clear();
    }
    /// Who of these is asked for what is long. Who was asked in vain, a liar or one that is behind itself, is passed over for a while: a
    /// standstill in every round could make whoever catches up slower than the group.
    pub fn next_in_turn(&mut self, kind: Turn, me: NodeId, others: &[NodeId]) -> Option<NodeId> {
        if others.iter().all(|node| self.vain.contains_key(node)) {
            self.vain.clear();
        }
        loop {
            let rotor = self.rotors.entry(kind).or_default();
            *rotor += 1;
            // Not all begin with the same.
            let turn = *rotor + usize::from(me.0);
            let node = *others.get(turn % others.len().max(1))?;
            if !self.vain.contains_key(&node) {
                self.asked.insert(node);
                return Some(node);
            }
        }
    }
    /// The highest slot that at least one correct replica calls stable.
    pub fn attested_stable(&self, weak: usize) -> Slot {
        let mut said: Vec<Slot> = self.statuses.values().map(|status| status.stable).collect();
        said.arrange_by(|a, b| b.cmp(a));
        said.get(weak - 1).copied().unwrap_or(Slot::ZERO)
    }
    /// Whether somebody says that it has executed more than `executed`, who was not disbelieved within this time.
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
    /// A view is left because of what they say: for a while the same claim shall not end the next ones as well, nor one that has shrunk
    /// meanwhile, nor one that rises each time. Not for ever: if it was true, and a liar led the next view astray, this replica would stay
    /// behind.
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
    /// The highest view that at least one correct replica says has begun.
    pub fn attested_view(&self, weak: usize) -> Option<View> {
        let mut said: Vec<View> = self.statuses.values().filter(|w| w.active).map(|w| w.view).collect();
        said.arrange_by(|a, b| b.cmp(a));
        said.get(weak - 1).copied()
    }
    /// Another epoch: only words of these count.
    pub fn retain(&mut self, members: NodeSet) {
        self.statuses.retain(|node, _| members.contains(*node));
        self.answered.retain(|node, _| members.contains(*node));
        self.disbelieved.retain(|node, _| members.contains(*node));
        self.vain.retain(|node, _| members.contains(*node));
        self.sent_at.retain(|(node, _), _| members.contains(*node));
        self.values.0.retain(|node, _| members.contains(*node));
        self.prepares.0.retain(|node, _| members.contains(*node));
        self.commits.0.retain(|node, _| members.contains(*node));
        // Who is no member asks for them, too.
        self.epoch_certificates.0.clear();
        self.given.retain(|node, _| members.contains(*node));
    }
    /// Another view: what there is to tell of its beginning is something else.
    pub fn leave_view(&mut self) {
        self.sent_at.retain(|(_, what), _| *what == Long::Proof);
        self.prepares.0.clear();
        self.commits.0.clear();
    }
    /// Whether this one is answered now; then not again for a moment.
    pub fn may_answer(&mut self, now: Instant, to: NodeId) -> bool {
        let may = self.answered.get(&to).is_none_or(|at| ANSWER_PAUSE <= now.since(*at));
        if may {
            self.answered.insert(to, now);
        }
        may
    }
    /// An answer to this peer has ended at `last`, although more is decided.
    pub fn cut_short(&mut self, to: NodeId, last: Slot) {
        let cut = self.cut_short.entry(to).or_default();
        *cut = (last, false).max(*cut);
    }
    /// Where the furthest such answer has ended.
    pub fn cut_at(&self, to: NodeId) -> Option<Slot> {
        self.cut_short.get(&to).map(|(last, _)| *last)
    }
    /// Whether a peer asks for the rest of such an answer. That needs no pause: a Byzantine replica gets each slot only once this way.
    pub fn asks_for_rest(&mut self, from: NodeId, executed: Slot) -> bool {
        let cut = self.cut_short.get_mut(&from).filter(|(last, _)| *last <= executed);
        cut.is_some_and(|(_, has_asked)| !std::mem::replace(has_asked, true))
    }
    /// This one is told something long.
    pub fn tell(&mut self, now: Instant, to: NodeId, what: Long) {
        self.sent_at.insert((to, what), now);
    }
    /// Whether it is told that now: not if it was within the pause.
    pub fn may_tell(&mut self, now: Instant, to: NodeId, what: Long, pause: Duration) -> bool {
        let may = self.sent_at.get(&(to, what)).is_none_or(|at| pause <= now.since(*at));
        if may {
            self.tell(now, to, what);
        }
        may
    }
    /// Whether it asks again for what it has just been given.
    pub fn has_given(&self, to: NodeId, value: Vote) -> bool {
        self.given.get(&to).is_some_and(|given| given.contains(&value))
    }
    /// It was given these values.
    pub fn gave(&mut self, to: NodeId, values: impl IntoIterator<Item = Vote>) {
        self.given.entry(to).or_default().extend(values);
    }
    /// Where each stands, as it says.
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
    fn values_beyond_those_that_were_told_are_told_at_once_and_others_after_a_pause() {
        let (mut peers, now) = (peers(), Instant::ZERO);
        let may = |peers: &Peers, at: Instant, slot| peers.values.may_tell(at, PEER, Slot(slot), PAUSE);
        assert!(may(&peers, now, 1));
        peers.values.record_sent(now, PEER, Slot(8));
        assert!(!may(&peers, now, 1) && !may(&peers, now, 8) && may(&peers, now, 9));
        let later = now.after(PAUSE);
        assert!(may(&peers, later, 1));
        peers.values.record_sent(later, PEER, Slot(4));
        assert!(!may(&peers, later, 5), "it was told up to the eighth");
        assert!(peers.values.may_tell(later, NodeId(3), Slot(1), PAUSE));
    }

    #[test]
    fn who_is_asked_in_vain_is_passed_over_for_a_while_unless_all_are() {
        let (mut peers, others) = (peers(), [1, 2, 3].map(NodeId));
        let ask = |peers: &mut Peers| peers.next_in_turn(Turn::Values, NodeId(4), &others).map(|node| node.0);
        let stall = |peers: &mut Peers, at: Instant| {
            peers.stands(at, true);
            peers.beat(at.after(PAUSE), PAUSE);
        };
        assert_eq!([(); 3].map(|()| ask(&mut peers)), [Some(3), Some(1), Some(2)]);
        peers.progressed(Instant::ZERO, None);
        assert_eq!(ask(&mut peers), Some(3));
        stall(&mut peers, Instant::ZERO);
        assert_eq!([(); 3].map(|()| ask(&mut peers)), [Some(1), Some(2), Some(1)]);
        peers.progressed(Instant::ZERO.after(PAUSE), None);
        peers.beat(Instant::ZERO.after(SPARED * PAUSE), PAUSE);
        assert_eq!(ask(&mut peers), Some(2), "it still has its rest");
        peers.progressed(Instant::ZERO.after(SPARED * PAUSE), None);
        peers.beat(Instant::ZERO.after((SPARED + 1) * PAUSE), PAUSE);
        assert_eq!(ask(&mut peers), Some(3));
        assert_eq!([(); 2].map(|()| ask(&mut peers)), [Some(1), Some(2)]);
        stall(&mut peers, Instant::ZERO.after((SPARED + 2) * PAUSE));
        assert_eq!([(); 3].map(|()| ask(&mut peers)), [Some(3), Some(1), Some(2)], "nobody else is there");
        assert_eq!(peers.next_in_turn(Turn::Values, NodeId(1), &[]), None);
    }

    #[test]
    fn who_is_ahead_is_believed_twice_in_a_while() {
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
    fn what_is_long_is_told_again_after_a_pause_or_in_another_view() {
        let (mut peers, now) = (peers(), Instant::ZERO);
        for what in [Long::Change, Long::NewView, Long::Proof] {
            assert!(peers.may_tell(now, PEER, what, PAUSE) && !peers.may_tell(now, PEER, what, PAUSE));
        }
        assert!(peers.may_tell(now, NodeId(3), Long::Change, PAUSE));
        assert!(peers.may_tell(now.after(PAUSE), PEER, Long::Change, PAUSE));
        peers.leave_view();
        let allowed =
            [Long::Change, Long::NewView, Long::Proof].map(|what| peers.may_tell(now, PEER, what, PAUSE));
        assert_eq!(allowed, [true, true, false], "who is convicted stays it");
        peers.retain(NodeSet::default());
        assert!(peers.sent_at.is_empty());
    }
}
