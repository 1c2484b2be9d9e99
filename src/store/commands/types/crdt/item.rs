//! The CRDT of an eventually consistent class, and its encoding. An *item* is a string, a field, a member or
//! a key's deadline. Its state is the set of its [`Version`]s that no write has superseded, so it has several
//! only after concurrent writes.
//!
//! A *dot* identifies a write by its replica and a counter. A *run* is one replica's sequence of increments
//! since it last saw the item overwritten, and a *reset* records how much of a run a write has overwritten.
//!
//! ```text
//! name      key length u16 (big endian) · key · kind u8 · field or member
//! version   dot · time u64 · resets u8 · (dot · run u64 · total i64)... · content
//! content   0 | 1 length u32 value | 2 run u64 total i64 | 3 time u64 length u32 value
//! change    name length u32 · name · versions u16 · dot... · version
//! ```

use crate::numbers::parse_i64;
use bytes::{Buf, BufMut};
use quorate_core::base::{Arrange, NodeId};
use quorate_core::wire::crdt::{Dot, VersionVector};
use smallvec::SmallVec;
use std::borrow::Cow;

/// The kind of an item. If concurrent writes give a key several types, clients see the one that comes first
/// here.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    String,
    Field,
    Member,
    Deadline,
}

/// Identifies an item.
#[derive(Clone, Copy, Debug)]
pub(super) struct Name<'a> {
    pub key: &'a [u8],
    pub kind: Kind,
    /// Empty for a string and a deadline.
    pub element: &'a [u8],
}

impl<'a> Name<'a> {
    pub fn of(key: &'a [u8], kind: Kind) -> Name<'a> {
        Name { key, kind, element: &[] }
    }
    /// The names of one key sort together, by kind.
    pub fn encode(self) -> SmallVec<[u8; 96]> {
        let mut out = SmallVec::from_slice(&(self.key.len() as u16).to_be_bytes());
        out.extend_from_slice(self.key);
        out.push(self.kind as u8);
        if !self.element.is_empty() {
            out.extend_from_slice(self.element);
        }
        out
    }
    pub fn decode(mut bytes: &'a [u8]) -> Option<Name<'a>> {
        let length = bytes.try_get_u16().ok()?;
        let key = bytes.split_off(..usize::from(length))?;
        let kinds = [Kind::String, Kind::Field, Kind::Member, Kind::Deadline];
        let kind = *kinds.get(usize::from(bytes.try_get_u8().ok()?))?;
        Some(Name { key, kind, element: bytes })
    }
}

/// One write to an item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Version {
    pub dot: Dot,
    /// The hybrid logical clock of the write; 0 for one that loses against every concurrent write.
    pub time: u64,
    /// The increments that this write has overwritten: for each replica, the last increment that the writer
    /// had seen.
    pub resets: Vec<(Dot, Count)>,
    pub content: Content,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Content {
    /// A tombstone.
    Deleted,
    Value(Vec<u8>),
    Count(Count),
    /// The tombstone of an expired value. The expiry was wrong if the key's deadline was changed after the
    /// time `set_at`. It needs feature level 4.
    Expired {
        set_at: u64,
        value: Vec<u8>,
    },
}

/// The sum of one replica's increments since it last saw the item overwritten.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Count {
    /// The counter of the first increment's dot.
    pub run: u64,
    pub total: i64,
}

impl Count {
    fn encode(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.run);
        out.put_i64_le(self.total);
    }
    fn decode(bytes: &mut &[u8]) -> Option<Count> {
        Some(Count { run: bytes.try_get_u64_le().ok()?, total: bytes.try_get_i64_le().ok()? })
    }
}

impl Version {
    /// The higher priority wins.
    pub fn priority(&self) -> (u64, Dot) {
        (self.time, self.dot)
    }
    pub fn value(&self) -> Option<&[u8]> {
        if let Content::Value(value) = &self.content { Some(value) } else { None }
    }
    pub fn count(&self) -> Option<Count> {
        if let Content::Count(count) = self.content { Some(count) } else { None }
    }
    pub fn is_tombstone(&self) -> bool {
        matches!(self.content, Content::Deleted | Content::Expired { .. })
    }
    pub fn is_expired(&self) -> bool {
        matches!(self.content, Content::Expired { .. })
    }
    /// Whether this is a deletion that has won against the concurrent value `other`. That value is then
    /// *shadowed*: it stays stored, but clients do not see it.
    pub fn shadows(&self, other: &Version) -> bool {
        self.content == Content::Deleted
            && other.value().is_some()
            && (other.priority() < self.priority() || other.time == 0)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.dot.encode(out);
        out.put_u64_le(self.time);
        out.put_u8(self.resets.len() as u8);
        for (dot, count) in &self.resets {
            dot.encode(out);
            count.encode(out);
        }
        match &self.content {
            Content::Deleted => out.put_u8(0),
            Content::Value(value) => {
                out.put_u8(1);
                put_bytes(out, value);
            }
            Content::Expired { set_at, value } => {
                out.put_u8(3);
                out.put_u64_le(*set_at);
                put_bytes(out, value);
            }
            Content::Count(count) => {
                out.put_u8(2);
                count.encode(out);
            }
        }
    }
    fn decode(bytes: &mut &[u8]) -> Option<Version> {
        let (dot, time) = (Dot::decode(bytes)?, bytes.try_get_u64_le().ok()?);
        let resets = (0..bytes.try_get_u8().ok()?)
            .map(|_| Some((Dot::decode(bytes)?, Count::decode(bytes)?)))
            .collect::<Option<_>>()?;
        let content = match bytes.try_get_u8().ok()? {
            0 => Content::Deleted,
            1 => Content::Value(take_bytes(bytes)?.to_vec()),
            2 => Content::Count(Count::decode(bytes)?),
            3 => {
                Content::Expired { set_at: bytes.try_get_u64_le().ok()?, value: take_bytes(bytes)?.to_vec() }
            }
            _ => return None,
        };
        Some(Version { dot, time, resets, content })
    }
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

#[inline]
pub(super) fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    bytes.split_off(..u32::from_le_bytes(*length) as usize)
}

/// Invariant: the dots of the versions rise.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Item(pub SmallVec<[Version; 1]>);

impl Item {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(
            self.0.iter().map(|version| 64 + version.value().map_or(0, <[u8]>::len)).sum(),
        );
        self.0.iter().for_each(|version| version.encode(&mut out));
        out
    }
    pub fn decode(mut bytes: &[u8]) -> Item {
        Item(std::iter::from_fn(|| Version::decode(&mut bytes)).collect())
    }
    pub fn dots(&self) -> impl Iterator<Item = Dot> {
        self.0.iter().map(|version| version.dot)
    }
    /// Whether a deletion would change nothing. That is not so for an expired value, which may yet be
    /// restored.
    pub fn is_finally_deleted(&self) -> bool {
        self.0.iter().all(|version| version.content == Content::Deleted)
    }
    pub fn is_deleted(&self) -> bool {
        self.0.iter().all(Version::is_tombstone)
    }
    pub fn is_shadowed(&self, version: &Version) -> bool {
        self.0.iter().any(|other| other.shadows(version))
    }
    /// The concurrent values, newest first.
    pub fn values(&self) -> Vec<&Version> {
        let mut values: Vec<_> =
            self.0.iter().filter(|one| one.value().is_some() && !self.is_shadowed(one)).collect();
        values.arrange_by_key(|version| std::cmp::Reverse(version.priority()));
        values
    }

    /// Returns the value that clients read: the last writer's value plus the increments that no write has
    /// overwritten. The increments are ignored if that value is not an integer.
    pub fn visible(&self) -> Option<Cow<'_, [u8]>> {
        let values = self.0.iter().filter(|one| one.value().is_some() && !self.is_shadowed(one));
        let base = values.max_by_key(|version| version.priority()).and_then(Version::value);
        let increments = self.0.iter().filter_map(|version| {
            let count = version.count()?;
            Some(count.total.wrapping_sub(self.reset_of(version.dot.node, count.run)))
        });
        match increments
            .reduce(i64::wrapping_add)
            .and_then(|sum| Some((sum, base.map_or(Some(0), parse_i64)?)))
        {
            Some((sum, base)) => Some(base.wrapping_add(sum).to_string().into_bytes().into()),
            None => base.map(Cow::Borrowed),
        }
    }

    /// How much of a run of increments has been overwritten.
    fn reset_of(&self, node: NodeId, run: u64) -> i64 {
        let resets = self.0.iter().flat_map(|version| &version.resets);
        let of_run = resets.filter(|(dot, count)| dot.node == node && count.run == run);
        of_run.max_by_key(|(dot, _)| *dot).map_or(0, |(_, count)| count.total)
    }

    /// Returns the resets for a write that overwrites this item. They are needed because an increment that is
    /// still in transit carries the total of its whole run.
    pub fn resets(&self) -> Vec<(Dot, Count)> {
        let earlier = self.0.iter().flat_map(|version| version.resets.iter().copied());
        let mut resets: Vec<_> =
            earlier.chain(self.0.iter().filter_map(|one| Some((one.dot, one.count()?)))).collect();
        resets.arrange_by_key(|(dot, _)| std::cmp::Reverse(*dot));
        resets.dedup_by_key(|(dot, _)| dot.node);
        resets
    }

    /// The tombstones that await collection. A tombstone that resets a live count is not among them, because
    /// it is needed until the next write overwrites both.
    pub fn tombstones(&self) -> impl Iterator<Item = &Version> {
        let is_live = |(dot, reset): &(Dot, Count)| {
            self.0
                .iter()
                .any(|one| one.dot.node == dot.node && one.count().is_some_and(|c| c.run == reset.run))
        };
        self.0.iter().filter(move |version| version.is_tombstone() && !version.resets.iter().any(is_live))
    }

    pub fn insert(&mut self, version: Version) {
        if let Err(at) = self.0.binary_search_by_key(&version.dot, |other| other.dot) {
            self.0.insert(at, version);
        }
    }

    /// Merges a change from a replica that had the writes in `theirs`, into a replica that has those in
    /// `ours`. A version that a replica has seen and no longer holds was superseded there.
    pub fn merged(&self, change: Change<'_>, theirs: &VersionVector, ours: &VersionVector) -> Item {
        let kept = self
            .0
            .iter()
            .filter(|version| !theirs.contains(version.dot) || change.dots.contains(&version.dot));
        let mut merged = Item(kept.cloned().collect());
        if !ours.contains(change.version.dot) {
            merged.insert(change.version);
        }
        merged
    }
}

/// One version of an item, as it travels to another replica.
pub(super) struct Change<'a> {
    pub name: Name<'a>,
    /// All versions that the item has at the sender.
    pub dots: SmallVec<[Dot; 2]>,
    pub version: Version,
}

impl<'a> Change<'a> {
    pub fn encode(out: &mut Vec<u8>, name: &[u8], item: &Item, version: &Version) {
        put_bytes(out, name);
        out.put_u16_le(item.0.len() as u16);
        item.dots().for_each(|dot| dot.encode(out));
        version.encode(out);
    }
    pub fn decode(bytes: &mut &'a [u8]) -> Option<Change<'a>> {
        let name = Name::decode(take_bytes(bytes)?)?;
        let dots = (0..bytes.try_get_u16_le().ok()?).map(|_| Dot::decode(bytes)).collect::<Option<_>>()?;
        Some(Change { name, dots, version: Version::decode(bytes)? })
    }
}

/// A version that is a value and has no resets, decoded without copying.
pub(super) struct Plain<'a> {
    pub dot: Dot,
    pub time: u64,
    pub value: &'a [u8],
    /// The whole encoding of the version.
    pub encoded: &'a [u8],
}

/// The bytes that mark a `Plain` version: a count of zero resets, and the tag of `Content::Value`.
const PLAIN: [u8; 2] = [0, 1];

impl<'a> Plain<'a> {
    #[inline(always)]
    pub fn decode(bytes: &mut &'a [u8]) -> Option<Plain<'a>> {
        let all = *bytes;
        let dot = Dot::decode(bytes)?;
        let (time, rest) = bytes.split_first_chunk()?;
        *bytes = rest.strip_prefix(&PLAIN)?;
        let value = take_bytes(bytes)?;
        Some(Plain { dot, time: u64::from_le_bytes(*time), value, encoded: &all[..all.len() - bytes.len()] })
    }
}

/// The most common [`Change`], decoded without copying: a `Plain` version that is its item's only version.
pub(super) struct Overwrite<'a> {
    pub name: Name<'a>,
    pub encoded_name: &'a [u8],
    pub version: Plain<'a>,
}

impl<'a> Overwrite<'a> {
    pub fn encode(out: &mut Vec<u8>, name: Name<'_>, (dot, time): (Dot, u64), value: &[u8]) {
        put_bytes(out, &name.encode());
        out.put_u16_le(1);
        dot.encode(out);
        dot.encode(out);
        out.put_u64_le(time);
        out.put_slice(&PLAIN);
        put_bytes(out, value);
    }
    /// Leaves `bytes` unchanged if they begin with another kind of change.
    pub fn decode(bytes: &mut &'a [u8]) -> Option<Overwrite<'a>> {
        let mut rest = *bytes;
        let encoded_name = take_bytes(&mut rest)?;
        rest = rest.strip_prefix(&1u16.to_le_bytes())?;
        let (name, only) = (Name::decode(encoded_name)?, Dot::decode(&mut rest)?);
        let version = Plain::decode(&mut rest).filter(|version| version.dot == only)?;
        *bytes = rest;
        Some(Overwrite { name, encoded_name, version })
    }
    pub fn to_change(&self) -> Change<'a> {
        let Plain { dot, time, value, .. } = self.version;
        let version = Version { dot, time, resets: Vec::new(), content: Content::Value(value.to_vec()) };
        Change { name: self.name, dots: SmallVec::from_slice(&[dot]), version }
    }
}
