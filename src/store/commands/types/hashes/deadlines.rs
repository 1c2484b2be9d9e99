//! Stores, reads and enforces the expiry deadlines of hash fields.
//!
//! A hash with deadlines is a collection (a set of paged B+ trees), whatever its size. Beside its fields it
//! has two more trees, and its metadata summarises them ([`FieldDeadlines`]):
//!
//! ```text
//! BY_NAME   hashed name -> deadline u64
//! BY_TIME   (deadline, name) -> nothing
//! ```
//!
//! Like a key, a field is invisible from the first log entry whose timestamp has reached its deadline, and
//! [`purge`] frees it in bounded steps. Changing a limit of this module needs a new feature level.

use super::FIELDS;
use crate::commands::state::State;
use crate::commands::types::collection::editor::Editor;
use crate::commands::types::collection::pass::{self, Span, Subject};
use crate::commands::types::prefetch::Plan;
use crate::commands::views::hash::{BY_NAME, BY_TIME, Expiring};
use crate::table::collection::{Entry, FieldDeadlines, Key, Reader, Type};
use crate::table::locator::Locator;
use quorate_core::base::{Arrange, Stamp};
use quorate_resp::events::Class;

/// A purge stops once the keys, names and values that it has freed reach this many bytes.
const PURGED_BYTES: usize = 8 << 20;

/// Converts positions among the visible fields of the hash at `key` into positions among the stored fields,
/// of which `expired` are not visible.
pub(super) fn skip_expired(state: &mut State, key: &[u8], expired: usize, ranks: &mut [usize]) {
    let mut gaps = Vec::new();
    pass::scan(state, Subject::Key(key), Span::forward(BY_TIME, 0..expired), |hash, entry| {
        gaps.push(hash.tree(FIELDS).rank(Key::hashed(entry.key.name)));
        true
    });
    gaps.arrange();
    // Replace the position of each expired field with the number of visible fields before it.
    gaps.iter_mut().zip(0..).for_each(|(gap, earlier)| *gap = gap.saturating_sub(earlier));
    ranks.iter_mut().for_each(|rank| *rank += gaps.partition_point(|gap| *gap <= *rank));
}

/// Adds the leaves that a command on this field reads to the prefetch plan.
pub(crate) fn prefetch<'t>(plan: &mut Plan<'t>, hash: Reader<'t>, field: Key<'_>) {
    plan.add_key(hash.tree(super::FIELDS), field);
    if plan.add_key(hash.tree(BY_NAME), field) {
        plan.add_ends(hash.tree(BY_TIME), 1);
    }
}

/// Changes a field's deadline, where zero stands for none. Call it also after a field was added or removed.
pub(super) fn change(editor: &mut Editor<'_>, key: Key<'_>, from: Stamp, to: Stamp) {
    if from != to {
        if from != Stamp::ZERO {
            editor.remove(BY_TIME, Key::new(from.0, key.name));
        }
        if to == Stamp::ZERO {
            editor.remove(BY_NAME, key);
        } else {
            editor.put(BY_NAME, key, &to.0.to_le_bytes());
            editor.add(BY_TIME, Key::new(to.0, key.name), &[]);
        }
    }
    update_meta(editor);
}

/// Stores the earliest deadline in the metadata, and also the latest if every field has a deadline.
fn update_meta(editor: &mut Editor<'_>) {
    let (reader, by_time) = (editor.read(), editor.read().tree(BY_TIME));
    let at = |rank| by_time.at(rank).map(|entry| Stamp(entry.key.order));
    let meta = at(0).map(|first| {
        let last = (by_time.len() == reader.len()).then(|| at(by_time.len() - 1)).flatten();
        FieldDeadlines { first, last: last.unwrap_or(Stamp::ZERO) }.encode()
    });
    let meta = meta.as_ref().map_or(&[][..], |meta| meta);
    if meta != reader.meta() {
        editor.set_meta(meta);
    }
}

/// The next time at which `purge` has work.
#[inline]
pub(crate) fn next_purge(state: &State) -> Option<Stamp> {
    // A group that a resize has frozen leaves expiry to the groups that replace it. An edit here could reach
    // them after the end of the copy.
    state.table.field_deadlines().first().map(|(deadline, _)| deadline).filter(|_| !state.routing.is_frozen())
}

/// Frees up to `count` fields that had expired at `time`. A hash whose fields have all expired is deleted as
/// a whole, and counts as one field.
#[inline(never)]
pub(crate) fn purge(state: &mut State, time: Stamp, mut count: usize) {
    let mut bytes = 0;
    while 0 < count
        && bytes < PURGED_BYTES
        && next_purge(state).is_some_and(|deadline| deadline <= time)
        && let Some((place, record)) = state.table.first_with_field_deadline()
    {
        let key = record.key().to_vec();
        bytes += key.len();
        if record.is_expired(time) {
            state.expire(place, &key, time);
            count -= 1;
            continue;
        }
        let locator = Locator::new(&mut state.table, place, &key);
        let mut editor = Editor::reopen(state, locator, Type::Hash).expect("only a hash has such deadlines");
        count -= remove_expired(&mut editor, time, count, &mut bytes).max(1);
        state.notify(Class::Hash, "hexpired", &key);
    }
}

/// Returns how many fields it has removed, and adds their size to `bytes`.
fn remove_expired(editor: &mut Editor<'_>, time: Stamp, count: usize, bytes: &mut usize) -> usize {
    let (expired, mut names) = (Expiring::new(editor.read(), time).expired_count(), Vec::new());
    editor.scan(
        Span::forward(BY_TIME, 0..expired.min(count)),
        |hash, Entry { key: Key { name, .. }, .. }| {
            names.push(name.to_vec());
            *bytes += 3 * name.len() + hash.tree(FIELDS).get(Key::hashed(name)).map_or(0, <[u8]>::len);
            *bytes < PURGED_BYTES
        },
    );
    for key in names.iter().map(|name| Key::hashed(name)) {
        editor.remove(FIELDS, key);
        editor.remove(BY_NAME, key);
    }
    editor.remove_range(BY_TIME, 0..names.len());
    update_meta(editor);
    names.len()
}
