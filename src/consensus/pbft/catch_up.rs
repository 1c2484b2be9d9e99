//! What a replica has missed: delivery is weak, so everybody says now and then where it stands, and whoever knows more answers
//! (status messages, TOCS 2002, 5.2).
//!
//! That a slot is decided is believed when `f + 1` say so, for one of them is correct; values are believed by their digests.
//!
//! A replica sends its status once a second, and sooner after a *stall*: a wait without progress that is longer than slots usually take.
//! The stall threshold is estimated like TCP's retransmission timeout (`base::Latency`), up to 250 ms. Its minimum is 5 ms per member,
//! capped at a quarter of `group.request_timeout`, but at least 30 ms. A fixed low threshold would swamp a large, busy cluster with
//! requests. A replica in no active view learns of decisions only by asking, so it always uses the minimum.
//!
//! Retransmission is rate-limited so that it cannot overwhelm a cluster that is merely slow. The *repeat interval* is at most an eighth of
//! the timeout. Messages are resent as follows:
//!
//! - Values, new-views: on request, by one peer at a time in rotation. A peer that did not answer is skipped for a while.
//! - Pre-prepares: only to a peer that has made no progress for a repeat interval.
//! - Votes on the same slots: at most once per repeat interval to a peer that only asks.
//! - A replica's own view-change, epoch certificates: no more often than the status.
//! - A native client's batch, from a backup to the primary: after a quarter of the timeout without a slot, or if the primary seems to skip
//!   it.
//! - All of these, after a lost connection: at once, but at most once per repeat interval.
//!
//! Each response that brings progress triggers the next request at once; otherwise catching up would be slower than the cluster. `fetch`
//! pipelines the requests for values.

use super::peers::{Long, PeerStatus, Turn};
use super::slots::Place;
use super::{NUMBER_MAX, Pbft};
use crate::{Fetch, Fetched, LogSpace, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Digest, Instant, NodeId, Slot, SortedMap};
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::{self, Message, NULL, Proposal, Status, Vote};
use std::time::Duration;

/// Most slots in an answer.
pub(super) const ANSWER_MAX: usize = 256;
/// The same for the continuation of an answer. It must exceed what the group decides in a few round trips.
const CONTINUATION_MAX: usize = 4 * ANSWER_MAX;

/// Why a peer is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Asked {
    /// It says where it stands. What is on its way to it need not go again, and what is long and known to many need not come from each.
    Status,
    /// It asks this replica for what is long, and others in turn.
    Bodies,
    /// What was said to it may be lost.
    Lost,
}

/// The checkpoints of this many snapshots are in every answer, so that a transfer begins at once.
const FEW_SNAPSHOTS: usize = 3;

impl Pbft {
    /// Whether something waits to be executed.
    pub(super) fn stands(&self) -> bool {
        let unfinished = || self.slots.above(self.executed).next().is_some();
        let waits = self.requests.len() != 0 || self.boundary().is_some();
        !self.active || waits || unfinished() || self.is_behind()
    }

    /// Whether a correct replica says that it has executed more.
    pub(super) fn is_behind(&self) -> bool {
        self.quorum.weak()
            <= self.peers.statuses().filter(|(_, status)| self.executed < status.executed).count()
    }

    /// Whether a correct replica commits what is next, and the primary has assigned nothing there for this one. While it leaves out `f` of
    /// them, native clients that wait for a quorum's replies wait for theirs (Berger, Reiser and Bessani, SRDS 2021).
    pub(super) fn is_left_out(&self) -> bool {
        let is_unheard = |place: &&Place| place.assigned.is_none() && place.committed.is_none();
        let next = self.slots.get(self.executed.next()).filter(is_unheard);
        next.is_some_and(|place| place.commits.agreed(self.quorum.weak()).is_some())
    }

    /// Says it to all; one of them is asked for bodies.
    pub(super) fn say_status(&mut self, now: Instant, out: &mut Outbox) {
        let moves = self.peers.is_routine(now) && self.keeps_up();
        self.floods.asks(now, 1);
        self.peers.beat(now, self.options.status_every);
        self.collecting.check_overdue(now, self.changing.timeout.span() / 2);
        let asked = self.next_in_turn(Turn::Status);
        let others: Vec<NodeId> = self.others().collect();
        for node in others {
            self.say_status_to(node, Some(node) == asked, moves, out);
        }
    }

    /// Whether this replica takes part in what is decided, and its checkpoints become stable in time.
    fn keeps_up(&self) -> bool {
        let overdue = self.checkpoints.stable.slot.0 + 2 * self.options.checkpoint_every;
        let took_part = self.slots.get(self.executed).is_some_and(|place| place.accepted && place.counted);
        // A primary may feed it so slowly that it never stands still.
        let is_in_sync = !self.is_behind();
        took_part && is_in_sync && self.executed.0 < overdue && self.boundary().is_none()
    }

    /// Who is asked for what is long: each in turn, so that one that keeps it back costs a round. `None` of a group of one.
    pub(super) fn next_in_turn(&mut self, kind: Turn) -> Option<NodeId> {
        let others: Vec<NodeId> = self.others().collect();
        self.peers.next_in_turn(kind, self.me, &others)
    }

    /// Asks somebody for values, or this one. If that does not help, `ask_again` asks the next.
    pub(super) fn want(&mut self, votes: Vec<Vote>, from: Option<NodeId>, out: &mut Outbox) {
        if let Some(from) = from.or_else(|| self.next_in_turn(Turn::Values)) {
            self.say(Target::One(from), Message::Want { votes }, out);
        }
    }

    fn say_status_to(&self, node: NodeId, bodies: bool, moves: bool, out: &mut Outbox) {
        self.say(Target::One(node), Message::Status(self.own_status(bodies, moves)), out);
    }

    pub(super) fn own_status(&self, bodies: bool, moves: bool) -> Status {
        let stable = self.checkpoints.stable.slot;
        let (view, active, executed, complains) = (self.view, self.active, self.executed, self.complains());
        let (directly, bad_macs) = (self.collecting.wants_directly(), self.collecting.bad_macs);
        Status { view, active, stable, executed, bodies, complains, directly, moves, bad_macs }
    }

    /// What was asked and not answered, and what others need for a view to begin.
    pub(super) fn ask_again(&mut self, now: Instant, out: &mut Outbox) {
        if !self.active {
            let others: Vec<NodeId> = self.others().collect();
            others.into_iter().for_each(|to| self.say_change_again(now, to, Asked::Status, out));
        }
        self.try_begin(now, None, out);
        let missing: Vec<Vote> = self.missing_values().take(ANSWER_MAX).collect();
        if !missing.is_empty() {
            self.want(missing, None, out);
        }
        self.consider_transfer(now, out);
    }

    /// Values that are decided or assigned, and not here.
    fn missing_values(&self) -> impl Iterator<Item = Vote> {
        let missing = |(slot, place): (Slot, &Place)| {
            let digest = place.committed.or(place.assigned)?;
            (!place.knows(digest)).then_some(Vote { slot, digest })
        };
        self.slots.iter().filter_map(missing)
    }

    /// What a peer told has brought this replica farther, and there is more: it asks on at once. Where values are large, or messages short,
    /// one standstill for each would be slower than the group is. Of what is known to be decided one peer in turn is asked for the values,
    /// all for what else is decided: only what brings somebody farther is followed by a question, so answers do not multiply. Nor is anybody
    /// asked for what is on its way by itself: a group that is only slow would ask and answer more than it decides.
    pub(super) fn go_on(&mut self, now: Instant, from: NodeId, is_progress: bool, out: &mut Outbox) {
        if !is_progress || self.log_space == LogSpace::None {
            return;
        }
        let missing: Vec<Vote> = self.missing_values().collect();
        let reported = self.peers.status(from).map_or(Slot::ZERO, |status| status.executed);
        if !missing.is_empty() {
            self.fetch_values(now, missing, out);
        } else if self.executed < reported && !self.is_under_way(now, self.executed.next()) {
            self.say_status(now, out);
        }
    }

    /// Whether a slot was accepted here and has not had the time yet that slots take.
    fn is_under_way(&self, now: Instant, slot: Slot) -> bool {
        let is_young = |place: &Place| place.accepted && now.since(place.since) < self.peers.stall_after();
        self.slots.get(slot).is_some_and(is_young)
    }

    /// The link to a peer came up anew: asks what was missed, and says again what it may have missed.
    pub(super) fn lost(&mut self, now: Instant, peer: NodeId, out: &mut Outbox) {
        if self.members.contains(&peer) && peer != self.me {
            if peer == self.primary() {
                self.requests.untell();
            }
            // Who loses its link again and again is answered like one that keeps it: all that is said again may be lost for being too much.
            let is_new = self.peers.may_tell(now, peer, Long::Lost, self.repeat_after());
            if is_new {
                self.say_status_to(peer, true, false, out);
            }
            self.accuse_again(now, peer, out);
            if let Some(status) = self.peers.status(peer).filter(|_| is_new) {
                self.answer(now, peer, status, Asked::Lost, out);
            }
        }
    }

    pub(super) fn on_status(
        &mut self,
        now: Instant,
        from: NodeId,
        status: PeerStatus,
        bodies: bool,
        out: &mut Outbox,
    ) {
        if [status.view.0, status.stable.0, status.executed.0].iter().any(|number| NUMBER_MAX <= *number) {
            return;
        }
        let is_far = status.executed.0 + self.options.window < self.executed.0;
        let lags = is_far || (!status.moves && status.executed < self.checkpoints.stable_snapshot());
        let status = self.peers.hear(from, PeerStatus { lags, ..status });
        self.follow_checkpoints(out);
        if status.complains {
            self.consider_complaints(now, out);
        }
        // Under load everybody is a slot behind somebody: among twenty the answers were a seventh of all messages.
        let lacks_nothing = status.moves && status.view == self.view;
        if !lacks_nothing
            && (self.peers.may_answer(now, from) || (lags && self.peers.asks_for_rest(from, status.executed)))
        {
            self.answer(now, from, status, if bodies { Asked::Bodies } else { Asked::Status }, out);
            if status.active {
                self.warn(now, from, status.view, out);
            }
        }
    }

    /// Tells a peer what it misses, as far as this replica knows.
    fn answer(&mut self, now: Instant, to: NodeId, status: PeerStatus, asked: Asked, out: &mut Outbox) {
        let is_behind = status.executed < self.executed || status.stable < self.checkpoints.stable.slot;
        if status.view.epoch() < self.epochs.number {
            self.send_epoch_certificates(now, to, status.view.epoch(), out);
        }
        self.succeed_again(to, status.view.epoch(), out);
        if status.view < self.view || (status.view == self.view && !status.active) {
            self.answer_view(now, to, asked, out);
        }
        if status.executed < self.executed {
            self.answer_decided(now, to, status.executed, asked, out);
        }
        // Also those that are not stable yet: the words that would make them so may be lost.
        if status.stable < self.executed {
            for vote in self.checkpoints.all().into_iter().filter(|vote| status.stable < vote.slot) {
                self.say_checkpoint(Target::One(to), vote, out);
            }
        }
        if status.view == self.view && status.active && self.active {
            self.answer_votes(now, to, status, asked, out);
        }
        if is_behind {
            // Over a slow link each takes the other to be behind. If this asked for an answer too, their answers would keep the link slow.
            self.say_status_to(to, false, self.keeps_up(), out);
        }
    }

    fn answer_view(&mut self, now: Instant, to: NodeId, asked: Asked, out: &mut Outbox) {
        if self.new_view.is_none() {
            self.say_change_again(now, to, asked, out);
        } else if asked != Asked::Status && self.may_tell(now, to, Long::NewView, asked) {
            let new_view = self.new_view.clone().expect("it is there");
            self.say(Target::One(to), Message::NewView(new_view), out);
        }
    }

    fn say_change_again(&mut self, now: Instant, to: NodeId, asked: Asked, out: &mut Outbox) {
        if self.changing.own(self.me).is_some() && self.may_tell(now, to, Long::Change, asked) {
            let change = self.changing.own(self.me).cloned().expect("it is there");
            self.say(Target::One(to), Message::ViewChange(change), out);
        }
    }

    /// Unless something may be lost, nobody is told what is long more often than where this replica stands.
    fn may_tell(&mut self, now: Instant, to: NodeId, what: Long, asked: Asked) -> bool {
        let pause = if asked == Asked::Lost { Duration::ZERO } else { self.options.status_every };
        self.peers.may_tell(now, to, what, pause)
    }

    /// Not before is a peer told again what it may have or what is on its way to it, although it stands still. A patience that views have
    /// worn out says nothing about how long slots take: each that somebody lacks would cost an eighth of it.
    fn repeat_after(&self) -> Duration {
        let usual = self.options.request_timeout / 8;
        (self.changing.timeout.span() / 8).min(usual.max(self.peers.stall_after()))
    }

    fn answer_decided(&mut self, now: Instant, to: NodeId, executed: Slot, asked: Asked, out: &mut Outbox) {
        // Perhaps too far behind for single values, at this replica or at another whose voice is needed: a state as a whole. It need not
        // be here; whoever has it needs this voice.
        let kept = self.checkpoints.kept(executed);
        if kept.len() <= FEW_SNAPSHOTS || self.may_tell(now, to, Long::Snapshots, asked) {
            for vote in kept {
                self.say_checkpoint(Target::One(to), vote, out);
            }
        }
        let first = executed.next();
        let bodies =
            asked == Asked::Bodies && self.peers.values.may_tell(now, to, first, self.repeat_after());
        let (mut entries, mut votes, mut bytes, mut shed) = (Vec::<Entry>::new(), Vec::new(), 0, None);
        // Only if enough of it is new, so that a Byzantine replica cannot have it repeated.
        let is_continuation = self.peers.cut_at(to).is_some_and(|last| {
            last.0 + ANSWER_MAX as u64 <= self.executed.0.min(executed.0 + CONTINUATION_MAX as u64)
        });
        let count = if is_continuation {
            CONTINUATION_MAX.min(self.options.window as usize)
        } else {
            self.answer_max()
        };
        for (slot, digest, entry) in self.past.from(first).take(count) {
            if bodies && digest != NULL && entries.len() < ANSWER_MAX {
                // Behind one that must be read first they are asked for when that has come.
                if let Some(entry) = entry.filter(|_| shed.is_none()) {
                    bytes += entry.body.len();
                    if self.options.message_bytes_max < bytes && !entries.is_empty() {
                        break;
                    }
                    entries.push(entry.clone());
                    continue;
                }
                shed = shed.or(Some(slot));
            }
            votes.push(Vote { slot, digest });
        }
        if let Some(last) = entries.last() {
            self.peers.values.record_sent(now, to, last.slot);
        }
        let last = entries.last().map(|entry| entry.slot).max(votes.last().map(|vote| vote.slot));
        if let Some(last) =
            last.filter(|last| *last < self.executed || executed.0 + (ANSWER_MAX as u64) < last.0)
        {
            self.peers.cut_short(to, last);
        }
        if self.past.first().is_some() {
            self.say(Target::One(to), Message::Decided { entries, votes }, out);
        }
        if let Some(from) = shed {
            self.ask_log(now, to, from, out);
        }
    }

    /// Most slots in an answer: nobody listens to more than a window.
    pub(super) fn answer_max(&self) -> usize {
        ANSWER_MAX.min(self.options.window as usize)
    }

    /// Values that have left memory are read back from the own log for a peer, as many at a time as fit into a message.
    fn ask_log(&mut self, now: Instant, to: NodeId, from: Slot, out: &mut Outbox) {
        if !self.is_reading_for(to) {
            let job = self.job();
            self.reading.insert(job, (to, Vec::new()));
            // Also if nothing is found.
            self.peers.values.record_sent(now, to, from);
            let (count, bytes) = (self.answer_max(), self.options.message_bytes_max);
            out.ship(job, Fetch::Entries { from, count, bytes });
        }
    }

    /// The log may have had several values of a slot: only what is decided is told as decided. What it no longer has a snapshot holds.
    pub(super) fn read_back(&mut self, now: Instant, to: NodeId, found: Fetched, out: &mut Outbox) {
        let Fetched::Entries(mut entries) = found else { return };
        let first = entries.first().map_or(Slot::ZERO, |entry| entry.slot);
        if let Some(last) = entries.last() {
            self.peers.values.record_sent(now, to, last.slot);
        }
        let decided: SortedMap<Slot, Digest> =
            self.past.from(first).take(entries.len()).map(|(slot, digest, _)| (slot, digest)).collect();
        entries.retain(|entry| decided.get(&entry.slot) == Some(&pbft::digest(entry)));
        if !entries.is_empty() {
            self.say(Target::One(to), Message::Decided { entries, votes: Vec::new() }, out);
        }
    }

    /// Own votes of the view that a peer shares, on slots that one of the two has not executed: who has may lack prepares, and the other
    /// its commit.
    fn answer_votes(&mut self, now: Instant, to: NodeId, status: PeerStatus, asked: Asked, out: &mut Outbox) {
        let (mut proposals, mut prepares, mut commits) = (Vec::<Proposal>::new(), Vec::new(), Vec::new());
        let is_primary = self.is_primary();
        let since = status.executed.min(self.executed).max(status.stable);
        let again = asked == Asked::Lost;
        let (first, pause) = (since.next(), self.repeat_after());
        // A primary too: its pre-prepare may have been early, and a backup that restarts does not know whether it was.
        let says_prepares = again || self.peers.prepares.may_tell(now, to, first, pause);
        let says_commits = again || self.peers.commits.may_tell(now, to, first, pause);
        let mut budget = if again { usize::MAX } else { self.proposal_budget(now, to, status) };
        for (slot, place) in self.slots.above(since) {
            let Some(digest) = place.assigned.filter(|_| place.accepted) else { continue };
            let vote = Vote { slot, digest };
            // The new view itself has assigned what is null or older than the view.
            let may_tell = |proposal: &&Proposal| is_primary && (place.mac_only || pbft::is_whole(proposal));
            if let Some(known) = place.value(digest).filter(|_| 0 < budget).filter(may_tell)
                && let Some(entry) = self.value_in_memory(vote)
            {
                budget = budget.saturating_sub(entry.body.len());
                let (entry, signature, macs) = (entry.clone(), known.signature, known.macs.clone());
                proposals.push(Proposal { entry, signature, macs, ..Proposal::default() });
            }
            if says_prepares {
                prepares.push(vote);
            }
            if says_commits && place.prepared {
                commits.push(vote);
            }
        }
        if let Some(last) = prepares.last() {
            self.peers.prepares.record_sent(now, to, last.slot);
        }
        if let Some(last) = commits.last() {
            self.peers.commits.record_sent(now, to, last.slot);
        }
        let view = self.view;
        // Those of this burst go to all anyway, after their records; these wait for everything written so far.
        for message in self.pre_prepares(proposals.into_iter(), self.options.sign_pre_prepares) {
            self.say(Target::One(to), message, out);
        }
        if !prepares.is_empty() {
            self.say(Target::One(to), Message::Prepare { view, votes: prepares }, out);
        }
        if !commits.is_empty() {
            self.say(Target::One(to), Message::Commit { view, votes: commits }, out);
        }
    }

    /// How many bytes of proposals a peer is told again, and one proposal more. It may have them, or they are still on their way: who says
    /// where it stands while a slow group works would else be sent all that is under way, by a primary that is slow because of that.
    fn proposal_budget(&mut self, now: Instant, to: NodeId, status: PeerStatus) -> usize {
        // Who has come as far as this replica may have done so long before it said so: it stands still if this one does.
        let is_in_sync = self.executed <= status.executed;
        let since = if is_in_sync { status.since.min(self.peers.executed_at) } else { status.since };
        let pause = self.repeat_after();
        let may = pause <= now.since(since) && self.peers.may_tell(now, to, Long::Proposals, pause);
        if may { self.options.message_bytes_max } else { 0 }
    }

    pub(super) fn on_decided(
        &mut self,
        now: Instant,
        from: NodeId,
        entries: Vec<Entry>,
        votes: Vec<Vote>,
        out: &mut Outbox,
    ) {
        let before = self.executed;
        // A liar may show as many as it likes. What finds no room is asked for once it is known to be decided.
        let shown = if entries.is_empty() { 0 } else { self.slots.shown_bytes(self.executed) };
        let mut budget = (2 * self.options.message_bytes_max).saturating_sub(shown);
        for entry in entries {
            let vote = Vote { slot: entry.slot, digest: pbft::digest(&entry) };
            self.on_decision(now, from, vote, Some((entry, &mut budget)), out);
            self.execute(now, out);
        }
        for vote in votes {
            self.on_decision(now, from, vote, None, out);
        }
        self.execute(now, out);
        self.go_on(now, from, before < self.executed, out);
    }

    /// `shown` is the value, with the bytes of values that still find room although one peer alone says that they are decided.
    fn on_decision(
        &mut self,
        now: Instant,
        from: NodeId,
        vote: Vote,
        shown: Option<(Entry, &mut usize)>,
        out: &mut Outbox,
    ) {
        let ahead = vote.slot.0.saturating_sub(self.executed.0);
        // A view may begin far above the low water mark, and executed slots stay in memory until that has passed them.
        let high = self.slots.base().min(self.slots.high()).0.saturating_add(2 * self.options.window);
        if ahead == 0 || self.options.window < ahead || high < vote.slot.0 || !self.slots.is_before(vote.slot)
        {
            return;
        }
        let weak = if canary::on(Canary::OneVoiceDecides) { 1 } else { self.quorum.weak() };
        let place = self.slots.at(vote.slot);
        place.decided.add(from, vote.digest);
        let agreed = place.decided.agreed(weak);
        if let Some((entry, budget)) = shown {
            // Behind a hole they would gather; they are asked for when that is filled.
            let wanted = (agreed == Some(vote.digest) || place.committed == Some(vote.digest))
                && self.has_space_for(vote.slot, entry.body.len());
            if wanted || *budget != 0 {
                *budget -= if wanted { 0 } else { entry.body.len().min(*budget) };
                self.slots.keep(vote, Proposal { entry, ..Proposal::default() }, wanted);
            }
        }
        let place = self.slots.at(vote.slot);
        match (place.committed, agreed) {
            // Its value is on its way from whom the last status asked for bodies, or is asked for when that has come (`go_on`).
            (None, Some(digest)) => self.commit(now, Vote { slot: vote.slot, digest }, out),
            (Some(digest), _) if digest == vote.digest => self.note_decision(now, vote, out),
            _ => (),
        }
    }
}

#[cfg(test)]
mod tests;
