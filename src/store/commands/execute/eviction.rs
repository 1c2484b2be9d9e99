//! Evicts keys, so that a class can serve as a cache. Each log entry deletes keys until the group is within
//! its memory limit. The choice of keys depends only on the state and the entry, so all replicas agree.
//!
//! As in Redis, the victim is the worst of a few sampled keys. The recency or frequency of use is stored in
//! hidden records, as one array of cells that keys share by their hash. Reads count only if they are in the
//! log, where the front ends put a sample of them. Changing a rule needs a new feature level.
//!
//! From feature level 5 on, only a write that has taken effect causes evictions. A write that would not fit
//! even after all possible evictions is refused, and the upload of a large command does not count until that
//! command has run.
//!
//! Each record holds one block of cells:
//!
//! ```text
//! chunks::PREFIX · r · number u32   CELLS times u32. LRU: the time of the last use. LFU: its period u16 · uses u16
//! ```

use crate::commands::state::access::Author;
use crate::commands::state::eviction::{Policy, counted, is_volatile};
use crate::commands::state::memory::{Limit, staged_weight};
use crate::commands::state::{State, scripts};
use crate::commands::types::blob::collect;
use crate::table::hidden::is_hidden;
use crate::table::record::Record;
use crate::table::{Place, chunks, in_order};
use quorate_core::base::{Stamp, level};
use quorate_core::limits::BATCH_BYTES_MAX;
use quorate_core::machine::quota::Eviction::*;
use quorate_resp::Op;
use quorate_resp::batch::{Command, Reader};
use quorate_resp::coordination::locks::{self, Locks};
use quorate_resp::coordination::unnamed;
use quorate_resp::events::Class;
use quorate_resp::statistics::Count;

/// The number of cells in a block.
const CELLS: usize = 128;
/// There is one cell for every this many bytes of the group's equal share of the quota.
const BYTES_PER_CELL: u64 = 256;
/// The unit of LRU's time. It wraps after 199 days.
const TICK_MS: u64 = 4;
/// LFU halves its counts after each period.
const PERIOD_MS: u64 = 4 * 60 * 1000;
/// The number of evictable keys from which a victim is chosen.
const SAMPLES: usize = 8;
/// Sampling ends after this many records, if it has found a key to evict.
const SAMPLED_MAX: usize = 256;
/// The number of records that an entry may examine, plus one for each of its bytes. Later entries do the
/// remaining evictions.
const EXAMINED_MAX: usize = 32 << 10;
/// The most unused blocks of cells that one entry frees after the limit or the policy has changed.
const FREED_MAX: usize = 1024;

impl Policy {
    /// The number of blocks of cells that the memory limit calls for, or 0 if the policy ignores how keys are
    /// used.
    fn blocks(&self) -> u64 {
        if self.policy.follows_use() { self.tracked_bytes.div_ceil(BYTES_PER_CELL * CELLS as u64) } else { 0 }
    }
}

type BlockKey = [u8; chunks::PREFIX.len() + 5];

fn block_key(number: u32) -> BlockKey {
    let mut key = [chunks::USES; _];
    key[..chunks::PREFIX.len()].copy_from_slice(chunks::PREFIX);
    key[chunks::PREFIX.len() + 1..].copy_from_slice(&number.to_be_bytes());
    key
}

/// The block and the cell of the key at `place`, which is its hash bucket and further bits of its hash.
/// Neighbouring buckets share a block, so one sample of keys reads only a few blocks.
fn locate(state: &State, place: Place) -> (BlockKey, usize) {
    let position = u128::from(place.bucket) << 32 | u128::from(place.mark);
    let number = (position * u128::from(state.entry.eviction.blocks())) >> (32 + state.table.bits());
    (block_key(number as u32), place.mark as usize % CELLS)
}

fn block<'s>(state: &'s State, key: &BlockKey) -> &'s [[u8; 4]; CELLS] {
    state
        .look_string(key)
        .ok()
        .flatten()
        .and_then(|bytes| bytes.as_chunks().0.try_into().ok())
        .unwrap_or(&[[0; 4]; CELLS])
}

fn change_cell(state: &mut State, place: Place, change: impl FnOnce(u32) -> u32) {
    let (key, at) = locate(state, place);
    let cells = block(state, &key);
    let new = change(u32::from_le_bytes(cells[at])).to_le_bytes();
    if new != cells[at] {
        let mut cells = *cells;
        cells[at] = new;
        state.put_string(state.table.place(&key), &key, cells.as_flattened(), Stamp::ZERO);
    }
}

/// The count of an LFU cell, halved once for each period since the cell was written.
fn uses(cell: u32, now: Stamp) -> u16 {
    let periods = ((now.0 / PERIOD_MS) as u16).wrapping_sub((cell >> 16) as u16);
    (cell as u16).checked_shr(periods.into()).unwrap_or(0)
}

/// Records in their cells that the command has used its keys.
pub(crate) fn note_use(state: &mut State, command: &Command<'_>) {
    let (now, policy) = (state.now, state.entry.eviction.policy);
    for key in command.keys() {
        change_cell(state, state.table.place(key), |cell| match policy {
            AllLru | VolatileLru => (now.0 / TICK_MS) as u32,
            _ => ((now.0 / PERIOD_MS) as u32) << 16 | u32::from(uses(cell, now).saturating_add(1)),
        });
    }
}

/// Records the use of the keys that a batch reads. Only one replica executes a read, so all replicas do this
/// before the batch runs.
pub(crate) fn note_reads(state: &mut State, batch: &[u8]) {
    for command in Reader::new(batch).map(unnamed) {
        let steps = command.args().nth(1).filter(|_| command.op == Op::Exec).unwrap_or_default();
        Reader::new(steps)
            .chain([command])
            .filter(|it| it.op.is_read())
            .for_each(|read| note_use(state, &read));
    }
}

/// A key's score under the eviction policy. The key with the lowest score is evicted first.
fn eviction_score(state: &State, place: Place, record: &Record) -> u64 {
    let cell = || {
        let (key, at) = locate(state, place);
        u32::from_le_bytes(block(state, &key)[at])
    };
    match state.entry.eviction.policy {
        _ if record.is_expired(state.now) => 0,
        AllLru | VolatileLru => match cell() {
            0 => 0,
            used => (!((state.now.0 / TICK_MS) as u32).wrapping_sub(used)).into(),
        },
        AllLfu | VolatileLfu => uses(cell(), state.now).into(),
        VolatileTtl => record.deadline().0,
        Never | AllRandom | VolatileRandom => 0,
    }
}

/// The memory of the records that clients do not see, including the blocks of cells and the script cache.
fn hidden_bytes(state: &State) -> u64 {
    let (uses, weight) = (&state.table.blobs().uses, |key: &[u8]| state.look(key).map_or(0, Record::weight));
    let blocks = uses.first().map_or(0, |key| weight(key)) * (1 + uses.len() as u64);
    state.table.hidden().bytes + blocks + weight(&scripts::cache_key())
}

/// Samples some keys and returns the one to evict. Keys under `held_locks`, the locks of open transactions,
/// are skipped. Adds the number of records that it has looked at to `examined`.
fn choose(state: &State, held_locks: &[&Locks], random: u64, examined: &mut usize) -> Option<Vec<u8>> {
    let (table, needs_deadline, before) = (&state.table, is_volatile(state.entry.eviction.policy), *examined);
    let is_evictable = |record: &Record| {
        !is_hidden(record.key())
            && (!needs_deadline || record.deadline() != Stamp::ZERO)
            && !held_locks.iter().any(|locks| locks.excludes_declared(&[locks::of_key(record.key(), true)]))
    };
    let mut sample = Vec::new();
    for (at, bucket) in table.buckets_around((random >> 32) as usize % table.bucket_count()) {
        // The order within a bucket differs between replicas.
        let (mut records, rank) =
            (Vec::from_iter(bucket.iter()), |record: &Record| record.mark() ^ random as u32);
        records.sort_unstable_by(|a, b| rank(a).cmp(&rank(b)).then_with(|| a.key().cmp(b.key())));
        let found = records.into_iter().inspect(|_| *examined += 1).filter(|record| is_evictable(record));
        sample.extend(
            found.take(SAMPLES - sample.len()).map(|it| (Place { bucket: at as u32, mark: it.mark() }, it)),
        );
        if sample.len() == SAMPLES
            || SAMPLED_MAX <= *examined - before && (needs_deadline || !sample.is_empty())
        {
            break;
        }
    }
    let worst =
        sample.into_iter().min_by_key(|(place, record)| eviction_score(state, *place, record)).map(|it| it.1);
    // If only a few keys have an expiry time, the sample may hold none of them. Then take the key that
    // expires first.
    let earliest = || {
        let buckets = table.deadlines().places().map(|place| table.bucket(place.bucket as usize));
        buckets.flat_map(in_order).inspect(|_| *examined += 1).find(|record| is_evictable(record))
    };
    worst.or_else(earliest).map(|record| record.key().into())
}

/// Evicts keys until the group is within its limit, or `examined_max` records have been examined. Returns
/// false if the group is above its limit and has no evictable key.
fn evict(state: &mut State, held_locks: &[&Locks], examined_max: usize) -> bool {
    // A resize needs its source and its target to hold the same keys.
    let must_wait = state.is_importing
        || state.routing.is_frozen()
        || held_locks.iter().any(|it| it.as_slice().last() == Some(&locks::WHOLE));
    let mut examined = 0;
    while state.entry.eviction.bytes < counted(state) && examined < examined_max && !must_wait {
        if 0 == if is_volatile(state.entry.eviction.policy) { state.expiring() } else { state.keys() } {
            return false;
        }
        let random = state.entry.write_prng.next_u64();
        let Some(key) = choose(state, held_locks, random, &mut examined) else { break };
        if state.remove(&key) {
            state.notify(Class::Evicted, "evicted", &key);
            state.local.statistics.add(Count::Evicted, 1);
        }
        // Reset the cell, or the next key in it would inherit the count.
        if matches!(state.entry.eviction.policy, AllLfu | VolatileLfu) {
            change_cell(state, state.table.place(&key), |_| 0);
        }
        collect::after_command(state);
        if state.local.search.is_charged {
            state.local.search.charge_changes(&mut state.table);
        }
    }
    true
}

/// Prepares eviction for an entry. Lets the entry exceed the memory limit if keys can be evicted afterwards.
/// No key under `held_locks`, the locks of open transactions, is evicted.
pub(crate) fn before_entry(state: &mut State, held_locks: &[&Locks]) {
    // With zero trust, a single node must not influence which keys are evicted.
    if matches!(state.entry.access.author, Some(Author::Node)) {
        return;
    }
    let never_evicts = state.entry.eviction.policy == Never
        || state.entry.memory_max == crate::commands::state::quota::UNLIMITED;
    state.entry.eviction.bytes = if never_evicts { 0 } else { state.entry.memory_max };
    state.entry.eviction.tracked_bytes = if never_evicts { 0 } else { state.entry.memory_share };
    state.entry.eviction.follows_use = 0 < state.entry.eviction.blocks();
    let end = block_key(state.entry.eviction.blocks() as u32);
    let unused = state.table.blobs().uses.iter().rev().take_while(|key| end[..] <= key[..]).take(FREED_MAX);
    Vec::from_iter(unused.cloned()).iter().for_each(|key| _ = state.remove(key));
    // The size of the indexes must be the same on all replicas.
    crate::commands::search::begin_entry(state, &[]);
    state.entry.eviction.checks_fit = 0 < state.entry.eviction.bytes && level::V5 <= state.level;
    if state.entry.eviction.checks_fit {
        (state.entry.eviction.hidden_bytes, state.entry.eviction.staged_bytes) =
            (hidden_bytes(state), staged_weight(state));
        if is_volatile(state.entry.eviction.policy) {
            state.table.track_lasting();
        }
    }
    let before = counted(state);
    if 0 < state.entry.eviction.bytes && evict(state, held_locks, EXAMINED_MAX) {
        let limit = Limit { bytes: state.entry.eviction.bytes, used: 0, reserved: Default::default() };
        // After the limit was lowered, the entry may use half of what has just been freed.
        state.entry.memory_max = limit.ceiling().max(before.midpoint(counted(state)));
    }
    state.entry.memory_max = state.entry.memory_max.saturating_add(state.entry.eviction.staged_bytes);
}

/// Evicts keys after an entry of `entry_bytes` has run, and resets the entry's eviction state.
pub(crate) fn after_entry(state: &mut State, held_locks: &[&Locks], entry_bytes: usize) {
    // Do not evict while the entry has unfinished background work, which expects its keys to exist.
    if 0 < state.entry.eviction.bytes
        && !state.local.search.has_work()
        && !crate::commands::types::model::has_work(state)
    {
        let uploaded = state.entry.eviction.staged_bytes.saturating_sub(staged_weight(state)) as usize;
        evict(state, held_locks, EXAMINED_MAX + entry_bytes + uploaded.min(BATCH_BYTES_MAX));
        // Free the victims' chunks now. A snapshot omits chunks that await collection, so a replica that
        // loads one would not hold them.
        if state.entry.eviction.checks_fit {
            collect::step(state);
        }
    }
    state.entry.eviction = Policy { policy: state.entry.eviction.policy, ..Policy::default() };
}
