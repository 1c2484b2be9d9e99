//! TLS in a node: puts the agents of a client port on a TLS layer, and reloads the certificate when its files change.

use crossbeam::channel::{RecvTimeoutError, Sender, bounded};
use quorate_core::base::{Instant, lock};
use quorate_replica::agent::NodeAgent;
use quorate_replica::error::{MORE_PROCESSES, RunError, machine};
use quorate_replica::events::{Event, EventSink};
use quorate_runtime::config::Resolved;
use quorate_runtime::config::cores::Role;
use quorate_runtime::io::{Agent, Completion, Driver, clock};
use quorate_runtime::meter::{Metered, Report};
use quorate_runtime::tls::{Credentials, Layer, TlsError};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const RELOAD_EVERY: Duration = Duration::from_secs(1);
/// Each front end allows an eighth of its share of the connections to be in a handshake, within these bounds.
const HANDSHAKES_MIN: usize = 64;
const HANDSHAKES_MAX: usize = 4096;
const DAY_SECONDS: i64 = 86_400;
const WARN_DAYS: i64 = 14;

/// A process's TLS credentials, which are reloaded from their files until this is dropped.
pub(crate) struct Reloading {
    pub credentials: Credentials,
    handshakes_max: usize,
    _running: Sender<()>,
}

impl Reloading {
    /// Returns `None` without TLS.
    pub fn start(config: &Resolved, events: &EventSink) -> Result<Option<Reloading>, RunError> {
        let Some(settings) = &config.tls else { return Ok(None) };
        let cure = "correct the files of [tls]";
        let credentials = Credentials::load(settings, config.cluster.post_quantum)
            .map_err(|error| machine("cannot start TLS", cure)(std::io::Error::other(error)))?;
        let mut watch =
            Watch { credentials: credentials.clone(), events: events.clone(), failure: None, warned: None };
        watch.check_expiry();
        let (_running, stop) = bounded::<()>(0);
        let run = move || {
            while stop.recv_timeout(RELOAD_EVERY) == Err(RecvTimeoutError::Timeout) {
                watch.look();
            }
        };
        let thread = std::thread::Builder::new().name("tls".into()).spawn(run);
        thread.map_err(machine("cannot start the thread that reloads certificates", MORE_PROCESSES))?;
        let handshakes_max =
            (config.client.connections_max / 8 / front_ends(config)).clamp(HANDSHAKES_MIN, HANDSHAKES_MAX);
        Ok(Some(Reloading { credentials, handshakes_max, _running }))
    }
}

/// How many of `files` descriptors client connections may take. Sockets in a handshake or being closed need the rest.
pub(crate) fn files_for_clients(config: &Resolved, files: usize) -> usize {
    let reserved = 2 * HANDSHAKES_MIN * front_ends(config);
    if config.tls.is_some() { files.saturating_sub(reserved) / 5 * 4 } else { files }
}

fn front_ends(config: &Resolved) -> usize {
    let each = super::placement::Placement::of_node(config).threads_of(Role::Take).count();
    each * usize::from(config.cluster.shards)
}

/// Puts the two agents of a front end, `take` (reads commands) and `reply` (sends results), on a TLS layer,
/// if there is TLS and `address` is not a Unix socket.
pub(crate) fn secure(
    tls: Option<&Reloading>,
    address: &str,
    agents: [Box<dyn NodeAgent>; 2],
) -> [Box<dyn NodeAgent>; 2] {
    let Some(tls) = tls.filter(|_| !address.contains('/')) else { return agents };
    let (layer, [take, reply]) = (Layer::server(tls.credentials.clone(), tls.handshakes_max), agents);
    let layer = Arc::new(Mutex::new(layer));
    [
        Box::new(Secured { agent: take, layer: layer.clone(), slot: 0, listens: true }),
        Box::new(Secured { agent: reply, layer, slot: 0, listens: false }),
    ]
}

/// The state of the thread that reloads.
struct Watch {
    credentials: Credentials,
    events: EventSink,
    /// The last error, and for how many attempts it has lasted.
    failure: Option<(TlsError, u64)>,
    /// The days left at the last warning about expiry.
    warned: Option<i64>,
}

impl Watch {
    /// Reloads the files, and logs an error that has occurred twice in a row.
    fn look(&mut self) {
        match self.credentials.reload() {
            Ok(_) => self.failure = None,
            Err(error) => {
                let attempts =
                    self.failure.take().filter(|(last, _)| *last == error).map_or(1, |(_, n)| n + 1);
                // The first attempt may have come between the replacements of two files.
                if attempts == 2 {
                    let what =
                        format!("{error}; the previous TLS files stay in use, but a restart would fail");
                    self.events.emit(Event::Warning { what });
                }
                self.failure = Some((error, attempts));
            }
        }
        self.check_expiry();
    }

    /// Warns if the certificate, which a renewal may have changed too, expires soon.
    fn check_expiry(&mut self) {
        let certificate = self.credentials.certificate();
        let days = (certificate.expires - (clock::wall().0 / 1000) as i64).div_euclid(DAY_SECONDS);
        if days < WARN_DAYS && self.warned.replace(days) != Some(days) {
            let (verb, date) = (if days < 0 { "expired" } else { "expires" }, certificate.expiry_date());
            let what =
                format!("the TLS certificate {verb} on {date}; replace it, or run `quorate tls renew`");
            self.events.emit(Event::Warning { what });
        }
    }
}

/// An agent whose sockets go through a TLS layer.
struct Secured {
    agent: Box<dyn NodeAgent>,
    /// Both agents run on one thread, so nobody waits for this lock.
    layer: Arc<Mutex<Layer>>,
    /// The agent's index on its thread, by which completions are addressed to it.
    slot: u8,
    /// Whether this agent accepts the connections. It then gets the completions of the layer's own operations, and runs the layer.
    listens: bool,
}

/// Passes the layer's pending completions to the agent. Returns their number.
fn deliver(layer: &mut Layer, slot: u8, agent: &mut dyn NodeAgent, driver: &mut dyn Driver) -> usize {
    let mut count = 0;
    while let Some(completion) = layer.completion(slot) {
        agent.complete(completion, &mut layer.over(driver));
        count += 1;
    }
    count
}

impl Agent for Secured {
    fn name(&self) -> &'static str {
        self.agent.name()
    }
    fn start(&mut self, slot: u8, driver: &mut dyn Driver) -> std::io::Result<()> {
        self.slot = slot;
        self.agent.start(slot, &mut lock(&self.layer).over(driver))
    }
    fn complete(&mut self, completion: Completion, driver: &mut dyn Driver) {
        let mut layer = lock(&self.layer);
        layer.complete(completion, driver);
        deliver(&mut layer, self.slot, self.agent.as_mut(), driver);
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        let mut layer = lock(&self.layer);
        let done = if self.listens { layer.work(driver) } else { 0 };
        let done = done + deliver(&mut layer, self.slot, self.agent.as_mut(), driver);
        let done = done + self.agent.work(&mut layer.over(driver));
        done + usize::from(layer.has_work())
    }
    fn deadline(&self) -> Option<Instant> {
        self.agent
            .deadline()
            .into_iter()
            .chain(self.listens.then(|| lock(&self.layer).deadline()).flatten())
            .min()
    }
    fn failure(&self) -> Option<String> {
        self.agent.failure()
    }
    fn take_warnings(&mut self) -> Vec<String> {
        let mut warnings = self.agent.take_warnings();
        warnings.extend(self.listens.then(|| lock(&self.layer).take_warning()).flatten());
        warnings
    }
}

impl Metered for Secured {
    fn report(&self, to: &mut dyn Report) {
        self.agent.report(to);
        if self.listens {
            lock(&self.layer).report(to);
        }
    }
}
