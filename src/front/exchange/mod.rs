//! The exchange carries batches from the front end of any shard to the shard that hosts their group, and carries the answers back.
//!
//! ```text
//!  shard A                                      shard B
//!  sessions -> Dispatcher ----- requests -----> Dispatcher -> replica -> store
//!                                                   | notices     |        |
//!  order    <- Collector  <---- results ------- Collector <-------+--------+
//! ```
//!
//! A front end numbers its batches over all groups, but a replica needs consecutive numbers within each group. The [`Dispatcher`] of the
//! group's shard renumbers each batch and tells its [`Collector`] who sent it. The collector verifies the answer and returns it under the
//! original number. Every batch gets exactly one answer.
//!
//! The two halves of a shard run on one thread, inside `Take` and `Reply`. Each pair of shards has its own single-producer rings. Nothing
//! waits for a full ring: values queue in front of it, and collectors always empty their rings, so a cycle of shards cannot deadlock.

mod collector;
mod dispatcher;
mod gate;
mod queued;

use super::Verification;
use crate::coordinator::Coordinator;
use crate::outcome::{Key, Kind, Outcome};
use crate::shared::caller::{Callback, Caller};
use crate::shared::routes::Routes;
pub use collector::Collector;
pub(super) use collector::Unverified;
pub use dispatcher::Dispatcher;
use quorate_core::base::ring::{Consumer, ring};
use quorate_core::base::{GroupId, Latest};
use quorate_core::wire::hop::{Demand, Failure};
use quorate_runtime::io::driver::Doorbell;

use queued::Queued;
use std::sync::Arc;

/// The capacity of a ring between two shards. There are two for each ordered pair of shards, so they are smaller than a shard's own rings.
const CROSSING_MAX: usize = 256;

/// A batch in the numbering of the front end that made it.
type Request = (GroupId, Demand);

/// Who waits for the answer to a batch.
enum Requester {
    Front { shard: u8, kind: Kind, number: u64 },
    Call(Callback),
}

/// A batch without an answer.
struct Open {
    requester: Requester,
    verification: Option<Verification>,
    /// The batch, if its group can turn it away because of a lock.
    copy: Option<Box<Demand>>,
}

/// What a dispatcher tells the collector of its own shard.
enum Notice {
    /// The batch is going to the replica. The notice is in its ring first, so it arrives before any answer.
    Submitted(Key, Open),
    /// The coordinator has run the batch.
    Finished(Requester, Outcome),
    /// The batch did not reach a replica.
    Refused(Requester, Failure),
    /// The group has left the catalog.
    Dropped(GroupId),
}

/// One shard's connection to another.
struct Link<T> {
    outgoing: Queued<T>,
    incoming: Consumer<T>,
    doorbell: Arc<dyn Doorbell>,
}

impl<T> Link<T> {
    /// Moves queued values into the ring, and wakes the other shard if it got any since the last call. Returns whether it did.
    fn flush(&mut self) -> bool {
        let has_sent = self.outgoing.flush();
        if has_sent {
            self.doorbell.ring();
        }
        has_sent
    }
}

/// Connects the shards of a node, and returns the two halves of each. `doorbells[s]` wakes the thread that runs `Take` and `Reply` of shard
/// `s`; there is one for each shard. `capacity` is that of a shard's own rings.
pub fn connect(
    capacity: usize,
    routes: &Latest<Routes>,
    doorbells: &[Arc<dyn Doorbell>],
) -> (Vec<(Dispatcher, Collector)>, Caller) {
    let (halves, caller) = connect_without_stores(capacity, routes, doorbells);
    routes.latest().fronts.hub().connect(doorbells, Some(caller.clone()));
    (halves, caller)
}

/// The same for a native client, which gets no events.
#[doc(hidden)]
pub fn connect_without_stores(
    capacity: usize,
    routes: &Latest<Routes>,
    doorbells: &[Arc<dyn Doorbell>],
) -> (Vec<(Dispatcher, Collector)>, Caller) {
    assert_eq!(doorbells.len(), usize::from(routes.latest().shards), "one doorbell for each shard");
    let verifies = routes.latest().groups.values().any(|view| view.verification.is_some());
    let (caller, calls) = Caller::new(doorbells, routes.latest().fronts.shard_map().clone());
    let links = mesh(capacity, doorbells).into_iter().zip(mesh(capacity, doorbells));
    let halves = links.zip(calls).zip(0..).map(|(((requests, results), calls), shard)| {
        let (notify, notices) = ring(capacity);
        let coordinator =
            Coordinator::new(shard, routes.clone(), caller.clone(), doorbells[usize::from(shard)].clone());
        let gates = gate::Gates::new();
        let collector = Collector::new(shard, results, (notices, gates.sender.clone()), verifies);
        (
            Dispatcher::new(
                shard,
                routes.clone(),
                requests,
                Queued::new(notify),
                calls,
                (coordinator, gates),
            ),
            collector,
        )
    });
    (halves.collect(), caller)
}

/// For each shard, its links by the number of the other shard. A shard has no link to itself.
fn mesh<T>(capacity: usize, doorbells: &[Arc<dyn Doorbell>]) -> Vec<Vec<Option<Link<T>>>> {
    let (shards, capacity) = (doorbells.len(), capacity.min(CROSSING_MAX));
    let mut links: Vec<Vec<_>> = (0..shards).map(|_| (0..shards).map(|_| None).collect()).collect();
    for (a, b) in (0..shards).flat_map(|a| (0..a).map(move |b| (a, b))) {
        let ((to_b, from_a), (to_a, from_b)) = (ring(capacity), ring(capacity));
        let link = |to, incoming, other: usize| {
            Some(Link { outgoing: Queued::new(to), incoming, doorbell: doorbells[other].clone() })
        };
        (links[a][b], links[b][a]) = (link(to_b, from_b, b), link(to_a, from_a, a));
    }
    links
}

#[cfg(test)]
mod tests;
