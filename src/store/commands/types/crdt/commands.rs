//! Executes clients' commands in an eventually consistent group. A write that can be merged runs as in any
//! group, which validates it and makes its reply. Its effect is then recorded in the CRDT *items*, of which
//! there is one for each string, field, member and key's deadline (see `item`). Other writes are refused.
//!
//! A key is *hidden* if it has expired by this replica's clock: it has lost its record, but still has its
//! items (see `expiry`).

use super::item::{Content, Count, Item, Kind, Name, Version};
use super::items::{self, ITEMS};
use super::{Replica, expiry, view, with_replica};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::args::is;
use crate::commands::types::strings::next;
use crate::commands::views::blob::Value;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use crate::table::Place;
use quorate_core::base::Stamp;
use quorate_core::limits::BULK_BYTES_MAX;
use quorate_core::wire::crdt::VersionVector;
use quorate_resp::batch::{Args, Command};
use quorate_resp::blob::{CHUNK_BYTES, is_reference};
use quorate_resp::command::{Flags, Group};
use quorate_resp::database;
use quorate_resp::events::Class;
use quorate_resp::{Op, named};

/// The most bytes of a key and its field or member. A repair's cursor holds such a name, beside a value of the largest size.
pub(crate) const NAME_BYTES_MAX: usize = 16 << 10;
/// The most concurrent values that `CONFLICT.RESOLVE` leaves.
const UNRESOLVED_MAX: usize = 16;
/// The timestamp of a write that loses against every concurrent write.
pub(super) const WEAKEST: u64 = 0;

/// Executes a command as in any other group.
pub(crate) type Execute = fn(&mut State, &Command<'_>, &mut Reply<'_>) -> Outcome;

/// The error for a `ONCE`. Front ends also wrap each blocking pop in a `ONCE`, and the error then names the
/// pop.
pub(crate) fn refuse_named(command: &Command<'_>) -> CommandError {
    let inner = command.args().next().and_then(named::Name::decode).map(|name| name.op);
    needs_consensus(inner.filter(|op| op.flags().has(Flags::BLOCKING)).unwrap_or(Op::Once).name())
}

fn needs_consensus(command: &str) -> CommandError {
    CommandError::limit(format!(
        "ERR {command} needs consensus, which the replicas of an eventual class do not have; use a key of another class"
    ))
}

/// Runs a command in an eventual group.
#[inline(never)]
pub(crate) fn run(
    state: &mut State,
    command: &Command<'_>,
    reply: &mut Reply<'_>,
    execute: Execute,
) -> Outcome {
    if !is_recorded(command)? {
        return execute(state, command, reply);
    }
    check_sizes(command)?;
    if let (Group::Hash | Group::Set, Some(key)) = (command.op.group(), command.args().next()) {
        // The name of each item holds the key.
        work::admit_repeated_name(state, key.len(), command.argument_count())?;
        state.measure((key.len() * command.argument_count()) as u64);
    }
    let run = |replica: &mut Replica, state: &mut State| {
        replica.clock = replica.clock.saturating_add(1).max(state.now.0 << 16);
        command.keys().for_each(|key| replica.expire_if_due(state, key));
        let outcome = match command.op {
            Op::Flushall | Op::Flushdb => replica.flush_keys(state, command, reply),
            Op::ConflictResolve => replica.resolve(state, command.args(), reply),
            op => execute(state, command, reply).and_then(|()| replica.record(state, op, command.args())),
        };
        for key in command.keys() {
            if replica.hidden.contains(key) {
                replica.hidden.update(state, key);
            }
        }
        outcome
    };
    with_replica(state, run).expect("the group is eventual")
}

/// A fast path of `run` for a `SET` without options over a string of the same length, while no key has a
/// deadline. `slot` is the record's prefetched position in the table. Returns whether the fast path applied.
#[inline(never)]
pub(crate) fn overwrite(state: &mut State, slot: (Place, usize), key: &[u8], value: &[u8]) -> bool {
    let overwrite = |replica: &mut Replica, state: &mut State| {
        let is_plain = replica.deadline_items == 0
            && !replica.may_have_elements(key)
            && state.entry.work < work::MEASURED_MAX;
        if !is_plain || !state.table.overwrite(slot, key, value) {
            return false;
        }
        state.entry.measured.set(0);
        replica.clock = replica.clock.saturating_add(1).max(state.now.0 << 16);
        replica.assign(state, Name::of(key, Kind::String), value);
        work::end(state, Op::Set, state.entry.work);
        true
    };
    key.len() <= NAME_BYTES_MAX && with_replica(state, overwrite) == Some(true)
}

/// Whether the command changes items. It fails if the class cannot run the command.
fn is_recorded(command: &Command<'_>) -> Result<bool, CommandError> {
    use Op::*;
    let op = command.op;
    let condition = |names: &[&'static str]| {
        let found = names.iter().find(|name| command.args().skip(2).any(|option| is(option, name)));
        found.map_or(Ok(true), |name| Err(needs_consensus(&format!("{} {name}", op.name()))))
    };
    match op {
        Set => condition(&["NX", "XX", "IFEQ", "GET"]),
        Expire | Pexpire | Expireat | Pexpireat => condition(&["NX", "XX", "GT", "LT"]),
        Setex | Psetex | Mset | Incr | Incrby | Decr | Decrby | Del | Unlink | Persist => Ok(true),
        Hset | Hmset | Hincrby | Hdel | Sadd | Srem | Flushall | Flushdb | ConflictResolve => Ok(true),
        Setnx | Msetnx | Hsetnx | Getset | Getdel | Watch | Rename | Renamenx | Smove | Spop => {
            Err(needs_consensus(op.name()))
        }
        Eval | Evalsha | EvalRo | EvalshaRo => Err(needs_consensus(op.name())),
        Lpop | Rpop | Lmpop | Lmove | Rpoplpush | Zpopmin | Zpopmax | Zmpop => {
            Err(needs_consensus(op.name()))
        }
        // SCRIPT goes to every group.
        _ if op.is_read() || op.is_internal() || op == Script => Ok(false),
        _ if op.flags().has(Flags::BLOCKING) => Err(needs_consensus(op.name())),
        _ => Err(CommandError::limit(format!(
            "ERR {} needs consensus, because an eventual class merges only strings, counters, hashes and sets, and only their plain \
             writes; use a key of another class",
            op.name()
        ))),
    }
}

fn check_sizes(command: &Command<'_>) -> Outcome {
    if let Some(large) = command.args().find(|arg| is_reference(arg)) {
        return Err(CommandError::limit(format!(
            "ERR a value of {} bytes is too large for an eventual class: the limit is {BULK_BYTES_MAX}, or {CHUNK_BYTES} in a command \
             that is longer than that; split it, or use a key of another class",
            Value::of(large, u64::MAX).len()
        )));
    }
    let elements = match command.op {
        Op::Hset | Op::Hmset | Op::Hincrby => command.args().skip(1).step_by(2).map(<[u8]>::len).max(),
        Op::Sadd => command.args().skip(1).map(<[u8]>::len).max(),
        _ => None,
    };
    let longest = command.keys().map(<[u8]>::len).max().unwrap_or(0) + elements.unwrap_or(0);
    if NAME_BYTES_MAX < longest {
        return Err(CommandError::limit(format!(
            "ERR a key and its field or member have {longest} bytes, and an eventual class allows {NAME_BYTES_MAX}; use shorter names"
        )));
    }
    Ok(())
}

/// CONFLICT.LIST key. In a class that is not eventually consistent, this also refuses CONFLICT.RESOLVE.
pub(crate) fn conflicts(state: &State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if state.crdt.is_none() {
        let text = format!(
            "ERR {} applies only to the keys of an eventual class; this key has no conflicts",
            op.name()
        );
        return Err(CommandError::text(text));
    }
    let key = next(&mut args)?;
    let visible = state.look_string(key)?;
    let item = if key.len() <= NAME_BYTES_MAX {
        items::get(state, Name::of(key, Kind::String))
    } else {
        Item::default()
    };
    let others = item.values().into_iter().skip(1).filter_map(Version::value).filter(|_| visible.is_some());
    let values: Vec<&[u8]> = visible.into_iter().chain(others).collect();
    reply.array(2);
    reply.bulk(item.dots().collect::<VersionVector>().to_string().as_bytes());
    reply.array(values.len());
    values.into_iter().for_each(|value| reply.bulk(value));
    Ok(())
}

impl Replica {
    /// Records a command that has succeeded.
    fn record(&mut self, state: &mut State, op: Op, mut args: Args<'_>) -> Outcome {
        use Op::*;
        let key = next(&mut args)?;
        let element = |kind, element| Name { key, kind, element };
        if self.is_hidden(state, key) {
            match op {
                Expire | Pexpire | Expireat | Pexpireat | Persist => return Ok(()),
                Hdel | Srem => {
                    let kind = if op == Hdel { Kind::Field } else { Kind::Member };
                    args.for_each(|name| self.delete(state, element(kind, name), self.clock));
                    return Ok(());
                }
                Incr | Decr | Incrby | Decrby | Hincrby | Hset | Hmset | Sadd => {
                    self.clear_hidden(state, key)
                }
                _ => {}
            }
        }
        match op {
            Set => self.set(state, key, next(&mut args)?),
            Setex | Psetex => self.set(state, key, args.nth(1).unwrap_or_default()),
            Mset => {
                let mut key = Some(key);
                while let Some((current, value)) = key.zip(args.next()) {
                    self.set(state, current, value);
                    self.record_deadline(state, current);
                    key = args.next();
                }
            }
            Incr => self.add(state, Name::of(key, Kind::String), 1),
            Decr => self.add(state, Name::of(key, Kind::String), -1),
            Incrby => self.add(state, Name::of(key, Kind::String), integer(next(&mut args)?)?),
            Decrby => self.add(state, Name::of(key, Kind::String), integer(next(&mut args)?)?.wrapping_neg()),
            Hincrby => self.add(state, element(Kind::Field, next(&mut args)?), integer(next(&mut args)?)?),
            Hset | Hmset => {
                while let (Some(field), Some(value)) = (args.next(), args.next()) {
                    self.assign(state, element(Kind::Field, field), value);
                }
            }
            Sadd => args.for_each(|member| self.assign(state, element(Kind::Member, member), &[])),
            Hdel => {
                args.for_each(|field| self.delete(state, element(Kind::Field, field), self.clock));
                view::reveal(self, state, key);
            }
            Srem => args.for_each(|member| self.delete(state, element(Kind::Member, member), self.clock)),
            Del | Unlink => std::iter::once(key)
                .chain(args)
                .for_each(|key| self.delete_items(state, key, self.clock, |_| true)),
            Expireat | Pexpireat if expiry::is_local(state) && state.look(key).is_none() => {
                let millis = integer(next(&mut args)?)?.saturating_mul(if op == Expireat { 1000 } else { 1 });
                self.record_past_deadline(state, key, millis.max(1) as u64);
                return Ok(());
            }
            // A deadline in the past has deleted the key.
            _ if state.look(key).is_none() => self.delete_items(state, key, self.clock, |_| true),
            _ => {}
        }
        self.record_deadline(state, key);
        Ok(())
    }

    fn set(&mut self, state: &mut State, key: &[u8], value: &[u8]) {
        self.delete_elements(state, key);
        self.assign(state, Name::of(key, Kind::String), value);
    }

    /// Records an increment. It supersedes only this replica's previous increment, so those of different
    /// replicas add up.
    fn add(&mut self, state: &mut State, name: Name<'_>, by: i64) {
        let (old, me) = (self.item(state, name), self.me);
        let own = |version: &Version| version.count().filter(|_| version.dot.node == me);
        let last = old.0.iter().find_map(own).unwrap_or(Count { run: self.next_dot().counter, total: 0 });
        let count = Count { total: last.total.wrapping_add(by), ..last };
        self.write(state, (name, &old), (Content::Count(count), self.clock), |version| {
            own(version).is_none()
        });
    }

    /// Records a deletion. A member that is added concurrently stays. For any other item, the later write
    /// wins.
    fn delete(&mut self, state: &mut State, name: Name<'_>, time: u64) {
        let old = items::get(state, name);
        if !old.is_finally_deleted() {
            let time = if name.kind == Kind::Member { WEAKEST } else { time };
            self.write(state, (name, &old), (Content::Deleted, time), |_| false);
        }
    }

    /// Records, at `time`, the deletion of the key's items whose kind `is_chosen` accepts.
    fn delete_items(&mut self, state: &mut State, key: &[u8], time: u64, is_chosen: fn(Kind) -> bool) {
        if !self.may_have_elements(key) {
            let kinds = [Kind::String, Kind::Deadline].into_iter().filter(|kind| is_chosen(*kind));
            return kinds.for_each(|kind| self.delete(state, Name::of(key, kind), time));
        }
        let live = items::of_key(state, key, Kind::String)
            .filter(|(name, item)| is_chosen(name.kind) && !item.is_finally_deleted());
        let live: Vec<(Kind, Vec<u8>)> = live.map(|(name, _)| (name.kind, name.element.to_vec())).collect();
        for (kind, element) in &live {
            self.delete(state, Name { key, kind: *kind, element }, time);
        }
    }

    /// Deletes the key's fields and members, because a string is about to replace them.
    fn delete_elements(&mut self, state: &mut State, key: &[u8]) {
        self.delete_items(state, key, self.clock, |kind| matches!(kind, Kind::Field | Kind::Member));
    }

    /// Makes the key's deadline item agree with its record.
    fn record_deadline(&mut self, state: &mut State, key: &[u8]) {
        if self.deadline_items == 0 && state.table.deadlines().len() == 0 {
            return;
        }
        let name = Name::of(key, Kind::Deadline);
        match state.table.find(state.table.place(key), key).map_or(Stamp::ZERO, |record| record.deadline()) {
            // The tombstone of an expired deadline stays, because a newer one would defeat a concurrent renewal.
            Stamp::ZERO if items::get(state, name).is_deleted() => {}
            Stamp::ZERO => self.delete(state, name, self.clock),
            deadline if deadline != view::deadline(state, key) => {
                self.assign(state, name, &deadline.0.to_le_bytes())
            }
            _ => {}
        }
    }

    /// Records a deadline that has passed. It is in the past only by this replica's clock, so the key is
    /// hidden and not deleted.
    fn record_past_deadline(&mut self, state: &mut State, key: &[u8], millis: u64) {
        if self.may_have_elements(key) || !items::get(state, Name::of(key, Kind::String)).is_deleted() {
            self.assign(state, Name::of(key, Kind::Deadline), &millis.to_le_bytes());
            self.hidden.update(state, key);
        }
    }

    /// Deletes an expired key on all replicas. The deletion must not defeat a concurrent write, however late
    /// this replica notices the expiry.
    pub(super) fn expire(&mut self, state: &mut State, key: &[u8]) {
        self.delete_items(state, key, WEAKEST, |_| true);
    }

    /// Call it after the key's record has expired and has been removed.
    pub(super) fn note_expired(&mut self, state: &mut State, key: &[u8]) {
        if expiry::is_local(state) { self.hidden.update(state, key) } else { self.expire(state, key) }
    }

    fn is_hidden(&self, state: &State, key: &[u8]) -> bool {
        self.hidden.contains(key) && expiry::is_local(state)
    }

    fn expire_if_due(&mut self, state: &mut State, key: &[u8]) {
        if 0 < state.table.deadlines().len()
            && state
                .table
                .find(state.table.place(key), key)
                .is_some_and(|record| record.is_expired(state.now))
        {
            state.settle(key);
            self.note_expired(state, key);
        }
    }

    /// FLUSHALL or FLUSHDB [ASYNC | SYNC]: deletes the keys that this replica has, one by one.
    fn flush_keys(&mut self, state: &mut State, command: &Command<'_>, reply: &mut Reply<'_>) -> Outcome {
        let (mut args, selected) = (command.args(), database::of_flags(command.flags, state.level));
        let is_flushed =
            |name: &Name<'_>| command.op == Op::Flushall || database::split(name.key).1 == selected;
        if args.next().is_some_and(|mode| !is(mode, "ASYNC") && !is(mode, "SYNC")) || args.next().is_some() {
            return Err(CommandError::Syntax);
        }
        state.measure(work::EDIT * items::reader(state).len() as u64);
        // A deletion replaces an item with a tombstone, so the items keep their positions.
        for rank in 0..items::reader(state).len() {
            let encoded = items::reader(state).tree(ITEMS).at(rank).map(|entry| entry.key.name.to_vec());
            if let Some(name) = encoded.as_deref().and_then(Name::decode).filter(is_flushed) {
                state.table.remove(state.table.place(name.key), name.key);
                self.delete(state, name, self.clock);
                if self.hidden.contains(name.key) {
                    self.hidden.update(state, name.key);
                }
            }
        }
        reply.ok();
        Ok(())
    }

    /// CONFLICT.RESOLVE key token value: like SET, but concurrent values that the token does not cover stay
    /// listed. The token is the version vector that CONFLICT.LIST has returned.
    fn resolve(&mut self, state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        let (key, token, value) = (next(&mut args)?, next(&mut args)?, next(&mut args)?);
        let seen = std::str::from_utf8(token).ok().and_then(VersionVector::parse);
        let seen = seen.ok_or(CommandError::text(
            "ERR invalid token; pass the first element of the reply of CONFLICT.LIST",
        ))?;
        if !self.vector.covers(&seen) {
            return Err(CommandError::limit(
                "TRYAGAIN this replica does not have all values of the token yet; retry, or ask the node that listed them",
            ));
        }
        state.look_string(key)?;
        if self.is_hidden(state, key) {
            self.expire(state, key);
        }
        let name = Name::of(key, Kind::String);
        let old = items::get(state, name);
        let unseen: Vec<_> =
            old.values().iter().map(|one| one.dot).filter(|dot| !seen.contains(*dot)).collect();
        if UNRESOLVED_MAX < unseen.len() {
            return Err(CommandError::limit(format!(
                "ERR the token misses {} concurrent values, and the limit is {UNRESOLVED_MAX}; get a new one from CONFLICT.LIST",
                unseen.len()
            )));
        }
        self.delete_elements(state, key);
        self.write(state, (name, &old), (Content::Value(value.to_vec()), self.clock), |one| {
            unseen.contains(&one.dot)
        });
        state.put_string(state.table.place(key), key, value, Stamp::ZERO);
        state.notify(Class::String, "set", key);
        self.record_deadline(state, key);
        reply.count(unseen.len());
        Ok(())
    }
}
