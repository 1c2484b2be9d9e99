//! The members that a command has computed from other sets or sorted sets, and how it stores them within bounded memory.
//!
//! A command must know the size of its result before it changes anything. So it computes a large result twice: once to measure it, and once
//! more in batches to store it.

use crate::commands::state::State;
use crate::commands::types::collection::editor::Editor;
use crate::commands::types::sorted_sets;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::table::collection::{Collection, Entry, Key, Type};
use crate::table::record::{Record, View};
use quorate_core::base::level;
use quorate_resp::events::Class;
use std::ops::Range;

/// An upper bound of the logical bytes of a member in one tree, excluding its name. `KEY_BYTES` is the same
/// for a key.
const MEMBER_BYTES: u64 = 32;
const KEY_BYTES: u64 = 256;
/// The insertion work is measured for at most this many members of a result. The estimate from the sizes of
/// the sources covers the rest.
const MEASURED_MEMBERS: usize = 128;
/// The bytes that a member counts in a batch in addition to its name. This is also its minimum cost in a
/// reply.
const ITEM_BYTES: usize = 24;
/// The size limit of a batch. Batches shape the trees of a sorted set, so changing this or the next limit
/// needs a new feature level.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// The most bytes of a sorted set's members that one command may store or remove. Each batch rewrites most
/// pages of one tree, so the writes to disk grow with the square of this.
const REORDERED_BYTES_MAX: u64 = 256 << 20;

/// Copies of members with their scores.
#[derive(Default)]
pub(crate) struct Members {
    names: Vec<u8>,
    items: Vec<(Range<usize>, f64)>,
}

impl Members {
    /// Has space for so many short members.
    pub fn with_capacity(count: usize) -> Members {
        Members { names: Vec::with_capacity(16 * count), items: Vec::with_capacity(count) }
    }
    pub fn push(&mut self, name: &[u8], score: f64) {
        self.items.push((self.names.len()..self.names.len() + name.len(), score));
        self.names.extend_from_slice(name);
    }
    pub fn len(&self) -> usize {
        self.items.len()
    }
    /// Whether the batch has space for more members.
    pub fn has_space(&self) -> bool {
        self.names.len() + ITEM_BYTES * self.len() < BATCH_BYTES_MAX
    }
    pub fn get(&self, index: usize) -> (&[u8], f64) {
        let (name, score) = &self.items[index];
        (&self.names[name.clone()], *score)
    }
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.items.iter().map(|(name, score)| (&self.names[name.clone()], *score))
    }
    pub fn sort_by_hash(&mut self) {
        self.items.sort_by_cached_key(|(name, _)| Key::hashed(&self.names[name.clone()]).order);
    }
    pub fn sort_by_score(&mut self) {
        let names = &self.names;
        self.items.sort_unstable_by_key(|(name, score)| sorted_sets::score_key(*score, &names[name.clone()]));
    }
}

/// The size of a result, and its members unless they exceed `bytes_max`.
pub(crate) struct Gathered {
    pub len: usize,
    pub name_bytes: u64,
    pub members: Option<Members>,
    bytes_max: u64,
}

impl Gathered {
    pub fn up_to(bytes_max: usize) -> Gathered {
        Gathered { len: 0, name_bytes: 0, members: Some(Members::default()), bytes_max: bytes_max as u64 }
    }
    pub fn for_store() -> Gathered {
        Gathered::up_to(BATCH_BYTES_MAX)
    }
    pub fn push(&mut self, name: &[u8], score: f64) {
        (self.len, self.name_bytes) = (self.len + 1, self.name_bytes + name.len() as u64);
        if self.bytes_max < self.bytes() {
            self.members = None;
        }
        self.members.iter_mut().for_each(|members| members.push(name, score));
    }
    fn bytes(&self) -> u64 {
        self.name_bytes + (ITEM_BYTES * self.len) as u64
    }
}

/// Refuses a command that would add or remove too many bytes of a sorted set's members. `bytes` is an
/// estimate.
pub(crate) fn admit_reordered(state: &State, bytes: u64) -> Outcome {
    if bytes <= REORDERED_BYTES_MAX || state.level < level::V6 {
        return Ok(());
    }
    Err(CommandError::limit(format!(
        "ERR the command would store or remove about {bytes} bytes of a sorted set's members, above the limit of \
         {REORDERED_BYTES_MAX}; do it in parts"
    )))
}

/// Replaces `key` with a set or a sorted set of a result's members, or deletes it if there are none. Returns
/// their number.
///
/// For a large result, `next_batch` recomputes the next batch and returns whether more follow. It receives
/// the previous collection at `key`.
pub(crate) fn store(
    state: &mut State,
    (key, kind, event): (&[u8], Type, &'static str),
    result: Gathered,
    mut next_batch: impl FnMut(&mut State, Option<&Collection>, &mut Members) -> bool,
) -> Result<usize, CommandError> {
    if result.len == 0 {
        state.remove_and_notify(key);
        return Ok(0);
    }
    let (trees, class) = if kind == Type::Set { (1, Class::Set) } else { (2, Class::SortedSet) };
    let bytes = result.name_bytes + MEMBER_BYTES * result.len as u64;
    let replaced = state.peek(key).map_or(0, |record| record.size());
    let growth = (trees * bytes + key.len() as u64 + KEY_BYTES).saturating_sub(replaced);
    state.admit_growth(growth)?;
    if kind == Type::SortedSet {
        admit_reordered(state, result.bytes())?;
    }
    state.measure(trees * (bytes / 2 + work::EDIT * result.len.min(MEASURED_MEMBERS) as u64));
    let old = match result.members.is_none().then(|| state.look(key)).flatten().map(Record::view) {
        Some(View::Collection(collection)) => Some(collection.clone()),
        _ => None,
    };
    let mut editor = Editor::replacing(state, key, kind);
    let (mut has_more, mut batch) = (result.members.is_none(), result.members.unwrap_or_default());
    loop {
        has_more = has_more && next_batch(editor.state, old.as_ref(), &mut batch);
        match kind {
            Type::Set => editor.put_all(
                super::MEMBERS,
                batch.iter().map(|(name, _)| Entry { key: Key::hashed(name), value: &[] }),
            ),
            _ => sorted_sets::put_all(&mut editor, &mut batch),
        }
        if !has_more {
            break;
        }
        batch.names.clear();
        batch.items.clear();
    }
    editor.finish(class, event);
    Ok(result.len)
}
