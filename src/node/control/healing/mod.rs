//! Runs the state machine of `policy` in a node. One node at a time is the *controller*, and all nodes answer it.
//!
//! - `status::healing`: this node's own part. It watches its links, applies restrictions, and reports an `Observation`.
//! - `controller`: the thread that steps the machine and commits each change to the register. `survey` builds its view.
//! - `jobs`: the actions that change members or groups, each on a thread of its own.
//! - `shares`: this node's parts of the operator's presigned replacements.
//!
//! A healthy cluster without spares sends nothing for this.

mod controller;
mod jobs;
pub mod policy;
pub(crate) mod shares;
mod survey;

use super::audit::trail::{self, Trail};
use crate::events::EventSink;
use crate::groups::Directory;
use crate::probe::{GroupAccess, Probe};
use crate::status::{Client, Status};
use crossbeam::channel::{Sender, bounded};
use quorate_core::base::NodeId;
use quorate_core::wire::members::Member;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{ClientError, Reply};
use quorate_runtime::http::token::Token;
use quorate_runtime::meter::{Metered, Report};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// What the threads of healing reach the node and its peers through.
#[derive(Clone)]
struct Host {
    status: Arc<Status>,
    probe: Arc<dyn Probe>,
    access: GroupAccess,
    token: Option<Token>,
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
        Client::new(address, wait, self.token.clone())
    }

    /// Posts to all these members at once, so that dead hosts cost one timeout together.
    fn post_all<'m>(
        &self,
        requests: impl Iterator<Item = (&'m Member, Vec<u8>)>,
        path: &str,
        wait: Duration,
    ) -> BTreeMap<NodeId, Result<Reply, ClientError>> {
        std::thread::scope(|scope| {
            let spawn = |(member, body): (&'m Member, Vec<u8>)| {
                let client = self.client(&member.admin, wait);
                let thread =
                    std::thread::Builder::new().spawn_scoped(scope, move || client.post_body(path, &body));
                Some((member.id, thread.ok()?))
            };
            let threads: Vec<_> = requests.filter_map(spawn).collect();
            threads.into_iter().filter_map(|(node, thread)| Some((node, thread.join().ok()?))).collect()
        })
    }
}

/// Starts the threads of the audit trail and of healing. They end when the returned value is dropped.
pub(crate) fn start(
    status: &Arc<Status>,
    probe: Arc<dyn Probe>,
    token: Option<Token>,
    log: &EventSink,
) -> io::Result<Sender<()>> {
    let (running, stop) = bounded(0);
    let access = probe.groups().expect("a node's probe reaches its groups").clone();
    trail::start(status, &access, log, &stop)?;
    let host = Host { status: status.clone(), probe, access, token };
    std::thread::Builder::new().name("healing".into()).spawn(move || controller::run(host, &stop))?;
    Ok(running)
}

/// The metrics of the audit trail and of healing.
pub(crate) struct Metrics(pub Arc<Status>);

impl Metered for Metrics {
    fn report(&self, to: &mut dyn Report) {
        self.0.audit.report(to);
        self.0.healing.report(to);
    }
}
