//! The agent interface. An *agent* is one stage of a node's pipeline. In each *turn* it reads its input
//! rings, does a bounded amount of work, and reports how much it did.
//!
//! `node::placement` decides which agents share a thread. In each turn, the thread reaps I/O completions and
//! passes each to its agent, runs every agent once in pipeline order, and parks if no work was done.

use super::{Completion, Driver};
use quorate_core::base::Instant;
use std::time::Duration;

/// How long to wait before retrying a full ring, because its consumer may not wake the producer.
pub const FULL_PAUSE: Duration = Duration::from_millis(1);

/// One stage of the pipeline, run by some thread.
pub trait Agent: Send {
    /// Returns the agent's name, for logs and metrics.
    fn name(&self) -> &'static str;
    /// Called once, on the agent's own thread, before anything else. `slot` is the agent's index on that
    /// thread, which it must use as the `Token::agent` of its operations.
    fn start(&mut self, _slot: u8, _driver: &mut dyn Driver) -> std::io::Result<()> {
        Ok(())
    }
    /// Receives the completion of one of this agent's operations. Heavy work belongs in `work`. An agent that
    /// submits operations must override this.
    fn complete(&mut self, completion: Completion, _driver: &mut dyn Driver) {
        unreachable!("{} submits nothing, but got a completion for {:?}", self.name(), completion.token);
    }
    /// Runs one bounded turn, and returns how much was done. 0 lets the thread sleep. Changing a shared
    /// counter counts as work if an agent earlier in the pipeline reads it.
    fn work(&mut self, driver: &mut dyn Driver) -> usize;
    /// When the agent must run again even without input.
    fn deadline(&self) -> Option<Instant>;
    /// Tells the agent that this thread's last turn, which ended at `now`, took as long as `pause`.
    fn resume(&mut self, _now: Instant, _pause: Duration) {}
    /// The reason why this agent cannot continue, with the remedy, if it has failed. The thread prints it and
    /// ends the process with exit code 6.
    fn failure(&self) -> Option<String> {
        None
    }
    /// Takes the warnings that the agent wants logged. Called once a second.
    fn take_warnings(&mut self) -> Vec<String> {
        Vec::new()
    }
}
