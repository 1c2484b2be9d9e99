//! Tests that *listings* (reads of all partitions, such as `KEYS` and `DBSIZE`) and searches never see half
//! of a transaction across partitions.
//!
//! The keys `b`, `c`, `d` and `a` are in groups 1 to 4. `stalled` lists the (node, group) pairs between which
//! no batch passes. `assert_detects_canary` runs a scenario that must give the expected text, and must give
//! another with the *canary*, an injected bug.

use super::faults::assert_detects_canary;
use super::*;
use quorate_core::base::canary::Canary;
use quorate_resp::coordination::{Message, Part, PartKind, Verb};

const RENAMES: [&str; 2] = ["RENAME a b", "RENAME b a"];
const SEARCH: &str = "FT.SEARCH i * NOCONTENT";
const COUNT: &str = "FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT 0 AS n";

/// The hash `a` is the only key, and the index `i` covers it.
fn with_one_document() -> (Cluster, [Client; 3]) {
    let mut cluster = Cluster::new(3, 4);
    let clients = [0, 1, 2].map(|node| cluster.connect(node));
    assert_eq!(cluster.ask(clients[0], "FT.CREATE i SCHEMA t TEXT; HSET a t tea"), "+OK :1");
    (cluster, clients)
}

#[test]
fn a_listing_waits_for_a_commit_that_has_reached_another_partition() {
    let expected = "*1 $1 b|:1|*2 :1 $1 b";
    assert_detects_canary(Canary::ListingIgnoresBalance, expected, &[level::NEWEST], |_| {
        let reply = |read| {
            let (mut cluster, [first, second, _]) = with_one_document();
            cluster.send(first, "MULTI; DEL a; HSET b t tea; EXEC");
            cluster.run_for(1);
            cluster.stalled = vec![(0, 4)];
            cluster.run_for(1);
            cluster.ask(second, read)
        };
        ["KEYS *", "DBSIZE", SEARCH].map(reply).join("|")
    });
}

#[test]
fn listings_and_searches_see_one_key_and_finish_among_renames_and_pipelines() {
    let reads =
        ["KEYS [ab]", "DBSIZE", "FT._LIST", SEARCH, "FT.SEARCH i tea", COUNT, &format!("{COUNT} WITHCURSOR")];
    for seed in 0..4 {
        let ((mut cluster, [renamer, ..]), prng) = (with_one_document(), &mut Prng::from_seed(seed));
        cluster.ask(renamer, "MSET c 0 d 0");
        let before = reads.map(|read| cluster.ask(renamer, read));
        let writers = [1, 2].map(|node| cluster.connect(node));
        let mut readers = Vec::from_iter((0..reads.len()).map(|at| (cluster.connect(at % 3), at, 15)));
        readers.iter().for_each(|(client, at, _)| cluster.send(*client, reads[*at]));
        writers.iter().for_each(|writer| cluster.send(*writer, "INCR c; INCR d"));
        cluster.send(renamer, RENAMES[0]);
        let mut renames = 0;
        while readers.iter().any(|(.., left)| 0 < *left) || renames < 10 {
            cluster.stalled = (0..4).map(|_| (prng.below(3) as usize, 1 + prng.below(4) as u32)).collect();
            cluster.run_for(1);
            if let Some(reply) = cluster.poll(renamer, 1) {
                assert_eq!(reply, "+OK");
                renames += 1;
                cluster.send(renamer, RENAMES[renames % 2]);
            }
            for writer in writers {
                if let Some(reply) = cluster.poll(writer, 2) {
                    assert!(!reply.contains('-'), "{reply}");
                    cluster.send(writer, "INCR c; INCR d");
                }
            }
            for (client, at, left) in &mut readers {
                let Some(reply) = cluster.poll(*client, 1) else { continue };
                assert_eq!(reply.replace("$1 b", "$1 a"), before[*at], "{}", reads[*at]);
                *left -= 1;
                if 0 < *left {
                    cluster.send(*client, reads[*at]);
                }
            }
            assert!(cluster.now_ms < 10_000, "{readers:?} after {renames} renames");
        }
        cluster.check();
    }
}

#[test]
fn a_listing_that_meets_no_commit_adds_no_entry() {
    let (mut cluster, [first, second, _]) = with_one_document();
    cluster.ask(first, "RENAME a b; MSET c 1 d 1; FLUSHDB; MSET a 1 b 1");
    cluster.run_for(200);
    cluster.entries = 0;
    assert_eq!(cluster.ask(second, "DBSIZE; KEYS a"), ":2 *1 $1 a");
    assert_eq!(cluster.entries, 0);
}

/// Each commit adds amounts that sum to zero to the *balances* of its groups. A listing checks that the
/// balances sum to zero, which shows that it has seen no half of a transaction. A forced recovery can lose a
/// transaction in one partition, and the sum then stays off. Only a node's first listing after that may need
/// log entries.
#[test]
fn a_lasting_imbalance_costs_a_node_only_its_first_listing() {
    let (mut cluster, [first, ..]) = with_one_document();
    let (groups, locks, commands, program) = (&[2, 0, 0, 0], &[], &[], &[]);
    let part = Part {
        priority: 0,
        timeout_ms: 200,
        kind: PartKind::Exclusive,
        groups,
        locks,
        commands,
        program,
        amount: 7,
    };
    for verb in [Verb::Enqueue, Verb::Commit, Verb::Forget] {
        let message = Message { body: &part.encode(), ..Message::new(verb, [9; 18]) }.encode();
        cluster.apply((2, 2), Body::new(message.into()), &mut Replies::default());
    }
    for needs_entries in [true, false] {
        cluster.run_for(200);
        cluster.entries = 0;
        assert_eq!(cluster.ask(first, &format!("DBSIZE; {SEARCH}")), ":1 *2 :1 $1 a");
        assert_eq!(0 < cluster.entries, needs_entries);
    }
}
