//! The encoding of a [`Packet`], the message of an eventually consistent group, in a frame. It has one body,
//! and no header of its own.

use super::codec::{Bodies, CodecError, commands_of};
use super::crdt::Packet;

/// The message kind of a packet.
pub(super) const KIND: u8 = 160;

/// Decodes a packet. It may become the body of a log entry, so it has the size limit of a batch.
pub(super) fn decode(entries: u32, bodies: &mut dyn Bodies) -> Result<Packet, CodecError> {
    if entries != 0 {
        return Err(CodecError::Entries { kind: KIND, entries });
    }
    commands_of(true, bodies).map(Packet)
}
