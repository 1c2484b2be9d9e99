//! Sends healing's requests to members. The admin token does not identify the sender, and a removed node
//! keeps it. So a zero-trust cluster sends them over the authenticated peer links. Any other cluster uses the
//! admin endpoint.
//!
//! In a Byzantine-tolerant cluster, a node accepts a restriction only if it has seen within the last minute
//! that `f + 1` members suspect it. Scores that were posted to the admin endpoint do not count. With zero
//! trust, a member can report only its own drain.

use quorate_core::base::NodeId;
use quorate_core::wire::members::Member;
use quorate_replica::observations::Topic;
use quorate_replica::probe::Probe;
use quorate_replica::replica::agent::Question;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::http::client::{Access, ClientError, Reply, accept};
use std::io::ErrorKind;
use std::time::Duration;

pub async fn post(
    probe: &dyn Probe,
    admin_access: &Access,
    to: &Member,
    path: &str,
    body: &[u8],
    wait: Duration,
) -> Result<Reply, ClientError> {
    let Some(access) = probe.groups().filter(|access| access.directory.token_key().is_some()) else {
        return Client::new(&to.admin, wait, admin_access).post_body(path, body).await;
    };
    let call =
        access.directory.detection().calls.post(to.id, path, body, |message| send(probe, to.id, message));
    let lost = || ClientError::Unknown { address: to.peer.clone(), error: ErrorKind::TimedOut.into() };
    accept(&to.peer, env::timeout(wait, call).await.flatten().ok_or_else(lost)?)
}

/// Sends a healing message over the peer link to `to`, or delivers it locally if `to` is this node.
pub fn send(probe: &dyn Probe, to: NodeId, message: &[u8]) {
    match probe.groups().filter(|access| access.directory.config().node.id == to) {
        Some(own) => own.directory.detection().mail.deliver(to, Topic::Healing, message),
        None => probe.question(
            0,
            Question::Send { to: [to].into_iter().collect(), body: Topic::Healing.wrap(message) },
        ),
    }
}
