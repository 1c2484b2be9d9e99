//! `quorate start --standby`: a spare of a Byzantine-tolerant cluster waits here, because a node cannot start before it is a member.

use super::exit::{Exit, Failure};
use super::lineage;
use super::output::Output;
use quorate_node::members::change::nodes::admins;
use quorate_node::members::{self, plan};
use quorate_runtime::config::Resolved;
use sd_notify::NotifyState;
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const POLL_PAUSE: Duration = Duration::from_millis(500);
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Returns once the node has its epoch certificate chain. Any other node can start at once.
pub(super) fn wait(config: &Resolved, output: Output) -> Result<(), Failure> {
    let (path, id, admin) = (&config.node.charter_file, config.member_id(), &config.admin.listen);
    if members::has_learners(config) || config.cluster.joined.is_none() || path.exists() {
        return Ok(());
    }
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
        scope.spawn(|| answer(&listener, config, &is_member));
        let mut addresses: Vec<String> = admins(&members::genesis(config)).collect();
        loop {
            // The chain is verified from the initial members on, so it does not matter who shows it.
            let chain = lineage::shown(config, &addresses);
            if plan::is_member(id, chain.latest()) {
                is_member.store(true, Ordering::Relaxed);
                break chain;
            }
            if 0 < chain.latest().epoch {
                addresses = admins(chain.latest()).collect();
            }
            std::thread::sleep(POLL_PAUSE);
        }
    });
    let next = path.with_extension("next");
    let written =
        members::write(chain.charters(), &next).and_then(|()| std::fs::File::open(&next)?.sync_all());
    written.and_then(|()| std::fs::rename(&next, path)).map_err(|error| Failure::io(path, "write it", &error))
}

/// Tells the healing controller and health checks that the spare lives. It is not ready, and has nothing else to show.
fn answer(listener: &TcpListener, config: &Resolved, is_done: &AtomicBool) {
    let body =
        json!({ "cluster": config.cluster.id.to_string(), "id": config.member_id().get(), "standby": true })
            .to_string();
    while !is_done.load(Ordering::Relaxed) {
        let Ok((mut stream, _)) = listener.accept() else {
            std::thread::sleep(ACCEPT_PAUSE);
            continue;
        };
        let mut head = [0; 4096];
        let count =
            stream.set_read_timeout(Some(POLL_PAUSE)).and_then(|()| stream.read(&mut head)).unwrap_or(0);
        let is_known =
            [&b"GET /members "[..], b"GET /livez "].iter().any(|start| head[..count].starts_with(start));
        let status = if is_known { "200 OK" } else { "503 Service Unavailable" };
        let fields =
            format!("Content-Type: application/json\r\nContent-Length: {}\r\nConnection: close", body.len());
        let _ = stream.write_all(format!("HTTP/1.1 {status}\r\n{fields}\r\n\r\n{body}").as_bytes());
    }
}
