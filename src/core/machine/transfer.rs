//! Certified state transfer: [`Transfer`] verifies an incoming snapshot range by range, and says what to
//! write and what to request next. A *range* is a numbered part of the state with a digest of its own.
//!
//! The transfer first fetches the *manifest*, which lists the digest and length of each range and must hash
//! to the state digest that a quorum has certified. Then it fetches the ranges that the local snapshot lacks.
//! The caller owns the files, and chooses the *source*, the peer that sends the data.

use super::Ranged;
use crate::base::{Body, Digest};
use crate::limits::RANGES_MAX;
use crate::wire::hop::SnapshotId;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The reason for rejecting a range whose announced length contradicts the manifest.
pub const TOO_LONG: &str = "the length of a range differs from the certified length";

/// The result of receiving a chunk of a response.
#[derive(Debug, PartialEq)]
pub enum ChunkOutcome {
    /// The chunk is a duplicate or belongs to another request.
    Nothing,
    /// The manifest is still incomplete.
    Part,
    /// An earlier chunk is missing. Request the response again from this offset.
    Again(u64),
    /// The manifest is verified. Write these first bytes of the file, `adopt` the local ranges, then call `go_on`.
    Manifest(Vec<u8>),
    /// Verified ranges, which are the next bytes of the file.
    Ranges(Bytes, ResponseState),
    /// The manifest is not the certified one. Use another source.
    Poisoned(String),
}

/// The state of a response after some of its ranges.
#[derive(Debug, PartialEq)]
pub enum ResponseState {
    /// More of the answer is on its way.
    Part,
    /// All requested ranges have arrived. Call `go_on`.
    Done,
    /// The bytes after these ranges are not the certified ones. Use another source.
    Poisoned(&'static str),
}

/// The next step of a transfer.
#[derive(Debug, PartialEq)]
pub enum Next {
    /// Request these ranges.
    Wanted(Body),
    /// All ranges have arrived. These are the last bytes of the file.
    Whole(Vec<u8>),
}

/// An incoming transfer of a certified snapshot.
pub struct Transfer<M: Ranged> {
    id: SnapshotId,
    digest: Digest,
    layout: M::Layout,
    /// The part of the manifest that has arrived.
    manifest: Vec<u8>,
    /// `None` until the manifest is verified.
    stage: Option<Stage<M>>,
}

/// The state of a transfer that has its manifest.
struct Stage<M: Ranged> {
    assembly: M::Assembly,
    /// The ranges that are neither in the file nor requested, in descending order.
    missing: Vec<u32>,
    /// The numbers of the requested ranges, as little-endian 32-bit integers.
    requested: Body,
    /// How many of the requested ranges have arrived.
    received: usize,
    /// The bytes of the response that have arrived.
    offset: u64,
    /// The received bytes that do not form a whole range yet.
    buffer: BytesMut,
}

impl<M: Ranged> Transfer<M> {
    /// Begins the transfer of the snapshot `id`, whose state has the certified `digest`.
    pub fn new(id: SnapshotId, digest: Digest, layout: M::Layout) -> Transfer<M> {
        Transfer { id, digest, layout, manifest: Vec::new(), stage: None }
    }
    /// Whether this transfer is for that state. The timestamp in `id` is only a source's claim, so it is ignored once the manifest is
    /// verified. Otherwise a faulty source could undo the progress.
    pub fn is_of(&self, id: SnapshotId, digest: Digest) -> bool {
        let is_same = (self.id.group, self.id.slot, self.digest) == (id.group, id.slot, digest);
        is_same && (self.stage.is_some() || self.id == id)
    }

    /// Receives the chunk at `offset` of a response of `total` bytes to the request for `ranges`, which is
    /// empty for the manifest.
    pub fn take(&mut self, offset: u64, total: u64, body: &Bytes, ranges: &Body) -> ChunkOutcome {
        match (&mut self.stage, ranges.is_empty()) {
            (None, true) => self.manifest_chunk(offset, total, body),
            // Another source starts from the beginning. Verified ranges are kept.
            (Some(stage), true) if offset == 0 => {
                stage.restart();
                ChunkOutcome::Ranges(Bytes::new(), ResponseState::Done)
            }
            (Some(stage), false) if stage.requested == *ranges => stage.chunk(offset, total, body),
            _ => ChunkOutcome::Nothing,
        }
    }

    fn manifest_chunk(&mut self, offset: u64, total: u64, body: &Bytes) -> ChunkOutcome {
        if M::manifest_bytes_max(&self.layout) <= total {
            return ChunkOutcome::Poisoned(format!("the list of bucket digests is too long ({total} bytes)"));
        }
        if offset == 0 {
            self.manifest.clear();
        }
        let have = self.manifest.len() as u64;
        if offset != have {
            return if have < offset { ChunkOutcome::Again(have) } else { ChunkOutcome::Nothing };
        }
        self.manifest.extend_from_slice(body);
        if (self.manifest.len() as u64) < total {
            return ChunkOutcome::Part;
        }
        let bytes = std::mem::take(&mut self.manifest);
        match self.begin(&bytes) {
            Ok(preamble) => ChunkOutcome::Manifest(preamble),
            Err(error) => ChunkOutcome::Poisoned(error.to_string()),
        }
    }

    /// Verifies the complete manifest, and marks all its ranges as missing. Returns the first bytes of the
    /// snapshot file.
    fn begin(&mut self, bytes: &[u8]) -> Result<Vec<u8>, M::Error> {
        let (assembly, preamble) = M::begin_assembly(bytes, &self.id, &self.layout, self.digest)?;
        let mut missing = M::ranges(&assembly);
        missing.reverse();
        let (requested, buffer) = (Body::EMPTY, BytesMut::new());
        self.stage = Some(Stage { assembly, missing, requested, received: 0, offset: 0, buffer });
        Ok(preamble)
    }

    /// The missing ranges that the local snapshot with this index can supply.
    pub fn had(&self, local: &M::Index) -> Vec<u32> {
        let Some(stage) = &self.stage else { return Vec::new() };
        let missing = stage.missing.iter().rev().copied();
        missing.filter(|number| M::has_range(&stage.assembly, local, *number)).collect()
    }
    /// Verifies a range from the local snapshot. If this returns true, its bytes are the next of the file.
    pub fn adopt(&mut self, number: u32, bytes: &[u8]) -> bool {
        let Some(stage) = &mut self.stage else { return false };
        let Ok(at) = stage.missing.binary_search_by(|other| number.cmp(other)) else { return false };
        if !M::add_range(&mut stage.assembly, number, bytes) {
            return false;
        }
        stage.missing.remove(at);
        true
    }

    /// Returns the next request, or the end of the file.
    pub fn go_on(&mut self) -> Result<Next, M::Error> {
        let Some(stage) = self.stage.take() else { return Err(M::missing_manifest()) };
        if stage.missing.is_empty() && stage.requested.is_empty() {
            return M::finish_assembly(stage.assembly).map(Next::Whole);
        }
        let stage = self.stage.insert(stage);
        if stage.requested.is_empty() {
            let first = stage.missing.len().saturating_sub(RANGES_MAX);
            let mut list = BytesMut::new();
            stage.missing.drain(first..).rev().for_each(|number| list.put_u32_le(number));
            stage.requested = Body::new(list.freeze());
        }
        Ok(Next::Wanted(stage.requested.clone()))
    }
}

impl<M: Ranged> Stage<M> {
    /// Marks the requested ranges that have not arrived as missing again.
    fn restart(&mut self) {
        let requested: Vec<u32> = numbers(&self.requested).skip(self.received).collect();
        self.missing.extend(requested.into_iter().rev());
        (self.requested, self.received, self.offset) = (Body::EMPTY, 0, 0);
        self.buffer.clear();
    }

    /// Receives a chunk of the response to `requested`. Each range in a response is preceded by its 32-bit
    /// length.
    fn chunk(&mut self, offset: u64, total: u64, body: &Bytes) -> ChunkOutcome {
        if offset != self.offset {
            return if self.offset < offset {
                ChunkOutcome::Again(self.offset)
            } else {
                ChunkOutcome::Nothing
            };
        }
        self.offset += body.len() as u64;
        self.buffer.extend_from_slice(body);
        let mut verified = BytesMut::new();
        let mut then = self.verify_buffered(&mut verified);
        if then == ResponseState::Part && self.received == self.requested.len() / 4 {
            then = ResponseState::Done;
            (self.requested, self.received, self.offset) = (Body::EMPTY, 0, 0);
        } else if then == ResponseState::Part && total <= self.offset {
            then = ResponseState::Poisoned("the response lacks some of the requested ranges");
        }
        if let ResponseState::Poisoned(_) = then {
            self.restart();
        }
        ChunkOutcome::Ranges(verified.freeze(), then)
    }

    /// Moves whole ranges from the buffer to `verified` until one fails verification.
    fn verify_buffered(&mut self, verified: &mut BytesMut) -> ResponseState {
        while let Some(length) = self.buffer.first_chunk::<4>() {
            let length = u32::from_le_bytes(*length) as usize;
            let Some(number) =
                self.requested.bytes().get(4 * self.received..).and_then(|rest| rest.first_chunk())
            else {
                return ResponseState::Poisoned("the response has more ranges than were requested");
            };
            let number = u32::from_le_bytes(*number);
            // A range is buffered until it is complete, so the source must not choose its length.
            if length != M::range_bytes(&self.assembly, number) {
                return ResponseState::Poisoned(TOO_LONG);
            }
            let Some(range) = self.buffer.get(4..4 + length) else { break };
            if !M::add_range(&mut self.assembly, number, range) {
                return ResponseState::Poisoned("a range does not match its certified digest");
            }
            verified.extend_from_slice(range);
            self.buffer.advance(4 + length);
            self.received += 1;
        }
        ResponseState::Part
    }
}

fn numbers(ranges: &Body) -> impl Iterator<Item = u32> {
    let (numbers, _) = ranges.bytes().as_chunks::<4>();
    numbers.iter().map(|bytes| u32::from_le_bytes(*bytes))
}
