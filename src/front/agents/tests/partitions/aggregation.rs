//! Tests aggregations that partitions reduce themselves, and their cursors.

use super::*;

const CREATE: &str = "FT.CREATE a PREFIX 1 d: SCHEMA t TEXT g TAG n NUMERIC SORTABLE";

/// Splits a reply with a cursor into the values of the property `name`, and the cursor's id.
fn page(reply: &str, name: &str) -> (Vec<String>, u64) {
    let words = Vec::from_iter(reply.split(' '));
    let id = words
        .last()
        .and_then(|id| id.strip_prefix(':')?.parse().ok())
        .unwrap_or_else(|| panic!("{reply:.300}"));
    (words.windows(3).filter(|it| it[0] == name).map(|it| it[2].into()).collect(), id)
}

/// The values of `name` in all pages of an aggregation. Calls `between` before each `FT.CURSOR READ`.
fn read_all(
    (cluster, client): &mut (Cluster, Client),
    (steps, name): (&str, &str),
    mut between: impl FnMut(&mut Cluster, Client),
) -> Vec<String> {
    let (mut values, mut id) = page(&cluster.ask(*client, &format!("FT.AGGREGATE a * {steps}")), name);
    while id != 0 {
        between(cluster, *client);
        let next = page(&cluster.ask(*client, &format!("FT.CURSOR READ a {id}")), name);
        values.extend(next.0);
        id = next.1;
    }
    values
}

fn numbered(partitions: u32, count: u64, rest: &str) -> (Cluster, Client) {
    let mut cluster = Cluster::new(1, partitions);
    let client = cluster.connect(0);
    cluster.ask(client, CREATE);
    let lines = Vec::from_iter((0..count).map(|n| format!("HSET d:{n:05} n {n} g g{}{rest}", n % 3)));
    lines.chunks(500).for_each(|lines| _ = cluster.ask(client, &lines.join("; ")));
    (cluster, client)
}

#[test]
fn generated_pipelines_give_the_rows_of_one_partition() {
    let (mut twins, prng) = (Twins::new(2), &mut Prng::from_seed(1));
    let mut document = |key| {
        let (text, number) =
            (pick(prng, &["tea", "tea,tea", "tea,run", "run"]), pick(prng, &["n", "n", "n", "m"]));
        let x = pick(prng, &["0.1", "0.7", "1e17", "-1e17", "3", "word"]);
        format!("HSET d:{key} t {text} g g{} {number} {} x {x}", prng.below(9), prng.below(40))
    };
    twins.ask(&format!("{CREATE}; {}", Vec::from_iter((0..300).map(&mut document)).join("; ")));
    let reducers = ["COUNT 0", "SUM 1 x", "AVG 1 x", "STDDEV 1 n", "MIN 1 x", "MAX 1 n", "TOLIST 1 x"];
    let others =
        ["COUNT_DISTINCT 1 n", "QUANTILE 2 n 0.5", "FIRST_VALUE 1 __key", "FIRST_VALUE 4 x BY n DESC"];
    let orders = [
        "LIMIT 3 4",
        "SORTBY 2 @n DESC",
        "SORTBY 3 @g @x DESC LIMIT 200 9",
        "SORTBY 1 @x MAX 5 GROUPBY 1 @g",
    ];
    for round in 0..120 {
        let (query, step) =
            (pick(prng, &["*", "tea", "@n:[5 30]"]), pick(prng, &["", " FILTER @n>9", " ADDSCORES"]));
        let (keys, a, b) =
            (pick(prng, &["0", "1 @g", "2 @n @x"]), pick(prng, &reducers), pick(prng, &others));
        let rest = if round % 3 == 0 {
            pick(prng, &orders).into()
        } else {
            format!("GROUPBY {keys} REDUCE {a} REDUCE {b}")
        };
        let line = format!("FT.AGGREGATE a \"{query}\" LOAD 2 __key x{step} {rest}");
        let reply = twins.ask(&line);
        assert!(reply.starts_with('*'), "{line}: {reply}");
        if round % 4 == 0 {
            assert_eq!(twins.ask(&format!("{line} WITHCURSOR")), format!("*2 {reply} :0"));
            assert_eq!(twins.ask(&format!("MULTI; {line}; EXEC")), format!("+OK +QUEUED *1 {reply}"));
        }
    }
    twins.0[1].0.check();
}

#[test]
fn more_matches_than_level_5_takes_are_reduced_and_paged() {
    let node = &mut numbered(4, 10_500, "");
    let (cluster, client) = (&mut node.0, node.1);
    let reply = cluster.ask(client, "FT.AGGREGATE a * GROUPBY 0 REDUCE SUM 1 n AS s");
    assert_eq!(reply, format!("*2 :1 *2 $1 s $8 {}", 10_500 * 10_499 / 2));
    let reply = cluster.ask(client, "FT.AGGREGATE a * SORTBY 2 @n DESC LIMIT 1 1");
    assert_eq!(reply, "*2 :10500 *2 $1 n $5 10498");

    // Writes move documents to the other end of the order, but each row keeps its place.
    let mut moved = 0;
    let sorted = ("LOAD 1 __key SORTBY 1 @n LIMIT 0 20000 WITHCURSOR COUNT 3000", "__key");
    let keys = read_all(node, sorted, |cluster, client| {
        cluster.ask(client, &format!("HSET d:{moved:05} n 99999; HSET d:{:05} n -1", 10_499 - moved));
        moved += 1;
    });
    assert!(moved == 3 && keys.into_iter().eq((0..10_500).map(|n| format!("d:{n:05}"))));
}

#[test]
fn a_cursor_in_key_order_returns_each_lasting_document_once() {
    let (node, mut next) = (&mut numbered(4, 2400, ""), 0);
    let keys = read_all(node, ("LOAD 1 __key WITHCURSOR COUNT 400", "__key"), |cluster, client| {
        cluster.ask(client, &format!("DEL d:{next:05}; HSET d:{:05} n 0; HSET d:!{next} n 0", 2399 - next));
        next += 1;
    });
    assert!(keys.into_iter().eq((0..2400).map(|n| format!("d:{n:05}"))));
}

#[test]
fn a_cursor_returns_more_than_a_reply_can_hold() {
    let node = &mut numbered(4, 700, &format!(" pad {}", "x".repeat(1000)));
    // Each row shows its long value under 60 names.
    let load = format!("LOAD 181 n{}", String::from_iter((0..60).map(|name| format!(" pad AS p{name}"))));
    let refusal = node.0.ask(node.1, &format!("FT.AGGREGATE a * {load}"));
    assert!(refusal.starts_with("-ERR the reply exceeds"), "{refusal:.100}");
    let mut pages = 1;
    let steps = format!("{load} SORTBY 2 @n DESC MAX 1000 WITHCURSOR");
    let numbers = read_all(node, (&steps, "n"), |_, _| pages += 1);
    assert!(2 < pages && numbers.into_iter().eq((0..700).rev().map(|n| n.to_string())), "{pages}");
}

#[test]
fn partitions_at_different_levels_follow_the_older_rules() {
    let [mut mixed, mut newest] = [level::MINIMUM, level::NEWEST].map(|level| Cluster::at_level(1, 4, level));
    std::mem::swap(&mut mixed.stores[2], &mut newest.stores[2]);
    let client = mixed.connect(0);
    let lines = Vec::from_iter((0..20).map(|n| format!("HSET d:{n} n {n} t tea")));
    mixed.ask(client, &format!("{CREATE}; {}", lines.join("; ")));
    assert_eq!(mixed.ask(client, "FT.AGGREGATE a tea GROUPBY 0 REDUCE SUM 1 n AS s"), "*2 :1 *2 $1 s $3 190");
    assert_eq!(mixed.ask(client, "FT.AGGREGATE a * SORTBY 2 @n DESC MAX 1"), "*2 :20 *2 $1 n $2 19");
}
