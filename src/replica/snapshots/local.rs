//! Writes the snapshots that this node's store produces. Snapshots of several groups arrive interleaved, and
//! the store limits how many.
//!
//! An *export* is a temporary snapshot, for a request or a repair, that the protocol does not learn of. A
//! *delta* is a snapshot that stores only the changes since the previous one, its *base*.

use super::Core;
use super::writer::Writer;
use crate::events::Event;
use crate::sync::bell::Bell;
use crate::sync::env;
use quorate_core::base::ring::Consumer;
use quorate_core::base::{GroupId, SortedMap};
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Keep, Kept, SnapshotId};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

/// A snapshot that is being written.
struct LocalSnapshot {
    writer: Writer,
    is_export: bool,
}

/// The snapshots being written. Chunks of a group without an entry here are ignored, because its snapshot
/// failed or is obsolete.
type Writers = SortedMap<GroupId, LocalSnapshot>;

/// How far the store's ring is read ahead in search of newer snapshots.
const AHEAD_VALUES_MAX: usize = 1024;
const AHEAD_BYTES_MAX: usize = 4 << 20;

/// The messages that the store has sent and the snapshot manager has not processed.
struct Backlog {
    ring: Consumer<Keep>,
    selection: Selection,
    /// Messages that were taken from the ring early, in search of newer snapshots.
    ahead: VecDeque<(GroupId, Keep)>,
}

impl Backlog {
    fn pop(&mut self) -> Option<(GroupId, Keep)> {
        self.ahead.pop_front().or_else(|| self.selection.pop(&mut self.ring))
    }

    /// Whether two newer snapshots of the group are waiting. A group retains at most two, so `id` need not be
    /// written.
    fn supersedes(&mut self, id: SnapshotId) -> bool {
        let size = |(_, keep): &(GroupId, Keep)| if let Keep::Chunk(bytes) = keep { bytes.len() } else { 0 };
        let mut bytes: usize = self.ahead.iter().map(size).sum();
        while self.ahead.len() < AHEAD_VALUES_MAX
            && bytes < AHEAD_BYTES_MAX
            && let Some(next) = self.selection.pop(&mut self.ring)
        {
            bytes += size(&next);
            self.ahead.push_back(next);
        }
        let is_newer =
            |keep: &Keep| matches!(keep, Keep::Begin(it) if it.group == id.group && id.slot < it.slot);
        2 <= self.ahead.iter().filter(|(_, keep)| is_newer(keep)).count()
    }
}

impl Core {
    /// Processes the store's ring forever.
    pub(super) async fn serve_store(self: &Rc<Self>, ring: Consumer<Keep>, bell: Bell) {
        let mut writers = Writers::new();
        let mut backlog = Backlog { ring, selection: Selection::default(), ahead: VecDeque::new() };
        let is_certified = |group| self.group(group).is_some_and(|group| group.keeps_previous_snapshot());
        loop {
            self.take_requests().await;
            self.delete_idle_exports().await;
            self.tend_comparisons().await;
            match backlog.pop() {
                // Skip a superseded snapshot. Only recent states stay certified, so a slow disk that wrote
                // every one would have none that a lagging replica accepts.
                Some((_, Keep::Begin(id))) if is_certified(id.group) && backlog.supersedes(id) => {
                    discard(id.group, &mut writers).await;
                }
                Some((_, Keep::Begin(id))) => self.begin(id, false, &mut writers).await,
                Some((_, Keep::Export(id))) => self.begin(id, true, &mut writers).await,
                Some((group, Keep::Chunk(bytes))) => self.chunk(group, &bytes, &mut writers).await,
                Some((group, Keep::End)) => self.end(group, &mut writers).await,
                Some((group, Keep::Report(report))) => self.report(group, report).await,
                Some(_) => unreachable!("the store sends only its snapshots and reports"),
                None => {
                    self.discard_obsolete(&mut writers).await;
                    bell.rung().await;
                }
            }
            // A delta writes so little that this task may not have yielded yet.
            env::yield_if_needed().await;
        }
    }

    fn is_unwanted(&self, id: SnapshotId, is_export: bool) -> bool {
        if is_export {
            id.slot < self.newest_slot(id.group) || self.is_dropped(id.group)
        } else {
            self.is_obsolete(id)
        }
    }

    /// The store abandons a snapshot without notice when it restores a newer one, or when the group is dropped.
    async fn discard_obsolete(&self, writers: &mut Writers) {
        while let Some(own) = writers.values().find(|own| self.is_unwanted(own.writer.id, own.is_export)) {
            discard(own.writer.id.group, writers).await;
        }
    }

    async fn begin(&self, id: SnapshotId, is_export: bool, writers: &mut Writers) {
        discard(id.group, writers).await;
        self.discard_obsolete(writers).await;
        if self.is_unwanted(id, is_export) {
            return;
        }
        match self.create(id, is_export).await {
            Ok(writer) => drop(writers.insert(id.group, LocalSnapshot { writer, is_export })),
            Err(error) => self.own_failed(id, &error),
        }
    }

    async fn create(&self, id: SnapshotId, is_export: bool) -> io::Result<Writer> {
        let directory = &self.options.directory;
        if is_export {
            self.delete_export(id.group).await;
            return Writer::export(directory, id, &self.readers).await;
        }
        if self.group(id.group).is_none() {
            return Writer::recycle(directory, id).await;
        }
        let mut base = self.newest(id.group).filter(|newest| newest.chain.get().is_some());
        if let Some(newest) = &base
            && !newest.is_whole().await
        {
            base = None;
        }
        Writer::pack(directory, id, base.as_ref(), &self.readers).await
    }

    async fn chunk(&self, group: GroupId, bytes: &[u8], writers: &mut Writers) {
        let Some(LocalSnapshot { writer, .. }) = writers.get_mut(&group) else { return };
        self.counts.of(group, |tally| tally.taken_bytes += bytes.len() as u64);
        if let Err(error) = writer.append(bytes, &self.write_pace).await {
            self.own_failed(writer.id, &error);
            discard(group, writers).await;
        }
    }

    async fn end(self: &Rc<Self>, group: GroupId, writers: &mut Writers) {
        let Some(LocalSnapshot { mut writer, is_export }) = writers.remove(&group) else { return };
        let (id, began) = (writer.id, writer.began);
        if let Err(error) = writer.complete(&self.write_pace).await {
            self.own_failed(id, &error);
            return writer.discard().await;
        }
        if is_export {
            return self.keep_export(writer.into_volume().await).await;
        }
        match self.publish(writer).await {
            Err(error) => self.own_failed(id, &error),
            // A newer snapshot from the leader has arrived in the meantime.
            Ok(None) => {}
            Ok(Some(volume)) => {
                if 1 < volume.parts.len() {
                    self.scrub_later(group);
                }
                let bytes = volume.bytes;
                self.counts.of(id.group, |tally| tally.snapshots += 1);
                self.succeeded(
                    id.group,
                    Event::Snapshotted { slot: id.slot.0, bytes, took: env::since(began) },
                );
                self.tell(Kept::Snapshotted { id, bytes }).await;
            }
        }
    }

    /// Tells the store which snapshot its next one may be a delta on.
    pub(super) fn note_base(&self, id: GroupId) {
        let base = self.newest(id).and_then(|newest| newest.chain.get());
        if let Some(group) = self.group(id) {
            group.usage.delta_base.set(base.map_or(0, |chain| chain.slot.0));
        }
    }

    fn own_failed(&self, id: SnapshotId, error: &io::Error) {
        self.failed(id, &error.to_string());
        // Make the next snapshot a full one. It overwrites the *spare* file (a replaced snapshot's file, kept
        // for reuse), so it may fit on a disk that has no space for a delta.
        self.newest(id.group).into_iter().for_each(|newest| newest.chain.set(None));
        self.note_base(id.group);
        self.fail_waiters(id.group, &format!("cannot write the snapshot: {error}"));
    }
}

async fn discard(group: GroupId, writers: &mut Writers) {
    if let Some(own) = writers.remove(&group) {
        own.writer.discard().await;
    }
}
