//! Verified load: clients record every reply, and the history is checked for linearizability at the end. That
//! reveals lost writes, stale reads and increments that count twice.
//!
//! The clients are those of the harness. They share no code with the product except the checker.

use super::harness::{Client, Cluster, Reply, await_some, await_true};
use quorate_core::base::Prng;
use quorate_core::limits::NODES_MAX;
use quorate_sim::history::{
    self, HistoryWriter, Limits, Model, Outcome, Record, Recorder, Verb, Verdict, WireValue, formats,
};
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The number of clients per node.
const CLIENTS: usize = 2;
/// The number of keys in use at a time. It is small, so that clients contend for them.
const KEYS: u64 = 40;
/// The clients move to new keys after this many operations, because short histories per key are quick to
/// check. In this file, an `epoch` is the period of one such set of keys.
const OPERATIONS: u64 = 800;
/// Bytes that pad a value.
const PADDING: usize = 200;
/// The pause between two commands of a client, which leaves a small machine CPU time for the nodes.
const PAUSE: Duration = Duration::from_millis(1);
/// The time limit for checking a history. After it the verdict is "undecided".
const CHECK_WITHIN: Duration = Duration::from_secs(120);

/// An acknowledged write: its client, and the times of its request and its reply.
#[derive(Clone, Copy)]
struct Written {
    client: u64,
    asked: Instant,
    answered: Instant,
}

/// The state that all clients share.
struct Shared {
    begun: Instant,
    /// The keys are spread over these prefixes.
    prefixes: &'static [&'static str],
    stop: AtomicBool,
    operations: AtomicU64,
    /// All acknowledged writes.
    written: Mutex<Vec<Written>>,
}

/// A running load.
pub struct Load {
    _stop: Stop,
    shared: Arc<Shared>,
    recorder: Recorder,
    history: SharedBuffer,
    clients: Vec<JoinHandle<()>>,
    /// The id and address of each node or native client that gets load.
    places: Vec<(usize, String)>,
}

/// Stops the clients when a test fails, because another cluster may get its ports.
struct Stop(Arc<Shared>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

/// A history in memory.
#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("nobody panics in it").write(bytes)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Load {
    /// Starts load on all nodes. Each client begins at its own node, and moves to the next if that one fails.
    pub fn start(cluster: &Cluster) -> Load {
        Load::through(cluster, (1..=cluster.clients.len()).collect())
    }

    /// Like `start`, with keys that are spread over several prefixes.
    pub fn with_prefixes(cluster: &Cluster, prefixes: &'static [&'static str]) -> Load {
        Load::of((1..).zip(cluster.clients.clone()).collect(), prefixes)
    }

    /// Like `start`, through these nodes only.
    pub fn through(cluster: &Cluster, nodes: Vec<usize>) -> Load {
        Load::at(nodes.iter().map(|node| (*node, cluster.clients[node - 1].clone())).collect())
    }

    /// Like `start`, through the nodes or native clients with these ids and addresses.
    pub fn at(places: Vec<(usize, String)>) -> Load {
        Load::of(places, &[""])
    }

    fn of(places: Vec<(usize, String)>, prefixes: &'static [&'static str]) -> Load {
        let addresses: Vec<String> = places.iter().map(|(_, address)| address.clone()).collect();
        let history = SharedBuffer::default();
        let recorder = Recorder::new(history.clone(), Some(Model::Any)).expect("memory takes everything");
        let shared = Arc::new(Shared {
            begun: Instant::now(),
            prefixes,
            stop: AtomicBool::new(false),
            operations: AtomicU64::new(0),
            written: Mutex::new(Vec::new()),
        });
        let spawn = |number: usize| {
            let worker = Worker {
                number: number as u64,
                addresses: addresses.clone(),
                node: number % addresses.len(),
                client: None,
                random: Prng::from_seed(number as u64),
                writes: 0,
                writer: recorder.writer(),
                shared: shared.clone(),
            };
            std::thread::spawn(move || worker.run())
        };
        let clients = (0..CLIENTS * addresses.len()).map(spawn).collect();
        Load { _stop: Stop(shared.clone()), shared, recorder, history, clients, places }
    }

    /// Waits until `more` further writes are acknowledged.
    pub fn await_more(&self, more: usize) {
        let goal = self.acknowledged() + more;
        await_true(
            || goal <= self.acknowledged(),
            || format!("{goal} writes are acknowledged, so far {}", self.acknowledged()),
        );
    }

    /// Waits until every client has had `more` further writes acknowledged, which shows that none is starved.
    pub fn await_each(&self, more: usize) {
        let since = Instant::now();
        let fewest = || {
            let written = self.shared.written.lock().expect("nobody panics in it");
            let mut served = vec![0; self.clients.len()];
            let later = written.iter().filter(|write| since <= write.asked);
            later.for_each(|write| served[write.client as usize] += 1);
            served.into_iter().min().expect("there are clients")
        };
        await_true(
            || more <= fewest(),
            || format!("each client has {more} writes acknowledged, so far {}", fewest()),
        );
    }

    /// The number of acknowledged writes so far.
    pub fn acknowledged(&self) -> usize {
        self.shared.written.lock().expect("nobody panics in it").len()
    }

    /// Marks the beginning of a fault, which the test then causes. `name` labels it in the output.
    pub fn fault(&self, name: &str) -> Fault<'_> {
        Fault { load: self, name: name.to_string(), since: Instant::now() }
    }

    /// Kills and restarts all running nodes, and waits until `writes` further writes are acknowledged.
    pub fn survive_restart(&self, cluster: &mut Cluster, name: &str, writes: usize) {
        cluster.restart_all();
        self.fault(name).recovered(writes);
    }

    /// Stops the load, reads every key through each running node or native client that got load, and checks
    /// the whole history.
    pub fn finish(self, cluster: &Cluster) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.clients.into_iter().for_each(|client| client.join().expect("a client that ends"));
        let Shared { begun, prefixes, .. } = *self.shared;
        let epochs = self.shared.operations.load(Ordering::Relaxed) / OPERATIONS;
        let keys: Vec<String> =
            (0..=epochs).flat_map(|epoch| (0..KEYS).map(move |key| name(prefixes, epoch, key))).collect();
        let running = cluster.running();
        let is_there = |id: &usize| NODES_MAX < *id || running.contains(id);
        for (id, address) in self.places.iter().filter(|(id, _)| is_there(id)) {
            read_all((*id, address), &keys, begun, self.recorder.writer());
        }
        self.recorder.finish().expect("memory takes everything");
        check_history(&self.history.0.lock().expect("nobody panics in it"));
    }
}

/// A fault, from its beginning to the recovery.
pub struct Fault<'a> {
    load: &'a Load,
    name: String,
    since: Instant,
}

impl Fault<'_> {
    /// Restarts the fault's clock, because the time without a majority does not count as recovery time.
    pub fn majority_is_back(&mut self) {
        self.since = Instant::now();
    }

    /// Waits until `writes` writes that were sent after the fault began are acknowledged, and prints the
    /// longest time without such an acknowledgement. The time to the first one would be misleading, because a
    /// network split takes a moment to set up and lets some writes through.
    pub fn recovered(self, writes: usize) {
        let since = || -> Vec<Written> {
            let written = self.load.shared.written.lock().expect("nobody panics in it");
            written.iter().filter(|write| self.since <= write.asked).copied().collect()
        };
        let done = || Some(since()).filter(|done| writes <= done.len());
        let done =
            await_some(done, || format!("{}: {writes} writes after it, so far {}", self.name, since().len()));
        let mut answered: Vec<Instant> = done.iter().map(|write| write.answered).collect();
        answered.sort_unstable();
        let gaps = answered.windows(2).map(|pair| pair[1] - pair[0]);
        let pause = gaps.chain([answered[0] - self.since]).max().expect("one at least");
        println!("fault | {:<64} | {:>6.0} ms |", self.name, pause.as_secs_f64() * 1e3);
    }
}

/// One client of the load, which runs on its own thread.
struct Worker {
    number: u64,
    addresses: Vec<String>,
    /// The index in `addresses` of the next node to connect to.
    node: usize,
    client: Option<Client>,
    random: Prng,
    /// Counts its commands, which makes each written value unique.
    writes: u64,
    writer: HistoryWriter,
    shared: Arc<Shared>,
}

/// Returns the name of key number `key` in the set of keys `epoch`.
fn name(prefixes: &[&str], epoch: u64, key: u64) -> String {
    // Every fourth key is a counter.
    let kind = if key.is_multiple_of(4) { "counter" } else { "register" };
    format!("{}{kind}:{epoch}:{key}", prefixes[(key / 4) as usize % prefixes.len()])
}

impl Worker {
    fn run(mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            std::thread::sleep(PAUSE);
            if self.client.is_none() {
                self.client = Client::connect(&self.addresses[self.node]).ok();
                self.node = (self.node + 1) % self.addresses.len();
                continue;
            }
            let epoch = self.shared.operations.fetch_add(1, Ordering::Relaxed) / OPERATIONS;
            let key = self.random.below(KEYS);
            self.operate(&name(self.shared.prefixes, epoch, key), key.is_multiple_of(4));
        }
    }

    /// Sends a read or a write of `key`, and records its reply. The write is `INCR` if `counts` is set, and
    /// otherwise `SET`.
    fn operate(&mut self, key: &str, counts: bool) {
        let is_read = self.random.chance(1, 2);
        self.writes += 1;
        let value = format!("{}-{} {}", self.number, self.writes, "x".repeat(PADDING));
        let (verb, argv) = match (is_read, counts) {
            (true, _) => (Verb::Read, vec!["GET", key]),
            (false, true) => (Verb::Add, vec!["INCR", key]),
            (false, false) => (Verb::Write, vec!["SET", key, &value]),
        };
        let asked = Instant::now();
        let client = self.client.as_mut().expect("checked by `run`");
        let reply = client.command(&argv);
        let answered = Instant::now();
        let (outcome, result) = match &reply {
            Ok(Reply::Error(text)) => (refused_or_unknown(text), None),
            Ok(Reply::Bulk(Some(value))) => (Outcome::Ok, Some(WireValue::Text(value))),
            Ok(Reply::Bulk(None)) => (Outcome::Ok, Some(WireValue::Nil)),
            Ok(Reply::Integer(sum)) => (Outcome::Ok, Some(WireValue::Integer(*sum))),
            Ok(Reply::Simple(_)) => (Outcome::Ok, None),
            Ok(Reply::Array(_)) => panic!("{argv:?} is answered with {reply:?}"),
            Err(_) => (Outcome::Unknown, None),
        };
        let args = match verb {
            Verb::Add => vec![WireValue::Integer(1)],
            Verb::Write => vec![WireValue::Text(value.as_bytes())],
            _ => vec![],
        };
        let nanos = |at: Instant| (at - self.shared.begun).as_nanos() as u64;
        let (start, end) = (nanos(asked), nanos(answered));
        let key = key.as_bytes();
        self.writer.record(&Record {
            client: self.number,
            key,
            verb,
            args: &args,
            outcome,
            result,
            start,
            end,
        });
        if outcome == Outcome::Ok && !is_read {
            let written = Written { client: self.number, asked, answered };
            self.shared.written.lock().expect("nobody panics in it").push(written);
        }
        if reply.is_err() {
            self.client = None;
        }
    }
}

/// Classifies an error as a refusal (no effect) or an unknown outcome. Any other error fails the test.
fn refused_or_unknown(text: &str) -> Outcome {
    let refusals = ["CLUSTERDOWN", "LOADING", "TRYAGAIN", "OVERLOADED"];
    match text.split(' ').next().unwrap_or_default() {
        "INDETERMINATE" => Outcome::Unknown,
        word => {
            assert!(refusals.contains(&word), "unexpected error {text:?}");
            Outcome::Fail
        }
    }
}

/// Reads all keys through one node or native client, and retries refused reads.
fn read_all((id, address): (usize, &str), keys: &[String], begun: Instant, mut writer: HistoryWriter) {
    for chunk in keys.chunks(200) {
        let read = || {
            let mut client = Client::connect(address).ok()?;
            let start = begun.elapsed().as_nanos() as u64;
            chunk.iter().try_for_each(|key| client.send(&["GET", key])).ok()?;
            let replies: Vec<Reply> = chunk.iter().map(|_| client.reply()).collect::<Result<_, _>>().ok()?;
            let bulk = replies.iter().all(|reply| matches!(reply, Reply::Bulk(_)));
            bulk.then(|| (start, begun.elapsed().as_nanos() as u64, replies))
        };
        let (start, end, replies) = await_some(read, || format!("{id} reads"));
        for (key, reply) in chunk.iter().zip(&replies) {
            let result = match reply {
                Reply::Bulk(Some(value)) => WireValue::Text(value),
                _ => WireValue::Nil,
            };
            writer.record(&Record {
                client: 1_000 + id as u64,
                key: key.as_bytes(),
                verb: Verb::Read,
                args: &[],
                outcome: Outcome::Ok,
                result: Some(result),
                start,
                end,
            });
        }
    }
}

/// Ends a check that takes too long. Such a check proves nothing.
struct Bounded(Instant);

impl Limits for Bounded {
    fn go_on(&mut self, _steps: u64, _passed: f64) -> bool {
        self.0.elapsed() < CHECK_WITHIN
    }
    fn memory(&self) -> usize {
        1 << 30
    }
}

fn check_history(bytes: &[u8]) {
    let (history, _) = formats::read(bytes, None, &mut |_| ()).expect("what was recorded is read again");
    let report = history::check(&history, None, &mut Bounded(Instant::now())).expect("verbs of the model");
    if report.verdict != Verdict::Linearizable {
        let kept = std::env::temp_dir().join(format!("quorate-test-history-{}.jsonl", std::process::id()));
        let saved = std::fs::write(&kept, bytes);
        panic!("{}; see {} ({saved:?}): {:?}", report.verdict.name(), kept.display(), report.offences);
    }
    let (operations, keys, unknown) = (history.operations.len(), history.keys.len(), history.unknown());
    println!(
        "history | linearizable: {operations} operations on {keys} keys, {unknown} with unknown outcome"
    );
}
