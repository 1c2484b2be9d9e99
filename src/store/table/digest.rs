//! Computes the digest of the records incrementally, while writes continue.
//!
//! The digest covers the records as they were when it began. The buckets that have changed since the previous
//! digest are hashed in steps. If a bucket is about to change before it is hashed, it is either hashed at
//! once or its old records are copied to `originals`. So no write waits for the whole digest. `FLUSHALL`
//! hands the old buckets over to the digest.

use super::Place;
use super::bucket::Buckets;
use super::format::{self, Form};
use super::leaf_hasher::LeafHasher;
use super::merkle::{Tree, leaf_digest};
use super::originals::Originals;
use super::prefetch::{GROUP_LEN, Group};
use super::record::Record;
use super::storage::{Handles, Storage};
use quorate_core::base::Digest;
use quorate_core::base::canary::{self, Canary};
use std::sync::Arc;

/// The fixed cost of finding a bucket's records, expressed in bytes of hashing.
const BUCKET_COST: usize = 128;
/// The capacity that the scratch buffer keeps between steps.
const SCRATCH_BYTES: usize = 1 << 20;

/// The digests of all buckets, and the state of the digest in progress.
pub(crate) struct Digesting {
    tree: Tree,
    /// The buckets to hash, if the table has been cleared since the digest began.
    frozen: Option<Arc<Buckets>>,
    /// Bytes of the bucket that is being hashed.
    scratch: Vec<u8>,
    hasher: LeafHasher,
    pub originals: Originals,
    /// How the digest in progress, or the last one, covers long values.
    form: Form,
    /// For the next digest and for the one in progress: a subset of the buckets whose cached value digests
    /// are computed again. `(share, shares)` selects the buckets with `number % shares == share`.
    pub distrusted: [Option<(usize, usize)>; 2],
}

impl Digesting {
    /// Creates the state for this many empty buckets.
    pub fn new(buckets: usize) -> Digesting {
        Digesting {
            tree: Tree::new(buckets),
            frozen: None,
            scratch: Vec::new(),
            hasher: LeafHasher::default(),
            originals: Originals::default(),
            form: Form::Whole,
            distrusted: [None; 2],
        }
    }
    /// Begins a digest of the buckets as they are now. The previous digest must be finished.
    pub fn begin(&mut self, form: Form) {
        assert!(self.frozen.is_none(), "one digest at a time");
        (self.form, self.distrusted) = (form, [None, self.distrusted[0]]);
        self.tree.begin();
    }
    /// Call this before records of bucket `at` change: those whose hash has this `mark`, or all if it is
    /// `None`.
    pub fn before_change(
        &mut self,
        at: usize,
        buckets: &mut Buckets,
        storage: &mut Storage,
        mark: Option<u32>,
    ) {
        if self.lacks(at) && !canary::on(Canary::DigestAfterChange) && !self.originals.keep(at, buckets, mark)
        {
            self.hash_live(&[at], buckets, storage, usize::MAX);
        }
        self.mark(at);
    }
    /// Does the work of `before_change` in advance, for a batch of records that will probably change and
    /// whose buckets are not yet hashed.
    pub fn before_changes(&mut self, mut places: Group<Place>, buckets: &mut Buckets, storage: &mut Storage) {
        let numbers = self.originals.take_short(&mut places, buckets);
        if self.form != Form::Whole && !places.is_empty() {
            let handles = self.originals.unchanged(&places, buckets, Record::is_unhashed);
            storage.hash_all(buckets, &handles, false);
        }
        if !canary::on(Canary::DigestAfterChange) {
            self.hash_live(&numbers, buckets, storage, usize::MAX);
        }
    }
    /// Marks a bucket as changed, so that the next digest hashes it.
    #[inline(always)]
    pub fn mark(&mut self, at: usize) {
        self.tree.mark(at);
    }
    /// Whether the bucket has to be hashed before it changes.
    pub fn lacks(&self, at: usize) -> bool {
        self.tree.is_pending(at) && self.frozen.is_none()
    }
    /// Prefetches the cache line that `mark` writes.
    #[inline(always)]
    pub fn prefetch_mark(&self, at: usize) {
        std::hint::black_box(self.tree.is_marked(at));
    }
    /// Call this when the table is cleared. The digest in progress keeps the old buckets if it still needs
    /// them.
    pub fn freeze(&mut self, buckets: &Arc<Buckets>) {
        if self.waits() {
            self.frozen = Some(buckets.clone());
        }
        self.hasher.finish(&mut settle(&mut self.tree));
        self.tree.clear();
    }
    /// Whether buckets of the live table are still to be hashed.
    pub fn waits(&self) -> bool {
        self.frozen.is_none() && 0 < self.tree.leaves_lacking()
    }
    pub fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }
    /// What is still to be hashed, in nodes of the tree.
    pub fn lacking(&self) -> usize {
        self.tree.lacking()
    }
    /// Returns the old buckets that `freeze` has kept, so that they can be freed.
    pub fn thaw(&mut self) -> Option<Arc<Buckets>> {
        self.frozen.take()
    }
    /// Hashes about `budget` bytes. Returns the digest once it is complete. `live` are the table's current
    /// buckets.
    pub fn step(&mut self, live: &mut Buckets, storage: &mut Storage, mut budget: usize) -> Option<Digest> {
        let frozen = self.frozen.clone();
        while 0 < budget && self.tree.first_pending().is_some() {
            let numbers: Group<usize> = self.tree.pending().take(GROUP_LEN).collect();
            budget = match &frozen {
                Some(buckets) => self.hash(&numbers, buckets, storage, budget),
                None => self.hash_live(&numbers, live, storage, budget),
            };
        }
        self.scratch.shrink_to(SCRATCH_BYTES);
        if 0 < self.tree.leaves_lacking() {
            return None;
        }
        self.hasher.finish(&mut settle(&mut self.tree));
        self.originals = Originals::default();
        self.tree.step(budget, |_| unreachable!("no leaf is pending"))
    }

    /// Whether the digest in progress reads long values.
    pub fn reads_values(&self) -> bool {
        self.form == Form::Whole && 0 < self.tree.leaves_lacking()
    }

    /// Like `hash`, for the table's current buckets. It also caches the digests of long values in their
    /// records.
    fn hash_live(
        &mut self,
        numbers: &[usize],
        live: &mut Buckets,
        storage: &mut Storage,
        budget: usize,
    ) -> usize {
        if self.form == Form::Whole || storage.long_bytes() == 0 {
            return self.hash(numbers, live, storage, budget);
        }
        let (mut spent, mut count, mut handles) = (0, 0, Handles::new());
        while let Some(at) = numbers.get(count).filter(|_| spent < budget) {
            let distrusts = self.distrusted[1].is_some_and(|(share, shares)| at % shares == share);
            if distrusts {
                spent += live.get_mut(*at).map(|record| storage.hash(record, true)).sum::<usize>();
            }
            for (handle, record) in live.handles(*at).filter(|(_, record)| record.is_unhashed()) {
                spent += record.long_bytes() as usize;
                handles.push(handle);
            }
            count += 1;
        }
        storage.hash_all(live, &handles, false);
        self.hash(&numbers[..count], live, storage, budget).saturating_sub(spent)
    }

    /// Reads buckets for their digests until the budget is spent, and returns the rest of it.
    fn hash(
        &mut self,
        numbers: &[usize],
        buckets: &Buckets,
        storage: &mut Storage,
        mut budget: usize,
    ) -> usize {
        let Digesting { tree, scratch, hasher, originals, form, .. } = self;
        let mut digests = Group::new();
        originals.read(numbers, buckets, &mut |at, records| {
            if !tree.is_pending(at) {
                return true;
            }
            tree.promise(at);
            let cost = if records.is_empty() {
                digests.push((at, Digest::default()));
                1
            } else {
                scratch.clear();
                format::bucket(scratch, at as u32, records, *form, storage);
                hasher.add(at, scratch, &mut |at, hash, len| digests.push((at, leaf_digest(hash, len))));
                BUCKET_COST + scratch.len()
            };
            budget = budget.saturating_sub(cost);
            0 < budget
        });
        digests.iter().for_each(|(at, _)| tree.prefetch(*at));
        digests.iter().for_each(|(at, digest)| tree.settle(*at, *digest));
        budget
    }
}

/// Returns a callback that stores a bucket's hash in the tree.
fn settle(tree: &mut Tree) -> impl FnMut(usize, blake3::Hash, usize) {
    |at, hash, len| tree.settle(at, leaf_digest(hash, len))
}
