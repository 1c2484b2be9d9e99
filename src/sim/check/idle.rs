//! An idle group is silent: on a healed network, a group without requests soon sends nothing, and its replicas set no timer.

use crate::violation::hold;
use quorate_consensus::{Engine, Protocol, ProtocolExt};
use quorate_core::base::{GroupId, Instant, NodeId};
use std::time::Duration;

const PROPERTY: &str = "idle-group-is-silent";
/// A group is silent within this time after its last request. The member that should lead a Raft group may
/// wait 194 s before it asks for the leadership.
const QUIESCE_WITHIN: Duration = Duration::from_secs(300);

/// Whether a core has stopped its timers.
pub fn is_asleep(engine: &Engine) -> bool {
    engine.is_quiescent() && engine.deadline().is_none()
}

/// Checks a group that has had no request for `idle`, and still sends or has a timer.
pub fn still_awake(group: GroupId, idle: Duration, describe: impl FnOnce() -> String) {
    hold!(PROPERTY, idle <= QUIESCE_WITHIN, "group {group} is not silent after {idle:?}{}", describe());
}

/// Checks a shard whose groups are all silent.
pub fn shard(node: NodeId, awake: usize, deadline: Option<Instant>) {
    hold!(PROPERTY, awake == 0, "node {node} counts {awake} idle groups as awake");
    hold!(PROPERTY, deadline.is_none(), "node {node} has a deadline on a shard whose groups are idle");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::hosts;
    use crate::options::ProtocolName;
    use crate::violation::violates;

    #[test]
    fn a_group_that_stays_awake_is_reported() {
        assert!(!is_asleep(hosts(ProtocolName::Raft, 3)[0].engine()), "it knows no links");
        still_awake(GroupId(2), QUIESCE_WITHIN, String::new);
        violates("idle-group-is-silent", || still_awake(GroupId(2), 2 * QUIESCE_WITHIN, String::new));
        shard(NodeId(1), 0, None);
        violates("idle-group-is-silent", || shard(NodeId(1), 0, Some(Instant::ZERO)));
    }
}
