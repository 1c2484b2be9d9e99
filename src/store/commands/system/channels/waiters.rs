//! The hidden record that lists a group's blocked pops, from feature level 4 on. Front ends without a replica read it with `PEEK`.
//!
//! It is replicated state only so that all replicas give the same answer. No client's command depends on it.
//!
//! ```text
//! audit::PREFIX · "waiters"   a hash: connection u64 -> renewed u64 · since u64 · kind u64 · length u64 · consumer group · key hash u64...
//! ```

use crate::commands::state::State;
use crate::table::audit;
use crate::table::fields::{Field, Fields};
use crate::table::record::Kind;
use bytes::Buf;
use quorate_core::base::{SortedMap, SortedSet, level};
use quorate_resp::batch::Args;
use quorate_resp::waiting::{ANY_KIND, Contention, LISTED_BYTES_MAX, Notice, RENEW_MS, Status, hash};

/// The size limit of one client's entry, which holds its keys and the name of its consumer group.
const WAITER_BYTES_MAX: usize = 4 << 10;

/// A blocked client.
struct Waiter<'a> {
    /// The log's time at which the client's node last confirmed that it still waits.
    renewed: u64,
    /// The log's time at which the client began to wait.
    since: u64,
    /// What the client waits for: `LIST`, `SORTED_SET` or `CONSUMERS`.
    kind: u64,
    /// The consumer group, if the client reads a stream.
    group: &'a [u8],
    /// The hashes of the keys that the client waits for.
    keys: &'a [[u8; 8]],
}

impl<'a> Waiter<'a> {
    /// Decodes a waiter. Returns `None` once its node has missed two renewals.
    fn decode(state: &State, value: &'a [u8]) -> Option<Waiter<'a>> {
        let (mut header, rest) = value.split_at_checked(32)?;
        let [renewed, since, kind, length] = [(); 4].map(|()| header.get_u64_le());
        let (group, keys) = rest.split_at_checked(length as usize)?;
        let waiter = Waiter { renewed, since, kind, group, keys: keys.as_chunks().0 };
        (state.now.0.saturating_sub(renewed) < 3 * RENEW_MS).then_some(waiter)
    }

    fn encode(&self) -> Vec<u8> {
        let header = [self.renewed, self.since, self.kind, self.group.len() as u64].map(u64::to_le_bytes);
        [header.as_flattened(), self.group, self.keys.as_flattened()].concat()
    }
}

fn key() -> Vec<u8> {
    [&audit::PREFIX[..], b"waiters"].concat()
}

fn fields(state: &State) -> Option<&Fields> {
    state.look_object(&key(), Kind::Audit).ok().flatten()
}

/// Adds, renews or removes the blocked client that the notice reports on. A full record keeps the clients
/// that have waited longest.
pub(super) fn update(state: &mut State, notice: &Notice, group: &[u8]) {
    if state.level < level::V4 || state.crdt.is_some() {
        return;
    }
    let (name, now) = (notice.connection.to_le_bytes(), state.now.0);
    remove_expired(state, notice.connection ^ now);
    let stored = fields(state).and_then(|fields| fields.get(state.table.field_mark(&name), &name));
    let old = stored.and_then(|value| Waiter::decode(state, value));
    let keys = Vec::from_iter(notice.keys.iter().map(|(key, _)| key.to_le_bytes()));
    let value = match (notice.status, old) {
        (Status::Done, _) if stored.is_some() => return remove(state, &name),
        (Status::Waits, old) if !keys.is_empty() => {
            let since = old.map_or(now, |old| old.since);
            Waiter { renewed: now, since, kind: notice.kind, group, keys: &keys }.encode()
        }
        (Status::Waits, Some(old)) => Waiter { renewed: now, ..old }.encode(),
        _ => return,
    };
    let has_space = fields(state).map_or(0, Fields::weight) + value.len() as u64 <= LISTED_BYTES_MAX;
    if value.len() <= stored.map_or(0, <[u8]>::len) || has_space && value.len() <= WAITER_BYTES_MAX {
        state.put_object_field(&key(), Kind::Audit, &name, &value);
    }
}

/// Removes one pseudo-randomly chosen client if it has expired. It is called once for each client that may be
/// added.
fn remove_expired(state: &mut State, draw: u64) {
    let drawn = fields(state).and_then(|all| all.items().get(draw.checked_rem(all.len() as u64)? as usize));
    let expired = drawn.filter(|field| Waiter::decode(state, field.value()).is_none());
    if let Some(name) = expired.map(|field| field.name().to_vec()) {
        remove(state, &name);
    }
}

/// Removes all expired clients, such as those of dead nodes, because their entries contain the names of
/// consumer groups. It needs feature level 6.
pub(crate) fn remove_all_expired(state: &mut State) {
    let all = fields(state).map_or(&[][..], Fields::items).iter();
    let expired = all.filter(|field| Waiter::decode(state, field.value()).is_none());
    Vec::from_iter(expired.map(|field| field.name().to_vec())).iter().for_each(|name| remove(state, name));
}

fn remove(state: &mut State, name: &[u8]) {
    match fields(state).map(Fields::len) {
        Some(1) => _ = state.remove(&key()),
        _ => state.remove_object_field(&key(), name),
    }
}

fn waiters(state: &State) -> impl Iterator<Item = (&Field, Waiter<'_>)> {
    let all = fields(state).inspect(|fields| state.measure(fields.weight())).map_or(&[][..], Fields::items);
    all.iter().filter_map(|field| Some((field, Waiter::decode(state, field.value())?)))
}

/// Answers `PEEK_AWAITED`: repeats `subject`, followed by the hashes of all keys that a client waits for.
pub(super) fn awaited(state: &State, subject: &[u8]) -> Vec<u8> {
    let keys: SortedSet<_> = waiters(state).flat_map(|(_, waiter)| waiter.keys).collect();
    subject.iter().chain(keys.into_iter().flatten()).copied().collect()
}

/// Answers `PEEK_CONTENTION`: identifies the client that has waited longest for one of the keys in `args`,
/// and tells whether such a key is ready for any waiter. `args` holds pairs of a kind and a key. `subject`
/// holds two times, and only waiters that were renewed after the first and began no later than the second
/// count. Returns `None` if there is no such waiter.
pub(super) fn contention(state: &State, mut subject: &[u8], mut args: Args<'_>) -> Option<Contention> {
    let (renewed_after, since_max) = (subject.try_get_u64_le().ok()?, subject.try_get_u64_le().ok()?);
    let mut asked = SortedMap::new();
    while let Some((mut kind, key)) = args.next().zip(args.next()) {
        asked.insert((hash(key).to_le_bytes(), kind.try_get_u64_le().ok()?), key);
    }
    let (mut first, mut is_ready, mut seen) = (None, false, SortedSet::new());
    for (field, waiter) in
        waiters(state).filter(|(_, it)| renewed_after < it.renewed && it.since <= since_max)
    {
        for id in waiter.keys.iter().map(|key| (*key, waiter.kind)) {
            let Some(key) = asked.get(&id).or(asked.get(&(id.0, ANY_KIND))) else { continue };
            first = first.into_iter().chain([(waiter.since, field.name())]).min();
            if !is_ready && seen.insert(id) {
                state.measure(crate::table::work::LOOKUP + key.len() as u64);
                is_ready = super::is_ready(state, key, waiter.kind, waiter.group);
            }
        }
    }
    first.map(|(since, name)| Contention { first: hash(name) ^ since, now: state.now.0, is_ready })
}
