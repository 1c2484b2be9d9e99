//! The safety checkers of the whole-node simulation. Nothing is required of Byzantine nodes.
//!
//! - Each term has one leader (Ongaro, "Consensus", 2014, figure 3.2: election safety). PBFT is exempt,
//!   because the view number determines the primary. Until its view has begun, a replica's "leader" is only
//!   the node to which it forwards requests.
//! - Snapshots and states have equal digests at equal slots (state machine safety).
//! - The clients' history is linearizable, according to the search of `sim::history`.
//! - Every queue is bounded.
//! - No correct node is accused or proven faulty (hazard A1).

use super::era_stops::EraStops;
use super::node::{Instance, Node};
use crate::coverage::{Coverage, Reached};
use crate::history::{History, Limits, Model, Verdict, check};
use crate::violation::{fail, hold};
use hdrhistogram::Histogram;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, NodeSet, SortedMap};
use quorate_core::limits::FRAME_BYTES_AIM;
use quorate_core::machine::era;
use quorate_core::wire::hop::SnapshotId;
use quorate_replica::events::Event;
use quorate_replica::groups::Group;
use quorate_runtime::meter::Report;
use quorate_store::snapshot::merge::uses_stubs;
use quorate_store::snapshot::ranges::Indexing;

/// The most file operations that a shard has in flight: batches, reads, the preparation of a segment,
/// rewriting, the scrubber's read and the mirror's write.
const OPERATIONS_MAX: usize = 4 + 4 + 1 + 1 + 1 + 1;
/// The most steps of the linearizability search, after which a history is left undecided.
const STEPS_MAX: u64 = 4_000_000;
/// The number of events between two checks of the agents' metrics.
const CHECK_EVERY: u64 = 1024;
const LINEARIZABILITY: &str = "linearizability";
/// One leader a term.
const ELECTION_SAFETY: &str = "election safety";
/// Equal digests at equal slots.
const STATE_MACHINE_SAFETY: &str = "state machine safety";
const COMPARISON: &str = "equal replicas agree";
/// Every accused node is Byzantine.
const ACCUSATION: &str = "no correct node is accused";
/// Every queue has a limit.
const BOUNDED_MEMORY: &str = "bounded memory";
/// The gauges of buffered data, each with its limit.
const BOUNDED: &[(&str, f64)] = &[
    // `client.pending_bytes_max`, plus the batch that exceeds it.
    ("quorate_client_pending_bytes", 68.0 * 1024.0),
    ("quorate_client_connections", 64.0),
    // The input that the clients send at once, over all connections.
    ("quorate_client_unfinished_bytes", 64.0 * 1024.0),
    // `peer.queue_bytes_max` and the share of votes and heartbeats, plus one frame of each priority that
    // exceeds these.
    ("quorate_peer_queue_bytes", 320.0 * 1024.0 + 2.0 * FRAME_BYTES_AIM as f64),
];

/// The checkers of a whole-node run, with what they have observed so far.
pub struct Checks {
    byzantine: NodeSet,
    /// The leader of each term, by group and era (the period of one protocol).
    leaders: SortedMap<(GroupId, u32, u64), u64>,
    /// Checks that the replicas agree on the slot at which each era ends.
    pub(super) era_stops: EraStops,
    /// The digest at each slot, and the node that reported it first.
    digests: SortedMap<(GroupId, u64), (u64, usize)>,
    /// The newest slot of each group that any node has applied.
    applied: SortedMap<GroupId, u64>,
    /// The number of events at the last check of the metrics.
    metrics_checked_at: u64,
    /// Set once a disk has ignored a sync. The only remaining requirement is that no node panics.
    pub lenient: bool,
}

impl Checks {
    /// The checks skip the given Byzantine replicas.
    pub fn new(byzantine: NodeSet) -> Checks {
        Checks {
            byzantine,
            leaders: SortedMap::new(),
            era_stops: EraStops::new(byzantine.len()),

            digests: SortedMap::new(),
            applied: SortedMap::new(),
            metrics_checked_at: 0,
            lenient: false,
        }
    }
    /// The slots that were applied, summed over all groups. Slot numbers jump when a group switches its
    /// protocol, and those gaps are left out.
    pub fn applied(&self) -> u64 {
        self.applied.values().map(|slot| slot % era::GAP).sum()
    }

    /// Checks the properties after a turn of `node`.
    pub fn turn(&mut self, node: &mut Node, events: u64, coverage: &mut Coverage) {
        let (index, is_byzantine) = (node.index, self.byzantine.contains(node.id()));
        let instance = node.instance.as_mut().expect("it has just had a turn");
        let (published, proven) = (
            std::mem::take(&mut instance.admin_thread.published),
            std::mem::take(&mut instance.admin_thread.proven),
        );
        if is_byzantine {
            return;
        }
        for accused in proven {
            self.check_proof(index, accused);
            coverage.saw(Reached::ProvenFault);
        }
        let groups = instance.directory.latest();
        groups
            .all
            .values()
            .filter(|group| group.is_member && is_ordered(group))
            .for_each(|group| self.replica(group, index));
        let operations = instance.driver.outstanding();
        hold!(
            BOUNDED_MEMORY,
            operations <= OPERATIONS_MAX * instance.peers.len(),
            "{operations} operations on files"
        );
        for (id, bytes) in published {
            if let Some(group) = groups.all.get(&id.group).filter(|group| is_ordered(group)) {
                self.snapshot(group, id, &bytes, index);
            }
        }
        if self.metrics_checked_at + CHECK_EVERY <= events {
            self.metrics_checked_at = events;
            let (byzantine, lenient) = (self.byzantine, self.lenient);
            instance.report(&mut MetricsCheck { index, byzantine, lenient, coverage });
        }
    }

    /// Nothing corrupts a state in memory, so the nodes' own comparison of replicas must never find a difference.
    pub(super) fn event(&self, node: usize, event: &Event) {
        match event {
            Event::OfGroup { event, .. } => self.event(node, event),
            Event::StateDiverged { .. } | Event::StateDisputed { .. } => {
                let is_excused = self.lenient || self.byzantine.contains(NodeId(node as u8 + 1));
                hold!(COMPARISON, is_excused, "node {} logs {event:?}", node + 1);
            }
            _ => {}
        }
    }

    /// Checks the published leader, era and digest of one replica.
    fn replica(&mut self, group: &Group, node: usize) {
        let Group { id, status, store, handover, .. } = group;
        let era = handover.core_era();
        let running = group
            .previous
            .iter()
            .map(|previous| &previous.class)
            .chain([&group.class])
            .find(|class| class.era.number == era);
        if status.leader.get() != 0
            && running.is_some_and(|class| !class.protocol.capabilities().is_byzantine())
        {
            self.leads((*id, era), status.term.get(), status.leader.get());
        }
        self.era_stops.check(group, node, self.lenient);
        let applied = self.applied.entry(*id).or_default();
        *applied = store.applied.get().max(*applied);
        if store.digest_slot.get() != 0 {
            self.digest(*id, store.digest_slot.get(), store.digest.get(), node);
        }
    }

    fn leads(&mut self, (group, era): (GroupId, u32), term: u64, leader: u64) {
        let known = *self.leaders.entry((group, era, term)).or_insert(leader);
        let is_one = known == leader || self.lenient;
        hold!(ELECTION_SAFETY, is_one, "term {term} of group {group} has leaders {known} and {leader}");
    }

    /// Checks that a node against which a correct node has proof is Byzantine.
    fn check_proof(&self, index: usize, accused: NodeId) {
        let is_right = self.byzantine.contains(accused) || self.lenient;
        hold!(ACCUSATION, is_right, "node {} has proof against node {accused}", index + 1);
    }
    fn digest(&mut self, group: GroupId, slot: u64, digest: u64, node: usize) {
        let (known, first) = *self.digests.entry((group, slot)).or_insert((digest, node));
        hold!(
            STATE_MACHINE_SAFETY,
            known == digest || self.lenient,
            "at slot {slot} of group {group} node {} has {known:x}, node {} has {digest:x}",
            first + 1,
            node + 1
        );
    }
    /// Computes the digest of a snapshot, and compares it with the others of its slot. A snapshot whose
    /// format may refer to values in other files is not loaded, and its digest comes from its manifest.
    fn snapshot(&mut self, group: &Group, id: SnapshotId, bytes: &[u8], node: usize) {
        if uses_stubs(bytes) {
            let mut indexing = Indexing::begin();
            let index = indexing.feed(bytes).and_then(|()| indexing.finish());
            let digest =
                index.expect("a checkpoint that a node made or checked is whole").manifest().digest();
            let digest = u64::from_be_bytes(digest.0[..8].try_into().expect("eight bytes"));
            return self.digest(id.group, id.slot.0, digest, node);
        }
        let mut store = group.empty_store();
        let mut loading = store.loading(id);
        loading.feed(bytes).expect("a snapshot that a node made or checked is whole");
        store.replace(loading).expect("a snapshot that a node made or checked is whole");
        let digest = u64::from_be_bytes(store.digest().0[..8].try_into().expect("eight bytes"));
        self.digest(id.group, id.slot.0, digest, node);
    }

    /// Whether all these nodes have applied the same slots, and have equal digests. A replica that is cut off
    /// from its group may lag.
    pub fn are_equal(
        &self,
        nodes: &[Node],
        live: &[usize],
        is_cut_off: impl Fn(usize, GroupId) -> bool,
    ) -> bool {
        // Equal slots are enough, because `digest` has already compared their digests.
        let is_current = |group: &Group| {
            let (applied, slot) = (group.store.applied.get(), group.store.digest_slot.get());
            applied == slot && applied == self.applied.get(&group.id).copied().unwrap_or(0)
        };
        let are_current = |node: usize, instance: &Instance| {
            instance.directory.latest().all.values().all(|group| {
                !(group.id == GROUP_ONE || group.is_settled_member())
                    || !is_ordered(group)
                    || is_current(group)
                    || is_cut_off(node, group.id)
            })
        };
        live.iter()
            .all(|node| nodes[*node].instance.as_ref().is_some_and(|instance| are_current(*node, instance)))
    }

    /// Checks that the clients' history is linearizable. Returns the number of keys for which the search was
    /// undecided.
    pub fn clients(&self, history: &History) -> u64 {
        let report = check(history, Some(Model::Any), &mut Steps(STEPS_MAX)).expect("our own verbs");
        if report.verdict == Verdict::NotLinearizable {
            let offence = report.offences.first();
            let (failed, keys) = (report.failed.len(), history.keys.len());
            fail(LINEARIZABILITY, format_args!("{failed} of {keys} keys have no order: {offence:#?}"));
        }
        report.undecided.len() as u64
    }
}

/// Whether the group has one log order, so that a slot means the same on all replicas. An eventually
/// consistent group has none.
fn is_ordered(group: &Group) -> bool {
    !group.class.protocol.capabilities().is_eventual()
}

/// The remaining steps of the search.
struct Steps(u64);

impl Limits for Steps {
    fn go_on(&mut self, steps: u64, _: f64) -> bool {
        self.0 = self.0.saturating_sub(steps);
        0 < self.0
    }
    fn memory(&self) -> usize {
        64 << 20
    }
}

/// Counts the faulty actions of Byzantine nodes, and the signatures that were verified before the replica saw
/// them.
pub struct FaultyActions<'a>(pub &'a mut Coverage);

impl Report for FaultyActions<'_> {
    fn counter(&mut self, name: &'static str, _: &'static str, _: &[(&'static str, &str)], count: u64) {
        match name {
            "quorate_lies_total" => self.0.saw_times(Reached::FaultyAction, count),
            "quorate_signatures_checked_ahead_total" => self.0.saw_times(Reached::VerifiedAhead, count),
            _ => (),
        }
    }
    fn gauge(&mut self, _: &'static str, _: &'static str, _: &[(&'static str, &str)], _: f64) {}
    fn latency(&mut self, _: &'static str, _: &'static str, _: &[(&'static str, &str)], _: &Histogram<u64>) {}
}

/// Checks the gauges that have a limit, and the counters of accusations.
struct MetricsCheck<'a> {
    index: usize,
    lenient: bool,
    byzantine: NodeSet,
    coverage: &'a mut Coverage,
}

impl Report for MetricsCheck<'_> {
    fn counter(&mut self, name: &'static str, _: &'static str, labels: &[(&'static str, &str)], _: u64) {
        if name != "quorate_faults_total" {
            return;
        }
        let is_byzantine = |text: &str| text.parse().is_ok_and(|id| self.byzantine.contains(NodeId(id)));
        let accused = labels.iter().find(|(label, _)| *label == "peer").map(|(_, peer)| *peer);
        let is_right = accused.is_some_and(is_byzantine) || self.lenient;
        hold!(ACCUSATION, is_right, "node {} accuses {labels:?}", self.index + 1);
        self.coverage.saw(Reached::Accused);
    }
    fn gauge(&mut self, name: &'static str, _: &'static str, _: &[(&'static str, &str)], value: f64) {
        let limit = BOUNDED.iter().find(|(bounded, _)| *bounded == name);
        hold!(BOUNDED_MEMORY, limit.is_none_or(|(_, most)| value <= *most), "{name} is {value}");
    }
    fn latency(&mut self, _: &'static str, _: &'static str, _: &[(&'static str, &str)], _: &Histogram<u64>) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;

    fn byzantine() -> NodeSet {
        [NodeId(4)].into_iter().collect()
    }

    #[test]
    fn a_second_leader_of_a_term_is_reported_unless_a_disk_ignored_syncs() {
        let mut checks = Checks::new(byzantine());
        [(1, 1), (1, 1), (2, 3)]
            .into_iter()
            .for_each(|(term, leader)| checks.leads((GROUP_ONE, 0), term, leader));
        violates("election safety", || checks.leads((GROUP_ONE, 0), 2, 1));
        checks.lenient = true;
        checks.leads((GROUP_ONE, 0), 2, 1);
    }

    #[test]
    fn two_digests_at_a_slot_are_reported() {
        let mut checks = Checks::new(byzantine());
        checks.digest(GROUP_ONE, 1, 5, 0);
        checks.digest(GROUP_ONE, 1, 5, 1);
        checks.digest(GROUP_ONE, 2, 6, 1);
        violates("state machine safety", || checks.digest(GROUP_ONE, 2, 5, 0));
    }

    #[test]
    fn a_reported_divergence_is_a_violation() {
        let event = Event::OfGroup { group: 2, event: Box::new(Event::StateDiverged { slot: 1 }) };
        Checks::new(byzantine()).event(3, &event);
        violates("equal replicas agree", || Checks::new(byzantine()).event(0, &event));
    }

    #[test]
    fn a_gauge_beyond_its_limit_is_reported() {
        let mut coverage = Coverage::default();
        let mut look =
            MetricsCheck { index: 0, lenient: false, byzantine: byzantine(), coverage: &mut coverage };
        look.gauge("quorate_client_connections", "", &[], 64.0);
        look.gauge("quorate_store_keys", "", &[], 1e9);
        violates("bounded memory", || look.gauge("quorate_client_connections", "", &[], 65.0));
    }

    #[test]
    fn a_correct_node_that_is_accused_is_reported() {
        let mut coverage = Coverage::default();
        let mut look =
            MetricsCheck { index: 0, lenient: false, byzantine: byzantine(), coverage: &mut coverage };
        let mut accuse = |peer| look.counter("quorate_faults_total", "", &[("peer", peer)], 1);
        accuse("4");
        violates("no correct node is accused", || accuse("2"));
        let checks = Checks::new(byzantine());
        checks.check_proof(1, NodeId(4));
        violates("no correct node is accused", || checks.check_proof(1, NodeId(2)));
    }
}
