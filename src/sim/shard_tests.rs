//! Tests the fast reads of a native client, which query the stores of four PBFT nodes without going through
//! the log. A replica that restarts must not answer them from an older state than before (hazard B12).

use crate::ProtocolName;
use crate::host::{Common, Host};
use quorate_consensus::{ProtocolExt, pbft};
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, Slot, Stamp};
use quorate_core::wire::hop::{Decided, Demand, Opened, Outgoing};
use quorate_core::wire::{Message, forward};
use quorate_replica::replica::shard::Effects;
use std::collections::VecDeque;
use std::time::Duration;

const CLIENT: NodeId = NodeId(64);

struct Group {
    common: Common,
    now: Instant,
    hosts: Vec<Host>,
    /// The messages in flight, each with its sender and the index of its receiver.
    mail: VecDeque<(NodeId, usize, Message)>,
}

impl Group {
    fn new() -> Group {
        let common = Common {
            pbft: pbft::Options {
                fast_path: false,
                note_pause: Duration::from_millis(20),
                ..pbft::Options::default()
            },
            ..Common::new(4, ProtocolName::Pbft)
        };
        let hosts = (0..common.nodes).map(|at| Host::new(at, &common, Instant::ZERO, 1)).collect();
        Group { common, now: Instant::ZERO, hosts, mail: VecDeque::new() }
    }

    /// Ends a node's turn. Its writes are durable at once.
    fn settle(&mut self, at: usize) {
        let (now, host) = (self.now, &mut self.hosts[at]);
        loop {
            let mut effects = Effects::default();
            host.shard.settle(now, Stamp(1), &mut effects);
            let from = host.id();
            let envelope = |said: Outgoing| (from, usize::from(said.to.0) - 1, said.message);
            self.mail.extend(effects.outgoing.into_iter().map(envelope));
            host.decided.extend(effects.decided);
            host.disk.write(effects.records);
            let Some(ticket) = host.disk.finish_all() else { return };
            host.shard.durable(now, ticket);
        }
    }

    fn receive(&mut self, from: NodeId, at: usize, message: Message) {
        let opened = Opened::assumed(from, GROUP_ONE, message);
        self.hosts[at].shard.receive(self.now, Stamp(1), opened);
        self.settle(at);
    }

    /// Delivers the messages between these nodes until none is left.
    fn talk(&mut self, nodes: &[usize]) {
        while let Some((from, to, message)) = self.mail.pop_front() {
            if nodes.contains(&to) {
                self.receive(from, to, message);
            }
        }
    }

    /// Advances the time for these nodes.
    fn pass(&mut self, nodes: &[usize]) {
        self.now = self.now.after(Duration::from_millis(5));
        nodes.iter().for_each(|at| self.settle(*at));
        self.talk(nodes);
    }

    /// Sends a fast read to these nodes. Returns the applied slot of each node that answers.
    fn ask(&mut self, nodes: &[usize]) -> Vec<Slot> {
        let mut shown = Vec::new();
        for &at in nodes {
            let read = forward::Message::Read { boot: 1, lane: 2, id: 1, body: Body::EMPTY };
            self.receive(CLIENT, at, read.into());
            let (now, host) = (self.now, &mut self.hosts[at]);
            let applied = host.machine.applied;
            while let Some(next) = host.decided.front() {
                shown.extend(matches!(next, Decided::Ask { .. }).then_some(applied));
                host.apply(1);
            }
            host.shard.applied(now, GROUP_ONE, host.machine.applied, 0, None);
        }
        shown
    }
}

/// A quorum executes a write, so it is acknowledged. Then all nodes lose power before any has logged that the
/// write is committed. The node that never saw the write restarts with two others. Returns the slots that
/// their reads show at once, and those that they show later.
fn shown_after_a_power_cut() -> [Vec<Slot>; 2] {
    let (mut group, quorum, others) = (Group::new(), [0, 1, 2], [1, 2, 3]);
    let body = Body::new(bytes::Bytes::from_static(b"x"));
    let write = Demand::Write { sequence: 1, body, growth: 1, left: group.now };
    group.hosts[0].shard.submit(group.now, GROUP_ONE, write);
    group.settle(0);
    group.talk(&quorum);
    assert_eq!(quorum.map(|at| group.hosts[at].engine().commit()), [Slot(1); 3]);
    group.hosts.iter_mut().for_each(|host| host.crash(0));
    others.iter().for_each(|at| group.hosts[*at].start(&group.common, group.now, 1));
    let at_once = group.ask(&others);
    for _ in 0..1_000 {
        group.pass(&others);
        let later = group.ask(&others);
        if later.len() == others.len() {
            return [at_once, later];
        }
    }
    panic!("nobody answers any more")
}

#[test]
fn a_restarted_replica_serves_no_older_state_than_before() {
    let [at_once, later] = shown_after_a_power_cut();
    assert_eq!(at_once, []);
    assert!(later.iter().all(|slot| Slot(1) <= *slot), "{later:?}");
}

/// With the *canary*, an injected bug, the restarted replicas answer at once and without the acknowledged
/// write.
#[cfg(feature = "canaries")]
#[test]
fn the_canary_serves_a_stale_fast_read_after_a_restart() {
    use quorate_core::base::canary::{self, Canary};
    let shown = || canary::with(Canary::FastReadAfterAmnesia, shown_after_a_power_cut);
    assert_eq!(shown()[0], [Slot(0); 3]);
}
