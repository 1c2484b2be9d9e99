//! Reads a collection: [`Reader`] gives its B+ trees, and a [`Tree`] finds entries by key or by *rank*, which
//! is an entry's index in its tree.

use super::node::{EMPTY, Entry, Key, Node};
use super::pages::{Address, Hint};
use super::{Collection, Type};
use crate::table::Table;
use crate::table::prefetch::{self, Group, Lines, Upcoming};
use crate::table::record::{Record, View};
use std::ops::Range;

#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    table: &'a Table,
    collection: &'a Collection,
}

impl<'a> Reader<'a> {
    pub fn new(table: &'a Table, collection: &'a Collection) -> Reader<'a> {
        Reader { table, collection }
    }
    /// Stands for a key that does not exist.
    pub fn empty(table: &'a Table) -> Reader<'a> {
        static NONE: Collection = Collection::new(Type::List);
        Reader::new(table, &NONE)
    }
    /// The reader is empty unless the record is a collection.
    #[inline]
    pub fn of(table: &'a Table, record: Option<&'a Record>) -> Reader<'a> {
        match record.map(Record::view) {
            Some(View::Collection(collection)) => Reader::new(table, collection),
            _ => Reader::empty(table),
        }
    }
    pub fn table(self) -> &'a Table {
        self.table
    }
    /// The logical bytes of the collection with its pages.
    pub fn size(self) -> u64 {
        self.collection.encoded_len() as u64 + self.collection.page_bytes
    }
    pub fn meta(self) -> &'a [u8] {
        &self.collection.meta
    }
    pub fn tree(self, tree: usize) -> Tree<'a> {
        Tree { table: self.table, id: self.collection.id, root: self.collection.root(tree) }
    }
    /// The number of entries in the first tree.
    pub fn len(self) -> usize {
        self.collection.len()
    }
}

/// A sequence of entries. Those that were inserted by key are sorted by key.
#[derive(Clone, Copy)]
pub(crate) struct Tree<'a> {
    table: &'a Table,
    id: u64,
    root: &'a Node,
}

impl<'a> Tree<'a> {
    pub fn len(self) -> usize {
        self.root.total()
    }
    pub fn get(self, key: Key<'_>) -> Option<&'a [u8]> {
        let leaf = self.leaf_of_key(key);
        leaf.search(key).ok().map(|index| leaf.entry(index).value)
    }
    /// Returns a function like `get` for keys that ascend. It descends only for a key beyond the leaf of the last one.
    pub fn ascending(self) -> impl FnMut(Key<'_>) -> Option<&'a [u8]> {
        let (mut leaf, mut index): (&'a Node, usize) = (&EMPTY, 0);
        move |key| {
            let position = leaf.search_from(index, key).unwrap_or_else(|| {
                leaf = self.leaf_of_key(key);
                leaf.search(key)
            });
            index = position.unwrap_or_else(|at| at);
            position.ok().map(|at| leaf.entry(at).value)
        }
    }
    fn leaf_of_key(self, key: Key<'_>) -> &'a Node {
        let mut node = self.root;
        while !node.is_leaf() {
            node = self.child(node, node.child_of_key(key));
        }
        node
    }
    /// Prefetches the entries whose keys have these `Key::order`s, and the nodes above them, one tree level
    /// at a time. Returns the leaves that probably hold them, unless the root is the only leaf.
    pub fn prefetch(self, orders: &[u64]) -> Group<Address> {
        let mut entries: Group<(&Node, usize)> =
            orders.iter().map(|order| (self.root, self.root.guess(*order))).collect();
        let mut pages = Group::new();
        for _ in 0..self.root.height() {
            pages = entries
                .iter()
                .map(|(node, index)| Address::new(self.table, self.id, node.child(*index).page))
                .collect();
            prefetch::records(self.table, &pages.iter().map(|page| page.place).collect::<Group<_>>());
            let nodes: Group<&Node> = pages.iter().map(|page| page.node(self.table)).collect();
            entries = guess_entries(&nodes, orders);
            prefetch::all(entry_lines(&entries).iter().copied());
        }
        pages
    }
    /// Like `prefetch`, but tries these leaves instead of descending. Returns the orders that are outside
    /// their leaf's range, and the entries to prefetch.
    pub fn prefetch_in(self, leaves: &[Hint], orders: &[u64]) -> (Group<u64>, Upcoming) {
        prefetch::records(self.table, &leaves.iter().map(|leaf| leaf.place).collect::<Group<_>>());
        let node = |leaf: &Hint| match self.table.search(leaf.place).next().and_then(Record::cached_view) {
            Some(View::Page(page)) if page.node().is_leaf() => page.node(),
            _ => &EMPTY,
        };
        let nodes: Group<&Node> = leaves.iter().map(node).collect();
        let entries = Upcoming::new(entry_lines(&guess_entries(&nodes, orders)));
        let mut missed = Group::new();
        nodes
            .iter()
            .zip(orders)
            .filter(|(node, order)| !node.spans(**order))
            .for_each(|(_, order)| missed.push(*order));
        (missed, entries)
    }
    pub fn id(self) -> u64 {
        self.id
    }
    /// The number of entries below the key.
    pub fn rank(self, key: Key<'_>) -> usize {
        let (mut node, mut rank) = (self.root, 0);
        while !node.is_leaf() {
            let index = node.child_of_key(key);
            rank += node.count_before(index);
            node = self.child(node, index);
        }
        rank + node.search(key).unwrap_or_else(|index| index)
    }
    pub fn at(self, rank: usize) -> Option<Entry<'a>> {
        (rank < self.len()).then(|| self.leaf(rank)).map(|(leaf, index)| leaf.entry(index))
    }
    /// The entries with these ranks, as far as they exist.
    pub fn range(self, ranks: Range<usize>) -> Iter<'a> {
        let ranks = ranks.start..ranks.end.min(self.len());
        Iter { tree: self, ranks, front: (&EMPTY, 0), back: (&EMPTY, 0) }
    }
    pub fn iter(self) -> Iter<'a> {
        self.range(0..self.len())
    }

    /// The ranks of the leaf that covers the key. It reads no leaf.
    pub fn ranks_near(self, key: Key<'_>) -> Range<usize> {
        let (mut node, mut start) = (self.root, 0);
        while !node.is_leaf() {
            let index = node.child_of_key(key);
            start += node.count_before(index);
            if node.height() == 1 {
                return start..start + node.child(index).count;
            }
            node = self.child(node, index);
        }
        0..node.total()
    }
    /// The record of the leaf that holds a rank, and the ranks of that leaf. The record may be a stub for a
    /// leaf on disk. `None` if the leaf is the root.
    pub fn page_at(self, rank: usize) -> Option<(&'a Record, Range<usize>)> {
        let (mut node, mut within) = (self.root, rank);
        while !node.is_leaf() && rank < self.len() {
            let (index, rest) = node.child_of_rank(within);
            if node.height() == 1 {
                let (child, start) = (node.child(index), rank - rest);
                return Some((
                    Address::new(self.table, self.id, child.page).peek(self.table),
                    start..start + child.count,
                ));
            }
            (node, within) = (self.child(node, index), rest);
        }
        None
    }

    /// The path to the leaf that covers the key. It reads no leaf. `None` if the root is the only leaf.
    pub fn path_to(self, key: Key<'_>) -> Option<Path<'a>> {
        let (mut node, mut branches) = (self.root, Vec::new());
        while !node.is_leaf() {
            let index = node.child_of_key(key);
            branches.push((node, index));
            if node.height() == 1 {
                return Some(Path {
                    branches,
                    leaf: Address::new(self.table, self.id, node.child(index).page),
                });
            }
            node = self.child(node, index);
        }
        None
    }

    /// The leaf that holds a rank, and the index in it.
    fn leaf(self, mut rank: usize) -> (&'a Node, usize) {
        let mut node = self.root;
        while !node.is_leaf() {
            let (index, within) = node.child_of_rank(rank);
            (node, rank) = (self.child(node, index), within);
        }
        (node, rank)
    }
    fn child(self, branch: &Node, index: usize) -> &'a Node {
        Address::new(self.table, self.id, branch.child(index).page).node(self.table)
    }

    /// Panics unless the counts and the order are right. Returns the weight of the pages.
    pub(super) fn check(self) -> u64 {
        assert!(self.root.is_leaf() || 2 <= self.root.len());
        assert!(self.iter().map(|entry| entry.key).is_sorted());
        self.check_below(self.root)
    }
    fn check_below(self, node: &Node) -> u64 {
        let children = if node.is_leaf() { 0 } else { node.len() };
        let check = |index: usize| {
            let child = self.child(node, index);
            assert_eq!((child.height() + 1, child.total()), (node.height(), node.child(index).count));
            assert!(0 < child.total());
            super::pages::weight(child) + self.check_below(child)
        };
        (0..children).map(check).sum()
    }
}

pub(crate) struct Path<'a> {
    /// From the root down, each with the index of the child that leads to the leaf.
    pub branches: Vec<(&'a Node, usize)>,
    pub leaf: Address,
}

impl<'a> Path<'a> {
    /// The separator before the leaf, and the depth of the branch that holds it.
    pub fn lower_bound(&self) -> Option<(Key<'a>, usize)> {
        let depth = self.branches.iter().rposition(|(_, index)| 0 < *index)?;
        let (node, index) = self.branches[depth];
        Some((node.entry(index).key, depth))
    }
    /// The separator after the leaf.
    pub fn upper_bound(&self) -> Option<Key<'a>> {
        let (node, index) = self.branches.iter().rfind(|(node, index)| index + 1 < node.len())?;
        Some(node.entry(index + 1).key)
    }
}

/// The entry or child of each node that a search for its order will probably find.
fn guess_entries<'a>(nodes: &[&'a Node], orders: &[u64]) -> Group<(&'a Node, usize)> {
    prefetch::all(nodes.iter().map(|node| node.slot_lines()));
    nodes.iter().zip(orders).map(|(node, order)| (*node, node.guess(*order))).collect()
}

fn entry_lines(entries: &[(&Node, usize)]) -> Group<Lines> {
    entries.iter().map(|(node, index)| Lines::of(node.bytes_near(*index))).collect()
}

/// Descends from the root once for each leaf.
#[derive(Clone)]
pub(crate) struct Iter<'a> {
    tree: Tree<'a>,
    ranks: Range<usize>,
    /// The leaf and the index of the next entry.
    front: (&'a Node, usize),
    /// The leaf and the index after the last entry.
    back: (&'a Node, usize),
}

impl Iter<'_> {
    /// The ranks that it has yet to return.
    pub fn ranks(self) -> Range<usize> {
        self.ranks
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = Entry<'a>;

    fn next(&mut self) -> Option<Entry<'a>> {
        let rank = self.ranks.next()?;
        if self.front.0.len() <= self.front.1 {
            self.front = self.tree.leaf(rank);
            self.front.0.prefetch_entries(self.front.1..self.front.1 + 1 + self.ranks.len());
        }
        let (leaf, index) = self.front;
        self.front = (leaf, index + 1);
        Some(leaf.entry(index))
    }
    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl<'a> DoubleEndedIterator for Iter<'a> {
    fn next_back(&mut self) -> Option<Entry<'a>> {
        let rank = self.ranks.next_back()?;
        self.back = if 0 < self.back.1 { (self.back.0, self.back.1 - 1) } else { self.tree.leaf(rank) };
        Some(self.back.0.entry(self.back.1))
    }
}

impl ExactSizeIterator for Iter<'_> {}
