//! Executes the requests for the audit trail (a hash chain of events) and the self-healing register (a small
//! compare-and-set value). Like the internal commands on the catalog, each is alone in its batch and has no
//! name, so Redis clients cannot send it. Every reply is one bulk string or an error.

use super::{EVENTS_MAX, Entry, Event, LISTED_MAX, PAGE_ENTRIES, PAGES_MAX, REGISTER_BYTES_MAX, Register};
use crate::commands::reply::write_error;
use crate::commands::state::State;
use crate::error::CommandError;
use crate::table::audit::PREFIX;
use crate::table::record::Kind;
use quorate_core::base::{Digest, GROUP_ONE, level};
use quorate_core::limits::NODES_MAX;
use quorate_core::machine::Replies;
use quorate_resp::batch::{Args, Frame, Frames};
use quorate_resp::reply::{Version, Writer};

pub(super) const APPEND: u8 = 244;
pub(super) const LIST: u8 = 245;
pub(super) const GET: u8 = 246;
pub(super) const SWAP: u8 = 247;

const HEAD: &[u8] = b"head";
const REGISTER: &[u8] = b"register";

/// Returns the request if `batch` consists of exactly one, and the feature level allows it.
#[inline]
pub(crate) fn only_in(batch: &[u8], level: u64) -> Option<Frame<'_>> {
    if !matches!(batch.first(), Some(APPEND..=SWAP)) || level < level::V3 {
        return None;
    }
    let mut frames = Frames::new(batch);
    frames.next().filter(|_| frames.is_clean())
}

/// `may_write` says whether the request came through the log.
#[cold]
pub(crate) fn execute(state: &mut State, frame: Frame<'_>, may_write: bool, replies: Option<&mut Replies>) {
    let is_from_node = (1..=NODES_MAX).contains(&usize::from(state.entry.origin.node.0));
    let answer = match frame.opcode {
        LIST | GET if replies.is_none() => return,
        _ if state.group != GROUP_ONE => Err(CommandError::Syntax),
        LIST => list(state, frame.args()),
        GET => Ok(field(state, PREFIX, REGISTER).to_vec()),
        _ if !may_write => Err(CommandError::WriteAmongReads("audit")),
        // Only nodes may write here. A native client can submit any batch, so check the sender.
        _ if !is_from_node => Err(CommandError::ReservedKey),
        APPEND => append(state, frame.args()),
        _ => swap(state, frame.args()),
    };
    let Some(replies) = replies else { return };
    match answer {
        Ok(payload) => Writer::new(&mut replies.bytes, Version::Resp2).bulk(&payload),
        Err(error) => write_error(replies, &error),
    }
    replies.ends.push(replies.bytes.len() as u32);
}

fn append(state: &mut State, mut args: Args<'_>) -> Result<Vec<u8>, CommandError> {
    let (session, count) = (number(args.next())?, number(args.next())?);
    let (events, author) = (events(args)?, [state.entry.origin.node.0]);
    let last = field(state, PREFIX, &author).split_at_checked(8);
    let is_repeated = last.is_some_and(|(last_session, last_count)| {
        last_session == session.to_le_bytes() && number(Some(last_count)).is_ok_and(|last| count <= last)
    });
    if !is_repeated {
        put_field(state, PREFIX, &author, &[session.to_le_bytes(), count.to_le_bytes()].concat());
        events.into_iter().for_each(|event| push(state, event));
    }
    Ok(Vec::new())
}

fn swap(state: &mut State, mut args: Args<'_>) -> Result<Vec<u8>, CommandError> {
    let version = number(args.next())?;
    let value = args.next().filter(|value| value.len() <= REGISTER_BYTES_MAX).ok_or(CommandError::Syntax)?;
    let events = events(args)?;
    if Register::decode(field(state, PREFIX, REGISTER)).version == version {
        let next = [&version.wrapping_add(1).to_le_bytes()[..], value].concat();
        put_field(state, PREFIX, REGISTER, &next);
        events.into_iter().for_each(|event| push(state, event));
    }
    Ok(field(state, PREFIX, REGISTER).to_vec())
}

/// Appends an event to the chain, and deletes the oldest page if there are too many.
fn push(state: &mut State, event: Event) {
    let (last, previous) = head(state);
    let (seq, logged_ms, by) = (last.saturating_add(1), state.now.0, state.entry.origin.node.0);
    let mut entry = Entry { seq, logged_ms, by, previous, event, hash: Digest::default() };
    entry.hash = entry.computed_hash();
    let (page, slot) = position(seq);
    if let Some(oldest) = page.checked_sub(PAGES_MAX) {
        state.remove(&page_key(oldest));
    }
    put_field(state, &page_key(page), &slot, &entry.encode());
    put_field(state, PREFIX, HEAD, &[&seq.to_le_bytes()[..], &entry.hash.0].concat());
}

fn list(state: &State, mut args: Args<'_>) -> Result<Vec<u8>, CommandError> {
    let (limit, last) = (number(args.next())?.min(LISTED_MAX), head(state).0);
    let after = args.next().map_or(Ok(last.saturating_sub(limit)), |after| number(Some(after)))?;
    let first = position(last.max(1)).0.saturating_sub(PAGES_MAX - 1) * PAGE_ENTRIES + 1;
    let mut payload = [first.to_le_bytes(), last.to_le_bytes()].concat();
    for seq in (after.saturating_add(1).max(first)..=last).take(limit as usize) {
        let (page, slot) = position(seq);
        let entry = field(state, &page_key(page), &slot);
        payload.extend_from_slice(&(entry.len() as u32).to_le_bytes());
        payload.extend_from_slice(entry);
    }
    Ok(payload)
}

/// The number and the hash of the newest entry.
fn head(state: &State) -> (u64, Digest) {
    let decoded = field(state, PREFIX, HEAD)
        .split_first_chunk()
        .and_then(|(seq, hash)| Some((u64::from_le_bytes(*seq), Digest(hash.try_into().ok()?))));
    decoded.unwrap_or_default()
}

/// The page of an entry, and its field there.
fn position(seq: u64) -> (u64, [u8; 1]) {
    ((seq - 1) / PAGE_ENTRIES, [(seq % PAGE_ENTRIES) as u8])
}

fn page_key(page: u64) -> Vec<u8> {
    [&PREFIX[..], &page.to_be_bytes()].concat()
}

/// Empty if the record or the field is missing.
fn field<'s>(state: &'s State, key: &[u8], name: &[u8]) -> &'s [u8] {
    let fields = state.look_object(key, Kind::Audit).ok().flatten();
    fields.and_then(|fields| fields.get(state.table.field_mark(name), name)).unwrap_or_default()
}

/// Sets a field. Below feature level 3 a client can store a key with the prefix, but not as `Kind::Audit`. So
/// a record of another kind is ignored and replaced.
fn put_field(state: &mut State, key: &[u8], name: &[u8], value: &[u8]) {
    if state.look_object(key, Kind::Audit).is_err() {
        state.remove(key);
    }
    state.put_object_field(key, Kind::Audit, name, value);
}

fn number(arg: Option<&[u8]>) -> Result<u64, CommandError> {
    arg.and_then(|arg| arg.try_into().ok()).map(u64::from_le_bytes).ok_or(CommandError::Syntax)
}

fn events(args: Args<'_>) -> Result<Vec<Event>, CommandError> {
    let events: Option<Vec<Event>> = args.take(EVENTS_MAX + 1).map(Event::decode).collect();
    events.filter(|events| events.len() <= EVENTS_MAX).ok_or(CommandError::Syntax)
}
