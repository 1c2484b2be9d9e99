//! [`Notice`]: tells the node of every replica, in log order, which clients wait in a blocking pop. Notices affect only the timing of wake-ups.
//!
//! A blocked client's front end (the thread that serves its connection) submits the pop again and again. Each
//! *attempt* is wrapped in `ONCE`, which gives it a client id and a sequence number.
//!
//! A notice is the body of a `Class::Relayed` event whose subject is [`NOTICE_HEADER`]. The store makes one
//! for each attempt. A front end sends one with `RELAY` when its client gives up, and every `RENEW_MS` while
//! the client waits. Older releases ignore notices, because the header names group 0, which does not exist.
//!
//! ```text
//! notice   connection u64 · status u8 · takes many u8 · kind u64 · (key hash u64 · is ready u8)...
//! ```

use super::Op;
use super::command::Group;
use super::events::RelayHeader;
use super::named::Name;
use bytes::{Buf, BufMut};
use quorate_core::base::{GroupId, Slot, Stamp};
use siphasher::sip::SipHasher13;

pub const NOTICE_HEADER: RelayHeader =
    RelayHeader { group: GroupId(0), slot: Slot(0), part: 0, timestamp: Stamp(u64::MAX) };

/// The step between the `ONCE` sequence numbers of a blocked connection's attempts. Numbers that differ by a
/// multiple of this replace each other's recorded replies, so the store keeps one reply per connection.
pub const SEQUENCE_STEP: u64 = 128;

/// The kinds of queues. Each consumer group is a kind of its own, from `CONSUMERS` on.
pub const LIST: u64 = 0;
pub const SORTED_SET: u64 = 1;
pub const CONSUMERS: u64 = 2;
/// Stands for all kinds, for a command such as `DEL`.
pub const ANY_KIND: u64 = u64::MAX;

/// How often a front end confirms that a client still waits. `LISTED_BYTES_MAX` limits a store's list of such
/// clients. Changing either needs a new feature level.
pub const RENEW_MS: u64 = 30_000;
pub const LISTED_BYTES_MAX: u64 = 128 << 10;

/// Keys with equal hashes only wake or delay each other's clients, so the hash needs no secret.
pub fn hash(key: &[u8]) -> u64 {
    SipHasher13::new().hash(key)
}

/// The keys whose changes can end the wait. Here and below, `args` follow the command's name.
pub fn awaited<'a, I>(op: Op, args: I) -> impl Iterator<Item = &'a [u8]> + use<'a, I>
where
    I: Iterator<Item = &'a [u8]> + Clone,
{
    op.keys(args).take(if matches!(op, Op::Blmove | Op::Brpoplpush) { 1 } else { usize::MAX })
}

/// The first value of an option of `XREAD` or `XREADGROUP`. The last of repeated options counts.
pub fn stream_option<'a>(name: &str, mut args: impl Iterator<Item = &'a [u8]>) -> Option<&'a [u8]> {
    let mut found = None;
    while let Some(option) = args.next().filter(|option| !option.eq_ignore_ascii_case(b"STREAMS")) {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        let value = if is("NOACK") { None } else { args.next() };
        if is("GROUP") {
            args.next();
        }
        found = value.filter(|_| is(name)).or(found);
    }
    found
}

/// The kind of queue whose elements a pop takes.
pub fn kind<'a>(op: Op, args: impl Iterator<Item = &'a [u8]>) -> u64 {
    match op.group() {
        Group::List => LIST,
        Group::SortedSet => SORTED_SET,
        _ => hash(stream_option("GROUP", args).unwrap_or_default()).max(CONSUMERS),
    }
}

/// Identifies the blocked connection that made an attempt, from the attempt's `ONCE` name. Such a client id
/// is `<time>-<node>.<generation>.<shard>.<connection>`. Returns `None` for a `ONCE` that a client sent
/// itself.
pub fn connection_of(name: &Name<'_>) -> Option<u64> {
    let text = name.client.bytes.splitn(2, |byte| *byte == b'-').nth(1)?;
    (text.split(|byte| *byte == b'.').count() == 4 && name.sequence.is_multiple_of(SEQUENCE_STEP))
        .then(|| hash(text))
}

/// Whether a blocked client still waits after an attempt. With `Done` it does not.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// The attempt has found nothing.
    Waits,
    /// The attempt has found only keys of other types. That fails a new command, but not one that is already
    /// waiting.
    WrongType,
    Done,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    /// The blocked connection, as `connection_of` identifies it.
    pub connection: u64,
    pub status: Status,
    /// Whether the command may take more than one element.
    pub takes_many: bool,
    /// The kind of queue that the client waits for: `LIST`, `SORTED_SET` or a consumer group.
    pub kind: u64,
    /// The hash of each awaited key, and whether it has something for a further attempt. Empty in a `RELAY`.
    pub keys: Vec<(u64, bool)>,
}

impl Notice {
    pub fn of_attempt<'a>(
        (connection, status): (u64, Status),
        op: Op,
        args: impl Iterator<Item = &'a [u8]> + Clone,
        is_ready: impl Fn(&[u8]) -> bool,
    ) -> Notice {
        let keys: Vec<_> = awaited(op, args.clone()).map(|key| (hash(key), is_ready(key))).collect();
        let takes_many = match op {
            Op::Xreadgroup => stream_option("COUNT", args.clone()).is_none_or(|count| count != b"1"),
            Op::Blmpop | Op::Bzmpop => args.clone().nth(keys.len() + 4).is_some_and(|count| count != b"1"),
            _ => false,
        };
        Notice { connection, status, takes_many, kind: kind(op, args), keys }
    }

    pub fn of_status(connection: u64, status: Status) -> Notice {
        Notice { connection, status, takes_many: false, kind: 0, keys: Vec::new() }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(18 + 9 * self.keys.len());
        out.put_u64_le(self.connection);
        out.put_slice(&[self.status as u8, self.takes_many.into()]);
        out.put_u64_le(self.kind);
        for (key, is_ready) in &self.keys {
            out.put_u64_le(*key);
            out.put_u8((*is_ready).into());
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Notice> {
        let (mut header, keys) = bytes.split_at_checked(18)?;
        Some(Notice {
            connection: header.get_u64_le(),
            status: *[Status::Waits, Status::WrongType, Status::Done].get(usize::from(header.get_u8()))?,
            takes_many: header.get_u8() != 0,
            kind: header.get_u64_le(),
            keys: keys
                .as_chunks::<9>()
                .0
                .iter()
                .map(|[key @ .., is_ready]| (u64::from_le_bytes(*key), *is_ready != 0))
                .collect(),
        })
    }
}

/// What a store says about the blocked clients of some keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Contention {
    /// Identifies the command that has waited longest.
    pub first: u64,
    /// The store's time.
    pub now: u64,
    /// Whether one of the clients could take an element.
    pub is_ready: bool,
}

impl Contention {
    /// The three fields as little-endian `u64`.
    pub fn encode(self) -> Vec<u8> {
        [self.first, self.now, self.is_ready.into()].map(u64::to_le_bytes).concat()
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Contention> {
        let [first, now, is_ready] = [(); 3].map(|()| bytes.try_get_u64_le().ok());
        Some(Contention { first: first?, now: now?, is_ready: is_ready? != 0 })
    }
}
