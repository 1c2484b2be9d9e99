//! `quorate start --standby`: a spare of a Byzantine-tolerant cluster waits here, because a node cannot start before it is a member.

mod endpoint;

use super::exit::{Exit, Failure};
use super::output::Output;
use crate::certificate_chain;
use quorate_node::admin::guard::Guard;
use quorate_node::control::members::nodes::admins;
use quorate_node::identity::members::{self, plan};
use quorate_runtime::config::Resolved;
use quorate_runtime::fs as durable;
use quorate_runtime::tls::Credentials;
use sd_notify::NotifyState;
use serde_json::json;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const POLL_PAUSE: Duration = Duration::from_millis(500);

/// Returns once the node has its epoch certificate chain. Any other node can start at once.
pub(super) fn wait(config: &Resolved, output: Output) -> Result<(), Failure> {
    let (path, id, admin) = (&config.node.charter_file, config.member_id(), &config.admin.listen);
    if members::has_learners(config) || config.cluster.joined.is_none() || path.exists() {
        return Ok(());
    }
    let tls =
        config.tls.as_ref().map(|tls| Credentials::load(tls, config.cluster.post_quantum)).transpose()?;
    let guard = Guard::new(config, tls, |why| eprintln!("quorate: {why}"));
    crate::tls::install_for(config)?;
    let listener =
        TcpListener::bind(admin).and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
    let listener = listener.map_err(|error| {
        Failure::new(
            Exit::Io,
            format!("cannot listen on the admin address {admin}: {error}; change admin.listen"),
        )
    })?;
    output.print(
        || format!("quorate node {id} ready as a spare: it starts when it has become a member"),
        || json!({ "ready": true, "standby": true, "node": id.get(), "admin": admin }),
    );
    let _ = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status("waiting as a spare")]);
    let is_member = AtomicBool::new(false);
    let chain = std::thread::scope(|scope| {
        scope.spawn(|| endpoint::serve(&listener, config, &guard, &is_member));
        let mut addresses: Vec<String> = admins(&members::genesis(config)).collect();
        loop {
            // The chain is verified from the initial members on, so it does not matter who shows it.
            let chain = certificate_chain::shown(config, &addresses);
            if plan::is_member(id, chain.latest()) {
                is_member.store(true, Ordering::Relaxed);
                break chain;
            }
            if 0 < chain.latest().epoch {
                addresses = admins(chain.latest()).collect();
            }
            std::thread::sleep(POLL_PAUSE);
            // A spare can wait for longer than a certificate lasts. Files that cannot be used leave the previous ones in place.
            if guard.tls.as_ref().is_some_and(|tls| tls.reload() == Ok(true)) {
                let _ = crate::tls::install_for(config);
            }
        }
    });
    durable::replace(path, members::lines(chain.charters()), 0o666)
        .map_err(|error| Failure::io(path, "write it", &error))
}
