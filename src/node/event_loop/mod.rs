//! The loop of one core: reap, hand out completions, let each agent work once, park when none of them did anything.
//!
//! Completions alone are no reason for another turn: all agents have worked since. So whoever changes a number that an agent before it
//! reads counts that as work.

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

/// How often agents tell their figures.
pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(1);
/// A shorter turn makes no peer time out, with the default timeouts.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// What one core runs, and what it shares with the rest of the node.
pub struct Core {
    /// In the order of the placement.
    pub agents: Vec<Box<dyn NodeAgent>>,
    /// Places of those that have begun already (`ahead`).
    pub begun: Vec<usize>,
    /// Wakes the other cores: those that take from rings or read numbers of this one.
    pub neighbours: Vec<Arc<dyn Doorbell>>,
    /// Tells operators what happens here.
    pub watch: Watch,
    /// 1 once the node ends.
    pub stop: SharedCounter,
}

/// Begins an agent at its place.
pub(super) fn start(
    slot: usize,
    agent: &mut dyn NodeAgent,
    driver: &mut dyn Driver,
) -> Result<(), CoreError> {
    let name = agent.name();
    place::enter_agent(name);
    with_retries(|| agent.start(slot as u8, driver)).map_err(|error| CoreError::Start { agent: name, error })
}

/// Runs until `stop` is set. `started` is called once all agents have begun.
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

/// A core whose agents have begun.
pub(super) struct Running {
    core: Core,
    completions: Vec<Completion>,
    report_at: Instant,
}

impl Running {
    /// Begins all agents that have not begun yet.
    pub(super) fn begin(mut core: Core, driver: &mut dyn Driver) -> Result<Running, CoreError> {
        let begun = &core.begun;
        for (slot, agent) in core.agents.iter_mut().enumerate().filter(|(slot, _)| !begun.contains(slot)) {
            start(slot, agent.as_mut(), driver)?;
        }
        Ok(Running { core, completions: Vec::new(), report_at: Instant::ZERO })
    }

    /// One turn; returns how much was done. Completions of operations that no agent here has asked for are added to `others`.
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

    /// When the next one is due although nothing has come.
    pub(super) fn deadline(&self) -> Instant {
        self.core.agents.iter().filter_map(|a| a.deadline()).fold(self.report_at, Instant::min)
    }
}

/// Lets each agent work once. Returns how much was done.
///
/// The clock is read after agents that did something: most have nothing to do in most turns, and reading it would cost more than they.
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
