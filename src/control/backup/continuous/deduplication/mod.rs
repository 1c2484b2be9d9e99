//! [`Deduplicator`]: packs a checkpoint so that it copies its unchanged records from the previous one, its
//! *base*, instead of uploading them again. It does no I/O.
//!
//! The store cannot tell which records those are. It tracks the changes since its last snapshot on disk, and a
//! checkpoint's base is much older. So the records are compared by their `fingerprints`.

mod fingerprints;
#[cfg(test)]
mod tests;

use fingerprints::{Fingerprint, Fingerprints, Search};
use quorate_core::wire::hop::SnapshotId;
use quorate_replica::snapshot_files::format::{BASE_BYTES_MIN, Chain, Encoder};
use quorate_store::snapshot::pieces::Splitter;
use std::rc::Rc;

/// The most checkpoints from a full one to the newest that builds on it.
const CHAIN_FILES_MAX: usize = 16;
/// The choice between full and delta is made from this many first bytes. Keys are hashed to buckets, so those
/// are a fair sample.
const SAMPLE_BYTES: usize = 1 << 20;
/// A shorter unchanged range is written again, because describing the copy would cost about as much.
const COPY_BYTES_MIN: usize = 64;

/// What a later checkpoint needs to be a delta on this one.
pub(super) struct Baseline {
    chain: Chain,
    /// The length of the checkpoint's state.
    bytes: u64,
    fingerprints: Fingerprints,
}

impl Baseline {
    /// Whether a checkpoint that begins with `sample` should be a delta on this one. With `is_whole`, the
    /// sample is the whole checkpoint.
    fn suits(&self, sample: &[u8], is_whole: bool) -> bool {
        if is_whole && (sample.len() as u64) < self.bytes / 2 {
            return false;
        }
        let changed = self.changed_share(sample);
        let size = self.chain.literal_bytes as f64 / self.bytes as f64 + changed;
        // A large change ends a chain early, because a full checkpoint then costs little more.
        let (size_max, files_max) =
            if changed < 0.1 { (2.0, CHAIN_FILES_MAX) } else { (1.5, CHAIN_FILES_MAX / 2) };
        size <= size_max && self.chain.files < files_max
    }

    fn changed_share(&self, sample: &[u8]) -> f64 {
        let mut search = Search::default();
        let (mut compared, mut changed) = (0, 0);
        Splitter::default().feed(sample, |bucket, piece| {
            let Some(bucket) = bucket else { return };
            compared += piece.len();
            if search.find(&self.fingerprints, bucket, Fingerprint::of(piece)).is_none() {
                changed += piece.len();
            }
        });
        changed as f64 / compared.max(1) as f64
    }
}

/// Packs one checkpoint. The caller takes the file's bytes from [`Deduplicator::output`].
pub(super) struct Deduplicator {
    /// The first bytes, until the choice between full and delta is made.
    sample: Option<Vec<u8>>,
    /// Cuts the state into pieces: records, fields and bucket headers.
    splitter: Splitter,
    packer: Packer,
}

/// A complete checkpoint.
pub(super) struct Packed {
    /// The bytes of the file that `output` has not returned.
    pub rest: Vec<u8>,
    pub is_delta: bool,
    /// `None` if the next checkpoint must be full.
    pub baseline: Option<Baseline>,
}

impl Deduplicator {
    /// With a `base`, the result may be a delta on it.
    pub fn new(id: SnapshotId, base: Option<Rc<Baseline>>) -> Deduplicator {
        let sample = base.is_some().then(Vec::new);
        let packer = Packer {
            encoder: Encoder::new(id),
            base,
            search: Search::default(),
            fingerprints: Fingerprints::default(),
            short: Vec::new(),
            short_from: 0,
        };
        Deduplicator { sample, splitter: Splitter::default(), packer }
    }

    /// Takes the next bytes of the state.
    pub fn feed(&mut self, chunk: &[u8]) {
        let Some(sample) = &mut self.sample else {
            return self.splitter.feed(chunk, |bucket, piece| self.packer.add(bucket, piece));
        };
        sample.extend_from_slice(chunk);
        if SAMPLE_BYTES <= sample.len() {
            self.choose(false);
        }
    }

    /// Takes the bytes of the file that are ready.
    pub fn output(&mut self) -> Vec<u8> {
        self.packer.encoder.output()
    }

    /// Decides between full and delta, unless that is done, and packs the sample.
    fn choose(&mut self, is_whole: bool) {
        let Some(sample) = self.sample.take() else { return };
        self.packer.base.take_if(|base| !base.suits(&sample, is_whole));
        self.feed(&sample);
    }

    pub fn finish(mut self) -> Packed {
        self.choose(true);
        let mut packer = self.packer;
        packer.add(None, &self.splitter.finish());
        let Packer { encoder, base, mut fingerprints, .. } = packer;
        let bytes = encoder.position();
        let (rest, chain) = encoder.finish(base.as_ref().map(|base| base.chain));
        let is_base = BASE_BYTES_MIN <= bytes && !fingerprints.is_empty();
        fingerprints.finish();
        let baseline = is_base.then_some(Baseline { chain, bytes, fingerprints });
        Packed { rest, is_delta: base.is_some(), baseline }
    }
}

/// Writes each piece as a copy from the base or as literal bytes.
struct Packer {
    encoder: Encoder,
    base: Option<Rc<Baseline>>,
    search: Search,
    fingerprints: Fingerprints,
    /// An unchanged range that is still too short for a copy. `short_from` is its offset in the base.
    short: Vec<u8>,
    short_from: u64,
}

impl Packer {
    /// `bucket` is `None` for bytes outside the buckets, which are always literal.
    fn add(&mut self, bucket: Option<u32>, piece: &[u8]) {
        let from = bucket.and_then(|bucket| {
            let fingerprint = Fingerprint::of(piece);
            self.fingerprints.push(bucket, self.encoder.position() + self.short.len() as u64, fingerprint);
            self.search.find(&self.base.as_ref()?.fingerprints, bucket, fingerprint)
        });
        if let Some(from) = from {
            return self.add_unchanged(from, piece);
        }
        self.flush_short_range();
        self.encoder.literal(piece);
    }

    /// Adds a piece that the base has at offset `from`.
    fn add_unchanged(&mut self, from: u64, piece: &[u8]) {
        if self.short_from + self.short.len() as u64 != from {
            self.flush_short_range();
        }
        let from = from - self.short.len() as u64;
        let length = self.short.len() + piece.len();
        if COPY_BYTES_MIN <= length || self.encoder.continues_copy(from) {
            self.encoder.copy(from, length as u64);
            self.short.clear();
        } else {
            self.short_from = from;
            self.short.extend_from_slice(piece);
        }
    }

    fn flush_short_range(&mut self) {
        if !self.short.is_empty() {
            self.encoder.literal(&self.short);
            self.short.clear();
        }
    }
}
