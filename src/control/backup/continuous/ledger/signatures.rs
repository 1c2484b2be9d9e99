//! What the ledger does for a Byzantine-tolerant group, whose rows need the signatures of other members.

use super::super::certificates::Signers;
use super::super::certificates::collect::Outcome;
use super::super::objects::{Checkpoint, Row};
use super::rows::OBJECT_BYTES;
use super::{Group, Ledger, TAKEOVER_MS};
use quorate_core::base::{Arrange, NodeSet};
use quorate_core::limits::BATCH_BYTES_MAX;
use quorate_replica::groups::unshipped::Run;
use std::sync::Arc;

/// A dropped group whose members have forgotten it holds the backup back for this long.
const DROPPED_MS_MAX: u64 = 4 * TAKEOVER_MS;

/// What this node's replica knows of another node's row.
pub(in super::super) enum Review {
    Behind,
    Unknown,
    /// It has only the entries after this slot.
    Lacks(u64),
    /// The runs with the row's entries and the next one. If there is no next one, up to when the group had none.
    Has {
        runs: Vec<Arc<Run>>,
        idle_ms: Option<u64>,
    },
}

impl Ledger {
    pub fn signers(&self, id: u32) -> Option<Arc<Signers>> {
        self.groups.get(&id)?.facts.signers.clone()
    }

    /// The newest time at which a quorum has reported no entry after `last`.
    fn quorum_idle_ms(&self, group: &Group, last: u64) -> Option<u64> {
        let mut idle = Vec::from_iter(group.peers.iter().filter(|(_, peer)| peer.applied <= last));
        idle.arrange_by_key(|(_, peer)| std::cmp::Reverse(peer.sent_ms));
        let (signers, mut nodes) = (group.facts.signers.as_ref()?, NodeSet::from_iter([self.me]));
        let completing = idle.into_iter().find(|(node, _)| {
            nodes.insert(**node);
            signers.is_quorum(nodes)
        });
        completing.map(|(_, peer)| peer.sent_ms)
    }

    pub fn review(&self, row: &Row, now: u64) -> Review {
        let Some((group, replica)) =
            self.groups.get(&row.group).and_then(|it| Some((it, it.facts.replica.as_ref()?)))
        else {
            return Review::Lacks(row.last);
        };
        let (applied, (_, newest_ms)) = (replica.last(), replica.entries.newest());
        if !replica.is_sound || row.is_dropped && (group.dropped_ms.is_none() || row.last < applied) {
            return Review::Unknown;
        } else if applied < row.last {
            return Review::Behind;
        }
        let before = row.first.saturating_sub(1);
        let mut runs = replica.entries.after(before, 2 * OBJECT_BYTES + BATCH_BYTES_MAX);
        runs.retain(|run| run.first <= row.last + 1);
        let begin = runs.first().map_or(row.last, |run| run.first.saturating_sub(1));
        if row.first <= row.last && (before < begin || runs.last().is_none_or(|run| run.last < row.last)) {
            // Entries that another node has shipped are no loss.
            let is_shipped = row.first <= group.progress.slot;
            let end = runs.last().map_or(row.last, |run| run.last);
            return if is_shipped {
                Review::Unknown
            } else {
                Review::Lacks(if before < begin { begin } else { end })
            };
        }
        let idle_ms =
            self.quorum_idle_ms(group, row.last).max(group.dropped_ms).max(Some(newest_ms.min(now)));
        Review::Has { runs, idle_ms: idle_ms.filter(|_| applied == row.last) }
    }

    /// Records whether the members have signed a row. Returns whether to ship it.
    pub fn signed(&mut self, now: u64, row: &Row, outcome: Outcome) -> bool {
        let Some(group) = self.groups.get_mut(&row.group) else { return false };
        if outcome == Outcome::Certified {
            (group.unsigned_ms, group.refused_ms) = (None, None);
            return true;
        }
        // The others have left first. No write is lost, only the knowledge that there was none.
        if self.leaving_ms.is_some() && row.last < row.first {
            (group.is_closed, group.unsigned_ms) = (true, None);
            return false;
        }
        group.unsigned_ms.get_or_insert(now);
        if let Some(dropped_ms) = group.dropped_ms.filter(|time| time + DROPPED_MS_MAX <= now) {
            let signed_ms = group.progress.through_ms;
            self.found_gap(now, [signed_ms, dropped_ms]);
            return true;
        }
        let Outcome::Refused(slot) = outcome else {
            group.refused_ms = None;
            return false;
        };
        // The members begin to keep entries at different slots, so the first ones are skipped at once. Later, a hole
        // is permanent, and a member that is only starting gets time.
        if group.progress.slot == 0 && 1 < row.first
            || *group.refused_ms.get_or_insert(now) + TAKEOVER_MS <= now
        {
            group.skipped = group.skipped.max(slot.max(row.first).min(row.last));
        }
        false
    }

    /// Records that enough members have signed a checkpoint that was just taken.
    pub fn signed_checkpoint(&mut self, checkpoint: &Checkpoint) {
        let group = self
            .groups
            .get_mut(&checkpoint.group)
            .filter(|it| it.progress.checkpoint_ms == checkpoint.taken_ms);
        group.into_iter().for_each(|it| it.progress.is_checkpoint_signed = true);
    }

    /// A group that this node ships, and whose members have signed nothing for `wait_ms`.
    pub fn unsigned_group(&self, now: u64, wait_ms: u64) -> Option<u32> {
        let is_stuck = |group: &Group| group.unsigned_ms.is_some_and(|since| since + wait_ms <= now);
        self.groups.iter().find(|(_, group)| is_stuck(group)).map(|(id, _)| *id)
    }
}

impl Group {
    pub(super) fn lacks_signed_checkpoint(&self) -> bool {
        self.facts.signers.is_some() && !self.progress.is_checkpoint_signed
    }
}
