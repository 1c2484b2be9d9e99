//! Tests the memory use of commands on collections that are many times larger than the cache of on-disk
//! values. The *slack* is the amount by which the cache may exceed its limit. In the lists of commands, `|`
//! separates the cases and `;` the steps of a transaction. `expand` and `arguments` explain the placeholders.

use super::*;
use crate::Replies;
use crate::tests::support::{apply_batch, call};
use quorate_resp::transaction::Ticket;
use quorate_resp::{Op, batch};

/// The number of elements in each collection.
const LEN: usize = 1500;
/// Half the slack and a few pages, on top of the slack itself.
const EXCESS_BYTES_MAX: u64 = 160 << 10;
/// A set operation works through its sources in windows (ranges of hashes), and holds the pages of one window
/// in addition to the slack.
const WINDOW_BYTES_MAX: u64 = 5 << 20;

/// `#` stands for a number, and `~` for as many letters as `width` says.
fn expand(pattern: &str, number: usize, width: usize) -> String {
    pattern.replace('#', &number.to_string()).replace('~', &"v".repeat(width))
}

/// A word with `#` is repeated for every third number. `+` joins words, and `^` stands for a plus.
fn arguments(line: &str, width: usize) -> Vec<Vec<u8>> {
    let repeated = |word: &str| {
        let numbers = (0..if word.contains('#') { LEN } else { 1 }).step_by(3);
        Vec::from_iter(numbers.map(|number| expand(word, number, width).replace('+', " ").replace('^', "+")))
            .join(" ")
    };
    argv(&Vec::from_iter(line.split(' ').map(repeated)).join(" "))
}

/// A store with a small cache, and one that has everything in memory.
struct Pair {
    cold: Host,
    warm: Host,
    width: usize,
}

impl Pair {
    fn filled(patterns: &[&str], width: usize) -> Pair {
        let mut pair = Pair { cold: Host::new(32 << 10), warm: Host::new(u64::MAX), width };
        pair.cold.values.slack_bytes.set(32 << 10);
        for (number, pattern) in (0..LEN).flat_map(|number| patterns.iter().map(move |it| (number, it))) {
            let line = expand(pattern, number, width);
            assert!(!ask(&mut pair.warm.store, &line).starts_with('-'), "{pattern}");
            ask(&mut pair.cold.store, &line);
        }
        pair
    }

    /// Runs the commands on both stores, as a transaction if they are several. Asserts that the replies and
    /// the work are equal, and that the small cache exceeds its limit by at most `excess_max` bytes. Returns
    /// the beginning of the reply.
    fn check(&mut self, lines: &str, excess_max: u64) -> String {
        let (mut steps, mut body) = (Vec::new(), Vec::new());
        lines.split(';').for_each(|line| _ = command(&mut steps, 0, &arguments(line, self.width)));
        match lines.contains(';') {
            true => batch::write(
                &mut body,
                Op::Exec,
                0,
                [&Ticket { connection: 1, token: 0 }.encode()[..], &steps].into_iter(),
            ),
            false => body = steps,
        }
        self.cold.settle();
        self.cold.values.counters.excess_bytes_max.set(0);
        let [cold, warm] = [&mut self.cold, &mut self.warm].map(|host| {
            let Replies { bytes, spent, .. } = apply_batch(&mut host.store, Stamp(5), 0, body.clone());
            (bytes, spent, keyspace(&mut host.store).state.entry.work)
        });
        let (excess, reply) = (
            self.cold.values.counters.excess_bytes_max.get(),
            cold.0[..cold.0.len().min(200)].escape_ascii().to_string(),
        );
        assert!(cold == warm, "{lines}: {reply}");
        assert!(excess <= excess_max, "{lines} exceeds the cache by {excess} bytes");
        reply
    }

    fn check_all(mut self, lines: &str, excess_max: u64) {
        for line in lines.split('|') {
            let reply = self.check(line, excess_max);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
        assert_eq!(self.cold.store.digest(), self.warm.store.digest());
        self.cold.store.check();
    }
}

#[test]
fn lists_need_no_more_than_the_slack() {
    Pair::filled(&["RPUSH l #~ x"], 500).check_all(
        "LRANGE l 0 -1|LPOS l x COUNT 0|LPOS l x RANK -700|LINSERT l BEFORE 1499~ y|COPY l m|LREM l 0 x;LLEN l|LREM m -900 x|\
         LPOP m 600|RPOP m 600|LTRIM l 700 710;RPUSH l #~|\
         EVAL for\\x20i=0,499\\x20do\\x20redis.call('LINDEX','l',i)end 0",
        EXCESS_BYTES_MAX,
    );
}

#[test]
fn hashes_need_no_more_than_the_slack() {
    Pair::filled(&["HSET h #~ v"], 500).check_all(
        "MEMORY USAGE h SAMPLES 0|HGETALL h|HVALS h|HSCAN h 0 COUNT 9999|HSCAN h 0 COUNT 9999 MATCH 77*|HMGET h #~|HRANDFIELD h -900 WITHVALUES|HDEL h #x|\
         HSET h #~+w|HEXPIRE h 99 FIELDS 500 #~|HTTL h FIELDS 500 #~|HGETEX h FIELDS 500 #~|HSETEX h FXX KEEPTTL FIELDS 500 #~+u|\
         HKEYS h|HPERSIST h FIELDS 500 #x|HGETDEL h FIELDS 500 #~",
        EXCESS_BYTES_MAX,
    );
}

#[test]
fn sets_and_sorted_sets_need_no_more_than_the_slack() {
    Pair::filled(&["SADD s #~", "ZADD z # #~"], 500).check_all(
        "SMEMBERS s|SSCAN s 0 COUNT 9999|SMISMEMBER s #~|SRANDMEMBER s 1100|SREM s #x|SPOP s 1100|ZRANGE z 0 -1 REV WITHSCORES|\
         ZMSCORE z #~|ZRANDMEMBER z -900|ZADD z NX 1+#~|ZREM z #x|ZRANGESTORE y z 0 -1|ZREMRANGEBYRANK z 9 1200;ZCARD z|ZPOPMAX y 900",
        EXCESS_BYTES_MAX,
    );
}

#[test]
fn streams_need_no_more_than_the_slack() {
    let filling = ["XADD x #-1 f ~"];
    Pair::filled(&filling, 500).check_all(
        "XRANGE x - ^|XREVRANGE x ^ - COUNT 1200|XREAD STREAMS x 0|XINFO STREAM x FULL COUNT 0|XGROUP CREATE x g 0|\
         XCLAIM x g a 0 #-1 FORCE|XREADGROUP GROUP g a STREAMS x 0|XPENDING x g - ^ 9999 a|XAUTOCLAIM x g b 0 0 COUNT 9999|\
         XDEL x #-2|XGROUP DELCONSUMER x g b|XDEL x #-1|XTRIM x MAXLEN 5",
        EXCESS_BYTES_MAX,
    );
}

/// The results take more than one batch, and replace their own sources. Each row has a command and its
/// integer reply.
#[test]
fn set_operations_need_no_more_than_a_window() {
    let mut pair = Pair::filled(&["SADD s #~"], 12_000);
    pair.cold.values.slack_bytes.set(1 << 20);
    for (line, count) in [
        ("SADD t #~ #x", 1000),
        ("SINTERCARD 2 s t", 500),
        ("SINTERCARD 2 s t LIMIT 300", 300),
        ("SDIFFSTORE d s t", 1000),
        ("SDIFFSTORE d t s", 500),
        ("SUNIONSTORE s s t", 2000),
        ("ZINTERSTORE z 2 s s WEIGHTS 2 3", 2000),
        ("ZRANGESTORE z z 1 -1", 1999),
        ("ZCOUNT z 5 5", 1999),
        ("ZINTERCARD 2 z s", 1999),
    ] {
        assert_eq!(pair.check(line, WINDOW_BYTES_MAX), format!(":{count}\\r\\n"), "{line}");
    }
    let count =
        |pair: &mut Pair| call(&mut pair.cold.store, Stamp(5), 0, &arguments("SMISMEMBER s #~", 12_000));
    assert!(!count(&mut pair).contains(":0"));
    pair.check_all("SDIFF s t|ZUNION 2 d t WITHSCORES", WINDOW_BYTES_MAX);
}

#[test]
fn a_search_stops_loading_a_document_that_no_reply_can_hold() {
    let mut pair = Pair::filled(&["HSET h # ~"], 45_000);
    assert_eq!(pair.check("FT.CREATE i SCHEMA tag TAG", EXCESS_BYTES_MAX), "+OK\\r\\n");
    let excess_max = quorate_core::limits::REPLY_BYTES_MAX as u64 + WINDOW_BYTES_MAX;
    for line in ["FT.SEARCH i *", "FT.AGGREGATE i * LOAD *"] {
        assert!(pair.check(line, excess_max).starts_with("-ERR the reply exceeds"), "{line}");
    }
}

#[test]
fn the_results_of_a_search_need_no_more_than_the_slack() {
    let mut pair = Pair::filled(&["HSET d# number # text ~"], 2000);
    // The first search builds the index, in steps that have a budget of their own.
    for line in ["FT.CREATE i SCHEMA tag TAG", "FT.SEARCH i * LIMIT 0 0"] {
        pair.check(line, 1 << 20);
    }
    pair.check_all(
        "FT.SEARCH i * RETURN 1 number LIMIT 0 9999|FT.AGGREGATE i * LOAD 1 number",
        EXCESS_BYTES_MAX,
    );
}

#[test]
fn a_json_path_fetches_only_the_chunks_that_it_touches() {
    let turns = Vec::from_iter((0..20_000).map(|n| format!(r#"{{"text":"{}","n":{n}}}"#, "y".repeat(40))));
    let text = format!(r#"{{"first":1,"turns":[{}],"last":2}}"#, turns.join(","));
    let mut host = Host::new(0);
    call(&mut host.store, Stamp(1), 0, &[argv("JSON.SET d $"), vec![text.into()]].concat());
    host.take_snapshot(|_| ());
    let mut host = host.recovered();
    // After a restart, the first path to the end must read all 19 chunks.
    for (line, reply, fetched_max) in [
        ("JSON.GET d $.first", r#""[1]""#, 1),
        ("JSON.GET d $.last", r#""[2]""#, 19),
        ("JSON.GET d $.last", r#""[2]""#, 2),
        ("JSON.ARRLEN d $.turns", "[:20000]", 2),
        ("JSON.ARRAPPEND d $.turns 7", "[:20001]", 2),
        ("JSON.ARRPOP d $.turns", r#"["7"]"#, 6),
        ("JSON.NUMINCRBY d $.turns[9000].n 1", r#""[9001]""#, 2),
    ] {
        let (got, [fetched, blocking]) = host.ask(line);
        assert!(got == reply && (1..=fetched_max).contains(&fetched), "{line}: {got} {fetched}");
        assert_eq!(blocking, 0, "{line}");
    }
}
