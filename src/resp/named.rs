//! How `ONCE` appears in a batch.
//!
//! ```text
//! ONCE   [opcode u8 · is full u8 · sequence u64 · quota u64 · client id] [argument]...
//! ```
//! The opcode and the arguments are those of the named command.

use super::Op;
use bytes::{Buf, BufMut};
use quorate_core::base::Stamp;

pub const CLIENT_ID_BYTES_MAX: usize = 64;
const FIXED_BYTES: usize = 18;
pub const NAME_BYTES_MAX: usize = FIXED_BYTES + CLIENT_ID_BYTES_MAX;

/// `<Unix time in milliseconds>-<unique text>`. The time lets a group refuse an old client that it has forgotten.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientId<'a> {
    pub bytes: &'a [u8],
    pub created: Stamp,
}

impl<'a> ClientId<'a> {
    pub fn parse(bytes: &'a [u8]) -> Option<ClientId<'a>> {
        let (time, text) = bytes.split_at(bytes.iter().position(|byte| *byte == b'-')?);
        let created = Stamp(decimal(time)?);
        (1 < text.len() && bytes.len() <= CLIENT_ID_BYTES_MAX).then_some(ClientId { bytes, created })
    }
}

/// A number of digits only.
pub fn decimal(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}

/// The first argument of a `ONCE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Name<'a> {
    pub op: Op,
    /// The front found that the command could exceed the group's quota. The store may then only repeat a recorded reply.
    pub is_full: bool,
    pub sequence: u64,
    /// The group's memory quota in bytes, or 0. Not all entries of older releases carry it.
    pub quota: u64,
    pub client: ClientId<'a>,
}

impl<'a> Name<'a> {
    pub fn encode<'b>(&self, buffer: &'b mut [u8; NAME_BYTES_MAX]) -> &'b [u8] {
        let mut out = &mut buffer[..];
        out.put_slice(&[self.op as u8, u8::from(self.is_full)]);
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
        let op = Op::from_u8(fixed.get_u8())
            .filter(|op| !matches!(op, Op::Once | Op::Watch) && !op.is_internal())?;
        let (is_full, sequence, quota) = (fixed.get_u8() != 0, fixed.get_u64_le(), fixed.get_u64_le());
        Some(Name { op, is_full, sequence, quota, client: ClientId::parse(client)? })
    }
}
