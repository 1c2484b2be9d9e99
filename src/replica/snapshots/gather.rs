//! State transfer by ranges, for a state whose digest a quorum has certified. A *range* is one bucket of the
//! store's hash table, as a run of bytes in a snapshot. The *manifest* lists the digests of all ranges and
//! hashes to the state's digest, so each range can be verified on its own.
//!
//! Ranges that the newest local snapshot has are copied, and the rest are fetched from peers. Each range is
//! verified before it is written, so the file is not read back. This module also serves ranges of local
//! snapshots to peers.
//!
//! If another state is wanted before this one is complete, or the node stops, the partial file is kept so
//! that the next transfer can copy from it too. It is deleted after that, when a snapshot becomes durable, or
//! after a disk error.

use super::retention::FetchedChunk;
use super::source::{CHUNK_BYTES_MAX, Volume};
use super::writer::Writer;
use super::{Core, open};
use crate::snapshot_files::{GATHERED, left_path};
use crate::sync::env;
use bytes::Bytes;
use quorate_core::base::{Body, Digest, GroupId, Slot};
use quorate_core::wire::hop::{Certified, Kept, SnapshotId};
use quorate_store::keyspace::transfer::{ChunkOutcome, Gathering, Next, ResponseState};
use quorate_store::snapshot::ranges::Index;
use std::rc::Rc;

/// A partly received certified state.
pub(super) struct Gathered {
    id: SnapshotId,
    /// Verifies the chunks, and tracks which ranges are still missing.
    pub gathering: Gathering,
    /// Set once the manifest has arrived.
    pub writer: Option<Writer>,
}

impl Core {
    /// Processes a chunk of a peer's response.
    pub(super) async fn range(
        self: &Rc<Self>,
        id: SnapshotId,
        (offset, total, body): (u64, u64, &Bytes),
        certified: &Certified,
        gathered: &mut Option<Gathered>,
    ) {
        if self.installs.contains(id) {
            return;
        }
        if id.slot <= self.newest_slot(id.group) {
            return self.load_again(id);
        }
        if gathered.as_ref().is_none_or(|partial| !partial.gathering.is_of(id, certified.digest)) {
            self.leave(gathered).await;
            *gathered = Some(self.begin_gathering(id, certified.digest));
        }
        let Some(partial) = gathered.as_mut() else { return };
        self.counts.of(id.group, |tally| tally.ranges_fetched_bytes += body.len() as u64);
        match partial.gathering.take(offset, total, body, &certified.ranges) {
            ChunkOutcome::Nothing | ChunkOutcome::Part => {}
            ChunkOutcome::Again(next) => self.ask_again(id, next).await,
            ChunkOutcome::Poisoned(why) => self.poisoned(id, &why).await,
            ChunkOutcome::Manifest(preamble) => {
                let file_started = self.begin_file(partial, &preamble).await;
                self.go_on(file_started, gathered).await;
            }
            ChunkOutcome::Ranges(bytes, then) => {
                let written = self.write_ranges(partial, &bytes).await;
                match (written, then) {
                    (Ok(()), ResponseState::Part) => {}
                    (Ok(()), ResponseState::Poisoned(why)) => self.poisoned(id, why).await,
                    (written, _) => self.go_on(written, gathered).await,
                }
            }
        }
    }

    pub(super) fn begin_gathering(&self, id: SnapshotId, digest: Digest) -> Gathered {
        let options =
            self.group(id.group).map_or_else(|| self.verify.options(), |group| group.store_options());
        Gathered { id, gathering: Gathering::new(id, digest, options), writer: None }
    }

    /// Reports that a peer has sent data that fails verification.
    async fn poisoned(&self, id: SnapshotId, why: &str) {
        self.failed(id, why);
        self.tell(Kept::Poisoned { id }).await;
    }

    /// Creates the file, and copies the matching ranges from the newest local snapshot and from an earlier
    /// partial transfer.
    async fn begin_file(&self, partial: &mut Gathered, preamble: &[u8]) -> Result<(), String> {
        let id = partial.id;
        let created = Writer::create(&self.options.directory, id, GATHERED, None).await;
        partial.writer = Some(created.map_err(|error| error.to_string())?);
        self.write_ranges(partial, preamble).await?;
        let newest =
            self.snapshot_sets.borrow_mut().get_mut(&id.group).and_then(|set| set.ask(None, env::now()));
        if let Some(volume) = newest {
            match volume.index(&self.read_pace).await {
                Ok(index) => self.copy_matching_ranges(partial, &volume, &index).await?,
                // Ranges that cannot be read locally are fetched from peers.
                Err(error) => self.disk_error(id.group, "reading the local snapshot", &error),
            }
        }
        let left = left_path(&self.options.directory, id.group);
        if let Ok((file, bytes)) = open(&left).await {
            let volume = Volume::new(id, bytes, left, file);
            if let Ok(index) = volume.index_of_part(&self.read_pace).await {
                self.copy_matching_ranges(partial, &volume, &index).await?;
            }
            self.remove_left(id.group).await;
        }
        Ok(())
    }

    /// Copies the missing ranges that the local file `volume` has, verifying each. `index` gives their
    /// positions in that file.
    pub(super) async fn copy_matching_ranges(
        &self,
        partial: &mut Gathered,
        volume: &Volume,
        index: &Index,
    ) -> Result<(), String> {
        for number in partial.gathering.had(index) {
            env::yield_if_needed().await;
            let Ok(range) = volume.range(index, number).await else { continue };
            self.read_pace.spend(range.len()).await;
            if partial.gathering.adopt(number, &range) {
                self.counts.of(partial.id.group, |tally| tally.ranges_had_bytes += range.len() as u64);
                self.write_ranges(partial, &range).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn write_ranges(&self, partial: &mut Gathered, bytes: &[u8]) -> Result<(), String> {
        let Some(writer) = &mut partial.writer else { return Ok(()) };
        if self.options.received_bytes_max < writer.len() + bytes.len() as u64 {
            return Err(format!("the transferred state exceeds {} bytes", self.options.received_bytes_max));
        }
        writer.append(bytes, &self.write_pace).await.map_err(|error| error.to_string())
    }

    /// Requests the missing ranges, or finishes the transfer if none is missing. `written` is the result of
    /// the preceding write, and an error abandons the transfer.
    async fn go_on(self: &Rc<Self>, written: Result<(), String>, gathered: &mut Option<Gathered>) {
        let Some(partial) = gathered.as_mut() else { return };
        let id = partial.id;
        let next = match written {
            Ok(()) => partial.gathering.go_on().map_err(|damage| damage.to_string()),
            Err(why) => Err(why),
        };
        let failure = match next {
            Ok(Next::Wanted(ranges)) => return self.tell(Kept::Wanted { id, ranges }).await,
            Ok(Next::Whole(trailer)) => self.write_ranges(partial, &trailer).await.err(),
            Err(why) => Some(why),
        };
        match failure {
            None => {
                if let Some(writer) = gathered.take().and_then(|partial| partial.writer) {
                    self.spawn_install(writer, false).await;
                }
            }
            // Most likely a disk error. The core requests the state again after a timeout.
            Some(why) => {
                self.failed(id, &why);
                self.give_up(gathered).await;
            }
        }
    }

    /// Keeps the partial file for reuse, because another state is wanted now.
    async fn leave(&self, gathered: &mut Option<Gathered>) {
        let Some(writer) = gathered.take().and_then(|partial| partial.writer) else { return };
        let group = writer.id.group;
        if let Err(error) = writer.leave(&left_path(&self.options.directory, group), &self.write_pace).await {
            self.disk_error(group, "saving a partial state transfer", &error);
        }
    }

    /// Abandons the transfer and deletes its files.
    pub(super) async fn give_up(&self, gathered: &mut Option<Gathered>) {
        let Some(Gathered { id, writer, .. }) = gathered.take() else { return };
        if let Some(writer) = writer {
            writer.discard().await;
        }
        self.remove_left(id.group).await;
    }

    /// Removes the partial file of an earlier transfer, if there is one.
    pub(super) async fn remove_left(&self, group: GroupId) {
        let _ = env::file::remove(left_path(&self.options.directory, group)).await;
    }

    /// Abandons the transfer if a local snapshot is at least as new.
    pub(super) async fn tend_gathered(&self, gathered: &mut Option<Gathered>) {
        if gathered.as_ref().is_some_and(|partial| self.is_obsolete(partial.id)) {
            self.give_up(gathered).await;
        }
    }

    /// Reads a chunk of the response to another replica. Returns `None` if the snapshot is gone, is
    /// unreadable or has no such range.
    pub(super) async fn fetch_range(
        &self,
        group: GroupId,
        slot: Slot,
        ranges: &[u8],
        offset: u64,
        bytes: usize,
    ) -> FetchedChunk {
        if self.is_fenced(group) {
            return None;
        }
        let volume = self.snapshot_sets.borrow_mut().get_mut(&group)?.ask(Some(slot), env::now())?;
        self.read_pace.spend(bytes.min(CHUNK_BYTES_MAX)).await;
        match volume.answer(&self.read_pace, ranges, offset, bytes).await {
            Ok(answer) => {
                let (total, chunk) = answer?;
                self.counts.of(group, |tally| tally.shipped_bytes += chunk.len() as u64);
                Some((volume.id, total, offset, Body::new(chunk)))
            }
            Err(error) => {
                self.disk_error(group, "reading a snapshot", &error);
                // The core will request the next snapshot. Until then, other replicas serve the state.
                self.lose(volume.id, &error);
                None
            }
        }
    }
}
