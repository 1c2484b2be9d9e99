//! Keeps the limits of one group from stopping a transaction that has an effect in another, from feature
//! level 6 on.
//!
//! A *part* is one group's share of a transaction. A part whose commands run in the commit is *rehearsed*
//! before the group grants its locks: it runs, and is undone. A transaction that runs as numbered steps has
//! *tentative* steps: each repeats the group's earlier writes, runs, and is undone. Only the list of writes
//! is stored, and the commit repeats it permanently. So between two entries the records never hold half a
//! transaction, and stopping a transaction only drops its list.
//!
//! ```text
//! write   Verb::Run [seed u64] [command]  |  Verb::Borrow [keys] [command]  |  Verb::Remove [key]
//! ```

use super::{Keyspace, commit_reply_bytes, table};
use crate::commands::execute::atomic::{self, DEFERRED_BYTES_MAX};
use crate::commands::execute::execute;
use crate::commands::execute::transaction::needs_rehearsal;
use crate::commands::reply::Reserve;
use crate::commands::search::Savepoint;
use crate::commands::state::Mode;
use crate::commands::types::blob::collect;
use crate::commands::types::carry;
use crate::commands::work::{EDIT, MEASURED_MAX};
use crate::error::CommandError;
use quorate_core::base::Prng;
use quorate_core::base::canary::{self, Canary};
use quorate_resp::batch::{Frames, Reader};
use quorate_resp::coordination::locks::Locks;
use quorate_resp::coordination::{Id, Message, Part, STOPPED, Scoped, Verb, too_much_carried};
use quorate_resp::reply::{Version, Writer};

/// The limit on the work of repeating the earlier writes, multiplied by the number of the step. Changing it
/// needs a new feature level.
const REPEATED_WORK_MAX: u64 = 16 * MEASURED_MAX;

impl Keyspace {
    /// Runs `body`, and undoes it.
    fn rehearse<R>(&mut self, body: impl FnOnce(&mut Keyspace, &Savepoint) -> R) -> R {
        let state = &mut self.state;
        // Hide the rehearsal from a running resize, which would otherwise copy each edited collection again.
        let copy = (state.local.source.take(), state.table.journal.take());
        let budgets = (state.entry.reserve, state.entry.named_reply_bytes);
        let (work, savepoint) = (std::mem::take(&mut state.entry.work), Savepoint::new(state));
        let result = body(self, &savepoint);
        let state = &mut self.state;
        savepoint.undo(state);
        (state.local.source, state.table.journal) = copy;
        (state.entry.reserve, state.entry.named_reply_bytes) = budgets;
        state.entry.work += work;
        result
    }

    /// Rehearses a part. Returns the index and the error of each of its commands that a limit would stop in
    /// this group.
    pub(super) fn rehearse_share(&mut self, id: &Id) -> Vec<(usize, Vec<u8>)> {
        let Some(Part { commands, groups, locks, .. }) = table::part(&self.state, id) else {
            return Vec::new();
        };
        let is_doubtful =
            |it: &Scoped<'_>| it.frame.command().is_some_and(|it| needs_rehearsal(&self.state, &it));
        let doubtful =
            Vec::from_iter(Scoped::all(commands).enumerate().filter(|it| is_doubtful(&it.1)).map(|it| it.0));
        let Some(&last) = doubtful.last().filter(|_| !canary::on(Canary::GrantWithoutRehearsal)) else {
            return Vec::new();
        };
        let (commands, reserve) = (commands.to_vec(), Reserve::beside(commit_reply_bytes(groups)));
        self.expose_held_locks(Locks::decode(locks).as_slice());
        self.rehearse(|keyspace, _| {
            (keyspace.state.entry.atomic.is_rehearsal, keyspace.state.entry.reserve) = (true, reserve);
            let mut errors = Vec::new();
            for (index, command) in Scoped::all(&commands).enumerate().take(last + 1) {
                if doubtful.binary_search(&index).is_err() {
                    keyspace.run_as(Mode::Admitted, command.bytes, None);
                } else if let error @ [b'-', ..] = &keyspace.run_one(Mode::Admitted, command.bytes)[..] {
                    errors.push((index, error.to_vec()));
                }
            }
            keyspace.state.entry.atomic.is_rehearsal = false;
            keyspace.state.entry.held_locks.clear();
            errors
        })
    }

    /// Runs a step and undoes it. Only the list of its writes is stored.
    pub(super) fn run_tentative_step(&mut self, message: Message<'_>) -> Vec<u8> {
        let earlier = table::deferred_writes(&self.state, &message.id);
        let outcome = self.rehearse(|keyspace, savepoint| {
            let work = keyspace.repeat_writes(&earlier);
            let outcome = match MEASURED_MAX < work || REPEATED_WORK_MAX < work * u64::from(message.number) {
                true => Err(CommandError::limit(format!(
                    "ERR the command exceeds the work limit after {} steps across partitions; split it, or give its keys the same \
                     {{hash tag}}",
                    message.number
                ))),
                false => keyspace.try_step(message, savepoint),
            };
            keyspace.state.entry.work += work;
            outcome
        });
        let cause = match outcome {
            Ok((_, writes)) if DEFERRED_BYTES_MAX < earlier.len() + writes.len() => {
                atomic::too_much_deferred()
            }
            Ok((reply, writes)) => {
                table::defer_writes(&mut self.state, &message.id, message.number, &writes);
                return reply;
            }
            Err(cause) => cause,
        };
        let mut reply = STOPPED.to_vec();
        Writer::new(&mut reply, Version::Resp2).error(&cause.to_string());
        reply
    }

    /// The reply and the writes of a step, or else the cause that stops it.
    fn try_step(
        &mut self,
        message: Message<'_>,
        savepoint: &Savepoint,
    ) -> Result<(Vec<u8>, Vec<u8>), CommandError> {
        let atomic = &mut self.state.entry.atomic;
        (atomic.is_active, atomic.writes) = (true, (message.verb != Verb::Rehearse).then(Vec::new));
        let mut reply = self.run_step(message);
        let atomic = &mut self.state.entry.atomic;
        atomic.is_active = false;
        let writes = atomic.writes.take().unwrap_or_default();
        atomic.stop.take().map_or(Ok(()), Err)?;
        // The commit will give the new chunks other numbers, so the reply must contain the values instead of
        // references.
        if message.verb == Verb::Run && self.state.table.has_new_chunks(&savepoint.table) {
            reply =
                carry::inline_values(&self.state, &reply).ok_or(CommandError::limit(too_much_carried()))?;
        }
        Ok((reply, writes))
    }

    pub(super) fn commit_deferred_writes(&mut self, id: &Id) {
        let (writes, start) =
            (table::take_deferred_writes(&mut self.state, id), self.state.local.events.position());
        if !writes.is_empty() {
            let work = self.repeat_writes(&writes);
            self.state.entry.work += work;
            self.state.local.events.end_atomic(start);
        }
    }

    /// Runs the writes of tentative steps again, which no limit may refuse now. Returns their work.
    fn repeat_writes(&mut self, writes: &[u8]) -> u64 {
        use std::mem::take;
        let entry = &mut self.state.entry;
        let outer = (take(&mut entry.work), entry.reserve);
        let limits = (take(&mut entry.memory_max), take(&mut entry.eviction.checks_fit));
        crate::commands::search::begin_entry(&mut self.state, &[]);
        let mut work = writes.len() as u64;
        for write in Frames::new(writes) {
            let mut args = write.args();
            let [first, second] = [args.next(), args.next()].map(Option::unwrap_or_default);
            self.state.entry.reserve = Reserve::WHOLE;
            match write.opcode {
                opcode if opcode == Verb::Borrow as u8 => _ = self.run_with(first, second),
                opcode if opcode == Verb::Remove as u8 => self.remove_key(first),
                _ => self.repeat_command(first.try_into().map_or(0, u64::from_le_bytes), second),
            }
            work += EDIT + take(&mut self.state.entry.work);
        }
        let entry = &mut self.state.entry;
        ((entry.work, entry.reserve), (entry.memory_max, entry.eviction.checks_fit)) = (outer, limits);
        work
    }

    fn repeat_command(&mut self, seed: u64, command: &[u8]) {
        let state = &mut self.state;
        let chunked = carry::chunk_values(state, command);
        state.entry.write_prng = Prng::from_seed(seed);
        Reader::new(chunked.as_deref().unwrap_or(command)).for_each(|command| execute(state, &command, None));
        if chunked.is_some() {
            carry::release_values(state);
        }
        collect::after_command(state);
    }
}
