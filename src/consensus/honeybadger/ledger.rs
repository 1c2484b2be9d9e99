//! [`Ledger`]: turns the results of HoneyBadgerBFT's epochs into log entries, and hands the entries to the store once they are durable.
//!
//! An *epoch* is one run of the protocol, and an entry's term is its epoch. The term's bits from 40 up hold
//! the number of the membership.

use super::HoneyBadger;
use super::checkpoint::Position;
use super::proposal::Proposal;
use crate::{FaultKind, Fetch, Fetched, Outbox};
use quorate_core::base::{JobId, Slot, Stamp, Term, Ticket};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::honeybadger::{Note, ends_epoch};
use quorate_core::wire::{Batch, Entry, EntryKind, Record};
use std::collections::VecDeque;

/// No further epoch is appended or read back while this many bytes wait for the disk or the store.
const UNAPPLIED_BYTES_MAX: usize = 64 << 20;
/// The bytes that an entry counts towards that limit besides its body.
const ENTRY_BYTES: usize = 256;
/// The most entries in one read from the log.
pub(super) const READ_ENTRIES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Ledger {
    /// The newest entry in the log.
    pub last: Slot,
    /// The timestamp of the entry at `last`.
    stamp: Stamp,
    /// The first epoch whose last entry is not in the log.
    pub next_epoch: u64,
    /// The last slot before `next_epoch`. A catch-up or a crash can leave a part of an epoch in the log.
    epoch_base: Slot,
    /// The newest entry that the store was given.
    pub delivered: Slot,
    /// The first epoch whose last entry the store has not been given.
    pub delivered_epoch: u64,
    /// `last` and `next_epoch` at startup. The entries up to there are read back from the log, and nothing is appended meanwhile.
    recovered: (Slot, u64),
    /// The disk read of recovered entries that is under way.
    reading: Option<JobId>,
    /// The appended entries above `delivered`, each with the ticket (sequence number) of its log write.
    staged: VecDeque<(Ticket, Entry)>,
    durable: Ticket,
    /// The slots and sizes of the entries that the store has not applied.
    unapplied: VecDeque<(Slot, usize)>,
    unapplied_bytes: usize,
}

impl Ledger {
    /// Begins at a snapshot. `logged` has the slot, timestamp and epoch of each later entry, and whether it ends that epoch.
    pub fn recover(snapshot: Position, logged: impl Iterator<Item = (Slot, Stamp, u64, bool)>) -> Ledger {
        let mut ledger = Ledger::default();
        ledger.jump_to(snapshot);
        for (slot, stamp, epoch, is_last) in logged {
            ledger.advance(slot, stamp, epoch, is_last);
        }
        Ledger { recovered: (ledger.last, ledger.next_epoch), ..ledger }
    }

    fn advance(&mut self, slot: Slot, stamp: Stamp, epoch: u64, is_last: bool) {
        (self.last, self.stamp, self.next_epoch) = (slot, stamp, epoch + u64::from(is_last));
        if is_last {
            self.epoch_base = slot;
        }
    }

    /// Records that the store has the state at `position`, which is the end of an epoch.
    pub fn jump_to(&mut self, position: Position) {
        let Position { slot, stamp, next_epoch } = position;
        if self.last <= slot {
            (self.last, self.stamp, self.epoch_base) = (slot, stamp, slot);
            self.next_epoch = self.next_epoch.max(next_epoch);
        }
        self.staged.retain(|(_, entry)| slot < entry.slot);
        self.delivered = self.delivered.max(slot);
        self.delivered_epoch = self.delivered_epoch.max(next_epoch);
        self.set_applied(slot);
    }

    pub fn set_durable(&mut self, ticket: Ticket) {
        self.durable = ticket;
    }
    pub fn set_applied(&mut self, slot: Slot) {
        while self.unapplied.front().is_some_and(|(first, _)| *first <= slot)
            && let Some((_, bytes)) = self.unapplied.pop_front()
        {
            self.unapplied_bytes -= bytes;
        }
    }
    fn count_unapplied(&mut self, entry: &Entry) {
        self.unapplied.push_back((entry.slot, ENTRY_BYTES + entry.body.len()));
        self.unapplied_bytes += ENTRY_BYTES + entry.body.len();
    }

    /// The newest entry that is known to be durable.
    pub fn durable_slot(&self) -> Slot {
        self.delivered.max(self.recovered.0)
    }
    /// The first epoch whose result is not known to be durable.
    pub fn durable_epoch(&self) -> u64 {
        self.delivered_epoch.max(self.recovered.1)
    }
    pub fn is_reading(&self, job: JobId) -> bool {
        self.reading == Some(job)
    }
    fn is_replaying(&self) -> bool {
        self.delivered < self.recovered.0
    }
    /// Whether the store has applied everything.
    pub fn is_idle(&self) -> bool {
        self.delivered == self.last && self.unapplied.is_empty()
    }

    pub fn check(&self) {
        assert!(self.epoch_base <= self.last && self.delivered <= self.last);
        assert!(self.is_replaying() || self.delivered.0 + self.staged.len() as u64 == self.last.0);
        assert_eq!(self.unapplied_bytes, self.unapplied.iter().map(|(_, bytes)| bytes).sum::<usize>());
    }
}

impl HoneyBadger {
    /// Whether the log ends with a reconfiguration request. The later epochs of this membership are void then.
    pub(super) fn is_reconfiguring(&self) -> bool {
        let is_staged = self.ledger.staged.back().is_some_and(|(_, entry)| entry.origin.node == OPERATOR);
        is_staged || self.checkpointer.is_fenced()
    }

    /// Appends what is decided: the results of this replica's epochs, and the entries that a catch-up has brought.
    pub(super) fn append_decided(&mut self, out: &mut Outbox) {
        let Some(setup) = self.active() else { return };
        while !self.ledger.is_replaying()
            && !self.is_reconfiguring()
            && self.ledger.unapplied_bytes < UNAPPLIED_BYTES_MAX
        {
            if let Some(entries) = self.entries_of_result(out) {
                let known = (self.ledger.last.0 - self.ledger.epoch_base.0) as usize;
                entries.into_iter().skip(known).for_each(|entry| self.append(entry, out));
                // Only more than `f` faulty replicas can make the entries of a catch-up differ from the result.
                assert_eq!(self.ledger.epoch_base, self.ledger.last, "the epoch has ended");
            } else if let Some(entry) = self.catch_up.take(self.ledger.last.next(), setup.quorum.weak())
                && entry.term.0 == self.ledger.next_epoch
            {
                self.append(entry, out);
            } else {
                break;
            }
        }
    }

    /// Returns all entries of the next epoch, once it has its result. They depend only on that result and on
    /// the log before it. Invalid proposals are dropped, the others are merged, and the last entry is a valid
    /// reconfiguration request or else an empty entry.
    fn entries_of_result(&self, out: &mut Outbox) -> Option<Vec<Entry>> {
        let mut proposals = Vec::new();
        for (&proposer, value) in self.epochs.get(self.ledger.next_epoch)?.result()? {
            match Proposal::decode(value.clone()) {
                Some(valid) if valid.is_authentic(proposer, self.group, self.checkpointer.keys()) => {
                    proposals.push(valid);
                }
                Some(_) => out.fault(proposer, FaultKind::BadSignature),
                None => out.fault(proposer, FaultKind::Malformed),
            }
        }
        let Proposal { clock, memory_mib_max, batches } = Proposal::merge(proposals);
        let (requests, mut batches): (Vec<_>, Vec<_>) =
            batches.into_iter().partition(|batch| batch.origin.node == OPERATOR);
        batches.retain(|batch| batch.min_pending.max(1) <= batch.sequence);
        batches.extend(
            requests.into_iter().find(|request| self.checkpointer.validate_reconfig(request).is_ok()),
        );
        let (term, stamp) = (Term(self.ledger.next_epoch), clock.max(self.ledger.stamp));
        let empty = Entry { term, stamp, memory_mib_max, ..Entry::default() };
        let mut entries: Vec<Entry> = Vec::with_capacity(batches.len() + 1);
        for Batch { origin, sequence, min_pending, body, .. } in batches {
            entries.push(Entry { kind: EntryKind::Batch, origin, sequence, min_pending, body, ..empty });
        }
        if !entries.last().is_some_and(ends_epoch) {
            entries.push(empty);
        }
        (self.ledger.epoch_base.0 + 1..).zip(&mut entries).for_each(|(slot, entry)| entry.slot = Slot(slot));
        Some(entries)
    }

    fn append(&mut self, entry: Entry, out: &mut Outbox) {
        assert_eq!(entry.slot, self.ledger.last.next());
        let note = Note::Decided { entry: entry.clone() };
        let ticket = out.append(Record::HoneyBadger { group: self.group, note });
        self.ledger.advance(entry.slot, entry.stamp, entry.term.0, ends_epoch(&entry));
        self.ledger.count_unapplied(&entry);
        self.queue.decided(&entry);
        self.peers.has_progressed = true;
        if ends_epoch(&entry) {
            self.share_missed(entry.term.0, out);
        }
        self.ledger.staged.push_back((ticket, entry));
    }

    /// Hands the durable entries to the store. A result rests on this replica's own votes, which are durable by then too.
    pub(super) fn deliver(&mut self, out: &mut Outbox) {
        let durable = self.ledger.durable;
        while self.ledger.staged.front().is_some_and(|(ticket, _)| *ticket <= durable)
            && let Some((_, entry)) = self.ledger.staged.pop_front()
        {
            self.commit(entry, out);
        }
        let ledger = &self.ledger;
        if ledger.is_replaying() && ledger.reading.is_none() && ledger.unapplied_bytes < UNAPPLIED_BYTES_MAX {
            let count = READ_ENTRIES_MAX.min((ledger.recovered.0.0 - ledger.delivered.0) as usize);
            let fetch =
                Fetch::Entries { from: ledger.delivered.next(), count, bytes: self.options.read_bytes };
            let job = self.next_job();
            self.ledger.reading = Some(job);
            out.ship(job, fetch);
        }
    }

    /// Handles entries that were read back from the log. An installed snapshot may have made them obsolete.
    pub(super) fn replay(&mut self, found: Fetched, out: &mut Outbox) {
        self.ledger.reading = None;
        let Fetched::Entries(entries) = found else { return };
        for entry in entries {
            if self.ledger.is_replaying() && entry.slot == self.ledger.delivered.next() {
                self.ledger.count_unapplied(&entry);
                self.queue.decided(&entry);
                self.commit(entry, out);
            }
        }
    }

    fn commit(&mut self, entry: Entry, out: &mut Outbox) {
        self.ledger.delivered = entry.slot;
        let (epoch, is_last) = (entry.term.0, ends_epoch(&entry));
        self.checkpointer.commit(entry, out);
        if is_last {
            self.ledger.delivered_epoch = epoch + 1;
            self.follow_checkpointer(out);
        }
    }
}
