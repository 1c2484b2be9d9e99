//! The test harness: one group on a simulated network, with disks and stores that finish at once.

use crate::bft::Quorum;
use crate::registry::{self, Recovery, Settings};
use crate::{
    Engine, Fetch, Fetched, Input, LogSpace, Outbox, Protocol, ProtocolExt, ProtocolKind, Startup, Target,
    pbft,
};
use quorate_core::base::{Body, Digest, GroupId, Instant, NodeId, NodeSet, Origin, Prng, Stamp};
use quorate_core::crypto::{Keyring, PublicKey};
use quorate_core::wire::members::{Member, Membership};
use quorate_core::wire::{Batch, Message, Record};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

const GROUP: GroupId = GroupId(7);
const CLOCK: Stamp = Stamp(1_000_000);
/// A node that is not a member, and submits batches as a client.
pub const CLIENT: NodeId = NodeId(70);

#[derive(Default)]
struct Node {
    /// `None` while the node is down.
    core: Option<Engine>,
    out: Outbox,
    disk: Vec<Record>,
    incarnation: u64,
    sequence: u64,
}

pub struct Group {
    protocol: ProtocolKind,
    settings: Settings,
    nodes: BTreeMap<u8, Node>,
    /// The pairs of nodes whose link is cut, in both directions.
    cuts: BTreeSet<(u8, u8)>,
    /// Arrival time, sender, receiver and message, in order of arrival.
    network: VecDeque<(Instant, u8, u8, Message)>,
    prng: Prng,
    now: Instant,
    /// The one-way delay of new messages.
    pub delay: Duration,
    /// Drops the messages, by sender and receiver, for which it returns true.
    pub drops: fn(u8, u8, &Message) -> bool,
    /// The percentage of messages that are dropped at random.
    pub loss: u64,
    /// Nodes that get no `Input::Links`.
    pub without_links: Vec<u8>,
    /// The number of messages sent.
    pub sent: usize,
    /// The number of reads that got an index.
    pub reads: usize,
}

impl Group {
    /// A group whose nodes are all down.
    pub fn stopped(protocol: ProtocolKind, ids: &[u8], leader_offset: Option<usize>, seed: u64) -> Group {
        let usual = registry::tests::settings();
        let settings = Settings {
            quorum: Quorum::most(ids.len()),
            clock_skew_max: Duration::from_secs(10),
            leader_offset,
            pbft: pbft::Settings { request_timeout: Duration::from_millis(400), ..usual.pbft },
            ..usual
        };
        Group {
            protocol,
            settings,
            nodes: ids.iter().map(|id| (*id, Node::default())).collect(),
            cuts: BTreeSet::new(),
            network: VecDeque::new(),
            prng: Prng::from_seed(seed),
            now: Instant::ZERO,
            delay: Duration::from_millis(1),
            drops: |_, _, _| false,
            loss: 0,
            without_links: Vec::new(),
            sent: 0,
            reads: 0,
        }
    }

    pub fn new(protocol: ProtocolKind, ids: &[u8], leader_offset: Option<usize>, seed: u64) -> Group {
        let mut group = Group::stopped(protocol, ids, leader_offset, seed);
        group.heal();
        group
    }

    /// A group that has committed a write and quiesced. Its first member leads.
    pub fn quiescent(protocol: ProtocolKind, ids: &[u8]) -> Group {
        let mut group = Group::new(protocol, ids, Some(0), 1);
        group.run(500);
        group.write(ids[0]);
        group.settles();
        assert_eq!(group.leaders(), [ids[0]]);
        group
    }

    pub fn core(&self, id: u8) -> &Engine {
        self.nodes[&id].core.as_ref().expect("it is up")
    }
    pub fn leaders(&self) -> Vec<u8> {
        self.up().into_iter().filter(|id| self.core(*id).is_leader()).collect()
    }
    pub fn term(&self, id: u8) -> u64 {
        self.core(id).standing().term
    }
    /// Whether every running replica is quiescent and no message is in flight.
    pub fn is_silent(&self) -> bool {
        self.network.is_empty() && self.up().into_iter().all(|id| self.core(id).is_quiescent())
    }
    pub fn describe(&self) -> String {
        let line = |id| {
            format!("\n{id}: quiescent {}, {:?}", self.core(id).is_quiescent(), self.core(id).standing())
        };
        self.up().into_iter().map(line).collect()
    }
    /// Runs for a long time, and expects silence then.
    #[track_caller]
    pub fn settles(&mut self) {
        self.run(30_000);
        assert!(self.is_silent(), "{}", self.describe());
    }

    /// Starts a node that is down.
    pub fn start(&mut self, id: u8) {
        if self.nodes[&id].core.is_some() {
            return;
        }
        let core = self.recover(id);
        let node = self.nodes.get_mut(&id).expect("a member");
        (node.core, node.out) = (Some(core), Outbox::default());
        self.report_links();
        for peer in self.linked(id).iter() {
            self.input(peer.0, Input::Lost { peer: NodeId(id) });
            self.input(id, Input::Lost { peer });
        }
    }
    pub fn crash(&mut self, id: u8) {
        self.crash_unnoticed(id);
        self.report_links();
    }
    /// Stops a node without reporting the lost links to its peers.
    pub fn crash_unnoticed(&mut self, id: u8) {
        self.nodes.get_mut(&id).expect("a member").core = None;
        self.network.retain(|(_, from, to, _)| *from != id && *to != id);
    }
    pub fn cut(&mut self, a: u8, b: u8) {
        self.cuts.extend([(a, b), (b, a)]);
        self.network.retain(|(_, from, to, _)| !self.cuts.contains(&(*from, *to)));
        self.report_links();
    }
    /// Restores the link between two nodes.
    pub fn join(&mut self, a: u8, b: u8) {
        if self.cuts.remove(&(a, b)) && self.cuts.remove(&(b, a)) {
            self.report_links();
            self.input(a, Input::Lost { peer: NodeId(b) });
            self.input(b, Input::Lost { peer: NodeId(a) });
        }
    }
    /// Starts all nodes and restores all links.
    pub fn heal(&mut self) {
        self.cuts.clone().into_iter().for_each(|(a, b)| self.join(a, b));
        self.members().iter().for_each(|id| self.start(id.0));
    }
    pub fn report_links(&mut self) {
        for id in self.up() {
            if !self.without_links.contains(&id) {
                self.input(id, Input::Links { linked: self.linked(id) });
            }
        }
    }
    pub fn set_log_space(&mut self, id: u8, log_space: LogSpace) {
        self.nodes
            .get_mut(&id)
            .and_then(|node| node.core.as_mut())
            .expect("it is up")
            .set_log_space(log_space);
        self.settle(id);
    }

    /// Calls a core outside of `step`.
    pub fn control(&mut self, id: u8, call: impl FnOnce(&mut Engine, Instant)) {
        call(self.nodes.get_mut(&id).and_then(|node| node.core.as_mut()).expect("it is up"), self.now);
        self.settle(id);
    }

    /// Submits one batch at a node, once.
    pub fn write(&mut self, id: u8) {
        self.input(id, Input::Wake);
        let node = self.nodes.get_mut(&id).expect("a member");
        let Some(core) = &node.core else { return };
        node.sequence += 1;
        let mut batch = batch(Origin { node: NodeId(id), lane: 0, boot: node.incarnation }, node.sequence);
        core.sign_batch(&mut batch);
        let (leader, is_byzantine) = (core.leader(), core.capabilities().is_byzantine());
        if is_byzantine && leader != Some(NodeId(id)) {
            self.input(id, Input::Request { from: NodeId(id), batch: batch.clone() });
        }
        if let Some(leader) = leader.filter(|leader| leader.0 == id || self.linked(id).contains(*leader)) {
            self.input(leader.0, Input::Propose { batch, clock: CLOCK });
        }
    }

    /// Runs for `millis` of simulated time.
    pub fn run(&mut self, millis: u64) {
        let end = self.now.after(Duration::from_millis(millis));
        loop {
            let timer = self.up().into_iter().filter_map(|id| Some((self.core(id).deadline()?, id))).min();
            let arrival = self.network.front().map(|(at, ..)| (*at, 0));
            let Some((at, id)) = timer.into_iter().chain(arrival).min().filter(|(at, _)| *at <= end) else {
                break;
            };
            self.now = self.now.max(at);
            if id != 0 {
                self.input(id, Input::Timeout);
            } else if let Some((_, from, to, message)) = self.network.pop_front() {
                self.input(to, Input::Receive { from: NodeId(from), message });
            }
        }
        self.now = end;
    }

    /// Runs one turn with one input. A node that is down ignores it.
    pub fn input(&mut self, id: u8, input: Input<Message>) {
        let node = self.nodes.get_mut(&id).expect("a member");
        let Some(core) = &mut node.core else { return };
        node.out.enter(GROUP);
        core.step(self.now, input, &mut node.out);
        self.settle(id);
    }

    /// Settles a core, puts its messages on the network, and answers its requests to the disk and the store
    /// at once.
    fn settle(&mut self, id: u8) {
        let (linked, members) = (self.linked(id), self.members());
        let Node { core: Some(core), out, disk, .. } = self.nodes.get_mut(&id).expect("a member") else {
            return;
        };
        core.settle(self.now, out);
        core.check();
        assert!(!core.is_quiescent() || core.deadline().is_none());
        assert_eq!(out.faults, []);
        for send in out.sends.drain(..) {
            let is_target = |to: &NodeId| to.0 != id && [Target::Others, Target::One(*to)].contains(&send.to);
            for to in members.iter().filter(is_target) {
                self.sent += 1;
                let is_dropped = self.prng.chance(self.loss, 100) || (self.drops)(id, to.0, &send.message);
                if linked.contains(to) && !is_dropped {
                    self.network.push_back((self.now.after(self.delay), id, to.0, send.message.clone()));
                }
            }
        }
        self.reads += out.reads.drain(..).count();
        out.refuse.clear();
        let mut inputs = Vec::new();
        if !out.records.is_empty() && !core.is_quiescent() {
            inputs.push(Input::Durable { ticket: out.last_ticket() });
        }
        disk.append(&mut out.records);
        inputs.extend(
            out.commits.drain(..).map(|commit| Input::Applied { slot: commit.entry.slot }).next_back(),
        );
        inputs.extend(
            out.digests.drain(..).map(|at| Input::Digested { slot: at.slot, digest: Digest::of(b"state") }),
        );
        inputs.extend(
            out.ships.drain(..).map(|ship| Input::Fetched { job: ship.job, found: read(disk, &ship.fetch) }),
        );
        if let Some(last) = inputs.pop() {
            inputs.into_iter().for_each(|input| core.step(self.now, input, out));
            self.input(id, last);
        }
    }

    fn recover(&mut self, id: u8) -> Engine {
        let (me, members) = (NodeId(id), self.members());
        let keys = Keyring::modelled(me, members).with_modelled(CLIENT);
        let key = |id| keys.listed(id).expect("it is listed");
        let member = |id| Member::modelled(id, key(id));
        let membership = Membership {
            faulty: self.settings.quorum.f() as u8,
            members: members.iter().map(member).collect(),
            clients: vec![quorate_core::wire::members::NativeClient {
                id: CLIENT,
                key: PublicKey([0; 32]),
                signing_key: key(CLIENT),
            }],
            ..Membership::default()
        };
        let node = self.nodes.get_mut(&id).expect("a member");
        (node.incarnation, node.sequence) = (node.incarnation + 1, 0);
        let mut recovery = Recovery::new(self.protocol, self.settings.clone());
        node.disk.iter().for_each(|record| recovery.record(record.clone()).expect("it wrote this log"));
        let seed = &mut || self.prng.next_u64();
        let startup = Startup {
            group: GROUP,
            boot: node.incarnation,
            now: self.now,
            ..Startup::first(me, membership, keys, seed)
        };
        recovery.finish(startup).expect("it wrote this log")
    }

    fn members(&self) -> NodeSet {
        self.nodes.keys().map(|id| NodeId(*id)).collect()
    }
    fn up(&self) -> Vec<u8> {
        self.nodes.iter().filter(|(_, node)| node.core.is_some()).map(|(id, _)| *id).collect()
    }
    fn linked(&self, id: u8) -> NodeSet {
        self.up()
            .into_iter()
            .filter(|peer| *peer != id && !self.cuts.contains(&(id, *peer)))
            .map(NodeId)
            .collect()
    }
}

fn batch(origin: Origin, sequence: u64) -> Batch {
    Batch {
        origin,
        sequence,
        min_pending: sequence,
        body: Body::new(vec![7; 100].into()),
        ..Batch::default()
    }
}

/// The first batch of [`CLIENT`].
pub fn client_batch() -> Batch {
    let mut batch = batch(Origin { node: CLIENT, lane: 0, boot: 1 }, 1);
    let keys = Keyring::modelled(CLIENT, NodeSet::default());
    batch.signature = keys.sign(&quorate_core::wire::pbft::signed_batch(GROUP, &batch));
    batch
}

/// The last entry that was written for each slot.
fn read(disk: &[Record], fetch: &Fetch) -> Fetched {
    let Fetch::Entries { from, count, .. } = *fetch else { return Fetched::Gone };
    let log: BTreeMap<_, _> = disk.iter().filter_map(registry::logged_entry).map(|e| (e.slot, e)).collect();
    let run = log.range(from..).zip(from.0..).take_while(|((slot, _), next)| slot.0 == *next);
    let entries: Vec<_> = run.take(count).map(|((_, entry), _)| (*entry).clone()).collect();
    if entries.is_empty() { Fetched::Gone } else { Fetched::Entries(entries) }
}
