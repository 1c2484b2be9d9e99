//! Routes PBFT votes through the primary, which acts as their *collector*, to save messages in large groups.
//! Each replica sends its votes to the primary, with a MAC for every other replica, and gets a quorum's votes
//! back in one message. A batch then costs 5 n messages instead of 2 n^2, at the price of two more hops, and
//! 3 n while all replicas vote (`fast`). SBFT has collectors too, and uses threshold signatures (Golan Gueta
//! and others, DSN 2019, V). MACs do the job at a thousandth of the cost (TOCS 2002, 5.2).
//!
//! A *certificate* is the set of votes on one slot that the collector sends to one member, each with its MAC
//! for that member. A `Place` holds the agreement state of one slot, and a *turn* is one batch of inputs.
//!
//! The collector is not trusted. It cannot forge votes, but it can withhold them, or receive votes whose MACs
//! are valid for only some replicas. Slots then stall, every replica sends its status, and all peers resend
//! the votes that it lacks (`catch_up`). If the collector repeatedly fails to deliver those votes even late,
//! a replica asks the voters to send to it directly for a while as well. A collector that is merely slow is
//! not treated this way, because more messages would make it slower.
//!
//! A voter may give the collector no MACs, or invalid ones. So the collector sends to each member as soon as
//! it has a quorum of MACs for that member. A member that finds a voter's MAC invalid reports this in its
//! status, and for a while the collector builds that member's quorums without the voter. A report affects
//! only its sender, so a false one costs the others no more than silence would: the fast path.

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

/// The maximum number of MACs in one message: 16 KiB.
const MACS_MAX: usize = 1024;
/// For how many slots a collector keeps the votes for members that still lack a quorum: 4 MiB with twenty
/// replicas.
const UNCONVINCED_MAX: usize = 512;
/// How often the collector's votes must be missing, and within what time, before a replica asks for direct
/// votes. A single miss may be due to a reconnection.
const MISSED_MAX: u32 = 3;
const MISSED_WITHIN: Duration = Duration::from_secs(2);
/// How long a replica asks for direct votes the first time. The period doubles if the collector soon fails
/// again.
const DIRECTLY: Duration = Duration::from_secs(1);
const DIRECTLY_MAX: Duration = Duration::from_secs(16);
/// How long after the last invalid MAC all voters are trusted again, which restores the fast path. A replica
/// that gets no votes from a voter cannot see whether its MACs have become valid. If they have not, finding
/// out costs another stall.
const BAD_MAC_TIMEOUT: Duration = Duration::from_secs(15);

/// One vote that the collector has received, with its MACs.
#[derive(Clone, Debug)]
pub struct CollectedVote {
    pub phase: Phase,
    pub from: NodeId,
    digest: Digest,
    /// One MAC per member, in the order of `Pbft::members`.
    macs: Box<[Mac]>,
}

impl Place {
    /// The prepares of all backups, for the member at index `at`. They include that member's own prepare,
    /// which distinguishes this certificate from a mere quorum's.
    fn certificate_of_all(&self, vote: Vote, at: usize) -> Certificate {
        let mut macs: Vec<_> =
            self.mac_votes_for(Phase::Prepare, vote).map(|kept| (kept.from, kept.macs[at])).collect();
        macs.arrange_by_key(|(node, _)| *node);
        Certificate { vote, macs }
    }
    fn mac_votes_for(&self, phase: Phase, vote: Vote) -> impl Iterator<Item = &CollectedVote> {
        self.mac_votes.iter().filter(move |kept| (kept.phase, kept.digest) == (phase, vote.digest))
    }
}

/// A backup's observations of the collector, and the collector's own state.
#[derive(Clone, Debug)]
pub(super) struct Collecting {
    /// While primary: the votes that have reached a quorum, to be forwarded at the end of the turn.
    pub passes_on: Vec<(Phase, Vote)>,
    /// While primary: for each slot and phase with a quorum, the members for which the forwarded votes did
    /// not yet make a quorum.
    unconvinced: SortedMap<(Slot, Phase), NodeSet>,
    /// The slots that have reached a quorum through the votes now being counted.
    agreed: Vec<(Slot, Phase)>,
    /// The quorums that this replica got directly from the voters, and since when the collector has owed the
    /// same votes.
    owed: SortedMap<(Slot, Phase), Instant>,
    /// How often the collector's votes were overdue, and when that first happened.
    missed: u32,
    missed_since: Instant,
    /// How long to ask for direct votes. It doubles and recovers like a view-change timeout.
    timeout: ViewTimeout,
    /// The voters whose MACs for this replica were invalid, as forwarded by the current collector.
    pub bad_macs: NodeSet,
    /// When the last invalid MAC arrived.
    bad_mac_at: Instant,
    /// Until when this replica asks for direct votes.
    until: Option<Instant>,
}

impl Collecting {
    /// Starts out relying on the collector.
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
    /// Resets the state, because the next view has another collector.
    pub fn leave_view(&mut self) {
        self.passes_on.clear();
        self.unconvinced.clear();
        self.owed.clear();
        (self.missed, self.until, self.bad_macs) = (0, None, NodeSet::default());
    }
    /// Whether this replica asks the voters to send their votes directly.
    pub fn wants_directly(&self) -> bool {
        self.until.is_some()
    }
    /// Looks for votes that the collector has owed for longer than `late`, and decides whether to ask for
    /// direct votes.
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
    /// Whether the group is large enough for its votes to go through the primary.
    pub(super) fn collects_votes(&self) -> bool {
        self.options.collect_from <= self.members.len()
    }

    /// Whether this replica receives the others' votes in order to forward them.
    pub(super) fn is_collector(&self) -> bool {
        self.collects_votes() && self.is_primary()
    }

    /// Whether a peer reports that the votes from this view's collector are not enough for it. That peer will
    /// not learn that all replicas have voted, so it needs commits.
    pub(super) fn is_collector_doubted(&self) -> bool {
        let doubts =
            |status: PeerStatus| status.view == self.view && (status.directly || !status.bad_macs.is_empty());
        self.collects_votes() && self.peers.statuses().any(|(_, status)| doubts(status))
    }

    /// Whether the other replicas can learn that all have accepted this value. A collector needs every
    /// backup's MACs to show that.
    pub(super) fn can_show_all(&self, vote: Vote) -> bool {
        let mac_votes =
            || self.slots.get(vote.slot).map_or(0, |place| place.mac_votes_for(Phase::Prepare, vote).count());
        !self.is_collector() || mac_votes() + 1 == self.members.len() || canary::on(Canary::FastWithoutTags)
    }

    /// Sends this replica's votes to the collector, or to all peers.
    pub(super) fn vote(&self, phase: Phase, votes: &[Vote], out: &mut Outbox) {
        let view = self.view;
        let direct = |votes: &[Vote]| match phase {
            Phase::Prepare => Message::Prepare { view, votes: votes.to_vec() },
            Phase::Commit => Message::Commit { view, votes: votes.to_vec() },
        };
        if !self.collects_votes() {
            return votes
                .chunks(MACS_MAX)
                .for_each(|some| self.send_logged(Target::Others, direct(some), out));
        }
        let (primary, is_backup) = (self.primary(), !self.is_primary());
        for node in self.others().filter(|node| *node != primary && self.peers.wants_directly(*node)) {
            votes.chunks(MACS_MAX).for_each(|some| self.send_logged(Target::One(node), direct(some), out));
        }
        // The primary's own votes travel with those that it forwards.
        for some in votes.chunks((MACS_MAX / self.members.len()).max(1)).filter(|_| is_backup) {
            let macs = some.iter().flat_map(|vote| self.macs(phase, vote)).collect();
            let mac_votes = MacVotes { phase, view, votes: some.to_vec(), macs };
            self.send_logged(Target::One(primary), Message::MacVotes(mac_votes), out);
        }
    }

    /// The MACs of this replica's vote, one for each member.
    fn macs(&self, phase: Phase, vote: &Vote) -> impl Iterator<Item = Mac> {
        let bytes = vote_mac_input(self.group, phase, self.view, vote);
        self.members.iter().map(move |node| self.keys.mac(*node, &bytes).unwrap_or_default())
    }

    /// Counts a voter's votes, and keeps their MACs for the other members.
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
                    let kept = CollectedVote { phase, from, digest: vote.digest, macs: macs.into() };
                    self.slots.at(vote.slot).keep_mac_vote(kept);
                    self.forward_again(phase, *vote);
                }
            }
        }
        self.on_votes(now, from, phase, view, &votes, out);
    }

    /// Whether the collector still needs the MACs of this vote. After a quorum, it does only if it has not
    /// yet forwarded the votes or some member still lacks a quorum.
    fn wants_mac_vote(&mut self, phase: Phase, vote: Vote) -> bool {
        !self.slots.at(vote.slot).has_counted(phase)
            || self.collecting.passes_on.contains(&(phase, vote))
            || self.collecting.unconvinced.contains_key(&(vote.slot, phase))
    }

    /// Schedules the slot's votes to be forwarded again after a new vote has arrived, if some members still
    /// lack a quorum.
    pub(super) fn forward_again(&mut self, phase: Phase, vote: Vote) {
        let assigned = self.slots.get(vote.slot).and_then(|place| place.assigned);
        if self.collecting.unconvinced.contains_key(&(vote.slot, phase))
            && assigned == Some(vote.digest)
            && !self.collecting.passes_on.contains(&(phase, vote))
        {
            self.collecting.passes_on.push((phase, vote));
        }
    }

    /// Counts votes that came directly from their voter. If they complete a quorum, the collector is noted as
    /// owing that quorum.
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

    /// Handles the votes that the collector has forwarded. A vote with an invalid MAC is ignored. It is not
    /// reported as a fault, because either the voter or the collector may have corrupted it. The next status
    /// tells the collector about it.
    pub(super) fn on_collected(
        &mut self,
        now: Instant,
        from: NodeId,
        collected: Collected,
        out: &mut Outbox,
    ) {
        let Collected { phase, view, certificates } = collected;
        // The MACs in the message use classical keys, so post-quantum groups ignore it.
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
            // A collector forwards prepares only once its own is durable, so the message counts as its
            // prepare. An early pre-prepare does not.
            if phase == Phase::Prepare {
                voters.insert(from);
            }
            self.count_vote(now, voters, phase, vote, out);
            // This replica's own vote and the primary's need no MAC.
            voters.extend([self.me, from]);
            if strong <= voters.len() {
                self.collecting.owed.remove(&(vote.slot, phase));
            }
        }
        self.collecting.timeout.succeed(now);
    }

    /// Records that a slot has reached a quorum here. A collector must forward the votes, because the voters
    /// sent them to it alone.
    pub(super) fn counted(&mut self, phase: Phase, vote: Vote) {
        self.collecting.agreed.push((vote.slot, phase));
        // The votes of a unanimous slot were already forwarded when it was decided.
        if self.is_collector() && self.slots.get(vote.slot).is_some_and(|place| !place.by_all) {
            self.collecting.passes_on.push((phase, vote));
        }
    }

    /// At the end of the turn, forwards the quorums of votes to every member, in one message per phase.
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
            let mut unconvinced: Vec<NodeSet> =
                votes.iter().map(|vote| self.members_without_quorum(phase, *vote)).collect();
            for (at, node) in self.members.iter().enumerate() {
                let mut certificates = Vec::new();
                for (vote, unconvinced) in votes.iter().zip(&mut unconvinced) {
                    if unconvinced.contains(*node)
                        && let Some(certificate) = self.certificate(phase, *vote, at, *node)
                    {
                        unconvinced.remove(*node);
                        // Send even a certificate without MACs. It still counts as the collector's prepare,
                        // which is enough for a quorum of two out of three.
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

    /// The members that have not yet been sent a quorum of these votes.
    fn members_without_quorum(&self, phase: Phase, vote: Vote) -> NodeSet {
        let unconvinced = self.collecting.unconvinced.get(&(vote.slot, phase));
        unconvinced.copied().unwrap_or_else(|| self.others().collect())
    }

    /// Keeps a slot's votes for the members that still lack a quorum, or frees them if there are no such
    /// members.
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

    /// Builds the certificate for the member `to`, whose index is `at`. Returns `None` while it would not
    /// make a quorum there, because some votes came without MACs or with MACs that are invalid for that
    /// member.
    fn certificate(&self, phase: Phase, vote: Vote, at: usize, to: NodeId) -> Option<Certificate> {
        let place = self.slots.get(vote.slot)?;
        if place.by_all {
            return Some(place.certificate_of_all(vote, at));
        }
        let bad_macs = self.peers.bad_macs_for(to, self.view);
        let kept =
            place.mac_votes_for(phase, vote).filter(|kept| kept.from != to && !bad_macs.contains(kept.from));
        // The primary's own prepare needs no MAC.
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
