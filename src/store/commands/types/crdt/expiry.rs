//! Expires the keys of an eventually consistent group, from feature level 4 on. A replica cannot know by
//! itself that a key has expired: it may have missed a renewal of the deadline, or have a wrong clock.
//!
//! - At its deadline a key is *hidden*: it loses its record, which is the value that clients see, and keeps
//!   its CRDT items, which replicas merge (see `item`). A renewal or a corrected clock shows it again.
//! - Its items are deleted once the protocol core knows that no replica can renew it.
//! - A client that adds to a hidden key must get a new, empty one at once. The tombstones of the old items
//!   keep their values (`Content::Expired`), and a replica that knows that the key had not expired writes
//!   them back.

use super::commands::WEAKEST;
use super::item::{Content, Item, Kind, Name, Version};
use super::{Replica, items, view};
use crate::commands::state::State;
use crate::commands::state::crdt::HiddenKeys;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Stamp, level};
use quorate_core::wire::crdt::{Dot, VersionVector};
use std::sync::Arc;

/// One entry deletes hidden keys until it has made this many tombstones.
const RECLAIMED_MAX: u64 = 2048;
/// If a key has expired on another replica but has more than this time left here, the other replica's clock
/// counts as wrong.
const CLOCK_ERROR_MS: u64 = 60_000;

/// Whether an expired key is only hidden on this replica, instead of being deleted on all.
pub(super) fn is_local(state: &State) -> bool {
    level::V4 <= state.level && !canary::on(Canary::ExpiryReplicated)
}

impl HiddenKeys {
    pub fn contains(&self, key: &[u8]) -> bool {
        self.by_key.contains_key(key)
    }
    pub fn first(&self) -> Option<(Stamp, Dot)> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }
    /// Call it after the key's record or deadline has changed.
    pub fn update(&mut self, state: &State, key: &[u8]) {
        if let Some((key, deadline)) = self.by_key.remove_entry(key) {
            self.by_deadline.remove(&(deadline, key));
        }
        if state.table.find(state.table.place(key), key).is_none()
            && let Some(deadline) = view::deadline_and_dot(state, key)
        {
            let key: Arc<[u8]> = key.into();
            self.by_key.insert(key.clone(), deadline);
            self.by_deadline.insert((deadline, key));
        }
    }
}

impl Replica {
    /// Shows the hidden keys that have not expired, after the clock has gone back to `state.now`.
    pub(super) fn show_unexpired(&mut self, state: &mut State) {
        let later =
            self.hidden.by_deadline.iter().rev().take_while(|((deadline, _), _)| state.now < *deadline);
        for key in later.map(|(_, key)| key.clone()).collect::<Vec<_>>() {
            view::rebuild(self, state, &key);
            self.hidden.update(state, &key);
        }
    }

    /// Deletes hidden keys on all replicas, in the order of their deadlines. A key's deadline must be at most
    /// `horizon`, and set by a write in `stable`.
    pub(super) fn reclaim(&mut self, state: &mut State, horizon: Stamp, stable: &VersionVector) {
        let end = self.next_dot().counter + RECLAIMED_MAX;
        while self.next_dot().counter < end
            && let Some(((deadline, dot), key)) = self.hidden.by_deadline.first().cloned()
            && deadline <= horizon
            && stable.contains(dot)
        {
            self.expire(state, &key);
            self.hidden.update(state, &key);
        }
    }

    /// Empties a hidden key, because a client creates it again.
    pub(super) fn clear_hidden(&mut self, state: &mut State, key: &[u8]) {
        let deadline = items::get(state, Name::of(key, Kind::Deadline));
        let set_at = deadline.values().first().map_or(WEAKEST, |version| version.time);
        let live = items::of_key(state, key, Kind::String).filter(|(_, item)| !item.is_deleted());
        let live: Vec<_> = live.map(|(name, item)| (name.kind, name.element.to_vec(), item)).collect();
        for (kind, element, old) in &live {
            let expired = old.visible().map(|value| Content::Expired { set_at, value: value.into_owned() });
            let name = Name { key, kind: *kind, element };
            self.write(state, (name, old), (expired.unwrap_or(Content::Deleted), WEAKEST), |_| false);
        }
    }

    /// Adds an item to `wrongly_expired` if `version` is another replica's expiry of it, although the key has
    /// not expired here. Call it before `version` is merged into `old`. A key's deadline is merged after its
    /// other items.
    pub(super) fn check_expiry(&mut self, state: &State, name: Name<'_>, old: &Item, version: &Version) {
        let Content::Expired { set_at, .. } = version.content else { return };
        let is_known = |version: &Version| self.vector.contains(version.dot);
        // If this replica has seen the key expire, its deadline belongs to the key that was created afterwards.
        let has_expired_here = old.0.iter().any(|other| other.is_expired() && is_known(other));
        if is_known(version) || old.is_deleted() || has_expired_here || self.is_admitted == Some(false) {
            return;
        }
        let deadlines = items::get(state, Name::of(name.key, Kind::Deadline));
        let margin = match deadlines.0.iter().filter(|one| is_known(one)).map(|one| one.time).max() {
            Some(renewed_at) if set_at < renewed_at => 0,
            Some(same) if same == set_at => CLOCK_ERROR_MS,
            _ => return,
        };
        let deadline = view::deadline(state, name.key);
        if deadline == Stamp::ZERO || state.now.0.saturating_add(margin) < deadline.0 {
            self.wrongly_expired.push((name.encode().to_vec(), version.dot));
        }
    }

    /// Writes back the values that `check_expiry` has noted. Call it once the vector includes the merged
    /// writes. Several replicas may restore the same item. A restored value loses against every other write
    /// and deletion, and increments add to it.
    pub(super) fn restore_wrongly_expired(&mut self, state: &mut State) {
        for (name, dot) in std::mem::take(&mut self.wrongly_expired) {
            let Some(name) = Name::decode(&name) else { continue };
            let old = items::get(state, name);
            let tombstone = old.0.iter().find(|version| version.dot == dot);
            if let Some(Version { content: Content::Expired { value, .. }, .. }) = tombstone
                && old.0.iter().all(|version| version.is_expired() || version.count().is_some())
            {
                let content = Content::Value(value.clone());
                let version = Version { dot: self.next_dot(), time: WEAKEST, resets: Vec::new(), content };
                let new = self.write_version(state, (name, &old), version, |_| true);
                view::update(self, state, name, &old, &new);
            }
        }
    }
}
