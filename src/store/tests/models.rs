//! Tests the `MODEL.*` commands by applying log entries to a store.
//!
//! A *model* is a key for distributed training. In each *round*, its n workers push one vector each, and a
//! *rule* such as the median aggregates them, tolerating f faulty workers. With a learning rate (`LR`), the
//! aggregate then updates the model's parameters. In a test's command, `[1,2]` stands for the bytes of that
//! vector. `TRANSACTIONS` is feature level 2, and `GROUPS` is level 3.

use super::support::{OPTIONS, command, entry_after, load, store_at, tick};
use super::transactions::{restore, snapshot, transferred};
use crate::snapshot::inspect;
use crate::transcript::{argv, render};
use crate::{Keyspace, Replies, Store};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{NodeId, Origin, Prng, Stamp, level};
use quorate_core::machine::{Applier, StateMachine};
use quorate_core::wire::Entry;
use quorate_learn::aggregate::{Method, Rule, aggregate};
use quorate_learn::encoding::bytes_of;
use quorate_resp::Op;
use quorate_resp::batch::{self, FLAG_RESP3};
use quorate_resp::blob::{GRACE_MS, Window};
use std::borrow::BorrowMut;

const START: Stamp = Stamp(1000);
const MEDIAN: &str = "MODEL.CREATE m DIM 1 WORKERS 3 FAULTY 1 RULE median";
const WITH_DEADLINE: &str = "MODEL.CREATE m DIM 1 WORKERS 4 FAULTY 1 RULE median DEADLINE 100";

fn body(lines: &[&str], flags: u8) -> Vec<u8> {
    let vector = |word: Vec<u8>| match word.strip_prefix(b"[").and_then(|rest| rest.strip_suffix(b"]")) {
        Some(list) => {
            let values = std::str::from_utf8(list).unwrap().split(',');
            values.flat_map(|value| value.parse::<f32>().unwrap().to_le_bytes()).collect()
        }
        None => word,
    };
    let mut body = Vec::new();
    for line in lines {
        command(&mut body, flags, &argv(line).into_iter().map(vector).collect::<Vec<_>>());
    }
    body
}

fn next_entry(store: &Store, body: Vec<u8>) -> Entry {
    entry_after(store, store.timestamp().max(START), body)
}

fn run(store: &mut Store, entry: &Entry) -> Vec<u8> {
    let mut replies = Replies::default();
    store.apply(entry, Some(&mut replies));
    store.check();
    replies.bytes
}

/// Runs one command, and returns the bytes of its reply.
fn raw(store: &mut Store, line: &str) -> Vec<u8> {
    run(store, &next_entry(store, body(&[line], 0)))
}

fn ask(store: &mut Store, line: &str) -> String {
    render(&raw(store, line)).unwrap().0
}

/// Runs each command, and asserts that its reply begins with the text beside it.
#[track_caller]
fn expect(store: &mut Store, calls: &[(&str, &str)]) {
    for (line, expected) in calls {
        let reply = ask(store, line);
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

fn created(line: &str) -> Store {
    let mut store = Store::new(OPTIONS);
    expect(&mut store, &[(line, "+OK")]);
    store
}

/// Pushes one value for each worker from 0 on.
#[track_caller]
fn push_all(store: &mut Store, round: u64, values: &[f32]) {
    for (worker, value) in values.iter().enumerate() {
        expect(store, &[(&format!("MODEL.PUSH m {round} {worker} [{value}]"), "+OK")]);
    }
}

/// Runs a command, and returns the vector at the end of its reply. If the reply only refers to stored chunks,
/// they are fetched, as a front end would do.
#[track_caller]
fn vector(store: &mut Store, line: &str) -> Vec<f32> {
    let mut reply = raw(store, line);
    let content = |reply: &[u8]| {
        let start = reply.iter().position(|byte| matches!(byte, b'$' | b'!' | b'=')).expect("a vector");
        let end = start + reply[start..].iter().position(|byte| *byte == b'\n').unwrap();
        reply.get(end + 1..reply.len() - 2).expect("it is not nil").to_vec()
    };
    if let Some((_, window)) = Window::split_reply(&content(&reply)) {
        reply = run(store, &next_entry(store, batch::encode(Op::Fetch, &[window])));
    }
    content(&reply).as_chunks().0.iter().map(|value| f32::from_le_bytes(*value)).collect()
}

fn push_entry(store: &Store, round: u64, worker: usize, vector: &[f32]) -> Entry {
    let (round, worker) = (round.to_string(), worker.to_string());
    let args = [b"m", round.as_bytes(), worker.as_bytes(), bytes_of(vector)];
    next_entry(store, batch::encode(Op::ModelPush, &args))
}

fn random_vectors(seed: u64, count: usize, dimension: usize) -> Vec<Vec<f32>> {
    let mut prng = Prng::from_seed(seed);
    (0..count).map(|_| (0..dimension).map(|_| prng.below(2001) as f32 / 1000.0 - 1.0).collect()).collect()
}

#[test]
fn a_round_closes_with_its_last_vector_and_info_describes_it() {
    let mut store =
        created("MODEL.CREATE m rule Median dim 1 workers 3 faulty 1 LR 0.5 INIT [10] META shapes");
    push_all(&mut store, 0, &[1.0, 3.0]);
    expect(&mut store, &[("MODEL.AGGREGATE m 0 BLOCK 5", "nil"), ("MODEL.PARAMS m VERSION 1", "nil")]);
    let info = run(&mut store.clone_state(), &next_entry(&store, body(&["MODEL.INFO m"], FLAG_RESP3)));
    assert_eq!(
        render(&info).unwrap().0.replace('"', ""),
        "{dim :1 workers :3 faulty :1 rule median nnm :0 clip null lr 0.5 momentum null deadline null staleness :0 meta shapes \
         round :0 version :0 oldest-round :0 pushed [:0 :1] clients []}"
    );
    assert_eq!(
        ask(&mut store, "MODEL.INFO m ROUND 0").replace('"', ""),
        "[round :0 state open digest nil workers [:0 :1] staleness [:0 :0] distances [] weights []]"
    );
    let entry = next_entry(&store, body(&["MODEL.PUSH m 0 2 [7]", "MODEL.AGGREGATE m 0"], 0));
    assert_eq!(run(&mut store, &entry), [b"+OK\r\n$4\r\n", bytes_of(&[3.0]), b"\r\n"].concat());
    assert_eq!(
        ask(&mut store, "MODEL.INFO m ROUND 0").replace('"', ""),
        format!(
            "[round :0 state closed digest {} workers [:0 :1 :2] staleness [:0 :0 :0] distances [2.0 0.0 4.0] weights [0.0 1.0 0.0]]",
            blake3::hash(bytes_of(&[3.0]))
        )
    );
    assert_eq!(
        raw(&mut store, "MODEL.PARAMS m"),
        [b"*2\r\n:1\r\n$4\r\n", bytes_of(&[8.5]), b"\r\n"].concat()
    );
    assert_eq!(vector(&mut store, "MODEL.PARAMS m BLOCK 0 VERSION 0"), [10.0]);
}

/// Each row has the options of `MODEL.CREATE` and the beginning of the expected error.
#[test]
fn invalid_options_are_refused_with_the_value_and_the_limit() {
    let mut store = Store::new(OPTIONS);
    for (options, error) in [
        ("WORKERS 3 FAULTY 1 RULE mean", "option DIM is missing"),
        ("DIM 0 WORKERS 3 FAULTY 1 RULE mean", "DIM is '0', but it must be an integer from 1 to 67108864"),
        ("DIM 1 WORKERS 257 FAULTY 1 RULE mean", "WORKERS is '257', but it must be an integer from 1 to 256"),
        (
            "DIM 67108864 WORKERS 17 FAULTY 1 RULE mean",
            "DIM x WORKERS is 1140850688, but the limit is 1073741824",
        ),
        ("DIM 1 WORKERS 3 FAULTY -1 RULE mean", "FAULTY is '-1'"),
        ("DIM 1 WORKERS 3 FAULTY 1 RULE best", "unknown rule 'best'; the rules are mean, median,"),
        (
            "DIM 1 WORKERS 6 FAULTY 1 RULE bulyan",
            "bulyan needs n >= 4f + 3, which is 7 for f = 1, but n is 6",
        ),
        ("DIM 1 WORKERS 2 FAULTY 1 RULE mean NNM", "nearest-neighbour mixing needs n >= 2f + 1"),
        (
            "DIM 1 WORKERS 5 FAULTY 1 RULE krum DEADLINE 9",
            "with DEADLINE a round may have only n - f = 4 vectors, but krum needs 2f + 3 = 5",
        ),
        ("DIM 1 WORKERS 3 FAULTY 1 RULE centered-clip", "centered-clip needs a radius"),
        ("DIM 1 WORKERS 3 FAULTY 1 RULE mean CLIP nan", "CLIP is 'nan'"),
        ("DIM 1 WORKERS 3 FAULTY 1 RULE mean LR 1e60", "LR is '1e60'"),
        ("DIM 1 WORKERS 3 FAULTY 1 RULE mean LR 1 MOMENTUM 1", "MOMENTUM is '1'"),
        ("DIM 1 WORKERS 3 FAULTY 1 RULE mean MOMENTUM 0.9", "MOMENTUM needs LR"),
        ("DIM 1 WORKERS 3 FAULTY 1 RULE mean STALENESS 65", "STALENESS is '65'"),
        (
            "DIM 1 WORKERS 3 FAULTY 1 RULE mean INIT [1,2]",
            "the vector has 8 bytes, but 1 float32 values take 4",
        ),
        ("DIM 1 WORKERS 3 FAULTY 1 RULE mean DIM 1", "option DIM is given twice"),
        ("DIM 1 WORKERS 3 FAULTY 1 RULE mean LR", "option LR needs a value"),
        ("DIM 1 WORKERS 3 FAULTY 1 RULE mean FAST", "unknown option 'FAST'; the options are DIM,"),
    ] {
        expect(&mut store, &[(&format!("MODEL.CREATE m {options}"), &format!("-ERR {error}"))]);
    }
    assert_eq!(store.memory(), 0);
    let mut old = store_at(level::V2);
    assert!(ask(&mut old, MEDIAN).contains("at feature level 2"));
}

#[test]
fn a_repeated_push_is_accepted_and_an_invalid_one_changes_nothing() {
    let mut store = created(MEDIAN);
    push_all(&mut store, 0, &[1.0, 2.0, 3.0]);
    push_all(&mut store, 1, &[4.0]);
    let before = (store.memory(), ask(&mut store, "MODEL.INFO m"));
    expect(
        &mut store,
        &[
            ("MODEL.PUSH m 0 1 [2]", "+OK"),
            ("MODEL.PUSH m 1 0 [4]", "+OK"),
            ("MODEL.PUSH m 0 1 [9]", "-CONFLICT worker 1 has pushed a different vector for round 0"),
            ("MODEL.PUSH m 1 0 [9]", "-CONFLICT"),
            ("MODEL.PUSH m 2 1 [9]", "-EARLY round 2 takes no vectors yet; the open round is 1"),
            ("MODEL.PUSH m 1 3 [9]", "-ERR the worker is '3', but it must be an integer from 0 to 2"),
            ("MODEL.PUSH m x 1 [9]", "-ERR the round is 'x'"),
            ("MODEL.PUSH m 1 1 abc", "-ERR the vector has 3 bytes"),
            ("MODEL.PUSH m 1 1 [NaN]", "-ERR value 0 of a vector is NaN"),
            ("MODEL.PUSH m 1 1 [-inf]", "-ERR value 0 of a vector is -inf"),
            ("MODEL.PUSH none 0 0 [1]", "-ERR no such key"),
            ("MODEL.AGGREGATE m 0 BLOCK -1", "-ERR BLOCK is '-1'"),
            ("MODEL.PARAMS m VERSION 1", "-ERR the model has no LR"),
            (MEDIAN, "-BUSYKEY"),
        ],
    );
    assert_eq!((store.memory(), ask(&mut store, "MODEL.INFO m")), before);
}

#[test]
fn a_deadline_closes_a_round_only_with_n_minus_f_vectors_and_outlives_a_restore_and_a_rename() {
    let mut store = created(WITH_DEADLINE);
    push_all(&mut store, 0, &[1.0, 2.0]);
    assert_eq!(store.next_deadline(), None);
    tick(&mut store, Stamp(5000));
    expect(&mut store, &[("MODEL.AGGREGATE m 0", "nil"), ("MODEL.PUSH m 0 3 [9]", "+OK")]);
    assert_eq!(vector(&mut store, "MODEL.AGGREGATE m 0"), [2.0], "the third vector came after the deadline");
    expect(&mut store, &[("MODEL.PUSH m 0 2 [0]", "-STALE round 0 has closed; the open round is 1")]);

    push_all(&mut store, 1, &[5.0, 6.0, 7.0]);
    expect(&mut store, &[("RENAME m n", "+OK")]);
    let mut restored = restore(&transferred(&mut store));
    for store in [&mut store, &mut restored] {
        assert_eq!(store.next_deadline(), Some(Stamp(5100)));
        tick(store, Stamp(5099));
        expect(store, &[("MODEL.AGGREGATE n 1", "nil")]);
        tick(store, Stamp(5100));
        assert_eq!((vector(store, "MODEL.AGGREGATE n 1"), store.next_deadline()), (vec![6.0], None));
    }
    assert_eq!(store.digest(), restored.digest());
}

#[test]
fn with_staleness_a_vector_may_be_early_or_late_but_a_round_takes_one_per_worker() {
    let mut store = created(&format!("{WITH_DEADLINE} STALENESS 1"));
    push_all(&mut store, 1, &[10.0, 20.0]);
    expect(&mut store, &[("MODEL.PUSH m 2 0 [0]", "-EARLY")]);
    push_all(&mut store, 0, &[1.0, 2.0, 3.0]);
    tick(&mut store, Stamp(1100));
    expect(
        &mut store,
        &[
            ("MODEL.PUSH m 0 3 [40]", "+OK"),
            ("MODEL.PUSH m 0 3 [40]", "+OK"),
            ("MODEL.PUSH m 0 3 [41]", "-CONFLICT"),
        ],
    );
    assert!(ask(&mut store, "MODEL.INFO m ROUND 1").contains(r#"[:0 :1 :3] "staleness" [:0 :0 :1]"#));
    assert_eq!(store.next_deadline(), Some(Stamp(1200)), "the deadline runs from the end of round 0");
    expect(&mut store, &[("MODEL.PUSH m 1 3 [15]", "+OK")]);
    tick(&mut store, Stamp(1200));
    assert_eq!(
        vector(&mut store, "MODEL.AGGREGATE m 1"),
        [15.0],
        "the newer vector has replaced the late one"
    );
    expect(
        &mut store,
        &[
            ("MODEL.PUSH m 2 2 [1]", "+OK"),
            ("MODEL.PUSH m 1 2 [1]", "-STALE round 1 has closed, and worker 2 has a newer"),
        ],
    );
}

#[test]
fn parameters_follow_sgd_with_momentum_and_retention_is_bounded() {
    let mut store = created(&format!("{MEDIAN} LR 0.1 MOMENTUM 0.9"));
    let (mut velocity, mut parameter, mut memory) = (0.0f32, 0.0f32, Vec::new());
    for round in 0..20 {
        let gradient = round as f32 - 7.5;
        push_all(&mut store, round, &[gradient, 1e30, gradient]);
        velocity = 0.9 * velocity + gradient;
        parameter -= 0.1 * velocity;
        assert_eq!(vector(&mut store, "MODEL.PARAMS m"), [parameter]);
        memory.push(store.memory());
    }
    assert!(memory[8..].iter().all(|bytes| *bytes == memory[7]), "{memory:?}");
    expect(
        &mut store,
        &[
            ("MODEL.AGGREGATE m 12", "\""),
            ("MODEL.PARAMS m VERSION 12", "[:12 "),
            ("MODEL.AGGREGATE m 11", "-STALE round 11 is no longer retained; the oldest is 12"),
            ("MODEL.INFO m ROUND 11", "-STALE"),
            ("MODEL.PARAMS m VERSION 11", "-STALE version 11"),
            ("MODEL.PUSH m 11 0 [3.5]", "-STALE"),
        ],
    );
    let mut store = created("MODEL.CREATE m DIM 1 WORKERS 1 FAULTY 0 RULE mean LR 100 MOMENTUM 0.9");
    (0..3).for_each(|round| push_all(&mut store, round, &[f32::MAX]));
    assert_eq!(vector(&mut store, "MODEL.PARAMS m"), [f32::MIN]);
}

/// Each row has the sender, a command, and the beginning of the expected reply. Senders 64 and 65 are native
/// clients, and 2 is a node.
#[test]
fn a_native_client_gets_one_worker_id_and_keeps_it() {
    let from = |store: &mut Store, node: u8, line: &str| {
        let origin = Origin { node: NodeId(node), lane: 0, boot: 1 };
        let entry = Entry {
            origin,
            sequence: store.last_sequence(origin) + 1,
            ..next_entry(store, body(&[line], 0))
        };
        render(&run(store, &entry)).unwrap().0
    };
    let mut store = created(MEDIAN);
    for (node, line, expected) in [
        (64, "MODEL.PUSH m 0 1 [NaN]", "-ERR"),
        (64, "MODEL.PUSH m 0 0 [1]", "+OK"),
        (64, "MODEL.PUSH m 0 1 [1]", "-NOPERM native client 64 is bound to worker 0"),
        (65, "MODEL.PUSH m 0 0 [1]", "-NOPERM worker 0 is bound to native client 64"),
        (2, "MODEL.PUSH m 0 0 [1]", "-NOPERM worker 0 is bound"),
        (2, "MODEL.PUSH m 0 1 [1]", "+OK"),
        (65, "MODEL.PUSH m 0 2 [1]", "+OK"),
        (65, "MODEL.PUSH m 1 1 [1]", "-NOPERM"),
        (64, "MODEL.PUSH m 1 0 [1]", "+OK"),
        (65, "MODEL.CREATE n DIM 1 WORKERS 3 FAULTY 1 RULE median", "+OK"),
        (2, "MODEL.PUSH n 0 0 [1]", "-NOPERM a native client created this model"),
    ] {
        let reply = from(&mut store, node, line);
        assert!(reply.starts_with(expected), "{node}: {line}: {reply}");
    }
    assert!(ask(&mut store, "MODEL.INFO m").ends_with(r#""clients" [[:0 :64] [:2 :65]]]"#));
}

#[test]
fn the_commands_on_keys_work_on_models() {
    let mut store = created(WITH_DEADLINE);
    push_all(&mut store, 0, &[1.0, 2.0, 3.0]);
    expect(
        &mut store,
        &[
            ("TYPE m", "+model"),
            ("GET m", "-WRONGTYPE"),
            ("HGETALL m", "-WRONGTYPE"),
            ("HSET m m x", "-WRONGTYPE"),
            ("HSET h m x", ":1"),
            ("MODEL.INFO h", "-WRONGTYPE"),
            ("MODEL.CREATE h DIM 1 WORKERS 1 FAULTY 0 RULE mean", "-WRONGTYPE"),
            ("SCAN 0 TYPE model COUNT 1000", r#"["0" ["m"]]"#),
            ("COPY m copy", ":1"),
            ("COPY m replaced", ":1"),
            ("SET replaced text", "+OK"),
            ("PEXPIRE m 50", ":1"),
        ],
    );
    tick(&mut store, Stamp(1100));
    assert_eq!(vector(&mut store, "MODEL.AGGREGATE copy 0"), [2.0]);
    expect(&mut store, &[("MODEL.INFO m", "-ERR no such key"), ("DEL copy", ":1"), (WITH_DEADLINE, "+OK")]);
    push_all(&mut store, 0, &[1.0, 2.0, 3.0]);
    expect(&mut store, &[("FLUSHALL", "+OK")]);
    assert_eq!((store.memory(), store.next_deadline()), (0, None));
}

#[test]
fn a_push_beyond_the_memory_limit_is_refused() {
    let mut store = created("MODEL.CREATE m DIM 100000 WORKERS 3 FAULTY 1 RULE median");
    let replies = [0, 1, 2].map(|worker| {
        let entry = Entry { memory_mib_max: 1, ..push_entry(&store, 0, worker, &[1.0; 100_000]) };
        run(&mut store, &entry)[..3].to_vec()
    });
    assert_eq!(replies, [b"+OK", b"+OK", b"-OO"]);
}

/// One replica aggregates in steps while it takes a snapshot. The other is restored from a snapshot, and
/// aggregates in one call. The results must be equal bit for bit.
#[test]
fn a_large_round_is_aggregated_in_steps_with_the_bits_of_one_call_and_its_chunks_are_freed() {
    const DIMENSION: usize = 70_001;
    for (rule, options) in [(Rule::TrimmedMean, "NNM"), (Rule::CenteredClip, "CLIP 9"), (Rule::MultiKrum, "")]
    {
        let method =
            Method { rule, faulty: 1, nnm: options == "NNM", clip: (options == "CLIP 9").then_some(9.0) };
        let name = rule.name();
        let mut store =
            created(&format!("MODEL.CREATE m DIM {DIMENSION} WORKERS 8 FAULTY 1 RULE {name} {options} LR 1"));
        let (mut previous, mut parameters) = (None::<Vec<f32>>, vec![0.0; DIMENSION]);
        for round in 0..2 {
            let inputs = random_vectors(round, 8, DIMENSION);
            for (worker, input) in inputs[..7].iter().enumerate() {
                let entry = push_entry(&store, round, worker, input);
                assert_eq!(run(&mut store, &entry), b"+OK\r\n");
            }
            let (mut other, last) = (store.clone_state(), push_entry(&store, round, 7, &inputs[7]));
            other.apply(&last, None);
            store.begin_snapshot();
            let (applier, mut steps): (&mut Applier<Keyspace>, _) = (store.borrow_mut(), 0);
            applier.apply(&last, None);
            while applier.machine().has_work() {
                let due = applier.machine().next_deadline();
                assert!(due.is_some_and(|due| due <= START), "the work hides later timers from the host");
                applier.machine_mut().work_step();
                applier.snapshot_step(10_000);
                steps += 1;
            }
            applier.end_snapshot();
            assert!(10 < steps && store.digest() == other.digest(), "{steps} steps");
            let inputs: Vec<&[f32]> = inputs.iter().map(Vec::as_slice).collect();
            let expected = aggregate(method, &inputs, previous.as_deref()).unwrap().vector;
            parameters.iter_mut().zip(&expected).for_each(|(parameter, step)| *parameter -= step);
            assert!(vector(&mut store, &format!("MODEL.AGGREGATE m {round}")) == expected, "{name}");
            assert!(vector(&mut store, "MODEL.PARAMS m") == parameters, "{name}");
            previous = Some(expected);
        }
        let summary = inspect::snapshot([snapshot(&mut store)], |_| ()).unwrap();
        assert!(
            summary.models == 1 && summary.memory < 5 * 4 * DIMENSION as u64,
            "no input is left: {summary:?}"
        );
        expect(&mut store, &[("DEL m", ":1")]);
        tick(&mut store, Stamp(START.0 + GRACE_MS));
        assert!(inspect::snapshot([snapshot(&mut store)], |_| ()).unwrap().memory < 1000);
    }
}

#[test]
fn meta_that_looks_like_a_reference_is_only_bytes() {
    let mut store = created("MODEL.CREATE m DIM 100000 WORKERS 1 FAULTY 0 RULE mean");
    let forged = quorate_resp::blob::Reference::encode([quorate_resp::blob::Part { chunk: 0, len: 4 }]);
    let escaped: String = forged.iter().map(|byte| format!("\\x{byte:02x}")).collect();
    expect(
        &mut store,
        &[
            (&format!("MODEL.CREATE n DIM 1 WORKERS 1 FAULTY 0 RULE mean META {escaped}"), "+OK"),
            ("DEL m", ":1"),
        ],
    );
    assert!(store.memory() < 1000, "it keeps no chunk alive");
    assert!(raw(&mut store, "MODEL.INFO n").windows(forged.len()).any(|window| window == forged));
}

/// The model's record and the numerical results of aggregation are replicated state, so they must not change.
#[test]
fn the_format_is_stable() {
    let mut store =
        created(&format!("{WITH_DEADLINE} NNM CLIP 50 LR 0.1 MOMENTUM 0.5 STALENESS 2 INIT [1] META x"));
    push_all(&mut store, 0, &[1.0, 2.5, -4.0, 100.0]);
    push_all(&mut store, 1, &[1.0, 2.0, 3.0]);
    assert_eq!(to_hex(&snapshot(&mut store)), include_str!("model.hex").trim_end());
}

impl Store {
    fn clone_state(&mut self) -> Store {
        let bytes = snapshot(self);
        load(crate::id_of(&bytes).unwrap(), [bytes])
    }
}

#[test]
fn an_operator_closes_or_abandons_a_round_that_lacks_workers() {
    let mut store = created("MODEL.CREATE m DIM 1 WORKERS 5 FAULTY 1 RULE median LR 1 MOMENTUM 0.5");
    push_all(&mut store, 0, &[1.0, 2.0]);
    expect(
        &mut store,
        &[
            (
                "MODEL.CLOSE m 0",
                "-ERR round 0 cannot be aggregated, because it has 2 vectors and median needs 3",
            ),
            ("MODEL.CLOSE m 1", "-EARLY"),
            ("MODEL.PUSH m 0 4 [9]", "+OK"),
            ("MODEL.CLOSE m 0", ":1"),
            ("MODEL.CLOSE m 0 ABANDON", ":0"),
            ("MODEL.PUSH m 1 0 [7]", "+OK"),
            ("MODEL.CLOSE m 1 ABANDON", ":1"),
            ("MODEL.PUSH m 1 1 [7]", "-STALE"),
        ],
    );
    let mut store = store.clone_state();
    assert!(ask(&mut store, "MODEL.INFO m ROUND 1").contains("abandoned"));
    push_all(&mut store, 2, &[4.0; 5]);
    assert_eq!(vector(&mut store, "MODEL.AGGREGATE m 1"), [0.0]);
    assert_eq!(
        [1, 2, 3].map(|version| vector(&mut store, &format!("MODEL.PARAMS m VERSION {version}"))[0]),
        [-2.0, -2.0, -7.0]
    );
}

#[test]
fn monna_waits_for_its_trusted_worker() {
    let mut store = created("MODEL.CREATE m DIM 1 WORKERS 5 FAULTY 1 RULE monna TRUSTED 4 DEADLINE 1");
    expect(
        &mut store,
        &[
            ("MODEL.PUSH m 0 1 [1]", "+OK"),
            ("MODEL.PUSH m 0 2 [2]", "+OK"),
            ("MODEL.PUSH m 0 4 [10]", "+OK"),
            ("MODEL.CLOSE m 0", ":1"),
        ],
    );
    assert_eq!(vector(&mut store, "MODEL.AGGREGATE m 0"), [6.0]);
    push_all(&mut store, 1, &[1.0; 4]);
    tick(&mut store, Stamp(5000));
    assert!(ask(&mut store, "MODEL.CLOSE m 1").contains("the trusted worker 4 is missing"));
}

/// Rules such as `mda` and `smea` need feature level 4. Their cost grows quickly with f, so they limit it.
/// Each row has options and a part of the expected reply.
#[test]
fn the_newer_rules_need_level_4_and_limit_the_number_of_faulty_workers() {
    let create = |level, options: &str| ask(&mut store_at(level), &format!("MODEL.CREATE m DIM 1 {options}"));
    assert!(create(level::V3, "WORKERS 3 FAULTY 1 RULE mda").ends_with("centered-clip, bulyan"));
    assert!(create(level::V3, "WORKERS 3 FAULTY 1 RULE mean ARC").ends_with("INIT, META"));
    for (options, reply) in [
        ("WORKERS 20 FAULTY 4 RULE smea", "+OK"),
        ("WORKERS 20 FAULTY 9 RULE smea", "allows f = 4 at most"),
        ("WORKERS 256 FAULTY 127 RULE smea", "allows f = 0"),
        ("WORKERS 256 FAULTY 127 RULE mda", "allows f = 10"),
        ("WORKERS 100 FAULTY 49 RULE caf", "allows f = 20"),
        ("WORKERS 8 FAULTY 2 RULE median BUCKET 2", "bucket x 2f + 1, which is 9"),
        ("WORKERS 3 FAULTY 1 RULE monna TRUSTED 3", "below n = 3"),
    ] {
        assert!(create(level::NEWEST, options).contains(reply), "{options}");
    }
}

#[test]
fn the_options_arc_and_bucket_have_a_fixed_stored_form() {
    let mut store = created("MODEL.CREATE m DIM 1 WORKERS 7 FAULTY 1 RULE smea ARC BUCKET 3");
    let head = format!("01000000070001000c000000{}010200", "00".repeat(20 + 7));
    assert!(to_hex(&snapshot(&mut store)).contains(&head));
    assert_eq!(ask(&mut store.clone_state(), "MODEL.INFO m"), ask(&mut store, "MODEL.INFO m"));
}
