//! Dispatches a command of a batch to the function that executes it, after the checks that all commands
//! share.
//!
//! - `keys` and `dump` have the commands on keys of any type, `transaction` has `WATCH` and `EXEC`, and
//!   `catalog` has the internal commands on the catalog.
//! - `atomic` makes a transaction or a script all or nothing. `estimate` estimates a command's work before it
//!   runs. `eviction` evicts keys in a class that serves as a cache.
//!
//! *Work* is a deterministic measure of a command's cost, in bytes, and each log entry has a limit on it. A
//! *step* is one command inside a transaction.

pub(crate) mod atomic;
pub(crate) mod catalog;
pub(crate) mod dump;
mod estimate;
pub(crate) mod eviction;
pub(crate) mod keys;
pub(crate) mod transaction;

use super::reply::Reply;
use super::state::{EntryContext, LocalCaches, Mode, State};
use super::system::acl::author;
use super::system::acl::scope::metered;
use super::system::channels::atomically;
use super::system::{balance, named};
use super::types::{blob, expiry, hashes, model, scan, strings, upload};
use super::work::{self, Cost};
use crate::commands::reply::write_error;
use crate::commands::state::atomic::note_error;
use crate::error::{CommandError, Outcome};
use crate::table::hidden::is_hidden;
use crate::table::record::{Record, View};
use quorate_core::base::{Stamp, level};
use quorate_core::limits::{BATCH_REPLIES_MAX, REPLIES_MADE_MAX, REPLY_BYTES_MAX};
use quorate_core::machine::Replies;
use quorate_resp::batch::{Args, Command};
use quorate_resp::blob::is_reference;
use quorate_resp::command::Group;
use quorate_resp::database;
use quorate_resp::events::Class;
use quorate_resp::reply::Version;
use quorate_resp::statistics::Count;
use quorate_resp::{Op, skip};

/// The work that is charged to a read whose reply turns out to be too long. A read may prepare this many
/// bytes before it notices that.
const DISCARDED_REPLY_WORK: u64 = 16 << 10;

/// Executes a command. If `replies` is given, appends the command's reply to it.
pub(crate) fn execute(state: &mut State, command: &Command<'_>, mut replies: Option<&mut Replies>) {
    match command.op {
        Op::Staged => return upload::run(state, command, replies, execute),
        Op::Exec => atomically(state, |state| transaction::exec(state, command, replies.as_deref_mut())),
        Op::Eval | Op::Evalsha => run_script(state, command, replies.as_deref_mut()),
        Op::Once => named::once(state, command, replies.as_deref_mut(), execute),
        Op::Deferred => super::system::deferred::run(state, command, replies.as_deref_mut(), execute),
        _ => answer_counted(state, command, replies.as_deref_mut(), None),
    }
    if let Some(replies) = replies {
        replies.ends.push(replies.bytes.len() as u32);
    }
}

#[inline(never)]
fn run_script(state: &mut State, command: &Command<'_>, replies: Option<&mut Replies>) {
    // A script that spans partitions can be undone only as a whole.
    let is_part = state.entry.atomic.is_active || matches!(state.entry.mode, Mode::Script(_));
    if is_part || state.level < level::V6 {
        return answer_write(state, command, replies, REPLY_BYTES_MAX, false);
    }
    atomic::run(state, command.op, replies, |state, built| {
        answer_write(state, command, Some(built), REPLY_BYTES_MAX, false)
    });
}

/// Whether a feature is in use that the fast paths below do not support. The patterns below name every
/// field, so that a new field does not compile until someone has decided whether it matters here.
#[inline(always)]
fn needs_general_path(state: &State) -> bool {
    let State {
        routing,
        entry,
        local,
        group: _,
        table: _,
        share: _,
        now: _,
        level: _,
        crdt: _,
        is_importing: _,
    } = state;
    let LocalCaches {
        search,
        sandbox: _,
        original_scripts: _,
        models: _,
        source: _,
        imported: _,
        events: _,
        statistics: _,
    } = local;
    let EntryContext {
        access,
        eviction,
        origin: _,
        prng: _,
        write_prng: _,
        // `is_full_for` checks these.
        memory_max: _,
        memory_share: _,
        is_full: _,
        // A plain `SET` is not charged, and its reply is short.
        work: _,
        measured: _,
        named_reply_bytes: _,
        reserve: _,
        // These concern only the steps of another command.
        staged: _,
        upload: _,
        mode: _,
        held_locks: _,
        // The table itself records changes for a savepoint, and a tentative step of a transaction never takes
        // the fast path.
        atomic: _,
        // The loop over the batch keeps this up to date.
        edits: _,
    } = entry;
    access.scope.is_some() || search.is_charged || eviction.follows_use || routing.has_fences()
}

/// The fast path for a `SET` without options. It has the same effect as `execute`, and returns false without
/// any effect if a feature that `run` checks is in use. `slot` is a hint for `Table::overwrite`.
#[inline(always)]
pub(crate) fn execute_plain_set(
    state: &mut State,
    command: &Command<'_>,
    slot: usize,
    replies: Option<&mut Replies>,
) -> bool {
    if command.op != Op::Set || command.argument_count() != 2 {
        return false;
    }
    let mut args = command.args();
    let (Some(key), Some(value), None) = (args.next(), args.next(), args.next()) else { return false };
    if needs_general_path(state) || is_hidden(key) || is_reference(value) || state.is_full_for(command) {
        return false;
    }
    if !author::admit_plain_set(state, key) {
        return false;
    }
    let place = state.table.place(key);
    if state.crdt.is_some() {
        if !super::types::crdt::overwrite(state, (place, slot), key, value) {
            return false;
        }
    } else if !state.table.overwrite((place, slot), key, value) {
        state.put_string(place, key, value, Stamp::ZERO);
    }
    state.notify(Class::String, "set", key);
    if let Some(replies) = replies {
        let mut reply = Reply::to(&mut replies.bytes, replies.spent, REPLY_BYTES_MAX, Version::Resp2);
        reply.ok();
        replies.spent += reply.spent;
        replies.ends.push(replies.bytes.len() as u32);
    }
    true
}

/// The fast path for a `GET` of a string that is in memory and in `slot`. Like `execute_plain_set`, it returns false without any effect
/// for anything else.
#[inline(always)]
pub(crate) fn execute_plain_get(
    state: &State,
    command: &Command<'_>,
    slot: usize,
    replies: &mut Replies,
) -> bool {
    if command.op != Op::Get || command.argument_count() != 1 || REPLIES_MADE_MAX < replies.spent {
        return false;
    }
    let Some(key) = command.args().next() else { return false };
    if needs_general_path(state) || state.crdt.is_some() || is_hidden(key) {
        return false;
    }
    let record = state.table.peek_at((state.table.place(key), slot), key);
    let Some(View::String(value)) =
        record.filter(|it| !it.is_expired(state.now)).and_then(Record::cached_view)
    else {
        return false;
    };
    if is_reference(value) {
        return false;
    }
    let mut reply =
        Reply::to(&mut replies.bytes, replies.spent, REPLY_BYTES_MAX, Version::of_flags(command.flags));
    reply.bulk(value);
    if reply.is_too_long() {
        return false;
    }
    replies.spent += reply.spent;
    replies.ends.push(replies.bytes.len() as u32);
    state.local.statistics.add(Count::Hits, 1);
    true
}

/// Like `answer`, within the work limit. A step of a transaction has `step_limit`, the bytes that are left for its reply.
#[inline(always)]
pub(crate) fn answer_counted(
    state: &mut State,
    command: &Command<'_>,
    replies: Option<&mut Replies>,
    step_limit: Option<usize>,
) {
    let limit = step_limit.unwrap_or(REPLY_BYTES_MAX);
    match Cost::of(command.op) {
        // An eventual group keeps tombstones, which any command may have to pass over.
        Cost::Proportional | Cost::Delegated if state.crdt.is_none() => {
            answer(state, command, replies, limit)
        }
        _ if command.op.is_read() => answer_read(state, command, replies, limit),
        _ => answer_write(state, command, replies, limit, step_limit.is_some()),
    }
}

/// Executes a read. Replicas that do not have to reply skip it, so its work must not be added to
/// `EntryContext::work`, which all replicas must agree on.
#[inline(never)]
fn answer_read(state: &mut State, command: &Command<'_>, replies: Option<&mut Replies>, limit: usize) {
    let Some(replies) = replies else { return };
    let before = replies.spent;
    state.entry.measured.set(0);
    answer(state, command, Some(replies), limit);
    if level::V4 <= state.level {
        replies.spent = replies.spent.max(before + state.entry.measured.take() as usize);
    }
}

/// Executes a write, after charging its estimated work to the log entry. `is_step` means that it is part of a
/// transaction.
#[inline(never)]
fn answer_write(
    state: &mut State,
    command: &Command<'_>,
    replies: Option<&mut Replies>,
    limit: usize,
    is_step: bool,
) {
    let before = state.entry.work;
    match estimate::begin(state, command, is_step) {
        Ok(()) => answer(state, command, replies, limit),
        Err(error) => replies.into_iter().for_each(|replies| fail(state, replies, &error)),
    }
    work::end(state, command.op, before);
}

/// Runs a command other than EXEC and appends a reply of at most `limit` bytes, or an error, to `replies.bytes`.
fn answer(state: &mut State, command: &Command<'_>, replies: Option<&mut Replies>, limit: usize) {
    state.table.relieve();
    let Some(replies) = replies else {
        let _same_error_on_all_replicas = run(state, command, &mut Reply::nowhere());
        return;
    };
    let (start, is_read) = (replies.bytes.len(), command.op.is_read());
    let mut spent = replies.spent;
    if REPLIES_MADE_MAX < spent {
        if is_read && BATCH_REPLIES_MAX <= spent {
            return fail(state, replies, &CommandError::RepliesTooLong { limit: BATCH_REPLIES_MAX });
        }
        spent = state.entry.reserve.spent_before(command.op, state.level, replies);
    }
    let mut reply = Reply::to(&mut replies.bytes, spent, limit, Version::of_flags(command.flags));
    reply.group = (level::V3 <= state.level).then_some(state.group);
    let absent = state.local.statistics.absent.get();
    let outcome = run(state, command, &mut reply).and_then(|()| reply.whole(is_read));
    if is_read {
        state.local.statistics.count_read(command, absent);
    }
    replies.spent += reply.spent;
    if let Err(error) = outcome {
        if is_read && reply.is_too_long() {
            state.measure(DISCARDED_REPLY_WORK);
        }
        // A command that fails has written nothing, but one whose reply is too long has written a part of
        // that reply.
        replies.bytes.truncate(start);
        fail(state, replies, &error);
    }
}

/// Writes an error reply, and stops the running transaction or script if a limit caused the error. Every
/// replica builds the replies of such commands, so all their errors pass through here.
#[cold]
fn fail(state: &mut State, replies: &mut Replies, error: &CommandError) {
    note_error(state, error);
    write_error(replies, error);
}

/// Checks a command's arity, routing, permissions and limits, and then dispatches it.
#[inline(always)]
fn run(state: &mut State, command: &Command<'_>, reply: &mut Reply<'_>) -> Outcome {
    let op = command.op;
    if !op.accepts(command.argument_count()) {
        return Err(wrong_arity(state, command));
    }
    state.routing.admit(command)?;
    author::admit(state, command)?;
    named::records::admit(state, command)?;
    blob::admit(state, command)?;
    if state.entry.access.scope.is_some() {
        super::state::quota::admit(state, command)?;
    }
    if state.is_full_for(command) {
        return Err(state.out_of_memory());
    }
    if state.entry.atomic.writes.is_some() {
        atomic::note_write(state, command)?;
    }
    if state.entry.eviction.follows_use && !op.is_read() {
        eviction::note_use(state, command);
    }
    if state.crdt.is_some() {
        return super::types::crdt::run(state, command, reply, dispatch);
    }
    if state.local.search.is_charged {
        return super::search::run_charged(state, command, reply, dispatch);
    }
    dispatch(state, command, reply)
}

#[cold]
fn wrong_arity(state: &State, command: &Command<'_>) -> CommandError {
    match level::V4 <= state.level && skip::is_replacement(command) {
        true => CommandError::text(skip::SKIPPED),
        false => CommandError::Arity(command.op.name().to_ascii_lowercase()),
    }
}

/// Runs a command that has been admitted.
#[inline(always)]
fn dispatch(state: &mut State, command: &Command<'_>, reply: &mut Reply<'_>) -> Outcome {
    use Op::*;
    let (op, args) = (command.op, command.args());
    match op {
        Get => strings::get(state, args, reply),
        Set => strings::set(state, args, reply),
        Append => strings::append(state, args, reply),
        Strlen => strings::strlen(state, args, reply),
        Getrange => strings::getrange(state, args, reply),
        Setrange => strings::setrange(state, args, reply),
        Getdel => strings::getdel(state, args, reply),
        Getex => strings::getex(state, args, reply),
        Mget => strings::mget(state, args, reply),
        Mset => strings::mset(state, args, reply),
        Msetnx => strings::msetnx(state, args, reply),
        Incr | Incrby | Decr | Decrby => strings::increment(state, op, args, reply),
        Del | Unlink => keys::del(state, args, reply),
        Exists | Touch => keys::exists(state, args, reply),
        Type => keys::kind(state, args, reply),
        Expire | Pexpire | Expireat | Pexpireat => expiry::expire(state, op, args, reply),
        Ttl | Pttl | Expiretime | Pexpiretime => expiry::ttl(state, op, args, reply),
        Persist => expiry::persist(state, args, reply),
        Hset | Hmset => hashes::hset(state, op, args, reply),
        Hsetnx => hashes::hsetnx(state, args, reply),
        Hget => hashes::hget(state, args, reply),
        Hmget => hashes::hmget(state, args, reply),
        Hgetall | Hkeys | Hvals => hashes::all(state, op, args, reply),
        Hdel => hashes::hdel(state, args, reply),
        Hexists => hashes::hexists(state, args, reply),
        Hlen => hashes::hlen(state, args, reply),
        Hincrby => hashes::hincrby(state, args, reply),
        Hrandfield => hashes::hrandfield(state, args, reply),
        Hscan => scan::hscan(state, args, reply),
        Setex | Psetex => strings::setex(state, op, args, reply),
        Setnx => strings::msetnx(state, args, reply),
        Getset => strings::getset(state, args, reply),
        Incrbyfloat => strings::incrbyfloat(state, args, reply),

        Rename | Renamenx => keys::rename(state, op, args, reply),
        Copy => keys::copy(state, args, reply),
        Hstrlen => hashes::hstrlen(state, args, reply),
        Hincrbyfloat => hashes::hincrbyfloat(state, args, reply),
        Watch => transaction::watch(state, args, reply),
        Stage => upload::stage(state, args, reply),
        Fetch => blob::fetch(state, args, reply),
        Hold => blob::collect::hold(state, args, reply),
        _ => run_rare(state, command, reply),
    }
}

/// Dispatches the less frequent commands.
#[inline(never)]
fn run_rare(state: &mut State, command: &Command<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (op, args, database) = (command.op, command.args(), database::of_flags(command.flags, state.level));
    balance::report(state, command, reply);
    match op {
        Op::Scan => metered(state, op, reply, |state, reply| scan::scan(state, database, args, reply)),
        Op::Keys => metered(state, op, reply, |state, reply| scan::keys(state, database, args, reply)),
        Op::Randomkey => metered(state, op, reply, |state, reply| keys::randomkey(state, database, reply)),
        Op::Dbsize => keys::dbsize(state, database, reply),
        Op::Flushall | Op::Flushdb => {
            keys::flush(state, (op == Op::Flushdb).then_some(database), args, reply)
        }
        Op::Move => keys::move_key(state, args, reply),
        Op::Sort | Op::SortRo => super::types::sort::run(state, (op, database), args, reply),
        Op::Memory => keys::memory(state, args, reply),
        Op::Dump => dump::dump(state, args, reply),
        Op::Restore => dump::restore(state, args, reply, dispatch),
        Op::FtCreate if database != 0 => {
            Err(CommandError::text("ERR Cannot create index on db != 0; select database 0"))
        }
        Op::Keyversion => super::system::deferred::keyversion(state, args, reply),
        Op::Peek => super::system::channels::peek(state, args, reply),
        Op::Relay => super::system::channels::relay(state, args, reply),
        Op::Users => super::system::acl::read(state, args, reply),
        Op::SetAcl => super::system::acl::change(state, args, reply),
        // The callers handle these, and a transaction cannot contain them.
        Op::Exec | Op::Once | Op::Staged | Op::Scope => Err(CommandError::Syntax),
        _ => run_group(state, (op, database), args, reply),
    }
}

/// Runs a command of a type whose module dispatches its own commands.
fn run_group(state: &mut State, (op, database): (Op, u8), args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.counts_looks = op.is_read() || state.level < level::V4;
    match op.group() {
        _ if matches!(op, Op::ConflictList | Op::ConflictResolve) => {
            super::types::crdt::conflicts(state, op, args, reply)
        }
        Group::Model if op < Op::VersionPublish => model::run(state, op, args, reply),
        Group::Model => super::types::versions::run(state, op, args, reply),
        Group::List => super::types::lists::run(state, op, args, reply),
        Group::Set => super::types::sets::run(state, op, args, reply),
        Group::SortedSet => super::types::sorted_sets::run(state, op, args, reply),
        Group::Bitmap => super::types::bitmaps::run(state, op, args, reply),
        Group::HyperLogLog => super::types::hyperloglog::run(state, op, args, reply),
        Group::Geo => super::types::sorted_sets::geo::run(state, op, args, reply),
        Group::Transactions => Err(CommandError::Syntax),
        Group::Stream => super::types::streams::run(state, op, args, reply),
        Group::Pubsub => super::system::channels::publish(state, op, args, reply),
        Group::Connection | Group::Cluster => Err(CommandError::Syntax),
        Group::Search => metered(state, op, reply, |state, reply| super::search::run(state, op, args, reply)),
        Group::Hash => hashes::expiry::run(state, op, args, reply),
        Group::Generic | Group::String | Group::Server => Err(CommandError::Syntax),
        Group::Scripting => {
            atomically(state, |state| super::scripts::run(state, (op, database), args, reply, execute))
        }
        Group::Json => super::types::json::run(state, op, args, reply, super::search::JSON_INDEXING),
    }
}
