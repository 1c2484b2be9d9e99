//! Splits a [`Reply`] that exceeds a frame into parts and reassembles it, for a node that is not a member of
//! the group. It needs feature level 4.
//!
//! A reply's `lane` field normally names the front end or request stream that it is for. Each part is a reply
//! whose `lane` is the reserved value [`LANE`]. Its body is `lane u8 · offset u32 · total u32 · bytes`,
//! little endian, where `lane` is that of the whole reply. Parts are sent in order. After a loss the receiver
//! retries its batch, and gets all parts again.

use super::forward::Reply;
use crate::base::Body;
use crate::limits::{BATCH_REPLIES_MAX, FORWARDED_REPLIES_MAX, KIB};
use bytes::Buf;

/// The `lane` value that marks a reply as a part. No shard has this number.
pub const LANE: u8 = 250;
/// The longest reply. It also fits one frame to a native client.
pub const BYTES_MAX: usize = BATCH_REPLIES_MAX + FORWARDED_REPLIES_MAX;
/// The size of a part. It is small because a heartbeat may have to wait behind one part.
pub const PART_BYTES: usize = 256 * KIB;

/// The part of `reply` that begins at `offset`.
pub fn part(reply: &Reply, offset: usize) -> Reply {
    let whole = reply.body.bytes();
    let [at, total] = [offset, whole.len()].map(|number| (number as u32).to_le_bytes());
    let bytes = &whole[offset..whole.len().min(offset + PART_BYTES)];
    let body = Body::new([&[reply.lane][..], &at, &total, bytes].concat().into());
    Reply { lane: LANE, digest: body.hash(), body, ..*reply }
}

/// The parts that have arrived of one sender's reply.
#[derive(Default)]
pub struct Assembly {
    /// Identifies the reply by its `boot` (the submitter's incarnation), `lane` and `sequence`.
    of: (u64, u8, u64),
    bytes: Vec<u8>,
}

impl Assembly {
    /// Adds a part, and returns the whole reply if it was the last one. A part that does not continue the
    /// earlier parts discards them.
    pub fn add(&mut self, part: &Reply) -> Option<Reply> {
        let (mut header, more) = part.body.bytes().split_at_checked(9)?;
        let (lane, offset, total) =
            (header.get_u8(), header.get_u32_le() as usize, header.get_u32_le() as usize);
        let of = (part.boot, lane, part.sequence);
        if (of, offset) != (self.of, self.bytes.len()) {
            *self = Assembly { of, bytes: Vec::new() };
        }
        if offset != self.bytes.len() || total.min(BYTES_MAX) < offset + more.len() {
            return None;
        }
        self.bytes.extend_from_slice(more);
        let body = (self.bytes.len() == total).then(|| Body::new(std::mem::take(&mut self.bytes).into()))?;
        Some(Reply { lane, digest: body.hash(), body, ..*part })
    }
    /// Returns whether no reply is being assembled.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
    /// Returns the sequence number of the reply that is being assembled.
    pub fn sequence(&self) -> u64 {
        self.of.2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::NodeId;

    #[test]
    fn only_all_parts_in_order_make_a_reply() {
        let body = Body::new(vec![7; 2 * PART_BYTES + 1].into());
        let reply =
            Reply { boot: 9, lane: 1, sequence: 5, leader: NodeId(1), epoch: 0, digest: body.hash(), body };
        let parts = [0, 1, 2].map(|index| part(&reply, index * PART_BYTES));
        assert_eq!(parts[2].body.bytes()[..], [1, 0, 0, 8, 0, 1, 0, 8, 0, 7]);
        let mut assembly = Assembly::default();
        assert!([0, 2, 1, 2, 0, 1].iter().all(|index| assembly.add(&parts[*index]).is_none()));
        assert!(assembly.add(&Reply { sequence: 6, ..parts[2].clone() }).is_none());
        assert!(parts.iter().find_map(|part| assembly.add(part)) == Some(reply));
    }
}
