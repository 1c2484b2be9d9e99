//! [`Former`]: the packets by which a replica that was removed from an eventually consistent group hands its writes over to the current replicas. They need feature level 6.

use super::{Packet, Reader, VersionVector, Writer};
use crate::base::Body;

const OFFER: u8 = 17;
const TAKEN: u8 = 18;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Former {
    /// The removed replica offers its writes. The fields are the generation of its id (the number of earlier
    /// members with its position) and its final version vector.
    Offer(u64, VersionVector),
    /// A current replica has durably merged the offer with this vector.
    Taken(VersionVector),
}

impl Former {
    pub fn packet(&self) -> Packet {
        let mut out = Writer(Vec::new());
        match self {
            Former::Offer(generation, vector) => out.byte(OFFER).number(*generation).vector(vector),
            Former::Taken(vector) => out.byte(TAKEN).vector(vector),
        };
        Packet(Body::new(out.0.into()))
    }

    /// Decodes a packet. Returns `None` if the bytes are not a valid `Former`.
    pub fn decode(bytes: &[u8]) -> Option<Former> {
        let mut from = Reader(bytes);
        let former = match from.byte()? {
            OFFER => Former::Offer(from.number()?, from.vector()?),
            TAKEN => Former::Taken(from.vector()?),
            _ => return None,
        };
        from.0.is_empty().then_some(former)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Changes, Message, RequestId};
    use super::*;
    use crate::base::NodeId;
    use crate::base::hex::to_hex;

    #[test]
    fn the_format_is_fixed_and_no_prefix_of_a_packet_decodes() {
        let vector = VersionVector::parse("1:5").expect("it is valid");
        for (former, hex) in [
            (Former::Offer(2, vector.clone()), "11020000000000000001010500000000000000"),
            (Former::Taken(vector.clone()), "1201010500000000000000"),
        ] {
            let Packet(body) = former.packet();
            assert_eq!((to_hex(body.bytes()).as_str(), Former::decode(body.bytes())), (hex, Some(former)));
            assert!((0..body.len()).all(|cut| Former::decode(&body.bytes()[..cut]).is_none()));
        }
        let id = RequestId { node: NodeId(2), number: 9 };
        let late =
            Changes { id, is_first: false, is_last: true, is_late: true, vector, cursor: b"", changes: b"c" };
        let Packet(body) = Message::Changes(late.clone()).packet();
        assert_eq!(to_hex(body.bytes()), "13020900000000000000000101010500000000000000000000000100000063");
        assert_eq!(Message::decode(body.bytes()), Some(Message::Changes(late)));
    }
}
