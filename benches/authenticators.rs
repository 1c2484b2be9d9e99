//! Measures the cost of authentication, and of offloading it to another core. Frame MACs, signing and
//! verification each run inline (fused) and on a second thread behind a `base::ring` (separate). The last
//! case runs the `open` agent, which checks frames and verifies their signatures, on a dedicated core as in a
//! node, with frames handed over in batches.
//!
//! `cargo bench --bench authenticators` runs it in full. Without `--bench` it runs small, as a test. The
//! printed hash shows that both variants computed the same.

use quorate_core::base::ring::ring;
use quorate_core::base::{Body, GROUP_ONE, NodeId, Origin, SharedCounter};
use quorate_core::crypto::{DirectionKeys, Keyring, PublicKey, Signed, SigningKey};
use quorate_core::wire::Batch;
use quorate_core::wire::codec::HeaderBuffer;
use quorate_core::wire::current_membership::{CurrentMembership, SharedMembership};
use quorate_core::wire::frame::Priority;
use quorate_core::wire::hop::{Incoming, LinkId};
use quorate_core::wire::members::{Member, Membership};
use quorate_core::wire::pbft::{Message, Vote, signed_batch};
use quorate_core::wire::sealer::Sealer;
use quorate_runtime::auth::{Open, SignatureVerifier};
use std::collections::BTreeMap;
use std::hint::black_box;
use std::time::Instant;

/// The capacity of the ring between the two threads.
const RING: usize = 1024;

/// The operations to measure. Each takes a number that selects its input.
struct Work {
    keys: Keyring,
    link: DirectionKeys,
    signed: Vec<Signed>,
    bytes: Vec<u8>,
    nodes: Vec<NodeId>,
}

/// The number of distinct signed messages, and of signing nodes.
const MESSAGES: usize = 64;
const NODES: usize = 4;
/// The size of the largest group for which an authenticator is made.
const MEMBERS: usize = 16;

fn message(number: usize) -> [u8; 32] {
    *blake3::hash(&((number % MESSAGES) as u64).to_le_bytes()).as_bytes()
}

impl Work {
    fn new() -> Work {
        let nodes: Vec<SigningKey> =
            (0..MEMBERS).map(|node| SigningKey::from_entropy([node as u8; 32])).collect();
        let publics = (0..).map(NodeId).zip(nodes.iter().map(SigningKey::public));
        let keys = Keyring::new(nodes[0].clone(), publics);
        let sign = |number| {
            let (node, message) = (number % NODES, message(number));
            (NodeId(node as u8), message, nodes[node].sign(&message))
        };
        let signed = (0..MESSAGES).map(sign).collect();
        let (link, bytes) = (DirectionKeys::derive(&[7; 32], false), vec![5; 16 << 10]);
        Work { keys, link, signed, bytes, nodes: (0..MEMBERS as u8).map(NodeId).collect() }
    }
    /// Computes the MAC of a frame of `bytes` bytes.
    fn frame_mac(&self, bytes: usize, number: usize) -> u64 {
        let mut hasher = self.link.mac_hasher();
        hasher.add(&number.to_le_bytes());
        hasher.add(black_box(&self.bytes[..bytes]));
        first(&hasher.mac())
    }
    /// Authenticates a batch to `others` nodes, with one digest and one MAC for each node.
    fn authenticate(&self, others: usize, number: usize) -> u64 {
        let authenticator = self.keys.authenticator(&self.nodes[1..=others], black_box(&message(number)));
        assert_eq!(authenticator.macs().len(), others);
        authenticator.macs().iter().fold(0, |sum, (_, mac)| sum ^ first(&mac.0))
    }
    fn sign(&self, number: usize) -> u64 {
        first(&self.keys.sign(black_box(&message(number))).0)
    }
    fn verify(&self, number: usize) -> u64 {
        let (node, message, signature) = black_box(&self.signed[number % MESSAGES]);
        u64::from(self.keys.verify(*node, message, signature))
    }
    /// Verifies `count` signatures as a batch, when `number` is the first of them.
    fn verify_together(&self, count: usize, number: usize) -> u64 {
        let first = number % MESSAGES;
        u64::from(
            first.is_multiple_of(count) && self.keys.verify_all(black_box(&self.signed[first..][..count])),
        )
    }
}

/// Returns the first eight bytes as a number.
fn first(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*bytes.first_chunk().expect("tags and signatures have eight bytes"))
}

/// Runs the work inline. Returns the combined result and the nanoseconds per item.
fn fused(count: usize, work: impl Fn(usize) -> u64) -> (u64, f64) {
    let started = Instant::now();
    let sum = (0..count).fold(0u64, |sum, number| sum.wrapping_add(work(number)));
    (sum, started.elapsed().as_nanos() as f64 / count as f64)
}

/// Sends each item to a second thread and receives its result. Both threads take all available items at once.
fn separate(count: usize, work: impl Fn(usize) -> u64 + Send) -> (u64, f64) {
    let (mut ask, mut asked) = ring::<usize>(RING);
    let (mut answer, mut answered) = ring::<u64>(RING);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut done = 0;
            while done < count {
                let Some(number) = asked.pop() else {
                    std::thread::yield_now();
                    continue;
                };
                let result = work(number);
                while answer.push(result).is_err() {
                    std::thread::yield_now();
                }
                done += 1;
            }
        });
        let (started, mut sum, mut sent, mut got) = (Instant::now(), 0u64, 0, 0);
        while got < count {
            let before = sent + got;
            while sent < count && ask.push(sent).is_ok() {
                sent += 1;
            }
            while let Some(result) = answered.pop() {
                sum = sum.wrapping_add(result);
                got += 1;
            }
            if before == sent + got {
                std::thread::yield_now();
            }
        }
        (sum, started.elapsed().as_nanos() as f64 / count as f64)
    })
}

/// Builds frames from one peer, each with `signed` signed batches.
fn frames(count: usize, signed: usize, key: &SigningKey) -> Vec<bytes::Bytes> {
    let mut sealer = Sealer::new(NodeId(1), DirectionKeys::derive(&[7; 32], false));
    let mut frame = |first: usize| {
        for sequence in first..first + signed {
            let origin = Origin { node: NodeId(1), lane: 0, boot: 1 };
            let (sequence, body) = (sequence as u64, Body::new(vec![7; 64].into()));
            let mut batch = Batch { origin, sequence, body, ..Batch::default() };
            batch.signature = key.sign(&signed_batch(GROUP_ONE, &batch));
            sealer.push(Priority::Bulk, GROUP_ONE, &Message::Request { batch }.into()).expect("it fits");
        }
        let mut frame = HeaderBuffer::new();
        sealer.seal(Priority::Bulk).parts.iter().for_each(|part| frame.extend_from_slice(part));
        bytes::Bytes::from_owner(frame)
    };
    (0..count).map(|number| frame(number * signed)).collect()
}

/// Opens such frames on a dedicated core. Returns the number of valid signatures, and the nanoseconds per
/// signature.
fn time_verification(count: usize, signed: usize) -> (usize, f64) {
    let key = SigningKey::from_entropy([3; 32]);
    let mut frames = frames(count, signed, &key).into_iter();
    let signing_key = key.public();
    let (peer, client, admin) = Default::default();
    let member = Member { id: NodeId(1), key: PublicKey([1; 32]), signing_key, peer, client, admin };
    let group = Membership { members: vec![member], ..Membership::default() };
    let membership = SharedMembership::new(CurrentMembership::new(group, Vote::default(), 1, 1));
    let verifier = SignatureVerifier::new(membership, SharedCounter::default());
    let ((mut rx, incoming), (out, mut replica)) = (ring(RING), ring(RING));
    let mut open = Open::new(incoming, out, BTreeMap::new()).with_verifier(Some(verifier));
    let (peer, link, keys) = (NodeId(1), LinkId(1), DirectionKeys::derive(&[7; 32], false));
    rx.push(Incoming::Up { peer, link, keys }).expect("the ring has space");
    let all = count * signed;
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while open.counters().messages < all as u64 {
                if open.turn() == 0 {
                    std::thread::yield_now();
                }
            }
        });
        let (started, mut got, mut held) = (Instant::now(), 0, 0);
        while got < all {
            while rx.space() != 0
                && let Some(frame) = frames.next()
            {
                rx.push(Incoming::Frame { peer, link, frame }).expect("the ring has space");
            }
            match replica.pop() {
                Some(opened) => (got, held) = (got + 1, held + opened.checks.len()),
                None => std::thread::yield_now(),
            }
        }
        (held, started.elapsed().as_nanos() as f64 / all as f64)
    })
}

/// Times `work` inline and on a second thread, and prints the median of `rounds` runs for each.
fn measure(name: &str, count: usize, rounds: usize, work: impl Fn(usize) -> u64 + Send + Copy) {
    let median = |of: &dyn Fn() -> (u64, f64)| {
        let mut all: Vec<(u64, f64)> = (0..rounds).map(|_| of()).collect();
        all.sort_by(|a, b| a.1.total_cmp(&b.1));
        all[rounds / 2]
    };
    let (one, here) = median(&|| fused(count, work));
    let (other, there) = median(&|| separate(count, work));
    assert_eq!(one, other, "fused and separate stages give the same result");
    let rate = |nanos: f64| 1e9 / nanos;
    println!(
        "{name:<26} fused {here:>8.0} ns {:>10.0}/s   separate {there:>8.0} ns {:>10.0}/s   {one:016x}",
        rate(here),
        rate(there)
    );
}

fn main() {
    let is_full = std::env::args().any(|argument| argument == "--bench");
    let (scale, rounds) = if is_full { (100, 7) } else { (1, 1) };
    let work = &Work::new();
    for bytes in [64, 1024, 16 << 10] {
        let count = scale * if bytes < 4096 { 2_000 } else { 200 };
        measure(&format!("tag of {bytes} B"), count, rounds, |number| work.frame_mac(bytes, number));
    }
    for others in [3, MEMBERS - 1] {
        let name = format!("authenticator for {others}");
        measure(&name, scale * 500, rounds, |number| work.authenticate(others, number));
    }
    measure("signature", scale * 50, rounds, |number| work.sign(number));
    measure("check of a signature", scale * 20, rounds, |number| work.verify(number));
    for together in [8, 64] {
        let count = scale * MESSAGES;
        let name = format!("the same, {together} together");
        measure(&name, count, rounds, |number| work.verify_together(together, number));
    }
    for signed in [1, 16, 256] {
        let count = (scale * 20).div_ceil(signed);
        let mut all: Vec<(usize, f64)> = (0..rounds).map(|_| time_verification(count, signed)).collect();
        all.sort_by(|a, b| a.1.total_cmp(&b.1));
        let (held, nanos) = all[rounds / 2];
        assert_eq!(held, count * signed, "every signature is valid");
        println!("judge, {signed:>3} a frame {:>37} separate {nanos:>8.0} ns {:>10.0}/s", "", 1e9 / nanos);
    }
}
