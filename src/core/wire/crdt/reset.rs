//! [`Reset`]: the packets by which a replica of an eventually consistent group that has lost its state makes its peers forget which writes it had. They need feature level 5.

use super::{Packet, Reader, VersionVector, Writer};
use crate::base::Body;

const REQUEST: u8 = 15;
const DONE: u8 = 16;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reset {
    /// Asks a peer to forget the sender's progress. The field is the sender's incarnation, which identifies
    /// the current run of its process.
    Request(u64),
    /// The answer to `Request`. It repeats the request's incarnation. Its vector includes every lost write of
    /// the receiver that the sender has or will ever have.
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

    /// Decodes a packet. Returns `None` if the bytes are not a valid `Reset`.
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
