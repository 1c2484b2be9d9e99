//! Admits or refuses a write by the memory and the work that it causes in search indexes, before it changes
//! anything.
//!
//! An index's *account* adds up the bytes that it is charged, and may hold an upper *bound* for a document
//! that has not been read yet (see `account`).
//!
//! Invariant: the accounts are complete and current when a write begins, and no bound in them decides a
//! refusal. So all replicas decide alike.

use super::Savepoint;
use crate::commands::indexes::account::{BYTES_PER_WORK, Cost, Stored, value_bytes};
use crate::commands::indexes::arguments::{Parsed, limit};
use crate::commands::indexes::containment::contain;
use crate::commands::indexes::excess::{self, Allowance, INDEXED_BYTES_MAX};
use crate::commands::indexes::preparation::Planned;
use crate::commands::indexes::scan::Pass;
use crate::commands::indexes::schema::{FieldKind, Schema};
use crate::commands::indexes::source::from_hash;
use crate::commands::indexes::{Budget, Search};
use crate::commands::reply::Reply;
use crate::commands::state::memory::Limit;
use crate::commands::state::{State, eviction};
use crate::commands::types::hashes::{self};
use crate::commands::types::json::{Indexing, Revision};
use crate::commands::views::blob::Value;
use crate::commands::views::hash::Hash;
use crate::commands::views::json;
use crate::commands::views::json::excerpt::{Effort, Excerpt};
use crate::commands::views::json::scan::Scan;
use crate::commands::work::WORK_MAX;
use crate::error::{CommandError, Outcome};
use crate::numbers::DIGITS_MAX;
use crate::table::Table;
use quorate_core::base::{SortedMap, Stamp, level};
use quorate_resp::Op;
use quorate_resp::batch::{Command, FLOAT_BYTES_MAX};
use quorate_resp::blob::mark_values;
use std::cell::LazyCell;

/// The work of testing whether an index or a prefix concerns a record.
const TEST_WORK: u64 = 16;
/// The work of filling one byte of an index that has the charges of `level::V5`.
const WORK_PER_BYTE: u64 = 2;
/// The work of finding out that a JSON document is too large for an index.
const REFUSAL_WORK: u64 = 4 * json::VISITS_MAX as u64;

/// The fields that a command sets, or removes (`None`).
type Written<'a> = SortedMap<&'a [u8], Option<&'a [u8]>>;

/// What a command would do to all indexes.
#[derive(Default)]
struct Effect {
    /// The new charges of the written documents. `freed` is the sum of their old charges.
    added: u64,
    freed: u64,
    work: u64,
}

impl Effect {
    /// Adds the effect of a write to `key`. For each index, `cost` returns the key's new cost, and how many
    /// of those bytes replace existing ones.
    fn include(
        &mut self,
        state: &State,
        key: &[u8],
        mut cost: impl FnMut(&Schema) -> Option<(Cost, u64)>,
    ) -> Outcome {
        for index in state.local.search.coverage.of(key).map(|name| &state.local.search.indexes[&name[..]]) {
            let old = index
                .account
                .as_ref()
                .map_or(0, |account| account.bytes_of(&index.schema, &state.table, key));
            let (Cost { bytes, work }, rewritten) = cost(&index.schema).unwrap_or_default();
            let (new, schema) = (u64::from(bytes), &index.schema);
            let filled = rewritten.clamp(new.saturating_sub(old), new);
            if index.account.as_ref().is_none_or(|account| !account.is_exempt) {
                (self.added, self.freed) = (self.added + new, self.freed + old);
            }
            self.work += TEST_WORK
                + u64::from(work)
                + if schema.is_compact { WORK_PER_BYTE * filled } else { filled / BYTES_PER_WORK };
            if WORK_MAX < self.work {
                return Err(limit(format_args!(
                    "indexing this write takes at least {} units of work, and the limit is {WORK_MAX}; write smaller \
                     documents, or cover them with fewer indexes or fields",
                    self.work
                )));
            }
        }
        Ok(())
    }

    /// Charges the work, and refuses the command if its memory does not fit. `growth` is the growth of the
    /// records themselves. A refused command is charged too, because its estimate took time.
    fn admit(self, state: &mut State, estimate: Outcome, growth: u64) -> Outcome {
        state.entry.work += self.work;
        estimate?;
        if self.freed < self.added && !fits(state, growth + self.added - self.freed) {
            return Err(state.out_of_memory());
        }
        Ok(())
    }
}

/// The bytes that indexes may still take. Only the group's limit applies, because a user's quota covers only
/// records.
pub(super) fn free_bytes(state: &State) -> u64 {
    let (used, reserved) = (state.table.used_memory(), state.table.timers().reserved());
    let free = match (state.entry.memory_max, state.local.search.memory_max) {
        (0, 0) => u64::MAX,
        // A transaction was admitted as a whole, by the size of its commands, so it may use the margin above
        // the limit.
        (0, bytes) => Limit { bytes, used, reserved }.ceiling().saturating_sub(used),
        (bytes, _) => Limit { bytes, used, reserved }.free(state.level),
    };
    if state.entry.eviction.checks_fit { free.min(eviction::emptied(state).free(state.level)) } else { free }
}

/// Whether `bytes` more fit. Before it says no, it replaces all bounds with exact charges.
fn fits(state: &mut State, bytes: u64) -> bool {
    if free_bytes(state) < bytes {
        state.local.search.complete_accounts(&mut state.table, Pass::ExactCharges);
    }
    bytes <= free_bytes(state)
}

/// Runs a command in a store whose indexes are charged.
#[inline(never)]
pub(crate) fn run_charged(
    state: &mut State,
    command: &Command<'_>,
    reply: &mut Reply<'_>,
    dispatch: fn(&mut State, &Command<'_>, &mut Reply<'_>) -> Outcome,
) -> Outcome {
    if command.op.is_read() {
        return dispatch(state, command, reply);
    }
    if state.local.search.needs_exact_charges.get() {
        state.local.search.complete_accounts(&mut state.table, Pass::ExactCharges);
    }
    let mut effect = Effect::default();
    let estimate = estimate(state, command, &mut effect);
    effect.admit(state, estimate, command.growth())?;
    let key = command.args().next().unwrap_or_default();
    let outcome = if command.op == Op::Restore && is_charged_for(state, key) {
        // Only `RESTORE` itself can decode its document, so run it first and undo it if the document is
        // refused.
        let savepoint = Savepoint::new(state);
        let outcome = dispatch(state, command, reply);
        if let Err(refusal) = outcome.as_ref().map_or(Ok(()), |()| admit_record(state, key, key)) {
            savepoint.undo(state);
            return Err(refusal);
        }
        state.table.keep_changes(savepoint.table);
        outcome
    } else {
        dispatch(state, command, reply)
    };
    state.local.search.charge_changes(&mut state.table);
    outcome
}

/// Refuses a document under `key` that `exceeds` the limits of an index.
fn admit_size(state: &State, key: &[u8], mut exceeds: impl FnMut(&Schema) -> bool) -> Outcome {
    let search = &state.local.search;
    if !search.refuses_excess {
        return Ok(());
    }
    let refusing = search.coverage.of(key).find(|name| exceeds(&search.indexes[&name[..]].schema));
    refusing.map_or(Ok(()), |name| Err(excess::refusal(key, name)))
}

/// Refuses to put the record of `from` under `to` if it is too large for an index there.
pub(crate) fn admit_record(state: &State, from: &[u8], to: &[u8]) -> Outcome {
    admit_size(state, to, |schema| {
        state.peek(from).is_some_and(|it| excess::exceeds(schema, &state.table, it))
    })
}

pub(crate) const JSON_INDEXING: Indexing = Indexing { is_charged_for, admit: admit_json };

/// Whether an index covers the key.
pub(crate) fn is_indexed(state: &State, key: &[u8]) -> bool {
    state.local.search.coverage.of(key).next().is_some()
}

/// Whether a write to this key must be admitted by an index.
fn is_charged_for(state: &State, key: &[u8]) -> bool {
    state.local.search.is_charged && is_indexed(state, key)
}

/// Admits JSON documents, each a key and its new text. `growth` is the growth of the records
/// themselves. On success the caller must store the documents.
fn admit_json(state: &mut State, documents: &[(&[u8], Revision)], growth: u64) -> Outcome {
    if !state.local.search.is_charged {
        return Ok(());
    }
    // The last text of a key is the one that stays.
    let texts: SortedMap<&[u8], &Revision> = documents.iter().map(|(key, text)| (*key, text)).collect();
    let (mut effect, mut admitted) = (Effect::default(), SortedMap::<_, Vec<_>>::new());
    let estimate = texts.into_iter().try_for_each(|(key, text)| {
        let (search, len) = (&state.local.search, text.len());
        let excerpt = LazyCell::new(|| {
            let fields = search.coverage.of(key).flat_map(|name| &search.indexes[&name[..]].schema.fields);
            let paths = fields.flat_map(|field| &field.attribute.path);
            contain(|| Excerpt::of_paths(Scan::new(&state.table, text.pieces()), paths))?
        });
        admit_size(state, key, |schema| {
            schema.is_json && excess::json_exceeds(schema, len, || excerpt.as_ref().map(|it| &it.root))
        })
        .inspect_err(|_| effect.work += REFUSAL_WORK)?;
        effect.include(state, key, |schema| {
            let excerpt = if schema.is_json { excerpt.as_ref() } else { None };
            let cost = excerpt.map(|excerpt| Cost::of_json(schema, key, &excerpt.root, len));
            admitted.entry(key.into()).or_default().push(cost);
            let (cost, effort) = (cost?, excerpt?.effort);
            Some((if level::V6 <= state.level { with_effort(cost, len, effort) } else { cost }, 0))
        })
    });
    effect.admit(state, estimate, growth)?;
    state.local.search.admitted = admitted;
    Ok(())
}

/// Replaces the work of parsing a whole text of `len` bytes with that of reading an excerpt.
fn with_effort(cost: Cost, len: usize, effort: Effort) -> Cost {
    let read = (effort.parsed_bytes / 4 + effort.scan_work).min(u32::MAX as usize) as u32;
    Cost { work: cost.work.saturating_sub(len as u32 / 4).saturating_add(read), ..cost }
}

/// Completes the account of a new index, and refuses the index if it does not fit.
pub(super) fn admit_index(state: &mut State, name: &[u8], planned: &mut Planned, growth: u64) -> Parsed<()> {
    planned.complete(&mut state.table, Pass::Charges);
    if !fits(state, growth + planned.account().bytes) {
        planned.complete(&mut state.table, Pass::ExactCharges);
    }
    let (free, schema, account) =
        (free_bytes(state).saturating_sub(growth), planned.schema(), planned.account());
    let tests = state.table.len() * (1 + schema.prefixes.len() / 8) + state.table.bucket_count() / 16;
    state.entry.work += TEST_WORK * tests as u64;
    if free < account.bytes {
        state.entry.work += WORK_MAX;
        return Err(CommandError::limit(format!(
            "OOM the index needs more than the {free} bytes that 'maxmemory' leaves; index fewer keys or fields, or raise the limit"
        )));
    }
    if let Some(key) = account.excessive.iter().flatten().next().filter(|_| level::V6 <= state.level) {
        state.entry.work += WORK_MAX;
        return Err(excess::refusal(key, name));
    }
    if !schema.is_compact {
        state.entry.work += account.work + account.bytes / BYTES_PER_WORK;
    }
    Ok(())
}

/// Estimates a command's effect on the indexes. It skips deletions, which were paid for by the insertions,
/// and JSON commands, which call `admit_json`.
fn estimate(state: &State, command: &Command<'_>, effect: &mut Effect) -> Outcome {
    static LONGEST_NUMBER: [u8; FLOAT_BYTES_MAX] = [b'1'; FLOAT_BYTES_MAX];
    let mut args = command.args();
    let key = args.next().unwrap_or_default();
    let written: Written<'_> = match command.op {
        Op::Copy | Op::Rename | Op::Renamenx => {
            let (to, source) = (args.next().unwrap_or_default(), Stored::new(&state.table, state.look(key)));
            if command.op != Op::Copy {
                effect.include(state, key, |_| None)?;
            }
            let outcome = effect
                .include(state, to, |schema| source.cost(schema, to).map(|cost| (cost, cost.bytes.into())));
            // Updating the accounts parses the document once more.
            effect.work += 2 * source.parsed_bytes() as u64;
            return outcome;
        }
        Op::Hset | Op::Hmset | Op::Hsetnx => {
            std::iter::from_fn(|| Some((args.next()?, args.next()))).collect()
        }
        Op::Hincrby => args.take(1).map(|name| (name, Some(&LONGEST_NUMBER[..DIGITS_MAX]))).collect(),
        Op::Hincrbyfloat => args.take(1).map(|name| (name, Some(&LONGEST_NUMBER[..]))).collect(),
        Op::Hsetex => {
            let pairs = args.zip(mark_values(Op::Hsetex, command.args()).skip(2));
            pairs.filter_map(|(name, (value, is_value))| is_value.then_some((name, Some(value)))).collect()
        }
        Op::Hdel => args.map(|name| (name, None)).collect(),
        Op::Hgetdel => args.skip(2).map(|name| (name, None)).collect(),
        // The indexes read the document again.
        Op::Hexpire | Op::Hpexpire | Op::Hexpireat | Op::Hpexpireat | Op::Hpersist | Op::Hgetex => {
            Written::new()
        }
        _ => return Ok(()),
    };
    let hash = match hashes::read(state, key) {
        Ok(hash) if hash.is_some() || command.op.may_grow() => hash,
        _ => return Ok(()),
    };
    let get = |name: &[u8]| written.get(name).copied().unwrap_or_else(|| hash?.get(name));
    admit_size(state, key, |schema| {
        let bytes = if schema.is_json { 0 } else { excess::hash_bytes(schema, get) };
        // A document that was stored above the limit may still change, as long as it does not grow.
        INDEXED_BYTES_MAX < bytes && excess::hash_bytes(schema, |name| hash?.get(name)) < bytes
    })?;
    effect.include(state, key, |schema| {
        let rewritten = || hash.map_or(0, |hash| rewritten_bytes(&state.table, schema, hash, &written));
        (!schema.is_json).then(|| (Cost::of_hash(schema, key, get), rewritten()))
    })
}

/// The index bytes that a write to a hash replaces. An index keeps the fields that the write leaves alone,
/// unless the document was left out of the index until now.
fn rewritten_bytes(table: &Table, schema: &Schema, hash: Hash<'_>, written: &Written<'_>) -> u64 {
    let (mut bytes, mut old_len) = (0, 0);
    for field in &schema.fields {
        let (old, new) =
            (hash.get(&field.attribute.identifier), written.get(&field.attribute.identifier[..]));
        old_len += old.map_or(0, |old| Value::of(old, level::V3).len());
        let may_repair =
            new.is_some() && matches!(field.kind, FieldKind::Numeric | FieldKind::Geo | FieldKind::Vector(_));
        if INDEXED_BYTES_MAX < old_len
            || (may_repair
                && old.is_some_and(|old| {
                    from_hash(field, table, old, &mut Allowance::new(INDEXED_BYTES_MAX)).is_err()
                }))
        {
            return u64::MAX;
        }
        bytes +=
            new.copied().flatten().map_or(0, |new| value_bytes(schema, field, Value::of(new, level::V3)));
    }
    bytes
}

impl Search {
    /// Updates the accounts for the changed keys.
    pub fn charge_changes(&mut self, table: &mut Table) {
        while let Some(key) = table.changes_mut().uncharged.pop_first() {
            let (stored, mut bytes) =
                (Stored::new(table, table.find(table.place(&key), &key)), table.index_bytes);
            let mut admitted = self.admitted.remove(&key).into_iter().flatten();
            for name in self.coverage.of(&key) {
                let index = self.indexes.get_mut(&name[..]).expect("the coverage follows the indexes");
                if let Some(account) = &mut index.account {
                    let before = account.counted();
                    account.set(&key, admitted.next().unwrap_or_else(|| stored.cost(&index.schema, &key)));
                    let after = account.counted();
                    (bytes, self.bounds) = (bytes - before[0] + after[0], self.bounds - before[1] + after[1]);
                }
            }
            self.planned.iter_mut().for_each(|planned| planned.charge(&key, &stored));
            table.index_bytes = bytes;
        }
    }

    /// Continues the scans for the accounts, up to the pass `last`. Returns true once they are complete.
    pub(crate) fn scan_accounts(&mut self, table: &mut Table, last: Pass, budget: &mut Budget) -> bool {
        self.charge_changes(table);
        while let Some(pass) = self.account_pass.filter(|pass| *pass <= last) {
            let is_complete = self.scan(table, Stamp::ZERO, (pass, None), budget);
            self.count_charges(table);
            if !is_complete {
                return false;
            }
            self.account_pass = (pass == Pass::Charges).then_some(Pass::ExactCharges);
        }
        true
    }

    pub(super) fn complete_accounts(&mut self, table: &mut Table, last: Pass) {
        while !self.scan_accounts(table, last, &mut Budget::blocking()) {}
        self.needs_exact_charges.set(self.needs_exact_charges.get() && self.account_pass.is_some());
    }

    /// Adds up the charges of a restored state, as far as that needs no disk.
    pub(crate) fn open_accounts(&mut self, table: &mut Table) {
        if !table.storage.has_cold() {
            self.complete_accounts(table, Pass::Charges);
        }
    }

    pub(crate) fn count_charges(&mut self, table: &mut Table) {
        let counted =
            self.indexes.values().filter_map(|index| index.account.as_ref()).map(|account| account.counted());
        [table.index_bytes, self.bounds] =
            counted.fold([0; 2], |sum, part| [sum[0] + part[0], sum[1] + part[1]]);
    }

    /// The amount by which the bounds in the accounts exceed the exact charges. It reads every document that
    /// has a bound.
    #[cold]
    pub(crate) fn excess(&self, table: &Table) -> u64 {
        self.needs_exact_charges.set(true);
        let mut excess = 0;
        for record in table.used().flat_map(|bucket| bucket.iter()).filter(|_| 0 < self.bounds) {
            for index in self.coverage.of(record.key()).map(|name| &self.indexes[&name[..]]) {
                let counted = index.account.as_ref().filter(|account| !account.is_exempt);
                if let Some(bound) = counted.and_then(|account| account.bound_for(record.key())) {
                    let copy = record.is_cold().then(|| table.copy(record));
                    let cost = Stored::new(table, Some(copy.as_ref().unwrap_or(record)))
                        .cost(&index.schema, record.key());
                    excess += bound - cost.map_or(0, |cost| cost.bytes.into());
                }
            }
        }
        excess
    }
}
