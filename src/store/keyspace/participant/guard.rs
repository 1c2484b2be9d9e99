//! Keeps ordinary batches away from the keys that transactions across partitions have locked.
//!
//! A batch that meets a lock does not run, and neither do its node's later batches, which may have commands
//! of the same connections. The node then sends a `Resume`, learns which connections must wait, and submits
//! the commands of the others again.
//!
//! A *part* is this group's share of a transaction. It is *late* once it has made no progress for its
//! timeout, and *stuck* some seconds later. Commands fail instead of waiting for a stuck part.

use super::table::{Claim, Open};
use super::{Keyspace, bare, push};
use crate::commands::reply::refuse;
use crate::error::CommandError;
use crate::routing::{FENCE, SET};
use quorate_core::base::canary::{self, Canary};
use quorate_core::machine::Replies;
use quorate_resp::batch::{Frame, Frames};
use quorate_resp::coordination::locks::{self, Locks, UNDECLARED};
use quorate_resp::coordination::{LOCKED, Message, STUCK, Scoped, Status};
use quorate_resp::reply::{Version, Writer};

fn add_locks(frame: &Frame<'_>, out: &mut Vec<u64>) {
    match frame.command() {
        Some(command) => locks::of_command(command, out),
        // A catalog change locks the whole group, because a new fence would refuse the keys of a part that
        // has already been admitted.
        None if matches!(frame.opcode, SET | FENCE) => out.push(locks::WHOLE),
        None => {}
    }
}

impl Keyspace {
    /// Whether the locks of the part `by` conflict with `needed`.
    pub(super) fn is_excluded(&self, needed: &[u64], by: &Open) -> bool {
        if self.has_queue() && by.is_late(self.state.now) {
            by.terms.locks.excludes_declared(needed)
        } else {
            by.terms.locks.excludes(needed)
        }
    }

    /// The parts that keep commands with these locks from running.
    fn blockers(&self, needed: &[u64]) -> impl Iterator<Item = &Open> {
        self.parts.holders().filter(move |holder| self.is_excluded(needed, holder))
    }

    /// Makes the held locks visible to commands that are about to run with the locks `needed`, if they may
    /// use keys that they have not declared, as scripts can. Each such key is checked when it is used.
    pub(super) fn expose_held_locks(&mut self, needed: &[u64]) {
        if self.has_queue() && needed.contains(&UNDECLARED) {
            self.state.entry.held_locks = self.parts.locks().into_iter().cloned().collect();
        }
    }

    /// Runs a batch, or answers all its commands with `LOCKED` if it must wait for a part or behind an
    /// earlier batch of its node. A batch of the log that waits also reserves locks for its node.
    pub(super) fn run_unless_locked(
        &mut self,
        batch: &[u8],
        is_entry: bool,
        mut replies: Option<&mut Replies>,
    ) {
        let now = self.state.now;
        let node = self.sender();
        let mut needed = Vec::new();
        if self.parts.holders().next().is_some() && (is_entry || !canary::on(Canary::ReadIgnoresLocks)) {
            Frames::new(batch).for_each(|frame| add_locks(&frame, &mut needed));
        }
        let is_stopped = is_entry && self.parts.is_stopped(node) && !canary::on(Canary::BatchOvertakesLocked);
        if is_stopped || self.blockers(&needed).any(|holder| !holder.is_stuck(now)) {
            if is_entry {
                let claim = self.has_queue().then(|| self.parts.claim(node));
                self.parts.reserve(&mut self.state, node, true, claim);
            }
            return Frames::new(batch).for_each(|_| push(&mut replies, LOCKED));
        }
        self.expose_held_locks(&needed);
        if self.blockers(&needed).next().is_some() {
            self.run_unless_stuck(batch, is_entry, replies);
        } else {
            self.run(batch, is_entry, replies);
        }
        self.state.entry.held_locks.clear();
    }

    /// Runs a batch, but refuses the commands that need the locks of a stuck part.
    #[cold]
    fn run_unless_stuck(&mut self, batch: &[u8], is_entry: bool, mut replies: Option<&mut Replies>) {
        let (mut start, mut end) = (0, 0);
        for command in Scoped::all(batch) {
            let mut needed = Vec::new();
            add_locks(&command.frame, &mut needed);
            if self.blockers(&needed).any(|holder| holder.is_stuck(self.state.now)) {
                self.run(&batch[start..end], is_entry, replies.as_deref_mut());
                start = end + command.bytes.len();
                if let Some(replies) = &mut replies {
                    (0..command.replies()).for_each(|_| refuse(replies, &CommandError::text(STUCK)));
                }
            }
            end += command.bytes.len();
        }
        self.run(&batch[start..], is_entry, replies);
    }

    /// Answers a `Resume` with a byte for each connection, which is 1 if it must still wait, and reserves the
    /// connections' locks. Nothing is reserved for a connection that waits for a late transaction, because
    /// others would wait with it.
    pub(super) fn resume(&mut self, Message { number, extra, body, .. }: Message<'_>) -> Vec<u8> {
        let now = self.state.now;
        let node = self.sender();
        if !self.has_queue() {
            let must_wait = self.parts.holders().any(|holder| !holder.is_stuck(now));
            self.parts.reserve(&mut self.state, node, must_wait, None);
            return bare(if must_wait { Status::Wait } else { Status::Ok });
        }
        let mut verdicts = Vec::new();
        let mut claimed = Vec::new();
        for connection in Frames::new(body) {
            let needed = Locks::decode(connection.args().next().unwrap_or_default());
            let awaited = || self.blockers(needed.as_slice()).filter(|holder| !holder.is_stuck(now));
            verdicts.push(u8::from(awaited().next().is_some()));
            if !awaited().any(|holder| holder.is_late(now)) {
                claimed.extend(needed.as_slice());
            }
        }
        let waited_ms = extra.try_into().map_or(0, u64::from_le_bytes);
        let claim = Claim { priority: now.0.saturating_sub(waited_ms), locks: Locks::new(claimed) };
        let is_stopped = number == 1 && self.parts.is_stopped(node);
        self.parts.reserve(&mut self.state, node, is_stopped, Some(claim));
        let mut item = Vec::new();
        Writer::new(&mut item, Version::Resp2).bulk(&verdicts);
        Status::Ok.reply(1, &item)
    }
}
