//! Deterministic workloads of the hot path, whose instructions `scripts/check-instructions` counts. None uses
//! I/O, threads or clocks.
//!
//! - `--describe` prints the cases and the build as JSON.
//! - `--case NAME COUNT` runs one case and prints the number of operations done. Most cases round `COUNT` up
//!   to whole turns.
//! - Otherwise every case runs once, as a test.

mod fixtures {
    pub mod frames;
    pub mod front_end;
    pub mod group;
    pub mod log;
    pub mod store;
}

use fixtures::front_end::{FrontEnd, command};
use fixtures::group::{Group, raft_trio};
use fixtures::store::{BATCH, bodies, entry_after, filled, key};
use quorate_consensus::Protocol;
use quorate_consensus::pbft::{self, Pbft};
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, Origin, Prng, Stamp, level};
use quorate_core::wire::frame::Priority;
use quorate_core::wire::{Batch, Message};
use quorate_resp::transaction::Ticket;
use quorate_resp::{Op, batch};
use quorate_sim::full::{Swarm, World};
use quorate_sim::pbft_cluster;
use quorate_store::{Replies, Store};
use std::collections::BTreeMap;
use std::hint::black_box;

/// The name, the default count, and the workload, which returns the number of operations that it did.
type Case = (&'static str, u64, fn(u64) -> u64);

const CASES: &[Case] = &[
    ("front-set", 16_384, |count| front_end(&[b"SET", &[b'k'; 16], &[b'v'; 256]], count)),
    ("front-get", 16_384, |count| front_end(&[b"GET", &[b'k'; 16]], count)),
    ("store-set", 16_384, store_set),
    ("store-get", 16_384, store_get),
    ("store-transaction", 1_024, store_transaction),
    ("store-enqueue", 1_024, store_enqueue),
    ("store-script", 2_048, store_script),
    ("store-json", 512, store_json),
    ("store-zadd", 8_192, store_zadd),
    ("store-lrange", 512, store_lrange),
    ("store-digest", 8_192, store_digest),
    ("raft-commit", 2_048, |count| commit(raft_trio(), count, |_, _| {})),
    ("pbft-commit", 2_048, |count| commit(pbft_quartet(), count, Pbft::sign_batch)),
    ("frame-seal", 1_024, |count| frames(count, quorate_measured, unmeasured)),
    ("frame-open", 1_024, |count| frames(count, unmeasured, quorate_measured)),
    ("log-append", 8_192, log_append),
    ("cluster-write", 10_000, cluster_write),
];

const STORE_KEYS: u64 = 40_000;
const OK: &[u8] = b"+OK\r\n";

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["--describe"] => describe(),
        ["--case", name, count] => {
            let case = CASES.iter().find(|case| case.0 == name);
            let (_, _, run) =
                case.unwrap_or_else(|| panic!("unknown case {name}; --describe lists the cases"));
            println!("{}", run(count.parse().expect("COUNT must be a number")));
        }
        ["--case", ..] => panic!("usage: --case NAME COUNT"),
        _ => {
            for (name, count, run) in CASES {
                println!("{name}: {} operations", run(*count));
            }
        }
    }
}

fn describe() {
    #[cfg(target_arch = "x86_64")]
    let avx2 = std::arch::is_x86_feature_detected!("avx2");
    #[cfg(not(target_arch = "x86_64"))]
    let avx2 = false;
    let cases: BTreeMap<&str, u64> = CASES.iter().map(|case| (case.0, case.1)).collect();
    let incremental = matches!(option_env!("CARGO_INCREMENTAL"), Some("1"));
    let environment = BTreeMap::from([
        ("architecture", std::env::consts::ARCH.to_string()),
        ("avx2", avx2.to_string()),
        ("canaries", cfg!(feature = "canaries").to_string()),
        ("debug_assertions", cfg!(debug_assertions).to_string()),
        ("incremental", incremental.to_string()),
        ("rustflags", option_env!("RUSTFLAGS").map_or_else(String::new, String::from)),
    ]);
    println!("{}", serde_json::json!({ "cases": cases, "environment": environment }));
}

/// Callgrind counts only inside this function, which it finds by name.
#[unsafe(no_mangle)]
#[inline(never)]
fn quorate_measured(work: &mut dyn FnMut()) {
    work();
    // Prevents a tail call, which would leave this function before the work starts.
    black_box(0u8);
}

fn unmeasured(work: &mut dyn FnMut()) {
    work();
}

/// One operation: a pipelined command is parsed, batched and answered.
fn front_end(argv: &[&[u8]], count: u64) -> u64 {
    const CONNECTIONS: usize = 16;
    const DEPTH: usize = 16;
    const BURST: usize = CONNECTIONS * DEPTH;
    let mut front_end = FrontEnd::new(CONNECTIONS, command(argv).repeat(DEPTH));
    let mut hash = blake3::Hasher::new();
    let bursts = count.div_ceil(BURST as u64);
    for _ in 0..bursts {
        quorate_measured(&mut || front_end.receive());
        let mut sent = 0;
        // A batch may wait until the one before it is answered.
        for _ in 0..BURST {
            quorate_measured(&mut || front_end.close_batches());
            front_end.execute(&mut hash);
            quorate_measured(&mut || sent += front_end.send_replies());
            if BURST * OK.len() <= sent {
                break;
            }
        }
        assert_eq!(sent, BURST * OK.len(), "every command is answered with OK");
    }
    bursts * BURST as u64
}

/// One operation: a SET of an existing key, with its reply.
fn store_set(count: u64) -> u64 {
    let mut store = filled(STORE_KEYS);
    let batches = bodies(Op::Set, &mut Prng::from_seed(1), STORE_KEYS, (count as usize).div_ceil(BATCH));
    for body in &batches {
        let (entry, mut replies) = (entry_after(&store, body.clone()), Replies::default());
        quorate_measured(&mut || {
            store.apply(&entry, Some(&mut replies));
        });
        assert_eq!(replies.bytes, OK.repeat(BATCH));
    }
    assert_eq!(store.len() as u64, STORE_KEYS);
    (batches.len() * BATCH) as u64
}

/// Applies an entry with one command, and returns its reply. `around` is `quorate_measured` or `unmeasured`,
/// and decides whether the instructions are counted.
fn apply(store: &mut Store, op: Op, args: &[&[u8]], around: fn(&mut dyn FnMut())) -> Vec<u8> {
    let mut bytes = Vec::new();
    batch::write(&mut bytes, op, 0, args.iter().copied());
    let (entry, mut replies) = (entry_after(store, Body::new(bytes.into())), Replies::default());
    around(&mut || _ = store.apply(&entry, Some(&mut replies)));
    replies.bytes
}

/// Applies an entry with one transaction, and returns its reply.
fn transact(store: &mut Store, steps: &[u8]) -> Vec<u8> {
    apply(store, Op::Exec, &[&Ticket { connection: 0, token: 0 }.encode(), steps], quorate_measured)
}

/// One operation: a transaction of ten SETs of existing keys.
fn store_transaction(count: u64) -> u64 {
    let (mut store, mut prng) = (filled(STORE_KEYS), Prng::from_seed(1));
    for _ in 0..count {
        let mut steps = Vec::new();
        for _ in 0..10 {
            steps.extend(batch::encode(Op::Set, &[&key(prng.below(STORE_KEYS)), &[b'v'; 256]]));
        }
        assert_eq!(transact(&mut store, &steps), [b"*10\r\n", &OK.repeat(10)[..]].concat());
    }
    count
}

/// One operation: a transaction that adds a job to a list and a sorted set, and counts it in a hash of 20 fields.
fn store_enqueue(count: u64) -> u64 {
    let mut store = filled(0);
    for number in 0..count {
        let (job, counter) = (format!("job:{number}"), format!("worker:{}", number % 20));
        let steps = [
            batch::encode(Op::Rpush, &[b"waiting", job.as_bytes()]),
            batch::encode(Op::Zadd, &[b"due", number.to_string().as_bytes(), job.as_bytes()]),
            batch::encode(Op::Hincrby, &[b"counts", counter.as_bytes(), b"1"]),
        ];
        let expected = format!("*3\r\n:{}\r\n:1\r\n:{}\r\n", number + 1, number / 20 + 1);
        assert_eq!(transact(&mut store, &steps.concat()), expected.as_bytes());
    }
    count
}

/// One operation: a chat turn is appended to a JSON document that already has 5,000 or more.
fn store_json(count: u64) -> u64 {
    const TURNS: usize = 5_000;
    let mut store = filled(0).starting_at(level::NEWEST, Default::default());
    let turn = format!(r#"{{"role":"user","text":"{}"}}"#, "y".repeat(80));
    let document = format!(r#"{{"turns":[{}]}}"#, vec![&*turn; TURNS].join(","));
    assert_eq!(apply(&mut store, Op::JsonSet, &[b"chat", b"$", document.as_bytes()], unmeasured), OK);
    for length in (TURNS + 1..).take(count as usize) {
        let reply =
            apply(&mut store, Op::JsonArrappend, &[b"chat", b".turns", turn.as_bytes()], quorate_measured);
        assert_eq!(reply, format!(":{length}\r\n").as_bytes());
    }
    count
}

/// One operation: an EVALSHA of a rate limiter, which runs two commands.
fn store_script(count: u64) -> u64 {
    const LIMITER: &[u8] = b"local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 60) end return n";
    let mut store = filled(0).starting_at(level::NEWEST, Default::default());
    let loaded = apply(&mut store, Op::Script, &[b"LOAD", LIMITER], unmeasured);
    let sha = loaded.strip_prefix(b"$40\r\n").expect("the script compiles").trim_ascii_end();
    for number in 0..count {
        assert_eq!(
            apply(&mut store, Op::Evalsha, &[sha, b"1", &number.to_le_bytes()], quorate_measured),
            b":1\r\n"
        );
    }
    count
}

/// One operation: a member is added to a sorted set.
fn store_zadd(count: u64) -> u64 {
    let (mut store, mut prng) = (filled(0), Prng::from_seed(1));
    for number in 0..count {
        let (score, member) = (prng.below(1 << 20).to_string(), format!("member:{number}"));
        let args = [b"ranks", score.as_bytes(), member.as_bytes()];
        assert_eq!(apply(&mut store, Op::Zadd, &args, quorate_measured), b":1\r\n");
    }
    count
}

/// One operation: 100 elements of a list are read.
fn store_lrange(count: u64) -> u64 {
    let mut store = filled(0);
    (0..1000).for_each(|_| _ = apply(&mut store, Op::Rpush, &[b"turns", &[b'v'; 64]], unmeasured));
    for _ in 0..count {
        assert!(
            apply(&mut store, Op::Lrange, &[b"turns", b"0", b"99"], quorate_measured)
                .starts_with(b"*100\r\n")
        );
    }
    count
}

/// One operation: a key that was written since the last digest is hashed.
fn store_digest(count: u64) -> u64 {
    let mut store = filled(count);
    quorate_measured(&mut || _ = black_box(store.digest()));
    count
}

/// One operation: a GET of an existing key.
fn store_get(count: u64) -> u64 {
    let mut store = filled(STORE_KEYS);
    let batches = bodies(Op::Get, &mut Prng::from_seed(1), STORE_KEYS, (count as usize).div_ceil(BATCH));
    for body in &batches {
        let mut replies = Replies::default();
        quorate_measured(&mut || store.read(body.bytes(), &mut replies));
        assert_eq!(replies.bytes.len(), BATCH * ("$256\r\n\r\n".len() + 256), "every key is found");
    }
    (batches.len() * BATCH) as u64
}

/// Returns four PBFT cores. They use the simulator's cheap fake signatures, so that Ed25519 does not hide the
/// cost of the protocol.
fn pbft_quartet() -> Group<Pbft> {
    let options = pbft::Options::default();
    let core = |me: u8| Pbft::new(pbft_cluster::setup(NodeId(me), 4, 1, &options), Instant::ZERO);
    Group::<Pbft>::new((1..=4).map(core), |message| match message {
        Message::Pbft(message) => message,
        _ => unreachable!("a PBFT core sends only PBFT messages"),
    })
}

/// One operation: a batch is proposed and committed, summed over all replicas.
fn commit<P: Protocol>(mut group: Group<P>, count: u64, sign: fn(&P, &mut Batch)) -> u64
where
    P::Message: Clone,
{
    const BURST: u64 = 16;
    let (origin, body) = (Origin { node: NodeId(1), lane: 0, boot: 1 }, Body::new(vec![1u8; 256].into()));
    let (count, before) = (count.next_multiple_of(BURST), group.commits);
    for min_pending in (1..=count).step_by(BURST as usize) {
        let signed = |sequence: u64| {
            let mut batch = Batch { origin, sequence, min_pending, body: body.clone(), ..Batch::default() };
            sign(&group.cores[0].0, &mut batch);
            batch
        };
        let mut batches: Vec<Batch> = (min_pending..min_pending + BURST).map(signed).collect();
        quorate_measured(&mut || {
            batches.drain(..).for_each(|batch| group.propose(batch, Stamp(1)));
            group.finish_turn();
        });
    }
    // Followers may learn of the last turn's commit only with the next message.
    let followers = group.cores.len() as u64 - 1;
    let (commits, commits_min) = (group.commits - before, count + followers * count.saturating_sub(BURST));
    assert!(commits_min <= commits, "the replicas committed {commits} entries, expected {commits_min}");
    count
}

/// Runs its argument, inside or outside the measurement.
type Scope = fn(&mut dyn FnMut());

/// One operation: an authenticated frame that holds an append of four entries.
fn frames(count: u64, sealing: Scope, opening: Scope) -> u64 {
    let (mut sealer, mut opener) = fixtures::frames::link(false);
    let (message, mut opened) = (fixtures::frames::append(4, 256), Vec::new());
    for _ in 0..count {
        let mut sealed = None;
        sealing(&mut || {
            sealer.push(Priority::Bulk, GROUP_ONE, &message).expect("the message fits in a frame");
            sealed = Some(sealer.seal(Priority::Bulk));
        });
        let frame = fixtures::frames::aligned(&sealed.expect("the frame was sealed"));
        opening(&mut || {
            opener.open(frame.clone(), &mut opened).expect("the frame is authentic");
        });
        assert_eq!(opened.len(), 1);
        assert_eq!(opened[0].message, message);
        opened.clear();
    }
    count
}

/// One operation: a record with a 256-byte body is encoded, submitted and completed.
fn log_append(count: u64) -> u64 {
    const BURST: u64 = 64;
    // The default count fits in one segment, and a small segment is quick to prepare under callgrind.
    let (mut log, mut driver) = fixtures::log::in_memory(8 << 20);
    let body = Body::new(vec![1u8; 256].into());
    let mut source = fixtures::log::Entries { body, place: 0, ticket: 0, left: 0 };
    let bursts = count.div_ceil(BURST);
    for _ in 0..bursts {
        source.left += BURST;
        fixtures::log::turn(&mut log, &mut driver, &mut source, false, quorate_measured);
    }
    assert_eq!(log.durable().0, bursts * BURST, "every record is durable");
    bursts * BURST
}

/// One operation: an acknowledged write through three simulated Raft nodes. The count is in simulator events, and the measurement
/// includes the simulator and its checkers.
fn cluster_write(events: u64) -> u64 {
    let mut swarm = Swarm::calm(3);
    swarm.reads_of_ten = 0;
    let mut outcome = None;
    quorate_measured(&mut || outcome = Some(World::run_swarm(1, swarm.clone(), events)));
    let outcome = outcome.expect("the simulation ran");
    assert!(events / 200 < outcome.acknowledged, "too few writes were acknowledged: {outcome:?}");
    assert_eq!((outcome.failures, outcome.starts), (0, 3), "no node failed or restarted");
    outcome.acknowledged
}
