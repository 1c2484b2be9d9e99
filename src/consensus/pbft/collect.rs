//! Votes by way of a collector: each replica gives its votes to the primary, with a tag for every other one, and hears from it in one
//! message what a quorum has voted. So a batch costs 5 n messages and not 2 n^2, at two more hops, and 3 n while all vote (`fast`). SBFT
//! has collectors too, and convinces with threshold signatures (Golan Gueta and others, DSN 2019, V); tags do it at a thousandth of the cost
//! (TOCS 2002, 5.2).
//!
//! The collector is trusted with nothing. It can forge no vote, only keep some back, or get some whose tags are for a few alone; then slots
//! stand still, everybody says where it stands, and is told what it lacks by all (`catch_up`). Where the collector's word does not come
//! even later, and that several times, a replica wants its votes from their voters for a while, and whoever hears so sends them to it
//! as well. A collector that is only slow is not held to have kept anything back: more messages would make it slower.
//!
//! A voter may give the collector no tags, or some that hold for nobody. So each member is told once the tags that are here make a quorum for
//! it, and whom a voter's tag does not convince says so with where it stands: for a while it is told without that voter. Each says it for
//! itself alone, so who says it falsely costs the others no more than its silence would: the fast path.

use super::peers::PeerStatus;
use super::slots::Place;
use super::timeouts::ViewTimeout;
use super::{Pbft, Vote};
use crate::{FaultKind, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, Digest, Instant, NodeId, NodeSet, Slot, SortedMap, View};
use quorate_core::crypto::Mac;
use quorate_core::wire::pbft::{Certificate, Collected, MacVotes, Message, Phase, vote_mac_input};
use std::time::Duration;

/// Most tags in one message: 16 KiB.
const MACS_MAX: usize = 1024;
/// For so many slots a collector keeps ballots for those whom the first did not convince: 4 MiB among twenty.
const UNCONVINCED_MAX: usize = 512;
/// So often within so long votes are missed before they are wanted directly: a link that comes up anew has lost some too.
const MISSED_MAX: u32 = 3;
const MISSED_WITHIN: Duration = Duration::from_secs(2);
/// For so long votes are wanted directly, the first time; it doubles while that does not help for long.
const DIRECTLY: Duration = Duration::from_secs(1);
const DIRECTLY_MAX: Duration = Duration::from_secs(16);
/// So long after the last tag that did not hold, all voters have their chance again, and with them the fast path. Who is told without a
/// voter cannot see that it has stopped; if it has not, finding out costs another standstill.
const BAD_MAC_TIMEOUT: Duration = Duration::from_secs(15);

/// What a voter gave the collector, of one slot.
#[derive(Clone, Debug)]
pub struct Kept {
    /// The phase that the vote belongs to.
    pub phase: Phase,
    /// The replica that voted.
    pub from: NodeId,
    digest: Digest,
    /// By place among the members.
    macs: Box<[Mac]>,
}

impl Place {
    /// Everybody's prepares, for the member at a place. Its own is among them, as in no quorum's: that tells the two apart.
    fn certificate_of_all(&self, vote: Vote, at: usize) -> Certificate {
        let mut macs: Vec<_> =
            self.mac_votes_for(Phase::Prepare, vote).map(|kept| (kept.from, kept.macs[at])).collect();
        macs.arrange_by_key(|(node, _)| *node);
        Certificate { vote, macs }
    }
    fn mac_votes_for(&self, phase: Phase, vote: Vote) -> impl Iterator<Item = &Kept> {
        self.mac_votes.iter().filter(move |kept| (kept.phase, kept.digest) == (phase, vote.digest))
    }
}

/// What a replica knows of its collector, or does as one.
#[derive(Clone, Debug)]
pub(super) struct Collecting {
    /// While primary: what a quorum has voted, to be passed on when the burst ends.
    pub passes_on: Vec<(Phase, Vote)>,
    /// While primary: what a quorum has voted, and who needs other votes than those that were passed on to believe it.
    unconvinced: SortedMap<(Slot, Phase), NodeSet>,
    /// Slots of which the votes that are being counted have made a quorum.
    agreed: Vec<(Slot, Phase)>,
    /// What a quorum has said to this replica itself, and since when the collector owes the same.
    owed: SortedMap<(Slot, Phase), Instant>,
    /// How often it was looked for in vain, and when first.
    missed: u32,
    missed_since: Instant,
    timeout: ViewTimeout,
    /// Voters whose votes, as this collector passed them on, had no tag that holds here.
    pub bad_macs: NodeSet,
    bad_mac_at: Instant,
    /// Until when votes are wanted from their voters.
    until: Option<Instant>,
}

impl Collecting {
    /// The collector has its chance.
    pub fn new(now: Instant) -> Collecting {
        let timeout = ViewTimeout::new(now, DIRECTLY, DIRECTLY_MAX);
        let (passes_on, agreed, owed, until) = (Vec::new(), Vec::new(), SortedMap::new(), None);
        let (unconvinced, bad_macs) = (SortedMap::new(), NodeSet::default());
        Collecting {
            passes_on,
            unconvinced,
            agreed,
            owed,
            missed: 0,
            missed_since: now,
            timeout,
            bad_macs,
            bad_mac_at: now,
            until,
        }
    }
    /// Another view has another collector, which has its chance.
    pub fn leave_view(&mut self) {
        self.passes_on.clear();
        self.unconvinced.clear();
        self.owed.clear();
        (self.missed, self.until, self.bad_macs) = (0, None, NodeSet::default());
    }
    /// Whether votes are wanted from their voters.
    pub fn wants_directly(&self) -> bool {
        self.until.is_some()
    }
    /// Looks for what is owed for longer than `late`, and decides anew from whom votes are wanted.
    pub fn check_overdue(&mut self, now: Instant, late: Duration) {
        if BAD_MAC_TIMEOUT <= now.since(self.bad_mac_at) {
            self.bad_macs = NodeSet::default();
        }
        if self.until.is_some_and(|until| until <= now) {
            self.until = None;
            self.timeout.begin(now);
        }
        let is_late = |since: &Instant| late <= now.since(*since);
        if self.until.is_some() || !self.owed.values().any(is_late) {
            return;
        }
        self.owed.clear();
        if MISSED_WITHIN.max(8 * late) < now.since(self.missed_since) || self.missed == 0 {
            (self.missed, self.missed_since) = (0, now);
        }
        self.missed += 1;
        if MISSED_MAX <= self.missed {
            self.missed = 0;
            self.timeout.fail(now);
            self.until = Some(now.after(self.timeout.span()));
        }
    }
}

impl Pbft {
    pub(super) fn collects_votes(&self) -> bool {
        self.options.collect_from <= self.members.len()
    }

    /// Whether this replica is given the others' votes to pass them on.
    pub(super) fn is_collector(&self) -> bool {
        self.collects_votes() && self.is_primary()
    }

    /// Whether somebody says that what this view's collector passes on is not enough for it. It will not hear that all have voted, and needs
    /// commits.
    pub(super) fn is_collector_doubted(&self) -> bool {
        let doubts =
            |status: PeerStatus| status.view == self.view && (status.directly || !status.bad_macs.is_empty());
        self.collects_votes() && self.peers.statuses().any(|(_, status)| doubts(status))
    }

    /// Whether others can come to know that all have accepted this. A collector needs everybody's tags for that.
    pub(super) fn can_show_all(&self, vote: Vote) -> bool {
        let mac_votes =
            || self.slots.get(vote.slot).map_or(0, |place| place.mac_votes_for(Phase::Prepare, vote).count());
        !self.is_collector() || mac_votes() + 1 == self.members.len() || canary::on(Canary::FastWithoutTags)
    }

    /// Says own votes: to the collector, or to everybody.
    pub(super) fn vote(&self, phase: Phase, votes: &[Vote], out: &mut Outbox) {
        let view = self.view;
        let direct = |votes: &[Vote]| match phase {
            Phase::Prepare => Message::Prepare { view, votes: votes.to_vec() },
            Phase::Commit => Message::Commit { view, votes: votes.to_vec() },
        };
        if !self.collects_votes() {
            return votes.chunks(MACS_MAX).for_each(|some| self.say(Target::Others, direct(some), out));
        }
        let (primary, is_backup) = (self.primary(), !self.is_primary());
        for node in self.others().filter(|node| *node != primary && self.peers.wants_directly(*node)) {
            votes.chunks(MACS_MAX).for_each(|some| self.say(Target::One(node), direct(some), out));
        }
        // A primary's own go with what it passes on.
        for some in votes.chunks((MACS_MAX / self.members.len()).max(1)).filter(|_| is_backup) {
            let macs = some.iter().flat_map(|vote| self.macs(phase, vote)).collect();
            let mac_votes = MacVotes { phase, view, votes: some.to_vec(), macs };
            self.say(Target::One(primary), Message::MacVotes(mac_votes), out);
        }
    }

    /// The own vote's tags, one for each member.
    fn macs(&self, phase: Phase, vote: &Vote) -> impl Iterator<Item = Mac> {
        let bytes = vote_mac_input(self.group, phase, self.view, vote);
        self.members.iter().map(move |node| self.keys.mac(*node, &bytes).unwrap_or_default())
    }

    /// Counts a voter's ballot, and keeps its tags for the others.
    pub(super) fn on_mac_votes(&mut self, now: Instant, from: NodeId, mac_votes: MacVotes, out: &mut Outbox) {
        let MacVotes { phase, view, votes, macs } = mac_votes;
        let n = self.members.len();
        // Another epoch has other members.
        if view.epoch() != self.epochs.number {
            return;
        }
        if macs.len() != votes.len() * n {
            let slot = votes.first().map_or(Slot::ZERO, |vote| vote.slot);
            return out.fault(from, FaultKind::Disordered { slot });
        }
        if view == self.view && self.is_collector() {
            for (vote, macs) in votes.iter().zip(macs.chunks(n)) {
                if self.slots.contains(vote.slot) && self.wants_mac_vote(phase, *vote) {
                    let kept = Kept { phase, from, digest: vote.digest, macs: macs.into() };
                    self.slots.at(vote.slot).keep_mac_vote(kept);
                    self.convince(phase, *vote);
                }
            }
        }
        self.on_votes(now, from, phase, view, &votes, out);
    }

    /// Those beyond a quorum are too late to be passed on, unless that has not been yet or did not convince everybody.
    fn wants_mac_vote(&mut self, phase: Phase, vote: Vote) -> bool {
        !self.slots.at(vote.slot).has_counted(phase)
            || self.collecting.passes_on.contains(&(phase, vote))
            || self.collecting.unconvinced.contains_key(&(vote.slot, phase))
    }

    /// There is a vote more for those who are not convinced yet.
    pub(super) fn convince(&mut self, phase: Phase, vote: Vote) {
        let assigned = self.slots.get(vote.slot).and_then(|place| place.assigned);
        if self.collecting.unconvinced.contains_key(&(vote.slot, phase))
            && assigned == Some(vote.digest)
            && !self.collecting.passes_on.contains(&(phase, vote))
        {
            self.collecting.passes_on.push((phase, vote));
        }
    }

    /// Votes from their voter. The collector owes those that make a quorum without it.
    pub(super) fn on_votes(
        &mut self,
        now: Instant,
        from: NodeId,
        phase: Phase,
        view: View,
        votes: &[Vote],
        out: &mut Outbox,
    ) {
        self.collecting.agreed.clear();
        self.count_votes(now, from, phase, view, votes, out);
        if self.collects_votes() && !self.is_primary() && !self.collecting.wants_directly() {
            self.collecting.owed.extend(self.collecting.agreed.drain(..).map(|key| (key, now)));
        }
    }

    /// What a quorum has voted, as the primary passes it on. A vote without its voter's tag counts for nothing, and is held against nobody:
    /// either of the two may have spoilt it. The primary is told of it.
    pub(super) fn on_collected(
        &mut self,
        now: Instant,
        from: NodeId,
        collected: Collected,
        out: &mut Outbox,
    ) {
        let Collected { phase, view, certificates } = collected;
        // The MACs in it have classical keys.
        if view != self.view || !self.active || from != self.primary() || self.options.post_quantum {
            return;
        }
        let strong = self.quorum.strong();
        for Certificate { vote, macs } in certificates {
            if let Some(place) = self.slots.get_mut(vote.slot) {
                place.is_unanimous |= phase == Phase::Prepare && macs.len() + 1 == self.members.len();
            }
            let mut voters = NodeSet::default();
            let bytes = vote_mac_input(self.group, phase, view, &vote);
            for (node, mac) in macs {
                if node == self.me || !self.members.contains(&node) {
                    continue;
                }
                if self.keys.is_from(node, &bytes, &mac) || canary::on(Canary::UncheckedBallots) {
                    voters.insert(node);
                } else {
                    self.collecting.bad_macs.insert(node);
                    self.collecting.bad_mac_at = now;
                }
            }
            // A collector passes on prepares only once its own is durable, which an early pre-prepare has not said.
            if phase == Phase::Prepare {
                voters.insert(from);
            }
            self.count_vote(now, voters, phase, vote, out);
            // This replica's own word and the primary's need no tag.
            voters.extend([self.me, from]);
            if strong <= voters.len() {
                self.collecting.owed.remove(&(vote.slot, phase));
            }
        }
        self.collecting.timeout.succeed(now);
    }

    /// A quorum's votes have been counted here: whoever gave them to this replica alone relies on it to pass them on.
    pub(super) fn counted(&mut self, phase: Phase, vote: Vote) {
        self.collecting.agreed.push((vote.slot, phase));
        // What all had accepted was passed on then.
        if self.is_collector() && self.slots.get(vote.slot).is_some_and(|place| !place.by_all) {
            self.collecting.passes_on.push((phase, vote));
        }
    }

    /// Ends the burst: tells everybody in one message a phase what a quorum has voted.
    pub(super) fn pass_on(&mut self, now: Instant, out: &mut Outbox) {
        self.collecting.agreed.clear();
        if self.collecting.passes_on.is_empty() {
            return;
        }
        let all = std::mem::take(&mut self.collecting.passes_on);
        let most = (MACS_MAX / self.members.len()).max(1);
        let awaited = self.awaited_of_collector(&all);
        for phase in [Phase::Prepare, Phase::Commit] {
            let votes: Vec<Vote> = all.iter().filter(|(of, _)| *of == phase).map(|(_, vote)| *vote).collect();
            let mut unconvinced: Vec<NodeSet> = votes.iter().map(|vote| self.hearers(phase, *vote)).collect();
            for (at, node) in self.members.iter().enumerate() {
                let mut certificates = Vec::new();
                for (vote, unconvinced) in votes.iter().zip(&mut unconvinced) {
                    if unconvinced.contains(*node)
                        && let Some(certificate) = self.certificate(phase, *vote, at, *node)
                    {
                        unconvinced.remove(*node);
                        // Without anybody's tag it is still the collector's prepare, which is all that two of three need.
                        certificates.push(certificate);
                    }
                }
                while !certificates.is_empty() {
                    let rest = certificates.split_off(most.min(certificates.len()));
                    let collected = Collected { phase, view: self.view, certificates };
                    self.deferred.tell(now, *node, awaited, collected, out);
                    certificates = rest;
                }
            }
            for (vote, unconvinced) in votes.iter().zip(unconvinced) {
                self.keep_for(unconvinced, phase, vote.slot);
            }
        }
    }

    /// Who has yet to be convinced of what a quorum has voted.
    fn hearers(&self, phase: Phase, vote: Vote) -> NodeSet {
        let unconvinced = self.collecting.unconvinced.get(&(vote.slot, phase));
        unconvinced.copied().unwrap_or_else(|| self.others().collect())
    }

    /// Keeps a slot's ballots for these, if there are any.
    fn keep_for(&mut self, unconvinced: NodeSet, phase: Phase, slot: Slot) {
        let all = &mut self.collecting.unconvinced;
        let over = if unconvinced.is_empty() {
            all.remove(&(slot, phase));
            Some((slot, phase))
        } else {
            all.insert((slot, phase), unconvinced);
            (UNCONVINCED_MAX < all.len()).then(|| all.pop_first()).flatten().map(|(oldest, _)| oldest)
        };
        if let Some((slot, phase)) = over
            && let Some(place) = self.slots.get_mut(slot)
        {
            place.mac_votes.retain(|kept| kept.phase != phase);
        }
    }

    /// Who has voted for it, for the member at a place. `None` while that makes no quorum there: some have voted without tags, or with such
    /// as do not hold for it.
    fn certificate(&self, phase: Phase, vote: Vote, at: usize, to: NodeId) -> Option<Certificate> {
        let place = self.slots.get(vote.slot)?;
        if place.by_all {
            return Some(place.certificate_of_all(vote, at));
        }
        let bad_macs = self.peers.bad_macs_for(to, self.view);
        let kept =
            place.mac_votes_for(phase, vote).filter(|kept| kept.from != to && !bad_macs.contains(kept.from));
        // The primary's own prepare needs no tag.
        let (has_voted, votes) = match phase {
            Phase::Prepare => (self.primary_accepts(vote.slot), &place.prepares),
            Phase::Commit => (place.commits.has(self.me), &place.commits),
        };
        let needed = self.quorum.strong() - usize::from(has_voted);
        let most = needed.saturating_sub(usize::from(votes.has(to)));
        let mut macs: Vec<(NodeId, Mac)> = kept.take(most).map(|kept| (kept.from, kept.macs[at])).collect();
        // The member's own vote may be on its way.
        if macs.len() + 1 < needed {
            return None;
        }
        if phase == Phase::Commit && has_voted {
            let bytes = vote_mac_input(self.group, phase, self.view, &vote);
            macs.extend(self.keys.mac(to, &bytes).map(|mac| (self.me, mac)));
        }
        macs.arrange_by_key(|(node, _)| *node);
        Some(Certificate { vote, macs })
    }
}
