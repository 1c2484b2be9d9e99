//! Tests the grammar of search across the feature levels 3 (`V3`), 4 (`V4`), 5 (`V5`) and 6
//! (`V6`).
//!
//! Level 5 answers input that level 4 accepts as level 4 does (counted as `kept`), and input that only level
//! 3 accepts as level 3 does (`repaired`). Level 6 refuses the latter, with an error that says how to rewrite
//! it (a *cure*). Commands are generated from constants that list alternatives between semicolons.

use super::{ask, run_all, store_at};
use crate::commands::search::creating_commands;
use crate::tests::support::call;
use crate::tests::transactions::snapshot;
use crate::transcript::argv;
use crate::{Store, id_of};
use quorate_core::base::level::{V3, V4, V5, V6};
use quorate_core::base::{Prng, Stamp};
use quorate_resp::coordination::search::OLDER_DEFINITION_CURE;

/// Two indexes and their documents, which all levels index alike.
const DATA: &[&str] = &[
    "FT.CREATE h PREFIX 1 h NOOFFSETS NOFIELDS SCHEMA t TEXT u TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2",
    r#"HSET h1 t "green leaves of spain" u dogs g a.b,red n 1 v a x 5"#,
    r#"HSET h2 t "dogs running 3.5" u green g "old king of spain" n 2 v c x abc"#,
    "HSET h3 t green g red v f",
    "FT.CREATE j ON JSON PREFIX 1 j SCHEMA $.t AS t TEXT $.u AS u TEXT $.g AS g TAG $.n AS n NUMERIC \
     $.v AS v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2",
    r#"JSON.SET j1 $ {"t":"green,leaves","u":"dogs","g":["a.b","red"],"n":[3,1],"v":[97],"a=b":true}"#,
    r#"JSON.SET j2 $ {"t":"dogs","g":"red","n":null,"v":[99]}"#,
    r#"JSON.SET j3 $ {"u":"green","n":2,"v":[102]}"#,
];
const CLAUSES: &str = r#"*;green;dogs;the;3.5;-7;gre*;*een;%grean%;w'gr?en';W'd*';'green leaves';"green leaves";"dogs"*;$p;$p*;a\b;\;it's;@t:green;@t|u:(dogs);@u:*;@g:{red};@g:{a.b};@g:{ a.b };@g:{a/b|r*};@g:{ };@g:{*$p};@g:{w'r*'};@g:{w'$x'};@g:{old king of spain};@g:{"a.b"};@n:[1 2];@n>1;ismissing(@n);@v:[VECTOR_RANGE -1 $q];@v:[VECTOR_RANGE 9 $q];(green)=>{$weight:2}"#;
const JOINTS: &str = " ; ; ;|; | ; -; ~;,;'";
const ENDINGS: &str = ";;;;;=>[KNN 2 @v $q];=>[KNN 2 @v $q AS a AS b];=>[KNN 2 @v $q HYBRID_POLICY x];=>[KNN 2 @v $q BATCH_SIZE 0]";
const OPTIONS: &str = ";;DIALECT 2;DIALECT 2;VERBATIM;NOSTOPWORDS;SCORER other;SCORER TFIDF;TIMEOUT 500";
const PAGES: &str = ";NOCONTENT;WITHSCORES;SORTBY @n DESC;RETURN 2 @g $.a=b;INFIELDS 1 t;LIMIT 1 1";
const STEPS: &str = r"LOAD *;LOAD 1 x;LOAD 3 $.a=b AS x;ADDSCORES;APPLY @n*2 AS y;APPLY !@t+1 AS y;APPLY !@t<1;APPLY '\\1'+1;FILTER @n>1;FILTER exists(@z);SORTBY 1 @z;SORTBY 2 @n DESC;LIMIT 0 1;GROUPBY 1 @n;GROUPBY 1 @g REDUCE COUNT 0 AS @y;FILTER @y>0";

fn pick(prng: &mut Prng, choices: &'static str) -> &'static str {
    choices.split(';').nth(prng.below(choices.split(';').count() as u64) as usize).unwrap()
}

fn several(prng: &mut Prng, choices: &'static str, max: u64) -> String {
    Vec::from_iter((0..prng.below(max + 1)).map(|_| pick(prng, choices))).join(" ")
}

/// The same data and indexes after a restart at this level.
pub(super) fn reopened(store: &mut Store, level: u64) -> Store {
    let (bytes, mut new) = (snapshot(store), store_at(level));
    let mut loading = new.loading(id_of(&bytes).unwrap());
    loading.feed(&bytes).unwrap();
    assert_eq!((new.replace(loading), new.level()), (Ok(true), level));
    new
}

fn generated(prng: &mut Prng) -> Vec<Vec<u8>> {
    let (index, is_search) = (pick(prng, "h;j"), prng.below(2) == 0);
    let mut query = [pick(prng, ";;;-"), pick(prng, CLAUSES)].concat();
    for _ in 0..prng.below(3) {
        query += &[pick(prng, JOINTS), pick(prng, CLAUSES)].concat();
    }
    query += pick(prng, ENDINGS);
    let (name, rest) =
        if is_search { ("SEARCH", several(prng, PAGES, 2)) } else { ("AGGREGATE", several(prng, STEPS, 3)) };
    let mut command = argv(&format!("FT.{name} {index} {rest} {} PARAMS 4 p green q b", pick(prng, OPTIONS)));
    command.insert(2, if !is_search && prng.below(2) == 0 { "*".into() } else { query.into() });
    command
}

#[test]
fn generated_searches_get_the_reply_of_level_4_or_else_of_level_3() {
    let [mut three, mut four, five] = [V3, V4, V5].map(|level| run_all(store_at(level), DATA));
    // The stores at levels 4 and 5, for each level at which the indexes were created.
    let mut pairs = [
        [reopened(&mut three, V4), reopened(&mut three, V5)],
        [reopened(&mut four, V4), reopened(&mut four, V5)],
        [four, five],
    ];
    let (prng, mut kept, mut repaired) = (&mut Prng::from_seed(5), 0, 0);
    for round in 0..4000 {
        let command = generated(prng);
        let shown = String::from_utf8(command.join(&b' ')).unwrap();
        let reply = |store: &mut Store, argv: &[Vec<u8>]| call(store, Stamp(0), (round % 2) as u8, argv);
        let old = reply(&mut three, &command);
        for pair in &mut pairs {
            let [four, five] = pair.each_mut().map(|store| reply(store, &command));
            // Steps that fail on their values run again on the matches of level 4.
            let keeps_matches = ["not a number", "in no matching"].iter().any(|it| four.contains(it));
            if !four.starts_with('-') {
                assert_eq!(five, four, "{shown}");
                kept += 1;
            } else if old.starts_with('-') {
                assert!(five == four || keeps_matches, "{shown}: {five}");
            } else if keeps_matches && (command[2] != b"*" || shown.contains("ADDSCORES")) {
                assert!(!five.starts_with('-'), "{shown}: {five}");
            } else {
                assert_eq!(five, old, "{shown}: {four}");
                repaired += 1;
            }
        }
    }
    assert!(2000 < kept && 2000 < repaired, "{kept} {repaired}");
}

#[test]
fn level_6_gives_the_reply_of_level_4_and_a_cure_for_older_syntax() {
    let [mut four, mut six] = [V4, V6].map(|level| run_all(store_at(level), DATA));
    let (prng, mut cured) = (&mut Prng::from_seed(7), 0);
    for _ in 0..1000 {
        let command = generated(prng);
        let [four, six] = [&mut four, &mut six].map(|store| call(store, Stamp(0), 0, &command));
        let has_cure = four.starts_with('-') && six.starts_with(&four) && six.contains("Older syntax");
        assert!(six == four || has_cure, "{}: {six}", command.join(&b' ').escape_ascii());
        cured += usize::from(has_cure);
    }
    assert!(100 < cured, "{cured}");
    let reply = ask(&mut six, "FT.AGGREGATE h * LOAD * SORTBY 1 @typo");
    assert!(reply.starts_with("-ERR Property 'typo' is in no matching document"), "{reply}");
}

#[test]
fn an_index_of_level_3_keeps_its_rules_when_level_6_alters_or_recreates_it() {
    const DOCUMENT: &str = r#"HSET a t "dog\x0acat" g x"#;
    let observe =
        |store: &mut Store| ["FT.INFO i", "FT.SEARCH i cat WITHSCORES"].map(|line| ask(store, line));
    for (level, fields) in [(V3, "t TEXT"), (V5, "t TEXT CASESENSITIVE")] {
        let create = format!("FT.CREATE i SCHEMA {fields}");
        let old = &mut reopened(&mut run_all(store_at(level), &[DOCUMENT, &create]), V6);
        assert_eq!(ask(old, "FT.ALTER i SCHEMA ADD g TAG"), "+OK");
        let expected = observe(old);
        assert!(expected[0].contains("LEVEL3") && expected[1].starts_with("[:1"), "{expected:?}");

        let copy = &mut run_all(store_at(V6), &[DOCUMENT]);
        let commands = creating_commands(&super::keyspace(old).state.table);
        assert_eq!(call(copy, Stamp(0), 0, &commands[0]), "+OK");
        assert_eq!(observe(copy), expected);
        assert_eq!(observe(&mut reopened(copy, V6)), expected);
        assert_eq!(creating_commands(&super::keyspace(copy).state.table), commands);
    }
}

#[test]
fn only_level_6_needs_and_knows_the_option_for_the_rules_of_level_3() {
    let (plain, marked) =
        ("FT.CREATE i SCHEMA t TEXT CASESENSITIVE", "FT.CREATE i level3 SCHEMA t TEXT CASESENSITIVE");
    let [five, six] = &mut [V5, V6].map(store_at);
    assert!(ask(five, marked).starts_with("-ERR the option 'level3' is not supported"));
    assert!(ask(six, plain).ends_with(OLDER_DEFINITION_CURE));
    assert_eq!([ask(five, plain), ask(six, marked)], ["+OK", "+OK"]);
    assert!(!ask(five, "FT.INFO i").contains("LEVEL3"));
}

#[test]
fn generated_definitions_are_accepted_and_mean_the_same_after_a_restart() {
    const FIELDS: &str = r#"$.t AS t;$.t AS t;$.a=b AS t;$t AS t;$.t AS "";$.v[0,1] AS t"#;
    const TYPES: &str = "TEXT;TEXT;TAG;TAG;NUMERIC;VECTOR FLAT 8 TYPE INT8 DIM 2 DISTANCE_METRIC L2 BLOCK_SIZE 0;\
        VECTOR HNSW 8 TYPE INT8 DIM 2 DISTANCE_METRIC L2 INITIAL_CAP 1e3;VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
    const FLAGS: &str =
        "CASESENSITIVE;SORTABLE;UNF;NOSTEM;NOINDEX;WITHSUFFIXTRIE;INDEXEMPTY;INDEXMISSING;WEIGHT 2";
    let documents = [
        r#"JSON.SET a $ {"t":"dogs\\nrun","$t":"Run","a=b":1,"v":[1,2]}"#,
        r#"JSON.SET b $ {"t":"Run","a=b":"x"}"#,
    ];
    let observe = |store: &mut Store| {
        ["FT.INFO i", "FT.SEARCH i run WITHSCORES", "FT.SEARCH i * SORTBY t"].map(|line| ask(store, line))
    };
    let (prng, mut kept, mut repaired) = (&mut Prng::from_seed(6), 0, 0);
    for _ in 0..300 {
        let field = format!("{} {} {}", pick(prng, FIELDS), pick(prng, TYPES), several(prng, FLAGS, 2));
        let create = format!("FT.CREATE i ON JSON {} SCHEMA {field}", pick(prng, ";NOOFFSETS"));
        let mut stores = [V3, V4, V5].map(|level| run_all(store_at(level), &documents));
        let replies = stores.each_mut().map(|store| ask(store, &create));
        let Some(model) = [1, 0].into_iter().find(|at| replies[*at] == "+OK") else {
            assert_eq!(replies[2], replies[1], "{create}");
            continue;
        };
        *(if model == 1 { &mut kept } else { &mut repaired }) += 1;
        let mut upgraded = reopened(&mut stores[model], V5);
        // The first entry after the upgrade starts charging an older index against the memory limit.
        ask(&mut upgraded, "DEL none");
        let expected = observe(&mut upgraded);
        assert_eq!(observe(&mut stores[2]), expected, "{create}");
        assert_eq!(observe(&mut reopened(&mut stores[2], V5)), expected, "{create}");
    }
    assert!(30 < kept && 100 < repaired, "{kept} {repaired}");
}

#[test]
fn altering_an_index_never_puts_it_under_older_rules() {
    let create =
        ["FT.CREATE new SCHEMA t TEXT", "FT.CREATE old SCHEMA t TEXT CASESENSITIVE", "HSET a t tea g x"];
    let store = &mut run_all(store_at(V5), &create);
    assert!(ask(store, "FT.ALTER new SCHEMA ADD g TAG NOSTEM").contains("'NOSTEM' lacks a type"));
    assert_eq!(ask(store, "FT.ALTER old SCHEMA ADD g TAG NOSTEM"), "+OK");
    assert_eq!(ask(store, "FT.SEARCH old @g:{x} NOCONTENT"), r#"[:1 "a"]"#);
}

#[test]
fn the_limits_apply_to_the_syntax_of_level_3() {
    let (text, nested) = ("tea,".repeat(10_000), format!("{}{}", "[".repeat(100), "]".repeat(100)));
    let lines = [
        "FT.CREATE i NOFIELDS SCHEMA t TEXT",
        &format!("HSET a t {text}"),
        "FT.CREATE j ON JSON SCHEMA $.g AS g TAG",
        &format!("JSON.SET b $ {nested}"),
    ];
    let store = &mut run_all(store_at(V5), &lines);
    assert_eq!(ask(store, "FT.SEARCH i @t:%sea% NOCONTENT"), r#"[:1 "a"]"#);
    assert!(ask(store, "FT.SEARCH i @t:%sea% TIMEOUT 1").starts_with("-ERR Timeout limit"));
    let reply = ask(store, &format!("FT.SEARCH j -@g:{{a.b}} RETURN 1 ${}", "..*".repeat(20)));
    assert!(reply.contains("passed its limit"), "{reply}");
}

/// Replicas keep their replies to other nodes in the replicated state, so the replies at one feature level
/// must never change. The command is the internal form in which one partition is searched. Each row has the
/// level, the filter, and the total in the reply.
#[test]
fn a_partition_counts_all_candidates_for_neighbours_at_level_4() {
    for (level, filter, total) in [(V4, "*", 3), (V4, "@n:[1 2]", 2), (V5, "*", 1)] {
        let store = &mut run_all(store_at(level), DATA);
        super::keyspace(store).state.local.search.is_compared = true;
        let query = format!(r#""{filter}=>[KNN 1 @v $q]" DIALECT 2 PARAMS 2 q a"#);
        let reply = ask(store, &format!(r#"FT.SEARCH h \xff\x00partition \x02 "" "" {query}"#));
        assert!(reply.contains(&format!(r#""m\x0{total}\x00"#)), "{level}, {filter}: {reply}");
    }
}
