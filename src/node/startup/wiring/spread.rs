//! [`Spread`] connects the agents of a shard that run on several threads. It adds relays where a *role* (a
//! stage of the pipeline) has several agents, and records the rings that cross threads, so that a writer can
//! wake the reader.

use super::relay::{Classify, Relay};
use crate::startup::placement::Placement;
use quorate_core::base::ring::{Arrivals, Consumer, Producer, ring};
use quorate_replica::agent::NodeAgent;
use quorate_runtime::config::cores::Role;

/// An agent without a role, which runs on the thread of another.
pub struct Helper {
    /// The role beside which it runs.
    pub host: Role,
    /// Whether it feeds that role's agent, and so should run before it.
    pub runs_first: bool,
    pub agent: Box<dyn NodeAgent>,
}

/// A ring between two threads of a shard.
pub(crate) struct CrossThreadRing {
    pub from: usize,
    pub to: usize,
    /// Shows whether values were written to the ring.
    pub arrivals: Arrivals,
}

pub(super) struct Spread {
    pub placement: Placement,
    pub helpers: Vec<Helper>,
    pub crossings: Vec<CrossThreadRing>,
}

impl Spread {
    /// Notes a ring between the first agents of two roles.
    pub fn connect(&mut self, from: Role, to: Role, arrivals: Arrivals) {
        self.cross(self.placement.core_of(from), self.placement.core_of(to), arrivals);
    }

    /// Notes a ring between two threads, given by their index in the shard, unless they are the same thread.
    pub fn cross(&mut self, from: usize, to: usize, arrivals: Arrivals) {
        self.crossings.extend((from != to).then_some(CrossThreadRing { from, to, arrivals }));
    }

    pub fn add(&mut self, host: Role, runs_first: bool, agent: impl NodeAgent + 'static) {
        self.helpers.push(Helper { host, runs_first, agent: Box::new(agent) });
    }

    /// Splits a ring that the agent of `from` writes, and returns a reading end for each agent of the role
    /// `to`.
    pub fn divide<T: Send + 'static>(
        &mut self,
        (from, to): (Role, Role),
        input: Consumer<T>,
        classify: Classify<T>,
    ) -> Vec<Consumer<T>> {
        let (threads, mut ends) = (Vec::from_iter(self.placement.threads_of(to)), vec![input]);
        if 1 < threads.len() {
            let (input, outputs);
            input = ends.remove(0);
            (outputs, ends) = threads.iter().map(|_| ring(input.capacity())).unzip();
            self.add(from, false, Relay::dividing(input, outputs, classify));
        }
        for (thread, end) in threads.into_iter().zip(&ends) {
            self.cross(self.placement.core_of(from), thread, end.arrivals());
        }
        ends
    }

    /// Returns a writing end for each agent of the role `from`, all merged into a ring that the agent of `to`
    /// reads.
    pub fn join<T: Send + 'static>(
        &mut self,
        (from, to): (Role, Role),
        output: Producer<T>,
    ) -> Vec<Producer<T>> {
        let (threads, mut ends) = (Vec::from_iter(self.placement.threads_of(from)), vec![output]);
        if 1 < threads.len() {
            let (output, inputs);
            output = ends.remove(0);
            (ends, inputs) = threads.iter().map(|_| ring(output.capacity())).unzip();
            self.add(to, true, Relay::joining(inputs, output));
        }
        for (thread, end) in threads.into_iter().zip(&ends) {
            self.cross(thread, self.placement.core_of(to), end.arrivals());
        }
        ends
    }
}
