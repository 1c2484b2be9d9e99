//! `DUMP` and `RESTORE`, and the values of an export, in Redis's serialization (`resp::rdb`).

use crate::commands::reply::Reply;
use crate::commands::search;
use crate::commands::state::builder::Builder;
use crate::commands::state::{State, quota};
use crate::commands::types::collection::args::{at_least, is};
use crate::commands::types::collection::editor::Editor;
use crate::commands::types::crdt::Execute;
use crate::commands::types::hashes::{self};
use crate::commands::types::sets::result::Members;
use crate::commands::types::sorted_sets::{self, score};
use crate::commands::types::strings::next;
use crate::commands::types::{json, streams};
use crate::commands::views::blob::Value;
use crate::commands::views::hash::Expiring;
use crate::commands::views::hash::Hash;
use crate::commands::work::WORK_MAX;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use crate::table::Table;
use crate::table::collection::{self, Entry, Key, Reader, Type};
use crate::table::fields::ORDERED_MAX;
use crate::table::record::{Kind, Record, View};
use quorate_core::base::{Stamp, level};
use quorate_core::limits::{BULK_BYTES_MAX, REPLY_BYTES_MAX};
use quorate_resp::batch::{self, Args};
use quorate_resp::blob::{is_reference, is_value};
use quorate_resp::events::Class;
use quorate_resp::rdb::{self, Collection, Input, Piece, Word, write};
use std::borrow::Cow;
use std::cell::Cell;

/// The most bytes that decoding a payload may allocate. Changing it needs a new feature level.
const DECODED_BYTES_MAX: u64 = 2 * WORK_MAX;

/// The bytes of a stored value. Those of a large value are joined from its chunks.
fn joined<'a>(table: &'a Table, stored: &'a [u8]) -> Cow<'a, [u8]> {
    match Value::of(stored, level::NEWEST) {
        Value::Inline(bytes) => bytes.into(),
        large => Vec::from_iter(large.chunks(table)).concat().into(),
    }
}

/// The value as it is seen at `now`. Fails if Redis has no such type, or if the value has more than about `bytes_max` bytes.
pub(crate) fn encode<'a>(
    table: &'a Table,
    record: &'a Record,
    now: Stamp,
    bytes_max: usize,
) -> Result<write::Value, CommandError> {
    let too_large = || {
        CommandError::limit(format!(
            "ERR the value exceeds {bytes_max} bytes, the limit of DUMP; use `quorate export`"
        ))
    };
    if (bytes_max as u64) < record.size() {
        return Err(too_large());
    }
    let left = Cell::new(Some(bytes_max));
    let load = |stored: &'a [u8]| {
        left.update(|left| left?.checked_sub(Value::of(stored, level::NEWEST).len()));
        left.get().map_or(Cow::default(), |_| joined(table, stored))
    };
    let value = match record.view() {
        View::String(stored) => write::Value::string(&load(stored)),
        View::Hash(fields) => {
            let mut out = write::Value::collection(Collection::Hash, fields.len());
            for field in fields.items() {
                out.word(field.name());
                out.word(&load(field.value()));
            }
            out
        }
        View::Object(Kind::Json, fields) => {
            write::Value::json(&crate::commands::views::json::text(table, fields))
        }
        View::Collection(collection) => {
            let paged = Paged { table, record, collection, now };
            let part = paged.part(0, usize::MAX, &load);
            let mut out = paged.header(part.nodes);
            out.append(part.value);
            out
        }
        _ => {
            let kind = record.type_name();
            return Err(CommandError::text(format!(
                "ERR Redis has no type {kind}; use `quorate ctl backup`"
            )));
        }
    };
    left.get().map(|_| value).ok_or_else(too_large)
}

/// A collection, which can be encoded in parts.
#[derive(Clone, Copy)]
pub(crate) struct Paged<'a> {
    table: &'a Table,
    record: &'a Record,
    collection: &'a collection::Collection,
    now: Stamp,
}

/// Some consecutive elements of a collection, encoded.
pub(crate) struct Part {
    pub value: write::Value,
    /// The rank (element index) at which the next part begins, or `None` after the last part.
    pub next: Option<usize>,
    /// For a stream, the number of listpack nodes in this part.
    pub nodes: u64,
}

impl<'a> Paged<'a> {
    pub fn of(table: &'a Table, record: &'a Record, now: Stamp) -> Option<Paged<'a>> {
        let View::Collection(collection) = record.view() else { return None };
        Some(Paged { table, record, collection, now })
    }

    pub fn is_stream(self) -> bool {
        self.collection.kind() == Type::Stream
    }

    /// If this is a hash whose fields can expire, the hash and its earliest deadline.
    fn expiring(self) -> Option<(Expiring<'a>, Option<Stamp>)> {
        let Hash::Expiring(hash) = Hash::of(self.table, self.record, self.now)? else { return None };
        Some((hash, hash.next_deadline()))
    }

    /// The bytes that precede the parts. `nodes` is the sum of the parts' `nodes`.
    pub fn header(self, nodes: u64) -> write::Value {
        let kind = match self.collection.kind() {
            Type::List => Collection::List,
            Type::Set => Collection::Set,
            Type::SortedSet => Collection::SortedSet,
            Type::Hash => Collection::Hash,
            Type::Stream => return write::Value::stream_header(nodes, false),
        };
        match self.expiring() {
            Some((hash, Some(earliest))) => write::Value::expiring_hash(earliest.0, hash.len()),
            Some((hash, None)) => write::Value::collection(kind, hash.len()),
            None => write::Value::collection(kind, self.collection.len()),
        }
    }

    /// Encodes about `bytes` bytes of elements, starting at index `rank`.
    pub fn next_part(self, rank: usize, bytes: usize) -> Part {
        self.part(rank, bytes, &|stored| joined(self.table, stored))
    }

    /// Like `next_part`. `load` turns a stored value, which may be a reference to chunks, into its bytes.
    fn part(self, mut rank: usize, bytes: usize, load: &dyn Fn(&'a [u8]) -> Cow<'a, [u8]>) -> Part {
        let (reader, mut value) = (Reader::new(self.table, self.collection), write::Value::part());
        if self.is_stream() {
            let (rank, nodes) = streams::dump::encode_entries(reader, (rank, bytes), load, &mut value);
            let next = value.has(bytes).then_some(rank);
            if next.is_none() {
                streams::dump::encode_tail(reader, &mut value);
            }
            return Part { value, next, nodes };
        }
        let (kind, expiring) = (self.collection.kind(), self.expiring());
        let tree = expiring.map_or(reader.tree(0), |(hash, _)| hash.stored());
        for entry in tree.range(rank..tree.len()) {
            rank += 1;
            match expiring {
                Some((hash, _)) if hash.is_expired(entry.key) => continue,
                Some((hash, Some(earliest))) => {
                    value.field_deadline(hash.deadline(Key::hashed(entry.key.name)).0.checked_sub(earliest.0))
                }
                _ => {}
            }
            if kind != Type::List {
                value.word(entry.key.name);
            }
            match kind {
                Type::List | Type::Hash => value.word(&load(entry.value)),
                Type::SortedSet => value.score(score::decode(entry.value)),
                Type::Set | Type::Stream => {}
            }
            if value.has(bytes) {
                break;
            }
        }
        Part { value, next: Some(rank).filter(|rank| *rank < tree.len()), nodes: 0 }
    }
}

/// DUMP key.
pub(crate) fn dump(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let Some(record) = state.look(next(&mut args)?) else {
        reply.null();
        return Ok(());
    };
    let encoded = encode(&state.table, record, state.now, REPLY_BYTES_MAX);
    let payload = encoded.inspect_err(|_| state.measure(REPLY_BYTES_MAX as u64))?.payload();
    state.measure(payload.len() as u64);
    reply.bulk(&payload);
    Ok(())
}

/// RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ count] [APPEND].
///
/// `APPEND` is an extension. It merges a stream into the stored one, so that an import can send a stream of
/// any size in parts, and repeat any part.
pub(crate) fn restore(
    state: &mut State,
    mut args: Args<'_>,
    reply: &mut Reply<'_>,
    execute: Execute,
) -> Outcome {
    let (key, ttl, payload) = (next(&mut args)?, next(&mut args)?, next(&mut args)?);
    let (mut replaces, mut appends, mut base) = (false, false, state.now.0);
    while let Some(option) = args.next() {
        match () {
            _ if is(option, "REPLACE") => replaces = true,
            _ if is(option, "APPEND") => appends = true,
            _ if is(option, "ABSTTL") => base = 0,
            _ if is(option, "IDLETIME") => {
                _ = at_least(next(&mut args)?, 0, "ERR Invalid IDLETIME value, must be >= 0")?
            }
            _ if !is(option, "FREQ") => return Err(CommandError::Syntax),
            _ if (0..256).contains(&integer(next(&mut args)?)?) => {}
            _ => return Err(CommandError::text("ERR Invalid FREQ value, must be >= 0 and <= 255")),
        }
    }
    if !replaces && !appends && state.peek(key).is_some() {
        return Err(CommandError::text("BUSYKEY Target key name already exists."));
    }
    let ttl = u64::try_from(integer(ttl)?)
        .map_err(|_| CommandError::text("ERR Invalid TTL value, must be >= 0"))?;
    let deadline = (0 < ttl).then(|| Stamp((base + ttl).min(i64::MAX as u64)));
    let mut pieces = decode(state, payload)?;
    if deadline.is_some_and(|deadline| deadline <= state.now) {
        if state.remove(key) {
            state.notify(Class::Generic, "del", key);
        }
        reply.ok();
        return Ok(());
    }
    if appends && !pieces.iter().any(|piece| matches!(piece, Piece::Counters(_))) {
        return Err(CommandError::text("ERR APPEND takes only a stream; use REPLACE"));
    }
    pieces.iter_mut().try_for_each(|piece| prepare(state, piece))?;
    if !appends {
        state.remove(key);
    }
    // Suspend the memory limit and events: no piece may fail now, and only the whole `RESTORE` is announced.
    let outer = (std::mem::take(&mut state.local.events), std::mem::take(&mut state.entry.memory_max));
    if store_sorted(state, key, &pieces) {
        pieces.retain(|piece| !matches!(piece, Piece::Elements(..)));
    }
    let outcome = pieces.iter().try_for_each(|piece| store(state, key, piece, execute));
    (state.local.events, state.entry.memory_max) = outer;
    outcome?;
    deadline.into_iter().for_each(|deadline| state.put_deadline(state.table.place(key), key, deadline));
    state.notify(Class::Generic, "restore", key);
    reply.ok();
    Ok(())
}

/// Verifies a payload and decodes it into pieces, which are parts of the value of bounded size. Fails if the
/// value exceeds a limit.
fn decode(state: &State, payload: &[u8]) -> Result<Vec<Piece>, CommandError> {
    let too_large = || {
        CommandError::limit(format!(
            "ERR the value exceeds {DECODED_BYTES_MAX} bytes when it is decoded; use `quorate import`"
        ))
    };
    if DECODED_BYTES_MAX < Value::of(payload, state.level).len() as u64 {
        return Err(too_large());
    }
    let (payload, mut pieces) = (joined(&state.table, payload), Vec::new());
    if !rdb::is_intact(&payload, state.level) {
        return Err(CommandError::text("ERR DUMP payload version or checksum are wrong"));
    }
    let mut rest = &payload[..];
    let mut input = Input::new(&mut rest, DECODED_BYTES_MAX);
    input.level = state.level;
    let outcome = input.payload(&mut |piece| pieces.push(piece));
    state.measure(input.spent());
    match outcome {
        _ if DECODED_BYTES_MAX < input.spent() => Err(too_large()),
        Ok(()) if state.entry.memory_max != 0 && state.is_full_by(input.spent()) => {
            Err(state.out_of_memory())
        }
        Ok(()) if !pieces.is_empty() => Ok(pieces),
        _ => Err(CommandError::text("ERR Bad data format")),
    }
}

/// Runs every check that could refuse a piece, and moves its large values into chunks. Unused chunks are
/// freed after the command.
fn prepare(state: &mut State, piece: &mut Piece) -> Outcome {
    let max = crate::commands::types::blob::name_bytes_max(state.level);
    let check_name = |name: &[u8]| match name.len() {
        len if len <= max => Ok(()),
        len => Err(CommandError::limit(format!(
            "ERR a name has {len} bytes, above the limit of {max}; shorten it"
        ))),
    };
    match piece {
        Piece::String(value) => chunk(state, value, false),
        Piece::Json(text) => json::normalize(text),
        Piece::Elements(collection, words) => words.iter_mut().zip(1..).try_for_each(|(word, at)| {
            if is_value(collection.command(), at, &[]) { chunk(state, word, true) } else { check_name(word) }
        }),
        Piece::ExpiringFields(fields) => fields.iter_mut().try_for_each(|field| {
            check_name(&field.name).and_then(|()| chunk(state, &mut field.value, true))
        }),
        Piece::Entries(entries) => {
            entries.iter_mut().flat_map(|entry| &mut entry.1).try_for_each(|word| chunk(state, word, true))
        }
        Piece::Counters(_) => Ok(()),
        Piece::Group(group, consumer) => check_name(consumer.as_ref().map_or(&group.name, |it| &it.name)),
        Piece::Omitted(what) => {
            Err(CommandError::text(format!("ERR the payload has {what}, which this server does not support")))
        }
    }
}

/// Replaces a large value with a reference to new chunks.
#[inline(always)]
fn chunk<V: AsRef<[u8]> + From<Vec<u8>>>(state: &mut State, value: &mut V, is_element: bool) -> Outcome {
    if BULK_BYTES_MAX < value.as_ref().len() || is_reference(value.as_ref()) {
        if is_element {
            quota::admit_large_element(state)?;
        }
        let mut builder = Builder::default();
        builder.push(state, value.as_ref());
        *value = builder.finish(state).into();
    }
    Ok(())
}

/// Creates a list, a set, a sorted set or a large hash from all `Piece::Elements` in the order of its tree, which fills one page after another.
/// Returns false if the pieces must be added one by one instead.
fn store_sorted(state: &mut State, key: &[u8], pieces: &[Piece]) -> bool {
    let elements = pieces.iter().filter_map(|piece| match piece {
        Piece::Elements(collection, words) => Some((*collection, words)),
        _ => None,
    });
    let is_plain = level::V6 <= state.level && state.crdt.is_none();
    let kind = match elements.clone().next().filter(|_| is_plain) {
        Some((Collection::List, _)) => {
            let values = elements.flat_map(|(_, words)| words).map(Word::as_slice);
            Editor::replacing(state, key, Type::List).push_all(0, values);
            return true;
        }
        Some((Collection::Set, _)) => Type::Set,
        Some((Collection::SortedSet, _)) => Type::SortedSet,
        // Only `HSET` asks the indexes whether they can take a hash.
        Some((Collection::Hash, words))
            if 2 * ORDERED_MAX < words.len() && !search::is_indexed(state, key) =>
        {
            Type::Hash
        }
        _ => return false,
    };
    let elements = elements.flat_map(|(collection, words)| words.chunks_exact(collection.width()));
    let mut entries = Vec::from_iter(elements.map(|words| match words {
        [score, member] if kind == Type::SortedSet => Entry { key: Key::hashed(member), value: score },
        _ => Entry { key: Key::hashed(&words[0]), value: words.get(1).map_or(&[], Word::as_slice) },
    }));
    // The last of equal names counts.
    entries.reverse();
    entries.sort_by_key(|entry| entry.key);
    entries.dedup_by_key(|entry| entry.key);
    if kind == Type::Hash && entries.len() <= ORDERED_MAX {
        return false;
    }
    let mut editor = Editor::replacing(state, key, kind);
    if kind == Type::SortedSet {
        let mut members = Members::default();
        for Entry { key, value } in entries {
            members.push(key.name, score::parse(value).expect("the decoder has printed it"));
        }
        sorted_sets::put_all(&mut editor, &mut members);
    } else {
        editor.put_all(0, entries.into_iter());
    }
    true
}

/// Adds one decoded piece to the key.
fn store(state: &mut State, key: &[u8], piece: &Piece, execute: Execute) -> Outcome {
    match piece {
        Piece::String(value) => state.put_string(state.table.place(key), key, value, Stamp::ZERO),
        Piece::Json(text) => json::put_text(state, key, text),
        Piece::Elements(collection, words) => {
            let mut frame = Vec::new();
            batch::write(
                &mut frame,
                collection.command(),
                0,
                [key].into_iter().chain(words.iter().map(Word::as_slice)),
            );
            batch::Reader::new(&frame)
                .try_for_each(|command| execute(state, &command, &mut Reply::nowhere()))?;
        }
        Piece::ExpiringFields(fields) => hashes::expiry::restore(state, key, fields)?,
        _ => streams::dump::merge(state, key, piece)?,
    }
    Ok(())
}
