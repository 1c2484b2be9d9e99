//! Tests the benchmark's load generator against servers that stall, disappear or refuse the *preload* (the
//! writes that create the keys before a run).
//!
//! An *open loop* sends at a fixed rate, and a *closed loop* keeps a fixed number of commands in flight. The
//! plan of these tests lasts 300 ms, with three commands in flight on each connection.

use super::generator::{Measured, Setup, generate_with};
use super::plan::Plan;
use super::report::Preloaded;
use super::tests::{Answer, Phases, plan, read_command, responder};
use crate::error::GenerateError;
use quorate_runtime::io::{Uring, UringOptions};
use std::io::{BufReader, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(300);
const OK: &[u8] = b"+OK\r\n";

fn run_with(setup: Setup<'_>, plan: &Plan, endpoint: String) -> Result<Measured, GenerateError> {
    let mut driver =
        Uring::new(UringOptions { write_buffers: 0, ..UringOptions::from_environment() }).unwrap();
    generate_with(setup, &mut driver, plan, &[endpoint], Arc::default(), &mut Phases::default(), None)
}

fn run(plan: &Plan, endpoint: String) -> Measured {
    run_with(Setup { timeout: TIMEOUT, ..Setup::PLAIN }, plan, endpoint).unwrap()
}

fn writes() -> Plan {
    Plan { connections: 1, read_percent: 0, warm_up: Duration::ZERO, ..plan() }
}

/// Answers the first `count` commands of a connection, and then reads without answering.
fn stalls_after(count: u64) -> String {
    responder(Box::new(move |_, number| Some(if number < count { OK.to_vec() } else { Vec::new() })))
}

#[test]
fn an_open_loop_records_every_command_of_a_stall_that_lasts_to_the_end() {
    // Each row has a rate and the number of commands that fall due. The backlog of the higher rate is
    // recorded in groups.
    for (rate, due) in [(1000, 300), (100_000, 30_000)] {
        let measured = run(&Plan { rate: Some(rate), ..writes() }, stalls_after(10));
        let latencies = measured.recorder.total();
        assert_eq!((latencies.len(), measured.succeeded + measured.unanswered), (due, due));
        assert!(measured.succeeded <= 10);
        assert_eq!((measured.indeterminate, measured.errors), (3, measured.unanswered - 3));
        assert!(measured.unanswered <= latencies.count_between(TIMEOUT.as_nanos() as u64, u64::MAX));
    }
}

#[test]
fn the_backlog_of_the_warm_up_is_not_counted() {
    let plan = Plan { rate: Some(1000), warm_up: Duration::from_millis(100), connections: 4, ..writes() };
    let measured = run(&plan, stalls_after(0));
    assert_eq!((measured.recorder.total().len(), measured.unanswered), (300, 300));
}

#[test]
fn a_closed_loop_records_its_window_even_if_the_stall_began_in_the_warm_up() {
    let measured = run(&Plan { warm_up: Duration::from_millis(50), ..writes() }, stalls_after(0));
    assert_eq!((measured.unanswered, measured.indeterminate, measured.errors), (3, 3, 0));
    assert_eq!(measured.recorder.total().count_between(TIMEOUT.as_nanos() as u64, u64::MAX), 3);
}

#[test]
fn a_closed_loop_counts_the_commands_that_wait_for_a_server_that_is_gone() {
    let place = crate::data_dir::Place::choose(None, true).unwrap();
    let path = place.path().join("socket");
    let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        drop(listener);
        read_command(&mut BufReader::new(&stream));
        stream.write_all(OK).unwrap();
    });
    let plan = Plan { in_flight: 1, duration: Duration::from_secs(1), ..writes() };
    let measured = run(&plan, path.display().to_string());
    // One command succeeded, one was cut off, and one waited for a connection until the end.
    assert_eq!((measured.succeeded, measured.indeterminate, measured.errors), (1, 1, 1));
    assert_eq!((measured.unanswered, measured.recorder.total().len()), (2, 3));
}

/// A native client, or a node without a quorum, turns a stall into error replies.
#[test]
fn the_latencies_of_slow_error_replies_are_recorded() {
    let answer: Answer = Box::new(|_, number| {
        std::thread::sleep(Duration::from_millis(110));
        Some(
            [&b"-INDETERMINATE timed out\r\n"[..], b"-CLUSTERDOWN no leader\r\n"][number as usize % 2]
                .to_vec(),
        )
    });
    let measured = run_with(Setup::PLAIN, &Plan { in_flight: 1, ..writes() }, responder(answer)).unwrap();
    assert!(0 < measured.indeterminate && measured.succeeded == 0);
    assert_eq!(measured.recorder.total().len(), measured.errors + measured.indeterminate);
}

#[test]
fn the_preload_retries_after_errors_and_is_not_measured() {
    let sets = AtomicU64::new(0);
    let answer: Answer = Box::new(move |name, _| {
        let reply: &[u8] = match name {
            "AUTH" => OK,
            "GET" => b"$1\r\nv\r\n",
            _ => match sets.fetch_add(1, Ordering::Relaxed) {
                0..5 => b"-CLUSTERDOWN no leader\r\n",
                5..15 => b"$-1\r\n",
                _ => OK,
            },
        };
        Some(reply.to_vec())
    });
    let plan = Plan { read_percent: 100, connections: 4, password: Some("secret".into()), ..writes() };
    let measured = run_with(Setup { preload: true, ..Setup::PLAIN }, &plan, responder(answer)).unwrap();
    assert_eq!(measured.preloaded, Some(Preloaded { written: 90, existing: 10, error: None }));
    assert_eq!((measured.hits, measured.misses, measured.errors), (measured.ok, 0, 0));
    assert!(measured.texts.is_empty());
}

#[test]
fn a_read_only_server_is_measured_without_a_preload_and_a_silent_one_is_an_error() {
    let answer: Answer = Box::new(|name, _| {
        Some(if name == "GET" { &b"$-1\r\n"[..] } else { b"-READONLY replica\r\n" }.to_vec())
    });
    let plan = Plan { read_percent: 100, ..writes() };
    let measured =
        run_with(Setup { preload: true, timeout: 3 * TIMEOUT, ..Setup::PLAIN }, &plan, responder(answer))
            .unwrap();
    assert_eq!(measured.preloaded.unwrap().error.as_deref(), Some("READONLY replica"));
    assert_eq!((measured.hits, measured.misses), (0, measured.ok));
    let silent = run_with(Setup { preload: true, timeout: TIMEOUT, ..Setup::PLAIN }, &plan, stalls_after(0));
    assert!(silent.err().unwrap().to_string().contains("while preloading"));
}
