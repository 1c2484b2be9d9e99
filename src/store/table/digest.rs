//! The digest of the records, made beside running traffic.
//!
//! It is of the records at the moment at which it began. Buckets that have changed since the last one are hashed in steps; one that is
//! about to change and still waits is hashed first or leaves `originals`, so no write has to wait for all of them.
//! FLUSHALL hands over the old buckets.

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
    /// How the digest in progress, or the last one, covers long values.
    form: Form,
    /// A share of the buckets and the number of shares. Their values are hashed again, by the next digest and by the one in progress.
    pub distrusted: [Option<(usize, usize)>; 2],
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
            form: Form::Whole,
            distrusted: [None; 2],
        }
    }
    /// Begins a digest of the buckets as they are now. The last has been made.
    pub fn begin(&mut self, form: Form) {
        assert!(self.frozen.is_none(), "one digest at a time");
        (self.form, self.distrusted) = (form, [None, self.distrusted[0]]);
        self.tree.begin();
    }
    /// The records of a bucket that have this mark, or all of them, are going to change.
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
    /// The records at these places, whose buckets it lacks, are probably going to change.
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
    pub fn is_frozen(&self) -> bool {
        self.frozen.is_some()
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

    /// Like `hash`, but the records keep the digests of their values.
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

fn settle(tree: &mut Tree) -> impl FnMut(usize, blake3::Hash, usize) {
    |at, hash, len| tree.settle(at, leaf_digest(hash, len))
}
