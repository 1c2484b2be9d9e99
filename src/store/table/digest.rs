//! The digest of the records, made beside running traffic.
//!
//! It is of the records at the moment at which it began. Buckets that have changed since the last one are hashed in steps; one that is
//! about to change and still waits is hashed first or leaves `originals`, so no write has to wait for all of them.
//! FLUSHALL hands over the old buckets.

use super::bucket::Bucket;
use super::merkle::{Tree, leaf_digest};
use super::originals::Originals;
use super::record::Record;
use super::{bucket_at, format, prefetch};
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
    frozen: Option<Arc<Vec<Bucket>>>,
    /// Bytes of the bucket that is being hashed.
    scratch: Vec<u8>,
    pub originals: Originals,
}

impl Digesting {
    /// Of so many empty buckets.
    pub fn new(buckets: usize) -> Digesting {
        Digesting {
            tree: Tree::new(buckets),
            frozen: None,
            scratch: Vec::new(),
            originals: Originals::default(),
        }
    }
    /// Begins a digest of the buckets as they are now. The last has been made.
    pub fn begin(&mut self) {
        assert!(self.frozen.is_none(), "one digest at a time");
        self.tree.begin();
    }
    /// The records of a bucket that have this mark, or all of them, are going to change.
    pub fn before_change(&mut self, at: usize, bucket: &Bucket, mark: Option<u32>) {
        if self.lacks(at) && !canary::on(Canary::DigestAfterChange) && !self.originals.keep(at, bucket, mark)
        {
            let (digest, _) = hash(&mut self.scratch, at, self.originals.take(at).undo(bucket));
            self.tree.settle(at, digest);
        }
        self.mark(at);
    }
    /// The next digest must hash this bucket.
    #[inline]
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
    pub fn freeze(&mut self, buckets: &Arc<Vec<Bucket>>) {
        if self.waits() {
            self.frozen = Some(buckets.clone());
        }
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
    pub fn thaw(&mut self) -> Option<Arc<Vec<Bucket>>> {
        self.frozen.take()
    }
    /// Hashes about `budget` bytes of what is lacking; the digest when it is made. `live` are the state's buckets.
    pub fn step(&mut self, live: &[Bucket], budget: usize) -> Option<Digest> {
        let buckets = self.frozen.as_ref().map_or(live, |frozen| frozen.as_slice());
        prefetch::whole(self.tree.pending().map(|at| bucket_at(buckets, at)));
        let scratch = &mut self.scratch;
        let made = self
            .tree
            .step(budget, |at| hash(scratch, at, self.originals.take(at).undo(bucket_at(buckets, at))));
        if made.is_some() {
            self.originals = Originals::default();
        }
        scratch.shrink_to(SCRATCH_BYTES);
        made
    }
}

/// A bucket's digest and what it cost.
fn hash(scratch: &mut Vec<u8>, at: usize, records: Vec<&Record>) -> (Digest, usize) {
    if records.is_empty() {
        return (Digest::default(), 1);
    }
    scratch.clear();
    format::bucket(scratch, at as u32, records);
    (leaf_digest(blake3::hash(scratch), scratch.len()), BUCKET_COST + scratch.len())
}
