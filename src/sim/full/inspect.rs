//! Access to the inside of a running node: its cores and stores, and batches that bypass the client port.

use super::world::World;
use super::{bank, counters, eventual};
use quorate_catalog::shard_of;
use quorate_consensus::Engine;
use quorate_core::base::{GroupId, NodeId, ReadMode};
use quorate_core::wire::hop::Failure;
use quorate_front::shared::caller::Replies;
use quorate_replica::apply::StoreAgent;
use quorate_replica::groups::Group;
use quorate_replica::replica::{ReplicaAgent, Shard};
use quorate_resp::{Op, batch};
use quorate_store::Store;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// The workload that waits for the replies to a batch.
pub(super) enum Waiter {
    Bank(bank::Call),
    Counter(counters::Call),
    Eventual(eventual::Call),
    /// With the number of a large value.
    Large(usize),
    /// A scripted scenario, which finds the replies in [`Calls::last`].
    Scenario,
    Nobody,
}

type Answered = (Waiter, Result<Replies, Failure>);

/// The batches that were submitted with [`World::submit`].
pub(super) struct Calls {
    answered: (Sender<Answered>, Receiver<Answered>),
    pub last: Option<Result<Vec<String>, Failure>>,
}

impl Default for Calls {
    fn default() -> Calls {
        Calls { answered: channel(), last: None }
    }
}

pub(super) fn id(node: usize) -> NodeId {
    NodeId(node as u8 + 1)
}

pub(super) fn index(node: NodeId) -> usize {
    usize::from(node.0) - 1
}

/// Encodes commands whose arguments are separated by spaces.
pub(super) fn encode(commands: &[&str]) -> Vec<u8> {
    let mut body = Vec::new();
    for command in commands {
        let mut argv = command.split(' ');
        let name = argv.next().unwrap_or_default();
        let op = Op::ALL.iter().find(|op| op.name() == name).unwrap_or_else(|| panic!("no command {name}"));
        batch::write(&mut body, *op, 0, argv.map(str::as_bytes));
    }
    body
}

/// The lines of a RESP reply without the lengths, separated by spaces. Null is `nil`.
fn render(reply: &[u8]) -> String {
    let text = String::from_utf8_lossy(reply);
    let lines = text.lines().map(|line| if line == "$-1" { "nil" } else { line });
    let lines = lines.filter(|line| !line.starts_with(['$', '*']));
    lines.map(|line| line.trim_start_matches([':', '+'])).collect::<Vec<_>>().join(" ")
}

pub(super) fn read(store: &mut Store, command: &str) -> String {
    let mut replies = quorate_store::Replies::default();
    store.read(&encode(&[command]), &mut replies);
    render(&replies.bytes)
}

impl World {
    /// A node's agents of one type, by shard.
    pub(super) fn agents<A: 'static>(&mut self, node: usize) -> impl Iterator<Item = &mut A> {
        let agents = self.nodes[node].instance.iter_mut().flat_map(|instance| &mut instance.agents);
        agents.filter_map(|agent| agent.as_any().downcast_mut())
    }
    pub(super) fn shard_of(&self, group: GroupId) -> usize {
        shard_of(group, self.common.config.cluster.shards).into()
    }
    pub(super) fn shard(&mut self, node: usize, group: GroupId) -> Option<&mut Shard<Engine>> {
        let shard = self.shard_of(group);
        self.agents(node).nth(shard).map(ReplicaAgent::shard_mut)
    }
    pub(super) fn core(&mut self, node: usize, group: GroupId) -> Option<&Engine> {
        Some(&self.shard(node, group)?.replica(group)?.engine)
    }
    /// Whether a replica has a timer running.
    pub(super) fn is_awake(&mut self, node: usize, group: GroupId) -> bool {
        self.shard(node, group).is_some_and(|shard| shard.awake().any(|awake| awake == group))
    }
    pub(super) fn store(&mut self, node: usize, group: GroupId) -> Option<&mut Store> {
        self.agents::<StoreAgent>(node).find_map(|agent| agent.state_mut(group))
    }
    pub(super) fn group(&self, node: usize, group: GroupId) -> Option<Arc<Group>> {
        self.nodes[node].instance.as_ref()?.directory.latest().all.get(&group).cloned()
    }

    /// The routes of a node that is up.
    pub(super) fn routes(&self, node: usize) -> Option<Arc<quorate_front::shared::routes::Routes>> {
        Some(self.nodes[node].instance.as_ref()?.directory.routes().latest())
    }

    /// Gives a batch to a node, unless that is down. Without a mode it is a write.
    pub(super) fn submit(
        &mut self,
        (node, group): (usize, GroupId),
        commands: &[&str],
        mode: Option<ReadMode>,
        waiter: Waiter,
    ) {
        self.say_of(node, format_args!("< group {group}: {commands:?} {mode:?}"));
        self.submit_batch((node, group), encode(commands), mode, waiter);
    }

    pub(super) fn submit_batch(
        &mut self,
        (node, group): (usize, GroupId),
        batch: Vec<u8>,
        mode: Option<ReadMode>,
        waiter: Waiter,
    ) {
        let Some(instance) = &self.nodes[node].instance else { return };
        let (batch, answered) = (batch.into(), self.calls.answered.0.clone());
        let answer = move |result| drop(answered.send((waiter, result)));
        match mode {
            Some(mode) => instance.caller.read(group, batch, mode, answer),
            None => instance.caller.call(group, batch, true, answer),
        }
        self.turn(node);
    }

    /// Gives a transaction over the partitions of the class that begins with `group` to a node, unless that is down.
    pub(super) fn coordinate(
        &mut self,
        (node, group): (usize, GroupId),
        coordination: quorate_front::shared::transactions::Coordination,
        batch: Vec<u8>,
        waiter: Waiter,
    ) {
        let Some(instance) = &self.nodes[node].instance else { return };
        let answered = self.calls.answered.0.clone();
        instance.caller.coordinate(group, coordination, batch.into(), move |result| {
            drop(answered.send((waiter, result)))
        });
        self.turn(node);
    }

    /// Passes the new replies to their waiters. Call it after a turn of `node`.
    pub(super) fn take_replies(&mut self, node: usize) {
        while let Ok((waiter, result)) = self.calls.answered.1.try_recv() {
            let result = result.map(|Replies { bytes, ends }| {
                let starts = [&0].into_iter().chain(&ends);
                starts.zip(&ends).map(|(start, end)| render(&bytes[*start as usize..*end as usize])).collect()
            });
            self.say_of(node, format_args!("> {result:?}"));
            match waiter {
                Waiter::Bank(call) => self.bank.answer(call, result, self.now),
                Waiter::Counter(call) => self.counters.answer(&call, result, self.now),
                Waiter::Eventual(call) => self.eventual.answer(call, &result.unwrap_or_default()),
                Waiter::Large(number) => {
                    self.large.values[number] = result.is_ok_and(|it: Vec<String>| it == ["OK"])
                }
                Waiter::Nobody => {}
                Waiter::Scenario => self.calls.last = Some(result),
            }
        }
    }
}
