//! How an engine learns that it was removed from its cluster while it was away. Engines have no admin
//! endpoint to ask, so the node sends a handshake's hello to each member to which it has no link. A member
//! refuses a non-member, and appends a signed notice of the current membership:
//!
//! ```text
//! epoch u64 · positions of its members u64 · signature [64]
//! ```
//!
//! The refusal alone proves nothing: anyone can send one, and so does a member that has missed this node's
//! addition.

use super::join::probe;
use super::{ConsensusConfig, Error};
use crossbeam::channel::{Receiver, bounded};
use quorate_core::base::{NodeId, NodeSet};
use quorate_core::crypto::{ClusterId, Keyring, SecretKey, Signature};
use quorate_core::wire::members::Member;
use quorate_replica::groups::Directory;
use quorate_replica::status::Status;
use quorate_runtime::net::rx::RefusalNotice;
use std::sync::Arc;
use std::time::Duration;

/// The time from one inquiry to the next.
pub(super) const PERIOD: Duration = Duration::from_secs(2);
const NOTICE_BYTES: usize = 8 + 8 + 64;

/// Returns the callback that appends the notice. It signs only once per epoch, so that unauthenticated
/// connections cannot keep the node busy.
pub(super) fn notice(directory: &Directory) -> RefusalNotice {
    let (membership, cluster, mut signed) =
        (directory.membership().clone(), directory.config().cluster.id, (0, Vec::new()));
    Box::new(move |key, out| {
        let now = &membership.latest().membership;
        if signed.0 != now.epoch {
            signed = (now.epoch, sign(key, cluster, now.epoch, now.nodes()));
        }
        out.extend(&signed.1);
    })
}

/// Asks the members on a new thread, because a silent member delays the answer by seconds. The channel gets a
/// value if the node was removed, and then closes.
pub(super) fn inquire(
    config: &Arc<ConsensusConfig>,
    directory: &Directory,
    status: &Status,
) -> Result<Receiver<()>, Error> {
    let (current, me, (removal, removed)) =
        (directory.membership().latest(), directory.config().node.id, bounded(1));
    let linked = status
        .facts()
        .peers
        .iter()
        .filter(|peer| peer.up)
        .map(|peer| NodeId(peer.node))
        .chain([me])
        .collect();
    let silent = current.membership.nodes().without(linked);
    if config.trusted_transport || silent.len() <= config.faulty() || !current.membership.nodes().contains(me)
    {
        return Ok(removed);
    }
    let (config, own) = (config.clone(), directory.config().clone());
    let ask = move || {
        let confirms = |member: &Member| {
            let mut notice = [0; NOTICE_BYTES];
            probe(&config.dial_address(&member.peer).ok()?, &own, &mut notice)?;
            shows_removal(&notice, own.cluster.id, member, (me, current.membership.epoch)).then_some(())
        };
        let asked = current.membership.members.iter().filter(|member| silent.contains(member.id));
        // Require f + 1 confirmations, so that at least one is from a correct member.
        if asked.filter_map(confirms).nth(config.faulty()).is_some() {
            let _ = removal.send(());
        }
    };
    super::spawn("removal", ask).map(|()| removed)
}

fn sign(key: &SecretKey, cluster: ClusterId, epoch: u64, nodes: NodeSet) -> Vec<u8> {
    let mut notice = [epoch, nodes.0].map(u64::to_le_bytes).concat();
    notice.extend(key.signing().sign(&digest(cluster, &notice)).0);
    notice
}

/// Whether `from` attests that `node`, which is a member in `epoch`, is not a member in a later epoch.
fn shows_removal(notice: &[u8], cluster: ClusterId, from: &Member, (node, epoch): (NodeId, u64)) -> bool {
    let Some((body, signature)) = notice.split_last_chunk() else { return false };
    let ([later, nodes], []) = body.as_chunks() else { return false };
    epoch < u64::from_le_bytes(*later)
        && !NodeSet(u64::from_le_bytes(*nodes)).contains(node)
        && Keyring::checking([(from.id, from.signing_key)]).verify(
            from.id,
            &digest(cluster, body),
            &Signature(*signature),
        )
}

fn digest(cluster: ClusterId, body: &[u8]) -> [u8; 32] {
    blake3::derive_key("quorate engine members", &[&cluster.0[..], body].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_members_notice_of_a_later_epoch_without_the_node_counts() {
        let key = |byte| SecretKey::from_entropy([byte; 32]);
        let from = Member::modelled(NodeId(1), key(1).signing().public());
        let shows = |signer, cluster, epoch, count| {
            let notice =
                sign(&key(signer), ClusterId([cluster; 16]), epoch, (1..=count).map(NodeId).collect());
            shows_removal(&notice, ClusterId([0; 16]), &from, (NodeId(3), 5))
        };
        assert!(shows(1, 0, 6, 2));
        assert_eq!([shows(2, 0, 6, 2), shows(1, 1, 6, 2), shows(1, 0, 4, 2), shows(1, 0, 6, 3)], [false; 4]);
    }
}
