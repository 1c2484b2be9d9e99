//! The messages of fault detection. Each is a kind byte and little-endian fields.

use super::report::{Cause, Opinion};
use super::{POSITIONS, contains};

const PING: u8 = 0;
const PONG: u8 = 1;
const OPINIONS: u8 = 2;
const UPDATE: u8 = 3;

const OPINION_BYTES: usize = 16;
/// The bit in an opinion's cause byte that marks a score from a forecast.
const FORECAST: u8 = 0x80;

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Message {
    Ping {
        sequence: u32,
    },
    Pong {
        sequence: u32,
        clock_ms: u64,
        /// The mean duration of the sender's log writes since its last pong to this peer; 0 if there were none.
        flush_us: u32,
    },
    /// The sender's anomaly scores of its peers, which are its row in `matrix`.
    Opinions(Vec<Opinion>),
    /// The parameters of the sender's autoencoder after local training.
    Update(Vec<f32>),
}

impl Message {
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Message::Ping { sequence } => [&[PING][..], &sequence.to_le_bytes()].concat(),
            Message::Pong { sequence, clock_ms, flush_us } => {
                [&[PONG][..], &sequence.to_le_bytes(), &clock_ms.to_le_bytes(), &flush_us.to_le_bytes()]
                    .concat()
            }
            Message::Opinions(opinions) => {
                let mut out = vec![OPINIONS];
                for opinion in opinions {
                    out.extend([
                        opinion.node,
                        opinion.cause as u8 | (FORECAST * u8::from(opinion.is_forecast)),
                    ]);
                    out.extend(((opinion.score * 1000.0) as u16).to_le_bytes());
                    out.extend(crate::encoding::bytes_of(&[
                        opinion.value,
                        opinion.usual,
                        opinion.rtt_ms.unwrap_or(-1.0),
                    ]));
                }
                out
            }
            Message::Update(parameters) => [&[UPDATE], crate::encoding::bytes_of(parameters)].concat(),
        }
    }

    /// `None` unless the bytes are exactly one message, and all its numbers are finite and in range.
    pub fn decode(bytes: &[u8]) -> Option<Message> {
        let (kind, rest) = bytes.split_first()?;
        match *kind {
            PING => Some(Message::Ping { sequence: u32::from_le_bytes(rest.try_into().ok()?) }),
            PONG => {
                let (sequence, rest) = rest.split_first_chunk()?;
                let (clock_ms, flush_us) = rest.split_first_chunk()?;
                Some(Message::Pong {
                    sequence: u32::from_le_bytes(*sequence),
                    clock_ms: u64::from_le_bytes(*clock_ms),
                    flush_us: u32::from_le_bytes(flush_us.try_into().ok()?),
                })
            }
            OPINIONS => opinions(rest).map(Message::Opinions),
            UPDATE => floats(rest).map(Message::Update),
            _ => None,
        }
    }
}

fn opinions(bytes: &[u8]) -> Option<Vec<Opinion>> {
    let (chunks, []) = bytes.as_chunks::<OPINION_BYTES>() else { return None };
    let mut seen = 0;
    let opinion = |chunk: &[u8; OPINION_BYTES]| {
        let (node, score) = (chunk[0], f32::from(u16::from_le_bytes([chunk[2], chunk[3]])) / 1000.0);
        // A repeated node would let one observer count twice.
        if POSITIONS <= usize::from(node) || contains(seen, node) || 1.0 < score {
            return None;
        }
        seen |= 1 << node;
        let [value, usual, rtt_ms] = floats(&chunk[4..])?[..] else { return None };
        let (cause, is_forecast) =
            (*Cause::ALL.get(usize::from(chunk[1] & !FORECAST))?, FORECAST <= chunk[1]);
        Some(Opinion {
            node,
            score,
            cause,
            is_forecast,
            value,
            usual,
            rtt_ms: (0.0 <= rtt_ms).then_some(rtt_ms),
        })
    };
    chunks.iter().map(opinion).collect()
}

fn floats(bytes: &[u8]) -> Option<Vec<f32>> {
    let (chunks, []) = bytes.as_chunks() else { return None };
    chunks.iter().map(|chunk| Some(f32::from_le_bytes(*chunk)).filter(|value| value.is_finite())).collect()
}
