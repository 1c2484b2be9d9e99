//! Lists a shard's agents in the order of their roles: those that every node has, and those of its
//! [`Application`].

use quorate_replica::agent::NodeAgent;
use quorate_replica::apply::StoreAgent;
use quorate_replica::byzantine::{Interceptor, behind};
use quorate_replica::replica::ReplicaAgent;
use quorate_replica::replica::agent::Tap;
use quorate_runtime::auth::{Open, Seal};
use quorate_runtime::config::cores::Role;
use quorate_runtime::log::LogAgent;
use quorate_runtime::net::rx::Rx;
use quorate_runtime::net::rx::{Redirect, RefusalNotice};
use quorate_runtime::net::tx::Tx;

/// The agents and hooks that differ between a Redis node and an embedded one.
pub struct Application {
    pub store: Box<dyn NodeAgent>,
    /// `None` if the agent is not needed, or runs already.
    pub take: Option<Box<dyn NodeAgent>>,
    pub reply: Option<Box<dyn NodeAgent>>,
    /// Lets an embedded engine observe the replica and inject messages.
    pub tap: Option<Box<dyn Tap>>,
    /// The address to dial in place of a member's own; `None` for a node that neither listens nor dials.
    pub redirects: Option<Redirect>,
    /// Produces the bytes that follow the refusal of a peer's handshake. An engine tells removed nodes of
    /// their removal this way.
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
    pub open: Vec<Open>,
    pub replica: ReplicaAgent,
    /// Stands between the replica and its peers, on a node that a test makes Byzantine.
    pub interceptor: Option<Interceptor>,
    pub log: LogAgent,
    pub seal: Vec<Seal>,
    pub tx: Tx,
}

impl Agents {
    /// Returns these agents and those of `application`, each with its role, in pipeline order.
    pub fn around(self, application: Application) -> Vec<(Role, Box<dyn NodeAgent>)> {
        let Application { store, take, reply, tap, redirects, notice } = application;
        let rx = redirects.map(|redirects| self.rx.redirecting(redirects).refusing_with(notice));
        let mut agents = Vec::from_iter(rx.map(|rx| boxed(Role::Rx, rx)));
        agents.extend(self.open.into_iter().map(|open| boxed(Role::Open, open)));
        agents.extend(take.map(|take| (Role::Take, take)));
        agents.push((Role::Replica, behind(self.interceptor, self.replica.tapped(tap))));
        agents.extend([boxed(Role::Log, self.log), (Role::Store, store)]);
        agents.extend(self.seal.into_iter().map(|seal| boxed(Role::Seal, seal)));
        agents.push(boxed(Role::Tx, self.tx));
        agents.extend(reply.map(|reply| (Role::Reply, reply)));
        assert!(agents.iter().all(|(role, agent)| role.agent() == agent.name()));
        agents
    }
}

fn boxed(role: Role, agent: impl NodeAgent + 'static) -> (Role, Box<dyn NodeAgent>) {
    (role, Box::new(agent))
}
