//! [`Encoder`]: turns the bytes of a snapshot into those of a *packed*, that is, compressed file. It does no I/O.
//!
//! A packed file is *full*, or a *delta* that copies unchanged ranges from the previous snapshot, its *base*.
//! The bytes that a file stores itself are *literal*. A delta and its bases down to a full file are a
//! *chain*. A snapshot *with stubs* refers to long values on disk instead of containing them. For such a
//! snapshot the store itself writes only the changes, so all its bytes are literal.

use super::fingerprints::{Fingerprint, Fingerprints, Search};
use super::layout::{BLOCK_BYTES, Copied, Layout};
use super::{CHAIN_FILES_MAX, STUB_CHAIN_FILES_MAX};
use quorate_core::base::{Digest, Slot};
use quorate_core::wire::hop::SnapshotId;
use quorate_store::snapshot::merge::{base_of, uses_stubs};
use quorate_store::snapshot::pieces::Splitter;
use std::rc::Rc;

/// The choice between full and delta is made from this many first bytes. Keys are hashed to buckets, so those are a fair sample.
const SAMPLE_BYTES: usize = 1 << 20;
/// A smaller snapshot is not used as the base of a delta, which would save a few blocks at most.
const BASE_BYTES_MIN: u64 = 64 << 10;
/// A shorter unchanged range is written again, because describing the copy would cost about as much.
const COPY_BYTES_MIN: usize = 64;

/// What a later snapshot needs to be a delta on this one.
pub struct Baseline {
    slot: Slot,
    checksum: Digest,
    /// The snapshot's length. For a snapshot with stubs, the length of the full file in its chain.
    bytes: u64,
    /// The number of files in its chain.
    files: usize,
    /// The sum of their literal bytes.
    literal_bytes: u64,
    /// `None` for a snapshot with stubs, because the store then knows what has changed.
    fingerprints: Option<Fingerprints>,
}

impl Baseline {
    /// The baseline of a snapshot with stubs, given the length of its full file and of all its files. `None`
    /// if the next snapshot must be full.
    pub(super) fn with_stubs(
        slot: Slot,
        checksum: Digest,
        (bytes, literal_bytes): (u64, u64),
        files: usize,
    ) -> Option<Baseline> {
        let may_grow = BASE_BYTES_MIN <= bytes && literal_bytes < 2 * bytes && files < STUB_CHAIN_FILES_MAX;
        may_grow.then_some(Baseline { slot, checksum, bytes, files, literal_bytes, fingerprints: None })
    }

    pub fn uses_stubs(&self) -> bool {
        self.fingerprints.is_none()
    }

    /// Whether to extend the chain by a snapshot in which this share of the bytes has changed.
    ///
    /// A large change ends a chain early, because a full snapshot then costs little more. A small one only ends it at the hard limits.
    fn is_worth_a_delta(&self, changed: f64) -> bool {
        let size = self.literal_bytes as f64 / self.bytes as f64 + changed;
        let (size_max, files_max) =
            if changed < 0.1 { (2.0, CHAIN_FILES_MAX) } else { (1.5, CHAIN_FILES_MAX / 2) };
        size <= size_max && self.files < files_max
    }
}

/// Encodes one snapshot. The caller takes the file's bytes from [`Encoder::output`].
pub struct Encoder {
    /// The first bytes, until the form is chosen.
    sample: Option<Vec<u8>>,
    /// Cuts the snapshot into items: records, fields and bucket headers.
    splitter: Splitter,
    packer: Packer,
    /// `None` before the first bytes.
    uses_stubs: Option<bool>,
    /// Whether the store has written a delta on a snapshot other than the given base, so that the file would
    /// be unusable.
    pub lacks_base: bool,
}

/// Writes each item as a copy from the base or as literal bytes.
#[derive(Default)]
struct Packer {
    base: Option<Rc<Baseline>>,
    search: Search,
    fingerprints: Fingerprints,
    layout: Layout,
    /// The literal bytes that are in no block yet.
    literals: Vec<u8>,
    /// An unchanged range that is still too short for a copy: its offset in the base, and its bytes.
    short: (u64, Vec<u8>),
    output: Vec<u8>,
}

impl Encoder {
    /// With a `base`, the result may be a delta on it.
    pub fn new(id: SnapshotId, base: Option<Rc<Baseline>>) -> Encoder {
        let layout = Layout::new(id);
        let sample = base.is_some().then(Vec::new);
        let packer = Packer { base, output: layout.header(), layout, ..Packer::default() };
        Encoder { sample, splitter: Splitter::default(), packer, uses_stubs: None, lacks_base: false }
    }

    /// Takes the next bytes of the snapshot.
    pub fn feed(&mut self, chunk: &[u8]) {
        if self.uses_stubs.is_none() {
            self.begin(chunk);
        }
        if self.uses_stubs == Some(true) {
            return self.packer.literal(chunk);
        }
        let Some(sample) = &mut self.sample else {
            return self.splitter.feed(chunk, |bucket, piece| self.packer.piece(bucket, piece));
        };
        sample.extend_from_slice(chunk);
        if SAMPLE_BYTES <= sample.len() {
            self.choose(false);
        }
    }

    /// Learns from the first bytes whether the snapshot has stubs and which base it needs, and drops a base
    /// that does not match.
    fn begin(&mut self, beginning: &[u8]) {
        let (wanted, base) = (base_of(beginning), &mut self.packer.base);
        let uses_stubs = *self.uses_stubs.insert(wanted.is_some() || uses_stubs(beginning));
        base.take_if(|base| base.uses_stubs() != uses_stubs || (uses_stubs && wanted != Some(base.slot)));
        self.lacks_base = wanted.is_some() && base.is_none();
        self.sample.take_if(|_| uses_stubs || base.is_none());
    }

    /// Whether the file is a delta; `None` until that is decided.
    pub fn is_delta(&self) -> Option<bool> {
        self.sample.is_none().then_some(self.packer.base.is_some())
    }

    /// Takes the bytes of the file that are ready.
    pub fn output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.packer.output)
    }

    /// Reuses the buffer of the last output.
    pub fn reuse(&mut self, mut output: Vec<u8>) {
        output.clone_from(&self.packer.output);
        self.packer.output = output;
    }

    /// Decides between full and delta, by the share of the sample that has changed. With `is_whole`, the
    /// sample is the whole snapshot.
    pub fn choose(&mut self, is_whole: bool) {
        let Some(sample) = self.sample.take() else { return };
        self.packer.base.take_if(|base| {
            let (mut search, mut compared, mut changed) = (Search::default(), 0, 0);
            Splitter::default().feed(&sample, |bucket, piece| {
                let Some(bucket) = bucket else { return };
                let is_unchanged = base
                    .fingerprints
                    .as_ref()
                    .and_then(|all| search.find(all, bucket, Fingerprint::of(piece)))
                    .is_some();
                compared += piece.len();
                changed += if is_unchanged { 0 } else { piece.len() };
            });
            let has_shrunk = is_whole && (sample.len() as u64) < base.bytes / 2;
            has_shrunk || !base.is_worth_a_delta(changed as f64 / compared.max(1) as f64)
        });
        self.feed(&sample);
    }

    /// Ends the snapshot. Returns the rest of the file, the length of the snapshot, and its baseline if a delta may follow.
    pub fn finish(mut self) -> (Vec<u8>, u64, Option<Baseline>) {
        self.choose(true);
        let mut packer = self.packer;
        packer.piece(None, &self.splitter.finish());
        let Packer { base, mut fingerprints, mut layout, literals, mut output, .. } = packer;
        if !literals.is_empty() {
            layout.put_block(&literals, &mut output);
        }
        layout.base = base.as_ref().map(|base| (base.slot, base.checksum));
        let (checksum, bytes) = (layout.put_end(&mut output), layout.bytes);
        let full_bytes = base.as_ref().map_or(bytes, |base| base.bytes);
        let (files, literal_bytes) = base.map(|base| (base.files, base.literal_bytes)).unwrap_or_default();
        let (files, literal_bytes) = (files + 1, literal_bytes + layout.literal_bytes);
        if self.uses_stubs == Some(true) {
            let baseline = Baseline::with_stubs(layout.id.slot, checksum, (full_bytes, literal_bytes), files);
            return (output, literal_bytes, baseline);
        }
        let is_base = BASE_BYTES_MIN <= bytes && !fingerprints.is_empty();
        fingerprints.finish();
        let baseline = Baseline {
            slot: layout.id.slot,
            checksum,
            bytes,
            files,
            literal_bytes,
            fingerprints: Some(fingerprints),
        };
        (output, bytes, is_base.then_some(baseline))
    }
}

impl Packer {
    /// Adds one item. `bucket` is `None` for bytes outside the buckets, which are always literal.
    fn piece(&mut self, bucket: Option<u32>, piece: &[u8]) {
        let from = bucket.and_then(|bucket| {
            let (fingerprint, at) = (Fingerprint::of(piece), self.layout.bytes + self.short.1.len() as u64);
            self.fingerprints.push(bucket, at, fingerprint);
            self.search.find(self.base.as_ref()?.fingerprints.as_ref()?, bucket, fingerprint)
        });
        match from {
            Some(from) => self.unchanged(from, piece),
            None => {
                self.flush_short_range();
                self.literal(piece);
            }
        }
    }

    /// Adds an item that the base has at offset `from`: extends the last copy, begins a new one, or keeps the
    /// item in `short`.
    fn unchanged(&mut self, from: u64, piece: &[u8]) {
        if self.short.0 + self.short.1.len() as u64 != from {
            self.flush_short_range();
        }
        let (layout, (_, short)) = (&mut self.layout, &self.short);
        let (from, length) = (from - short.len() as u64, short.len() + piece.len());
        let continues =
            |last: &&mut Copied| (last.at + last.length, last.from + last.length) == (layout.bytes, from);
        if let Some(last) = layout.copies.last_mut().filter(continues) {
            last.length += length as u64;
        } else if COPY_BYTES_MIN <= length {
            let (at, literal_bytes) = (layout.bytes, layout.literal_bytes);
            layout.copies.push(Copied { at, from, length: length as u64, literal_bytes });
        } else {
            self.short.0 = from;
            return self.short.1.extend_from_slice(piece);
        }
        layout.bytes += length as u64;
        self.short.1.clear();
    }

    fn flush_short_range(&mut self) {
        if self.short.1.is_empty() {
            return;
        }
        let mut short = std::mem::take(&mut self.short.1);
        self.literal(&short);
        short.clear();
        self.short.1 = short;
    }

    fn literal(&mut self, mut bytes: &[u8]) {
        self.layout.bytes += bytes.len() as u64;
        self.layout.literal_bytes += bytes.len() as u64;
        while let Some((now, later)) = bytes.split_at_checked(BLOCK_BYTES - self.literals.len()) {
            if self.literals.is_empty() {
                self.layout.put_block(now, &mut self.output);
            } else {
                self.literals.extend_from_slice(now);
                self.layout.put_block(&self.literals, &mut self.output);
                self.literals.clear();
            }
            bytes = later;
        }
        self.literals.extend_from_slice(bytes);
    }
}
