//! Drives the Raft core of this node's region in a hierarchical group. The core writes directly to the node's
//! outbox, so that its tickets (the sequence numbers of its log writes) are the node's. This file then
//! removes and handles the output that is not meant for the node.
//!
//! The region's Raft log stores the log of the *overlay*, the PBFT group among the regions. Its committed
//! entries go to the *journal*, which decodes them. The region's leader, its *representative*, runs the
//! overlay core.

use super::journal::Journal;
use super::{Hierarchical, Job};
use crate::raft::Mark;
use crate::{Commit, DiskRead, Fetch, Fetched, Input, Install, LogSpace, Outbox, Protocol, Send, Target};
use bytes::Bytes;
use quorate_core::base::{Body, Instant, Slot};
use quorate_core::wire::{EntryKind, raft};
use std::collections::VecDeque;

/// The answers to the Raft core's requests that this file produces itself, and feeds back to the core.
type Inputs = VecDeque<Input<raft::Message>>;

/// The content of every regional snapshot. It has one byte, because Raft cannot resend a lost chunk that is
/// empty.
const SNAPSHOT: &[u8] = &[0];

/// The lengths of an outbox's queues before a call of the Raft core.
#[derive(Clone, Copy)]
struct Lengths {
    sends: usize,
    commits: usize,
    ships: usize,
    installs: usize,
    refusals: usize,
}

impl Lengths {
    fn of(out: &Outbox) -> Lengths {
        Lengths {
            sends: out.sends.len(),
            commits: out.commits.len(),
            ships: out.ships.len(),
            installs: out.installs.len(),
            refusals: out.refuse.len(),
        }
    }
}

impl Hierarchical {
    pub(super) fn step_region(&mut self, now: Instant, input: Input<raft::Message>, out: &mut Outbox) {
        let mut answers = Inputs::new();
        self.step_raft(now, input, &mut answers, out);
        self.answer_raft(now, answers, out);
    }

    pub(super) fn settle_region(&mut self, now: Instant, out: &mut Outbox) {
        let (before, mut answers) = (Lengths::of(out), Inputs::new());
        self.raft.settle(now, out);
        let position = self.journal.position;
        self.sort_output(now, before, &mut answers, out);
        let must_continue = !answers.is_empty() || position < self.journal.position;
        self.answer_raft(now, answers, out);
        // Raft reads the next committed entries from disk, or quiesces, only in a `settle` after it has
        // learned what was applied.
        if must_continue {
            self.settle_region(now, out);
        }
    }

    /// Compacts the regional log as far as the overlay (the PBFT group among the regions) no longer needs it.
    pub(super) fn compact(&mut self, now: Instant, out: &mut Outbox) {
        let lag_max = 2 * self.options.overlay.snapshot_every;
        let needed =
            self.transfer.needs_above(self.raft.log().grown()).filter(|_| self.log_space == LogSpace::Enough);
        if let Some(obsolete) = self.journal.compact(self.snapshot.0, lag_max, needed) {
            // Raft treats a snapshot as a durable copy of its entries, but this one has no content. So it may
            // cover only durable entries.
            let slot = obsolete.min(self.raft.durable());
            self.step_region(now, Input::Snapshotted { slot, bytes: SNAPSHOT.len() as u64 }, out);
        }
    }

    fn answer_raft(&mut self, now: Instant, mut answers: Inputs, out: &mut Outbox) {
        while let Some(input) = answers.pop_front() {
            self.step_raft(now, input, &mut answers, out);
        }
    }

    fn step_raft(
        &mut self,
        now: Instant,
        input: Input<raft::Message>,
        answers: &mut Inputs,
        out: &mut Outbox,
    ) {
        let before = Lengths::of(out);
        let skips_to = match input {
            Input::Installed { slot, .. } if self.raft.commit() < slot => Some(slot),
            _ => None,
        };
        self.raft.step(now, input, out);
        if let Some(position) = skips_to {
            self.journal = Journal::new(&self.options, position);
            // Raft counts the skipped entries as durable at once, but that is true only when its compaction
            // record is durable.
            self.reset_ticket = Some(out.last_ticket());
        }
        self.sort_output(now, before, answers, out);
    }

    /// Handles what Raft has added to `out` since `before`. Commits go to the journal, and messages only to
    /// this region. Snapshots have no content, so their reads and installations are answered at once in
    /// `answers`.
    fn sort_output(&mut self, now: Instant, before: Lengths, answers: &mut Inputs, out: &mut Outbox) {
        if self
            .representative
            .as_ref()
            .is_some_and(|it| !self.raft.is_leader() || it.term != self.raft.term())
        {
            self.step_down();
        }
        // The representative proposes again what Raft has refused.
        out.refuse.truncate(before.refusals);
        self.address_sends(before.sends, out);
        for DiskRead { job, fetch, .. } in out.ships.split_off(before.ships) {
            match fetch {
                Fetch::Entries { .. } => out.ship(self.begin_job(Job::Region(job)), fetch),
                Fetch::Chunk { slot, .. } => {
                    answers.push_back(Input::Fetched { job, found: self.chunk(slot) })
                }
                Fetch::Ranges { .. } => unreachable!("Raft sends whole snapshots"),
            }
        }
        for Install { slot, term, stamp, total, .. } in out.installs.drain(before.installs..) {
            answers.push_back(Input::Installed { slot, term, stamp, bytes: total, meta: Default::default() });
        }
        if before.commits < out.commits.len() {
            let view = self.journal.view();
            for Commit { entry, .. } in out.commits.drain(before.commits..) {
                // A leader's first entry is empty. Once that is committed, the leader accepts requests.
                self.requests.must_resend |= entry.kind == EntryKind::Empty;
                self.journal.take(self.group, entry, self.delivery.delivered);
            }
            self.requests.must_resend |= view != self.journal.view() && self.journal.view().1;
            let before = Lengths::of(out);
            self.raft.step(now, Input::Applied { slot: self.journal.position }, out);
            self.address_sends(before.sends, out);
        }
    }

    /// Confines Raft's broadcasts in `out.sends[from..]` to the region. While a log reset is pending, the
    /// messages also wait until it is durable.
    fn address_sends(&self, from: usize, out: &mut Outbox) {
        if self.reset_ticket.is_none() && out.sends[from..].iter().all(|send| send.to != Target::Others) {
            return;
        }
        let gate = self.reset_ticket.map(|_| out.last_ticket());
        for send in out.sends.split_off(from) {
            let peers = self.layout.local().iter().filter(|peer| match send.to {
                Target::One(to) => *peer == to,
                Target::Others => *peer != self.me,
            });
            let after = gate.or(send.after);
            out.sends.extend(peers.map(|peer| Send { to: Target::One(peer), after, ..send.clone() }));
        }
    }

    /// Returns the regional snapshot at the log's compaction point, unless another snapshot is wanted.
    fn chunk(&self, wanted: Option<Slot>) -> Fetched {
        let Mark { slot, term, stamp } = self.raft.log().compacted();
        if wanted.is_some_and(|wanted| wanted != slot) {
            return Fetched::Gone;
        }
        let body = Body::new(Bytes::from_static(SNAPSHOT));
        Fetched::Chunk { slot, term, stamp, offset: 0, total: body.len() as u64, body }
    }
}
