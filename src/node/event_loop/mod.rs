//! The event loop of one data-plane thread, which is called a *core* here. Each turn reaps I/O completions,
//! delivers them to the agents, and lets each agent work once. The thread parks when no agent did any work.
//!
//! Completions alone do not cause another turn, because all agents have worked since they were delivered. So
//! an agent must report work if it changes a shared counter that an earlier agent reads.

pub(crate) mod clock_warning;
pub(crate) mod reporting;
pub(crate) mod shard_reporting;
pub(crate) mod wakeups;

use quorate_core::base::{Instant, SharedCounter, place};
use quorate_replica::agent::NodeAgent;
use quorate_replica::error::CoreError;
use quorate_runtime::io::bind_retry::with_retries;
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::{Completion, Driver, clock};
use reporting::Watch;
use std::sync::Arc;
use std::time::Duration;

/// How often agents report their metrics.
pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(1);
/// A turn of at least this length is reported to the agents as a pause. With the default timeouts, a shorter
/// turn makes no peer time out.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// The agents of one thread, and the state that the thread shares with the rest of the node.
pub struct Core {
    /// In the order of the placement.
    pub agents: Vec<Box<dyn NodeAgent>>,
    /// The indexes of the agents that are already running, because they were started during recovery
    /// (`early_agents`).
    pub begun: Vec<usize>,
    /// Wake the other threads that read this thread's rings or shared counters.
    pub neighbours: Vec<Arc<dyn Doorbell>>,
    /// Publishes this thread's metrics, events and heartbeats.
    pub watch: Watch,
    /// Set to 1 to stop the loop.
    pub stop: SharedCounter,
}

/// Starts an agent. `slot` is its index on the thread.
pub(super) fn start(
    slot: usize,
    agent: &mut dyn NodeAgent,
    driver: &mut dyn Driver,
) -> Result<(), CoreError> {
    let name = agent.name();
    place::enter_agent(name);
    with_retries(|| agent.start(slot as u8, driver)).map_err(|error| CoreError::Start { agent: name, error })
}

/// Runs until `stop` is set. Calls `started` once all agents have started.
pub(crate) fn run(core: Core, driver: &mut dyn Driver, started: impl FnOnce()) -> Result<(), CoreError> {
    let mut running = Running::begin(core, driver)?;
    started();
    while running.core.stop.get() == 0 {
        let done = running.turn(driver, &mut Vec::new());
        if let Some((agent, why)) = running.core.agents.iter().find_map(|a| Some((a.name(), a.failure()?))) {
            return Err(CoreError::Failed { agent, why });
        }
        if done == 0 {
            driver.park(Some(running.deadline()));
        }
    }
    Ok(())
}

/// A core whose agents have started.
pub(super) struct Running {
    core: Core,
    completions: Vec<Completion>,
    report_at: Instant,
}

impl Running {
    /// Starts all agents that were not started early.
    pub(super) fn begin(mut core: Core, driver: &mut dyn Driver) -> Result<Running, CoreError> {
        let begun = &core.begun;
        for (slot, agent) in core.agents.iter_mut().enumerate().filter(|(slot, _)| !begun.contains(slot)) {
            start(slot, agent.as_mut(), driver)?;
        }
        Ok(Running { core, completions: Vec::new(), report_at: Instant::ZERO })
    }

    /// Runs one turn, and returns the amount of work done. Completions that belong to no agent of this core
    /// are added to `others`.
    pub(super) fn turn(&mut self, driver: &mut dyn Driver, others: &mut Vec<Completion>) -> usize {
        let core = &mut self.core;
        driver.reap(&mut self.completions);
        let has_completed = !self.completions.is_empty();
        for completion in self.completions.drain(..) {
            match core.agents.get_mut(usize::from(completion.token.agent)) {
                Some(agent) => {
                    place::enter_agent(agent.name());
                    agent.complete(completion, driver);
                }
                None => others.push(completion),
            }
        }
        let done = work(core, driver);
        core.watch.beat();
        if self.report_at <= driver.now() {
            self.report_at = driver.now().after(REPORT_EVERY);
            for warning in core.agents.iter_mut().flat_map(|agent| agent.take_warnings()) {
                core.watch.warn(warning);
            }
            core.watch.report(&core.agents, driver);
        }
        if 0 < done || has_completed {
            core.watch.look();
            for doorbell in &core.neighbours {
                doorbell.ring();
            }
        }
        done
    }

    /// The time at which the next turn is due, even without any input.
    pub(super) fn deadline(&self) -> Instant {
        self.core.agents.iter().filter_map(|a| a.deadline()).fold(self.report_at, Instant::min)
    }
}

/// Lets each agent work once. Returns the amount of work done.
///
/// The clock is read only after an agent that did work. Most agents are idle in most turns, and reading the
/// clock would cost more than their call.
fn work(core: &mut Core, driver: &mut dyn Driver) -> usize {
    let start = clock::monotonic();
    let mut done = 0;
    let mut begun = start;
    for (index, agent) in core.agents.iter_mut().enumerate() {
        place::enter_agent(agent.name());
        let worked = agent.work(driver);
        if 0 < worked {
            let ended = clock::monotonic();
            core.watch.turn(index, ended.since(begun));
            begun = ended;
        }
        done += worked;
    }
    if start.after(PAUSE_MIN) <= begun {
        for agent in &mut core.agents {
            agent.resume(begun, begun.since(start));
        }
    }
    done
}
