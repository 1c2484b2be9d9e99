//! Tracks which connection watches which keys. This is replicated state: it is in digests and snapshots, so
//! every replica decides an `EXEC` alike.
//!
//! A change to a key removes the watches on it, and `EXEC` runs only if its watch is still here. Removing a
//! watch for any other reason is therefore safe: the client gets nil and tries again. `UNWATCH`, `DISCARD`
//! and a closed connection need no log entry. Their watch stays until a key changes, the connection's index
//! is used for another watch, or a limit below removes it.
//!
//! A *ticket* identifies a watch by its connection and a token. A key is identified by its *place*: its
//! bucket and its *mark*, the low 32 bits of its hash.
//!
//! ```text
//! watch   node u8 · front end u8 · connection u32 · incarnation u64 · token u64 · since u64 · deadline u64 · keys u32    (strictly ascending)
//! key     bucket u32 · mark u32                                                                                        (strictly ascending)
//! ```

use super::Place;
use crate::error::{CommandError, Outcome};
use bytes::{Buf, BufMut};
use quorate_core::base::{Origin, SortedMap, SortedSet, Stamp};
use quorate_resp::transaction::Ticket;

/// Keys that one connection may watch.
pub(crate) const KEYS_MAX: usize = 16_384;
/// Watched keys of all connections. Beyond it the oldest watch is removed.
pub(crate) const TOTAL_KEYS_MAX: usize = 65_536;
/// A watch is removed this many milliseconds after its last `WATCH`, so that abandoned ones stop costing writes a look-up.
pub(crate) const AGE_MS_MAX: u64 = 60 * 60 * 1000;

const WATCH_BYTES: usize = 42;
const KEY_BYTES: usize = 8;
/// Longest encoding. Every watch has a key.
pub(crate) const ENCODED_BYTES_MAX: usize = TOTAL_KEYS_MAX * (WATCH_BYTES + KEY_BYTES);

/// A pseudo-key that is added to each watch on an existing key, and that `FLUSHALL` changes. As in Redis,
/// `FLUSHALL` does not break a watch on keys that do not exist.
const ANY_EXISTING: Place = Place { bucket: u32::MAX, mark: 0 };

/// Identifies a connection by its node, its front end, and its index in that front end.
type Owner = (u8, u8, u32);

#[derive(Clone, PartialEq, Eq, Debug)]
struct Watch {
    /// The incarnation of the connection's node.
    boot: u64,
    token: u64,
    /// The time of its last `WATCH`.
    since: Stamp,
    /// When the first of its keys expires; `u64::MAX` for never. An expired key can stay in the table for a while.
    deadline: Stamp,
    /// Keys by their keyed hashes. A collision costs one needless retry.
    keys: SortedSet<Place>,
}

/// All watches whose keys have not changed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Watches {
    by_owner: SortedMap<Owner, Watch>,
    /// Invariant: one element for each key of each watch.
    by_key: SortedSet<(Place, Owner)>,
    /// Invariant: one element for each watch.
    by_age: SortedSet<(Stamp, Owner)>,
    /// While the table has a savepoint: the previous state of each changed watch, oldest first.
    earlier: Option<Vec<(Owner, Option<Watch>)>>,
}

fn owner(origin: Origin, ticket: Ticket) -> Owner {
    (origin.node.0, origin.lane, ticket.connection)
}

impl Watches {
    pub fn is_empty(&self) -> bool {
        self.by_owner.is_empty()
    }

    /// Starts a watch, or extends the one with the token `previous`. Each key comes with its record's deadline, if it has a record.
    pub fn add(
        &mut self,
        origin: Origin,
        (ticket, previous): (Ticket, u64),
        now: Stamp,
        keys: &[(Place, Option<Stamp>)],
    ) -> Outcome {
        let (owner, boot, token) = (owner(origin, ticket), origin.boot, ticket.token);
        self.earlier.iter_mut().for_each(|earlier| earlier.push((owner, self.by_owner.get(&owner).cloned())));
        let is_extended = |watch: &Watch| previous != 0 && (watch.boot, watch.token) == (boot, previous);
        if !self.by_owner.get(&owner).is_some_and(is_extended) {
            self.remove(owner);
            if previous != 0 {
                // An earlier key has changed, or an earlier WATCH failed. EXEC must find nothing.
                return Ok(());
            }
        }
        let empty = Watch { boot, token, since: now, deadline: Stamp(u64::MAX), keys: SortedSet::new() };
        let watch = self.by_owner.entry(owner).or_insert(empty);
        self.by_age.remove(&(watch.since, owner));
        (watch.token, watch.since) = (token, now);
        self.by_age.insert((now, owner));
        for &(place, deadline) in keys {
            for key in std::iter::once(place).chain(deadline.map(|_| ANY_EXISTING)) {
                watch.keys.insert(key);
                self.by_key.insert((key, owner));
            }
            let deadline = deadline.filter(|deadline| *deadline != Stamp::ZERO);
            watch.deadline = deadline.map_or(watch.deadline, |deadline| deadline.min(watch.deadline));
        }
        let count = watch.keys.len() - usize::from(watch.keys.contains(&ANY_EXISTING));
        if !(1..=KEYS_MAX).contains(&count) {
            self.remove(owner);
            return Err(CommandError::WatchedKeys { limit: KEYS_MAX });
        }
        while TOTAL_KEYS_MAX < self.by_key.len()
            && let Some(&(_, oldest)) = self.by_age.iter().find(|(_, other)| *other != owner)
        {
            self.remove(oldest);
        }
        Ok(())
    }

    /// Ends the connection's watch, and returns whether it was still valid.
    pub fn redeem(&mut self, origin: Origin, ticket: Ticket, now: Stamp) -> bool {
        let holds = self.holds(origin, ticket, now);
        self.remove(owner(origin, ticket));
        holds
    }
    /// Whether the connection's watch is the one that the ticket names, and none of its keys has changed or expired.
    pub fn holds(&self, origin: Origin, ticket: Ticket, now: Stamp) -> bool {
        self.by_owner.get(&owner(origin, ticket)).is_some_and(|watch| {
            (watch.boot, watch.token) == (origin.boot, ticket.token) && now < watch.deadline
        })
    }

    /// Removes the watches on the key at `place`, which was written or deleted.
    #[inline(always)]
    pub fn changed(&mut self, place: Place) {
        if !self.is_empty() {
            self.remove_watches_of(place);
        }
    }
    #[inline(never)]
    fn remove_watches_of(&mut self, place: Place) {
        while let Some(&(key, owner)) = self.by_key.range((place, (0, 0, 0))..).next()
            && key == place
        {
            self.remove(owner);
        }
    }
    /// Removes the watches on existing keys, after all keys were deleted.
    pub fn flushed(&mut self) {
        self.changed(ANY_EXISTING);
    }
    /// Removes the watches that are too old.
    pub fn expire(&mut self, now: Stamp) {
        while let Some(&(since, owner)) = self.by_age.first()
            && since.0.saturating_add(AGE_MS_MAX) <= now.0
        {
            self.remove(owner);
        }
    }

    /// Records changes from now on, and returns the position that `undo` takes.
    #[inline]
    pub(super) fn record(&mut self) -> usize {
        self.earlier.get_or_insert_default().len()
    }
    #[inline]
    pub(super) fn stop_recording(&mut self) {
        self.earlier = None;
    }
    pub(super) fn undo(&mut self, position: usize) {
        let Some(mut earlier) = self.earlier.take() else { return };
        for (owner, watch) in earlier.drain(position..).rev() {
            self.remove(owner);
            watch.into_iter().for_each(|watch| self.insert(owner, watch));
        }
        self.earlier = Some(earlier);
    }

    fn insert(&mut self, owner: Owner, watch: Watch) {
        self.by_key.extend(watch.keys.iter().map(|key| (*key, owner)));
        self.by_age.insert((watch.since, owner));
        self.by_owner.insert(owner, watch);
    }

    fn remove(&mut self, owner: Owner) {
        let Some(watch) = self.by_owner.remove(&owner) else { return };
        self.by_age.remove(&(watch.since, owner));
        for key in &watch.keys {
            self.by_key.remove(&(*key, owner));
        }
        if let Some(earlier) = &mut self.earlier {
            earlier.push((owner, Some(watch)));
        }
    }

    /// Bytes of the encoding.
    pub fn encoded_len(&self) -> usize {
        self.by_owner.len() * WATCH_BYTES + self.by_key.len() * KEY_BYTES
    }
    /// Appends all watches. Equal watches give equal bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for (&(node, lane, connection), watch) in &self.by_owner {
            out.put_slice(&[node, lane]);
            out.put_u32_le(connection);
            for number in [watch.boot, watch.token, watch.since.0, watch.deadline.0] {
                out.put_u64_le(number);
            }
            out.put_u32_le(watch.keys.len() as u32);
            for key in &watch.keys {
                out.put_u32_le(key.bucket);
                out.put_u32_le(key.mark);
            }
        }
    }
    /// `None` for bytes that `encode` cannot have written.
    pub fn decode(mut bytes: &[u8]) -> Option<Watches> {
        let mut all = Watches::default();
        while !bytes.is_empty() {
            let (mut header, rest) = bytes.split_at_checked(WATCH_BYTES)?;
            let owner = (header.get_u8(), header.get_u8(), header.get_u32_le());
            let [boot, token, since, deadline] = [(); 4].map(|()| header.get_u64_le());
            let count = header.get_u32_le() as usize;
            let (mut keys, rest) = rest.split_at_checked(count.checked_mul(KEY_BYTES)?)?;
            bytes = rest;
            let keys: Vec<Place> =
                (0..count).map(|_| Place { bucket: keys.get_u32_le(), mark: keys.get_u32_le() }).collect();
            let rises = all.by_owner.last_key_value().is_none_or(|(last, _)| *last < owner);
            if !rises || keys.is_empty() || !keys.is_sorted_by(|a, b| a < b) {
                return None;
            }
            let (since, deadline) = (Stamp(since), Stamp(deadline));
            all.insert(owner, Watch { boot, token, since, deadline, keys: keys.into_iter().collect() });
        }
        (all.by_key.len() <= TOTAL_KEYS_MAX).then_some(all)
    }
}
