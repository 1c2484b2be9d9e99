//! Fuzzes the parsers of search queries, expressions and options with seeded mutations. Any input must get
//! one whole reply.

use super::store_with;
use crate::tests::support::call;
use quorate_core::base::{Prng, Stamp};

const QUERIES: &[&str] = &[
    "(@g:{a|b\\ c|d*|\"e\"|$p|w'?'} -@n:[(1 +inf])=>[KNN $p @v $q EF_RUNTIME 3 AS d]",
    "@v:[VECTOR_RANGE 9.5 $q]=>{$YIELD_DISTANCE_AS: d; $EPSILON: 0.1} ~@t|t:(dog=>{$weight:2} | 'a b')",
    "%%dog%% *og do* *o* w'd*\\?' \"x y\" ismissing(@n) | @n!=-$p | @t:* caf\u{e9}",
];
const EXPRESSIONS: &[&str] = &["!(@n * -2.5e-1 % 3 >= sqrt(@n)) && @g == 'a\\'' || exists(@t) / 0"];
const COMMANDS: &[&str] = &[
    "FT.SEARCH i * RETURN 3 t AS u SORTBY n DESC LIMIT 1 2 WITHSCORES INFIELDS 1 t PARAMS 2 a b",
    "FT.AGGREGATE i * ADDSCORES LOAD 2 @__key v APPLY @n AS x GROUPBY 1 @g REDUCE SUM 1 x SORTBY 2 @g ASC MAX 1 LIMIT 0 1",
    "FT.CREATE j ON HASH PREFIX 1 k STOPWORDS 1 a SCHEMA t AS u TAG SEPARATOR , v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC IP",
];

/// Removes, repeats or replaces a few parts.
fn mutate<T: Clone>(prng: &mut Prng, mut parts: Vec<T>, other: impl Fn(&mut Prng) -> T) -> Vec<T> {
    for _ in 0..prng.below(4).min(parts.len() as u64 / 2) {
        let [at, from] = [(); 2].map(|()| prng.below(parts.len() as u64) as usize);
        match prng.below(7) {
            0 => parts.truncate(at + 2),
            1 => parts[at] = other(prng),
            2 | 3 if 1 < parts.len() => _ = parts.remove(at),
            _ => parts.insert(at, parts[from].clone()),
        }
    }
    parts
}

#[test]
fn mutated_queries_expressions_and_options_never_panic() {
    let mut store = store_with(&[
        "FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC v VECTOR HNSW 6 TYPE FLOAT16 DIM 1 DISTANCE_METRIC COSINE",
        r#"HSET k t "a b dog" g a n 1 v xx"#,
        "HSET l g d,e n 2",
    ]);
    let split = |line: &str| line.split(' ').map(Vec::from).collect::<Vec<Vec<u8>>>();
    let (prng, mut accepted) = (&mut Prng::from_seed(2), [0; 3]);
    for round in 0..18_000 {
        let samples = [QUERIES, EXPRESSIONS, COMMANDS][round % 3];
        let sample = samples[prng.below(samples.len() as u64) as usize];
        let text = mutate(prng, sample.into(), |prng| prng.next_u64() as u8);
        let argv = match round % 3 {
            0 => [split("FT.SEARCH i"), vec![text], split("DIALECT 2 PARAMS 4 p 1 q yy")].concat(),
            1 => [split("FT.AGGREGATE i * APPLY"), vec![text]].concat(),
            _ => {
                let (mut argv, odd) = (split(sample), ["", "0", "-1", "*", "AS", "18446744073709551615"]);
                let options = mutate(prng, argv.split_off(2), |prng| odd[prng.below(6) as usize].into());
                [argv, options].concat()
            }
        };
        let reply = call(&mut store, Stamp(0), (round % 2) as u8, &argv);
        accepted[round % 3] += usize::from(!reply.starts_with('-'));
        if reply == "+OK" {
            assert!(!call(&mut store, Stamp(0), 0, &split("FT.INFO j")).starts_with('-'));
            assert_eq!(call(&mut store, Stamp(0), 0, &split("FT.DROPINDEX j")), "+OK");
        }
    }
    assert!(accepted.iter().all(|count| (1500..5500).contains(count)), "{accepted:?}");
}
