//! State machines in four methods: [`SimpleMachine`], and the adapter [`Buffered`] that adds the snapshot
//! format and digests.
//!
//! A snapshot is little endian, without padding:
//!
//! ```text
//! magic 8 · group u32 · slot u64 · term u64 · timestamp u64 · sessions u32 · reply cache length u32 · membership length u32
//! the sections of `Sessions` · the machine's bytes · BLAKE3 of everything before it
//! ```

use super::sessions::SectionLengths;
use super::{Context, Digestible, Replies, Sessions, StateMachine};
use crate::base::Digest;
use crate::wire::hop::SnapshotId;
use crate::wire::level;
use bytes::{BufMut, Bytes};

const MAGIC: &[u8; 8] = b"QUOMACH1";
const CHUNK_BYTES: usize = 128 << 10;

/// A state machine that is small enough to serialize in one call. Wrap it in [`Buffered`] to replicate it.
///
/// The obligations of [`StateMachine`] hold here too: be deterministic, accept any bytes, and do not block.
pub trait SimpleMachine: Sized {
    /// Executes a command, which is the body of one entry, and appends its result to `reply`. A retried command arrives only once.
    fn apply(&mut self, command: &[u8], context: &Context, reply: &mut Vec<u8>);

    /// Appends the answer to a read-only query to `reply`.
    fn query(&self, query: &[u8], reply: &mut Vec<u8>);

    /// Appends the whole state to `out`. Equal states must give equal bytes, because replicas compare their hashes.
    fn snapshot(&self, out: &mut Vec<u8>);

    /// Builds the state that `snapshot` wrote. `self` is the state that it will replace, for settings that are not replicated.
    fn restore(&self, snapshot: &[u8]) -> Result<Self, Box<dyn std::error::Error + Send + Sync>>;
}

/// Why the snapshot of a [`SimpleMachine`] cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The checksum or the structure is wrong.
    #[error("the snapshot is corrupt: {0}")]
    Corrupt(&'static str),
    /// The header is that of another snapshot, or of another kind of machine.
    #[error("the snapshot has an unknown format, or is not the expected snapshot {0:?}")]
    Unexpected(SnapshotId),
    /// The machine rejected its bytes.
    #[error("the state machine cannot restore the snapshot: {0}")]
    Machine(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// Makes a [`SimpleMachine`] a [`StateMachine`] with digests.
///
/// Each snapshot and digest serializes the whole state into memory in one call, and the thread does nothing else meanwhile. The size of
/// the state is reported as 0, so snapshots follow the log's growth alone and no memory limit applies.
pub struct Buffered<M> {
    machine: M,
    /// The part of the snapshot in progress that has not been taken.
    snapshot: Bytes,
    digest: Option<Digest>,
    /// Receives the replies that no client waits for.
    scratch: Vec<u8>,
}

/// The snapshot of a [`SimpleMachine`] that is being read.
pub struct BufferedRestore<M> {
    id: SnapshotId,
    bytes: Vec<u8>,
    machine: Option<M>,
}

impl<M> Buffered<M> {
    /// Wraps a machine in its initial state.
    pub fn new(machine: M) -> Buffered<M> {
        Buffered { machine, snapshot: Bytes::new(), digest: None, scratch: Vec::new() }
    }
}

/// The bytes that the snapshot `id` begins with.
fn prefix(id: SnapshotId) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.put_u32_le(id.group.0);
    [id.slot.0, id.term.0, id.stamp.0].into_iter().for_each(|number| out.put_u64_le(number));
    out
}

fn append_reply(replies: &mut Replies, write: impl FnOnce(&mut Vec<u8>)) {
    let start = replies.bytes.len();
    write(&mut replies.bytes);
    replies.spent += replies.bytes.len() - start;
    replies.ends.push(replies.bytes.len() as u32);
}

impl<M: SimpleMachine> StateMachine for Buffered<M> {
    type Restore = BufferedRestore<M>;
    type Error = RestoreError;

    fn apply(&mut self, batch: &[u8], context: &Context, replies: Option<&mut Replies>) {
        if context.origin.lane == level::LANE
            || (context.origin.lane == super::quota::LANE && crate::base::level::V4 <= context.level)
        {
            return;
        }
        match replies {
            Some(replies) => append_reply(replies, |reply| self.machine.apply(batch, context, reply)),
            None => {
                self.machine.apply(batch, context, &mut self.scratch);
                self.scratch.clear();
            }
        }
    }
    fn query(&mut self, batch: &[u8], _level: u64, replies: &mut Replies) {
        append_reply(replies, |reply| self.machine.query(batch, reply));
    }
    fn size_bytes(&self) -> u64 {
        0
    }

    fn begin_snapshot(&mut self, id: SnapshotId, sessions: &Sessions) {
        let mut out = prefix(id);
        let SectionLengths { lanes, replies, members } = sessions.section_lengths();
        [lanes, replies, members].into_iter().for_each(|length| out.put_u32_le(length));
        sessions.encode_sections(&mut out);
        self.machine.snapshot(&mut out);
        let checksum = blake3::hash(&out);
        out.put_slice(checksum.as_bytes());
        self.snapshot = out.into();
    }
    fn snapshot_step(&mut self, _budget: usize) -> bool {
        true
    }
    fn snapshot_chunk(&mut self) -> Option<Bytes> {
        let length = self.snapshot.len().min(CHUNK_BYTES);
        (0 < length).then(|| self.snapshot.split_to(length))
    }
    fn snapshot_ready_bytes(&self) -> usize {
        self.snapshot.len()
    }
    fn end_snapshot(&mut self) {
        self.snapshot = Bytes::new();
    }

    fn begin_restore(&self, id: SnapshotId) -> BufferedRestore<M> {
        BufferedRestore { id, bytes: Vec::new(), machine: None }
    }
    fn restore_chunk(restore: &mut BufferedRestore<M>, chunk: &[u8]) -> Result<(), RestoreError> {
        restore.bytes.extend_from_slice(chunk);
        Ok(())
    }
    fn finish_restore(&self, restore: &mut BufferedRestore<M>) -> Result<Sessions, RestoreError> {
        let truncated = || RestoreError::Corrupt("it is truncated");
        let (bytes, checksum) = restore.bytes.split_last_chunk::<32>().ok_or_else(truncated)?;
        if blake3::hash(bytes).as_bytes() != checksum {
            return Err(RestoreError::Corrupt("its checksum does not match"));
        }
        let bytes =
            bytes.strip_prefix(&prefix(restore.id)[..]).ok_or(RestoreError::Unexpected(restore.id))?;
        let (header, bytes) = bytes.split_first_chunk::<12>().ok_or_else(truncated)?;
        let length = |at: usize| u32::from_le_bytes(header.as_chunks().0[at]);
        let lengths = SectionLengths { lanes: length(0), replies: length(1), members: length(2) };
        let total = lengths.total_bytes().map_err(RestoreError::Corrupt)?;
        let (sections, state) = bytes.split_at_checked(total).ok_or_else(truncated)?;
        let sessions = Sessions::decode_sections(lengths, sections).map_err(RestoreError::Corrupt)?;
        restore.machine = Some(self.machine.restore(state).map_err(RestoreError::Machine)?);
        Ok(sessions)
    }
    fn install(&mut self, restore: BufferedRestore<M>) {
        *self = Buffered::new(restore.machine.expect("the snapshot passed finish_restore"));
    }
}

impl<M: SimpleMachine> Digestible for Buffered<M> {
    fn begin_digest(&mut self, sessions: Digest) {
        let mut bytes = b"quorate simple machine".to_vec();
        bytes.put_slice(&sessions.0);
        self.machine.snapshot(&mut bytes);
        self.digest = Some(Digest::of(&bytes));
    }
    fn digest_step(&mut self, _budget: usize) -> Option<Digest> {
        self.digest.take()
    }
}
