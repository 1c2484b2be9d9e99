//! Runs healing, the automatic response to failed nodes, with the state machine of `policy`. One node at a
//! time is the *controller*, and all nodes answer it. Its state is kept in the *register*, a replicated value
//! in group 1.
//!
//! - `status::healing`: this node's own part. It watches its links, applies restrictions, and reports an
//!   `Observation`.
//! - `controller`: the task that steps the machine and commits each change to the register. `survey` gathers
//!   the machine's input.
//! - `jobs`: the actions that change members or groups, as requests to the control plane.
//! - `redundancy`: how many more nodes each class can lose. `readiness`: whether a spare could replace one.
//! - [`standby`]: how a spare of a Byzantine-tolerant cluster follows the members while it waits.
//! - [`spares`]: the operator's *approvals*, advance signatures that let a spare replace a member. `signers`
//!   records and replays those signatures, and `shares` stores this node's secret shares of them.
//!
//! A healthy cluster without spares sends no messages for healing.

mod controller;
mod jobs;
pub mod policy;
mod readiness;
pub mod redundancy;
pub mod requests;
pub mod shares;
mod signers;
pub mod spares;
pub mod standby;
mod survey;

use super::audit::trail::Trail;
use super::audit::{spool, webhook};
use crossbeam::channel::{Sender, bounded};
use futures_lite::future::or;
use quorate_core::base::{NodeId, SortedMap};
use quorate_core::wire::members::Member;
use quorate_replica::events::EventSink;
use quorate_replica::groups::Directory;
use quorate_replica::probe::{GroupAccess, Probe};
use quorate_replica::status::Status;
use quorate_replica::status::audit::event_to_json;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{Access, ClientError, Reply};
use quorate_runtime::meter::{Metered, Report};
use quorate_store::commands::system::audit::Event;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The handles through which the healing tasks reach the node and its peers.
#[derive(Clone)]
struct Host {
    status: Arc<Status>,
    probe: Arc<dyn Probe>,
    access: GroupAccess,
    admin_access: Access,
}

impl Host {
    fn directory(&self) -> &Directory {
        &self.access.directory
    }
    fn config(&self) -> &Resolved {
        self.directory().config()
    }
    fn trail(&self) -> Trail<'_> {
        Trail(&self.access)
    }
    fn client(&self, address: &str, wait: Duration) -> Client {
        Client::new(address, wait, &self.admin_access)
    }

    /// Gives an audit event of this witness to the first data node that takes it.
    async fn hand_over(&self, event: &Event) -> bool {
        let now = &self.directory().membership().latest().membership;
        let path = format!("/audit/witness?id={}", self.config().member_id().get());
        let (body, wait) = (event_to_json(event).to_string(), Duration::from_secs(3));
        for member in now.members.iter().filter(|member| !now.witnesses.contains(member.id)) {
            let reply =
                requests::post(&*self.probe, &self.admin_access, member, &path, body.as_bytes(), wait).await;
            if reply.is_ok_and(|reply| reply.status == 200) {
                return true;
            }
        }
        false
    }

    /// Posts to all these members at once, so that dead hosts cost one timeout together.
    async fn post_all<'m>(
        &self,
        requests: impl Iterator<Item = (&'m Member, Vec<u8>)>,
        path: &str,
        wait: Duration,
    ) -> SortedMap<NodeId, Result<Reply, ClientError>> {
        let post = |(member, body): (&'m Member, Vec<u8>)| async move {
            (member.id, requests::post(&*self.probe, &self.admin_access, member, path, &body, wait).await)
        };
        env::join_all(requests.map(post)).await.into_iter().collect()
    }
}

/// Runs healing in a node, and appends the node's events to the audit trail, until the future is dropped.
pub async fn run(status: Arc<Status>, probe: Arc<dyn Probe>, admin_access: Access) {
    let access = probe.groups().expect("a node's probe reaches its groups").clone();
    let host = Host { status, probe, access, admin_access };
    let control = or(controller::run(host.clone()), jobs::finish_abandoned_resizes(host.clone()));
    let hand_over = async |event: &Event| host.hand_over(event).await;
    or(spool::append_all(&host.status.audit, &host.access, hand_over), control).await;
}

/// Starts the threads of [`run`] and of the webhook. They end when the returned value is dropped.
pub fn start(
    status: &Arc<Status>,
    probe: Arc<dyn Probe>,
    admin_access: Access,
    log: &EventSink,
) -> io::Result<Sender<()>> {
    let ((running, stop), status) = (bounded(0), status.clone());
    let access = probe.groups().expect("a node's probe reaches its groups");
    let _ = status.audit.log.set(log.clone());
    webhook::start(&status, access.directory.config(), &stop)?;
    let work =
        move || env::block_on(or(env::unblock(move || _ = stop.recv()), run(status, probe, admin_access)));
    std::thread::Builder::new().name("healing".into()).spawn(work)?;
    Ok(running)
}

/// The metrics of the audit trail and of healing.
pub struct Metrics(pub Arc<Status>);

impl Metered for Metrics {
    fn report(&self, to: &mut dyn Report) {
        self.0.audit.report(to);
        self.0.healing.report(to);
    }
}
