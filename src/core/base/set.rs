//! A set of nodes, stored as a bit mask in one machine word.

use super::NodeId;

/// A set of up to 64 nodes (ids 0 to 63).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeSet(pub u64);

impl NodeSet {
    /// Adds `n`, and returns whether it was absent.
    pub fn insert(&mut self, n: NodeId) -> bool {
        assert!(u32::from(n.0) < u64::BITS, "a set is of members");
        let fresh = !self.contains(n);
        self.0 |= 1 << n.0;
        fresh
    }
    #[inline]
    pub fn remove(&mut self, n: NodeId) {
        self.0 &= !1u64.checked_shl(n.0.into()).unwrap_or(0);
    }
    /// Returns whether the set contains `n`. It never contains a native client.
    #[inline]
    pub fn contains(self, n: NodeId) -> bool {
        self.0 & 1u64.checked_shl(n.0.into()).unwrap_or(0) != 0
    }
    #[inline]
    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
    /// The nodes that are in both sets.
    #[must_use]
    #[inline]
    pub fn and(self, other: NodeSet) -> NodeSet {
        NodeSet(self.0 & other.0)
    }
    /// The nodes that are in either set.
    #[must_use]
    #[inline]
    pub fn or(self, other: NodeSet) -> NodeSet {
        NodeSet(self.0 | other.0)
    }
    /// The nodes that are not in `other`.
    #[must_use]
    #[inline]
    pub fn without(self, other: NodeSet) -> NodeSet {
        NodeSet(self.0 & !other.0)
    }
    /// Iterates over the nodes in ascending order of id.
    pub fn iter(self) -> impl Iterator<Item = NodeId> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let lowest = rest.trailing_zeros() as u8;
            rest &= rest.checked_sub(1)?;
            Some(NodeId(lowest))
        })
    }
}
impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> NodeSet {
        let mut set = NodeSet::default();
        set.extend(nodes);
        set
    }
}
impl Extend<NodeId> for NodeSet {
    fn extend<I: IntoIterator<Item = NodeId>>(&mut self, nodes: I) {
        nodes.into_iter().for_each(|n| {
            self.insert(n);
        });
    }
}
