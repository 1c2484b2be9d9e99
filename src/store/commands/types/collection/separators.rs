//! Erases removed members and scores from the separator keys in the B+ trees of all collections, for a
//! compaction. It needs feature level 6.
//!
//! When a leaf is split, its separator is derived from its first entry, and outlives that entry. A *pass*
//! visits every leaf in steps, and derives its separator again from the entry that is first now. So removals
//! cost nothing extra. The pass stores its cursor in a hidden record:
//!
//! ```text
//! audit::PREFIX · "pass"   a string, while a pass runs: collection id u64 · tree u8 · order u64 · name
//! ```
//!
//! Writes between the steps cannot hide an old separator from the pass. Splits and merges keep the
//! separator's key, and the cursor is a key. `RENAME` keeps the collection's id, and `COPY` takes an id above
//! all others. Changing a limit of this module needs a new feature level.

use super::editor::Editor;
use crate::commands::state::State;
use crate::commands::types::sorted_sets::SCORES;
use crate::table::audit::PREFIX;
use crate::table::collection::pages::Address;
use crate::table::collection::{Key, Reader, TREES_MAX, Type};
use crate::table::locator::Locator;
use crate::table::record::{Record, View};
use crate::values::Reads;
use bytes::Buf;
use quorate_core::base::Stamp;

/// The most trees and leaves that one step visits, and the most leaves that it reads. The limits are lower in
/// tests, so that less data reaches them.
const VISITS_MAX: usize = if cfg!(test) { 32 } else { 2048 };
const READS_MAX: usize = if cfg!(test) { 4 } else { 256 };
/// A step ends once it has copied this many bytes of keys and names.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// Identifies a leaf by a key that it covers.
#[derive(Default)]
struct Cursor {
    /// The collection's id.
    id: u64,
    tree: usize,
    order: u64,
    name: Vec<u8>,
}

impl Cursor {
    fn new(id: u64, tree: usize, key: Key<'_>) -> Cursor {
        Cursor { id, tree, order: key.order, name: key.name.to_vec() }
    }
    fn key(&self) -> Key<'_> {
        Key::new(self.order, &self.name)
    }
    fn encode(&self) -> Vec<u8> {
        [&self.id.to_le_bytes()[..], &[self.tree as u8], &self.order.to_le_bytes(), &self.name].concat()
    }
    fn load(state: &State) -> Option<Cursor> {
        let (mut header, name) = state.look_string(&record_key()).ok()??.split_at_checked(17)?;
        Some(Cursor::new(header.get_u64_le(), header.get_u8().into(), Key::new(header.get_u64_le(), name)))
    }
}

/// One leaf whose branches a step renews.
struct Visit {
    /// The key that holds the collection.
    owner: Vec<u8>,
    kind: Type,
    at: Cursor,
    /// The leaf, if the separator before it may hold data.
    leaf: Option<Address>,
}

fn record_key() -> Vec<u8> {
    [&PREFIX[..], b"pass"].concat()
}

pub(crate) fn is_running(state: &State) -> bool {
    Cursor::load(state).is_some()
}

/// Returns the visits of the next step, and the cursor of the step after that. It reads no leaf.
fn plan(state: &State) -> (Vec<Visit>, Option<Cursor>) {
    let (table, start) = (&state.table, Cursor::load(state).unwrap_or_default());
    let (mut visits, mut count, mut reads, mut bytes) = (Vec::new(), 0, 0, 0);
    for (id, owner) in table.pages().owners_from(start.id) {
        let view = table.peek(table.place(owner), owner).and_then(Record::cached_view);
        let Some(View::Collection(collection)) = view else { unreachable!("an owner stays in memory") };
        let (reader, kind) = (Reader::new(table, collection), collection.kind());
        // The entries of a list have no keys.
        let trees = if kind == Type::List { 1 } else { collection.roots.len().min(TREES_MAX) };
        for tree in (0..trees).filter(|tree| (start.id, start.tree) <= (id, *tree)) {
            let mut next =
                Some(if (id, tree) == (start.id, start.tree) { start.key() } else { Key::default() });
            while let Some(key) = next.take() {
                if VISITS_MAX <= count || READS_MAX <= reads || COPIED_BYTES_MAX <= bytes {
                    return (visits, Some(Cursor::new(id, tree, key)));
                }
                count += 1;
                let Some(path) = reader.tree(tree).path_to(key).filter(|_| kind != Type::List) else { break };
                // Only scores are user data. In other trees, `order` is a hash, a time or a number.
                let is_score = (kind, tree) == (Type::SortedSet, SCORES);
                let has_data =
                    path.lower_bound().is_some_and(|(bound, _)| is_score || !bound.name.is_empty());
                (reads, bytes) = (reads + usize::from(has_data), bytes + owner.len() + key.name.len());
                let (at, leaf) = (Cursor::new(id, tree, key), has_data.then_some(path.leaf));
                visits.push(Visit { owner: owner.to_vec(), kind, at, leaf });
                next = path.upper_bound();
            }
        }
    }
    (visits, None)
}

/// Starts reading from disk the leaves that the next step needs.
pub(crate) fn prefetch(state: &State, reads: &mut Reads) {
    let leaves = plan(state).0.into_iter().filter_map(|visit| Some(visit.leaf?.peek(&state.table)));
    leaves.filter(|leaf| leaf.is_cold()).for_each(|leaf| _ = state.table.storage.prefetch(leaf, reads));
}

/// Begins a pass, or continues the running one.
pub(crate) fn step(state: &mut State) {
    let (visits, next) = plan(state);
    for Visit { owner, kind, at, leaf } in visits {
        let place = state.table.place(&owner);
        let record = Locator::new(&mut state.table, place, &owner);
        let mut editor = Editor::reopen(state, record, kind).expect("the plan has its type");
        editor.renew_branches(at.tree, at.key(), leaf.is_some());
        state.table.drop_loaded();
    }
    let key = record_key();
    match next {
        Some(next) => state.put_string(state.table.place(&key), &key, &next.encode(), Stamp::ZERO),
        None => _ = state.remove(&key),
    }
}
