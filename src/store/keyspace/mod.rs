//! The Redis keyspace as a state machine: [`Keyspace`] executes commands, and saves, restores and hashes its records and watches.

mod attempt;
pub(crate) mod compaction;
mod embedded;
mod expiry;
pub(crate) mod hooks;
mod indexes;
mod participant;
pub(crate) mod storage;
pub mod transfer;

use super::error::CommandError;
use super::routing::Routing;
use super::table::{HashKey, Table};
use crate::FaultModel;
use crate::commands::execute::catalog::{Authority, Internal};
use crate::commands::execute::{eviction, execute, execute_plain_get, execute_plain_set};
use crate::commands::reply::{Reserve, refuse};
use crate::commands::search;
use crate::commands::state::State;
use crate::commands::state::quota::UNLIMITED;
use crate::commands::system::{acl, audit};
use crate::commands::types::blob::collect;
use crate::commands::types::hashes::deadlines as fields;
use crate::commands::types::{crdt, model};
use crate::commands::views::share::Share;
use crate::error::Damage;
use crate::options::Options;
use crate::snapshot::digest::{preamble_digest, state_digest};
use crate::snapshot::load::Loader;
use crate::table::collection::pages;
use crate::table::extents::Extent;
use crate::table::prefetch::Commands;
use bytes::Bytes;
use participant::{Announce, Notify, Parts};
use quorate_catalog::{Catalog, Class};
use quorate_core::base::SortedMap;
use quorate_core::base::bounds::Bounds;
use quorate_core::base::{Digest, GROUP_ONE, Prng, Stamp, level};
use quorate_core::crypto::VerifyingKey;
use quorate_core::machine::quota::Eviction;
use quorate_core::machine::{Context, Digestible, Replies, Sessions, StateMachine};
use quorate_core::wire::hop::SnapshotId;
use quorate_resp::Op;
use quorate_resp::batch::{Command, Frames};
use quorate_resp::coordination::Id;
use quorate_resp::events::Events;
use std::sync::Arc;

/// How many expired keys an entry frees, in addition to as many as its commands can create. The rest stay
/// invisible until later entries.
const PURGED_PER_ENTRY: usize = 64;
/// An entry without commands has time to free more.
const PURGED_PER_EMPTY: usize = 4096;
/// Creating a key that expires takes at least this many bytes of commands.
const EXPIRING_BYTES_MIN: usize = 24;
/// The same for a field of a hash. An entry frees expired fields by the same rules as keys.
const EXPIRING_FIELD_BYTES_MIN: usize = 8;

/// The limits of the space that is reserved for the replies of a read batch, which may need far less.
const RESERVED_REPLY_BYTES_MAX: usize = 1 << 20;
const REPLY_RATIO_MAX: usize = 32;

/// The keys of one group, with their values, deadlines and watches.
pub struct Keyspace {
    options: Options,
    pub(super) state: State,
    /// The cluster's id, and the class's fault model and operator key, by which catalog changes are
    /// authorised. `None` until `join_class`.
    authority: Option<Authority>,
    /// The digest of the sessions, watches and routing, for the digest in progress.
    preamble_digest: Digest,
    /// The operator key that is in force for the running entry, if the group's membership specifies one.
    operator: Option<VerifyingKey>,
    /// This group's shares of the open transactions across partitions.
    parts: Parts,
    /// The timestamp of the running entry. Commands do not see it while a resize imports keys into the group.
    log_time: Stamp,
    /// The callback that tells the node that the group has open transactions, and the token that it has
    /// returned while there are any.
    announcement: Option<(Announce, Option<Arc<()>>)>,
    notify: Option<Notify>,
    /// The transactions that an offline restore has yet to finish. Each has a copy of its program once the
    /// commit has removed this group's part.
    unfinished: SortedMap<Id, Vec<u8>>,
    /// What the next snapshot is for.
    purpose: storage::SnapshotPurpose,
    /// Whether the next entry runs as if the store were full (`set_full`).
    is_full: bool,
    /// The limit of the next entry, if the members have voted for one (`set_pool_limit`).
    pool_limit: u64,
    passes: compaction::Passes,
    /// The bytes of replies for each byte of the last read batch.
    reply_ratio: usize,
}

impl Keyspace {
    pub fn new(options: Options) -> Keyspace {
        let state = State::new(options.group, Table::new(options.key, options.bucket_bits));
        Keyspace {
            options,
            state,
            authority: None,
            preamble_digest: Digest::default(),
            operator: None,
            parts: Parts::default(),
            log_time: Stamp::ZERO,
            announcement: None,
            notify: None,
            unfinished: SortedMap::new(),
            purpose: Default::default(),
            is_full: false,
            pool_limit: 0,
            passes: Default::default(),
            reply_ratio: 0,
        }
    }
    /// Makes the keyspace a group of `class`: sets its hash slots, its fault model, and either its routing or
    /// its CRDT state. `genesis` is version 0 of the catalog. [`Store::of_class`](super::Store::of_class)
    /// calls it.
    pub(crate) fn join_class(&mut self, genesis: &Catalog, class: &Class) {
        assert_eq!(genesis.version, 0, "replicas start at different later versions");
        self.state.share = Share::of(class, self.options.group);
        let is_byzantine = class.protocol.capabilities().is_byzantine();
        self.state.local.search.is_compared = is_byzantine;
        self.authority = Some(Authority { cluster: genesis.cluster, is_byzantine, operator: class.operator });
        if class.protocol.capabilities().is_eventual() {
            self.state.crdt = Some(crate::commands::state::crdt::Replica::load(&self.state));
        } else if let Some(class) = genesis.class_of(self.options.group) {
            self.state.routing = Routing::of(genesis, class);
        }
    }
    /// Updates the fault model, because the class's protocol may have changed since `join_class`.
    pub fn follow_protocol(&mut self, fault_model: FaultModel) {
        let FaultModel { is_byzantine, operator } = fault_model;
        self.state.local.search.is_compared = is_byzantine;
        self.authority = self.authority.map(|old| Authority { is_byzantine, operator, ..old });
    }
    /// The newest committed catalog. Only group 1 holds one, from version 1 on. Compare its `version` to notice a change.
    #[inline]
    pub fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.state.routing.catalog()
    }
    /// The memory limit of an entry at `level`; 0 for none. `share` is the group's equal share of its class's
    /// quota, and `voted` the limit that its members have voted for, or 0.
    #[inline]
    pub fn limit(&self, share: u64, voted: u64, level: u64) -> u64 {
        match &self.state.share {
            Some(class) if 1 < class.partitions && share != 0 && quorate_core::base::level::V6 <= level => {
                if voted == 0 {
                    share.saturating_mul(class.partitions.into())
                } else {
                    voted
                }
            }
            _ => share,
        }
    }
    /// Whether the group's class has other partitions.
    #[inline]
    pub fn is_partition(&self) -> bool {
        self.state.is_partition()
    }
    /// The bytes that models have reserved for their future rounds, and do not use yet.
    pub fn reserved_bytes(&self) -> u64 {
        self.state.table.timers().reserved().unused
    }
    /// The number of keys, including expired ones that are not yet purged.
    pub fn keys(&self) -> usize {
        self.state.keys()
    }
    /// The number of keys that expire. Keys with the same deadline and the same hash count once.
    pub fn expiring(&self) -> usize {
        self.state.expiring()
    }
    /// The sizes of the largest key, string and record, which bound the length of replies.
    pub fn extent(&self) -> Extent {
        self.state.table.extent()
    }
    /// Publishes the size bounds of each bucket in `to` from now on (`Options::bounds`).
    pub fn publish_bounds(&mut self, to: Bounds) {
        self.state.table.extents().publish(to);
    }
    /// The messages and changes of keys that the host has yet to pass to its front ends.
    #[inline]
    pub fn events(&mut self) -> &mut Events {
        &mut self.state.local.events
    }
    /// Panics when an invariant does not hold.
    pub(crate) fn check(&self) {
        self.state.table.check();
        assert_eq!(self.parts, Parts::load(&self.state));
    }

    /// Runs a batch of the log. A packet of an eventual group, a catalog command and an audit command are
    /// each alone in their batch. In any other batch it runs the commands in order, and skips reads if
    /// `replies` is `None`.
    #[inline(never)]
    fn run_entry(&mut self, batch: &[u8], mut replies: Option<&mut Replies>) {
        if self.state.crdt.is_some()
            && crdt::apply_internal(&mut self.state, batch, true, replies.as_deref_mut())
        {
            return;
        }
        if let Some(frame) = crate::routing::only_in(batch, self.state.level) {
            let in_force =
                |first: Authority| Authority { operator: self.operator.or(first.operator), ..first };
            let group = self.options.group;
            let authority = self.authority.map(in_force);
            let was_importing = self.state.is_importing;
            Internal { frame, group, authority, may_write: true }.execute(&mut self.state, replies);
            if was_importing && !self.state.is_importing {
                self.state.now = self.log_time;
            }
            return;
        }
        if let Some(frame) = audit::commands::only_in(batch, self.state.level) {
            return audit::commands::execute(&mut self.state, frame, true, replies);
        }
        search::begin_entry(&mut self.state, batch);
        if self.state.entry.eviction.follows_use {
            eviction::note_reads(&mut self.state, batch);
        }
        let mut commands = Commands::of(batch, replies.is_some());
        let mut has_deferred = false;
        self.state.entry.edits.end();
        while let Some(command) = self.next_command(&mut commands, true, replies.as_deref_mut()) {
            self.state.entry.edits.note(command.op);
            if command.op == Op::Scope {
                let next = self.next_command(&mut commands, true, replies.as_deref_mut());
                acl::scope::run(
                    &mut self.state,
                    (&command, next),
                    Some(batch),
                    replies.as_deref_mut(),
                    execute,
                );
            } else if !execute_plain_set(&mut self.state, &command, commands.slot(), replies.as_deref_mut())
                && (replies.is_some() || !command.op.is_read())
            {
                if command.op == Op::Deferred && !has_deferred {
                    has_deferred = true;
                    acl::scope::track_quotas(&mut self.state, batch);
                }
                execute(&mut self.state, &command, replies.as_deref_mut());
            }
            collect::after_command(&mut self.state);
        }
        self.state.entry.edits.end();
        commands.finish(&mut self.state.table);
        crdt::end_entry(&mut self.state);
        self.end_entry();
    }

    /// Runs an entry in a store that evicts keys, with an eviction before and after it.
    #[inline(never)]
    fn run_in_cache(&mut self, batch: &[u8], replies: Option<&mut Replies>) {
        eviction::before_entry(&mut self.state, &self.parts.locks());
        self.run_guarded(batch, true, replies);
        eviction::after_entry(&mut self.state, &self.parts.locks(), batch.len());
    }

    #[inline]
    fn end_entry(&mut self) {
        pages::step(&mut self.state.table);
        collect::step(&mut self.state);
    }

    #[inline(never)]
    fn run_reads(&mut self, batch: &[u8], replies: &mut Replies) {
        let level = self.state.level;
        if self.state.crdt.is_some() && crdt::apply_internal(&mut self.state, batch, false, Some(replies)) {
            return;
        }
        if let Some(frame) = crate::routing::only_in(batch, level) {
            let command =
                Internal { frame, group: self.options.group, authority: self.authority, may_write: false };
            return command.execute(&mut self.state, Some(replies));
        }
        if let Some(frame) = audit::commands::only_in(batch, level) {
            return audit::commands::execute(&mut self.state, frame, false, Some(replies));
        }
        if self.state.is_importing {
            // Only a stale read can get here. The partly imported state was never a valid state of the class,
            // so the read is refused.
            return Frames::new(batch).for_each(|_| refuse(replies, &self.state.routing.frozen_error()));
        }
        self.state.local.search.begin_read();
        let mut reads = Commands::of(batch, true);
        // Growing step by step would copy the replies once more.
        replies.bytes.reserve((batch.len() * self.reply_ratio).min(RESERVED_REPLY_BYTES_MAX));
        let start = replies.bytes.len();
        while let Some(command) = self.next_command(&mut reads, false, Some(replies)) {
            if command.op == Op::Scope {
                let next = self.next_command(&mut reads, false, Some(replies));
                acl::scope::run(&mut self.state, (&command, next), None, Some(replies), execute);
            } else if !command.op.is_read() {
                refuse(replies, &CommandError::WriteAmongReads(command.op.name()));
            } else if !execute_plain_get(&self.state, &command, reads.slot(), replies) {
                execute(&mut self.state, &command, Some(replies));
            }
        }
        reads.finish(&mut self.state.table);
        self.reply_ratio = (replies.bytes.len() - start).div_ceil(batch.len().max(1)).min(REPLY_RATIO_MAX);
    }

    /// Returns the next command that the feature level allows. At level 1 any other command ends the batch.
    /// At higher levels it gets an error and the batch continues.
    #[inline(always)]
    fn next_command<'a>(
        &mut self,
        commands: &mut Commands<'a>,
        may_write: bool,
        mut replies: Option<&mut Replies>,
    ) -> Option<Command<'a>> {
        loop {
            if let Some(keys) = commands.prefetch(&mut self.state.table, may_write)
                && may_write
                && self.state.crdt.is_some()
            {
                crdt::prefetch(&mut self.state, keys);
            }
            let frame = commands.next(&mut self.state.table)?;
            let level = self.state.level;
            let command = frame.command_at(level);
            if command.is_some() || level == level::V1 {
                return command;
            }
            if let Some(replies) = &mut replies {
                refuse(replies, &CommandError::UnknownOpcode { opcode: frame.opcode, level });
            }
        }
    }

    /// Divides the buckets into `shares` subsets, and makes the next digest hash subset number `share` again.
    /// Returns false if that subset is empty.
    pub fn rehash(&mut self, share: usize, shares: usize) -> bool {
        self.state.table.rehash(share, shares)
    }
}

/// Applies a `SETACL` with arguments `argv` to the users' encoded `fields`, and returns all resulting fields,
/// for the operator of a zero-trust cluster to sign.
pub fn edit_users(
    fields: &[u8],
    argv: &[Vec<u8>],
    now: Stamp,
    salt: [u8; 32],
) -> Result<Vec<u8>, CommandError> {
    let options = Options { group: GROUP_ONE, key: HashKey::derive(&salt), bucket_bits: 4 };
    acl::approved::edited(&mut Keyspace::new(options).state, fields, argv, now, salt)
}

impl StateMachine for Keyspace {
    type Restore = Loader;
    type Error = Damage;

    fn apply(&mut self, batch: &[u8], context: &Context, replies: Option<&mut Replies>) {
        // Replicas compare their replies, so random choices must be a function of the log too.
        self.state.entry.prng = Prng::from_seed(context.slot.0);
        self.state.entry.write_prng = Prng::from_seed(!context.slot.0);
        self.state.entry.is_full = std::mem::take(&mut self.is_full);
        let voted = std::mem::take(&mut self.pool_limit);
        self.state.entry.memory_share = context.size_bytes_max;
        self.state.entry.memory_max = if self.state.entry.is_full && context.size_bytes_max == 0 {
            UNLIMITED
        } else {
            self.limit(context.size_bytes_max, voted, context.level)
        };
        self.state.level = context.level;
        self.state.entry.origin = context.origin;
        self.state.entry.work = 0;
        self.state.entry.named_reply_bytes = 0;
        self.state.entry.reserve = Reserve::WHOLE;
        self.operator = context.operator;
        if self.state.routing.writers.is_some() {
            acl::author::begin_entry(&mut self.state, self.authority.is_some_and(|it| it.is_byzantine));
        }
        if self.state.entry.eviction.policy != Eviction::Never || !self.state.table.blobs().uses.is_empty() {
            self.run_in_cache(batch, replies);
        } else {
            self.run_guarded(batch, true, replies);
        }
        self.state.table.keep_loaded();
    }

    fn purge(&mut self) {
        self.purge_remains();
    }
    fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }
    fn set_pool_limit(&mut self, bytes: u64) {
        self.pool_limit = bytes;
    }
    fn set_eviction(&mut self, policy: Eviction) {
        self.state.entry.eviction.policy = policy;
    }
    fn query(&mut self, batch: &[u8], level: u64, replies: &mut Replies) {
        self.state.level = level;
        self.run_guarded(batch, false, Some(replies));
        self.state.table.keep_loaded();
        self.report_statistics();
    }
    #[inline]
    fn entry_time(&mut self, previous: Stamp, timestamp: Stamp, level: u64) -> Stamp {
        self.state.level = level;
        let storage = &self.state.table.storage;
        if !storage.is_separated && storage.disk.is_some() && level::V5 <= level {
            self.state.table.separate();
        }
        match self.state.crdt {
            Some(_) => crdt::entry_time(&mut self.state, previous, timestamp, level),
            None => previous.max(timestamp),
        }
    }
    fn advance(&mut self, now: Stamp, entry_bytes: usize) {
        self.log_time = now;
        let now = if self.state.is_importing { Stamp::ZERO } else { now };
        self.state.now = now;
        let count = |bytes_min| match entry_bytes {
            0 => PURGED_PER_EMPTY,
            bytes => PURGED_PER_ENTRY + bytes / bytes_min,
        };
        let time = self.parts.frozen_time().unwrap_or(now);
        if self.state.crdt.is_some() {
            crdt::purge(&mut self.state, count(EXPIRING_BYTES_MIN));
        } else {
            self.state.purge(time, count(EXPIRING_BYTES_MIN));
        }
        if 0 < self.state.table.field_deadlines().len() {
            fields::purge(&mut self.state, time, count(EXPIRING_FIELD_BYTES_MIN));
        }
        if self.state.local.search.is_charged {
            self.state.local.search.charge_changes(&mut self.state.table);
        }
        pages::step(&mut self.state.table);
        collect::step(&mut self.state);
        self.state.table.watches_mut().expire(now);
    }
    fn next_deadline(&self) -> Option<Stamp> {
        if self.state.table.blobs().first_unused().is_some() || self.state.table.pages().has_orphans() {
            return Some(self.state.now);
        }
        if self.state.is_importing {
            return None;
        }
        let table = &self.state.table;
        // The host reads this once per entry, possibly before the entry's work has set the next timer. So a timer that is already due
        // asks for one more entry.
        let timer = table.timers().first().map(|(due, _)| due);
        let of_keys = table.deadlines().first().map(|(deadline, _)| deadline);
        let first = of_keys.into_iter().chain(fields::next_purge(&self.state)).min();
        let deadline = first.map(|deadline| match self.parts.frozen_time() {
            // A running transaction across partitions still sees the earlier time `frozen`, so no entry can
            // purge this key yet. But entries are still needed to advance the log's time for other keys. The
            // longer the wait lasts, the fewer are asked for.
            Some(frozen) if frozen < deadline => {
                let now = self.state.now.0;
                deadline.max(Stamp(now.saturating_add((now.saturating_sub(frozen.0) / 100).clamp(1, 50))))
            }
            _ => deadline,
        });
        deadline.into_iter().chain(timer).min()
    }
    #[inline]
    fn has_work(&self) -> bool {
        self.state.local.search.has_work() || model::has_work(&self.state) || crdt::has_work(&self.state)
    }
    fn work_step(&mut self) {
        if self.state.local.search.has_work() {
            search::work_step(&mut self.state);
        } else if crdt::has_work(&self.state) {
            crdt::work_step(&mut self.state);
        } else {
            model::work_step(&mut self.state);
        }
        self.state.table.drop_loaded();
    }
    fn size_bytes(&self) -> u64 {
        self.state.table.used_memory() - self.state.local.search.bounds
    }
    fn reclaim(&mut self, budget: usize) -> usize {
        self.state.table.drop_step(budget)
    }

    fn begin_snapshot(&mut self, id: SnapshotId, sessions: &Sessions) {
        self.begin_saving(id, sessions);
    }
    fn snapshot_step(&mut self, budget: usize) -> bool {
        self.state.table.save_step(budget)
    }
    fn snapshot_chunk(&mut self) -> Option<Bytes> {
        self.state.table.saving()?.next_chunk()
    }
    fn snapshot_ready_bytes(&self) -> usize {
        self.state.table.saving_ready_bytes()
    }
    fn snapshot_remaining(&self) -> u64 {
        self.state.table.saving_lacking()
    }
    fn end_snapshot(&mut self) {
        self.state.table.abandon_saving();
    }

    fn begin_restore(&self, id: SnapshotId) -> Loader {
        Loader::new(id, self.new_table())
    }
    fn restore_chunk(loader: &mut Loader, chunk: &[u8]) -> Result<(), Damage> {
        loader.feed(chunk)
    }
    fn finish_restore(&self, loader: &mut Loader) -> Result<Sessions, Damage> {
        loader.finish()
    }
    fn install(&mut self, mut loader: Loader) {
        self.state.now = loader.id().stamp;
        self.state.local.models.restart();
        self.state.routing = loader.take_routing();
        let mut old = std::mem::replace(&mut self.state.table, loader.into_table());
        self.state.table.extents().succeed(old.extents());
        self.state.table.inherit(old);
        crate::commands::resize::target::reload(&mut self.state);
        crdt::reload(&mut self.state);
        search::restore(&mut self.state);
        acl::publish(&self.state);
        self.parts = Parts::load(&self.state);
        self.update_announcement();
    }
    fn discard(&mut self, loader: Loader) {
        self.state.table.inherit(loader.into_table());
    }
}

impl Digestible for Keyspace {
    fn begin_digest(&mut self, sessions: Digest) {
        self.preamble_digest = preamble_digest(sessions, self.state.table.watches(), &self.state.routing);
        self.state.table.begin_digest();
    }
    fn digest_step(&mut self, budget: usize) -> Option<Digest> {
        let records = self.state.table.digest_step(budget)?;
        Some(state_digest(self.preamble_digest, records))
    }
    fn digest_remaining(&self) -> usize {
        self.state.table.digest_lacking()
    }
}
