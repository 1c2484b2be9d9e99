//! Reliable broadcast with erasure coding (Miller et al., "The Honey Badger of BFT Protocols", figure 2). The
//! proposer sends each member one *shard*, a coded fragment with a Merkle proof. Each member *echoes* its
//! shard to all, and sends `Ready` for a Merkle root after `n - f` echoes or `f + 1` other `Ready` messages.
//! If one correct member delivers a value, all deliver that value.
//!
//! The encoding is checked at delivery and not before `Ready`, so a member decodes once. An invalid encoding
//! is invalid for all members, whichever shards they have, so they all deliver `None`.

use super::erasure::Verified;
use super::{Content, Message, Output, Setup, Shard, Violation, erasure};
use bytes::Bytes;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Digest, NodeId, SortedMap};
use quorate_core::crypto::threshold::CIPHERTEXT_OVERHEAD_BYTES;

pub(super) struct Broadcast {
    proposer: NodeId,
    /// The root of the shard that this member has echoed.
    echoed: Option<Digest>,
    /// Whether this member has sent its `Ready`.
    is_ready: bool,
    /// The first valid echo from each position. The bytes are freed at delivery.
    echoes: SortedMap<usize, Verified>,
    /// The root in each member's first `Ready`.
    readies: SortedMap<NodeId, Digest>,
    delivered: Option<Option<Bytes>>,
}

/// Begins the broadcast of this member's value.
pub(super) fn send(setup: &Setup, value: &[u8], out: &mut Output) {
    for (member, shard) in setup.members.iter().zip(erasure::encode(setup.quorum, value)) {
        out.sends.push((Some(member), Message { proposer: setup.me, content: Content::Value(shard) }));
    }
}

impl Broadcast {
    pub fn new(proposer: NodeId) -> Broadcast {
        let (echoes, readies) = Default::default();
        Broadcast { proposer, echoed: None, is_ready: false, echoes, readies, delivered: None }
    }

    /// After delivery, returns the value, or an inner `None` for an invalid encoding.
    pub fn delivered(&self) -> Option<&Option<Bytes>> {
        self.delivered.as_ref()
    }

    pub fn on_value(&mut self, setup: &Setup, from: NodeId, shard: Shard, out: &mut Output) {
        if from != self.proposer {
            return out.faults.push((from, Violation::WrongSender));
        }
        if verify(setup, setup.me, &shard).is_none() {
            return out.faults.push((from, Violation::InvalidShard));
        }
        match self.echoed {
            Some(root) if root != shard.root => out.faults.push((from, Violation::Equivocation)),
            Some(_) => (),
            None => {
                self.echoed = Some(shard.root);
                out.send_all(self.proposer, Content::Echo(shard));
            }
        }
    }

    pub fn on_echo(&mut self, setup: &Setup, from: NodeId, shard: Shard, out: &mut Output) {
        if self.delivered.is_some() {
            return;
        }
        let Some((position, verified)) = verify(setup, from, &shard) else {
            return out.faults.push((from, Violation::InvalidShard));
        };
        if self.echoes.entry(position).or_insert(verified).root != shard.root {
            return out.faults.push((from, Violation::Equivocation));
        }
        self.advance(setup, shard.root, out);
    }

    pub fn on_ready(&mut self, setup: &Setup, from: NodeId, root: Digest, out: &mut Output) {
        if *self.readies.entry(from).or_insert(root) != root {
            return out.faults.push((from, Violation::Equivocation));
        }
        self.advance(setup, root, out);
    }

    fn advance(&mut self, setup: &Setup, root: Digest, out: &mut Output) {
        let echoes = || self.echoes.iter().filter(|(_, shard)| shard.root == root);
        let readies = self.readies.values().filter(|other| **other == root).count();
        let amplifies = setup.quorum.weak() <= readies && !canary::on(Canary::ReadyNotAmplified);
        if !self.is_ready && (setup.live() <= echoes().count() || amplifies) {
            self.is_ready = true;
            out.send_all(self.proposer, Content::Ready(root));
        }
        let needed =
            if canary::on(Canary::DeliverOnWeakQuorum) { setup.quorum.weak() } else { setup.amplifying() };
        if needed <= readies && erasure::shards_needed(setup.quorum) <= echoes().count() {
            let shards: Vec<_> = echoes().map(|(position, shard)| (*position, shard.clone())).collect();
            let value = erasure::decode(setup.quorum, root, &shards);
            out.faults.extend(value.is_none().then_some((self.proposer, Violation::InvalidEncoding)));
            self.delivered = Some(value);
            self.echoes.clear();
        }
    }
}

/// Verifies that `shard` is the shard of the member `owner`, and returns it with that member's index.
fn verify(setup: &Setup, owner: NodeId, shard: &Shard) -> Option<(usize, Verified)> {
    let bytes_max = erasure::shard_bytes(setup.quorum, setup.proposal_bytes_max + CIPHERTEXT_OVERHEAD_BYTES);
    let position = setup.position(owner).filter(|_| shard.bytes.len() <= bytes_max)?;
    let at = |position| erasure::verify(setup.quorum, position, shard);
    let anywhere = || (0..setup.quorum.n()).filter(|_| canary::on(Canary::ShardOfAnyPosition)).find_map(at);
    Some((position, at(position).or_else(anywhere)?))
}
