//! Creates the rings (bounded single-producer, single-consumer queues) within one shard, and hands their ends
//! to the agents. The parent module has the diagram.

use super::Doorbells;
use super::front_end::ShardEnds;
use super::spread::Spread;
use crossbeam::channel::Receiver;
use quorate_core::base::SharedCounter;
use quorate_core::base::ring::{Consumer, Producer, ring};
use quorate_core::wire::current_membership::SharedMembership;
use quorate_core::wire::hop::{
    Decided, Feedback, Incoming, Keep, Kept, LinkEvent, Load, LogFetch, LogFetched, Opened, Outgoing,
    SealLink, SealedFrame, SendLink, Stored,
};
use quorate_replica::apply::Ports as StorePorts;
use quorate_replica::byzantine::{Coalition, Interceptor};
use quorate_replica::groups::Directory;
use quorate_replica::replica::agent::{Ports as ReplicaPorts, Question};
use quorate_replica::sizes::Sizes;
use quorate_replica::snapshots;
use quorate_runtime::config::cores::Role;
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::log::Rings as LogRings;
use quorate_runtime::net::rx::Rings as RxRings;
use std::sync::Arc;

/// All rings of a shard but those of the client port, each with its two ends.
pub(super) struct Rings {
    /// From `rx` to `open`: received frames.
    incoming: (Producer<Incoming>, Consumer<Incoming>),
    /// From `rx` to `seal`: peer links that went up or down. `send_links` tells `tx`, and `link_events` the
    /// status.
    seal_links: (Producer<SealLink>, Consumer<SealLink>),
    send_links: (Producer<SendLink>, Consumer<SendLink>),
    link_events: (Producer<LinkEvent>, Consumer<LinkEvent>),
    /// From `open` to the replica: verified messages.
    opened: (Producer<Opened>, Consumer<Opened>),
    /// From the replica to `seal`: messages for peers.
    outgoing: (Producer<Outgoing>, Consumer<Outgoing>),
    /// From `seal` to `tx`: authenticated frames.
    sealed: (Producer<SealedFrame>, Consumer<SealedFrame>),
    /// From the replica to the log: records to append.
    records: (Producer<Stored>, Consumer<Stored>),
    /// From the replica to the log: requests to read entries. `fetched` returns the results.
    fetches: (Producer<LogFetch>, Consumer<LogFetch>),
    fetched: (Producer<LogFetched>, Consumer<LogFetched>),
    /// From the replica to the store: committed entries and other work. `feedback` leads back.
    decided: (Producer<Decided>, Consumer<Decided>),
    feedback: (Producer<Feedback>, Consumer<Feedback>),
    store_outgoing: (Producer<Outgoing>, Consumer<Outgoing>),
    /// From the store to the snapshot manager: requests. `replica_keeps` has those of the replica.
    store_keeps: (Producer<Keep>, Consumer<Keep>),
    replica_keeps: (Producer<Keep>, Consumer<Keep>),
    /// From the snapshot manager to the replica: results.
    kept: (Producer<Kept>, Consumer<Kept>),
    /// From the snapshot manager to the store: snapshots to load.
    loads: (Producer<Load>, Consumer<Load>),
}

/// The ends that one `seal` agent holds: messages from the replica and from the store, link changes, and its
/// output.
pub(super) type SealEnds = ([Consumer<Outgoing>; 2], Consumer<SealLink>, Producer<SealedFrame>);

/// The ends of the rings, by the agent that holds them.
pub(super) struct Ends {
    pub rx: RxRings,
    pub open: Vec<(Consumer<Incoming>, Producer<Opened>)>,
    pub replica: ReplicaPorts,
    pub log: LogRings,
    pub store: StorePorts,
    pub seal: Vec<SealEnds>,
    pub tx: (Consumer<SealedFrame>, Consumer<SendLink>),
    pub links: Consumer<LinkEvent>,
}

impl Rings {
    pub fn new(sizes: &Sizes) -> Rings {
        let Sizes { ring_values, disk_requests_max, few, .. } = *sizes;
        Rings {
            incoming: ring(ring_values),
            seal_links: ring(few),
            send_links: ring(few),
            link_events: ring(few),
            opened: ring(ring_values),
            outgoing: ring(ring_values),
            sealed: ring(ring_values),
            records: ring(ring_values),
            fetches: ring(disk_requests_max),
            fetched: ring(disk_requests_max),
            decided: ring(ring_values),
            // Each entry that waits to be applied may be followed by a request for a digest.
            feedback: ring(ring_values),
            store_outgoing: ring(ring_values),
            store_keeps: ring(few),
            replica_keeps: ring(disk_requests_max),
            kept: ring(disk_requests_max),
            loads: ring(few),
        }
    }
    /// Routes the messages between this shard and its peers through the Byzantine behaviours, if there are any.
    pub fn around(
        mut self,
        directory: &Directory,
        attackers: Option<(Vec<Coalition>, SharedCounter)>,
    ) -> (Rings, Option<Interceptor>) {
        let (opened, ways) = (&mut self.opened.1, [&mut self.outgoing.0, &mut self.store_outgoing.0]);
        let interceptor = attackers.map(|(coalitions, turn)| {
            Interceptor::between(directory.config().node.id, coalitions, turn, opened, ways)
                .in_all_groups(directory)
        });
        (self, interceptor)
    }

    /// Registers the rings between roles that have one agent each, for wake-ups. The log wakes the replica
    /// itself.
    fn note_crossings(&self, spread: &mut Spread) {
        spread.connect(Role::Replica, Role::Log, self.records.0.arrivals());
        spread.connect(Role::Replica, Role::Log, self.fetches.0.arrivals());
        spread.connect(Role::Log, Role::Replica, self.fetched.0.arrivals());
        spread.connect(Role::Replica, Role::Store, self.decided.0.arrivals());
        spread.connect(Role::Store, Role::Replica, self.feedback.0.arrivals());
    }

    /// Distributes the ends of the rings to their agents. `bell` wakes the snapshot manager.
    pub fn connect(
        self,
        shard_ends: ShardEnds,
        questions: Receiver<Question>,
        membership: &SharedMembership,
        (bell, doorbells): (Arc<dyn Doorbell>, Doorbells),
        spread: &mut Spread,
    ) -> (Ends, snapshots::Ports) {
        self.note_crossings(spread);
        let manager_ports = snapshots::Ports {
            from_store: self.store_keeps.1,
            from_replica: self.replica_keeps.1,
            to_replica: self.kept.0,
            to_store: self.loads.0,
            data_plane: vec![doorbells(Role::Replica), doorbells(Role::Store)],
        };
        let replica = ReplicaPorts {
            opened: self.opened.1,
            requests: shard_ends.requests,
            fetched: self.fetched.1,
            feedback: self.feedback.1,
            kept: self.kept.1,
            questions,
            outgoing: self.outgoing.0,
            records: self.records.0,
            fetches: self.fetches.0,
            decided: self.decided.0,
            keeps: self.replica_keeps.0,
            manager_bell: bell.clone(),
            answers: shard_ends.refusals,
            membership: membership.clone(),
        };
        let log = LogRings {
            records: self.records.1,
            fetches: self.fetches.1,
            fetched: self.fetched.0,
            durable: Default::default(),
            status: Default::default(),
            doorbell: Some(doorbells(Role::Replica)),
        };
        let store = StorePorts {
            decided: self.decided.1,
            loads: self.loads.1,
            answers: shard_ends.answers,
            feedback: self.feedback.0,
            keeps: self.store_keeps.0,
            manager_bell: bell,
            outgoing: self.store_outgoing.0,
        };
        let (open, seal, tx, events) =
            (self.incoming.0, self.seal_links.0, self.send_links.0, self.link_events.0);
        let ends = Ends {
            rx: RxRings { open, seal, tx, events },
            open: open_ends(spread, self.incoming.1, self.opened.0),
            replica,
            log,
            store,
            seal: seal_ends(
                spread,
                ([self.outgoing.1, self.store_outgoing.1], self.seal_links.1, self.sealed.0),
            ),
            tx: (self.sealed.1, self.send_links.1),
            links: self.link_events.1,
        };
        (ends, manager_ports)
    }
}

fn open_ends(
    spread: &mut Spread,
    incoming: Consumer<Incoming>,
    opened: Producer<Opened>,
) -> Vec<(Consumer<Incoming>, Producer<Opened>)> {
    let incoming = spread.divide((Role::Rx, Role::Open), incoming, |incoming| match incoming {
        Incoming::Frame { peer, frame, .. } => (*peer, frame.len()),
        Incoming::Up { peer, .. } | Incoming::Down { peer, .. } => (*peer, 0),
    });
    incoming.into_iter().zip(spread.join((Role::Open, Role::Replica), opened)).collect()
}

fn seal_ends(spread: &mut Spread, ([of_replica, of_store], links, sealed): SealEnds) -> Vec<SealEnds> {
    let of_replica = spread.divide((Role::Replica, Role::Seal), of_replica, |message| (message.to, 0));
    let of_store = spread.divide((Role::Store, Role::Seal), of_store, |message| (message.to, 0));
    let links = spread.divide((Role::Rx, Role::Seal), links, |link| {
        let (SealLink::Up { peer, .. } | SealLink::Down { peer, .. }) = link;
        (*peer, 0)
    });
    let messages = of_replica.into_iter().zip(of_store).map(<[_; 2]>::from);
    let sealed = spread.join((Role::Seal, Role::Tx), sealed);
    messages.zip(links).zip(sealed).map(|((messages, links), sealed)| (messages, links, sealed)).collect()
}
