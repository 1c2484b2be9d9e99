//! Buffers a PBFT replica's messages and log records until the end of the turn (one batch of inputs), so that
//! they share messages and writes.
//!
//! The votes and assignments of a turn leave as one message per kind. The record of a decision only saves
//! asking peers after a restart, and nothing waits for it. So it is written with the next record, or after
//! [`Options::note_pause`](super::Options::note_pause). A single slot thus costs two writes instead of three.

use super::{Pbft, Proposal, Vote};
use crate::Outbox;
use quorate_core::base::{Instant, Ticket};
use quorate_core::wire::Record;
use quorate_core::wire::pbft::{Note, Phase};

/// The messages and records that have not been handed to the outbox yet.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingOutput {
    /// While primary: the new assignments. Either all of them are early pre-prepares, or none.
    pub fresh: Vec<Proposal>,
    pub prepares: Vec<Vote>,
    pub commits: Vec<Vote>,
    /// The records that wait to share a write with another, and since when the oldest has waited.
    late: Vec<Note>,
    late_since: Instant,
}

impl PendingOutput {
    /// Drops the unsent messages of the view that is being left.
    pub fn leave_view(&mut self) {
        self.fresh.clear();
        self.prepares.clear();
        self.commits.clear();
    }
    /// Frees unused capacity.
    pub fn shrink(&mut self) {
        self.fresh.shrink_to_fit();
        self.prepares.shrink_to_fit();
        self.commits.shrink_to_fit();
        self.late.shrink_to_fit();
    }
    /// Whether nothing waits to be sent or written.
    pub fn is_silent(&self) -> bool {
        self.fresh.is_empty() && self.prepares.is_empty() && self.commits.is_empty() && self.late.is_empty()
    }
}

impl Pbft {
    /// Logs a record, and returns its ticket (sequence number), for which dependent messages must wait.
    pub(super) fn note(&mut self, note: Note, out: &mut Outbox) -> Ticket {
        self.write_late(out);
        out.append(Record::Pbft { group: self.group, note })
    }
    /// Logs a record that nothing waits for, together with the next record or after `Options::note_pause`.
    pub(super) fn note_late(&mut self, now: Instant, note: Note) {
        if self.pending_output.late.is_empty() {
            self.pending_output.late_since = now;
        }
        self.pending_output.late.push(note);
    }
    /// Writes the delayed records. They must precede any newer record, so that a checkpoint's record never
    /// follows a gap in the logged decisions.
    pub(super) fn write_late(&mut self, out: &mut Outbox) {
        for note in self.pending_output.late.drain(..) {
            out.append(Record::Pbft { group: self.group, note });
        }
    }
    /// When the delayed records must be written.
    pub(super) fn late_at(&self) -> Option<Instant> {
        (!self.pending_output.late.is_empty())
            .then(|| self.pending_output.late_since.after(self.options.note_pause))
    }

    /// Ends the turn by sending its assignments and votes, in one message per kind.
    pub(super) fn flush_output(&mut self, now: Instant, out: &mut Outbox) {
        let is_early = self.pending_output.fresh.first().is_some_and(|proposal| proposal.early);
        let after = if is_early { Ticket::ZERO } else { out.last_ticket() };
        self.flush_unsent(now, after, out);
        if !self.pending_output.fresh.is_empty() {
            let mut fresh = std::mem::take(&mut self.pending_output.fresh);
            for message in Vec::from_iter(self.pre_prepares(fresh.drain(..), self.signs_at_once())) {
                self.send_pre_prepare(now, after, message, out);
            }
            self.pending_output.fresh = fresh;
        }
        self.sign_assigned(now, out);
        self.send_prepares(now, out);
        if !self.pending_output.commits.is_empty() {
            self.vote(Phase::Commit, &self.pending_output.commits, out);
        }
        self.pending_output.prepares.clear();
        self.pending_output.commits.clear();
        self.pass_on(now, out);
        if self.late_at().is_some_and(|at| at <= now) {
            self.write_late(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pbft::{Options, Setup};
    use crate::{Input, Protocol};
    use quorate_core::base::{Digest, GROUP_ONE, NodeId, Slot, Stamp, View};
    use quorate_core::crypto::{Keyring, SigningKey};
    use quorate_core::wire::Entry;
    use quorate_core::wire::pbft::{Message, digest, signed_proposals};
    use std::time::Duration;

    const PAUSE: Duration = Duration::from_millis(10);

    fn key(node: u8) -> SigningKey {
        SigningKey::from_entropy([node; 32])
    }
    /// Replica 2 of four, which is a backup.
    fn backup(options: Options) -> (Pbft, Outbox) {
        let keys = Keyring::new(key(2), (1..=4).map(|node| (NodeId(node), key(node).public())));
        let members = (1..=4).map(NodeId).collect();
        let (cluster, start_epoch, state) = Default::default();
        let (group, me, boot) = (GROUP_ONE, NodeId(2), 1);
        let setup = Setup { cluster, group, me, members, boot, options, keys, start_epoch, state };
        let mut out = Outbox::default();
        out.enter(GROUP_ONE);
        (Pbft::new(setup, Instant::ZERO), out)
    }
    fn vote(slot: u64) -> (Entry, Vote) {
        let entry = Entry { slot: Slot(slot), stamp: Stamp(1), ..Entry::default() };
        let vote = Vote { slot: Slot(slot), digest: digest(&entry) };
        (entry, vote)
    }
    /// Runs one turn in which the primary assigns these slots.
    fn assign(backup: &mut Pbft, now: Instant, slots: &[u64], out: &mut Outbox) {
        for slot in slots {
            let (entry, vote) = vote(*slot);
            let signature = key(1).sign(&signed_proposals(GROUP_ONE, View(0), &[vote]));
            let proposals = vec![Proposal { entry, ..Proposal::default() }];
            let message = Message::PrePrepare { view: View(0), proposals, signature };
            backup.step(now, Input::Receive { from: NodeId(1), message }, out);
        }
        backup.settle(now, out);
        backup.check();
    }
    /// Delivers a quorum of votes that decides the slot.
    fn decide(backup: &mut Pbft, slot: u64, out: &mut Outbox) {
        for from in [1, 3, 4] {
            let message = Message::Commit { view: View(0), votes: vec![vote(slot).1] };
            backup.step(Instant::ZERO, Input::Receive { from: NodeId(from), message }, out);
        }
        backup.settle(Instant::ZERO, out);
    }
    fn is_decision(record: &Record) -> bool {
        matches!(record, Record::Pbft { note: Note::Committed { .. }, .. })
    }

    /// The log returns the last value that was written for a slot.
    #[test]
    fn a_decided_value_is_logged_again_if_another_was_logged_after_it() {
        let (mut backup, mut out) = backup(Options::default());
        assign(&mut backup, Instant::ZERO, &[1, 2], &mut out);
        out.records.clear();
        // As if a later view had assigned another value, which was not decided.
        backup.slots.at(Slot(1)).stored.push(Digest([9; 32]));
        decide(&mut backup, 1, &mut out);
        decide(&mut backup, 2, &mut out);
        let learned = |record: &Record| match record {
            Record::Pbft { note: Note::Learned { entry }, .. } => Some(entry.slot),
            _ => None,
        };
        assert_eq!(out.records.iter().filter_map(learned).collect::<Vec<_>>(), [Slot(1)]);
        assert_eq!(out.records.iter().filter(|record| is_decision(record)).count(), 1, "of slot 2");
        backup.check();
    }

    /// Peers report what a later view has decided. Then a delayed pre-prepare from an earlier view's primary
    /// arrives.
    #[test]
    fn a_primary_is_not_accused_of_contradicting_a_later_views_decision() {
        let (mut backup, mut out) = backup(Options::default());
        for from in [3, 4] {
            let entry = Entry { slot: Slot(1), stamp: Stamp(2), ..Entry::default() };
            let message = Message::Decided {
                entries: Vec::new(),
                votes: vec![Vote { digest: digest(&entry), ..vote(1).1 }],
            };
            backup.step(Instant::ZERO, Input::Receive { from: NodeId(from), message }, &mut out);
        }
        assign(&mut backup, Instant::ZERO, &[1], &mut out);
        assert_eq!((out.faults.len(), backup.slots.at(Slot(1)).assigned), (0, None), "nor is it followed");
        backup.slots.at(Slot(1)).counted = true;
        assign(&mut backup, Instant::ZERO, &[1], &mut out);
        assert_eq!(out.faults.len(), 1, "of what its own view, or one before, has decided it is");
    }

    #[test]
    fn a_decision_is_logged_just_before_the_next_record_or_after_a_pause() {
        let (mut backup, mut out) = backup(Options { note_pause: PAUSE, ..Options::default() });
        assign(&mut backup, Instant::ZERO, &[1, 2], &mut out);
        out.records.clear();
        decide(&mut backup, 1, &mut out);
        assert_eq!((out.commits.len(), out.records.len()), (1, 0), "executed all the same");
        assert_eq!(backup.late_at(), Some(Instant::ZERO.after(PAUSE)));
        assign(&mut backup, Instant::ZERO, &[3], &mut out);
        assert_eq!(out.records.iter().map(is_decision).collect::<Vec<_>>(), [true, false]);
        out.records.clear();
        decide(&mut backup, 2, &mut out);
        backup.settle(Instant::ZERO.after(PAUSE), &mut out);
        assert_eq!(out.records.iter().map(is_decision).collect::<Vec<_>>(), [true]);
        assert!(backup.pending_output.is_silent());
    }
}
