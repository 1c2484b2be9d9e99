//! The agent that connects the native client's state machine to the queues of its process. It takes the place
//! that the replica has in a node.

use super::core::{Core, Counters};
use quorate_consensus::bft::CertificateChain;
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{Instant, SharedCounter};
use quorate_core::wire::Message;
use quorate_core::wire::current_membership::{CurrentMembership, SharedMembership};
use quorate_core::wire::hop::{Answer, Demand, Opened, Outgoing};
use quorate_runtime::io::agent::FULL_PAUSE;
use quorate_runtime::io::{Agent, Driver};
use quorate_runtime::meter::{Metered, Report};
use std::collections::VecDeque;

/// The maximum number of values taken from each ring in one turn.
const TURN_INPUTS_MAX: usize = 256;

/// The ring ends and shared counters that connect this agent to the others.
pub struct Ports {
    /// Client requests from `front::take`.
    pub demands: Consumer<Demand>,
    /// Verified messages from `auth::open`.
    pub opened: Consumer<Opened>,
    /// Outgoing messages, to `auth::seal`.
    pub outgoing: Producer<Outgoing>,
    /// Answers for clients, to `front::reply`.
    pub answers: Producer<Answer>,
    /// Input: 1 once the process is to shut down.
    pub drain: SharedCounter,
    /// Output: 1 when the process is to shut down and everything is answered.
    pub drained: SharedCounter,
    /// Output: the group's current membership, as far as this client knows.
    pub roster: SharedMembership,
    /// Output: the number of members.
    pub replicas: SharedCounter,
    /// Output: the sizes of the replies so far.
    pub extent: crate::Extent,
}

/// The agent that connects a native client's [`Core`] to the rings of its process.
pub struct ClientAgent {
    core: Core,
    ports: Ports,
    answers_waiting: VecDeque<Answer>,
    /// The number of outgoing messages that did not fit their ring.
    dropped: u64,
    /// When the ring of answers was last found full, if answers still wait.
    blocked_at: Option<Instant>,
}

impl ClientAgent {
    /// Creates the agent for a core that has no requests yet.
    pub fn new(core: Core, ports: Ports) -> ClientAgent {
        ports.replicas.set(core.lineage().latest().members.len() as u64);
        ClientAgent { core, ports, answers_waiting: VecDeque::new(), dropped: 0, blocked_at: None }
    }

    /// Does one bounded turn of work and returns how much was done.
    pub fn turn(&mut self, now: Instant) -> usize {
        let mut count = self.hand_over();
        self.blocked_at = (!self.answers_waiting.is_empty()).then_some(now);
        if self.blocked_at.is_some() {
            return count;
        }
        for _ in 0..TURN_INPUTS_MAX {
            let Some(opened) = self.ports.opened.pop() else { break };
            match opened.message {
                Message::Forward(message) => self.core.receive(now, opened.from, message),
                message => {
                    if let Some(certificate) = &self.core.protocol.certificate_in(&message) {
                        self.core.chartered(now, certificate);
                    }
                }
            }
            count += 1;
        }
        for _ in 0..TURN_INPUTS_MAX {
            if !self.core.has_room() {
                break;
            }
            let Some(request) = self.ports.demands.pop() else { break };
            self.core.demand(now, request);
            count += 1;
        }
        if self.core.deadline() <= now {
            self.core.timeout(now);
            count += 1;
        }
        self.tell_members();
        let is_drained = self.ports.drain.get() != 0 && self.core.is_empty() && self.ports.demands.is_empty();
        self.ports.drained.set(is_drained.into());
        count + self.hand_over()
    }

    /// Publishes the membership to the other agents when the epoch has changed.
    fn tell_members(&mut self) {
        let (chain, known) = (self.core.lineage(), self.ports.roster.latest());
        if known.membership.epoch != chain.latest().epoch {
            self.ports.replicas.set(chain.latest().members.len() as u64);
            self.ports.roster.put(current_membership(&known, chain));
        }
    }

    /// Moves the core's messages and answers into their rings, and returns their number.
    fn hand_over(&mut self) -> usize {
        let mut count = 0;
        for outgoing in self.core.outgoing.drain(..) {
            // Messages may be dropped, because the core resends what is not answered.
            self.dropped += u64::from(self.ports.outgoing.push(outgoing).is_err());
            count += 1;
        }
        self.answers_waiting.extend(self.core.answers.drain(..).inspect(|it| self.ports.extent.learn(it)));
        while let Some(answer) = self.answers_waiting.pop_front() {
            if let Err(answer) = self.ports.answers.push(answer) {
                self.answers_waiting.push_front(answer);
                break;
            }
            count += 1;
        }
        count
    }
}

/// Returns `before`, updated to the latest epoch of `chain`.
fn current_membership(before: &CurrentMembership, chain: &CertificateChain) -> CurrentMembership {
    let base = chain.charters().last().map_or(before.base, |certificate| certificate.vote);
    CurrentMembership { membership: chain.latest().clone(), base, ..before.clone() }
}

impl Agent for ClientAgent {
    fn name(&self) -> &'static str {
        "client"
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        self.turn(driver.now())
    }
    fn deadline(&self) -> Option<Instant> {
        Some(self.blocked_at.map_or_else(|| self.core.deadline(), |at| at.after(FULL_PAUSE)))
    }
}

impl Metered for ClientAgent {
    fn report(&self, to: &mut dyn Report) {
        let Counters { answered, indeterminate, again, fast, fallen_back, contradicted, of_other_epochs } =
            self.core.counters();
        for (name, help, value) in [
            ("quorate_client_answered_total", "Batches answered by enough matching replies.", answered),
            ("quorate_client_indeterminate_total", "Batches whose outcome is unknown.", indeterminate),
            ("quorate_client_again_total", "Batches resent to all replicas.", again),
            ("quorate_client_fast_reads_total", "Reads answered without being ordered.", fast),
            ("quorate_client_fallen_back_total", "Fast reads that fell back to ordering.", fallen_back),
            (
                "quorate_client_contradicted_total",
                "Replies that differed from the accepted reply.",
                contradicted,
            ),
            (
                "quorate_client_other_epochs_total",
                "Replies from an epoch other than the client's.",
                of_other_epochs,
            ),
            ("quorate_client_dropped_total", "Messages dropped because the queue was full.", self.dropped),
        ] {
            to.counter(name, help, &[], value);
        }
    }
}
