//! Interns replica states and messages as numbers, and caches transitions. A replica's reaction depends only
//! on its state and the message, so it is computed once, however many states of the group contain that pair.

use quorate_consensus::Protocol;
use quorate_consensus::pbft::Options;
use quorate_consensus::pbft::new_view::choose;
use quorate_core::base::{Instant, NodeId, NodeSet, Slot, View};
use quorate_core::wire::pbft::{Change, Message, Status, Vote, digest};
use quorate_core::wire::{Batch, Entry, EntryKind};
use quorate_sim::pbft_cluster::{Envelope, SimReplica, setup};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::time::Duration;

/// Replicas have the ids 1 to 4.
pub const NODES: usize = 4;

/// A time that the model never reaches. Only the view-change timeout is shorter, so catching up is not
/// explored.
const LONG: Duration = Duration::from_secs(1 << 24);

/// The replicas' options: no checkpoint is ever reached, and only the view-change timeout can fire.
fn options(fast_path: bool) -> Options {
    Options { status_every: LONG, stall_after: LONG, fast_path, ..Options::default() }
}

/// A replica in some state.
pub struct Replica {
    host: SimReplica,
    now: Instant,
    /// The slots and digests that it has executed.
    pub executed: Vec<Vote>,
    /// The values with which its current view began.
    pub chosen: Vec<Vote>,
    /// Whether it has accused a correct replica, or holds proof against one.
    pub has_accused_correct: bool,
}

/// An input to a replica.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// The message with this number arrives.
    Hears(u32),
    /// The replica's view-change timeout fires.
    TimesOut,
}

/// The result of an event.
pub struct Step {
    /// The number of the replica's new state.
    pub replica: u32,
    /// The numbers of the messages that it sent.
    pub envelopes: Vec<u32>,
}

/// The cache of all replica states, messages and transitions seen so far.
pub struct Book {
    byzantine: NodeSet,
    options: Options,
    replicas: Vec<Replica>,
    by_state_hash: HashMap<u64, u32>,
    envelopes: Vec<Envelope>,
    /// The number of each message, by the hash of its `Debug` text.
    by_text: HashMap<u64, u32>,
    steps: HashMap<(u32, Event), Rc<Step>>,
}

impl Book {
    /// An empty cache for a group with these Byzantine replicas, with or without the fast path.
    pub fn new(byzantine: NodeSet, fast_path: bool) -> Book {
        Book {
            byzantine,
            options: options(fast_path),
            replicas: Vec::new(),
            by_state_hash: HashMap::new(),
            envelopes: Vec::new(),
            by_text: HashMap::new(),
            steps: HashMap::new(),
        }
    }

    /// Creates a fresh replica that has received these batches. The result includes the messages that it
    /// sends.
    pub fn newcomer(&mut self, id: NodeId, pending: &[Batch]) -> Step {
        let now = Instant(1_000_000);
        let mut host = SimReplica::new(setup(id, NODES, 1, &self.options), now);
        // It sends its status now, and not again within the explored time.
        host.tick(now);
        for batch in pending {
            let (from, batch) = (batch.origin.node, batch.clone());
            host.step(now, quorate_consensus::Input::Request { from, batch });
        }
        self.enter(host, now, false)
    }

    pub fn replica(&self, number: u32) -> &Replica {
        &self.replicas[number as usize]
    }
    pub fn envelope(&self, number: u32) -> &Envelope {
        &self.envelopes[number as usize]
    }
    /// Interns a message, and returns its number.
    pub fn number_of(&mut self, envelope: Envelope) -> u32 {
        let mut hasher = DefaultHasher::new();
        format!("{envelope:?}").hash(&mut hasher);
        let envelopes = &mut self.envelopes;
        *self.by_text.entry(hasher.finish()).or_insert_with(|| {
            envelopes.push(envelope);
            envelopes.len() as u32 - 1
        })
    }

    /// Applies an event to the replica state with this number.
    pub fn step(&mut self, number: u32, event: Event) -> Rc<Step> {
        if let Some(known) = self.steps.get(&(number, event)) {
            return known.clone();
        }
        let before = &self.replicas[number as usize];
        let (mut host, mut now, has_accused_correct) =
            (before.host.clone(), before.now, before.has_accused_correct);
        match event {
            Event::Hears(envelope) => {
                let Envelope { from, message, .. } = self.envelope(envelope).clone();
                host.hear(now, from, message);
            }
            // A replica leaves a view only if `f + 1` have timed out, so it first gets another replica's
            // complaint. Merely forwarding requests does not count as a step.
            Event::TimesOut => {
                host.hear(now, other_than(host.id()), complaint(&host));
                host.mail.clear();
                while host.mail.iter().all(|envelope| matches!(envelope.message, Message::Request { .. })) {
                    now = host.core.deadline().expect("a core always waits for something");
                    host.tick(now);
                }
            }
        }
        let step = Rc::new(self.enter(host, now, has_accused_correct));
        self.steps.insert((number, event), step.clone());
        step
    }

    /// Interns the replica's current state and the messages that it has sent. `had_accused_correct` says that
    /// it has already accused a correct replica.
    fn enter(&mut self, mut host: SimReplica, now: Instant, had_accused_correct: bool) -> Step {
        // Drops status messages, which only serve catching up, and requests, which the model has already
        // given to the replicas that should have them.
        let mail = std::mem::take(&mut host.mail);
        let is_of_use = |envelope: &Envelope| {
            let is_known = matches!(envelope.message, Message::Status(_) | Message::Request { .. });
            !is_known && !self.byzantine.contains(envelope.to)
        };
        let said: Vec<Envelope> = mail.into_iter().filter(is_of_use).collect();
        let envelopes = said.into_iter().map(|envelope| self.number_of(envelope)).collect();
        let accused = std::mem::take(&mut host.faults).into_iter().map(|fault| fault.peer);
        let blamed = accused.chain(host.core.proofs().map(|(node, ..)| node));
        let has_accused_correct =
            blamed.fold(had_accused_correct, |so_far, node| so_far || !self.byzantine.contains(node));
        let executed: Vec<Vote> = host.history.iter().map(value).collect();
        let mut hasher = DefaultHasher::new();
        (host.id(), has_accused_correct).hash(&mut hasher);
        host.core.hash_state(&mut hasher);
        executed.iter().for_each(|vote| (vote.slot, vote.digest).hash(&mut hasher));
        let state_hash = hasher.finish();
        let replicas = &mut self.replicas;
        let replica = *self.by_state_hash.entry(state_hash).or_insert_with(|| {
            let chosen = chosen(&host);
            replicas.push(Replica { host, now, executed, chosen, has_accused_correct });
            replicas.len() as u32 - 1
        });
        Step { replica, envelopes }
    }

    /// The numbers of replica states, messages and transitions.
    pub fn counts(&self) -> (usize, usize, usize) {
        (self.replicas.len(), self.envelopes.len(), self.steps.len())
    }
}

/// The id of some other replica.
fn other_than(id: NodeId) -> NodeId {
    NodeId(if id == NodeId(1) { 2 } else { 1 })
}

/// Builds a complaint (a report of a timeout) about the replica's current view, from a peer that has executed
/// as far as it has.
fn complaint(host: &SimReplica) -> Message {
    let executed = host.history.last().map_or(Slot::ZERO, |entry| entry.slot);
    Message::Status(Status { complains: true, ..Status::at(host.core.view(), executed) })
}

/// The slot and digest of an entry. The digest covers its timestamp too.
fn value(entry: &Entry) -> Vote {
    Vote { slot: entry.slot, digest: digest(entry) }
}

/// The values with which the replica's current view began.
fn chosen(host: &SimReplica) -> Vec<Vote> {
    let Some(new_view) = host.core.new_view() else { return Vec::new() };
    let changes: Vec<&Change> = new_view.changes.iter().collect();
    let choice = choose(&changes, host.core.quorum(), host.core.options().window);
    choice.map(|choice| choice.values).unwrap_or_default()
}

impl Replica {
    pub fn id(&self) -> NodeId {
        self.host.id()
    }
    /// Its current view, or the view that it is changing to.
    pub fn view(&self) -> View {
        self.host.core.view()
    }
    /// Whether the replica is active in a view after the first.
    pub fn has_begun_anew(&self) -> bool {
        View(0) < self.view() && self.host.core.is_active()
    }
    /// Whether its view-change timer is running.
    pub fn may_time_out(&self) -> bool {
        self.host.core.deadline().is_some_and(|at| at < self.now.after(LONG / 2))
    }
    /// Whether the message is about a view that has not begun at this replica. Such a message is ignored now,
    /// but would count later.
    pub fn is_early(&self, envelope: &Envelope) -> bool {
        let core = &self.host.core;
        match &envelope.message {
            Message::PrePrepare { view, .. }
            | Message::Prepare { view, .. }
            | Message::Commit { view, .. } => {
                core.view() < *view || (core.view() == *view && !core.is_active())
            }
            Message::ViewChange(change) => core.view() < change.view,
            Message::NewView(new_view) => core.view() < new_view.view,
            // Other requests and answers may be useful at a later time.
            _ => true,
        }
    }
    /// A one-line description.
    pub fn line(&self) -> String {
        let core = &self.host.core;
        let is = if core.is_active() { "in" } else { "on its way to" };
        let executed = self.host.history.iter().map(|entry| match entry.kind {
            EntryKind::Batch => format!("{}:{}", entry.slot, entry.origin.node),
            _ => format!("{}:null", entry.slot),
        });
        format!("{} {is} view {}, executed {:?}", self.id(), core.view(), executed.collect::<Vec<_>>())
    }
}
