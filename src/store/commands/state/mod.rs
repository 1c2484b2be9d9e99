//! What commands work on: the records, the context of the running entry, and the replica's local caches.
//!
//! - `access` and `quota` describe the running command's user.
//! - `memory` and `eviction` decide whether a write fits. `atomic`, `scripts` and `replay` hold the state of
//!   the running transaction or script.
//! - `edits` tracks the chunks that the entry may change in place.
//! - `crdt`, `model` and `resize` hold what later layers keep between entries.
//!
//! A *hidden* record is one that clients do not see. *Logical* bytes are the accounted size of records, which
//! is equal on all replicas. A *stub* is a record whose value is only on disk.

pub(crate) mod access;
pub(crate) mod atomic;
pub(crate) mod builder;
pub(crate) mod crdt;
pub(crate) mod edits;
pub(crate) mod eviction;
pub(crate) mod memory;
pub(crate) mod model;
pub(crate) mod quota;
pub(crate) mod replay;
pub(crate) mod resize;
pub(crate) mod scripts;

use super::reply::Reserve;
use crate::error::CommandError;
use crate::routing::Routing;
use crate::table::chunks::reference_in;
use crate::table::fields::Fields;
use crate::table::hidden::is_hidden;
use crate::table::record::{Kind, Record, View};
use crate::table::{Place, Table};
use memory::Limit;
use quorate_core::base::{GroupId, Origin, Prng, Stamp, level};
use quorate_core::machine::Replies;
use quorate_resp::Op;
use quorate_resp::batch::{Command, may_pass_limit};
use quorate_resp::blob::Reference;
use quorate_resp::coordination::locks::{self, Locks};
use quorate_resp::events::{Class, Events};
use quorate_resp::statistics::Count;
use std::cell::Cell;

/// Runs one command and appends its reply. Scripts and commands that wrap others get it as an argument,
/// because their modules may not import `execute`.
pub(crate) type Executor = fn(&mut State, &Command<'_>, Option<&mut Replies>);

/// The records at one point of the log, and the data derived from them. Snapshots and digests cover all of it
/// but `entry` and `local`.
pub(crate) struct State {
    pub group: GroupId,
    pub table: Table,
    /// The catalog, and the key prefixes that the group refuses because other classes own them.
    pub routing: Routing,
    /// The keys that the group owns, if not all. It follows from the group's class.
    pub share: Option<super::views::share::Share>,
    /// The timestamp of the last applied entry. A record is invisible once this has reached its deadline.
    pub now: Stamp,
    /// The feature level in force. The applier supplies it with each batch.
    pub level: u64,
    /// The CRDT state, if the group is eventually consistent.
    pub crdt: Option<Box<crdt::Replica>>,
    /// Whether a resize has yet to fill the group.
    pub is_importing: bool,
    pub entry: EntryContext,
    pub local: LocalCaches,
}

/// The context of the running entry or read. Every field that a write may depend on is equal on all replicas.
pub(crate) struct EntryContext {
    /// The front end that submitted the entry.
    pub origin: Origin,
    /// The random generator for reads. It is seeded with each entry's slot.
    pub prng: Prng,
    /// The random generator for writes, such as SPOP. It is separate because replicas that do not answer the
    /// client skip reads, so `prng` does not advance equally on all of them.
    pub write_prng: Prng,
    /// The limit on logical bytes; 0 for none.
    pub memory_max: u64,
    /// The group's equal share of its class's quota. Unlike the limit, it changes only with the quota.
    pub memory_share: u64,
    /// Whether the members are out of physical memory. No bytes are free then, whatever the limit is.
    pub is_full: bool,
    pub eviction: eviction::Policy,
    /// The work that the entry has been charged so far (see the module `work`).
    pub work: u64,
    /// The work of the running command, which is charged when it ends.
    pub measured: Cell<u64>,
    /// The cost of the replies to the entry's `ONCE` commands and transactions, which every replica produces.
    pub named_reply_bytes: usize,
    /// The space that is reserved for the replies to the entry's writes.
    pub reserve: Reserve,
    /// While a large command that was uploaded in chunks runs, the fingerprint of its large values. `upload`
    /// is then the key of its upload.
    pub staged: Option<u64>,
    pub upload: Option<Vec<u8>>,
    /// The rules of the running command's user.
    pub access: access::Access,
    /// How commands behave within a transaction across partitions.
    pub mode: Mode,
    pub atomic: atomic::Atomic,
    pub edits: edits::Edits,
    /// The locks of other transactions, while commands with undeclared keys run beside them.
    pub held_locks: Vec<Locks>,
}

/// State that is local to this replica. No reply depends on it.
#[derive(Default)]
pub(crate) struct LocalCaches {
    /// The compiled sandbox of scripts, once one has run.
    pub sandbox: Option<Vec<u8>>,
    /// Restores the script cache if the entry is undone. Set while an entry runs that a corrupt value on disk
    /// could cause to be undone.
    pub original_scripts: Option<scripts::Original>,
    /// The contents of the indexes.
    pub search: super::indexes::Search,
    /// The aggregation of a model's training round that is in progress.
    pub models: model::Progress,
    /// Set while this replica copies the group for a resize.
    pub source: Option<Box<resize::Source>>,
    /// For each old group, the pieces that a new group with zero trust has applied.
    pub imported: quorate_core::base::SortedMap<u32, resize::PieceDigest>,
    /// The events that have not been passed to the front ends yet.
    pub events: Events,
    pub statistics: super::statistics::Statistics,
}

impl Default for EntryContext {
    fn default() -> EntryContext {
        EntryContext {
            origin: Origin::default(),
            prng: Prng::from_seed(0),
            write_prng: Prng::from_seed(0),
            memory_max: 0,
            memory_share: 0,
            is_full: false,
            eviction: Default::default(),
            work: 0,
            measured: Cell::new(0),
            named_reply_bytes: 0,
            reserve: Reserve::WHOLE,
            staged: None,
            upload: None,
            access: Default::default(),
            mode: Mode::Whole,
            atomic: Default::default(),
            edits: Default::default(),
            held_locks: Vec::new(),
        }
    }
}

/// How commands behave within a transaction across partitions.
#[derive(Default)]
pub(crate) enum Mode {
    /// The commands are not part of such a transaction.
    #[default]
    Whole,
    /// `EXEC` only reports whether it would run.
    Check,
    /// `EXEC` has passed that check, and must run because other partitions do.
    Admitted,
    /// Like `Admitted`, but `JSON.MSET` stores nothing.
    Rehearsal,
    /// `ONCE` only repeats a recorded reply.
    LookUp,
    /// `ONCE` records this reply instead of running its command.
    Record(Vec<u8>),
    Script(Box<replay::Replay>),
}

impl State {
    pub fn new(group: GroupId, table: Table) -> State {
        State {
            group,
            table,
            routing: Routing::default(),
            share: None,
            now: Stamp::ZERO,
            level: level::NEWEST,
            crdt: None,
            is_importing: false,
            entry: Default::default(),
            local: Default::default(),
        }
    }
    /// The number of keys that clients have stored, including expired ones that are not yet purged.
    pub fn keys(&self) -> usize {
        self.table.keys()
    }
    /// The number of those keys that have a deadline.
    pub fn expiring(&self) -> usize {
        self.table.deadlines().len().saturating_sub(self.table.hidden().len() + self.table.blobs().expiring())
    }

    /// Whether another transaction has locked a key of the command. It is for commands whose keys were not
    /// known when the entry began, such as a script's calls.
    #[inline]
    pub fn is_locked(&self, command: &Command<'_>) -> bool {
        self.entry.held_locks.iter().any(|held| {
            let mut needed = Vec::new();
            locks::of_command(*command, &mut needed);
            held.excludes_declared(&needed)
        })
    }

    /// Reports a change of `key` under Redis's name for it. This feeds keyspace notifications, and wakes the clients that wait for the key.
    #[inline]
    pub fn notify(&mut self, class: Class, event: &'static str, key: &[u8]) {
        if class == Class::Expired {
            self.local.statistics.add(Count::Expired, u64::from(!is_hidden(key)));
        }
        record(&mut self.local.events, class, event, key);
    }
    /// Adds to the work of the running command. In a write, the amount must not depend on whether, or how
    /// far, the reply is written.
    #[inline]
    pub fn measure(&self, work: u64) {
        self.entry.measured.set(self.entry.measured.get().saturating_add(work));
    }
    /// Removes up to `count` records that had expired at `time`. An eventual group needs `crdt::purge` instead.
    pub fn purge(&mut self, time: Stamp, count: usize) {
        let State { routing, table, local: LocalCaches { events, statistics, .. }, .. } = self;
        // A frozen group is being replaced by a resize, and the groups that replace it report the expiry of
        // its keys.
        table.purge(time, count, |key| {
            if !routing.is_frozen() {
                statistics.add(Count::Expired, u64::from(!is_hidden(key)));
                record(events, Class::Expired, "expired", key)
            }
        });
    }
    /// Whether the command could exceed a memory limit. The result is the same on every replica, because it
    /// depends only on the state and the entry.
    #[inline(always)]
    pub fn is_full_for(&self, command: &Command<'_>) -> bool {
        if self.entry.memory_max == 0 {
            return false;
        }
        let copied = if command.op == Op::Copy { self.source_weight(command) } else { 0 };
        let growth = self.growth(command) + copied;
        self.is_full_by(growth)
            || self.entry.eviction.checks_fit && eviction::never_fits(self, growth, [*command])
    }
    /// The logical bytes that must be free before the command runs.
    #[inline(always)]
    pub fn growth(&self, command: &Command<'_>) -> u64 {
        match command.op {
            op if may_pass_limit(op, command.args()) && level::V4 <= self.level => 0,
            // An eventual group stores the key again with each element.
            Op::Sadd | Op::Hset | Op::Hmset if self.crdt.is_some() && level::V4 <= self.level => {
                command.growth()
                    + (command.args().next().map_or(0, <[u8]>::len) * command.argument_count()) as u64
            }
            _ => command.growth(),
        }
    }
    /// Whether adding `growth` logical bytes would exceed the group's limit, which must not be 0, or the
    /// quota of the command's user.
    #[inline(always)]
    pub fn is_full_by(&self, growth: u64) -> bool {
        0 < growth
            && self
                .find_limit(
                    #[inline(always)]
                    |limit| limit.free(self.level) < growth,
                )
                .is_some()
    }
    /// Refuses a command that has found out by itself that it adds `growth` logical bytes, if they do not fit.
    pub fn admit_growth(&self, growth: u64) -> Result<(), CommandError> {
        if self.entry.memory_max != 0 && self.is_full_by(growth) { Err(self.out_of_memory()) } else { Ok(()) }
    }
    /// The error of a command that `find_limit` has refused. While the nodes are out of memory, no quota would let it run.
    #[cold]
    pub fn out_of_memory(&self) -> CommandError {
        let names_setting = self.entry.is_full && level::V6 <= self.level;
        if names_setting { CommandError::OutOfRam } else { CommandError::OutOfMemory }
    }
    /// Returns the first limit for which `refuses` is true: the group's limit, which must not be 0, or the
    /// quota of the command's user.
    #[inline(always)]
    pub fn find_limit(&self, refuses: impl Fn(Limit) -> bool) -> Option<Limit> {
        let (used, reserved) = (self.table.used_memory(), self.table.timers().reserved());
        let limit = Limit { bytes: self.entry.memory_max, used, reserved };
        if refuses(limit)
            && let limit = (Limit { used: self.exact_memory(), ..limit })
            && refuses(limit)
        {
            return Some(limit);
        }
        if self.entry.is_full
            && let limit = (Limit { bytes: used, used, reserved: Default::default() })
            && refuses(limit)
        {
            return Some(limit);
        }
        if self.entry.eviction.checks_fit
            && let limit = eviction::emptied(self)
            && refuses(limit)
        {
            return Some(limit);
        }
        self.entry.access.scope.as_ref()?.memory.as_ref()?.find_limit(self, refuses)
    }
    /// Whether the key belongs to this group.
    pub fn owns(&self, key: &[u8]) -> bool {
        !self.routing.is_fenced(key) && self.share.as_ref().is_none_or(|share| share.contains(key))
    }
    /// Whether the group's class has other partitions.
    #[inline]
    pub fn is_partition(&self) -> bool {
        self.share.as_ref().is_some_and(|share| 1 < share.partitions)
    }
    /// Like `Table::used_memory`, but exact. That method may count upper bounds for the memory of search
    /// indexes.
    #[inline]
    pub fn exact_memory(&self) -> u64 {
        let search = &self.local.search;
        self.table.used_memory() - if search.bounds == 0 { 0 } else { search.excess(&self.table) }
    }
    /// Logical bytes of the record that the command's first argument names.
    pub fn source_weight(&self, command: &Command<'_>) -> u64 {
        command.args().next().and_then(|key| self.peek(key)).map_or(0, Record::size)
    }
    /// The record of `key`, unless it is absent or has expired.
    #[inline]
    pub fn look(&self, key: &[u8]) -> Option<&Record> {
        self.peek(key).map(|record| self.table.load(record))
    }
    /// Like `look`, but never reads the disk, so it may return a stub without the value.
    pub fn peek(&self, key: &[u8]) -> Option<&Record> {
        let found = self.table.peek(self.table.place(key), key).filter(|r| !r.is_expired(self.now));
        if found.is_none() {
            self.local.statistics.absent.update(|count| count + 1);
        }
        found
    }
    /// The string of `key`.
    pub fn look_string(&self, key: &[u8]) -> Result<Option<&[u8]>, CommandError> {
        self.look(key).map(as_string).transpose()
    }
    /// The fields of `key`.
    pub fn look_fields(&self, key: &[u8]) -> Result<Option<&Fields>, CommandError> {
        self.look(key).map(as_fields).transpose()
    }
    /// The fields of `key`, which must be an object of this kind.
    pub fn look_object(&self, key: &[u8], kind: Kind) -> Result<Option<&Fields>, CommandError> {
        match self.look(key).map(Record::view) {
            None => Ok(None),
            Some(View::Object(found, fields)) if found == kind => Ok(Some(fields)),
            Some(_) => Err(CommandError::WrongType),
        }
    }
    /// Sets a field of the object that `look_object` found at `key`, or creates the object if it found none.
    pub fn put_object_field(&mut self, key: &[u8], kind: Kind, name: &[u8], value: &[u8]) {
        let (place, mark) = (self.settle_place(key), self.table.field_mark(name));
        let set = |record: &mut Record| record.fields_mut().map(|fields| fields.set(mark, name, value));
        if self.table.update(place, key, set).is_none() {
            let mut fields = Fields::default();
            fields.set(mark, name, value);
            self.table.insert(place, Record::with_fields(kind, place.mark, key, fields, Stamp::ZERO));
        }
    }
    /// Removes a field of the object at `key`. It must not be the only one.
    pub fn remove_object_field(&mut self, key: &[u8], name: &[u8]) {
        let (place, mark) = (self.table.place(key), self.table.field_mark(name));
        self.table.update(place, key, |record| record.fields_mut().map(|fields| fields.remove(mark, name)));
    }

    /// Returns the table position of `key`, and its record unless that has expired. An expired record is
    /// removed, so that a new record under the key inherits nothing from it.
    pub fn settle(&mut self, key: &[u8]) -> (Place, Option<&Record>) {
        let place = self.settle_place(key);
        (place, self.table.find(place, key))
    }
    /// Like `settle`, but never reads the disk, so it may return a stub without the value.
    pub fn settle_unread(&mut self, key: &[u8]) -> (Place, Option<&Record>) {
        let place = self.settle_place(key);
        (place, self.table.peek(place, key))
    }
    /// Like `settle`, without the record.
    #[inline]
    pub fn settle_place(&mut self, key: &[u8]) -> Place {
        let place = self.table.place(key);
        if 0 < self.table.deadlines().len() + self.table.field_deadlines().len()
            && self.table.peek(place, key).is_some_and(|r| r.is_expired(self.now))
        {
            self.expire(place, key, self.now);
        }
        place
    }
    /// Removes and reports a record that had expired at `time`, by its own deadline or by those of its fields.
    #[cold]
    pub fn expire(&mut self, place: Place, key: &[u8], time: Stamp) {
        if self.table.peek(place, key).is_some_and(|record| record.has_deadline_passed(time)) {
            self.notify(Class::Expired, "expired", key);
        } else {
            self.notify(Class::Hash, "hexpired", key);
            self.notify(Class::Generic, "del", key);
        }
        self.table.remove(place, key);
    }
    /// Removes the record of `key`. Returns whether it existed and had not expired.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let (place, found) = self.settle_unread(key);
        found.is_some() && self.table.remove(place, key)
    }
    /// Deletes the destination of a command whose result is empty.
    pub fn remove_and_notify(&mut self, key: &[u8]) {
        if self.remove(key) {
            self.notify(Class::Generic, "del", key);
        }
    }
    /// Stores a string under `key`, replacing a value of any type.
    pub fn put_string(&mut self, place: Place, key: &[u8], value: &[u8], deadline: Stamp) {
        if !self.table.replace(place, key, value, deadline) {
            self.table.insert(place, Record::string(place.mark, key, value, deadline));
        }
    }
    /// Stores the value and deadline of `record` under `key`, replacing any earlier record.
    pub fn put_record(&mut self, key: &[u8], record: Record) {
        self.measure(match record.view() {
            View::Hash(fields) | View::Object(_, fields) => {
                crate::table::work::of_references(fields.references())
            }
            View::Collection(collection) => crate::table::work::of_references(collection.references()),
            View::String(_) | View::Page(_) => 0,
        });
        let place = self.table.place(key);
        self.table.remove(place, key);
        self.table.insert(place, record.renamed(place.mark, key));
    }
    /// Changes the deadline of an existing record.
    pub fn put_deadline(&mut self, place: Place, key: &[u8], deadline: Stamp) {
        let chunks = self.table.update_deadline(place, key, |record| {
            record.set_deadline(deadline);
            reference_in(record).map_or(0, Reference::count)
        });
        self.measure(chunks.unwrap_or(0) as u64);
    }
}

#[inline]
fn record(events: &mut Events, class: Class, event: &'static str, key: &[u8]) {
    if events.wants(class) && !is_hidden(key) {
        events.push(class, key, [event.as_bytes()]);
    }
}

/// The value of a string record, or `WrongType`.
pub(crate) fn as_string(record: &Record) -> Result<&[u8], CommandError> {
    match record.view() {
        View::String(value) => Ok(value),
        _ => Err(CommandError::WrongType),
    }
}

/// The fields of a hash record, or `WrongType`.
pub(crate) fn as_fields(record: &Record) -> Result<&Fields, CommandError> {
    match record.view() {
        View::Hash(fields) => Ok(fields),
        _ => Err(CommandError::WrongType),
    }
}
