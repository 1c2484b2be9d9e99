//! [`Embedded`]: the state machine of an engine's node. It passes each command of a batch to its [`Guest`], which is the caller's state machine, and gives each command the next index.
//!
//! Snapshots and digests are made from its [`Records`], which are tables in the node's ordinary key-value
//! store. Before either begins, a *capture* copies the guest's snapshot into the records, in steps:
//!
//! ```text
//! "h"              index u64 · number of chunks u64      (little endian)
//! "c" · number u64 the next 64 KiB of the guest's snapshot
//! ```

use super::batch::{self, Special};
use super::guest::Guest;
use super::journal::{Journal, Position};
use super::key_value::KeyValue;
use super::records::{Records, Table};
use bytes::Bytes;
use quorate_core::base::{Digest, NodeId, Slot, Stamp, level};
use quorate_core::machine::{Context, Digestible, Replies, Sessions, StateMachine};
use quorate_core::wire::hop::SnapshotId;
use quorate_front::FrontEnds;
use quorate_replica::apply::HostedMachine;
use quorate_replica::groups::Group;
use quorate_replica::groups::status::StoreStatus;
use quorate_replica::groups::storage::Usage;
use quorate_resp::blob;
use quorate_runtime::meter::Report;
use quorate_store::{BatchKind, Damage, Keyspace, Prepared, Store};

/// Every replica cuts the guest's snapshot at the same offsets, whatever chunks the guest makes.
const CHUNK_BYTES: usize = 64 << 10;

pub(crate) struct Embedded {
    guest: Box<dyn Guest>,
    records: Records,
    journal: Journal,
    position: Position,
    capture: Option<Capture>,
    /// The slot whose state the records hold completely.
    captured: Option<Slot>,
    /// The number of chunks in the records.
    chunks: u64,
    /// The guest has rejected a snapshot, so it executes nothing more. The node stops after this turn.
    pub(super) failure: Option<String>,
}

/// A capture in progress, with the snapshot and the digest that wait for it.
#[derive(Default)]
struct Capture {
    position: Position,
    /// The number of chunks written so far.
    written: u64,
    /// The bytes that are not written yet. Invariant: shorter than a chunk.
    rest: Vec<u8>,
    snapshot: Option<(SnapshotId, Sessions)>,
    /// If a digest waits: the digest of the sessions, which is its input.
    digest: Option<Digest>,
}

/// The metadata that is appended to the replies to a batch of commands.
pub(super) struct Trailer {
    pub term: u64,
    pub first_index: u64,
    pub timestamp: Stamp,
}

impl Trailer {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(
            [self.term, self.first_index, self.timestamp.0].map(u64::to_le_bytes).as_flattened(),
        );
    }
    pub fn decode(replies: &[u8]) -> Option<Trailer> {
        let [term, first_index, timestamp] = numbers(replies.last_chunk::<24>()?)?;
        Some(Trailer { term, first_index, timestamp: Stamp(timestamp) })
    }
}

fn numbers<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    Some(<[[u8; 8]; N]>::try_from(bytes.as_chunks().0).ok()?.map(u64::from_le_bytes))
}

impl Embedded {
    fn new(keyspace: Keyspace, guest: Box<dyn Guest>, journal: Journal) -> Embedded {
        Embedded {
            guest,
            records: Records::new(keyspace),
            journal,
            position: Position::default(),
            capture: None,
            captured: None,
            chunks: 0,
            failure: None,
        }
    }

    /// Gives the guest the state of a store that was recovered from disk. Fails if the guest rejects its snapshot.
    pub(super) fn recover(
        store: Store,
        guest: Box<dyn Guest>,
        journal: Journal,
    ) -> Result<Store<Embedded>, String> {
        let (slot, timestamp) = (store.applied(), store.timestamp());
        let mut store = store.wrap(|keyspace| Embedded::new(keyspace, guest, journal));
        if slot != Slot::ZERO {
            store.applier_mut().machine_mut().load(slot, timestamp)?;
        }
        Ok(store)
    }

    /// Restores the guest from the records.
    fn load(&mut self, slot: Slot, timestamp: Stamp) -> Result<(), String> {
        let header = self.records.get(Table::Header, &[]).and_then(numbers);
        let [index, chunks] = header.ok_or("it was not written by an engine")?;
        self.guest.begin_restore();
        for number in 0..chunks {
            let chunk = self.records.get(Table::Chunks, &number.to_le_bytes()).ok_or("a chunk is missing")?;
            self.guest.restore_chunk(chunk)?;
        }
        self.guest.finish_restore()?;
        (self.position, self.captured, self.chunks) =
            (Position { slot, index, timestamp }, Some(slot), chunks);
        self.journal.lock().restore(self.position);
        Ok(())
    }

    /// Returns the capture of the current state, which it begins if necessary. `None` if the records hold
    /// that state already.
    fn capture_current(&mut self) -> Option<&mut Capture> {
        // A guest writes one snapshot at a time.
        if self.capture.as_ref().is_some_and(|capture| capture.position.slot != self.position.slot) {
            self.step_capture(usize::MAX);
        }
        if self.capture.is_none() && self.captured != Some(self.position.slot) {
            self.guest.begin_snapshot();
            (self.captured, self.capture) =
                (None, Some(Capture { position: self.position, ..Capture::default() }));
            // A guest that keeps its state in the records completes here, before another command changes them.
            self.step_capture(CHUNK_BYTES);
        }
        self.capture.as_mut()
    }

    /// Copies about `budget` more bytes, and at least one chunk.
    fn step_capture(&mut self, budget: usize) {
        let Some(mut capture) = self.capture.take() else { return };
        let mut spent = 0usize;
        loop {
            let is_ready = self.guest.snapshot_step(CHUNK_BYTES);
            match self.guest.snapshot_chunk() {
                None if is_ready => return self.finish_capture(capture),
                None => spent = spent.saturating_add(CHUNK_BYTES),
                Some(chunk) => {
                    spent = spent.saturating_add(chunk.len());
                    self.write(&mut capture, &chunk);
                }
            }
            if budget < spent {
                self.capture = Some(capture);
                return;
            }
        }
    }

    fn write(&mut self, capture: &mut Capture, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - capture.rest.len()));
            capture.rest.extend_from_slice(part);
            bytes = rest;
            if capture.rest.len() == CHUNK_BYTES {
                self.write_chunk(capture);
            }
        }
    }

    fn write_chunk(&mut self, capture: &mut Capture) {
        let key = capture.written.to_le_bytes();
        // An untouched record need not be hashed again.
        if self.records.get(Table::Chunks, &key) != Some(&capture.rest) {
            self.records.put(Table::Chunks, &key, Some(&capture.rest));
            self.records.flush();
        }
        capture.rest.clear();
        capture.written += 1;
        self.chunks = self.chunks.max(capture.written);
    }

    fn finish_capture(&mut self, mut capture: Capture) {
        self.guest.end_snapshot();
        if !capture.rest.is_empty() {
            self.write_chunk(&mut capture);
        }
        for number in capture.written..self.chunks {
            self.records.put(Table::Chunks, &number.to_le_bytes(), None);
        }
        (self.chunks, self.captured) = (capture.written, Some(capture.position.slot));
        let header = [capture.position.index, self.chunks].map(u64::to_le_bytes);
        self.records.put(Table::Header, &[], Some(header.as_flattened()));
        self.records.flush();
        if let Some((id, sessions)) = capture.snapshot {
            self.records.keyspace.begin_snapshot(id, &sessions);
        }
        if let Some(sessions) = capture.digest {
            self.records.keyspace.begin_digest(sessions);
        }
    }

    /// Applies the commands of a batch. `joined` is the reassembled batch, if it came in parts.
    fn apply_commands(
        &mut self,
        batch: &[u8],
        joined: Option<&Bytes>,
        context: &Context,
        mut replies: Option<&mut Replies>,
    ) {
        let (first_index, mut count) = (self.position.index, 0);
        for (_, command) in batch::commands(batch).take_while(|_| self.failure.is_none()) {
            let context = Context { slot: Slot(first_index + count), ..*context };
            self.guest.apply(&mut self.records, command, &context, replies.as_deref_mut());
            if let Some(replies) = &mut replies {
                end_reply(replies, count as usize);
            }
            count += 1;
        }
        if count == 0 {
            return;
        }
        self.records.flush();
        self.position.index += count - 1;
        let term = self.journal.lock().apply(self.position, count, joined);
        if let Some(replies) = replies {
            Trailer { term: term.0, first_index, timestamp: context.now }.encode(&mut replies.bytes);
        }
    }
    /// Applies an entry that is not an ordinary batch: a part of a large command, the join of such parts, or
    /// a command on a model. An error is the text of the reply.
    fn apply_special(
        &mut self,
        special: Special<'_>,
        context: &Context,
        replies: Option<&mut Replies>,
    ) -> Result<(), &'static str> {
        if context.level < level::V4 {
            return Err("models and commands above 1 MiB need feature level 4; upgrade every member");
        }
        // Finish any capture first, because these commands change the records, which must still be those of
        // the capture's slot.
        self.step_capture(usize::MAX);
        let (keyspace, origin) = (&mut self.records.keyspace, context.origin);
        match special {
            Special::Part { upload, first, bytes } => {
                for (chunk, index) in bytes.chunks(blob::CHUNK_BYTES).zip(first..u32::MAX) {
                    keyspace.stage(origin, upload, index, chunk);
                }
            }
            Special::Join { upload, length } => {
                let body = keyspace.take_staged(origin, upload).filter(|body| body.len() == length as usize);
                let body = Bytes::from(body.ok_or("a part of this large command was lost, or came over 10 s late; the command had no effect")?);
                match Special::of(&body) {
                    Some(inner @ Special::OnModel { .. }) => {
                        return self.apply_special(inner, context, replies);
                    }
                    _ => self.apply_commands(&body, Some(&body), context, replies),
                }
            }
            Special::OnModel { frame, is_bound } => {
                let mut unused = Replies::default();
                let replies = replies.unwrap_or(&mut unused);
                self.records.run_on_model(frame, Some((origin.node, is_bound)), &mut replies.bytes);
                end_reply(replies, 0);
            }
        }
        Ok(())
    }

    fn is_snapshot_waiting(&self) -> bool {
        self.capture.as_ref().is_some_and(|capture| capture.snapshot.is_some())
    }
    fn is_digest_waiting(&self) -> bool {
        self.capture.as_ref().is_some_and(|capture| capture.digest.is_some())
    }
}

/// Records the end offset of the reply to the command at `position`, replacing any offsets that the guest has
/// added.
fn end_reply(replies: &mut Replies, position: usize) {
    replies.ends.truncate(position);
    replies.ends.push(replies.bytes.len() as u32);
    replies.spent = replies.spent.max(replies.bytes.len());
}

impl StateMachine for Embedded {
    type Restore = (SnapshotId, <Keyspace as StateMachine>::Restore);
    type Error = Damage;

    fn apply(&mut self, body: &[u8], context: &Context, mut replies: Option<&mut Replies>) {
        match Special::of(body) {
            None => self.apply_commands(body, None, context, replies),
            Some(special) => {
                if let (Err(why), Some(replies)) =
                    (self.apply_special(special, context, replies.as_deref_mut()), replies)
                {
                    replies.bytes.extend_from_slice(why.as_bytes());
                }
            }
        }
        self.records.keyspace.free_chunks();
    }

    fn query(&mut self, batch: &[u8], _level: u64, replies: &mut Replies) {
        if let Some(Special::OnModel { frame, .. }) = Special::of(batch) {
            self.records.run_on_model(frame, None, &mut replies.bytes);
            return end_reply(replies, 0);
        }
        for (position, (_, query)) in
            batch::commands(batch).take_while(|_| self.failure.is_none()).enumerate()
        {
            self.guest.query(&mut self.records, query, replies);
            end_reply(replies, position);
        }
    }
    fn advance(&mut self, now: Stamp, entry_bytes: usize) {
        self.position =
            Position { slot: self.position.slot.next(), index: self.position.index + 1, timestamp: now };
        self.guest.advance(now, entry_bytes);
        if self.records.keyspace.next_deadline().is_some_and(|due| due <= now) {
            self.step_capture(usize::MAX);
        }
        self.records.keyspace.advance(now, entry_bytes);
        self.records.keyspace.free_chunks();
    }
    fn next_deadline(&self) -> Option<Stamp> {
        self.guest.next_deadline().into_iter().chain(self.records.keyspace.next_deadline()).min()
    }
    fn has_work(&self) -> bool {
        self.guest.has_work() || self.records.keyspace.has_work()
    }
    fn work_step(&mut self) {
        let keyspace = &mut self.records.keyspace;
        if !keyspace.has_work() {
            return self.guest.work_step();
        }
        keyspace.work_step();
        if !keyspace.has_work() {
            keyspace.free_chunks();
        }
    }
    fn size_bytes(&self) -> u64 {
        self.guest.size_bytes().max(self.records.keyspace.size_bytes())
    }
    fn reclaim(&mut self, budget: usize) -> usize {
        self.guest.reclaim(budget) + self.records.keyspace.reclaim(budget)
    }

    fn begin_snapshot(&mut self, id: SnapshotId, sessions: &Sessions) {
        self.journal.lock().begin_snapshot(self.position);
        match self.capture_current() {
            Some(capture) => capture.snapshot = Some((id, sessions.clone())),
            None => self.records.keyspace.begin_snapshot(id, sessions),
        }
    }
    fn snapshot_step(&mut self, budget: usize) -> bool {
        if self.is_snapshot_waiting() {
            self.step_capture(budget);
        }
        !self.is_snapshot_waiting() && self.records.keyspace.snapshot_step(budget)
    }
    fn snapshot_chunk(&mut self) -> Option<Bytes> {
        self.records.keyspace.snapshot_chunk()
    }
    fn snapshot_ready_bytes(&self) -> usize {
        self.records.keyspace.snapshot_ready_bytes()
    }
    fn snapshot_remaining(&self) -> u64 {
        self.records.keyspace.snapshot_remaining()
    }
    fn end_snapshot(&mut self) {
        self.capture.iter_mut().for_each(|capture| capture.snapshot = None);
        if self.capture.take_if(|capture| capture.digest.is_none()).is_some() {
            self.guest.end_snapshot();
        }
        self.records.keyspace.end_snapshot();
    }

    fn begin_restore(&self, id: SnapshotId) -> Self::Restore {
        (id, self.records.keyspace.begin_restore(id))
    }
    fn restore_chunk((_, loader): &mut Self::Restore, chunk: &[u8]) -> Result<(), Damage> {
        Keyspace::restore_chunk(loader, chunk)
    }
    fn finish_restore(&self, (_, loader): &mut Self::Restore) -> Result<Sessions, Damage> {
        self.records.keyspace.finish_restore(loader)
    }
    fn install(&mut self, (id, loader): Self::Restore) {
        if self.capture.take().is_some() {
            self.guest.end_snapshot();
        }
        self.records.keyspace.install(loader);
        // The snapshot is verified and durable, so another copy would be rejected too. The replica cannot
        // continue.
        self.failure = self.load(id.slot, id.stamp).err().map(|why| {
            format!("the state machine cannot restore a snapshot of the cluster: {why}; run the same state machine on all nodes")
        });
    }
    fn discard(&mut self, (_, loader): Self::Restore) {
        self.records.keyspace.discard(loader);
    }
}

impl Digestible for Embedded {
    fn begin_digest(&mut self, sessions: Digest) {
        match self.capture_current() {
            Some(capture) => capture.digest = Some(sessions),
            None => self.records.keyspace.begin_digest(sessions),
        }
    }
    fn digest_step(&mut self, budget: usize) -> Option<Digest> {
        if self.is_digest_waiting() {
            self.step_capture(budget);
        }
        if self.is_digest_waiting() { None } else { self.records.keyspace.digest_step(budget) }
    }
    fn digest_remaining(&self) -> usize {
        if self.is_digest_waiting() { 0 } else { self.records.keyspace.digest_remaining() }
    }
}

impl AsRef<Keyspace> for Embedded {
    fn as_ref(&self) -> &Keyspace {
        &self.records.keyspace
    }
}

impl AsMut<Keyspace> for Embedded {
    fn as_mut(&mut self) -> &mut Keyspace {
        &mut self.records.keyspace
    }
}

/// An engine has no Redis clients, searches, expiring keys, memory limit or metrics endpoint.
impl HostedMachine for Embedded {
    /// No engine creates a group other than group 1, but the apply agent must be able to start any.
    fn from_empty(keyspace: Keyspace) -> Embedded {
        Embedded::new(keyspace, Box::<KeyValue>::default(), Journal::default())
    }
    fn attach(&mut self, _: &Group, _: &FrontEnds) {}
    fn prepare(&mut self, _: &[u8], _: BatchKind) -> Prepared {
        Prepared { is_ready: true, spent_bytes: 0 }
    }
    fn meets_deadline(&self, _: &[u8], _: Stamp) -> bool {
        false
    }
    fn rehash(&mut self, _: usize, _: usize) -> bool {
        false
    }
    fn publish(&self, _: &StoreStatus) {
        self.journal.lock().advance(self.position);
    }
    fn publish_usage(&self, _: &Usage, _: Option<&Sessions>, _: NodeId) {}
    fn report(&self, _: &[(&'static str, &str)], _: &mut dyn Report) {}
}
