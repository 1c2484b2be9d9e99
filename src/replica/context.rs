//! What the paths of the service plane share.

use super::probe::{Answer, Ask, Probe};
use super::status::Status;
use crate::identity::keys::KeyMaker;
use crate::observations::Topic;
use crate::replica::agent::Question;
use crate::sync::bell::{Give, once};
use crate::sync::env;
use quorate_core::base::NodeSet;
use quorate_core::wire::current_membership::SharedMembership;
use quorate_runtime::http::token::Token;
use quorate_runtime::meter::{Metered, MetricsBoard};
use std::sync::Arc;
use std::time::Duration;

/// What the routes need. One a node.
pub struct Context {
    /// What the node says of itself.
    pub status: Arc<Status>,
    /// The metrics that the cores publish.
    pub board: Arc<MetricsBoard>,
    /// The way to the data plane.
    pub probe: Arc<dyn Probe>,
    /// Who is in the group.
    pub membership: SharedMembership,
    /// Makes this node's next keys.
    pub keys: Arc<dyn KeyMaker>,
    /// What a request that changes something must show; without one, none may.
    pub token: Option<Token>,
    /// Commits that the store may lag behind and still be called ready.
    pub applied_lag_max: u64,
    /// How long the data plane may take for an answer.
    pub probe_wait: Duration,
    /// What the service plane itself counts.
    pub own: Vec<Arc<dyn Metered + Send + Sync>>,
}

impl Context {
    /// Sends at most 16 KiB to the admin threads of other members, which find them in their `detect::Mail`. The message may be lost.
    pub fn send_to_peers(&self, to: NodeSet, topic: Topic, payload: &[u8]) {
        self.probe.question(0, Question::Send { to, body: topic.wrap(payload) });
    }

    /// Asks the data plane and waits a bounded time.
    pub async fn ask(&self, ask: Ask) -> Answer {
        self.wait_for(|give| self.probe.ask(ask, give)).await
    }

    /// Waits a bounded time for the answer to the request that `send` makes.
    pub async fn wait_for(&self, send: impl FnOnce(Give<Answer>)) -> Answer {
        let (give, take) = once();
        send(give);
        match env::timeout(self.probe_wait, take).await {
            Some(Some(answer)) => answer,
            Some(None) => Err("the data plane is not accepting requests".to_string()),
            None => Err(format!("no answer within {} ms", self.probe_wait.as_millis())),
        }
    }
}
