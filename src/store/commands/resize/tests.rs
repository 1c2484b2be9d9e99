//! Tests that a resize under random writes leaves the new groups with exactly the keys of the old ones.
//!
//! Each old group sends its keys to the new groups as a *stream* of numbered batches, called *pieces*. A
//! *fence* is the log entry that gives a group a version of the catalog. The last fence *freezes* the old
//! groups, so that they serve no more commands and the copy can finish.

use super::source::CopyStep;
use super::target;
use crate::commands::state::resize::CopyOrder;
use crate::commands::types::carry;
use crate::routing::procedure::batch;
use crate::routing::{FENCE, IMPORT};
use crate::table::hidden::is_hidden;
use crate::tests::named::{name, wrap};
use crate::tests::support::{OPTIONS, apply_batch, ask, call, keyspace, tick};
use crate::tests::transactions::batch_of;
use crate::transcript::argv;
use crate::{Options, Store};
use quorate_catalog::resize::{Phase, Size};
use quorate_catalog::restore::Restore;
use quorate_catalog::{Catalog, Class, Definition, key_slot};
use quorate_consensus::ProtocolKind;
use quorate_core::base::{GroupId, NodeSet, Prng, Stamp, level};
use quorate_core::crypto::SigningKey;
use quorate_resp::named::{Name, Owner};
use std::collections::{BTreeMap, BTreeSet};

/// The stores of a class's old and new groups. The test carries the pieces between them.
struct Rig {
    catalog: Catalog,
    order: CopyOrder,
    stores: BTreeMap<GroupId, Store>,
    now: Stamp,
}

impl Rig {
    /// A class that is resized from `from` partitions to `to`. The old groups have the ids from 2 on, and the
    /// new ones follow.
    fn new(from: u32, to: u32) -> Rig {
        let default = Class::new_default(ProtocolKind::DEFAULT, 1, NodeSet(2), level::NEWEST);
        let class = Definition { partitions: from, ..Definition::new("a", ProtocolKind::DEFAULT, "a") };
        let (genesis, size) = (
            Catalog::genesis(Default::default(), default, &[class]),
            Size { partitions: to, replicas: None },
        );
        let catalog =
            genesis.begin_resize(&genesis.classes[1], size, &Default::default(), level::NEWEST).unwrap();
        let store = |group| {
            (
                group,
                Store::new(Options { group, ..OPTIONS }).of_class(&genesis, catalog.class_of(group).unwrap()),
            )
        };
        let order = CopyOrder {
            from: catalog.classes[1].clone(),
            to: catalog.classes[2].clone(),
            stream: 7,
            piece_bytes: 8 << 10,
        };
        Rig { stores: (2..2 + from + to).map(GroupId).map(store).collect(), catalog, order, now: Stamp(1000) }
    }

    fn store(&mut self, group: GroupId) -> &mut Store {
        self.stores.get_mut(&group).unwrap()
    }

    fn send(&mut self, group: GroupId, batch: &[u8]) -> String {
        let now = self.now;
        String::from_utf8(apply_batch(self.store(group), now, 0, batch.into()).bytes).unwrap()
    }

    /// Runs a command in the old group that owns its key.
    fn write(&mut self, line: &str) -> String {
        let (argv, now) = (argv(line), self.now);
        let key = argv.iter().find(|word| word.starts_with(b"a")).unwrap();
        call(self.store(self.order.from.group_of_slot(key_slot(key))), now, 0, &argv)
    }

    /// Fences the new groups, and starts the copy in the old ones.
    fn begin(&mut self) {
        let (fence, order) = (batch(FENCE, &[&self.catalog.encode()]), self.order.clone());
        order.to.groups().for_each(|group| assert_eq!(self.send(group, &fence), "+OK\r\n"));
        order.from.groups().for_each(|group| keyspace(self.store(group)).set_copy(Some(order.clone())));
    }

    /// Runs one copy step, and delivers its batch twice.
    fn step(&mut self, group: GroupId) -> CopyStep {
        let step = keyspace(self.store(group)).copy_step();
        if let CopyStep::Piece(to, batch, _) = &step {
            assert_eq!([(); 2].map(|()| self.send(*to, batch)), ["+OK\r\n"; 2]);
        }
        step
    }

    /// Freezes each old group, and runs its copy to the end.
    fn finish(&mut self) {
        let fence = batch(FENCE, &[&self.catalog.with_phase(Some(Phase::Frozen)).encode()]);
        for group in self.order.from.groups() {
            assert_eq!(self.send(group, &fence), "+OK\r\n");
            assert!((0..100_000).any(|_| self.step(group) == CopyStep::Done));
        }
    }

    /// The serialised keys of all groups of a class. Checks that each key is in the right group.
    fn contents(&mut self, class: &Class) -> BTreeSet<Vec<u8>> {
        let mut all = BTreeSet::new();
        for group in class.groups() {
            self.store(group).check();
            let state = &keyspace(self.store(group)).state;
            for key in state
                .table
                .used()
                .flat_map(|bucket| bucket.iter())
                .map(|it| it.key())
                .filter(|key| !is_hidden(key))
            {
                assert_eq!(class.group_of_slot(key_slot(key)), group);
                all.insert(carry::export(state, [key].into_iter()).unwrap());
            }
        }
        all.retain(|key| !key.is_empty());
        all
    }
}

fn random_write(prng: &mut Prng) -> String {
    let (tag, n, text) = (prng.below(3), prng.below(400), "v".repeat(20 << prng.below(5)));
    let [list, hash, zset, stream] = ["l", "h", "z", "x"].map(|kind| format!("a{{{tag}}}{kind}"));
    let any = [&list, &hash, &zset, &stream][prng.below(4) as usize];
    match prng.below(if n < 20 { 22 } else { 15 }) {
        0 | 1 => format!("RPUSH {list} {n} {text} {n}{text}"),
        2 => format!("LPUSH {list} {n}{text}"),
        3 => format!("{} {list} 2", ["LPOP", "RPOP"][n as usize % 2]),
        4 => format!("LSET {list} {n} {text}"),
        5 => format!("HSET {hash} {n} {text} f{n} {n}"),
        6 => format!("HSETEX {hash} PX {} FIELDS 2 {n} {text} f{n} {n}", 1 + prng.below(3000)),
        7 => format!("HDEL {hash} {n}"),
        8 | 9 => format!("ZADD {zset} {} {n}{text}", prng.below(99)),
        10 => format!("XADD {stream} MAXLEN 150 * f {text}"),
        11 => format!("SET a{n} {text} PX {}", 1 + prng.below(3000)),
        12 => format!("DEL a{n}"),
        13 => format!("JSON.SET a{n}j $ [{n}]"),
        14 => format!("XREADGROUP GROUP g c COUNT 2 STREAMS {stream} >"),
        15 => format!("XGROUP CREATE {stream} g 0 MKSTREAM"),
        16 => format!("SETRANGE a{tag}big {} {text}", n * 90_000),
        17 => format!("PEXPIRE {any} 2500"),
        18 => format!("COPY {any} a{{{tag}}}copy REPLACE"),
        19 => format!("ZREMRANGEBYRANK {zset} {n} {}", 4 * n),
        20 => format!("RENAME a{{{tag}}}copy a{{{tag}}}renamed"),
        _ => format!("LINSERT {list} BEFORE {text} {}", text.repeat(60)),
    }
}

#[test]
fn the_new_groups_get_every_key_as_it_was_last_written() {
    for (from, to) in [(1, 3), (3, 2), (2, 1)] {
        let (mut rig, prng) = (Rig::new(from, to), &mut Prng::from_seed(from.into()));
        (0..3000).for_each(|_| _ = rig.write(&random_write(prng)));
        rig.begin();
        for _ in 0..1000 {
            rig.now.0 += 2;
            (0..3).for_each(|_| _ = rig.write(&random_write(prng)));
            rig.step(GroupId(2 + prng.below(from.into()) as u32));
        }
        rig.finish();
        let [old, new] = [rig.order.from.clone(), rig.order.to.clone()].map(|class| rig.contents(&class));
        assert!(old == new && 200 < old.len(), "{} keys became {}", old.len(), new.len());
    }
}

#[test]
fn a_new_group_expires_nothing_and_answers_nothing_until_it_is_complete() {
    let (mut rig, [old, new]) = (Rig::new(1, 1), [2, 3].map(GroupId));
    rig.write(&format!("RPUSH a {}", "element ".repeat(2000)));
    rig.write("PEXPIRE a 10");
    rig.begin();
    while rig.step(old) != CopyStep::CaughtUp {}
    rig.write("PEXPIRE a 5000");
    tick(rig.store(new), Stamp(2000));
    assert!(ask(rig.store(new), "LLEN a").starts_with("-TRYAGAIN"));
    rig.finish();
    assert_eq!(["LLEN a", "PTTL a"].map(|line| ask(rig.store(new), line)), [":2000", ":4000"]);
    assert!(
        ["LLEN a", "DBSIZE", "FLUSHALL"]
            .iter()
            .all(|line| ask(rig.store(old), line).starts_with("-TRYAGAIN"))
    );
}

#[test]
fn fields_expire_in_the_new_group_and_not_in_the_frozen_one() {
    let (mut rig, [old, new]) = (Rig::new(1, 1), [2, 3].map(GroupId));
    let pairs: String = (0..300).map(|n| format!(" {n} v")).collect();
    rig.write(&format!("HSETEX a PX 10 FIELDS 300 {pairs}"));
    rig.begin();
    while rig.step(old) != CopyStep::CaughtUp {}
    rig.write("HPEXPIRE a 5000 FIELDS 1 7");
    tick(rig.store(new), Stamp(2000));
    rig.finish();
    assert_eq!(["HLEN a", "HPTTL a FIELDS 1 7"].map(|line| ask(rig.store(new), line)), [":1", "[:4000]"]);
    assert_eq!([old, new].map(|group| rig.store(group).next_deadline()), [None, Some(Stamp(1010))]);
}

#[test]
fn a_transaction_that_waits_when_its_group_freezes_gets_no_locks() {
    use quorate_resp::coordination::locks::{Locks, WHOLE, of_key};
    use quorate_resp::coordination::{Message, Part, PartKind, Status, Verb};
    let (mut rig, old) = (Rig::new(1, 1), GroupId(2));
    let send = |rig: &mut Rig, id: u8, verb, body: &[u8]| {
        rig.send(old, &Message { number: 1, body, ..Message::new(verb, [id; 18]) }.encode()).into_bytes()
    };
    let (groups, locks) = (&[2, 0, 0, 0], &Locks::new(vec![of_key(b"a", true)]).encode());
    let (commands, program) = Default::default();
    let part = Part {
        priority: 1000,
        timeout_ms: 200,
        kind: PartKind::Exclusive,
        groups,
        locks,
        commands,
        program,
        amount: 0,
    };
    rig.begin();
    [1, 2].into_iter().for_each(|id| _ = send(&mut rig, id, Verb::Enqueue, &part.encode()));
    // The node that sends the fence, which freezes the group, reserves the whole group first. So the fence
    // comes before transaction 2.
    send(&mut rig, 0, Verb::Resume, &batch(FENCE, &[&WHOLE.to_le_bytes()]));
    send(&mut rig, 1, Verb::Commit, &[]);
    rig.finish();
    send(&mut rig, 0, Verb::Release, &[]);
    assert_eq!(send(&mut rig, 2, Verb::Poll, &[]), Status::Stuck.reply(0, &[]));
    assert_eq!(send(&mut rig, 2, Verb::Commit, &[]), Status::Gone.reply(0, &[]));
}

#[test]
fn a_gap_a_second_stream_and_a_flush_are_noticed() {
    let (mut rig, [old, new]) = (Rig::new(1, 1), [2, 3].map(GroupId));
    (0..50).for_each(|n| _ = rig.write(&format!("SET a{n} {}", "v".repeat(1000))));
    let next = |rig: &mut Rig| loop {
        if let CopyStep::Piece(_, batch, _) = keyspace(rig.store(old)).copy_step() {
            return batch;
        }
    };
    rig.begin();
    let [first, second] = [(); 2].map(|()| next(&mut rig));
    assert_eq!(
        [&second, &first, &second].map(|piece| rig.send(new, piece)),
        ["+CONFLICT\r\n", "+OK\r\n", "+OK\r\n"]
    );
    rig.order.stream += 1;
    rig.begin();
    let other = next(&mut rig);
    assert!(rig.send(new, &other).contains("another node"));
    ask(rig.store(old), "FLUSHALL");
    assert!(matches!(rig.step(old), CopyStep::Failed(why) if why.contains("flushed")));
}

/// A group records the replies to `ONCE` commands, within a quota per user. A user's *horizon* is the newest
/// creation time of a client id whose record was evicted, and a client that old gets `EXPIRED`. Bob's horizon
/// must survive the merge, and must not affect Ann.
#[test]
fn each_user_keeps_its_records_and_its_horizon_in_a_merge() {
    let (mut rig, [first, second, new]) = (Rig::new(2, 1), [2, 3, 4].map(GroupId));
    let once = |user, client| {
        let name = Name { quota: 2048, ..name(client, 1) }.owned_by(Owner::of_user(user));
        wrap(name, 0, &batch_of(&["DEL a"]))
    };
    assert_eq!(rig.send(first, &once("ann", "1000-ann")), ":0\r\n");
    for client in ["1000-bob", "1001-bob"] {
        assert_eq!(rig.send(second, &once("bob", client)), ":0\r\n");
    }
    rig.begin();
    rig.finish();
    assert!(rig.send(new, &once("bob", "1000-bob")).starts_with("-EXPIRED"));
    assert_eq!(rig.send(new, &once("ann", "1000-ann")), ":0\r\n");
    rig.store(new).check();
}

#[test]
fn a_group_that_a_restore_fills_takes_only_pieces_that_the_command_has_signed_for_it() {
    let (key, mut rig) = (SigningKey::from_entropy([1; 32]), Rig::new(1, 1));
    let restore = Restore { sources: 1, key: key.public(), switch_signature: None };
    rig.catalog.sections.resize.as_mut().unwrap().restore = Some(restore);
    let (group, fence) = (rig.order.to.first_group, batch(FENCE, &[&rig.catalog.encode()]));
    assert_eq!(rig.send(group, &fence), "+OK\r\n");

    let header = [&1_u32.to_le_bytes()[..], &0_u64.to_le_bytes(), &1_u64.to_le_bytes()].concat();
    let last = batch(IMPORT, &[&header, &batch(super::END, &[])]);
    let other_key = SigningKey::from_entropy([2; 32]);
    for forged in
        [last.clone(), target::sign(group, &last, &other_key), target::sign(GroupId(9), &last, &key)]
    {
        assert!(rig.send(group, &forged).contains("not from the command"));
        assert!(rig.send(group, &target::probe()).starts_with('-'), "the group is not complete");
    }
    assert_eq!(rig.send(group, &target::sign(group, &last, &key)), "+OK\r\n");
    assert_eq!(rig.send(group, &target::probe()), "+OK\r\n");
}

/// The value after a queued `INCR` has run before a resize, and was submitted again after it.
fn queued_twice() -> String {
    use quorate_resp::deferred::{Condition, DeferredHeader};
    let (mut rig, [old, new]) = (Rig::new(1, 1), [2, 3].map(GroupId));
    let queued = |origin| {
        let header = DeferredHeader {
            queue: 7,
            sequence: 1,
            min_pending: 1,
            quota: 0,
            condition: Condition::Always,
            origin,
        };
        let mut batch = Vec::new();
        header.write(&mut batch, &batch_of(&["INCR a"]));
        batch
    };
    rig.send(old, &queued(None));
    rig.begin();
    rig.finish();
    rig.send(new, &queued(Some(old)));
    ask(rig.store(new), "GET a")
}

/// A *canary* is a deliberate bug that a test must detect. With this one, the `INCR` runs twice.
#[test]
fn a_queued_write_whose_result_was_lost_does_not_run_again() {
    assert_eq!(queued_twice(), "\"1\"");
    #[cfg(feature = "canaries")]
    {
        use quorate_core::base::canary::{self, Canary};
        assert_eq!(canary::with(Canary::ResizeForgetsResults, queued_twice), "\"2\"");
    }
}
