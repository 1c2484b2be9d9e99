//! Captures a group's state for a backup, at the moment when a [`Marker`] executes on this replica.
//!
//! A marker is an ordinary read of a random key, so it needs no feature level. Sent through the log, it selects the same state on every
//! member. Sent as a linearizable read, it selects a state that holds every acknowledged write.
//!
//! A replica waits for the *hash* of a marker. So a faulty member cannot submit the marker before all the others wait for it.

use super::Observable;
use super::hosted::Hosted;
use bytes::Bytes;
use quorate_core::base::{Digest, Term};
use quorate_core::machine::Applier;
use quorate_core::wire::hop::SnapshotId;
use quorate_store::ExportStep;
use quorate_store::resp::{Op, batch};
use std::borrow::BorrowMut;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

const EXPORTED_BYTES_PER_TURN: usize = 64 << 10;
/// The chunks, of 128 KiB each, that may wait for the reader of a capture.
const CHUNKS_MAX: usize = 8;
const KEY_SUFFIX: &[u8] = b" quorate backup marker";
const MARKER_BYTES: usize = 12 + size_of::<Marker>() + KEY_SUFFIX.len();

/// The random bytes that identify one capture.
#[derive(Clone, Copy)]
pub struct Marker(pub [u8; 32]);

impl Marker {
    /// The batch that triggers the capture.
    pub(crate) fn batch(&self) -> Bytes {
        let (mut out, key) = (Vec::new(), [&self.0, KEY_SUFFIX].concat());
        batch::write(&mut out, Op::Exists, 0, [&key[..]].into_iter());
        assert_eq!(out.len(), MARKER_BYTES);
        out.into()
    }
    /// What replicas wait for.
    pub fn hash(&self) -> Digest {
        Digest::of(&self.batch())
    }
}

/// What a capture delivers.
#[derive(Debug, PartialEq)]
pub(crate) enum Piece {
    Chunk(Bytes),
    End,
    Failed(String),
}

/// The captures of one group that wait for their markers. All clones are the same list.
#[derive(Clone, Default)]
pub struct Captures(Arc<Mutex<Vec<Waiting>>>);

struct Waiting {
    marker_hash: Digest,
    /// Only a log entry counts. Otherwise a faulty member that knows the marker could send it to a lagging replica as a local read.
    needs_entry: bool,
    sender: SyncSender<Piece>,
    reader: Weak<()>,
}

/// The reading end of a capture. Dropping it cancels the capture.
pub(crate) struct Capture {
    pieces: Receiver<Piece>,
    _reader: Arc<()>,
}

impl Capture {
    pub fn next(&self) -> Option<Piece> {
        match self.pieces.try_recv() {
            Ok(piece) => Some(piece),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => {
                Some(Piece::Failed("the replica was removed or stopped".into()))
            }
        }
    }
}

impl Captures {
    /// Waits for the marker with this hash. Each admin connection has at most one capture of a group, which bounds the list.
    pub(crate) fn arm(&self, marker_hash: Digest, needs_entry: bool) -> Capture {
        let ((sender, pieces), reader) = (sync_channel(CHUNKS_MAX), Arc::new(()));
        self.waiting().push(Waiting { marker_hash, needs_entry, sender, reader: Arc::downgrade(&reader) });
        Capture { pieces, _reader: reader }
    }
    /// Fails the capture if it still waits for its marker.
    pub(crate) fn give_up(&self, marker_hash: Digest, why: String) {
        if let Some(waiting) = self.take(|one| one.marker_hash == marker_hash) {
            let _ = waiting.sender.try_send(Piece::Failed(why));
        }
    }
    fn take(&self, which: impl Fn(&Waiting) -> bool) -> Option<Waiting> {
        let mut waiting = self.waiting();
        let at = waiting.iter().position(which)?;
        Some(waiting.swap_remove(at))
    }
    fn waiting(&self) -> MutexGuard<'_, Vec<Waiting>> {
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(Waiting::is_wanted);
        waiting
    }
}

impl Waiting {
    fn is_wanted(&self) -> bool {
        0 < self.reader.strong_count()
    }
}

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
