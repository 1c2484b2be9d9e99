//! The encoding of a [`Packet`] in a frame: it has no header of its own, and one body.

use super::codec::{Bodies, CodecError, commands_of};
use super::crdt::Packet;

/// The message kind of a packet.
pub(super) const KIND: u8 = 160;

/// A packet may become the body of a log entry, so it has the same limit.
pub(super) fn decode(entries: u32, bodies: &mut dyn Bodies) -> Result<Packet, CodecError> {
    if entries != 0 {
        return Err(CodecError::Entries { kind: KIND, entries });
    }
    commands_of(true, bodies).map(Packet)
}
