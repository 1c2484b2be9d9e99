//! Operators create and drop classes with the production [`Procedure`], through any correct node. After a failure they repeat the request.

use super::world::{Event, World};
use crate::coverage::Reached;
use crate::violation::fail;
use quorate_core::base::GroupId;
use quorate_core::catalog::ClassState;
use quorate_core::catalog::change::{Change, ChangeError, Cluster, Request};
use quorate_core::wire::hop::Failure;
use quorate_front::shared::caller::Replies;
use quorate_store::routing::{Outcome, Procedure, ProcedureError};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// A valid change fails only because a group is unavailable, because of other changes, or because its prefix has keys.
const CHANGES_COMPLETE: &str = "changes of the catalog complete";
/// An operator repeats a failed request within this time.
const RETRY_US: u64 = 200_000;

type CallResult = (GroupId, Result<Replies, Failure>);

/// One run of the procedure, at one node.
struct Attempt {
    node: usize,
    life: u64,
    procedure: Procedure,
    results: (Sender<CallResult>, Receiver<CallResult>),
}

#[derive(Default)]
pub(super) struct Operator {
    /// The request that it repeats until it is granted or refused.
    request: Option<Request>,
    attempt: Option<Attempt>,
    /// The name and prefix of the class that it has asked for, until that is dropped.
    class: Option<(String, String)>,
    /// Clients begin to use the class's prefix after this many more replies to the operator.
    replies_until_use: Option<u64>,
}

impl Operator {
    pub fn is_busy(&self) -> bool {
        self.request.is_some()
    }
}

impl World {
    fn operator(&mut self, index: usize) -> &mut Operator {
        &mut self.groups.as_mut().expect("only a run with groups has operators").operators[index]
    }

    /// An operator's pause has ended.
    pub(super) fn operate(&mut self, index: usize) {
        if self.operator(index).request.is_none() {
            self.operator(index).request = self.next_request(index);
        }
        let node = self.any_trusted();
        let is_up = self.nodes[node].life.is_some();
        let Some(request) = self.operator(index).request.clone().filter(|_| is_up) else {
            return self.plan_within(RETRY_US, Event::Operator { index });
        };
        self.say_of(node, format_args!("operator {index} requests {request:?}"));
        let (genesis, keys, operator) = self.common.authority();
        let cluster = Cluster { keys, ..Cluster::of(genesis.default_class()) };
        let change = Change::new(request, cluster).expect("a drawn request is valid");
        let procedure =
            Procedure::change(change, Arc::new(genesis)).signed_by(operator).dealing_from([5; 32]);
        let life = self.nodes[node].lives;
        self.operator(index).attempt = Some(Attempt { node, life, procedure, results: channel() });
        self.continue_attempt(index);
    }

    fn next_request(&mut self, index: usize) -> Option<Request> {
        let groups = self.groups.as_mut()?;
        // A version whose publication timed out may commit after the operator has been refused.
        let is_owned = |name: &str| {
            groups.operators.iter().any(|other| other.request.as_ref().is_some_and(|r| r.name() == name))
        };
        let orphan = groups
            .catalog
            .classes
            .iter()
            .find(|class| class.state != ClassState::Active && !is_owned(&class.name));
        if let Some(orphan) = orphan {
            return Some(Request::Drop(orphan.name.clone()));
        }
        if self.is_healing {
            return None;
        }
        if let Some((name, prefix)) = groups.operators[index].class.take() {
            self.account.retire(&prefix, self.now);
            groups.dropped_prefixes.push(prefix);
            return Some(Request::Drop(name));
        }
        let mix = self.swarm.groups.as_ref()?;
        let parents = mix.busy_prefixes();
        let prefix = format!(
            "{}n{}:",
            parents[self.prng.below(parents.len() as u64) as usize],
            groups.new_prefixes.len()
        );
        let definition = mix.draw_class(&mut self.prng, self.nodes.len(), &prefix);
        groups.new_prefixes.push(prefix.clone());
        let operator = &mut groups.operators[index];
        operator.class = Some((definition.name.clone(), prefix));
        operator.replies_until_use = Some(1 + self.prng.below(8));
        Some(Request::Create(definition))
    }

    /// Gives the operators at `node` their replies, or tells them that it has crashed.
    pub(super) fn continue_attempts(&mut self, node: usize) {
        for index in 0..self.groups.as_ref().map_or(0, |groups| groups.operators.len()) {
            if self.operator(index).attempt.as_ref().is_some_and(|attempt| attempt.node == node) {
                self.continue_attempt(index);
            }
        }
    }

    fn continue_attempt(&mut self, index: usize) {
        let Some(mut attempt) = self.operator(index).attempt.take() else { return };
        let Attempt { node, life, .. } = attempt;
        let Some(caller) = self.nodes[node].life.as_ref().map(|running| running.caller.clone()) else {
            return self.plan_within(RETRY_US, Event::Operator { index });
        };
        while let Ok((group, result)) = attempt.results.1.try_recv() {
            attempt
                .procedure
                .reply(group, result.as_ref().map(|replies| &replies.bytes[..]).map_err(|why| *why));
            self.use_prefix_after(index, 1);
        }
        while let Some(call) = attempt.procedure.next_call() {
            let results = attempt.results.0.clone();
            caller.call(call.group, call.batch, call.is_write, move |result| {
                drop(results.send((call.group, result)))
            });
            self.plan_within(100, Event::GoOn { node, life });
        }
        match attempt.procedure.outcome() {
            None => self.operator(index).attempt = Some(attempt),
            Some(outcome) => {
                self.say_of(
                    node,
                    format_args!(
                        "operator {index} gets {:?}",
                        outcome.as_ref().map(|done| done.catalog.version)
                    ),
                );
                self.end_attempt(index, outcome);
            }
        }
    }

    /// Lets clients write under the new prefix at any step of its creation.
    fn use_prefix_after(&mut self, index: usize, replies: u64) {
        let operator = self.operator(index);
        operator.replies_until_use = operator.replies_until_use.map(|left| left.saturating_sub(replies));
        if operator.replies_until_use.take_if(|left| *left == 0).is_some()
            && let Some((_, prefix)) = operator.class.clone()
        {
            self.account.use_prefix(index, &prefix);
        }
    }

    fn end_attempt(&mut self, index: usize, outcome: &Result<Outcome, ProcedureError>) {
        let request = self.operator(index).request.take().expect("an attempt has a request");
        let mut pause_us = self.swarm.groups.as_ref().map_or(0, |mix| mix.pause_us);
        match (&request, outcome) {
            (Request::Create(_), Ok(_)) => {
                self.coverage.saw(Reached::GroupCreated);
                self.use_prefix_after(index, u64::MAX);
            }
            (Request::Drop(_), Ok(_)) => self.coverage.saw(Reached::GroupDropped),
            (Request::Create(_), Err(ProcedureError::Refused(ChangeError::KeysExist { .. }))) => {
                self.operator(index).class = None
            }
            // An earlier attempt has succeeded without saying so.
            (Request::Drop(_), Err(ProcedureError::Refused(ChangeError::NoSuchClass(_)))) => {}
            (
                _,
                Err(ProcedureError::Unavailable { .. } | ProcedureError::Refused(ChangeError::Contended)),
            ) => {
                pause_us = RETRY_US;
                // Sometimes it gives up a creation, and drops whatever that has left.
                let gives_up =
                    matches!(request, Request::Create(_)) && !self.is_healing && self.prng.chance(1, 8);
                self.operator(index).request =
                    if gives_up { self.next_request(index) } else { Some(request) };
            }
            (_, Err(_)) if self.checks.lenient => {}
            (_, Err(error)) => fail(CHANGES_COMPLETE, format_args!("{request:?}: {error}")),
        }
        self.plan_within(pause_us, Event::Operator { index });
    }
}

#[cfg(test)]
mod tests {
    use super::super::groups::tests::calm;
    use super::*;
    use crate::violation::violates;

    #[test]
    fn a_valid_change_that_is_refused_is_a_violation() {
        let mut world = World::new(1, calm(3));
        world.operator(0).request = Some(Request::Drop("a-".into()));
        violates("changes of the catalog complete", || world.end_attempt(0, &Err(ProcedureError::Unsigned)));
    }
}
