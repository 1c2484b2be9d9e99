//! [`Control`]: the packets of an eventually consistent group that coordinate changes of members and the deletion of expired keys. They need feature level 4.
//!
//! A *host* is a node that currently holds a replica of the group. A replica consists of a protocol *core*,
//! which talks to its peers, and a *store*, which holds the data. Its *vector* is its version vector. A
//! *hidden* key has expired, but is not deleted yet.

use super::{Dot, Packet, Reader, VersionVector, Writer};
use crate::base::{Body, Stamp};

const STATUS: u8 = 11;
const ADMIT: u8 = 12;
const RECLAIM: u8 = 13;
const REPORT: u8 = 14;

/// A replica's stage in its life cycle, from joining to leaving.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Stage {
    /// The replica has sent no status in this epoch.
    #[default]
    Unknown,
    /// The replica has not copied the state of another replica yet.
    Empty,
    /// The replica has a state, but lacks writes that its peers had when the epoch began.
    CatchingUp,
    /// The replica has caught up, and can stand in for the others.
    Ready,
    /// The replica is leaving, and its vector includes the last write of its clients.
    Closed,
}

/// What the sender has made durable. It extends `Message::Status`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// The epoch of the sender's set of hosts. The sender accepts nothing more from a replica outside that
    /// set.
    pub epoch: u64,
    /// The generation of the sender's id, which counts the earlier members with the same position.
    pub generation: u64,
    /// The sender's stage.
    pub stage: Stage,
    /// The sender's vector.
    pub vector: VersionVector,
    /// The vector includes all writes that the sender has accepted before this time.
    pub time: Stamp,
    /// The number of writes in the receiver's vector, as far as the sender knows it.
    pub acknowledged: u64,
    /// The receiver's stage, as far as the sender knows it.
    pub acknowledged_stage: Stage,
    /// Whether the sender waits for a status of the receiver.
    pub wants_reply: bool,
}

/// What a store reports in addition to `Message::Report`, once it is at feature level 4.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreReport {
    /// The value of the last [`Control::Admit`].
    pub is_admitted: Option<bool>,
    /// The earliest deadline of a hidden key, and the write that has set it.
    pub first_expired: Option<(Stamp, Dot)>,
}

/// A decoded packet that is not a `Message`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Control {
    /// Core to core.
    Status(Status),
    /// Core to store: whether this replica, which joined an existing group, may accept writes.
    Admit(bool),
    /// Core to store: delete the hidden keys that nobody can renew any more.
    Reclaim {
        /// Every host has passed this time, and this replica has all writes that the hosts accepted before
        /// it.
        horizon: Stamp,
        /// Every host knows the deadlines that these writes have set.
        stable: VersionVector,
    },
    /// Store to core.
    Report(StoreReport),
}

impl Control {
    /// Encodes the packet: a tag, and the fields in their order.
    pub fn packet(&self) -> Packet {
        let mut out = Writer(Vec::new());
        match self {
            Control::Status(status) => {
                out.byte(STATUS).number(status.epoch).number(status.generation).byte(status.stage as u8);
                out.vector(&status.vector).number(status.time.0).number(status.acknowledged);
                out.byte(status.acknowledged_stage as u8).flag(status.wants_reply)
            }
            Control::Admit(is_admitted) => out.byte(ADMIT).flag(*is_admitted),
            Control::Reclaim { horizon, stable } => out.byte(RECLAIM).number(horizon.0).vector(stable),
            Control::Report(StoreReport { is_admitted, first_expired }) => {
                let (deadline, dot) = first_expired.unwrap_or_default();
                out.byte(REPORT).flag(is_admitted.is_some()).flag(*is_admitted == Some(true));
                out.flag(first_expired.is_some()).number(deadline.0).byte(dot.node.0).number(dot.counter)
            }
        };
        Packet(Body::new(out.0.into()))
    }

    /// Decodes a packet. Returns `None` if the bytes are not a valid `Control`.
    pub fn decode(bytes: &[u8]) -> Option<Control> {
        use Stage::*;
        let stage = |byte: u8| [Unknown, Empty, CatchingUp, Ready, Closed].get(usize::from(byte)).copied();
        let mut from = Reader(bytes);
        let control = match from.byte()? {
            STATUS => Control::Status(Status {
                epoch: from.number()?,
                generation: from.number()?,
                stage: stage(from.byte()?)?,
                vector: from.vector()?,
                time: Stamp(from.number()?),
                acknowledged: from.number()?,
                acknowledged_stage: stage(from.byte()?)?,
                wants_reply: from.flag()?,
            }),
            ADMIT => Control::Admit(from.flag()?),
            RECLAIM => Control::Reclaim { horizon: Stamp(from.number()?), stable: from.vector()? },
            REPORT => Control::Report(StoreReport {
                is_admitted: from.flag()?.then_some(from.flag()?),
                first_expired: from.flag()?.then_some((Stamp(from.number()?), Dot::decode(&mut from.0)?)),
            }),
            _ => return None,
        };
        from.0.is_empty().then_some(control)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hex::to_hex;

    #[test]
    fn the_format_is_fixed_and_no_prefix_of_a_packet_decodes() {
        let vector = VersionVector::parse("1:5").expect("it is valid");
        let status = Status {
            epoch: 2,
            generation: 3,
            stage: Stage::Closed,
            vector: vector.clone(),
            time: Stamp(6),
            acknowledged: 7,
            acknowledged_stage: Stage::Empty,
            wants_reply: true,
        };
        let report =
            StoreReport { is_admitted: Some(false), first_expired: Some(Stamp(6)).zip(Dot::new(1, 5)) };
        let reclaim = Control::Reclaim { horizon: Stamp(6), stable: vector };
        let mut lines = String::new();
        for control in [Control::Status(status), Control::Admit(true), reclaim, Control::Report(report)] {
            let Packet(body) = control.packet();
            assert_eq!(Control::decode(body.bytes()), Some(control));
            assert!((0..body.len()).all(|cut| Control::decode(&body.bytes()[..cut]).is_none()));
            lines += &(to_hex(body.bytes()) + "\n");
        }
        assert_eq!(lines, include_str!("control.hex"));
    }
}
