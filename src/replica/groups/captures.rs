//! Requests to export a group's state for a backup, or to copy it for a resize. The apply agent serves them.
//!
//! A *capture* is such a request. It is *armed* on a replica first, and begins when the replica executes its
//! *marker*, a read of a random key.

use bytes::Bytes;
use quorate_core::base::{Digest, NodeId, Slot, lock};
use quorate_resp::{Op, batch};
use quorate_store::{CopyOrder, CopyStep};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

/// The chunks, of 128 KiB each, that may wait for the reader of a capture.
const CHUNKS_MAX: usize = 8;

pub(crate) const KEY_SUFFIX: &[u8] = b" quorate backup marker";

pub(crate) const MARKER_BYTES: usize = 12 + size_of::<Marker>() + KEY_SUFFIX.len();

/// The random bytes that identify one capture.
#[derive(Clone, Copy)]
pub struct Marker(pub [u8; 32]);

impl Marker {
    /// The batch that triggers the capture.
    pub fn batch(&self) -> Bytes {
        let (mut out, key) = (Vec::new(), [&self.0, KEY_SUFFIX].concat());
        batch::write(&mut out, Op::Exists, 0, [&key[..]].into_iter());
        assert_eq!(out.len(), MARKER_BYTES);
        out.into()
    }
    /// The hash of the marker's batch, which replicas wait for.
    pub fn hash(&self) -> Digest {
        Digest::of(&self.batch())
    }
}

/// What a capture delivers.
#[derive(Debug, PartialEq)]
pub enum CaptureItem {
    Chunk(Bytes),
    End,
    Failed(String),
}

/// The captures of one group that wait for their markers. All clones are the same list.
#[derive(Clone, Default)]
pub struct Captures(Arc<Mutex<Vec<Waiting>>>);

/// A capture on the replica's side.
pub(crate) struct Waiting {
    pub(crate) marker_hash: Digest,
    /// Whether the marker counts only as a log entry. Otherwise a faulty member that knows the marker could
    /// send it to a lagging replica as a local read.
    pub(crate) needs_entry: bool,
    /// Whether this capture is cancelled when another backup wants the group.
    pub(crate) yields: bool,
    /// For a copy that all replicas compute alike: the node whose markers count, and the slot of the last one. The first
    /// marker begins the copy, and each later one takes a step.
    pub(crate) lockstep: Option<(NodeId, Slot)>,
    pub(crate) outlet: Outlet,
    /// Dead once the `Capture` has been dropped.
    reader: Weak<()>,
}

/// A capture's channel, and the value that did not fit into it.
pub(crate) enum Outlet {
    Backup(SyncSender<CaptureItem>, Option<CaptureItem>),
    Copy(SyncSender<CopyStep>, Option<CopyStep>, Box<CopyOrder>),
}

/// The reading end of a capture. Dropping it cancels the capture.
pub struct Capture<T = CaptureItem> {
    items: Receiver<T>,
    _reader: Arc<()>,
}

impl<T> Capture<T> {
    pub fn try_next(&self) -> Result<T, TryRecvError> {
        self.items.try_recv()
    }
}

impl Capture {
    pub fn next(&self) -> Option<CaptureItem> {
        match self.items.try_recv() {
            Ok(item) => Some(item),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(CaptureItem::Failed(
                "the replica was removed or stopped, or another backup reads it".into(),
            )),
        }
    }
}

impl Captures {
    /// Waits for the marker with this hash. Each admin connection has at most one capture of a group, which bounds the list.
    pub fn arm(&self, marker_hash: Digest, needs_entry: bool) -> Capture {
        self.arm_backup(marker_hash, needs_entry, false)
    }
    /// Like `arm`, for the continuous backup, which gives way to an operator's backup.
    pub fn arm_yielding(&self, marker_hash: Digest, needs_entry: bool) -> Capture {
        self.arm_backup(marker_hash, needs_entry, true)
    }
    fn arm_backup(&self, marker_hash: Digest, needs_entry: bool, yields: bool) -> Capture {
        let ((sender, items), reader) = (sync_channel(CHUNKS_MAX), Arc::new(()));
        self.waiting().push(Waiting {
            marker_hash,
            needs_entry,
            yields,
            lockstep: None,
            outlet: Outlet::Backup(sender, None),
            reader: Arc::downgrade(&reader),
        });
        Capture { items, _reader: reader }
    }
    /// Like `arm`, for a resize, which makes at most one copy of a group. With a `leader`, that node's markers pace the copy.
    pub fn arm_copy(
        &self,
        marker_hash: Digest,
        order: CopyOrder,
        leader: Option<NodeId>,
    ) -> Capture<CopyStep> {
        let ((sender, items), reader) = (sync_channel(CHUNKS_MAX), Arc::new(()));
        let outlet = Outlet::Copy(sender, None, Box::new(order));
        self.waiting().push(Waiting {
            marker_hash,
            needs_entry: true,
            yields: false,
            lockstep: leader.map(|node| (node, Slot::ZERO)),
            outlet,
            reader: Arc::downgrade(&reader),
        });
        Capture { items, _reader: reader }
    }
    /// Fails the capture if it still waits for its marker.
    pub fn give_up(&self, marker_hash: Digest, why: String) {
        if let Some(Waiting { outlet: Outlet::Backup(sender, _), .. }) =
            self.take(|one| one.marker_hash == marker_hash)
        {
            let _ = sender.try_send(CaptureItem::Failed(why));
        }
    }
    pub(crate) fn take(&self, which: impl Fn(&Waiting) -> bool) -> Option<Waiting> {
        let mut waiting = self.waiting();
        let at = waiting.iter().position(which)?;
        Some(waiting.swap_remove(at))
    }
    fn waiting(&self) -> MutexGuard<'_, Vec<Waiting>> {
        let mut waiting = lock(&self.0);
        waiting.retain(Waiting::is_wanted);
        waiting
    }
}

impl Waiting {
    pub(crate) fn is_wanted(&self) -> bool {
        0 < self.reader.strong_count()
    }
}
