//! Maps nodes and native clients to the ids that they have as clients of a consensus group.
//!
//! In group 1, the ids from 64 on are those of native clients. In the other groups, 64 to 126 stand for
//! nodes, so there those native clients have the ids 192 to 254.

use super::{Catalog, node_at};
use quorate_core::base::{Arrange, GROUP_ONE, GroupId, NodeId};
use quorate_core::crypto::VerifyingKey;
pub(super) use quorate_core::limits::is_native;
use quorate_core::limits::{NODES_MAX, is_client};
use quorate_core::wire::members::{NativeClient, client_position};

/// In the groups other than group 1, this is added to the ids 64 to 126 of native clients.
const OFFSET: u8 = 128;
/// The first client id that stands for no node, and so needs no shift.
const UNSHIFTED: u8 = 2 * NODES_MAX as u8 + 1;

/// The id of a node or a native client as a client of the groups other than group 1.
pub fn client_id(sender: NodeId) -> NodeId {
    match sender.0 {
        UNSHIFTED.. => sender,
        id if is_client(sender) => NodeId(id + OFFSET),
        _ => client_position(sender),
    }
}

/// The node or the native client behind an id in a group.
pub fn sender_of(group: GroupId, id: NodeId) -> NodeId {
    match id {
        _ if group == GROUP_ONE || !is_client(id) => id,
        _ if is_native(id) => NodeId(id.0 % OFFSET),
        _ => node_at(id),
    }
}

/// Returns a class's keys together with those of these native clients.
pub fn with_client_keys(
    keys: impl IntoIterator<Item = (NodeId, VerifyingKey)>,
    clients: &[NativeClient],
) -> Vec<(NodeId, VerifyingKey)> {
    let mut keys = Vec::from_iter(keys);
    keys.extend(clients.iter().map(|client| (client_id(client.id), client.signing_key)));
    keys.arrange_by_key(|(id, _)| *id);
    keys
}

impl Catalog {
    /// The name of a Byzantine-tolerant class that does not list the key of this native client.
    pub fn class_without(&self, client: &NativeClient) -> Option<&str> {
        let mut signed =
            self.active().filter(|class| !class.keys.is_empty() && !class.placed_ids().is_empty());
        let key_in = |class| self.placement(class).current.key_of(client_id(client.id));
        signed.find(|class| key_in(class) != Some(client.signing_key)).map(|class| &class.name[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::hybrid::slot_owner;
    use quorate_core::crypto::sign::OPERATOR;

    #[test]
    fn every_node_and_native_client_has_an_id_of_its_own() {
        for sender in (1..=127).map(NodeId) {
            let id = client_id(sender);
            assert!(is_client(id) && id != OPERATOR && slot_owner(id) == id, "{id}");
            assert_eq!((sender_of(GroupId(2), id), is_native(id)), (sender, is_client(sender)));
        }
    }
}
