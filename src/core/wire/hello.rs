//! Handshake packets, which two nodes exchange in the clear before they have authenticated each other.
//!
//! A packet is an eight-byte prefix (magic, kind, zero, length) followed by its content. Both hellos form the
//! Noise prologue, so altering one in transit fails the handshake. A hello starts with its version; if that
//! is not supported, the rest is not read.

use crate::base::NodeId;
use crate::crypto::exchange::SHARE_BYTES_MAX;
use crate::crypto::{COSIGNATURE_BYTES, ClusterId, Cosignature, Fingerprint};
use thiserror::Error;

/// First bytes of a packet.
const MAGIC: u32 = u32::from_le_bytes(*b"QRH1");
/// The version of the whole peer protocol: handshake, frames and message headers.
pub const VERSION: u16 = super::frame::VERSION;
/// Bytes of a packet before its content.
const PREFIX: usize = 8;
/// Largest content, in bytes, except for the packets of the post-quantum handshake.
pub(crate) const CONTENT_MAX: usize = 512;
/// Bytes of a hello's content.
const HELLO: usize = 72;

/// The sender wants frames encrypted as well as authenticated. If either side asks for it, both encrypt.
pub const CAPABILITY_ENCRYPT: u64 = 1;
/// The sender's keys are post-quantum. Both sides must agree; this bit only gives a mismatch a clear message.
pub const CAPABILITY_POST_QUANTUM: u64 = 2;
/// The sender has AES-GCM in hardware. If both sides do, an encrypted link uses it.
pub const CAPABILITY_AES: u64 = 4;
/// The sender supports [`super::envelope`]. If both sides do, an encrypted link uses it.
pub const CAPABILITY_ENVELOPE: u64 = 8;
/// The capability bits from here to bit 15 hold the highest feature level that the sender supports. Zero
/// stands for level 1.
pub const CAPABILITY_LEVEL_SHIFT: u32 = 8;
/// The capability bits from here to bit 23 hold the number of the sender's shard.
pub const CAPABILITY_SHARD_SHIFT: u32 = 16;

/// The identity that a node claims before it is authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The sender's id in the cluster.
    pub node: NodeId,
    /// The cluster that the sender belongs to.
    pub cluster: ClusterId,
    /// The fingerprint of the settings that must be equal on all nodes.
    pub fingerprint: Fingerprint,
    /// `CAPABILITY_*`. Unknown bits are ignored.
    pub capabilities: u64,
    /// The sender's incarnation, which identifies the current run of its process.
    pub incarnation: u64,
}

/// Why a connection is turned down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum RefusalCode {
    /// The two sides speak different versions of the peer protocol.
    Version = 1,
    /// The two sides belong to different clusters.
    Cluster = 2,
    /// Settings that must be equal differ.
    Fingerprint = 3,
    /// The claimed id is not a member's.
    UnknownNode = 4,
    /// The wrong side has dialled. The node with the higher id must open the connection.
    Direction = 5,
    /// The static key is not the one that the configuration lists.
    Key = 6,
    /// The cryptographic handshake failed.
    Handshake = 7,
    /// The node has an older incarnation than one that was seen before, so it has forgotten the promises that
    /// it made since.
    StaleIncarnation = 8,
    /// The member does not support the group's feature level.
    Level = 9,
}
const CODES: [RefusalCode; 9] = [
    RefusalCode::Version,
    RefusalCode::Cluster,
    RefusalCode::Fingerprint,
    RefusalCode::UnknownNode,
    RefusalCode::Direction,
    RefusalCode::Key,
    RefusalCode::Handshake,
    RefusalCode::StaleIncarnation,
    RefusalCode::Level,
];

/// A handshake packet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Packet {
    /// The identity that the sender claims.
    Hello(Hello),
    /// A hello of a version that this node does not read.
    OtherVersion(u16),
    /// A message of the Noise handshake.
    Noise(Vec<u8>),
    /// The side that accepted the connection has admitted the side that opened it. Frames follow.
    Ready,
    /// The sender's part of the ML-KEM key agreement ([`Exchange`](crate::crypto::Exchange)).
    Share(Vec<u8>),
    /// The sender's ML-DSA signature of the handshake.
    Proof(Cosignature),
    /// The sender refuses the connection and closes it.
    Refuse {
        /// The reason, or `None` for a code that this version does not know.
        code: Option<RefusalCode>,
        /// The reason, as printable text for operators.
        text: String,
    },
}

/// Why bytes are not a valid handshake packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum PacketError {
    /// The other side does not speak the peer protocol.
    #[error("the other side does not speak the peer protocol (bytes {0:08x}): is the address a client port?")]
    Magic(u32),
    /// The packet's kind, length or content is invalid.
    #[error("malformed handshake packet of kind {kind} and {length} bytes")]
    Malformed {
        /// The kind in the packet's prefix.
        kind: u8,
        /// The length of its content, in bytes.
        length: usize,
    },
}

const KIND_HELLO: u8 = 1;
const KIND_NOISE: u8 = 2;
const KIND_READY: u8 = 3;
const KIND_REFUSE: u8 = 4;
const KIND_SHARE: u8 = 5;
const KIND_PROOF: u8 = 6;

fn content_max(kind: u8) -> usize {
    match kind {
        KIND_NOISE => crate::crypto::noise::MESSAGE_BYTES_MAX,
        KIND_SHARE => SHARE_BYTES_MAX,
        KIND_PROOF => COSIGNATURE_BYTES,
        _ => CONTENT_MAX,
    }
}

impl Packet {
    /// Appends the packet's bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&MAGIC.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out[start + 4] = match self {
            Packet::Hello(hello) => {
                hello.encode(out);
                KIND_HELLO
            }
            Packet::OtherVersion(version) => {
                out.extend_from_slice(&version.to_le_bytes());
                KIND_HELLO
            }
            Packet::Noise(message) => {
                out.extend_from_slice(message);
                KIND_NOISE
            }
            Packet::Ready => KIND_READY,
            Packet::Share(share) => {
                out.extend_from_slice(share);
                KIND_SHARE
            }
            Packet::Proof(proof) => {
                out.extend_from_slice(proof.bytes());
                KIND_PROOF
            }
            Packet::Refuse { code, text } => {
                out.push(code.map_or(0, |code| code as u8));
                // Truncating may split a UTF-8 character. The receiver then shows a replacement character.
                out.extend_from_slice(&text.as_bytes()[..text.len().min(CONTENT_MAX - 1)]);
                KIND_REFUSE
            }
        };
        let length = out.len() - start - PREFIX;
        assert!(length <= content_max(out[start + 4]));
        out[start + 6..start + 8].copy_from_slice(&(length as u16).to_le_bytes());
    }
    /// Decodes the packet at the start of `bytes`, and returns it with its length. Returns `None` if the
    /// packet is still incomplete.
    pub fn decode(bytes: &[u8]) -> Result<Option<(Packet, usize)>, PacketError> {
        // Reject a wrong magic number at its first wrong byte, so that a client of another protocol need not
        // wait for a timeout.
        let seen = bytes.len().min(4);
        if bytes[..seen] != MAGIC.to_le_bytes()[..seen] {
            let mut found = [0; 4];
            found[..seen].copy_from_slice(&bytes[..seen]);
            return Err(PacketError::Magic(u32::from_be_bytes(found)));
        }
        let Some(prefix) = bytes.first_chunk::<PREFIX>() else { return Ok(None) };
        let (kind, length) = (prefix[4], usize::from(u16::from_le_bytes([prefix[6], prefix[7]])));
        let malformed = PacketError::Malformed { kind, length };
        if prefix[5] != 0 || content_max(kind) < length {
            return Err(malformed);
        }
        let Some(content) = bytes.get(PREFIX..PREFIX + length) else { return Ok(None) };
        let packet = match kind {
            KIND_HELLO => Hello::decode(content).ok_or(malformed)?,
            KIND_NOISE => Packet::Noise(content.to_vec()),
            KIND_READY if content.is_empty() => Packet::Ready,
            KIND_SHARE => Packet::Share(content.to_vec()),
            KIND_PROOF => Packet::Proof(Cosignature::from_bytes(content).ok_or(malformed)?),
            KIND_REFUSE => {
                let (code, text) = content.split_first().ok_or(malformed)?;
                let code = CODES.into_iter().find(|known| *known as u8 == *code);
                Packet::Refuse { code, text: printable(text) }
            }
            _ => return Err(malformed),
        };
        Ok(Some((packet, PREFIX + length)))
    }
}

impl Hello {
    /// The highest feature level that the sender supports.
    pub fn level(&self) -> u64 {
        (self.capabilities >> CAPABILITY_LEVEL_SHIFT & 0xff).max(crate::base::level::V1)
    }
    /// The sender's shard, which links only to the same shard of another node.
    pub fn shard(&self) -> u8 {
        (self.capabilities >> CAPABILITY_SHARD_SHIFT) as u8
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&[self.node.0, 0, 0, 0, 0, 0]);
        out.extend_from_slice(&self.cluster.0);
        out.extend_from_slice(&self.fingerprint.0);
        out.extend_from_slice(&self.capabilities.to_le_bytes());
        out.extend_from_slice(&self.incarnation.to_le_bytes());
    }
    fn decode(content: &[u8]) -> Option<Packet> {
        let version = u16::from_le_bytes(*content.first_chunk()?);
        if version != VERSION {
            return Some(Packet::OtherVersion(version));
        }
        let content: &[u8; HELLO] = content.try_into().ok()?;
        let u64_at = |at: usize| u64::from_le_bytes(content[at..at + 8].try_into().expect("eight bytes"));
        content[3..8].iter().all(|byte| *byte == 0).then(|| {
            Packet::Hello(Hello {
                node: NodeId(content[2]),
                cluster: ClusterId(content[8..24].try_into().expect("16 bytes")),
                fingerprint: Fingerprint(content[24..56].try_into().expect("32 bytes")),
                capabilities: u64_at(56),
                incarnation: u64_at(64),
            })
        })
    }
}

/// Replaces control characters with spaces, so that text from an unauthenticated peer cannot control an
/// operator's terminal.
fn printable(text: &[u8]) -> String {
    String::from_utf8_lossy(text).chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn packets() -> Vec<Packet> {
        let hello = Hello {
            node: NodeId(4),
            cluster: ClusterId([1; 16]),
            fingerprint: Fingerprint([2; 32]),
            capabilities: CAPABILITY_ENCRYPT,
            incarnation: 9,
        };
        vec![
            Packet::Hello(hello),
            Packet::OtherVersion(7),
            Packet::Noise(vec![1, 2, 3]),
            Packet::Ready,
            Packet::Refuse { code: Some(RefusalCode::Key), text: "node 3 proved another key".into() },
            Packet::Refuse { code: None, text: String::new() },
            Packet::Share(vec![5; SHARE_BYTES_MAX]),
            Packet::Proof(Cosignature::from_bytes(&[6; COSIGNATURE_BYTES]).unwrap()),
        ]
    }

    #[test]
    fn packets_round_trip_and_a_partial_packet_is_incomplete() {
        for packet in packets() {
            let mut bytes = Vec::new();
            packet.encode(&mut bytes);
            assert_eq!(Packet::decode(&bytes), Ok(Some((packet, bytes.len()))));
            for cut in 0..bytes.len() {
                assert_eq!(Packet::decode(&bytes[..cut]), Ok(None));
            }
        }
    }

    #[test]
    fn a_long_reason_is_cut_and_control_characters_are_not_passed_on() {
        let mut bytes = Vec::new();
        let text = "ä\u{1b}[2J".repeat(200);
        Packet::Refuse { code: Some(RefusalCode::Key), text }.encode(&mut bytes);
        let Ok(Some((Packet::Refuse { text, .. }, _))) = Packet::decode(&bytes) else { panic!("a refusal") };
        assert!(text.starts_with("ä [2J") && text.chars().count() < CONTENT_MAX);
    }

    #[test]
    fn another_protocol_is_rejected_at_its_first_byte() {
        assert_eq!(Packet::decode(b"*1\r\n"), Err(PacketError::Magic(0x2a31_0d0a)));
        assert_eq!(Packet::decode(b"G"), Err(PacketError::Magic(0x4700_0000)));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_cause_no_panic(bytes in prop::collection::vec(any::<u8>(), 0..100), which in 0..8usize, at: prop::sample::Index) {
            let _ = Packet::decode(&bytes);
            let mut packet = Vec::new();
            packets()[which].encode(&mut packet);
            let at = at.index(packet.len());
            packet[at] = packet[at].wrapping_add(1);
            if let Ok(Some((_, length))) = Packet::decode(&packet) {
                prop_assert!(length <= packet.len());
            }
        }
    }
}
