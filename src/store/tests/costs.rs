//! Tests the work limit of a log entry, and which commands a full store still runs.
//!
//! *Work* is a deterministic measure of a command's CPU cost. It is *charged* to the entry, which refuses
//! further costly commands once it has passed a limit. Feature level 3 (`GROUPS`) estimates the work of a few
//! commands, and level 4 (`V4`) also measures writes while they run. In replies, ` | ` separates the
//! commands of a batch.

use super::support::{OPTIONS, entry_after, keyspace, store_at};
use super::transactions::{batch_of, exec, replies_to, restore, snapshot};
use crate::commands::execute::execute;
use crate::commands::state::State;
use crate::commands::types::crdt;
use crate::commands::work::{MEASURED_MAX, VISIT};
use crate::transcript::render;
use crate::{Replies, Store};
use quorate_core::base::{Prng, Stamp, level};
use quorate_core::wire::Entry;
use quorate_resp::acl::encode_list;
use quorate_resp::{Op, batch};
use std::collections::BTreeMap;

const LEVELS: [u64; 2] = [level::V3, level::V4];
const MODEL: &str = "DIM 5000 WORKERS 4 FAULTY 1 RULE median LR 0.1";

/// Two replicas that apply the same entries. `silent` produces no replies.
struct Pair {
    store: Store,
    silent: Store,
    memory_mib_max: u32,
    /// The `SCOPE` that precedes each batch, if any.
    scope: Vec<u8>,
}

fn state(store: &mut Store) -> &mut State {
    &mut keyspace(store).state
}

impl Pair {
    fn at(level: u64) -> Pair {
        let [store, silent] = [(); 2].map(|()| store_at(level));
        Pair { store, silent, memory_mib_max: 0, scope: Vec::new() }
    }
    /// Returns one pair with a memory limit of 1 MiB, and one with a user quota of that size.
    fn limited() -> [Pair; 2] {
        let (mut scope, rules) = (Vec::new(), encode_list(&["u", "~*", "+@all", "memory=1048576"]));
        batch::write(&mut scope, Op::Scope, 0, [&rules[..]].into_iter());
        [Pair { memory_mib_max: 1, ..Pair::at(level::V4) }, Pair { scope, ..Pair::at(level::V4) }]
    }
    /// Applies a batch on both replicas, checks that their work and digests are equal, and returns the
    /// replies.
    fn apply(&mut self, body: Vec<u8>) -> String {
        let entry = entry_after(&self.store, Stamp(1000), [&self.scope[..], &body].concat());
        let entry = Entry { memory_mib_max: self.memory_mib_max, ..entry };
        let mut replies = replies_to(&mut self.store, &entry);
        self.silent.apply(&entry, None);
        assert_eq!(
            (self.work(), self.store.digest()),
            (state(&mut self.silent).entry.work, self.silent.digest())
        );
        replies.split_off(if self.scope.is_empty() { 0 } else { "+OK | ".len() })
    }
    fn ask(&mut self, line: &str) -> String {
        self.apply(batch_of(&[line]))
    }
    fn ask_without_limit(&mut self, lines: &[&str]) {
        let limits = (std::mem::take(&mut self.memory_mib_max), std::mem::take(&mut self.scope));
        assert!(!self.apply(batch_of(lines)).split(" | ").any(|reply| reply.starts_with('-')));
        (self.memory_mib_max, self.scope) = limits;
    }
    /// The work that was charged to the last entry.
    fn work(&mut self) -> u64 {
        state(&mut self.store).entry.work
    }
    /// Pushes a worker's vector of 5000 values to the model `key`.
    fn push(&mut self, key: &str, round: u64, worker: u64) -> String {
        self.ask(&format!("MODEL.PUSH {key} {round} {worker} {}", "AAAA".repeat(5000)))
    }
}

/// Repeats `pattern`, with `#` replaced by each number below `count`.
fn each(pattern: &str, count: usize) -> String {
    (0..count).map(|number| format!(" {}", pattern.replace('#', &number.to_string()))).collect()
}

/// Whether the reply is a refusal because of the memory limit or a user's quota.
fn is_full(reply: &str) -> bool {
    reply.starts_with("-OOM") || reply.starts_with("-QUOTA")
}

/// Each row has a command and the least work that it is charged at level 4. It must be charged less than
/// twice that, and nothing at level 3.
#[test]
fn short_writes_on_much_data_are_charged_from_level_4_on() {
    for level in LEVELS {
        let mut pair = Pair::at(level);
        pair.ask(&format!("RPUSH list{}", each("e#", 3000)));
        pair.ask(&format!("RPUSH long {}", "v".repeat(100_000)));
        pair.ask(&format!("SADD set{}", each("#", 90)));
        pair.ask(&format!("XADD wide 1-1{}", each("f# v", 7000)));
        pair.apply(batch_of(&["XADD stream * f v"; 100]));
        pair.apply(batch_of(&["XGROUP CREATE stream g 0", "XGROUP CREATE wide g 0"]));
        for (line, least) in [
            ("LREM list 0 absent", 3000 * VISIT),
            ("LINSERT list BEFORE absent x", 3000 * VISIT),
            ("LMOVE long long LEFT RIGHT", 10_000),
            ("SUNIONSTORE copy set", 10_000),
            ("SETRANGE zeros 1000000 x", 100_000),
            ("SETRANGE large 268000000 x", 100_000),
            ("APPEND large x", 16_000),
            ("EXPIRE large 100", 4000),
            ("XREADGROUP GROUP g c STREAMS stream >", 30_000),
            ("XREADGROUP GROUP g c STREAMS stream 0", 30_000),
            ("XAUTOCLAIM stream g d 99999 0", 10_000),
            ("XCLAIM wide g c 0 1-1 1-1 FORCE", 100_000),
            ("XREADGROUP GROUP g c STREAMS wide wide 0 0", 100_000),
            ("MODEL.CREATE m DIM 60000000 WORKERS 1 FAULTY 0 RULE mean", 100_000),
        ] {
            assert!(!pair.ask(line).starts_with('-'), "{line}");
            let expected = if level < level::V4 { 0..1 } else { least..2 * least };
            assert!(expected.contains(&pair.work()), "{line}: {}", pair.work());
        }
        for line in ["LPOS list absent", "KEYS *", "LREM list 1 e0", "RPUSH list x", "XADD stream * f v"] {
            pair.ask(line);
            assert_eq!(pair.work(), 0, "{line}");
        }
    }
}

#[test]
fn an_entry_a_transaction_and_a_script_cannot_repeat_a_search_without_end() {
    // Each search compares 16 elements of 64 KiB, which differ in their first byte.
    let (absent, searches) = ("x".repeat(1 << 16), MEASURED_MAX as usize >> 16);
    for level in LEVELS {
        let mut pair = Pair::at(level);
        pair.ask(&format!("RPUSH l{}", each(&"v".repeat(1 << 16), 16)));
        let script =
            format!("for i = 1, {} do redis.call('LPOS', 'l', ARGV[1]) end return 1", searches * 3 / 4);
        let reply = pair.ask(&format!("EVAL \"{script}\" 0 {absent}"));
        assert_eq!(reply == ":1", level < level::V4, "{reply}");

        let search = format!("LREM l 0 {absent}");
        let (state, mut replies) = (state(&mut pair.store), Replies::default());
        state.entry.work = MEASURED_MAX - 1;
        let body = [batch_of(&[&search, &search, "INCR n", "LLEN l"]), exec(1, 0, &batch_of(&["INCR n"]))];
        batch::Reader::new(&body.concat()).for_each(|command| execute(state, &command, Some(&mut replies)));
        let text = render(&[b"*5\r\n", &replies.bytes[..]].concat()).unwrap().0;
        if level < level::V4 {
            assert_eq!(text, "[:0 :0 :1 :16 [:2]]");
        } else {
            assert!(text.starts_with("[:0 -TRYAGAIN") && text.contains(":1 :16 -EXECABORT"), "{text}");
        }
    }
}

#[test]
fn a_transaction_is_charged_for_what_its_earlier_steps_have_built() {
    let mut pair = Pair::at(level::V4);
    pair.ask(&format!("SADD s {}", "v".repeat(1 << 20)));
    let steps = [batch_of(&["SUNIONSTORE a s"]), batch_of(&["COPY a b"; 300]), batch_of(&["RPUSH l x"])];
    let reply = pair.apply(exec(1, 0, &steps.concat()));
    assert_eq!(reply.matches("-ERR the transaction has passed the work limit").count(), 45);
    assert!(reply.ends_with(":1]"));
}

#[test]
fn earlier_commands_of_its_entry_do_not_cut_a_transaction_short() {
    let mut pair = Pair::at(level::V4);
    pair.ask(&format!("SADD s {}", "v".repeat(1 << 20)));
    let steps = [batch_of(&["SUNIONSTORE a s"]), batch_of(&["COPY a b"; 240])].concat();
    let reply = pair.apply([batch_of(&["COPY s c"; 40]), exec(1, 0, &steps)].concat());
    assert!(!reply.contains('-'), "{reply}");
}

#[test]
fn the_copy_of_a_model_is_charged_for_aggregating_its_vectors_again() {
    let mut pair = Pair::at(level::V4);
    pair.ask("MODEL.CREATE m DIM 1 WORKERS 256 FAULTY 1 RULE krum");
    pair.ask("MODEL.PUSH m 0 0 AAAA");
    let steps = batch_of(&["COPY m n REPLACE"; 40]);
    assert_eq!(pair.apply(steps).matches("-TRYAGAIN").count(), 8);
}

/// Compares `ZUNION`, `ZINTER` and `ZDIFF` over random lists of keys, which may repeat, with results computed
/// from ordinary maps.
#[test]
fn sorted_set_operations_on_repeated_and_small_keys_match_a_model() {
    let mut prng = Prng::from_seed(3);
    let sets: Vec<BTreeMap<u64, f64>> = [0, 3, 20, 20, 60]
        .map(|len| (0..len).map(|_| (prng.below(24), prng.below(1000) as f64 / 7.0)).collect())
        .into();
    for level in LEVELS {
        let mut pair = Pair::at(level);
        for (key, set) in sets.iter().enumerate() {
            set.iter().for_each(|(member, score)| _ = pair.ask(&format!("ZADD {key} {score} {member}")));
        }
        for op in ["ZUNION", "ZINTER", "ZDIFF"].repeat(100) {
            let mut keys: Vec<usize> = (0..=prng.below(5)).map(|_| prng.below(5) as usize).collect();
            let names: Vec<String> = keys.iter().map(usize::to_string).collect();
            let reply = pair.ask(&format!("{op} {} {} WITHSCORES", keys.len(), names.join(" ")));
            let words: Vec<&str> = reply.split('"').skip(1).step_by(2).collect();
            let found: BTreeMap<u64, f64> =
                words.chunks(2).map(|w| (w[0].parse().unwrap(), w[1].parse().unwrap())).collect();
            let first = keys[0];
            keys.sort_by_key(|key| sets[*key].len());
            let expected = (0..24).filter_map(|member| {
                let scores: Vec<f64> =
                    keys.iter().filter_map(|key| sets[*key].get(&member).copied()).collect();
                let is_kept = match op {
                    "ZUNION" => !scores.is_empty(),
                    "ZINTER" => scores.len() == keys.len(),
                    _ => scores.len() == 1 && sets[first].contains_key(&member),
                };
                is_kept.then(|| (member, scores.iter().sum()))
            });
            assert_eq!(found, expected.collect(), "{op} {names:?}");
        }
    }
}

/// Work proportional to the product of the two sizes would take minutes.
#[test]
fn a_command_takes_time_linear_in_the_sizes_of_its_inputs() {
    let (mut pair, long) = (Pair::at(level::V3), "p".repeat(1 << 19));
    pair.ask(&format!("SADD few{}", each(&format!("{long}#"), 8)));
    for op in ["SUNIONSTORE", "SINTERSTORE"] {
        assert_eq!(pair.ask(&format!("{op} d{}", " few".repeat(60_000))), ":8");
    }
    assert_eq!(pair.ask(&format!("SADD {long}{}", each("#", 10_000))), ":10000");
    pair.ask("SADD k7 1 2 other");
    assert_eq!(pair.ask(&format!("SDIFFSTORE d {long}{}", each("k#", 60_000))), ":9998");
    assert_eq!(pair.ask(&format!("HSET h{long}{}", each("# v", 10_000))), ":10000");
    assert_eq!(pair.ask(&format!("HDEL h{long}{}", each("#", 9_999))), ":9999");
    assert_eq!(pair.ask(&format!("HKEYS h{long}")), r#"["9999"]"#);
    assert_eq!(pair.ask(&format!("ZADD z 0 {long}{}", " 1 a -1 a".repeat(1000))), ":2");
    assert_eq!(pair.ask(&format!("ZRANK z {long}")), ":1");
    pair.store.check();
}

#[test]
fn a_long_consumer_name_cannot_be_multiplied_by_the_number_of_streams() {
    let mut pair = Pair::at(level::V4);
    pair.ask("XGROUP CREATE s g 0 MKSTREAM");
    let line =
        format!("XREADGROUP GROUP g {} STREAMS{}{}", "c".repeat(99_999), each("s", 3000), each(">", 3000));
    assert!(pair.ask(&line).starts_with("-ERR the command uses a name of 100000 bytes 3000 times"));
    assert_eq!(pair.ask("XINFO CONSUMERS s g"), "[]");
}

#[test]
fn an_eventual_group_skips_the_tombstones_of_an_empty_key_and_is_charged_for_others() {
    let [store, silent] = [(); 2].map(|()| Store::new(OPTIONS).merging(Default::default()));
    let mut pair = Pair { store, silent, ..Pair::at(level::V4) };
    pair.ask(&format!("SADD k{}", each("#", 500)));
    assert_eq!(pair.ask("DEL k"), ":1");
    crdt::reload(state(&mut pair.silent));
    assert_eq!(pair.apply(batch_of(&["DEL k k", "HDEL k f", "SETEX k 9 v", "DEL k"])), ":0 | :0 | +OK | :1");
    assert_eq!(pair.work(), 0);
    pair.ask("SADD k new");
    crdt::reload(state(&mut pair.silent));
    for line in ["DEL k", "FLUSHALL"] {
        pair.ask(line);
        assert!(16_000 < pair.work(), "{line}");
    }
    pair.memory_mib_max = 1;
    assert!(is_full(&pair.ask(&format!("SADD {}{}", "k".repeat(10_000), each("#", 200)))));
}

#[test]
fn results_that_a_transaction_stores_count_against_the_limit() {
    let fill = format!("SADD s {}", "v".repeat(400_000));
    let intersections = exec(1, 0, &batch_of(&["SINTERSTORE a s", "SINTERSTORE b s", "COPY a c", "INCR n"]));
    for mut pair in Pair::limited() {
        pair.ask(&fill);
        let reply = pair.apply(exec(1, 0, &batch_of(&["INCR n", "SUNIONSTORE a s", "SUNIONSTORE b a"])));
        assert!(reply.starts_with("-EXECABORT") && pair.store.len() == 1, "{reply}");
        let steps = batch_of(&["SUNIONSTORE a s", "DEL a", "SUNIONSTORE b s", "DEL b"]);
        assert_eq!(pair.apply(exec(1, 0, &steps)), "[:1 :1 :1 :1]");
        assert_eq!(pair.apply(intersections.clone()).matches("-OOM").count(), 2);
        assert!(pair.store.memory() <= 1 << 20);
    }
    let mut pair = Pair { memory_mib_max: 1, ..Pair::at(level::V3) };
    pair.ask(&fill);
    assert_eq!(pair.apply(intersections), "[:1 :1 :1 :1]");
}

/// Each command in `allowed` must succeed on a full store: alone, in a transaction, and inside `ONCE`. Once
/// the store is far above its limit, those that can add data are refused.
#[test]
fn a_full_store_runs_what_redis_allows_and_bounds_what_that_adds() {
    let setup = [
        "RPUSH l a b c d e f g h",
        "SADD s a b c d e",
        "ZADD z 1 a 2 b",
        "XADD x 1-1 f v",
        "XGROUP CREATE x g 0",
        "HSET h f v",
        "SET k v",
    ];
    let allowed = [
        "LPOP l",
        "BRPOP l 0",
        "LTRIM l 1 -1",
        "LREM l 0 d",
        "SMOVE s t a",
        "SPOP s",
        "ZPOPMIN z",
        "ZREMRANGEBYRANK z 0 0",
        "XREADGROUP GROUP g c STREAMS x >",
        "XAUTOCLAIM x g d 0 0",
        "XACK x g 1-1",
        "XTRIM x MAXLEN 0",
        "XGROUP DESTROY x g",
        "HDEL h f",
        "EXPIRE k 10",
        "RENAME k longer",
        "DEL longer x",
    ];
    type Wrapper = fn(u64, Vec<u8>) -> Vec<u8>;
    let wrappers: [Wrapper; 3] = [
        |_, body| body,
        |_, body| exec(1, 0, &body),
        |sequence, body| super::named::wrap(super::named::name("1000-a", sequence), 0, &body),
    ];
    for mut pair in Pair::limited() {
        pair.ask_without_limit(&["SETRANGE a 1000000 x", "COPY a b"]);
        assert!(is_full(&pair.ask("SET k v")));
        for wrap in wrappers {
            pair.ask_without_limit(&setup);
            for (sequence, line) in (1..).zip(allowed) {
                let reply = pair.apply(wrap(sequence, batch_of(&[line])));
                assert!(!reply.trim_start_matches('[').starts_with('-'), "{line}: {reply}");
            }
        }
        pair.ask_without_limit(&setup);
        assert!(pair.ask("XREADGROUP GROUP g c STREAMS x >").contains("1-1"));
        (0..17).for_each(|key| pair.ask_without_limit(&[&format!("COPY a {key}")]));
        for line in
            ["XREADGROUP GROUP g d STREAMS x >", "XCLAIM x g d 0 1-1", "SMOVE s u a", "RENAME k longer"]
        {
            assert!(is_full(&pair.ask(line)), "{line}");
        }
        assert!(pair.ask("XREADGROUP GROUP g c STREAMS x 0").contains("1-1"));
        assert_eq!(pair.ask("XACK x g 1-1"), ":1");
    }
}

/// `MODEL.CREATE` reserves the memory that training will need. It is refused if that does not fit, and
/// otherwise the model's rounds succeed even after other keys have filled the store.
#[test]
fn a_model_that_was_accepted_can_train_in_a_full_store() {
    for mut pair in Pair::limited() {
        let reply = pair.ask("MODEL.CREATE m DIM 15000 WORKERS 4 FAULTY 1 RULE median LR 0.1");
        assert!(is_full(&reply) && reply.contains("needs 1266132 bytes") && pair.store.is_empty(), "{reply}");
        assert_eq!(pair.ask(&format!("MODEL.CREATE m {MODEL} MOMENTUM 0.5 STALENESS 1")), "+OK");
        assert_eq!(pair.ask(&format!("MODEL.CREATE n {MODEL}")), "+OK");
        assert!(is_full(&pair.ask(&format!("MODEL.CREATE o {MODEL}"))) && is_full(&pair.ask("COPY m o")));
        let filled =
            (0..99).take_while(|key| !is_full(&pair.ask(&format!("SETRANGE {key} 10000 x")))).count();
        assert_eq!(filled, 13);
        assert!(is_full(&pair.push("m", 1, 0)), "nothing is reserved for later rounds");
        pair.silent = restore(&snapshot(&mut pair.store));
        for (round, worker) in (0..48).map(|step| (step / 4, step % 4)) {
            assert_eq!([pair.push("m", round, worker), pair.push("n", round, worker)], ["+OK"; 2]);
            assert!(pair.store.memory() <= 1 << 20);
        }
        pair.store.check();
        assert_eq!([pair.ask("DEL n"), pair.ask(&format!("MODEL.CREATE o {MODEL}"))], [":1", "+OK"]);
    }
}

#[test]
fn a_model_reserves_nothing_at_level_3_or_beyond_a_lowered_limit() {
    let create = "MODEL.CREATE m DIM 15000 WORKERS 4 FAULTY 1 RULE median LR 0.1";
    let mut old = Pair { memory_mib_max: 1, ..Pair::at(level::V3) };
    assert_eq!(old.ask(&format!("MODEL.CREATE n {MODEL}")), "+OK");
    assert_eq!([old.ask("SETRANGE k 900000 x"), old.ask(create)], [":900001", "+OK"]);
    for mut pair in Pair::limited() {
        pair.ask_without_limit(&[create]);
        assert_eq!(pair.ask("SETRANGE k 900000 x"), ":900001");
    }
}

/// In `patterns`, `,` separates the cases and `;` the commands of one case. `#` and `@` are replaced by every
/// pair of `numbers`.
#[test]
fn extreme_numbers_overflow_nothing() {
    let setup = [
        "FLUSHALL",
        "SET k 1",
        "HSET h f 1",
        "RPUSH l a b",
        "SADD s a b",
        "ZADD z 1 a 2 b",
        "XADD x 1-1 f v",
        "XGROUP CREATE x g 0",
        "XREADGROUP GROUP g c STREAMS x >",
        "XADD x 2-1 f v",
    ];
    let patterns = "GETRANGE k # @,SETRANGE k # x,INCRBY k #,DECRBY k #,HINCRBY h f #,EXPIRE k #,PEXPIREAT k #;TTL k,SET k v PX #,\
        SCAN # COUNT @,HSCAN h # COUNT @,ZSCAN z # COUNT @,LRANGE l # @,LTRIM l # @,LINDEX l #,LSET l # v,LREM l # a,LPOP l #,\
        LPOS l a RANK # MAXLEN @,LMPOP # l LEFT COUNT @,SPOP s #,SRANDMEMBER s #,HRANDFIELD h # WITHVALUES,SINTERCARD # s LIMIT @,\
        ZRANGE z # @ REV,ZRANGEBYSCORE z 0 9 LIMIT # @,ZREMRANGEBYRANK z # @,ZPOPMAX z #,ZUNIONSTORE u # z WEIGHTS @,\
        XADD x #-@ f v;XADD x * f v,XTRIM x MAXLEN ~ # LIMIT @,XRANGE x (#-@ + COUNT #,XREAD COUNT # STREAMS x @-@,\
        XPENDING x g IDLE # - + @,XCLAIM x g c 0 1-1 IDLE # RETRYCOUNT @;XAUTOCLAIM x g c # 0 COUNT @,\
        XSETID x 5-5 ENTRIESADDED #;XGROUP SETID x g 1-1 ENTRIESREAD @;XREADGROUP GROUP g c STREAMS x >;XINFO STREAM x FULL COUNT #";
    let numbers = [
        i64::MIN.to_string(),
        (-i64::MAX).to_string(),
        1.to_string(),
        i64::MAX.to_string(),
        u64::MAX.to_string(),
    ];
    let mut pair = Pair::at(level::V4);
    for pattern in patterns.split(',') {
        for (first, second) in
            numbers.iter().flat_map(|first| numbers.iter().map(move |second| (first, second)))
        {
            let lines = pattern.replace('#', first).replace('@', second);
            pair.apply(batch_of(&setup.into_iter().chain(lines.split(';')).collect::<Vec<_>>()));
            assert!(pair.store.memory() < 2000, "{lines}");
        }
    }
}
