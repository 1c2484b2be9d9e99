//! A differential test: random commands on streams must get the same replies from the store as from Redis 7.4
//! or newer.

use super::collections::compare;
use super::pick;
use quorate_core::base::Prng;

/// Templates of random commands. `$name` is a placeholder that `word` fills in, `a|b` is one of the two, `?`
/// begins an optional part, and `,` joins the words of one part. All ids are given, and idle times are 0 or
/// too long to pass, so that no reply depends on the clock.
const COMMANDS: &str = "XADD $k 5-* f $n; XADD $k 5-* f v g $n; XADD $k 5-* a b; XADD $k ?NOMKSTREAM $a f v; \
    XADD $k MAXLEN ?= 9 5-* f v; XLEN $k; XRANGE $k $b $b ?COUNT,$n; XRANGE $k - + ?COUNT,$n; XREVRANGE $k $b $b ?COUNT,$n; \
    XDEL $k $i ?$i; XTRIM $k MAXLEN,$n|MINID,$i; XTRIM $k MAXLEN ~ $n ?LIMIT,0; XSETID $k $i ?ENTRIESADDED,$n ?MAXDELETEDID,$i; \
    XREAD ?COUNT,$n STREAMS $k $i|$|+|0; XREAD STREAMS $k $k $i $i; \
    XGROUP CREATE $k $g $i|0|$ ?MKSTREAM; XGROUP CREATE $k $g 0 ?ENTRIESREAD,0; XGROUP SETID $k $g $i|0|$ ?ENTRIESREAD,0; \
    XGROUP CREATECONSUMER|DELCONSUMER $k $g $c; XREADGROUP GROUP $g $c ?COUNT,$n ?NOACK STREAMS $k >; \
    XREADGROUP GROUP $g $c ?COUNT,$n STREAMS $k >; XREADGROUP GROUP $g $c ?COUNT,$n STREAMS $k $i|0; \
    XREADGROUP GROUP $g $c STREAMS s t >|0 >|0; XACK $k $g $i ?$i; XPENDING $k $g; \
    XPENDING $k $g ?IDLE,$t $b|- $b|+ $n ?$c; XCLAIM $k $g $c $t $i ?$i ?FORCE ?JUSTID ?RETRYCOUNT,$n ?LASTID,$i; \
    XAUTOCLAIM $k $g $c $t $b ?COUNT,$n ?JUSTID; XINFO STREAM $k ?FULL; XINFO STREAM $k FULL COUNT $n; XINFO GROUPS $k; \
    XINFO CONSUMERS $k $g; TYPE $k";
const RARE: &str =
    "DEL $k; XGROUP DESTROY $k $g; SET x v; COPY $k $k REPLACE; RENAME s t; XGROUP NOPE $k; XINFO GROUPS";
/// Words that replace or follow an argument, to test the error replies.
const STRAY: &[&str] = &["", "-1", "x", "(", "0-0", "1-x", "COUNT", "LIMIT", "-", "18446744073709551616"];

/// Fields whose values depend on the clock or on Redis's memory layout, or that Redis 8 has added.
const IGNORED: &str = "idle inactive seen-time active-time radix-tree-keys radix-tree-nodes idmp-duration idmp-maxsize \
    pids-tracked iids-tracked iids-added iids-duplicates nacked-count";

/// Fills in a placeholder: `$k` a key, `$g` a consumer group, `$c` a consumer, `$n` a count, `$t` an idle
/// time, `$a` an id to add, `$i` an entry id, `$b` a bound of a range.
fn word(prng: &mut Prng, name: &str) -> String {
    match name {
        "$k" => pick(prng, &["s", "s", "s", "s", "s", "s", "t", "t", "t", "x"]).into(),
        "$g" => pick(prng, &["g", "g", "h"]).into(),
        "$c" => pick(prng, &["ann", "bob", "cy"]).into(),
        "$n" => prng.below(12).to_string(),
        "$t" => pick(prng, &["0", "0", "0", "9999999"]).into(),
        "$a" => pick(prng, &["0-*", "4", "4-*", "5-7", "5-12"]).into(),
        "$i" if prng.chance(1, 10) => pick(prng, &["4", "5", "0"]).into(),
        "$i" => format!("5-{}", prng.below(20)),
        "$b" if prng.chance(1, 4) => pick(prng, &["-", "+"]).into(),
        "$b" => format!("{}{}", pick(prng, &["", "", "("]), word(prng, "$i")),
        literal => literal.into(),
    }
}

fn generate(prng: &mut Prng) -> Vec<Vec<u8>> {
    let templates: Vec<&str> = if prng.chance(1, 40) { RARE } else { COMMANDS }.split("; ").collect();
    let mut command = Vec::new();
    for part in pick(prng, &templates).split(' ') {
        if !part.starts_with('?') || prng.chance(1, 2) {
            let choice = pick(prng, &part.trim_start_matches('?').split('|').collect::<Vec<_>>());
            command.extend(choice.split(',').map(|name| word(prng, name)));
        }
    }
    if prng.chance(1, 12) && command[0].starts_with('X') {
        let (at, stray) = (2 + prng.below(command.len() as u64) as usize, pick(prng, STRAY).to_string());
        match command.get_mut(at) {
            Some(word) => *word = stray,
            None if prng.chance(1, 2) => command.push(stray),
            None => drop(command.pop()),
        }
    }
    command.into_iter().map(String::into_bytes).collect()
}

/// Removes from a reply the times and the fields in `IGNORED`.
fn normalize(command: &[Vec<u8>], reply: String) -> String {
    if reply.starts_with("-ERR Unbalanced") || reply.starts_with("-ERR unknown subcommand or") {
        // The rest of these error messages differs between versions of Redis.
        return reply[..15].into();
    }
    let spaced =
        ["[", "]", "{", "}"].iter().fold(reply, |text, mark| text.replace(mark, &format!(" {mark} ")));
    let (mut words, mut kept) = (spaced.split_whitespace(), Vec::new());
    while let Some(word) = words.next() {
        let follows_consumer = 3 < kept.len() && kept[kept.len() - 3] == "[" && command[0] == b"XPENDING";
        if IGNORED.split(' ').any(|name| word.trim_matches('"') == name) {
            words.next();
        } else {
            let is_time = word.starts_with(':') && (13 < word.len() || follows_consumer);
            kept.push(if is_time { "time" } else { word });
        }
    }
    kept.join(" ")
}

#[test]
fn random_commands_on_streams_get_the_replies_of_redis() {
    compare("streams", 30, 400, generate, normalize);
}
