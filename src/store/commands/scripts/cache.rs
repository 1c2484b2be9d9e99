//! The loaded scripts of a group: one hidden record of `Kind::Script`, with a field for each script.
//!
//! ```text
//! SHA-1 in hexadecimal -> is pinned u8 · log time u64, big endian · text
//! ```
//! `SCRIPT LOAD` pins a script. Those that only `EVAL` has loaded are evicted, the oldest first.

use crate::commands::state::State;
use crate::commands::state::scripts::{before_change, cache_key};
use crate::error::{CommandError, Outcome};
use crate::table::fields::{Field, Fields};
use crate::table::record::Kind;
use quorate_core::base::level;
use quorate_core::limits::MIB;

/// The limits on the number and the total size of a group's scripts. Changing them needs a new feature level.
pub(super) const SCRIPTS_MAX: usize = 2048;
const BYTES_MAX: usize = 4 * MIB;
const HEADER_BYTES: usize = 9;

fn fields(state: &State) -> Option<&Fields> {
    state.look_object(&cache_key(), Kind::Script).ok().flatten()
}

fn stored<'s>(state: &'s State, sha: &str) -> Option<&'s [u8]> {
    fields(state)?.get(state.table.field_mark(sha.as_bytes()), sha.as_bytes())
}

pub(super) fn get<'s>(state: &'s State, sha: &str) -> Option<&'s [u8]> {
    stored(state, sha)?.get(HEADER_BYTES..)
}

fn is_pinned(value: &[u8]) -> bool {
    value.first() == Some(&1)
}

/// The unpinned script that is evicted after `last`, or first.
fn oldest_after<'f>(all: &'f [Field], last: Option<&'f Field>) -> Option<&'f Field> {
    // The time and the beginning of the name decide nearly all comparisons, without a call.
    let number = |bytes: &[u8]| bytes.first_chunk().map_or(0, |first| u64::from_be_bytes(*first));
    let age = |field: &'f Field| {
        (number(field.value().get(1..).unwrap_or_default()), number(field.name()), field.name())
    };
    let (last, unpinned) = (last.map(age), all.iter().filter(|field| !is_pinned(field.value())));
    unpinned.filter(|field| last.is_none_or(|last| last < age(field))).min_by_key(|field| age(field))
}

/// Adds a script that has been checked, and evicts unpinned ones if the limits require it. With `pins`, the
/// script is never evicted.
pub(super) fn put(state: &mut State, sha: &str, text: &[u8], pins: bool) -> Outcome {
    if stored(state, sha).is_some_and(|value| is_pinned(value) || !pins) {
        return Ok(());
    }
    let value = [&[u8::from(pins)][..], &state.now.0.to_be_bytes(), text].concat();
    // `SCRIPT LOAD` is exempt from the memory limit, because a client may need that script to free memory.
    // `BYTES_MAX` bounds the growth.
    let is_exempt = pins && level::V4 <= state.level;
    if !is_exempt && state.entry.memory_max != 0 && state.is_full_by(value.len() as u64) {
        return Err(state.out_of_memory());
    }
    let (all, old) = (fields(state).map_or(&[][..], Fields::items), stored(state, sha));
    let mut count = all.len() + usize::from(old.is_none());
    // The weight is an upper bound, which saves a pass over all scripts while it is below the limit.
    let mut bytes = fields(state).map_or(0, Fields::weight) as usize + value.len();
    if BYTES_MAX < bytes {
        bytes = all.iter().map(|field| field.value().len()).sum::<usize>() + value.len();
    }
    bytes -= old.map_or(0, <[u8]>::len);
    let (mut evicted, mut last) = (Vec::new(), None);
    while SCRIPTS_MAX < count || BYTES_MAX < bytes {
        let Some(field) = oldest_after(all, last) else {
            return Err(CommandError::limit(format!(
                "ERR the loaded scripts would exceed {SCRIPTS_MAX} scripts or {BYTES_MAX} bytes; send SCRIPT FLUSH, \
                 and pass varying data in ARGV"
            )));
        };
        last = Some(field);
        if field.name() != sha.as_bytes() {
            (count, bytes) = (count - 1, bytes - field.value().len());
            evicted.push(field.name().to_vec());
        }
    }
    before_change(state);
    let key = cache_key();
    // Below feature level 3 a client could have used this key.
    if state.look_object(&key, Kind::Script).is_err() {
        state.remove(&key);
    }
    state.put_object_field(&key, Kind::Script, sha.as_bytes(), &value);
    evicted.iter().for_each(|name| state.remove_object_field(&key, name));
    Ok(())
}

/// The digests of the scripts that only `EVAL` has loaded.
pub(crate) fn unpinned(state: &State) -> Vec<Vec<u8>> {
    let all = fields(state).map_or(&[][..], Fields::items);
    all.iter().filter(|field| !is_pinned(field.value())).map(|field| field.name().to_vec()).collect()
}

/// Evicts the scripts that only `EVAL` has loaded, because their text may quote the data that they wrote. It
/// needs feature level 6.
pub(crate) fn evict_unpinned(state: &mut State) {
    for sha in unpinned(state) {
        before_change(state);
        match fields(state).map(Fields::len) {
            Some(1) => _ = state.remove(&cache_key()),
            _ => state.remove_object_field(&cache_key(), &sha),
        }
    }
}

/// Adds a script that a resize has copied from another group. If both groups have it, the pinned or newer
/// copy wins. The next `put` restores the limits.
pub(crate) fn merge(state: &mut State, sha: &[u8], value: &[u8]) {
    if fields(state).and_then(|all| all.get(state.table.field_mark(sha), sha)) < Some(value) {
        state.put_object_field(&cache_key(), Kind::Script, sha, value);
    }
}
