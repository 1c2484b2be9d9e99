//! Four replicas and the links between them: what is sent over a link comes in its order, or not at all. One of them may lie.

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

/// How far is explored.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Nobody loses patience in this view.
    pub views: u64,
    /// So often somebody loses patience; others follow whoever has.
    pub timeouts: u8,
    /// The backups wait for a request that the first primary never hears of.
    pub two_requests: bool,
    /// Who lies, if anybody: it says whatever it likes to whom it likes, and is told nothing.
    pub attacker: Option<NodeId>,
    /// So many lies are told.
    pub forgeries: u8,
    /// What all have accepted is decided without commits.
    pub fast_path: bool,
}

/// The model.
pub struct Group {
    bounds: Bounds,
    canary: Option<Canary>,
    book: RefCell<Book>,
    /// Letters that the liar may write, by number.
    forgeries: Vec<u32>,
    /// The first is asked for at node 1, the other at the others, if there are two.
    requests: [Batch; 2],
}

/// Something that happens.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Action {
    /// The letter of this number, the oldest on its link, arrives.
    Arrives(u32),
    /// This replica, counted from 0, has waited for too long.
    TimesOut(u8),
    /// The liar writes the letter of this number.
    Inject(u32),
}

/// A state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// By number; the liar's place stays as it was.
    replicas: [u32; NODES],
    /// On their way, by number: sorted by links, the oldest first within each.
    mail: Vec<(u8, u32)>,
    timeouts: u8,
    forgeries: u8,
}

/// The link between two replicas, counted from 0.
fn link(from: NodeId, to: NodeId) -> u8 {
    (from.0 - 1) * NODES as u8 + (to.0 - 1)
}

impl State {
    fn post(&mut self, link: u8, envelope: u32) {
        let place = self.mail.partition_point(|(other, _)| *other <= link);
        self.mail.insert(place, (link, envelope));
    }
    fn oldest(&self) -> impl Iterator<Item = (usize, u8, u32)> {
        let is_oldest = |at: usize| at == 0 || self.mail[at - 1].0 != self.mail[at].0;
        (0..self.mail.len()).filter(move |at| is_oldest(*at)).map(|at| (at, self.mail[at].0, self.mail[at].1))
    }
}

impl Group {
    /// Everything is explored from here.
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

    /// How many replicas in how many states wrote how many letters in how many steps.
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

    /// A replica does something.
    fn happens(&self, state: &mut State, at: usize, event: Event) -> bool {
        let step = self.step(state.replicas[at], event);
        let is_news = step.replica != state.replicas[at] || !step.envelopes.is_empty();
        self.take(state, at, &step);
        is_news
    }
    fn take(&self, state: &mut State, at: usize, step: &Step) {
        state.replicas[at] = step.replica;
        for envelope in &step.envelopes {
            let to = self.book.borrow().envelope(*envelope).to;
            state.post(link(NodeId(at as u8 + 1), to), *envelope);
        }
    }

    /// Letters that change nothing and never will are read at once.
    fn tidy(&self, state: &mut State) {
        loop {
            let idle = state
                .oldest()
                .find_map(|(at, link, envelope)| self.is_idle(state, link, envelope).then_some(at));
            let Some(at) = idle else { return };
            state.mail.remove(at);
        }
    }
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

    fn correct(&self, state: &State, mut look: impl FnMut(&Replica)) {
        let book = self.book.borrow();
        let correct = (0..NODES).filter(|at| !self.is_byzantine(*at));
        correct.for_each(|at| look(book.replica(state.replicas[at])));
    }
    /// Who has executed what, and in which view it is now.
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

    fn tell(&self, state: &State) -> String {
        let mut text = String::new();
        self.correct(state, |one| text += &format!("  {}\n", one.line()));
        let book = self.book.borrow();
        let envelopes = state.mail.iter().map(|(_, envelope)| format!("  {:?}\n", book.envelope(*envelope)));
        text + &envelopes.collect::<String>()
    }
}

/// What holds in every state.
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
        group.correct(state, |one| holds &= !one.slanders);
        holds
    }),
];

/// What holds in some, or the bounds are too tight to mean anything.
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
