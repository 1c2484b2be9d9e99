//! Verifies and decodes incoming frames, with one [`Opener`] per link.
//!
//! Each check relies only on those before it: lengths and version, the MAC, the counter, the bodies' digests,
//! and last the message headers. A frame that fails a check has no effect except the error.

use super::codec::{self, HEADER_ALIGN, HeaderBuffer};
use super::envelope;
use super::frame::{FrameError, HEADER_BYTES, Header, RENEWAL_STEP, TABLE_LINE};
use super::opened::Opened;
use crate::base::canary::{self, Canary};
use crate::base::{Body, Digest, NodeId};
use crate::crypto::DirectionKeys;
use crate::crypto::link_keys::CIPHER_OVERHEAD;
use bytes::{Bytes, BytesMut};

/// Whoever keeps a slice keeps the whole frame. So a body stays a slice only of a frame that is at most so many times as long, or short.
const TIMES_MAX: usize = 4;
/// Bytes of a short one: a replica keeps thousands of values.
const SHORT: usize = 4 << 10;

/// Opens what one peer says over one link.
pub struct Opener {
    from: NodeId,
    /// By lane.
    keys: [DirectionKeys; 2],
    /// The next frame's number, by lane.
    counters: [u64; 2],
    /// Of the frame that is being opened; kept for its capacity.
    bodies: Vec<Body>,
}

impl Opener {
    /// For a link that just came up.
    pub fn new(from: NodeId, keys: DirectionKeys) -> Opener {
        Opener { from, keys: keys.split_by_priority(), counters: [0; 2], bodies: Vec::new() }
    }
    /// Opens a whole frame and appends its messages. After an error the link is to be closed: its counters no longer fit.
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
    /// Gives table, heads and bodies of an encrypted frame.
    fn uncover(
        &self,
        keys: &DirectionKeys,
        header: &Header,
        mut frame: BytesMut,
    ) -> Result<Bytes, FrameError> {
        let hidden = &frame[HEADER_BYTES..];
        let sections = header.front() + CIPHER_OVERHEAD;
        if hidden.len() < sections {
            return Err(FrameError::Length { sections, length: hidden.len() });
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
    /// Returns what follows the header. Renewed keys take effect only with a frame that they authenticate.
    fn authenticate(&mut self, header: &Header, frame: Bytes) -> Result<Bytes, FrameError> {
        let priority = header.priority as usize;
        let is_renewed = header.counter.checked_sub(self.counters[priority]) == Some(RENEWAL_STEP);
        let renewed = is_renewed.then(|| self.keys[priority].renewed());
        let keys = renewed.as_ref().unwrap_or(&self.keys[priority]);
        let payload = if header.encrypted {
            self.uncover(keys, header, frame.into())?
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
    /// Cuts the bodies out and hashes each, once for this node.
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
            if SHORT.max(TIMES_MAX * len) < payload.len() {
                bytes = Bytes::copy_from_slice(&bytes);
            }
            // An empty body has no line: a message has one encoding.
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
        // The system's allocator aligns frames. Other memory costs one copy of the heads.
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
