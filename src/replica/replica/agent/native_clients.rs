//! Sends native clients the catalog and the cluster's nodes: when they ask, and for a while afterwards
//! whenever these change.

use super::ReplicaAgent;
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId};
use quorate_core::wire::current_membership::Notice;
use quorate_core::wire::forward::Message;
use quorate_core::wire::hop::Outgoing;
use std::time::Duration;

/// How often a native client asks.
pub const ASK_EVERY: Duration = Duration::from_millis(500);

/// The versions that the sender knows. Clients and nodes exchange this as the body of a `Message::Catalog`. A
/// real catalog is always longer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Versions {
    pub catalog: u64,
    pub epoch: u64,
    pub level: u64,
}

impl Versions {
    pub fn message(self) -> Message {
        let words = [self.catalog, self.epoch, self.level].map(u64::to_le_bytes);
        Message::Catalog { body: Body::new(words.concat().into()) }
    }

    pub fn decode(bytes: &[u8]) -> Option<Versions> {
        let (&[catalog, epoch, level], []) = bytes.as_chunks() else { return None };
        let [catalog, epoch, level] = [catalog, epoch, level].map(u64::from_le_bytes);
        Some(Versions { catalog, epoch, level })
    }
}

impl ReplicaAgent {
    pub(super) fn inform_client(&mut self, to: NodeId, known: Versions, asked_at: Instant) {
        self.review_subscription_peers();
        let (has_learners, current) = (self.has_learners(), self.ports.membership.latest());
        let hosting = &mut self.hosting;
        if hosting.shard != 0 {
            return;
        }
        let (catalog, level) = (hosting.groups.catalog.version, hosting.groups.first().store.level.get());
        // Only memberships that change by joint consensus are sent. Otherwise the client follows epoch
        // certificates.
        let epoch = if has_learners { current.membership.epoch } else { 0 };
        let own = Versions { catalog, epoch, level };
        hosting.native_clients.insert(to, (own, asked_at));
        let messages = [
            hosting.encoded.clone().filter(|_| known.catalog < catalog).map(|body| Message::Catalog { body }),
            (known.epoch < epoch)
                .then(|| Message::Members { body: Body::new(Notice::encode(&current.membership).into()) }),
            Some(own.message()),
        ];
        let sent =
            messages.into_iter().flatten().map(|it| Outgoing { to, group: GROUP_ONE, message: it.into() });
        self.effects.outgoing.extend(sent);
    }

    pub(super) fn inform_clients(&mut self) {
        let hosting = &mut self.hosting;
        for (client, (known, asked_at)) in std::mem::take(&mut hosting.native_clients) {
            if self.now.since(asked_at) < 10 * ASK_EVERY {
                self.inform_client(client, known, asked_at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_a_fixed_encoding() {
        let (versions, mut bytes) = (Versions { catalog: 2, epoch: 3, level: 4 }, vec![0; 24]);
        (bytes[0], bytes[8], bytes[16]) = (2, 3, 4);
        assert_eq!((Versions::decode(&bytes), Versions::decode(&bytes[1..])), (Some(versions), None));
        assert_eq!(versions.message(), Message::Catalog { body: Body::new(bytes.into()) });
    }
}
