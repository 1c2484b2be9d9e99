//! Verifies and decodes incoming frames, with one [`Opener`] per link (connection to a peer). `frame`
//! describes the format.
//!
//! Each check relies only on those before it: lengths and version, the MAC, the counter, the digests of the
//! bodies (payloads), and last the message headers. A frame that fails a check has no effect except the
//! error.

use super::codec::{self, HEADER_ALIGN, HeaderBuffer};
use super::envelope;
use super::frame::{FrameError, HEADER_BYTES, Header, RENEWAL_STEP, TABLE_LINE};
use super::opened::Opened;
use crate::base::canary::{self, Canary};
use crate::base::{Body, Digest, NodeId};
use crate::crypto::DirectionKeys;
use crate::crypto::link_keys::CIPHER_OVERHEAD;
use bytes::{Bytes, BytesMut};

/// A slice keeps its whole frame in memory. A body is therefore copied, unless its frame is at most this many
/// times as long as the body, or is no longer than `SHORT`.
const FRAME_TO_BODY_RATIO_MAX: usize = 4;
/// The size up to which a frame's bodies are never copied. It is small because a replica keeps thousands of
/// values.
const SHORT: usize = 4 << 10;

/// Verifies and decodes the frames that one peer sends over one link.
pub struct Opener {
    from: NodeId,
    /// The keys, indexed by priority.
    keys: [DirectionKeys; 2],
    /// The expected counter of the next frame, indexed by priority.
    counters: [u64; 2],
    /// The bodies of the frame that is being decoded. The vector is reused for its capacity.
    bodies: Vec<Body>,
}

impl Opener {
    /// Creates the opener for a newly established link.
    pub fn new(from: NodeId, keys: DirectionKeys) -> Opener {
        Opener { from, keys: keys.split_by_priority(), counters: [0; 2], bodies: Vec::new() }
    }
    /// Verifies and decodes a whole frame, and appends its messages to `out`. After an error the link must be
    /// closed, because its counters are out of step.
    pub fn open(&mut self, frame: Bytes, out: &mut Vec<Opened>) -> Result<Header, FrameError> {
        let header = self.header(&frame)?;
        let payload = self.authenticate(&header, frame)?;
        let before = out.len();
        let outcome = self.bodies(&header, &payload).and_then(|()| self.messages(&header, &payload, out));
        if outcome.is_err() {
            out.truncate(before);
        }
        self.bodies.clear();
        outcome.map(|()| header)
    }

    fn header(&self, frame: &Bytes) -> Result<Header, FrameError> {
        let bytes =
            frame.first_chunk().ok_or(FrameError::Length { sections: HEADER_BYTES, length: frame.len() })?;
        let header = Header::parse(bytes)?;
        if header.length != frame.len() {
            return Err(FrameError::Length { sections: header.length, length: frame.len() });
        }
        if header.from != self.from {
            return Err(FrameError::Field { field: "sender", found: header.from.0 });
        }
        if header.encrypted != self.keys[header.priority as usize].encrypts() {
            return Err(FrameError::Field { field: "flags", found: header.encrypted.into() });
        }
        Ok(header)
    }
    /// Decrypts a frame, and returns its table, message headers and bodies.
    fn decrypt_payload(
        &self,
        keys: &DirectionKeys,
        header: &Header,
        mut frame: BytesMut,
    ) -> Result<Bytes, FrameError> {
        let ciphertext = &frame[HEADER_BYTES..];
        let sections = header.front() + CIPHER_OVERHEAD;
        if ciphertext.len() < sections {
            return Err(FrameError::Length { sections, length: ciphertext.len() });
        }
        if 1 << 63 <= header.counter {
            return Err(FrameError::Counter {
                expected: self.counters[header.priority as usize],
                found: header.counter,
            });
        }
        let plain = envelope::decrypt(keys, header, &mut frame).ok_or(FrameError::Mac)?;
        Ok(frame.freeze().slice(plain))
    }
    /// Checks the frame's MAC and counter, and returns the bytes after its header. Renewed keys take effect
    /// only with a frame that they authenticate.
    fn authenticate(&mut self, header: &Header, frame: Bytes) -> Result<Bytes, FrameError> {
        let priority = header.priority as usize;
        let is_renewed = header.counter.checked_sub(self.counters[priority]) == Some(RENEWAL_STEP);
        let renewed = is_renewed.then(|| self.keys[priority].renewed());
        let keys = renewed.as_ref().unwrap_or(&self.keys[priority]);
        let payload = if header.encrypted {
            self.decrypt_payload(keys, header, frame.into())?
        } else {
            frame.slice(HEADER_BYTES..)
        };
        let mut hasher = keys.mac_hasher();
        hasher.add(&header.bound_bytes());
        hasher.add(&payload[..header.front()]);
        if !hasher.matches(&header.mac) {
            return Err(FrameError::Mac);
        }
        if let Some(renewed) = renewed {
            (self.keys[priority], self.counters[priority]) = (renewed, header.counter);
        }
        let expected = &mut self.counters[priority];
        if header.counter != *expected && !canary::on(Canary::FrameReplayed) {
            return Err(FrameError::Counter { expected: *expected, found: header.counter });
        }
        *expected += 1;
        Ok(payload)
    }
    /// Splits off the bodies and checks each against its digest. This is the only time that this node hashes
    /// them.
    fn bodies(&mut self, header: &Header, payload: &Bytes) -> Result<(), FrameError> {
        let mut at = header.front();
        for (index, line) in
            payload[..header.bodies * TABLE_LINE].as_chunks::<TABLE_LINE>().0.iter().enumerate()
        {
            let digest = Digest(line[..32].try_into().expect("32 bytes"));
            let len = u32::from_le_bytes(line[32..36].try_into().expect("four bytes")) as usize;
            let left = payload.len() - at;
            if left < len {
                return Err(FrameError::Length { sections: len, length: left });
            }
            let mut bytes = payload.slice(at..at + len);
            if SHORT.max(FRAME_TO_BODY_RATIO_MAX * len) < payload.len() {
                bytes = Bytes::copy_from_slice(&bytes);
            }
            // An empty body must not be in the table, so that a message has only one encoding.
            let body = Some(bytes).filter(|bytes| !bytes.is_empty());
            let body = body.and_then(|bytes| Body::verified(bytes, digest));
            self.bodies.push(body.ok_or(FrameError::Body { index })?);
            at += len;
        }
        if at == payload.len() {
            Ok(())
        } else {
            Err(FrameError::Length { sections: at, length: payload.len() })
        }
    }
    fn messages(&mut self, header: &Header, payload: &[u8], out: &mut Vec<Opened>) -> Result<(), FrameError> {
        let headers = &payload[header.bodies * TABLE_LINE..header.front()];
        // The system allocator aligns frames. If a frame is not aligned, its message headers are copied.
        let mut aligned = HeaderBuffer::new();
        let mut headers = if (headers.as_ptr() as usize).is_multiple_of(HEADER_ALIGN) {
            headers
        } else {
            aligned.extend_from_slice(headers);
            &aligned
        };
        let mut bodies = self.bodies.drain(..);
        for _ in 0..header.messages {
            let (group, message) = codec::decode(&mut headers, &mut bodies)?;
            out.push(Opened::new(self.from, group, message));
        }
        if !headers.is_empty() {
            return Err(codec::CodecError::Trailing(headers.len()).into());
        }
        match bodies.count() {
            0 => Ok(()),
            spare => Err(FrameError::SpareBodies(spare)),
        }
    }
}
