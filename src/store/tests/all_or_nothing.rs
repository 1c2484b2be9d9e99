//! Tests that a transaction or script that one of Quorate's limits stops has no effect. This holds from
//! feature level 6 (`V6`) on, and not at level 5 (`CAPACITY`).
//!
//! A `Host` is a store with a simulated node around it, which moves values that exceed its cache to disk,
//! where they are *cold*. `Host::settle` finishes that background work. `watch` and `exec` encode `WATCH` and
//! `EXEC`, and `runs` says whether an `EXEC` passes its watch.

use super::support::{apply_batch, ask, entry_after, keyspace, store_at};
use super::transactions::{apply, batch_of, exec, runs, watch};
use crate::transcript::argv;
use crate::values::tests::{COMMANDS, Host, line};
use crate::{Replies, Store};
use quorate_core::base::{Prng, SharedCounter, Stamp, level};
use quorate_resp::blob::{Part, Reference};
use quorate_resp::{Op, batch};

/// A command that a limit refuses without doing any work.
const STOP: &str = "SETRANGE stop 300000000 x";
/// A script that runs the commands in `ARGV`, each preceded by its number of words, and ignores their errors.
const INTERPRETER: &str = "local at = 1 while ARGV[at] do local n = tonumber(ARGV[at]) \
    redis.pcall(unpack(ARGV, at + 1, at + n)) at = at + n + 1 end return at";
/// Command patterns in the notation of `COMMANDS`, separated by `|`. `line` replaces `K`, `N` and `V` with
/// random key suffixes, numbers and values.
const MORE_COMMANDS: &str = "PUBLISH channel V|RENAME list lK|RENAME lK list|RENAME hash hK|DEL list zset|COPY zset zK REPLACE|\
    SUNIONSTORE tK set tK|ZUNIONSTORE zK 2 zset zK|SMOVE tK tK V|LMOVE list lK LEFT RIGHT|LTRIM list 3 -4|LINSERT lK BEFORE V V|\
    HSETEX hash PX 700 FIELDS 1 N V|HPERSIST hK FIELDS 1 fK|PEXPIRE hK N|PEXPIRE list 3000|MOVE sK 1|HSET hK tag tK n N|\
    XGROUP CREATE stream gK 0|XREADGROUP GROUP gK cK COUNT 9 STREAMS stream >|XAUTOCLAIM stream gK cK 0 0|XTRIM stream MAXLEN N|\
    SETRANGE large 1200000 V|APPEND large V|COPY large sK REPLACE|DEL large|JSON.SET jK $.n N|\
    SETBIT large N 1|BITFIELD sK INCRBY u8 N 1|BITOP XOR sK sK sK|PFADD pK V|GEOADD zK K K V|SORT lK ALPHA STORE lK|\
    FT.CREATE iK PREFIX 1 h SCHEMA n NUMERIC|FT.DROPINDEX iK|FLUSHALL";
const INDEXES: [&str; 2] = [
    "FT.CREATE hashes PREFIX 1 h SCHEMA tag TAG n NUMERIC f1 TEXT",
    "FT.CREATE documents ON JSON PREFIX 1 j SCHEMA $.n AS n NUMERIC",
];

fn transaction(steps: &[impl AsRef<str>]) -> Vec<u8> {
    exec(0, 0, &batch_of(&Vec::from_iter(steps.iter().map(AsRef::as_ref))))
}

fn script(steps: &[impl AsRef<str>]) -> Vec<u8> {
    let mut args = vec![Vec::from(INTERPRETER), Vec::from("0")];
    for step in steps.iter().map(|step| argv(step.as_ref())) {
        args.push(step.len().to_string().into());
        args.extend(step);
    }
    batch::encode(Op::Eval, &Vec::from_iter(args.iter().map(Vec::as_slice)))
}

fn random_steps(prng: &mut Prng, count: u64) -> Vec<String> {
    // A script stays loaded even if it is stopped, so all use `INTERPRETER`.
    let patterns = COMMANDS.split('|').filter(|pattern| !pattern.starts_with("EVAL"));
    let patterns = Vec::from_iter(patterns.chain(MORE_COMMANDS.split('|')));
    let mut step = |_| line(patterns[prng.below(patterns.len() as u64) as usize], prng);
    (0..count).map(&mut step).collect()
}

/// Gives the collections several pages, and the store its indexes.
fn filling(prng: &mut Prng) -> Vec<u8> {
    let patterns =
        ["RPUSH list V V", "HSET hash N V", "ZADD zset N N-V", "SADD set N-V", "XADD stream * f V"];
    let lines = Vec::from_iter(patterns.iter().cycle().take(600).map(|pattern| line(pattern, prng)));
    batch_of(&Vec::from_iter(INDEXES.into_iter().chain(lines.iter().map(String::as_str))))
}

/// What clients can see, apart from the values, which the digest covers.
fn visible(store: &mut Store, is_cold: bool) -> String {
    while keyspace(store).index_step() {}
    // A search index is charged only an upper bound for a document on disk.
    let memory = if is_cold { keyspace(store).bytes_with_stubs() } else { Some(store.memory()) };
    let mut seen = format!("{:?}", (store.len(), memory, store.expiring(), store.next_deadline()));
    let queries =
        ["hashes *", "hashes @tag:{t1|t2|t3}", "hashes \"@n:[0 200]\"", "documents *", "i1 *", "i2 *"];
    for query in queries {
        seen += &ask(store, &format!("FT.SEARCH {query} NOCONTENT SORTBY n LIMIT 0 99"));
    }
    seen + &ask(store, "FT._LIST")
}

/// Compares two stores. `tried` runs each transaction or script with `STOP` inserted after each of its steps,
/// and `spared` runs `STOP` alone.
fn stop_at_every_step(seed: u64, cache_bytes: u64) {
    let prng = &mut Prng::from_seed(seed);
    let (mut tried, mut spared, mut follower) =
        (Host::new(cache_bytes), Host::new(cache_bytes), Host::new(0));
    keyspace(&mut tried.store).events().listen(SharedCounter::new(u64::MAX));
    let (mut now, visible) = (Stamp(1000), |store: &mut Store| visible(store, cache_bytes == 0));
    let mut run = |[body, other]: [Vec<u8>; 2], millis: u64, hosts: [&mut Host; 2]| {
        now.0 += millis;
        let [tried, spared] = hosts;
        let entries = [body, other].map(|body| entry_after(&tried.store, now, body));
        keyspace(&mut tried.store).events().clear();
        let replies = [(&mut *tried, &entries[0]), (&mut *spared, &entries[1])].map(|(host, entry)| {
            let mut replies = Replies::default();
            host.store.apply(entry, Some(&mut replies));
            replies.bytes.escape_ascii().to_string()
        });
        follower.store.apply(&entries[0], None);
        assert_eq!(replies[0], replies[1], "seed {seed}");
        [&mut *tried, &mut *spared, &mut follower].into_iter().for_each(Host::settle);
        let digests = [&mut tried.store, &mut spared.store, &mut follower.store].map(Store::digest);
        (replies[0].clone(), digests.iter().all(|digest| *digest == digests[0]))
    };
    for round in 0..40 {
        let make = |steps: &[String]| match round % 3 {
            0 => transaction(steps),
            1 => script(steps),
            _ => {
                let (first, second) = steps.split_at(steps.len() / 2);
                exec(0, 0, &[script(first), script(second)].concat())
            }
        };
        let steps = random_steps(prng, 8);
        let setup = if round % 20 == 0 { filling(prng) } else { transaction(&random_steps(prng, 6)) };
        let setup = [setup, script(&[""; 0]), watch(1, round + 1, 0, "s1 h1 list hash zset")].concat();
        assert!(run([setup.clone(), setup], prng.below(300), [&mut tried, &mut spared]).1, "seed {seed}");
        // A separate entry purges what has expired by now.
        run([Vec::new(), Vec::new()], 0, [&mut tried, &mut spared]);
        let before = visible(&mut tried.store);
        for count in 0..=steps.len() {
            let stopped = [&steps[..count], &[STOP.into()], &steps[count..]].concat();
            let bodies = [make(&stopped), make(&[STOP.into()])];
            let (reply, is_equal) = run(bodies, 0, [&mut tried, &mut spared]);
            assert!(reply.contains("Transaction discarded") || reply.contains("changed nothing"), "{reply}");
            assert!(is_equal, "seed {seed}: {stopped:.60?}");
            assert!(keyspace(&mut tried.store).events().is_empty(), "seed {seed}: {stopped:.60?}");
            assert_eq!(visible(&mut tried.store), before, "seed {seed}: {stopped:.60?}");
            tried.store.check();
        }
        let whole = [exec(1, round + 1, &[]), make(&steps)].concat();
        assert!(run([whole.clone(), whole], 0, [&mut tried, &mut spared]).1, "seed {seed}: {steps:.60?}");
        assert_eq!(visible(&mut tried.store), visible(&mut spared.store), "seed {seed}: {steps:.60?}");
    }
    assert_eq!(0 < tried.values.counters.blocking_reads.get(), cache_bytes == 0);
}

#[test]
fn random_transactions_and_scripts_that_are_stopped_at_any_step_leave_nothing() {
    (0..3).for_each(|seed| stop_at_every_step(seed, u64::MAX));
}

#[test]
fn stopped_transactions_and_scripts_on_cold_values_leave_nothing() {
    (3..6).for_each(|seed| stop_at_every_step(seed, 0));
}

#[test]
fn a_stopped_transaction_does_not_trip_a_watch() {
    let mut store = store_at(level::NEWEST);
    apply(&mut store, [batch_of(&["SET a 1"]), watch(1, 1, 0, "a b")].concat());
    apply(&mut store, transaction(&["DEL a", "SET b 1", "FLUSHALL", STOP]));
    assert!(runs(&mut store, 1, 1));
}

#[test]
fn a_refused_argument_undoes_a_transaction_of_simple_steps() {
    let forged = Reference::encode([Part { chunk: 1, len: 1 }]);
    let hidden = [&crate::table::chunks::PREFIX[..], b"key"].concat();
    for refused in [[&b"b"[..], &forged], [&hidden, b"1"]] {
        let (mut store, steps) = (store_at(level::NEWEST), batch_of(&["RPUSH list 1", "SET a 1"]));
        let reply = apply(&mut store, exec(0, 0, &[steps, batch::encode(Op::Set, &refused)].concat()));
        assert!(reply.starts_with("-EXECABORT") && store.is_empty(), "{reply}");
    }
}

#[test]
fn errors_that_redis_has_too_stop_nothing() {
    let mut store = store_at(level::NEWEST);
    let reply = apply(&mut store, transaction(&["SET a x", "INCR a", "LPUSH a 1", "SET b 1"]));
    assert!(reply.contains("not an integer") && reply.contains("WRONGTYPE"), "{reply}");
    let reply = ask(&mut store, "EVAL \"redis.call('SET', 'c', 1) error('own')\" 0");
    assert!(reply.contains("own") && !reply.contains("changed nothing"), "{reply}");
    assert_eq!(ask(&mut store, "EXISTS a b c"), ask(&mut store, "DBSIZE"));
    assert_eq!(store.len(), 3);
}

/// Runs commands that each execute `SET done 1` and then exceed a limit. Returns after how many of them the
/// key `done` exists.
fn partial_effects(level: u64) -> usize {
    let budget = "EVAL \"redis.call('SET', 'done', 1) pcall(string.rep, 'x', 2^30) while true do end\" 0";
    let reads = [&["SET done 1"][..], &["GET long"; 600]].concat();
    let bodies = [
        (0, transaction(&reads)),
        (0, script(&["SET done 1", STOP])),
        (0, batch_of(&[budget])),
        (1, transaction(&["SET done 1", "ZRANGESTORE copy zset 0 -1"])),
    ];
    let has_partial_effect = |(memory_mib_max, body): &(u32, Vec<u8>)| {
        let mut store = store_at(level);
        ask(&mut store, "SETRANGE long 60000 x");
        (0..300).for_each(|member| _ = ask(&mut store, &format!("ZADD zset 0 {member:01000}")));
        apply_batch(&mut store, Stamp(1), *memory_mib_max, body.clone());
        store.len() == 3
    };
    bodies.iter().filter(|body| has_partial_effect(body)).count()
}

#[test]
fn each_kind_of_limit_undoes_the_earlier_steps() {
    assert_eq!(partial_effects(level::V6), 0);
}

#[test]
fn entries_of_level_5_keep_their_earlier_steps() {
    assert_eq!(partial_effects(level::V5), 4);
}
