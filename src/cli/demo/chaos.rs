//! `demo --chaos`: keeps a light load on the cluster, and injects one fault at a time.

use super::tell;
use crate::cluster::Children;
use crate::exit::{Exit, Failure};
use crate::files::NodeLayout;
use crate::init::Layout;
use crate::output::Output;
use quorate_replica::status::Client;
use quorate_runtime::config::units::{duration_or_seconds, show_duration};
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::Token;
use serde_json::json;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const FLUSH_DELAY: &str = "200ms";
const TIMEOUT: Duration = Duration::from_secs(2);
/// Each node's client sends this many commands at once, a third of them writes, and then pauses.
const PIPELINE: u32 = 12;
const LOAD_PAUSE: Duration = Duration::from_millis(25);
const KEYS: u32 = 1000;

#[derive(Clone, Copy)]
enum Fault {
    SlowDisk,
    Pause,
    Crash,
}

const FAULTS: [Fault; 3] = [Fault::SlowDisk, Fault::Crash, Fault::Pause];

pub(super) fn parse_period(text: &str) -> Result<Duration, String> {
    let period = duration_or_seconds(text).ok().filter(|period| (1..=3600).contains(&period.as_secs()));
    period.ok_or_else(|| format!("{text:?} is not a duration from 1s to 1h; write it like 12s"))
}

/// Checks that the cluster keeps a quorum during a fault.
pub(super) fn check(layout: &Layout) -> Result<(), Failure> {
    if layout.nodes.len() < 3 || layout.faulty == Some(0) {
        let why = "--chaos needs a cluster that tolerates a fault; use at least 3 nodes, or 4 with a Byzantine-tolerant protocol";
        return Err(Failure::usage(why));
    }
    Ok(())
}

/// The schedule: calm for one and a half periods, then a fault for one period, and so on.
pub(super) struct Chaos<'a> {
    layout: &'a Layout,
    access: Access,
    period: Duration,
    next_at: Instant,
    injected: usize,
    active: Option<(Fault, &'a NodeLayout)>,
    /// The load ends when this is dropped.
    _load: Arc<()>,
}

impl<'a> Chaos<'a> {
    pub fn start(layout: &'a Layout, period: Duration, access: &Access) -> Result<Chaos<'a>, Failure> {
        let token =
            Token::read(&layout.token_file).map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
        let load = Arc::new(());
        for node in &layout.nodes {
            let (address, access, running) = (node.client.clone(), access.clone(), Arc::downgrade(&load));
            std::thread::spawn(move || {
                while send_load(&address, &running, &access).is_err() && 0 < running.strong_count() {
                    std::thread::sleep(10 * LOAD_PAUSE);
                }
            });
        }
        let next_at = Instant::now() + period * 3 / 2;
        Ok(Chaos {
            layout,
            access: access.with_token(token),
            period,
            next_at,
            injected: 0,
            active: None,
            _load: load,
        })
    }

    /// Begins or ends a fault if that is due.
    pub fn tick(&mut self, children: &mut Children, output: Output) -> Result<(), Failure> {
        if Instant::now() < self.next_at {
            return Ok(());
        }
        if let Some((fault, node)) = self.active.take() {
            self.end(fault, node, children, output)?;
            self.next_at = Instant::now() + self.period * 3 / 2;
        } else if children.len() == self.layout.nodes.len() {
            // While a node is down for another reason, one more fault could cost the quorum.
            self.begin(children, output);
            self.next_at = Instant::now() + self.period;
        }
        Ok(())
    }

    fn begin(&mut self, children: &mut Children, output: Output) {
        // Node 1 is spared, because it serves the console whose address was printed.
        let victims = &self.layout.nodes[1..];
        let (fault, node) = (FAULTS[self.injected % FAULTS.len()], &victims[self.injected % victims.len()]);
        self.injected += 1;
        let (name, what, has_begun) = match fault {
            Fault::SlowDisk => ("slow-disk", "has a slow disk", self.delay_flushes(node, FLUSH_DELAY)),
            Fault::Pause => ("pause", "is paused", children.pause(node.id)),
            Fault::Crash => ("crash", "is killed, and stays down", children.kill(node.id)),
        };
        // A request without an answer may still have taken effect, so the fault is ended in any case.
        self.active = Some((fault, node));
        if has_begun {
            let text = format!("chaos: node {} {what} for {}", node.id, show_duration(self.period));
            tell(output, &text, json!({"chaos": name, "node": node.id.0}));
        }
    }

    fn end(
        &self,
        fault: Fault,
        node: &NodeLayout,
        children: &mut Children,
        output: Output,
    ) -> Result<(), Failure> {
        match fault {
            Fault::SlowDisk => _ = self.delay_flushes(node, "0s"),
            Fault::Pause => children.resume(),
            Fault::Crash => children.start_node(node)?,
        }
        tell(
            output,
            &format!("chaos: the fault of node {} has ended", node.id),
            json!({"chaos": "ended", "node": node.id.0}),
        );
        Ok(())
    }

    fn delay_flushes(&self, node: &NodeLayout, by: &str) -> bool {
        Client::new(&node.admin, TIMEOUT, &self.access).post(&format!("/flush-delay?to={by}")).is_ok()
    }
}

/// Connects to a node, and sends load until `running` is dropped. Every reply is one line, because the
/// commands are `INCR` and `EXISTS`.
fn send_load(address: &str, running: &Weak<()>, access: &Access) -> io::Result<()> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    match access.connector() {
        Some(connector) => send_on(BufReader::new(connector.connect(address, stream)?), running),
        None => send_on(BufReader::new(stream), running),
    }
}

fn send_on(mut stream: BufReader<impl io::Read + Write>, running: &Weak<()>) -> io::Result<()> {
    let (mut key, mut line) = (0, String::new());
    while 0 < running.strong_count() {
        let mut commands = String::new();
        for index in 0..PIPELINE {
            key = (key + 1) % KEYS;
            commands +=
                &format!("{} chaos:{key}\r\n", if index < PIPELINE * 2 / 3 { "EXISTS" } else { "INCR" });
        }
        stream.get_mut().write_all(commands.as_bytes())?;
        for _ in 0..PIPELINE {
            line.clear();
            if stream.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        std::thread::sleep(LOAD_PAUSE);
    }
    Ok(())
}
