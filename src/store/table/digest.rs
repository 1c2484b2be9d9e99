//! The digest of the records, made beside running traffic.
//!
//! It is of the records at the moment at which it began. Buckets that have changed since the last one are hashed in steps; one that is
//! about to change and still waits is hashed first or leaves `originals`, so no write has to wait for all of them.
//! FLUSHALL hands over the old buckets.

use super::bucket::Buckets;
use super::leaf_hasher::LeafHasher;
use super::merkle::{Tree, leaf_digest};
use super::originals::Originals;
use super::{format, prefetch};
use quorate_core::base::Digest;
use quorate_core::base::canary::{self, Canary};
use std::sync::Arc;

/// What a bucket costs beside its bytes, in bytes: finding its records.
const BUCKET_COST: usize = 128;
/// Memory for a bucket's bytes that is kept.
const SCRATCH_BYTES: usize = 1 << 20;

/// The digests of all buckets, and those that the digest in the making lacks.
pub(crate) struct Digesting {
    tree: Tree,
    /// The buckets to be hashed, once they are no longer those of the state.
    frozen: Option<Arc<Buckets>>,
    /// Bytes of the bucket that is being hashed.
    scratch: Vec<u8>,
    hasher: LeafHasher,
    pub originals: Originals,
}

impl Digesting {
    /// Of so many empty buckets.
    pub fn new(buckets: usize) -> Digesting {
        Digesting {
            tree: Tree::new(buckets),
            frozen: None,
            scratch: Vec::new(),
            hasher: LeafHasher::default(),
            originals: Originals::default(),
        }
    }
    /// Begins a digest of the buckets as they are now. The last has been made.
    pub fn begin(&mut self) {
        assert!(self.frozen.is_none(), "one digest at a time");
        self.tree.begin();
    }
    /// The records of a bucket that have this mark, or all of them, are going to change.
    pub fn before_change(&mut self, at: usize, buckets: &Buckets, mark: Option<u32>) {
        if self.lacks(at) && !canary::on(Canary::DigestAfterChange) && !self.originals.keep(at, buckets, mark)
        {
            self.hash(at, buckets);
        }
        self.mark(at);
    }
    /// The next digest must hash this bucket.
    #[inline(always)]
    pub fn mark(&mut self, at: usize) {
        self.tree.mark(at);
    }
    /// Whether the bucket has to be hashed before it changes.
    pub fn lacks(&self, at: usize) -> bool {
        self.tree.is_pending(at) && self.frozen.is_none()
    }
    /// Starts loading what `mark` changes.
    #[inline(always)]
    pub fn prefetch_mark(&self, at: usize) {
        std::hint::black_box(self.tree.is_marked(at));
    }
    /// See [`Tree::prefetch`].
    pub fn prefetch(&self, at: usize) {
        self.tree.prefetch(at);
    }
    /// The state drops all its buckets.
    pub fn freeze(&mut self, buckets: &Arc<Buckets>) {
        if self.waits() {
            self.frozen = Some(buckets.clone());
        }
        self.hasher.finish(&mut settle(&mut self.tree));
        self.tree.clear();
    }
    /// Whether buckets of the state are still to be hashed.
    pub fn waits(&self) -> bool {
        self.frozen.is_none() && 0 < self.tree.leaves_lacking()
    }
    /// What is still to be hashed, in nodes of the tree.
    pub fn lacking(&self) -> usize {
        self.tree.lacking()
    }
    /// Gives back buckets that are no longer needed and that the state no longer has.
    pub fn thaw(&mut self) -> Option<Arc<Buckets>> {
        self.frozen.take()
    }
    /// Hashes about `budget` bytes of what is lacking; the digest when it is made. `live` are the state's buckets.
    pub fn step(&mut self, live: &Buckets, mut budget: usize) -> Option<Digest> {
        let frozen = self.frozen.clone();
        let buckets = frozen.as_deref().unwrap_or(live);
        prefetch::whole(buckets, &mut self.tree.pending());
        while 0 < budget
            && let Some(at) = self.tree.first_pending()
        {
            budget = budget.saturating_sub(self.hash(at, buckets));
        }
        self.scratch.shrink_to(SCRATCH_BYTES);
        if 0 < self.tree.leaves_lacking() {
            return None;
        }
        self.hasher.finish(&mut settle(&mut self.tree));
        self.originals = Originals::default();
        self.tree.step(budget, |_| unreachable!("no leaf is pending"))
    }

    /// Reads a bucket for its digest, and returns what that cost.
    fn hash(&mut self, at: usize, buckets: &Buckets) -> usize {
        let changed = self.originals.take(at);
        let mut records = changed.undo(buckets.get(at));
        if records.is_empty() {
            self.tree.settle(at, Digest::default());
            return 1;
        }
        self.scratch.clear();
        format::bucket(&mut self.scratch, at as u32, &mut records);
        self.tree.promise(at);
        self.hasher.add(at, &self.scratch, &mut settle(&mut self.tree));
        BUCKET_COST + self.scratch.len()
    }
}

fn settle(tree: &mut Tree) -> impl FnMut(usize, blake3::Hash, usize) {
    |at, hash, len| tree.settle(at, leaf_digest(hash, len))
}
