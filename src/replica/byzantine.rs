//! Makes a node Byzantine, for tests. An `Interceptor` applies the attacks of
//! [`quorate_consensus::pbft::attacks`] to the messages that the node's replica and store exchange with
//! others, as in the simulator. The rest of the node is unchanged: links, MACs and log. In a simulation with
//! Byzantine nodes, correct nodes have an `Interceptor` too. It changes nothing, but shows the attackers what
//! correct nodes send each other.
//!
//! A HoneyBadger group gets the attacks of [`quorate_consensus::honeybadger::attacks`] in the same way. Each
//! group in which the Byzantine nodes are a tolerated minority is attacked, except hierarchical ones:
//! `quorate_sim` makes whole regions attack those. Each *era* of a group, the period in which it runs one
//! protocol, is attacked separately.
//!
//! `quorate start` creates an interceptor only if the cargo feature `byzantine` is built in.

pub use quorate_consensus::pbft::attacks::Attack;

use super::agent::NodeAgent;
use super::sizes::Sizes;
use crate::groups::{Directory, Group};
use crate::identity::members::genesis;
use quorate_catalog::switch::{tagged, untagged};
use quorate_consensus::attacks::attacks_on;
use quorate_consensus::honeybadger::attacks::{Attackers, Target};
use quorate_consensus::pbft;
use quorate_consensus::pbft::attacks::{MessageFate, Outbound, PbftAttackers};
use quorate_core::base::ring::{Consumer, Producer, ring};
use quorate_core::base::{
    GROUP_ONE, GroupId, Instant, NodeId, NodeSet, Prng, SharedCounter, SortedMap, lock,
};
use quorate_core::crypto::{ClusterId, Keyring, SecretKey, SigningKey};
use quorate_core::wire::Opened;
use quorate_core::wire::hop::Outgoing;
use quorate_runtime::config::Resolved;
use quorate_runtime::io::{Agent, Completion, Driver};
use quorate_runtime::meter::{Metered, Report};
use signal_hook::consts::{SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The attacks that a node is to run against its group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AttackPlan {
    /// The attacks to run, one after another.
    pub attacks: Vec<Attack>,
    /// Seeds the attacks' random choices.
    pub seed: u64,
    /// Whether the node stays correct until a signal starts the attacks (`watch`). Otherwise it starts at
    /// once.
    pub waits: bool,
}

impl AttackPlan {
    /// One coalition for each attack, with this node as its only member.
    pub fn attackers(&self, config: &Resolved, secret: &SecretKey) -> Vec<Coalition> {
        let alone = [(config.node.id, secret)];
        self.attacks
            .iter()
            .map(|attack| Coalition::playing(config, &Sizes::NODE, &alone, self.seed, &[*attack]))
            .collect()
    }
}

/// The attackers for these nodes running these attacks together. They have only these nodes' keys.
pub(crate) fn attackers(
    config: &Resolved,
    sizes: &Sizes,
    secrets: &[(NodeId, &SecretKey)],
    seed: u64,
    attacks: &[Attack],
) -> PbftAttackers {
    let first = genesis(config);
    let ring = |secret: &SecretKey| Keyring::new(secret.signing(), first.signing_keys());
    let keys = secrets.iter().map(|(id, secret)| (*id, ring(secret))).collect();
    let (dice, nodes) = (Prng::from_seed(seed), config.cluster.members.len());
    let settings =
        sizes.protocol_settings(config).of_class(config.group.protocol, config.cluster.initial_level);
    PbftAttackers::new(dice, nodes, pbft::Options::from_settings(&settings), keys, attacks)
}

/// Byzantine nodes that collude: they share all messages that any of them receives, and each may prepare
/// messages for another to send. Outside the simulator a coalition has one node.
#[derive(Clone)]
pub struct Coalition(Arc<Mutex<CoalitionState>>);

struct CoalitionState {
    /// By the id that messages carry, which includes the era. `None` for a group that is not attacked.
    groups: SortedMap<GroupId, Option<Faulty>>,
    /// Without it, only group 1 is attacked.
    plan: Option<Plan>,
    /// Messages that one member has prepared for another to send.
    delegated: Vec<(GroupId, Outbound)>,
}

/// The data needed to attack a further group.
struct Plan {
    cluster: ClusterId,
    keys: Vec<(NodeId, SigningKey)>,
    seed: u64,
    attacks: Vec<Attack>,
    /// Whether `Coalition::calm` was called.
    is_calm: bool,
}

impl Plan {
    /// The attackers of a group. `None` unless the coalition has between 1 and `f` of its members, and the
    /// group is not hierarchical.
    fn against(&self, group: &Group) -> Option<Faulty> {
        let (membership, protocol) = (group.class.membership(), group.class.protocol);
        let own = || self.keys.iter().filter(|(id, _)| membership.nodes().contains(*id));
        let attacks = Vec::from_iter(attacks_on(protocol).filter(|attack| self.attacks.contains(attack)));
        if protocol.capabilities().needs_regions()
            || !(1..=usize::from(membership.faulty)).contains(&own().count())
        {
            return None;
        }
        let (seed, settings) = (self.seed ^ u64::from(group.id.0), group.protocol_settings());
        let mut faulty = match Target::new(self.cluster, group.id, &membership) {
            Some(target) => Faulty::HoneyBadger(Box::new(Attackers::new(
                seed,
                target,
                own().map(|(id, _)| *id).collect(),
                &attacks,
            ))),
            None => {
                let keys = own()
                    .map(|(id, key)| (*id, Keyring::new(key.clone(), membership.signing_keys())))
                    .collect();
                let attackers = PbftAttackers::among(
                    Prng::from_seed(seed),
                    membership.nodes(),
                    pbft::Options::from_settings(&settings),
                    keys,
                    &attacks,
                );
                Faulty::Pbft(Box::new(
                    attackers.in_group(group.id).with_leader_offset(settings.leader_offset),
                ))
            }
        };
        if self.is_calm {
            faulty.calm();
        }
        Some(faulty)
    }
}

/// The fault injection of a group's protocol.
enum Faulty {
    Pbft(Box<PbftAttackers>),
    HoneyBadger(Box<Attackers>),
}

impl Faulty {
    /// The Byzantine nodes.
    fn corrupted(&self) -> NodeSet {
        match self {
            Faulty::Pbft(attackers) => attackers.corrupted(),
            Faulty::HoneyBadger(attackers) => attackers.corrupted(),
        }
    }
    /// Appends to `out` the messages that the attack sends in place of `send`.
    fn instead(&mut self, now: Instant, send: Outbound, out: &mut Vec<Outbound>) {
        match self {
            Faulty::Pbft(attackers) => attackers.instead(now, send, out),
            Faulty::HoneyBadger(attackers) => attackers.instead(send, out),
        }
    }
    fn calm(&mut self) {
        match self {
            Faulty::Pbft(attackers) => attackers.calm(),
            Faulty::HoneyBadger(attackers) => attackers.calm(),
        }
    }
    /// Only the attacks on PBFT react to what other nodes send.
    fn reacting(&mut self) -> Option<&mut PbftAttackers> {
        if let Faulty::Pbft(attackers) = self { Some(attackers) } else { None }
    }
}

impl Coalition {
    /// A coalition of the nodes whose keys `attackers` has.
    pub(crate) fn new(attackers: PbftAttackers) -> Coalition {
        Coalition::of(Faulty::Pbft(Box::new(attackers)))
    }
    /// A coalition of these nodes that runs these attacks, whichever Byzantine protocol a group uses.
    pub fn playing(
        config: &Resolved,
        sizes: &Sizes,
        secrets: &[(NodeId, &SecretKey)],
        seed: u64,
        attacks: &[Attack],
    ) -> Coalition {
        // Only HoneyBadger has threshold keys.
        let coalition = match Target::new(config.cluster.id, GROUP_ONE, &genesis(config)) {
            None => Coalition::new(attackers(config, sizes, secrets, seed, attacks)),
            Some(target) => {
                let corrupted = secrets.iter().map(|(id, _)| *id).collect();
                Coalition::of(Faulty::HoneyBadger(Box::new(Attackers::new(seed, target, corrupted, attacks))))
            }
        };
        let keys = secrets.iter().map(|(id, secret)| (*id, secret.signing())).collect();
        coalition.state().plan =
            Some(Plan { cluster: config.cluster.id, keys, seed, attacks: attacks.to_vec(), is_calm: false });
        coalition
    }
    /// Ends the attacks that give correct nodes endless work.
    pub fn calm(&self) {
        let mut state = self.state();
        state.plan.iter_mut().for_each(|plan| plan.is_calm = true);
        state.groups.values_mut().flatten().for_each(Faulty::calm);
    }
    fn of(first: Faulty) -> Coalition {
        let groups = [(GROUP_ONE, Some(first))].into_iter().collect();
        Coalition(Arc::new(Mutex::new(CoalitionState { groups, plan: None, delegated: Vec::new() })))
    }
    fn state(&self) -> MutexGuard<'_, CoalitionState> {
        lock(&self.0)
    }
}

impl CoalitionState {
    fn faulty(&mut self, group: GroupId) -> Option<&mut Faulty> {
        self.groups.get_mut(&group)?.as_mut()
    }
    /// Sets up the attack on a group, once the directory lists the era that `id` names.
    fn add_group(&mut self, id: GroupId, directory: Option<&Directory>) {
        if let Some((plan, directory)) =
            self.plan.as_ref().zip(directory).filter(|_| !self.groups.contains_key(&id))
            && let Some(group) = directory
                .latest()
                .all
                .get(&untagged(id))
                .filter(|it| tagged(it.id, it.class.era.number) == id)
        {
            self.groups.insert(id, plan.against(group));
        }
    }
    /// Shows the attackers a peer's message to `me`, and decides whether and when the replica of `me`
    /// receives it.
    fn hears(
        &mut self,
        now: Instant,
        me: NodeId,
        Opened { from, message, group, .. }: &Opened,
    ) -> MessageFate {
        let Some(attackers) = self.faulty(*group).and_then(Faulty::reacting) else {
            return MessageFate::Pass;
        };
        let fate = attackers.hears(now, *from, message);
        if fate == MessageFate::Pass && !attackers.corrupted().contains(*from) {
            attackers.fate(now, *from, me, message);
        }
        fate
    }
    /// Shows the attackers a correct node's message. One that goes to a Byzantine node is skipped, because
    /// they see it when it arrives.
    fn overhears(&mut self, now: Instant, from: NodeId, Outgoing { to, message, group }: &Outgoing) {
        if let Some(attackers) = self
            .faulty(*group)
            .and_then(Faulty::reacting)
            .filter(|attackers| !attackers.corrupted().contains(*to))
        {
            attackers.fate(now, from, *to, message);
        }
    }
}

/// Lets signals control the attacks: each SIGUSR1 starts the next attack, and SIGUSR2 stops attacking. The
/// returned counter is 0 while the node is correct. Otherwise it is the position of the attack, counted from
/// 1.
pub fn watch(plan: &AttackPlan) -> std::io::Result<SharedCounter> {
    let (active_attack, last) = (SharedCounter::default(), plan.attacks.len() as u64);
    let mut last_started = u64::from(!plan.waits);
    active_attack.set(last_started);
    let mut signals = Signals::new([SIGUSR1, SIGUSR2])?;
    let shared_attack = active_attack.clone();
    let obey = move || {
        for signal in signals.forever() {
            let begins = signal == SIGUSR1;
            last_started = if begins { (last_started + 1).min(last) } else { last_started };
            shared_attack.set(if begins { last_started } else { 0 });
        }
    };
    std::thread::Builder::new().name("lies".into()).stack_size(128 * 1024).spawn(obey)?;
    Ok(active_attack)
}

/// The maximum number of peer messages in one turn.
const TURN_INPUTS_MAX: usize = 256;
/// The maximum number of delayed messages. Further outgoing ones are sent at once.
const DELAYED_MAX: usize = 1 << 14;

/// An intercepted ring to the peers: `intercepted` has the sender's messages, and `outgoing` is the real
/// ring.
struct TappedRing {
    intercepted: Consumer<Outgoing>,
    outgoing: Producer<Outgoing>,
}

impl TappedRing {
    /// Takes over the producer `outgoing`, and replaces it with the producer of a new ring.
    fn tap(outgoing: &mut Producer<Outgoing>) -> TappedRing {
        let (ours, intercepted) = ring(outgoing.capacity());
        TappedRing { intercepted, outgoing: std::mem::replace(outgoing, ours) }
    }
    /// The next intercepted message, if the real ring has space. Otherwise the message stays queued.
    fn next(&mut self) -> Option<Outgoing> {
        if self.outgoing.space() == 0 { None } else { self.intercepted.pop() }
    }
    fn send(&mut self, outgoing: Outgoing) {
        // Delivery is best effort by contract, also for a Byzantine node.
        let _ = self.outgoing.push(outgoing);
    }
}

/// Sits between a node's replica and store, and the rings that connect them with its peers.
pub struct Interceptor {
    coalitions: Vec<Coalition>,
    /// The position of the active coalition, counted from 1; 0 while the node is correct. See [`watch`].
    active_attack: SharedCounter,
    me: NodeId,
    /// The authenticated messages from the peers.
    opened: Consumer<Opened>,
    /// The ring to the replica.
    inbound: Producer<Opened>,
    /// The delayed incoming messages, in order of their time.
    delayed_incoming: VecDeque<(Instant, Opened)>,
    /// The outgoing rings of the replica, and of the store, which reports its replies to peers.
    taps: [TappedRing; 2],
    /// The delayed outgoing messages with their index in `taps`, in order of their time.
    delayed_outgoing: VecDeque<(Instant, usize, Outgoing)>,
    sends: Vec<Outbound>,
    faulty_actions: u64,
    directory: Option<Directory>,
}

impl Interceptor {
    /// Takes over the replica's and the store's ends of these rings, and replaces them with ends of the
    /// interceptor's rings.
    pub fn between(
        me: NodeId,
        coalitions: Vec<Coalition>,
        active_attack: SharedCounter,
        opened: &mut Consumer<Opened>,
        [replica, store]: [&mut Producer<Outgoing>; 2],
    ) -> Interceptor {
        let (inbound, to_replica) = ring(replica.capacity());
        let opened = std::mem::replace(opened, to_replica);
        let taps = [replica, store].map(TappedRing::tap);
        let (delayed_incoming, delayed_outgoing, sends) = (VecDeque::new(), VecDeque::new(), Vec::new());
        Interceptor {
            coalitions,
            active_attack,
            me,
            opened,
            inbound,
            delayed_incoming,
            taps,
            delayed_outgoing,
            sends,
            faulty_actions: 0,
            directory: None,
        }
    }

    /// Attacks the other groups too.
    pub fn in_all_groups(self, directory: &Directory) -> Interceptor {
        Interceptor { directory: Some(directory.clone()), ..self }
    }

    /// Returns the Byzantine behaviour that is currently active, if any.
    fn attackers(&self) -> Option<&Coalition> {
        let active_attack = self.active_attack.get() as usize;
        active_attack.checked_sub(1).and_then(|place| self.coalitions.get(place))
    }
    /// The coalition with which this node is attacking this group, if any.
    fn coalition(&self, group: GroupId) -> Option<Coalition> {
        let is_attacking = |coalition: &&Coalition| {
            let mut state = coalition.state();
            state.add_group(group, self.directory.as_ref());
            state.faulty(group).is_some_and(|faulty| faulty.corrupted().contains(self.me))
        };
        self.attackers().filter(is_attacking).cloned()
    }

    /// Passes the peers' messages to the replica, unless an attack drops or delays them.
    fn pass_incoming(&mut self, now: Instant) -> usize {
        let mut count = 0;
        while count < TURN_INPUTS_MAX && self.inbound.space() != 0 {
            count += 1;
            if self.delayed_incoming.front().is_some_and(|(at, _)| *at <= now) {
                let (_, opened) = self.delayed_incoming.pop_front().expect("it was there");
                assert!(self.inbound.push(opened).is_ok(), "the ring has space");
                continue;
            }
            let Some(opened) = self.opened.pop() else { return count - 1 };
            let (group, coalition) = (opened.group, self.coalition(opened.group));
            let fate = coalition
                .map_or(MessageFate::Pass, |coalition| coalition.state().hears(now, self.me, &opened));
            self.faulty_actions += u64::from(fate != MessageFate::Pass);
            match fate {
                MessageFate::Pass => assert!(self.inbound.push(opened).is_ok(), "the ring has space"),
                // An attack delays all messages equally, so they stay in order.
                MessageFate::Hold(after) if self.delayed_incoming.len() < DELAYED_MAX => {
                    self.delayed_incoming.push_back((now.after(after), opened));
                }
                MessageFate::Hold(_) | MessageFate::Lose => (),
            }
            self.send_unprompted(now, group);
        }
        count
    }

    /// Sends the messages of the replica and the store, as altered by the attacks.
    fn pass_outgoing(&mut self, now: Instant) -> usize {
        let mut count = 0;
        for tap_index in 0..self.taps.len() {
            while let Some(outgoing) = self.taps[tap_index].next() {
                count += 1;
                self.alter_and_send(now, tap_index, outgoing);
            }
        }
        while self.delayed_outgoing.front().is_some_and(|(at, ..)| *at <= now) {
            let (_, tap_index, outgoing) = self.delayed_outgoing.pop_front().expect("it was there");
            self.taps[tap_index].send(outgoing);
            count += 1;
        }
        count
    }

    fn alter_and_send(&mut self, now: Instant, tap_index: usize, outgoing: Outgoing) {
        let group = outgoing.group;
        let Some(coalition) = self.coalition(group) else {
            if let Some(attackers) = self.attackers() {
                attackers.state().overhears(now, self.me, &outgoing);
            }
            return self.taps[tap_index].send(outgoing);
        };
        let (from, mut sends) = (self.me, std::mem::take(&mut self.sends));
        let Outgoing { to, message, .. } = outgoing;
        let wanted = Outbound { from, to, message, after: Duration::ZERO };
        coalition.state().faulty(group).expect("the coalition attacks this group").instead(
            now,
            wanted.clone(),
            &mut sends,
        );
        self.faulty_actions += u64::from(sends != [wanted]);
        sends.drain(..).for_each(|send| self.send_or_delay(now, (tap_index, group), send));
        self.sends = sends;
        self.send_unprompted(now, group);
    }

    /// Sends the messages that the attacks make up unprompted, and those that other members have prepared for
    /// this node.
    fn send_unprompted(&mut self, now: Instant, group: GroupId) {
        let mut sends = std::mem::take(&mut self.sends);
        if let Some(coalition) = self.coalition(group) {
            let mut state = coalition.state();
            if let Some(attackers) = state.faulty(group).and_then(Faulty::reacting) {
                attackers.unasked(&mut sends);
            }
            sends.extend(
                state
                    .delegated
                    .extract_if(.., |(id, send)| (*id, send.from) == (group, self.me))
                    .map(|(_, send)| send),
            );
        }
        self.faulty_actions += sends.len() as u64;
        sends.drain(..).for_each(|send| self.send_or_delay(now, (0, group), send));
        self.sends = sends;
    }

    /// Sends an attack's message now or after its delay. A message from another member of the coalition is
    /// left for that member.
    fn send_or_delay(
        &mut self,
        now: Instant,
        (tap_index, group): (usize, GroupId),
        Outbound { from, to, message, after }: Outbound,
    ) {
        if from != self.me {
            // Links are authenticated, so no node can send as another.
            if let Some(coalition) = self.coalition(group) {
                let delegated = &mut coalition.state().delegated;
                if delegated.len() < DELAYED_MAX {
                    delegated.push((group, Outbound { from, to, message, after }));
                }
            }
            return;
        }
        if to == self.me {
            return;
        }
        let outgoing = Outgoing { to, group, message };
        if after.is_zero() || DELAYED_MAX <= self.delayed_outgoing.len() {
            return self.taps[tap_index].send(outgoing);
        }
        let at = now.after(after);
        let place = self.delayed_outgoing.partition_point(|(other, ..)| *other <= at);
        self.delayed_outgoing.insert(place, (at, tap_index, outgoing));
    }
}

/// A replica with its interceptor.
struct ByzantineAgent<R> {
    replica: R,
    interceptor: Interceptor,
}

/// Wraps the replica in the interceptor, if there is one.
pub fn behind<R: NodeAgent + 'static>(interceptor: Option<Interceptor>, replica: R) -> Box<dyn NodeAgent> {
    match interceptor {
        None => Box::new(replica),
        Some(interceptor) => Box::new(ByzantineAgent { replica, interceptor }),
    }
}

impl<R: NodeAgent> Agent for ByzantineAgent<R> {
    fn name(&self) -> &'static str {
        self.replica.name()
    }
    fn start(&mut self, slot: u8, driver: &mut dyn Driver) -> std::io::Result<()> {
        self.replica.start(slot, driver)
    }
    fn complete(&mut self, completion: Completion, driver: &mut dyn Driver) {
        self.replica.complete(completion, driver);
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        let now = driver.now();
        self.interceptor.pass_incoming(now) + self.replica.work(driver) + self.interceptor.pass_outgoing(now)
    }
    fn deadline(&self) -> Option<Instant> {
        let delayed_outgoing = self.interceptor.delayed_outgoing.front().map(|(at, ..)| *at);
        let delayed_incoming = self.interceptor.delayed_incoming.front().map(|(at, _)| *at);
        [delayed_outgoing, delayed_incoming, self.replica.deadline()].into_iter().flatten().min()
    }
    fn failure(&self) -> Option<String> {
        self.replica.failure()
    }
}

impl<R: NodeAgent> Metered for ByzantineAgent<R> {
    fn report(&self, to: &mut dyn Report) {
        self.replica.report(to);
        let help = "Messages that this node forged, withheld or ignored because of --byzantine.";
        to.counter("quorate_lies_total", help, &[], self.interceptor.faulty_actions);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_consensus::pbft::Options;
    use quorate_core::base::{Body, Digest, NodeSet, Origin, Slot, View};
    use quorate_core::wire::forward::{self, Reply};
    use quorate_core::wire::pbft::{Message as Said, Vote};
    use quorate_core::wire::{Batch, Message};

    const ME: NodeId = NodeId(2);

    struct Rig {
        interceptor: Interceptor,
        active_attack: SharedCounter,
        open: Producer<Opened>,
        to_replica: Consumer<Opened>,
        from_replica: Producer<Outgoing>,
        from_store: Producer<Outgoing>,
        seal: Consumer<Outgoing>,
        store_outgoing: Consumer<Outgoing>,
    }

    fn coalition(ids: &[NodeId], nodes: u8, seed: u64, attacks: &[Attack]) -> Coalition {
        let members: NodeSet = (1..=nodes).map(NodeId).collect();
        let keys = ids.iter().map(|id| (*id, Keyring::modelled(*id, members))).collect();
        Coalition::new(PbftAttackers::new(
            Prng::from_seed(seed),
            nodes.into(),
            Options::default(),
            keys,
            attacks,
        ))
    }
    fn rig(attacks: &[Attack]) -> Rig {
        rig_in(ME, coalition(&[ME], 4, 1, attacks))
    }
    fn rig_in(me: NodeId, coalition: Coalition) -> Rig {
        let ((open, mut to_replica), (mut from_replica, seal)) = (ring(8), ring(8));
        let (mut from_store, store_outgoing) = ring(8);
        let active_attack = SharedCounter::default();
        active_attack.set(1);
        let interceptor = Interceptor::between(
            me,
            vec![coalition],
            active_attack.clone(),
            &mut to_replica,
            [&mut from_replica, &mut from_store],
        );
        Rig { interceptor, active_attack, open, to_replica, from_replica, from_store, seal, store_outgoing }
    }
    fn pre_prepare() -> Message {
        let (view, proposals) = (View(1), Vec::new());
        Said::PrePrepare { view, proposals, signature: Default::default() }.into()
    }
    fn prepare() -> Message {
        let vote = Vote { slot: Slot(1), digest: Digest([1; 32]) };
        Said::Prepare { view: View(1), votes: vec![vote] }.into()
    }

    #[test]
    fn a_silent_node_sends_nothing_and_receives_everything() {
        let mut rig = rig(&[Attack::Silent]);
        rig.open.push(Opened::assumed(NodeId(1), GROUP_ONE, prepare())).expect("the ring has space");
        let wanted = Outgoing { to: NodeId(1), group: GROUP_ONE, message: prepare() };
        rig.from_replica.push(wanted).expect("the ring has space");
        assert_eq!(rig.interceptor.pass_incoming(Instant::ZERO), 1);
        assert_eq!(rig.interceptor.pass_outgoing(Instant::ZERO), 1);
        assert_eq!(rig.to_replica.pop().map(|opened| opened.from), Some(NodeId(1)));
        assert_eq!((rig.seal.pop(), rig.interceptor.faulty_actions), (None, 1));
        // While no attack is active, the message passes unchanged.
        rig.active_attack.set(0);
        rig.from_replica
            .push(Outgoing { to: NodeId(1), group: GROUP_ONE, message: prepare() })
            .expect("the ring has space");
        rig.interceptor.pass_outgoing(Instant::ZERO);
        assert_eq!((rig.seal.pop().map(|o| o.message), rig.interceptor.faulty_actions), (Some(prepare()), 1));
    }

    #[test]
    fn a_message_to_one_byzantine_node_makes_another_send() {
        let other = NodeId(3);
        let speaks = |seed| {
            let coalition = coalition(&[ME, other], 7, seed, &[Attack::TwoFaced]);
            let (mut hears, mut speaks) = (rig_in(ME, coalition.clone()), rig_in(other, coalition));
            hears.open.push(Opened::assumed(NodeId(1), GROUP_ONE, prepare())).expect("the ring has space");
            hears.interceptor.pass_incoming(Instant::ZERO);
            speaks.interceptor.send_unprompted(Instant::ZERO, GROUP_ONE);
            speaks.seal.pop().is_some()
        };
        // With some seeds the attackers send nothing unprompted.
        assert!((1..20).any(speaks));
    }

    #[test]
    fn a_message_between_correct_nodes_is_unchanged_and_attackers_react_to_it() {
        let speaks = |seed| {
            let coalition = coalition(&[ME], 4, seed, &[Attack::TwoFaced]);
            let (mut correct, mut attacker) = (rig_in(NodeId(1), coalition.clone()), rig_in(ME, coalition));
            let intercepted = Outgoing { to: NodeId(3), group: GROUP_ONE, message: prepare() };
            correct.from_replica.push(intercepted.clone()).expect("the ring has space");
            correct.interceptor.pass_outgoing(Instant::ZERO);
            assert_eq!(
                (correct.seal.pop(), correct.seal.pop(), correct.interceptor.faulty_actions),
                (Some(intercepted), None, 0)
            );
            attacker.interceptor.send_unprompted(Instant::ZERO, GROUP_ONE);
            attacker.seal.pop().is_some()
        };
        assert!((1..20).any(speaks));
    }

    #[test]
    fn a_native_client_gets_an_altered_reply() {
        let mut rig = rig(&[Attack::FalseReplies]);
        let body = Body::new(b"$5\r\nvalue\r\n".to_vec().into());
        let (digest, leader) = (body.digest(), NodeId(1));
        for sequence in 0..8 {
            let reply = Reply { boot: 1, lane: 0, sequence, leader, epoch: 0, digest, body: body.clone() };
            let message = forward::Message::Replied(reply).into();
            rig.from_store
                .push(Outgoing { to: NodeId(64), group: GROUP_ONE, message })
                .expect("the ring has space");
        }
        assert_eq!(rig.interceptor.pass_outgoing(Instant::ZERO), 8);
        let mut delivered = 0;
        while let Some(Outgoing { to, message: Message::Forward(forward::Message::Replied(reply)), .. }) =
            rig.store_outgoing.pop()
        {
            assert_eq!(
                (to, reply.digest),
                (NodeId(64), reply.body.digest()),
                "a link lets nothing else through"
            );
            assert!(reply.digest != digest || reply.epoch != 0, "{reply:?}");
            delivered += 1;
        }
        assert_eq!((delivered, rig.interceptor.faulty_actions, rig.seal.pop()), (6, 8, None));
    }

    #[test]
    fn an_unfair_node_delays_the_messages_of_only_one_sender() {
        let mut rig = rig(&[Attack::Unfair]);
        for node in [3, 1, 3].map(NodeId) {
            let origin = Origin { node, lane: 0, boot: 1 };
            let message = Said::Request { batch: Batch { origin, ..Batch::default() } }.into();
            rig.open.push(Opened::assumed(node, GROUP_ONE, message)).expect("the ring has space");
        }
        let mut heard_at = |now| {
            rig.interceptor.pass_incoming(now);
            std::iter::from_fn(|| rig.to_replica.pop().map(|opened| opened.from.0)).collect::<Vec<u8>>()
        };
        assert_eq!(heard_at(Instant::ZERO), [1]);
        assert_eq!(heard_at(Instant::ZERO.after(Options::default().request_timeout)), [3, 3]);
    }

    #[test]
    fn a_slow_node_sends_its_messages_after_their_delay() {
        let mut rig = rig(&[Attack::Slow]);
        for message in [pre_prepare(), prepare()] {
            let wanted = Outgoing { to: NodeId(1), group: GROUP_ONE, message };
            rig.from_replica.push(wanted).expect("the ring has space");
        }
        assert_eq!(rig.interceptor.pass_outgoing(Instant::ZERO), 2);
        assert_eq!(rig.seal.pop().map(|o| o.message), Some(prepare()), "only assignments are late");
        let (at, ..) = *rig.interceptor.delayed_outgoing.front().expect("it is held back");
        assert!(Instant::ZERO < at);
        rig.interceptor.pass_outgoing(at);
        assert_eq!(rig.seal.pop().map(|o| o.message), Some(pre_prepare()));
    }
}
