//! Writes the snapshots that this node's store produces. Those of several groups arrive interleaved; the store limits how many.

use super::Core;
use super::writer::Writer;
use crate::admin::bell::Bell;
use crate::admin::events::Event;
use quorate_core::base::GroupId;
use quorate_core::base::ring::Consumer;
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Keep, Kept, SnapshotId};
use std::collections::BTreeMap;

/// The snapshots being written. The chunks of a group that has none here are ignored: its snapshot failed or is obsolete.
type Writers = BTreeMap<GroupId, Writer>;

impl Core {
    /// Processes the store's ring, for ever.
    pub(super) async fn serve_store(&self, mut ring: Consumer<Keep>, bell: Bell) {
        let (mut writers, mut selection) = (Writers::new(), Selection::default());
        loop {
            match selection.pop(&mut ring) {
                Some((_, Keep::Begin(id))) => self.begin(id, &mut writers).await,
                Some((group, Keep::Chunk(bytes))) => self.chunk(group, &bytes, &mut writers).await,
                Some((group, Keep::End)) => self.end(group, &mut writers).await,
                Some(_) => unreachable!("the store sends only its snapshots"),
                None => {
                    self.discard_obsolete(&mut writers).await;
                    bell.rung().await;
                }
            }
        }
    }

    /// The store abandons a snapshot without notice when it restores a newer one, or when the group is dropped.
    async fn discard_obsolete(&self, writers: &mut Writers) {
        while let Some(group) =
            writers.values().find(|writer| self.is_obsolete(writer.id)).map(|writer| writer.id.group)
        {
            discard(group, writers).await;
        }
    }

    async fn begin(&self, id: SnapshotId, writers: &mut Writers) {
        discard(id.group, writers).await;
        self.discard_obsolete(writers).await;
        if self.is_obsolete(id) {
            return;
        }
        match Writer::recycle(&self.options.directory, id).await {
            Ok(writer) => drop(writers.insert(id.group, writer)),
            Err(error) => self.failed(id, &error.to_string()),
        }
    }

    async fn chunk(&self, group: GroupId, bytes: &[u8], writers: &mut Writers) {
        let Some(writer) = writers.get_mut(&group) else { return };
        self.counts.of(group, |tally| tally.taken_bytes += bytes.len() as u64);
        if let Err(error) = writer.append(bytes, &self.write_pace).await {
            self.failed(writer.id, &error.to_string());
            discard(group, writers).await;
        }
    }

    async fn end(&self, group: GroupId, writers: &mut Writers) {
        let Some(mut writer) = writers.remove(&group) else { return };
        let (id, began) = (writer.id, writer.began);
        if let Err(error) = writer.complete(&self.write_pace).await {
            self.failed(id, &error.to_string());
            writer.discard().await;
            return;
        }
        match self.publish(writer).await {
            Err(error) => self.failed(id, &error.to_string()),
            // A leader's newer one has come in the meantime.
            Ok(None) => {}
            Ok(Some(volume)) => {
                let bytes = volume.bytes;
                self.counts.of(id.group, |tally| tally.snapshots += 1);
                self.succeeded(
                    id.group,
                    Event::Snapshotted { slot: id.slot.0, bytes, took: began.elapsed() },
                );
                self.tell(Kept::Snapshotted { id, bytes }).await;
            }
        }
    }
}

async fn discard(group: GroupId, writers: &mut Writers) {
    if let Some(writer) = writers.remove(&group) {
        writer.discard().await;
    }
}
