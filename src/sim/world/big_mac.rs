//! Simulates the big-MAC attack (`protocol::pbft::tags`). A Byzantine native client sends batches whose MACs
//! are valid for only some replicas, and sometimes sends the same batch signed. It gets no replies, and stops
//! once healing begins.

use super::World;
use super::group::FIRST;
use super::node::id_of;
use crate::host::{CLIENT, keys};
use quorate_core::base::{Body, GROUP_ONE, NodeId, Origin};
use quorate_core::crypto::Signature;
use quorate_core::wire::forward;
use quorate_core::wire::hop::Opened;
use quorate_core::wire::pbft::signed_batch;
use quorate_core::wire::{Batch, Message};

impl World {
    /// Sends the client's newest batch again, or its next batch, to a random subset of the nodes.
    pub(super) fn send_big_mac(&mut self) {
        let (count, dice) = (self.nodes.len(), &mut self.dice.harm);
        self.big_macs += u64::from(self.big_macs == 0 || dice.chance(2, 3));
        let (is_signed, valid_for, recipients) =
            (dice.chance(1, 4), dice.below(1 << count), dice.below(1 << count));
        let (origin, sequence) = (Origin { node: CLIENT, lane: 0, boot: 1 }, self.big_macs);
        let body = Body::new(sequence.to_le_bytes().to_vec().into());
        let mut batch = Batch { origin, sequence, min_pending: sequence, body, ..Batch::default() };
        let (keys, signed_bytes) = (keys(CLIENT, count), signed_batch(GROUP_ONE, &batch));
        let some = |set: u64| (0..count).filter(move |node| set >> node & 1 == 1);
        let replicas: Vec<NodeId> = some(valid_for).map(id_of).collect();
        batch.macs = keys.authenticator(&replicas, &signed_bytes);
        batch.signature = if is_signed { keys.sign(&signed_bytes) } else { Signature::NONE };
        self.groups[FIRST].checks.validity.asked(origin, batch.body.digest());
        for node in some(recipients) {
            if !self.nodes[node].is_up || self.nodes[node].is_paused {
                continue;
            }
            let message = Message::from(forward::Message::Batch { batch: batch.clone(), attempt: 1 });
            let (now, clock) = (self.local(node), self.nodes[node].clock.timestamp(self.now));
            self.nodes[node].shards[0].shard.receive(now, clock, Opened::assumed(CLIENT, GROUP_ONE, message));
            self.touch(node, 0);
        }
    }
}
