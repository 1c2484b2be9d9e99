//! [`Editor`]: changes the B+ trees of a collection. Each call descends to one leaf, and updates, splits or merges the nodes on its way back.
//!
//! The roots are in the key's record, and every other node is a *page*, a hidden record of its own. A *rank*
//! is the position of an entry in its tree.
//!
//! Every change ends with an update of the key's record, so that `WATCH` sees it. A call that changes nothing
//! updates nothing.

use super::pass::{self, Span, Subject};
use crate::commands::state::State;
use crate::error::CommandError;
use crate::table::collection::node::{self, Child, ENTRIES_MAX, Entry, Key, Node};
use crate::table::collection::pages::{self, Address};
use crate::table::collection::tree::Reader;
use crate::table::collection::{Collection, TREES_MAX, Type, of_type};
use crate::table::locator::Locator;
use crate::table::record::Record;
use quorate_core::base::Stamp;
use quorate_resp::blob::{Reference, is_reference};
use quorate_resp::events::Class;
use smallvec::SmallVec;
use std::ops::Range;
use std::slice;

/// How many entries of a long sequence are gathered at a time.
const RUN_MAX: usize = 8 * ENTRIES_MAX;

/// Changes the collection at a key. The first change creates the key, and only `finish` and `clear` delete
/// it.
pub(crate) struct Editor<'a> {
    pub state: &'a mut State,
    record: Locator<'a>,
    kind: Type,
    /// The id under which the collection's pages are stored, or 0 until it has a page.
    id: u64,
    /// The amount that the next update of the key's record must add to its `page_bytes`. That update also
    /// raises its `longest` to `longest`.
    page_growth: i64,
    /// The length of the longest name or value that the last change has inserted.
    longest: usize,
}

/// A node: the root of a tree, or a page.
#[derive(Clone, Copy)]
enum At {
    Root(usize),
    Page(Address),
}

#[derive(Clone, Copy)]
enum Target<'k> {
    Key(Key<'k>),
    Rank(usize),
}

/// A change of a leaf.
enum Splice<'e> {
    Insert(usize, &'e [Entry<'e>]),
    Replace(usize, Entry<'e>),
    Remove(Range<usize>),
}

/// The new entry count of a changed child, and the repair that its parent must make.
#[derive(Clone, Copy)]
struct Changed {
    total: usize,
    repair: Option<Repair>,
}

#[derive(Clone, Copy)]
enum Repair {
    SplitAt(usize),
    Merge,
}

impl Changed {
    /// The result for a node that has grown at `index`.
    fn grown(node: &Node, index: usize) -> Changed {
        Changed { total: node.total(), repair: node.split_point(index).map(Repair::SplitAt) }
    }
    fn shrunk(node: &Node) -> Changed {
        Changed { total: node.total(), repair: node.is_sparse().then_some(Repair::Merge) }
    }
}

impl<'a> Editor<'a> {
    /// Fails if the key has another type.
    pub fn open(state: &'a mut State, key: &'a [u8], kind: Type) -> Result<Editor<'a>, CommandError> {
        let (place, found) = state.settle(key);
        let id = found.map(|record| of_type(record, kind)).transpose()?.map_or(0, |found| found.id);
        let record = Locator::new(&mut state.table, place, key);
        Ok(Editor { state, record, kind, id, page_growth: 0, longest: 0 })
    }
    /// Like `open`, for a key that the command has already looked up, and removed if it had expired.
    pub fn reopen(state: &'a mut State, record: Locator<'a>, kind: Type) -> Result<Editor<'a>, CommandError> {
        let id = record
            .find(&state.table)
            .map(|found| of_type(found, kind))
            .transpose()?
            .map_or(0, |found| found.id);
        Ok(Editor { state, record, kind, id, page_growth: 0, longest: 0 })
    }
    /// Deletes the key, whatever its type, and opens a new, empty collection there.
    pub fn replacing(state: &'a mut State, key: &'a [u8], kind: Type) -> Editor<'a> {
        let place = state.table.place(key);
        if state.table.peek(place, key).is_some() {
            state.table.remove(place, key);
        }
        let record = Locator::new(&mut state.table, place, key);
        Editor { state, record, kind, id: 0, page_growth: 0, longest: 0 }
    }
    pub fn exists(&self) -> bool {
        self.collection().is_some()
    }
    /// The collection as it is now. It is empty if the key does not exist.
    pub fn read(&self) -> Reader<'_> {
        let table = &self.state.table;
        self.collection().map_or(Reader::empty(table), |collection| Reader::new(table, collection))
    }
    pub fn key(&self) -> &'a [u8] {
        self.record.key
    }
    /// Visits the entries of `span` until `visit` returns false, and returns the span of the rest, like
    /// [`pass::scan`].
    #[inline]
    pub fn scan(&mut self, span: Span, visit: impl FnMut(Reader<'_>, Entry<'_>) -> bool) -> Span {
        pass::scan(self.state, Subject::Key(self.record.key), span, visit)
    }
    /// Lets the table evict loaded pages. A loop that may read pages without changing any calls this in each
    /// iteration.
    #[inline]
    pub fn relieve(&mut self) {
        self.state.table.relieve();
    }
    /// The number of entries in the first tree.
    pub fn len(&self) -> usize {
        self.read().len()
    }

    /// Sets the value of a key. Returns true if the key is new.
    pub fn put(&mut self, tree: usize, key: Key<'_>, value: &[u8]) -> bool {
        let (entry, mut is_new) = (Entry { key, value }, false);
        self.edit(tree, Target::Key(key), |_, position| {
            is_new = position.is_err();
            Some(match position {
                Ok(at) => Splice::Replace(at, entry),
                Err(at) => Splice::Insert(at, slice::from_ref(&entry)),
            })
        });
        is_new
    }
    /// Gives the same tree as a `put` of each entry. Ascending keys after the tree's last key need only one descent for each leaf.
    pub fn put_all<'e>(&mut self, tree: usize, entries: impl Iterator<Item = Entry<'e>>) {
        in_runs(entries, |mut rest| {
            let last = self.read().tree(tree).iter().next_back();
            let last = last.map(|entry| (entry.key.order, entry.key.name.to_vec()));
            let mut greatest = last.as_ref().map(|(order, name)| Key::new(*order, name));
            while let Some(first) = rest.first() {
                let mut count = 1;
                if greatest < Some(first.key) {
                    count += rest.windows(2).take_while(|pair| pair[0].key < pair[1].key).count();
                    self.append(tree, &rest[..count]);
                    greatest = Some(rest[count - 1].key);
                } else {
                    self.put(tree, first.key, first.value);
                }
                rest = &rest[count..];
            }
        });
    }
    /// Adds values to the end of a tree without keys.
    pub fn push_all<'e>(&mut self, tree: usize, values: impl Iterator<Item = &'e [u8]>) {
        in_runs(values.map(|value| Entry { key: Key::default(), value }), |run| self.append(tree, run));
    }
    /// Each step ends with the entry that overfills the last leaf, so the leaves are split as if the entries came one by one.
    fn append(&mut self, tree: usize, mut entries: &[Entry<'_>]) {
        // A resize follows insertions only one at a time.
        let most = if self.state.local.source.is_some() { 1 } else { usize::MAX };
        while !entries.is_empty() {
            self.edit(tree, Target::Rank(self.read().tree(tree).len()), |leaf, position| {
                let run = entries.split_off(..leaf.count_until_full(entries).min(most))?;
                Some(Splice::Insert(position.ok()?, run))
            });
        }
    }
    /// Like `put`, but skips the descent if `leaf`, a page of this tree, holds the key and has space.
    pub fn put_near(&mut self, leaf: Option<Address>, tree: usize, key: Key<'_>, value: &[u8]) {
        if let Some(leaf) = leaf
            && let Some((node, index)) = leaf.find(&self.state.table, key)
            && node.has_space(node.entry(index).value.len(), value.len())
        {
            self.splice(At::Page(leaf), Splice::Replace(index, Entry { key, value }));
            // Update the key's record only if its size accounting changes. `WATCH` needs no update, because
            // the only caller edits a hidden collection, which no client watches.
            if self.page_growth != 0 {
                self.update(|_| ());
            }
        } else {
            self.put(tree, key, value);
        }
    }
    /// Inserts an entry unless its key exists. Returns whether it did.
    pub fn add(&mut self, tree: usize, key: Key<'_>, value: &[u8]) -> bool {
        let entry = &[Entry { key, value }];
        self.edit(tree, Target::Key(key), |_, position| position.err().map(|at| Splice::Insert(at, entry)))
    }
    /// Returns whether the key existed.
    pub fn remove(&mut self, tree: usize, key: Key<'_>) -> bool {
        self.edit(tree, Target::Key(key), |_, position| position.ok().map(|at| Splice::Remove(at..at + 1)))
    }
    /// Removes the keys that exist. Keys that are neighbours in a leaf go at once, so the tree can differ from that of a `remove` of each.
    pub fn remove_all<'k>(&mut self, tree: usize, keys: impl Iterator<Item = Key<'k>>) {
        let mut keys = keys.peekable();
        while let Some(first) = keys.next() {
            self.edit(tree, Target::Key(first), |leaf, position| {
                let start = position.ok()?;
                let is_next = |at: &usize| keys.next_if(|key| *key == leaf.entry(*at).key).is_some();
                Some(Splice::Remove(start..start + 1 + (start + 1..leaf.len()).take_while(is_next).count()))
            });
        }
    }
    /// Removes the entries with these ranks, as far as they exist, a leaf at a time.
    pub fn remove_range(&mut self, tree: usize, ranks: Range<usize>) {
        let mut left = ranks.end.min(self.read().tree(tree).len()).saturating_sub(ranks.start);
        while 0 < left {
            self.edit(tree, Target::Rank(ranks.start), |leaf, position| {
                let start = position.ok()?;
                let count = left.min(leaf.len() - start);
                left -= count;
                Some(Splice::Remove(start..start + count))
            });
        }
    }
    /// Inserts a value into a tree without keys. The rank is at most the tree's length.
    pub fn insert_at(&mut self, tree: usize, rank: usize, value: &[u8]) {
        let entry = &[Entry { key: Key::default(), value }];
        self.edit(tree, Target::Rank(rank), |_, position| Some(Splice::Insert(position.ok()?, entry)));
    }
    /// Replaces a value in a tree without keys. The rank is below the tree's length.
    pub fn set_at(&mut self, tree: usize, rank: usize, value: &[u8]) {
        let entry = Entry { key: Key::default(), value };
        self.edit(tree, Target::Rank(rank), |_, position| Some(Splice::Replace(position.ok()?, entry)));
    }
    pub fn set_meta(&mut self, meta: &[u8]) {
        self.update(|collection| meta.clone_into(&mut collection.meta));
    }
    /// Ends a command that has changed a collection that cannot be empty: reports the change, and deletes the key if nothing is left.
    pub fn finish(mut self, class: Class, event: &'static str) {
        self.state.notify(class, event, self.record.key);
        if self.len() == 0 {
            self.clear();
            self.state.notify(Class::Generic, "del", self.record.key);
        }
    }
    /// Deletes the key. This takes constant time: the pages are freed later.
    pub fn clear(&mut self) {
        self.state.table.remove(self.record.place, self.record.key);
        self.id = 0;
    }

    /// Erases the remains of removed entries from the branches above the leaf that covers `key`: the unused
    /// key of each first child and, with `renews_bound`, the separator before the leaf. No node grows, and no
    /// entry moves.
    pub fn renew_branches(&mut self, tree: usize, key: Key<'_>, renews_bound: bool) {
        let Some(path) = self.read().tree(tree).path_to(key) else { return };
        let (mut at, mut edits) = (At::Root(tree), Vec::new());
        let bound = path.lower_bound().filter(|_| renews_bound);
        for (depth, (node, index)) in path.branches.iter().enumerate() {
            if node.entry(0).key != Key::default() {
                edits.push((at, 0, 0, Vec::new()));
            }
            if let Some((old, _)) = bound.filter(|(_, holder)| *holder == depth) {
                let new = old.toward(path.leaf.node(&self.state.table).entry(0).key);
                edits.extend((new != old).then(|| (at, *index, new.order, new.name.to_vec())));
            }
            at = self.page(node.child(*index).page);
        }
        for (at, index, order, name) in edits {
            self.write(at, |node| node.set_key(index, Key::new(order, &name)));
        }
        if self.page_growth != 0 {
            self.update(|_| ());
        }
    }

    /// Applies the splice that `decide` chooses from the target's leaf and its position there. Returns whether it chose one.
    fn edit<'e>(
        &mut self,
        tree: usize,
        target: Target<'_>,
        decide: impl FnOnce(&Node, Result<usize, usize>) -> Option<Splice<'e>>,
    ) -> bool {
        self.relieve();
        let root = At::Root(tree);
        let Some(changed) = self.descend(root, target, decide) else { return false };
        match changed.repair {
            Some(Repair::SplitAt(index)) => self.split_root(root, index),
            Some(Repair::Merge) => self.collapse_root(root),
            None => {}
        }
        debug_assert_eq!(self.page_growth, 0, "the root is written last");
        if self.state.local.source.is_some() && self.id != 0 {
            self.note_edit(tree, target);
        }
        true
    }

    /// Tells the resize that is copying this group where the collection has changed.
    #[cold]
    fn note_edit(&mut self, tree: usize, target: Target<'_>) {
        let rank = match target {
            Target::Rank(rank) => rank,
            Target::Key(key) => self.read().tree(tree).rank(key),
        };
        if let Some(source) = &self.state.local.source {
            (source.note_edit)(self.state, self.record.key, tree, rank);
        }
    }

    /// Descends from `at` to the target's leaf and applies the splice that `decide` chooses. On the way back
    /// it splits or merges each child, or updates its count. Returns `None` if nothing has changed.
    fn descend<'e>(
        &mut self,
        at: At,
        target: Target<'_>,
        decide: impl FnOnce(&Node, Result<usize, usize>) -> Option<Splice<'e>>,
    ) -> Option<Changed> {
        let node = self.node(at);
        let (index, below) = match target {
            Target::Key(key) if node.is_leaf() => {
                return Some(self.splice(at, decide(node, node.search(key))?));
            }
            Target::Rank(rank) if node.is_leaf() => return Some(self.splice(at, decide(node, Ok(rank))?)),
            Target::Key(key) => (node.child_of_key(key), target),
            Target::Rank(rank) => {
                let (index, within) = node.child_of_rank(rank);
                (index, Target::Rank(within))
            }
        };
        let (child, total) = (node.child(index), node.total());
        let page = self.page(child.page);
        let changed = self.descend(page, below, decide)?;
        let repaired = match changed.repair {
            Some(Repair::SplitAt(cut)) => Some(self.split(at, index, page, cut)),
            Some(Repair::Merge) => self.merge(at, index, changed.total),
            None => None,
        };
        if repaired.is_none() && (changed.total != child.count || matches!(at, At::Root(_))) {
            self.write(at, |node| node.set_count(index, changed.total));
        }
        Some(repaired.unwrap_or(Changed { total: total - child.count + changed.total, repair: None }))
    }

    fn splice(&mut self, at: At, splice: Splice<'_>) -> Changed {
        let (removed, inserted) = match &splice {
            Splice::Insert(index, entries) => (*index..*index, *entries),
            Splice::Replace(index, entry) => (*index..*index + 1, slice::from_ref(entry)),
            Splice::Remove(indices) => (indices.clone(), &[][..]),
        };
        self.longest =
            inserted.iter().map(|it| it.key.name.len().max(it.value.len())).max().unwrap_or(self.longest);
        for Entry { value, .. } in inserted.iter().filter(|entry| is_reference(entry.value)) {
            self.state.table.blobs_mut().count_values(Reference::parse(value).into_iter(), 1);
        }
        let (changed, released) = self.write(at, |leaf| {
            let values = removed.take_while(|_| leaf.has_references()).map(|index| leaf.entry(index).value);
            let released: Vec<Vec<u8>> = values.filter(|v| is_reference(v)).map(<[u8]>::to_vec).collect();
            let grown = match splice {
                Splice::Insert(index, entries) => {
                    leaf.insert_all(index, entries);
                    index + entries.len() - 1
                }
                Splice::Replace(index, entry) => {
                    leaf.replace(index, entry);
                    index
                }
                Splice::Remove(indices) => {
                    leaf.remove(indices);
                    return (Changed::shrunk(leaf), released);
                }
            };
            (Changed::grown(leaf, grown), released)
        });
        self.state.table.blobs_mut().count_values(released.iter().filter_map(|v| Reference::parse(v)), -1);
        changed
    }

    /// Splits `child`, which is at `index` of `parent`, before its entry `cut`.
    #[inline(never)]
    fn split(&mut self, parent: At, index: usize, child: At, cut: usize) -> Changed {
        self.state.measure(self.node(child).moving_work());
        let (order, name, right, left_count) = self.write(child, |node| {
            let separator = node.separator(cut);
            (separator.order, separator.name.to_vec(), node.split_off(cut), node.total())
        });
        let right = self.create_page(right).encode();
        self.write(parent, |node| {
            node.set_count(index, left_count);
            node.insert(index + 1, Entry { key: Key::new(order, &name), value: &right });
            Changed::grown(node, index + 1)
        })
    }

    #[inline(never)]
    fn split_root(&mut self, root: At, cut: usize) {
        let old = self.write(root, std::mem::take);
        let mut new = Node::new(old.height() + 1);
        let child = self.create_page(old);
        new.insert(0, Entry { key: Key::default(), value: &child.encode() });
        self.write(root, |node| *node = new);
        self.split(root, 0, self.page(child.page), cut);
    }

    /// Removes the child at `index` if its new `count` is 0, or else merges it with a sibling if they fit one node.
    fn merge(&mut self, parent: At, index: usize, count: usize) -> Option<Changed> {
        let node = self.node(parent);
        let mut removed = index;
        let mut merged_count = None;
        if count == 0 {
            self.take_page(node.child(index).page);
        } else {
            let sibling = if index + 1 < node.len() { index + 1 } else { index.checked_sub(1)? };
            let total = count + node.child(sibling).count;
            // This check saves a list that is used as a queue two page look-ups for each pop from its first
            // leaf.
            if node.height() == 1 && ENTRIES_MAX * 3 / 4 < total {
                return None;
            }
            removed = index.max(sibling);
            let (left, right) = (self.page(node.child(removed - 1).page), node.child(removed).page);
            if !self.node(left).can_merge(self.node(self.page(right))) {
                return None;
            }
            let separator = node.entry(removed).key;
            let (order, name) = (separator.order, separator.name.to_vec());
            let right = self.take_page(right);
            self.write(left, |left| left.append(&right, Key::new(order, &name)));
            merged_count = Some(total);
        }
        Some(self.write(parent, |node| {
            node.remove(removed..removed + 1);
            merged_count.into_iter().for_each(|count| node.set_count(removed - 1, count));
            Changed::shrunk(node)
        }))
    }

    fn collapse_root(&mut self, root: At) {
        while let Some(only) = Some(self.node(root)).filter(|node| !node.is_leaf() && node.len() == 1) {
            let child = self.take_page(only.child(0).page);
            self.write(root, |node| *node = child);
        }
    }

    /// Stores a node as a new page. The references to a node's large values stay counted while the editor
    /// moves the node. So this and `take_page` cancel the change that the table makes to those counts.
    fn create_page(&mut self, node: Node) -> Child {
        self.state.measure(node.moving_work());
        let table = &mut self.state.table;
        if self.id == 0 {
            self.id = table.pages_mut().add_owner(self.record.key);
        }
        let child = Child { page: table.pages().unused_number(self.id), count: node.total() };
        self.page_growth += pages::weight(&node) as i64;
        table.blobs_mut().count_values(node.references(), -1);
        Address::new(table, self.id, child.page).insert(table, node);
        child
    }
    fn take_page(&mut self, number: u64) -> Node {
        let table = &mut self.state.table;
        let address = Address::new(table, self.id, number);
        let mut record =
            table.take(address.place, &address.key).expect("a branch lists only pages that exist");
        let node = std::mem::take(record.node_mut().expect("it is a page"));
        self.page_growth -= pages::weight(&node) as i64;
        table.blobs_mut().count_values(node.references(), 1);
        self.state.measure(node.moving_work());
        node
    }

    fn collection(&self) -> Option<&Collection> {
        of_type(self.record.find(&self.state.table)?, self.kind).ok()
    }
    fn page(&self, number: u64) -> At {
        At::Page(Address::new(&self.state.table, self.id, number))
    }
    fn node(&self, at: At) -> &Node {
        match at {
            At::Root(tree) => self.collection().map_or(&node::EMPTY, |found| found.root(tree)),
            At::Page(address) => address.node(&self.state.table),
        }
    }
    /// Changes a node in place, and accounts for its change in size.
    fn write<R>(&mut self, at: At, change: impl FnOnce(&mut Node) -> R) -> R {
        match at {
            At::Root(tree) => self.update(|Collection { roots, .. }| {
                if roots.len() <= tree {
                    assert!(tree < TREES_MAX);
                    roots.reserve_exact(tree + 1 - roots.len());
                    roots.resize_with(tree + 1, Node::default);
                }
                change(&mut roots[tree])
            }),
            At::Page(address) => {
                let (result, growth) = self.state.table.update_page(address.place, &address.key, change);
                self.page_growth += growth;
                result
            }
        }
    }
    /// Changes the key's record, or creates it.
    fn update<R>(&mut self, change: impl FnOnce(&mut Collection) -> R) -> R {
        let (id, longest, growth) = (self.id, self.longest as u32, std::mem::take(&mut self.page_growth));
        let mut change = Some(|collection: &mut Collection| {
            (collection.id, collection.longest) = (id, collection.longest.max(longest));
            collection.page_bytes = collection.page_bytes.wrapping_add_signed(growth);
            change(collection)
        });
        let mut apply = |record: &mut Record| {
            change.take().expect("it runs once")(record.collection_mut().expect("the type was checked"))
        };
        let table = &mut self.state.table;
        table.pages_mut().add_bytes(-growth);
        self.record.update(table, &mut apply).unwrap_or_else(|| {
            let empty = Collection::new(self.kind);
            table.insert(
                self.record.place,
                Record::collection(self.record.place.mark, self.record.key, empty, Stamp::ZERO),
            );
            self.record.update(table, apply).expect("it was just inserted")
        })
    }
}

/// Passes the entries on in slices of bounded length.
fn in_runs<'e>(mut entries: impl Iterator<Item = Entry<'e>>, mut take: impl FnMut(&[Entry<'e>])) {
    let mut run = SmallVec::<[Entry<'e>; 4]>::new();
    loop {
        run.extend(entries.by_ref().take(RUN_MAX));
        take(&run);
        if run.len() < RUN_MAX {
            return;
        }
        run.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HashKey, Keyspace, Options};
    use quorate_core::base::{GROUP_ONE, Prng};

    /// The digest of a store after `edit`.
    fn digest_after(kind: Type, edit: impl FnOnce(&mut Editor<'_>)) -> String {
        let mut keyspace = Keyspace::new(Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits: 4 });
        edit(&mut Editor::open(&mut keyspace.state, b"h", kind).unwrap());
        let table = &mut keyspace.state.table;
        table.check();
        table.begin_digest();
        format!("{:?}", table.digest_step(usize::MAX).unwrap())
    }

    #[test]
    fn entries_in_runs_give_the_same_pages_as_one_by_one() {
        let prng = &mut Prng::from_seed(1);
        let entries = Vec::from_iter((0..20_000).map(|at| {
            let order = if prng.below(300) == 0 { prng.below(at + 1) } else { at };
            (order, vec![at as u8; if prng.below(500) == 0 { 9000 } else { prng.below(90) as usize }])
        }));
        let all = || entries.iter().map(|(order, value)| Entry { key: Key::new(*order, b"name"), value });
        assert_eq!(
            digest_after(Type::Hash, |hash| hash.put_all(0, all())),
            digest_after(Type::Hash, |hash| all().for_each(|it| _ = hash.put(0, it.key, it.value)))
        );
        assert_eq!(
            digest_after(Type::List, |list| list.push_all(0, all().map(|it| it.value))),
            digest_after(Type::List, |list| all()
                .zip(0..)
                .for_each(|(it, at)| list.insert_at(0, at, it.value)))
        );
    }

    #[test]
    fn removing_many_keys_leaves_exactly_the_others() {
        digest_after(Type::Set, |set| {
            let keys = |orders: Range<u64>| orders.map(|order| Key::new(order, b"name"));
            let is_removed = |key: &Key<'_>| key.order % 1000 < 700 || key.order.is_multiple_of(7);
            set.put_all(0, keys(10..30_000).map(|key| Entry { key, value: b"" }));
            set.remove_all(0, keys(0..31_000).filter(is_removed));
            assert!(
                set.read().tree(0).iter().map(|it| it.key).eq(keys(10..30_000).filter(|it| !is_removed(it)))
            );
        });
    }

    #[test]
    fn a_leaf_hint_changes_no_byte_even_if_it_is_outdated() {
        let digests = [false, true].map(|uses_hints| {
            let mut keyspace =
                Keyspace::new(Options { group: GROUP_ONE, key: HashKey([7; 16]), bucket_bits: 4 });
            let mut editor = Editor::open(&mut keyspace.state, b"h", Type::Hash).unwrap();
            let prng = &mut Prng::from_seed(1);
            for _ in 0..200 {
                let names = [(); 32].map(|()| prng.below(500).to_le_bytes());
                let leaves = editor.read().tree(0).prefetch(&names.map(|name| Key::hashed(&name).order));
                for (at, name) in names.iter().enumerate() {
                    let (key, leaf) = (Key::hashed(name), leaves.get(at).copied().filter(|_| uses_hints));
                    match prng.below(4) as usize {
                        0 => _ = editor.remove(0, key),
                        size => editor.put_near(leaf, 0, key, &vec![at as u8; 20 << (3 * size - 1)]),
                    }
                }
            }
            let table = &mut keyspace.state.table;
            table.check();
            table.begin_digest();
            table.digest_step(usize::MAX).unwrap()
        });
        assert_eq!(digests[0], digests[1]);
    }
}
