//! The harness for the tests of commands across partitions: several front ends over real stores without a
//! log. Each front end has a *coordinator*, which runs such a command as a transaction with locks and
//! two-phase commit. The test decides when each batch runs.

mod aggregation;
mod commands;
mod faults;
mod limits;
mod listing;
mod outages;
mod search;

use super::group_tests::{catalog, routes};
use super::*;
use crate::exchange;
use quorate_core::base::{Body, GroupId, Latest, NodeId, NodeSet, Origin, Prng, Term, level};
use quorate_core::machine::Applier;
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::read;
use quorate_store::{HashKey, Keyspace, Replies, Store};
use std::borrow::BorrowMut;

const CLUSTER_PORT: u16 = 7;

/// A node and one of its connections.
type Client = (usize, Fd);

/// The front end of one node.
struct Member {
    front_end: FrontEnd,
    /// The group that the front end's next requests are for.
    selected: u32,
    /// How long the node has been paused in total. Its clock is behind by that much.
    paused_ms: u64,
    /// The submitted batches that have not run yet, each with its group.
    queue: Vec<(u32, Demand)>,
    transactions: Arc<crate::shared::transactions::Transactions>,
    _announced: Vec<Arc<()>>,
}

struct Cluster {
    members: Vec<Member>,
    /// Two replicas of each group. The second makes no replies.
    stores: Vec<[Store; 2]>,
    now_ms: u64,
    /// The nodes and groups between which no batch passes.
    stalled: Vec<(usize, u32)>,
    /// The nodes and groups between which writes run, but fail with an unknown outcome.
    lossy: Vec<(usize, u32)>,
    /// The node whose front end and clock stand still.
    paused: Option<usize>,
    /// The number of log entries in all groups.
    entries: usize,
}

/// Splits at spaces outside double quotes, and decodes backslash escapes.
fn encode(line: &str) -> Vec<u8> {
    let (mut argv, mut bytes, mut is_quoted) = (vec![Vec::new()], line.bytes(), false);
    while let Some(byte) = bytes.next() {
        let arg = argv.last_mut().unwrap();
        match byte {
            b'"' if is_quoted || arg.is_empty() => is_quoted = !is_quoted,
            b' ' if !is_quoted => argv.push(Vec::new()),
            b'\\' => arg.push(match bytes.next().unwrap() {
                b'x' => bytes
                    .by_ref()
                    .take(2)
                    .fold(0, |sum, digit| 16 * sum + char::from(digit).to_digit(16).unwrap() as u8),
                other => other,
            }),
            _ => arg.push(byte),
        }
    }
    let bulks = argv.iter().flat_map(|arg| [format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    format!("*{}\r\n", argv.len()).bytes().chain(bulks).collect()
}

fn pick<T: Copy>(prng: &mut Prng, choices: &[T]) -> T {
    choices[prng.below(choices.len() as u64) as usize]
}

impl Member {
    fn new(node: u8, partitions: u32, level: u64) -> Member {
        let routes = Latest::new(routes(catalog(partitions, &[]), None));
        routes.latest().groups.values().for_each(|view| view.level.set(level));
        let transactions = routes.latest().front_ends.transactions().clone();
        transactions.scatter.set(quorate_store::scatter).unwrap();
        let (dispatcher, collector) =
            exchange::connect(64, &routes, &[Arc::new(NoDoorbell) as Arc<dyn Doorbell>]).0.remove(0);
        let options = Options { cluster_port: Some(CLUSTER_PORT), ..Options::at("x") };
        let front_end = FrontEnd::of(options, View { node: NodeId(node), ..view() });
        let (take, reply) = (
            front_end.take.routing(routes, 0).dispatching(dispatcher),
            front_end.reply.collecting(collector),
        );
        let _announced = (1..=partitions).map(|group| transactions.announce(GroupId(group))).collect();
        Member {
            front_end: FrontEnd { take, reply, prompt: false, ..front_end },
            selected: 1,
            paused_ms: 0,
            queue: Vec::new(),
            transactions,
            _announced,
        }
    }
}

impl Cluster {
    /// With four partitions, the keys `b`, `c`, `d` and `a` are in groups 1 to 4.
    fn new(nodes: u8, partitions: u32) -> Cluster {
        Cluster::at_level(nodes, partitions, level::NEWEST)
    }

    fn at_level(nodes: u8, partitions: u32, level: u64) -> Cluster {
        let catalog = catalog(partitions, &[]);
        let store = |group| {
            let options =
                quorate_store::Options { group: GroupId(group), key: HashKey([7; 16]), bucket_bits: 4 };
            Store::new(options)
                .starting_at(level, NodeSet(0b1110))
                .of_class(&catalog, catalog.default_class())
        };
        let members = Vec::from_iter((1..=nodes).map(|node| Member::new(node, partitions, level)));
        let replicas = |group| {
            let (mut both, all) =
                ([group; 2].map(store), Vec::from_iter(members.iter().map(|it| it.transactions.clone())));
            let applier: &mut Applier<Keyspace> = both[0].borrow_mut();
            applier.machine_mut().notify_coordinators(Arc::new(move |id| {
                all.iter().for_each(|it| it.notify(id, GroupId(group)))
            }));
            both
        };
        Cluster {
            stores: (1..=partitions).map(replicas).collect(),
            members,
            paused: None,
            entries: 0,
            now_ms: 1,
            stalled: Vec::new(),
            lossy: Vec::new(),
        }
    }

    fn connect(&mut self, node: usize) -> Client {
        let fd = self.members[node].front_end.connect();
        self.members[node].front_end.driver.at(fd).is_fast = true;
        (node, fd)
    }

    fn apply(&mut self, (node, group): (usize, u32), body: Body, out: &mut Replies) {
        let ([store, silent], origin) =
            (&mut self.stores[group as usize - 1], Origin { node: NodeId(node as u8 + 1), lane: 0, boot: 1 });
        let (slot, sequence, stamp) =
            (store.applied().next(), store.last_sequence(origin) + 1, Stamp(self.now_ms));
        let entry = Entry {
            term: Term(1),
            slot,
            stamp,
            kind: EntryKind::Batch,
            origin,
            sequence,
            min_pending: 1,
            body,
            ..Entry::default()
        };
        store.apply(&entry, Some(out));
        silent.apply(&entry, None);
        self.entries += 1;
    }

    /// Runs a request, and returns its answer. `way` is the sending node and the group.
    fn execute(&mut self, way: (usize, u32), request: Demand) -> Answer {
        let mut out = Replies::default();
        match request {
            Demand::Write { sequence, body, .. } => {
                self.apply(way, body, &mut out);
                match self.lossy.contains(&way) {
                    true => Answer::WriteFailed { sequence, why: Failure::Indeterminate },
                    false => Answer::Write {
                        sequence,
                        replies: out.bytes.into(),
                        ends: out.ends,
                        made: Instant::ZERO,
                        voices: None,
                    },
                }
            }
            Demand::Read { id, body } | Demand::ReadAs { id, body, .. } => {
                self.stores[way.1 as usize - 1][0].read(&body, &mut out);
                Answer::Read { id, replies: out.bytes.into(), ends: out.ends }
            }
            Demand::Group(_) => unreachable!("`run_for` removes selectors"),
        }
    }

    /// In each millisecond, each group runs one batch of each node.
    fn run_for(&mut self, millis: u64) {
        for node in (0..self.members.len()).cycle().take(self.members.len() * millis as usize) {
            self.now_ms += u64::from(node == 0);
            let Member { front_end, selected, queue, paused_ms, .. } = &mut self.members[node];
            *paused_ms += u64::from(self.paused == Some(node));
            front_end.driver.now = Instant((self.now_ms - *paused_ms) * 1_000_000);
            if self.paused != Some(node) {
                front_end.run();
            }
            for request in front_end.waiting.drain(..) {
                match request {
                    Demand::Group(group) => *selected = group.0,
                    request => queue.push((*selected, request)),
                }
            }
            for group in 1..=self.stores.len() as u32 {
                let is_due = |(other, _): &mut (u32, Demand)| {
                    *other == group && !self.stalled.contains(&(node, group))
                };
                let Some((_, request)) = self.members[node].queue.extract_if(.., is_due).next() else {
                    continue;
                };
                for answer in [Answer::Group(GroupId(group)), self.execute((node, group), request)] {
                    self.members[node].front_end.answers.push(answer).unwrap();
                }
            }
        }
    }

    /// Sends commands that are separated by semicolons.
    fn send(&mut self, (node, fd): Client, commands: &str) {
        self.members[node].front_end.say(fd, &Vec::from_iter(commands.split("; ").flat_map(encode)));
    }

    /// Returns `count` replies, if they have arrived, with a space for each line end.
    fn poll(&mut self, (node, fd): Client, count: usize) -> Option<String> {
        let output = &mut self.members[node].front_end.driver.at(fd).output;
        let mut rest = &output[..];
        (0..count).try_for_each(|_| read::reply(&mut rest).map(drop))?;
        Some(String::from_utf8_lossy(&std::mem::take(output)).replace("\r\n", " ").trim_end().to_owned())
    }

    /// Runs the cluster until the client has `count` replies, and returns them.
    fn wait(&mut self, client: Client, count: usize) -> String {
        let next = |_| {
            self.run_for(1);
            self.poll(client, count)
        };
        (0..30_000).find_map(next).expect("the replies come")
    }

    fn ask(&mut self, client: Client, commands: &str) -> String {
        self.send(client, commands);
        self.wait(client, commands.split("; ").count())
    }

    /// Checks the stores' invariants, and that both replicas of each group are equal.
    fn check(&mut self) {
        for [store, silent] in &mut self.stores {
            store.check();
            assert_eq!(store.digest(), silent.digest());
        }
    }
}

/// A cluster with one partition and one with four, which must give the same replies.
struct Twins([(Cluster, Client); 2]);

impl Twins {
    fn new(version: u64) -> Twins {
        Twins([1, 4].map(|partitions| {
            let mut cluster = Cluster::new(1, partitions);
            let client = cluster.connect(0);
            cluster.ask(client, &format!("HELLO {version}"));
            (cluster, client)
        }))
    }

    /// Sends the commands to both clusters, asserts that the replies are equal, and returns them.
    fn ask(&mut self, commands: &str) -> String {
        let [one, four] = self.0.each_mut().map(|(cluster, client)| cluster.ask(*client, commands));
        assert!(one == four, "{commands:.600}\none:  {one:.900}\nfour: {four:.900}");
        one
    }
}
