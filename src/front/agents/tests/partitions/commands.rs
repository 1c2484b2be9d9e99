//! Checks that a class with partitions gives the same replies as a single store. `Twins::ask` sends commands
//! to a cluster of each kind, and asserts that the replies are equal.

use super::*;

/// A write for each data type. In all templates, `@` stands for a random key and `#` for a random digit.
const WRITES: [&str; 6] =
    ["SET @ #", "RPUSH @ # #", "SADD @ # # #", "ZADD @ # # # #", "XADD @ #-# f #", "JSON.SET @ $ {\"n\":#}"];
/// Further commands for each data type, in the order of `WRITES`, separated by `|`.
const COMMANDS: [&str; 6] = [
    "MSET @ # @ #|MSET @ # @|MSETNX @ # @ #|MGET @ @ @|INCR @|GET @|HSET @ # #|HGETALL @",
    "LMOVE @ @ LEFT RIGHT|LMOVE @ @ UP LEFT|RPOPLPUSH @ @|LMPOP 3 @ @ @ RIGHT COUNT 2|LRANGE @ 0 -1",
    "SMOVE @ @ #|SUNION @ @ @|SINTERCARD 2 @ @|SDIFFSTORE @ @ @|SINTERSTORE @ @ @|SMEMBERS @",
    "ZUNIONSTORE @ 2 @ @ WEIGHTS # #|ZINTER 2 @ @ WITHSCORES|ZRANGESTORE @ @ 0 1|ZMPOP 2 @ @ MAX|ZRANGE @ 0 -1 WITHSCORES",
    "XREAD COUNT 2 STREAMS @ @ # #|XGROUP CREATE @ g 0 MKSTREAM|XREADGROUP GROUP g c STREAMS @ @ > >|XPENDING @ g|XRANGE @ - +",
    "JSON.MGET @ @ $.n|JSON.MSET @ $.n # @ $.m #|JSON.MSET @ $ {} @ $ {}|JSON.GET @",
];
/// Commands for keys of any type.
const GENERAL: &str = "DEL @ @|EXISTS @ @ @|RENAME @ @|RENAMENX @ @|COPY @ @|COPY @ @ REPLACE|EXPIREAT @ 9999999999#|EXPIRETIME @|\
    EVAL return{redis.pcall('INCR',KEYS[1]),redis.call('TYPE',KEYS[2]),redis.pcall('RENAME',KEYS[1],KEYS[3]),redis.call('MGET',unpack(KEYS))} 3 @ @ @";

/// Makes a random command, mostly for the data type with the index `usual`.
fn draw(prng: &mut Prng, usual: usize) -> String {
    let kind = if prng.chance(1, 12) { prng.below(6) as usize } else { usual };
    let choices =
        Vec::from_iter(pick(prng, &[WRITES[kind], COMMANDS[kind], COMMANDS[kind], GENERAL]).split('|'));
    let template = pick(prng, &choices);
    let fill = |symbol| match symbol {
        '@' => pick(prng, &['a', 'b', 'c', 'd', 'e', 'f']),
        '#' => pick(prng, &['1', '2', '3', '4']),
        other => other,
    };
    template.chars().map(fill).collect()
}

#[test]
fn random_commands_pipelines_and_transactions_get_the_replies_of_one_partition() {
    for seed in 0..48 {
        let (mut twins, prng) = (Twins::new(2 + seed / 6 % 2), &mut Prng::from_seed(seed));
        for number in 1..100 {
            let [first, second, third] = [(); 3].map(|()| draw(prng, seed as usize % 6));
            twins.ask(&match prng.below(6) {
                0 => format!("{first}; {second}; {third}"),
                1 => format!("MULTI; {first}; PING; {second}; {third}; EXEC"),
                2 => format!("WATCH a b; WATCH c; {first}; MULTI; {second}; EXEC"),
                3 => format!("ONCE 1-c {number} {first}; {second}; ONCE 1-c {number} {first}"),
                4 => vec![format!("MULTI; {first}; {second}; ONCE 1-c {number} EXEC"); 2].join("; "),
                _ => first,
            });
        }
        twins.ask("DBSIZE");
        twins.0[1].0.check();
    }
}

#[test]
fn large_values_and_collections_cross_partitions() {
    let (mut twins, large) = (Twins::new(2), "0123456789".repeat(250_000));
    assert_eq!(twins.ask(&format!("MSET a {large} b small; RENAME a c; STRLEN c")), "+OK +OK :2500000");
    twins.ask(&format!("MULTI; HSET a f {large}; COPY a d; EXEC; HGET d f; MGET b c"));
    twins.ask("EVAL return(redis.call('SET',KEYS[1],redis.call('GET',KEYS[2]))) 2 b c; GET b; DEL a b c d");
    let members = Vec::from_iter((0..20_000).map(|number| number.to_string())).join(" ");
    twins.ask(&format!(
        "RPUSH a {members}; HSET b {members}; RENAME a c; RENAME b d; LRANGE c 0 -1; HGETALL d"
    ));
    twins.0[1].0.check();
}

#[test]
fn a_script_is_told_to_declare_its_keys() {
    let mut cluster = Cluster::new(1, 4);
    let client = cluster.connect(0);
    for keys in ["1 a", "2 a b"] {
        let reply = cluster.ask(client, &format!("EVAL return(redis.call('GET','c')) {keys}"));
        assert!(reply.starts_with("-CROSSSLOT") && reply.contains("pass that key in KEYS"), "{reply}");
    }
}

/// The number of log entries in each group must not grow with the length of the pipeline.
#[test]
fn a_pipeline_takes_a_constant_number_of_rounds() {
    let rounds = [10, 200].map(|length| {
        let mut cluster = Cluster::new(1, 4);
        let client = cluster.connect(0);
        cluster.ask(client, &Vec::from_iter((0..length).map(|key| format!("INCR {key}"))).join("; "));
        cluster.stores.iter().map(|[store, _]| store.applied().0).max().unwrap()
    });
    assert!(rounds[1] <= rounds[0] + 2 && rounds[0] <= 4, "{rounds:?}");
}

#[test]
fn bitmaps_hyperloglogs_positions_and_sorts_cross_partitions() {
    let mut twins = Twins::new(2);
    let fields = " GET u4 4".repeat(100);
    for (line, expected) in [
        ("SETBIT a 1 1; SETBIT b 9 1; BITOP OR c a b; BITCOUNT c; DEL a b c", ":0 :0 :2 :2 :3"),
        ("PFADD a x y; PFADD b y z; PFCOUNT a b; PFMERGE a b; PFCOUNT a; DEL a b", ":1 :1 :3 +OK :3 :2"),
        (
            "GEOADD a 1 1 m; GEORADIUS a 1 1 9 m STORE b; GEOSEARCHSTORE d b FROMMEMBER m BYRADIUS 1 m",
            ":1 :1 :1",
        ),
        ("EXISTS a b d; DEL a b d; RPUSH a 1 2; SORT a DESC STORE b; LPOS b 1", ":3 :3 :2 :2 :1"),
        ("MSET {b}1 9 {b}2 8; SORT a BY {b}* GET {b}* STORE b; LPOS b 9", "+OK :2 :1"),
        ("ONCE 1-c 1 SORT a STORE b; DEL b; ONCE 1-c 1 SORT a STORE b; EXISTS b", ":2 :1 :2 :0"),
        ("EVAL return(server.call('SORT',KEYS[1],'STORE',KEYS[2])) 2 a b; LLEN b", ":2 :2"),
    ] {
        assert_eq!(twins.ask(line), expected, "{line}");
    }
    let replies =
        twins.ask(&format!("MULTI; SETBIT c 7 1; BITOP NOT d c; BITFIELD d{fields}; ONCE 1-c 2 EXEC"));
    assert_eq!(replies.matches(":14").count(), 100, "{replies}");
    assert!(twins.ask("ONCE 1-c 3 PFADD e; ONCE 1-c 3 PFCOUNT e").contains("has named a different command"));
    twins.0[1].0.check();
}
