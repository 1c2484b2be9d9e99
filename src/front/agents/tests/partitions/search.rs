//! Tests that a search index over four partitions answers as one over a single partition does. `Twins::ask`
//! sends commands to a cluster of each kind, and asserts that the replies are equal.

use super::*;
use quorate_resp::batch;

const CREATE: &str = "FT.CREATE a PREFIX 1 d: SCHEMA t TEXT g TAG SORTABLE n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";
const WORDS: [&str; 8] = ["run", "runs", "running", "rung", "tea", "tea", "team", "coffee"];
const QUERIES: [&str; 11] = [
    "*",
    "running",
    "tea | cof*",
    "%rune% -team",
    "\\\"tea run\\\"",
    "@g:{tea | rung} ~coffee",
    "@g:{ru*} @n:[5 20]",
    "absent",
    "*=>[KNN 150 @v $q AS d]",
    "(tea)=>[KNN 7 @v $q AS d]",
    "@v:[VECTOR_RANGE 50 $q]=>{$YIELD_DISTANCE_AS: d}",
];
/// Options for `FT.SEARCH`.
const PAGES: [&str; 6] = [
    "WITHSCORES",
    "LIMIT 0 0",
    "SORTBY n DESC LIMIT 90 20",
    "SORTBY g RETURN 1 n LIMIT 600 900",
    "NOCONTENT LIMIT 3 50",
    "SORTBY d DESC",
];
/// Stages for `FT.AGGREGATE`.
const PIPELINES: [&str; 4] = [
    "ADDSCORES GROUPBY 1 @g REDUCE AVG 1 @__score REDUCE COUNT_DISTINCT 1 @n",
    "LOAD * APPLY @n/3 AS third FILTER @third>2 SORTBY 2 @third DESC LIMIT 4 30",
    "LOAD 2 @__key t",
    "GROUPBY 0 REDUCE COUNT 0",
];

#[test]
fn scores_pages_neighbours_and_groups_are_those_of_one_partition() {
    for version in [2, 3] {
        let (mut twins, prng) = (Twins::new(version), &mut Prng::from_seed(version));
        let mut document = |key| {
            let text = Vec::from_iter((0..=prng.below(5)).map(|_| pick(prng, &WORDS))).join(" ");
            format!(
                "HSET d:{key} t \"{text}\" g {} n {} v {}",
                pick(prng, &WORDS),
                prng.below(30),
                10 + prng.below(90)
            )
        };
        twins.ask(&Vec::from_iter((0..800).map(&mut document)).join("; "));
        assert_eq!(
            twins.ask(&format!("{CREATE}; {CREATE}; FT._LIST")),
            "+OK -ERR Index already exists *1 $1 a"
        );
        for query in QUERIES {
            for (command, options) in
                PAGES.map(|it| ("SEARCH", it)).into_iter().chain(PIPELINES.map(|it| ("AGGREGATE", it)))
            {
                let reply =
                    twins.ask(&format!("FT.{command} a \"{query}\" {options} PARAMS 2 q 55 DIALECT 2"));
                assert!(!reply.starts_with('-') || options.contains(" d "), "{query} {options}: {reply}");
            }
        }
        twins.ask(&format!(
            "MULTI; {}; FT.SEARCH a tea WITHSCORES; DEL d:1 d:2; FT.SEARCH a * LIMIT 0 0; EXEC",
            document(900)
        ));
        twins.ask(&format!(
            "HSET d:3 n 99 large {}; FT.SEARCH a * SORTBY n DESC; HSET d:4 n x; HSET d:5 n y",
            "x".repeat(1_500_000)
        ));
        let [one, four] = twins.0.each_mut().map(|(cluster, client)| {
            let info = cluster.ask(*client, "FT.INFO a");
            let is_per_partition =
                |part: &&str| part.starts_with("num_terms") || part.starts_with("total_index");
            String::from_iter(info.split('+').filter(|part| !is_per_partition(part)))
        });
        assert!(one == four && one.contains("num_docs :797"), "{one}\n{four}");
        assert_eq!(twins.ask("FT.DROPINDEX a DD; DBSIZE; FT._LIST"), "+OK :2 *0");
        twins.ask(&format!("FT.SEARCH a *; FT.INFO a; FT.DROPINDEX a; MULTI; {CREATE}; FT.SEARCH a *; FT.DROPINDEX a DD; EXEC"));
        twins.0[1].0.check();
    }
}

#[test]
fn the_recorded_searches_get_the_same_replies() {
    let (mut twins, recorded) =
        (Twins::new(2), include_str!("../../../../store/commands/search/tests/replies.txt"));
    recorded
        .lines()
        .filter(|line| line.starts_with(char::is_alphabetic) && !line.starts_with("FT.INFO"))
        .for_each(|line| _ = twins.ask(line));
}

#[test]
fn a_search_restores_a_missing_or_outdated_definition() {
    use quorate_resp::Op::{FtCreate, FtDropindex};
    let mut cluster = Cluster::new(1, 4);
    let client = cluster.connect(0);
    cluster.ask(client, "FT.CREATE a SCHEMA n NUMERIC; HSET a n 1; HSET b n 2; HSET c n 3");
    let (drop, other) = (
        batch::encode(FtDropindex, &[b"a"]),
        batch::encode(FtCreate, &[b"a", b"SCHEMA", b"m", b"AS", b"n", b"NUMERIC"]),
    );
    for (group, body) in [(1, drop.clone()), (2, drop), (2, other)] {
        cluster.apply((1, group), Body::new(body.into()), &mut Replies::default());
    }
    assert_eq!(cluster.ask(client, "FT.SEARCH a \"@n:[0 9]\" NOCONTENT"), "*4 :3 $1 a $1 b $1 c");
}

#[test]
fn an_index_of_level_3_and_older_syntax_get_the_replies_of_one_partition() {
    let (mut twins, prng) = (Twins::new(2), &mut Prng::from_seed(1));
    for key in 0..40 {
        let text = Vec::from_iter((0..=prng.below(5)).map(|_| pick(prng, &WORDS))).join(" ");
        let number = if key % 5 == 0 { "m" } else { "n" };
        twins.ask(&format!(
            "HSET d:{key} t \"{text}\" g a.{} {number} {key} withcursor x",
            pick(prng, &WORDS)
        ));
    }
    let created = twins.ask(
        "FT.CREATE new NOOFFSETS NOFIELDS SCHEMA t TEXT g TAG n NUMERIC; \
         FT.CREATE old LEVEL3 SCHEMA t TEXT CASESENSITIVE g TAG NOSTEM; FT.ALTER old SCHEMA ADD n NUMERIC",
    );
    assert_eq!(created, "+OK +OK +OK");
    for index in ["new", "old"] {
        // Only the new index obeys its options. Each row has a command, its arguments, and whether it is
        // accepted.
        let is_old = index == "old";
        for (name, rest, is_accepted) in [
            ("SEARCH", "@t:running WITHSCORES", is_old),
            ("SEARCH", "\"\\\"tea run\\\"|cof*\" WITHSCORES", is_old),
            ("SEARCH", "\"tea ~@g:{a\\\\.tea}\" WITHSCORES DIALECT 2", true),
            ("SEARCH", "@g:{a.tea} SORTBY n DESC", false),
            ("AGGREGATE", "@g:{a.tea} ADDSCORES SORTBY 1 @n", false),
            ("AGGREGATE", "* GROUPBY 1 @n APPLY @n*2 AS twice", false),
            ("AGGREGATE", "tea LOAD * SORTBY 1 @absent", false),
            ("AGGREGATE", "* LOAD 1 withcursor", true),
        ] {
            let command = format!("FT.{name} {index} {rest}");
            let reply = twins.ask(&command);
            let has_results = reply.starts_with('*') && !reply.starts_with("*1 ");
            assert!(if is_accepted { has_results } else { reply.starts_with("-ERR") }, "{command}: {reply}");
            assert_eq!(twins.ask(&format!("MULTI; {command}; EXEC")), format!("+OK +QUEUED *1 {reply}"));
        }
        assert!(twins.ask(&format!("FT.AGGREGATE {index} * APPLY @g*2")).contains("is not a number"));
    }
    twins.0[1].0.check();
}
