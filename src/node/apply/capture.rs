//! Captures a group's state for a backup, at the moment when a [`Marker`] executes on this replica.
//!
//! A marker is an ordinary read of a random key, so it needs no feature level. Sent through the log, it selects the same state on every
//! member. Sent as a linearizable read, it selects a state that holds every acknowledged write.
//!
//! A replica waits for the *hash* of a marker. So a faulty member cannot submit the marker before all the others wait for it.

use super::Observable;
use super::hosted::Hosted;
use crate::groups::captures::{KEY_SUFFIX, MARKER_BYTES, Piece, Waiting};
use quorate_core::base::{Digest, Term};
use quorate_core::machine::Applier;
use quorate_core::wire::hop::SnapshotId;
use quorate_store::ExportStep;
use std::borrow::BorrowMut;
use std::sync::mpsc::TrySendError;

const EXPORTED_BYTES_PER_TURN: usize = 64 << 10;

/// A capture whose marker has executed.
pub(super) struct Exporting {
    capture: Waiting,
    /// A piece that did not fit into the channel.
    held: Option<Piece>,
}

impl<M: Observable, S: BorrowMut<Applier<M>>> Hosted<M, S> {
    /// Call it after `batch` was applied or queried, and before its reply is sent.
    #[inline]
    pub(super) fn capture_at_marker(&mut self, batch: &[u8], is_entry: bool) {
        if batch.len() == MARKER_BYTES && batch.ends_with(KEY_SUFFIX) {
            self.begin_capture(Digest::of(batch), is_entry);
        }
    }

    #[cold]
    fn begin_capture(&mut self, marker_hash: Digest, is_entry: bool) {
        let is_due = |one: &Waiting| one.marker_hash == marker_hash && (is_entry || !one.needs_entry);
        let Some(capture) = M::captures(&self.status).and_then(|all| all.take(is_due)) else { return };
        if self.exporting.as_ref().is_some_and(|other| other.capture.is_wanted()) {
            let _ = capture.sender.try_send(Piece::Failed("another backup is reading the group".into()));
            return;
        }
        // The reply must not leave before the export has begun, so a round that closes with this entry is aggregated at once.
        self.applier_mut().finish_work();
        let applier = self.applier();
        let id =
            SnapshotId { group: self.id, slot: applier.applied(), term: Term::ZERO, stamp: applier.stamp() };
        let sessions = applier.sessions().clone();
        self.applier_mut().machine_mut().begin_export(id, &sessions);
        self.exporting = Some(Box::new(Exporting { capture, held: None }));
    }

    /// Continues the capture in progress, as fast as its reader takes the chunks.
    pub(super) fn step_capture(&mut self) -> usize {
        let Some(exporting) = &mut self.exporting else { return 0 };
        let machine = self.state.borrow_mut().machine_mut();
        let piece = match exporting.held.take() {
            Some(piece) => piece,
            None => match machine.export_step(EXPORTED_BYTES_PER_TURN) {
                ExportStep::Pending => return 1,
                ExportStep::Chunk(chunk) => Piece::Chunk(chunk),
                ExportStep::Done => Piece::End,
                ExportStep::Abandoned => Piece::Failed("the replica has replaced its state".into()),
            },
        };
        let is_last = !matches!(piece, Piece::Chunk(_));
        match exporting.capture.sender.try_send(piece) {
            Ok(()) if !is_last => {}
            Err(TrySendError::Full(piece)) => {
                (exporting.held, self.is_blocked) = (Some(piece), true);
                return 0;
            }
            Ok(()) | Err(TrySendError::Disconnected(_)) => {
                machine.end_export();
                self.exporting = None;
            }
        }
        1
    }
}
