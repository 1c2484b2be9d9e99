//! Splits a byte stream into frames. Each frame gets its own allocation, which later stages decrypt in place and share.

use bytes::Bytes;
use quorate_core::base::NodeId;
use quorate_core::wire::frame::{FrameError, HEADER_BYTES, Header, bytes_max};

/// Assembles frames from a stream, and holds the received part of the current frame.
pub struct Assembler {
    /// The maximum accepted frame length, in bytes.
    length_max: usize,
    /// The received part of the current frame. Invariant: shorter than `wanted`.
    frame: Vec<u8>,
    /// The length of the whole frame, once its header has arrived.
    wanted: Option<usize>,
}

impl Assembler {
    /// Creates an assembler with the frame size limit that applies to `me`.
    pub fn new(me: NodeId) -> Assembler {
        Assembler { length_max: bytes_max(me), frame: Vec::new(), wanted: None }
    }
    /// The frame length in `header`. Fails if it exceeds the limit.
    fn length(&self, header: &[u8; HEADER_BYTES]) -> Result<usize, FrameError> {
        match Header::parse(header)?.length {
            found if self.length_max < found => {
                Err(FrameError::Limit { what: "frame bytes", found, limit: self.length_max })
            }
            length => Ok(length),
        }
    }
    /// Whether only part of a frame has arrived.
    pub fn is_amid_frame(&self) -> bool {
        !self.frame.is_empty()
    }
    /// Consumes received bytes, and calls `take` with each complete frame. After an error the frame
    /// boundaries are lost, and the stream is unusable.
    pub fn push(&mut self, mut bytes: &[u8], mut take: impl FnMut(Bytes)) -> Result<(), FrameError> {
        while !bytes.is_empty() {
            // A frame usually arrives with its whole header, so its memory can be allocated once.
            if self.frame.is_empty()
                && let Some(header) = bytes.first_chunk()
            {
                let length = self.length(header)?;
                (self.frame, self.wanted) = (Vec::with_capacity(length), Some(length));
            }
            let wanted = self.wanted.unwrap_or(HEADER_BYTES);
            let (head, rest) = bytes.split_at(bytes.len().min(wanted - self.frame.len()));
            self.frame.extend_from_slice(head);
            bytes = rest;
            if self.wanted.is_none()
                && let Some(header) = self.frame.first_chunk()
            {
                // The length has been checked against the largest frame, so this is a bounded reservation.
                let length = self.length(header)?;
                self.frame.reserve_exact(length - HEADER_BYTES);
                self.wanted = Some(length);
            }
            if self.wanted == Some(self.frame.len()) {
                self.wanted = None;
                take(Bytes::from(std::mem::take(&mut self.frame)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Body, GroupId, Term};
    use quorate_core::crypto::DirectionKeys;
    use quorate_core::limits::FRAME_BYTES_MAX;
    use quorate_core::wire::frame::Priority;
    use quorate_core::wire::sealer::Sealer;
    use quorate_core::wire::{forward, raft};

    #[test]
    fn a_native_client_accepts_longer_frames_than_a_member() {
        let mut sealer = Sealer::new(NodeId(1), DirectionKeys::derive(&[1; 32], false));
        sealer.allow(NodeId(64));
        let body = Body::new(vec![b'x'; 3 * FRAME_BYTES_MAX].into());
        let digest = body.digest();
        let (boot, lane, sequence, leader, epoch) = (1, 0, 1, NodeId(1), 0);
        let reply = forward::Reply { boot, lane, sequence, leader, epoch, digest, body };
        let message = forward::Message::Replied(reply).into();
        sealer.push(Priority::Bulk, GroupId(1), &message).expect("a reply of any length fits");
        let frame = sealer.seal(Priority::Bulk).parts.concat();
        let taken = |me: u8| {
            let mut count = 0;
            Assembler::new(NodeId(me)).push(&frame, |_| count += 1).map(|()| count)
        };
        assert_eq!(taken(64), Ok(1));
        assert!(matches!(taken(2), Err(FrameError::Limit { limit: FRAME_BYTES_MAX, .. })));
    }

    fn stream() -> (Vec<Vec<u8>>, Vec<u8>) {
        let mut sealer = Sealer::new(NodeId(1), DirectionKeys::derive(&[1; 32], false));
        let mut frame = |messages: u64| {
            for term in 0..messages {
                let message = raft::Message::TimeoutNow { term: Term(term) }.into();
                sealer.push(Priority::Urgent, GroupId(1), &message).expect("it fits");
            }
            sealer.seal(Priority::Urgent).parts.concat()
        };
        let frames: Vec<_> = [0, 3, 0, 40].map(&mut frame).into();
        let bytes = frames.concat();
        (frames, bytes)
    }

    #[test]
    fn frames_come_out_whole_and_aligned_however_the_stream_is_cut() {
        let (frames, bytes) = stream();
        for step in (1..200).chain([bytes.len()]) {
            let mut assembler = Assembler::new(NodeId(2));
            let mut seen = Vec::new();
            for piece in bytes.chunks(step) {
                assembler.push(piece, |frame| seen.push(frame)).expect("a good stream");
            }
            assert!(seen.iter().all(|frame| (frame.as_ptr() as usize).is_multiple_of(16)));
            assert_eq!(seen, frames, "cut every {step} bytes");
        }
    }

    #[test]
    fn a_lost_frame_boundary_is_detected_at_the_next_header() {
        let (_, bytes) = stream();
        let mut assembler = Assembler::new(NodeId(2));
        let mut seen = 0;
        let ended = assembler.push(&bytes[1..], |_| seen += 1);
        assert!(matches!(ended, Err(FrameError::Magic { .. })) && seen == 0);
    }
}
