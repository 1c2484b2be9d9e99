//! Keeps the shard's groups in sync with the directory: starts and drops replicas, logs each catalog, and
//! exchanges catalogs with peers.
//!
//! A *period* is the monitor's interval of one second. A *ticket* is the sequence number of a log write. An
//! *era* is the time in which a group runs one protocol. For a group without a usable replica here, the node
//! uses a *client* of that group (`remotes`).

use super::moving::Transitions;
use super::native_clients::Versions;
use super::{Progress, ReplicaAgent};
use crate::groups::{Directory, Group, Groups, Replicas};
use crate::replica::remotes::Remotes;
use crate::replica::shard::Shard;
use quorate_catalog::Catalog;
use quorate_catalog::clients::client_id;
use quorate_consensus::{Engine, ProtocolExt};
use quorate_core::base::{
    Body, GROUP_ONE, GroupId, Instant, NodeId, NodeSet, SortedMap, SortedSet, Ticket, level,
};
use quorate_core::limits::is_client;
use quorate_core::machine::era::EraState;
use quorate_core::wire::hop::{Keep, Opened, Outgoing};
use quorate_core::wire::{Message, Record, forward};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The most replicas that one turn starts before they are needed.
const STARTS_PER_TURN: usize = 64;
/// The most catalogs of one peer that are checked in a period of the monitor. A check can cost a signature verification.
const CATALOGS_PER_PERIOD: u8 = 4;
/// After the last deletion, the other agents get this long to finish their work for the deleted replicas before new ones may start.
const RELEASE_AFTER: Duration = Duration::from_secs(1);

/// What a shard's log says about its groups at startup.
#[derive(Debug, Default)]
pub struct Logged {
    /// The version of the newest catalog in the log.
    pub version: u64,
    /// Groups that were dropped or have moved away, and still have records or snapshots.
    pub leftovers: Vec<GroupId>,
    /// For each group that has begun or finished a protocol switch, the era of its core and that of its
    /// state.
    pub eras: Vec<(GroupId, u32, EraState)>,
    /// The records that an interrupted switch has yet to log: the first records of new eras, then the drops
    /// of old ones.
    pub owed: Vec<Record>,
}

/// The part of the replica agent that follows the directory.
pub(super) struct Hosting {
    pub directory: Directory,
    /// The version of the directory that `groups` is from.
    seen: u64,
    pub groups: Arc<Groups>,
    pub shard: u8,
    logged: Logged,
    /// The ticket of the catalog record for the version in `logged`, until it is durable.
    unsynced: Option<Ticket>,
    pub replicas: Replicas,
    /// Groups of this shard whose replicas have not started yet.
    starting: SortedSet<GroupId>,
    /// Dropped groups whose snapshots are deleted once the ticket is durable.
    dropping: VecDeque<(Ticket, GroupId)>,
    /// The groups in `Groups::retiring`, whose replica must be deleted before a new one starts, once their
    /// drop is logged. The time is that of the last request for a deletion.
    retired: (SortedSet<GroupId>, Instant),
    pub transitions: Transitions,
    pub remotes: Remotes,
    /// The encoded catalog, unless it is version 0.
    pub encoded: Option<Body>,
    /// The versions last sent to each native client, and when it last asked.
    pub native_clients: SortedMap<NodeId, (Versions, Instant)>,
    /// The peers that get the catalog again in the next period, because delivery is unreliable.
    resend: NodeSet,
    /// How many catalogs each peer has sent in this period.
    received: SortedMap<NodeId, u8>,
    /// Whether the node has had more than one group since it started.
    pub is_shared: bool,
    /// The last group that got a vote for a feature level. The next period continues after it.
    pub last_voted: GroupId,
    /// Like `last_voted`, for quota votes.
    pub last_quota_vote: GroupId,
    /// Like `last_voted`, for reports that the node is short of memory or disk.
    pub last_alarm_vote: GroupId,
    /// Like `last_voted`, for the marker entries that request purges and snapshots.
    pub last_marked: GroupId,
    /// The number of the last compaction that this shard has begun.
    pub compaction: u64,
}

impl Hosting {
    /// Hosts the directory's groups of shard `shard`. `recovered` holds those that its log had.
    pub fn new(
        recovered: &mut Shard<Engine>,
        directory: Directory,
        shard: u8,
        mut logged: Logged,
        replicas: Replicas,
    ) -> Hosting {
        for (group, number, state) in std::mem::take(&mut logged.eras) {
            recovered.set_era(group, number, state);
        }
        let groups = directory.latest();
        directory.set_durable(logged.version);
        Hosting {
            remotes: Remotes::new(recovered.origin()),
            directory,
            seen: 0,
            groups,
            shard,
            logged,
            unsynced: None,
            replicas,
            starting: SortedSet::new(),
            dropping: VecDeque::new(),
            retired: (SortedSet::new(), Instant::ZERO),
            transitions: Transitions::default(),
            encoded: None,
            native_clients: SortedMap::new(),
            resend: NodeSet::default(),
            received: SortedMap::new(),
            is_shared: false,
            last_voted: GROUP_ONE,
            last_quota_vote: GroupId(0),
            last_alarm_vote: GroupId(0),
            last_marked: GroupId(0),
            compaction: 0,
        }
    }

    /// Whether `host` has work, given the durable ticket.
    pub fn has_backlog(&self, durable: u64) -> bool {
        !self.starting.is_empty()
            || self.has_deletions(durable)
            || self.unsynced.is_some_and(|ticket| ticket.0 <= durable)
    }
    /// Whether this node's batches for a hosted group may go, or have gone, through a client.
    #[inline]
    pub fn is_in_transition(&self, group: GroupId) -> bool {
        self.transitions.groups.contains(&group) || self.remotes.is_busy(group)
    }
    /// Whether this shard's log durably holds the catalog that it follows.
    pub fn is_catalog_durable(&self) -> bool {
        self.unsynced.is_none()
    }
    fn has_deletions(&self, durable: u64) -> bool {
        self.dropping.front().is_some_and(|(ticket, _)| ticket.0 <= durable)
    }
}

impl ReplicaAgent {
    /// Whether groups share this shard, so that none may hold up its rings or links.
    pub(super) fn is_shared(&self) -> bool {
        self.hosting.is_shared
    }

    /// Follows the directory, and does a bounded part of the work that this causes. Returns how much was done.
    pub(super) fn host(&mut self, now: Instant) -> usize {
        let mut count = usize::from(self.follow_directory(now));
        let hosting = &mut self.hosting;
        if hosting.unsynced.take_if(|ticket| ticket.0 <= self.durable_seen).is_some() {
            hosting.directory.set_durable(hosting.logged.version);
        }
        // Deletions leave half of the ring free for live groups.
        while hosting.has_deletions(self.durable_seen)
            && self.effects.keeps.len() + self.ports.keeps.capacity() / 2 < self.ports.keeps.space()
        {
            self.effects.keeps.extend(hosting.dropping.pop_front().map(|(_, group)| Keep::Drop(group)));
            hosting.retired.1 = now;
            count += 1;
        }
        // No timer is needed, because the monitor's period causes a turn.
        let (retired, deleted_at) = &mut hosting.retired;
        if !retired.is_empty() && hosting.dropping.is_empty() && RELEASE_AFTER <= now.since(*deleted_at) {
            hosting.directory.release(&std::mem::take(retired));
        }
        for _ in 0..STARTS_PER_TURN {
            let Some(&group) = self.hosting.starting.first() else { break };
            self.start_replica(now, group);
            count += 1;
        }
        count
    }

    /// Adopts a new version of the directory, and returns whether there was one. It logs the catalog, drops
    /// the replicas that are gone, updates the others, lists the new ones in `starting`, and passes the
    /// catalog on.
    pub(super) fn follow_directory(&mut self, now: Instant) -> bool {
        let hosting = &mut self.hosting;
        let Some(groups) = hosting.directory.news(&mut hosting.seen) else { return false };
        let catalog = &groups.catalog;
        self.classes.follow(catalog);
        hosting.is_shared |= 1 < groups.all.len();
        hosting.encoded = (0 < catalog.version).then(|| Body::new(catalog.encode().into()));
        if let Some(encoded) = hosting.encoded.clone().filter(|_| hosting.logged.version < catalog.version) {
            hosting.logged.version = catalog.version;
            hosting.unsynced = Some(self.shard.log_catalog(encoded));
        }
        self.shard.log(std::mem::take(&mut hosting.logged.owed));
        self.switches.follow(&groups);
        let exists = |group: GroupId| groups.all.contains_key(&group);
        let mut gone: SortedSet<GroupId> = hosting.logged.leftovers.drain(..).collect();
        gone.extend(self.shard.replicas().map(|(group, _)| group).filter(|id| !exists(*id)));
        let is_here = |id: &GroupId| groups.all[id].shard == hosting.shard;
        let retiring = groups.retiring.iter().copied().filter(is_here);
        gone.extend(retiring.filter(|id| hosting.retired.0.insert(*id)));
        for group in gone {
            hosting.dropping.push_back((self.shard.drop_group(group), group));
            self.progress.remove(&group);
            self.applying.remove(&group);
        }
        hosting.remotes.follow(now, &groups, hosting.replicas.keys(), &mut self.effects);
        hosting.transitions.follow(&groups, hosting.shard);
        self.blocked_peers.retain(|(group, _), _| exists(*group));
        hosting.starting.clear();
        for group in groups.all.values().filter(|group| group.shard == hosting.shard) {
            group.forwarded.is_ready.set(1);
            self.shard.set_hosts(group.id, &group.placement);
            self.shard.set_memory_max(group.id, group.admitted_memory_max());
            match self.shard.replica(group.id) {
                _ if !group.is_member => group.status.loaded.set(1),
                Some(_) if self.progress.contains_key(&group.id) => {
                    self.progress.entry(group.id).and_modify(|it| it.tuning.clone_from(&group.tuning));
                }
                Some(replica) => {
                    let progress = Progress::of(group, &hosting.directory, replica.engine.last());
                    self.progress.insert(group.id, Box::new(progress));
                    self.applying.insert(group.id);
                }
                None => drop(hosting.starting.insert(group.id)),
            }
        }
        let is_new = hosting.groups.catalog.version != groups.catalog.version;
        if hosting.groups.catalog.sections.rotations != groups.catalog.sections.rotations {
            // Evaluate the membership again, because one that the new operator key has signed may already be
            // committed.
            self.epoch = None;
        }
        hosting.groups = groups;
        self.follow_departures(now);
        if is_new {
            self.inform_clients();
            self.send_catalog(self.linked);
        }
        true
    }

    pub(super) fn start_replica(&mut self, now: Instant, id: GroupId) {
        let hosting = &mut self.hosting;
        if hosting.starting.remove(&id) {
            let (newest, group) = (&hosting.groups.all[&id], hosting.groups.all[&id].earliest());
            let core = hosting.replicas.start(group, now);
            self.progress.insert(id, Box::new(Progress::of(group, &hosting.directory, core.last())));
            self.shard.add_with(id, core, group.class.members, group.admitted_memory_max());
            self.shard.set_hosts(id, &group.placement);
            self.shard.set_era(id, group.class.era.number, EraState::default());
            group.handover.set_core_era(group.class.era.number);
            if newest.class.is_switching() {
                self.switches.queue(id);
                self.shard.wake(now, id);
            }
        }
    }

    /// Looks up a group of this shard other than group 1, and starts its replica if this node is a member.
    pub(super) fn find(&mut self, now: Instant, id: GroupId) -> Option<Arc<Group>> {
        // A front end may have seen a newer catalog during this turn.
        if !self.hosting.groups.all.contains_key(&id) {
            self.follow_directory(now);
        }
        self.start_replica(now, id);
        let hosting = &self.hosting;
        hosting.groups.all.get(&id).filter(|group| group.shard == hosting.shard).cloned()
    }

    /// Takes a message about a group other than group 1. Returns it if it is for the local replica. A sender
    /// that is not a member gets its client id as `from`.
    pub(super) fn admit(&mut self, now: Instant, mut opened: Opened) -> Option<Opened> {
        let (id, from) = (opened.group, opened.from);
        if self.shard.replica(id).is_none() && self.find(now, id).is_none_or(|group| !group.is_member) {
            // This node has no replica, but the sender may have a newer catalog that says otherwise. Or the
            // message is a reply for this node's client.
            self.refuse_batch(from, &opened);
            self.pass_to_client(now, &opened);
            return None;
        }
        if is_client(from) {
            // Only Byzantine-tolerant cores expect messages from clients.
            let is_expected = matches!(opened.message, Message::Forward(_))
                || self.shard.replica(id)?.capabilities.is_byzantine();
            opened.from = client_id(from);
            return is_expected.then_some(opened);
        }
        if self.hosting.is_in_transition(id) {
            self.request_certificates(&opened);
            if self.pass_to_client(now, &opened) {
                return None;
            }
        }
        let is_member = self.shard.members(id).contains(from);
        let is_from_client = match &opened.message {
            // A member sends as a client while it joins or leaves.
            Message::Forward(forward::Message::Batch { batch, .. }) => {
                !is_member || batch.origin.node == client_id(from)
            }
            Message::Forward(_) => !is_member,
            // A crash-tolerant replica that is behind must accept messages from a leader that it does not
            // know yet.
            _ => !is_member && self.shard.replica(id)?.capabilities.is_byzantine(),
        };
        if is_from_client {
            opened.from = client_id(from);
        }
        Some(opened)
    }

    /// Whether an admitted message is a request that the replica must refuse, because it is below [`level::MINIMUM`]. Members refuse their own
    /// clients' commands, so this concerns native clients and nodes without a replica, which both have a client's id here.
    pub(super) fn is_request_below_level(&self, opened: &Opened) -> bool {
        let group = || self.hosting.groups.all.get(&opened.group);
        is_client(opened.from)
            && matches!(opened.message, Message::Forward(_))
            && group().is_some_and(|group| !level::is_served(group.store.level.get()))
    }

    /// Tells the sender of a forwarded batch to try elsewhere. Without a refusal, it could not know that the
    /// batch was not appended.
    pub(super) fn refuse_batch(&mut self, sender: NodeId, opened: &Opened) {
        if let Message::Forward(forward::Message::Batch { batch, attempt }) = &opened.message
            && batch.origin.node == client_id(sender)
        {
            let (boot, lane, sequence) = (batch.origin.boot, batch.origin.lane, batch.sequence);
            let (attempt, why) = (*attempt, forward::Refusal::NotLeader);
            let message = forward::Message::Refused { boot, lane, sequence, attempt, why }.into();
            self.effects.outgoing.push(Outgoing { to: sender, group: opened.group, message });
        }
    }

    /// Sends the catalog to these peers now, and again in the next period. Only shard 0 sends, and only
    /// witnesses get an unsigned catalog.
    pub(super) fn send_catalog(&mut self, peers: NodeSet) {
        let hosting = &mut self.hosting;
        if hosting.shard != 0 {
            return;
        }
        let Some(body) = &hosting.encoded else { return };
        let peers = match hosting.groups.catalog.signature {
            Some(_) => peers,
            None => peers.and(hosting.directory.membership().latest().membership.witnesses),
        };
        hosting.resend.extend(peers.iter());
        let linked =
            self.observed.peers.iter().filter(|(id, peer)| peers.contains(*id) && peer.level.get() != 0);
        let message = || forward::Message::Catalog { body: body.clone() }.into();
        self.effects.outgoing.extend(linked.map(|(to, _)| Outgoing {
            to: *to,
            group: GROUP_ONE,
            message: message(),
        }));
    }

    /// Called at the start of each monitor period.
    pub(super) fn resend_catalog(&mut self) {
        let hosting = &mut self.hosting;
        hosting.received.clear();
        hosting.transitions.asked.clear();
        let peers = hosting.resend;
        self.send_catalog(peers);
        self.hosting.resend = NodeSet::default();
    }

    /// Processes a peer's catalog, which reaches this node even if a faulty leader of group 1 withholds it.
    /// Only a signed catalog is accepted, because any peer could forge an unsigned one. A witness accepts
    /// both, because it has no other source.
    pub(super) fn receive_catalog(&mut self, from: NodeId, body: &Body) {
        let hosting = &mut self.hosting;
        let received = hosting.received.entry(from).or_default();
        if *received < CATALOGS_PER_PERIOD {
            *received += 1;
            if is_client(from) {
                return Versions::decode(body.bytes())
                    .into_iter()
                    .for_each(|known| self.inform_client(from, known, self.now));
            }
            let is_valid = Catalog::decode(body.bytes()).is_some_and(|catalog| {
                (catalog.signature.is_some() || hosting.directory.is_witness())
                    && hosting.directory.offer(catalog).is_ok()
            });
            self.counts.catalogs_rejected += u64::from(!is_valid);
        }
    }
}
