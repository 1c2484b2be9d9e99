//! [`Dot`] names one write, and a [`VersionVector`] a causally closed set of writes.

use crate::base::NodeId;
use crate::limits::NODES_MAX;
use bytes::{Buf, BufMut};
use std::fmt;

/// No counter is larger, so the sum of a vector's counters does not overflow.
const COUNTER_MAX: u64 = 1 << 56;

/// The `counter`-th write of `node`, from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Dot {
    /// The replica that accepted the write.
    pub node: NodeId,
    /// The write's number at that replica.
    pub counter: u64,
}

impl Dot {
    /// `None` if a part is out of range.
    #[inline]
    pub(crate) fn new(node: u8, counter: u64) -> Option<Dot> {
        (usize::from(node) <= NODES_MAX && counter <= COUNTER_MAX)
            .then_some(Dot { node: NodeId(node), counter })
    }
    /// Appends `node u8 · counter u64`.
    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) {
        out.put_u8(self.node.0);
        out.put_u64_le(self.counter);
    }
    /// Decodes a dot from the start of `bytes`, and advances past it.
    #[inline]
    pub fn decode(bytes: &mut &[u8]) -> Option<Dot> {
        let ([node, counter @ ..], rest) = bytes.split_first_chunk::<9>()?;
        *bytes = rest;
        Dot::new(*node, u64::from_le_bytes(*counter))
    }
}

/// For each replica, how many of its writes are included.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VersionVector {
    /// Invariant: the nodes are in ascending order, and no counter is 0.
    dots: Vec<Dot>,
}

impl VersionVector {
    /// The number of included writes of `node`.
    #[inline]
    pub fn get(&self, node: NodeId) -> u64 {
        self.dots.iter().find(|dot| dot.node == node).map_or(0, |dot| dot.counter)
    }
    /// Whether the write is included.
    #[inline]
    pub fn contains(&self, dot: Dot) -> bool {
        dot.counter <= self.get(dot.node)
    }
    /// Whether every write of `other` is included.
    pub fn covers(&self, other: &VersionVector) -> bool {
        other.iter().all(|dot| self.contains(dot))
    }
    /// The number of included writes. It orders the successive vectors of one replica.
    #[inline]
    pub fn total(&self) -> u64 {
        self.iter().map(|dot| dot.counter).sum()
    }
    /// The last included write of each replica.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Dot> {
        self.dots.iter().copied()
    }
    /// Includes a write, and all earlier ones of its replica.
    #[inline]
    pub fn insert(&mut self, dot: Dot) {
        match self.dots.binary_search_by_key(&dot.node, |own| own.node) {
            Ok(at) => self.dots[at] = self.dots[at].max(dot),
            Err(at) if 0 < dot.counter => self.dots.insert(at, dot),
            Err(_) => {}
        }
    }
    /// Includes all writes of `other`.
    pub fn merge(&mut self, other: &VersionVector) {
        other.iter().for_each(|dot| self.insert(dot));
    }
    /// Keeps only the writes that `other` includes too.
    pub fn intersect(&mut self, other: &VersionVector) {
        self.dots.retain_mut(|dot| {
            dot.counter = dot.counter.min(other.get(dot.node));
            0 < dot.counter
        });
    }

    /// Appends `count u8 · dot...`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.dots.len() as u8);
        self.iter().for_each(|dot| dot.encode(out));
    }
    /// Decodes a vector from the start of `bytes`, and advances past it.
    pub fn decode(bytes: &mut &[u8]) -> Option<VersionVector> {
        (0..bytes.try_get_u8().ok()?).map(|_| Dot::decode(bytes)).collect()
    }
    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<VersionVector> {
        let dot = |part: &str| {
            let (node, counter) = part.split_once(':')?;
            Dot::new(node.parse().ok()?, counter.parse().ok()?)
        };
        if text == "0" { Some(VersionVector::default()) } else { text.split(',').map(dot).collect() }
    }
}

impl FromIterator<Dot> for VersionVector {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> VersionVector {
        let mut vector = VersionVector::default();
        dots.into_iter().for_each(|dot| vector.insert(dot));
        vector
    }
}

/// Like `1:5,3:2`, or `0` if it is empty.
impl fmt::Display for VersionVector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<String> = self.iter().map(|dot| format!("{}:{}", dot.node, dot.counter)).collect();
        if parts.is_empty() { f.write_str("0") } else { f.write_str(&parts.join(",")) }
    }
}
