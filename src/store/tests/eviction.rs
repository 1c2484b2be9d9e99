//! A class as a cache.

use super::support::{OPTIONS, ask, command, entry_after};
use super::transactions::{restore, snapshot};
use crate::transcript::words;
use crate::{Replies, Store};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{NodeId, NodeSet, Prng, Stamp, level};
use quorate_core::machine::quota::{Eviction, Quota};
use quorate_core::wire::Entry;

const LIMIT: u64 = 1 << 20;

fn cache(eviction: Eviction) -> Store {
    let mut store = Store::new(OPTIONS).starting_at(level::METERING, NodeSet(0b10));
    let vote = Quota { version: 1, bytes: LIMIT, eviction }.vote(NodeId(1));
    let entry = entry_after(&store, Stamp(1000), Vec::new());
    store.apply(&Entry { origin: vote.origin, sequence: vote.sequence, floor: vote.floor, ..entry }, None);
    store
}

/// One replica writes no replies, and often restarts from its snapshot.
#[test]
fn replicas_evict_the_same_keys_and_keep_what_the_policy_values() {
    for (policy, name) in &Eviction::ALL[1..] {
        let (mut first, mut second, mut prng) = (cache(*policy), cache(*policy), Prng::from_seed(1));
        let mut lines = ["FT.CREATE i PREFIX 1 h SCHEMA g TAG", "SET read 1 EX 999999", "SET lasting 1"]
            .map(String::from)
            .to_vec();
        for step in 0..600 {
            let (key, value) = (prng.below(5000), "v".repeat(1 + prng.below(12_000) as usize));
            let write = [format!("SET s{key}"), format!("RPUSH l{key}"), format!("HSET h{key} g x f")]
                [step % 3]
                .clone();
            lines.extend([
                format!("{write} {value}"),
                format!("EXPIRE {} 9999", write.split(' ').nth(1).unwrap()),
                "GET read".into(),
            ]);
            let (mut body, mut replies) = (Vec::new(), Replies::default());
            lines.drain(..).for_each(|line| _ = command(&mut body, 0, &words(&line)));
            let entry = entry_after(&first, Stamp(2000 + 10 * step as u64), body);
            first.apply(&entry, Some(&mut replies));
            second.apply(&entry, None);
            assert!(first.memory() <= LIMIT && !replies.bytes.contains(&b'M'), "{name}: step {step}");
            if step % 150 == 149 {
                assert_eq!(first.digest(), second.digest(), "{name}: step {step}");
                second = restore(&snapshot(&mut second));
            }
        }
        assert!(LIMIT * 3 / 4 < first.memory(), "{name}");
        assert!(name.ends_with("random") || ask(&mut first, "EXISTS read") == ":1", "{name}");
        assert!(name.starts_with("allkeys") || ask(&mut first, "EXISTS lasting") == ":1", "{name}");
    }
}

/// Never regenerate the fixture.
#[test]
fn a_stored_snapshot_with_a_policy_a_database_and_an_alias_opens() {
    let (hex, mut store) = (include_str!("eviction.hex").trim(), cache(Eviction::AllLru));
    for line in ["FT.CREATE i SCHEMA p GEO", "FT.ALIASADD a i", "HSET k p 1,2", "COPY k k DB 3"] {
        assert!(!ask(&mut store, line).starts_with('-'), "{line}");
    }
    assert_eq!(to_hex(&snapshot(&mut store)), hex);
    let store = &mut restore(&from_hex(hex).unwrap());
    assert_eq!(
        ["FT.SEARCH a * NOCONTENT", "MOVE k 3", "MOVE k 4"].map(|line| ask(store, line)),
        [r#"[:1 "k"]"#, ":0", ":1"]
    );
}
