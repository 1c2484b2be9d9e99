//! Fault injection for tests: forged HoneyBadgerBFT proposals, which a Byzantine proposer broadcasts in place
//! of its replica's real one. A proposal is encrypted, and broadcast as *shards*, which are erasure-coded
//! fragments with Merkle proofs.

use super::{Attackers, Packet};
use crate::bft::Attack;
use crate::honeybadger::epoch::label;
use crate::honeybadger::{Content, Proposal, Shard, erasure};
use quorate_core::base::{NodeId, Stamp};

/// The most forged proposals that are cached. The oldest is dropped first, and can be made again.
const FORGED_MAX: usize = 64;

impl Attackers {
    /// Returns the step that corresponds to `packet` in the broadcast of the forged proposal. `None` unless
    /// the packet belongs to the broadcast of its sender's own proposal.
    pub(super) fn forge(&mut self, attack: Attack, packet: &Packet) -> Option<Packet> {
        let Packet { from, to, epoch, message } = packet;
        let is_broadcast =
            matches!(message.content, Content::Value(_) | Content::Echo(_) | Content::Ready(_));
        if message.proposer != *from || !is_broadcast {
            return None;
        }
        let position = |member: &NodeId| self.target.members.iter().position(|id| id == *member);
        let (own, theirs, key) = (position(from)?, position(to)?, (*epoch, *from, attack));
        if !self.forged.contains_key(&key) {
            if FORGED_MAX <= self.forged.len() {
                self.forged.pop_first();
            }
            self.forged.insert(key, self.shards(attack, *epoch, *from));
        }
        let shards = &self.forged[&key];
        Some(packet.with(match message.content {
            Content::Value(_) => Content::Value(shards[theirs].clone()),
            // A valid shard of another position.
            Content::Echo(_) if attack == Attack::BadShards && self.variant(*epoch, *from, 2) == 0 => {
                Content::Echo(shards[(own + 1) % shards.len()].clone())
            }
            Content::Echo(_) => Content::Echo(shards[own].clone()),
            _ => Content::Ready(shards[0].root),
        }))
    }

    /// Picks one of `count` variants of an attack. The choice is the same throughout a proposer's broadcast
    /// in an epoch.
    fn variant(&self, epoch: u64, proposer: NodeId, count: u64) -> u64 {
        self.choice(epoch, [proposer.0, 0, 0, u8::MAX - 1]).below(count)
    }

    /// Builds the shards of the forged proposal for this attack.
    fn shards(&self, attack: Attack, epoch: u64, proposer: NodeId) -> Vec<Shard> {
        let (quorum, variant) = (self.target.quorum, |count| self.variant(epoch, proposer, count));
        let encrypt = |proposer, plaintext: &[u8]| {
            self.target.encryption.encrypt(
                &label((self.target.epoch_id)(epoch), proposer),
                plaintext,
                &[0; 32],
            )
        };
        let clock = match attack {
            Attack::FalseClocks => [0, 1 << 50, u64::MAX][variant(3) as usize],
            _ => 0,
        };
        let plaintext = Proposal { clock: Stamp(clock), ..Proposal::default() }.encode();
        let value = match (attack, variant(3)) {
            (Attack::BadCiphertexts, 0) => vec![0xa5; 200],
            (Attack::BadCiphertexts, 1) => encrypt(NodeId(proposer.0 ^ 1), &plaintext),
            (Attack::BadCiphertexts, _) => encrypt(proposer, &[0xff; 40]),
            _ => encrypt(proposer, &plaintext),
        };
        let shards = erasure::encode(quorum, &value);
        if attack != Attack::BadShards || variant(2) == 0 {
            return shards;
        }
        // All proofs are valid and the data shards hold the ciphertext, but the parity shards belong to another value.
        let mut other = value;
        other.iter_mut().for_each(|byte| *byte = !*byte);
        let needed = erasure::shards_needed(quorum);
        let mixed =
            shards.into_iter().take(needed).chain(erasure::encode(quorum, &other).into_iter().skip(needed));
        erasure::with_proofs(mixed.map(|shard| shard.bytes).collect())
    }
}
