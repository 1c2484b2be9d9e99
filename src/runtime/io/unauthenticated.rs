//! [`Unauthenticated`]: tracks the connections that have not authenticated, and picks which of them to close when a listener is full.
//!
//! The victim is the oldest connection of the source that has the most. A flood from one host therefore
//! displaces only its own connections, and a flood from many hosts displaces those that have had the longest
//! time to authenticate.

use quorate_core::base::{SortedMap, SortedSet};
use std::cmp::Reverse;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// An IPv4 address or an IPv6 /64 network, because one host often has all of the latter. `None` for a Unix socket.
pub(crate) type Source = Option<IpAddr>;

/// The source of `host:port`, if the host is an IP address.
pub(crate) fn source_of(address: &str) -> Source {
    Some(match address.parse::<SocketAddr>().ok()?.ip().to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    })
}

/// Unauthenticated connections, each with a value. Ids must increase with the time of arrival.
#[derive(Debug)]
pub struct Unauthenticated<T> {
    connections: SortedMap<u64, (Source, T)>,
    sources: SortedMap<Source, SortedSet<u64>>,
    /// For each source, the number of its connections and the id of its oldest.
    ranking: SortedSet<(usize, Reverse<u64>)>,
}

impl<T> Default for Unauthenticated<T> {
    fn default() -> Unauthenticated<T> {
        Unauthenticated {
            connections: SortedMap::new(),
            sources: SortedMap::new(),
            ranking: SortedSet::new(),
        }
    }
}

impl<T> Unauthenticated<T> {
    pub fn len(&self) -> usize {
        self.connections.len()
    }
    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// Adds a connection from `peer`, which is `ip:port` or anything else for a Unix socket.
    pub fn insert(&mut self, id: u64, peer: &str, value: T) {
        let source = source_of(peer);
        self.remove(id);
        self.connections.insert(id, (source, value));
        self.update(source, |ids| ids.insert(id));
    }

    /// Forgets a connection that has authenticated or ended.
    pub fn remove(&mut self, id: u64) -> Option<T> {
        let (source, value) = self.connections.remove(&id)?;
        self.update(source, |ids| ids.remove(&id));
        Some(value)
    }

    /// Removes the connection that should be closed first.
    pub fn evict(&mut self) -> Option<(u64, T)> {
        let &(_, Reverse(id)) = self.ranking.last()?;
        Some((id, self.remove(id)?))
    }

    /// The connection that arrived first.
    pub(crate) fn oldest(&self) -> Option<(u64, &T)> {
        self.connections.first_key_value().map(|(id, (_, value))| (*id, value))
    }

    fn update(&mut self, source: Source, change: impl FnOnce(&mut SortedSet<u64>) -> bool) {
        let rank = |ids: &SortedSet<u64>| Some((ids.len(), Reverse(*ids.first()?)));
        let mut ids = self.sources.remove(&source).unwrap_or_default();
        if let Some(before) = rank(&ids) {
            self.ranking.remove(&before);
        }
        change(&mut ids);
        if let Some(after) = rank(&ids) {
            self.ranking.insert(after);
            self.sources.insert(source, ids);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_from_one_source_displaces_its_own_connections_first() {
        let mut unauthenticated = Unauthenticated::default();
        let peers = ["10.0.0.1:1", "[fd00::1]:1", "[fd00::2]:1", "[fd00::3]:1", "", "[::ffff:10.0.0.1]:2"];
        (1..).zip(peers).for_each(|(id, peer)| unauthenticated.insert(id, peer, ()));
        assert_eq!(unauthenticated.remove(6), Some(()));
        assert_eq!((unauthenticated.len(), unauthenticated.oldest()), (5, Some((1, &()))));
        let order: Vec<u64> = std::iter::from_fn(|| unauthenticated.evict()).map(|(id, ())| id).collect();
        assert_eq!(order, [2, 3, 1, 4, 5]);
        assert!(
            unauthenticated.is_empty()
                && unauthenticated.sources.is_empty()
                && unauthenticated.ranking.is_empty()
        );
    }
}
