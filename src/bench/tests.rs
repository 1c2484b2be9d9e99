//! Tests the load generator of `quorate bench` against a minimal Redis server, and tests the *hardware
//! baseline*: processes that only send and store the bytes of a replicated write, without any consensus
//! logic. Here those processes run as threads.
//!
//! In a *closed loop* each reply triggers the next command. In an *open loop* commands are due at a fixed
//! rate, and latency counts from the time when a command was due.

use super::generator::{Measured, Observer, Phase, Setup, generate, generate_with};
use super::limit::node::{self, NodeOptions, Stop};
use super::limit::pbft::MESSAGE_BYTES;
use super::plan::Plan;
use super::workload::{KEY_PREFIX, Workload};
use crate::history::{Ended, HistoryRecorder, Seen};
use crate::workload::mix::Mix;
use quorate_core::base::{GROUP_ONE, View};
use quorate_core::wire::codec::{self, HeaderBuffer};
use quorate_core::wire::{Message, frame, pbft};
use quorate_runtime::http::client::Access;
use quorate_runtime::io::{Uring, UringOptions};
use std::collections::{HashMap, HashSet};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Returns a short closed-loop load: four connections with three commands in flight on each.
pub(super) fn plan() -> Plan {
    Plan {
        connections: 4,
        in_flight: 3,
        pipeline: 1,
        value_bytes: 32,
        keys: 100,
        key_prefix: KEY_PREFIX.into(),
        skew: 0.0,
        read_percent: 25,
        rate: None,
        warm_up: Duration::from_millis(50),
        duration: Duration::from_millis(300),
        seed: 1,
        password: None,
        etcd: false,
    }
}

/// Returns the reply to a command, given its name and its number on the connection. `None` closes the
/// connection.
pub(super) type Answer = Box<dyn Fn(&str, u64) -> Option<Vec<u8>> + Send + Sync>;

/// Starts a server with one thread per connection, and returns its address.
pub(super) fn responder(answer: Answer) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let answer = Arc::new(answer);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let answer = answer.clone();
            std::thread::spawn(move || serve(stream.unwrap(), &answer));
        }
    });
    address
}

fn serve(mut stream: TcpStream, answer: &Answer) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    for number in 0.. {
        let Some(name) = read_command(&mut reader) else { return };
        match answer(&name, number) {
            Some(reply) if stream.write_all(&reply).is_ok() => {}
            _ => return,
        }
    }
}

/// Reads a command and returns its name.
pub(super) fn read_command(reader: &mut impl BufRead) -> Option<String> {
    let mut line = String::new();
    reader.read_line(&mut line).ok().filter(|count| 0 < *count)?;
    let count: usize = line.trim_end().strip_prefix('*')?.parse().ok()?;
    let mut name = None;
    for _ in 0..count {
        line.clear();
        reader.read_line(&mut line).ok()?;
        let len: usize = line.trim_end().strip_prefix('$')?.parse().ok()?;
        let mut bytes = vec![0; len + 2];
        reader.read_exact(&mut bytes).ok()?;
        let text = String::from_utf8(bytes).ok()?;
        name = name.or(Some(text.trim_end().to_string()));
    }
    name
}

fn normal_reply(name: &str) -> Vec<u8> {
    if name == "GET" { b"$5\r\nvalue\r\n".to_vec() } else { b"+OK\r\n".to_vec() }
}

/// Records the phases that the generator reports.
#[derive(Default)]
pub(super) struct Phases(Vec<Phase>);

impl Observer for Phases {
    fn phase(&mut self, phase: Phase) {
        self.0.push(phase);
    }
    fn progress(&mut self, thousandths: u64, _per_second: u64) {
        assert!(thousandths <= 1000);
    }
}

/// Runs the generator, checks that it went through all phases, and returns its measurements. `killed_at` is
/// the time at which a leader was killed, from which recovery is timed, or 0 for none.
fn run(plan: &Plan, endpoints: &[String], killed_at: u64) -> Measured {
    let mut driver =
        Uring::new(UringOptions { write_buffers: 0, ..UringOptions::from_environment() }).unwrap();
    let mut phases = Phases::default();
    let killed_at = Arc::new(AtomicU64::new(killed_at));
    let measured = generate(&mut driver, plan, endpoints, killed_at, &mut phases, None).unwrap();
    assert_eq!(phases.0, [Phase::WarmUp, Phase::Measure, Phase::Drain, Phase::Done]);
    measured
}

#[test]
fn a_closed_loop_keeps_its_window_and_counts_every_answer() {
    let measured = run(&plan(), &[responder(Box::new(|name, _| Some(normal_reply(name))))], 0);
    assert!(0 < measured.ok);
    assert_eq!((measured.errors, measured.indeterminate, measured.lost), (0, 0, 0));
    let recorded = measured.recorder.total().len();
    // The commands sent and those answered in the measured time differ by the ones in flight at its start and
    // end.
    assert!(recorded.abs_diff(measured.ok) <= 2 * 4 * 3, "{recorded} {}", measured.ok);
    assert_eq!(measured.recorder.ticks().len(), 3);
    assert!(measured.recovery.is_none());
}

#[test]
fn a_read_modify_write_is_one_operation_and_writes_only_after_its_read_has_succeeded() {
    for reads_fail in [false, true] {
        let writes = Arc::new(AtomicU64::new(0));
        let seen = writes.clone();
        let endpoint = responder(Box::new(move |name, _| {
            seen.fetch_add(u64::from(name == "SET"), Ordering::Relaxed);
            Some(if reads_fail { b"-ERR no\r\n".to_vec() } else { normal_reply(name) })
        }));
        let setup = Setup { mix: Some(Mix::YcsbF), ..Setup::PLAIN };
        let plan = Plan { rate: Some(1000), warm_up: Duration::ZERO, ..plan() };
        let mut driver =
            Uring::new(UringOptions { write_buffers: 0, ..UringOptions::from_environment() }).unwrap();
        let measured = generate_with(
            setup,
            &mut driver,
            &plan,
            &[endpoint],
            Arc::default(),
            &mut Phases::default(),
            None,
        )
        .unwrap();
        let writes = writes.load(Ordering::Relaxed);
        if reads_fail {
            assert_eq!((measured.errors, writes), (300, 0));
        } else {
            let counts: Vec<_> = measured.recorder.kinds().map(|(kind, nanos)| (kind, nanos.len())).collect();
            assert_eq!(counts, [("read", 300 - writes), ("read-modify-write", writes)]);
            assert!(measured.succeeded == 300 && measured.ok <= 300);
        }
    }
}

#[test]
fn an_error_counts_for_its_own_command_in_a_pipeline() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = server.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let mut stream = server.accept().unwrap().0;
        let mut reader = BufReader::new(stream.try_clone().unwrap());
        let reply = |name: String| if name == "GET" { "-ERR no\r\n" } else { "+OK\r\n" };
        // The replies of a whole pipeline arrive together.
        while let Some(all) =
            (0..10).map(|_| read_command(&mut reader).map(reply)).collect::<Option<String>>()
        {
            stream.write_all(all.as_bytes()).unwrap();
        }
    });
    let plan = Plan { connections: 1, in_flight: 10, rate: Some(1000), warm_up: Duration::ZERO, ..plan() };
    let measured = run(&plan, &[endpoint], 0);
    let operations = crate::report::OperationReport::all(&measured.recorder);
    let [read, write] = ["read", "write"].map(|name| operations[name].outcomes);
    assert_eq!((read.succeeded, write.errors, read.errors + write.succeeded), (0, 0, 300));
    assert_eq!((measured.errors, operations["write"].count), (read.errors, write.succeeded));
}

/// The server stalls once for 200 ms. Every command that became due meanwhile must count its wait as latency.
#[test]
fn an_open_loop_charges_a_stalled_server_for_all_that_fell_due() {
    // One connection with a window of one: each command behind the stall waits, and its wait counts from when it was due.
    let stall = Duration::from_millis(200);
    let stalled = AtomicU64::new(0);
    let answer: Answer = Box::new(move |name, number| {
        if number == 150 && stalled.fetch_add(1, Ordering::Relaxed) == 0 {
            std::thread::sleep(stall);
        }
        Some(normal_reply(name))
    });
    let rate = 1000;
    let plan = Plan {
        connections: 1,
        in_flight: 1,
        pipeline: 1,
        rate: Some(rate),
        read_percent: 0,
        warm_up: Duration::ZERO,
        ..plan()
    };
    let plan = Plan { duration: Duration::from_millis(800), ..plan };
    let measured = run(&plan, &[responder(answer)], 0);
    let total = measured.recorder.total();
    assert_eq!(total.len(), 800, "every command of the schedule is sent and counted");
    // A closed loop would have seen one slow command. In an open loop, about half of the stalled commands
    // waited at least half of the stall.
    let slow = total.count_between(stall.as_nanos() as u64 / 2, u64::MAX);
    assert!(90 <= slow, "{slow} of {} waited", total.len());
}

#[test]
fn errors_are_classified_and_not_counted_as_latencies() {
    let answer: Answer = Box::new(|_, number| {
        Some(match number % 4 {
            0 => b"-ERR no\r\n".to_vec(),
            1 => b"-INDETERMINATE who knows\r\n".to_vec(),
            _ => b"+OK\r\n".to_vec(),
        })
    });
    let measured = run(&Plan { read_percent: 0, ..plan() }, &[responder(answer)], 0);
    assert!(0 < measured.errors && 0 < measured.indeterminate && 0 < measured.ok);
    assert_eq!(
        measured.texts.keys().map(String::as_str).collect::<Vec<_>>(),
        ["ERR no", "INDETERMINATE who knows"]
    );
    assert!(measured.errors.abs_diff(measured.indeterminate) <= 2 * 12);
}

#[test]
fn a_lost_connection_goes_to_the_next_endpoint_and_recovery_is_timed() {
    let seen = Arc::new(Mutex::new(0u64));
    let count = seen.clone();
    // The first server closes its connections and the second does not. Commands that were cut off have an
    // unknown outcome.
    let breaks = responder(Box::new(|name, number| (number < 20).then(|| normal_reply(name))));
    let stays = responder(Box::new(move |name, _| {
        *count.lock().unwrap() += 1;
        Some(normal_reply(name))
    }));
    let plan = Plan { connections: 1, warm_up: Duration::ZERO, read_percent: 0, ..plan() };
    let measured = run(&plan, &[breaks, stays], 1);
    assert_eq!(measured.lost, 1);
    assert!(0 < measured.indeterminate && measured.indeterminate <= 3);
    assert!(0 < *seen.lock().unwrap());
    assert!(measured.recovery.is_some());
}

/// The operations that a history recorder received.
#[derive(Default)]
struct Recorded {
    /// The number of operations with each outcome.
    ended: HashMap<Ended, u64>,
    /// The values that successful reads returned.
    reads: HashSet<Option<Vec<u8>>>,
}

impl HistoryRecorder for Recorded {
    fn ended(&mut self, operation: &Seen<'_>) {
        assert!(operation.start <= operation.end && operation.key.starts_with(KEY_PREFIX));
        assert!(operation.wrote.is_none() || operation.read.is_none());
        *self.ended.entry(operation.ended).or_default() += 1;
        if operation.wrote.is_none() && operation.ended == Ended::Done {
            self.reads.insert(operation.read.map(<[u8]>::to_vec));
        }
    }
}

#[test]
fn the_history_has_every_command_whatever_its_outcome() {
    let asked = Arc::new(AtomicU64::new(0));
    let count = asked.clone();
    let answer: Answer = Box::new(move |name, number| {
        count.fetch_add(1, Ordering::Relaxed);
        match number % 50 {
            7 => Some(b"-CLUSTERDOWN no leader\r\n".to_vec()),
            8 => Some(b"-INDETERMINATE who knows\r\n".to_vec()),
            9 if name == "GET" => Some(b"$-1\r\n".to_vec()),
            _ => (number < 200).then(|| normal_reply(name)),
        }
    });
    let mut recorded = Recorded::default();
    let mut driver =
        Uring::new(UringOptions { write_buffers: 0, ..UringOptions::from_environment() }).unwrap();
    let endpoints = [responder(answer)];
    let mut phases = Phases::default();
    let measured =
        generate(&mut driver, &plan(), &endpoints, Arc::default(), &mut phases, Some(&mut recorded)).unwrap();
    let count = |ended| recorded.ended.get(&ended).copied().unwrap_or(0);
    assert!(0 < measured.lost && 0 < count(Ended::Refused) && measured.lost <= count(Ended::Unknown));
    // Of the commands lost with a connection, the server has seen only the first.
    let most = asked.load(Ordering::Relaxed) + measured.lost * 2;
    let all = recorded.ended.values().sum::<u64>();
    assert!(asked.load(Ordering::Relaxed) <= all && all <= most, "{all} of at most {most}");
    assert_eq!(
        recorded.reads,
        HashSet::from([None, Some(b"value".to_vec())]),
        "no write of ours has that value"
    );
    assert!(!measured.touched.is_empty() && measured.touched.is_sorted());
}

#[test]
fn every_key_is_read_back_through_any_live_endpoint() {
    let refused = Arc::new(AtomicU64::new(0));
    let answer: Answer = Box::new(move |name, _| {
        assert_eq!(name, "GET");
        let first = refused.fetch_add(1, Ordering::Relaxed) < 3;
        Some(if first { b"-CLUSTERDOWN no leader\r\n".to_vec() } else { normal_reply(name) })
    });
    let mut recorded = Recorded::default();
    let endpoints = ["/nonexistent/socket".to_string(), responder(answer)];
    super::readback::read_back(
        super::generator::Setup::PLAIN,
        &plan(),
        &endpoints,
        &Access::plain(),
        &[3, 5, 7, 9],
        &mut recorded,
    )
    .unwrap();
    assert_eq!(recorded.ended, HashMap::from([(Ended::Done, 4)]));
}

/// `AUTH` is the first command on each connection, and a wrong password ends the run with an error.
#[test]
fn a_password_goes_first_and_a_refused_one_ends_the_bench() {
    let answer = |right: bool| -> Answer {
        Box::new(move |name, number| {
            assert_eq!(name == "AUTH", number == 0);
            Some(if name == "AUTH" && !right { b"-WRONGPASS no\r\n".to_vec() } else { normal_reply(name) })
        })
    };
    let plan = Plan { password: Some("secret".into()), ..plan() };
    assert!(0 < run(&plan, &[responder(answer(true))], 0).ok);
    let mut driver = Uring::new(UringOptions::from_environment()).unwrap();
    let refused = generate(
        &mut driver,
        &plan,
        &[responder(answer(false))],
        Arc::default(),
        &mut Phases::default(),
        None,
    );
    assert!(refused.err().unwrap().to_string().contains("WRONGPASS"));
}

#[test]
fn an_unreachable_server_is_an_error_with_an_exit_code() {
    let mut driver = Uring::new(UringOptions::from_environment()).unwrap();
    let endpoints = ["/nonexistent/socket".to_string()];
    let error = generate(&mut driver, &plan(), &endpoints, Arc::default(), &mut Phases::default(), None)
        .err()
        .unwrap();
    assert_eq!(super::LoadError::from(error).exit_code(), 3);
}

/// A baseline process, run as a thread.
struct Thread {
    address: String,
    stop: Stop,
    thread: std::thread::JoinHandle<()>,
}

/// Starts a hardware baseline. The leader is the last process. `pbft` selects PBFT's message pattern in place
/// of Raft's, and gives the group size from which one process collects the votes. If `dir` is given, every
/// second process writes a log there.
fn baseline(
    nodes: usize,
    pbft: Option<usize>,
    dir: Option<&std::path::Path>,
    command_bytes: usize,
) -> Vec<Thread> {
    let mut all: Vec<Thread> = Vec::new();
    for index in 0..nodes {
        let (tell, receiver) = channel();
        let known = if pbft.is_some() || index + 1 == nodes { &all[..] } else { &[] };
        let options = NodeOptions {
            listen: "127.0.0.1:0".into(),
            nodes,
            peers: known.iter().map(|peer| peer.address.clone()).collect(),
            pbft,
            // A process without a disk is faster than the others.
            file: dir.filter(|_| index % 2 == 0).map(|dir| dir.join(format!("bare-{index}"))),
            command_bytes,
        };
        let thread = std::thread::spawn(move || {
            let announce = move |address: &str, stop: Stop| tell.send((address.to_string(), stop)).unwrap();
            node::run(options, announce).unwrap();
        });
        let (address, stop) = receiver.recv().unwrap();
        all.push(Thread { address, stop, thread });
    }
    all
}

#[test]
fn the_baseline_answers_every_command_once() {
    let place = crate::data_dir::Place::choose(None, true).unwrap();
    let plan = Plan { read_percent: 0, value_bytes: 3000, in_flight: 64, ..plan() };
    let command_bytes = Workload::new(&plan, 0).write_bytes();
    for (nodes, pbft) in [(3, None), (1, Some(7)), (4, Some(7)), (4, Some(4)), (7, Some(7))] {
        for dir in [None, Some(place.path())] {
            let mut all = baseline(nodes, pbft, dir, command_bytes);
            let measured = run(&plan, &[all[nodes - 1].address.clone()], 0);
            assert!(0 < measured.ok, "{nodes} nodes, pbft: {pbft:?}, disk: {}", dir.is_some());
            assert_eq!((measured.errors, measured.indeterminate, measured.lost), (0, 0, 0));
            while let Some(node) = all.pop() {
                node.stop.stop();
                node.thread.join().unwrap();
            }
        }
    }
}

#[test]
fn a_baseline_vote_is_as_long_as_a_real_one() {
    let message = Message::Pbft(pbft::Message::Prepare { view: View(0), votes: vec![pbft::Vote::default()] });
    let mut headers = HeaderBuffer::new();
    codec::encode(&mut headers, GROUP_ONE, &message);
    assert_eq!(MESSAGE_BYTES, frame::HEADER_BYTES + headers.len());
}

#[test]
fn the_leader_query_tries_each_node() {
    let says = |role: &'static str| {
        responder(Box::new(move |name, _| {
            assert_eq!(name, "INFO");
            let text = format!("# Replication\r\nrole:{role}\r\n");
            Some(format!("${}\r\n{text}\r\n", text.len()).into_bytes())
        }))
    };
    let refuses = responder(Box::new(|_, _| Some(b"-LOADING wait\r\n".to_vec())));
    let endpoints = [refuses.clone(), says("slave"), says("master")];
    assert_eq!(crate::node_info::leader(&endpoints, None, &Access::plain()), Ok(2));
    let nobody = crate::node_info::leader(&endpoints[..2], None, &Access::plain()).unwrap_err();
    assert!(nobody.contains("role:slave"), "{nobody}");
    assert!(crate::node_info::leader(&[refuses], None, &Access::plain()).unwrap_err().contains("LOADING"));
}

#[test]
fn a_node_that_ends_before_it_is_ready_is_reported_with_its_last_lines() {
    use std::os::unix::fs::PermissionsExt;
    let place = crate::data_dir::Place::choose(None, true).unwrap();
    let program = place.path().join("node.sh");
    let layout = r#"{"nodes":[{"id":1,"config":"/nowhere/node-1.toml","client":"127.0.0.1:1","peer":"127.0.0.1:2","admin":"127.0.0.1:3"}]}"#;
    let script = format!(
        "#!/bin/sh\nif [ $1 = init ]; then echo '{layout}'; else echo 'the disk is gone' >&2; exit 6; fi\n"
    );
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
    let options = super::local::ClusterOptions {
        program,
        dir: place.path().to_path_buf(),
        nodes: 1,
        durability: "none".into(),
        spin: false,
        set: Vec::new(),
        wan: None,
        native: false,
        attack: None,
        variant: 1,
        access: Access::plain(),
    };
    let error = super::local::Cluster::start(&options).err().unwrap();
    assert!(error.to_string().contains("the disk is gone"), "{error}");
    assert_eq!(error.exit_code(), 5);
}
