//! `bench agent`, a server that generates load for a bench on another host, and the bench's connection to it.
//!
//! A connection runs one generator. It carries lines of JSON: a `Job`, then the agent's `Update`s, and after
//! `Ready` the bench's signal to begin. It uses TLS with a key derived from the agent token, because a job
//! holds the cluster's credentials.

use super::THREADS_MAX;
use super::job::{Job, OnUpdate, TlsFiles, Update};
use crate::error::LoadError;
use quorate_core::base::{SharedCounter, lock};
use quorate_runtime::config::Backend;
use quorate_runtime::http::token::Token;
use quorate_runtime::io::process;
use quorate_runtime::io::unauthenticated::Unauthenticated;
use quorate_runtime::tls::shared_secret::{Stream, secure};
use quorate_runtime::tls::{Connector, Trust};
use std::cell::RefCell;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Large enough for the histograms of a day-long run.
const LINE_BYTES_MAX: u64 = 1 << 30;

struct Connection(BufReader<Box<dyn Stream>>);

impl Connection {
    fn new(
        stream: TcpStream,
        token: &Token,
        is_agent: bool,
        silence_max: Duration,
    ) -> io::Result<Connection> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(silence_max))?;
        stream.set_write_timeout(Some(SILENCE_MAX))?;
        Ok(Connection(BufReader::new(secure(stream, token.reveal(), is_agent)?)))
    }

    fn send(&mut self, line: String) -> io::Result<()> {
        self.0.get_mut().write_all((line + "\n").as_bytes()).and_then(|()| self.0.get_mut().flush())
    }

    fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        self.0.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        if line.ends_with(b"\n") { Ok(line) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

/// Sends a job to the agent at `address`, and passes the agent's updates to the callback until the job ends.
pub(super) fn delegate(job: &Job, address: &str, token: &Token, on_update: OnUpdate) {
    let converse = || -> io::Result<()> {
        let stream = crate::node_info::connect_tcp(address, Duration::from_secs(10))?;
        let mut connection =
            Connection::new(stream, token, false, SILENCE_MAX.saturating_add(job.plan.warm_up))?;
        connection.send(serde_json::to_string(job)?)?;
        loop {
            match serde_json::from_slice(&connection.line()?)? {
                Update::Ready if on_update(Update::Ready) => connection.send("true".into())?,
                Update::Rate(rate) if on_update(Update::Rate(rate)) => {}
                last => {
                    on_update(last);
                    return Ok(());
                }
            }
        }
    };
    if let Err(error) = converse() {
        on_update(Update::Failed(
            3,
            match error.kind() {
                io::ErrorKind::InvalidData => format!(
                    "it has another token or release, or is no agent ({error}); give all the same token file"
                ),
                io::ErrorKind::UnexpectedEof => "it has closed the connection; see its output".into(),
                _ => format!("{error}; check that `quorate bench agent` runs there"),
            },
        ));
    }
}

/// Serves until the process is ended.
pub(crate) fn serve(address: &str, token: &Token) -> Result<std::convert::Infallible, LoadError> {
    let listener = TcpListener::bind(address)
        .map_err(|error| LoadError::Usage(format!("cannot listen on {address}: {error}; change --listen")))?;
    process::open_files_max();
    Backend::from_environment().take_warning().inspect(|what| eprintln!("quorate: warning: {what}"));
    let _ = writeln!(
        io::stdout(),
        "quorate bench agent ready: {}",
        listener.local_addr().map_or(address.into(), |it| it.to_string())
    );
    let (unauthenticated, running, mut id) =
        (&Mutex::new(Unauthenticated::<TcpStream>::default()), &SharedCounter::default(), 0);
    std::thread::scope(|scope| {
        loop {
            let Ok((copy, stream, peer)) =
                listener.accept().and_then(|(stream, peer)| Ok((stream.try_clone()?, stream, peer)))
            else {
                std::thread::sleep(Duration::from_millis(50));
                continue;
            };
            let mut waiting = lock(unauthenticated);
            id += 1;
            waiting.insert(id, &peer.to_string(), copy);
            if THREADS_MAX < waiting.len() {
                waiting.evict().map(|(_, stream)| stream.shutdown(Shutdown::Both));
            }
            let _ = std::thread::Builder::new().name("load".into()).spawn_scoped(scope, move || {
                let asked = Connection::new(stream, token, true, SILENCE_MAX)
                    .and_then(|mut connection| Ok((connection.line()?, connection)));
                lock(unauthenticated).remove(id);
                let Ok((job, connection)) =
                    asked.inspect_err(|error| _ = writeln!(io::stderr(), "refused {peer}: {error}"))
                else {
                    return;
                };
                work(&job, &RefCell::new(connection), running.add(1) < THREADS_MAX as u64);
                running.add(1u64.wrapping_neg());
            });
        }
    })
}

/// Runs a received job on the agent, and sends its updates over the connection. Refuses the job unless
/// `has_space`, which says that the agent is below its thread limit.
fn work(job: &[u8], connection: &RefCell<Connection>, has_space: bool) {
    let on_update = |update: Update| {
        let mut connection = connection.borrow_mut();
        connection.send(serde_json::to_string(&update).unwrap_or_default()).is_ok()
            && (!matches!(update, Update::Ready) || connection.line().is_ok())
    };
    let run = || -> Result<(), Box<dyn std::error::Error>> {
        let job: Job = serde_json::from_slice(job)?;
        job.check()?;
        has_space
            .then_some(())
            .ok_or(format!("it runs {THREADS_MAX} threads already; wait for the other bench"))?;
        job.run(job.tls.as_ref().map(connector).transpose()?, &on_update);
        Ok(())
    };
    if let Err(why) = run() {
        on_update(Update::Failed(2, why.to_string()));
    }
}

fn connector((texts, post_quantum): &TlsFiles) -> Result<Connector, Box<dyn std::error::Error>> {
    let mut files = Vec::new();
    for text in texts {
        let write = |text| {
            let file = tempfile::NamedTempFile::new()?;
            std::fs::write(&file, text).map(|()| file)
        };
        files.push(text.as_ref().map(write).transpose()?);
    }
    let [ca_file, certificate, key] =
        [0, 1, 2].map(|at| files[at].as_ref().map(|file| file.path().to_owned()));
    Ok(Connector::new(&Trust {
        ca_file,
        identity: certificate.zip(key),
        post_quantum: *post_quantum,
        crl_file: None,
    })?)
}
