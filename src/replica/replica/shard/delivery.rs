//! Delivers what a core has decided in a turn: committed entries, digest requests and read indexes.

use super::Effects;
use crate::replica::group::{GroupReplica, Output};
use quorate_consensus::ProtocolExt;
use quorate_consensus::outbox::Refused;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GROUP_ONE, GroupId, Instant, Stamp};
use quorate_core::wire::hop::Decided;
use quorate_core::wire::level::Vote;
use quorate_core::wire::sequence::Verdict;
use quorate_core::wire::{Entry, EntryKind};

impl<E: ProtocolExt> GroupReplica<E> {
    /// Passes a core's commits and digest requests on to the store, and its read indexes to the waiting reads.
    #[inline]
    pub(super) fn deliver(
        &mut self,
        now: Instant,
        clock: Stamp,
        group: GroupId,
        output: &mut Output,
        effects: &mut Effects,
    ) {
        let mut digests = output.digests.drain(..).peekable();
        // The store has no state of the core's era (its period under one protocol) yet, so it cannot apply
        // these entries.
        if self.era.is_empty {
            output.commits.clear();
        }
        for commit in output.commits.drain(..) {
            let mut entry = commit.entry;
            // A request for the digest after a slot must follow that slot's entry and precede the next one.
            while let Some(d) = digests.next_if(|d| d.slot < entry.slot) {
                effects.decided.push(Decided::Digest { group, slot: d.slot, keep: d.keep });
            }
            if canary::on(Canary::ExpiryByLocalClock) {
                entry.stamp = clock;
            }
            self.note_committed(now, group, &entry);
            let is_answered = self.engine.is_answered(&entry);
            effects.decided.push(Decided::Commit { group, entry, at: now, is_answered });
        }
        effects.decided.extend(digests.map(|d| Decided::Digest { group, slot: d.slot, keep: d.keep }));
        self.hold_reads_at_stop(&mut output.reads);
        for read in output.reads.drain(..) {
            self.read_granted(now, read.id, read.slot);
        }
        for refusal in output.refusals.drain(..) {
            if let Refused::Reads { id } = refusal.what {
                self.read_refused(now, id);
            }
        }
    }

    /// Updates the timings, the votes and this node's outstanding batches for a committed entry.
    #[inline]
    fn note_committed(&mut self, now: Instant, group: GroupId, entry: &Entry) {
        let own = self.route.origin();
        self.committed(now, entry.slot);
        if group != GROUP_ONE {
            self.era.note_delivered(entry, own.node);
            self.note_client_entry(entry);
        }
        self.modes.has_written |= entry.kind == EntryKind::Batch;
        if self.timed_from <= entry.slot {
            self.time.committed(now, entry.stamp);
        }
        if entry.origin.node == own.node {
            self.voted = Vote::of(entry.origin, entry.sequence).or(self.voted);
            self.markers.decided(entry);
        }
        if entry.origin == own {
            self.is_forked |= !self.route.may_have_made(entry.sequence, Some(&entry.body));
            self.time_own_batch(now, entry.sequence);
            if self.era.is_open() {
                self.route.time(now, entry.sequence, entry.min_pending);
                let _: Verdict = self.route.committed(entry.sequence, entry.min_pending);
            }
        }
    }
}
