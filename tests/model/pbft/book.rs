//! Replicas and letters by number. What a replica does upon a letter depends on the two of them alone, so it is computed once, however
//! many states of the group it is a part of.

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

/// Nothing but suspicion has a time-out within this: who catches up, and how, is not explored.
const LONG: Duration = Duration::from_secs(1 << 24);

/// What the replicas are tuned by: no checkpoint within reach, and only lost patience is due soon.
fn options(fast_path: bool) -> Options {
    Options { status_every: LONG, stall_after: LONG, fast_path, ..Options::default() }
}

/// A replica in some state.
pub struct Replica {
    host: SimReplica,
    now: Instant,
    /// What it has executed: slot and value.
    pub executed: Vec<Vote>,
    /// What its view began with, above no checkpoint.
    pub chosen: Vec<Vote>,
    /// It has accused, or convicted, one who is no liar.
    pub slanders: bool,
}

/// Something that a replica meets with.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// It is told the letter of this number.
    Hears(u32),
    /// It has waited for too long.
    TimesOut,
}

/// What came of it.
pub struct Step {
    /// The replica's number from now on.
    pub replica: u32,
    /// Letters that it wrote.
    pub envelopes: Vec<u32>,
}

/// All that were met with.
pub struct Book {
    byzantine: NodeSet,
    options: Options,
    replicas: Vec<Replica>,
    by_state_hash: HashMap<u64, u32>,
    envelopes: Vec<Envelope>,
    by_text: HashMap<u64, u32>,
    steps: HashMap<(u32, Event), Rc<Step>>,
}

impl Book {
    /// Empty, of a group in which these lie, with the fast path or without.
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

    /// A replica that has never run and has heard of these batches. Gives back what it writes, too.
    pub fn newcomer(&mut self, id: NodeId, pending: &[Batch]) -> Step {
        let now = Instant(1_000_000);
        let mut host = SimReplica::new(setup(id, NODES, 1, &self.options), now);
        // Where it stands is said at once, and not again within reach.
        host.tick(now);
        for batch in pending {
            let (from, batch) = (batch.origin.node, batch.clone());
            host.step(now, quorate_consensus::Input::Request { from, batch });
        }
        self.enter(host, now, false)
    }

    /// The replica of this number.
    pub fn replica(&self, number: u32) -> &Replica {
        &self.replicas[number as usize]
    }
    /// The letter of this number.
    pub fn envelope(&self, number: u32) -> &Envelope {
        &self.envelopes[number as usize]
    }
    /// The number of a letter.
    pub fn number_of(&mut self, envelope: Envelope) -> u32 {
        let mut hasher = DefaultHasher::new();
        format!("{envelope:?}").hash(&mut hasher);
        let envelopes = &mut self.envelopes;
        *self.by_text.entry(hasher.finish()).or_insert_with(|| {
            envelopes.push(envelope);
            envelopes.len() as u32 - 1
        })
    }

    /// What a replica does.
    pub fn step(&mut self, number: u32, event: Event) -> Rc<Step> {
        if let Some(known) = self.steps.get(&(number, event)) {
            return known.clone();
        }
        let before = &self.replicas[number as usize];
        let (mut host, mut now, slanders) = (before.host.clone(), before.now, before.slanders);
        match event {
            Event::Hears(envelope) => {
                let Envelope { from, message, .. } = self.envelope(envelope).clone();
                host.hear(now, from, message);
            }
            // `f + 1` lose it together: another has said that it does. That others are told who waits is no step of its own.
            Event::TimesOut => {
                host.hear(now, other_than(host.id()), complaint(&host));
                host.mail.clear();
                while host.mail.iter().all(|envelope| matches!(envelope.message, Message::Request { .. })) {
                    now = host.core.deadline().expect("a core always waits for something");
                    host.tick(now);
                }
            }
        }
        let step = Rc::new(self.enter(host, now, slanders));
        self.steps.insert((number, event), step.clone());
        step
    }

    /// Takes up a replica as it is now, and what it has written.
    fn enter(&mut self, mut host: SimReplica, now: Instant, slandered: bool) -> Step {
        // Who stands where is for those who catch up; requests are known to whom they shall be known to.
        let mail = std::mem::take(&mut host.mail);
        let is_of_use = |envelope: &Envelope| {
            let is_known = matches!(envelope.message, Message::Status(_) | Message::Request { .. });
            !is_known && !self.byzantine.contains(envelope.to)
        };
        let said: Vec<Envelope> = mail.into_iter().filter(is_of_use).collect();
        let envelopes = said.into_iter().map(|envelope| self.number_of(envelope)).collect();
        let accused = std::mem::take(&mut host.faults).into_iter().map(|fault| fault.peer);
        let blamed = accused.chain(host.core.proofs().map(|(node, ..)| node));
        let slanders = blamed.fold(slandered, |so_far, node| so_far || !self.byzantine.contains(node));
        let executed: Vec<Vote> = host.history.iter().map(value).collect();
        let mut hasher = DefaultHasher::new();
        (host.id(), slanders).hash(&mut hasher);
        host.core.hash_state(&mut hasher);
        executed.iter().for_each(|vote| (vote.slot, vote.digest).hash(&mut hasher));
        let state_hash = hasher.finish();
        let replicas = &mut self.replicas;
        let replica = *self.by_state_hash.entry(state_hash).or_insert_with(|| {
            let chosen = chosen(&host);
            replicas.push(Replica { host, now, executed, chosen, slanders });
            replicas.len() as u32 - 1
        });
        Step { replica, envelopes }
    }

    /// How many replicas, letters and steps there are.
    pub fn counts(&self) -> (usize, usize, usize) {
        (self.replicas.len(), self.envelopes.len(), self.steps.len())
    }
}

/// Somebody else.
fn other_than(id: NodeId) -> NodeId {
    NodeId(if id == NodeId(1) { 2 } else { 1 })
}

/// Of the view that the seat is in, by somebody who stands where it does.
fn complaint(host: &SimReplica) -> Message {
    let executed = host.history.last().map_or(Slot::ZERO, |entry| entry.slot);
    Message::Status(Status { complains: true, ..Status::at(host.core.view(), executed) })
}

/// A value by what it says; its stamp is compared with the rest of it.
fn value(entry: &Entry) -> Vote {
    Vote { slot: entry.slot, digest: digest(entry) }
}

/// What a replica's view began with.
fn chosen(host: &SimReplica) -> Vec<Vote> {
    let Some(new_view) = host.core.new_view() else { return Vec::new() };
    let changes: Vec<&Change> = new_view.changes.iter().collect();
    let choice = choose(&changes, host.core.quorum(), host.core.options().window);
    choice.map(|choice| choice.values).unwrap_or_default()
}

impl Replica {
    /// Who it is.
    pub fn id(&self) -> NodeId {
        self.host.id()
    }
    /// The view that it is in, or leaves its own for.
    pub fn view(&self) -> View {
        self.host.core.view()
    }
    /// Whether a view after the first has begun here.
    pub fn has_begun_anew(&self) -> bool {
        View(0) < self.view() && self.host.core.is_active()
    }
    /// Whether it waits for something that may come too late.
    pub fn may_time_out(&self) -> bool {
        self.host.core.deadline().is_some_and(|at| at < self.now.after(LONG / 2))
    }
    /// Whether the letter speaks of what has not begun here: it is not listened to now, and would be later.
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
            // What is asked for and answered may be of use at another time.
            _ => true,
        }
    }
    /// What it is, in a line.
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
