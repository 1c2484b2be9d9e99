//! [`Scheduler`] is the adversarial message scheduler for HoneyBadgerBFT. It sees every message of an epoch,
//! and decides which ones to hold back.
//!
//! That is only a preference. Its caller delivers a blocked message anyway, after a time limit or when no
//! other message is left, so every schedule is fair.

use super::split::Split;
use quorate_consensus::honeybadger::Content;
use quorate_consensus::honeybadger::attacks::{Attackers, Packet, step_of};
use quorate_core::base::{NodeId, Prng};

/// How the scheduler orders messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Strategy {
    /// It blocks nothing.
    Random,
    /// In each epoch, it blocks some steps of the protocol on some links.
    Starve,
    /// It blocks this member's proposal until the subset is fixed without it.
    Censor(NodeId),
    /// It tries to keep one binary agreement from ending, with the help of the Byzantine members.
    Split,
    /// With the help of the Byzantine members, it lets one member decide a round before the others.
    LoneDecision,
}

impl Strategy {
    pub(super) fn needs_byzantine_members(self) -> bool {
        matches!(self, Strategy::Split | Strategy::LoneDecision)
    }
}

pub(super) enum Scheduler {
    Random,
    Starve {
        seed: u64,
    },
    /// `open_from` is the first epoch in which no correct member has released a decryption share.
    Censor {
        victim: NodeId,
        open_from: u64,
    },
    Split(Box<Split>),
}

impl Scheduler {
    pub fn new(strategy: Strategy, attackers: &Attackers) -> Scheduler {
        let (seed, target, corrupted) = (!attackers.seed(), attackers.target(), attackers.corrupted());
        match strategy {
            Strategy::Random => Scheduler::Random,
            Strategy::Censor(victim) => Scheduler::Censor { victim, open_from: 0 },
            Strategy::Split | Strategy::LoneDecision if !corrupted.is_empty() => Scheduler::Split(Box::new(
                Split::new(target.clone(), corrupted, strategy == Strategy::LoneDecision),
            )),
            Strategy::Starve | Strategy::Split | Strategy::LoneDecision => Scheduler::Starve { seed },
        }
    }

    /// Observes a message that a correct member sends. Appends the Byzantine members' responses to `out`.
    pub fn observe(&mut self, packet: &Packet, out: &mut Vec<Packet>) {
        match self {
            Scheduler::Censor { open_from, .. } if matches!(packet.message.content, Content::Decrypt(_)) => {
                *open_from = (packet.epoch + 1).max(*open_from);
            }
            Scheduler::Split(split) => split.observe(packet, out),
            _ => (),
        }
    }

    /// Whether the scheduler writes this message of a Byzantine member itself, so that the replica's own must be dropped.
    pub fn replaces(&self, packet: &Packet) -> bool {
        matches!(self, Scheduler::Split(split) if split.concerns(packet))
    }

    pub fn blocks(&self, packet: &Packet) -> bool {
        let Packet { from, to, epoch, message } = packet;
        match self {
            _ if from == to => false,
            Scheduler::Random => false,
            Scheduler::Starve { seed } => {
                let class = [from.0, to.0, message.proposer.0, step_of(&message.content)];
                let class = u64::from(u32::from_le_bytes(class)) << 32;
                Prng::from_seed(seed ^ epoch ^ class).chance(1, 3)
            }
            Scheduler::Censor { victim, open_from } => {
                message.proposer == *victim
                    && open_from <= epoch
                    && matches!(message.content, Content::Value(_))
            }
            Scheduler::Split(split) => split.blocks(packet),
        }
    }
}
