//! [`Ledger`]: how far each group is shipped, and what this node does next. It does no I/O and reads no clock.
//!
//! All members of a group keep its unshipped entries, and tell every node about it once a second. The one with the best rank ships. Two
//! may think so for a moment, which only costs space, because committed entries are equal everywhere.
//!
//! ```text
//! report   since u64 · gaps u8 · (from u64 · to u64)... · (group u32 · rank u8 · applied u64 · `Progress`)...
//! ```

use super::Plan;
use super::objects::{Checkpoint, Row};
use crate::groups::unshipped::{Run, Unshipped};
use bytes::{Buf, BufMut};
use quorate_core::base::{Arrange, NodeId, NodeSet, Number, SortedMap};

/// A node that is silent, or behind its peers, for this long leaves its groups to them.
pub(super) const PATIENCE_MS: u64 = 5000;
/// An entry that a report does not count yet is at most this much older than the report.
const REPORT_LAG_MS: u64 = 1000;
const GAPS_MAX: usize = 16;
const ROWS_PER_REPORT: usize = 180;
const OBJECT_BYTES: usize = 8 << 20;
/// A log that is larger than the state and than this causes a checkpoint, though at most once in `CHECKPOINT_PAUSE_MS`.
const LOG_BYTES_MIN: u64 = 64 << 20;
const CHECKPOINT_PAUSE_MS: u64 = 60_000;
/// An eventual group has only checkpoints.
const EVENTUAL_CHECKPOINT_MS: u64 = 300_000;

/// What the destination has of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Progress {
    /// It has all entries after `hole` and up to `slot`.
    slot: u64,
    hole: u64,
    through_ms: u64,
    log_bytes: u64,
    /// The newest checkpoint, with `log_bytes` as it was then.
    checkpoint_ms: u64,
    checkpoint_slot: u64,
    checkpoint_node: u64,
    checkpoint_log_bytes: u64,
    /// The newest time that can be restored; 0 for none.
    covered_ms: u64,
}

impl Progress {
    fn fields(&mut self) -> [&mut u64; 9] {
        let Progress {
            slot,
            hole,
            through_ms,
            log_bytes,
            checkpoint_ms,
            checkpoint_slot,
            checkpoint_node,
            checkpoint_log_bytes,
            covered_ms,
        } = self;
        [
            slot,
            hole,
            through_ms,
            log_bytes,
            checkpoint_ms,
            checkpoint_slot,
            checkpoint_node,
            checkpoint_log_bytes,
            covered_ms,
        ]
    }

    fn is_restorable(&self) -> bool {
        self.hole <= self.checkpoint_slot
    }

    fn merge(&mut self, other: Progress) {
        let (mut older, newer) = if self.slot < other.slot { (*self, other) } else { (other, *self) };
        // Another member may have shipped what one had to leave out.
        older.hole = if newer.hole <= older.slot { older.hole.min(newer.hole) } else { newer.hole };
        let checkpoint = if self.checkpoint_ms < other.checkpoint_ms { other } else { *self };
        *self = Progress {
            slot: newer.slot,
            hole: older.hole,
            through_ms: older.through_ms.max(newer.through_ms),
            log_bytes: older.log_bytes.max(newer.log_bytes),
            covered_ms: older.covered_ms.max(newer.covered_ms),
            ..checkpoint
        };
    }
}

/// This node's replica of a group.
#[derive(Clone, Default)]
pub(super) struct Replica {
    pub entries: Unshipped,
    pub applied: Number,
    pub state_bytes: u64,
    /// It is loaded, and not known to be wrong.
    pub is_sound: bool,
}

/// An active group.
#[derive(Clone, Default)]
pub(super) struct Active {
    pub members: NodeSet,
    pub is_eventual: bool,
    /// It serves keys. Otherwise a resize is filling it, or has replaced it.
    pub is_owner: bool,
    pub replica: Option<Replica>,
}

#[derive(Clone, Copy)]
struct Peer {
    rank: u8,
    applied: u64,
    heard_ms: u64,
}

#[derive(Default)]
struct Group {
    facts: Active,
    progress: Progress,
    peers: SortedMap<NodeId, Peer>,
    /// When this node has first seen it, and found it dropped.
    seen_ms: u64,
    dropped_ms: Option<u64>,
    /// A slot that a peer had applied at that time, and this node has not yet.
    behind: Option<(u64, u64)>,
    /// When a checkpoint may be tried again.
    retry_ms: u64,
}

pub(super) struct Ledger {
    me: NodeId,
    pub plan: Plan,
    begun_ms: u64,
    groups: SortedMap<u32, Group>,
    heard: SortedMap<NodeId, u64>,
    /// This node cannot use the destination.
    pub is_failing: bool,
    /// Older checkpoints are to be renewed.
    pub wanted_ms: u64,
    pub gaps: Vec<[u64; 2]>,
    /// Those that this node has found, until they are announced.
    pub new_gaps: Vec<[u64; 2]>,
    /// The groups after which the next report and the next object begin.
    turns: [u32; 2],
}

/// Adds a gap. Returns false if it touches a known one.
fn add_gap(gaps: &mut Vec<[u64; 2]>, [from, to]: [u64; 2]) -> bool {
    let touching = Vec::from_iter(gaps.extract_if(.., |[begin, end]| *begin <= to && from <= *end));
    gaps.push(touching.iter().fold([from, to], |[from, to], [begin, end]| [from.min(*begin), to.max(*end)]));
    gaps.arrange();
    gaps.drain(..gaps.len().saturating_sub(GAPS_MAX));
    touching.is_empty()
}

impl Ledger {
    pub fn new(me: NodeId, plan: Plan, now: u64) -> Ledger {
        let (groups, heard, gaps, new_gaps) = Default::default();
        Ledger {
            me,
            plan,
            begun_ms: now,
            groups,
            heard,
            is_failing: false,
            wanted_ms: 0,
            gaps,
            new_gaps,
            turns: [0; 2],
        }
    }

    /// Takes the active groups. A dropped one stays until its last entries are shipped.
    pub fn observe(&mut self, now: u64, mut active: SortedMap<u32, Active>) {
        self.gaps.retain(|[_, to]| now < to.saturating_add(self.plan.retention_ms));
        active.keys().for_each(|id| {
            _ = self.groups.entry(*id).or_insert_with(|| Group { seen_ms: now, ..Group::default() })
        });
        self.groups.retain(|id, group| {
            match active.remove(id) {
                Some(facts) => group.facts = facts,
                None => _ = group.dropped_ms.get_or_insert(now),
            }
            let Some(replica) = &group.facts.replica else { return group.dropped_ms.is_none() };
            let applied = replica.applied.get();
            replica.entries.trim(group.progress.slot);
            let ahead = group.peers.values().map(|peer| peer.applied).max().filter(|slot| applied < *slot);
            let earlier = group.behind.filter(|(slot, _)| applied < *slot);
            group.behind =
                ahead.filter(|_| !group.facts.is_eventual).and_then(|slot| earlier.or(Some((slot, now))));
            group.dropped_ms.is_none_or(|dropped| group.progress.through_ms < dropped)
        });
        let heard = &self.heard;
        for group in self.groups.values_mut() {
            let members = group.facts.members;
            group.peers.retain(|node, _| {
                members.contains(*node) && heard.get(node).is_some_and(|at| now < at + PATIENCE_MS)
            });
        }
    }

    fn is_alive(&self, node: NodeId, now: u64) -> bool {
        node == self.me || self.heard.get(&node).is_some_and(|at| now < at + PATIENCE_MS)
    }

    /// Whether this node speaks for all in alerts.
    pub fn is_first(&self, now: u64) -> bool {
        !self.heard.keys().any(|node| *node < self.me && self.is_alive(*node, now))
    }

    /// 0 if it cannot ship. To continue the log matters more than to reach the destination, which may come back.
    fn rank(&self, group: &Group, now: u64) -> u8 {
        let is_current = group.behind.is_none_or(|(_, since)| now < since + PATIENCE_MS);
        let Some(replica) = group.facts.replica.as_ref().filter(|it| it.is_sound && is_current) else {
            return 0;
        };
        let slot = group.progress.slot;
        let continues =
            group.facts.is_eventual || replica.applied.get() <= slot || replica.entries.has(slot + 1);
        1 + 2 * u8::from(continues) + u8::from(!self.is_failing)
    }

    /// Among equals, the node of the last checkpoint stays, because only that can make the next a delta.
    pub fn ships(&self, id: u32, now: u64) -> bool {
        let Some(group) = self.groups.get(&id) else { return false };
        let members = group.facts.members;
        let has_listened = members.len() == 1 || self.begun_ms + PATIENCE_MS / 2 <= now;
        let order = |node: NodeId, rank: u8| {
            let turn = members.iter().position(|it| it == node).map(|at| (at + id as usize) % members.len());
            (rank, u64::from(node.0) == group.progress.checkpoint_node, turn)
        };
        let own = order(self.me, self.rank(group, now));
        let is_best = group.peers.iter().all(|(node, peer)| order(*node, peer.rank) < own);
        has_listened && 0 < own.0 && (is_best || group.dropped_ms.is_some())
    }

    /// At most `count` reports, which continue with the groups after those of the last.
    pub fn reports(&mut self, now: u64, count: usize) -> Vec<Vec<u8>> {
        let hosted = self.in_turn(self.turns[0]).filter(|(_, group)| group.facts.replica.is_some());
        let hosted = Vec::from_iter(hosted.take(count * ROWS_PER_REPORT));
        let mut reports = Vec::from_iter(hosted.chunks(ROWS_PER_REPORT).map(|some| self.report(now, some)));
        reports.extend(hosted.is_empty().then(|| self.report(now, &[])));
        self.turns[0] = hosted.last().map_or(0, |(id, _)| **id);
        reports
    }

    /// One report of all groups, for `hear` after a restart.
    pub fn save(&self, now: u64) -> Vec<u8> {
        self.report(now, &Vec::from_iter(&self.groups))
    }

    fn in_turn(&self, after: u32) -> impl Iterator<Item = (&u32, &Group)> {
        self.groups.range(after + 1..).chain(self.groups.range(..=after))
    }

    fn report(&self, now: u64, groups: &[(&u32, &Group)]) -> Vec<u8> {
        let mut out = self.plan.since_ms.to_le_bytes().to_vec();
        out.push(self.gaps.len() as u8);
        self.gaps.iter().flatten().for_each(|time| out.put_u64_le(*time));
        for (id, group) in groups {
            out.put_u32_le(**id);
            out.push(self.rank(group, now));
            out.put_u64_le(group.facts.replica.as_ref().map_or(0, |it| it.applied.get()));
            { group.progress }.fields().into_iter().for_each(|field| out.put_u64_le(*field));
        }
        out
    }

    /// Takes a report as far as it is valid.
    pub fn hear(&mut self, now: u64, from: NodeId, mut bytes: &[u8]) -> Option<()> {
        let number = |bytes: &mut &[u8]| bytes.try_get_u64_le().ok().filter(|number| *number < 1 << 62);
        number(&mut bytes).filter(|since| *since == self.plan.since_ms)?;
        self.heard.extend((from != self.me).then_some((from, now)));
        for _ in 0..bytes.try_get_u8().ok()? {
            add_gap(&mut self.gaps, [number(&mut bytes)?, number(&mut bytes)?]);
        }
        loop {
            let (id, rank, applied) =
                (bytes.try_get_u32_le().ok()?, bytes.try_get_u8().ok()?, number(&mut bytes)?);
            let mut progress = Progress::default();
            progress.fields().into_iter().try_for_each(|field| number(&mut bytes).map(|it| *field = it))?;
            if let Some(group) =
                self.groups.get_mut(&id).filter(|it| from == self.me || it.facts.members.contains(from))
            {
                group.progress.merge(progress);
                group
                    .peers
                    .extend((from != self.me).then_some((from, Peer { rank, applied, heard_ms: now })));
            }
        }
    }

    /// The time up to which the group has no entry after `last`, if a majority is there and has none.
    fn idle_through(&self, group: &Group, last: u64, now: u64) -> Option<u64> {
        let members = group.facts.members;
        group.peers.values().all(|peer| peer.applied <= last).then_some(())?;
        let has_majority =
            members.len() < 2 * members.iter().filter(|node| self.is_alive(*node, now)).count();
        let reported = group.peers.values().map(|peer| peer.heard_ms).fold(now, u64::min);
        group.dropped_ms.or(has_majority.then_some(reported.saturating_sub(REPORT_LAG_MS)))
    }

    /// The content of the next object of the log, and whether more is waiting.
    pub fn next_rows(&mut self, now: u64) -> (Vec<(Row, Vec<Run>)>, bool) {
        let (mut rows, mut room, mut turn) = (Vec::new(), OBJECT_BYTES, self.turns[1]);
        for (id, group) in self.in_turn(turn).filter(|(id, _)| self.ships(**id, now)) {
            let (Some(replica), Progress { slot, through_ms, .. }) = (&group.facts.replica, group.progress)
            else {
                continue;
            };
            // An entry is recorded before it counts as applied, so none up to this slot is still to come.
            let applied = if group.facts.is_eventual { slot } else { replica.applied.get() };
            let runs = replica.entries.after(slot, room);
            let (first, last) = match (runs.first(), runs.last()) {
                (Some(first), Some(last)) => (first.first, last.last),
                _ if room == 0 => (slot + 1, slot),
                _ => (slot.max(applied) + 1, slot.max(applied)),
            };
            let idle = match group.facts.is_eventual {
                true => group.dropped_ms.or(Some(now)),
                false => self.idle_through(group, last, now).filter(|_| applied <= last),
            };
            let written = runs.iter().map(|run| run.last_stamp.saturating_sub(1));
            let bytes: usize = runs.iter().map(|run| run.bytes.len()).sum();
            (turn, room) = (if 0 < bytes { *id } else { turn }, room.saturating_sub(bytes));
            let (through_ms, is_dropped) =
                (written.chain(idle).fold(through_ms, u64::max), group.dropped_ms.and(idle).is_some());
            let (bytes, is_eventual) = (bytes as u32, group.facts.is_eventual);
            rows.push((
                Row { group: *id, first, last, through_ms, stored_bytes: 0, bytes, is_dropped, is_eventual },
                runs,
            ));
        }
        self.turns[1] = turn;
        (rows, room == 0)
    }

    /// The destination has an object with these rows.
    pub fn shipped(&mut self, rows: &[Row]) {
        for row in rows {
            self.update(row.group, |known| {
                let hole = if known.slot + 1 < row.first { row.first - 1 } else { known.hole };
                let log_bytes = known.log_bytes + u64::from(row.bytes);
                known.merge(Progress {
                    slot: row.last,
                    hole,
                    through_ms: row.through_ms,
                    log_bytes,
                    ..*known
                });
            });
        }
    }

    pub fn checkpointed(&mut self, Checkpoint { group, taken_ms, node, slot, .. }: Checkpoint) {
        self.update(group, |known| {
            let (checkpoint_node, checkpoint_log_bytes) = (node.into(), known.log_bytes);
            known.merge(Progress {
                checkpoint_ms: taken_ms,
                checkpoint_slot: slot,
                checkpoint_node,
                checkpoint_log_bytes,
                ..*known
            });
        });
    }

    pub fn checkpoint_failed(&mut self, id: u32, now: u64) {
        self.groups.entry(id).and_modify(|group| group.retry_ms = now + PATIENCE_MS);
    }

    fn update(&mut self, id: u32, change: impl FnOnce(&mut Progress)) {
        let Some(Group { progress, facts, .. }) = self.groups.get_mut(&id) else { return };
        let before = *progress;
        change(progress);
        facts.replica.iter().for_each(|replica| replica.entries.trim(progress.slot));
        if progress.is_restorable() {
            let gap = [before.covered_ms, progress.checkpoint_ms];
            let was_broken = !before.is_restorable() || before.hole < progress.hole;
            if was_broken && (1..gap[1]).contains(&gap[0]) && add_gap(&mut self.gaps, gap) {
                self.new_gaps.push(gap);
            }
            progress.covered_ms = progress.covered_ms.max(progress.through_ms);
        }
    }

    fn interval_ms(&self, group: &Group) -> u64 {
        self.plan.checkpoint_ms.min(if group.facts.is_eventual { EVENTUAL_CHECKPOINT_MS } else { u64::MAX })
    }

    /// The groups of which this node is to take a checkpoint, and whether it may try now.
    pub fn checkpoints_due(&self, now: u64) -> impl Iterator<Item = (u32, bool)> {
        let is_due = move |group: &Group| {
            let (known, replica) = (group.progress, group.facts.replica.as_ref()?);
            // The replicas of an eventual group have slots of their own.
            let is_foreign = group.facts.is_eventual && known.checkpoint_node != u64::from(self.me.0);
            let has_changed = is_foreign || known.checkpoint_slot != replica.applied.get();
            let age = now.saturating_sub(known.checkpoint_ms);
            let logged = known.log_bytes.saturating_sub(known.checkpoint_log_bytes);
            let is_long = CHECKPOINT_PAUSE_MS <= age && LOG_BYTES_MIN.max(replica.state_bytes) <= logged;
            let is_old = self.interval_ms(group) <= age || known.checkpoint_ms < self.wanted_ms;
            let is_kept = group.dropped_ms.is_none() && (group.facts.is_owner || !known.is_restorable());
            Some(is_kept && (!known.is_restorable() || has_changed && (is_old || is_long)))
        };
        let due = self
            .groups
            .iter()
            .filter(move |(id, group)| is_due(group) == Some(true) && self.ships(**id, now));
        due.map(move |(id, group)| (*id, group.retry_ms <= now && !self.is_failing))
    }

    /// When the group's newest checkpoint was taken, if this node did that and still has its replica.
    pub fn own_checkpoint_ms(&self, id: u32) -> Option<u64> {
        let group =
            self.groups.get(&id).filter(|it| it.facts.replica.is_some() && it.dropped_ms.is_none())?;
        (group.progress.checkpoint_node == u64::from(self.me.0)).then_some(group.progress.checkpoint_ms)
    }

    /// The newest time that can be restored.
    pub fn restorable_ms(&self) -> Option<u64> {
        let of = |group: &Group| match (group.progress, group.facts.is_eventual) {
            (Progress { checkpoint_ms: 1.., covered_ms: 1.., .. }, _)
            | (Progress { covered_ms: 1.., .. }, false) => Some(group.progress.covered_ms),
            // A group that is younger than the backup did not exist before.
            _ => Some(group.seen_ms).filter(|seen| self.begun_ms < *seen),
        };
        let all = self.groups.values().filter(|group| group.dropped_ms.is_none()).map(of);
        all.min().flatten()
    }
}

#[cfg(test)]
#[path = "ledger_tests.rs"]
mod tests;
