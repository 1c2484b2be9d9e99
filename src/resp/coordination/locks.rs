//! Computes the locks that a command needs, for transactions across partitions. A lock is the hash of a key,
//! with the lowest bit set for a write. A collision only costs a wait.

use super::unnamed;
use crate::Op;
use crate::batch::{Command, Frames};
use crate::command::{Group, keys};
use crate::transaction::Ticket;
use crate::waiting::hash;

/// The lock on a whole group.
pub const WHOLE: u64 = u64::MAX;
/// The lock on keys that a command does not declare, such as those of a script. It counts as [`WHOLE`],
/// except against a transaction that has exceeded its timeout. The command then runs, and fails if it does
/// use a key of that transaction.
pub const UNDECLARED: u64 = u64::MAX - 1;
/// A flag of a read that may be stale, and so waits for no lock.
pub const FLAG_UNLOCKED: u8 = 4;

/// The lock on a key in all databases, because `MOVE` and `COPY` reach into another.
#[inline]
pub fn of_key(key: &[u8], is_write: bool) -> u64 {
    hash(crate::database::name(key)) << 1 | u64::from(is_write)
}

/// Adds the locks of a command that runs within one group. Listings and searches take none, and rely on `balance` instead.
pub fn of_command(command: Command<'_>, out: &mut Vec<u64>) {
    let command = unnamed(command);
    if command.op != Op::Exec {
        return of_step(command, out);
    }
    let mut args = command.args();
    match args.next().and_then(Ticket::decode_with_locks) {
        Some((ticket, [])) if ticket.token != 0 => out.push(WHOLE),
        Some((_, watched)) => out.extend(decoded(watched)),
        None => {}
    }
    Frames::new(args.next().unwrap_or_default())
        .filter_map(|step| step.command())
        .for_each(|step| of_step(step, out));
}

/// The only lock of a command, if it follows from its first argument.
#[inline]
pub fn of_first_argument(op: Op, key: &[u8]) -> Option<u64> {
    let is_plain = op.key_layout() == keys::ONE && op.group() != Group::Search && !op.is_internal();
    (is_plain && !matches!(op, Op::Once | Op::SortRo)).then(|| of_key(key, !op.is_read()))
}

fn decoded(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().map(|lock| u64::from_le_bytes(*lock))
}

/// Adds the locks of a command other than `EXEC`, or of one command inside an `EXEC`.
fn of_step(command: Command<'_>, out: &mut Vec<u64>) {
    use Op::*;
    let declared = |command: &Command<'_>, out: &mut Vec<u64>| {
        out.extend(command.keys().map(|key| of_key(key, !command.op.is_read())))
    };
    match command.op {
        op if op.is_read() && command.flags & FLAG_UNLOCKED != 0 => {}
        Flushall | Flushdb | FtDropindex => out.push(WHOLE),
        Sort | SortRo if command.has_patterns() => out.push(WHOLE),
        Eval | Evalsha | EvalRo | EvalshaRo => {
            declared(&command, out);
            out.push(UNDECLARED);
        }
        Staged => out.push(UNDECLARED),
        Deferred => {
            let queued = command.args().nth(1).and_then(crate::deferred::command_of);
            queued.iter().for_each(|queued| declared(queued, out));
            out.push(UNDECLARED);
        }
        op if op == Watch || op.group() == Group::Search => {}
        op if op.key_layout() == keys::ONE => {
            out.extend(command.args().next().map(|key| of_key(key, !op.is_read())))
        }
        _ => declared(&command, out),
    }
}

/// A sorted set of locks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Locks(Vec<u64>);

impl Locks {
    pub fn new(mut locks: Vec<u64>) -> Locks {
        locks.sort_unstable();
        locks.dedup();
        Locks(locks)
    }
    /// Reads what `encode` has written.
    pub fn decode(bytes: &[u8]) -> Locks {
        Locks::new(decoded(bytes).collect())
    }
    /// Eight bytes for each lock.
    pub fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|lock| lock.to_le_bytes()).collect()
    }
    pub fn as_slice(&self) -> &[u64] {
        &self.0
    }
    /// Whether one of these locks conflicts with one of `others`.
    pub fn excludes(&self, others: &[u64]) -> bool {
        let Some(last) = self.0.last() else { return false };
        others.iter().any(|lock| UNDECLARED <= *lock.max(last) || self.conflicts_on_key(*lock))
    }
    /// Like `excludes`, but ignores [`UNDECLARED`].
    pub fn excludes_declared(&self, others: &[u64]) -> bool {
        let Some(last) = self.0.iter().rfind(|lock| **lock != UNDECLARED) else { return false };
        let mut declared = others.iter().filter(|lock| **lock != UNDECLARED);
        declared.any(|lock| WHOLE == *lock.max(last) || self.conflicts_on_key(*lock))
    }

    /// Whether one of these locks is on the same key as `lock`, and at least one of the two is for a write.
    fn conflicts_on_key(&self, lock: u64) -> bool {
        let at = self.0.partition_point(|own| own >> 1 < lock >> 1);
        self.0[at..].iter().take_while(|own| *own >> 1 == lock >> 1).any(|own| (own | lock) & 1 == 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undeclared_keys_conflict_with_all_others_unless_only_declared_ones_count() {
        let ([read, write], other) = ([false, true].map(|it| of_key(b"k", it)), of_key(b"other", true));
        for (held, needed, always, declared) in [
            (&[read][..], &[read, other][..], false, false),
            (&[read], &[write], true, true),
            (&[write, other], &[read], true, true),
            (&[write], &[other, UNDECLARED], true, false),
            (&[other, UNDECLARED], &[write], true, false),
            (&[write, UNDECLARED], &[read, UNDECLARED], true, true),
            (&[WHOLE], &[read], true, true),
            (&[read], &[WHOLE], true, true),
            (&[], &[WHOLE], false, false),
            (&[WHOLE], &[], false, false),
        ] {
            let held = Locks::new(held.into());
            assert_eq!(
                (held.excludes(needed), held.excludes_declared(needed)),
                (always, declared),
                "{held:?}"
            );
        }
    }
}
