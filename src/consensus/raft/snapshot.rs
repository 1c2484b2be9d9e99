//! Raft snapshots: sends them in chunks to followers that need compacted entries, and compacts the log after
//! a snapshot is taken (thesis 5).
//!
//! While it sends a snapshot, the leader retains the log after it. Otherwise its next snapshot would compact
//! those entries, and the follower would need one snapshot after another. It retains them only for a
//! responsive follower, and up to the size of the snapshot or of its entry cache.

use super::log_cache::Mark;
use super::progress::{Mode, Progress, Retention};
use super::shipping::Staging;
use super::{Raft, Role};
use crate::configuration::Configuration;
use crate::{FaultKind, Fetch, Outbox, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, Instant, NodeId, Slot, Term};
use quorate_core::wire::Record;
use quorate_core::wire::members::Members;
use quorate_core::wire::raft::Message;

/// A follower that is silent for this long is offered the newest snapshot. Holding on to the old snapshot
/// would keep deleted data on the disk.
const SILENCE_MAX: std::time::Duration = std::time::Duration::from_secs(10);

impl Mode {
    /// Bytes of a snapshot that were sent and not acknowledged.
    fn chunks_in_flight(&self) -> u64 {
        if let Mode::Snapshot(shipping) = self { shipping.under_way() } else { 0 }
    }
}

/// The leader's side of snapshot transfer.
impl Raft {
    /// Reads the follower's next chunk from disk, one at a time. The total in flight to all followers is
    /// bounded too. A follower with nothing in flight always gets a chunk, so that unresponsive followers
    /// cannot starve the others.
    pub(super) fn fetch_chunk(&mut self, peer: usize, out: &mut Outbox) {
        let p = &self.peers[peer];
        let Mode::Snapshot(shipping) = &p.mode else { return };
        if self.is_witness() || p.is_witness {
            return;
        }
        let of_all = || self.peers.iter().map(|p| p.mode.chunks_in_flight()).sum::<u64>();
        if p.fetch.is_none()
            && shipping.has_space(shipping.window(self.options.chunk_window_bytes_max))
            && (shipping.under_way() == 0 || of_all() < self.options.in_flight_chunk_bytes_max)
        {
            let fetch = Fetch::Chunk {
                slot: shipping.slot,
                offset: shipping.sent,
                bytes: self.options.chunk_bytes_max,
            };
            let job = self.job();
            self.peers[peer].fetch = Some(job);
            out.ship(job, fetch);
        }
    }

    /// Sends a chunk that has been read from disk.
    pub(super) fn send_chunk(
        &mut self,
        peer: usize,
        mark: Mark,
        offset: u64,
        total: u64,
        body: Body,
        out: &mut Outbox,
    ) {
        let (term, retained_bytes_max) = (self.term, total.max(self.options.cache_bytes_max as u64));
        let until = self.log.grown() + retained_bytes_max;
        let p = &mut self.peers[peer];
        let Mode::Snapshot(shipping) = &mut p.mode else { return };
        if shipping.slot.is_none() {
            (shipping.slot, shipping.total) = (Some(mark.slot), total);
            p.keeps = Some(Retention { above: mark.slot, until });
        }
        if shipping.slot != Some(mark.slot) || shipping.sent != offset {
            return;
        }
        assert!(
            offset + body.len() as u64 <= total && shipping.total == total,
            "the disk holds what was written"
        );
        assert!(!body.is_empty() || total == 0, "only an empty snapshot has an empty chunk");
        shipping.sent += body.len() as u64;
        let Mark { slot, term: slot_term, stamp } = mark;
        out.send(Target::One(p.id), Message::Chunk { term, slot, slot_term, stamp, offset, total, body });
    }

    pub(super) fn on_chunk_reply(
        &mut self,
        now: Instant,
        from: NodeId,
        slot: Slot,
        next: u64,
        installed: bool,
        out: &mut Outbox,
    ) {
        assert_eq!(self.role, Role::Leader);
        let Some(peer) = self.peer(from) else { return };
        self.peers[peer].heard = now;
        if installed && self.log.last() < slot {
            out.fault(from, FaultKind::AcknowledgesUnsent { slot, last: self.log.last() });
        } else if installed {
            self.matched(now, peer, slot);
        } else if let Mode::Snapshot(shipping) = &mut self.peers[peer].mode
            && shipping.slot == Some(slot)
        {
            shipping.wants(next, now);
            shipping.fit_window(now, self.options.election_min);
        }
    }

    /// Resends the chunks that have long been unacknowledged. Runs with each heartbeat.
    pub(super) fn rewind_stalled(&mut self, now: Instant, peer: usize) {
        let (timeout, p) = (self.options.election_min, &mut self.peers[peer]);
        if let Mode::Snapshot(shipping) = &mut p.mode
            && timeout <= now.since(shipping.moved)
        {
            shipping.moved = now;
            shipping.rewind();
            if SILENCE_MAX <= now.since(p.heard) {
                p.ship(now);
            }
        }
    }
}

/// The follower's side of snapshot transfer.
impl Raft {
    /// Handles a snapshot chunk from the leader. Passes it to the host if it is the next in order, and
    /// replies with the offset that is needed next.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn on_chunk(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        mark: Mark,
        offset: u64,
        total: u64,
        body: Body,
        out: &mut Outbox,
    ) {
        if !self.accept_leader(now, from, term, out) {
            let message = Message::ChunkReply { term: self.term, slot: mark.slot, next: 0, installed: false };
            self.reply(Target::One(from), message, out);
            return;
        }
        let end = offset + body.len() as u64;
        if self.is_witness() || total < end || (body.is_empty() && 0 < total) || term < mark.term {
            out.fault(from, FaultKind::BadPiece { offset, expected: total });
            return;
        }
        if mark.slot <= self.commit {
            // The log has already reached the snapshot's slot. Report that once it is durable.
            self.tell_installed(from, mark.slot, out);
            return;
        }
        if offset == 0 && self.staging.as_ref().is_none_or(|s| s.mark != mark || s.total != total) {
            self.staging = Some(Staging { mark, total, next: 0 });
        }
        // If the start of this snapshot is missing, ask the leader to start over.
        let staging = self.staging.as_mut().filter(|s| s.mark == mark && s.total == total);
        let next = staging.map_or(0, |staging| {
            if offset == staging.next && (offset < total || total == 0) {
                out.install(mark.slot, mark.term, mark.stamp, offset, total, body);
                staging.next = end;
            }
            staging.next
        });
        let message = Message::ChunkReply { term: self.term, slot: mark.slot, next, installed: false };
        self.reply(Target::One(from), message, out);
    }

    /// Whether a snapshot is arriving that is still ahead of the commit index. The leader abandons a snapshot
    /// that the log has overtaken.
    pub(super) fn awaits_snapshot(&self) -> bool {
        self.staging.as_ref().is_some_and(|staging| self.commit < staging.mark.slot)
    }

    /// Asks the leader to resend from `next`, because acknowledged chunks did not reach the disk.
    pub(super) fn rewound(&mut self, slot: Slot, next: u64, out: &mut Outbox) {
        let Some(staging) = self.staging.as_mut().filter(|staging| staging.mark.slot == slot) else { return };
        staging.next = staging.next.min(next);
        let next = staging.next;
        if let Some(leader) = self.leader.filter(|leader| *leader != self.me) {
            let message = Message::ChunkReply { term: self.term, slot, next, installed: false };
            self.reply(Target::One(leader), message, out);
        }
    }

    /// Handles a received snapshot that the state machine has installed durably.
    pub(super) fn installed(&mut self, mark: Mark, members: &Body, out: &mut Outbox) {
        self.staging = None;
        if self.commit < mark.slot || canary::on(Canary::SnapshotOverNewer) {
            // "If existing log entry has same index and term as snapshot's last included entry, retain log
            // entries following it" (5, figure 5.3). Otherwise the whole log is discarded.
            let agrees = self.log.term_at(mark.slot) == Some(mark.term);
            assert!(agrees || self.role != Role::Leader, "a leader has every committed entry (3.6.3)");
            if agrees {
                self.log.compact(mark.slot);
                self.writes.snapshot(mark.slot);
            } else {
                self.log.reset(mark);
                self.writes.reset(mark.slot);
                self.configurations.cut(Slot::ZERO);
                self.verified = mark.slot;
            }
            self.verified = self.verified.max(mark.slot);
            self.commit = mark.slot;
            self.note_applied(mark.slot);
            let installed = Members::decode(members.bytes()).as_ref().and_then(Configuration::of_state);
            installed.into_iter().for_each(|committed| self.configurations.adopt(committed));
            self.configurations.commit(mark.slot);
            self.configuration_changed();
            if canary::on(Canary::TermFromSnapshot) {
                self.term = mark.term;
            }
            self.log_compaction(mark, !agrees, out);
        }
        if let Some(leader) = self.leader.filter(|leader| *leader != self.me) {
            self.tell_installed(leader, mark.slot, out);
        }
    }

    fn tell_installed(&self, leader: NodeId, slot: Slot, out: &mut Outbox) {
        assert!(slot <= self.commit);
        let message = Message::ChunkReply { term: self.term, slot, next: 0, installed: true };
        out.send_after(out.last_ticket(), Target::One(leader), message);
    }
}

/// Snapshot handling that is common to all roles.
impl Raft {
    /// Compacts the log after a local snapshot has become durable. Some trailing entries stay for slightly
    /// lagging followers, for which entries are cheaper than a snapshot.
    pub(super) fn snapshotted(&mut self, now: Instant, slot: Slot, bytes: u64, out: &mut Outbox) {
        if self.commit < slot || self.is_witness() {
            // The state came from a leader's snapshot whose installation has not been reported to this core
            // yet.
            return;
        }
        self.note_applied(slot);
        self.writes.snapshot(slot);
        self.recount = true;
        let usual = Slot(slot.0.saturating_sub(self.log.scaled(self.options.trailing_entries, bytes)));
        let up_to = self.kept_above(now, usual.max(self.trimmed.min(Slot(slot.0.saturating_sub(1)))));
        let rises = self.log.compacted().slot < up_to;
        if rises {
            self.log.compact(up_to);
        }
        // A pending reset discards the whole log, and must be written first.
        let is_owed = std::mem::take(&mut self.owes_compaction) && !self.owes_reset;
        if rises || is_owed && self.log.compacted().slot != Slot::ZERO {
            self.log_compaction(self.log.compacted(), false, out);
        }
    }

    /// Lowers the compaction point `up_to` so that followers now receiving a snapshot keep the entries after
    /// it. Under steady writes, the log would otherwise outrun them, and they would need snapshots for ever.
    /// The retained bytes are limited to the size of the snapshot or of the cache. So a follower catches up
    /// if it receives snapshots faster than the log grows.
    fn kept_above(&mut self, now: Instant, up_to: Slot) -> Slot {
        if canary::on(Canary::FloorForgetsShipped) {
            return up_to;
        }
        let (grown, timeout) = (self.log.grown(), self.options.election_max);
        let needs = |p: &mut Progress| p.needs_above(up_to, grown, now.since(p.heard) < timeout);
        self.peers.iter_mut().filter_map(needs).min().map_or(up_to, |kept| kept.min(up_to))
    }

    /// Writes the pending reset record, if the log on disk does not match the snapshot from which this
    /// replica started. It must precede any other record.
    pub(super) fn write_owed_reset(&mut self, out: &mut Outbox) {
        if std::mem::take(&mut self.owes_reset) && !canary::on(Canary::ResetUnpaid) {
            self.log_compaction(self.log.compacted(), true, out);
        }
    }

    /// Logs a compaction up to `mark`. With `reset`, the record also discards all later entries.
    fn log_compaction(&self, mark: Mark, reset: bool, out: &mut Outbox) {
        let Mark { slot, term, stamp } = mark;
        out.append(Record::Compaction { group: out.group(), slot, term, stamp, reset });
    }
}
