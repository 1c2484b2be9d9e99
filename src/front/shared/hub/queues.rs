//! [`Queues`]: the clients of all nodes that wait in a blocking pop, in the order of the log. It decides whose turn it is.
//!
//! Clients that compete for the same elements of a key share a *queue*. A client that begins to wait gets a
//! *ticket*, an increasing number, and with it a *place* in the queue of each of its keys. The queues learn
//! of waiting clients from *notices*, which stores emit as they apply the log.
//!
//! A change of the key *calls* (wakes) the client that has waited longest, and the queue is *active* until
//! the key is empty again. Meanwhile the pops of later clients are held back.
//!
//! All of this only delays commands: a wrong queue can cost time or fairness, but loses no element. An active
//! queue that makes no progress for `GRACE` is dropped, because its first client's node may be gone. This
//! node's clients then try again, and so form a new one.
//!
//! A node without a replica sees neither changes nor other nodes' clients. Its front ends fill *polled*
//! queues with their own clients, and ask the store about the others (`contention`).

use crate::batching::destination::Destination;
use quorate_core::base::{GroupId, Instant, SortedMap, SortedSet};
use quorate_resp::waiting::{ANY_KIND, LIST, Notice, SORTED_SET, Status};
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long an active queue may make no progress before it is dropped.
pub(crate) const GRACE: Duration = Duration::from_millis(500);
/// Beyond this many queue places of other nodes' clients, all of those are forgotten. Dead and faulty nodes
/// never release theirs.
const REMOTE_PLACES_MAX: usize = 1 << 17;
/// After this many clients were served one by one, each served client calls two more. So a long queue empties
/// in a logarithmic number of rounds.
const SERIAL_TURNS: usize = 3;

/// The hash of a key, and what its clients wait for: a list, a sorted set, or the entries for one consumer
/// group.
pub(crate) type QueueId = (u64, u64);
/// A shard, and a connection of that shard.
pub(crate) type Address = (u8, u32);

/// Whether a blocked client may try its pop now, which it may if it is `Called`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Turn {
    /// No element is known to be available.
    Idle,
    Called,
    /// Other clients go first. Check again by this time.
    Behind(Instant),
}

/// A waiting client of any node.
struct Waiter {
    group: Destination,
    /// Rises with each client that begins to wait.
    ticket: u64,
    queues: SortedSet<QueueId>,
    is_remote: bool,
}

/// A blocked connection of this node.
struct Local {
    address: Address,
    /// The status of its last attempt, if this node's replica has reported it.
    status: Option<Status>,
}

#[derive(Default)]
struct Queue {
    /// By ticket: the connection, and whether it may take several elements. Invariant: not empty.
    places: SortedMap<u64, (u64, bool)>,
    /// The places of this node's connections.
    local: SortedMap<u64, Address>,
    /// How many clients have been called. They hold the first places.
    called: usize,
    /// The clients with a ticket below this have been called.
    uncalled: u64,
    /// The clients served since the queue became active.
    streak: usize,
    /// How often the first client was called but another took the element.
    losses: u32,
    /// When an active queue is dropped. Progress clears it, and the next client that checks sets it again.
    deadline: Option<Instant>,
    /// The commands that are held back, each with its ticket. One is woken when no client with a lower ticket
    /// remains.
    held: SortedSet<(u64, Address)>,
    /// Whether this node has no replica that reports the key's changes.
    is_polled: bool,
    /// `Queues::changes` after the last change of its key.
    changed_at: u64,
}

impl Queue {
    fn first(&self) -> u64 {
        self.places.first_key_value().map_or(u64::MAX, |(ticket, _)| *ticket)
    }

    /// Calls clients until `count` have been called. Called clients race for the elements, so a first client
    /// that has lost such a race is called alone.
    fn call(&mut self, count: usize, woken: &mut Vec<Address>) {
        let more = if self.losses == 0 { count } else { 1 }.saturating_sub(self.called);
        for (ticket, _) in self.places.range(self.uncalled..).take(more) {
            (self.called, self.uncalled) = (self.called + 1, ticket + 1);
            woken.extend(self.local.get(ticket));
        }
        // Wake the next client too, so that it watches the deadline.
        if 0 < more {
            woken.extend(self.local.range(self.uncalled..).next().map(|(_, address)| *address));
        }
    }

    /// Makes the queue inactive, because the key has nothing for its clients.
    fn rest(&mut self, woken: &mut Vec<Address>) {
        self.losses = self.losses.saturating_add((0 < self.called && !self.is_polled).into());
        (self.called, self.uncalled, self.streak, self.deadline) = (0, 0, 0, None);
        woken.extend(std::mem::take(&mut self.held).into_iter().map(|(_, address)| address));
    }

    fn remove(&mut self, ticket: u64, woken: &mut Vec<Address>) {
        if ticket == self.first() {
            (self.losses, self.deadline) = (0, None);
        }
        self.places.remove(&ticket);
        self.local.remove(&ticket);
        if ticket < self.uncalled {
            (self.called, self.streak) = (self.called - 1, self.streak + 1);
            self.call(1 + self.streak.saturating_sub(SERIAL_TURNS), woken);
        } else if 0 < self.called {
            woken.extend(self.local.range(self.uncalled..).next().map(|(_, address)| *address));
        }
        while self.held.first().is_some_and(|(ticket, _)| *ticket <= self.first()) {
            woken.extend(self.held.pop_first().map(|(_, address)| address));
        }
    }
}

#[derive(Default)]
pub(crate) struct Queues {
    queues: SortedMap<QueueId, Queue>,
    /// This and `locals` are keyed by the hash that identifies a connection in the cluster.
    waiters: SortedMap<u64, Waiter>,
    locals: SortedMap<u64, Local>,
    remote_places: usize,
    next_ticket: u64,
    /// The number of changes of awaited keys so far.
    changes: u64,
    /// For the hub: the connections to wake.
    pub(super) woken: Vec<Address>,
    /// For the hub: the keys that have gained (true) or lost a queue.
    pub(super) changed: Vec<(u64, bool)>,
}

impl Queues {
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    // ---- the log ------------------------------------------------------------------------------------------------

    /// Records that the key may have gained an element for these kinds of queues.
    pub(super) fn change(&mut self, key: u64, kinds: RangeInclusive<u64>) {
        self.changes += 1;
        for (_, queue) in self.queues.range_mut((key, *kinds.start())..=(key, *kinds.end())) {
            queue.changed_at = self.changes;
            // Call only one client if the last called one or the next takes several elements, because it may
            // leave none for the other.
            let (last, next) = (
                queue.places.range(..queue.uncalled).next_back(),
                queue.places.range(queue.uncalled..).next(),
            );
            let takes_many = last.into_iter().chain(next).any(|(_, (_, takes_many))| *takes_many);
            queue.call(if takes_many { 1 } else { queue.called + 1 }, &mut self.woken);
        }
    }

    /// Records that the key is gone. The consumers of a stream get an error, and the others go on waiting.
    pub(super) fn delete(&mut self, key: u64) {
        self.changes += 1;
        for ((_, kind), queue) in self.queues.range_mut((key, 0)..=(key, u64::MAX)) {
            queue.changed_at = self.changes;
            match *kind {
                LIST | SORTED_SET => queue.rest(&mut self.woken),
                _ => queue.call(usize::MAX, &mut self.woken),
            }
        }
    }

    /// Handles a notice that this node's replica of `group` has emitted.
    pub(super) fn observe(&mut self, group: GroupId, notice: &Notice) {
        match self.locals.get_mut(&notice.connection) {
            // A notice without keys about a local connection was sent by this node itself, perhaps about the
            // connection's previous command.
            Some(_) if notice.keys.is_empty() => return,
            Some(local) => local.status = Some(notice.status),
            None => {}
        }
        self.apply(group, notice, false);
        if REMOTE_PLACES_MAX < self.remote_places {
            let remote = self.waiters.iter().filter(|(_, waiter)| waiter.is_remote);
            for connection in Vec::from_iter(remote.map(|(connection, _)| *connection)) {
                self.remove(connection);
            }
        }
    }

    /// Drops all queues, because events are missing.
    pub(super) fn reset(&mut self) {
        while let Some(id) = self.queues.keys().next().copied() {
            self.drop_queue(id);
        }
    }

    /// Applies a notice: deactivates the queues of the keys that it found empty, and adds or removes its
    /// client.
    pub fn apply(&mut self, group: impl Into<Destination>, notice: &Notice, is_polled: bool) {
        let group = group.into();
        for (key, _) in notice.keys.iter().filter(|(_, is_ready)| !is_ready) {
            if let Some(queue) = self.queues.get_mut(&(*key, notice.kind)) {
                queue.is_polled = is_polled;
                queue.rest(&mut self.woken);
            }
        }
        let old = self.waiters.get(&notice.connection).filter(|old| old.group == group);
        match notice.status {
            Status::Done if old.is_some() => self.remove(notice.connection),
            Status::Done | Status::WrongType => {}
            Status::Waits => {
                let ids: SortedSet<QueueId> =
                    notice.keys.iter().map(|(key, _)| (*key, notice.kind)).collect();
                if !ids.is_empty() && old.is_none_or(|old| old.queues != ids) {
                    self.remove(notice.connection);
                    self.add(group, notice, ids, is_polled);
                }
            }
        }
    }

    fn add(&mut self, group: Destination, notice: &Notice, ids: SortedSet<QueueId>, is_polled: bool) {
        let (ticket, local) = (self.next_ticket, self.locals.get(&notice.connection));
        self.next_ticket += 1;
        for id in &ids {
            let queue = self.queues.entry(*id).or_insert_with(|| {
                self.changed.push((id.0, true));
                Queue { is_polled, ..Queue::default() }
            });
            queue.places.insert(ticket, (notice.connection, notice.takes_many));
            queue.local.extend(local.map(|local| (ticket, local.address)));
        }
        self.remote_places += if local.is_none() { ids.len() } else { 0 };
        self.waiters
            .insert(notice.connection, Waiter { group, ticket, queues: ids, is_remote: local.is_none() });
    }

    fn remove(&mut self, connection: u64) {
        let Some(waiter) = self.waiters.remove(&connection) else { return };
        self.remote_places -= if waiter.is_remote { waiter.queues.len() } else { 0 };
        for id in waiter.queues {
            let queue = self.queues.get_mut(&id).expect("a queue lasts as long as its places");
            queue.remove(waiter.ticket, &mut self.woken);
            if queue.places.is_empty() {
                self.queues.remove(&id);
                self.changed.push((id.0, false));
            }
        }
    }

    fn drop_queue(&mut self, id: QueueId) {
        self.woken.extend(self.queues[&id].local.values());
        for connection in Vec::from_iter(self.queues[&id].places.values().map(|(connection, _)| *connection))
        {
            self.remove(connection);
        }
    }

    /// The deadline of an active queue. An overdue queue is dropped.
    fn deadline(&mut self, id: QueueId, now: Instant) -> Option<Instant> {
        let queue = self.queues.get_mut(&id).filter(|queue| 0 < queue.called)?;
        let deadline = *queue.deadline.get_or_insert(now.after(GRACE));
        if deadline <= now {
            self.drop_queue(id);
        }
        (now < deadline).then_some(deadline)
    }

    // ---- blocked connections ------------------------------------------------------------------------------------

    /// Registers a local connection. Call it before its blocking command is first submitted.
    pub fn begin(&mut self, connection: u64, address: Address) {
        self.remove(connection);
        self.locals.insert(connection, Local { address, status: None });
    }

    pub fn end(&mut self, connection: u64) {
        self.remove(connection);
        self.locals.remove(&connection);
    }

    /// Takes the status that the replica has reported for the attempt that was just answered.
    pub fn take_status(&mut self, connection: u64) -> Option<Status> {
        self.locals.get_mut(&connection)?.status.take()
    }

    /// Whether it is the connection's turn. A client that has lost its place is called, so that it takes a
    /// new one. `has_seen` says that a read has found an element.
    pub fn turn(&mut self, connection: u64, has_seen: bool, now: Instant) -> Turn {
        let Some(waiter) = self.waiters.get(&connection) else { return Turn::Called };
        let (ticket, ids) = (waiter.ticket, Vec::from_iter(waiter.queues.iter().copied()));
        if has_seen {
            self.poll(&ids);
        }
        if ids.iter().any(|id| ticket < self.queues[id].uncalled) {
            return Turn::Called;
        }
        let deadline = ids.iter().filter_map(|id| self.deadline(*id, now)).min();
        if self.waiters.contains_key(&connection) {
            deadline.map_or(Turn::Idle, Turn::Behind)
        } else {
            Turn::Called
        }
    }

    // ---- later commands -----------------------------------------------------------------------------------------

    /// The next ticket. All clients that wait now have a lower one.
    pub fn ticket(&self) -> u64 {
        self.next_ticket
    }

    /// The queues of this key and kind, or `ANY_KIND`, that have a client from before `ticket`.
    pub fn earlier(&self, (key, kind): QueueId, ticket: u64) -> impl Iterator<Item = QueueId> {
        let ids = (key, if kind == ANY_KIND { 0 } else { kind })..=(key, kind);
        self.queues.range(ids).filter(move |(_, queue)| queue.first() < ticket).map(|(id, _)| *id)
    }

    /// Calls the first client of each polled queue, so that it checks its keys.
    pub fn poll(&mut self, ids: &[QueueId]) {
        for id in ids {
            if let Some(queue) = self.queues.get_mut(id).filter(|queue| queue.is_polled) {
                queue.call(1, &mut self.woken);
            }
        }
    }

    /// Holds a command back behind the first active queue among `ids`, which come from `earlier`. Returns
    /// that queue and its deadline. The command is woken sooner if the earlier clients are done.
    pub fn hold(
        &mut self,
        ids: &[QueueId],
        ticket: u64,
        address: Address,
        now: Instant,
    ) -> Option<(QueueId, Instant)> {
        ids.iter().find_map(|id| {
            let deadline = self.deadline(*id, now)?;
            self.queues.get_mut(id)?.held.insert((ticket, address));
            Some((*id, deadline))
        })
    }

    pub fn is_polled(&self, id: QueueId) -> bool {
        self.queues.get(&id).is_some_and(|queue| queue.is_polled)
    }

    /// The number of changes of awaited keys so far.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Makes a queue inactive, because a read has found nothing for its clients, unless the key has changed
    /// since. `changes` is the value of `Queues::changes` before that read.
    pub fn cancel_turn(&mut self, id: QueueId, changes: u64) {
        if let Some(queue) = self.queues.get_mut(&id).filter(|queue| queue.changed_at <= changes) {
            queue.rest(&mut self.woken);
        }
    }

    /// How often a first client of these queues was overtaken.
    pub fn losses(&self, ids: &[QueueId]) -> u32 {
        ids.iter().filter_map(|id| Some(self.queues.get(id)?.losses)).max().unwrap_or(0)
    }
}
