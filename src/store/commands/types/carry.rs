//! Serializes keys and large values so that they can move to another partition. They cannot move as they are
//! stored, because each partition numbers its own pages (of collections) and chunks (of large values).
//!
//! ```text
//! key     a frame whose opcode is the record's kind: [key] [deadline u64] [meta], and for each entry [header] [name] [value]
//! header  form u8 · tree u8 · order u64
//! splice  after the meta: [tree u64 · rank u64 · the entries to remove there u64]
//! ```
//! A collection consists of ordered trees of entries, and a rank is an index within a tree. A *splice* is a
//! frame that edits an existing key instead of replacing it.

use super::blob::{self};
use super::collection::editor::Editor;
use crate::commands::state::State;
use crate::commands::state::builder::Builder;
use crate::commands::views::blob::Value;
use crate::error::CommandError;
use crate::table::Table;
use crate::table::chunks::{PREFIX, UPLOAD};
use crate::table::collection::{Key, Reader, TREES_MAX, Type};
use crate::table::fields::Fields;
use crate::table::format::STRING;
use crate::table::hidden::is_hidden;
use crate::table::record::{Kind, Record, View};
use bytes::Buf;
use quorate_core::base::Stamp;
use quorate_core::limits::BATCH_BYTES_MAX;
use quorate_resp::Op;
use quorate_resp::batch::{Frame, Frames, write_frame};
use quorate_resp::blob::{Part, Reference, Window, mark_values};
use quorate_resp::coordination::{CARRIED_BYTES_MAX, too_much_carried};
use quorate_resp::read;
use quorate_resp::reply::{Version, Writer};
use std::borrow::Cow;

/// One entry of a record: the number of its tree, its key and its value.
type Entry<'a> = (usize, Key<'a>, Cow<'a, [u8]>);

fn write(out: &mut Vec<u8>, (opcode, flags): (u8, u8), args: &[Cow<'_, [u8]>]) {
    write_frame(out, opcode, flags, args.iter().map(|arg| &**arg));
}

/// The `form` byte of a large value. With `LARGE`, the value's bytes follow. With `STAGED`, the number (u32)
/// of previously uploaded chunks that hold them follows.
const LARGE: u8 = 1;
pub(crate) const STAGED: u8 = 2;
/// The flag of a frame that changes the key instead of replacing it.
pub(crate) const SPLICE: u8 = 1;

pub(crate) fn header(form: u8, tree: usize, key: Key<'_>) -> [u8; 10] {
    let mut header = [form, tree as u8, 0, 0, 0, 0, 0, 0, 0, 0];
    header[2..].copy_from_slice(&key.order.to_le_bytes());
    header
}

/// The opcode and the `meta` argument of the record's frame.
pub(crate) fn kind_and_meta(record: &Record) -> (u8, &[u8]) {
    match record.view() {
        View::String(_) | View::Page(_) => (STRING, &[]),
        View::Hash(_) => (Kind::Hash as u8, &[]),
        View::Object(kind, _) => (kind as u8, &[]),
        View::Collection(collection) => (collection.kind() as u8, &collection.meta),
    }
}

/// The tree, the key and the stored value of each entry.
pub(crate) fn entries<'a>(
    table: &'a Table,
    record: &'a Record,
) -> Box<dyn Iterator<Item = (usize, Key<'a>, &'a [u8])> + 'a> {
    match record.view() {
        View::String(value) => Box::new(std::iter::once((0, Key::default(), value))),
        View::Hash(fields) | View::Object(_, fields) => {
            Box::new(fields.items().iter().map(|it| (0, Key::new(0, it.name()), it.value())))
        }
        View::Collection(collection) => Box::new((0..TREES_MAX).flat_map(move |tree| {
            Reader::new(table, collection).tree(tree).iter().map(move |it| (tree, it.key, it.value))
        })),
        View::Page(_) => Box::new(std::iter::empty()),
    }
}

/// Serializes those of the keys that exist.
pub(crate) fn export<'a>(
    state: &State,
    keys: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<u8>, CommandError> {
    let (mut out, mut left) = (Vec::new(), CARRIED_BYTES_MAX);
    for record in keys.filter(|key| !is_hidden(key)).filter_map(|key| state.look(key)) {
        let (kind, meta) = kind_and_meta(record);
        let mut args =
            vec![record.key().into(), Cow::from(record.deadline().0.to_le_bytes().to_vec()), meta.into()];
        for (tree, key, stored) in entries(&state.table, record) {
            let value = Value::of(stored, state.level);
            left = left
                .checked_sub(32 + key.name.len() + value.len())
                .ok_or_else(|| CommandError::limit(too_much_carried()))?;
            let header =
                header(if matches!(value, Value::Inline(_)) { 0 } else { LARGE }, tree, key).to_vec();
            args.extend([
                header.into(),
                key.name.into(),
                value.chunks(&state.table).collect::<Vec<_>>().concat().into(),
            ]);
        }
        write(&mut out, (kind, 0), &args);
    }
    Ok(out)
}

/// Stores what `export` has serialized, and returns the keys.
pub(crate) fn import<'a>(state: &mut State, keys: &'a [u8]) -> Vec<&'a [u8]> {
    Frames::new(keys).filter_map(|frame| import_key(state, &frame, &mut Vec::new())).collect()
}

/// Stores or edits the key of one frame, and returns the key. Returns `None` for a malformed frame. Values of
/// the form `STAGED` take their chunks from the front of `staged`.
pub(crate) fn import_key<'a>(
    state: &mut State,
    frame: &Frame<'a>,
    staged: &mut Vec<Part>,
) -> Option<&'a [u8]> {
    let (mut args, is_splice) = (frame.args(), frame.flags == SPLICE);
    let key = args.next().filter(|key| !is_hidden(key))?;
    let (deadline, meta) = (Stamp(args.next()?.try_get_u64_le().ok()?), args.next()?);
    let [tree, rank, removed] = splice_numbers(if is_splice { args.next()? } else { &[] });
    let mut entries: Vec<Entry<'_>> = Vec::new();
    while let (Some([form, tree, order @ ..]), Some(name), Some(mut value)) =
        (args.next(), args.next(), args.next())
    {
        let value = match *form {
            0 => value.into(),
            LARGE => store_large(state, value).into(),
            _ => Reference::encode(staged.drain(..staged.len().min(value.try_get_u32_le().ok()? as usize)))
                .into(),
        };
        entries.push((
            usize::from(*tree) % TREES_MAX,
            Key::new(u64::from_le_bytes(order.try_into().ok()?), name),
            value,
        ));
    }
    let place = state.table.place(key);
    if frame.opcode == STRING {
        state.put_string(place, key, &entries.first()?.2, deadline);
    } else if let Some(kind) = Type::from_u8(frame.opcode) {
        let mut editor = if is_splice {
            Editor::open(state, key, kind).ok()?
        } else {
            Editor::replacing(state, key, kind)
        };
        editor.set_meta(meta);
        editor.remove_range(tree % TREES_MAX, rank..rank + removed);
        for ((tree, name, value), rank) in entries.iter().zip(rank..) {
            match kind {
                Type::List => editor.insert_at(0, editor.len().min(rank), value),
                _ => _ = editor.put(*tree, *name, value),
            }
        }
        state.put_deadline(place, key, deadline);
    } else {
        let (kind, mut fields) =
            (Kind::from_u8(frame.opcode).filter(|_| !entries.is_empty())?, Fields::default());
        for (_, Key { name, .. }, value) in &entries {
            match is_splice {
                true => state.put_object_field(key, kind, name, value),
                false => _ = fields.set(state.table.field_mark(name), name, value),
            }
        }
        if !is_splice {
            state.put_record(key, Record::with_fields(kind, place.mark, key, fields, deadline));
        }
    }
    Some(key)
}

fn splice_numbers(mut bytes: &[u8]) -> [usize; 3] {
    [(); 3].map(|()| bytes.try_get_u64_le().unwrap_or(0) as u32 as usize)
}

/// For a splice frame, the key that it edits, with the tree, the rank and the number of entries that it
/// removes there.
pub(crate) fn splice_of<'a>(frame: &Frame<'a>) -> Option<(&'a [u8], [usize; 3])> {
    let mut args = frame.args();
    args.next().filter(|_| frame.flags == SPLICE).zip(args.nth(2).map(splice_numbers))
}

fn store_large(state: &mut State, value: &[u8]) -> Vec<u8> {
    let mut builder = Builder::default();
    builder.push(state, value);
    builder.finish(state)
}

/// A reply with the large values in place of their references. `None` if they are too long to carry.
pub(crate) fn inline_values(state: &State, mut reply: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while !reply.is_empty() {
        let (start, item) = (reply, read::item(&mut reply)?);
        if item.kind == read::Kind::Reference {
            let window = Window::parse(Window::split_reply(item.bytes)?.1)
                .filter(|it| out.len() + it.len <= CARRIED_BYTES_MAX)?;
            Writer::new(&mut out, Version::Resp2).bulk(&blob::pieces(&state.table, window)?.concat());
        } else {
            out.extend_from_slice(&start[..start.len() - reply.len()]);
        }
    }
    Some(out)
}

/// The key of the hidden upload record that keeps the chunks of `chunk_values` alive until the commands have
/// run.
fn upload_key() -> Vec<u8> {
    [&PREFIX[..], &[UPLOAD]].concat()
}

/// If the commands have values that no batch can hold, stores those in chunks and returns the commands with
/// chunk references in their place, as after an upload. The front end has checked that no other value of such
/// a command looks like a reference.
pub(crate) fn chunk_values(state: &mut State, commands: &[u8]) -> Option<Vec<u8>> {
    let mut parts = Vec::new();
    let rewritten = (BATCH_BYTES_MAX < commands.len()).then(|| rewrite(state, commands, true, &mut parts))?;
    if parts.is_empty() {
        return None;
    }
    let key = upload_key();
    state.put_string(state.table.place(&key), &key, &Reference::encode(parts), Stamp::ZERO);
    state.entry.staged = Some(0);
    Some(rewritten)
}

/// Ends what `chunk_values` began, after its commands have run.
pub(crate) fn release_values(state: &mut State) {
    state.entry.staged = None;
    state.remove(&upload_key());
}

/// Copies the commands with each oversized value stored in chunks, and adds those chunks to `parts`.
/// `is_outer` is false within a transaction.
fn rewrite(state: &mut State, commands: &[u8], is_outer: bool, parts: &mut Vec<Part>) -> Vec<u8> {
    let mut out = Vec::new();
    for frame in Frames::new(commands) {
        // A step that the front end has answered, such as `PING`, has no values. Treat it like `SCOPE`, which
        // has none either.
        let (op, mut args) = (frame.command().map_or(Op::Scope, |command| command.op), Vec::new());
        for (arg, is_value) in mark_values(op, frame.args()) {
            args.push(if op == Op::Exec && is_outer && args.len() == 1 {
                rewrite(state, arg, false, parts).into()
            } else if is_value && BATCH_BYTES_MAX < arg.len() {
                let reference = store_large(state, arg);
                parts.extend(Reference::parse(&reference).unwrap_or_default().parts());
                reference.into()
            } else {
                Cow::from(arg)
            });
        }
        write(&mut out, (frame.opcode, frame.flags), &args);
    }
    out
}
