//! The model of three Paxos nodes and their network: its states, events and properties. `alpha` is the
//! pipelining window of "Paxos Made Simple".

use super::super::explore::{Model, Property};
use super::node::{Core, Effects, Mail, NODES, Node, Value};
use quorate_consensus::Input;
use quorate_core::base::{Body, NodeId, Origin, Stamp};
use quorate_core::wire::Batch;
use quorate_core::wire::paxos::{Ballot, Kind, Message};
use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::sync::Arc;

/// How far the model is explored.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The number of nodes that propose and time out. The others only accept and learn.
    pub proposers: u8,
    /// The number of slots that may be open at a time.
    pub alpha: u64,
    /// The number of slots. Messages about later slots are dropped.
    pub slots: u64,
    /// Whether rejections and notices of chosen values arrive, besides the messages of the two phases.
    pub all_messages: bool,
    /// How often each event may happen.
    pub budget: Budget,
}

/// A count for each kind of event: a limit in `Bounds`, and the number used so far in `State`.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct Budget {
    /// The number of commands at each proposer.
    pub commands: u8,
    /// The number of timeouts. A timeout begins a new ballot, or repeats a request.
    pub timeouts: u8,
    pub crashes: u8,
    /// Writes that take time, and that a crash may lose. The others are durable at once.
    pub slow_writes: u8,
    /// How often node 3 loses its disk.
    pub wipes: u8,
}

pub struct Cluster<C>(pub Bounds, pub PhantomData<C>);

/// An event of the model. Nodes are given by their index, counted from 0.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    Timeout(usize),
    Propose(usize),
    /// All writes of a node become durable.
    Durable(usize),
    /// The message with this key arrives.
    Deliver(u64),
    /// A node loses power and restarts. The second field is the number of its pending writes that survive.
    Crash(usize, usize),
    Wipe,
}

/// A state of the model. The sets in its last fields record the history so far.
#[derive(Clone)]
pub struct State<C> {
    nodes: [Arc<Node<C>>; NODES as usize],
    /// Every message that was ever sent, by key. Each can arrive at any time, any number of times, or never.
    mail: Vec<Mail>,
    /// The events that have happened so far. Its `commands` field is unused.
    used: Budget,
    /// How many commands each node has proposed.
    commands: [u8; NODES as usize],
    /// Whether any node has accused another of a protocol violation. All nodes are correct, so this must stay
    /// false.
    accused: bool,
    proposed: BTreeSet<(Ballot, Value)>,
    committed: BTreeSet<Value>,
}

impl<C: Core> Hash for State<C> {
    fn hash<H: Hasher>(&self, to: &mut H) {
        self.nodes.iter().for_each(|node| node.state_hash().hash(to));
        self.mail.iter().for_each(|mail| mail.key.hash(to));
        (self.used, self.commands, self.accused, &self.proposed, &self.committed).hash(to);
    }
}

impl<C: Core> State<C> {
    /// The proposals that a majority has durably accepted.
    fn chosen(&self) -> impl Iterator<Item = &(Ballot, Value)> {
        self.proposed.iter().filter(|it| 2 <= self.nodes.iter().filter(|node| node.has_accepted(it)).count())
    }
    /// Returns the event that delivers a message from node `from` to node `to`. Among the sent messages whose
    /// kind passes `test`, it takes the one with the highest ballot.
    pub fn arrival(&self, from: u8, to: u8, test: impl Fn(&Kind) -> bool) -> Event {
        let is_meant = |mail: &&Mail| (mail.from.0, mail.to.0) == (from, to) && test(&mail.message.kind);
        let newest = self.mail.iter().filter(is_meant).max_by_key(|mail| mail.message.ballot);
        Event::Deliver(newest.expect("such a message was sent").key)
    }
    /// Returns the number of nodes with pending writes.
    fn writing(&self) -> usize {
        self.nodes.iter().filter(|node| 0 < node.writes()).count()
    }
}

impl<C: Core> Cluster<C> {
    /// Adds a step's effects to the state. Drops the messages that lie outside the bounds.
    fn record(&self, state: &mut State<C>, effects: Effects) {
        state.accused |= effects.accused;
        state.proposed.extend(effects.proposed);
        state.committed.extend(effects.committed);
        for mail in effects.sent {
            let may_arrive = match &mail.message.kind {
                Kind::Prepare { slot } | Kind::PrepareFrom { slot, .. } | Kind::Promise { slot, .. } => {
                    slot.0 <= self.0.slots
                }
                Kind::Accept { entries } => entries[0].slot.0 <= self.0.slots,
                Kind::Accepted { .. } => true,
                // These arrive only with `all_messages`. All other kinds are dropped, because the ids of
                // fetches would make the state space infinite.
                Kind::Chosen { .. } | Kind::Commit | Kind::Reject { .. } => self.0.all_messages,
                _ => false,
            };
            if may_arrive && let Err(place) = state.mail.binary_search_by_key(&mail.key, |it| it.key) {
                state.mail.insert(place, mail);
            }
        }
    }

    /// Runs `act` on the node with index `at`. Its writes become durable at once, unless `is_slow` is set or
    /// earlier writes are pending.
    fn act(&self, state: &mut State<C>, at: usize, is_slow: bool, act: impl FnOnce(&mut Node<C>) -> Effects) {
        // A log is written in order, so all writes wait behind a slow one.
        let is_quick = state.nodes[at].writes() == 0 && !is_slow;
        let effects = act(Arc::make_mut(&mut state.nodes[at]));
        self.record(state, effects);
        while is_quick && 0 < state.nodes[at].writes() {
            let effects = Arc::make_mut(&mut state.nodes[at]).finish_writes();
            self.record(state, effects);
        }
    }

    /// Applies an event to the state.
    fn happen(&self, state: &mut State<C>, event: Event, is_slow: bool) {
        match event {
            Event::Timeout(at) => {
                state.used.timeouts += 1;
                self.act(state, at, is_slow, |node| node.step(Input::Timeout));
            }
            Event::Propose(at) => {
                state.commands[at] += 1;
                let sequence = at as u8 * self.0.budget.commands + state.commands[at];
                let origin = Origin { node: NodeId(at as u8 + 1), lane: 0, boot: 1 };
                let body = Body::new(vec![sequence].into());
                let batch =
                    Batch { origin, sequence: sequence.into(), min_pending: 1, body, ..Batch::default() };
                self.act(state, at, is_slow, |node| node.step(Input::Propose { batch, clock: Stamp::ZERO }));
            }
            Event::Durable(at) => self.act(state, at, is_slow, Node::finish_writes),
            Event::Deliver(key) => {
                let mail = state.mail.iter().find(|mail| mail.key == key).expect("it was sent");
                let Mail { from, to, message, .. } = mail.clone();
                let input = Input::Receive { from, message: Message::clone(&message) };
                self.act(state, usize::from(to.0) - 1, is_slow, |node| node.step(input));
            }
            Event::Wipe => {
                state.used.wipes += 1;
                state.nodes[2] = Arc::new(state.nodes[2].wipe());
            }
            Event::Crash(at, kept) => {
                state.used.crashes += 1;
                state.nodes[at] = Arc::new(state.nodes[at].crash(kept));
            }
        }
    }

    fn possible(&self, state: &State<C>) -> Vec<Event> {
        let (Bounds { proposers, budget, .. }, used) = (self.0, state.used);
        let has_begun = state.commands != [0; 3] || 0 < used.timeouts;
        let mut events = Vec::new();
        for (at, node) in state.nodes.iter().enumerate() {
            let is_proposer = at < usize::from(proposers);
            // A leader's timeout only sends heartbeats. Without a leader, a timeout needs an open slot.
            let may_time_out = match C::HAS_LEADER {
                true => !node.core.is_leader(),
                false => has_begun,
            };
            if is_proposer && may_time_out && used.timeouts < budget.timeouts {
                events.push(Event::Timeout(at));
            }
            if is_proposer
                && (node.core.is_leader() || !C::HAS_LEADER)
                && state.commands[at] < budget.commands
            {
                events.push(Event::Propose(at));
            }
            if 0 < node.writes() {
                events.push(Event::Durable(at));
            }
            if has_begun && used.crashes < budget.crashes {
                events.extend((0..=node.writes()).map(|kept| Event::Crash(at, kept)));
            }
        }
        events.extend((has_begun && used.wipes < budget.wipes).then_some(Event::Wipe));
        events.extend(state.mail.iter().map(|mail| Event::Deliver(mail.key)));
        events
    }
}

impl<C: Core> Model for Cluster<C> {
    type State = State<C>;
    /// An event, and whether its write takes time.
    type Action = (Event, bool);

    const PROPERTIES: &'static [Property<Self>] = &[
        ("a ballot proposes one value in a slot", |_, state| {
            let places: BTreeSet<_> =
                state.proposed.iter().map(|(ballot, value)| (ballot, value.slot)).collect();
            places.len() == state.proposed.len()
        }),
        // P2b of "Paxos Made Simple". It implies that only one value is chosen.
        ("every higher ballot proposes the chosen value", |_, state| {
            state.chosen().all(|(since, chosen)| {
                let mut later = state.proposed.iter().filter(|(ballot, _)| since <= ballot);
                later.all(|(_, value)| value.slot != chosen.slot || value == chosen)
            })
        }),
        ("only chosen values are committed", |_, state| {
            state.committed.iter().all(|value| state.chosen().any(|(_, chosen)| chosen == value))
        }),
        ("nobody is accused", |_, state| !state.accused),
    ];

    const SOMETIMES: &'static [Property<Self>] = &[
        ("two values are proposed in a slot", |_, state| {
            let mut pairs =
                state.proposed.iter().flat_map(|a| state.proposed.iter().map(move |b| (a.1, b.1)));
            pairs.any(|(a, b)| a.slot == b.slot && a != b)
        }),
        ("a later ballot chooses an earlier one's value", |_, state| {
            state.chosen().any(|(ballot, value)| value.term != ballot.term().0)
        }),
        ("a no-op fills a gap", |_, state| {
            let is_own = |(ballot, value): &&(Ballot, Value)| value.term == ballot.term().0;
            state.proposed.iter().filter(is_own).any(|(ballot, gap)| {
                let mut adopted = state.proposed.iter().filter(|it| it.0 == *ballot && !is_own(it));
                gap.command == 0 && adopted.any(|(_, value)| gap.slot < value.slot)
            })
        }),
        ("a command is committed after a crash", |_, state| {
            0 < state.used.crashes && state.committed.iter().any(|value| 0 < value.command)
        }),
    ];

    fn first(&self) -> State<C> {
        let (mail, used, commands, accused, proposed, committed) = Default::default();
        let nodes = [1, 2, 3].map(|id| Arc::new(Node::new(NodeId(id), self.0.alpha)));
        State { nodes, mail, used, commands, accused, proposed, committed }
    }

    fn actions(&self, state: &State<C>) -> Vec<(Event, bool)> {
        let speeds: &[bool] =
            if state.used.slow_writes < self.0.budget.slow_writes { &[false, true] } else { &[false] };
        let both = |event| speeds.iter().map(move |&is_slow| (event, is_slow));
        self.possible(state).into_iter().flat_map(both).collect()
    }

    fn after(&self, last: &State<C>, (event, is_slow): (Event, bool)) -> Option<State<C>> {
        let mut state = last.clone();
        self.happen(&mut state, event, is_slow);
        state.used.slow_writes += u8::from(is_slow);
        // A slow event that begins no write is the same as a quick one.
        (!is_slow || last.writing() < state.writing()).then_some(state)
    }

    fn describe(&self, state: &State<C>) -> String {
        let mail = state.mail.iter().map(|mail| format!("  {}>{} {:?}\n", mail.from, mail.to, mail.message));
        format!(
            "{}  proposed {:?}\n  committed {:?}",
            mail.collect::<String>(),
            state.proposed,
            state.committed
        )
    }
}
