//! A shard's agents in the order of their roles: those that every node has, around those of its [`Application`].

use crate::agent::NodeAgent;
use crate::apply::StoreAgent;
use crate::byzantine::{Mouth, behind};
use crate::replica::ReplicaAgent;
use crate::replica::agent::Tap;
use quorate_core::protocol::Engine;
use quorate_runtime::auth::{Open, Seal};
use quorate_runtime::config::cores::Role;
use quorate_runtime::log::LogAgent;
use quorate_runtime::net::rx::Rx;
use quorate_runtime::net::rx::{Redirect, RefusalNotice};
use quorate_runtime::net::tx::Tx;

/// What differs between a Redis node and an embedded one.
pub(crate) struct Application {
    pub store: Box<dyn NodeAgent>,
    /// `None` if the agent is not needed, or runs already.
    pub take: Option<Box<dyn NodeAgent>>,
    pub reply: Option<Box<dyn NodeAgent>>,
    pub tap: Option<Box<dyn Tap>>,
    /// The address to dial in place of a member's own; `None` for a node that neither listens nor dials.
    pub redirects: Option<Redirect>,
    pub notice: Option<RefusalNotice>,
}

impl Application {
    pub(super) fn redis(store: StoreAgent, clients: Option<[Box<dyn NodeAgent>; 2]>) -> Application {
        let (take, reply) = clients.map(<(_, _)>::from).unzip();
        Application {
            store: Box::new(store),
            take,
            reply,
            tap: None,
            notice: None,
            redirects: Some(Box::new(|_| None)),
        }
    }
}

pub(super) struct Agents {
    pub rx: Rx,
    pub open: Open,
    pub replica: ReplicaAgent<Engine>,
    pub mouth: Option<Mouth>,
    pub log: LogAgent,
    pub seal: Seal,
    pub tx: Tx,
}

impl Agents {
    pub fn around(self, application: Application) -> Vec<(Role, Box<dyn NodeAgent>)> {
        let Application { store, take, reply, tap, redirects, notice } = application;
        let agents = [
            (
                Role::Rx,
                redirects
                    .and_then(|redirects| boxed(self.rx.redirecting_by(redirects).refusing_with(notice))),
            ),
            (Role::Open, boxed(self.open)),
            (Role::Take, take),
            (Role::Replica, Some(behind(self.mouth, self.replica.tapped(tap)))),
            (Role::Log, boxed(self.log)),
            (Role::Store, Some(store)),
            (Role::Seal, boxed(self.seal)),
            (Role::Tx, boxed(self.tx)),
            (Role::Reply, reply),
        ];
        let agents: Vec<_> = agents.into_iter().filter_map(|(role, agent)| Some((role, agent?))).collect();
        assert!(agents.iter().all(|(role, agent)| role.agent() == agent.name()));
        agents
    }
}

fn boxed(agent: impl NodeAgent + 'static) -> Option<Box<dyn NodeAgent>> {
    Some(Box::new(agent))
}
