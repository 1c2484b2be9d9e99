//! Transfers a snapshot bucket by bucket, so that a replica that has most of the state fetches only the
//! buckets that differ, and verifies each on its own.
//!
//! A [`Manifest`] is a snapshot's preamble and the digests of its buckets. It hashes to the digest of the
//! state, so a certified manifest authenticates every bucket. The sender of a bucket need not be trusted, and
//! the state need not be built to check its digest. An [`Index`] says where each bucket lies in a snapshot's
//! file. An [`Assembly`] builds such a file from a manifest and buckets from any source.

use super::digest::{preamble_digest, state_digest};
use super::inspect::Counter;
use super::load::{Parser, Sink};
use crate::Options;
use crate::error::Damage;
use crate::routing::Routing;
use crate::table::format::{self, Header};
use crate::table::key_check;
use crate::table::merkle::{Tree, leaf_bytes, leaf_digest};
use crate::table::record::{Kind, Record};
use crate::table::watches::Watches;
use bytes::BufMut;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Digest, SortedMap, Stamp};
use quorate_core::machine::Sessions;
use quorate_core::wire::hop::SnapshotId;

/// A snapshot's preamble and the digests of its buckets.
///
/// ```text
/// header and sessions as in a snapshot · (bucket number u32 · digest 32)...     (strictly ascending, no empty buckets)
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    preamble: Preamble,
    /// Invariant: the numbers are strictly ascending, and below the number of buckets.
    buckets: Vec<(u32, Digest)>,
}

/// Everything before a snapshot's first bucket, both decoded and as bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Preamble {
    header: Header,
    bytes: Vec<u8>,
    sessions: Sessions,
    watches: Watches,
    routing: Routing,
}

/// The size of a bucket's entry in a manifest.
pub(crate) const BUCKET_BYTES: usize = 36;

impl Manifest {
    pub fn id(&self) -> SnapshotId {
        self.preamble.header.id
    }
    /// Checks that the manifest describes the snapshot `id` of a store with these options, and that its state
    /// has `digest`.
    pub(crate) fn check(&self, id: &SnapshotId, options: &Options, digest: Digest) -> Result<(), Damage> {
        let header = &self.preamble.header;
        header.check(id, options.bucket_bits, key_check(&options.key.hasher()))?;
        let computed = self.digest();
        if computed == digest || canary::on(Canary::UncertifiedState) {
            Ok(())
        } else {
            Err(Damage::Digest { found: digest, computed })
        }
    }
    /// Computes the digest of the state that the manifest describes.
    pub fn digest(&self) -> Digest {
        let digests: SortedMap<usize, Digest> =
            self.buckets.iter().map(|(number, digest)| (*number as usize, *digest)).collect();
        let mut tree = Tree::new(1 << self.preamble.header.bits);
        digests.keys().for_each(|at| tree.mark(*at));
        tree.begin();
        let records = tree.step(usize::MAX, |at| (digests[&at], 1)).expect("the budget is without limit");
        let sessions = self.preamble.sessions.digest(self.preamble.header.id.stamp);
        state_digest(preamble_digest(sessions, &self.preamble.watches, &self.preamble.routing), records)
    }
    /// The digest of a bucket, or `None` if the bucket is empty.
    pub(crate) fn bucket(&self, number: u32) -> Option<Digest> {
        let at = self.buckets.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        Some(self.buckets[at].1)
    }
    /// How many bytes a bucket has.
    pub(crate) fn bytes_of(&self, number: u32) -> usize {
        self.bucket(number).map_or(0, leaf_bytes)
    }
    /// The listed buckets for which `has` does not return the listed digest.
    #[cfg(test)]
    pub(crate) fn missing(&self, has: impl Fn(u32) -> Option<Digest>) -> Vec<u32> {
        let differs = |(number, digest): &&(u32, Digest)| has(*number) != Some(*digest);
        self.buckets.iter().filter(differs).map(|(number, _)| *number).collect()
    }
    /// Iterates over the numbers of the buckets listed.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.buckets.iter().map(|(number, _)| *number)
    }
    /// Encodes the header, followed by each bucket's number and digest.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.preamble.bytes.clone();
        for (number, digest) in &self.buckets {
            out.put_u32_le(*number);
            out.put_slice(&digest.0);
        }
        out
    }
    /// Decodes and validates the output of `encode`.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Manifest, Damage> {
        let truncated = || Damage::Truncated { at: bytes.len() as u64 };
        let length = format::preamble_bytes(bytes).ok_or_else(truncated)?;
        let (preamble, rest) = bytes.split_at_checked(length).ok_or_else(truncated)?;
        let mut reader = Reader::default();
        Parser::new().feed(preamble, &mut reader)?;
        let (header, sessions) = reader.preamble.ok_or_else(truncated)?;
        let (buckets, left) = rest.as_chunks::<BUCKET_BYTES>();
        let one = |bytes: &[u8; BUCKET_BYTES]| {
            let (number, digest) = bytes.split_at(4);
            let number = u32::from_le_bytes(number.try_into().expect("four bytes"));
            (number, Digest(digest.try_into().expect("32 are left")))
        };
        let buckets: Vec<(u32, Digest)> = buckets.iter().map(one).collect();
        let rises = buckets.is_sorted_by(|a, b| a.0 < b.0);
        let known = buckets.last().is_none_or(|(number, _)| u64::from(*number) < 1 << header.bits);
        if !left.is_empty() || !rises || !known || buckets.iter().any(|(_, d)| *d == Digest::default()) {
            return Err(Damage::Malformed {
                at: length as u64,
                what: "the list of bucket digests is invalid",
            });
        }
        Ok(Manifest {
            preamble: Preamble {
                header,
                bytes: preamble.to_vec(),
                sessions,
                watches: reader.watches,
                routing: reader.routing,
            },
            buckets,
        })
    }
}

/// A sink that keeps only a snapshot's preamble.
#[derive(Default)]
struct Reader {
    preamble: Option<(Header, Sessions)>,
    watches: Watches,
    routing: Routing,
}

impl Sink for Reader {
    fn header(&mut self, header: &Header, sessions: Sessions) -> Result<(), Damage> {
        self.preamble = Some((*header, sessions));
        Ok(())
    }
    fn watches(&mut self, watches: Watches) {
        self.watches = watches;
    }
    fn routing(&mut self, routing: Routing) {
        self.routing = routing;
    }
    fn bucket(&mut self, _number: u32) {}
    fn string(&mut self, _key: &[u8], _value: &[u8], _deadline: Stamp) -> Result<(), Damage> {
        Ok(())
    }
    fn hash(&mut self, _key: &[u8], _kind: Kind, _deadline: Stamp) -> Result<(), Damage> {
        Ok(())
    }
    fn record(&mut self, _record: Record) -> Result<(), Damage> {
        Ok(())
    }
    fn field(&mut self, _name: &[u8], _value: &[u8], _last: bool) -> bool {
        true
    }
    fn totals(&self) -> (u64, u64) {
        (0, 0)
    }
}

/// Where the buckets of a snapshot lie in its file.
#[derive(Clone, Debug)]
pub struct Index {
    manifest: Manifest,
    /// The offset and length of each bucket, by its number.
    places: SortedMap<u32, (u64, u64)>,
}

impl Index {
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }
    /// The offset and length of a bucket in the file.
    pub fn place(&self, number: u32) -> Option<(u64, u64)> {
        self.places.get(&number).copied()
    }
}

/// A part of the response to a request for buckets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Segment {
    /// Bytes held in memory.
    Bytes(Vec<u8>),
    /// Bytes of the snapshot's file.
    File {
        /// The offset in the file, in bytes.
        at: u64,
        /// The length, in bytes.
        length: u64,
    },
}

impl Index {
    /// Returns the total length of the response to a request, and at most `most` bytes of it from `offset`.
    ///
    /// `ranges` lists the requested bucket numbers as little-endian `u32`s. If it is empty, the response is
    /// the manifest. Returns `None` if a requested bucket does not exist.
    pub fn answer(&self, ranges: &[u8], offset: u64, most: usize) -> Option<(u64, Vec<Segment>)> {
        let mut whole = Vec::new();
        if ranges.is_empty() {
            whole.push(Segment::Bytes(self.manifest.encode()));
        }
        for number in ranges.as_chunks::<4>().0 {
            let (at, length) = self.place(u32::from_le_bytes(*number))?;
            whole.push(Segment::Bytes(u32::try_from(length).ok()?.to_le_bytes().to_vec()));
            whole.push(Segment::File { at, length });
        }
        let total = whole.iter().map(Segment::len).sum();
        let (mut skip, mut left, mut part) = (offset, most as u64, Vec::new());
        for segment in whole {
            let skipped = skip.min(segment.len());
            skip -= skipped;
            let taken = left.min(segment.len() - skipped);
            left -= taken;
            if 0 < taken {
                part.push(segment.part(skipped, taken));
            }
        }
        Some((total, part))
    }
}

impl Segment {
    fn len(&self) -> u64 {
        match self {
            Segment::Bytes(bytes) => bytes.len() as u64,
            Segment::File { length, .. } => *length,
        }
    }
    fn part(self, from: u64, length: u64) -> Segment {
        match self {
            Segment::Bytes(bytes) => Segment::Bytes(bytes[from as usize..(from + length) as usize].to_vec()),
            Segment::File { at, .. } => Segment::File { at: at + from, length },
        }
    }
}

/// Builds an index from the bytes of a snapshot.
pub struct Indexing {
    parser: Parser,
    scan: Scan,
}

/// The sink that collects the data for an index.
#[derive(Default)]
struct Scan {
    counter: Counter,
    preamble: Option<(Header, Sessions)>,
    watches: Watches,
    routing: Routing,
    preamble_bytes: Vec<u8>,
    /// The number of bytes read.
    at: u64,
    /// The number, offset and running hash of the bucket that is being read.
    bucket: Option<(u32, u64, blake3::Hasher)>,
    /// The offset, length and digest of each complete bucket.
    buckets: SortedMap<u32, (u64, u64, Digest)>,
}

impl Indexing {
    pub fn begin() -> Indexing {
        Indexing { parser: Parser::new(), scan: Scan::default() }
    }
    /// Takes the next bytes, in chunks of any size.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), Damage> {
        self.parser.feed(chunk, &mut self.scan)
    }
    /// Ends the input and returns the index, or the damage found.
    pub fn finish(self) -> Result<Index, Damage> {
        self.parser.finish()?;
        self.finish_part()
    }
    /// Returns an index of the part read so far, for a snapshot that is truncated or damaged.
    pub fn finish_part(mut self) -> Result<Index, Damage> {
        self.scan.end_bucket();
        let Scan { preamble, watches, routing, preamble_bytes, at, buckets, .. } = self.scan;
        let (header, sessions) = preamble.ok_or(Damage::Truncated { at })?;
        let digests = buckets.iter().map(|(number, (.., digest))| (*number, *digest)).collect();
        let places = buckets.into_iter().map(|(number, (at, length, _))| (number, (at, length))).collect();
        let manifest = Manifest {
            preamble: Preamble { header, bytes: preamble_bytes, sessions, watches, routing },
            buckets: digests,
        };
        Ok(Index { manifest, places })
    }
}

impl Scan {
    fn end_bucket(&mut self) {
        if let Some((number, begun, hasher)) = self.bucket.take() {
            let length = self.at - begun;
            let digest = leaf_digest(hasher.finalize(), length as usize);
            self.buckets.insert(number, (begun, length, digest));
        }
    }
}

impl Sink for Scan {
    fn header(&mut self, header: &Header, sessions: Sessions) -> Result<(), Damage> {
        self.counter.header(header, sessions.clone())?;
        self.preamble = Some((*header, sessions));
        Ok(())
    }
    fn watches(&mut self, watches: Watches) {
        self.watches = watches;
    }
    fn routing(&mut self, routing: Routing) {
        self.routing = routing;
    }
    fn bucket(&mut self, number: u32) {
        self.end_bucket();
        self.counter.bucket(number);
        self.bucket = Some((number, self.at, blake3::Hasher::new()));
    }
    fn string(&mut self, key: &[u8], value: &[u8], deadline: Stamp) -> Result<(), Damage> {
        self.counter.string(key, value, deadline)
    }
    fn hash(&mut self, key: &[u8], kind: Kind, deadline: Stamp) -> Result<(), Damage> {
        self.counter.hash(key, kind, deadline)
    }
    fn record(&mut self, record: Record) -> Result<(), Damage> {
        self.counter.record(record)
    }
    fn field(&mut self, name: &[u8], value: &[u8], last: bool) -> bool {
        self.counter.field(name, value, last)
    }
    fn trailer(&mut self) {
        self.end_bucket();
    }
    fn totals(&self) -> (u64, u64) {
        self.counter.totals()
    }
    fn bytes(&mut self, bytes: &[u8]) {
        if self.at == 0 {
            self.preamble_bytes = bytes.to_vec();
        }
        if let Some((_, _, hasher)) = &mut self.bucket {
            hasher.update(bytes);
        }
        self.at += bytes.len() as u64;
    }
}

/// Builds a snapshot's file from a certified manifest and from buckets that arrive from any source, in any
/// order.
pub struct Assembly {
    manifest: Manifest,
    parser: Parser,
    counter: Counter,
    hasher: blake3::Hasher,
}

impl Assembly {
    /// Starts the assembly, and returns the first bytes of the file.
    pub fn begin(manifest: Manifest) -> Result<(Assembly, Vec<u8>), Damage> {
        let preamble = manifest.preamble.bytes.clone();
        let (parser, counter) = (Parser::new(), Counter::default());
        let mut assembly = Assembly { manifest, parser, counter, hasher: blake3::Hasher::new() };
        assembly.feed(&preamble)?;
        Ok((assembly, preamble))
    }
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }
    /// Whether `bytes` match the manifest's digest of bucket `number`.
    pub fn fits(&self, number: u32, bytes: &[u8]) -> bool {
        self.manifest.bucket(number) == Some(leaf_digest(blake3::hash(bytes), bytes.len()))
    }
    /// Adds a bucket that `fits` has accepted. Its bytes come next in the file. Each bucket must be added
    /// exactly once.
    pub fn bucket(&mut self, bytes: &[u8]) -> Result<(), Damage> {
        self.feed(bytes)
    }
    /// Returns the file's trailer. Call it after all buckets have been added.
    pub fn finish(mut self) -> Result<Vec<u8>, Damage> {
        let (records, memory) = self.counter.totals();
        let mut trailer = Vec::with_capacity(49);
        trailer.put_u8(format::TRAILER);
        trailer.put_u64_le(records);
        trailer.put_u64_le(memory);
        self.hasher.update(&trailer);
        trailer.put_slice(self.hasher.finalize().as_bytes());
        self.parser.feed(&trailer, &mut self.counter)?;
        self.parser.finish()?;
        Ok(trailer)
    }
    fn feed(&mut self, bytes: &[u8]) -> Result<(), Damage> {
        self.hasher.update(bytes);
        self.parser.feed(bytes, &mut self.counter)
    }
}
