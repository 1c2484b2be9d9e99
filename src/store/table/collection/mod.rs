//! The structure of lists, sets, sorted sets, streams and large hashes, which are all *collections*. A
//! [`Reader`] reads one, and an [`Editor`] changes one.
//!
//! A collection has a few B+ trees whose branches count the entries below them, so an entry is found by key
//! or by *rank* (its index) in O(log n). The roots are part of the key's record, and a small collection has
//! nothing else. Every other node is a *page*: a hidden record of bounded size (`pages`). Pages spread over
//! the buckets like any keys, so snapshots, digests and state transfer keep their bounded steps.
//!
//! ```text
//! collection   id u64 · bytes of its pages u64 · longest u32 · meta length u32 · meta · node...
//! node         height u8 · entries u32 · (order u64 · name length u32 · value length u32 · name · value)...
//! ```
//!
//! In a branch, an entry's key is the lower bound of a child, and its value is the child's page number u64
//! and its count u64. The shape of the trees is replicated state: changing a limit of `node` or a rule of
//! `editor` needs a new feature level.

mod field_deadlines;
pub(crate) mod node;
pub(crate) mod pages;
pub(crate) mod tree;

pub(crate) use field_deadlines::FieldDeadlines;
pub(crate) use node::{Entry, Key, Node};
pub(crate) use tree::{Reader, Tree};

use super::footprint::block;
use super::record::{Record, View};
use crate::error::CommandError;
use bytes::{Buf, BufMut};
use quorate_resp::blob::Reference;

pub(crate) const TREES_MAX: usize = 8;
/// The bytes of an encoded collection before its meta.
const HEADER_BYTES: usize = 24;

/// The type of a collection. The number is the record's first byte in snapshots, like that of a `record::Kind`: never reuse one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Type {
    List = 3,
    Set = 4,
    SortedSet = 5,
    Hash = 6,
    Stream = 18,
}

impl Type {
    pub fn from_u8(number: u8) -> Option<Type> {
        let all = [Type::List, Type::Set, Type::SortedSet, Type::Hash, Type::Stream];
        all.into_iter().find(|kind| *kind as u8 == number)
    }
    /// The reply of `TYPE`.
    pub fn name(self) -> &'static str {
        match self {
            Type::List => "list",
            Type::Set => "set",
            Type::SortedSet => "zset",
            Type::Hash => "hash",
            Type::Stream => "stream",
        }
    }
}

/// The part of a collection that is stored in its key's record.
#[derive(Clone)]
pub(crate) struct Collection {
    kind: Type,
    /// The id in the keys of the collection's pages. It is 0 until the first page is made.
    pub(crate) id: u64,
    /// Invariant: the sum of the weights of its pages.
    pub(crate) page_bytes: u64,
    /// An upper bound of the length of any name or value.
    pub(crate) longest: u32,
    /// Data of the collection's type, such as a stream's counters.
    pub(crate) meta: Vec<u8>,
    /// A tree without a root here is empty. Invariant: a root that is a branch has at least two children.
    pub(crate) roots: Vec<Node>,
}

pub(crate) fn of_type(record: &Record, kind: Type) -> Result<&Collection, CommandError> {
    match record.view() {
        View::Collection(collection) if collection.kind == kind => Ok(collection),
        _ => Err(CommandError::WrongType),
    }
}

impl Collection {
    pub(crate) const fn new(kind: Type) -> Collection {
        Collection { kind, id: 0, page_bytes: 0, longest: 0, meta: Vec::new(), roots: Vec::new() }
    }
    pub fn kind(&self) -> Type {
        self.kind
    }
    pub fn page_bytes(&self) -> u64 {
        self.page_bytes
    }
    pub fn longest(&self) -> usize {
        self.longest as usize
    }
    /// The number of entries in the first tree.
    pub fn len(&self) -> usize {
        self.root(0).total()
    }
    /// The values in the roots that are references to large values.
    pub fn references(&self) -> impl Iterator<Item = Reference<'_>> {
        self.roots.iter().flat_map(Node::references)
    }
    pub(crate) fn root(&self, tree: usize) -> &Node {
        self.roots.get(tree).unwrap_or(&node::EMPTY)
    }

    /// The allocated memory, excluding the pages.
    #[inline]
    pub fn allocated_bytes(&self) -> usize {
        let roots = self.roots.iter().map(Node::allocated_bytes).sum::<usize>();
        block(self.meta.capacity()) + block(self.roots.capacity() * size_of::<Node>()) + roots
    }
    /// The length of the encoding, which is also its logical size without the pages.
    pub fn encoded_len(&self) -> usize {
        HEADER_BYTES + self.meta.len() + self.roots.iter().map(Node::encoded_len).sum::<usize>()
    }
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.id);
        out.put_u64_le(self.page_bytes);
        out.put_u32_le(self.longest);
        out.put_u32_le(self.meta.len() as u32);
        out.put_slice(&self.meta);
        self.roots.iter().for_each(|root| root.encode(out));
    }
    /// `None` for bytes that `encode` cannot have written.
    pub fn decode(kind: Type, bytes: &[u8]) -> Option<Collection> {
        let (mut header, rest) = bytes.split_at_checked(HEADER_BYTES)?;
        let (id, page_bytes, longest) = (header.get_u64_le(), header.get_u64_le(), header.get_u32_le());
        let (meta, mut rest) = rest.split_at_checked(header.get_u32_le() as usize)?;
        let mut roots = Vec::new();
        while !rest.is_empty() && roots.len() < TREES_MAX {
            roots.push(Node::decode(&mut rest)?);
        }
        let has_pages = roots.iter().any(|root| !root.is_leaf());
        let is_valid = rest.is_empty()
            && id.max(page_bytes) <= pages::NUMBER_MAX
            && has_pages == (0 < page_bytes)
            && (0 < id || !has_pages);
        is_valid.then(|| Collection { kind, id, page_bytes, longest, meta: meta.to_vec(), roots })
    }
}
