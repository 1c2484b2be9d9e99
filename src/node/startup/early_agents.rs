//! Runs the agents that need no stored state while the node is still recovering. A client that connects early
//! then finds an open port and gets `-LOADING`, which Redis clients know to retry.

use crate::event_loop::{Core, start};
use crossbeam::channel::{Receiver, TryRecvError};
use quorate_core::base::Arrange;
use quorate_core::base::place;
use quorate_replica::agent::NodeAgent;
use quorate_replica::error::CoreError;
use quorate_runtime::io::{Completion, Driver};

/// An agent that starts early, with its index on its thread.
pub(crate) type EarlyAgent = (usize, Box<dyn NodeAgent>);

/// Runs the early agents until the thread's other agents arrive on `whole`, and returns the `Core` with all
/// of them. Returns `None` if the node stops first. In both cases the main thread must ring this driver's
/// doorbell.
pub(crate) fn run(
    mut agents: Vec<EarlyAgent>,
    whole: &Receiver<Core>,
    driver: &mut dyn Driver,
) -> Result<Option<Core>, CoreError> {
    for (slot, agent) in &mut agents {
        start(*slot, agent.as_mut(), driver)?;
    }
    let mut completions: Vec<Completion> = Vec::new();
    loop {
        match whole.try_recv() {
            Ok(core) => return Ok(Some(merge(core, agents))),
            Err(TryRecvError::Disconnected) => return Ok(None),
            Err(TryRecvError::Empty) => {}
        }
        driver.reap(&mut completions);
        let mut done = completions.len();
        for completion in completions.drain(..) {
            let of_it = |(slot, _): &&mut EarlyAgent| *slot == usize::from(completion.token.agent);
            let (_, agent) = agents.iter_mut().find(of_it).expect("only these have asked for anything");
            place::enter_agent(agent.name());
            agent.complete(completion, driver);
        }
        for (_, agent) in &mut agents {
            place::enter_agent(agent.name());
            done += agent.work(driver);
            if let Some(why) = agent.failure() {
                return Err(CoreError::Failed { agent: agent.name(), why });
            }
        }
        if done == 0 {
            driver.park(agents.iter().filter_map(|(_, agent)| agent.deadline()).min());
        }
    }
}

/// Inserts the early agents into the core. They keep their indexes, because their operations in flight are
/// identified by them.
fn merge(mut core: Core, mut agents: Vec<EarlyAgent>) -> Core {
    agents.arrange_by_key(|(slot, _)| *slot);
    for (slot, agent) in agents {
        core.agents.insert(slot, agent);
        core.begun.push(slot);
    }
    core
}
