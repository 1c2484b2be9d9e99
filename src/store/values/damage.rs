//! Tracks the long values whose copies on disk are damaged, until the node has replaced them with intact
//! ones.

use super::{Location, Row, ValueDigest, Values};
use bytes::Bytes;
use quorate_core::base::{GroupId, SortedMap};
use std::sync::Arc;

/// The maximum number of recorded damaged values. Further ones are recorded when they are read again.
const DAMAGED_MAX: usize = 64 << 10;

/// Finds a value elsewhere.
type Fallback = Arc<dyn Fn(GroupId, &ValueDigest) -> Option<Bytes> + Send + Sync>;

#[derive(Default)]
pub(super) struct Damage {
    values: SortedMap<(GroupId, ValueDigest), Location>,
    /// The error of the first damaged value since the last report, and the number of damaged values since
    /// then.
    unreported: Option<(String, usize)>,
    fallback: Option<Fallback>,
}

impl Values {
    /// Lets an offline tool read a damaged value from another node's files.
    pub fn set_fallback(&self, fallback: Fallback) {
        self.inner().damage.fallback = Some(fallback);
    }

    pub(super) fn ask_replicas(&self, group: GroupId, digest: &ValueDigest) -> Option<Bytes> {
        let fallback = self.inner().damage.fallback.clone()?;
        fallback(group, digest)
    }

    /// A value from its file, if it is intact there.
    pub fn read_stored(&self, group: GroupId, digest: &ValueDigest) -> Option<Bytes> {
        let at = self.inner().index.get(self.fingerprint(group, digest))?.at;
        self.files.read(at).ok().filter(|value| ValueDigest::of(value) == *digest).map(Bytes::from)
    }

    pub(super) fn note_damage(&self, group: GroupId, digest: &ValueDigest, at: Location, why: &str) {
        self.counters.failed_reads.add(1);
        let mut inner = self.inner();
        let damage = &mut inner.damage;
        if damage.values.len() < DAMAGED_MAX && damage.values.insert((group, *digest), at).is_none() {
            damage.unreported.get_or_insert_with(|| (why.into(), 0)).1 += 1;
            drop(inner);
            self.wake();
        }
    }

    /// Marks a value for repair if it is stored at one of the `lost` locations. These must be in one segment,
    /// in ascending order.
    pub fn note_if_lost(&self, group: GroupId, digest: &ValueDigest, lost: &[Location]) {
        let stored = self.inner().index.get(self.fingerprint(group, digest)).map(|entry| entry.at);
        let is_lost = |at: &Location| {
            lost.binary_search_by_key(&at.offset, |it| it.offset).is_ok_and(|index| lost[index] == *at)
        };
        if let Some(at) = stored.filter(is_lost) {
            let why = format!("a value of group {group} is missing from {}", self.files.describe(at.segment));
            self.note_damage(group, digest, at, &why);
        }
    }

    /// Describes the values that were found damaged since the last call.
    pub fn take_damage_report(&self) -> Option<String> {
        let (why, count) = self.inner().damage.unreported.take()?;
        Some(if count == 1 { why } else { format!("{why}, and so are {} more", count - 1) })
    }

    /// The damaged values that are still needed, sorted by group.
    pub fn damaged(&self) -> Vec<Row> {
        let inner = &mut *self.inner();
        let is_live = |(group, digest): &(GroupId, ValueDigest)| {
            inner.index.get(self.fingerprint(*group, digest)).is_some_and(|entry| 0 < entry.references)
        };
        let rows = inner.damage.values.iter().filter(|(key, _)| is_live(key));
        rows.map(|((group, digest), at)| Row { group: *group, digest: *digest, len: at.len }).collect()
    }

    pub fn is_damaged(&self, row: &Row) -> bool {
        self.inner().damage.values.contains_key(&(row.group, row.digest))
    }

    /// Stores an intact copy of a damaged value.
    pub fn replace(&self, group: GroupId, digest: &ValueDigest, value: &[u8]) {
        let (fingerprint, inner) = (self.fingerprint(group, digest), &mut *self.inner());
        self.replace_locked(
            inner,
            fingerprint,
            &Row { group, digest: *digest, len: value.len() as u32 },
            value,
        );
    }

    /// Like `replace`, with the lock held. It does nothing unless the value is marked as damaged.
    pub(super) fn replace_locked(
        &self,
        inner: &mut super::Inner,
        fingerprint: super::Fingerprint,
        row: &Row,
        value: &[u8],
    ) {
        if inner.damage.values.remove(&(row.group, row.digest)).is_some()
            && inner.index.get(fingerprint).is_some()
        {
            self.store_again(inner, fingerprint, row, value);
            inner.staging.repair(fingerprint, value);
        }
    }

    /// Makes the next start find the damaged values missing, so that it fetches them before any command needs them.
    pub(super) fn unlist_damaged(&self) {
        for Row { group, digest, .. } in self.damaged() {
            let at = self.inner().index.get(self.fingerprint(group, &digest)).map(|entry| entry.at);
            // If this fails, the next start meets the damage again.
            at.into_iter().for_each(|at| _ = self.files.unlist(at));
        }
    }
}
