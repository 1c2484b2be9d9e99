//! Captures a group's state for a backup or a resize, at the moment when a [`Marker`] executes on this
//! replica. The captured state is then sent in steps through an *outlet*, a channel to the thread that has
//! asked for it.
//!
//! A marker is an ordinary read of a random key, so it needs no feature level. Sent through the log, it
//! selects the same state on every member. Sent as a linearizable read, it selects a state that holds every
//! acknowledged write.
//!
//! A replica is told only the *hash* of the marker to wait for. So a faulty member cannot submit the marker
//! before all the others wait for it.

use super::HostedMachine;
use super::hosted::Hosted;
use crate::groups::captures::{CaptureItem, KEY_SUFFIX, MARKER_BYTES, Outlet, Waiting};
use crate::groups::unshipped::Budget;
use quorate_catalog::clients::sender_of;
use quorate_core::base::{Digest, NodeId, Term};
use quorate_core::wire::Entry;
use quorate_core::wire::hop::SnapshotId;
use quorate_store::{CopyStep, ExportStep, Keyspace};
use std::sync::mpsc::{SyncSender, TrySendError};

const EXPORTED_BYTES_PER_TURN: usize = 64 << 10;

/// Tries to send `value`, keeping it in `held` if the channel is full. Returns whether it was sent, or `None`
/// if the receiver is gone.
fn offer<T>(sender: &SyncSender<T>, held: &mut Option<T>, value: T) -> Option<bool> {
    match sender.try_send(value) {
        Ok(()) => {}
        Err(TrySendError::Full(value)) => *held = Some(value),
        Err(TrySendError::Disconnected(_)) => return None,
    }
    Some(held.is_none())
}

impl<M: HostedMachine> Hosted<M> {
    /// Begins a capture if `batch` is an awaited marker. `sender` has put it into the log, if it came that way. Must
    /// be called after `batch` is applied or queried and before its reply is sent.
    #[inline]
    pub(super) fn capture_at_marker(&mut self, batch: &[u8], sender: Option<NodeId>) {
        if batch.len() == MARKER_BYTES && batch.ends_with(KEY_SUFFIX) {
            self.begin_capture(Digest::of(batch), sender);
        }
    }

    /// Records an entry for the continuous backup. An eventually consistent group has no common log, so only
    /// its checkpoints are backed up.
    #[inline(never)]
    pub(super) fn record_for_backup(&self, entry: &Entry, budget: &Budget) {
        if !self.is_eventual {
            self.usage.unshipped.record(entry, budget);
        }
    }

    #[cold]
    fn begin_capture(&mut self, marker_hash: Digest, sender: Option<NodeId>) {
        let sender = sender.map(|node| sender_of(self.id, node));
        let is_due = |one: &Waiting| {
            one.marker_hash == marker_hash
                && (sender.is_some() || !one.needs_entry)
                && one.lockstep.is_none_or(|(node, _)| sender == Some(node))
        };
        let Some(capture) = self.status.captures.take(is_due) else { return };
        let is_copy = |one: &Waiting| matches!(one.outlet, Outlet::Copy(..));
        if let Outlet::Backup(sender, _) = &capture.outlet
            && self.exporting.iter().any(|other| !is_copy(other) && other.is_wanted() && !other.yields)
        {
            let _ = sender.try_send(CaptureItem::Failed("another backup is reading the group".into()));
            return;
        }
        self.exporting.retain(|other| is_copy(other) != is_copy(&capture));
        if let Outlet::Copy(.., order) = &capture.outlet {
            self.keyspace_mut().set_copy(Some(*order.clone()));
            return self.exporting.push(capture);
        }
        // The export must begin before the reply is sent. So the work that this entry has deferred, such as
        // aggregating a round of training, is finished immediately.
        self.applier_mut().finish_work();
        let applier = self.applier();
        let id = SnapshotId {
            group: self.id,
            slot: applier.applied(),
            term: Term::ZERO,
            stamp: applier.timestamp(),
        };
        let sessions = applier.sessions().clone();
        self.keyspace_mut().begin_export(id, &sessions);
        self.exporting.push(capture);
    }

    /// Takes one step of a copy in lockstep, if `entry` is its marker. Returns false while the entry must wait for that.
    ///
    /// A step runs to its result between two entries, so its result does not depend on a replica's speed or cache.
    #[cold]
    pub(super) fn step_at_marker(&mut self, shared: &mut super::shared::Shared, entry: &Entry) -> bool {
        let (batch, sender, applied) =
            (entry.body.bytes(), sender_of(self.id, entry.origin.node), self.applier().applied());
        let is_due = |one: &Waiting| {
            one.lockstep.is_some_and(|(node, last)| node == sender && last.max(applied) < entry.slot)
                && batch.len() == MARKER_BYTES
                && one.marker_hash == Digest::of(batch)
        };
        let Some(at) = self.exporting.iter().position(is_due) else { return true };
        let (keyspace, capture) = (self.store.keyspace_mut(), &mut self.exporting[at]);
        let Outlet::Copy(pieces, held, _) = &mut capture.outlet else { return true };
        let step = held.take().unwrap_or_else(|| keyspace.copy_step());
        if step == CopyStep::Pending {
            if keyspace.is_capture_waiting() {
                shared.await_reads(self.id);
                self.is_blocked = true;
            } else {
                self.is_stepping = true;
            }
            return false;
        }
        let is_last = matches!(step, CopyStep::Done | CopyStep::Failed(_));
        match offer(pieces, held, step) {
            Some(false) => {
                self.is_blocked = true;
                return false;
            }
            Some(true) if !is_last => capture.lockstep = Some((sender, entry.slot)),
            _ => {
                keyspace.set_copy(None);
                self.exporting.remove(at);
            }
        }
        true
    }

    /// Publishes the digests of a resize's pieces after the last one.
    #[cold]
    pub(super) fn note_import(&mut self) {
        *quorate_core::base::lock(&self.status.imported) = self.keyspace().imported().collect();
    }

    /// Advances the captures in progress, as fast as their readers consume the chunks.
    pub(super) fn step_capture(&mut self, shared: &mut super::shared::Shared) -> usize {
        let keyspace = self.store.keyspace_mut();
        let mut done = usize::from(std::mem::take(&mut self.is_stepping));
        self.exporting.retain_mut(|capture| {
            if capture.lockstep.is_some() {
                if !capture.is_wanted() {
                    keyspace.set_copy(None);
                }
                return capture.is_wanted();
            }
            let yields = shared.now < shared.background_at && matches!(capture.outlet, Outlet::Backup(..));
            let mut has_worked = if yields { Some(false) } else { step(keyspace, &mut capture.outlet) };
            if keyspace.is_capture_waiting() {
                shared.await_reads(self.id);
                has_worked = has_worked.map(|_| false);
            }
            match (has_worked, &capture.outlet) {
                (Some(true), _) => done += 1,
                (Some(false), _) => self.is_blocked = true,
                (None, Outlet::Backup(..)) => keyspace.end_export(),
                (None, Outlet::Copy(..)) => keyspace.set_copy(None),
            }
            has_worked.is_some()
        });
        done
    }
}

/// Advances a capture. Returns whether it made progress, or `None` once it has finished.
#[inline(never)]
fn step(keyspace: &mut Keyspace, outlet: &mut Outlet) -> Option<bool> {
    let (is_last, is_sent) = match outlet {
        Outlet::Backup(sender, held) => {
            let item = match held.take() {
                Some(item) => item,
                None => match keyspace.export_step(EXPORTED_BYTES_PER_TURN) {
                    ExportStep::Pending => return Some(true),
                    ExportStep::Chunk(chunk) => CaptureItem::Chunk(chunk),
                    ExportStep::Done => CaptureItem::End,
                    ExportStep::Abandoned => {
                        let why = keyspace.export_failure();
                        CaptureItem::Failed(why.unwrap_or("the replica has replaced its state".into()))
                    }
                },
            };
            (!matches!(item, CaptureItem::Chunk(_)), offer(sender, held, item)?)
        }
        Outlet::Copy(sender, held, _) => match held.take().unwrap_or_else(|| keyspace.copy_step()) {
            CopyStep::Pending => return Some(true),
            step => (matches!(step, CopyStep::Done | CopyStep::Failed(_)), offer(sender, held, step)?),
        },
    };
    (!(is_last && is_sent)).then_some(is_sent)
}
