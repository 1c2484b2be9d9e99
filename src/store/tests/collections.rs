//! Tests lists, sets, sorted sets and hashes against plain Rust collections, and the lifecycle of their
//! pages. `tests/store/collections.rs` compares replies with Redis.
//!
//! A large collection is a tree of *pages*, each a record of its own. The pages of a deleted collection are
//! *orphans*, which later log entries free. `TRANSACTIONS` is feature level 2, and `GROUPS` is 3.

use super::fences::{default_class, definition};
use super::support::{OPTIONS, apply_batch, ask, call, entry_after, keyspace, store_at, tick};
use super::transactions::{apply, batch_of, restore, runs, snapshot, transferred, watch};
use crate::snapshot::import::Import;
use crate::snapshot::inspect::{self, Summary};
use crate::snapshot::pieces::Splitter;
use crate::table::format;
use crate::table::record::Record;
use crate::transcript::argv;
use crate::{HashKey, Options, Replies, Store};
use quorate_catalog::{Catalog, Router};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Prng, Slot, Stamp, Term, level};
use quorate_core::crypto::ClusterId;
use quorate_resp::batch::FLAG_RESP3;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The strings of a reply, whatever their nesting.
fn strings(reply: &str) -> Vec<String> {
    reply.split('"').skip(1).step_by(2).map(String::from).collect()
}

/// Adds the elements with these numbers. `#` in the pattern stands for the number.
fn fill(store: &mut Store, command: &str, pattern: &str, numbers: Range<usize>) {
    let elements: Vec<String> = numbers.map(|number| pattern.replace('#', &number.to_string())).collect();
    assert!(ask(store, &format!("{command} {}", elements.join(" "))).starts_with(':'));
}

/// A large collection of each type.
const FILLS: [(&str, &str); 4] =
    [("RPUSH l", "e#"), ("SADD s", "e#"), ("ZADD z", "# e#"), ("HSET h", "e# #")];

fn filled(len: usize) -> Store {
    let mut store = Store::new(OPTIONS);
    FILLS.into_iter().for_each(|(command, pattern)| fill(&mut store, command, pattern, 0..len));
    store
}

/// The counts of keys, pages and fields in a snapshot of the store.
fn summary(store: &mut Store) -> Summary {
    inspect::snapshot([snapshot(store)], |_| ()).unwrap()
}

fn free_orphans(store: &mut Store) {
    while store.next_deadline().is_some_and(|deadline| deadline <= store.timestamp()) {
        tick(store, store.timestamp());
    }
    store.check();
}

#[derive(Default)]
struct Model {
    list: Vec<String>,
    scores: BTreeMap<String, usize>,
    hash: BTreeMap<String, String>,
}

impl Model {
    fn by_score(&self) -> Vec<String> {
        let mut members: Vec<_> = self.scores.keys().cloned().collect();
        members.sort_by_key(|member| self.scores[member]);
        members
    }

    /// Makes a random change, and returns the command that does the same.
    fn change(&mut self, prng: &mut Prng, grows: bool) -> String {
        let (number, variant) = (prng.below(500) as usize, prng.below(3) as usize);
        // Long names with a common prefix make narrow branches, and so deep trees.
        let name = format!("{}{number}", "n".repeat([0, 900, 1500, 3000][number % 4]));
        let adds = prng.chance(if grows { 9 } else { 1 }, 10);
        match prng.below(3) {
            0 => self.change_list(adds, name, number, variant),
            1 if adds => {
                self.scores.insert(name.clone(), variant);
                format!("ZADD z {variant} {name}")
            }
            1 if variant == 0 => {
                self.scores.remove(&name);
                format!("ZREM z {name}")
            }
            1 => {
                let start = number % self.scores.len().max(1);
                self.by_score()
                    .iter()
                    .skip(start)
                    .take(variant)
                    .for_each(|gone| _ = self.scores.remove(gone));
                format!("ZREMRANGEBYRANK z {start} {}", start + variant - 1)
            }
            _ if adds => {
                self.hash.insert(format!("f{variant}{number}"), name.clone());
                format!("HSET h f{variant}{number} {name}")
            }
            _ => {
                let field = self.hash.keys().nth(number % self.hash.len().max(1)).cloned().unwrap_or(name);
                self.hash.remove(&field);
                format!("HDEL h {field}")
            }
        }
    }

    fn change_list(&mut self, adds: bool, name: String, number: usize, variant: usize) -> String {
        let at = number % self.list.len().max(1);
        let (line, rank) = match (self.list.get(at).cloned(), variant) {
            (Some(old), 0) if !adds => {
                self.list.retain(|element| *element != old);
                return format!("LREM l 0 {old}");
            }
            (Some(_), _) if !adds => {
                self.list.drain(..variant.min(self.list.len()));
                return format!("LTRIM l {variant} -1");
            }
            (Some(_), 0) if number.is_multiple_of(3) => {
                self.list.remove(at);
                (format!("LSET l {at} {name}"), at)
            }
            (Some(pivot), 0) => {
                let first = self.list.iter().position(|element| *element == pivot).unwrap();
                (format!("LINSERT l BEFORE {pivot} {name}"), first)
            }
            (_, 1) => (format!("LPUSH l {name}"), 0),
            _ => (format!("RPUSH l {name}"), self.list.len()),
        };
        self.list.insert(rank, name);
        line
    }

    fn compare(&self, store: &mut Store) {
        store.check();
        assert!(strings(&ask(store, "LRANGE l 0 -1")) == self.list);
        let members = self.by_score();
        assert!(strings(&ask(store, "ZRANGE z 0 -1 REV")).iter().rev().eq(&members));
        for (rank, member) in members.iter().enumerate().step_by(7) {
            assert_eq!(ask(store, &format!("ZRANK z {member}")), format!(":{rank}"));
        }
        let pairs = strings(&ask(store, "HGETALL h"));
        let hash: BTreeMap<_, _> = pairs.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
        assert!(hash == self.hash && pairs.len() == 2 * hash.len());
    }
}

#[test]
fn trees_that_grow_and_shrink_equal_plain_collections_on_every_replica() {
    let (mut store, mut follower) = (Store::new(OPTIONS), Store::new(OPTIONS));
    let (mut model, mut prng, mut pages_max) = (Model::default(), Prng::from_seed(1), 0);
    for step in 0..6000 {
        let line = model.change(&mut prng, step < 2000);
        // Only one replica runs the random read, and both must pop the same member.
        let lines = [&*line, &format!("SADD s a{step} b{step}"), "SRANDMEMBER s", "SPOP s"];
        let entry = entry_after(&store, Stamp(1), batch_of(&lines));
        store.apply(&entry, Some(&mut Replies::default()));
        follower.apply(&entry, None);
        if step % 1000 == 999 {
            model.compare(&mut store);
            assert_eq!(store.digest(), follower.digest());
            pages_max = pages_max.max(summary(&mut store).pages);
            follower = restore(&transferred(&mut follower));
        }
    }
    let pages = summary(&mut store).pages;
    assert!(300 < pages_max && pages < 150, "{pages_max} pages at most, and {pages} at the end");
}

#[test]
fn a_tree_of_short_elements_with_three_levels_is_found_by_rank_and_trimmed() {
    let mut store = Store::new(OPTIONS);
    fill(&mut store, "RPUSH l", "#", 15_000..30_000);
    fill(&mut store, "LPUSH l", "#", 0..15_000);
    store.check();
    assert_eq!(ask(&mut store, "LRANGE l 14999 15000"), r#"["0" "15000"]"#);
    assert_eq!(ask(&mut store, "LPOS l 29000 RANK -1"), ":29000");
    assert!(summary(&mut store).pages < 30_000 / 100, "pushes leave the pages almost full");
    assert_eq!(ask(&mut store, "LTRIM l 20000 20002"), "+OK");
    store.check();
    assert_eq!(ask(&mut store, "RPOP l 2"), r#"["20002" "20001"]"#);
    assert_eq!(summary(&mut store).pages, 0);
}

#[test]
fn a_write_during_a_snapshot_saves_only_a_few_pages() {
    let mut store = Store::new(Options { bucket_bits: 12, ..OPTIONS });
    fill(&mut store, "HSET h", &format!("f# {}", "v".repeat(100)), 0..20_000);
    store.begin_snapshot();
    assert_eq!(ask(&mut store, "HSET h f7 changed"), ":0");
    // A chunk is ready once 128 KiB have been written, and the hash has more than 2 MB.
    assert_eq!(store.snapshot_ready_bytes(), 0);
    assert!(store.snapshot_step(usize::MAX));
    let bytes = std::iter::from_fn(|| store.snapshot_chunk()).collect::<Vec<_>>().concat();
    let (mut splitter, mut longest) = (Splitter::default(), 0);
    splitter.feed(&bytes, |_, piece| longest = longest.max(piece.len()));
    assert!(longest < 9000, "{longest}");
    let mut restored = Store::new(Options { bucket_bits: 12, ..OPTIONS });
    let mut loading = restored.loading(crate::id_of(&bytes).unwrap());
    loading.feed(&bytes).unwrap();
    assert_eq!(restored.replace(loading), Ok(true));
    assert_eq!(ask(&mut restored, "HSTRLEN h f7"), ":100");
    assert!(2_000_000 < restored.extent().record, "the front end must expect a long reply");
}

#[test]
fn pages_stop_counting_at_once_and_are_freed_in_steps() {
    for line in
        ["DEL l", "SET l v", "PEXPIRE l 1", "RENAME other l", "SINTERSTORE l none", "LTRIM l 1 0", "FLUSHALL"]
    {
        let mut store = Store::new(OPTIONS);
        ask(&mut store, "SET other v");
        fill(&mut store, "RPUSH l", &"v".repeat(5000), 0..600);
        assert_eq!(store.len(), 2, "pages are not keys");
        ask(&mut store, line);
        tick(&mut store, Stamp(10));
        store.check();
        assert!(store.memory() < 200, "{line}");
        assert_eq!(summary(&mut store).pages == 0, line == "FLUSHALL", "{line}");
        let mut restored = restore(&snapshot(&mut store));
        for store in [&mut store, &mut restored] {
            fill(store, "RPUSH new", "#", 0..200);
            free_orphans(store);
            assert_eq!(summary(store).pages, 2, "{line}");
        }
        assert_eq!(store.digest(), restored.digest(), "{line}");
    }
}

#[test]
fn a_copy_is_independent_and_a_renamed_collection_keeps_its_pages() {
    let mut store = filled(400);
    let cases =
        [("l", "list", "LPOP", "LLEN"), ("s", "set", "SPOP", "SCARD"), ("z", "zset", "ZPOPMIN", "ZCARD")];
    for (key, kind, pop, len) in cases {
        assert_eq!(ask(&mut store, &format!("SCAN 0 COUNT 999 TYPE {kind}")), format!(r#"["0" ["{key}"]]"#));
        ask(&mut store, &format!("PEXPIRE {key} 5000"));
        assert_eq!(ask(&mut store, &format!("COPY {key} copy REPLACE")), ":1");
        ask(&mut store, &format!("{pop} {key} 390"));
        assert_eq!(ask(&mut store, &format!("RENAME copy {key}")), "+OK");
        let replies = [len, "TYPE", "PTTL"].map(|command| ask(&mut store, &format!("{command} {key}")));
        assert_eq!(replies, [":400", &format!("+{kind}"), ":5000"]);
        free_orphans(&mut store);
    }
    assert_eq!(strings(&ask(&mut store, "KEYS *")).len(), 4);
}

#[test]
fn a_large_hash_of_an_older_level_opens_whole_and_its_next_write_pages_it() {
    let mut old = store_at(level::V2);
    fill(&mut old, "HSET h", "f# #", 0..1000);
    ask(&mut old, "PEXPIRE h 5000");
    assert_eq!(summary(&mut old).pages, 0, "older replicas could not read pages");
    let mut store = restore(&snapshot(&mut old));
    assert_eq!(store.level(), level::NEWEST);
    let mut found = strings(&ask(&mut store, "HSCAN h 0 NOVALUES"));
    assert_eq!(ask(&mut store, "HINCRBY h f999 1"), ":1000");
    let Summary { pages, hashes, fields, .. } = summary(&mut store);
    assert!(0 < pages && (hashes, fields) == (1, 1000));
    assert_eq!(["PTTL h", "TYPE h"].map(|line| ask(&mut store, line)), [":5000", "+hash"]);
    let rest = strings(&ask(&mut store, &format!("HSCAN h {} COUNT 1000 NOVALUES", found.remove(0))));
    assert_eq!(rest[0], "0");
    assert_eq!(found.iter().chain(&rest[1..]).collect::<BTreeSet<_>>().len(), 1000);
    store.check();
}

#[test]
fn scans_return_every_member_that_stays() {
    for (scan, add, remove) in [("SSCAN s", "SADD s", "SREM s"), ("ZSCAN z", "ZADD z 1", "ZREM z")] {
        let (mut store, mut found, mut cursor) = (filled(600), BTreeSet::new(), "0".to_string());
        for step in 0.. {
            let mut reply = strings(&ask(&mut store, &format!("{scan} {cursor} COUNT 7")));
            cursor = reply.remove(0);
            assert!(reply.len() <= 14);
            found.extend(reply);
            if cursor == "0" {
                break;
            }
            ask(&mut store, &format!("{add} new{step}"));
            fill(&mut store, remove, "e#", 300 + 3 * step..303 + 3 * step);
        }
        assert!((0..300).all(|number| found.contains(&format!("e{number}"))), "{scan}");
    }
}

#[test]
fn random_picks_are_members_and_reach_all_of_them() {
    let mut store = filled(150);
    let all: BTreeSet<String> = (0..150).map(|number| format!("e{number}")).collect();
    for command in ["SRANDMEMBER s", "ZRANDMEMBER z", "HRANDFIELD h"] {
        let mut picks = |count: i64| strings(&ask(&mut store, &format!("{command} {count}")));
        let distinct = BTreeSet::from_iter(picks(149));
        assert!(distinct.len() == 149 && distinct.is_subset(&all));
        assert_eq!(BTreeSet::from_iter(picks(-3000)), all);
        assert_eq!((0..100).flat_map(|_| picks(20)).collect::<BTreeSet<_>>(), all);
        assert!(ask(&mut store, &format!("{command} -{}", i64::MAX)).starts_with("-ERR the reply exceeds"));
    }
    let pair = strings(&call(&mut store, Stamp::ZERO, FLAG_RESP3, &argv("HRANDFIELD h 1 WITHVALUES")));
    assert_eq!(pair[0], format!("e{}", pair[1]));
    let popped = ["SPOP s 100", "SPOP s", "SPOP s 100"].map(|line| strings(&ask(&mut store, line))).concat();
    assert_eq!((popped.len(), BTreeSet::from_iter(popped)), (150, all));
    assert_eq!(ask(&mut store, "EXISTS s"), ":0");
}

/// `watch` encodes a `WATCH` of these keys, and `runs` says whether the following `EXEC` passes it.
#[test]
fn a_watch_sees_a_change_in_a_page_and_no_command_that_changes_nothing() {
    let mut store = filled(400);
    let unchanged = ["SADD s e7", "ZADD z 7 e7", "LREM l 0 none", "HDEL h none", "LTRIM l 0 -1"];
    let changed = ["SREM s e7", "ZADD z 8 e7", "LSET l 200 e201", "HSET h e7 8"];
    for (token, line) in (1..).zip(unchanged.into_iter().chain(changed)) {
        apply(&mut store, [watch(1, token, 0, "l s z h"), batch_of(&[line])].concat());
        assert_eq!(runs(&mut store, 1, token), unchanged.contains(&line), "{line}");
    }
}

#[test]
fn collections_count_against_the_memory_limit() {
    let (mut store, long) = (Store::new(OPTIONS), "v".repeat(20_000));
    let limited = |store: &mut Store, line: &str| {
        let replies = apply_batch(store, Stamp(1), 1, batch_of(&[line]));
        assert!(store.memory() <= 1 << 20, "{line:.20}");
        !replies.bytes.starts_with(b"-OOM")
    };
    let added = (0..99).take_while(|n| limited(&mut store, &format!("ZADD z {n} {n}{long}"))).count();
    assert_eq!(added, 26, "each member is stored twice");
    assert!(!limited(&mut store, "ZUNIONSTORE u 1 z") && !limited(&mut store, "COPY z u"));
    assert!(!limited(&mut store, &format!("RPUSH l {long}")));
    assert!(limited(&mut store, "ZPOPMIN z 16") && limited(&mut store, "ZUNIONSTORE u 1 z"));
    assert_eq!(ask(&mut store, "ZCARD u"), ":10");
}

#[test]
fn a_root_with_one_long_key_is_replaced_by_its_child() {
    let (mut store, long) = (Store::new(OPTIONS), "p".repeat(5000));
    assert_eq!(ask(&mut store, &format!("ZADD z 1 {long}a 1 {long}b")), ":2");
    assert_eq!(ask(&mut store, &format!("ZREM z {long}a")), ":1");
    store.check();
    assert_eq!(ask(&mut store, &format!("ZADD z CH 2 {long}b")), ":1");
    assert_eq!(summary(&mut store).pages, 0);
}

#[test]
fn a_union_cannot_repeat_its_keys_without_limit() {
    let mut store = filled(1000);
    assert_eq!(ask(&mut store, "ZUNIONSTORE u 3 z z s"), ":1000");
    assert_eq!(ask(&mut store, &format!("SUNIONSTORE u{}", " s".repeat(5000))), ":1000");
    let mut old = store_at(level::V3);
    fill(&mut old, "SADD s", "e#", 0..1000);
    for (mut store, command) in [(old, "SUNIONSTORE u"), (store, "ZUNION 5000")] {
        let reply = ask(&mut store, &format!("{command}{}", " s".repeat(5000)));
        assert!(reply.starts_with("-ERR the repeated keys have 4999000 members"), "{reply:.80}");
    }
}

#[test]
fn stored_ranges_count_against_the_work_of_their_entry() {
    let mut store = Store::new(OPTIONS);
    fill(&mut store, "ZADD z", &format!("# #{}", "v".repeat(100_000)), 0..10);
    for (line, is_refused) in [("ZRANGESTORE r z 0 0", false), ("ZRANGESTORE r z 0 -1", true)] {
        let replies = apply_batch(&mut store, Stamp(1), 0, batch_of(&[line; 40]));
        assert_eq!(String::from_utf8_lossy(&replies.bytes).contains("-TRYAGAIN"), is_refused, "{line}");
    }
}

#[test]
fn a_backup_is_restored_into_a_cluster_with_another_hash_key() {
    let mut store = filled(400);
    fill(&mut store, "SADD moved:s", "#", 0..400);
    let options = Options { key: HashKey([9; 16]), ..OPTIONS };
    let classes = [definition("moved:raft:moved:")];
    let router = Router::new(Catalog::genesis(ClusterId([7; 16]), default_class("raft", 1), &classes).into());
    let mut import = Import::new(options, &router);
    import.feed(&snapshot(&mut store)).unwrap();
    let mut imported = import.finish().unwrap();
    assert_eq!(imported.keys(), 4);
    let (id, chunks) = imported.snapshot(Slot(1), Term(1));
    let mut restored = Store::new(options);
    let mut loading = restored.loading(id);
    chunks.for_each(|chunk| loading.feed(&chunk).unwrap());
    assert_eq!(restored.replace(loading), Ok(true));
    for line in ["LRANGE l 0 -1", "SISMEMBER s e399", "ZRANK z e399", "HGET h e399"] {
        assert_eq!(ask(&mut restored, line), ask(&mut store, line));
    }
    free_orphans(&mut restored);
    assert_eq!(
        summary(&mut restored).pages,
        summary(&mut filled(400)).pages,
        "the skipped set's pages are freed"
    );
}

#[test]
fn damaged_collections_and_pages_are_refused_or_read_without_a_panic() {
    let (mut splitter, mut records) = (Splitter::default(), Vec::new());
    splitter.feed(&snapshot(&mut filled(130)), |_, piece| records.push(piece.to_vec()));
    records.retain(|piece| format::is_encoded(piece[0]));
    let mut prng = Prng::from_seed(3);
    let decodes = |_: &usize| {
        let piece = &records[prng.below(records.len() as u64) as usize];
        let (key, rest) = piece[13..].split_at(usize::from(piece[9]));
        let mut bytes = rest[4..].to_vec();
        let at = prng.below(bytes.len().min(100) as u64) as usize;
        bytes[at] = [0, 1, 255][prng.below(3) as usize];
        Record::decode(piece[0], key, &bytes, Stamp::ZERO).is_some()
    };
    assert!((100..1900).contains(&(0..2000).filter(decodes).count()));
}

/// The commands are stored in logs, and the shape of their trees in snapshots and digests.
#[test]
fn the_formats_are_stable() {
    let numbers: Vec<String> = (0..129).map(|number| number.to_string()).collect();
    let push = format!("RPUSH l {}", numbers.join(" "));
    let lines = [&*push, "LPOP l", "SADD s a b c", "SPOP s", "ZADD z -1.5 a inf b", "PEXPIREAT z 9999"];
    let mut store = Store::new(OPTIONS);
    apply(&mut store, batch_of(&lines));
    let digest = to_hex(&filled(300).digest().0);
    let found = format!("{}\n{}\n{digest}\n", to_hex(&batch_of(&lines)), to_hex(&snapshot(&mut store)));
    assert_eq!(found, include_str!("collections.hex"));
}

#[test]
fn the_last_of_equal_names_in_a_payload_counts() {
    use quorate_resp::rdb::{Collection, write::Value};
    for (kind, len) in [Collection::Set, Collection::SortedSet, Collection::Hash]
        .into_iter()
        .flat_map(|it| [(it, 5), (it, 3000)])
    {
        let (mut store, mut value) = (Store::new(OPTIONS), Value::collection(kind, 2 * len));
        for at in 0..2 * len {
            value.word(format!("m{}", at % len).as_bytes());
            match kind {
                Collection::SortedSet => value.score(at as f64),
                Collection::Hash => value.word(at.to_string().as_bytes()),
                _ => {}
            }
        }
        let restore = [argv("RESTORE k 0"), vec![value.payload()]].concat();
        assert_eq!(call(&mut store, Stamp(1), 0, &restore), "+OK");
        let (count, get, expected) = match kind {
            Collection::SortedSet => ("ZCOUNT k -inf inf", "ZSCORE k m1", format!("\"{}\"", len + 1)),
            Collection::Hash => ("HLEN k", "HGET k m1", format!("\"{}\"", len + 1)),
            _ => ("SCARD k", "SISMEMBER k m1", ":1".into()),
        };
        assert_eq!([ask(&mut store, count), ask(&mut store, get)], [format!(":{len}"), expected]);
        keyspace(&mut store).state.table.check();
    }
}

#[test]
fn randomkey_finds_every_key_of_a_small_database_beside_a_large_one() {
    let mut store = Store::new(OPTIONS);
    (0..2000).for_each(|at| _ = ask(&mut store, &format!("SET k{at} 1")));
    for name in ["a", "b", "c"] {
        ask(&mut store, &format!("SET {name} 1"));
        assert_eq!(ask(&mut store, &format!("MOVE {name} 1")), ":1");
    }
    let mut draw =
        |database| call(&mut store, Stamp(1), quorate_resp::database::flags(database), &argv("RANDOMKEY"));
    let none = draw(2);
    let drawn = BTreeSet::from_iter((0..100).map(|_| draw(1)));
    assert_eq!(drawn, ["\"a\"", "\"b\"", "\"c\""].map(String::from).into());
    assert!(!none.starts_with('"'), "{none}");
}
