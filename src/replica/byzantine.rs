//! A node that lies, for tests: the attacks of [`quorate_consensus::pbft::attacks`] stand between its replica and store, and everybody else, as
//! they do in the simulated world. Everything else of the node is what it always is: links, tags, log. A simulated node that is correct has
//! such a `Interceptor` too where others lie, and says all as it is: so they see what correct nodes tell each other.
//!
//! A HoneyBadger group gets the attacks of [`quorate_consensus::honeybadger::attacks`] in the same way. Each group in which the
//! nodes are a tolerated minority is attacked, except hierarchical ones: `quorate_sim` makes whole regions attack those.
//!
//! `quorate start` makes one only where the cargo feature `byzantine` is built in.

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

/// What a node is to do to its group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AttackPlan {
    /// The attacks to run, one after another.
    pub attacks: Vec<Attack>,
    /// Of the attacks' dice: in which of its ways each goes about it.
    pub seed: u64,
    /// It is honest until it is told to begin (`watch`); else it begins at once.
    pub waits: bool,
}

impl AttackPlan {
    /// Each attack as one node plays it.
    pub fn attackers(&self, config: &Resolved, secret: &SecretKey) -> Vec<Coalition> {
        let alone = [(config.node.id, secret)];
        self.attacks
            .iter()
            .map(|attack| Coalition::playing(config, &Sizes::NODE, &alone, self.seed, &[*attack]))
            .collect()
    }
}

/// What these nodes say when they play these attacks together, with their own keys and nobody else's.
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

/// Nodes that lie with one mind: what any of them hears all know, and each may think of what another is to say. In a process of its own a
/// node is alone.
#[derive(Clone)]
pub struct Coalition(Arc<Mutex<Mind>>);

struct Mind {
    /// By the id that messages carry, which includes the era. `None` for a group that is not attacked.
    groups: SortedMap<GroupId, Option<Faulty>>,
    /// Without it, only group 1 is attacked.
    plan: Option<Plan>,
    /// Words of others than whoever thought of them.
    delegated: Vec<(GroupId, Outbound)>,
}

/// What it takes to attack a further group.
struct Plan {
    cluster: ClusterId,
    keys: Vec<(NodeId, SigningKey)>,
    seed: u64,
    attacks: Vec<Attack>,
    is_calm: bool,
}

impl Plan {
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
    fn corrupted(&self) -> NodeSet {
        match self {
            Faulty::Pbft(attackers) => attackers.corrupted(),
            Faulty::HoneyBadger(attackers) => attackers.corrupted(),
        }
    }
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
    /// Those nodes whose keys `attackers` have.
    pub(crate) fn new(attackers: PbftAttackers) -> Coalition {
        Coalition::of(Faulty::Pbft(Box::new(attackers)))
    }
    /// These nodes play these attacks together, whichever Byzantine protocol a group runs.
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
        coalition.mind().plan =
            Some(Plan { cluster: config.cluster.id, keys, seed, attacks: attacks.to_vec(), is_calm: false });
        coalition
    }
    /// Ends the attacks that give correct nodes work without end.
    pub fn calm(&self) {
        let mut mind = self.mind();
        mind.plan.iter_mut().for_each(|plan| plan.is_calm = true);
        mind.groups.values_mut().flatten().for_each(Faulty::calm);
    }
    fn of(first: Faulty) -> Coalition {
        let groups = [(GROUP_ONE, Some(first))].into_iter().collect();
        Coalition(Arc::new(Mutex::new(Mind { groups, plan: None, delegated: Vec::new() })))
    }
    fn mind(&self) -> MutexGuard<'_, Mind> {
        lock(&self.0)
    }
}

impl Mind {
    fn faulty(&mut self, group: GroupId) -> Option<&mut Faulty> {
        self.groups.get_mut(&group)?.as_mut()
    }
    /// Begins to attack a group, once this node knows its era.
    fn meet(&mut self, id: GroupId, directory: Option<&Directory>) {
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
    /// A peer has said something to `me`. What that one's replica hears of it.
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
    /// A correct node says something. If it is to one of the liars, that one will hear it.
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

/// Lets a process say when this node lies: from each SIGUSR1 on it plays the next attack, from SIGUSR2 on none. The number is 0 while it
/// is honest, else the place of the attack, counted from 1.
pub fn watch(plan: &AttackPlan) -> std::io::Result<SharedCounter> {
    let (turn, last) = (SharedCounter::default(), plan.attacks.len() as u64);
    let mut begun = u64::from(!plan.waits);
    turn.set(begun);
    let mut signals = Signals::new([SIGUSR1, SIGUSR2])?;
    let shared_turn = turn.clone();
    let obey = move || {
        for signal in signals.forever() {
            let begins = signal == SIGUSR1;
            begun = if begins { (begun + 1).min(last) } else { begun };
            shared_turn.set(if begins { begun } else { 0 });
        }
    };
    std::thread::Builder::new().name("lies".into()).stack_size(128 * 1024).spawn(obey)?;
    Ok(turn)
}

/// Most messages of peers in a turn.
const TURN_INPUTS_MAX: usize = 256;
/// Most words that are held back; what comes beyond that is said at once.
const HELD_MAX: usize = 1 << 14;

/// A ring to the peers, and what wants to put something into it.
struct Way {
    said: Consumer<Outgoing>,
    outgoing: Producer<Outgoing>,
}

impl Way {
    /// Takes a ring's end from who has it, and leaves it the end of another.
    fn tap(outgoing: &mut Producer<Outgoing>) -> Way {
        let (ours, said) = ring(outgoing.capacity());
        Way { said, outgoing: std::mem::replace(outgoing, ours) }
    }
    /// What is to be said next, if there is room for it: the store keeps what has none.
    fn next(&mut self) -> Option<Outgoing> {
        if self.outgoing.space() == 0 { None } else { self.said.pop() }
    }
    fn send(&mut self, outgoing: Outgoing) {
        // Delivery is weak by contract, a liar's too.
        let _ = self.outgoing.push(outgoing);
    }
}

/// What stands between a node's replica and store, and the rings that connect them with its peers.
pub struct Interceptor {
    coalitions: Vec<Coalition>,
    /// Which of them it is in; see [`watch`].
    turn: SharedCounter,
    me: NodeId,
    opened: Consumer<Opened>,
    inbound: Producer<Opened>,
    /// What the replica hears later, in order of its time.
    late: VecDeque<(Instant, Opened)>,
    /// The replica's, and the store's, which tells what it replied.
    ways: [Way; 2],
    /// Said later, and which way, in order of their time.
    held: VecDeque<(Instant, usize, Outgoing)>,
    sends: Vec<Outbound>,
    faulty_actions: u64,
    directory: Option<Directory>,
}

impl Interceptor {
    /// Takes the replica's and the store's ends of these rings, and leaves them the ends of its own.
    pub fn between(
        me: NodeId,
        coalitions: Vec<Coalition>,
        turn: SharedCounter,
        opened: &mut Consumer<Opened>,
        [replica, store]: [&mut Producer<Outgoing>; 2],
    ) -> Interceptor {
        let (inbound, to_replica) = ring(replica.capacity());
        let opened = std::mem::replace(opened, to_replica);
        let ways = [replica, store].map(Way::tap);
        let (late, held, sends) = (VecDeque::new(), VecDeque::new(), Vec::new());
        Interceptor {
            coalitions,
            turn,
            me,
            opened,
            inbound,
            late,
            ways,
            held,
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
        let turn = self.turn.get() as usize;
        turn.checked_sub(1).and_then(|place| self.coalitions.get(place))
    }
    /// With whom it lies in this group now, if it does.
    fn coalition(&self, group: GroupId) -> Option<Coalition> {
        let is_attacking = |coalition: &&Coalition| {
            let mut mind = coalition.mind();
            mind.meet(group, self.directory.as_ref());
            mind.faulty(group).is_some_and(|faulty| faulty.corrupted().contains(self.me))
        };
        self.attackers().filter(is_attacking).cloned()
    }

    /// What peers said goes to the replica, if it is to hear of it.
    fn listen(&mut self, now: Instant) -> usize {
        let mut count = 0;
        while count < TURN_INPUTS_MAX && self.inbound.space() != 0 {
            count += 1;
            if self.late.front().is_some_and(|(at, _)| *at <= now) {
                let (_, opened) = self.late.pop_front().expect("it was there");
                assert!(self.inbound.push(opened).is_ok(), "there is room");
                continue;
            }
            let Some(opened) = self.opened.pop() else { return count - 1 };
            let (group, coalition) = (opened.group, self.coalition(opened.group));
            let fate = coalition
                .map_or(MessageFate::Pass, |coalition| coalition.mind().hears(now, self.me, &opened));
            self.faulty_actions += u64::from(fate != MessageFate::Pass);
            match fate {
                MessageFate::Pass => assert!(self.inbound.push(opened).is_ok(), "there is room"),
                // One attack holds everything back for as long: they are in order.
                MessageFate::Hold(after) if self.late.len() < HELD_MAX => {
                    self.late.push_back((now.after(after), opened));
                }
                MessageFate::Hold(_) | MessageFate::Lose => (),
            }
            self.blurt(now, group);
        }
        count
    }

    /// What replica and store want to say is said otherwise.
    fn speak(&mut self, now: Instant) -> usize {
        let mut count = 0;
        for way in 0..self.ways.len() {
            while let Some(outgoing) = self.ways[way].next() {
                count += 1;
                self.twist(now, way, outgoing);
            }
        }
        while self.held.front().is_some_and(|(at, ..)| *at <= now) {
            let (_, way, outgoing) = self.held.pop_front().expect("it was there");
            self.ways[way].send(outgoing);
            count += 1;
        }
        count
    }

    fn twist(&mut self, now: Instant, way: usize, outgoing: Outgoing) {
        let group = outgoing.group;
        let Some(coalition) = self.coalition(group) else {
            if let Some(attackers) = self.attackers() {
                attackers.mind().overhears(now, self.me, &outgoing);
            }
            return self.ways[way].send(outgoing);
        };
        let (from, mut sends) = (self.me, std::mem::take(&mut self.sends));
        let Outgoing { to, message, .. } = outgoing;
        let wanted = Outbound { from, to, message, after: Duration::ZERO };
        coalition.mind().faulty(group).expect("the gang attacks it").instead(now, wanted.clone(), &mut sends);
        self.faulty_actions += u64::from(sends != [wanted]);
        sends.drain(..).for_each(|send| self.say(now, (way, group), send));
        self.sends = sends;
        self.blurt(now, group);
    }

    /// What the attacks say of their own accord, and what others have thought of for this node.
    fn blurt(&mut self, now: Instant, group: GroupId) {
        let mut sends = std::mem::take(&mut self.sends);
        if let Some(coalition) = self.coalition(group) {
            let mut mind = coalition.mind();
            if let Some(attackers) = mind.faulty(group).and_then(Faulty::reacting) {
                attackers.unasked(&mut sends);
            }
            sends.extend(
                mind.delegated
                    .extract_if(.., |(id, send)| (*id, send.from) == (group, self.me))
                    .map(|(_, send)| send),
            );
        }
        self.faulty_actions += sends.len() as u64;
        sends.drain(..).for_each(|send| self.say(now, (0, group), send));
        self.sends = sends;
    }

    fn say(
        &mut self,
        now: Instant,
        (way, group): (usize, GroupId),
        Outbound { from, to, message, after }: Outbound,
    ) {
        if from != self.me {
            // Links are authentic: nobody speaks as another.
            if let Some(coalition) = self.coalition(group) {
                let delegated = &mut coalition.mind().delegated;
                if delegated.len() < HELD_MAX {
                    delegated.push((group, Outbound { from, to, message, after }));
                }
            }
            return;
        }
        if to == self.me {
            return;
        }
        let outgoing = Outgoing { to, group, message };
        if after.is_zero() || HELD_MAX <= self.held.len() {
            return self.ways[way].send(outgoing);
        }
        let at = now.after(after);
        let place = self.held.partition_point(|(other, ..)| *other <= at);
        self.held.insert(place, (at, way, outgoing));
    }
}

/// A replica, and what stands between it and its peers.
struct ByzantineAgent<R> {
    replica: R,
    interceptor: Interceptor,
}

/// The replica, behind the mouth if there is one.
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
        self.interceptor.listen(now) + self.replica.work(driver) + self.interceptor.speak(now)
    }
    fn deadline(&self) -> Option<Instant> {
        let held = self.interceptor.held.front().map(|(at, ..)| *at);
        let late = self.interceptor.late.front().map(|(at, _)| *at);
        [held, late, self.replica.deadline()].into_iter().flatten().min()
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
        turn: SharedCounter,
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
        let turn = SharedCounter::default();
        turn.set(1);
        let interceptor = Interceptor::between(
            me,
            vec![coalition],
            turn.clone(),
            &mut to_replica,
            [&mut from_replica, &mut from_store],
        );
        Rig { interceptor, turn, open, to_replica, from_replica, from_store, seal, store_outgoing }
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
    fn who_is_silent_says_nothing_and_hears_all() {
        let mut rig = rig(&[Attack::Silent]);
        rig.open.push(Opened::assumed(NodeId(1), GROUP_ONE, prepare())).expect("room");
        let wanted = Outgoing { to: NodeId(1), group: GROUP_ONE, message: prepare() };
        rig.from_replica.push(wanted).expect("room");
        assert_eq!(rig.interceptor.listen(Instant::ZERO), 1);
        assert_eq!(rig.interceptor.speak(Instant::ZERO), 1);
        assert_eq!(rig.to_replica.pop().map(|opened| opened.from), Some(NodeId(1)));
        assert_eq!((rig.seal.pop(), rig.interceptor.faulty_actions), (None, 1));
        // An honest turn: it goes as it is.
        rig.turn.set(0);
        rig.from_replica
            .push(Outgoing { to: NodeId(1), group: GROUP_ONE, message: prepare() })
            .expect("room");
        rig.interceptor.speak(Instant::ZERO);
        assert_eq!((rig.seal.pop().map(|o| o.message), rig.interceptor.faulty_actions), (Some(prepare()), 1));
    }

    #[test]
    fn what_one_liar_hears_another_speaks_of() {
        let other = NodeId(3);
        let speaks = |seed| {
            let coalition = coalition(&[ME, other], 7, seed, &[Attack::TwoFaced]);
            let (mut hears, mut speaks) = (rig_in(ME, coalition.clone()), rig_in(other, coalition));
            hears.open.push(Opened::assumed(NodeId(1), GROUP_ONE, prepare())).expect("room");
            hears.interceptor.listen(Instant::ZERO);
            speaks.interceptor.blurt(Instant::ZERO, GROUP_ONE);
            speaks.seal.pop().is_some()
        };
        // Some dice have it that they say nothing of their own accord.
        assert!((1..20).any(speaks));
    }

    #[test]
    fn what_a_correct_node_says_to_another_it_says_as_it_is_and_a_liar_speaks_of() {
        let speaks = |seed| {
            let coalition = coalition(&[ME], 4, seed, &[Attack::TwoFaced]);
            let (mut correct, mut attacker) = (rig_in(NodeId(1), coalition.clone()), rig_in(ME, coalition));
            let said = Outgoing { to: NodeId(3), group: GROUP_ONE, message: prepare() };
            correct.from_replica.push(said.clone()).expect("room");
            correct.interceptor.speak(Instant::ZERO);
            assert_eq!(
                (correct.seal.pop(), correct.seal.pop(), correct.interceptor.faulty_actions),
                (Some(said), None, 0)
            );
            attacker.interceptor.blurt(Instant::ZERO, GROUP_ONE);
            attacker.seal.pop().is_some()
        };
        assert!((1..20).any(speaks));
    }

    #[test]
    fn what_the_store_replied_is_told_otherwise_to_a_native_client() {
        let mut rig = rig(&[Attack::FalseReplies]);
        let body = Body::new(b"$5\r\nvalue\r\n".to_vec().into());
        let (digest, leader) = (body.digest(), NodeId(1));
        for sequence in 0..8 {
            let reply = Reply { boot: 1, lane: 0, sequence, leader, epoch: 0, digest, body: body.clone() };
            let message = forward::Message::Replied(reply).into();
            rig.from_store.push(Outgoing { to: NodeId(64), group: GROUP_ONE, message }).expect("room");
        }
        assert_eq!(rig.interceptor.speak(Instant::ZERO), 8);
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
    fn who_is_unfair_hears_one_late_and_all_others_at_once() {
        let mut rig = rig(&[Attack::Unfair]);
        for node in [3, 1, 3].map(NodeId) {
            let origin = Origin { node, lane: 0, boot: 1 };
            let message = Said::Request { batch: Batch { origin, ..Batch::default() } }.into();
            rig.open.push(Opened::assumed(node, GROUP_ONE, message)).expect("room");
        }
        let mut heard_at = |now| {
            rig.interceptor.listen(now);
            std::iter::from_fn(|| rig.to_replica.pop().map(|opened| opened.from.0)).collect::<Vec<u8>>()
        };
        assert_eq!(heard_at(Instant::ZERO), [1]);
        assert_eq!(heard_at(Instant::ZERO.after(Options::default().request_timeout)), [3, 3]);
    }

    #[test]
    fn who_is_slow_says_it_when_its_time_has_come() {
        let mut rig = rig(&[Attack::Slow]);
        for message in [pre_prepare(), prepare()] {
            let wanted = Outgoing { to: NodeId(1), group: GROUP_ONE, message };
            rig.from_replica.push(wanted).expect("room");
        }
        assert_eq!(rig.interceptor.speak(Instant::ZERO), 2);
        assert_eq!(rig.seal.pop().map(|o| o.message), Some(prepare()), "only assignments are late");
        let (at, ..) = *rig.interceptor.held.front().expect("it is held back");
        assert!(Instant::ZERO < at);
        rig.interceptor.speak(at);
        assert_eq!(rig.seal.pop().map(|o| o.message), Some(pre_prepare()));
    }
}
