//! The encoding of `ONCE` in a batch. `ONCE` gives a command a *name*, which is a client id and a sequence
//! number. The store keeps a record of each client's replies, so that a retried command runs only once.
//!
//! ```text
//! ONCE   [opcode u8 · is full u8 · sequence u64 · quota u64 · client id] [argument]...
//! ```
//! The opcode and the arguments are those of the named command. For a command that shares its opcode, the upper
//! seven bits of the second byte are the extension (`batch::Code`).
//!
//! From feature level 6 on, the quota field may be *extended* with an owner and a flag. Lower levels take an
//! extended field for a very large quota, which is harmless, so a native client need not know the level.
//!
//! ```text
//! extended quota, from the top bit   1 · 0 · is probe · owner 31 bits · quota 30 bits
//! ```

use super::Op;
use super::batch::Code;
use bytes::{Buf, BufMut};
use quorate_core::base::{Stamp, level};
use siphasher::sip::SipHasher13;

pub const CLIENT_ID_BYTES_MAX: usize = 64;
/// How far the time in a client id may be ahead of the log's time. After a group has evicted a client's
/// record, it refuses every unknown client whose id is no newer than the evicted one. Evicting an id from the
/// future would therefore lock out new clients.
pub const AHEAD_MS_MAX: u64 = 60 * 1000;
const FIXED_BYTES: usize = 18;
pub const NAME_BYTES_MAX: usize = FIXED_BYTES + CLIENT_ID_BYTES_MAX;

/// The top two bits of an extended quota field.
const EXTENDED: u64 = 0b10 << 62;
/// The bit of an extended quota field that marks a probe, which only asks whether the named command has run.
const IS_PROBE: u64 = 1 << 61;
const QUOTA_BITS: u32 = 30;
/// The largest quota that the extended field holds. A larger quota would give the clients' records no more
/// space.
const QUOTA_MAX: u64 = (1 << QUOTA_BITS) - 1;
const OWNER_MAX: u32 = (1 << 31) - 1;

/// The user whose limits a client's record counts against.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Owner(pub u32);

impl Owner {
    /// The owner of all records below feature level 6.
    pub const NONE: Owner = Owner(0);
    /// The owner of the `ONCE` names that front ends give to blocking commands.
    pub const NODES: Owner = Owner(1);
    /// All bits that an owner can have.
    pub const MASK: u64 = OWNER_MAX as u64;

    /// The owner for the user with this `Account::identity`.
    pub fn of_user(identity: impl AsRef<[u8]>) -> Owner {
        Owner((SipHasher13::new().hash(identity.as_ref()) as u32 & OWNER_MAX).max(2))
    }
}

/// `<Unix time in milliseconds>-<unique text>`. The time lets a group refuse an old client that it has forgotten.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientId<'a> {
    pub bytes: &'a [u8],
    /// The time in the id.
    pub created: Stamp,
}

impl<'a> ClientId<'a> {
    pub fn parse(bytes: &'a [u8]) -> Option<ClientId<'a>> {
        let (time, text) = bytes.split_at(bytes.iter().position(|byte| *byte == b'-')?);
        let created = Stamp(decimal(time)?);
        (1 < text.len() && bytes.len() <= CLIENT_ID_BYTES_MAX).then_some(ClientId { bytes, created })
    }
}

/// Parses a decimal number without a sign.
pub fn decimal(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}

/// The first argument of a `ONCE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Name<'a> {
    /// The command that the `ONCE` wraps.
    pub op: Op,
    /// The front end found that the command could exceed the group's quota. The store may then only repeat a
    /// recorded reply.
    pub is_full: bool,
    pub sequence: u64,
    /// The group's memory quota in bytes, or 0. Not all entries of older releases carry it. Read it with `quota_at`.
    pub quota: u64,
    pub client: ClientId<'a>,
}

impl<'a> Name<'a> {
    /// Extends the quota with an owner.
    pub fn owned_by(self, owner: Owner) -> Name<'a> {
        Name { quota: EXTENDED | u64::from(owner.0) << QUOTA_BITS | self.quota.min(QUOTA_MAX), ..self }
    }
    /// Turns a name that has an owner into a probe, which only asks whether the named command has run. A
    /// probe wraps an `EXEC`. The first step of that transaction is a `LITERAL` with the error to return if
    /// the command has not run. The other steps read the command's keys, so that the group checks that it
    /// owns them.
    pub fn into_probe(self) -> Name<'a> {
        Name { op: Op::Exec, is_full: true, quota: self.quota | IS_PROBE, ..self }
    }

    /// The quota field, if it is extended and the feature level understands that.
    fn extension(&self, level: u64) -> Option<u64> {
        (level::V6 <= level && self.quota >> 62 == EXTENDED >> 62).then_some(self.quota)
    }
    pub fn owner(&self, level: u64) -> Owner {
        self.extension(level).map_or(Owner::NONE, |bits| Owner((bits >> QUOTA_BITS) as u32 & OWNER_MAX))
    }
    pub fn is_probe(&self, level: u64) -> bool {
        self.extension(level).is_some_and(|bits| bits & IS_PROBE != 0)
    }
    /// The memory quota without the extension's bits, as read at this feature level.
    pub fn quota_at(&self, level: u64) -> u64 {
        self.extension(level).map_or(self.quota, |bits| bits & QUOTA_MAX)
    }

    pub fn encode<'b>(&self, buffer: &'b mut [u8; NAME_BYTES_MAX]) -> &'b [u8] {
        let mut out = &mut buffer[..];
        const { assert!(Op::TABLE_LEN <= 256 + 128) };
        let Code { opcode, extension } = self.op.into();
        out.put_slice(&[opcode, extension << 1 | u8::from(self.is_full)]);
        out.put_u64_le(self.sequence);
        out.put_u64_le(self.quota);
        out.put_slice(self.client.bytes);
        &buffer[..self.encoded_len()]
    }
    pub fn encoded_len(&self) -> usize {
        FIXED_BYTES + self.client.bytes.len()
    }
    pub fn decode(bytes: &'a [u8]) -> Option<Name<'a>> {
        let (mut fixed, client) = bytes.split_at_checked(FIXED_BYTES)?;
        let (opcode, second) = (fixed.get_u8(), fixed.get_u8());
        let op = Code { opcode, extension: second >> 1 }
            .op()
            .filter(|op| !matches!(op, Op::Once | Op::Watch) && !op.is_internal())?;
        let is_full = second != Code::from(op).extension << 1;
        let (sequence, quota) = (fixed.get_u64_le(), fixed.get_u64_le());
        Some(Name { op, is_full, sequence, quota, client: ClientId::parse(client)? })
    }
}
