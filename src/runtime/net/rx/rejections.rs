//! [`Rejections`]: counts the nodes' handshake refusals, to decide when a native client (`quorate client`) must exit because the nodes will never accept it again.

use crate::net::handshake::HandshakeError;
use quorate_core::base::{Instant, NodeId, NodeSet};
use quorate_core::wire::hello::RefusalCode;
use std::time::Duration;

/// How long a quorum must report the client as unknown before it exits. A node that has just started, or has
/// not yet applied the client's addition, gives the same answer.
const UNKNOWN_MAX: Duration = Duration::from_secs(10);

/// The nodes whose last answer was a refusal, by its reason.
#[derive(Default)]
pub(super) struct Rejections {
    /// The nodes at which a later process has connected with this client's key.
    displaced: NodeSet,
    /// The nodes that do not list this client.
    unknown: NodeSet,
    /// The time since which `unknown` has held a quorum.
    unknown_since: Option<Instant>,
}

impl Rejections {
    /// Forgets the refusal of a node that has accepted this client or is no longer a member.
    pub fn forget(&mut self, node: NodeId) {
        self.displaced.remove(node);
        self.unknown.remove(node);
        self.unknown_since = None;
    }

    /// Counts a refusal by `node`, in a cluster of `nodes` nodes. Returns the reason why client `me` must
    /// exit, once there are more refusals than Byzantine nodes alone could send.
    pub fn count(
        &mut self,
        now: Instant,
        me: NodeId,
        node: NodeId,
        nodes: usize,
        error: &HandshakeError,
    ) -> Option<String> {
        let faulty = nodes.saturating_sub(1) / 3;
        match error {
            HandshakeError::RefusedByPeer { code: Some(RefusalCode::StaleIncarnation), .. } => {
                self.displaced.insert(node);
                (faulty < self.displaced.len()).then(|| {
                    format!(
                        "a later process has connected with the key of native client {me}, so the nodes refuse this one; stop the other \
                         process and start this one again, or create a second key with `quorate ctl members add-client`"
                    )
                })
            }
            HandshakeError::RefusedByPeer { code: Some(RefusalCode::UnknownNode), .. } => {
                self.unknown.insert(node);
                let since =
                    (nodes - faulty <= self.unknown.len()).then(|| *self.unknown_since.get_or_insert(now))?;
                (UNKNOWN_MAX <= now.since(since)).then(|| {
                    format!(
                        "the nodes do not list native client {me}; if it was removed, create another with `quorate ctl members add-client`"
                    )
                })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a client of a four-node cluster exits after this refusal.
    fn ends(rejections: &mut Rejections, seconds: u64, node: u8, code: RefusalCode) -> bool {
        let error = HandshakeError::RefusedByPeer { code: Some(code), text: String::new() };
        let now = Instant::ZERO.after(Duration::from_secs(seconds));
        rejections.count(now, NodeId(64), NodeId(node), 4, &error).is_some()
    }

    #[test]
    fn one_node_of_four_cannot_displace_a_client() {
        let rejections = &mut Rejections::default();
        assert!(
            !ends(rejections, 0, 1, RefusalCode::StaleIncarnation)
                && !ends(rejections, 99, 1, RefusalCode::StaleIncarnation)
        );
        rejections.forget(NodeId(1));
        assert!(
            !ends(rejections, 99, 2, RefusalCode::StaleIncarnation)
                && !ends(rejections, 99, 3, RefusalCode::Key)
        );
        assert!(ends(rejections, 99, 3, RefusalCode::StaleIncarnation));
    }

    #[test]
    fn a_client_ends_when_a_quorum_has_not_known_it_for_a_while() {
        let rejections = &mut Rejections::default();
        for (seconds, node) in [(0, 1), (0, 2), (50, 1), (50, 3), (59, 3)] {
            assert!(!ends(rejections, seconds, node, RefusalCode::UnknownNode));
        }
        assert!(ends(rejections, 60, 2, RefusalCode::UnknownNode));
        rejections.forget(NodeId(2));
        assert!(!ends(rejections, 70, 1, RefusalCode::UnknownNode));
    }
}
