//! Tests the eviction of keys in a class that is used as a cache. The tests run at feature level 4
//! (`V4`) or 5 (`CAPACITY`). A large value is *uploaded*: its chunks arrive in several batches, and the
//! last batch has the command that stores it.

use super::blobs::upload_for;
use super::support::{OPTIONS, apply_batch, ask, command, entry_after, load_into, tick};
use super::transactions::{batch_of, exec, restore, snapshot};
use crate::id_of;
use crate::transcript::argv;
use crate::{Replies, Store};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{NodeId, NodeSet, Prng, Stamp, level};
use quorate_core::machine::quota::{Eviction, Quota};
use quorate_core::wire::Entry;
use quorate_resp::acl::encode_list;
use quorate_resp::{Op, batch};

const LIMIT: u64 = 1 << 20;

fn cache(eviction: Eviction) -> Store {
    cache_at(level::V4, eviction)
}

/// An empty store whose only member has voted for a memory quota of `LIMIT` with this eviction policy.
fn cache_at(level: u64, eviction: Eviction) -> Store {
    let mut store = Store::new(OPTIONS).starting_at(level, NodeSet(0b10));
    let vote = Quota { version: 1, bytes: LIMIT, eviction }.vote(NodeId(1));
    let entry = entry_after(&store, Stamp(1000), Vec::new());
    store.apply(
        &Entry { origin: vote.origin, sequence: vote.sequence, min_pending: vote.min_pending, ..entry },
        None,
    );
    store
}

/// Two replicas apply the same random writes under each policy. One of them writes no replies, and often
/// restarts from its snapshot. Their digests must stay equal. A key that is often read must survive unless
/// the policy is random, and a key without a deadline unless the policy is `allkeys-*`.
#[test]
fn replicas_evict_the_same_keys_and_follow_the_policy() {
    let levels = [level::V4, level::V5];
    for (level, (policy, name)) in
        levels.into_iter().flat_map(|level| Eviction::ALL[1..].iter().map(move |it| (level, it)))
    {
        let ([mut first, mut second], mut prng) =
            ([(); 2].map(|()| cache_at(level, *policy)), Prng::from_seed(1));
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
            lines.drain(..).for_each(|line| _ = command(&mut body, 0, &argv(&line)));
            let entry = entry_after(&first, Stamp(2000 + 10 * step as u64), body);
            first.apply(&entry, Some(&mut replies));
            second.apply(&entry, None);
            assert!(first.memory() <= LIMIT && !replies.bytes.contains(&b'M'), "{name}: step {step}");
            if step % 150 == 149 {
                assert_eq!(first.digest(), second.digest(), "{name}: step {step}");
                let bytes = snapshot(&mut second);
                second = load_into(
                    Store::new(OPTIONS).starting_at(level, NodeSet(0b10)),
                    id_of(&bytes).unwrap(),
                    bytes.chunks(5),
                );
            }
        }
        assert!(LIMIT * 3 / 4 < first.memory(), "{name}");
        assert!(name.ends_with("random") || ask(&mut first, "EXISTS read") == ":1", "{name}");
        assert!(name.starts_with("allkeys") || ask(&mut first, "EXISTS lasting") == ":1", "{name}");
    }
}

#[test]
fn a_replica_that_restarts_after_a_large_value_was_evicted_stays_equal() {
    let mut first = cache_at(level::V5, Eviction::AllRandom);
    for key in 0..20u8 {
        let set = |reference: &[u8]| batch::encode(Op::Set, &[&[key], reference]);
        for body in upload_for(&vec![key; 100_000], &[0; 8], set) {
            let bytes = snapshot(&mut first);
            let empty = Store::new(OPTIONS).starting_at(level::V5, NodeSet(0b10));
            let mut second = load_into(empty, id_of(&bytes).unwrap(), [bytes]);
            let entry = entry_after(&first, first.timestamp(), body);
            [&mut first, &mut second].into_iter().for_each(|store| _ = store.apply(&entry, None));
            assert_eq!(first.digest(), second.digest(), "key {key}");
        }
    }
    assert!(first.len() < 11);
}

/// A cache that is about 80 % full of keys that expire.
fn filled(level: u64, eviction: Eviction) -> Store {
    let mut store = cache_at(level, eviction);
    (0..80).for_each(|key| {
        assert_eq!(ask(&mut store, &format!("SETEX k{key} 999 {}", "v".repeat(10_000))), "+OK")
    });
    store
}

/// The batches that upload a value for the command that `wrap` makes of `SET big <value>`.
fn large_set(len: usize, wrap: impl Fn(&[u8]) -> Vec<u8>) -> Vec<Vec<u8>> {
    upload_for(&vec![b'v'; len], &[0; 8], |reference| wrap(&batch::encode(Op::Set, &[b"big", reference])))
}

/// Applies the batches, and returns the replies to the last one.
fn run(store: &mut Store, batches: Vec<Vec<u8>>) -> String {
    let replies = batches.into_iter().map(|body| apply_batch(store, Stamp(1000), 0, body).bytes);
    String::from_utf8(replies.reduce(|_, last| last).unwrap()).unwrap()
}

#[test]
fn a_write_that_can_never_fit_evicts_nothing() {
    let (line, half) = (|line: &str| vec![batch_of(&[line])], "v".repeat(600_000));
    for policy in [Eviction::AllLru, Eviction::AllRandom, Eviction::VolatileTtl] {
        let store = &mut filled(level::V5, policy);
        let writes = [
            large_set(2 << 20, <[u8]>::to_vec),
            large_set(LIMIT as usize - 100, <[u8]>::to_vec),
            large_set(2 << 20, |set| exec(1, 0, &[&batch_of(&["SET small 1"]), set].concat())),
            line("SETRANGE big 2000000 x"),
            line(&format!("MSET a {half} b {half}")),
            line(r#"EVAL "return redis.call('SET', 'big', ('x'):rep(2e6))" 0"#),
            line(r#"EVAL "return redis.call('RPUSH', 'big', ('x'):rep(7e5), ('y'):rep(7e5))" 0"#),
        ];
        for (at, write) in writes.into_iter().enumerate() {
            let reply = run(store, write);
            assert!(reply.contains("OOM ") && store.len() == 80, "{policy:?} {at}: {reply} {}", store.len());
        }
        store.check();
    }
    let old = &mut filled(level::V4, Eviction::AllLru);
    run(old, large_set(2 << 20, <[u8]>::to_vec));
    assert_eq!(old.len(), 0);
}

#[test]
fn an_upload_evicts_only_once_its_command_has_stored_it() {
    let store = &mut filled(level::V5, Eviction::AllLru);
    let mut batches = large_set(700_000, <[u8]>::to_vec);
    let staged = batches.pop().unwrap();
    let scope = batch::encode(Op::Scope, &[&encode_list(&["u", "~big", "+@all", "memory=500000"])]);
    run(store, batches.clone());
    assert!(run(store, vec![[scope, staged.clone()].concat()]).contains("-QUOTA "));
    assert_eq!(store.len(), 80);

    run(store, batches);
    tick(store, Stamp(1100));
    assert_eq!(run(store, vec![staged]), "+OK\r\n");
    assert_eq!(ask(store, "STRLEN big"), ":700000");
    assert!((25..36).contains(&store.len()) && store.memory() <= LIMIT, "{}", store.len());
}

/// Each row has a policy and a write that it refuses without evicting anything, because `big` cannot be
/// evicted: it is the write's own key, or it has no deadline.
#[test]
fn a_write_must_fit_beside_its_own_key_and_beside_the_keys_that_cannot_go() {
    let value = "v".repeat(600_000);
    for (policy, refused) in [(Eviction::AllLru, "APPEND big"), (Eviction::VolatileLru, "SETEX other 999")] {
        let store = &mut filled(level::V5, policy);
        tick(store, Stamp(1100));
        assert_eq!(ask(store, &format!("SET big {value}")), "+OK");
        let keys = store.len();
        assert!(ask(store, &format!("{refused} {value}")).starts_with("-OOM "), "{policy:?}");
        assert_eq!((store.len(), &*ask(store, "EXPIRE big 999")), (keys, ":1"));
        assert_eq!(ask(store, &format!("SETEX other 999 {value}")), "+OK");
        store.check();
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
