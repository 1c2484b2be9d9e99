//! The adversary of HoneyBadgerBFT: it controls `f` members, sees all messages and chooses their order, but
//! delivers each one eventually.
//!
//! `Asynchronous` runs it in a [`World`](crate::World), and [`Trial`] runs it against single epochs (rounds
//! of the protocol, each of which decides one set of proposals). The Byzantine members' messages come from
//! [`Attackers`], which real nodes can run too.

mod conformance;
mod epochs;
mod replicas;
pub(crate) mod scheduler;
mod split;

pub use epochs::{Findings, Trial};
pub(crate) use replicas::ReplicaChecks;
pub use scheduler::Strategy;

use crate::adversary::{Adversary, MessageFate, Outbound};
use crate::host::{Common, members};
use crate::options::{Fault, Options, ProtocolName};
use quorate_consensus::bft::Attack;
use quorate_consensus::honeybadger::attacks::{ATTACKS, Attackers, Packet, Target};
use quorate_core::base::{Arrange, GROUP_ONE, Instant, NodeId, NodeSet, Prng};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::Message;
use scheduler::Scheduler;
use std::collections::VecDeque;
use std::time::Duration;

/// The most messages that are held back. Further messages pass.
const KEPT_MAX: usize = 512;

/// The scheduler and the Byzantine members of group 1.
pub(crate) struct Asynchronous {
    attackers: Attackers,
    scheduler: Scheduler,
    delay_max: Duration,
    /// The blocked messages with their deadlines, which rise.
    kept: VecDeque<(Instant, Packet)>,
    /// What the scheduler wants the Byzantine members to send.
    scripted: Vec<Packet>,
}

/// The adversary of a seed. `Fault::Byzantine` allows Byzantine members, and `Fault::Hunt` the scheduler.
pub(crate) fn draw(mut prng: Prng, common: &Common, options: &Options) -> Option<Box<dyn Adversary>> {
    if common.protocol != ProtocolName::Honeybadger {
        return None;
    }
    let target = target(common);
    let f = target.quorum.f() as u64;
    let count = if prng.chance(2, 3) { f } else { prng.below(f + 1) };
    let is_corrupting = prng.chance(3, 4) && options.faults.has(Fault::Byzantine);
    let corrupted = choose(&mut prng, target.members, if is_corrupting { count as usize } else { 0 });
    let mut attacks: Vec<Attack> =
        (0..=prng.below(3)).map(|_| ATTACKS[prng.below(ATTACKS.len() as u64) as usize]).collect();
    attacks.arrange();
    attacks.dedup();
    let victim = choose(&mut prng, target.members, 1).iter().next()?;
    let strategy = [
        Strategy::Random,
        Strategy::Starve,
        Strategy::Censor(victim),
        Strategy::Split,
        Strategy::LoneDecision,
    ][prng.below(5) as usize];
    let strategy = if options.faults.has(Fault::Hunt) { strategy } else { Strategy::Random };
    // These strategies need the correct members to start a binary agreement with different inputs. Other
    // attacks would mostly prevent that, so usually leave them out.
    let attacks = if strategy.needs_byzantine_members() && prng.chance(2, 3) { &[][..] } else { &attacks };
    let delay_max = Duration::from_millis(10 << prng.below(7));
    let adversary =
        Asynchronous::new(prng.next_u64(), common, corrupted, attacks).scheduling(strategy, delay_max);
    (strategy != Strategy::Random || !corrupted.is_empty()).then(|| Box::new(adversary) as _)
}

/// The public facts of group 1 that an attacker needs: its members, quorum and threshold keys.
fn target(common: &Common) -> Target {
    Target::new(ClusterId::default(), GROUP_ONE, &common.genesis(members(common.nodes)))
        .expect("the group has threshold keys")
}

fn choose(prng: &mut Prng, members: NodeSet, count: usize) -> NodeSet {
    let mut chosen = NodeSet::default();
    while chosen.len() < count {
        chosen.insert(members.iter().nth(prng.below(members.len() as u64) as usize).expect("it is in range"));
    }
    chosen
}

impl Asynchronous {
    /// The `corrupted` members run `attacks`, and no message is delayed.
    pub fn new(seed: u64, common: &Common, corrupted: NodeSet, attacks: &[Attack]) -> Asynchronous {
        let attackers = Attackers::new(seed, target(common), corrupted, attacks);
        let (delay_max, kept, scripted) = Default::default();
        Asynchronous { attackers, scheduler: Scheduler::Random, delay_max, kept, scripted }
    }

    /// Delays each message that `strategy` blocks, by at most `delay_max`.
    #[must_use]
    pub fn scheduling(self, strategy: Strategy, delay_max: Duration) -> Asynchronous {
        Asynchronous { scheduler: Scheduler::new(strategy, &self.attackers), delay_max, ..self }
    }
}

impl Adversary for Asynchronous {
    fn corrupted(&self) -> NodeSet {
        self.attackers.corrupted()
    }
    fn instead(&mut self, _: Instant, send: Outbound, out: &mut Vec<Outbound>) {
        let packet = Packet::decode(send.from, send.to, &send.message);
        if !packet.is_some_and(|packet| self.scheduler.replaces(&packet)) {
            self.attackers.instead(send, out);
        }
    }
    fn unasked(&mut self, _: Instant, out: &mut Vec<Outbound>) {
        out.extend(self.scripted.drain(..).map(|packet| packet.encode()));
    }
    fn fate(&mut self, _: Instant, from: NodeId, to: NodeId, message: &Message) -> MessageFate {
        if let Some(packet) = Packet::decode(from, to, message) {
            self.scheduler.observe(&packet, &mut self.scripted);
        }
        MessageFate::Pass
    }
    fn keeps(&mut self, now: Instant, from: NodeId, to: NodeId, message: &Message) -> bool {
        let is_kept = |packet: &Packet| self.kept.len() < KEPT_MAX && self.scheduler.blocks(packet);
        let Some(packet) = Packet::decode(from, to, message).filter(is_kept) else { return false };
        self.kept.push_back((now.after(self.delay_max), packet));
        true
    }
    fn release(&mut self, now: Instant, out: &mut Vec<Outbound>) -> Option<Instant> {
        self.kept.retain(|(deadline, packet)| {
            let stays = now < *deadline && self.scheduler.blocks(packet);
            out.extend((!stays).then(|| packet.encode()));
            stays
        });
        self.kept.front().map(|(deadline, _)| *deadline)
    }
    fn calm(&mut self) {
        self.scheduler = Scheduler::Random;
        self.attackers.calm();
    }
}
