//! Stores the audit trail and the self-healing register as hidden records of group 1, from feature level 3
//! on.
//!
//! The trail is a hash chain of [`Entry`]s, of which the newest [`ENTRIES_MAX`] are kept. The register is one
//! small value that nodes change by compare-and-set; the store does not interpret it. `commands` executes the
//! [`Request`]s. A position is a node's number in the cluster.
//!
//! ```text
//! PREFIX              a hash: "head" -> last seq u64 · its hash; "register" -> version u64 · value; position u8 -> its last append id
//! PREFIX · page u64   a hash: seq % 128 as u8 -> entry
//! ```
//! Changing a limit of this module needs a new feature level.

pub(crate) mod commands;
mod entry;
#[cfg(test)]
mod tests;

pub use entry::{Entry, Event, Kind, verify};

use bytes::Buf;
use quorate_resp::batch::write_frame;
use quorate_resp::read;

const PAGE_ENTRIES: u64 = 128;
const PAGES_MAX: u64 = 64;
/// The most entries that are kept. The oldest 128 are deleted together.
pub const ENTRIES_MAX: u64 = PAGE_ENTRIES * PAGES_MAX;
/// The most events in one request.
pub const EVENTS_MAX: usize = 64;
/// The most entries in one reply.
pub const LISTED_MAX: u64 = 256;
/// The longest value of the register.
pub(crate) const REGISTER_BYTES_MAX: usize = 64 * 1024;

/// A request to group 1 about the trail or the register. Each can be repeated after an unknown outcome.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// Appends events, unless this node has appended with the same session and this number or a higher one.
    Append {
        /// Differs between the starts of a node.
        session: u64,
        /// Rises with each request of the session.
        number: u64,
        /// At most [`EVENTS_MAX`].
        events: &'a [Event],
    },
    /// Returns a [`Page`].
    List {
        /// The page begins after the entry with this number. If it is `None`, the page ends with the newest
        /// entry.
        after: Option<u64>,
        /// The most entries to return.
        limit: u64,
    },
    /// Returns the [`Register`].
    Get,
    /// Sets the register and appends events in one step, if the register has this version. Returns the [`Register`] either way.
    Swap {
        version: u64,
        value: &'a [u8],
        /// At most [`EVENTS_MAX`].
        events: &'a [Event],
    },
}

impl Request<'_> {
    /// Whether the request must go through the log.
    pub fn is_write(&self) -> bool {
        matches!(self, Request::Append { .. } | Request::Swap { .. })
    }

    /// Encodes the request as a batch.
    pub fn encode(&self) -> Vec<u8> {
        let bytes = |number: u64| number.to_le_bytes().to_vec();
        let (opcode, mut args, events) = match *self {
            Request::Append { session, number, events } => {
                (commands::APPEND, vec![bytes(session), bytes(number)], events)
            }
            Request::List { after, limit } => {
                (commands::LIST, [limit].into_iter().chain(after).map(bytes).collect(), &[][..])
            }
            Request::Get => (commands::GET, Vec::new(), &[][..]),
            Request::Swap { version, value, events } => {
                (commands::SWAP, vec![bytes(version), value.to_vec()], events)
            }
        };
        args.extend(events.iter().map(Event::encode));
        let mut batch = Vec::new();
        write_frame(&mut batch, opcode, 0, args.iter().map(Vec::as_slice));
        batch
    }
}

/// Encodes a [`Request::List`] whose batch ends with `tail`, which the store ignores.
pub fn list_with(after: u64, limit: u64, tail: &[u8]) -> Vec<u8> {
    let mut batch = Vec::new();
    write_frame(
        &mut batch,
        commands::LIST,
        0,
        [&limit.to_le_bytes(), &after.to_le_bytes(), tail].into_iter(),
    );
    batch
}

/// The content of a reply to a [`Request`], or its error.
pub fn payload(reply: &[u8]) -> Result<&[u8], String> {
    read::bulk(reply).ok_or_else(|| String::from_utf8_lossy(reply).trim().trim_start_matches('-').to_string())
}

/// Consecutive entries of the trail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The number of the oldest entry that is kept.
    pub first: u64,
    /// The number of the newest entry, or 0 if there is none.
    pub last: u64,
    /// Sorted by `seq`. An entry that is too damaged to decode is left out.
    pub entries: Vec<Entry>,
}

impl Page {
    /// Reads the payload of a reply to [`Request::List`].
    pub fn decode(payload: &[u8]) -> Option<Page> {
        let (mut header, mut rest) = payload.split_at_checked(16)?;
        let mut page = Page { first: header.get_u64_le(), last: header.get_u64_le(), entries: Vec::new() };
        while let Some((length, tail)) = rest.split_first_chunk() {
            let (entry, tail) = tail.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            page.entries.extend(Entry::decode(entry));
            rest = tail;
        }
        Some(page)
    }
}

/// The self-healing register.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Register {
    /// The number of changes so far.
    pub version: u64,
    /// Empty at version 0.
    pub value: Vec<u8>,
}

impl Register {
    /// Reads the payload of a reply to [`Request::Get`] or [`Request::Swap`].
    pub fn decode(payload: &[u8]) -> Register {
        let whole = |(version, value): (&[u8; 8], &[u8])| Register {
            version: u64::from_le_bytes(*version),
            value: value.to_vec(),
        };
        payload.split_first_chunk().map(whole).unwrap_or_default()
    }
}
