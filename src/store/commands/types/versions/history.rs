//! The stored form of a version history: the fields of one object. No field is ever removed, so its position identifies it, and the
//! versions lie in the order of publication.
//!
//! ```text
//! "heads"      the positions of the versions without children
//! "newest"     the position of each writer's newest version, by the writer's index
//! "names"      the position of each writer's field, by the writer's index
//! "w" name     the writer's index
//! "v" name     writer's index · parents · counters · time u64 · the parents' positions · the counters by writer · data
//! ```
//! All numbers are little-endian, and `u32` unless stated.

use crate::commands::state::State;
use crate::error::{CommandError, Outcome};
use crate::table::fields::{Field, Fields};
use crate::table::record::Kind;
use bytes::{Buf, BufMut};

const HEADS: &[u8] = b"heads";
const NEWEST: &[u8] = b"newest";
const WRITERS: &[u8] = b"names";
const WRITER: &[u8] = b"w";
const VERSION: &[u8] = b"v";

pub(super) struct Version<'a> {
    pub writer: u32,
    /// The log time of its publication, in milliseconds.
    pub time: u64,
    pub parents: Vec<u32>,
    /// How many versions of each writer this version descends from, itself included. Writers that joined
    /// later are omitted.
    pub vector: Vec<u32>,
    pub data: &'a [u8],
}

impl<'a> Version<'a> {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = encode(&[self.writer, self.parents.len() as u32, self.vector.len() as u32]);
        bytes.put_u64_le(self.time);
        [&bytes, &encode(&self.parents), &encode(&self.vector), self.data].concat()
    }

    fn decode(mut bytes: &'a [u8]) -> Option<Version<'a>> {
        let mut number = || bytes.try_get_u32_le().ok();
        let (writer, parents, counters) = (number()?, number()?, number()?);
        let time = bytes.try_get_u64_le().ok()?;
        let (parents, rest) = bytes.split_at_checked(4 * parents as usize)?;
        let (vector, data) = rest.split_at_checked(4 * counters as usize)?;
        Some(Version { writer, time, parents: decode(parents), vector: decode(vector), data })
    }
}

/// A history to read. A missing key is an empty one.
pub(super) struct History<'a> {
    state: &'a State,
    fields: Option<&'a Fields>,
}

impl<'a> History<'a> {
    pub fn at(state: &'a State, key: &[u8]) -> Result<History<'a>, CommandError> {
        Ok(History { state, fields: state.look_object(key, Kind::Versions)? })
    }

    pub fn heads(&self) -> Vec<u32> {
        decode(self.value(HEADS))
    }
    pub fn newest(&self) -> Vec<u32> {
        decode(self.value(NEWEST))
    }
    pub fn writer(&self, name: &[u8]) -> Option<u32> {
        self.value(&[WRITER, name].concat()).try_get_u32_le().ok()
    }
    pub fn writer_name(&self, writer: u32) -> Result<&'a [u8], CommandError> {
        let mut position = self.value(WRITERS).chunks(4).nth(writer as usize).ok_or_else(damaged)?;
        self.name(position.try_get_u32_le().map_err(|_| damaged())?)
    }

    pub fn position(&self, version: &[u8]) -> Option<u32> {
        self.find(&[VERSION, version].concat())
    }
    /// The name of the version or writer at a position.
    pub fn name(&self, position: u32) -> Result<&'a [u8], CommandError> {
        self.items().get(position as usize).and_then(|field| field.name().get(1..)).ok_or_else(damaged)
    }
    pub fn version(&self, position: u32) -> Result<Version<'a>, CommandError> {
        self.items()
            .get(position as usize)
            .and_then(|field| Version::decode(field.value()))
            .ok_or_else(damaged)
    }
    /// The positions of the versions published after `position`, or of all versions if it is `None`.
    pub fn versions_after(&self, position: Option<u32>) -> impl Iterator<Item = u32> {
        let (first, items) = (position.map_or(0, |position| position + 1), self.items());
        (first..items.len() as u32).filter(|position| items[*position as usize].name().starts_with(VERSION))
    }

    fn items(&self) -> &'a [Field] {
        self.fields.map_or(&[], Fields::items)
    }
    fn find(&self, field: &[u8]) -> Option<u32> {
        self.fields?.position(self.state.table.field_mark(field), field).map(|position| position as u32)
    }
    fn value(&self, field: &[u8]) -> &'a [u8] {
        self.find(field).map_or(&[], |position| self.items()[position as usize].value())
    }
}

/// Stores a version whose name is new. `version.writer` must be an existing writer's index or the next free
/// index.
pub(super) fn append(
    state: &mut State,
    key: &[u8],
    name: &[u8],
    writer: &[u8],
    version: &Version<'_>,
) -> Outcome {
    let history = History::at(state, key)?;
    let (position, mut heads, mut newest) = (history.items().len() as u32, history.heads(), history.newest());
    let mut writers = decode(history.value(WRITERS));
    let mut put = |field: &[u8], value: &[u8]| state.put_object_field(key, Kind::Versions, field, value);

    put(&[VERSION, name].concat(), &version.encode());
    if let Some(last) = newest.get_mut(version.writer as usize) {
        *last = position;
    } else {
        put(&[WRITER, writer].concat(), &encode(&[version.writer]));
        writers.push(position + 1);
        put(WRITERS, &encode(&writers));
        newest.push(position);
    }
    put(NEWEST, &encode(&newest));
    heads.retain(|head| version.parents.binary_search(head).is_err());
    heads.push(position);
    put(HEADS, &encode(&heads));
    Ok(())
}

fn encode(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn decode(bytes: &[u8]) -> Vec<u32> {
    bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect()
}

/// This error occurs only if a snapshot or backup was edited.
fn damaged() -> CommandError {
    CommandError::Model("ERR this version history is damaged; delete the key or restore a backup".into())
}
