//! Which locks a command needs. A lock is the hash of a key, with the lowest bit set for a write. A collision only costs a wait.

use super::unnamed;
use crate::Op;
use crate::batch::{Command, Frames};
use crate::command::{Group, keys};
use crate::transaction::Ticket;
use crate::waiting::hash;

/// The lock on a whole group, for a command whose keys are known only when it runs.
pub const WHOLE: u64 = u64::MAX;
/// A flag of a read that may be stale, and so waits for no lock.
pub const FLAG_UNLOCKED: u8 = 4;

/// The lock on a key in all databases, because `MOVE` and `COPY` reach into another.
#[inline]
pub fn of_key(key: &[u8], is_write: bool) -> u64 {
    hash(crate::database::name(key)) << 1 | u64::from(is_write)
}

/// Adds the locks of a command that runs within one group. Listings and searches take none.
pub fn of_command(command: Command<'_>, out: &mut Vec<u64>) {
    let command = unnamed(command);
    if command.op != Op::Exec {
        return of_step(command, out);
    }
    let mut args = command.args();
    // Only the store knows the watched keys.
    out.extend(args.next().and_then(Ticket::decode).filter(|ticket| ticket.token != 0).map(|_| WHOLE));
    Frames::new(args.next().unwrap_or_default())
        .filter_map(|step| step.command())
        .for_each(|step| of_step(step, out));
}

fn of_step(command: Command<'_>, out: &mut Vec<u64>) {
    use Op::*;
    match command.op {
        op if op.is_read() && command.flags & FLAG_UNLOCKED != 0 => {}
        Eval | Evalsha | EvalRo | EvalshaRo | Flushall | Flushdb | FtDropindex | Staged | Deferred => {
            out.push(WHOLE)
        }
        op if op == Watch || op.group() == Group::Search => {}
        op if op.key_layout() == keys::ONE => {
            out.extend(command.args().next().map(|key| of_key(key, !op.is_read())))
        }
        op => out.extend(command.keys().map(|key| of_key(key, !op.is_read()))),
    }
}

/// A sorted set of locks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Locks(Vec<u64>);

impl Locks {
    /// The set of these locks.
    pub fn new(mut locks: Vec<u64>) -> Locks {
        locks.sort_unstable();
        locks.dedup();
        Locks(locks)
    }
    /// Reads what `encode` has written.
    pub fn decode(bytes: &[u8]) -> Locks {
        Locks::new(bytes.as_chunks().0.iter().map(|lock| u64::from_le_bytes(*lock)).collect())
    }
    /// Eight bytes for each lock.
    pub fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|lock| lock.to_le_bytes()).collect()
    }
    /// Its locks.
    pub fn as_slice(&self) -> &[u64] {
        &self.0
    }
    /// Whether one of its locks excludes one of the others.
    pub fn excludes(&self, others: &[u64]) -> bool {
        let Some(last) = self.0.last() else { return false };
        let has = |lock: u64| self.0.binary_search(&lock).is_ok();
        others
            .iter()
            .any(|lock| WHOLE == *lock.max(last) || has(lock | 1) || (lock & 1 == 1 && has(lock ^ 1)))
    }
}
