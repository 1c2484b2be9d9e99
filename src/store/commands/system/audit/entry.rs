//! The entries of the audit trail, their encoding, and the hash chain.
//!
//! ```text
//! event   time u64 · kind u8 · node u32 · length u8 · name · text
//! entry   seq u64 · log time u64 · author u8 · previous hash 32 · event · hash 32
//! ```

use bytes::{Buf, BufMut};
use quorate_core::base::Digest;

/// The longest name and text of an event, in bytes.
const NAME_BYTES_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 512;

/// The kind of an event. The number is stored: never reuse one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Something is wrong with a node or a link.
    Anomaly = 1,
    /// The cluster has begun a self-healing step.
    Action = 2,
    /// A step or an anomaly has ended.
    Outcome = 3,
    /// A request to the admin endpoint has changed something, or was refused.
    Command = 4,
    /// An operator must intervene.
    Alert = 5,
}

impl Kind {
    pub const ALL: [Kind; 5] = [Kind::Anomaly, Kind::Action, Kind::Outcome, Kind::Command, Kind::Alert];

    /// The kind's name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Anomaly => "anomaly",
            Kind::Action => "action",
            Kind::Outcome => "outcome",
            Kind::Command => "command",
            Kind::Alert => "alert",
        }
    }
}

/// An event that a node appends to the trail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// When it happened by the author's clock, in milliseconds since 1970.
    pub time_ms: u64,
    pub kind: Kind,
    /// A one-word name of the cause, step or command.
    pub name: String,
    /// The id of the node that it concerns.
    pub node: Option<u32>,
    /// A sentence for the operator.
    pub text: String,
}

impl Event {
    /// Cuts the name and the text to their limits, and replaces control characters.
    pub fn new(time_ms: u64, kind: Kind, name: &str, node: Option<u32>, text: &str) -> Event {
        let (name, text) = (printable(name, NAME_BYTES_MAX), printable(text, TEXT_BYTES_MAX));
        Event { time_ms, kind, name, node: node.filter(|node| *node != 0), text }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64_le(self.time_ms);
        out.put_u8(self.kind as u8);
        out.put_u32_le(self.node.unwrap_or(0));
        out.put_u8(self.name.len() as u8);
        out.put_slice(self.name.as_bytes());
        out.put_slice(self.text.as_bytes());
        out
    }

    /// `None` for bytes that `new` and `encode` cannot have made.
    pub(super) fn decode(bytes: &[u8]) -> Option<Event> {
        let (mut header, rest) = bytes.split_at_checked(14)?;
        let (time_ms, kind, node) = (header.get_u64_le(), header.get_u8(), header.get_u32_le());
        let kind = Kind::ALL.into_iter().find(|known| *known as u8 == kind)?;
        let (name, text) = rest.split_at_checked(header.get_u8().into())?;
        let (name, text) = (std::str::from_utf8(name).ok()?, std::str::from_utf8(text).ok()?);
        Some(Event::new(time_ms, kind, name, Some(node), text))
            .filter(|it| it.name == name && it.text == text)
    }
}

fn printable(text: &str, bytes_max: usize) -> String {
    let mut out = String::new();
    for character in text.chars().map(|c| if c.is_control() { ' ' } else { c }) {
        if bytes_max < out.len() + character.len_utf8() {
            break;
        }
        out.push(character);
    }
    out
}

/// An event at its place in the trail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Counts from 1 without gaps.
    pub seq: u64,
    /// The time of its log entry, in milliseconds since 1970.
    pub logged_ms: u64,
    /// The position (the number in status and metrics) of the node that appended it. A Byzantine-tolerant
    /// group authenticates it.
    pub by: u8,
    /// The hash of the entry before it; zero for the first.
    pub previous: Digest,
    pub event: Event,
    /// Covers all other fields.
    pub hash: Digest,
}

impl Entry {
    fn hashed_bytes(&self) -> Vec<u8> {
        let (seq, logged) = (self.seq.to_le_bytes(), self.logged_ms.to_le_bytes());
        [&seq[..], &logged, &[self.by], &self.previous.0, &self.event.encode()].concat()
    }
    /// Computes the hash from the other fields.
    pub(crate) fn computed_hash(&self) -> Digest {
        Digest::of(&[&b"quorate audit entry"[..], &self.hashed_bytes()].concat())
    }
    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.hashed_bytes()[..], &self.hash.0].concat()
    }
    pub(super) fn decode(bytes: &[u8]) -> Option<Entry> {
        let (mut header, rest) = bytes.split_at_checked(17)?;
        let (previous, rest) = rest.split_first_chunk()?;
        let (event, hash) = rest.split_last_chunk()?;
        let (seq, logged_ms, by) = (header.get_u64_le(), header.get_u64_le(), header.get_u8());
        let (previous, event, hash) = (Digest(*previous), Event::decode(event)?, Digest(*hash));
        Some(Entry { seq, logged_ms, by, previous, event, hash })
    }
}

/// Checks that consecutive entries form a hash chain. The error names the first entry that does not fit.
pub fn verify(entries: &[Entry]) -> Result<(), String> {
    let mut before: Option<&Entry> = None;
    for entry in entries {
        let seq = entry.seq;
        if entry.computed_hash() != entry.hash
            || Event::decode(&entry.event.encode()).as_ref() != Some(&entry.event)
        {
            return Err(format!("entry {seq} does not match its hash"));
        }
        match before {
            Some(before) if before.seq.checked_add(1) != Some(seq) => {
                return Err(format!("entry {seq} follows entry {}", before.seq));
            }
            Some(before) if before.hash != entry.previous => {
                return Err(format!("entry {seq} does not continue the chain of entry {}", before.seq));
            }
            None if seq == 1 && entry.previous != Digest::default() => {
                return Err("entry 1 names a predecessor".into());
            }
            _ => before = Some(entry),
        }
    }
    Ok(())
}
