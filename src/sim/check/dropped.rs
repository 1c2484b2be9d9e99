//! A dropped group is silent: once a shard has logged the drop, the group logs, sends and commits nothing there. The shard still refuses
//! the requests that reach it, so that their senders do not wait for a timeout.

use crate::violation::hold;
use quorate_core::base::{GroupId, NodeId};
use quorate_core::wire::{Message, forward};
use quorate_replica::replica::Effects;

const PROPERTY: &str = "dropped-group-is-silent";

/// Checks a record of `group` that is logged.
pub fn record(node: NodeId, group: GroupId, is_after_drop: bool) {
    hold!(PROPERTY, !is_after_drop, "node {node} logs a record of group {group} after its drop");
}

/// Checks the effects of a dropped group in a turn. In the turn of the drop, earlier inputs may have
/// requested disk work.
pub fn check_turn(node: NodeId, group: GroupId, effects: &Effects, is_turn_of_drop: bool) {
    let is_refusal =
        |message: &Message| matches!(message, Message::Forward(forward::Message::Refused { .. }));
    let sent = effects.outgoing.iter().find(|sent| !is_refusal(&sent.message));
    hold!(PROPERTY, sent.is_none(), "node {node} sends in the dropped group {group}: {sent:?}");
    hold!(PROPERTY, effects.decided.is_empty(), "node {node} commits in the dropped group {group}");
    let uses_disk = !effects.fetches.is_empty() || !effects.keeps.is_empty();
    hold!(PROPERTY, is_turn_of_drop || !uses_disk, "node {node} uses the disk for the dropped group {group}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;
    use quorate_core::base::View;
    use quorate_core::wire::hop::Outgoing;
    use quorate_core::wire::pbft;

    #[test]
    fn a_dropped_group_may_only_refuse() {
        let (node, group) = (NodeId(1), GroupId(2));
        let sends = |message| Effects {
            outgoing: vec![Outgoing { to: NodeId(2), group, message }],
            ..Effects::default()
        };
        let why = forward::Refusal::NotLeader;
        let refusal = forward::Message::Refused { boot: 1, lane: 0, sequence: 1, attempt: 1, why };
        check_turn(node, group, &sends(refusal.into()), false);
        let prepare = Message::Pbft(pbft::Message::Prepare { view: View(0), votes: Vec::new() });
        violates("dropped-group-is-silent", || check_turn(node, group, &sends(prepare), true));
        violates("dropped-group-is-silent", || record(node, group, true));
    }
}
