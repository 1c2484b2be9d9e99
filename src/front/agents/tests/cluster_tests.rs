//! Tests the front ends of several nodes and shards on real stores: which blocked client gets an element,
//! what ends a wait, and changes of users. A *waiter* is a client in a blocking command. Replies are shown
//! with spaces for line ends, and without the lengths of strings.

use super::group_tests::entry_after;
use super::group_tests::{catalog, routes};
use super::pubsub_tests::read;
use super::*;
use crate::shared::routes::Routes;
use crate::shared::users::{UserSource, Users};
use crate::{FrontEnds, Source};
use quorate_core::base::{GroupId, Latest, NodeId, NodeSet, Prng, level};
use quorate_core::machine::Applier;
use quorate_core::wire::Entry;
use quorate_resp::waiting;
use quorate_store::Keyspace;
use quorate_store::{Replies, Store};
use std::borrow::BorrowMut;

/// Front ends 0 and 1 are the shards of node 1, and 2 and 3 those of node 2. Node 3, with 4 and 5, has no replica.
const FRONT_ENDS: usize = 6;
const REPLICAS: usize = 2;
/// Pairs of front ends: the one on which a client waits, and the one on which a later client asks.
const PLACES: [(usize, usize); 7] = [(0, 0), (1, 0), (2, 0), (4, 0), (0, 4), (4, 4), (5, 4)];
const CREATE: &str = "XGROUP CREATE q g $ MKSTREAM";
const CONSUME: &str = "XREADGROUP GROUP g c BLOCK 0 STREAMS q >";
const POP_SCRIPT: &str = "EVAL \"return redis.call('lpop',KEYS[1])\" 1 q";

/// The index of a front end, and a connection to it.
type Client = (usize, Fd);

/// Keys that begin with `q` are in group 2. In each round, the batches of lower front ends enter the log first.
struct Cluster {
    /// Each front end, with the group that its next requests are for.
    front_ends: Vec<(FrontEnd, GroupId)>,
    stores: BTreeMap<(usize, GroupId), Store>,
    /// A front end that does not run, as if its node had stopped.
    stopped: Option<usize>,
    /// The number of log entries so far.
    entries: usize,
    /// The users of node 1.
    users: Users,
    /// The entries that run, but whose outcome the front end does not learn.
    lost: std::ops::Range<usize>,
    now: Stamp,
}

fn events(store: &mut Store) -> &mut events::Events {
    BorrowMut::<Applier<Keyspace>>::borrow_mut(store).machine_mut().events()
}

impl Cluster {
    fn new() -> Cluster {
        let (mut front_ends, mut users) = (Vec::new(), None);
        for node in 0..FRONT_ENDS / 2 {
            let mut routes =
                Routes { shards: 2, front_ends: FrontEnds::new(2), ..routes(catalog(1, &["q"]), None) };
            routes.groups.values_mut().for_each(|group| Arc::make_mut(group).is_member = node < REPLICAS);
            routes.front_ends.hub().connect(&[], None);
            users.get_or_insert_with(|| routes.front_ends.users().clone());
            let routes = Latest::new(routes);
            for shard in 0..2 {
                let front_end =
                    FrontEnd::of(Options::at("x"), View { node: NodeId(node as u8 + 1), ..view() });
                let take = front_end.take.routing(routes.clone(), shard);
                front_ends.push((FrontEnd { take, prompt: false, ..front_end }, GROUP_ONE));
            }
        }
        let (stores, users) = (BTreeMap::new(), users.unwrap());
        Cluster { front_ends, stores, stopped: None, entries: 0, users, lost: 0..0, now: Stamp(1) }
    }

    /// Applies a request to the group's stores, forwards their events to the front ends, and returns the
    /// answer.
    fn execute(&mut self, group: GroupId, request: &Demand) -> Answer {
        let mut out = Replies::default();
        for node in 0..REPLICAS {
            let hub = self.front_ends[2 * node].0.take.hub();
            let store = self.stores.entry((node, group)).or_insert_with(|| {
                Store::new(quorate_store::Options {
                    group,
                    key: quorate_store::HashKey([7; 16]),
                    bucket_bits: 8,
                })
                .starting_at(level::NEWEST, NodeSet(0b1110))
            });
            events(store).listen(hub.wanted());
            match (request, (node == 0).then_some(&mut out)) {
                (Demand::Write { body, .. }, out) => {
                    _ = store.apply(&Entry { stamp: self.now, ..entry_after(store, body.clone()) }, out)
                }
                (Demand::Read { body, .. }, Some(out)) => store.read(body, out),
                _ => {}
            }
            let source = Source { group, slot: store.applied(), timestamp: Stamp(1), needs_relay: false };
            hub.forward(events(store), source, |_| false);
            events(store).clear();
        }
        let (replies, ends) = (out.bytes.into(), out.ends);
        self.entries += usize::from(matches!(request, Demand::Write { .. }));
        match *request {
            Demand::Write { sequence, .. } if self.lost.contains(&(self.entries - 1)) => {
                Answer::WriteFailed { sequence, why: Failure::Indeterminate }
            }
            Demand::Write { sequence, .. } => {
                Answer::Write { sequence, replies, ends, made: Instant::ZERO, voices: None }
            }
            Demand::Read { id, .. } => Answer::Read { id, replies, ends },
            _ => unreachable!("all reads are linearizable"),
        }
    }

    /// A round takes 5 ms.
    fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.now.0 += 5;
            for (index, (front_end, _)) in self.front_ends.iter_mut().enumerate() {
                front_end.driver.now = front_end.driver.now.after(Duration::from_millis(5));
                if self.stopped != Some(index) {
                    front_end.run();
                }
            }
            for index in 0..FRONT_ENDS {
                for request in std::mem::take(&mut self.front_ends[index].0.waiting) {
                    if let Demand::Group(group) = request {
                        self.front_ends[index].1 = group;
                    } else {
                        let answer = self.execute(self.front_ends[index].1, &request);
                        self.front_ends[index].0.answers.push(answer).unwrap();
                    }
                }
            }
        }
    }

    fn connect(&mut self, index: usize) -> Client {
        (index, self.front_ends[index].0.connect())
    }
    fn send(&mut self, (index, fd): Client, lines: &str) {
        self.front_ends[index].0.say(fd, format!("{}\r\n", lines.replace("; ", "\r\n")).as_bytes());
    }
    /// Sends `lines`, separated by `; `, on a new connection to front end `index`. Then runs for 150 ms,
    /// which is too short for the front ends' own timeouts.
    fn start(&mut self, index: usize, lines: &str) -> Client {
        let client = self.connect(index);
        self.send(client, lines);
        self.run(30);
        client
    }
    fn received(&mut self, (index, fd): Client) -> String {
        read(&mut self.front_ends[index].0, fd)
    }
    fn ask(&mut self, index: usize, lines: &str) -> String {
        let client = self.start(index, lines);
        self.received(client)
    }
    /// Whether any node still knows of a waiter.
    fn has_queues(&self) -> bool {
        self.front_ends.iter().any(|(front_end, _)| front_end.take.hub().has_queues())
    }
}

/// Each row has the waiter's command, and another client's pipeline that adds `token` and then tries to
/// remove it. The waiter must get `token`.
#[test]
fn a_waiting_client_goes_before_the_rest_of_the_pushers_pipeline() {
    const PUSH: &str = "EVAL \"redis.call('rpush','q','token')\" 1 qx";
    let scripts = format!("{PUSH}; EVAL \"return redis.call('lpop',KEYS[1])\" 1 q");
    for (waiting, pipeline) in [
        ("BLPOP q 0", "RPUSH q token; BLPOP q 0.01"),
        ("BRPOP qx q 0", "LPUSH q token; LPOP q"),
        ("BLMOVE q qx LEFT LEFT 0", "MULTI; RPUSH q token; EXEC; MULTI; LPOP q; EXEC"),
        ("BRPOPLPUSH q qx 0", "RPUSH qy token; RENAME qy q; DEL q other"),
        ("BLMPOP 0 1 q LEFT COUNT 2", "RPUSH qy token; LMOVE qy q LEFT LEFT; LMPOP 1 q LEFT"),
        ("BLPOP q 0", "ONCE 1-a 1 RPUSH q token; ONCE 1-a 2 LPOP q"),
        ("BLPOP q 0", "RPUSH q token next; LPOP q"),
        ("BLPOP q 0", &scripts),
        ("BZPOPMIN q 0", "ZADD q 1 token; BZPOPMAX q 0.01"),
        ("BZMPOP 0 1 q MAX", "ZADD qy 1 token; ZUNIONSTORE q 1 qy; ZPOPMIN q"),
        (&format!("{CREATE}; {CONSUME}"), "XADD q 1 f token; XREADGROUP GROUP g d STREAMS q >"),
    ] {
        for (first, second) in PLACES {
            let mut cluster = Cluster::new();
            let waiter = cluster.start(first, waiting);
            if (first, second) == (0, 4) && !pipeline.contains("0.01") {
                // Without a replica, a node learns of the waiter with an earlier command.
                assert_eq!(cluster.ask(4, "LPOP qz"), "$-1");
            }
            let replies = cluster.ask(second, &format!("{pipeline}; PING"));
            let context = format!("{waiting} at {first}, {pipeline} at {second}: {replies}");
            assert!(cluster.received(waiter).contains("token"), "{context}");
            assert!(replies.ends_with("+PONG") && !cluster.has_queues(), "{context}");
        }
    }
}

#[test]
fn clients_of_all_shards_and_nodes_are_served_in_the_order_in_which_they_blocked() {
    let mut cluster = Cluster::new();
    let waiters = [3, 2, 0, 1, 2, 0].map(|index| cluster.start(index, "BLPOP q 0"));
    cluster.start(0, "RPUSH q a");
    cluster.start(0, "RPUSH q b c d e");
    assert_eq!(
        waiters.map(|it| cluster.received(it)),
        ["*2 q a", "*2 q b", "*2 q c", "*2 q d", "*2 q e", ""]
    );
}

#[test]
fn pushes_reads_and_other_keys_share_one_entry_although_a_client_waits() {
    let mut cluster = Cluster::new();
    let (waiter, before) = (cluster.start(0, "BLPOP q 0"), cluster.entries);
    assert_eq!(
        cluster.ask(0, "RPUSH q a; RPUSH q b; RPUSH qx c; LPOP qx; GET qx; LINDEX q -1"),
        ":1 :2 :1 c $-1 b"
    );
    assert_eq!((cluster.received(waiter), cluster.entries - before), ("*2 q a".into(), 2));
}

/// A connection to the first front end, whose last pop has not waited.
fn after_a_prompt_pop(cluster: &mut Cluster, setup: &str) -> Client {
    let client = cluster.start(0, &format!("{setup}RPUSH q 0; BLPOP q 0"));
    assert!(cluster.received(client).ends_with(":1 *2 q 0"));
    client
}

#[test]
fn pipelined_pops_share_an_entry() {
    let pipeline =
        "BLPOP qx q 0; ZADD qz 1 m; BZPOPMIN qz 0; BLPOP qs 0; BRPOP q 0; INCR qn; BLMOVE q qx LEFT LEFT 1";
    for (setup, score) in [("", "1"), ("SELECT 0; HELLO 3; ", ",1")] {
        let mut cluster = Cluster::new();
        let client = after_a_prompt_pop(&mut cluster, setup);
        cluster.start(0, "RPUSH q a b c; SET qs text");
        let before = cluster.entries;
        cluster.send(client, &format!("{pipeline}; PING"));
        cluster.run(30);
        let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        let expected = format!("*2 q a :1 *3 qz m {score} {wrong} *2 q c :1 b +PONG");
        assert_eq!((cluster.received(client), cluster.entries - before), (expected, 1));
    }
}

#[test]
fn nothing_behind_a_pipelined_pop_runs_while_it_waits() {
    let mut cluster = Cluster::new();
    let client = after_a_prompt_pop(&mut cluster, "");
    cluster.send(client, "RPUSH q a; BLPOP q 0; INCR qn; BLPOP q 0; INCR qn; RPUSH q own; BLPOP q 0");
    cluster.run(30);
    assert_eq!(
        (cluster.received(client), cluster.ask(2, "GET qn; LLEN q")),
        (":1 *2 q a :1".into(), "1 :0".into())
    );
    cluster.start(2, "RPUSH q b");
    assert_eq!(cluster.received(client), "*2 q b :2 :1 *2 q own");
    assert!(!cluster.has_queues());
}

#[test]
fn pipelined_pops_give_way_to_a_waiting_client() {
    let mut cluster = Cluster::new();
    let (client, waiter) = (after_a_prompt_pop(&mut cluster, ""), cluster.start(2, "BLPOP qx 0"));
    cluster.send(client, "RPUSH q a b; BLPOP q 0; BLPOP q 0; RPUSH qx token; BLPOP qx 0.01");
    cluster.run(40);
    assert_eq!([client, waiter].map(|it| cluster.received(it)), [":2 *2 q a *2 q b :1 *-1", "*2 qx token"]);
}

#[test]
fn pipelined_pops_with_an_unknown_outcome_run_once() {
    for (losses, is_learned) in [(2, true), (1 << 30, false)] {
        let mut cluster = Cluster::new();
        let client = after_a_prompt_pop(&mut cluster, "");
        cluster.start(0, "RPUSH q a b c");
        cluster.lost = cluster.entries..cluster.entries + losses;
        cluster.send(client, "BLPOP q 0; INCR qn; BLPOP q 0; PING");
        cluster.run(2100);
        cluster.lost = 0..0;
        let replies = cluster.received(client);
        match is_learned {
            true => assert_eq!(replies, "*2 q a :1 *2 q b +PONG"),
            false => assert!(
                replies.matches("-INDETERMINATE").count() == 3 && replies.ends_with("+PONG"),
                "{replies}"
            ),
        }
        assert_eq!(cluster.ask(0, "GET qn; LRANGE q 0 -1"), "1 *1 c");
    }
}

#[test]
fn a_pipelined_pop_does_not_get_around_the_rules_of_its_user() {
    let mut cluster = Cluster::new();
    cluster.start(0, "RPUSH qx hidden; ACL SETUSER ann on >secret ~q +@all");
    let (front_end, group) = cluster.front_ends.remove(0);
    let store = cluster.stores.get_mut(&(0, GROUP_ONE)).unwrap();
    BorrowMut::<Applier<Keyspace>>::borrow_mut(store).machine_mut().publish_users(cluster.users.listener());
    let take = front_end.take.with_users(UserSource::Replica);
    cluster.front_ends.insert(0, (FrontEnd { take, ..front_end }, group));
    let client = cluster.start(0, "AUTH ann secret; RPUSH q 0 a b c; BLPOP q 0");
    assert_eq!(cluster.received(client), "+OK :4 *2 q 0");
    let before = cluster.entries;
    cluster.send(client, "BLPOP q 0; BLPOP q 0; BLPOP qx 0; BLPOP q 0");
    cluster.run(30);
    let replies = cluster.received(client);
    assert!(replies.starts_with("*2 q a *2 q b -NOPERM") && replies.ends_with("*2 q c"), "{replies}");
    assert_eq!(cluster.entries - before, 2);
}

#[test]
fn a_client_that_has_left_delays_nobody_and_a_stopped_node_only_once() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.ask(2, "BLPOP q 0.02"), "*-1");
    let (_, fd) = cluster.start(2, "BLPOP q 0");
    cluster.front_ends[2].0.driver.at(fd).ended = true;
    cluster.run(5);
    assert!(!cluster.has_queues());

    let [_, _, waiter] = [2, 2, 1].map(|index| cluster.start(index, "BLPOP q 0"));
    cluster.stopped = Some(2);
    cluster.start(0, "RPUSH q a");
    assert_eq!(cluster.received(waiter), "");
    cluster.run(80);
    assert_eq!(cluster.received(waiter), "*2 q a");
    assert_eq!(cluster.ask(0, "RPUSH q b; LPOP q"), ":1 b");
}

#[test]
fn clients_that_poll_do_not_starve_one_that_waits() {
    for poll in ["LPOP q", POP_SCRIPT, "LREM q 1 a", "MULTI; BLPOP q 0; EXEC"] {
        for (waiting, polling) in [(2, 1), (4, 1), (2, 4)] {
            let mut cluster = Cluster::new();
            let (waiter, pusher) = (cluster.start(waiting, "BLPOP q 0"), cluster.connect(0));
            let mut pollers = Vec::new();
            let is_served = (0..600).any(|round| {
                if round < 4 {
                    pollers.push(cluster.connect(polling));
                    cluster.send(pollers[round], &format!("{poll}; PING"));
                } else if round % 23 == 0 {
                    cluster.send(pusher, "RPUSH q a");
                }
                cluster.run(1);
                cluster.front_ends[polling].0.run();
                for poller in &pollers {
                    if cluster.received(*poller).ends_with("PONG") {
                        cluster.send(*poller, &format!("{poll}; PING"));
                    }
                }
                cluster.received(waiter) == "*2 q a"
            });
            assert!(is_served, "{poll} at {polling}, waiter at {waiting}");
        }
    }
}

#[test]
fn the_last_of_many_scripts_pushes_for_the_waiting_client() {
    for index in [0, 4] {
        let mut cluster = Cluster::new();
        let waiter = cluster.start(2, "BLPOP q 0");
        cluster.start(index, "LPOP qz");
        let idle = [POP_SCRIPT; 7].join("; ");
        cluster.start(index, &format!("{idle}; EVAL redis.call([[rpush]],KEYS[1],7) 1 q; {POP_SCRIPT}"));
        assert_eq!(cluster.received(waiter), "*2 q 7");
    }
}

#[test]
fn a_native_client_gives_way_to_the_clients_of_nodes() {
    let (mut cluster, view) = (Cluster::new(), view());
    view.facts.level.set(level::NEWEST);
    let front_end = FrontEnd::of(Options::at("x"), View { node: NodeId(65), ..view });
    let take = front_end.take.with_users(crate::UserSource::Remote);
    cluster.front_ends[5].0 = FrontEnd { take, prompt: false, ..front_end };
    for (pop, nil) in [("BLPOP k 0.01", "*-1"), ("LPOP k", "$-1")] {
        let waiter = cluster.start(0, "BLPOP k 0");
        assert_eq!(cluster.ask(5, &format!("RPUSH k a; {pop}")), format!(":1 {nil}"));
        assert_eq!(cluster.received(waiter), "*2 k a");
    }
}

/// A *loss* is an element that another client took while a waiter was queued for it.
#[test]
fn a_push_and_pop_within_one_script_or_transaction_is_not_counted_as_a_loss() {
    let mut cluster = Cluster::new();
    cluster.start(2, "BLPOP q 0");
    cluster.start(0, "MULTI; RPUSH q a; LPOP q; EXEC");
    cluster.start(0, "EVAL \"redis.call('rpush','q',1) redis.call('lpop','q')\" 1 q");
    assert_eq!(
        cluster.front_ends[0].0.take.hub().queues().losses(&[(waiting::hash(b"q"), waiting::LIST)]),
        0
    );
}

#[test]
fn without_a_replica_other_keys_share_one_entry_and_a_stopped_node_delays_only_once() {
    let mut cluster = Cluster::new();
    cluster.start(2, "BLPOP q 0");
    cluster.stopped = Some(2);
    let before = cluster.entries;
    assert_eq!(cluster.ask(4, "RPUSH qx a; LPOP qx; DEL qx"), ":1 a :0");
    assert_eq!(cluster.entries - before, 1);
    let client = cluster.start(4, "RPUSH q a; LPOP q");
    assert_eq!(cluster.received(client), ":1");
    cluster.run(80);
    assert_eq!(cluster.received(client), "a");
    assert_eq!(cluster.ask(4, "RPUSH q b; LPOP q"), ":1 b");
}

/// Each node periodically renews the registration of its waiters in the store. The waiter of the running node
/// must stay registered, and that of the stopped node must expire.
#[test]
fn a_store_lists_a_client_while_its_node_renews_it() {
    let mut cluster = Cluster::new();
    for (index, line) in [(0, "BLPOP q 0"), (2, "BLPOP qx 0")] {
        cluster.start(index, line);
    }
    cluster.stopped = Some(2);
    for _ in 0..4 {
        let clock = &mut cluster.front_ends[0].0.driver.now;
        *clock = clock.after(Duration::from_millis(waiting::RENEW_MS));
        cluster.now.0 += waiting::RENEW_MS;
        cluster.run(5);
    }
    assert_eq!(cluster.ask(0, "BLPOP qy 0.01; DBSIZE"), "*-1 :0");
    let (mut body, mut out) = (Vec::new(), Replies::default());
    quorate_resp::batch::write(&mut body, quorate_resp::Op::Peek, 0, [events::PEEK_AWAITED, b""].into_iter());
    cluster.stores.get_mut(&(0, GroupId(2))).unwrap().read(&body, &mut out);
    assert!(out.bytes.starts_with(b"$8"), "{:?}", out.bytes);
    assert_eq!(out.bytes[4..12], waiting::hash(b"q").to_le_bytes());
}

#[test]
fn a_consumer_sleeps_through_setid_until_the_next_entry() {
    for index in [0, 4] {
        let mut cluster = Cluster::new();
        cluster.start(2, &format!("XADD q 1 f old; {CREATE}"));
        let waiter = cluster.start(index, CONSUME);
        cluster.start(2, "XGROUP SETID q g 0");
        cluster.run(450);
        cluster.start(2, "XADD q 2 f new");
        let reply = cluster.received(waiter);
        assert_eq!((reply.contains("old"), reply.contains("new")), (true, true));
    }
}

#[test]
fn a_push_right_after_the_first_attempt_and_skipped_entries_are_not_missed() {
    let mut cluster = Cluster::new();
    let waiter = cluster.connect(0);
    cluster.send(waiter, "BZPOPMIN q 0; BZPOPMIN q 0");
    cluster.start(1, "ZADD q 1 a");
    cluster.front_ends[0].0.take.hub().report_gap();
    cluster.start(1, "ZADD q 2 b");
    assert_eq!(cluster.received(waiter), "*3 q a 1 *3 q b 2");
}

#[test]
fn busy_consumers_get_every_element_once_without_waiting_for_a_deadline() {
    let lines = ["BLPOP q 0", "BLPOP qx q 0.02", "BRPOP q qx 0", "BLMPOP 0.05 2 q qx LEFT COUNT 3"];
    for seed in 0..4 {
        let (mut cluster, mut prng, mut taken) = (Cluster::new(), Prng::from_seed(seed), Vec::new());
        let consumers = Vec::from_iter((0..18).map(|index| cluster.connect(index % (3 + seed as usize))));
        consumers.iter().for_each(|it| cluster.send(*it, lines[2]));
        let (pusher, mut pushed) = (cluster.connect(0), 0);
        for round in 0..180 {
            for _ in 0..if round < 150 && prng.below(3) == 0 { prng.below(12) } else { 0 } {
                cluster.send(pusher, &format!("RPUSH {} {pushed}", ["q", "qx"][prng.below(2) as usize]));
                pushed += 1;
            }
            cluster.run(1);
            for (index, consumer) in consumers.iter().enumerate() {
                let reply = cluster.received(*consumer);
                taken.extend(reply.split(' ').filter_map(|word| word.parse::<u32>().ok()));
                if !reply.is_empty() {
                    cluster.send(*consumer, lines[index % 4]);
                }
            }
        }
        taken.sort_unstable();
        assert_eq!(taken, Vec::from_iter(0..pushed), "seed {seed}");
    }
}

/// Each row has a preparing command (`PING` for none), the waiter's commands, the pipelines that other
/// clients then send (separated by `, `), and the beginning of the waiter's reply.
#[test]
fn a_wait_ends_as_in_redis() {
    for (before, waiting, changes, expected) in [
        ("PING", "BLPOP q 0", "ZADD q 1 a, SET qx a; RENAME qx q, DEL q; RPUSH q b", "*2 q b"),
        ("PING", "BZPOPMIN q 0", "MULTI; ZADD q 1 a; SET q a; EXEC, DEL q; ZADD q 1 b", "*3 q b 1"),
        ("PING", "BLPOP q 0", "MULTI; RPUSH q a; DEL q; EXEC, RPUSH q b", "*2 q b"),
        ("PING", "BLPOP q qx 0", "SET q a; RPUSH qx b", "-WRONGTYPE"),
        ("SET qx a", "BRPOPLPUSH q qx 0", "RPUSH q a", "-WRONGTYPE"),
        ("SET q a", "BLPOP q 0", "PING", "-WRONGTYPE"),
        ("PING", "XREAD BLOCK 0 STREAMS q $", "SET qx a; RENAME qx q, DEL q; XADD q 1 f v", "*1 *2 q"),
        (CREATE, CONSUME, "DEL q", "-NOGROUP"),
        (CREATE, CONSUME, "XGROUP DESTROY q g", "-NOGROUP"),
        (CREATE, CONSUME, "SET q a", "-WRONGTYPE"),
        (CREATE, CONSUME, "FLUSHALL", "-NOGROUP"),
        (CREATE, "XREADGROUP GROUP g c BLOCK 300 STREAMS q >", "FLUSHALL", "-NOGROUP"),
        ("PING", "CLIENT REPLY SKIP; BLPOP q 0; LLEN q", "RPUSH q a b", ":1"),
        ("PING", "CLIENT REPLY OFF; BLPOP q 0; CLIENT REPLY ON; LLEN q", "RPUSH q a b", "+OK :1"),
        ("PING", "BLPOP q -0.0001; BLPOP q 9.1e15", "RPUSH q a, RPUSH q b", "*2 q a *2 q b"),
        ("PING", "BLPOP q 1e-400; BZMPOP 1e-4940 1 q MIN", "RPUSH q a", "*-1 *-1"),
        ("PING", "BLPOP q -1e-400; BLPOP q 0e-9999", "RPUSH q a, RPUSH q b", "*2 q a *2 q b"),
        ("PING", "BLPOP q 1e-5000", "PING", "-ERR timeout is not a float or out of range"),
        ("PING", "XREAD BLOCK 9223372036854775807 STREAMS q $", "PING", "-ERR timeout is out of range"),
    ] {
        for index in [0, 4] {
            let mut cluster = Cluster::new();
            cluster.start(2, before);
            let waiter = cluster.start(index, waiting);
            changes.split(", ").for_each(|lines| _ = cluster.start(2, lines));
            cluster.run(if matches!(changes, "FLUSHALL" | "SET q a") { 200 } else { 0 });
            let reply = cluster.received(waiter);
            assert!(reply.starts_with(expected), "{waiting} at {index}, then {changes}: {reply}");
        }
    }
}

#[test]
fn a_client_that_fails_passes_its_turn_on() {
    let mut cluster = Cluster::new();
    let first = cluster.start(2, "SET qx a; BRPOPLPUSH q qx 0");
    let (second, third) = (cluster.start(0, "BRPOPLPUSH q qy 0"), cluster.start(1, "BLPOP qy 0"));
    cluster.start(0, "RPUSH q a");
    assert!(cluster.received(first).starts_with("+OK -WRONGTYPE"));
    assert_eq!([second, third].map(|it| cluster.received(it)), ["a", "*2 qy a"]);
}

#[test]
fn of_two_concurrent_changes_the_one_that_would_lock_everybody_out_is_refused() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.ask(0, "ACL SETUSER root on >secret +acl"), "+OK");
    let first = cluster.connect(0);
    cluster.send(first, "ACL SETUSER default off");
    assert!(
        cluster.ask(2, "ACL DELUSER root").starts_with("-ERR this change of user 'root' would leave nobody")
    );
    assert_eq!(cluster.received(first), "+OK");
}
