//! The HTTP server of the admin endpoint, on glommio. It limits the number of connections, and the memory and
//! waiting time of each.

use super::guard::{Guard, check_admin_token, shows_operator_token};
use super::listener::Listener;
pub(super) use super::listener::Stream;
use super::routes::backup::Captured;
use super::routes::table::Handler;
use futures_lite::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, future};
use futures_rustls::TlsAcceptor;
use quorate_replica::context::Context;
use quorate_replica::sync::bell::Bell;
use quorate_replica::sync::env::{self, Sender, sleep, timeout, within};
use quorate_runtime::http::message::{
    self, ANY_BODY_BYTES_MAX, HEAD_BYTES_MAX, Malformed, Method, Request, Response,
};
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::unauthenticated::Unauthenticated;
use quorate_runtime::meter::{Metered, Report};
use quorate_runtime::tls::{HANDSHAKE_RECORD, certificate_refusal};
use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{self, Poll};
use std::time::Duration;

/// The server's limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most concurrent connections. Each may hold `HEAD_BYTES_MAX + ANY_BODY_BYTES_MAX` bytes and one
    /// response.
    pub connections_max: usize,
    /// How long a connection may be silent between requests.
    pub idle_wait: Duration,
    /// How long a request may take to arrive, and a response to leave.
    pub transfer_wait: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections_max: 64,
            idle_wait: Duration::from_secs(60),
            transfer_wait: Duration::from_secs(10),
        }
    }
}

/// The server's counters. Only the admin thread updates them; they are atomic so that they can be shared.
#[derive(Default)]
pub struct Counts {
    requests: AtomicU64,
    malformed: AtomicU64,
    turned_away: AtomicU64,
    connections: AtomicU64,
}

impl Metered for Counts {
    fn report(&self, to: &mut dyn Report) {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        to.counter(
            "quorate_admin_requests_total",
            "Admin HTTP requests answered.",
            &[],
            read(&self.requests),
        );
        let help = "Admin connections closed because of a malformed request.";
        to.counter("quorate_admin_malformed_total", help, &[], read(&self.malformed));
        let help = "Admin connections rejected or displaced at the connection limit.";
        to.counter("quorate_admin_turned_away_total", help, &[], read(&self.turned_away));
        let open = read(&self.connections) as f64;
        to.gauge("quorate_admin_connections", "Open admin connections.", &[], open);
    }
}

/// The idle timeout of a connection that was accepted while at least half of the allowed connections were
/// open.
const CROWDED_WAIT: Duration = Duration::from_secs(1);
/// The most reads that drain a connection after its last response. Each waits at most 200 ms.
const LAST_READS: usize = 16;

/// The state that all connections share.
struct Server {
    context: Rc<Context>,
    counts: Arc<Counts>,
    guard: Guard,
    /// The connections that have sent no valid token. Ringing a connection's bell closes it.
    unauthenticated: RefCell<Unauthenticated<Bell>>,
}

/// Accepts connections forever. At the limit, a new connection displaces one that has sent no valid token.
pub(super) async fn serve(
    listener: Listener,
    context: Rc<Context>,
    counts: Arc<Counts>,
    limits: Limits,
    guard: Guard,
) {
    let server = Rc::new(Server { context, counts, guard, unauthenticated: RefCell::default() });
    for id in 0u64..=u64::MAX {
        // Yield, so that displaced connections end and newly accepted ones can read their request.
        env::yield_now().await;
        let Ok((mut stream, peer)) = listener.accept().await else {
            // The process is out of descriptors, or the connection has closed already. A pause lets other
            // connections finish.
            sleep(Duration::from_millis(50)).await;
            continue;
        };
        let open = server.counts.connections.load(Ordering::Relaxed) as usize;
        if limits.connections_max <= open {
            server.counts.turned_away.fetch_add(1, Ordering::Relaxed);
            let victim = server.unauthenticated.borrow_mut().evict();
            let Some((_, bell)) = victim else {
                // The refusal fits into the socket's buffer, so it is sent with only a short timeout.
                let body = format!("too many connections; the limit is {}\n", limits.connections_max);
                let refusal = Response::text(503, body).to_bytes(false, true);
                env::detach(
                    async move { drop(send(&mut stream, &refusal, Duration::from_millis(100)).await) },
                );
                continue;
            };
            bell.ring();
        }
        // A client that leaks connections must not block the liveness checks of others.
        let is_crowded = limits.connections_max / 2 <= open;
        let idle_wait = if is_crowded { limits.idle_wait.min(CROWDED_WAIT) } else { limits.idle_wait };
        let bell = Bell::new();
        server.unauthenticated.borrow_mut().insert(id, &peer, bell.clone());
        server.counts.connections.fetch_add(1, Ordering::Relaxed);
        let permit = ConnectionPermit { server: server.clone(), id };
        env::detach(async move {
            // An error only means that the client's connection broke, which is not worth logging.
            let served = async { drop(begin(stream, &permit, Limits { idle_wait, ..limits }).await) };
            future::or(served, bell.rung()).await;
        });
    }
}

/// The server without a listener, for the simulator.
#[derive(Clone)]
pub struct Endpoint(Rc<Server>);

impl Endpoint {
    pub(crate) fn new(context: Rc<Context>, counts: Arc<Counts>) -> Endpoint {
        Endpoint(Rc::new(Server {
            context,
            counts,
            guard: Guard::default(),
            unauthenticated: RefCell::default(),
        }))
    }

    /// Serves a connection on which `request` has arrived.
    pub async fn serve(self, request: Vec<u8>, response: Sender<Vec<u8>>) {
        self.0.counts.connections.fetch_add(1, Ordering::Relaxed);
        let (mut stream, permit) = (
            InMemory { request: io::Cursor::new(request), response },
            ConnectionPermit { server: self.0, id: 0 },
        );
        // An error means that the client has gone.
        let _ = serve_requests(&mut stream, &permit, Limits::default()).await;
    }
}

struct InMemory {
    request: io::Cursor<Vec<u8>>,
    response: Sender<Vec<u8>>,
}

impl AsyncRead for InMemory {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut task::Context, out: &mut [u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(io::Read::read(&mut self.request, out))
    }
}

impl AsyncWrite for InMemory {
    fn poll_write(self: Pin<&mut Self>, task: &mut task::Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let sent = self.response.poll_send(task, &mut Some(bytes.to_vec()));
        sent.map(|is_sent| is_sent.then_some(bytes.len()).ok_or(io::ErrorKind::BrokenPipe.into()))
    }
    fn poll_flush(self: Pin<&mut Self>, _: &mut task::Context) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
    fn poll_close(self: Pin<&mut Self>, _: &mut task::Context) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Counts one connection towards the limit until it is dropped.
struct ConnectionPermit {
    server: Rc<Server>,
    id: u64,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.server.unauthenticated.borrow_mut().remove(self.id);
        self.server.counts.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs the TLS handshake, if there is one, and then the requests.
async fn begin(mut stream: Box<dyn Stream>, permit: &ConnectionPermit, limits: Limits) -> io::Result<()> {
    let Some(credentials) = &permit.server.guard.tls else {
        return serve_requests(&mut stream, permit, limits).await;
    };
    let mut first = [0];
    within(limits.transfer_wait, stream.read_exact(&mut first)).await?;
    if first != [HANDSHAKE_RECORD] {
        let why = "this endpoint requires TLS: use https://, and pass --cacert or --config to quorate\n";
        return refuse(&mut stream, &Response::text(400, why), limits).await;
    }
    // The byte that was read above is the start of the handshake.
    let unread = |session: &mut rustls::ServerConnection| drop(session.read_tls(&mut &first[..]));
    let handshake = TlsAcceptor::from(credentials.for_admin()).accept_with(stream, unread);
    let log = |error: &io::Error| {
        certificate_refusal(error).into_iter().for_each(|what| {
            permit.server.context.status.audit.log(quorate_replica::events::Event::Warning { what })
        })
    };
    let mut stream = Box::new(within(limits.transfer_wait, handshake).await.inspect_err(log)?);
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let revoked = async {
        while !credentials.revokes(&chain) {
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    };
    future::or(revoked, serve_requests(&mut stream, permit, limits)).await?;
    within(limits.transfer_wait, stream.close()).await
}

/// Answers one connection's requests, one after another.
async fn serve_requests(
    stream: &mut dyn Stream,
    permit: &ConnectionPermit,
    limits: Limits,
) -> io::Result<()> {
    let Server { context, counts, guard, unauthenticated } = &*permit.server;
    let mut bytes = Vec::new();
    loop {
        let request = match take_request(stream, &mut bytes, limits).await? {
            ReadOutcome::Request(request) => request,
            ReadOutcome::End => return Ok(()),
            ReadOutcome::Late => {
                let late = Response::text(408, "the request did not arrive in time\n");
                return refuse(stream, &late, limits).await;
            }
            ReadOutcome::Malformed(why) => {
                counts.malformed.fetch_add(1, Ordering::Relaxed);
                return refuse(stream, &Response::text(why.status(), format!("{why}\n")), limits).await;
            }
        };
        let is_admin = check_admin_token(context, &request).is_ok()
            || shows_operator_token(context, &request) == Some(true);
        if is_admin || guard.knows(&request) {
            unauthenticated.borrow_mut().remove(permit.id);
        }
        let groups = context.probe.groups().map(|access| access.directory.latest());
        let catalog = groups.filter(|_| request.path == "/catalog").map(|groups| groups.catalog.clone());
        let (audit, admitted) = (&context.status.audit, guard.admit(context, &request));
        let running = match &admitted {
            Ok(_) if is_admin => audit.begin_command(&request, catalog.as_deref()).await,
            _ => None,
        };
        let response = match admitted {
            Ok(Handler::Call(answer)) => answer(context, &request).await,
            Ok(Handler::Renewal) => guard.renew(&request).await,
            Ok(Handler::Capture) => match Captured::begin(context, &request) {
                Ok(captured) => {
                    let streamed = captured.stream(stream).await;
                    audit.record_command(&request, None, 200, running).await;
                    return streamed;
                }
                Err(refusal) => refusal,
            },
            Err(refusal) => refusal,
        };
        if is_admin {
            audit.record_command(&request, catalog.as_deref(), response.status, running).await;
        }
        counts.requests.fetch_add(1, Ordering::Relaxed);
        let out = response.to_bytes(request.keep_alive, request.method != Method::Head);
        send(stream, &out, limits.transfer_wait).await?;
        if !request.keep_alive {
            return Ok(());
        }
        // A client that pipelines its requests would never let other tasks run.
        future::yield_now().await;
    }
}

/// The result of waiting for a request.
enum ReadOutcome {
    /// A complete request, with its body.
    Request(Request),
    /// The client has closed the connection or stayed idle.
    End,
    /// A request began, but did not arrive completely in time.
    Late,
    /// The bytes are not a valid request.
    Malformed(Malformed),
}

/// Reads the next request. Any bytes after it stay in `bytes`.
async fn take_request(
    stream: &mut dyn Stream,
    bytes: &mut Vec<u8>,
    limits: Limits,
) -> io::Result<ReadOutcome> {
    if bytes.is_empty() && read_some(stream, bytes, limits.idle_wait).await? == Some(0) {
        return Ok(ReadOutcome::End);
    }
    if bytes.is_empty() {
        return Ok(ReadOutcome::End);
    }
    // One deadline covers the whole request, so trickling bytes does not extend it.
    timeout(limits.transfer_wait, read_whole(stream, bytes)).await.unwrap_or(Ok(ReadOutcome::Late))
}

async fn read_whole(stream: &mut dyn Stream, bytes: &mut Vec<u8>) -> io::Result<ReadOutcome> {
    loop {
        match message::parse(bytes) {
            Err(why) => return Ok(ReadOutcome::Malformed(why)),
            Ok(Some((mut request, head_bytes))) => {
                let whole = head_bytes + request.body_bytes;
                while bytes.len() < whole {
                    if read_more(stream, bytes).await? == 0 {
                        return Ok(ReadOutcome::End);
                    }
                }
                request.body = bytes.drain(..whole).skip(head_bytes).collect();
                return Ok(ReadOutcome::Request(request));
            }
            Ok(None) => {
                if read_more(stream, bytes).await? == 0 {
                    return Ok(ReadOutcome::End);
                }
            }
        }
    }
}

/// Reads at most one chunk. `bytes` stays bounded, because it grows only while a request is incomplete.
async fn read_more(stream: &mut dyn Stream, bytes: &mut Vec<u8>) -> io::Result<usize> {
    let mut chunk = [0; 4096];
    let space = (HEAD_BYTES_MAX + ANY_BODY_BYTES_MAX).saturating_sub(bytes.len());
    let want = chunk.len().min(space);
    let count = stream.read(&mut chunk[..want]).await?;
    bytes.extend_from_slice(&chunk[..count]);
    Ok(count)
}

/// Like `read_more`, but returns `None` after the timeout `wait`.
async fn read_some(
    stream: &mut dyn Stream,
    bytes: &mut Vec<u8>,
    wait: Duration,
) -> io::Result<Option<usize>> {
    timeout(wait, read_more(stream, bytes)).await.transpose()
}

pub(super) async fn send(stream: &mut dyn Stream, bytes: &[u8], wait: Duration) -> io::Result<()> {
    let write = async {
        stream.write_all(bytes).await?;
        stream.flush().await
    };
    within(wait, write).await
}

/// Sends a last response, and then briefly drains the connection. Closing with unread bytes would reset the
/// connection, and the client would never see the response.
async fn refuse(stream: &mut dyn Stream, response: &Response, limits: Limits) -> io::Result<()> {
    send(stream, &response.to_bytes(false, true), limits.transfer_wait).await?;
    within(limits.transfer_wait, stream.close()).await?;
    let mut rest = Vec::new();
    for _ in 0..LAST_READS {
        match read_some(stream, &mut rest, Duration::from_millis(200)).await? {
            None | Some(0) => break,
            Some(_) => rest.clear(),
        }
    }
    Ok(())
}
