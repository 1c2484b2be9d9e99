//! A differential test: random commands on collections, bitmaps and HyperLogLogs must get the same replies from
//! the store as from Redis 7.4 or newer.

use super::{Ours, Redis, argv, pick, shown};
use quorate_core::base::Prng;

/// Sends the same random commands to the store and to redis-server, in RESP2 and RESP3, and compares the normalized replies.
pub fn compare(
    name: &str,
    seeds: u64,
    steps: usize,
    generate: fn(&mut Prng) -> Vec<Vec<u8>>,
    normalize: fn(&[Vec<u8>], String) -> String,
) {
    let Some(mut redis) = Redis::start_recent(name) else { return };
    let mut failures = Vec::new();
    for seed in 0..seeds {
        let (mut prng, resp3) = (Prng::from_seed(seed), seed % 2 == 1);
        redis.connection.begin(resp3);
        let (mut ours, mut history) = (Ours::begin(resp3), Vec::new());
        for _ in 0..steps {
            let command = generate(&mut prng);
            history.push(shown(&command[..command.len().min(14)]));
            let (expected, found) = (call_without_waiting(&mut redis, &command), ours.call(&command));
            let (expected, found) = (normalize(&command, expected), normalize(&command, found));
            if expected != found {
                let recent = history[history.len().saturating_sub(8)..].join("\n");
                failures.push(format!("seed {seed}\n{recent}\nRedis: {expected:.400}\nfound: {found:.400}"));
                break;
            }
            if command[0] == b"SPOP" && 1 < command.len() {
                // Redis and the store have popped different members, so the set is deleted in both.
                let delete = [b"DEL".to_vec(), command[1].clone()];
                assert_eq!(ours.call(&delete), redis.connection.call(&delete));
            }
        }
        ours.store.check();
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// Sends a command to Redis. The store never blocks, so a blocking command is wrapped in a transaction, where
/// Redis does not block either.
fn call_without_waiting(redis: &mut Redis, command: &[Vec<u8>]) -> String {
    if command[0][0] != b'B' {
        return redis.connection.call(command);
    }
    let [_, queued, replies] =
        [&argv("MULTI")[..], command, &argv("EXEC")].map(|step| redis.connection.call(step));
    if queued == "+QUEUED" { replies[1..replies.len() - 1].to_string() } else { queued }
}

/// Templates of random commands. `$name` is a placeholder that `word` fills in, `a|b` is one of the two, `?`
/// begins an optional part, and `,` joins the words of one part. `LSET` gets no huge index, because Redis
/// truncates it to 32 bits in a short list.
const LISTS: &str = "LPUSH|RPUSH|LPUSHX|RPUSHX $l $e ?$e,$e; LPUSH|RPUSH $l $e $e $e; LPOP|RPOP $l ?$n; LLEN $l; \
    LRANGE $l $i $i; LINDEX $l $i; LSET $l $j $e; LINSERT $l BEFORE|after $e $e; LREM $l $i $e; LTRIM $l $n $i; \
    LPOS $l $e ?RANK,$i ?COUNT,$n ?MAXLEN,$n; LMOVE $l $l LEFT|RIGHT left|right; RPOPLPUSH $l $l; \
    LMPOP 2 $l $l LEFT|RIGHT ?COUNT,$n; BLPOP|BRPOP $l ?$l $t; BLMOVE $l $l LEFT|RIGHT LEFT|RIGHT $t; \
    BRPOPLPUSH $l $l $t; BLMPOP $t 1 $l LEFT|RIGHT ?COUNT,$n";
const SETS: &str = "SADD $s $e ?$e,$e; SADD $s $e $e $e; SREM $s $e ?$e; SCARD|SMEMBERS $s; SISMEMBER $s $e; \
    SMISMEMBER $s $e ?$e; SPOP $s ?$n; SRANDMEMBER $s ?$n|-3; SMOVE $s $s $e; SUNION|SINTER|SDIFF $s ?$s ?$s; \
    SUNIONSTORE|SINTERSTORE|SDIFFSTORE $s $s ?$s; SINTERCARD 2 $s $s ?LIMIT,$n; SSCAN $s 0 COUNT 99999 ?MATCH,*1*";
/// Lexicographic ranges are defined only where all scores are equal, which they are in the key `x`.
const SORTED_SETS: &str = "ZADD $z ?NX|XX ?GT|LT ?CH ?INCR $f $e; ZADD $z ?CH $f $e $f $e; ZADD $z $f $e $f $e $f $e; \
    ZINCRBY $z $f $e; ZREM $z $e ?$e; ZCARD $z; ZSCORE $z $e; ZMSCORE $z $e ?$e; ZCOUNT $z $b $b; \
    ZRANK|ZREVRANK $z $e ?WITHSCORE; ZRANGE|ZREVRANGE $z $i $i ?WITHSCORES; ZRANGE $z $i $i REV ?LIMIT,0,$i; \
    ZRANGE $z $b $b BYSCORE ?REV ?LIMIT,$i,$i ?WITHSCORES; ZRANGESTORE $z $z $i $i ?REV; \
    ZRANGEBYSCORE|ZREVRANGEBYSCORE $z $b $b ?WITHSCORES ?LIMIT,$n,$i; ZRANGESTORE $z $z $b $b BYSCORE ?LIMIT,$n,$n; \
    ZREMRANGEBYRANK $z $i $i; ZREMRANGEBYSCORE $z $b $b; ZPOPMIN|ZPOPMAX $z ?$n; ZMPOP 2 $z $z MIN|max ?COUNT,$n; \
    BZPOPMIN|BZPOPMAX $z ?$z $t; BZMPOP $t 1 $z MIN|MAX ?COUNT,$n; ZRANDMEMBER $z ?$n|-3 ?WITHSCORES; \
    ZUNION|ZINTER 2 $z $z|$s ?WEIGHTS,$f,$f ?AGGREGATE,SUM|MIN|MAX ?WITHSCORES; ZDIFF 2 $z $z|$s ?WITHSCORES; \
    ZUNIONSTORE|ZINTERSTORE $z 2 $z|$s $z ?WEIGHTS,2,-1 ?AGGREGATE,MIN|MAX; ZDIFFSTORE $z 2 $z $z; \
    ZINTERCARD 2 $z $z|$s ?LIMIT,$n; ZSCAN $z 0 COUNT 99999; \
    ZADD x 0 $e 0 $e 0 $e; ZLEXCOUNT|ZREMRANGEBYLEX x $x $x; ZRANGEBYLEX|ZREVRANGEBYLEX x $x $x ?LIMIT,$i,$i; \
    ZRANGE x $x $x BYLEX ?REV ?LIMIT,$n,$n; ZRANGESTORE $z x $x $x BYLEX";
const OTHERS: &str = "HSET $h $e $e ?$e,$e; HSETNX $h $e $e; HDEL $h $e ?$e; HGET|HEXISTS|HSTRLEN $h $e; HMGET $h $e $e; \
    HINCRBY $h $e $n; HLEN|HGETALL|HKEYS|HVALS $h; HRANDFIELD $h ?$n|-3 ?WITHVALUES; HSCAN $h 0 COUNT 99999 ?NOVALUES; \
    TYPE|EXISTS|PEXPIRETIME|GET $k; COPY $k $k ?REPLACE; RENAME|RENAMENX $k $k; PEXPIREAT $k 9000000000000; \
    DEL $k; SET $k v";
/// Every deadline has long passed, or is far away, so that no reply depends on the clock.
const FIELD_EXPIRY: &str = "HSET $h $e $n ?$e,$e; HSETNX $h $e $e; HDEL $h $e ?$e; HINCRBY|HINCRBYFLOAT $h $e $n; \
    HLEN|HGETALL $h; HEXPIREAT $h $S ?$c FIELDS 2 $e $e; HPEXPIREAT $h $M ?$c FIELDS 3 $e $e $e ?$c; \
    HEXPIRE|HPEXPIRE $h 0|-1|x|99999999999999 ?$c FIELDS 1 $e; HPERSIST|HGETDEL $h FIELDS 2 $e $e; \
    HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME $h FIELDS 3 $e $e $e; HPEXPIRETIME $h FIELDS 4 $e $e $e $e; \
    HSETEX $h ?FNX|fxx ?EXAT|PXAT,$S FIELDS 2 $e $n $e $e; HSETEX $h ?PXAT,$M FIELDS 1 $e $e ?KEEPTTL ?FXX|FNX; \
    HSETEX $h KEEPTTL FIELDS 2 $e $e $e $e; HGETEX $h ?EXAT,$S FIELDS 2 $e $e; HGETEX $h ?PERSIST FIELDS 1 $e ?PXAT,$M; \
    HGETEX $h EX|PX 0|-1 FIELDS 1 $e; COPY $h $k REPLACE; TYPE|PEXPIRETIME $h";
/// Offsets stay below 2^31, where the store's limit has its own error. No signed field is set to a number that
/// lies 2^63 below its maximum, which Redis saturates upwards.
const BITMAPS: &str = "SETBIT $y $o 0|1|1; SETBIT $y $o 1; GETBIT $y $o; BITCOUNT $y; BITCOUNT $y $r $r ?BYTE|bit; \
    BITPOS $y 0|1 ?$r; BITPOS $y 0|1 $r $r ?BYTE|BIT; BITOP AND|or|XOR $y $y ?$y ?$y; BITOP NOT $y $y; STRLEN $y; \
    BITFIELD $y ?OVERFLOW,WRAP|SAT|fail SET|INCRBY $w $o|#3 $v ?GET,$w,$o ?OVERFLOW,SAT|FAIL ?INCRBY,$w,$o,$v; \
    BITFIELD $y OVERFLOW WRAP|SAT|FAIL SET $w 5 $v INCRBY $w 5 $v GET i64 0; BITFIELD|BITFIELD_RO $y ?GET,$w,$o|#1; \
    BITFIELD_RO $y GET $w $o ?SET,u1,0,1; SETRANGE $y $n $e; GETRANGE $y 0 40; PEXPIREAT $y 9000000000000; PEXPIRETIME $y; \
    COPY $y $y REPLACE; DEL $y; RPUSH l1 e; GETBIT|BITCOUNT|BITPOS l1 1; BITOP OR $y $y l1; BITFIELD l1 SET u1 0 1";
/// The operations that came with Redis 8.2.
const NEWER_BITMAPS: &str = "BITOP DIFF|DIFF1|andor|ONE $y $y ?$y ?$y";
/// `p1` is no destination of a merge, which can join the runs of a sparse value differently. Bytes 8 to 15 hold
/// the count, which only Redis stores.
const HYPERLOGLOGS: &str = "PFADD p1|p2|p3 ?$u ?$u; PFADD p1|p2|p3 $U; PFADD p1|p2 $U; PFCOUNT p1|p2|p3|p4; \
    PFCOUNT p1|p2|p3|p4 p2|p3|p4|none ?p3; PFMERGE p2|p4 ?p1|p3 ?p2|p3|none; GETRANGE p1 16 -1; GETRANGE p1|p2|p4 0 7; \
    DEL p2|p3|p4|p4; PEXPIREAT p2|p4 9000000000000; PEXPIRETIME p2|p4; SET bad HYLL|text; RPUSH l1 e; \
    PFADD|PFCOUNT|PFMERGE bad|l1 ?p1; PFCOUNT|PFMERGE p4 bad|l1";
/// Redis leaves the order of matches unspecified, so a search keeps an order even if it loses its last word.
const POSITIONS: &str = "GEOADD g1|g2 ?NX|XX ?CH $p $e ?$p,$e; GEOADD g1|g2 $G; GEOADD g1 181|0 86|-86 e; ZSCORE g1|g2 $e; \
    GEOPOS|GEOHASH g1|g2|none ?$e ?$e; GEODIST g1|g2|none $e $e ?m|KM|mi|ft; ZRANGE g2|g3 0 -1 WITHSCORES; \
    GEOSEARCH g1|g2|none FROMLONLAT $p BYRADIUS $d km|mi ASC ASC|DESC ?COUNT,$n ?WITHDIST ?WITHCOORD ?WITHHASH; \
    GEOSEARCH g1|g2|none FROMMEMBER $e BYBOX $d $d km|m COUNT 5|9999 ?WITHDIST ?BYRADIUS,1,m; \
    GEOSEARCH g1 ?FROMMEMBER,$e ?BYBOX,1,1,ft WITHDIST WITHHASH ASC ASC ASC ?ANY; \
    GEOSEARCHSTORE g3 g1|g2|none FROMLONLAT $p BYBOX $d $d km ?DESC ?COUNT,$n ?STOREDIST; \
    GEOSEARCHSTORE g2|g3 g1|g2 FROMMEMBER $e BYRADIUS $d km ?COUNT,$n ?WITHHASH; \
    GEORADIUS|GEORADIUS_RO g1|g2|none $p $d km ASC ASC ?WITHDIST ?COUNT,$n ?STORE|STOREDIST,g3; \
    GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO g1|g2|none $e $d km DESC DESC ?WITHCOORD ?STORE,g3; \
    RPUSH l1 e; GEOPOS|GEOHASH l1 e; GEOADD l1 1 1 e; GEORADIUS l1 1 1 1 m";
/// Redis leaves the order of a set, and that of equal texts of `BY`, unspecified. So no reply shows them.
const SORTING: &str = "RPUSH l1 $n $f; RPUSH l2 $e $n; SADD s1 $n $f; ZADD z1 $f $n; SET w0|w1|w2|w3 $f|$f|$e; \
    HSET h0|h1|h2 f|g $f; SORT|SORT_RO l1|l2|s1|z1|none|w1 ?ASC|DESC ?ALPHA ?LIMIT,$i,$i ?GET,#|w*|h*->f|x ?GET,#|*1|h*->; \
    SORT s1 BY w*|h*->f ?DESC STORE out; \
    SORT|SORT_RO l1|l2|z1 BY w*|h*->f|h*->g ?DESC ?LIMIT,$n,$n ?GET,w* ?STORE,out; \
    SORT l1|l2|z1 BY w* GET w* ALPHA ?DESC ?LIMIT,$n,$n; SORT l1|l2|z1 BY nosort ?DESC ?LIMIT,$i,$i ?GET,w*; \
    SORT l1|l2|s1|z1|none ?BY,nosort ?DESC ?ALPHA ?LIMIT,$n,$i ?GET,#,GET,h*->f STORE out|out|l1; LRANGE out 0 -1";
/// Commands to which `generate` appends up to 250 elements, to make collections of several pages.
const BULK: &str = "RPUSH $l; SADD $s; ZADD $z; ZADD x; HSET $h";
const ALL: &[&str] = &[LISTS, LISTS, SETS, SORTED_SETS, SORTED_SETS, OTHERS];
const KEYS: &[&str] = &["l1", "l2", "s1", "s2", "z1", "z2", "h1"];
/// Words that replace or follow an argument, to test the error replies.
const STRAY: &[&str] =
    &["", "0", "1", "-1", "2", "1.5", "nan", "(", "(1", "COUNT", "LIMIT", "WITHSCORES", "NX", "1e999"];

/// Picks one of the `|`-separated `choices`, and fills it in if it is a placeholder. `is_large` widens the
/// ranges.
///
/// - Keys: `$l` a list, `$s` a set, `$z` a sorted set, `$h` a hash, `$k` any key.
/// - Arguments: `$e` an element, `$n` a count, `$i` an index, `$j` an index that is never huge, `$f` a score,
///   `$b` a score bound, `$x` a lexicographic bound.
/// - Times: `$S` and `$M` a deadline in seconds and milliseconds, `$c` a condition of an expiry, `$t` a
///   timeout.
/// - Bitmaps: `$y` a key, `$o` an offset, `$r` an end of a range, `$w` a type, `$v` a value.
/// - `$u` one of many elements, `$d` a distance, `$p` the two words of a position. `$U` is a run of `$u`, and
///   `$G` one of positions with members.
fn word(prng: &mut Prng, choices: &str, is_large: bool) -> String {
    let choice = pick(prng, &choices.split('|').collect::<Vec<_>>());
    let range = if is_large && prng.chance(3, 4) { 600 } else { 8 };
    match choice {
        "$l" | "$s" | "$z" | "$h" if prng.chance(1, 20) => pick(prng, KEYS).into(),
        "$l" | "$s" | "$z" => format!("{}{}", &choice[1..], 1 + prng.below(2)),
        "$h" => "h1".into(),
        "$k" => pick(prng, KEYS).into(),
        "$e" if prng.chance(1, 40) => {
            pick(prng, &["", &"long".repeat(if is_large { 700 } else { 1 })]).into()
        }
        "$e" => format!("{}{}", pick(prng, &["", "e"]), prng.below(range)),
        "$n" => prng.below(range / 2).to_string(),
        "$i" if prng.chance(1, 30) => pick(prng, &["9223372036854775807", "-9223372036854775807"]).into(),
        "$i" | "$j" => (prng.below(2 * range) as i64 - range as i64).to_string(),
        "$f" if prng.chance(1, 12) => pick(prng, &["inf", "-inf", "0", "1e3", "0.0625"]).into(),
        "$f" => ((prng.below(range) as f64 - 3.0) / 2.0).to_string(),
        "$b" => format!("{}{}", pick(prng, &["", "", "("]), word(prng, "$f|$f|-inf|+inf", is_large)),
        "$x" if prng.chance(1, 4) => pick(prng, &["-", "+"]).into(),
        "$x" => format!("{}{}", pick(prng, &["[", "("]), word(prng, "$e", is_large)),
        "$c" => pick(prng, &["NX", "XX", "GT", "lt"]).into(),
        "$S" | "$M" if prng.chance(1, 8) => pick(prng, &["0", "5", "70368744177664"]).into(),
        "$S" => (9_000_000_000 + prng.below(3)).to_string(),
        "$M" => (9_000_000_000_000 + 500 * prng.below(5)).to_string(),
        "$t" => pick(prng, &["0", "1", "0.25", "0", "1", "-1", "soon"]).into(),
        "$y" => format!("y{}", 1 + prng.below(3)),
        // Near the ends of chunks, on both sides of the size at which a string gets chunks.
        "$o" | "$r" if is_large && prng.chance(3, 4) => {
            let bytes = (65_536 * (14 + prng.below(5)) - prng.below(9)) as i64;
            let factor = if choice == "$o" { 8 } else { [1, 8, -1][prng.below(3) as usize] };
            (factor * bytes + prng.below(8) as i64).to_string()
        }
        "$o" => prng.below(100).to_string(),
        "$r" => ((prng.below(241) as i64 - 120) / (1 << prng.below(4))).to_string(),
        "$w" => word(prng, "i1|i3|i8|i17|i60|i64|u1|u3|u8|u17|u63|u64", is_large),
        "$v" => ((prng.next_u64() as i64 / 4 * 3) >> (21 * prng.below(4)).min(60)).to_string(),
        "$u" => format!("{}{}", &"element of a set "[..prng.below(17) as usize], prng.below(3000)),
        "$d" => (prng.below(1000) as f64 * [0.001, 0.1, 1.5][prng.below(3) as usize]).to_string(),
        "$p" => {
            let (longitude, latitude) = [(13.0, 52.0), (179.5, -20.0), (0.0, 0.0)][prng.below(3) as usize];
            let [east, north] = [(); 2].map(|()| (prng.below(4_000_000) as f64 - 2e6) / 1e6);
            format!("{}\n{}", (longitude + east + 180.0) % 360.0 - 180.0, latitude + north)
        }
        "$U" | "$G" => {
            let (parts, most) =
                if choice == "$U" { (&["$u"][..], 300) } else { (&["$p", "$e"][..], range / 4) };
            let parts = parts.repeat(1 + prng.below(most) as usize);
            Vec::from_iter(parts.into_iter().map(|part| word(prng, part, is_large))).join("\n")
        }
        literal => literal.into(),
    }
}

/// Returns a random command from one of the template lists in `groups`.
fn generate(prng: &mut Prng, groups: &[&str], is_large: bool) -> Vec<Vec<u8>> {
    let is_bulk = is_large && prng.chance(1, 8);
    let group = if is_bulk { BULK } else { pick(prng, groups) };
    let template = pick(prng, &group.split("; ").collect::<Vec<_>>());
    let mut parts: Vec<&str> = template.split(' ').collect();
    if is_bulk {
        let element = match template {
            "ZADD x" => "0,$e",
            "ZADD $z" => "$f,$e",
            "HSET $h" => "$e,$e",
            _ => "$e",
        };
        parts.extend(std::iter::repeat_n(element, 1 + prng.below(250) as usize));
    }
    parts.retain(|part| !part.starts_with('?') || prng.chance(1, 2));
    let choices = parts.iter().flat_map(|part| part.trim_start_matches('?').split(','));
    let mut command: Vec<String> = choices
        .flat_map(|it| Vec::from_iter(word(prng, it, is_large).split('\n').map(String::from)))
        .collect();
    // Corrupts one command in ten. Scans are left intact, because a scan in several steps returns cursors
    // that differ from Redis's.
    if prng.chance(1, 10) && !command[0].ends_with("SCAN") && !template.starts_with("ZADD x") {
        let (at, stray) = (2 + prng.below(command.len() as u64) as usize, pick(prng, STRAY).to_string());
        match command.get_mut(at) {
            Some(word) => *word = stray,
            None if prng.chance(1, 2) => command.push(stray),
            None => drop(command.pop()),
        }
    }
    command.into_iter().map(String::into_bytes).collect()
}

/// Removes what Redis leaves unspecified: the order in sets and hashes, random choices, and the sign of a score of zero.
fn normalize(command: &[Vec<u8>], reply: String) -> String {
    let reply = reply.replace("\"-0\"", "\"0\"").replace(",-0]", ",0]");
    let reply = if reply == ",-0" { ",0".into() } else { reply };
    // No element contains a quotation mark, so splitting at them alternates between structure and strings.
    // Below, `skipped` is the number of leading strings that keep their place, and `width` the number of
    // strings per sorted entry.
    let shape =
        reply.split('"').step_by(2).flat_map(str::chars).filter(|symbol| "[](){}, ".contains(*symbol));
    let shape: String = shape.collect();
    let values: Vec<&str> = reply.split('"').skip(1).step_by(2).collect();
    let (skipped, width) = match &command[0][..] {
        _ if !reply.contains('"') => return reply,
        b"SPOP" | b"SRANDMEMBER" | b"ZRANDMEMBER" | b"HRANDFIELD" => {
            return format!("{shape} {}", values.len());
        }
        b"SMEMBERS" | b"SUNION" | b"SINTER" | b"SDIFF" | b"HKEYS" | b"HVALS" => (0, 1),
        b"HGETALL" => (0, 2),
        b"SSCAN" => (1, 1),
        b"HSCAN" if command.last().is_some_and(|last| last == b"NOVALUES") => (1, 1),
        b"HSCAN" | b"ZSCAN" => (1, 2),
        _ => return reply,
    };
    let mut entries: Vec<_> = values[skipped..].chunks(width).collect();
    entries.sort_unstable();
    format!("{shape} {:?} {entries:?}", &values[..skipped])
}

#[test]
fn random_commands_on_small_collections_get_the_replies_of_redis() {
    compare("small-collections", 40, 600, |prng| generate(prng, ALL, false), normalize);
}

#[test]
fn random_commands_on_paged_collections_get_the_replies_of_redis() {
    compare("paged-collections", 6, 700, |prng| generate(prng, ALL, true), normalize);
}

/// A mutated argument can be a short relative time. Later replies would depend on the clock, so it becomes 0.
fn generate_for_fields(prng: &mut Prng, is_large: bool) -> Vec<Vec<u8>> {
    let mut command = generate(prng, &[FIELD_EXPIRY], is_large);
    let is_relative = matches!(&command[0][..], b"HEXPIRE" | b"HPEXPIRE");
    for at in 2..command.len() {
        let is_time = (is_relative && at == 2) || matches!(&command[at - 1][..], b"EX" | b"PX");
        if is_time && command[at].len() < 7 && command[at].iter().all(u8::is_ascii_digit) {
            command[at] = b"0".to_vec();
        }
    }
    command
}

#[test]
fn random_commands_on_expiring_fields_get_the_replies_of_redis() {
    let Some(mut redis) = Redis::start_recent("field-options") else { return };
    if redis.connection.call(&argv("HGETEX h FIELDS 1 f PERSIST")).starts_with('-') {
        return crate::skip("QUORATE_REDIS_SERVER names no Redis 8 that takes options after FIELDS");
    }
    // The clocks of Redis and the store differ, so long TTLs are compared only by their number of digits.
    let without_times = |command: &[Vec<u8>], reply: String| match &command[0][..] {
        b"HTTL" | b"HPTTL" if reply.starts_with('[') => {
            let numbers = reply.trim_matches(['[', ']']).split(' ');
            Vec::from_iter(
                numbers.map(|it| if 9 < it.len() { format!("({} digits)", it.len()) } else { it.into() }),
            )
            .join(" ")
        }
        _ => normalize(command, reply),
    };
    compare("small-fields", 20, 600, |prng| generate_for_fields(prng, false), without_times);
    compare("paged-fields", 4, 1000, |prng| generate_for_fields(prng, true), without_times);
}

#[test]
fn random_commands_on_bitmaps_get_the_replies_of_redis() {
    compare("small-bitmaps", 10, 600, |prng| generate(prng, &[BITMAPS], false), |_, reply| reply);
    compare("chunked-bitmaps", 2, 400, |prng| generate(prng, &[BITMAPS], true), |_, reply| reply);
    let Some(mut redis) = Redis::start_recent("newer-bitmaps") else { return };
    if redis.connection.call(&argv("BITOP ONE a b")).starts_with('-') {
        return crate::skip("QUORATE_REDIS_SERVER names no Redis 8.2 or newer");
    }
    let generate = |prng: &mut Prng| generate(prng, &[BITMAPS, BITMAPS, BITMAPS, NEWER_BITMAPS], false);
    compare("combined-bitmaps", 4, 600, generate, |_, reply| reply);
}

#[test]
fn random_commands_on_hyperloglogs_get_the_replies_of_redis() {
    compare("hyperloglogs", 6, 400, |prng| generate(prng, &[HYPERLOGLOGS], false), |_, reply| reply);
}

/// Rounds the fractions in a reply to 12 digits. Redis's last digits depend on its version and its C library.
fn rounded(_: &[Vec<u8>], reply: String) -> String {
    let round = |word: &str| {
        let (text, end) = word.split_at(word.trim_end_matches(['"', ']', ' ']).len());
        let number = text.parse::<f64>().ok().filter(|_| text.contains('.') && 12 < text.len());
        number.map_or(word.into(), |number| format!("{number:.11e}{end}"))
    };
    reply.split_inclusive(['"', ',', ']', ' ']).map(round).collect()
}

#[test]
fn random_commands_on_positions_get_the_replies_of_redis() {
    compare("few-positions", 10, 500, |prng| generate(prng, &[POSITIONS], false), rounded);
    compare("paged-positions", 2, 500, |prng| generate(prng, &[POSITIONS], true), rounded);
}

#[test]
fn random_sorts_get_the_replies_of_redis() {
    compare("small-sorts", 20, 200, |prng| generate(prng, &[SORTING], false), |_, reply| reply);
    compare("paged-sorts", 2, 300, |prng| generate(prng, &[SORTING], true), |_, reply| reply);
}
