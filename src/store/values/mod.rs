//! [`Values`]: the long values of a shard's groups, stored by their digests in append-only files, the *segments*.
//!
//! Records and checkpoints (the snapshots on a node's disk) refer to a value by its digest alone. So a
//! checkpoint is equal on all replicas, and a value can move to another segment without any change to them.
//! Nothing here does I/O: the host writes the [`Batch`]es, and performs the [`Read`]s.
//!
//! A value is live while it has references. Each record in a table holds one. A reference that a record drops
//! is *retired*: it still counts until the group has no older checkpoint.

mod damage;
mod hashing;
mod index;
mod reads;
mod segments;
#[cfg(test)]
pub(crate) mod tests;
mod unreadable;

pub(crate) use hashing::SHORT_BYTES_MAX as HASHED_TOGETHER_BYTES_MAX;
pub use hashing::hash_all;
pub use reads::{Read, Readiness, Reads};
pub use segments::{Batch, ROW_BYTES, Row, Space};
pub use unreadable::Unreadable;

use bytes::Bytes;
use index::{Fingerprint, Fingerprints, Index, PREFETCHED_MAX};
use quorate_core::base::{GroupId, Locked, SharedCounter, Slot, SortedMap};
use segments::Segments;
use siphasher::sip128::SipHasher13;
use std::collections::VecDeque;
use std::io;
use std::ops::DerefMut;
use std::sync::Arc;

/// Background work adds no values while this many bytes wait for the disk, and entries wait at twice as many.
const UNWRITTEN_BYTES_MAX: u64 = 12 << 20;
/// The default of [`Values::slack_bytes`].
const CACHE_SLACK_BYTES: u64 = 8 << 20;
/// The maximum number of attempts to read a value.
const TRIES_MAX: usize = 4;

/// The first 224 bits of a value's BLAKE3 hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct ValueDigest(pub [u8; ValueDigest::BYTES]);

impl ValueDigest {
    pub(crate) const BYTES: usize = 28;

    pub fn of(value: &[u8]) -> ValueDigest {
        ValueDigest::of_hash(blake3::hash(value).into())
    }
    /// Like `of` for each, but several times faster.
    pub fn of_all<'a>(values: impl Iterator<Item = &'a [u8]> + Clone) -> impl Iterator<Item = ValueDigest> {
        hash_all(values).into_iter().map(ValueDigest::of_hash)
    }
    fn of_hash(hash: [u8; blake3::OUT_LEN]) -> ValueDigest {
        ValueDigest(*hash.first_chunk().expect("a hash is longer"))
    }
}

/// Where a value is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Location {
    pub segment: u32,
    pub offset: u32,
    pub len: u32,
}

/// The host's files, for offline tools and for the reads that could not be prefetched.
pub trait Files: Send + Sync {
    /// Reads a value. Blocks.
    fn read(&self, at: Location) -> io::Result<Vec<u8>>;
    /// Makes the oldest unwritten batches of `values` durable. Blocks.
    fn write(&self, values: &Values, batches: &[Arc<Batch>]) -> io::Result<()>;
    /// Durably removes a value from its segment's index. Blocks.
    fn unlist(&self, _: Location) -> io::Result<()> {
        Ok(())
    }
    /// Names a segment in messages.
    fn describe(&self, segment: u32) -> String;
    /// Stops the node, because it cannot go on without a value that cannot be read.
    fn fail(&self, why: &str) -> !;
}

/// Statistics since the node started.
#[derive(Default)]
pub struct Counters {
    /// Long values that commands found in memory, while their group had others on disk only.
    pub hits: SharedCounter,
    /// Prefetching reads that have ended.
    pub cold_reads: SharedCounter,
    /// Reads that were not prefetched, so that a command waited for the disk.
    pub blocking_reads: SharedCounter,
    pub read_bytes: SharedCounter,
    pub failed_reads: SharedCounter,
    pub evictions: SharedCounter,
    pub written_bytes: SharedCounter,
    /// The part of `written_bytes` that garbage collection has moved.
    pub moved_bytes: SharedCounter,
    /// The largest amount by which the cache, together with the values that a command had loaded, has
    /// exceeded the cache's limit.
    pub excess_bytes_max: SharedCounter,
}

/// The long values of a shard, shared by the store's thread and the snapshot manager. Commands on cached
/// values never take the lock.
pub struct Values {
    inner: Locked<Inner>,
    hasher: SipHasher13,
    files: Box<dyn Files>,
    /// The limit on `cached_bytes`.
    pub cache_bytes: SharedCounter,
    /// The cache may exceed its limit by this much while values are evicted. The simulator lowers it.
    pub slack_bytes: SharedCounter,
    /// 1 if peers can supply values that are missing at startup. Damaged values are then removed from their
    /// segment's index before the node stops.
    pub unlists_on_failure: SharedCounter,
    /// 1 while disk space is low.
    is_disk_short: SharedCounter,
    cached_bytes: SharedCounter,
    /// The amount by which the cache may exceed its limit because a group has just begun to use this storage.
    /// It falls as values are evicted.
    allowance: SharedCounter,
    unwritten_bytes: SharedCounter,
    /// Held while batches are written.
    writing: Locked<()>,
    wake_writer: Locked<Option<Box<dyn Fn() + Send + Sync>>>,
    pub counters: Counters,
}

struct Inner {
    index: Index,
    segments: Segments,
    groups: SortedMap<GroupId, Retention>,
    /// The values that are being prefetched, or have been.
    staging: reads::Staging,
    damage: damage::Damage,
}

/// What a group's checkpoints still need.
#[derive(Default)]
struct Retention {
    /// Lists of retired references, each with the first slot whose checkpoint does not need them.
    retired: VecDeque<(Slot, Vec<Fingerprint>)>,
    /// The last list accepts no more references, because a checkpoint has begun since it was created.
    is_closed: bool,
    /// The slot of the oldest checkpoint that is kept.
    oldest: Slot,
}

impl Retention {
    /// Undoes `Values::DROPPED`, because the group is on the node again.
    fn revive(&mut self) {
        if self.oldest == Values::DROPPED {
            self.oldest = Slot::ZERO;
        }
    }
}

impl Values {
    /// For `set_oldest`: the group has left the node.
    pub const DROPPED: Slot = Slot(u64::MAX);

    /// `secret` must be unknown to clients and peers. Segments have at least `segment_bytes`.
    pub fn new(files: Box<dyn Files>, secret: [u8; 16], cache_bytes: u64, segment_bytes: u32) -> Arc<Values> {
        let (index, groups, staging, damage) = Default::default();
        let (cached_bytes, allowance, unwritten_bytes, wake_writer, counters) = Default::default();
        Arc::new(Values {
            inner: Locked::new(Inner {
                index,
                segments: Segments::new(segment_bytes),
                groups,
                staging,
                damage,
            }),
            hasher: SipHasher13::new_with_key(&secret),
            files,
            cache_bytes: SharedCounter::new(cache_bytes),
            slack_bytes: SharedCounter::new(CACHE_SLACK_BYTES),
            is_disk_short: SharedCounter::default(),
            unlists_on_failure: SharedCounter::default(),
            cached_bytes,
            allowance,
            unwritten_bytes,
            writing: Locked::new(()),
            wake_writer,
            counters,
        })
    }

    /// `wake` is called when a batch is full, and when space can be freed.
    pub fn set_writer(&self, wake: Box<dyn Fn() + Send + Sync>) {
        *self.wake_writer.lock() = Some(wake);
    }
    /// Sets whether disk space is low. Segments are then collected even if they have less garbage.
    pub fn set_disk_short(&self, is_short: bool) {
        if self.is_disk_short() != is_short {
            self.is_disk_short.set(is_short.into());
            self.wake();
        }
    }
    pub fn is_disk_short(&self) -> bool {
        self.is_disk_short.get() != 0
    }
    fn wake(&self) {
        self.wake_writer.lock().iter().for_each(|wake| wake());
    }
    fn inner(&self) -> impl DerefMut<Target = Inner> {
        self.inner.lock()
    }
    /// The index key of a value. It includes the group: groups share no values, so a peer learns nothing
    /// about a group of which it is not a member.
    fn fingerprint(&self, group: GroupId, digest: &ValueDigest) -> Fingerprint {
        let mut bytes = [0; 4 + ValueDigest::BYTES];
        bytes[..4].copy_from_slice(&group.0.to_le_bytes());
        bytes[4..].copy_from_slice(&digest.0);
        Fingerprint::of(self.hasher.hash(&bytes).as_u128())
    }

    /// The bytes of long values that the groups have in memory.
    pub fn cached_bytes(&self) -> u64 {
        self.cached_bytes.get()
    }
    pub(crate) fn count_cached(&self, before: u64, now: u64) {
        self.cached_bytes.add(now.wrapping_sub(before));
        self.note_excess(0);
    }
    pub(crate) fn note_excess(&self, loaded_bytes: u64) {
        let excess = (self.cached_bytes() + loaded_bytes).saturating_sub(self.cache_bytes.get());
        if self.counters.excess_bytes_max.get() < excess {
            self.counters.excess_bytes_max.set(excess);
        }
    }
    /// Raises `allowance`.
    pub(crate) fn allow(&self, bytes: u64) {
        self.allowance.add(bytes);
    }
    /// Whether values must be evicted.
    #[inline]
    pub fn is_cache_full(&self) -> bool {
        self.cache_bytes.get() < self.cached_bytes()
    }
    /// Whether the cache is at least nearly full.
    #[inline]
    pub fn is_evicting(&self) -> bool {
        self.cache_bytes.get() / 8 * 7 <= self.cached_bytes()
    }
    /// Whether background work must wait for the disk.
    #[inline]
    pub fn is_disk_behind(&self) -> bool {
        UNWRITTEN_BYTES_MAX <= self.unwritten_bytes.get()
    }
    /// Whether entries or evictions will soon wait for the disk, so that writing must not pause.
    pub fn is_writing_urgent(&self) -> bool {
        self.is_cache_full() || 3 * UNWRITTEN_BYTES_MAX / 2 <= self.unwritten_bytes.get()
    }
    /// Whether entries must wait, so that memory does not grow.
    #[inline]
    pub fn is_congested(&self) -> bool {
        self.is_overfull() || 2 * UNWRITTEN_BYTES_MAX <= self.unwritten_bytes.get()
    }
    /// Whether the cache has used up its slack.
    #[inline]
    pub(crate) fn is_overfull(&self) -> bool {
        let excess = self.cached_bytes().saturating_sub(self.cache_bytes.get());
        let allowance = self.allowance.get();
        if excess < allowance {
            self.allowance.set(excess);
        }
        allowance + self.slack_bytes.get() < excess
    }

    /// Adds a reference to a value, which is stored unless it already is. It can be read at once.
    pub fn put(&self, group: GroupId, digest: &ValueDigest, value: &[u8]) {
        self.put_all(group, &[*digest], &[value]);
    }
    /// Like `put` for each.
    pub(crate) fn put_all(&self, group: GroupId, digests: &[ValueDigest], values: &[&[u8]]) {
        let fingerprints = Fingerprints::from_iter(digests.iter().map(|it| self.fingerprint(group, it)));
        let inner = &mut *self.inner();
        inner.index.prefetch(&fingerprints);
        for ((fingerprint, digest), value) in fingerprints.iter().zip(digests).zip(values) {
            let row = Row { group, digest: *digest, len: value.len() as u32 };
            self.replace_locked(inner, *fingerprint, &row, value);
            if !inner.acquire(*fingerprint) {
                let at = self.append(inner, &row, value);
                inner.index.insert(*fingerprint, at, 1);
                inner.segments.count_live(at, 1);
            }
        }
    }

    /// Adds a reference to a value. Returns false if it is not stored.
    pub fn acquire(&self, group: GroupId, digest: &ValueDigest) -> bool {
        self.inner().acquire(self.fingerprint(group, digest))
    }

    /// Gives up references, which checkpoints before `slot` may still need.
    pub fn retire(&self, group: GroupId, slot: Slot, digests: &[ValueDigest]) {
        let fingerprints = digests.iter().map(|digest| self.fingerprint(group, digest));
        let mut inner = self.inner();
        let retention = inner.groups.entry(group).or_default();
        let is_needed = retention.oldest < slot;
        match retention.retired.back_mut() {
            _ if !is_needed => retention.retired.push_front((slot, fingerprints.collect())),
            Some((last, list)) if !retention.is_closed && retention.oldest < *last => {
                *last = slot.max(*last);
                list.extend(fingerprints);
            }
            _ => retention.retired.push_back((slot, fingerprints.collect())),
        }
        retention.is_closed &= !is_needed;
        drop(inner);
        if !is_needed {
            self.wake();
        }
    }

    /// Like `retire`, for the references that were taken for the checkpoint of `slot`. They last until the
    /// oldest checkpoint that is kept is a later one.
    pub fn hold_for(&self, group: GroupId, slot: Slot, digests: &[ValueDigest]) {
        self.inner().groups.entry(group).or_default().revive();
        if !digests.is_empty() {
            self.retire(group, slot.next(), digests);
        }
    }

    /// Notes that a checkpoint of the group begins.
    pub(crate) fn begin_incremental(&self, group: GroupId) {
        let mut inner = self.inner();
        let retention = inner.groups.entry(group).or_default();
        retention.is_closed = true;
        retention.revive();
    }

    /// Records that the group keeps no checkpoint before `oldest`.
    pub fn set_oldest(&self, group: GroupId, oldest: Slot) {
        let mut inner = self.inner();
        let retention = inner.groups.entry(group).or_default();
        let is_new =
            std::mem::replace(&mut retention.oldest, oldest) < oldest && !retention.retired.is_empty();
        drop(inner);
        if is_new {
            self.wake();
        }
    }

    /// Drops up to `count` of the retired references that no checkpoint needs. Returns false if there was none.
    pub fn release(&self, count: usize) -> bool {
        let mut inner = self.inner();
        let mut released = Vec::new();
        for Retention { retired, oldest, .. } in inner.groups.values_mut() {
            while let Some((_, list)) =
                retired.front_mut().filter(|(slot, _)| slot <= oldest && released.len() < count)
            {
                released.extend(list.drain(list.len().saturating_sub(count)..));
                if list.is_empty() {
                    retired.pop_front();
                }
            }
        }
        for fingerprints in released.chunks(PREFETCHED_MAX) {
            inner.index.prefetch(fingerprints);
            fingerprints.iter().for_each(|fingerprint| inner.release(*fingerprint));
        }
        !released.is_empty()
    }

    /// Reads and verifies a value. It blocks unless the value was prefetched.
    pub fn get(&self, group: GroupId, digest: &ValueDigest) -> Result<Bytes, String> {
        let (fingerprint, mut failure) = (self.fingerprint(group, digest), Default::default());
        // Garbage collection may move the value during the read.
        for _ in 0..TRIES_MAX {
            let inner = self.inner();
            let at =
                inner.index.get(fingerprint).ok_or("the node does not have a value that a key names")?.at;
            if let Some(value) = inner.staging.get(fingerprint).or_else(|| inner.segments.unwritten(at)) {
                return Ok(value);
            }
            drop(inner);
            let read = self.files.read(at);
            match self.verify(digest, at, read.as_deref().map_err(ToString::to_string)) {
                Ok(()) => return Ok(read.unwrap_or_default().into()),
                Err(why) => failure = (at, why),
            }
        }
        self.note_damage(group, digest, failure.0, &failure.1);
        self.ask_replicas(group, digest).ok_or(failure.1)
    }

    /// Like `get`, for a command that has begun. A failure raises [`Unreadable`] if the command
    /// `can_be_undone`, and otherwise stops the node.
    pub(crate) fn require(&self, group: GroupId, digest: &ValueDigest, can_be_undone: bool) -> Bytes {
        let staged = self.inner().staging.get(self.fingerprint(group, digest));
        staged.unwrap_or_else(|| {
            self.counters.blocking_reads.add(1);
            self.get(group, digest).unwrap_or_else(|why| {
                // A repair cannot restore a value that the index lacks.
                if can_be_undone && self.inner().index.get(self.fingerprint(group, digest)).is_some() {
                    Unreadable(*digest).raise()
                }
                self.fail(&why)
            })
        })
    }

    /// Makes the full batches durable or, with `all`, every batch. Blocks ([`Files::write`]).
    pub fn write_now(&self, all: bool) -> io::Result<()> {
        let _turn = self.writing.lock();
        self.files.write(self, &self.unwritten(all))
    }

    /// Like `write_now`, for at most `count` full batches.
    pub fn write_oldest(&self, count: usize) -> io::Result<()> {
        let _turn = self.writing.lock();
        let batches = self.unwritten(false);
        self.files.write(self, &batches[..count.min(batches.len())])
    }

    /// Stops the node. Its next start repairs the damaged values, if need be with a newer snapshot.
    pub fn fail(&self, why: &str) -> ! {
        if self.unlists_on_failure.get() != 0 {
            self.unlist_damaged();
        }
        self.files.fail(why)
    }

    fn verify(&self, digest: &ValueDigest, at: Location, read: Result<&[u8], String>) -> Result<(), String> {
        self.counters.read_bytes.add(at.len.into());
        let why = match read {
            Ok(bytes) if ValueDigest::of(bytes) == *digest => return Ok(()),
            Ok(_) => "it is corrupt".to_string(),
            Err(why) => why,
        };
        let Location { segment, offset, len } = at;
        let file = self.files.describe(segment);
        Err(format!("cannot read the value of {len} bytes at byte {offset} of {file}: {why}"))
    }
}

impl Inner {
    fn acquire(&mut self, fingerprint: Fingerprint) -> bool {
        let Some(entry) = self.index.get_mut(fingerprint) else { return false };
        if entry.references == 0 {
            self.segments.count_live(entry.at, 1);
        }
        entry.references += 1;
        true
    }

    fn release(&mut self, fingerprint: Fingerprint) {
        let entry = self.index.get_mut(fingerprint).expect("a value stays while it has references");
        entry.references -= 1;
        if entry.references == 0 {
            self.segments.count_live(entry.at, -1);
        }
    }
}
