//! The model of four PBFT replicas, one of which may be Byzantine. A link delivers its messages in order or
//! not at all. Replica states and messages appear as numbers, which `Book` assigns.

use super::super::explore::{Model, Property};
use super::book::{Book, Event, NODES, Replica, Step};
use super::forgeries;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot, View};
use quorate_core::wire::Batch;
use quorate_core::wire::pbft::{Vote, digest};
use quorate_sim::pbft_cluster::{SimReplica, setup};
use std::cell::RefCell;
use std::rc::Rc;

/// How far the model is explored.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The last view. No replica times out in it.
    pub views: u64,
    /// The number of timeouts. Other replicas may join a view change without one.
    pub timeouts: u8,
    /// Whether the backups wait for a second request, which the first primary never receives.
    pub two_requests: bool,
    /// The Byzantine replica, if any. It may send any forged message to any replica, and receives nothing.
    pub attacker: Option<NodeId>,
    /// The number of forged messages.
    pub forgeries: u8,
    /// Whether a value that all replicas have accepted is decided without commits.
    pub fast_path: bool,
}

pub struct Group {
    bounds: Bounds,
    /// A deliberate bug to switch on, if any.
    canary: Option<Canary>,
    book: RefCell<Book>,
    /// The numbers of the messages that the attacker may send.
    forgeries: Vec<u32>,
    /// Node 1 gets the first request. With `two_requests`, the other nodes get the second.
    requests: [Batch; 2],
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Action {
    /// The message with this number, which is the oldest on its link, arrives.
    Arrives(u32),
    /// The replica with this index, counted from 0, times out.
    TimesOut(u8),
    /// The attacker sends the message with this number.
    Inject(u32),
}

/// A state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The number of each replica's state. The attacker's never changes.
    replicas: [u32; NODES],
    /// The link and number of each message in flight. They are sorted by link, with the oldest first on each.
    mail: Vec<(u8, u32)>,
    /// The number of timeouts so far.
    timeouts: u8,
    /// The number of forged messages so far.
    forgeries: u8,
}

/// The index of the link between two replicas, counted from 0.
fn link(from: NodeId, to: NodeId) -> u8 {
    (from.0 - 1) * NODES as u8 + (to.0 - 1)
}

impl State {
    /// Appends a message to a link.
    fn post(&mut self, link: u8, envelope: u32) {
        let place = self.mail.partition_point(|(other, _)| *other <= link);
        self.mail.insert(place, (link, envelope));
    }
    /// Returns the oldest message of each link, as its index in `mail`, its link and its number.
    fn oldest(&self) -> impl Iterator<Item = (usize, u8, u32)> {
        let is_oldest = |at: usize| at == 0 || self.mail[at - 1].0 != self.mail[at].0;
        (0..self.mail.len()).filter(move |at| is_oldest(*at)).map(|at| (at, self.mail[at].0, self.mail[at].1))
    }
}

impl Group {
    pub fn new(bounds: Bounds, canary: Option<Canary>) -> Group {
        let byzantine: NodeSet = bounds.attacker.into_iter().collect();
        let mut book = Book::new(byzantine, bounds.fast_path);
        let requests = [1, 2].map(|node| request(NodeId(node)));
        let envelopes = bounds
            .attacker
            .map(|attacker| forgeries::all(attacker, &requests, bounds.views))
            .unwrap_or_default();
        let forgeries = envelopes.into_iter().map(|envelope| book.number_of(envelope)).collect();
        Group { bounds, canary, book: RefCell::new(book), forgeries, requests }
    }

    /// The numbers of distinct replica states, messages and transitions so far.
    pub fn counts(&self) -> (usize, usize, usize) {
        self.book.borrow().counts()
    }

    fn is_byzantine(&self, at: usize) -> bool {
        self.bounds.attacker == Some(NodeId(at as u8 + 1))
    }

    fn step(&self, replica: u32, event: Event) -> Rc<Step> {
        let step = || self.book.borrow_mut().step(replica, event);
        self.canary.map_or_else(step, |bug| canary::with(bug, step))
    }

    /// Applies an event to a replica. Returns whether the replica changed or sent anything.
    fn happens(&self, state: &mut State, at: usize, event: Event) -> bool {
        let step = self.step(state.replicas[at], event);
        let is_news = step.replica != state.replicas[at] || !step.envelopes.is_empty();
        self.take(state, at, &step);
        is_news
    }
    /// Stores a step's result: the new state of replica `at`, and the messages that it sent.
    fn take(&self, state: &mut State, at: usize, step: &Step) {
        state.replicas[at] = step.replica;
        for envelope in &step.envelopes {
            let to = self.book.borrow().envelope(*envelope).to;
            state.post(link(NodeId(at as u8 + 1), to), *envelope);
        }
    }

    /// Removes the messages that would have no effect now or later, which keeps the state space small.
    fn tidy(&self, state: &mut State) {
        loop {
            let idle = state
                .oldest()
                .find_map(|(at, link, envelope)| self.is_idle(state, link, envelope).then_some(at));
            let Some(at) = idle else { return };
            state.mail.remove(at);
        }
    }
    /// Whether delivering this message would have no effect, now or later.
    fn is_idle(&self, state: &State, link: u8, envelope: u32) -> bool {
        let replica = state.replicas[usize::from(link) % NODES];
        let is_early = || {
            let book = self.book.borrow();
            book.replica(replica).is_early(book.envelope(envelope))
        };
        let changes = || {
            let step = self.step(replica, Event::Hears(envelope));
            step.replica != replica || !step.envelopes.is_empty()
        };
        !is_early() && !changes()
    }

    /// Calls `look` for each correct replica.
    fn correct(&self, state: &State, mut look: impl FnMut(&Replica)) {
        let book = self.book.borrow();
        let correct = (0..NODES).filter(|at| !self.is_byzantine(*at));
        correct.for_each(|at| look(book.replica(state.replicas[at])));
    }
    /// Each value that a correct replica has executed, with that replica's current view.
    fn executed(&self, state: &State) -> Vec<(View, Vote)> {
        let mut all = Vec::new();
        self.correct(state, |one| all.extend(one.executed.iter().map(|vote| (one.view(), *vote))));
        all
    }
}

/// A batch of this node's clients.
fn request(node: NodeId) -> Batch {
    SimReplica::new(setup(node, NODES, 1, &Default::default()), Instant::ZERO).batch(1, &[node.0])
}

impl Model for Group {
    type State = State;
    type Action = Action;
    const PROPERTIES: &'static [Property<Group>] = PROPERTIES;
    const SOMETIMES: &'static [Property<Group>] = SOMETIMES;

    fn first(&self) -> State {
        let mut state = State { replicas: [0; NODES], mail: Vec::new(), timeouts: 0, forgeries: 0 };
        for at in 0..NODES {
            let which = usize::from(0 < at && self.bounds.two_requests);
            let pending = &self.requests[which..=which];
            let step = self.book.borrow_mut().newcomer(NodeId(at as u8 + 1), pending);
            match self.is_byzantine(at) {
                true => state.replicas[at] = step.replica,
                false => self.take(&mut state, at, &step),
            }
        }
        self.tidy(&mut state);
        state
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions: Vec<Action> =
            state.oldest().map(|(.., envelope)| Action::Arrives(envelope)).collect();
        for at in (0..NODES).filter(|at| !self.is_byzantine(*at)) {
            let book = self.book.borrow();
            let replica = book.replica(state.replicas[at]);
            let may = state.timeouts < self.bounds.timeouts && replica.view().0 < self.bounds.views;
            if may && replica.may_time_out() {
                actions.push(Action::TimesOut(at as u8));
            }
        }
        if state.forgeries < self.bounds.forgeries {
            actions.extend(self.forgeries.iter().map(|envelope| Action::Inject(*envelope)));
        }
        actions
    }

    fn after(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        let to = |envelope: u32| usize::from(self.book.borrow().envelope(envelope).to.0) - 1;
        let is_news = match action {
            Action::Arrives(envelope) => {
                let at = state.mail.iter().position(|(_, other)| *other == envelope)?;
                state.mail.remove(at);
                self.happens(&mut state, to(envelope), Event::Hears(envelope));
                true
            }
            Action::TimesOut(at) => {
                state.timeouts += 1;
                self.happens(&mut state, usize::from(at), Event::TimesOut)
            }
            Action::Inject(envelope) => {
                state.forgeries += 1;
                self.happens(&mut state, to(envelope), Event::Hears(envelope))
            }
        };
        self.tidy(&mut state);
        is_news.then_some(state)
    }

    fn describe(&self, state: &State) -> String {
        let mut text = String::new();
        self.correct(state, |one| text += &format!("  {}\n", one.line()));
        let book = self.book.borrow();
        let envelopes = state.mail.iter().map(|(_, envelope)| format!("  {:?}\n", book.envelope(*envelope)));
        text + &envelopes.collect::<String>()
    }
}

/// The invariants, which must hold in every state.
const PROPERTIES: &[Property<Group>] = &[
    ("agreement", |group, state| {
        let executed = group.executed(state);
        let differs = |(_, one): &(View, Vote)| {
            executed.iter().any(|(_, other)| one.slot == other.slot && one.digest != other.digest)
        };
        !executed.iter().any(differs)
    }),
    ("what is executed is what a view begins with", |group, state| {
        let (executed, mut holds) = (group.executed(state), true);
        group.correct(state, |one| {
            let rewrites = |begun: &Vote| {
                executed.iter().any(|(_, vote)| vote.slot == begun.slot && vote.digest != begun.digest)
            };
            holds &= !one.chosen.iter().any(rewrites);
        });
        holds
    }),
    ("nobody correct is accused", |group, state| {
        let mut holds = true;
        group.correct(state, |one| holds &= !one.has_accused_correct);
        holds
    }),
];

/// Conditions that should hold in some state. They show that the bounds are wide enough to be meaningful.
const SOMETIMES: &[Property<Group>] = &[
    ("all execute the first request", |group, state| {
        let mut all = true;
        group.correct(state, |one| all &= !one.executed.is_empty());
        all
    }),
    ("a later view begins", |group, state| {
        let mut some = false;
        group.correct(state, |one| some |= one.has_begun_anew());
        some
    }),
    ("a later view begins with what was executed before", |group, state| {
        let (executed, mut some) = (group.executed(state), false);
        let before = |vote: &Vote| executed.iter().any(|(view, other)| *view == View(0) && other == vote);
        group.correct(state, |one| some |= one.chosen.iter().any(before));
        some
    }),
    ("all have executed something, and are in a later view", |group, state| {
        let mut all = true;
        group.correct(state, |one| all &= one.has_begun_anew() && !one.executed.is_empty());
        all
    }),
    ("another request takes the first slot", |group, state| {
        let other = forgeries::entry(&group.requests[1]);
        let is_it = |(_, vote): &(View, Vote)| vote.slot == Slot(1) && vote.digest == digest(&other);
        group.executed(state).iter().any(is_it)
    }),
];
