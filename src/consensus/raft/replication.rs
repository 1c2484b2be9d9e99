//! The leader's side of Raft's log replication (thesis 3.5, 10.2.1).
//!
//! Entries are pipelined optimistically, within a window. A loss shows when an append does not match. The
//! follower's rejection hints where to look, one empty append probes whether the logs match there, and
//! pipelining resumes. So a loss costs one round trip, and nothing is resent speculatively.

use super::progress::Mode;
use super::{Raft, Role};
use crate::{FaultKind, Fetch, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, Slot};
use quorate_core::wire::Entry;
use quorate_core::wire::raft::{AppendOutcome, Message};

impl Raft {
    /// Sends each follower the entries that it lacks, and a heartbeat if one is due or awaited. Runs at the
    /// end of each of the leader's turns (batches of inputs).
    pub(super) fn replicate(&mut self, now: Instant, out: &mut Outbox) {
        assert_eq!(self.role, Role::Leader);
        let beat = std::mem::take(&mut self.beat);
        let deferred_before = self.defer_followers(now, beat);
        for peer in 0..self.peers.len() {
            if self.quiescence.is_idle() && self.quiesce_follower(peer, beat, out) {
                continue;
            }
            let p = &self.peers[peer];
            // A witness (a voter without data) gets markers, which are snapshots without content. The
            // first marker makes a replica a witness for good, so it is not sent until the witness's
            // membership is committed.
            if p.is_witness
                && p.marked.0 == Slot::ZERO
                && !self.configurations.committed().nodes.contains(p.id)
            {
                continue;
            }
            let is_witness = p.is_witness;
            let bytes = self.append_bytes_for(p.id, deferred_before);
            if beat && p.matched == Slot::ZERO {
                self.welcome(p.id, out);
            }
            let gets_entries = !is_witness || self.mark_witness(now, peer, beat, out);
            if beat {
                self.rewind_stalled(now, peer);
            }
            let sent = self.feed(now, peer, if gets_entries { bytes } else { None }, out);
            let p = &self.peers[peer];
            let waits = p.round_sent < self.reads.round()
                || (p.awaits_commit(self.commit) && self.commit <= p.matched);
            // A heartbeat is sent even when the window is full, and overtakes the queued appends. No amount
            // of data may cause an election.
            if beat || waits {
                self.send_heartbeat(peer, out);
            }
            // Appends in flight may be lost, so an empty append behind them checks whether they have arrived.
            let p = &self.peers[peer];
            let is_probed = matches!(p.mode, Mode::Probe { .. });
            let is_unsure = beat && (is_probed || p.matched.next() < p.next);
            if !sent && !matches!(p.mode, Mode::Snapshot(_)) && (is_unsure || p.awaits_commit(self.commit)) {
                self.send_empty(peer, out);
            }
        }
    }

    /// Sends a heartbeat with the commit index, capped at what the follower is known to match (3.5).
    fn send_heartbeat(&mut self, peer: usize, out: &mut Outbox) {
        let round = self.reads.round();
        let p = &mut self.peers[peer];
        let commit = self.commit.min(p.matched);
        p.round_sent = round;
        p.commit_sent = p.commit_sent.max(commit);
        out.send(Target::One(p.id), Message::Heartbeat { term: self.term, commit, round });
    }

    /// Sends the follower's missing entries in appends of at most `bytes`, as far as the window allows. With
    /// `None`, it sends probes and snapshot chunks but no entries. Returns whether an append was sent.
    fn feed(&mut self, now: Instant, peer: usize, bytes: Option<usize>, out: &mut Outbox) -> bool {
        let mut sent = false;
        loop {
            let compacted = self.log.compacted().slot;
            let last = self.log.last();
            let p = &mut self.peers[peer];
            match &mut p.mode {
                Mode::Snapshot(_) => {
                    self.fetch_chunk(peer, out);
                    return sent;
                }
                // The entry before `next` is compacted, so the leader can no longer check whether the logs
                // match there.
                _ if p.next <= compacted && !canary::on(Canary::CompactionForgetsFollower) => p.ship(now),
                Mode::Probe { asked: true } => return sent,
                Mode::Probe { asked } => {
                    *asked = true;
                    self.send_empty(peer, out);
                    return true;
                }
                Mode::Replicate => {
                    let has_space =
                        p.has_space(self.options.window_appends_max, self.options.window_bytes_max);
                    let Some(bytes) = bytes else { return sent };
                    if last < p.next || !has_space {
                        return sent;
                    }
                    if p.next <= self.log.base() {
                        self.fetch_entries(peer, out);
                        return sent;
                    }
                    let count = self.options.max_log_entries_per_append;
                    let entries = self.log.slice(self.peers[peer].next, count, bytes);
                    self.send_entries(peer, entries, out);
                    sent = true;
                }
            }
        }
    }

    /// Sends entries without waiting for the leader's own write (10.2.1).
    fn send_entries(&mut self, peer: usize, entries: Vec<Entry>, out: &mut Outbox) {
        let p = &mut self.peers[peer];
        let last = entries.last().expect("at least one").slot;
        let bytes = entries.iter().map(|e| e.body.len()).sum();
        let prev = p.next.prev();
        p.sent(last, bytes);
        self.send_append(peer, prev, entries, out);
    }

    /// Sends an append without entries. It carries the term, commit index and read round, and checks whether
    /// the logs match so far.
    fn send_empty(&mut self, peer: usize, out: &mut Outbox) {
        let prev = self.peers[peer].next.prev();
        self.send_append(peer, prev, Vec::new(), out);
    }

    fn send_append(&mut self, peer: usize, prev_slot: Slot, entries: Vec<Entry>, out: &mut Outbox) {
        let commit = self.commit;
        let round = self.reads.round();
        let prev_term = match prev_slot {
            Slot::ZERO => Default::default(),
            slot => self.log.term_at(slot).expect("the slot is at or above the compaction index"),
        };
        let p = &mut self.peers[peer];
        p.commit_sent = commit;
        p.round_sent = round;
        let message = Message::Append { term: self.term, prev_slot, prev_term, commit, entries, round };
        out.send(Target::One(p.id), message);
    }

    fn fetch_entries(&mut self, peer: usize, out: &mut Outbox) {
        if self.peers[peer].fetch.is_none() {
            let job = self.job();
            let p = &mut self.peers[peer];
            p.fetch = Some(job);
            let count = self.options.max_log_entries_per_append;
            let bytes = self.options.append_bytes_max;
            out.ship(job, Fetch::Entries { from: p.next, count, bytes });
        }
    }

    /// Sends entries that were read from disk. If the follower has moved on in the meantime, they are dropped
    /// and `feed` starts over.
    pub(super) fn send_fetched(&mut self, peer: usize, entries: Vec<Entry>, out: &mut Outbox) {
        let p = &self.peers[peer];
        let fits =
            entries.first().is_some_and(|first| first.slot == p.next && self.log.compacted().slot < p.next);
        if fits && p.mode == Mode::Replicate {
            let consecutive = entries.iter().zip(p.next.0..).all(|(e, slot)| e.slot.0 == slot);
            let known = entries.iter().all(|e| self.log.term_at(e.slot) == Some(e.term));
            assert!(consecutive && known, "the disk holds what was written");
            self.send_entries(peer, entries, out);
        }
    }

    /// Probes a follower whose messages may have been lost. If some were, its reply says where to resume.
    pub(super) fn reprobe(&mut self, id: NodeId) {
        let Some(peer) = self.peer(id) else { return };
        let p = &mut self.peers[peer];
        match &mut p.mode {
            Mode::Snapshot(shipping) => shipping.rewind(),
            Mode::Probe { .. } | Mode::Replicate => {
                let next = p.next;
                p.probe(next);
                p.fetch = None;
                if canary::on(Canary::WindowOverrun) {
                    p.replicate();
                }
            }
        }
    }

    /// Handles a heartbeat reply. `lags` means that the follower has not confirmed its log up to the commit
    /// index that it was sent.
    pub(super) fn on_heartbeat_reply(&mut self, now: Instant, from: NodeId, round: u64, lags: bool) {
        let Some(peer) = self.peer(from) else { return };
        self.peers[peer].hears(now, round);
        // In the other modes, the follower is already being probed or is getting a snapshot.
        if lags && self.peers[peer].mode == Mode::Replicate {
            self.reprobe(from);
        }
    }

    pub(super) fn on_append_reply(
        &mut self,
        now: Instant,
        from: NodeId,
        outcome: AppendOutcome,
        round: u64,
        out: &mut Outbox,
    ) {
        assert_eq!(self.role, Role::Leader);
        let Some(peer) = self.peer(from) else { return };
        self.peers[peer].hears(now, round);
        match outcome {
            AppendOutcome::Matched { slot } if self.log.last() < slot => {
                out.fault(from, FaultKind::AcknowledgesUnsent { slot, last: self.log.last() });
            }
            AppendOutcome::Matched { slot } => self.matched(now, peer, slot),
            AppendOutcome::Conflict { prev_slot: Slot::ZERO, slot, .. } => self.on_loss(peer, slot),
            AppendOutcome::Conflict { prev_slot, slot, term } => {
                let p = &self.peers[peer];
                // A late rejection is recognised by its slot, which has matched since or is not the one being
                // probed.
                let is_news = match p.mode {
                    Mode::Snapshot(_) => false,
                    Mode::Probe { .. } => prev_slot.next() == p.next,
                    Mode::Replicate => prev_slot < p.next,
                };
                if is_news && p.matched < prev_slot {
                    let hint = slot.min(prev_slot.prev());
                    // Terms below the compaction point are unknown, so the follower will need a snapshot.
                    let is_known = self.log.compacted().slot <= hint;
                    let agrees = if is_known { self.log.back_to(hint, term) } else { hint };
                    let p = &mut self.peers[peer];
                    p.probe(agrees.max(p.matched).next());
                    p.has_refused = true;
                }
            }
            // The reply has the current term, so it rejects an append from an earlier term.
            AppendOutcome::Stale => (),
        }
    }

    /// Handles an acknowledgement. The follower's log matches durably up to `slot`, and perhaps not yet
    /// durably up to the last probed slot.
    pub(super) fn matched(&mut self, now: Instant, peer: usize, slot: Slot) {
        assert!(slot <= self.log.last());
        let compacted = self.log.compacted().slot;
        let p = &mut self.peers[peer];
        self.recount |= p.matched < slot;
        p.acknowledged(slot);
        match &p.mode {
            Mode::Replicate => (),
            Mode::Probe { .. } if p.has_refused && slot.next() < p.next => (),
            Mode::Probe { .. } => p.replicate(),
            Mode::Snapshot(_) if compacted <= p.matched => p.shipped(),
            // The log was compacted further while the snapshot was in transit, so a newer snapshot follows.
            Mode::Snapshot(shipping) if shipping.is_over(p.matched) => p.ship(now),
            Mode::Snapshot(_) => (),
        }
    }
}
