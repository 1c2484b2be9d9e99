//! Runs the commands and steps of a transaction across partitions that holds its locks. A *step* is a
//! numbered message of the coordinator that runs in this group before the commit. A *tentative* step is
//! undone afterwards, and its writes are repeated at the commit (`tentative`).

use super::{Keyspace, table};
use crate::commands::search;
use crate::commands::state::replay::Replay;
use crate::commands::state::{Mode, State, atomic};
use crate::commands::types::carry;
use crate::error::CommandError;
use quorate_core::base::Prng;
use quorate_core::machine::Replies;
use quorate_resp::batch::Frames;
use quorate_resp::coordination::{Message, Scoped, Verb, frame, too_much_carried};
use quorate_resp::reply::{Version, Writer};

fn reply_of(write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut Writer::new(&mut bytes, Version::Resp2));
    bytes
}

fn error(text: &str) -> Vec<u8> {
    reply_of(|out| out.error(text))
}

/// Updates the memory charged to search indexes. Commands do this when they change a key, but these keys were
/// changed outside a command.
fn charge_indexes(state: &mut State) {
    if state.local.search.is_charged {
        state.local.search.charge_changes(&mut state.table);
    }
}

impl Keyspace {
    pub(super) fn run_as(&mut self, mode: Mode, commands: &[u8], replies: Option<&mut Replies>) {
        let runs = matches!(mode, Mode::Admitted | Mode::Rehearsal | Mode::Script(_));
        let chunked = runs.then(|| carry::chunk_values(&mut self.state, commands)).flatten();
        // Reseed from the generator for writes: replies may be recorded, but only some replicas have run the
        // preceding reads.
        self.state.entry.prng = Prng::from_seed(self.state.entry.write_prng.next_u64());
        self.state.entry.mode = mode;
        self.run_entry(chunked.as_deref().unwrap_or(commands), replies);
        if chunked.is_some() {
            carry::release_values(&mut self.state);
        }
        if !matches!(self.state.entry.mode, Mode::Script(_)) {
            self.state.entry.mode = Mode::Whole;
        }
    }

    /// Runs one command, which may be preceded by a `SCOPE`, and returns its reply.
    pub(super) fn run_one(&mut self, mode: Mode, command: &[u8]) -> Vec<u8> {
        let mut made = Replies::default();
        self.run_as(mode, command, Some(&mut made));
        made.bytes.drain(..made.ends.iter().nth_back(1).map_or(0, |end| *end as usize));
        made.bytes
    }

    pub(super) fn run_step(&mut self, Message { verb, id, extra, body, .. }: Message<'_>) -> Vec<u8> {
        search::begin_entry(&mut self.state, body);
        match verb {
            Verb::Check => self.run_one(Mode::Check, body),
            Verb::Rehearse => self.run_one(Mode::Rehearsal, body),
            Verb::LookUp => self.run_one(Mode::LookUp, body),
            Verb::Record => self.run_one(Mode::Record(extra.into()), body),
            Verb::Inline => {
                let reply = self.run_one(Mode::Admitted, body);
                let inlined = carry::inline_values(&self.state, &reply);
                inlined.unwrap_or_else(|| self.refuse_step(&CommandError::limit(too_much_carried())))
            }
            Verb::Export => {
                match carry::export(&self.state, Frames::new(body).flat_map(|frame| frame.args())) {
                    Ok(keys) => reply_of(|out| out.bulk(&keys)),
                    Err(why) => self.refuse_step(&why),
                }
            }
            Verb::Borrow => {
                // The command has its effect only together with the borrowed keys, so both are recorded as
                // one write.
                let mut writes = self.state.entry.atomic.writes.take();
                let reply = self.run_with(extra, body);
                if let (Some(writes), Some(command)) = (&mut writes, Scoped::all(body).next())
                    && command.frame.command().is_some_and(|command| !command.op.is_read())
                {
                    writes.extend(frame(verb as u8, 0, &[extra, &command.bytes[command.scope.len()..]]));
                }
                self.state.entry.atomic.writes = writes;
                reply
            }
            Verb::Remove => {
                self.state
                    .entry
                    .atomic
                    .writes
                    .iter_mut()
                    .for_each(|it| it.extend(frame(verb as u8, 0, &[extra])));
                self.remove_key(extra);
                reply_of(|out| out.ok())
            }
            Verb::Discard => {
                table::take_deferred_writes(&mut self.state, &id);
                reply_of(|out| out.ok())
            }
            Verb::Script => {
                let reply =
                    self.run_one(Mode::Script(Box::new(Replay::new(&id, extra, self.state.now))), body);
                match std::mem::take(&mut self.state.entry.mode) {
                    Mode::Script(replay) => replay.suspension().unwrap_or(Some(reply)).unwrap_or_else(|| {
                        self.refuse_step(&CommandError::limit(too_much_carried()));
                        error(&format!(
                            "{}. The script was stopped; its earlier writes remain",
                            too_much_carried()
                        ))
                    }),
                    _ => reply,
                }
            }
            _ => self.run_one(Mode::Admitted, body),
        }
    }

    /// Returns the reply to a step that fails. A tentative step is stopped instead.
    fn refuse_step(&mut self, why: &CommandError) -> Vec<u8> {
        atomic::note_error(&mut self.state, why);
        error(&why.to_string())
    }

    pub(super) fn remove_key(&mut self, key: &[u8]) {
        self.state.remove(key);
        charge_indexes(&mut self.state);
    }

    /// Runs `command` with temporary copies of `keys`. These borrowed keys belong to other partitions, so
    /// they replace no local key, and no other command can see them.
    pub(super) fn run_with(&mut self, keys: &[u8], command: &[u8]) -> Vec<u8> {
        let is_write =
            Frames::new(command).filter_map(|frame| frame.command()).any(|command| !command.op.is_read());
        if is_write && self.state.entry.memory_max != 0 && self.state.is_full_by(keys.len() as u64) {
            return self.refuse_step(&self.state.out_of_memory());
        }
        let borrowed = carry::import(&mut self.state, keys);
        charge_indexes(&mut self.state);
        let reply = self.run_one(Mode::Admitted, command);
        borrowed.into_iter().for_each(|key| _ = self.state.table.remove(self.state.table.place(key), key));
        charge_indexes(&mut self.state);
        reply
    }
}
