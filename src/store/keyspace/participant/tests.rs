//! Tests one group's side of a transaction across partitions, message by message. A *part* is the group's
//! share of the transaction.
//!
//! The test plays the coordinator. `Prepare` and `Enqueue` ask for a part's locks, `Run` executes one step,
//! and `Commit` runs the part's commands and releases the locks. `Inquire` takes a part over from its
//! coordinator. `CAPACITY` is feature level 5, and `V6` is 6.

use crate::Store;
use crate::table::audit;
use crate::tests::support::{OPTIONS, apply_batch, ask, command, keyspace, store_at, tick};
use crate::tests::transactions::restore;
use quorate_core::base::hex::from_hex;
use quorate_core::base::{Stamp, level};
use quorate_resp::Op;
use quorate_resp::batch::Frames;
use quorate_resp::coordination::locks::{Locks, of_key};
use quorate_resp::coordination::{LOCKED, Message, Part, PartKind, Status, Verb, frame};

fn batch(line: &str) -> Vec<u8> {
    let mut body = Vec::new();
    command(&mut body, 0, &Vec::from_iter(line.split(' ').map(Vec::from)));
    body
}

/// Applies a message of the transaction `id` at the time `ms`, and returns the reply. `number` counts the
/// attempts or steps.
fn send(store: &mut Store, ms: u64, (id, verb, number): (u8, Verb, u32), body: &[u8]) -> Vec<u8> {
    let message = Message { number, body, ..Message::new(verb, [id; 18]) };
    apply_batch(store, Stamp(ms), 0, message.encode()).bytes
}

/// A part that locks one key.
fn part(key: &str, commands: &[u8]) -> Vec<u8> {
    let (groups, locks) =
        (&[1, 0, 0, 0, 2, 0, 0, 0], &Locks::new(vec![of_key(key.as_bytes(), true)]).encode());
    Part {
        priority: 7,
        timeout_ms: 200,
        kind: PartKind::Exclusive,
        groups,
        locks,
        commands,
        program: &[],
        amount: 0,
    }
    .encode()
}

/// Transaction 1 has incremented `a` at 1000 ms. That key and `other` expire at 1050 ms.
fn after_one_step() -> Store {
    let mut store = Store::new(OPTIONS);
    apply_batch(&mut store, Stamp(1000), 0, [batch("SET a 5 PX 50"), batch("SET other 5 PX 50")].concat());
    send(&mut store, 1000, (1, Verb::Prepare, 1), &part("a", &[]));
    assert_eq!(send(&mut store, 1000, (1, Verb::Run, 1), &batch("INCR a")), Status::Ok.reply(1, b":6\r\n"));
    store
}

/// Otherwise the second `INCR` would make a counter that never expires.
#[test]
fn no_key_expires_between_the_steps_of_a_transaction() {
    let mut store = after_one_step();
    tick(&mut store, Stamp(9100));
    assert_eq!(ask(&mut store, "EXISTS other"), ask(&mut store, "EXISTS absent"));
    assert!(Some(Stamp(9100)) < store.next_deadline(), "the leader would log empty entries without a pause");
    assert_eq!(send(&mut store, 9100, (1, Verb::Run, 2), &batch("INCR a")), Status::Ok.reply(1, b":7\r\n"));
    send(&mut store, 9100, (1, Verb::Commit, 0), &[]);
    tick(&mut store, Stamp(9101));
    assert_eq!(store.len(), 0);
}

#[test]
fn no_field_expires_between_the_steps_of_a_transaction() {
    let mut store = Store::new(OPTIONS);
    apply_batch(
        &mut store,
        Stamp(1000),
        0,
        [batch("HSETEX a PX 50 FIELDS 1 f 5"), batch("HSET a g 1")].concat(),
    );
    send(&mut store, 1000, (1, Verb::Prepare, 1), &part("a", &[]));
    for (ms, step, sum) in [(1000, 1, b":6\r\n"), (9100, 2, b":7\r\n")] {
        let reply = send(&mut store, ms, (1, Verb::Run, step), &batch("HINCRBY a f 1"));
        assert_eq!(reply, Status::Ok.reply(1, sum));
    }
    assert!(Some(Stamp(9100)) < store.next_deadline(), "the leader would log empty entries without a pause");
    send(&mut store, 9100, (1, Verb::Commit, 0), &[]);
    assert_eq!(ask(&mut store, "HKEYS a"), "[\"g\"]");
}

/// The fixture has a snapshot with each kind of record, and then the log entry that commits transaction 2. Never regenerate it.
#[test]
fn stored_transactions_can_be_finished() {
    let mut lines = include_str!("transactions.hex").lines().map(|line| from_hex(line).unwrap());
    let mut store = restore(&lines.next().unwrap());
    assert_eq!(apply_batch(&mut store, Stamp(1100), 0, batch("SET unlocked 1")).bytes, LOCKED);
    assert_eq!(send(&mut store, 1100, (3, Verb::Prepare, 1), &part("c", &[])), Status::Gone.reply(0, &[]));
    for (step, reply) in [(1, b":6\r\n"), (2, b":7\r\n")] {
        assert_eq!(
            send(&mut store, 1100, (1, Verb::Run, step), &batch("INCR a")),
            Status::Ok.reply(1, reply)
        );
    }
    let committed = apply_batch(&mut store, Stamp(1100), 0, lines.next().unwrap());
    assert_eq!(committed.bytes, Status::Ok.reply(1, b":9\r\n"));
}

/// Transaction 1 holds `a`, and 2 waits for it.
fn with_a_queue() -> Store {
    let mut store = Store::new(OPTIONS);
    for id in [1, 2] {
        send(&mut store, 1000, (id, Verb::Enqueue, 1), &part("a", &batch("INCR a")));
    }
    assert_eq!(apply_batch(&mut store, Stamp(1000), 0, batch("DEL a")).bytes, LOCKED);
    store
}

/// The fixture is a snapshot of `with_a_queue`. Never regenerate it.
#[test]
fn a_waiting_part_gets_its_locks_in_the_entry_that_frees_them() {
    for mut store in [with_a_queue(), restore(&from_hex(include_str!("queue.hex").trim()).unwrap())] {
        assert_eq!(send(&mut store, 1001, (2, Verb::Commit, 0), &[]), Status::Gone.reply(0, &[]));
        for (id, count) in [(1, b":1\r\n"), (2, b":2\r\n")] {
            assert_eq!(send(&mut store, 1001, (id, Verb::Commit, 0), &[]), Status::Ok.reply(1, count));
        }
    }
}

/// Transaction 1 has incremented `a` twice, tentatively: the writes take effect only with its commit.
fn with_tentative_writes() -> Store {
    let mut store = Store::new(OPTIONS);
    send(&mut store, 1000, (1, Verb::Enqueue, 1), &part("a", &[]));
    for (number, sum) in [(1, b":1\r\n"), (2, b":2\r\n")] {
        let step = Message {
            number,
            body: &batch("INCR a"),
            is_tentative: true,
            ..Message::new(Verb::Run, [1; 18])
        };
        assert_eq!(apply_batch(&mut store, Stamp(1000), 0, step.encode()).bytes, Status::Ok.reply(1, sum));
    }
    store
}

/// The fixture is a snapshot of `with_tentative_writes`. Never regenerate it.
#[test]
fn tentative_writes_take_effect_with_the_commit_unless_they_are_discarded() {
    let stored = from_hex(include_str!("tentative.hex").trim()).unwrap();
    for (is_discarded, value) in [(false, "\"2\""), (true, "nil")] {
        for mut store in [with_tentative_writes(), restore(&stored)] {
            assert_eq!(store.len(), 0);
            if is_discarded {
                send(&mut store, 1001, (1, Verb::Discard, 3), &[]);
            }
            send(&mut store, 1001, (1, Verb::Commit, 0), &[]);
            assert_eq!(ask(&mut store, "GET a"), value);
        }
    }
}

/// Three pipelines append their numbers to `a`. Number 3 is ordered before 1, and 2 is not ordered yet.
fn with_pipelines() -> Store {
    let mut store = Store::new(OPTIONS);
    for id in [1, 2, 3] {
        let exclusive = part("a", &batch(&format!("APPEND a {id}")));
        let part = Part { kind: PartKind::Pipeline, ..Part::decode(&exclusive).unwrap() };
        send(&mut store, 1000, (id, Verb::Enqueue, 1), &part.encode());
    }
    for id in [3, 1] {
        send(&mut store, 1000, (id, Verb::Order, 0), &[]);
    }
    store
}

/// The fixture is a snapshot of `with_pipelines`. Never regenerate it.
#[test]
fn pipelines_run_in_the_order_of_their_positions() {
    for mut store in [with_pipelines(), restore(&from_hex(include_str!("pipelines.hex").trim()).unwrap())] {
        assert_eq!(apply_batch(&mut store, Stamp(1001), 0, batch("GET a")).bytes, LOCKED);
        assert_eq!(send(&mut store, 1001, (2, Verb::Commit, 0), &[]), Status::Wait.reply(0, &[]));
        let order = [[3; 18], [1; 18], [2; 18]].concat();
        let item = [b"$54\r\n", &order[..], b"\r\n"].concat();
        assert_eq!(send(&mut store, 1001, (2, Verb::Order, 0), &[]), Status::Ok.reply(1, &item));
        for (id, length) in [(2, 3), (1, 2), (3, 1)] {
            let commit = Message { extra: &order[..18 * length], ..Message::new(Verb::Commit, [id; 18]) };
            let reply = apply_batch(&mut store, Stamp(1001), 0, commit.encode()).bytes;
            assert_eq!(reply, Status::Ok.reply(1, format!(":{length}\r\n").as_bytes()));
        }
    }
}

/// A commit adds its part's amount to the group's balance. The amount follows the other arguments of a part,
/// and the balance is in snapshots. Never change these bytes.
#[test]
fn a_commit_adds_its_amount_to_the_stored_balance_from_level_6_on() {
    let mut args = Vec::from_iter(Frames::new(&part("a", &[])).flat_map(|it| it.args()).map(Vec::from));
    args.push(vec![7, 0, 0, 0, 0, 0, 0, 0]);
    let part = frame(0, 0, &Vec::from_iter(args.iter().map(Vec::as_slice)));
    for (level, reply) in [(level::V5, &b":0\r\n"[..]), (level::V6, b">2\r\n:7\r\n:0\r\n")] {
        let mut store = store_at(level);
        for verb in [Verb::Enqueue, Verb::Commit, Verb::Commit, Verb::Forget] {
            send(&mut store, 1000, (1, verb, 1), &part);
        }
        let (key, is_current) = ([&audit::PREFIX[..], b"xb"].concat(), level == level::V6);
        let stored = keyspace(&mut store).state.look_string(&key).unwrap().map(Vec::from);
        assert_eq!(stored, is_current.then(|| args[5].clone()));
        assert_eq!(apply_batch(&mut store, Stamp(1000), 0, frame(Op::Dbsize as u8, 4, &[])).bytes, reply);
    }
}

#[test]
fn a_part_that_was_taken_over_runs_only_once_it_is_confirmed() {
    let mut store = with_a_queue();
    send(&mut store, 1001, (1, Verb::Inquire, 0), &[]);
    assert_eq!(send(&mut store, 1001, (1, Verb::Commit, 0), &[]), Status::Wait.reply(0, &[]));
    send(&mut store, 1001, (1, Verb::Confirm, 0), &[]);
    assert_eq!(send(&mut store, 1001, (1, Verb::Abort, 0), &[]), Status::Running.reply(0, &[]));
    assert_eq!(send(&mut store, 1001, (1, Verb::Commit, 0), &[]), Status::Ok.reply(1, b":1\r\n"));
}
