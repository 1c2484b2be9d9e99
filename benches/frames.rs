//! Measures sealing a peer frame (adding its MAC, and optionally encrypting it) and opening it again. It
//! prints the nanoseconds of each, and a hash of the output.
//!
//! `cargo bench --bench frames` runs it in full. Without `--bench` it runs small, as a test.

mod fixtures {
    pub mod frames;
}

use fixtures::frames::{aligned, append, link};
use quorate_core::base::{GroupId, Term};
use quorate_core::wire::frame::Priority;
use quorate_core::wire::{Message, raft};
use std::hint::black_box;
use std::time::Instant;

/// Returns the median of `rounds`, in nanoseconds.
fn median(mut rounds: Vec<u64>) -> u64 {
    rounds.sort_unstable();
    rounds[rounds.len() / 2]
}

fn measure(name: &str, message: &Message, messages: usize, encrypt: bool, rounds: usize) {
    let (mut sealer, mut opener) = link(encrypt);
    let (mut sealing, mut opening, mut out) = (Vec::new(), Vec::new(), Vec::new());
    let (mut hash, mut size) = (blake3::Hasher::new(), 0);
    for _ in 0..rounds {
        let started = Instant::now();
        for _ in 0..messages {
            sealer.push(Priority::Bulk, GroupId(1), black_box(message)).expect("it fits");
        }
        let sealed = sealer.seal(Priority::Bulk);
        sealing.push(started.elapsed().as_nanos() as u64);
        size = sealed.bytes;
        let frame = aligned(&sealed);
        let started = Instant::now();
        opener.open(black_box(frame), &mut out).expect("it is authentic");
        opening.push(started.elapsed().as_nanos() as u64);
        assert_eq!(out.len(), messages);
        out.drain(..).for_each(|opened| {
            hash.update(&opened.group.0.to_le_bytes());
        });
    }
    let (seal, open) = (median(sealing), median(opening));
    let hash = hash.finalize().to_hex();
    println!("{name:<44} {size:>9} B   seal {seal:>9} ns   open {open:>9} ns   {}", &hash[..8]);
}

fn main() {
    let rounds = if std::env::args().any(|argument| argument == "--bench") { 2_000 } else { 20 };
    let vote = raft::Message::VoteReply { term: Term(3), granted: true, pre: false }.into();
    for encrypt in [false, true] {
        let mode = if encrypt { "encrypted" } else { "authentic" };
        let measure = |name: &str, message: &Message, messages: usize| {
            measure(&format!("{name}, {mode}"), message, messages, encrypt, rounds);
        };
        measure("1 vote", &vote, 1);
        measure("100 votes", &vote, 100);
        measure("append of 1 x 256 B", &append(1, 256), 1);
        measure("append of 1 x 16 KiB", &append(1, 16 << 10), 1);
        measure("append of 100 x 64 B", &append(100, 64), 1);
        measure("append of 100 x 1 KiB", &append(100, 1 << 10), 1);
        measure("append of 100 x 16 KiB", &append(100, 16 << 10), 1);
    }
}
