//! Stores the per-client records in which `ONCE` keeps the replies to recent commands. They are entries of
//! the key table under reserved keys, so snapshots, digests, state transfer, expiry and the memory quota
//! cover them. Clients can neither list nor address these keys.
//!
//! A record's *owner* is the user who first used its client id. Each owner has its own limits, and evicts
//! only its own records. An owner's *horizon* is the newest creation time of a client id whose record was
//! evicted.
//!
//! ```text
//! PREFIX · client id          a hash: slot u8 -> sequence u64 · fingerprint u64 · reply in RESP3, or nothing if it is not kept
//!                             "owner" -> owner u64, unless it has none
//! PREFIX                      a string: the horizon u64 of the records without an owner, which holds for all clients
//! PREFIX · 0xff · owner u32   a string: the horizon u64 of that owner
//! ```
//! Changing a limit of this module needs a new feature level.

use crate::commands::state::memory::running_chunks;
use crate::commands::state::quota::UNLIMITED;
use crate::commands::state::{State, scripts};
use crate::commands::types::blob;
use crate::error::{CommandError, Outcome};
use crate::table::chunks;
use crate::table::fields::Fields;
use crate::table::hidden::{OWNED_HORIZON, OWNER_FIELD, PREFIX, is_hidden, owner_of};
use crate::table::record::{Kind, Record, View};
use bytes::Buf;
use quorate_core::base::{Stamp, level};
use quorate_resp::batch::Command;
use quorate_resp::command::keys;
use quorate_resp::named::{AHEAD_MS_MAX, CLIENT_ID_BYTES_MAX, ClientId, Name, Owner};

/// The number of replies that a group keeps for a client.
pub(crate) const WINDOW: u64 = 128;
/// A record expires this long after the last command of its client.
pub(crate) const RETENTION_MS: u64 = 10 * 60 * 1000;
/// The limits on one owner's records in a group. Beyond either limit, the owner's least recently used record
/// is evicted.
const RECORDS_MAX: usize = 65_536;
const BYTES_MAX: u64 = 64 << 20;
/// One owner's records take at most a memory quota divided by this number.
const QUOTA_DIVISOR: u64 = 8;
/// While all owners together exceed those limits `CROWDED_FACTOR` times, each owner's limits are divided by
/// `CROWDED_DIVISOR`.
const CROWDED_FACTOR: u64 = 4;
const CROWDED_DIVISOR: u64 = 16;
/// The size limit of one client's record. Beyond it, or beyond half of the owner's limit, the record's oldest
/// long replies are dropped.
const CLIENT_BYTES_MAX: u64 = 4 << 20;
/// A reply of at most this length is never dropped.
const SHORT_REPLY_BYTES: usize = 64;
/// The work of carrying one record across a `FLUSHALL`, in the unit of `work`.
const FLUSH_WORK: u64 = 512;

/// Fails if a command names a reserved key.
#[inline(always)]
pub(crate) fn admit(state: &State, command: &Command<'_>) -> Outcome {
    let is_reserved = match command.op.key_layout() {
        keys::ONE => command.args().next().is_some_and(is_hidden),
        _ => command.keys().any(is_hidden),
    };
    if is_reserved && level::V3 <= state.level { Err(CommandError::ReservedKey) } else { Ok(()) }
}

/// The work that the records add to a `FLUSHALL`.
pub(crate) fn flush_work(state: &State) -> u64 {
    let kept =
        state.table.hidden().len() + state.table.hidden().audit.keys.len() + running_chunks(state).count();
    if level::V3 <= state.level { FLUSH_WORK * kept as u64 } else { 0 }
}

/// Deletes all keys but keeps the records: a retry must not run again after a `FLUSHALL`.
pub(crate) fn flush_others(state: &mut State) {
    let mut kept = Vec::new();
    while level::V3 <= state.level
        && let Some((.., key)) = state.table.hidden().keys.first().cloned()
    {
        let place = state.table.place(&key);
        kept.push((place, state.table.take(place, &key).expect("the index lists only existing records")));
    }
    while level::V3 <= state.level
        && let Some(key) = state.table.hidden().audit.keys.first().cloned()
    {
        let place = state.table.place(&key);
        kept.push((place, state.table.take(place, &key).expect("the index lists only existing records")));
    }
    // Later steps of an uploaded transaction still refer to the chunks of its upload.
    let chunks = running_chunks(state).parts().map(|part| chunks::chunk_key(part.chunk).to_vec());
    let staged: Vec<Vec<u8>> = chunks.chain(state.entry.upload.clone()).collect();
    for key in staged {
        let place = state.table.place(&key);
        kept.extend(state.table.take(place, &key).map(|record| (place, record)));
    }
    // As in Redis, loaded scripts stay.
    if level::V3 <= state.level {
        let key = scripts::cache_key();
        let place = state.table.place(&key);
        kept.extend(state.table.take(place, &key).map(|record| (place, record)));
    }
    let next_chunk = blob::next_id(state);
    state.table.clear();
    // A reader may still hold a reference to a chunk, so no chunk id may be used again.
    next_chunk.into_iter().for_each(|id| blob::set_next_id(state, id));
    kept.into_iter().for_each(|(place, record)| state.table.insert(place, record));
}

/// The recorded outcome of one `ONCE` command.
#[derive(Clone, Copy)]
pub(super) struct Recorded<'a> {
    pub sequence: u64,
    pub fingerprint: u64,
    /// Empty if the reply was too long to keep.
    pub reply: &'a [u8],
}

impl<'a> Recorded<'a> {
    fn decode(bytes: &'a [u8]) -> Option<Recorded<'a>> {
        let (mut header, reply) = bytes.split_at_checked(16)?;
        Some(Recorded { sequence: header.get_u64_le(), fingerprint: header.get_u64_le(), reply })
    }
    fn store(&self, state: &State, fields: &mut Fields) {
        let value = [&self.sequence.to_le_bytes(), &self.fingerprint.to_le_bytes(), self.reply].concat();
        let slot = slot(self.sequence);
        fields.set(state.table.field_mark(&slot), &slot, &value);
    }
}

pub(super) enum Lookup<'a> {
    /// The command has certainly not been executed in this group.
    New,
    Found(Recorded<'a>),
}

fn slot(sequence: u64) -> [u8; 1] {
    [(sequence % WINDOW) as u8]
}

fn key_of<'b>(client: ClientId<'_>, buffer: &'b mut [u8; PREFIX.len() + CLIENT_ID_BYTES_MAX]) -> &'b [u8] {
    let key = &mut buffer[..PREFIX.len() + client.bytes.len()];
    key[..PREFIX.len()].copy_from_slice(PREFIX);
    key[PREFIX.len()..].copy_from_slice(client.bytes);
    key
}

fn horizon_key(owner: Owner) -> Vec<u8> {
    match owner {
        Owner::NONE => PREFIX.to_vec(),
        Owner(number) => [&PREFIX[..], &[OWNED_HORIZON], &number.to_le_bytes()].concat(),
    }
}

fn is_horizon(key: &[u8]) -> bool {
    key.get(PREFIX.len()).is_none_or(|next| *next == OWNED_HORIZON && key.len() == PREFIX.len() + 5)
}

fn horizon_at(state: &State, key: &[u8]) -> Option<Stamp> {
    Some(Stamp(u64::from_le_bytes(state.look_string(key).ok()??.try_into().ok()?)))
}

/// Returns the newest creation time of an evicted client that may have belonged to this owner. A client
/// without an owner may have belonged to any.
fn horizon(state: &State, owner: Owner) -> Option<Stamp> {
    let own = |owner| horizon_at(state, &horizon_key(owner));
    match owner {
        Owner::NONE => state.table.hidden().shares.keys().filter_map(|any| own(*any)).max(),
        _ => own(owner).max(own(Owner::NONE)),
    }
}

/// The newest creation time of a client whose commands may have run here, or 0.
pub(crate) fn newest_client(state: &State) -> Stamp {
    let keys = state.table.hidden().keys.iter().filter(|(owner, ..)| *owner != Owner::NODES);
    let times = keys.filter_map(|(.., key)| match is_horizon(key) {
        true => horizon_at(state, key),
        false => Some(ClientId::parse(&key[PREFIX.len()..])?.created),
    });
    times.filter(|time| time.0 <= state.now.0.saturating_add(AHEAD_MS_MAX)).max().unwrap_or_default()
}

/// Returns the owner that a client's record has after a command of `sender`, and whether that owner is
/// another user.
fn owner_after(state: &State, key: &[u8], sender: Owner) -> (Owner, bool) {
    match state.look(key).map_or(Owner::NONE, owner_of) {
        Owner::NONE => (sender, false),
        owner => (owner, ![Owner::NONE, owner].contains(&sender)),
    }
}

/// Looks for the result of an earlier attempt. Fails if the group cannot tell whether the command has been
/// executed.
pub(super) fn look_up<'s>(state: &'s State, name: &Name<'_>) -> Result<Lookup<'s>, CommandError> {
    let (now, created, sequence) = (state.now.0, name.client.created, name.sequence);
    // Refuse an id from the future even if it has a record. Below feature level 3 a client could write such a
    // record, and its deadline would overflow.
    if now.saturating_add(AHEAD_MS_MAX) < created.0 {
        return Err(CommandError::ClientAhead { created: created.0, now, limit: AHEAD_MS_MAX });
    }
    let (buffer, sender) = (&mut [0; _], name.owner(state.level));
    let key = key_of(name.client, buffer);
    let Some(fields) = state.look_fields(key)? else {
        let is_old = created.0 + RETENTION_MS <= now || Some(created) <= horizon(state, sender);
        return if is_old { Err(CommandError::ClientExpired { now }) } else { Ok(Lookup::New) };
    };
    let slot = slot(sequence);
    match fields.get(state.table.field_mark(&slot), &slot).and_then(Recorded::decode) {
        Some(last) if last.sequence == sequence => Ok(Lookup::Found(last)),
        Some(last) if sequence < last.sequence => {
            Err(CommandError::SequenceExpired { sequence, newer: last.sequence })
        }
        Some(_) if owner_after(state, key, sender).1 => Err(CommandError::ClientOfOtherUser),
        _ => Ok(Lookup::New),
    }
}

/// Records the result of a command that `look_up` found to be new, and keeps the records within their limits.
pub(super) fn put(state: &mut State, name: &Name<'_>, result: Recorded<'_>) {
    // The limit of a partition falls when others grow, which must not cost it its records.
    let is_pooled = state.is_partition() && level::V6 <= state.level;
    let share = if is_pooled { state.entry.memory_share } else { 0 };
    let bytes_max =
        match [share, state.entry.eviction.bytes, state.entry.memory_max, name.quota_at(state.level)]
            .into_iter()
            .find(|quota| !matches!(*quota, 0 | UNLIMITED))
        {
            Some(quota) => BYTES_MAX.min(quota / QUOTA_DIVISOR),
            None => BYTES_MAX,
        };
    let client_bytes_max = CLIENT_BYTES_MAX.min(bytes_max / 2);
    let mut buffer = [0; _];
    let key = key_of(name.client, &mut buffer);
    let (place, _) = state.settle(key);
    let (owner, is_foreign) = owner_after(state, key, name.owner(state.level));
    let mut fields = state.table.take(place, key).and_then(Record::into_fields).unwrap_or_default();
    if owner != Owner::NONE {
        fields.set(state.table.field_mark(OWNER_FIELD), OWNER_FIELD, &u64::from(owner.0).to_le_bytes());
    }
    // Another user may fill free slots of the record, but must displace nothing.
    let fits =
        result.reply.len() <= SHORT_REPLY_BYTES.max(if is_foreign { 0 } else { client_bytes_max as usize });
    Recorded { reply: if fits { result.reply } else { &[] }, ..result }.store(state, &mut fields);
    while !is_foreign && client_bytes_max < fields.weight() && drop_oldest_long_reply(state, &mut fields) {}
    let deadline = Stamp(state.now.max(name.client.created).0 + RETENTION_MS);
    state.table.insert(place, Record::hash(place.mark, key, fields, deadline));
    while !is_foreign && has_too_much(state, owner, bytes_max) && evict(state, owner, key) {}
}

/// Whether the owner's records exceed its limit on their number or their bytes.
fn has_too_much(state: &State, owner: Owner, bytes_max: u64) -> bool {
    let (all, records_max) = (state.table.hidden(), RECORDS_MAX as u64);
    let own = all.shares.get(&owner).copied().unwrap_or_default();
    let is_crowded = own.records < all.len()
        && (CROWDED_FACTOR * records_max < all.len() as u64 || CROWDED_FACTOR * bytes_max < all.bytes);
    let divisor = if is_crowded { CROWDED_DIVISOR } else { 1 };
    records_max / divisor < own.records as u64 || bytes_max / divisor < own.bytes
}

/// Whether a reply may quote a key or a value. A number of several digits may be the value of a counter.
pub(crate) fn may_hold_data(reply: &[u8]) -> bool {
    !matches!(reply, [] | [b'_', ..] | [b':', _, b'\r', b'\n'] | b"+OK\r\n")
}

/// Drops every reply that may hold data. A retry is still recognised. Below feature level 6, integer replies
/// are kept.
pub(crate) fn drop_replies(state: &mut State) {
    let level = state.level;
    let is_dropped = |reply: &[u8]| may_hold_data(reply) && (level::V6 <= level || reply[0] != b':');
    let quoting = |fields: &Fields| {
        let results = fields.items().iter().filter_map(|field| Recorded::decode(field.value()));
        let results = results.filter(|it| is_dropped(it.reply));
        Vec::from_iter(results.map(|it| Recorded {
            sequence: it.sequence,
            fingerprint: it.fingerprint,
            reply: &[],
        }))
    };
    for (_, deadline, key) in Vec::from_iter(state.table.hidden().keys.iter().cloned()) {
        let place = state.table.place(&key);
        let Some(View::Hash(fields)) = state.table.find(place, &key).map(Record::view) else { continue };
        let results: Vec<Recorded<'static>> = quoting(fields);
        if !results.is_empty() {
            let mut fields = state.table.take(place, &key).and_then(Record::into_fields).unwrap_or_default();
            results.iter().for_each(|result| result.store(state, &mut fields));
            state.table.insert(place, Record::hash(place.mark, &key, fields, deadline));
        }
    }
}

/// Drops the oldest long reply of a record. Returns false if there is none.
fn drop_oldest_long_reply(state: &State, fields: &mut Fields) -> bool {
    let results = fields.items().iter().filter_map(|field| {
        Recorded::decode(field.value()).filter(|result| field.name() == slot(result.sequence))
    });
    let oldest =
        results.filter(|result| SHORT_REPLY_BYTES < result.reply.len()).min_by_key(|result| result.sequence);
    let Some(Recorded { sequence, fingerprint, .. }) = oldest else { return false };
    Recorded { sequence, fingerprint, reply: &[] }.store(state, fields);
    true
}

/// Removes the owner's least recently used record other than `spared`. Returns false if there is none.
fn evict(state: &mut State, owner: Owner, spared: &[u8]) -> bool {
    let (from_first, own_horizon) = ((owner, Stamp::ZERO, Box::default()).., horizon_key(owner));
    let records = state.table.hidden().keys.range(from_first).take_while(|(other, ..)| *other == owner);
    let is_evictable = |key: &[u8]| key != spared && key != own_horizon;
    let Some(key) = records.map(|(.., key)| key).find(|key| is_evictable(key)).cloned() else { return false };
    let is_client = state.look(&key).is_some_and(|record| matches!(record.view(), View::Hash(_)));
    state.table.remove(state.table.place(&key), &key);
    let created = ClientId::parse(&key[PREFIX.len()..]).map(|client| client.created).filter(|_| is_client);
    if let Some(created) = created.filter(|created| horizon_at(state, &own_horizon) < Some(*created)) {
        // The horizon can expire at this deadline, because from then on the same clients are refused for the
        // age of their ids.
        let deadline = Stamp(created.0.saturating_add(RETENTION_MS).min(i64::MAX as u64));
        state.put_string(state.table.place(&own_horizon), &own_horizon, &created.0.to_le_bytes(), deadline);
    }
    true
}

/// Merges in a result or a horizon from another group. A result begins with its sequence number and a horizon
/// is a time, and the higher number wins.
pub(crate) fn merge(state: &mut State, (key, deadline): (&[u8], Stamp), slot: &[u8], value: &[u8]) {
    let (place, number) = (state.table.place(key), |mut bytes: &[u8]| bytes.try_get_u64_le().ok());
    if is_horizon(key) {
        if horizon_at(state, key) < number(value).map(Stamp) {
            state.put_string(place, key, value, deadline);
        }
        return;
    }
    let fields = state.look_fields(key).ok().flatten();
    if fields.and_then(|it| it.get(state.table.field_mark(slot), slot)).and_then(number) < number(value) {
        state.put_object_field(key, Kind::Hash, slot, value);
    }
    if state.look(key).is_some_and(|record| record.deadline() < deadline) {
        state.put_deadline(place, key, deadline);
    }
}

/// Forgets the clients that one of the merged groups may have evicted, because their records could lack its results.
pub(crate) fn end_merge(state: &mut State) {
    for (owner, _, key) in state.table.hidden().keys.clone() {
        if ClientId::parse(&key[PREFIX.len()..]).is_some_and(|it| Some(it.created) <= horizon(state, owner)) {
            state.remove(&key);
        }
    }
}
