//! [`Reset`]: the packets of feature level 5, by which a replica that has lost its state makes its peers forget what it had.

use super::{Packet, Reader, VersionVector, Writer};
use crate::base::Body;

const REQUEST: u8 = 15;
const DONE: u8 = 16;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reset {
    /// With the sender's incarnation.
    Request(u64),
    /// With that incarnation, and a vector that includes all that the sender will ever have of the receiver's lost writes.
    Done(u64, VersionVector),
}

impl Reset {
    pub fn packet(&self) -> Packet {
        let mut out = Writer(Vec::new());
        match self {
            Reset::Request(boot) => out.byte(REQUEST).number(*boot),
            Reset::Done(boot, vector) => out.byte(DONE).number(*boot).vector(vector),
        };
        Packet(Body::new(out.0.into()))
    }

    /// `None` for other bytes.
    pub fn decode(bytes: &[u8]) -> Option<Reset> {
        let mut from = Reader(bytes);
        let reset = match from.byte()? {
            REQUEST => Reset::Request(from.number()?),
            DONE => Reset::Done(from.number()?, from.vector()?),
            _ => return None,
        };
        from.0.is_empty().then_some(reset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hex::to_hex;

    #[test]
    fn the_format_is_fixed_and_no_prefix_of_a_packet_decodes() {
        let done = Reset::Done(2, VersionVector::parse("1:5").expect("it is valid"));
        for (reset, hex) in
            [(Reset::Request(2), "0f0200000000000000"), (done, "10020000000000000001010500000000000000")]
        {
            let Packet(body) = reset.packet();
            assert_eq!((to_hex(body.bytes()).as_str(), Reset::decode(body.bytes())), (hex, Some(reset)));
            assert!((0..body.len()).all(|cut| Reset::decode(&body.bytes()[..cut]).is_none()));
        }
    }
}
