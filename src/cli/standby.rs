//! `quorate start --standby`: a spare of a Byzantine-tolerant cluster waits here, because a node cannot start before it is a member.

mod endpoint;

use super::exit::{Exit, Failure};
use super::output::Output;
use quorate_control::healing::standby::Follower;
use quorate_node::admin::guard::Guard;
use quorate_replica::identity::members;
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::token::TokenFiles;
use quorate_runtime::tls::Credentials;

use serde_json::json;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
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
    let guard = Guard::new(config, tls, &mut TokenFiles::default(), |why| eprintln!("quorate: {why}"));
    let mut access = crate::tls::access_for(config)?;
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
    crate::systemd::notify_ready("waiting as a spare");
    let (is_done, epoch, mut follower) = (AtomicBool::new(false), AtomicU64::new(0), Follower::new(config));
    std::thread::scope(|scope| {
        scope.spawn(|| endpoint::serve(&listener, config, &guard, (&epoch, &is_done)));
        loop {
            let is_member = env::block_on(follower.step(&access));
            epoch.store(follower.epoch(), Ordering::Relaxed);
            if !matches!(is_member, Ok(false)) {
                is_done.store(true, Ordering::Relaxed);
                return is_member.map(drop).map_err(|error| Failure::io(path, "write it", &error));
            }
            std::thread::sleep(POLL_PAUSE);
            // A spare can wait for longer than a certificate lasts. Files that cannot be used leave the previous ones in place.
            if guard.tls.as_ref().is_some_and(|tls| tls.reload() == Ok(true)) {
                access = crate::tls::access_for(config).unwrap_or(access);
            }
        }
    })
}
