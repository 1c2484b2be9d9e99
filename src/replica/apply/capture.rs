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
use quorate_core::base::{Digest, Term};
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
    /// Begins a capture if `batch` is an awaited marker. `is_entry` means that it came through the log. Must
    /// be called after `batch` is applied or queried and before its reply is sent.
    #[inline]
    pub(super) fn capture_at_marker(&mut self, batch: &[u8], is_entry: bool) {
        if batch.len() == MARKER_BYTES && batch.ends_with(KEY_SUFFIX) {
            self.begin_capture(Digest::of(batch), is_entry);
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
    fn begin_capture(&mut self, marker_hash: Digest, is_entry: bool) {
        let is_due = |one: &Waiting| one.marker_hash == marker_hash && (is_entry || !one.needs_entry);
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

    /// Advances the captures in progress, as fast as their readers consume the chunks.
    pub(super) fn step_capture(&mut self, shared: &mut super::shared::Shared) -> usize {
        let keyspace = self.store.keyspace_mut();
        let mut done = 0;
        self.exporting.retain_mut(|capture| {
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
