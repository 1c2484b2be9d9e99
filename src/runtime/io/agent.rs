//! The agent interface. An agent reads its input rings, does one bounded turn of work, and reports how much
//! it did.
//!
//! `node::placement` decides which agents share a core. In each turn, a core reaps completions and passes
//! each to its agent, runs every agent once in wiring order, and parks if no work was done.

use super::{Completion, Driver};
use quorate_core::base::Instant;
use std::time::Duration;

/// How long to wait when a ring is full: whoever drains it need not wake us.
pub const FULL_PAUSE: Duration = Duration::from_millis(1);

/// A role on some core.
pub trait Agent: Send {
    /// Returns the agent's name, for logs and metrics.
    fn name(&self) -> &'static str;
    /// Called once, on the agent's own thread, before anything else. `slot` is the `Token::agent` to submit with.
    fn start(&mut self, _slot: u8, _driver: &mut dyn Driver) -> std::io::Result<()> {
        Ok(())
    }
    /// An operation of this agent has completed. Take it in; heavy work belongs into `work`. Whoever submits operations says this anew.
    fn complete(&mut self, completion: Completion, _driver: &mut dyn Driver) {
        unreachable!("{} submits nothing, and was told of {:?}", self.name(), completion.token);
    }
    /// One bounded turn. Returns how much was done; 0 lets the core sleep. A number that was changed counts when an agent that works
    /// before this one reads it.
    fn work(&mut self, driver: &mut dyn Driver) -> usize;
    /// When to be called although nothing has come.
    fn deadline(&self) -> Option<Instant>;
    /// The agents of this thread took a long time, `pause`, for the turn that ended at `now`.
    fn resume(&mut self, _now: Instant, _pause: Duration) {}
    /// Why this agent cannot go on, with the cure, once it cannot: the core prints it and ends the process with exit code 6.
    fn failure(&self) -> Option<String> {
        None
    }
    /// Takes the warnings that the agent wants logged. Called once a second.
    fn take_warnings(&mut self) -> Vec<String> {
        Vec::new()
    }
}
