//! Tests the `store` agent, which applies committed entries, with several groups. It starts and stops groups
//! as the node's `Directory` lists them. The tests play the replica (`Decided`) and the snapshot manager,
//! which gets `Keep` messages and sends `Load` messages.

use super::intake::READS_MAX;
use super::permits::PERMITS_MAX;
use super::tests::{ORIGIN, command, entry};
use super::{Ports, StoreAgent};
use crate::groups::Directory;
use crate::identity::members;
use crate::sizes::Sizes;
use quorate_catalog::{Catalog, Class};
use quorate_core::base::ring::{Consumer, Producer, ring};
use quorate_core::base::{Body, GroupId, Instant, NodeId, Origin, Slot};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Answer, Decided, Keep, Load, Outgoing, PeerCounters};
use quorate_core::wire::members::client_position;
use quorate_core::wire::{self, Entry, forward};
use quorate_runtime::config::Layers;
use quorate_runtime::io::Agent;
use quorate_runtime::io::driver::NoDoorbell;
use quorate_runtime::meter::{Figures, Metered};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// The directory of node 1 of five, with one shard. Each class is a name, a protocol and a number of partitions. Its groups follow group
/// 1, and their members are nodes 1 to 4.
pub(crate) fn directory(classes: &[(&str, &str, u32)]) -> Directory {
    directory_with(classes, 6, "")
}

/// Like `directory`, with further sections of the configuration.
pub(crate) fn directory_with(classes: &[(&str, &str, u32)], bucket_bits: u32, sections: &str) -> Directory {
    let key = |seed| SigningKey::from_entropy([seed; 32]).public();
    let mut text = format!(
        "[node]\nid = 1\ndir = 'data'\n[group]\nverify = {}\n[cluster]\nid = '{}'\ninitial_level = 3\noperator = '{}'\n",
        classes.iter().any(|(_, protocol, _)| *protocol != "raft"),
        "07".repeat(16),
        key(99)
    );
    for id in 1..=5 {
        text += &format!(
            "[[cluster.members]]\nid = {id}\npeer = '127.0.0.1:7{id}00'\nclient = '127.0.0.1:7{id}01'\nkey = '{}'\nsigning_key = '{}'\n",
            format!("{id:02x}").repeat(32),
            key(id)
        );
    }
    for (name, protocol, partitions) in classes {
        text += &format!(
            "[[cluster.groups]]\nname = '{name}'\nprotocol = '{protocol}'\nprefix = '{name}:'\npartitions = {partitions}\nnodes = [1, 2, 3, 4]\n"
        );
    }
    text += sections;
    let config = Layers::from_text(&text, Path::new("/node.toml")).unwrap().resolve().unwrap();
    Directory::new(&config, &Sizes { bucket_bits, ..Sizes::NODE }, &members::first(&config))
}

/// The next version of the catalog, after `change`.
fn next_catalog(directory: &Directory, change: impl FnOnce(&mut Catalog)) -> Catalog {
    let mut catalog = Catalog::clone(&directory.latest().catalog);
    catalog.version += 1;
    change(&mut catalog);
    catalog
}

pub(crate) fn drop_class(directory: &Directory, name: &str) {
    directory.restore(next_catalog(directory, |catalog| catalog.classes.retain(|class| class.name != name)));
}

struct Shard {
    agent: StoreAgent,
    directory: Directory,
    peers: BTreeMap<NodeId, PeerCounters>,
    decided: Producer<Decided>,
    loads: (Producer<Load>, Selection),
    answers: (Consumer<Answer>, Selection),
    keeps: (Consumer<Keep>, Selection),
    outgoing: Consumer<Outgoing>,
    now: Instant,
}

impl Shard {
    fn new(classes: &[(&str, &str, u32)], keeps_capacity: usize) -> Shard {
        let directory = directory(classes);
        let ((decided, from_replica), (loads, from_manager)) = (ring(1 << 15), ring(64));
        let ((to_reply, answers), (to_manager, keeps), (out, outgoing)) =
            (ring(8), ring(keeps_capacity), ring(64));
        let ports = Ports {
            decided: from_replica,
            loads: from_manager,
            answers: to_reply,
            feedback: ring(1024).0,
            keeps: to_manager,
            manager_bell: Arc::new(NoDoorbell),
            outgoing: out,
        };
        let peers = (2..=5).map(|id| (NodeId(id), PeerCounters::default())).collect();
        let agent = StoreAgent::new(directory.clone(), 0, Vec::new(), ORIGIN, ports, &peers);
        let at = Selection::default();
        let (loads, answers, keeps) = ((loads, at), (answers, at), (keeps, at));
        Shard { agent, directory, peers, decided, loads, answers, keeps, outgoing, now: Instant::ZERO }
    }
    fn commit(&mut self, group: u32, entry: Entry) {
        let commit = Decided::Commit { group: GroupId(group), entry, at: self.now, is_answered: false };
        self.decided.push(commit).unwrap();
    }
    fn write(&mut self, group: u32, slot: u64, line: &str) {
        self.commit(group, entry(slot, ORIGIN, slot, line));
    }
    /// Submits `GET n` as read `id`, which must wait until `slot` is applied.
    fn read(&mut self, group: u32, id: u64, slot: u64) {
        let (group, slot, body) = (GroupId(group), Slot(slot), command("GET n").into());
        self.decided.push(Decided::Read { group, id, slot, allows_stale: false, body }).unwrap();
    }
    /// Runs turns until there is nothing left to do now. Returns each answer as its group and a short text.
    fn settle(&mut self) -> Vec<(u32, String)> {
        let mut answers = Vec::new();
        loop {
            let (done, before) = (self.agent.turn(self.now), answers.len());
            while let Some((group, answer)) = self.answers.1.pop(&mut self.answers.0) {
                let text = match answer {
                    Answer::Write { replies, .. } | Answer::Read { replies, .. } => {
                        String::from_utf8_lossy(&replies).trim_end().replace("\r\n", " ")
                    }
                    Answer::WriteFailed { why, .. } | Answer::ReadFailed { why, .. } => format!("{why:?}"),
                    other => format!("{other:?}"),
                };
                answers.push((group.0, text));
            }
            if done == 0 && before == answers.len() {
                return answers;
            }
        }
    }
    /// Advances through the agent's deadlines until it has none.
    fn rest(&mut self) {
        self.settle();
        while let Some(at) = self.agent.next_turn() {
            self.now = self.now.max(at);
            self.settle();
        }
    }
    /// Takes the messages that the agent has sent to the snapshot manager.
    fn kept(&mut self) -> Vec<(GroupId, Keep)> {
        std::iter::from_fn(|| self.keeps.1.pop(&mut self.keeps.0)).collect()
    }
    /// The destination, group and body length of each reply to another node.
    fn sent(&mut self) -> Vec<(u8, u32, usize)> {
        self.settle();
        let one = |outgoing: Outgoing| match outgoing.message {
            wire::Message::Forward(forward::Message::Replied(reply)) => {
                (outgoing.to.0, outgoing.group.0, reply.body.len())
            }
            other => panic!("only replies are sent: {other:?}"),
        };
        std::iter::from_fn(|| self.outgoing.pop()).map(one).collect()
    }
    fn metrics(&self) -> String {
        let mut figures = Figures::new(&[]);
        self.agent.report(&mut figures);
        figures.to_prometheus()
    }
}

fn answers(expected: &[(u32, &str)]) -> Vec<(u32, String)> {
    expected.iter().map(|(group, text)| (*group, text.to_string())).collect()
}

/// A replica is *fenced* while it is being repaired.
#[test]
fn a_fenced_replica_applies_entries_but_gives_nobody_a_reply() {
    for protocol in ["raft", "pbft"] {
        let mut shard = Shard::new(&[("a", protocol, 1)], 64);
        let fence = shard.directory.latest().all[&GroupId(2)].status.repairing.clone();
        let outsider = Origin { node: wire::members::client_position(NodeId(5)), ..ORIGIN };
        let again = || Decided::Again { group: GroupId(2), origin: outsider, sequence: 1 };
        fence.set(1);
        shard.write(2, 1, "INCR n");
        shard.read(2, 1, 1);
        shard.commit(2, entry(2, outsider, 1, "INCR n"));
        shard.decided.push(again()).unwrap();
        assert_eq!(shard.settle(), answers(&[(2, "Indeterminate"), (2, "Repairing")]));
        assert_eq!(shard.sent(), []);
        fence.set(0);
        shard.read(2, 2, 2);
        shard.decided.push(again()).unwrap();
        assert_eq!(shard.settle(), answers(&[(2, "$1 2")]));
        assert_eq!(shard.sent().len(), 1);
    }
}

#[test]
fn a_gap_stalls_only_its_own_group_until_a_snapshot_fills_it() {
    let mut shard = Shard::new(&[("a", "raft", 2)], 64);
    shard.write(2, 4, "INCR n");
    shard.read(2, 1, 4);
    shard.write(3, 1, "INCR n");
    shard.read(1, 1, 0);
    let mut early = shard.settle();
    early.sort();
    assert_eq!(early, answers(&[(1, "$-1"), (3, ":1")]));

    let group = shard.directory.latest().all[&GroupId(2)].clone();
    let mut source = group.empty_store();
    (1..=3).for_each(|slot| _ = source.apply(&entry(slot, ORIGIN, slot, "INCR n"), None));
    let begin = Load::Begin(source.begin_snapshot());
    while !source.snapshot_step(usize::MAX) {}
    let chunks = std::iter::from_fn(|| source.snapshot_chunk()).map(Load::Chunk);
    for load in [begin].into_iter().chain(chunks).chain([Load::End]) {
        shard.loads.1.push(&mut shard.loads.0, group.id, load).unwrap();
    }
    assert_eq!(shard.settle(), answers(&[(2, "Superseded { sequence: 3 }"), (2, ":4"), (2, "$1 4")]));
    assert_eq!(group.store.applied.get(), 4);
}

#[test]
fn a_quiet_group_overtakes_a_busy_one_and_waiting_reads_are_bounded() {
    let mut shard = Shard::new(&[("a", "raft", 2)], 64);
    (1..=900).for_each(|slot| shard.write(2, slot, "INCR n"));
    shard.write(3, 1, "INCR n");
    let position = shard.settle().iter().position(|(group, _)| *group == 3);
    assert!(position.is_some_and(|position| position < 300), "{position:?}");
    (0..=READS_MAX as u64).for_each(|id| shard.read(3, id, 2));
    assert_eq!(shard.settle(), answers(&[(3, "Behind")]));
}

#[test]
fn groups_start_and_stop_with_the_catalog() {
    let mut shard = Shard::new(&[], 64);
    shard.write(1, 1, "INCR n");
    assert_eq!(shard.settle(), answers(&[(1, ":1")]));
    shard.directory.restore(next_catalog(&shard.directory, |catalog| {
        let (name, prefix, first_group) = ("a".into(), "a:".into(), catalog.next_group);
        catalog.classes.push(Class { name, prefix, first_group, ..catalog.default_class().clone() });
        catalog.next_group.0 += 1;
    }));
    let pairs: String = (0..10_000).map(|key| format!(" a:{key} v")).collect();
    shard.write(2, 1, &format!("MSET{pairs}"));
    shard.read(2, 1, 2);
    shard.write(2, 3, "INCR n");
    shard.read(2, 2, 3);
    assert_eq!(shard.settle(), answers(&[(2, "+OK")]));

    drop_class(&shard.directory, "a");
    (0..3).for_each(|_| _ = shard.agent.turn(shard.now));
    assert_eq!(shard.agent.dropped.len(), 1, "a large state is freed in steps");
    shard.write(1, 2, "INCR n");
    shard.read(2, 3, 3);
    let refused = [(2, "NoGroup"), (2, "Indeterminate"), (2, "NoGroup"), (1, ":2"), (2, "NoGroup")];
    assert_eq!(shard.settle(), answers(&refused));
    assert!(shard.agent.dropped.is_empty());
    let memory = shard.directory.latest().first().store.memory.get();
    assert!(shard.metrics().contains(&format!("quorate_shard_store_memory_bytes{{shard=\"0\"}} {memory}\n")));
}

#[test]
fn the_catalog_of_group_one_reaches_the_directory_and_a_rejection_is_reported_once() {
    for is_valid in [true, false] {
        let mut shard = Shard::new(&[], 64);
        let catalog: Catalog = next_catalog(&shard.directory, |catalog| {
            catalog.signature = (!is_valid).then_some(quorate_core::crypto::Signature([0; 64]).into());
        });
        // The internal command that sets the catalog.
        let mut body = quorate_resp::batch::encode(quorate_resp::Op::Get, &[&catalog.encode()]);
        body[0] = 241;
        shard.commit(1, Entry { body: Body::new(body.into()), ..entry(1, ORIGIN, 1, "GET k") });
        assert_eq!(shard.settle(), answers(&[(1, "+OK")]));
        shard.write(1, 2, "INCR n");
        shard.settle();
        assert_eq!(shard.directory.latest().catalog.version, u64::from(is_valid));
        assert_eq!(shard.agent.take_warnings().len(), usize::from(!is_valid));
    }
}

#[test]
fn a_write_does_not_wait_for_the_digests_of_other_groups() {
    let mut shard = Shard::new(&[("a", "raft", 200)], 512);
    (2..=201).for_each(|group| shard.write(group, 1, "INCR n"));
    shard.settle();
    shard.now = shard.agent.next_turn().unwrap();
    shard.settle();
    shard.now = shard.now.after(std::time::Duration::from_secs(1));
    (0..4).for_each(|_| _ = shard.agent.turn(shard.now));
    shard.write(2, 2, "INCR n");
    shard.agent.turn(shard.now);
    assert!(matches!(shard.answers.1.pop(&mut shard.answers.0), Some((GroupId(2), Answer::Write { .. }))));
    let groups = shard.directory.latest();
    let digested = || groups.all.values().filter(|group| group.store.digest_slot.get() == 1).count();
    assert!(digested() < 100);
    shard.settle();
    assert_eq!(digested(), 200);
}

#[test]
fn idle_groups_digest_one_by_one_and_then_need_no_turn() {
    let mut shard = Shard::new(&[("a", "raft", 200)], 512);
    (2..=201).for_each(|group| shard.write(group, 1, "INCR n"));
    shard.settle();
    let groups = shard.directory.latest();
    let digested = || groups.all.values().filter(|group| group.store.digest_slot.get() == 1).count();
    shard.now = shard.agent.next_turn().unwrap();
    shard.settle();
    assert_eq!(digested(), 1);
    shard.rest();
    let kept = shard.kept();
    assert_eq!((digested(), kept.len()), (200, 200));
    assert!(kept.iter().all(|(_, keep)| matches!(keep, Keep::Report(_))), "each is compared once");
    let metrics = shard.metrics();
    assert_eq!(metrics.matches("quorate_store_applied_slot{").count(), 32);
    assert!(metrics.contains("quorate_shard_store_entries_total{shard=\"0\"} 200\n"));
}

#[test]
fn an_idle_group_takes_a_snapshot_only_if_its_log_is_long_and_its_state_small() {
    let mut shard = Shard::new(&[("a", "raft", 1), ("b", "raft", 1), ("c", "raft", 1), ("d", "pbft", 1)], 64);
    let value = "v".repeat(100 << 10);
    for slot in 1..=30 {
        shard.write(2, slot, &format!("SET k {value}"));
        shard.write(3, slot, &format!("SET k{slot} {value}"));
        shard.write(4, slot, "SET k v");
        shard.write(5, slot, &format!("SET k {value}"));
    }
    shard.settle();
    assert!(shard.kept().is_empty());
    shard.rest();
    let ended: Vec<u32> =
        shard.kept().iter().filter(|(_, keep)| *keep == Keep::End).map(|(group, _)| group.0).collect();
    assert_eq!(ended, [2]);
}

#[test]
fn few_snapshots_are_written_at_once_and_a_checkpoint_does_not_queue_behind_scheduled_ones() {
    let mut shard = Shard::new(&[("a", "raft", 40), ("b", "pbft", 10)], 4);
    (2..=51).for_each(|group| shard.write(group, 1, "INCR n"));
    shard.settle();
    for group in 2..=41 {
        shard.loads.1.push(&mut shard.loads.0, GroupId(group), Load::Wanted).unwrap();
        shard.settle();
    }
    for group in 42..=51 {
        shard.decided.push(Decided::Digest { group: GroupId(group), slot: Slot(1), keep: true }).unwrap();
        shard.write(group, 2, "INCR n");
    }
    assert_eq!(shard.settle().len(), 10, "entries are applied while a checkpoint waits");
    let (mut open, mut ended) = (BTreeSet::new(), Vec::new());
    while ended.len() < 50 {
        for (group, keep) in shard.kept() {
            match keep {
                Keep::Begin(id) => assert!((id.group, id.slot) == (group, Slot(1)) && open.insert(group)),
                Keep::End => ended.extend(open.take(&group)),
                _ => assert!(open.contains(&group)),
            }
            assert!(open.len() <= 2 * PERMITS_MAX);
        }
        shard.now = shard.agent.next_turn().unwrap();
        shard.settle();
    }
    assert!(ended[..20].iter().any(|group| 42 <= group.0), "{ended:?}");
}

#[test]
fn a_node_that_is_not_a_member_gets_the_leaders_reply_and_anyones_after_a_retry() {
    let mut shard = Shard::new(&[("a", "raft", 1)], 64);
    let (group, origin) = (GroupId(2), Origin { node: client_position(NodeId(5)), ..ORIGIN });
    let leader = shard.directory.latest().all[&group].status.leader.clone();
    leader.set(1);
    shard.commit(2, entry(1, origin, 1, &format!("SET k {}", "v".repeat(100_000))));
    shard.commit(2, entry(2, origin, 2, "GET k"));
    shard.commit(2, entry(3, Origin { node: NodeId(2), ..ORIGIN }, 1, "GET k"));
    assert_eq!(shard.sent(), [(5, 2, 5), (5, 2, 100_011)]);
    leader.set(2);
    shard.commit(2, entry(4, origin, 3, "GET k"));
    assert_eq!(shard.sent(), []);
    shard.decided.push(Decided::Again { group, origin, sequence: 3 }).unwrap();
    assert_eq!(shard.sent(), [(5, 2, 100_011)]);
}

/// In a *verified* group, each replica sends the digest of its reply to the node that submitted the batch.
#[test]
fn digests_go_to_members_of_a_verified_group_and_again_after_a_loss_until_nobody_waits() {
    let mut shard = Shard::new(&[("a", "raft", 1), ("b", "pbft", 1)], 64);
    let member = Origin { node: NodeId(2), ..ORIGIN };
    (1..=3).for_each(|group| shard.commit(group, entry(1, member, 1, "INCR n")));
    assert_eq!(shard.sent(), [(2, 3, 0)]);
    shard.peers[&member.node].lost.add(1);
    assert_eq!(shard.sent(), [(2, 3, 0)]);
    shard.rest();
    shard.peers[&member.node].lost.add(1);
    assert_eq!(shard.sent(), []);
}

#[test]
fn a_group_that_is_only_read_hashes_each_bucket_again_in_64_intervals() {
    let mut shard = Shard::new(&[("a", "raft", 1)], 512);
    shard.write(2, 1, "INCR n");
    shard.rest();
    shard.kept();
    for id in 0..64 {
        shard.now = shard.now.after(shard.directory.config().store.compare_interval);
        shard.read(2, id, 1);
        shard.rest();
    }
    assert!(matches!(shard.kept()[..], [(GroupId(2), Keep::Report(_))]));
}
