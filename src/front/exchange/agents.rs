//! A shard's side of the exchange as two agents, for a shard with several front ends.

use super::{Matcher, Submitter};
use quorate_core::base::Instant;
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::wire::hop::{Answer, Demand};
use quorate_runtime::io::{Agent, Driver};
use quorate_runtime::meter::{Metered, Report};

/// The agent that runs a shard's submitter. It runs before the replica, on the replica's thread.
pub struct Dispatch {
    /// Takes the batches of all front ends.
    pub submitter: Submitter,
    /// To the replica.
    pub requests: Producer<Demand>,
}

/// The agent that runs a shard's matcher. It runs after the store, on the store's thread.
pub struct Collect {
    /// Returns the answers to all front ends.
    pub matcher: Matcher,
    /// From the store, and from the replica.
    pub answers: [Consumer<Answer>; 2],
}

impl Agent for Dispatch {
    fn name(&self) -> &'static str {
        "dispatch"
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        self.submitter.work(driver.now(), &mut Default::default(), &mut self.requests)
    }
    fn deadline(&self) -> Option<Instant> {
        self.submitter.deadline()
    }
}

impl Metered for Dispatch {
    fn report(&self, _: &mut dyn Report) {}
}

impl Agent for Collect {
    fn name(&self) -> &'static str {
        "collect"
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        self.matcher.work(driver.now(), &mut self.answers)
    }
    fn deadline(&self) -> Option<Instant> {
        self.matcher.deadline()
    }
}

impl Metered for Collect {
    fn report(&self, to: &mut dyn Report) {
        self.matcher.report(to);
    }
}
