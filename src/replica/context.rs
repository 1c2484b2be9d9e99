//! [`Context`]: the state that the routes of the admin endpoint share.

use super::probe::{Answer, Ask, Probe};
use super::status::Status;
use crate::identity::keys::KeyMaker;
use crate::observations::Topic;
use crate::replica::agent::Question;
use crate::sync::bell::{Give, once};
use crate::sync::env;
use quorate_core::base::NodeSet;
use quorate_core::wire::current_membership::SharedMembership;
use quorate_runtime::http::client::Access;
use quorate_runtime::meter::{Metered, MetricsBoard};
use std::sync::Arc;
use std::time::Duration;

/// The state that the routes need. A node has one.
pub struct Context {
    /// The node's status.
    pub status: Arc<Status>,
    /// The metrics that the data plane's threads publish.
    pub board: Arc<MetricsBoard>,
    /// Sends requests to the data plane.
    pub probe: Arc<dyn Probe>,
    /// The current membership.
    pub membership: SharedMembership,
    /// Makes this node's next keys.
    pub keys: Arc<dyn KeyMaker>,
    /// How this node calls the admin endpoints of others. A modifying request to this node must present the same
    /// token. Without one, all such requests are refused.
    pub admin_access: Access,
    /// How many commits the store may lag behind while the node still counts as ready.
    pub applied_lag_max: u64,
    /// How long the data plane may take for an answer.
    pub probe_wait: Duration,
    /// The metrics of the admin endpoint itself.
    pub own: Vec<Arc<dyn Metered + Send + Sync>>,
}

impl Context {
    /// Sends at most 16 KiB to the admin threads of other members, which find the message in their
    /// `detect::Mail`. It may be lost.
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
