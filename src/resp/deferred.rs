//! The encoding of a queued write in a batch, and of its result. A node that cannot reach a group's quorum
//! can keep a client's write in a local queue, and submits it later as `DEFERRED`. `DeferredHeader` explains
//! the fields, and a `SCOPE` holds a user's access rules.
//!
//! ```text
//! DEFERRED   [queue u64 · sequence u64 · min pending u64 · quota u64 · version u64 · condition u8 · origin u32, if any] [the command · its user's SCOPE, if any]
//! reply      a bulk string: status u8 · length u32 · the command's reply in RESP2 · the same in RESP3
//! ```

use super::Op;
use super::batch::{Command, Reader, write};
use super::command::{Flags, Group};
use super::reply::{Version, Writer};
use crate::command::keys;
use crate::read;
use bytes::{Buf, BufMut};
use quorate_core::base::GroupId;

/// The most queued writes in one batch. A group keeps that many results for each node.
pub const BATCH_WRITES_MAX: usize = 64;
/// The longest write that can be queued, in its batch encoding.
pub const WRITE_BYTES_MAX: usize = 256 << 10;
/// Set in `DeferredHeader::min_pending` when a member submits the write of a removed node. It has an effect
/// from feature level 5 on.
pub const HANDED_OVER: u64 = 1 << 63;
const HEADER_BYTES: usize = 41;

/// What decides whether a queued write runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// The write runs unconditionally.
    Always,
    /// The write runs if its first key has this version (`KEYVERSION`).
    Version(u64),
    /// The write does not run, because its user has lost the permission. If an earlier attempt has a result,
    /// the group still returns that.
    Denied,
    /// The write will be run by a transaction instead. Unless the group has an earlier result for it, the
    /// group records its current time as the result. The header must have an `origin`.
    Claim,
}

/// The first argument of a `DEFERRED`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeferredHeader {
    /// Distinguishes a node's queue from that of an earlier node with the same position (node number).
    pub queue: u64,
    /// The write's number, which increases within the queue.
    pub sequence: u64,
    /// The node has stored the results of its writes to this group below this sequence.
    pub min_pending: u64,
    /// The group's memory quota in bytes, or 0. Not all entries of older releases carry it.
    pub quota: u64,
    /// Whether the write runs.
    pub condition: Condition,
    /// The group for which the write was queued, if a resize has replaced that group. It needs feature level
    /// 6.
    pub origin: Option<GroupId>,
}

impl DeferredHeader {
    /// Appends a `DEFERRED` with this header to `batch`.
    pub fn write(&self, batch: &mut Vec<u8>, command: &[u8]) {
        let (version, condition) = match self.condition {
            Condition::Always => (0, 0),
            Condition::Version(version) => (version, 1),
            Condition::Denied => (0, 2),
            Condition::Claim => (0, 3),
        };
        let mut header = Vec::with_capacity(HEADER_BYTES);
        [self.queue, self.sequence, self.min_pending, self.quota, version]
            .into_iter()
            .for_each(|n| header.put_u64_le(n));
        header.push(condition);
        self.origin.into_iter().for_each(|origin| header.put_u32_le(origin.0));
        write(batch, Op::Deferred, 0, [&header[..], command].into_iter());
    }

    pub fn decode(mut bytes: &[u8]) -> Option<DeferredHeader> {
        if ![HEADER_BYTES, HEADER_BYTES + 4].contains(&bytes.len()) {
            return None;
        }
        let [queue, sequence, min_pending, quota, version] = [(); 5].map(|()| bytes.get_u64_le());
        let (condition, origin) = (bytes.get_u8(), bytes.try_get_u32_le().ok().map(GroupId));
        let condition = match condition {
            0 => Condition::Always,
            1 => Condition::Version(version),
            2 => Condition::Denied,
            3 if origin.is_some() => Condition::Claim,
            _ => return None,
        };
        Some(DeferredHeader { queue, sequence, min_pending, quota, condition, origin })
    }
}

/// Whether a command can be queued: a write to named keys that neither waits nor returns stored data.
pub fn is_queueable<'a>(op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
    use Op::*;
    let returns_data = match op {
        Set => args.skip(2).any(|option| option.eq_ignore_ascii_case(b"GET")),
        Getdel | Getex | Getset | Lpop | Rpop | Lmove | Rpoplpush | Lmpop | Spop | Zpopmin | Zpopmax
        | Zmpop => true,
        Hgetex | Hgetdel | Xclaim | Xautoclaim | JsonArrpop => true,
        Bitfield | Georadius | Georadiusbymember | Sort => true,
        _ => false,
    };
    let is_plain = match op.group() {
        Group::String | Group::Generic | Group::Hash | Group::List | Group::Set | Group::SortedSet => true,
        Group::Stream | Group::Json | Group::Bitmap | Group::HyperLogLog | Group::Geo => true,
        _ => matches!(op, VersionPublish | VersionMerge),
    };
    is_plain
        && !returns_data
        && op.flags().has(Flags::WRITE)
        && !op.flags().has(Flags::BLOCKING)
        && !matches!(op.key_layout(), keys::NONE | keys::EVERY)
}

/// The command in the second argument of a `DEFERRED`, if it is one that can be queued.
pub fn command_of(bytes: &[u8]) -> Option<Command<'_>> {
    Reader::new(bytes).next().filter(|command| is_queueable(command.op, command.args()))
}

/// The outcome of a queued write. The numbers are stored, so they must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// The write has run.
    Applied = 0,
    /// The write has not run, because its key had another version.
    Conflict = 1,
    /// The write got an error, and changed nothing.
    Failed = 2,
}

impl Status {
    /// Every status, by its number.
    pub const ALL: [Status; 3] = [Status::Applied, Status::Conflict, Status::Failed];

    /// Its name in the reply to `RECEIPT`.
    pub fn name(self) -> &'static str {
        ["applied", "conflict", "failed"][self as usize]
    }
}

/// The result of a queued write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    pub status: Status,
    /// Its reply in RESP2 and in RESP3.
    pub replies: [Vec<u8>; 2],
}

impl Outcome {
    /// A result whose reply is this error.
    pub fn error(status: Status, text: &str) -> Outcome {
        let mut reply = Vec::new();
        Writer::new(&mut reply, Version::Resp2).error(text);
        Outcome { status, replies: [reply.clone(), reply] }
    }
    pub fn reply(&self, version: Version) -> &[u8] {
        &self.replies[usize::from(version == Version::Resp3)]
    }
    /// The bytes that a group and a node store.
    pub fn encode(&self) -> Vec<u8> {
        let [resp2, resp3] = &self.replies;
        [&[self.status as u8][..], &(resp2.len() as u32).to_le_bytes(), resp2, resp3].concat()
    }
    /// `None` for bytes that `encode` cannot have written.
    pub fn decode(bytes: &[u8]) -> Option<Outcome> {
        let (mut header, replies) = bytes.split_at_checked(5)?;
        let status = *Status::ALL.get(usize::from(header.get_u8()))?;
        let (resp2, resp3) = replies.split_at_checked(header.get_u32_le() as usize)?;
        Some(Outcome { status, replies: [resp2.to_vec(), resp3.to_vec()] })
    }
    /// Reads the reply to a `DEFERRED`. `None` if the group has not executed it.
    pub fn of_reply(reply: &[u8]) -> Option<Outcome> {
        Outcome::decode(read::bulk(reply)?)
    }
}

/// The text of a key's version. That of a missing key is `0`.
pub fn version_text(version: u64) -> String {
    if version == 0 { "0".to_string() } else { format!("{version:016x}") }
}

pub fn parse_version(text: &[u8]) -> Option<u64> {
    let version = u64::from_str_radix(std::str::from_utf8(text).ok()?, 16).ok()?;
    version_text(version).as_bytes().eq_ignore_ascii_case(text).then_some(version)
}
