//! Measures the cost of a command in the front end: from the receive buffer into a batch, the batch's digest,
//! and from the store's reply to the send. It uses the real agents, without a kernel or a store.
//!
//! `cargo bench --bench commands` runs it in full. Without `--bench` it runs small, as a test.

mod fixtures {
    pub mod front_end;
}

use fixtures::front_end::{FrontEnd, command};
use quorate_front::Options;
use quorate_resp::parse::{Parsed, Parser};
use quorate_resp::{batch, table};
use std::hint::black_box;
use std::time::Instant;

/// Sends one pipeline on every connection. Returns the nanoseconds to gather the commands, to close the
/// batches, and to reply.
fn turn(front_end: &mut FrontEnd, hash: &mut blake3::Hasher) -> [u64; 3] {
    let started = Instant::now();
    front_end.receive();
    let gathered = started.elapsed();
    let started = Instant::now();
    front_end.close_batches();
    let closed = started.elapsed();
    front_end.execute(hash);
    let started = Instant::now();
    front_end.send_replies();
    [gathered, closed, started.elapsed()].map(|took| took.as_nanos() as u64)
}

/// Returns the median of `rounds`, per command.
fn median(mut rounds: Vec<u64>, commands: usize) -> f64 {
    rounds.sort_unstable();
    rounds[rounds.len() / 2] as f64 / commands as f64
}

/// Measures and prints the cost per command when each connection sends pipelines of `depth` commands.
fn agents(name: &str, argv: &[&[u8]], connections: usize, depth: usize, rounds: usize) {
    let mut front_end = FrontEnd::new(connections, command(argv).repeat(depth));
    let mut hash = blake3::Hasher::new();
    let times: Vec<[u64; 3]> = (0..rounds).map(|_| turn(&mut front_end, &mut hash)).collect();
    let of = |step: usize| median(times.iter().map(|t| t[step]).collect(), connections * depth);
    let [gather, close, answer] = [of(0), of(1), of(2)];
    let hash = hash.finalize().to_hex();
    println!(
        "{name:<18} {connections:>4} x {depth:<3} gather {gather:>6.1} ns   close and digest {close:>6.1} ns   \
         answer {answer:>6.1} ns   {}",
        &hash[..8]
    );
}

/// Times the steps of `gather` separately: finding the arguments, looking up the command, and copying it.
fn steps(name: &str, argv: &[&[u8]], rounds: usize) {
    const COMMANDS: usize = 256;
    let bytes = command(argv).repeat(COMMANDS);
    let limits = Options::at("unused").limits;
    let (mut parsing, mut copying) = (Vec::new(), Vec::new());
    let (mut parser, mut out, mut count) = (Parser::new(), Vec::new(), 0);
    for copies in [false, true] {
        for _ in 0..rounds {
            out.clear();
            let started = Instant::now();
            let mut rest = black_box(&bytes[..]);
            while let Ok(Parsed::Command { used }) = parser.parse(rest, &limits) {
                let found = table::find(parser.arg(rest, 0));
                count += usize::from(found.is_some());
                if let Some(quorate_resp::command::Kind::Data(op)) = found.map(|c| c.kind)
                    && copies
                {
                    batch::write(&mut out, op, 0, parser.args(rest, 1));
                }
                rest = &rest[used..];
            }
            (if copies { &mut copying } else { &mut parsing }).push(started.elapsed().as_nanos() as u64);
        }
    }
    assert_eq!(count, 2 * rounds * COMMANDS);
    let (parse, copy) = (median(parsing, COMMANDS), median(copying, COMMANDS));
    let hash = blake3::hash(&out).to_hex();
    println!("{name:<18} parse and look up {parse:>6.1} ns   with the copy {copy:>6.1} ns   {}", &hash[..8]);
}

fn main() {
    let rounds = if std::env::args().any(|argument| argument == "--bench") { 2_000 } else { 20 };
    let (key, value) = ([b'k'; 16], [b'v'; 256]);
    let set: &[&[u8]] = &[b"SET", &key, &value];
    let get: &[&[u8]] = &[b"GET", &key];
    steps("GET 16", get, rounds);
    steps("SET 16/256", set, rounds);
    for (connections, depth) in [(1, 1), (64, 1), (64, 16), (1, 256)] {
        agents("GET 16", get, connections, depth, rounds);
        agents("SET 16/256", set, connections, depth, rounds);
    }
}
