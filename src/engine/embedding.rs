//! Builds the [`Embedding`]: the agents that an engine puts into a node in place of the Redis store and the
//! client port.

use super::addresses::Addresses;
use super::front_end::FrontEnd;
use super::guest::Guest;
use super::journal::Journal;
use super::machine::Embedded;
use super::queue::Queue;
use super::transport::{EngineTap, Request};
use crossbeam::channel::Receiver;
use quorate_consensus::Communication;
use quorate_core::base::Instant;
use quorate_front::Lingering;
use quorate_node::startup::recovery::BootedShard;
use quorate_node::startup::wiring::{Application, Begun, Embedding};
use quorate_replica::apply::ApplyAgent;
use quorate_replica::error::{CoreError, RunError};
use quorate_replica::groups::Directory;
use quorate_runtime::io::{Agent, Driver};
use quorate_runtime::meter::{Metered, Report};
use std::sync::Arc;

/// The inputs of an [`Embedding`].
pub(super) struct Parts {
    /// The caller's state machine.
    pub guest: Box<dyn Guest>,
    pub journal: Journal,
    pub queue: Arc<Queue>,
    /// The calls of `request_vote` and `append_entries`, if the caller carries the messages itself
    /// (`trusted_transport`). The node then has no peer links.
    pub requests: Option<Receiver<Request>>,
    pub addresses_to_dial: Addresses,
}

/// Builds the embedding. It takes over the client port's rings from `begun` (the shard before recovery), and
/// the recovered store from `booted`.
pub(super) fn embed(
    Parts { guest, journal, queue, requests, addresses_to_dial }: Parts,
    directory: &Directory,
    (begun, booted): (&mut Begun, &mut BootedShard),
) -> Result<Embedding, RunError> {
    let (config, group) = (directory.config(), directory.latest().first().clone());
    let store = std::mem::replace(&mut booted.rest.replicas[0].store, group.empty_store());
    let state = Embedded::recover(store, guest, journal.clone()).map_err(|why| {
            let why = format!(
                "the state machine cannot restore the snapshot in {}: {why}; start the state machine that wrote it",
                config.node.dir.display()
            );
            CoreError::Failed { agent: "store", why }
        })?;
    let lingering = match config.group.protocol.capabilities().communication {
        Communication::Star | Communication::ByRegion => Lingering::LEADER,
        Communication::AllToAll => Lingering::all_to_all(config.cluster.members.len()),
    };
    let front_end = FrontEnd::new(queue, begun.replace_clients(), begun.ending.clone(), lingering);
    let redirects = requests.is_none().then(|| Box::new(move |id: &str| addresses_to_dial.of(id).ok()) as _);
    let notice = Some(super::removal::notice(directory));
    let tap = EngineTap::new(journal, config.group.protocol, config.times.answer_within, requests);
    Ok(Box::new(move |directory, own, ports, peers| {
        let agent = ApplyAgent::new(directory, 0, vec![state], own, ports, peers);
        Application {
            store: Box::new(MachineAgent(agent)),
            take: Some(Box::new(front_end)),
            reply: None,
            tap: Some(Box::new(tap)),
            redirects,
            notice,
        }
    }))
}

/// The apply agent. It also stops the node when the caller's state machine has rejected a snapshot.
struct MachineAgent(ApplyAgent<Embedded>);

impl Agent for MachineAgent {
    fn name(&self) -> &'static str {
        self.0.name()
    }
    fn start(&mut self, slot: u8, driver: &mut dyn Driver) -> std::io::Result<()> {
        self.0.start(slot, driver)
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        self.0.work(driver)
    }
    fn deadline(&self) -> Option<Instant> {
        self.0.deadline()
    }
    fn failure(&self) -> Option<String> {
        self.0.store().applier().machine().failure.clone().or_else(|| self.0.failure())
    }
    fn take_warnings(&mut self) -> Vec<String> {
        self.0.take_warnings()
    }
}

impl Metered for MachineAgent {
    fn report(&self, to: &mut dyn Report) {
        self.0.report(to);
    }
}
