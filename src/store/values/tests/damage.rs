//! Compares a store whose disk reads fail at arbitrary points (`cold`) with one that has everything in memory
//! (`warm`). A failed read stands for a damaged value, and setting `reads_left` to `None` for its repair. A
//! read is *unforeseen* if it was not prefetched before the command ran.

use super::*;
use crate::tests::support::{ORIGIN, apply_batch, entry_after};
use crate::{Keyspace, Replies};
use quorate_core::machine::Applier;
use quorate_core::wire::Entry;
use quorate_core::wire::compaction::Marker;
use quorate_resp::transaction::Ticket;
use quorate_resp::{Op, batch};
use std::borrow::BorrowMut;

/// Commands in addition to `COMMANDS`, whose reads cannot be prefetched. The text of the first script is new
/// each time, and the second tries to catch the failure.
const UNFORESEEN: &str = "EVAL redis.call('rpush','list','N')return(redis.call('lindex','list',N)) 0|\
    EVAL redis.call('incr','n')return{pcall(redis.call,'spop','set'),redis.pcall('get','sK')} 0|SCRIPT FLUSH|\
    SRANDMEMBER set 5|HPEXPIRE hash N FIELDS 2 N N|SUNIONSTORE union set tK|DEL copy|SETRANGE big N x|\
    EVAL return#redis.call('getrange','big',9,9) 0|HSET doc:K t V";

fn applier(host: &mut Host) -> &mut Applier<Keyspace> {
    host.store.borrow_mut()
}

fn random_batch(prng: &mut Prng, patterns: &[&str]) -> Vec<u8> {
    let mut body = Vec::new();
    for _ in 0..=prng.below(3) {
        let (mut steps, count) = (Vec::new(), 1 + prng.below(3));
        for _ in 0..count {
            let pattern = patterns[prng.below(patterns.len() as u64) as usize];
            command(&mut steps, 0, &argv(&line(pattern, prng)));
        }
        if prng.chance(1, 3) {
            let ticket = Ticket { connection: 1, token: 0 }.encode();
            batch::write(&mut body, Op::Exec, 0, [&ticket[..], &steps].into_iter());
        } else {
            body.extend(steps);
        }
    }
    body
}

#[test]
fn an_entry_that_meets_a_damaged_value_leaves_no_trace_and_can_run_again() {
    let (mut cold, mut warm, prng) = (Host::new(0), Host::new(u64::MAX), &mut Prng::from_seed(3));
    let mut patterns = Vec::from_iter(COMMANDS.split('|'));
    (0..3).for_each(|_| patterns.extend(UNFORESEEN.split('|')));
    for _ in 0..200 {
        for line in ["RPUSH list V", "SADD set N-V", "HSET hash N V"].map(|it| line(it, prng)) {
            [&mut cold, &mut warm].into_iter().for_each(|host| _ = ask(&mut host.store, &line));
        }
    }
    let mut failures = 0;
    for round in 0..400 {
        if let Some(line) = [(0, "SETRANGE big 2200000 x"), (200, "FT.CREATE i PREFIX 1 doc: SCHEMA t TEXT")]
            .iter()
            .find(|it| it.0 == round)
        {
            assert_eq!(ask(&mut cold.store, line.1), ask(&mut warm.store, line.1));
        }
        cold.settle();
        let (body, timestamp, before) =
            (random_batch(prng, &patterns), Stamp(10 * round), cold.store.digest());
        let entry = entry_after(&cold.store, timestamp, body.clone());
        let replies = (0..).find_map(|good_reads| {
            lock(&cold.disk.0).reads_left = Some(good_reads * good_reads);
            let mut replies = Replies::default();
            let outcome = Keyspace::attempt_entry(applier(&mut cold), &entry, false, Some(&mut replies));
            lock(&cold.disk.0).reads_left = None;
            if outcome.is_err() {
                failures += 1;
                assert_eq!(cold.store.digest(), before, "{}", body.escape_ascii());
            }
            outcome.ok().map(|_| replies.bytes)
        });
        let expected = apply_batch(&mut warm.store, timestamp, 0, body.clone()).bytes;
        assert!(replies == Some(expected), "{}", body.escape_ascii());
        let [cold, warm] = [&mut cold, &mut warm]
            .map(|host| (host.store.digest(), keyspace(&mut host.store).state.exact_memory()));
        assert_eq!(cold, warm, "round {round}");
    }
    cold.store.check();
    assert!(400 < failures, "{failures}");
}

#[test]
fn a_read_that_meets_a_damaged_value_fails_until_the_repair() {
    let mut host = filled();
    for line in ["SRANDMEMBER t 200", "EVAL_RO return{pcall(redis.call,'get','s1')} 0"] {
        let mut body = Vec::new();
        command(&mut body, 0, &argv(line));
        for reads_left in [Some(0), None] {
            lock(&host.disk.0).reads_left = reads_left;
            let outcome = Keyspace::attempt_read(applier(&mut host), &body, &mut Replies::default());
            assert_eq!(outcome.is_ok(), reads_left.is_none(), "{line}");
        }
    }
    assert_eq!(host.values.damaged().len(), 2);
    host.store.check();
}

#[test]
fn an_index_that_meets_a_damaged_value_unforeseen_goes_on_after_the_repair() {
    // One bucket gets more than a step prefetches.
    let (mut host, padding) = (Host::new(0), "p".repeat(60_000));
    let table = &keyspace(&mut host.store).state.table;
    let keys = (0..u32::MAX).filter(|key| table.place(key.to_string().as_bytes()).bucket == 0);
    for key in Vec::from_iter(keys.take(600)) {
        ask(&mut host.store, &format!("HSET {key} n {key} padding {key}{padding}"));
    }
    host.settle();
    ask(&mut host.store, "FT.CREATE i SCHEMA n NUMERIC");
    let wait = (0..10_000).find_map(|_| {
        lock(&host.disk.0).reads_left = None;
        host.values.read_now();
        lock(&host.disk.0).reads_left = Some(0);
        keyspace(&mut host.store).index_step();
        keyspace(&mut host.store).take_index_wait().filter(|wait| *wait != Readiness::Waiting)
    });
    assert_eq!(wait, Some(Readiness::Failed(Unreadable::CAUSE.into())));
    lock(&host.disk.0).reads_left = None;
    assert_eq!(ask(&mut host.store, "FT.SEARCH i * LIMIT 0 0"), "[:600]");
}

/// A *marker* is a log entry without commands. Its timestamp can still expire a field, and thus cause a disk
/// read.
#[test]
fn a_marker_that_expires_a_field_of_a_damaged_hash_can_run_again() {
    let mut host = Host::new(0);
    (0..99).for_each(|field| _ = ask(&mut host.store, &format!("HSET h {field} {}", "v".repeat(999))));
    ask(&mut host.store, "HPEXPIRE h 5 FIELDS 1 50");
    host.settle();
    let quorate_core::wire::Batch { origin, sequence, .. } = Marker::Padding.batch(ORIGIN, 1);
    let entry = Entry { origin, sequence, ..entry_after(&host.store, Stamp(9000), Vec::new()) };
    for reads_left in [Some(0), None] {
        lock(&host.disk.0).reads_left = reads_left;
        let outcome = Keyspace::attempt_entry(applier(&mut host), &entry, true, None);
        assert_eq!(outcome.is_ok(), reads_left.is_none());
    }
    assert_eq!(ask(&mut host.store, "HLEN h"), ":98");
}
