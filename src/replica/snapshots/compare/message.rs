//! The messages with which the snapshot managers of different nodes compare and repair their replicas, as the
//! body of `forward::Message::Compare`. Little endian, no padding.
//!
//! ```text
//! 1 · slot u64 · digest 32 · flags u8 (1 wants reply, 2 is copy) · optionally: log after u64 · log sum u64 · (term u64 · leader u8)...
//! 2 · log time u64 · is source u8
//! 3 · request u64 · slot u64 · offset u64 · range numbers u32...
//! 4 · request u64 · total u64 · bytes...
//! ```
//! The modules `pull`, `bodies`, `restore` and `discard` use the tags from 5 on.

use crate::groups::status::TERMS_MAX;
use bytes::{Buf, BufMut, Bytes};
use quorate_core::base::{Digest, NodeId, Slot, Stamp};
use quorate_core::limits::RANGES_MAX;
use quorate_core::wire::compare::LogFingerprint;

/// The entries and leaders that led to a replica's state.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct History {
    pub log: LogFingerprint,
    /// The newest terms, each with its leader.
    pub leaders: Vec<(u64, NodeId)>,
}

impl History {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.log.after.0);
        out.put_u64_le(self.log.sum);
        for (term, leader) in &self.leaders {
            out.put_u64_le(*term);
            out.put_u8(leader.0);
        }
    }

    fn decode(mut bytes: &[u8]) -> Option<History> {
        let log =
            LogFingerprint { after: Slot(bytes.try_get_u64_le().ok()?), sum: bytes.try_get_u64_le().ok()? };
        let mut leaders = Vec::new();
        while !bytes.is_empty() && leaders.len() < TERMS_MAX {
            leaders.push((bytes.try_get_u64_le().ok()?, NodeId(bytes.try_get_u8().ok()?)));
        }
        bytes.is_empty().then_some(History { log, leaders })
    }
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Message {
    /// The sender's state after `slot`. With `wants_reply`, it lacks the receiver's digest of that slot.
    /// With `is_copy`, the state stems from a peer's snapshot and is not confirmed yet.
    Digest { slot: Slot, digest: Digest, wants_reply: bool, is_copy: bool, history: Option<History> },
    /// Asks for help with a repair. The sender needs the receiver's digest at the log time `at`. With
    /// `is_source`, it also needs an *export*, a temporary snapshot of that state.
    Assist { at: Stamp, is_source: bool },
    /// Requests a chunk of the export of `slot`: of its manifest (the digests of its ranges) if `ranges` is
    /// empty, or else of those ranges. A range is one bucket of the state.
    Fetch { request: u64, slot: Slot, offset: u64, ranges: Bytes },
    /// The requested chunk of a response of `total` bytes.
    Chunk { request: u64, total: u64, bytes: Bytes },
}

impl Message {
    pub fn encode(&self) -> Bytes {
        let (tag, numbers, digest, flag, rest): (u8, &[u64], _, _, &[u8]) = match self {
            Message::Digest { slot, digest, wants_reply, is_copy, .. } => {
                (1, &[slot.0], Some(digest), Some(u8::from(*wants_reply) | (u8::from(*is_copy) << 1)), &[])
            }
            Message::Assist { at, is_source } => (2, &[at.0], None, Some(u8::from(*is_source)), &[]),
            Message::Fetch { request, slot, offset, ranges } => {
                (3, &[*request, slot.0, *offset], None, None, ranges)
            }
            Message::Chunk { request, total, bytes } => (4, &[*request, *total], None, None, bytes),
        };
        let mut out = vec![tag];
        numbers.iter().for_each(|number| out.put_u64_le(*number));
        out.extend(digest.into_iter().flat_map(|digest| digest.0));
        out.extend(flag);
        out.put_slice(rest);
        if let Message::Digest { history: Some(history), .. } = self {
            history.encode(&mut out);
        }
        out.into()
    }

    pub fn decode(mut bytes: Bytes) -> Option<Message> {
        let tag = bytes.try_get_u8().ok()?;
        let mut number = || bytes.try_get_u64_le().ok();
        let flag = |rest: &[u8]| matches!(rest, [0 | 1]).then(|| rest[0] == 1);
        match tag {
            1 => {
                let slot = Slot(number()?);
                let (digest, rest) = bytes.split_first_chunk()?;
                let (flags, rest) = rest.split_first().filter(|(flags, _)| **flags < 4)?;
                let history = if rest.is_empty() { None } else { Some(History::decode(rest)?) };
                Some(Message::Digest {
                    slot,
                    digest: Digest(*digest),
                    wants_reply: flags & 1 != 0,
                    is_copy: flags & 2 != 0,
                    history,
                })
            }
            2 => Some(Message::Assist { at: Stamp(number()?), is_source: flag(&bytes)? }),
            3 => {
                let (request, slot, offset) = (number()?, Slot(number()?), number()?);
                let is_valid = bytes.len().is_multiple_of(4) && bytes.len() / 4 <= RANGES_MAX;
                is_valid.then_some(Message::Fetch { request, slot, offset, ranges: bytes })
            }
            4 => Some(Message::Chunk { request: number()?, total: number()?, bytes }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_fixed_and_a_cut_message_is_rejected() {
        let (five, zeros) = (b"\x05\0\0\0\0\0\0\0", [0; 8]);
        let digest = |is_copy, history| Message::Digest {
            slot: Slot(5),
            digest: Digest([7; 32]),
            wants_reply: true,
            is_copy,
            history,
        };
        let history =
            History { log: LogFingerprint { after: Slot(0), sum: 5 }, leaders: vec![(5, NodeId(2))] };
        let fetch = Message::Fetch { request: 5, slot: Slot(5), offset: 0, ranges: "rang".into() };
        for (message, bytes) in [
            (digest(true, None), [&[1], &five[..], &[7; 32], &[3]].concat()),
            (digest(false, None), [&[1], &five[..], &[7; 32], &[1]].concat()),
            (
                digest(false, Some(history)),
                [&[1], &five[..], &[7; 32], &[1], &zeros, five, five, &[2]].concat(),
            ),
            (Message::Assist { at: Stamp(5), is_source: false }, [&[2], &five[..], &[0]].concat()),
            (fetch, [&[3], &five[..], five, &zeros, b"rang"].concat()),
            (Message::Chunk { request: 0, total: 5, bytes: Bytes::new() }, [&[4], &zeros[..], five].concat()),
        ] {
            let bytes = Bytes::from(bytes);
            assert_eq!(message.encode(), bytes);
            assert_eq!(Message::decode(bytes.slice(..bytes.len() - 1)), None);
            assert_eq!(Message::decode(bytes), Some(message));
        }
    }
}
