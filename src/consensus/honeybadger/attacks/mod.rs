//! Fault injection for tests: [`Attackers`] alters what the replicas of Byzantine members send. An *epoch* is
//! one run of HoneyBadgerBFT, and a *step* is one message within it. A *shard* is an erasure-coded fragment
//! of a proposal, and a *share* is a member's contribution to a common coin or to a decryption.
//!
//! Those replicas run the correct code. The simulator and `start --byzantine` pass their messages through
//! here. The attacks use public keys only, and never send in a correct member's name.

mod catch_up;
mod proposals;

use super::agreement::coin_base;
use super::{Bits, Content, Message, Shard, Vote};
use crate::bft::{Attack, Outbound, Quorum, quorum_of};
use quorate_core::base::{Body, Digest, GroupId, NodeId, NodeSet, Prng, SortedMap};
use quorate_core::crypto::ClusterId;
use quorate_core::crypto::threshold::{Base, Combiner, PublicKeys, Share};
use quorate_core::wire::members::Membership;
use quorate_core::wire::{self, honeybadger};
use std::sync::Arc;

/// The attacks on this protocol.
pub const ATTACKS: &[Attack] = &[
    Attack::Silent,
    Attack::Omitting,
    Attack::Equivocating,
    Attack::BadShares,
    Attack::BadShards,
    Attack::BadCiphertexts,
    Attack::FalseClocks,
    Attack::Flooding,
    Attack::FalseDecisions,
    Attack::Mutating,
];

/// Each message of a flooding replica comes with this many for future epochs and rounds.
const FLOOD_FACTOR: u64 = 3;

/// What is public about the attacked group.
#[derive(Clone)]
pub struct Target {
    pub members: NodeSet,
    /// Their number, and how many may be Byzantine.
    pub quorum: Quorum,
    /// The key of the common coin.
    pub coin: PublicKeys,
    /// The key for proposals.
    pub encryption: PublicKeys,
    /// The id of the epoch with a given number.
    pub epoch_id: Arc<dyn Fn(u64) -> Digest + Send + Sync>,
}

/// A message of an epoch, with its sender and receiver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Packet {
    pub from: NodeId,
    pub to: NodeId,
    pub epoch: u64,
    pub message: Message,
}

/// The Byzantine members of one group.
pub struct Attackers {
    seed: u64,
    prng: Prng,
    target: Target,
    corrupted: NodeSet,
    attacks: Vec<Attack>,
    /// Whether `calm` has been called.
    is_calm: bool,
    invalid_share: Share,
    /// The shards of recently forged proposals, by epoch, proposer and attack.
    forged: SortedMap<(u64, NodeId, Attack), Vec<Shard>>,
}

impl Target {
    /// `None` if the membership has no valid threshold keys.
    pub fn new(cluster: ClusterId, group: GroupId, membership: &Membership) -> Option<Target> {
        let (coin, encryption) = membership.dealing.as_ref()?.public_keys()?;
        let epoch_id = Arc::new(move |epoch| super::epoch_id(cluster, group, epoch));
        Some(Target {
            members: membership.nodes(),
            quorum: quorum_of(membership),
            coin,
            encryption,
            epoch_id,
        })
    }

    /// The coin of a round, if it is fixed or `shares` has enough valid ones.
    pub fn coin(&self, epoch: u64, proposer: NodeId, round: u8, shares: &mut Combiner) -> Option<bool> {
        if round % 3 < 2 {
            return Some(round.is_multiple_of(3));
        }
        let base = coin_base((self.epoch_id)(epoch), proposer, round);
        Some(shares.combine(&self.coin, &base, |_, _| ())?.coin())
    }
}

impl Packet {
    /// `None` unless the message is a step of an epoch.
    pub fn decode(from: NodeId, to: NodeId, message: &wire::Message) -> Option<Packet> {
        let wire::Message::HoneyBadger(honeybadger::Message::Step { epoch, payload }) = message else {
            return None;
        };
        Some(Packet { from, to, epoch: *epoch, message: Message::decode(payload)? })
    }

    /// Encodes the packet as an outgoing message.
    pub fn encode(&self) -> Outbound {
        let step = honeybadger::Message::Step { epoch: self.epoch, payload: self.message.encode() };
        Outbound { from: self.from, to: self.to, message: step.into(), after: Default::default() }
    }

    fn with(&self, content: Content) -> Packet {
        Packet { message: Message { proposer: self.message.proposer, content }, ..*self }
    }
}

impl Attackers {
    /// Makes the `corrupted` members run all `attacks` at once. The seed selects the attacks' variants.
    pub fn new(seed: u64, target: Target, corrupted: NodeSet, attacks: &[Attack]) -> Attackers {
        assert!(corrupted.len() <= target.quorum.f());
        let (prng, attacks, forged) = (Prng::from_seed(seed), attacks.to_vec(), SortedMap::new());
        Attackers {
            seed,
            prng,
            target,
            corrupted,
            attacks,
            is_calm: false,
            invalid_share: invalid_share(),
            forged,
        }
    }

    /// The seed of the attacks' variants.
    pub fn seed(&self) -> u64 {
        self.seed
    }
    /// The attacked group.
    pub fn target(&self) -> &Target {
        &self.target
    }
    /// The Byzantine members.
    pub fn corrupted(&self) -> NodeSet {
        self.corrupted
    }

    /// Ends the attacks that keep starting new epochs, so that the group can become idle. The other attacks
    /// continue.
    pub fn calm(&mut self) {
        self.is_calm = true;
    }

    /// Intercepts `send`, a message of a Byzantine member's replica, and appends to `out` the messages that
    /// are sent instead.
    pub fn instead(&mut self, mut send: Outbound, out: &mut Vec<Outbound>) {
        if self.attacks.contains(&Attack::Silent) {
            return;
        }
        let first = out.len();
        if let Some(packet) = Packet::decode(send.from, send.to, &send.message) {
            let mut packets = Vec::new();
            self.mutate(packet, &mut packets);
            out.extend(packets.iter().map(Packet::encode));
        } else {
            if let wire::Message::HoneyBadger(message) = &mut send.message
                && self.attacks.contains(&Attack::FalseDecisions)
            {
                catch_up::falsify(&mut self.prng, message, self.is_calm);
            }
            out.push(send);
        }
        if self.attacks.contains(&Attack::Mutating) {
            out[first..].iter_mut().for_each(|send| self.damage_payload(send));
        }
    }

    /// Like `instead`, for a decoded message of an epoch.
    pub fn mutate(&mut self, packet: Packet, out: &mut Vec<Packet>) {
        let mut packets = vec![packet];
        for at in 0..self.attacks.len() {
            for packet in std::mem::take(&mut packets) {
                self.apply(self.attacks[at], packet, &mut packets);
            }
        }
        out.append(&mut packets);
    }

    fn apply(&mut self, attack: Attack, packet: Packet, out: &mut Vec<Packet>) {
        let Message { proposer, content } = &packet.message;
        let link = [packet.from.0, packet.to.0, proposer.0, step_of(content)];
        match attack {
            Attack::Silent => (),
            Attack::Omitting if self.choice(packet.epoch, link).chance(1, 2) => (),
            Attack::Equivocating => self.equivocate(packet, out),
            Attack::BadShares => self.send_bad_shares(packet, out),
            Attack::BadShards if proposer != &packet.from => out.push(damage_echo(packet)),
            Attack::BadShards | Attack::BadCiphertexts | Attack::FalseClocks => {
                out.push(self.forge(attack, &packet).unwrap_or(packet));
            }
            Attack::Flooding if !self.is_calm => self.flood(packet, out),
            _ => out.push(packet),
        }
    }

    /// Randomness that is equal for equal arguments, so that an attack stays consistent within an epoch.
    fn choice(&self, epoch: u64, subject: [u8; 4]) -> Prng {
        Prng::from_seed(self.seed ^ epoch.rotate_left(32) ^ u64::from(u32::from_le_bytes(subject)))
    }

    /// Sends some members another proposal and the opposite votes, and sends some members both versions.
    fn equivocate(&mut self, packet: Packet, out: &mut Vec<Packet>) {
        let other = match packet.message.content {
            Content::Vote(round, vote) => Some(packet.with(Content::Vote(round, opposite(vote)))),
            Content::Decided(value) => Some(packet.with(Content::Decided(!value))),
            _ => self.forge(Attack::Equivocating, &packet),
        };
        match (other, self.choice(packet.epoch, [packet.from.0, packet.to.0, 0, u8::MAX]).below(3)) {
            (Some(other), 0) => out.push(other),
            (Some(other), 1) => out.extend([other, packet]),
            _ => out.push(packet),
        }
    }

    /// Sends invalid shares ahead of time. A member combines the first `f + 1` shares, so an invalid one does
    /// harm only if it arrives early.
    fn send_bad_shares(&self, packet: Packet, out: &mut Vec<Packet>) {
        let content = match packet.message.content {
            Content::Decrypt(share) => Content::Decrypt(share.negated()),
            Content::Vote(round, Vote::Coin(share)) => Content::Vote(round, Vote::Coin(share.negated())),
            Content::Ready(_) => {
                out.push(packet.with(Content::Decrypt(self.invalid_share)));
                return out.push(packet);
            }
            Content::Vote(round, Vote::Confirmed(_)) => {
                out.push(packet.with(Content::Vote(round, Vote::Coin(self.invalid_share))));
                return out.push(packet);
            }
            _ => return out.push(packet),
        };
        out.push(packet.with(content));
    }

    /// Sends a packet with `FLOOD_FACTOR` more, for random later epochs and rounds.
    fn flood(&mut self, packet: Packet, out: &mut Vec<Packet>) {
        for _ in 0..FLOOD_FACTOR {
            let distance = [0, 8, 1 << 20, 1 << 50][self.prng.below(4) as usize];
            let vote = Content::Vote(self.prng.below(256) as u8, Vote::Estimate(self.prng.chance(1, 2)));
            let copy =
                if distance == 0 || self.prng.chance(1, 2) { packet.with(vote) } else { packet.clone() };
            out.push(Packet { epoch: packet.epoch.saturating_add(self.prng.below(distance + 1)), ..copy });
        }
        out.push(packet);
    }

    /// Changes one byte of some steps, or cuts them short.
    fn damage_payload(&mut self, send: &mut Outbound) {
        let wire::Message::HoneyBadger(honeybadger::Message::Step { payload, .. }) = &mut send.message else {
            return;
        };
        if !self.prng.chance(1, 3) {
            return;
        }
        let mut bytes = payload.bytes().to_vec();
        let at = self.prng.below(bytes.len() as u64) as usize;
        match self.prng.below(4) {
            0 => bytes.truncate(at),
            1 => bytes[at] = self.prng.next_u64() as u8,
            _ => bytes[at] ^= 1,
        }
        *payload = Body::new(bytes.into());
    }
}

/// A point of the subgroup that is nobody's share of anything, so that only a pairing exposes it.
pub fn invalid_share() -> Share {
    Share(Base::of_message(b"not a share").to_bytes())
}

/// Numbers the kinds of steps.
pub fn step_of(content: &Content) -> u8 {
    match content {
        Content::Value(_) => 0,
        Content::Echo(_) => 1,
        Content::Ready(_) => 2,
        Content::Vote(_, Vote::Estimate(value)) => 3 + u8::from(*value),
        Content::Vote(_, Vote::Accepted(_)) => 5,
        Content::Vote(_, Vote::Confirmed(_)) => 6,
        Content::Vote(_, Vote::Coin(_)) => 7,
        Content::Decided(_) => 8,
        Content::Decrypt(_) => 9,
    }
}

fn opposite(vote: Vote) -> Vote {
    match vote {
        Vote::Estimate(value) => Vote::Estimate(!value),
        Vote::Accepted(value) => Vote::Accepted(!value),
        Vote::Confirmed(Bits::Only(value)) => Vote::Confirmed(Bits::Only(!value)),
        Vote::Confirmed(Bits::Both) => Vote::Confirmed(Bits::Only(true)),
        Vote::Coin(_) => vote,
    }
}

fn damage_echo(packet: Packet) -> Packet {
    let Content::Echo(shard) = &packet.message.content else { return packet };
    let bytes = shard.bytes.iter().map(|byte| !byte).collect();
    packet.with(Content::Echo(Shard { bytes, ..shard.clone() }))
}
