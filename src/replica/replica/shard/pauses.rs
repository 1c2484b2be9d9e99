//! Keeps a long command from causing an election, or from failing the requests that wait behind it.
//!
//! A replica that shares the store's thread is silent while a command runs. Followers usually learn of a
//! commit from the next message, so they would time out on the silent leader, replace it, and only then pause
//! themselves. Instead:
//!
//! 1. A leader announces the commit of an entry that may take long before its store gets the entry, so all
//!    replicas pause together.
//! 2. After a pause, a shard gives its peers the same time again to finish. Meanwhile it suspects no leader
//!    and lets no request expire.
//!
//! With the store on another thread, messages keep flowing. But a Byzantine-tolerant group orders only a
//! window of slots beyond its last checkpoint, and checkpoints need the stores. So the second rule also
//! applies to pauses of such a group's store.
//!
//! Only timeouts are extended. Leases and staleness bounds count the whole pause.

use super::Shard;
use crate::replica::group::GroupReplica;
use quorate_consensus::{Outbox, ProtocolExt};
use quorate_core::base::Instant;
use quorate_resp::Op;
use quorate_resp::batch::{EXTENDED, Frames};
use std::time::Duration;

/// A batch of this size may take long whatever its commands are.
const LONG_BATCH_BYTES: usize = 512 << 10;
/// In a store smaller than this, commands are not examined, because none can touch much data.
const LARGE_STORE_BYTES: u64 = 2 << 20;
/// A series of pauses postpones timeouts by at most this after the first, so that a shard that is always busy still notices failures.
const GRACE_MAX: Duration = Duration::from_secs(10);
/// A store that applies nothing for this long is in a long command.
const STORE_PAUSE_MIN: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(in crate::replica) struct Pauses {
    /// Whether an entry that may take long is committed. The agent sends the messages first, and then clears
    /// this.
    pub is_imminent: bool,
    /// Whether the store runs on a different thread from all agents that carry heartbeats and votes.
    pub is_store_apart: bool,
    /// `since` is when the first pause of the current series ended, and `first` is its length. Timeouts are
    /// postponed to `until`.
    since: Instant,
    first: Duration,
    until: Instant,
}

impl<E: ProtocolExt> Shard<E> {
    pub fn set_store_apart(&mut self, is_apart: bool) {
        self.pauses.is_store_apart = is_apart;
    }

    /// Extends the timeouts after the thread was busy for `pause`. Timeouts were last checked at `checked`.
    pub(crate) fn resume(&mut self, now: Instant, pause: Duration, checked: Instant) {
        let Pauses { since, first, until, .. } = &mut self.pauses;
        // Begin a new series if the last has ended, or if this pause is much longer than its first. Short
        // pauses must not use up the `GRACE_MAX` of a long one.
        if *until <= checked || 2 * *first < pause {
            (*since, *first) = (now, pause);
        }
        *until = now.after(pause).max(*until).min(since.after(GRACE_MAX));
        for group in self.awake.iter() {
            if let Some(replica) = self.replicas.get_mut(group) {
                replica.excused_until = *until;
                replica.engine.excuse_silence(*until);
            }
        }
    }
}

impl<E: ProtocolExt> GroupReplica<E> {
    /// While the store of a Byzantine-tolerant group applies nothing, postpones timeouts by as long as that
    /// has lasted.
    pub(super) fn follow_store_pause(&mut self, now: Instant) {
        if !self.capabilities.is_byzantine() || self.engine.commit() <= self.applied {
            return;
        }
        let since = *self.store_busy_since.get_or_insert(now);
        let until = now.after(now.since(since)).min(since.after(2 * GRACE_MAX));
        if STORE_PAUSE_MIN <= now.since(since) && self.excused_until < until {
            self.excused_until = until;
            self.engine.excuse_silence(until);
        }
    }

    /// Returns whether this turn has committed an entry that may take long, and for which peers need this
    /// replica's messages.
    #[inline]
    pub(super) fn announce_long_entries(&mut self, now: Instant, out: &mut Outbox) -> bool {
        let is_long = |batch: &[u8]| {
            LONG_BATCH_BYTES <= batch.len()
                || (LARGE_STORE_BYTES <= self.memory && has_long_command(batch, false))
        };
        let is_due = !self.output.commits.is_empty()
            && (self.engine.is_leader() || self.capabilities.is_byzantine())
            && self.output.commits.iter().any(|commit| is_long(commit.entry.body.bytes()));
        if is_due {
            self.engine.announce_commit();
            self.settle(now, out);
        }
        is_due
    }
}

/// Whether the batch has a command whose duration can grow with the stored data. A false positive costs one
/// message per follower.
fn has_long_command(batch: &[u8], is_nested: bool) -> bool {
    const EXEC: u8 = Op::Exec as u8;
    const ONCE: u8 = Op::Once as u8;
    static IS_LONG: [bool; 256] = {
        use Op::*;
        let ops = [
            Copy,
            Move,
            Restore,
            Sunionstore,
            Sinterstore,
            Sdiffstore,
            Zunionstore,
            Zinterstore,
            Zdiffstore,
            Zrangestore,
            Zremrangebyrank,
            Zremrangebyscore,
            Zremrangebylex,
            Lrem,
            Ltrim,
            Xtrim,
            Flushdb,
            Eval,
            Evalsha,
            Staged,
            ModelPush,
            ModelClose,
            FtCreate,
            FtAlter,
            FtDropindex,
        ];
        let (mut table, mut at) = ([false; 256], 0);
        while at < ops.len() {
            table[ops[at] as usize] = true;
            at += 1;
        }
        table
    };
    Frames::new(batch).prefetching().any(|frame| match frame.opcode {
        EXEC => !is_nested && frame.args().nth(1).is_some_and(|steps| has_long_command(steps, true)),
        ONCE => frame
            .args()
            .next()
            .and_then(<[u8]>::first)
            .is_some_and(|op| matches!(*op, EXEC | EXTENDED) || IS_LONG[usize::from(*op)]),
        EXTENDED => matches!(frame.code().op(), Some(Op::Bitop | Op::Sort | Op::Geosearchstore)),
        op => IS_LONG[usize::from(op)],
    })
}
