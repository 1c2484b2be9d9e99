//! Tracks an alternative address for each peer that may have moved. It is needed because the membership can
//! record a new address only while the links work.
//!
//! Connection attempts alternate between the address in the membership (the listed address) and the
//! alternative. The handshake authenticates the peer, so a wrong address only costs time.

use super::Rx;
use quorate_core::base::{Latest, NodeId, SortedMap};
use std::collections::BTreeMap;

/// Peer addresses by node position, which is the node's number in ports, status and metrics.
pub type Addresses = BTreeMap<NodeId, String>;

#[derive(Default)]
pub(super) struct Alternatives {
    by_peer: SortedMap<NodeId, Alternative>,
    /// The addresses that an operator announces at run time, and the last version of them that was read.
    source: Option<(Latest<Addresses>, u64)>,
}

struct Alternative {
    address: String,
    /// Whether the next attempt goes to this address.
    is_next: bool,
    /// Whether the last attempt went to this address.
    was_last: bool,
}

impl Alternatives {
    fn extend(&mut self, addresses: &Addresses, is_next: bool) {
        for (peer, address) in addresses {
            self.by_peer.insert(*peer, Alternative { address: address.clone(), is_next, was_last: false });
        }
    }

    /// The address for the next attempt.
    pub fn choose<'a>(&'a mut self, peer: NodeId, listed: &'a str) -> &'a str {
        if let Some(addresses) = self.source.as_mut().and_then(|(source, seen)| source.news(seen)) {
            self.extend(&addresses, true);
        }
        let Some(other) = self.by_peer.get_mut(&peer) else { return listed };
        other.was_last = other.is_next && other.address != listed;
        other.is_next = !other.was_last && other.address != listed;
        if other.was_last { &other.address } else { listed }
    }

    /// Whether the last attempt went to the alternative address.
    pub fn was_last(&self, peer: NodeId) -> bool {
        self.by_peer.get(&peer).is_some_and(|other| other.was_last)
    }

    /// Records that the last attempt succeeded. Prefers the alternative if it worked, and forgets it if the
    /// listed address did.
    pub fn confirm(&mut self, peer: NodeId, listed: &str) {
        match self.by_peer.get_mut(&peer) {
            Some(other) if other.was_last => other.is_next = true,
            // An abandoned address may swallow packets, which would delay every later reconnection.
            Some(other) if other.address != listed => _ = self.by_peer.remove(&peer),
            _ => {}
        }
    }
}

impl Rx {
    /// Adds alternative addresses, which are tried when the listed ones fail.
    #[must_use]
    pub fn also_dialling(mut self, addresses: &Addresses) -> Rx {
        self.alternatives.extend(addresses, false);
        self
    }

    /// Also tries the addresses that an operator announces later.
    #[must_use]
    pub fn following_moves(mut self, announced: Latest<Addresses>) -> Rx {
        self.alternatives.source = Some((announced, 0));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_alternate_until_the_listed_address_works() {
        let (peer, announced) = (NodeId(1), Latest::new(Addresses::new()));
        let mut all = Alternatives { source: Some((announced.clone(), 0)), ..Alternatives::default() };
        all.extend(&[(peer, "configured".into())].into(), false);
        let mut link_after = |attempts| {
            let tried: Vec<String> = (0..attempts).map(|_| all.choose(peer, "listed").to_owned()).collect();
            all.confirm(peer, "listed");
            tried.join(" ")
        };
        assert_eq!(link_after(4), "listed configured listed configured");
        assert_eq!(link_after(2), "configured listed");
        assert_eq!(link_after(2), "listed listed");
        announced.put([(peer, "announced".into())].into());
        assert_eq!(link_after(3), "announced listed announced");
    }
}
