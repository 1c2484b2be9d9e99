//! The admin endpoint of a waiting spare. It only tells the healing controller and health checks that the
//! spare is alive.

use quorate_node::admin::guard::Guard;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::message::{self, Method, Response};
use quorate_runtime::io::unauthenticated::Unauthenticated;
use serde_json::json;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Each connection has a thread. Beyond this limit, a new connection evicts an existing one.
const CONNECTIONS_MAX: usize = 32;

/// Serves until `is_done`. The listener must not block.
pub(super) fn serve(
    listener: &TcpListener,
    config: &Resolved,
    guard: &Guard,
    (epoch, is_done): (&AtomicU64, &AtomicBool),
) {
    let body = || {
        json!({ "cluster": config.cluster.id.to_string(), "id": config.member_id().get(), "standby": true,
                "region": config.region(), "verified_epoch": epoch.load(Ordering::Relaxed) })
    };
    let close =
        |(_, stream): (u64, Weak<TcpStream>)| stream.upgrade().map(|stream| stream.shutdown(Shutdown::Both));
    std::thread::scope(|scope| {
        let (mut open, body) = (Unauthenticated::default(), &body);
        for id in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let Ok((stream, peer)) = listener.accept() else {
                std::thread::sleep(ACCEPT_PAUSE);
                continue;
            };
            let stream = Arc::new(stream);
            open.insert(id, &peer.to_string(), Arc::downgrade(&stream));
            if CONNECTIONS_MAX < open.len() {
                open.evict().map(close);
            }
            let _ = std::thread::Builder::new().spawn_scoped(scope, move || {
                stream.set_read_timeout(Some(SILENCE_MAX))?;
                match &guard.tls {
                    Some(tls) => answer(tls.accept_admin(&*stream)?, guard, &body()),
                    None => answer(&*stream, guard, &body()),
                }
            });
        }
        std::iter::from_fn(|| open.evict()).map(close).for_each(drop);
    });
}

fn answer(mut stream: impl Read + Write, guard: &Guard, body: &serde_json::Value) -> io::Result<()> {
    let (mut head, mut chunk) = (Vec::new(), [0; 4096]);
    let request = loop {
        let count = stream.read(&mut chunk)?;
        head.extend_from_slice(&chunk[..count]);
        match message::parse(&head) {
            Ok(Some((request, _))) => break request,
            Ok(None) if 0 < count => {}
            _ => return Ok(()),
        }
    };
    let is_known = request.method == Method::Get && ["/members", "/livez"].contains(&request.path.as_str());
    let response =
        guard.check(&request).err().unwrap_or_else(|| Response::json(if is_known { 200 } else { 503 }, body));
    stream.write_all(&response.to_bytes(false, request.method != Method::Head))?;
    stream.flush()
}
