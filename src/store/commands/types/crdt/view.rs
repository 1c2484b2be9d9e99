//! Updates a key's ordinary record after a merge, so that it matches the key's CRDT items (see `item`).

use super::item::{Item, Kind, Name, Version};
use super::{Replica, expiry, items};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::{hashes, sets};
use crate::table::collection::Type;
use crate::table::record::View;
use quorate_core::base::Stamp;
use quorate_core::wire::crdt::Dot;
use quorate_resp::Op;
use quorate_resp::batch::{self, Reader};
use quorate_resp::events::Class;

/// The kind of the items that the key's record shows.
fn shown(state: &State, key: &[u8]) -> Option<Kind> {
    Some(match state.look(key)?.view() {
        View::String(_) => Kind::String,
        View::Collection(collection) if collection.kind() == Type::Set => Kind::Member,
        _ => Kind::Field,
    })
}

/// Updates the key's record after one of its items has changed from `old` to `new`.
pub(super) fn update(replica: &mut Replica, state: &mut State, name: Name<'_>, old: &Item, new: &Item) {
    if expiry::is_local(state) && replica.hidden.contains(name.key) {
        rebuild(replica, state, name.key);
    } else {
        // No record may count as expired meanwhile, or it would lose its other elements.
        let now = std::mem::replace(&mut state.now, Stamp::ZERO);
        update_record(replica, state, name, old, new);
        state.now = now;
    }
    if 0 < replica.deadline_items || name.kind == Kind::Deadline {
        replica.hidden.update(state, name.key);
    }
}

/// Gives a hidden key, which has lost its record by expiring on this replica, its record back, unless its
/// deadline has passed.
pub(super) fn rebuild(replica: &Replica, state: &mut State, key: &[u8]) {
    let (deadline, name) = (deadline(state, key), Name::of(key, Kind::String));
    if deadline != Stamp::ZERO && deadline <= state.now {
        return;
    }
    match items::get(state, name).visible() {
        Some(value) => show(state, name, &value),
        None => reveal(replica, state, key),
    }
    if state.look(key).is_some() {
        state.put_deadline(state.table.place(key), key, deadline);
    }
}

fn update_record(replica: &Replica, state: &mut State, name: Name<'_>, old: &Item, new: &Item) {
    let (key, value) = (name.key, new.visible());
    if name.kind != Kind::Deadline && old.visible() != value {
        match (value, shown(state, key)) {
            (Some(_), Some(shown)) if shown < name.kind => {}
            (Some(value), shown) => {
                if shown.is_some_and(|shown| shown != name.kind) {
                    state.remove(key);
                }
                show(state, name, &value);
            }
            (None, shown) if shown == Some(name.kind) => {
                hide(state, name);
                reveal(replica, state, key);
            }
            (None, _) => {}
        }
    }
    if (0 < replica.deadline_items || name.kind == Kind::Deadline)
        && let Some(current) = state.look(key).map(|record| record.deadline())
    {
        let wanted = deadline(state, key);
        if wanted != current {
            state.put_deadline(state.table.place(key), key, wanted);
        }
    }
}

/// If the key has no record, builds one from its fields or members. A key has items of a second type only
/// after concurrent writes.
pub(super) fn reveal(replica: &Replica, state: &mut State, key: &[u8]) {
    if state.look(key).is_some() || !replica.may_have_elements(key) {
        return;
    }
    let elements = items::of_key(state, key, Kind::Field).filter(|(name, _)| name.kind != Kind::Deadline);
    let live: Vec<(Kind, Vec<u8>, Vec<u8>)> = elements
        .filter_map(|(name, item)| Some((name.kind, name.element.to_vec(), item.visible()?.into_owned())))
        .collect();
    for (kind, element, value) in live.iter().take_while(|(kind, ..)| *kind == live[0].0) {
        show(state, Name { key, kind: *kind, element }, value);
    }
}

/// The key's deadline. It does not apply to a string that was set later.
pub(super) fn deadline(state: &State, key: &[u8]) -> Stamp {
    deadline_and_dot(state, key).map_or(Stamp::ZERO, |(deadline, _)| deadline)
}

/// Like `deadline`, with the id (dot) of the write that has set it.
pub(super) fn deadline_and_dot(state: &State, key: &[u8]) -> Option<(Stamp, Dot)> {
    let item = items::get(state, Name::of(key, Kind::Deadline));
    let last = item.values().into_iter().next()?;
    let string = items::get(state, Name::of(key, Kind::String));
    let command = |version: &Version| (version.time, version.dot.node);
    if string.values().first().is_some_and(|value| command(last) < command(value)) {
        return None;
    }
    Some((Stamp(u64::from_le_bytes(last.value()?.try_into().ok()?)), last.dot))
}

/// Puts a string, a field or a member into the key's record.
pub(super) fn show(state: &mut State, Name { key, kind, element }: Name<'_>, value: &[u8]) {
    match kind {
        Kind::String => {
            state.put_string(state.table.place(key), key, value, Stamp::ZERO);
            state.notify(Class::String, "set", key);
        }
        Kind::Field => call(state, Op::Hset, &[key, element, value]),
        Kind::Member => call(state, Op::Sadd, &[key, element]),
        Kind::Deadline => {}
    }
}

/// Removes a string, a field or a member from the key's record.
fn hide(state: &mut State, Name { key, kind, element }: Name<'_>) {
    match kind {
        Kind::String => {
            state.remove(key);
            state.notify(Class::Generic, "del", key);
        }
        Kind::Field => call(state, Op::Hdel, &[key, element]),
        Kind::Member => call(state, Op::Srem, &[key, element]),
        Kind::Deadline => {}
    }
}

/// Runs a command without the checks that a client's command gets, because a merge cannot be refused.
fn call(state: &mut State, op: Op, args: &[&[u8]]) {
    let (mut frame, reply) = (Vec::new(), &mut Reply::nowhere());
    batch::write(&mut frame, op, 0, args.iter().copied());
    let args = Reader::new(&frame).next().expect("it was just written").args();
    let outcome = match op {
        Op::Hset => hashes::hset(state, op, args, reply),
        Op::Hdel => hashes::hdel(state, args, reply),
        _ => sets::run(state, op, args, reply),
    };
    debug_assert_eq!(outcome, Ok(()), "the caller has checked the type");
}
