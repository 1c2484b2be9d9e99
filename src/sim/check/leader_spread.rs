//! Leaders are spread: when all members are up and a group has gone idle, its preferred member leads. Consecutive groups prefer
//! consecutive members.

use crate::violation::hold;
use quorate_core::base::{GroupId, NodeId, NodeSet};

const PROPERTY: &str = "leaders-are-spread";

/// Checks the `leader` that `node` follows in an idle group whose preferred member is at `offset`.
pub fn check(node: NodeId, group: GroupId, leader: Option<NodeId>, members: NodeSet, offset: usize) {
    let preferred = members.iter().nth(offset % members.len());
    hold!(
        PROPERTY,
        leader == preferred,
        "node {node} follows {leader:?} in group {group}, not {preferred:?}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;

    #[test]
    fn another_leader_than_the_preferred_member_is_reported() {
        let members = NodeSet::from_iter([2, 4, 5].map(NodeId));
        check(NodeId(2), GroupId(2), Some(NodeId(4)), members, 1);
        violates("leaders-are-spread", || check(NodeId(2), GroupId(2), Some(NodeId(2)), members, 1));
    }
}
