//! Group isolation: no output of one group reaches another. A shard has output only for the groups that it hosts, in each group's
//! protocol, and only for its members and its clients. An entry that crosses groups also violates validity, because each command is unique.

use crate::host::CLIENT;
use crate::options::ProtocolName;
use crate::violation::hold;
use quorate_core::base::{GroupId, NodeId, NodeSet};
use quorate_core::wire::hop::Outgoing;
use quorate_core::wire::{Message, Record};

const PROPERTY: &str = "group-isolation";

/// Checks that a shard with output for `group` hosts it or has hosted it.
pub fn hosted(node: NodeId, group: GroupId, is_hosted: bool) {
    hold!(PROPERTY, is_hosted, "node {node} has output for group {group} on a shard that does not host it");
}

/// Checks a message that is sent in a group with this protocol and these members.
pub fn message(node: NodeId, sent: &Outgoing, protocol: ProtocolName, members: NodeSet) {
    let Outgoing { to, group, message } = sent;
    let is_own = match message {
        Message::Raft(_) => protocol == ProtocolName::Raft,
        Message::Pbft(_) => protocol == ProtocolName::Pbft,
        Message::Paxos(_) => protocol.is_paxos(),
        Message::HoneyBadger(_) => protocol == ProtocolName::Honeybadger,
        Message::Eventual(_) => false,
        Message::Forward(_) => true,
    };
    hold!(PROPERTY, is_own, "node {node} sends a message of another protocol in group {group}");
    let is_member = members.contains(*to) || *to == CLIENT;
    hold!(PROPERTY, is_member, "node {node} sends to {to}, which is not a member of group {group}");
}

/// Checks a record that is logged for a group with this protocol.
pub fn record(node: NodeId, record: &Record, protocol: ProtocolName) {
    let is_own = match record {
        Record::Vote { .. } | Record::Entry { .. } | Record::Marker { .. } => protocol == ProtocolName::Raft,
        Record::Pbft { .. } => protocol == ProtocolName::Pbft,
        Record::Compaction { .. } | Record::Catalog { .. } | Record::Drop { .. } => true,
        Record::Paxos { .. } => protocol.is_paxos(),
        Record::HoneyBadger { .. } => protocol == ProtocolName::Honeybadger,
    };
    hold!(PROPERTY, is_own, "node {node} logs a record of another protocol: {record:?}");
}

/// Checks that a request that the shard fails is one that the group's clients wait for.
pub fn answer(node: NodeId, group: GroupId, number: u64, is_awaited: bool) {
    hold!(
        PROPERTY,
        is_awaited,
        "node {node} fails request {number} of group {group}, which nobody waits for"
    );
}

/// Checks that the core of `group` is unchanged after a turn that handled only other groups.
pub fn unsettled(node: NodeId, group: GroupId, is_unchanged: bool) {
    hold!(PROPERTY, is_unchanged, "group {group} changed on node {node} in a burst of other groups");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::entry;
    use crate::host::members;
    use crate::violation::violates;
    use quorate_core::base::View;
    use quorate_core::wire::pbft;

    #[test]
    fn output_that_leaves_its_group_is_reported() {
        let (node, group) = (NodeId(1), GroupId(2));
        let prepare = Message::Pbft(pbft::Message::Prepare { view: View(0), votes: Vec::new() });
        let sent = Outgoing { to: NodeId(3), group, message: prepare };
        message(node, &sent, ProtocolName::Pbft, members(3));
        violates("group-isolation", || message(node, &sent, ProtocolName::Raft, members(3)));
        violates("group-isolation", || message(node, &sent, ProtocolName::Pbft, members(2)));
        let logged = Record::Entry { group, entry: entry(1, 1, b"x") };
        record(node, &logged, ProtocolName::Raft);
        violates("group-isolation", || record(node, &logged, ProtocolName::Pbft));
        violates("group-isolation", || hosted(node, group, false));
        violates("group-isolation", || answer(node, group, 1, false));
        violates("group-isolation", || unsettled(node, group, false));
    }
}
