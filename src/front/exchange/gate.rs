//! [`Gates`]: holds a group's batches back while one of them waits for the locks of a transaction, and then submits them again in order.
//!
//! A store that turns a write away also turns away the node's later ones, until a `Resume` succeeds. The answer to that message therefore
//! shows that all of them are back. New transactions wait from then until the `Release` that follows the batches.

use super::Requester;
use crate::coordinator::{answer_of, pause_after};
use crate::shared::caller::Replies;
use quorate_core::base::{Body, GroupId, Instant, SortedMap};
use quorate_core::wire::hop::{Demand, Failure};
use quorate_resp::command::Group;
use quorate_resp::coordination::{Id, Message, OPCODE, Scoped, Status, Verb};
use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, Sender, channel};

/// What comes back to a dispatcher from its collector. The limits on batches in flight bound the queue.
pub(super) enum Returned {
    Batch(Demand, Requester),
    Answer(Verb, Result<Replies, Failure>),
}

struct Gate {
    /// The batches that the store has turned away, and those that have come since.
    returned: Vec<(Demand, Requester)>,
    held: Vec<(Demand, Requester)>,
    since: Instant,
    /// When to send the next `Resume`. `None` while a message is unanswered.
    resume_at: Option<Instant>,
}

pub(super) struct Gates {
    closed: SortedMap<GroupId, Gate>,
    pub sender: Sender<(GroupId, Returned)>,
    receiver: Receiver<(GroupId, Returned)>,
    /// What the dispatcher must submit before anything else.
    pub ready: VecDeque<(GroupId, Demand, Requester)>,
    pub failed: Vec<(Requester, Failure)>,
}

/// Whether a batch must keep its place behind one that waits for a lock.
pub(super) fn is_ordered(demand: &Demand, requester: &Requester) -> bool {
    match demand {
        Demand::Write { body, .. } => body.bytes().first() != Some(&OPCODE),
        Demand::ReadAs { mode, .. } if mode.allows_stale() => false,
        Demand::Read { body, .. } | Demand::ReadAs { body, .. } => {
            let first = Scoped::all(body).next().and_then(|first| first.frame.command());
            matches!(requester, Requester::Front { .. })
                && first.is_some_and(|first| first.op.group() != Group::Search)
        }
        Demand::Group(_) => false,
    }
}

/// A read goes through the log the second time, so that it runs before the `Release`.
fn logged(demand: Demand, left: Instant) -> Demand {
    match demand {
        Demand::Read { body, .. } | Demand::ReadAs { body, .. } => {
            Demand::Write { sequence: 0, body: Body::new(body), growth: 0, left }
        }
        write => write,
    }
}

impl Gates {
    pub fn new() -> Gates {
        let (sender, receiver) = channel();
        Gates { closed: SortedMap::new(), sender, receiver, ready: VecDeque::new(), failed: Vec::new() }
    }

    /// Returns a new batch unless it must wait.
    #[inline]
    pub fn pass(
        &mut self,
        group: GroupId,
        demand: Demand,
        requester: Requester,
    ) -> Option<(Demand, Requester)> {
        match self.closed.get_mut(&group) {
            Some(gate) if is_ordered(&demand, &requester) => gate.held.push((demand, requester)),
            _ => return Some((demand, requester)),
        }
        None
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.closed.values().filter_map(|gate| gate.resume_at).min()
    }

    /// Takes what has come back.
    pub fn work(&mut self, now: Instant) {
        while let Ok((group, returned)) = self.receiver.try_recv() {
            match returned {
                Returned::Batch(demand, requester) => {
                    self.close(group, now).returned.push((logged(demand, now), requester))
                }
                Returned::Answer(verb, result) => {
                    self.follow(group, (verb, answer_of(result).map(|(status, _)| status)), now)
                }
            }
        }
        let due = self
            .closed
            .iter_mut()
            .filter_map(|(group, gate)| gate.resume_at.take_if(|at| *at <= now).map(|_| *group));
        due.collect::<Vec<_>>().into_iter().for_each(|group| self.send(group, Verb::Resume, now));
    }

    fn close(&mut self, group: GroupId, now: Instant) -> &mut Gate {
        self.closed.entry(group).or_insert_with(|| {
            // A full ring may have kept batches here that the last gate has let go.
            let is_held =
                |(other, demand, requester): &(_, _, _)| *other == group && is_ordered(demand, requester);
            let (held, others): (VecDeque<_>, _) = self.ready.drain(..).partition(is_held);
            self.ready = others;
            let held = held.into_iter().map(|(_, demand, requester)| (demand, requester)).collect();
            Gate { returned: Vec::new(), held, since: now, resume_at: Some(now) }
        })
    }

    fn follow(&mut self, group: GroupId, answer: (Verb, Result<Status, Failure>), now: Instant) {
        let Some(mut gate) = self.closed.remove(&group) else { return };
        let for_group = |(demand, requester)| (group, demand, requester);
        match answer {
            (Verb::Release, Ok(_)) if gate.returned.is_empty() => {
                return self.ready.extend(gate.held.into_iter().map(for_group));
            }
            (Verb::Resume, Ok(Status::Ok)) => {
                let writes = gate.held.extract_if(.., |(demand, _)| matches!(demand, Demand::Write { .. }));
                self.ready.extend(gate.returned.drain(..).chain(writes).map(for_group));
                self.send(group, Verb::Release, now);
            }
            (_, Ok(_)) => gate.resume_at = Some(now.after(pause_after(now.since(gate.since)))),
            (_, Err(why)) => {
                let why = if matches!(why, Failure::Indeterminate | Failure::Unverified) {
                    Failure::NoLeader
                } else {
                    why
                };
                return self.failed.extend(
                    gate.returned.into_iter().chain(gate.held).map(|(_, requester)| (requester, why)),
                );
            }
        }
        self.closed.insert(group, gate);
    }

    fn send(&mut self, group: GroupId, verb: Verb, left: Instant) {
        let (body, sender) =
            (Body::new(Message::new(verb, Id::default()).encode().into()), self.sender.clone());
        let callback = Box::new(move |result| _ = sender.send((group, Returned::Answer(verb, result))));
        self.ready.push_back((
            group,
            Demand::Write { sequence: 0, body, growth: 0, left },
            Requester::Call(callback),
        ));
    }
}
