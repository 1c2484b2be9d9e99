//! [`Gates`]: holds the commands that wait for the locks of a transaction, and submits them again in the order of their connections. Each group has its own *gate* for this.
//!
//! A store that rejects a write because of a lock also rejects the node's later writes. The group's gate then
//! *closes*, and sends a `Resume` message. Its answer shows that all rejected batches have returned, and
//! tells which connections must wait. Their commands are *parked*, and the others are resubmitted. Once those
//! have run, the gate opens for all but the parked connections, and probes until a lock is free.

use super::{Request, Requester};
use crate::batching::contents::{Contents, Run};
use crate::coordinator::{answer_of, pause_after};
use crate::outcome::{Outcome, Replies};
use bytes::Bytes;
use quorate_core::base::{Body, GroupId, Instant, SortedMap, SortedSet};
use quorate_core::limits::MIB;
use quorate_core::wire::hop::{Demand, Failure};
use quorate_resp::batch::{Frames, write_frame};
use quorate_resp::command::Group;
use quorate_resp::coordination::locks::{self, Locks};
use quorate_resp::coordination::{Id, Message, OPCODE, Scoped, Status, Verb};
use quorate_resp::read;
use quorate_runtime::io::driver::Doorbell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// The bytes of commands that may be parked in one group. Further ones fail with `Overloaded`.
const PARKED_BYTES_MAX: usize = 64 * MIB;
/// A connection that needs more locks asks for the whole group.
const LOCKS_MAX: usize = 4096;
/// The connections that do not fit into a question of this size wait for a later one.
const QUESTION_BYTES_MAX: usize = MIB / 2;

/// What a gate asks its group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    /// Lets the node's batches run again, and asks which connections must wait.
    Resume,
    /// Only asks which connections must wait.
    Probe,
    /// Tells the group that no connection waits any more.
    Release,
}

/// What comes back to a submitter from its matcher. The limits on batches in flight bound the queue.
pub(super) enum Returned {
    Batch(Request),
    Answer(GroupId, Question, Result<Replies, Failure>),
}

/// The matcher's sending end of the channel to the gates.
pub(super) struct Returns {
    sender: Sender<Returned>,
    doorbell: Arc<dyn Doorbell>,
}

impl Returns {
    pub fn send(&self, returned: Returned) {
        // The gates are gone only when the node has stopped.
        _ = self.sender.send(returned);
        self.doorbell.ring();
    }
}

/// A sender whose commands must keep their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Connection {
        front_end: u8,
        index: u32,
    },
    /// The connections of a batch without [`Contents`].
    FrontEnd(u8),
    /// The node itself. Its batches that need no lock, such as a message for subscribers, need not wait for
    /// those that do.
    Node {
        needs_locks: bool,
    },
}

#[derive(Default)]
struct Gate {
    /// The commands of the connections that wait for a lock. Each connection's commands are ordered as
    /// `parked`, `returned`, `held`. A parked connection has no command in flight.
    parked: Vec<Request>,
    /// The batches that the store has rejected, and that wait for the answer to a `Resume`.
    returned: Vec<Request>,
    /// The batches that arrived while the gate was closed.
    held: Vec<Request>,
    is_closed: bool,
    /// The owners of the commands in `parked`.
    waiting: SortedSet<Owner>,
    parked_bytes: usize,
    /// The owners that the last question has listed.
    asked: Vec<Owner>,
    /// When to ask next. `None` while a question is unanswered.
    ask_at: Option<Instant>,
}

pub(super) struct Gates {
    gates: SortedMap<GroupId, Gate>,
    receiver: Receiver<Returned>,
    /// The batches that the submitter must submit before any new one.
    pub ready: VecDeque<Request>,
    /// Outcomes for the matcher to deliver.
    pub finished: Vec<(Requester, Outcome)>,
}

fn body_of(payload: &Demand) -> &Bytes {
    match payload {
        Demand::Write { body, .. } => body.bytes(),
        Demand::Read { body, .. } | Demand::ReadAs { body, .. } => body,
        Demand::Group(_) => unreachable!("a request names its group beside its batch"),
    }
}

/// Whether a batch has messages of transactions, which no lock stops.
pub(super) fn is_message(payload: &Demand) -> bool {
    body_of(payload).first() == Some(&OPCODE)
}

/// Whether a batch must keep its place behind one that waits for a lock.
pub(super) fn is_ordered(payload: &Demand, requester: &Requester) -> bool {
    match payload {
        Demand::Write { .. } => !is_message(payload),
        Demand::ReadAs { mode, .. } if mode.allows_stale() => false,
        _ => {
            let first = Scoped::all(body_of(payload)).next().and_then(|first| first.frame.command());
            matches!(requester, Requester::FrontEnd { .. })
                && first.is_some_and(|first| first.op.group() != Group::Search)
        }
    }
}

/// Converts a read into a batch for the log. That keeps a resubmitted read in order with the writes, and
/// within the locks that the group reserves for the gate.
pub(super) fn logged(payload: Demand, left: Instant) -> Demand {
    match payload {
        Demand::Read { body, .. } | Demand::ReadAs { body, .. } => {
            Demand::Write { sequence: 0, body: Body::new(body), growth: 0, left }
        }
        write => write,
    }
}

fn add_locks(commands: &[u8], out: &mut Vec<u64>) {
    for frame in Frames::new(commands) {
        match frame.command() {
            Some(command) => locks::of_command(command, out),
            None => out.push(locks::WHOLE),
        }
    }
}

impl Request {
    /// Its commands, by owner.
    fn runs(&self) -> Vec<(Owner, &[u8])> {
        let body = &body_of(&self.payload)[..];
        match &self.requester {
            Requester::FrontEnd { front_end, contents: Some(contents), .. } => {
                let owner = |run: &Run| Owner::Connection { front_end: *front_end, index: run.connection };
                contents.runs.iter().map(|run| (owner(run), &body[run.bytes.clone()])).collect()
            }
            Requester::FrontEnd { front_end, .. } => vec![(Owner::FrontEnd(*front_end), body)],
            _ => {
                let mut needed = Vec::new();
                add_locks(body, &mut needed);
                vec![(Owner::Node { needs_locks: !needed.is_empty() }, body)]
            }
        }
    }

    /// The commands of the owners that may go on, and those of the `waiting` ones.
    fn divide(self, waiting: &SortedSet<Owner>) -> (Option<Request>, Option<Request>) {
        let must_wait = Vec::from_iter(self.runs().iter().map(|(owner, _)| waiting.contains(owner)));
        if !must_wait.contains(&true) {
            return (Some(self), None);
        }
        if !must_wait.contains(&false) {
            return (None, Some(self));
        }
        (self.select(|at| !must_wait[at]), self.select(|at| must_wait[at]))
    }

    /// A batch of only some runs, where a run is the consecutive commands of one connection.
    fn select(&self, is_wanted: impl Fn(usize) -> bool) -> Option<Request> {
        let Requester::FrontEnd { front_end, kind, number, contents: Some(ref all), .. } = self.requester
        else {
            return None;
        };
        let mut bytes = Vec::new();
        let mut runs = Vec::new();
        for (_, run) in all.runs.iter().enumerate().filter(|(at, _)| is_wanted(*at)) {
            runs.push(Run { bytes: bytes.len()..bytes.len() + run.bytes.len(), ..run.clone() });
            bytes.extend_from_slice(&body_of(&self.payload)[run.bytes.clone()]);
        }
        let payload = match self.payload {
            Demand::Write { left, .. } => {
                Demand::Write { sequence: 0, body: Body::new(bytes.into()), growth: 0, left }
            }
            Demand::ReadAs { mode, .. } => Demand::read(0, bytes.into(), mode),
            _ => Demand::Read { id: 0, body: bytes.into() },
        };
        let contents = Some(Box::new(Contents { runs, commands: Vec::new() }));
        let requester = Requester::FrontEnd { front_end, kind, number, contents, is_part: true };
        Some(Request { group: self.group, payload, requester })
    }
}

impl Gate {
    fn requests(&self) -> impl Iterator<Item = &Request> {
        self.parked.iter().chain(&self.returned).chain(&self.held)
    }

    /// When the command that has waited longest left its front end.
    fn since(&self, now: Instant) -> Instant {
        let left =
            |request: &Request| if let Demand::Write { left, .. } = request.payload { left } else { now };
        self.requests().map(left).fold(now, Instant::min)
    }

    /// Parks the commands of the waiting connections, and returns the others.
    fn sift(
        &mut self,
        request: Request,
        now: Instant,
        finished: &mut Vec<(Requester, Outcome)>,
    ) -> Option<Request> {
        let (free, waiting) = request.divide(&self.waiting);
        let Some(Request { group, payload, requester }) = waiting else { return free };
        if PARKED_BYTES_MAX < self.parked_bytes {
            finished.push((requester, Outcome::Failed(Failure::Overloaded)));
            return free;
        }
        if let Requester::FrontEnd { front_end, kind, number, .. } = requester {
            let whole = Requester::FrontEnd { front_end, kind, number, contents: None, is_part: false };
            finished.push((whole, Outcome::DELAYED));
        }
        self.parked_bytes += body_of(&payload).len();
        self.parked.push(Request { group, payload: logged(payload, now), requester });
        free
    }

    /// The body of a question: the locks of each owner.
    fn list_owners(&mut self) -> Vec<u8> {
        let mut needed = SortedMap::<Owner, Vec<u64>>::new();
        for (owner, commands) in self.requests().flat_map(Request::runs) {
            let needed = needed.entry(owner).or_default();
            if needed.len() <= LOCKS_MAX {
                add_locks(commands, needed);
            }
        }
        self.asked.clear();
        self.waiting.retain(|owner| needed.contains_key(owner));
        let mut body = Vec::new();
        for (owner, needed) in needed {
            let needed = Locks::new(if needed.len() <= LOCKS_MAX { needed } else { vec![locks::WHOLE] });
            if body.len() < QUESTION_BYTES_MAX {
                write_frame(&mut body, 0, 0, std::iter::once(&needed.encode()[..]));
                self.asked.push(owner);
            }
        }
        body
    }

    /// The owners that must wait, by the items of an answer.
    fn blocked(&self, items: &[u8]) -> SortedSet<Owner> {
        let verdicts = read::bulk(items).unwrap_or_default();
        let listed = self.asked.iter().zip(verdicts).filter(|(_, verdict)| **verdict != 0);
        let unlisted = self.waiting.iter().filter(|owner| self.asked.binary_search(owner).is_err());
        listed.map(|(owner, _)| owner).chain(unlisted).copied().collect()
    }
}

impl Gates {
    /// `doorbell` wakes the thread that runs the gates.
    pub fn new(doorbell: Arc<dyn Doorbell>) -> (Gates, Returns) {
        let (sender, receiver) = channel();
        let gates = Gates { gates: SortedMap::new(), receiver, ready: VecDeque::new(), finished: Vec::new() };
        (gates, Returns { sender, doorbell })
    }

    /// Returns those commands of a new batch that need not wait.
    #[inline]
    pub fn pass(&mut self, request: Request, now: Instant) -> Option<Request> {
        let Some(gate) = self.gates.get_mut(&request.group) else { return Some(request) };
        if !is_ordered(&request.payload, &request.requester) {
            return Some(request);
        }
        if gate.is_closed {
            gate.held.push(request);
            return None;
        }
        gate.sift(request, now, &mut self.finished)
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.gates.values().filter_map(|gate| gate.ask_at).min()
    }

    /// Processes the returned batches and the answers to questions, and asks the questions that are due.
    pub fn work(&mut self, now: Instant) {
        while let Ok(returned) = self.receiver.try_recv() {
            match returned {
                Returned::Batch(Request { group, payload, requester }) => {
                    let request = Request { group, payload: logged(payload, now), requester };
                    self.close(group, now).returned.push(request)
                }
                Returned::Answer(group, question, result) => {
                    let Some(gate) = self.gates.remove(&group) else { continue };
                    match answer_of(result) {
                        Ok((status, items)) => self.follow(group, gate, question, status, &items, now),
                        Err(why) => self.fail(gate, why),
                    }
                }
            }
        }
        for (group, gate) in self.gates.iter_mut() {
            if gate.ask_at.take_if(|at| *at <= now).is_some() {
                let question = if gate.is_closed { Question::Resume } else { Question::Probe };
                self.ready.push_back(ask(*group, gate, question, now));
            }
        }
    }

    fn close(&mut self, group: GroupId, now: Instant) -> &mut Gate {
        let gate = self.gates.entry(group).or_insert_with(|| Gate { ask_at: Some(now), ..Gate::default() });
        if !gate.is_closed {
            gate.is_closed = true;
            // Batches that the gate has released may still be in `ready` because a ring was full. Take them
            // back.
            let is_held = |it: &Request| it.group == group && is_ordered(&it.payload, &it.requester);
            let (held, others): (VecDeque<_>, _) = self.ready.drain(..).partition(is_held);
            gate.held = held.into();
            self.ready = others;
            if gate.ask_at.is_some() {
                gate.ask_at = Some(now);
            }
        }
        gate
    }

    /// Acts on the answer to a question. After a `Resume`, or a `Probe` that has freed a connection, it
    /// resubmits the commands that need not wait. After any other `Probe` it opens the gate, and after a
    /// `Release` it removes the gate. If further batches were rejected meanwhile, it asks again at once.
    fn follow(
        &mut self,
        group: GroupId,
        mut gate: Gate,
        question: Question,
        status: Status,
        items: &[u8],
        now: Instant,
    ) {
        let mut blocked = gate.blocked(items);
        let pause = pause_after(now.since(gate.since(now)));
        if question != Question::Resume {
            // A connection can begin to wait only at a `Resume`, because only then have all its reads
            // returned.
            blocked.retain(|owner| gate.waiting.contains(owner));
        }
        let is_unchanged = !blocked.is_empty() && blocked.len() == gate.waiting.len();
        match question {
            Question::Resume if status != Status::Ok => gate.ask_at = Some(now.after(pause)),
            Question::Resume => {
                let held = std::mem::take(&mut gate.held);
                gate.parked.extend(gate.returned.drain(..).chain(held));
                self.resubmit(group, &mut gate, blocked, now);
            }
            _ if !gate.returned.is_empty() => gate.ask_at = Some(now),
            Question::Probe if !is_unchanged => self.resubmit(group, &mut gate, blocked, now),
            Question::Probe | Question::Release => {
                for request in std::mem::take(&mut gate.held) {
                    self.ready.extend(gate.sift(request, now, &mut self.finished));
                }
                if question == Question::Release {
                    return;
                }
                gate.is_closed = false;
                gate.ask_at = Some(now.after(pause));
            }
        }
        self.gates.insert(group, gate);
    }

    /// Submits the parked commands of all but the `blocked` owners, and then a question whose answer shows
    /// that they have run or have returned.
    fn resubmit(&mut self, group: GroupId, gate: &mut Gate, blocked: SortedSet<Owner>, now: Instant) {
        gate.waiting = blocked;
        gate.parked_bytes = 0;
        gate.is_closed = true;
        for Request { group, payload, requester } in std::mem::take(&mut gate.parked) {
            let request = Request { group, payload: logged(payload, now), requester };
            self.ready.extend(gate.sift(request, now, &mut self.finished));
        }
        let question = if gate.waiting.is_empty() { Question::Release } else { Question::Probe };
        self.ready.push_back(ask(group, gate, question, now));
    }

    /// Fails all commands of a gate whose question has failed.
    fn fail(&mut self, gate: Gate, why: Failure) {
        // The question may have taken effect, but these commands have not.
        let why =
            if matches!(why, Failure::Indeterminate | Failure::Unverified) { Failure::NoLeader } else { why };
        let all = [gate.parked, gate.returned, gate.held].into_iter().flatten();
        self.finished.extend(all.map(|request| (request.requester, Outcome::Failed(why))));
    }
}

fn ask(group: GroupId, gate: &mut Gate, question: Question, now: Instant) -> Request {
    let body = &gate.list_owners();
    let waited_ms = now.since(gate.since(now)).as_millis() as u64;
    let verb = if question == Question::Release { Verb::Release } else { Verb::Resume };
    let number = u32::from(question == Question::Probe);
    let message =
        Message { number, extra: &waited_ms.to_le_bytes(), body, ..Message::new(verb, Id::default()) };
    let payload =
        Demand::Write { sequence: 0, body: Body::new(message.encode().into()), growth: 0, left: now };
    Request { group, payload, requester: Requester::Gate(group, question) }
}
