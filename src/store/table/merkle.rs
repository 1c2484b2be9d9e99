//! A Merkle tree over all buckets, kept up to date by rehashing only what has changed (Merkle 1987, with a
//! fan-out of 16).
//!
//! A write only sets one bit. When a digest is requested, the leaves that have changed since the previous
//! digest are hashed in bounded steps. Leaves may change meanwhile, but the caller must first supply the old
//! digest of a leaf that is still pending ([`Tree::is_pending`], [`Tree::settle`]).

use super::bits::Bits;
use super::leaf_hasher::LeafHasher;
use super::prefetch::Lines;
use quorate_core::base::Digest;

const FAN_OUT: usize = 16;
/// Distinguishes the bytes of a node from those of a leaf.
const NODE: u8 = 1;

/// The last bytes of a leaf's digest hold the leaf's length, so a receiver knows from the certified digest
/// how many bytes to expect. That leaves 28 bytes of the hash.
const LENGTH: usize = 4;

/// Builds the digest of a leaf from its hash and its length.
pub(crate) fn leaf_digest(hash: blake3::Hash, length: usize) -> Digest {
    let mut digest = *hash.as_bytes();
    let length = u32::try_from(length).unwrap_or(u32::MAX);
    digest[32 - LENGTH..].copy_from_slice(&length.to_le_bytes());
    Digest(digest)
}
/// How many bytes the leaf has.
pub(crate) fn leaf_bytes(digest: Digest) -> usize {
    let length = digest.0.last_chunk::<LENGTH>().expect("a digest is longer");
    u32::from_le_bytes(*length) as usize
}

/// A tree of digests over a fixed number of leaves.
pub(crate) struct Tree {
    /// The digests of each layer, from the leaves to the root. An all-zero digest means an empty subtree. A
    /// layer is allocated when it gets its first other digest.
    layers: Vec<Vec<Digest>>,
    /// Leaves that have changed since the newest digest was begun.
    changed: Bits,
    /// The leaves that the digest in progress has yet to hash.
    pending: Bits,
    /// For each layer above the leaves, the nodes whose digest must be computed again.
    dirty: Vec<Bits>,
}

impl Tree {
    /// A tree over `leaves` empty leaves.
    pub fn new(leaves: usize) -> Tree {
        assert!(0 < leaves);
        let above = |nodes: &usize| (1 < *nodes).then(|| nodes.div_ceil(FAN_OUT));
        let mut dirty: Vec<Bits> = std::iter::successors(above(&leaves), above).map(Bits::new).collect();
        dirty.shrink_to_fit();
        let layers = vec![Vec::new(); 1 + dirty.len()];
        Tree { layers, changed: Bits::new(leaves), pending: Bits::new(leaves), dirty }
    }
    /// Marks a leaf as changed, for the next digest.
    #[inline(always)]
    pub fn mark(&mut self, leaf: usize) {
        self.changed.insert(leaf);
    }
    #[inline(always)]
    pub fn is_marked(&self, leaf: usize) -> bool {
        self.changed.contains(leaf)
    }
    /// Marks all non-empty and pending leaves as changed, because all leaves are about to be emptied.
    pub fn clear(&mut self) {
        for (at, digest) in self.layers[0].iter().enumerate() {
            if *digest != Digest::default() {
                self.changed.insert(at);
            }
        }
        for at in self.pending.iter() {
            self.changed.insert(at);
        }
    }

    /// Begins a digest of the leaves as they are now. The previous digest must be finished.
    pub fn begin(&mut self) {
        assert_eq!(self.pending.len(), 0, "one digest at a time");
        std::mem::swap(&mut self.changed, &mut self.pending);
    }
    /// The number of leaves that the digest in progress has yet to hash.
    pub fn leaves_lacking(&self) -> usize {
        self.pending.len()
    }
    /// The approximate remaining work, in nodes. A leaf counts twice, because its parent changes with it.
    pub fn lacking(&self) -> usize {
        2 * self.pending.len() + self.dirty.iter().map(Bits::len).sum::<usize>()
    }
    /// Whether the digest in progress has yet to hash this leaf.
    pub fn is_pending(&self, leaf: usize) -> bool {
        self.pending.contains(leaf)
    }
    /// Starts loading a leaf's last digest, which `settle` compares with, into the cache.
    pub fn prefetch(&self, leaf: usize) {
        self.layers[0].get(leaf).into_iter().for_each(|digest| Lines::of(digest).prefetch());
    }
    /// The pending leaves, in the order in which `step` takes them.
    pub fn pending(&self) -> impl Iterator<Item = usize> {
        self.pending.iter()
    }
    pub fn first_pending(&mut self) -> Option<usize> {
        self.pending.first()
    }
    /// Marks a leaf as read. The caller must `settle` it before the next `step` or `clear`.
    pub fn promise(&mut self, leaf: usize) {
        self.pending.remove(leaf);
    }
    /// Supplies the digest of a pending leaf.
    pub fn settle(&mut self, leaf: usize, digest: Digest) {
        self.pending.remove(leaf);
        self.set(0, leaf, digest);
    }
    /// Hashes about `budget` bytes. Once all is hashed, returns the root digest over the leaves as they were
    /// at `begin`. `leaf` returns a leaf's digest and its cost in bytes.
    pub fn step(
        &mut self,
        mut budget: usize,
        mut leaf: impl FnMut(usize) -> (Digest, usize),
    ) -> Option<Digest> {
        while let Some(at) = self.pending.first() {
            if budget == 0 {
                return None;
            }
            let (digest, cost) = leaf(at);
            budget = budget.saturating_sub(cost.max(1));
            self.settle(at, digest);
        }
        for height in 1..self.layers.len() {
            budget = self.hash_nodes(height, budget);
            if 0 < self.dirty[height - 1].len() {
                return None;
            }
        }
        Some(self.get(self.layers.len() - 1, 0))
    }

    fn get(&self, height: usize, at: usize) -> Digest {
        self.layers[height].get(at).copied().unwrap_or_default()
    }

    fn set(&mut self, height: usize, at: usize, digest: Digest) {
        if self.get(height, at) == digest {
            return;
        }
        if self.layers[height].is_empty() {
            let nodes = height.checked_sub(1).map_or(&self.changed, |below| &self.dirty[below]).bound();
            self.layers[height] = vec![Digest::default(); nodes];
        }
        self.layers[height][at] = digest;
        if height + 1 < self.layers.len() {
            self.dirty[height].insert(at / FAN_OUT);
        }
    }

    /// Hashes the dirty nodes of a layer until the budget is spent, and returns the remaining budget.
    fn hash_nodes(&mut self, height: usize, mut budget: usize) -> usize {
        let (mut hasher, mut bytes) = (LeafHasher::default(), [NODE; 1 + FAN_OUT * size_of::<Digest>()]);
        while 0 < budget
            && let Some(at) = self.dirty[height - 1].first()
        {
            self.dirty[height - 1].remove(at);
            let below = &self.layers[height - 1];
            let children = &below[at * FAN_OUT..below.len().min((at + 1) * FAN_OUT)];
            if children.iter().all(|child| *child == Digest::default()) {
                self.set(height, at, Digest::default());
                budget -= 1;
                continue;
            }
            let len = size_of_val(children);
            bytes[1..].as_chunks_mut().0.iter_mut().zip(children).for_each(|(out, child)| *out = child.0);
            hasher.add(at, &bytes[..=len], &mut |at, hash, _| self.set(height, at, Digest(hash.into())));
            budget = budget.saturating_sub(len);
        }
        hasher.finish(&mut |at, hash, _| self.set(height, at, Digest(hash.into())));
        budget
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Prng;

    fn leaf(value: u64) -> Digest {
        if value == 0 { Digest::default() } else { Digest::of(&value.to_le_bytes()) }
    }

    fn fresh(leaves: &[u64]) -> Digest {
        let mut tree = Tree::new(leaves.len());
        (0..leaves.len()).for_each(|i| tree.mark(i));
        tree.begin();
        tree.step(usize::MAX, |i| (leaf(leaves[i]), 8)).unwrap()
    }

    #[test]
    fn the_root_is_a_function_of_the_leaves_as_they_were_however_they_came_and_whatever_they_become() {
        let mut prng = Prng::from_seed(3);
        let mut leaves = vec![0u64; 300];
        let (mut tree, mut roots) = (Tree::new(300), std::collections::BTreeMap::new());
        for _ in 0..300 {
            let begun = leaves.clone();
            tree.begin();
            // A budget so small that the leaves change between steps.
            let root = loop {
                if let Some(root) = tree.step(1 + prng.below(64) as usize, |i| (leaf(leaves[i]), 8)) {
                    break root;
                }
                let at = prng.below(300) as usize;
                if tree.is_pending(at) {
                    tree.settle(at, leaf(leaves[at]));
                }
                leaves[at] = prng.below(3);
                tree.mark(at);
            };
            assert_eq!(root, fresh(&begun));
            let before = roots.insert(root.0, begun.clone());
            assert!(before.is_none_or(|b| b == begun), "different leaves, different roots");
            if prng.chance(1, 10) {
                leaves.fill(0);
                tree.clear();
            }
        }
    }

    /// Otherwise a caller that paces a digest by `lacking` would hash all inner nodes in one step.
    #[test]
    fn something_lacks_until_the_root_is_made() {
        let mut tree = Tree::new(300);
        (0..300).for_each(|i| tree.mark(i));
        tree.begin();
        let (mut steps, mut lacking) = (1, tree.lacking());
        while tree.step(1, |_| (leaf(1), 1)).is_none() {
            assert!(0 < tree.lacking() && tree.lacking() <= lacking);
            (steps, lacking) = (steps + 1, tree.lacking());
        }
        assert_eq!((tree.lacking(), steps), (0, 300 + 19 + 2 + 1));
    }

    #[test]
    fn leaves_that_are_emptied_amid_a_digest_are_still_in_it_and_no_more_in_the_next() {
        let leaves = vec![7; 40];
        let mut tree = Tree::new(40);
        (0..40).for_each(|i| tree.mark(i));
        tree.begin();
        assert_eq!(tree.step(8, |i| (leaf(leaves[i]), 8)), None);
        tree.clear();
        assert_eq!(tree.step(usize::MAX, |i| (leaf(leaves[i]), 8)), Some(fresh(&leaves)));
        tree.begin();
        assert_eq!(tree.step(usize::MAX, |_| (leaf(0), 8)), Some(fresh(&[0; 40])));
    }
}
