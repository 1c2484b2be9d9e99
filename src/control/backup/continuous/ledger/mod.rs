//! [`Ledger`]: tracks how far each group is shipped to the continuous backup, and decides what this node does next. It does no I/O and reads no clock.
//!
//! All members of a group keep its unshipped entries, and report their progress to every node once a second
//! (`report`). The member with the highest *rank*, its fitness to ship, does the shipping (`rows`,
//! `checkpoints`). Two members may briefly both do so. That only costs space, because committed entries are
//! the same everywhere.
//!
//! The *plan* holds the backup's settings. A *gap* is a time span that cannot be restored. A *read barrier*
//! is a linearizable read, which shows that an idle group has no newer writes. *Eventual* groups are
//! eventually consistent, and ship only checkpoints.

mod checkpoints;
mod progress;
mod report;
mod rows;
mod signatures;
mod stretches;
#[cfg(test)]
mod tests;

pub(super) use checkpoints::EVENTUAL_CHECKPOINT_MS;
pub(super) use progress::Progress;
pub(super) use signatures::Review;
pub(super) use stretches::Stretch;

use super::Plan;
use super::certificates::Signers;
use progress::FOREVER_MS;
use quorate_core::base::{Arrange, GROUP_ONE, NodeId, NodeSet, SharedCounter, SortedMap};
use quorate_replica::groups::unshipped::Unshipped;
use std::sync::Arc;

/// A node that is silent, or behind its peers, for this long leaves its groups to those peers.
pub(super) const TAKEOVER_MS: u64 = 5000;
/// How long the nodes keep reporting on a group that was dropped, or that has left them.
const LINGER_MS: u64 = 60_000;
const GAPS_MAX: usize = 16;

/// This node's replica of a group.
#[derive(Clone, Default)]
pub(super) struct Replica {
    pub entries: Unshipped,
    pub applied: SharedCounter,
    pub state_bytes: u64,
    /// Whether the replica is loaded and not known to be wrong.
    pub is_sound: bool,
}

impl Replica {
    /// The last slot that the replica can have acknowledged. Each entry up to this slot has already been
    /// added to `entries`, or never will be.
    fn last(&self) -> u64 {
        self.applied.get().max(self.entries.newest().0)
    }
}

/// An active group.
#[derive(Clone, Default)]
pub(super) struct Active {
    /// The members. During a move, these are both the old and the new ones.
    pub members: NodeSet,
    pub witnesses: NodeSet,
    /// Whether the group is changing its members or its protocol.
    pub is_moving: bool,
    pub is_eventual: bool,
    /// Whether the group serves keys. Otherwise a resize is filling it, or has replaced it.
    pub is_owner: bool,
    pub replica: Option<Replica>,
    /// Set if what is shipped of the group needs signatures.
    pub signers: Option<Arc<Signers>>,
}

/// The last report of a node.
#[derive(Clone, Copy, Default)]
struct LastReport {
    at_ms: u64,
    /// When the node's ledger was created, which distinguishes its runs.
    begun_ms: u64,
    is_leaving: bool,
}

/// Another member's last report on a group.
#[derive(Clone, Copy)]
struct Peer {
    rank: u8,
    applied: u64,
    sent_ms: u64,
    /// When the first report from this run of the member arrived.
    since_ms: u64,
}

#[derive(Default)]
struct Group {
    facts: Active,
    progress: Progress,
    peers: SortedMap<NodeId, Peer>,
    /// When this node first saw the group. `dropped_ms` and `left_ms` are when it found the group dropped and
    /// its own replica removed.
    seen_ms: u64,
    dropped_ms: Option<u64>,
    left_ms: Option<u64>,
    /// A time at which the group did not exist yet; 0 if it is older than the ledger.
    absent_ms: u64,
    /// Set while this node is behind: a slot that a peer has applied and this node has not, and since when.
    behind: Option<(u64, u64)>,
    /// Since when this node lacks the next entry to ship.
    lacking_ms: Option<u64>,
    /// When the last read barrier began. `confirmed_ms` is when the last successful one began.
    barrier_ms: u64,
    confirmed_ms: SharedCounter,
    /// The time of the newest known checkpoint, and of the full checkpoint that it builds on.
    root: (u64, u64),
    /// If `progress` names no checkpoint but the destination has some of this plan, the time of the oldest.
    /// Otherwise 0.
    unrecorded_ms: u64,
    /// When a checkpoint may be tried again.
    retry_ms: u64,
    /// Since when too few members have signed this node's rows, and since when they have said that they cannot.
    unsigned_ms: Option<u64>,
    refused_ms: Option<u64>,
    /// The entries up to this slot are not shipped, because too few members have them.
    skipped: u64,
    /// Whether this node, while leaving, has given up on signatures for a row without entries.
    is_closed: bool,
}

impl Group {
    /// Whether the replica can ship the log without leaving a hole: it has the next entry, or nothing is left
    /// to ship.
    fn can_continue(&self, replica: &Replica) -> bool {
        let slot = self.progress.slot;
        self.facts.is_eventual || replica.last() <= slot || replica.entries.has(slot + 1)
    }

    /// Updates the group's facts, which are `None` once it is dropped. Returns whether the ledger must keep
    /// the group.
    fn observe(&mut self, now: u64, facts: Option<Active>) -> bool {
        match facts {
            Some(mut facts) => {
                let (slot, left_ms) = (self.progress.slot, self.left_ms.unwrap_or(now));
                let is_needed = |it: &Replica| now < left_ms + LINGER_MS || it.entries.has(slot + 1);
                let former = self.facts.replica.take().filter(|it| facts.replica.is_none() && is_needed(it));
                self.left_ms = former.as_ref().map(|_| left_ms);
                // A replica that has left still needs signatures for its last entries.
                facts.signers = facts.signers.or(self.facts.signers.take().filter(|_| former.is_some()));
                facts.replica = facts.replica.or(former);
                self.facts = facts;
            }
            None => _ = self.dropped_ms.get_or_insert(now),
        }
        let lingers = self.dropped_ms.is_none_or(|dropped| now < dropped + LINGER_MS);
        let Some(replica) = &self.facts.replica else { return lingers };
        let applied = replica.applied.get();
        replica.entries.trim(self.progress.slot);
        // Another node has taken over.
        self.unsigned_ms.take_if(|since| *since <= self.progress.through_ms);
        replica.entries.free_spares(now);
        let ahead = self.peers.values().map(|peer| peer.applied).max().filter(|slot| applied < *slot);
        let earlier = self.behind.filter(|(slot, _)| applied < *slot);
        self.behind =
            ahead.filter(|_| !self.facts.is_eventual).and_then(|slot| earlier.or(Some((slot, now))));
        self.lacking_ms = (!self.can_continue(replica)).then(|| self.lacking_ms.unwrap_or(now));
        lingers || replica.is_sound && self.left_ms.is_none() && self.progress.through_ms < FOREVER_MS
    }

    /// The newest time that can be restored; 0 for none.
    fn covered_ms(&self) -> u64 {
        let lacks_state = self.facts.is_eventual && self.progress.checkpoint_ms == 0;
        self.absent_ms.max(if lacks_state { 0 } else { self.progress.covered_ms })
    }
}

pub(super) struct Ledger {
    me: NodeId,
    pub plan: Plan,
    begun_ms: u64,
    groups: SortedMap<u32, Group>,
    /// The last report of each node that has reported within `TAKEOVER_MS`.
    heard: SortedMap<NodeId, LastReport>,
    /// Which log objects the nodes have written.
    pub stretches: stretches::Stretches,
    /// `groups` has every group that was created by this time.
    catalog_ms: u64,
    /// The last value of `restorable_ms`, which stays valid unless it falls into a gap.
    claimed_ms: Option<u64>,
    /// Whether this node cannot use the destination.
    pub is_failing: bool,
    /// Checkpoints older than this time must be renewed.
    pub wanted_ms: u64,
    /// Like `wanted_ms`, for eventual groups only.
    pub states_wanted_ms: u64,
    /// Writes that were acknowledged by this time must be shipped immediately.
    pub flush_ms: u64,
    /// When this node stopped acknowledging writes, or the plan ended. If set, the node ships everything that
    /// it has, whatever its rank.
    pub leaving_ms: Option<u64>,
    pub gaps: Vec<[u64; 2]>,
    /// The gaps that this node has found and not yet announced.
    pub new_gaps: Vec<[u64; 2]>,
    /// The groups after which the next report and the next log object begin. The groups rotate, because not
    /// all may fit.
    report_turn: u32,
    object_turn: u32,
}

/// Adds a gap. Returns false if a known one contains it.
fn add_gap(gaps: &mut Vec<[u64; 2]>, [from, to]: [u64; 2]) -> bool {
    let touching = Vec::from_iter(gaps.extract_if(.., |[begin, end]| *begin <= to && from <= *end));
    gaps.push(touching.iter().fold([from, to], |[from, to], [begin, end]| [from.min(*begin), to.max(*end)]));
    gaps.arrange();
    gaps.drain(..gaps.len().saturating_sub(GAPS_MAX));
    !touching.iter().any(|[begin, end]| *begin <= from && to <= *end)
}

impl Ledger {
    pub fn new(me: NodeId, plan: Plan, now: u64) -> Ledger {
        Ledger {
            me,
            plan,
            begun_ms: now,
            groups: SortedMap::new(),
            heard: SortedMap::new(),
            stretches: stretches::Stretches::default(),
            catalog_ms: 0,
            claimed_ms: None,
            is_failing: false,
            wanted_ms: 0,
            states_wanted_ms: 0,
            flush_ms: 0,
            leaving_ms: None,
            gaps: Vec::new(),
            new_gaps: Vec::new(),
            report_turn: 0,
            object_turn: 0,
        }
    }

    /// Takes the active groups of a catalog that has all changes up to `catalog_slot` of group 1.
    pub fn observe(&mut self, now: u64, mut active: SortedMap<u32, Active>, catalog_slot: u64) {
        let horizon = now.saturating_sub(self.plan.retention_ms);
        self.gaps.retain(|[_, to]| horizon < *to);
        self.stretches.forget_before(horizon);
        for id in active.keys() {
            let new = || Group { seen_ms: now, absent_ms: self.catalog_ms, ..Group::default() };
            self.groups.entry(*id).or_insert_with(new);
        }
        self.heard.retain(|_, heard| now < heard.at_ms + TAKEOVER_MS);
        self.groups.retain(|id, group| {
            let members = group.facts.members;
            group.peers.retain(|node, _| members.contains(*node) && self.heard.contains_key(node));
            group.observe(now, active.remove(id))
        });
        if let Some(first) = self.groups.get(&GROUP_ONE.0).filter(|it| it.progress.slot <= catalog_slot) {
            self.catalog_ms = first.progress.covered_ms;
        }
        self.note_unchanged_states(now);
        self.claimed_ms = self.restorable_ms();
    }

    /// Whether this node raises the alerts for the cluster, because it has the lowest position of those that
    /// report.
    pub fn is_first(&self) -> bool {
        self.heard.keys().all(|node| self.me < *node)
    }

    /// Whether all nodes that are not leaving have reported since `time`.
    pub fn has_heard_all_since(&self, time: u64) -> bool {
        self.heard.values().all(|heard| heard.is_leaving || time <= heard.at_ms)
    }

    /// This node's fitness to ship the group; 0 if it cannot. Being able to continue the log counts more than
    /// reaching the destination, which may come back.
    fn rank(&self, group: &Group, now: u64) -> u8 {
        let is_current =
            group.left_ms.is_none() && group.behind.is_none_or(|(_, since)| now < since + TAKEOVER_MS);
        match group.facts.replica.as_ref().filter(|it| it.is_sound && is_current) {
            Some(replica) => 1 + 2 * u8::from(group.can_continue(replica)) + u8::from(!self.is_failing),
            None => 0,
        }
    }

    /// Whether this node should ship the group. Among equal ranks, the node that took the last checkpoint
    /// wins, because only it can make the next a delta.
    fn is_best(&self, id: u32, group: &Group, now: u64) -> bool {
        let members = group.facts.members;
        let has_reported = |node: NodeId| node == self.me || group.peers.contains_key(&node);
        let has_listened = members.without(group.facts.witnesses).iter().all(has_reported)
            || group.seen_ms + TAKEOVER_MS <= now;
        let order = |node: NodeId, rank: u8| {
            let turn = members.iter().position(|it| it == node).map(|at| (at + id as usize) % members.len());
            (rank, u64::from(node.0) == group.progress.checkpoint_node, turn)
        };
        let own = order(self.me, self.rank(group, now));
        has_listened && 0 < own.0 && group.peers.iter().all(|(node, peer)| order(*node, peer.rank) < own)
    }

    /// The groups that this node ships.
    fn shipped_here(&self, now: u64) -> impl Iterator<Item = (&u32, &Group)> {
        self.groups
            .iter()
            .filter(move |(id, group)| group.dropped_ms.is_none() && self.is_best(**id, group, now))
    }

    pub fn record(&self, id: u32) -> Option<Progress> {
        self.groups.get(&id).map(|group| group.progress)
    }

    /// Whether every node that is up has had the time to report.
    pub fn has_listened(&self, now: u64) -> bool {
        self.begun_ms + TAKEOVER_MS <= now
    }

    /// The progress of all groups that are not dropped, each with whether this node ships it.
    pub fn records(&self, now: u64) -> SortedMap<u32, (Progress, bool)> {
        let live = self.groups.iter().filter(|(_, group)| group.dropped_ms.is_none());
        live.map(|(id, group)| (*id, (group.progress, self.is_best(*id, group, now)))).collect()
    }

    /// All groups in rotation, beginning with the one after `after`.
    fn in_turn(&self, after: u32) -> impl Iterator<Item = (&u32, &Group)> {
        self.groups.range(after + 1..).chain(self.groups.range(..=after))
    }

    /// Records a span that cannot be restored, clipped to the time that the plan covers.
    pub fn found_gap(&mut self, now: u64, [from, to]: [u64; 2]) {
        let gap = [from.max(self.plan.since_ms).max(now.saturating_sub(self.plan.retention_ms)), to];
        if gap[0] < gap[1] && add_gap(&mut self.gaps, gap) {
            add_gap(&mut self.new_gaps, gap);
        }
    }

    /// Applies `change` to a group's progress after this node has written an object. If the group can be
    /// restored again after a hole in its log, this also records the gap.
    fn update(&mut self, now: u64, id: u32, change: impl FnOnce(&mut Progress)) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let (before, mut end_ms) = (group.progress, group.covered_ms());
        let progress = &mut group.progress;
        change(progress);
        group.facts.replica.iter().for_each(|replica| replica.entries.trim(progress.slot));
        let ended_ms = group.dropped_ms.filter(|_| progress.through_ms == FOREVER_MS);
        let resumed_ms = match (progress.is_continuous(), ended_ms) {
            (true, _) => progress.checkpoint_ms.max(progress.checkpoint_timestamp_ms),
            (false, Some(ended_ms)) => ended_ms,
            (false, None) => return,
        };
        let had_lost_entries = before.checkpoint_slot < before.lost_slot;
        if had_lost_entries {
            // The loss was recorded as the newest gap when it was found. Continue from the end of that gap.
            end_ms = self.gaps.last().map_or(end_ms, |[_, to]| end_ms.min(*to));
        }
        if end_ms == 0 && before.checkpoint_ms == 0 {
            // No progress is recorded, perhaps because all nodes crashed before they saved it. Begin the gap
            // at the oldest checkpoint that the destination has.
            end_ms = group.unrecorded_ms;
        }
        let was_broken = had_lost_entries || progress.covered_slot < progress.hole;
        if was_broken {
            progress.start_ms = progress.start_ms.max(progress.checkpoint_timestamp_ms);
        }
        (progress.covered_ms, progress.covered_slot) =
            (progress.covered_ms.max(progress.through_ms), progress.slot);
        if was_broken && 0 < end_ms {
            self.found_gap(now, [end_ms, resumed_ms]);
        }
    }

    /// A group whose newest state needs objects that the destination has lost.
    pub fn damaged_group(&self) -> Option<u32> {
        let is_damaged = |group: &Group| group.dropped_ms.is_none() && group.progress.has_lost_objects();
        self.groups.iter().find(|(_, group)| is_damaged(group)).map(|(id, _)| *id)
    }

    /// The group whose backup ends first.
    pub fn slowest_group(&self) -> Option<u32> {
        self.groups.iter().min_by_key(|(_, group)| group.covered_ms()).map(|(id, _)| *id)
    }

    /// The newest time that can be restored.
    pub fn restorable_ms(&self) -> Option<u64> {
        self.restorable_until(self.catalog_ms)
    }

    /// The newest time up to `limit_ms` that all groups cover and that is in no gap.
    fn restorable_until(&self, limit_ms: u64) -> Option<u64> {
        if self.damaged_group().is_some() {
            return None;
        }
        let newest = self.groups.values().map(Group::covered_ms).fold(limit_ms, u64::min);
        let start_ms = self.groups.values().map(|group| group.progress.start_ms).fold(1, u64::max);
        let is_outside_gaps = |time: &u64| self.gaps.iter().all(|[from, to]| time <= from || to <= time);
        // A group that has just got a checkpoint covers nothing before it.
        Some(newest)
            .filter(|time| start_ms <= *time && is_outside_gaps(time))
            .max(self.claimed_ms.filter(is_outside_gaps))
    }
}
