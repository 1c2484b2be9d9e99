//! Tests a front end with several groups, each a real store without a log: how commands are routed and
//! ordered, that a stalled group does not hold up the others, and what `CLUSTER` and `INFO` report. Replies
//! are shown as RESP with a space for each line end.

use super::*;
use crate::shared::routes::{GroupView, Routes};
use crate::{FrontEnds, Verification};
use quorate_catalog::{Catalog, Definition, Router};
use quorate_consensus::ProtocolKind;
use quorate_core::base::Body;
use quorate_core::base::{GroupId, Latest, NodeId, NodeSet, Origin, Prng, SharedCounter, Term, level};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::members::VoterSet;
use quorate_core::wire::{Entry, EntryKind};
use quorate_store::{HashKey, Replies, Store};
use std::collections::BTreeSet;

pub(super) fn entry_after(store: &Store, body: Body) -> Entry {
    let origin = Origin { node: NodeId(1), lane: 0, boot: 1 };
    Entry {
        term: Term(1),
        slot: store.applied().next(),
        kind: EntryKind::Batch,
        origin,
        sequence: store.last_sequence(origin) + 1,
        min_pending: 1,
        body,
        ..Entry::default()
    }
}

const NODES: NodeSet = NodeSet(0b1110);

/// A default class with `partitions` groups, followed by one group for each prefix.
pub(super) fn catalog(partitions: u32, prefixes: &[&str]) -> Catalog {
    let default = quorate_catalog::Class::new_default(ProtocolKind::Raft, partitions, NODES, level::NEWEST);
    let define = |prefix: &&str| Definition::new(*prefix, ProtocolKind::Raft, *prefix);
    Catalog::genesis(ClusterId([1; 16]), default, &prefixes.iter().map(define).collect::<Vec<_>>())
}

/// The routes of a catalog. They keep the groups of `earlier`.
pub(super) fn routes(catalog: Catalog, earlier: Option<&Routes>) -> Routes {
    let new = || GroupView {
        is_member: true,
        leader: SharedCounter::new(1),
        level: SharedCounter::new(level::NEWEST),
        loaded: SharedCounter::new(1),
        ..GroupView::default()
    };
    let view =
        |id| earlier.and_then(|routes| routes.groups.get(&id).cloned()).unwrap_or_else(|| Arc::new(new()));
    let groups = catalog.active().flat_map(|class| class.groups()).map(|id| (id, view(id))).collect();
    let front_ends = earlier.map_or_else(|| FrontEnds::new(1), |routes| routes.front_ends.clone());
    Routes { router: Router::new(Arc::new(catalog)), shards: 1, front_ends, groups }
}

/// The routes of a default group and the groups `a:` (2) and `b:` (3), after `change` has been applied to `a:`.
fn three(change: impl FnOnce(&mut GroupView)) -> Routes {
    let mut routes = routes(catalog(1, &["a:", "b:"]), None);
    change(Arc::make_mut(routes.groups.get_mut(&GroupId(2)).unwrap()));
    routes
}

/// A front end, and the stores of its groups.
pub(super) struct Node {
    pub front_end: FrontEnd,
    pub routes: Latest<Routes>,
    stores: BTreeMap<u32, Store>,
    /// The group that the front end's next requests are for.
    selected: u32,
    /// Batches that are not answered, with their groups.
    pub held: Vec<(u32, Demand)>,
    /// Groups that do not answer.
    pub stalled: BTreeSet<u32>,
    /// Groups that fail every request, each with its failure.
    pub failing: BTreeMap<u32, Failure>,
    /// The group of each batch so far.
    pub asked: Vec<u32>,
    /// The most batches that were unanswered at one time.
    pub held_max: usize,
}

impl Node {
    pub fn new(routes: Routes) -> Node {
        Node::with(Options::at("x"), view(), Latest::new(routes), 0)
    }
    /// A node with the default group (1) and the groups `a:` (2) and `b:` (3).
    pub fn three() -> Node {
        Node::new(three(|_| {}))
    }
    pub fn with(options: Options, view: View, routes: Latest<Routes>, shard: u8) -> Node {
        let front_end = FrontEnd::of(options, view);
        Node {
            front_end: FrontEnd {
                take: front_end.take.routing(routes.clone(), shard),
                prompt: false,
                ..front_end
            },
            routes,
            stores: BTreeMap::new(),
            selected: 1,
            held: Vec::new(),
            stalled: BTreeSet::new(),
            failing: BTreeMap::new(),
            asked: Vec::new(),
            held_max: 0,
        }
    }
    /// Gives the front end the routes of `catalog`, as the next version.
    pub fn publish(&mut self, catalog: Catalog) {
        let earlier = self.routes.latest();
        let catalog = Catalog { version: earlier.router.catalog().version + 1, ..catalog };
        self.routes.put(routes(catalog, Some(&earlier)));
        self.front_end.run();
    }
    pub fn view(&self, group: u32) -> Arc<GroupView> {
        self.routes.latest().groups[&GroupId(group)].clone()
    }
    /// Runs turns until no further batch is submitted.
    fn collect(&mut self) {
        // The first run finds the gathered writes, and the second submits them.
        self.front_end.run();
        self.front_end.linger();
        for request in std::mem::take(&mut self.front_end.waiting) {
            match request {
                Demand::Group(group) => self.selected = group.0,
                request => {
                    self.asked.push(self.selected);
                    self.held.push((self.selected, request));
                }
            }
        }
        self.held_max = self.held_max.max(self.held.len());
    }
    /// Answers batches until only those of stalled groups are left.
    pub fn settle(&mut self) {
        loop {
            self.collect();
            let ready: Vec<_> =
                self.held.extract_if(.., |(group, _)| !self.stalled.contains(group)).take(32).collect();
            if ready.is_empty() {
                return;
            }
            ready.into_iter().for_each(|(group, request)| self.execute(group, request));
        }
    }
    fn execute(&mut self, group: u32, request: Demand) {
        let store = self.stores.entry(group).or_insert_with(|| {
            let options =
                quorate_store::Options { group: GroupId(group), key: HashKey([7; 16]), bucket_bits: 4 };
            Store::new(options).starting_at(level::NEWEST, NODES)
        });
        let mut out = Replies::default();
        let answer = match (request, self.failing.get(&group).copied()) {
            (Demand::Write { sequence, .. }, Some(why)) => Answer::WriteFailed { sequence, why },
            (Demand::Read { id, .. } | Demand::ReadAs { id, .. }, Some(why)) => {
                Answer::ReadFailed { id, why }
            }
            (Demand::Write { sequence, body, .. }, None) => {
                store.apply(&entry_after(store, body), Some(&mut out));
                Answer::Write {
                    sequence,
                    replies: out.bytes.into(),
                    ends: out.ends,
                    made: Instant::ZERO,
                    voices: None,
                }
            }
            (Demand::Read { id, body } | Demand::ReadAs { id, body, .. }, None) => {
                store.read(&body, &mut out);
                Answer::Read { id, replies: out.bytes.into(), ends: out.ends }
            }
            (Demand::Group(_), _) => unreachable!("`collect` removes selectors"),
        };
        if let Some(view) = self.routes.latest().groups.get(&GroupId(group)) {
            view.keys.set(store.len() as u64);
        }
        self.front_end.answers.push(answer).unwrap();
    }
    fn send(&mut self, fd: Fd, commands: &str) {
        self.front_end.say(fd, format!("{}\r\n", commands.replace("; ", "\r\n")).as_bytes());
    }
    /// Sends commands that are separated by semicolons. Returns the replies so far, with a space for each line end.
    pub fn ask(&mut self, fd: Fd, commands: &str) -> String {
        self.send(fd, commands);
        self.replies(fd)
    }
    pub fn replies(&mut self, fd: Fd) -> String {
        self.settle();
        self.front_end.received(fd).replace("\r\n", " ").trim_end().to_string()
    }
    /// The number of keys in each group.
    pub fn sizes(&self) -> Vec<usize> {
        self.routes.latest().groups.keys().map(|id| self.stores.get(&id.0).map_or(0, Store::len)).collect()
    }
    fn held_groups(&self) -> Vec<u32> {
        self.held.iter().map(|(group, _)| *group).collect()
    }
}

#[test]
fn keys_go_to_the_longest_prefix_and_then_to_their_slot() {
    let mut node = Node::new(routes(catalog(2, &["a:", "a:b:"]), None));
    let fd = node.front_end.connect();
    // `bar` is in slot 5061 and `foo` in slot 12182.
    let replies =
        node.ask(fd, "SET bar 1; SET foo 2; SET {foo}x 2; SET a:1 3; SET a:b:1 4; GET foo; GET a:b:1");
    assert_eq!(replies, "+OK +OK +OK +OK +OK $1 2 $1 4");
    assert_eq!(node.sizes(), [1, 2, 1, 1]);
}

#[test]
fn writes_across_groups_are_refused_and_change_nothing() {
    let mut node = Node::three();
    let fd = node.front_end.connect();
    assert_eq!(node.ask(fd, "MSET a:1 b:1 a:2 x; COPY a:1 a:3 REPLACE"), "+OK :1", "only keys count");
    for command in
        ["MSET a:1 1 x 1", "MSETNX x 1 b:1 1", "DEL a:1 x", "UNLINK a:1 a:2 x", "RENAME a:1 x", "COPY a:1 x"]
    {
        assert!(node.ask(fd, command).starts_with("-CROSSSLOT "), "{command}");
    }
    assert_eq!(node.sizes(), [0, 3, 0]);
}

#[test]
fn a_transaction_runs_in_one_group_or_not_at_all() {
    let mut node = Node::three();
    let fd = node.front_end.connect();
    assert_eq!(
        node.ask(fd, "WATCH a:1; MULTI; PING; INCR a:2; MGET a:1 a:2; EXEC"),
        "+OK +OK +QUEUED +QUEUED +QUEUED *3 +PONG :1 *2 $-1 $1 1"
    );
    for commands in [
        "MULTI; INCR b:1; INCR x; EXEC",
        "WATCH x; MULTI; INCR b:1; EXEC",
        "MULTI; INCR x; DBSIZE; EXEC",
        "MULTI; INCR x; MGET x b:1; EXEC",
        "MULTI; SCAN 0; EXEC",
    ] {
        let replies = node.ask(fd, commands);
        assert!(replies.contains("-CROSSSLOT ") && replies.contains("-EXECABORT "), "{commands}: {replies}");
    }
    for watch in ["WATCH x b:1", "WATCH x; WATCH b:1"] {
        let replies = node.ask(fd, &format!("{watch}; MULTI; INCR x; EXEC"));
        assert!(replies.contains("-CROSSSLOT ") && replies.ends_with("*-1"), "{watch}: {replies}");
    }
    assert_eq!(node.sizes(), [0, 1, 0]);
    node.asked.clear();
    assert_eq!(node.ask(fd, "WATCH b:1; MULTI; EXEC; MULTI; EXEC"), "+OK +OK *0 +OK *0");
    assert_eq!(node.asked, [3, 1], "without keys it uses the watched group, or group 1");
}

#[test]
fn an_open_transaction_follows_new_routes() {
    let mut node = Node::new(routes(catalog(1, &[]), None));
    let [moved, split, watching] = [(); 3].map(|()| node.front_end.connect());
    node.ask(moved, "MULTI; INCR a:1");
    node.ask(split, "MULTI; INCR a:2; INCR x");
    node.ask(watching, "WATCH a:1; MULTI; INCR x");
    node.publish(catalog(1, &["a:"]));
    assert_eq!(node.ask(moved, "EXEC"), "*1 :1");
    assert!(node.ask(split, "EXEC").starts_with("-EXECABORT Transaction discarded because of: CROSSSLOT"));
    assert_eq!(node.ask(watching, "EXEC"), "*-1", "group 1 cannot see that a:1 has changed");
    assert_eq!(node.sizes(), [0, 1]);
}

#[test]
fn in_strict_order_no_command_overtakes_one_for_another_group() {
    for pair in [
        "SET a:1 1; SET b:1 1",
        "SET a:1 1; GET b:1",
        "GET a:1; SET b:1 1",
        "GET a:1; GET b:1",
        "GET a:1; DBSIZE",
    ] {
        let mut node = Node::three();
        let fd = node.front_end.connect();
        node.stalled.insert(2);
        assert_eq!((node.ask(fd, pair), &node.asked[..]), (String::new(), &[2][..]), "{pair}");
        node.stalled.clear();
        assert!(!node.replies(fd).is_empty() && node.asked.contains(&3), "{pair}");
    }
    let mut node = Node::three();
    let fd = node.front_end.connect();
    node.stalled.insert(2);
    node.ask(fd, "MGET a:1 b:1; SET b:1 1");
    assert_eq!(node.sizes(), [0, 0, 0], "a command waits for every part of an earlier one");
    node.stalled.clear();
    node.failing.insert(2, Failure::Indeterminate);
    assert!(node.ask(fd, "INCR a:1; INCR b:1").ends_with("send it again :2"), "an error is an answer");
}

#[test]
fn in_relaxed_order_groups_run_side_by_side_and_replies_stay_in_order() {
    let mut node = Node::three();
    let fd = node.front_end.connect();
    assert!(node.ask(fd, "CLIENT INFO").contains(" order=strict"));
    assert!(node.ask(fd, "CLIENT ORDER relaxed; CLIENT INFO").contains(" order=relaxed"));
    node.stalled.insert(2);
    assert_eq!(node.ask(fd, "GET a:1; GET b:1; INCR a:1; INCR b:1; MGET b:1 a:1; INCRBY b:1 5"), "");
    assert_eq!((node.sizes(), node.held_groups()), (vec![0, 0, 1], vec![2]));
    node.ask(fd, "CLIENT ORDER STRICT; SET b:2 1");
    assert_eq!(node.sizes(), [0, 0, 1], "strict order includes the commands sent before it");
    node.stalled.clear();
    assert_eq!(node.replies(fd), "$-1 $-1 :1 :1 *2 $1 1 $1 1 :6 +OK +OK");
    assert!(node.ask(fd, "CLIENT ORDER RELAXED; RESET; CLIENT INFO").contains(" order=strict"));
    assert!(node.ask(fd, "CLIENT ORDER SOME").starts_with("-ERR syntax error; use CLIENT ORDER"));
}

/// Each connection has its own keys, so its replies must be those of one store that runs its commands in order.
#[test]
fn random_pipelines_get_the_replies_of_a_single_store_in_any_schedule() {
    for seed in 0..30 {
        let mut random = Prng::from_seed(seed);
        let options = Options { batch_bytes_max: 100, turn_commands_max: 7, ..Options::at("x") };
        let mut node = Node::with(options, view(), Latest::new(routes(catalog(40, &["a:"]), None)), 0);
        let mut model = Node::new(routes(catalog(1, &[]), None));
        let fds = [(); 3].map(|()| (node.front_end.connect(), model.front_end.connect()).0);
        for _ in 0..60 {
            let fd = fds[random.below(3) as usize];
            let mut key = || format!("{}{}-{}", ["", "a:"][random.below(2) as usize], fd.0, random.below(50));
            let [a, b, c] = [(); 3].map(|()| key());
            let many: Vec<_> = (0..60).map(|_| key()).collect();
            let commands = match random.below(7) {
                0 => format!("GET {a}; GET {b}; INCR {a}; GET {c}; INCR {b}; GET {a}"),
                1 => format!("MGET {}; INCR {}", many.join(" "), many[0]),
                2 => format!("EXISTS {a} {b} {a} {c}; DEL {b}; TTL {c}"),
                3 => format!("CLIENT REPLY SKIP; MGET {a} {b}; PING"),
                4 => format!("CLIENT ORDER {}", if random.chance(3, 4) { "RELAXED" } else { "STRICT" }),
                5 => format!("GET {a}"),
                _ => format!("APPEND {a} 1; MULTI; INCR {b}; GET {b}; EXEC; HELLO {}", 2 + random.below(2)),
            };
            node.send(fd, &commands);
            model.send(fd, &commands);
            node.stalled = (1..=41).filter(|_| random.chance(1, 3)).collect();
            node.settle();
        }
        node.stalled.clear();
        fds.iter().for_each(|fd| assert_eq!(node.replies(*fd), model.replies(*fd), "seed {seed}"));
        assert!(
            node.front_end.take.groups().is_settled() && node.front_end.take.groups().pending_bytes() == 0
        );
    }
}

#[test]
fn a_stalled_group_leaves_the_node_wide_limits_to_the_others() {
    let options = Options { pending_bytes_max: 1 << 20, ..Options::at("x") };
    let mut node = Node::with(options, view(), Latest::new(three(|_| {})), 0);
    let [stuck, reader, other] = [(); 3].map(|()| node.front_end.connect());
    node.view(2).extent.longest_string.set(1 << 20);
    node.view(3).extent.longest_string.set(1 << 20);
    node.stalled.insert(2);
    let value = "v".repeat(10_000);
    (0..120).for_each(|_| drop(node.ask(stuck, &format!("SET a:1 {value}"))));
    assert!((200_000..=1 << 18).contains(&node.front_end.take.groups().pending_bytes()));
    let writers: Vec<_> = (0..30).map(|_| node.front_end.connect()).collect();
    let replies: Vec<_> = writers.iter().map(|fd| node.ask(*fd, &format!("SET a:1 {value}"))).collect();
    assert!(replies[0].is_empty() && replies[29].starts_with("-OVERLOADED"), "{replies:?}");
    assert!((400_000..=1 << 19).contains(&node.front_end.take.groups().pending_bytes()));
    let readers: Vec<_> = (0..4).map(|_| node.front_end.connect()).collect();
    readers.iter().for_each(|fd| drop(node.ask(*fd, &"GET a:1; ".repeat(30))));
    // Many times the node-wide limit passes through group 3, while the oldest batches, those of the stalled
    // group, stay unanswered.
    for _ in 0..300 {
        assert_eq!(node.ask(other, &format!("SET b:1 {value}")), "+OK");
        assert_eq!(node.ask(reader, "GET b:2"), "$-1");
    }
    node.stalled.clear();
    assert_eq!(node.replies(stuck).matches("+OK").count(), 120, "a pipeline is slowed down, not refused");
    assert_eq!(node.front_end.take.groups().pending_bytes(), 0);
}

/// Each row says whether the node is a member of the group, its number of shards, and the most write batches
/// (and as many read batches) that one front end may have in flight.
#[test]
fn the_batches_in_flight_stay_below_the_replicas_limit() {
    for (is_member, shards, limit) in [(true, 1, 240), (true, 4, 60), (false, 2, 14)] {
        let routes = Routes {
            shards,
            front_ends: crate::FrontEnds::new(shards),
            ..three(|view| view.is_member = is_member)
        };
        let options = Options { batch_bytes_max: 30, ..Options::at("x") };
        let mut node = Node::with(options, view(), Latest::new(routes), 0);
        let [writer, reader] = [(); 2].map(|()| node.front_end.connect());
        node.stalled.insert(2);
        for _ in 0..300 {
            node.ask(writer, "INCR a:1");
            node.ask(reader, "EXISTS a:2");
        }
        assert_eq!(node.held.len(), 2 * limit);
        node.stalled.clear();
        assert!(node.replies(writer).ends_with(":299 :300"));
        assert_eq!((node.replies(reader).matches(":0").count(), node.held_max), (300, 2 * limit));
    }
}

#[test]
fn scripts_are_still_sent_to_a_full_group() {
    let mut node = Node::new(three(|view| view.memory_max = 1000));
    let fd = node.front_end.connect();
    node.view(2).extent.memory.set(990);
    node.front_end.run();
    assert!(node.ask(fd, "EVAL return(7) 1 a:1").starts_with(":7"));
}

#[test]
fn only_the_group_that_is_below_the_minimum_level_is_loading() {
    let mut node = Node::new(three(|_| ()));
    let fd = node.front_end.connect();
    node.view(2).level.set(level::MINIMUM - 1);
    node.front_end.run();
    for (command, reply) in [("SET a:1 1", "-LOADING"), ("MGET b:1 a:1", "-LOADING"), ("SETNX b:1 1", ":1")] {
        assert!(node.ask(fd, command).starts_with(reply), "{command}");
    }
}

#[test]
fn loading_quota_and_verification_belong_to_a_group() {
    let first = VoterSet { epoch: 0, nodes: NODES, faulty: 0 };
    let verification = Verification { me: NodeId(1), first, fast_reads: false, within: Duration::ZERO };
    let mut node = Node::new(three(|view| (view.memory_max, view.verification) = (1000, Some(verification))));
    let fd = node.front_end.connect();
    node.view(2).extent.memory.set(990);
    node.view(1).loaded.set(0);
    node.front_end.run();
    for (command, reply) in
        [("GET x", "-LOADING"), ("MGET b:1 x", "-LOADING"), ("SET a:1 1", "-OOM"), ("SETNX b:1 1", ":1")]
    {
        assert!(node.ask(fd, command).starts_with(reply), "{command}");
    }
    node.stalled.extend([2, 3]);
    node.ask(fd, "MGET a:1 b:1");
    assert!(
        matches!(node.held[..], [(2, Demand::Write { .. }), (3, Demand::Read { .. })]),
        "{:?}",
        node.held
    );
}

#[test]
fn cluster_commands_show_each_partition_with_its_leader() {
    let mut node = Node::new(routes(catalog(3, &["a:"]), None));
    let fd = node.front_end.connect();
    [(1, 2), (2, 3), (3, 2), (4, 1)]
        .into_iter()
        .for_each(|(group, leader)| node.view(group).leader.set(leader));
    let slots = node.ask(fd, "CLUSTER SLOTS");
    // Node 1 leads no partition, and is shown as a replica of one master.
    for (range, port) in [("*4 :0 :5461", 7002), ("*3 :5462 :10922", 7003), ("*4 :10923 :16383", 7002)] {
        assert!(
            slots.starts_with("*3 ") && slots.contains(&format!("{range} *4 $8 10.0.0.1 :{port} ")),
            "{slots}"
        );
    }
    let nodes = node.ask(fd, "CLUSTER NODES");
    for line in [
        ":7002@0 master - 0 0 7 connected 0-5461 10923-16383\n",
        ":7003@0 master - 0 0 7 connected 5462-10922",
        ":7001@0 myself,slave ",
    ] {
        assert!(nodes.contains(line), "{nodes}");
    }
    assert_eq!(node.ask(fd, "CLUSTER SHARDS").matches(" master ").count(), 2);
    assert!(node.ask(fd, "CLUSTER INFO").contains("cluster_known_nodes:3 cluster_size:2 "));
    node.view(2).leader.set(0);
    let info = node.ask(fd, "CLUSTER INFO");
    assert!(info.contains("cluster_state:fail ") && info.contains("cluster_slots_fail:5461 "), "{info}");
}

#[test]
fn info_sums_the_groups() {
    let mut node = Node::three();
    let fd = node.front_end.connect();
    (1..=3).for_each(|group| node.view(group).extent.memory.set(100));
    node.ask(fd, "SET x 1; SET a:1 1; SET b:1 1");
    let info = node.ask(fd, "INFO");
    assert!(info.contains("used_memory:300 ") && info.contains("db0:keys=3,"), "{info}");
}

#[test]
fn shards_share_ids_the_connection_limit_and_the_end_of_a_drain() {
    let routes = Latest::new(Routes { shards: 2, front_ends: FrontEnds::new(2), ..three(|_| {}) });
    let (options, view) = (Options { connections_max: 2, ..Options::at("x") }, view());
    let [mut first, mut second] =
        [0, 1].map(|shard| Node::with(options.clone(), view.clone(), routes.clone(), shard));
    let (a, b, refused) = (first.front_end.connect(), second.front_end.connect(), first.front_end.connect());
    assert_eq!(first.replies(refused), "-ERR max number of clients reached");
    assert_eq!([first.ask(a, "CLIENT ID"), second.ask(b, "CLIENT ID")], [":1", ":2"]);
    let info = second.ask(b, "INFO");
    for line in [
        "connected_clients:2 ",
        "total_connections_received:3 ",
        "total_commands_processed:2 ",
        "rejected_connections:1 ",
    ] {
        assert!(info.contains(line), "{line} is missing in {info}");
    }
    let watches = [(&mut first, a), (&mut second, b)].map(|(node, fd)| {
        node.stalled.insert(1);
        node.ask(fd, "WATCH x");
        let [(1, Demand::Write { body, .. })] = &node.held[..] else { panic!("one batch") };
        body.bytes().clone()
    });
    assert_ne!(watches[0], watches[1], "the store must tell the two connections apart");
    assert_eq!(view.facts.connections.get(), 2);
    view.facts.drain.set(1);
    for (node, drained) in [(&mut first, 0), (&mut second, 1)] {
        node.stalled.clear();
        node.settle();
        assert_eq!(view.facts.drained.get(), drained);
    }
}
