//! [`MerkleTree`]: hashes of the item versions in an eventually consistent replica, by ranges of the keys' hashes. It is derived from the items, and is not stored.
//!
//! A dot identifies the write that has made a version. A node's hash is the XOR of the keyed hashes of the
//! dots below it, so a write updates one node per tree level and reads no other item.

use crate::table::collection::Key;
use crate::table::prefetch;
use quorate_core::wire::crdt::{Dot, Nodes};
use siphasher::sip::SipHasher13;

/// The base-2 logarithm of the number of children of a node.
const FANOUT_BITS: u32 = 4;
const FANOUT: usize = 1 << FANOUT_BITS;
/// The greatest depth at which a node's number fits 16 bits.
const DEPTH_MAX: u32 = 4;

pub(crate) struct MerkleTree {
    hasher: SipHasher13,
    depth: u32,
    /// The tree levels below the root, one after another. Allocated by the first write, like `changed`.
    hashes: Vec<u64>,
    /// When each leaf last changed, measured by the total of the replica's version vector, which is its
    /// number of writes. The value is above the total before the change, and at most the total after it.
    changed: Vec<u64>,
}

/// The number of nodes above `depth`, without the root.
#[inline(always)]
fn start_of(depth: u32) -> usize {
    ((1 << (FANOUT_BITS * depth)) - FANOUT) / (FANOUT - 1)
}

impl MerkleTree {
    /// A tree with about as many leaves as the table has buckets. `key` is equal on all replicas.
    pub fn new(key: u64, bucket_bits: u32) -> MerkleTree {
        let (hasher, depth) =
            (SipHasher13::new_with_keys(key, 0), (bucket_bits / FANOUT_BITS).clamp(1, DEPTH_MAX));
        MerkleTree { hasher, depth, hashes: Vec::new(), changed: Vec::new() }
    }
    pub fn is_leaf_depth(&self, depth: u8) -> bool {
        self.depth <= u32::from(depth)
    }
    /// The leaf of the items with this [`Key::order`], which is the hash of their key.
    pub fn leaf_of(&self, order: u64) -> u64 {
        order >> (Key::HASH_BITS - FANOUT_BITS * self.depth)
    }
    /// The lowest order in a leaf.
    pub fn first_order(&self, leaf: u16) -> u64 {
        u64::from(leaf) << (Key::HASH_BITS - FANOUT_BITS * self.depth)
    }

    /// Starts loading the nodes of the two lowest levels that `toggle` will change.
    #[inline(always)]
    pub fn prefetch(&self, order: u64) {
        if 1 < self.depth && !self.hashes.is_empty() {
            let [parents, leaves] = [self.depth - 1, self.depth].map(|depth| &self.hashes[start_of(depth)..]);
            let leaf = self.leaf_of(order) as usize;
            [&parents[leaf / FANOUT], &leaves[leaf], &self.changed[leaf]]
                .into_iter()
                .for_each(prefetch::word);
        }
    }

    /// Adds these versions of an item, or removes them if they are present. `total` is the total of the
    /// replica's version vector before the change.
    #[inline]
    pub fn toggle(&mut self, order: u64, dots: impl IntoIterator<Item = Dot>, total: u64) {
        let encode = |dot: Dot| ((u128::from(dot.node.0) << 64) | u128::from(dot.counter)).to_le_bytes();
        let Some(hash) = dots.into_iter().map(|dot| self.hasher.hash(&encode(dot))).reduce(|a, b| a ^ b)
        else {
            return;
        };
        if self.hashes.is_empty() {
            (self.hashes, self.changed) =
                (vec![0; start_of(self.depth + 1)], vec![0; FANOUT.pow(self.depth)]);
        }
        let (leaf, mut start) = (self.leaf_of(order) as usize, 0);
        for below in (0..self.depth).rev() {
            self.hashes[start + (leaf >> (FANOUT_BITS * below))] ^= hash;
            start = (start + 1) << FANOUT_BITS;
        }
        self.changed[leaf] = total + 1;
    }

    /// The leaves that have changed since the replica's vector had this total.
    pub fn changed_since(&self, total: u64) -> Vec<u16> {
        (0..=u16::MAX).zip(&self.changed).filter(|(_, at)| total < **at).map(|(leaf, _)| leaf).collect()
    }

    /// The number and the hash of each child. Nodes that do not exist, and leaves, have none.
    fn children<'a>(&'a self, parents: &'a Nodes) -> impl Iterator<Item = (u16, u64)> + 'a {
        let depth = u32::from(parents.depth);
        let (count, start) =
            if depth < self.depth { (FANOUT.pow(depth), start_of(depth + 1)) } else { (0, 0) };
        let parents =
            parents.numbers.iter().map(|number| usize::from(*number)).filter(move |number| *number < count);
        let children = parents.flat_map(|parent| parent * FANOUT..(parent + 1) * FANOUT);
        children.map(move |child| (child as u16, self.hashes.get(start + child).copied().unwrap_or(0)))
    }

    pub fn child_hashes(&self, parents: &Nodes) -> Vec<u8> {
        self.children(parents).flat_map(|(_, hash)| hash.to_le_bytes()).collect()
    }

    /// The children whose hashes differ from another replica's `child_hashes`.
    pub fn differences(&self, parents: &Nodes, hashes: &[u8]) -> Nodes {
        let pairs = self.children(parents).zip(hashes.as_chunks::<8>().0);
        let differing = pairs.filter(|((_, own), other)| *own != u64::from_le_bytes(**other));
        Nodes {
            depth: parents.depth.saturating_add(1),
            numbers: differing.map(|((child, _), _)| child).collect(),
        }
    }
}
