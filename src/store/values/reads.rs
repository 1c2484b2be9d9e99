//! Prefetches values from disk. A value that has arrived stays in memory until all its requesters are done,
//! however small the cache is.

use super::index::Fingerprint;
use super::{Location, TRIES_MAX, ValueDigest, Values};
use bytes::Bytes;
use hashbrown::HashTable;
use quorate_core::base::{GroupId, SortedSet};
use std::collections::VecDeque;
use std::sync::Arc;

/// One batch prefetches at most this much. Beyond it, its reads block.
const BATCH_BYTES_MAX: usize = 32 << 20;
/// Batches other than the next one prefetch only while all prefetched values together take less than this.
const AHEAD_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Readiness {
    Ready,
    Waiting,
    /// A value cannot be read.
    Failed(String),
}

/// A read that the host performs, and then passes to [`Values::finish_read`].
#[derive(Clone, Copy, Debug)]
pub struct Read {
    pub at: Location,
    fingerprint: Fingerprint,
    group: GroupId,
    digest: ValueDigest,
    tries: usize,
}

/// A value that is being read or has arrived, and how many `Reads` want it.
struct Staged {
    fingerprint: Fingerprint,
    users: u32,
    len: u32,
    /// `None` until the read ends. The bytes are empty if the value was freed before it was read.
    result: Option<Result<Bytes, String>>,
}

/// The prefetched values of a shard.
#[derive(Default)]
pub(super) struct Staging {
    values: HashTable<Staged>,
    bytes: usize,
    /// The reads to start. The value of a read may since have left `values`.
    queue: VecDeque<Read>,
}

impl Staging {
    fn find(&self, fingerprint: Fingerprint) -> Option<&Staged> {
        self.values.find(fingerprint.hash(), |it| it.fingerprint == fingerprint)
    }
    fn find_mut(&mut self, fingerprint: Fingerprint) -> Option<&mut Staged> {
        self.values.find_mut(fingerprint.hash(), |it| it.fingerprint == fingerprint)
    }
    /// Replaces the result of a failed read with an intact copy of the value.
    pub fn repair(&mut self, fingerprint: Fingerprint, value: &[u8]) {
        self.find_mut(fingerprint)
            .into_iter()
            .for_each(|it| it.result = Some(Ok(Bytes::copy_from_slice(value))));
    }
    pub fn get(&self, fingerprint: Fingerprint) -> Option<Bytes> {
        self.find(fingerprint)?.result.as_ref()?.as_ref().ok().filter(|value| !value.is_empty()).cloned()
    }
}

/// The values that one batch or one background step has asked for.
#[derive(Default)]
pub struct Reads {
    values: Option<Arc<Values>>,
    /// The values that stay in memory until this is dropped.
    held: SortedSet<Fingerprint>,
    /// The values that had not arrived at the last check.
    awaited: Vec<Fingerprint>,
    bytes: usize,
    /// The batch is known to read no other value from disk.
    pub is_complete: bool,
}

impl Reads {
    /// Asks for a value. Returns whether it has arrived.
    pub(crate) fn add(&mut self, values: &Arc<Values>, group: GroupId, digest: &ValueDigest) -> bool {
        self.hold(values, (group, digest), !self.is_full())
    }

    /// Like `add`, but ignores the limit on prefetched bytes.
    pub(crate) fn insist(&mut self, values: &Arc<Values>, group: GroupId, digest: &ValueDigest) {
        self.hold(values, (group, digest), true);
    }

    /// Asks for a value, unless `may_grow` is false, and returns whether it has arrived.
    fn hold(
        &mut self,
        values: &Arc<Values>,
        (group, digest): (GroupId, &ValueDigest),
        may_grow: bool,
    ) -> bool {
        let (fingerprint, inner) = (values.fingerprint(group, digest), &mut *values.inner());
        let Some(at) = inner.index.get(fingerprint).map(|entry| entry.at) else { return false };
        if may_grow && self.held.insert(fingerprint) {
            self.values.get_or_insert_with(|| values.clone());
            self.bytes += at.len as usize;
            self.awaited.push(fingerprint);
            let staging = &mut inner.staging;
            if let Some(staged) = staging.find_mut(fingerprint) {
                staged.users += 1;
            } else {
                let result = inner.segments.unwritten(at).map(Ok);
                staging.queue.extend(result.is_none().then_some(Read {
                    at,
                    fingerprint,
                    group,
                    digest: *digest,
                    tries: 0,
                }));
                staging.bytes += at.len as usize;
                let staged = Staged { fingerprint, users: 1, len: at.len, result };
                staging.values.insert_unique(fingerprint.hash(), staged, |it| it.fingerprint.hash());
            }
        }
        self.held.contains(&fingerprint) && inner.staging.get(fingerprint).is_some()
    }

    pub(crate) fn is_full(&self) -> bool {
        BATCH_BYTES_MAX <= self.bytes
    }
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn readiness(&mut self) -> Readiness {
        let Some(values) = self.values.as_ref().filter(|_| !self.awaited.is_empty()) else {
            return Readiness::Ready;
        };
        let inner = values.inner();
        while let Some(last) = self.awaited.last() {
            match &inner.staging.find(*last).expect("it holds the value").result {
                None => return Readiness::Waiting,
                Some(Err(why)) => return Readiness::Failed(why.clone()),
                Some(Ok(_)) => _ = self.awaited.pop(),
            }
        }
        Readiness::Ready
    }
}

impl Drop for Reads {
    fn drop(&mut self) {
        let Some(values) = &self.values else { return };
        let staging = &mut values.inner().staging;
        for fingerprint in &self.held {
            let found = staging.values.find_entry(fingerprint.hash(), |it| it.fingerprint == *fingerprint);
            let Ok(mut staged) = found else { continue };
            staged.get_mut().users -= 1;
            if staged.get().users == 0 {
                staging.bytes -= staged.remove().0.len as usize;
            }
        }
    }
}

impl Values {
    /// Whether there is memory to prefetch for batches that are not next.
    pub fn may_read_ahead(&self) -> bool {
        self.inner().staging.bytes < AHEAD_BYTES_MAX
    }

    /// The next read to start.
    pub fn next_read(&self) -> Option<Read> {
        let inner = &mut *self.inner();
        loop {
            let read = inner.staging.queue.pop_front()?;
            let Some(staged) = inner.staging.find_mut(read.fingerprint).filter(|it| it.result.is_none())
            else {
                continue;
            };
            let Some(entry) = inner.index.get(read.fingerprint) else {
                staged.result = Some(Ok(Bytes::new()));
                continue;
            };
            staged.result = inner.segments.unwritten(entry.at).map(Ok);
            if staged.result.is_none() {
                return Some(Read { at: entry.at, ..read });
            }
        }
    }

    /// Performs all reads that were asked for. It blocks, and is for offline tools.
    pub(crate) fn read_now(&self) {
        while let Some(read) = self.next_read() {
            let own = self.files.read(read.at).map(Bytes::from).map_err(|error| error.to_string());
            let is_intact = own.as_ref().is_ok_and(|value| ValueDigest::of(value) == read.digest);
            let value =
                if is_intact { own } else { self.ask_replicas(read.group, &read.digest).map_or(own, Ok) };
            self.finish_read(read, value.as_deref().map_err(String::clone));
        }
    }

    /// Verifies the result of a read. One that has failed is tried again, because garbage collection may have moved its value.
    pub fn finish_read(&self, read: Read, result: Result<&[u8], String>) {
        self.counters.cold_reads.add(1);
        let value = result.as_deref().map(Bytes::copy_from_slice).unwrap_or_default();
        let verified = self.verify(&read.digest, read.at, result);
        match &verified {
            Err(_) if read.tries + 1 < TRIES_MAX => {
                return self.inner().staging.queue.push_back(Read { tries: read.tries + 1, ..read });
            }
            Err(why) => self.note_damage(read.group, &read.digest, read.at, why),
            Ok(()) => {}
        }
        if let Some(staged) = self.inner().staging.find_mut(read.fingerprint) {
            staged.result = Some(verified.map(|()| value));
        }
    }
}
