//! Recovers from lost PBFT messages. Each replica periodically sends its status, and peers answer with
//! whatever it lacks (status messages, TOCS 2002, 5.2).
//!
//! A *value* is the entry that is proposed for a slot, and a `Place` holds the agreement state of one slot.
//!
//! A replica treats a slot as decided when `f + 1` peers say so, because one of them is correct. It verifies
//! values by their digests.
//!
//! A replica sends its status once a second, and sooner after a *stall*: a wait without progress that is
//! longer than slots usually take. The stall threshold is estimated like TCP's retransmission timeout
//! (`base::Latency`), up to 250 ms. Its minimum is 5 ms per member, capped at a quarter of
//! `group.request_timeout`, but at least 30 ms. A fixed low threshold would swamp a large, busy cluster with
//! requests. A replica in no active view learns of decisions only by asking, so it always uses the minimum.
//!
//! Retransmission is rate-limited so that it cannot overwhelm a cluster that is merely slow. The *repeat
//! interval* is at most an eighth of the timeout. Messages are resent as follows:
//!
//! - Values, new-views: on request, by one peer at a time in rotation. A peer that did not answer is skipped
//!   for a while.
//! - Pre-prepares: only to a peer that has made no progress for a repeat interval.
//! - Votes on the same slots: at most once per repeat interval to a peer that only asks.
//! - A replica's own view-change, epoch certificates: no more often than the status.
//! - A native client's batch, from a backup to the primary: after a quarter of the timeout without a slot, or
//!   if the primary seems to skip it.
//! - All of these, after a lost connection: at once, but at most once per repeat interval.
//!
//! Each response that brings progress triggers the next request at once; otherwise catching up would be
//! slower than the cluster. `fetch` pipelines the requests for values.

use super::peers::{LargeMessage, PeerStatus, Turn};
use super::slots::Place;
use super::{NUMBER_MAX, Pbft};
use crate::{Fetch, Fetched, LogSpace, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Digest, Instant, NodeId, Slot, SortedMap};
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::{self, Message, NULL, Proposal, Status, Vote};
use std::time::Duration;

/// The maximum number of slots in an answer.
pub(super) const ANSWER_MAX: usize = 256;
/// The maximum number of slots in the continuation of a truncated answer. It must exceed what the group
/// decides in a few round trips.
const CONTINUATION_MAX: usize = 4 * ANSWER_MAX;

/// Why a peer is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Asked {
    /// The peer has only sent its status. Messages in flight need not be repeated, and large data is left to
    /// the one replica that it asks.
    Status,
    /// The peer asks this replica for large data, such as values. It asks its peers in rotation.
    Bodies,
    /// Messages to the peer may have been lost.
    Lost,
}

/// An answer always includes the checkpoint votes for this many snapshots, so that a state transfer can begin
/// at once. Longer lists are rate-limited.
const FEW_SNAPSHOTS: usize = 3;

impl Pbft {
    /// Whether this replica is waiting for progress: it is in a view change, has pending requests or
    /// unexecuted slots, is reconfiguring, or lags.
    pub(super) fn awaits_progress(&self) -> bool {
        let unfinished = || self.slots.above(self.executed).next().is_some();
        let waits = self.requests.len() != 0 || self.boundary().is_some();
        !self.active || waits || unfinished() || self.is_behind()
    }

    /// Whether `f + 1` peers, and so at least one correct peer, report having executed more.
    pub(super) fn is_behind(&self) -> bool {
        self.quorum.weak()
            <= self.peers.statuses().filter(|(_, status)| self.executed < status.executed).count()
    }

    /// Whether a correct replica has committed the next slot, although the primary sent this replica no
    /// pre-prepare for it. A primary that leaves out `f` replicas delays native clients that need their
    /// replies for a quorum (Berger, Reiser and Bessani, SRDS 2021).
    pub(super) fn is_left_out(&self) -> bool {
        let is_unheard = |place: &&Place| place.assigned.is_none() && place.committed.is_none();
        let next = self.slots.get(self.executed.next()).filter(is_unheard);
        next.is_some_and(|place| place.commits.agreed(self.quorum.weak()).is_some())
    }

    /// Sends this replica's status to all peers, and asks one of them for the missing values.
    pub(super) fn send_status(&mut self, now: Instant, out: &mut Outbox) {
        let moves = self.peers.is_routine(now) && self.keeps_up();
        self.floods.asks(now, 1);
        self.peers.beat(now, self.options.status_every);
        self.collecting.check_overdue(now, self.changing.timeout.span() / 2);
        let asked = self.next_in_turn(Turn::Status);
        let others: Vec<NodeId> = self.others().collect();
        for node in others {
            self.send_status_to(node, Some(node) == asked, moves, out);
        }
    }

    /// Whether this replica takes part in the decisions, and its checkpoints become stable in time.
    fn keeps_up(&self) -> bool {
        let overdue = self.checkpoints.stable.slot.0 + 2 * self.options.checkpoint_every;
        let took_part = self.slots.get(self.executed).is_some_and(|place| place.accepted && place.counted);
        // A primary could feed this replica just fast enough that it never stalls, although it falls behind.
        let is_in_sync = !self.is_behind();
        took_part && is_in_sync && self.executed.0 < overdue && self.boundary().is_none()
    }

    /// Returns the peer to ask for large data, or `None` in a group of one. Peers are asked in rotation, so
    /// one that withholds data costs only one round.
    pub(super) fn next_in_turn(&mut self, kind: Turn) -> Option<NodeId> {
        let others: Vec<NodeId> = self.others().collect();
        self.peers.next_in_turn(kind, self.me, &others)
    }

    /// Requests values from `from`, or else from the next peer in rotation. If they do not arrive,
    /// `ask_again` asks another peer.
    pub(super) fn want(&mut self, votes: Vec<Vote>, from: Option<NodeId>, out: &mut Outbox) {
        if let Some(from) = from.or_else(|| self.next_in_turn(Turn::Values)) {
            self.send_logged(Target::One(from), Message::Want { votes }, out);
        }
    }

    fn send_status_to(&self, node: NodeId, bodies: bool, moves: bool, out: &mut Outbox) {
        self.send_logged(Target::One(node), Message::Status(self.own_status(bodies, moves)), out);
    }

    /// Returns this replica's status. `bodies` asks the receiver for missing values. `moves` says that this
    /// replica is making steady progress and needs no answer.
    pub(super) fn own_status(&self, bodies: bool, moves: bool) -> Status {
        let stable = self.checkpoints.stable.slot;
        let (view, active, executed, complains) = (self.view, self.active, self.executed, self.complains());
        let (directly, bad_macs) = (self.collecting.wants_directly(), self.collecting.bad_macs);
        Status { view, active, stable, executed, bodies, complains, directly, moves, bad_macs }
    }

    /// Repeats unanswered requests and, during a view change, this replica's view-change message.
    pub(super) fn ask_again(&mut self, now: Instant, out: &mut Outbox) {
        if !self.active {
            let others: Vec<NodeId> = self.others().collect();
            others.into_iter().for_each(|to| self.resend_view_change(now, to, Asked::Status, out));
        }
        self.try_begin(now, None, out);
        let missing: Vec<Vote> = self.missing_values().take(ANSWER_MAX).collect();
        if !missing.is_empty() {
            self.want(missing, None, out);
        }
        self.consider_transfer(now, out);
    }

    /// The values that are decided or assigned, but that this replica does not have.
    fn missing_values(&self) -> impl Iterator<Item = Vote> {
        let missing = |(slot, place): (Slot, &Place)| {
            let digest = place.committed.or(place.assigned)?;
            (!place.knows(digest)).then_some(Vote { slot, digest })
        };
        self.slots.iter().filter_map(missing)
    }

    /// Sends the next request at once if a peer's answer brought progress and more is missing. With large
    /// values or small messages, waiting for a stall before each request would be slower than the group.
    ///
    /// Values that are known to be decided are requested from one peer at a time, and further decisions from
    /// all peers. Only progress triggers a request, so answers do not multiply. A slot that is still in
    /// normal agreement is not requested, or a merely slow group would spend more on requests than on
    /// decisions.
    pub(super) fn request_more(&mut self, now: Instant, from: NodeId, is_progress: bool, out: &mut Outbox) {
        if !is_progress || self.log_space == LogSpace::None {
            return;
        }
        let missing: Vec<Vote> = self.missing_values().collect();
        let reported = self.peers.status(from).map_or(Slot::ZERO, |status| status.executed);
        if !missing.is_empty() {
            self.fetch_values(now, missing, out);
        } else if self.executed < reported && !self.is_under_way(now, self.executed.next()) {
            self.send_status(now, out);
        }
    }

    /// Whether this replica has accepted the slot more recently than the stall threshold.
    fn is_under_way(&self, now: Instant, slot: Slot) -> bool {
        let is_young = |place: &Place| place.accepted && now.since(place.since) < self.peers.stall_after();
        self.slots.get(slot).is_some_and(is_young)
    }

    /// Handles a re-established connection to a peer: asks for missed messages, and resends those that the
    /// peer may have missed.
    pub(super) fn lost(&mut self, now: Instant, peer: NodeId, out: &mut Outbox) {
        if self.members.contains(&peer) && peer != self.me {
            if peer == self.primary() {
                self.requests.mark_unsent();
            }
            // A peer that reconnects repeatedly is rate-limited like any other, because the volume of resent
            // messages may itself cause the losses.
            let is_new = self.peers.may_send(now, peer, LargeMessage::Lost, self.repeat_after());
            if is_new {
                self.send_status_to(peer, true, false, out);
            }
            self.resend_proofs(now, peer, out);
            if let Some(status) = self.peers.status(peer).filter(|_| is_new) {
                self.answer(now, peer, status, Asked::Lost, out);
            }
        }
    }

    /// Records a peer's status, and sends the peer what it lacks unless it is keeping up or was just
    /// answered. `bodies` says that the peer asks this replica for missing values.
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
        // Under load, every replica is a slot behind some other. With twenty replicas, answering those made
        // up a seventh of all messages.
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

    /// Sends a peer whatever its status shows that it lacks.
    fn answer(&mut self, now: Instant, to: NodeId, status: PeerStatus, asked: Asked, out: &mut Outbox) {
        let is_behind = status.executed < self.executed || status.stable < self.checkpoints.stable.slot;
        if status.view.epoch() < self.epochs.number {
            self.send_epoch_certificates(now, to, status.view.epoch(), out);
        }
        self.resend_epoch_vote(to, status.view.epoch(), out);
        if status.view < self.view || (status.view == self.view && !status.active) {
            self.answer_view(now, to, asked, out);
        }
        if status.executed < self.executed {
            self.answer_decided(now, to, status.executed, asked, out);
        }
        // Include checkpoints that are not yet stable, because the votes that would make them stable may have
        // been lost.
        if status.stable < self.executed {
            for vote in self.checkpoints.all().into_iter().filter(|vote| status.stable < vote.slot) {
                self.send_checkpoint(Target::One(to), vote, out);
            }
        }
        if status.view == self.view && status.active && self.active {
            self.answer_votes(now, to, status, asked, out);
        }
        if is_behind {
            // Over a slow link, each side believes that the other is behind. If this status requested an
            // answer too, the answers would keep the link slow.
            self.send_status_to(to, false, self.keeps_up(), out);
        }
    }

    /// Helps a peer that has not begun this replica's view, by sending the new-view or this replica's
    /// view-change.
    fn answer_view(&mut self, now: Instant, to: NodeId, asked: Asked, out: &mut Outbox) {
        if self.new_view.is_none() {
            self.resend_view_change(now, to, asked, out);
        } else if asked != Asked::Status && self.may_send(now, to, LargeMessage::NewView, asked) {
            let new_view = self.new_view.clone().expect("it is there");
            self.send_logged(Target::One(to), Message::NewView(new_view), out);
        }
    }

    fn resend_view_change(&mut self, now: Instant, to: NodeId, asked: Asked, out: &mut Outbox) {
        if self.changing.own(self.me).is_some() && self.may_send(now, to, LargeMessage::Change, asked) {
            let change = self.changing.own(self.me).cloned().expect("it is there");
            self.send_logged(Target::One(to), Message::ViewChange(change), out);
        }
    }

    /// Whether a large message may be sent to a peer now: at most once per status interval, unless messages
    /// may have been lost.
    fn may_send(&mut self, now: Instant, to: NodeId, what: LargeMessage, asked: Asked) -> bool {
        let pause = if asked == Asked::Lost { Duration::ZERO } else { self.options.status_every };
        self.peers.may_send(now, to, what, pause)
    }

    /// The repeat interval: how long to wait before resending to a stalled peer what it may already have or
    /// be about to receive. It is also capped by the usual timeout or the stall threshold. A timeout that has
    /// backed off in view changes says nothing about slot latency, and each missing slot would cost an eighth
    /// of it.
    fn repeat_after(&self) -> Duration {
        let usual = self.options.request_timeout / 8;
        (self.changing.timeout.span() / 8).min(usual.max(self.peers.stall_after()))
    }

    /// Sends a peer the decisions above its `executed` slot: digests, and the values too if it has asked this
    /// replica for them.
    fn answer_decided(&mut self, now: Instant, to: NodeId, executed: Slot, asked: Asked, out: &mut Outbox) {
        // The peer may be too far behind for single values, from this replica or from another whose
        // confirmation it needs. So send the checkpoint votes for a state transfer. They count towards the
        // `f + 1` even if another replica serves the snapshot.
        let kept = self.checkpoints.kept(executed);
        if kept.len() <= FEW_SNAPSHOTS || self.may_send(now, to, LargeMessage::Snapshots, asked) {
            for vote in kept {
                self.send_checkpoint(Target::One(to), vote, out);
            }
        }
        let first = executed.next();
        let bodies =
            asked == Asked::Bodies && self.peers.values.may_send(now, to, first, self.repeat_after());
        let (mut entries, mut votes, mut bytes, mut shed) = (Vec::<Entry>::new(), Vec::new(), 0, None);
        // An answer counts as a continuation only if enough of it is new, so that a Byzantine replica cannot
        // have it repeated.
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
                // After the first value that must be read from disk, send only digests. The peer requests
                // those values once that one has arrived.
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
            self.send_logged(Target::One(to), Message::Decided { entries, votes }, out);
        }
        if let Some(from) = shed {
            self.ask_log(now, to, from, out);
        }
    }

    /// The maximum number of slots in an answer. A receiver ignores slots beyond one window.
    pub(super) fn answer_max(&self) -> usize {
        ANSWER_MAX.min(self.options.window as usize)
    }

    /// Reads values that have left memory from the log for a peer, as many as fit into a message.
    fn ask_log(&mut self, now: Instant, to: NodeId, from: Slot, out: &mut Outbox) {
        if !self.is_reading_for(to) {
            let job = self.job();
            self.reading.insert(job, (to, Vec::new()));
            // The read counts towards the rate limit even if it finds nothing.
            self.peers.values.record_sent(now, to, from);
            let (count, bytes) = (self.answer_max(), self.options.message_bytes_max);
            out.ship(job, Fetch::Entries { from, count, bytes });
        }
    }

    /// Sends a peer the values read from the log. The log may hold several values for a slot, so only those
    /// with the decided digest are sent. Values that the log no longer has are covered by a snapshot.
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
            self.send_logged(Target::One(to), Message::Decided { entries, votes: Vec::new() }, out);
        }
    }

    /// Resends this replica's votes to a peer in the same view, for the slots that either of the two has not
    /// executed. A replica that has executed a slot may still lack its prepares, and the other may then lack
    /// that replica's commit.
    fn answer_votes(&mut self, now: Instant, to: NodeId, status: PeerStatus, asked: Asked, out: &mut Outbox) {
        let (mut proposals, mut prepares, mut commits) = (Vec::<Proposal>::new(), Vec::new(), Vec::new());
        let is_primary = self.is_primary();
        let since = status.executed.min(self.executed).max(status.stable);
        let again = asked == Asked::Lost;
        let (first, pause) = (since.next(), self.repeat_after());
        // The primary sends prepares too. Its pre-prepare may have been early, and so no vote, and a
        // restarted backup does not know whether it was.
        let says_prepares = again || self.peers.prepares.may_send(now, to, first, pause);
        let says_commits = again || self.peers.commits.may_send(now, to, first, pause);
        let mut budget = if again { usize::MAX } else { self.proposal_budget(now, to, status) };
        for (slot, place) in self.slots.above(since) {
            let Some(digest) = place.assigned.filter(|_| place.accepted) else { continue };
            let vote = Vote { slot, digest };
            // Null values and values from earlier views were assigned by the new-view, and get no
            // pre-prepare.
            let may_send = |proposal: &&Proposal| is_primary && (place.mac_only || pbft::is_whole(proposal));
            if let Some(known) = place.value(digest).filter(|_| 0 < budget).filter(may_send)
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
        // The newly assigned pre-prepares go to all peers anyway, after their records. These copies wait for
        // everything written so far.
        for message in self.pre_prepares(proposals.into_iter(), self.options.sign_pre_prepares) {
            self.send_logged(Target::One(to), message, out);
        }
        if !prepares.is_empty() {
            self.send_logged(Target::One(to), Message::Prepare { view, votes: prepares }, out);
        }
        if !commits.is_empty() {
            self.send_logged(Target::One(to), Message::Commit { view, votes: commits }, out);
        }
    }

    /// Returns how many bytes of proposals may be resent to a peer. The last proposal may exceed the budget.
    /// The peer may already have them or be about to receive them. Without a limit, each status in a slow
    /// group would make the primary resend all open proposals, which would slow it further.
    fn proposal_budget(&mut self, now: Instant, to: NodeId, status: PeerStatus) -> usize {
        // A peer that has executed as much as this replica may have been waiting long before its status
        // arrived. It counts as stalled for as long as this replica is.
        let is_in_sync = self.executed <= status.executed;
        let since = if is_in_sync { status.since.min(self.peers.executed_at) } else { status.since };
        let pause = self.repeat_after();
        let may = pause <= now.since(since) && self.peers.may_send(now, to, LargeMessage::Proposals, pause);
        if may { self.options.message_bytes_max } else { 0 }
    }

    /// Handles a peer's report of decided slots, executes what it can, and asks for more.
    pub(super) fn on_decided(
        &mut self,
        now: Instant,
        from: NodeId,
        entries: Vec<Entry>,
        votes: Vec<Vote>,
        out: &mut Outbox,
    ) {
        let before = self.executed;
        // A Byzantine peer can send any number of values. Those that exceed the budget are requested again
        // once they are known to be decided.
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
        self.request_more(now, from, before < self.executed, out);
    }

    /// Counts a peer's claim that a slot is decided. `shown` is the value, if it was sent, with the remaining
    /// byte budget for values that are not yet known to be decided.
    fn on_decision(
        &mut self,
        now: Instant,
        from: NodeId,
        vote: Vote,
        shown: Option<(Entry, &mut usize)>,
        out: &mut Outbox,
    ) {
        let ahead = vote.slot.0.saturating_sub(self.executed.0);
        // A view may begin far above the low watermark, and executed slots stay in memory until the watermark
        // has passed them.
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
            // Values above a gap would pile up. Those that do not fit are requested again when the gap is
            // filled.
            let wanted = (agreed == Some(vote.digest) || place.committed == Some(vote.digest))
                && self.has_space_for(vote.slot, entry.body.len());
            if wanted || *budget != 0 {
                *budget -= if wanted { 0 } else { entry.body.len().min(*budget) };
                self.slots.keep(vote, Proposal { entry, ..Proposal::default() }, wanted);
            }
        }
        let place = self.slots.at(vote.slot);
        match (place.committed, agreed) {
            // The value is on its way from the peer that the last status asked for values, or `request_more`
            // requests it after that peer's answer.
            (None, Some(digest)) => self.commit(now, Vote { slot: vote.slot, digest }, out),
            (Some(digest), _) if digest == vote.digest => self.note_decision(now, vote, out),
            _ => (),
        }
    }
}

#[cfg(test)]
mod tests;
