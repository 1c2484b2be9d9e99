//! [`Checkpointer`]: the part of a HoneyBadgerBFT replica that follows the committed entries. It certifies checkpoints, decides when the log is compacted, brings a lagging replica up to date by state transfer, and changes the membership.
//!
//! | module | role |
//! |---|---|
//! | `message` | the messages and records, and their encoding |
//! | `stable` | collects signatures on checkpoints |
//! | `transfer` | exchanges positions with peers, and downloads a certified state |
//! | `members` | validates the operator's requests, and enters the next membership |
//! | `retention` | keeps entries for lagging peers |
//! | `recovery` | restores all of this from the log |
//!
//! An *epoch* is one run of the protocol. A checkpoint lies at the end of an epoch, and the entries alone
//! determine which. The term of its last entry names that epoch, so a snapshot tells a replica where to
//! resume. The core passes every decided entry to [`Checkpointer::commit`], and reacts to [`Event`]s. Timers
//! only repeat requests, and none runs while the replica is up to date.
//!
//! A checkpoint is stable when `f + 1` members have signed its epoch, slot and digest. A replica compacts its
//! log up to a stable snapshot of its own, so it can always serve either the entries or the snapshot with its
//! proof. Before it compacts, it logs the steps of the epochs that it still takes part in again, above the
//! new compaction point.
//!
//! A reconfiguration request ends its epoch and its membership. The later epochs of that membership are void,
//! and their batches are proposed again. The next membership begins when a quorum of the old one has signed
//! its epoch certificate, and it uses the threshold keys that the operator dealt with the request. A member
//! signs only once its snapshot at the boundary is durable, so the state that new members start from survives
//! a crash of all nodes. The store gets the boundary entry with the term just below the next membership's
//! first epoch, because a new member must derive that snapshot's term from the certificate alone.

mod members;
mod message;
mod recovery;
mod retention;
mod stable;
#[cfg(test)]
mod tests;
mod transfer;

pub(super) use message::{certificate_in, certificate_request};
pub(super) use recovery::Replay;

use crate::bft::{self, CheckpointSchedule};
use crate::registry::Settings;
use crate::{FaultKind, Input, Outbox, Target};
use members::Reconfiguration;
use message::{Message, Note};
use quorate_core::base::{Body, GroupId, Instant, NodeId, Origin, Slot, Stamp, Term};
use quorate_core::crypto::ClusterId;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::honeybadger::{ends_epoch, membership_epoch};
use quorate_core::wire::{Entry, EntryKind};
use stable::Checkpoints;
use std::collections::VecDeque;
use transfer::Transfer;

/// Slots between checkpoints.
const CHECKPOINT_EVERY: u64 = 512;

/// How far the committed entries reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Position {
    /// The last committed slot.
    pub slot: Slot,
    /// The timestamp of the entry at `slot`.
    pub stamp: Stamp,
    /// The epoch that the next entry belongs to.
    pub next_epoch: u64,
}

/// What the core must react to.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Event {
    /// A transferred state has replaced the store's. `settled` has the last applied sequence number of each
    /// origin (submitter of batches) in it.
    Installed { position: Position, settled: Vec<(Origin, u64)> },
    /// The membership has changed, or the committed entries have reached a later one. The core can take part in epochs again if
    /// `position.next_epoch` belongs to the current membership.
    Reconfigured { position: Position },
    /// A certified snapshot at `slot` is durable. The core writes the records that it still needs again above
    /// that slot, and then calls [`Checkpointer::log_compaction`].
    Compact { slot: Slot, next_epoch: u64 },
}

/// Checkpoints, state transfer and membership of one replica.
#[derive(Clone)]
pub(super) struct Checkpointer {
    cluster: ClusterId,
    group: GroupId,
    me: NodeId,
    options: Options,
    position: Position,
    /// The last slot of the previous epoch.
    epoch_end: Slot,
    /// The bytes of the entries since the last slot at which a snapshot was due.
    bytes: u64,
    /// Whether an entry has explicitly requested a snapshot since that slot (`wire::compaction`).
    is_snapshot_due: bool,
    checkpoints: Checkpoints,
    members: Reconfiguration,
    transfer: Transfer,
    retention: retention::Retention,
    /// The events for the core, which takes them all in every `settle`.
    events: VecDeque<Event>,
}

/// The checkpoint settings. The intervals are equal on all replicas.
#[derive(Clone, Copy)]
struct Options {
    checkpoint_every: u64,
    snapshot_every: u64,
    snapshot_bytes: u64,
    chunk_bytes_max: usize,
}

impl Options {
    fn new(settings: &Settings) -> Options {
        let usual = (CHECKPOINT_EVERY, bft::SNAPSHOT_EVERY, bft::snapshot_bytes(settings.memory_mib_max));
        let (checkpoint_every, snapshot_every, snapshot_bytes) = (settings.pbft.sizes)
            .map_or(usual, |sizes| (sizes.checkpoint_every, sizes.snapshot_every, sizes.snapshot_bytes));
        Options {
            checkpoint_every,
            snapshot_every,
            snapshot_bytes,
            chunk_bytes_max: settings.snapshot_chunk_bytes,
        }
    }
}

/// The schedule that the node sees. Any slot can be a checkpoint, and a reconfiguration request takes effect at its own slot.
pub(super) fn schedule(settings: &Settings) -> CheckpointSchedule {
    let (Options { snapshot_every, snapshot_bytes, .. }, (window, checkpoint_every)) =
        (Options::new(settings), members::PACE);
    CheckpointSchedule {
        window,
        checkpoint_every,
        snapshot_every,
        bytes_during_snapshot_max: snapshot_bytes.saturating_mul(4),
    }
}

impl Checkpointer {
    pub fn position(&self) -> Position {
        self.position
    }
    /// Returns the slot of the snapshot that this replica offers. It needs no record up to that slot.
    pub fn compacted(&self) -> Slot {
        self.checkpoints.compacted
    }
    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Gives the store the next entry, which is durable. At the end of an epoch it may request a digest and a snapshot too.
    pub fn commit(&mut self, mut entry: Entry, out: &mut Outbox) {
        assert_eq!(entry.slot, self.position.slot.next());
        self.digest_restored(out);
        let is_request = entry.kind == EntryKind::Batch && entry.origin.node == OPERATOR;
        let is_boundary = is_request && self.members.apply(&entry);
        if is_boundary {
            entry.term = members::boundary_term(self.members.state.epoch());
        }
        let (slot, term, is_last) = (entry.slot, entry.term, ends_epoch(&entry));
        let stamp = self.position.stamp.max(entry.stamp);
        self.position = Position { slot, stamp, next_epoch: term.0 + u64::from(is_last) };
        self.bytes += entry.body.len() as u64;
        self.is_snapshot_due |= quorate_core::wire::compaction::wants_snapshot(&entry);
        out.commit(entry);
        if is_last {
            self.end_epoch(term, is_boundary, out);
        }
    }

    /// Requests a digest, and perhaps a snapshot, if the epoch that has just ended reaches a checkpoint.
    /// `is_boundary` says that it also ends its membership.
    fn end_epoch(&mut self, term: Term, is_boundary: bool, out: &mut Outbox) {
        let slot = self.position.slot;
        let previous = std::mem::replace(&mut self.epoch_end, slot);
        let passes = |every: u64| previous.0 / every < slot.0 / every;
        let is_long = std::mem::take(&mut self.is_snapshot_due) || self.options.snapshot_bytes <= self.bytes;
        let wants_snapshot = passes(self.options.snapshot_every) || is_long;
        let (period, newest) = (self.options.snapshot_every, self.checkpoints.snapshot.0);
        let is_skipped = wants_snapshot
            && !is_long
            && self.checkpoints.spacing.skips(Slot(newest - newest % period), slot, period, self.bytes);
        if wants_snapshot || is_boundary {
            self.retention.trail.pending_bytes += std::mem::take(&mut self.bytes);
        }
        // After a restart, the log may begin in a membership that has ended. Nobody counts signatures on its checkpoints.
        let is_current = membership_epoch(term.0) == self.membership().epoch;
        if is_boundary {
            self.checkpoints.request(slot, term, true, out);
            self.announce_if_entered();
        } else if is_current && (wants_snapshot || passes(self.options.checkpoint_every)) {
            let keep = wants_snapshot && !is_skipped && self.checkpoints.may_snapshot();
            self.checkpoints.request(slot, term, keep, out);
        }
    }

    /// Handles the body of a `Checkpointing` message, from any node or native client.
    pub fn receive(&mut self, now: Instant, from: NodeId, body: &Body, out: &mut Outbox) {
        let is_peer = from != self.me && self.is_member() && self.members.nodes.contains(from);
        match Message::decode(body.bytes()) {
            None => out.fault(from, FaultKind::Malformed),
            Some(Message::Status(status)) => self.transfer.note_status(from, status),
            Some(Message::Certificate(certificate)) => self.on_certificate(from, certificate, out),
            Some(_) if !is_peer => (),
            Some(Message::Checkpoint(checkpoint, signature)) => {
                self.on_checkpoint(from, checkpoint, signature, out)
            }
            Some(Message::Stable(stable)) => self.on_stable(from, stable, out),
            Some(Message::EpochVote(epoch_vote)) => self.on_epoch_vote(from, epoch_vote, out),
            Some(Message::ChunkRequest(request)) => self.on_chunk_request(from, request, out),
            Some(Message::Chunk(chunk)) => self.on_chunk(now, from, chunk, out),
        }
    }

    /// Handles any input of the core, and ignores those that do not concern checkpoints.
    pub fn input<M>(&mut self, now: Instant, input: Input<M>, out: &mut Outbox) {
        match input {
            Input::Digested { slot, digest } => self.digested(slot, digest, out),
            Input::Snapshotted { slot, bytes } => {
                self.checkpoints.spacing.state_bytes = bytes;
                self.checkpoints.snapshotted(slot);
            }
            Input::Installed { slot, term, stamp, meta, .. } => self.installed((slot, term, stamp), meta),
            Input::Wanted { slot, ranges } => self.transfer.download.wanted(now, slot, ranges, out),
            Input::Rewound { slot, next } => self.transfer.download.rewound(now, slot, next, out),
            Input::Poisoned { slot } => self.poisoned(now, slot, out),
            Input::Fetched { job, found } => self.fetched(job, found, out),
            Input::Lost { peer } => self.help(peer),
            _ => (),
        }
    }

    /// Runs the background work after a batch of inputs. The core then takes all events.
    pub fn settle(&mut self, now: Instant, out: &mut Outbox) {
        self.digest_restored(out);
        self.advance_reconfiguration(out);
        self.answer(now, out);
        self.catch_up(now, out);
        self.forget_silent_peers(now);
        self.compact(out);
        if let Some((slot, term)) = self.checkpoints.next_compaction() {
            self.events.push_back(Event::Compact { slot, next_epoch: term.0 + 1 });
        }
    }

    /// Advances the compaction point to the slot of the last [`Event::Compact`].
    pub fn log_compaction(&mut self, out: &mut Outbox) {
        let Some((slot, term)) = self.checkpoints.advance_compaction() else { return };
        let certificates = self.certificates().cloned().map(Note::Certificate);
        for note in certificates.chain(self.checkpoints.proof.clone().map(Note::Stable)) {
            self.log(&note, out);
        }
        if self.checkpoints.proof.is_none() {
            self.retention.useless = self.retention.useless.max(slot);
        }
        self.retention.trail.push(slot, term);
        self.compact(out);
    }

    /// Logs a note. Its record stays until the next `log_compaction`, which writes it again.
    fn log(&self, note: &Note, out: &mut Outbox) {
        out.append(note.record(self.group, self.compacted().next()));
    }

    fn send_all(&self, message: Message, out: &mut Outbox) {
        if 1 < self.members.nodes.len() {
            out.send(Target::Others, message);
        }
    }

    /// Panics when an invariant does not hold.
    pub fn check(&self) {
        assert!(self.compacted() <= self.checkpoints.snapshot);
        assert!(self.epoch_end <= self.position.slot);
        assert_eq!(membership_epoch(self.position.next_epoch), self.members.state.epoch());
    }
}
