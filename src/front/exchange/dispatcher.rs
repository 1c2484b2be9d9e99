//! [`Dispatcher`]: sends each batch to the shard of its group, and submits the batches of its own shard's groups to the replica.

use super::gate::Gates;
use super::queued::Queued;
use super::{Link, Notice, Open, Request, Requester};
use crate::coordinator::Coordinator;
use crate::outcome::Kind;
use crate::shared::caller::Call;
use crate::shared::routes::Routes;
use crate::shared::transactions::Lane;
use quorate_core::base::ring::Producer;
use quorate_core::base::{Body, GroupId, Instant, Latest, NodeId, SortedMap};
use quorate_core::catalog::GROUPS_MAX;
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Demand, Failure};
use quorate_runtime::io::agent::FULL_PAUSE;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// Under a rate limit, a front end takes commands from its clients at most once in this time.
const RATE_LIMIT_PAUSE: Duration = Duration::from_millis(10);
/// The number of batches that may wait for one shard. One command can make a batch for every group. Further batches fail with
/// `Overloaded`, so that a stalled shard does not stop the front ends.
pub(super) const WAITING_MAX: usize = GROUPS_MAX as usize;
/// The number of batches that one turn takes from each source.
const BURST_MAX: usize = 4096;

/// The half of the exchange that runs inside [`Take`](crate::Take).
pub struct Dispatcher {
    shard: u8,
    /// Batches of this shard's front end for this shard's groups.
    local: VecDeque<Request>,
    selection: Selection,
    /// `None` for a front end that has its replica to itself. Its batches keep their numbers.
    shared: Option<Shared>,
    /// When to try a full ring again.
    retry_at: Option<Instant>,
    /// Whether the front end has sent a batch since the last call of `work`.
    has_sent: bool,
    /// Under a rate limit, the front end takes no commands until then.
    paused_until: Option<Instant>,
}

/// What a dispatcher needs to serve several groups, shards and callers.
struct Shared {
    latest: Latest<Routes>,
    seen: u64,
    routes: Arc<Routes>,
    /// By shard; `None` for this one.
    links: Vec<Option<Link<Request>>>,
    notices: Queued<Notice>,
    calls: Receiver<Call>,
    /// The last write number and read number of each group that has been used, and whether its class has partitions.
    numbers: SortedMap<GroupId, ([u64; 2], bool)>,
    /// Whether any has.
    has_partitions: bool,
    coordinator: Coordinator<Requester>,
    gates: Gates,
    /// The source that is served next: a shard, or the calls after the last shard.
    source: usize,
}

impl Dispatcher {
    /// The dispatcher of a front end that is not connected to an exchange.
    pub(crate) fn alone() -> Dispatcher {
        let (local, selection) = (VecDeque::new(), Selection::default());
        Dispatcher {
            shard: 0,
            local,
            selection,
            shared: None,
            retry_at: None,
            has_sent: false,
            paused_until: None,
        }
    }

    pub(super) fn new(
        shard: u8,
        latest: Latest<Routes>,
        links: Vec<Option<Link<Request>>>,
        notices: Queued<Notice>,
        calls: Receiver<Call>,
        (coordinator, gates): (Coordinator<Requester>, Gates),
    ) -> Dispatcher {
        let (routes, numbers) = (latest.latest(), SortedMap::new());
        let shared = Shared {
            latest,
            seen: 0,
            routes,
            links,
            notices,
            calls,
            numbers,
            has_partitions: false,
            coordinator,
            gates,
            source: 0,
        };
        Dispatcher { shard, shared: Some(shared), ..Dispatcher::alone() }
    }

    /// The number of its shard.
    pub fn shard(&self) -> u8 {
        self.shard
    }

    /// Tells its coordinator which node it runs on. Returns false if it has none.
    pub(crate) fn identify(&self, node: NodeId, generation: u64) -> bool {
        self.shared
            .as_ref()
            .inspect(|shared| shared.coordinator.identify(node, self.shard, generation))
            .is_some()
    }

    /// How many more batches the front end should make now. `send` accepts any number. With one group, a busy replica holds the clients
    /// back. With several it must not, because the same connections may be using other groups.
    pub(crate) fn space(&self, replica: &mut Producer<Demand>) -> usize {
        match &self.shared {
            _ if self.paused_until.is_some() => 0,
            Some(shared) if 0 < shared.notices.waiting() => 0,
            Some(shared) if 1 < shared.links.len() || 1 < shared.routes.groups.len() => WAITING_MAX,
            _ => replica.room().saturating_sub(self.local.len()),
        }
    }

    /// Accepts a batch of this shard's front end. It leaves in the next call of `work`.
    pub(crate) fn send(&mut self, group: GroupId, demand: Demand) {
        let Some(Shared { links, notices, routes, .. }) = &mut self.shared else {
            return self.local.push_back((group, demand));
        };
        self.has_sent = true;
        let shard = if Lane::of(group).is_some() { self.shard } else { routes.fronts.shard_map().of(group) };
        match &mut links[usize::from(shard)] {
            None if self.local.len() < WAITING_MAX => self.local.push_back((group, demand)),
            Some(link) if link.outgoing.waiting() < WAITING_MAX => link.outgoing.push((group, demand)),
            _ => notices.push(Notice::Refused(front(self.shard, &demand), Failure::Overloaded)),
        }
    }

    /// Moves batches to other shards and to the replica. Returns how much it did.
    pub(crate) fn work(&mut self, now: Instant, replica: &mut Producer<Demand>) -> usize {
        let Dispatcher { local, selection, shared, .. } = self;
        let Some(shared) = shared else {
            let waiting = local.len();
            while let Some((group, demand)) = local.pop_front() {
                if let Err(demand) = selection.push(replica, group, demand) {
                    local.push_front((group, demand));
                    break;
                }
            }
            return waiting - local.len();
        };
        let mut done = usize::from(shared.notices.flush());
        let mut is_blocked = false;
        for link in shared.links.iter_mut().flatten() {
            done += usize::from(link.flush());
            is_blocked |= 0 < link.outgoing.waiting();
        }
        shared.follow_routes();
        if shared.has_partitions {
            done += shared.follow_gates(now);
        }
        done += shared.serve(now, local, selection, replica);
        if shared.coordinator.has_work(now) {
            for (requester, outcome) in shared.coordinator.work(now) {
                shared.notices.push(Notice::Finished(requester, outcome));
                done += 1;
            }
            done += shared.serve(now, local, selection, replica);
        }
        // The replica and the collector wake this thread when they make space, but other shards do not.
        self.retry_at = is_blocked.then(|| now.after(FULL_PAUSE));
        // The end of a pause counts as work, so that the front end gets another turn.
        done += usize::from(self.paused_until.take_if(|until| *until <= now).is_some());
        if std::mem::take(&mut self.has_sent) && shared.routes.fronts.is_rate_limited() {
            self.paused_until.get_or_insert(now.after(RATE_LIMIT_PAUSE));
        }
        done
    }

    /// When `work` must run although nothing has arrived.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let own = self.retry_at.into_iter().chain(self.paused_until).min();
        match &self.shared {
            Some(shared) if shared.has_partitions || shared.coordinator.deadline().is_some() => {
                [own, shared.coordinator.deadline(), shared.gates.deadline()].into_iter().flatten().min()
            }
            _ => own,
        }
    }
}

impl Shared {
    /// Adopts a new catalog, and forgets the groups that it has dropped.
    fn follow_routes(&mut self) {
        let Some(routes) = self.latest.news(&mut self.seen) else { return };
        self.numbers.retain(|group, _| {
            let exists = routes.groups.contains_key(group);
            if !exists {
                self.notices.push(Notice::Dropped(*group));
            }
            exists
        });
        self.routes = routes;
    }

    /// Returns the number of batches that have failed.
    #[inline(never)]
    fn follow_gates(&mut self, now: Instant) -> usize {
        self.gates.work(now);
        let count = self.gates.failed.len();
        self.gates
            .failed
            .drain(..)
            .for_each(|(requester, why)| self.notices.push(Notice::Refused(requester, why)));
        count
    }

    /// Returns a new batch if it goes to the replica now.
    #[inline]
    fn divert(
        &mut self,
        group: GroupId,
        demand: Demand,
        requester: Requester,
    ) -> Option<(Demand, Requester)> {
        match demand {
            Demand::Write { body, .. } if Lane::of(group).is_some() => {
                self.coordinator.submit(group, body.bytes().clone(), requester)
            }
            _ => return self.gates.pass(group, demand, requester),
        }
        None
    }

    /// Submits one batch from each source in turn, until all are empty or a ring is full. Returns the number of batches.
    fn serve(
        &mut self,
        now: Instant,
        local: &mut VecDeque<Request>,
        selection: &mut Selection,
        replica: &mut Producer<Demand>,
    ) -> usize {
        let sources = self.links.len() + 1;
        let (mut count, mut empty) = (0, 0);
        while empty < sources && count < BURST_MAX * sources {
            // A batch may need a selector too, unless group 1 is the only group there has ever been.
            let needed = if self.routes.router.catalog().next_group == GroupId(2) { 1 } else { 2 };
            if replica.room() < needed || !self.notices.has_space() {
                break;
            }
            let source = self.source;
            self.source = (source + 1) % sources;
            let is_new = self.gates.ready.is_empty();
            let Some((group, demand, requester)) =
                (if is_new { self.take(source, now, local) } else { self.gates.ready.pop_front() })
            else {
                empty += 1;
                continue;
            };
            (count, empty) = (count + 1, 0);
            let Some((demand, requester)) =
                (if is_new { self.divert(group, demand, requester) } else { Some((demand, requester)) })
            else {
                continue;
            };
            self.follow_routes_for(group);
            // New routes can use up the space that was there, and a batch must not overtake its notice.
            if !selection.has_space(replica, group) || !self.notices.has_space() {
                self.notices.push(Notice::Refused(requester, Failure::NoGroup));
            } else if let Some(demand) = self.register(group, demand, requester) {
                assert!(selection.push(replica, group, demand).is_ok(), "the ring had space");
            }
        }
        count
    }

    /// The next batch of one source.
    fn take(
        &mut self,
        source: usize,
        now: Instant,
        local: &mut VecDeque<Request>,
    ) -> Option<(GroupId, Demand, Requester)> {
        let (group, demand) = match self.links.get_mut(source) {
            Some(Some(link)) => link.incoming.pop()?,
            Some(None) => local.pop_front()?,
            None => return self.take_call(now),
        };
        let requester = front(source as u8, &demand);
        Some((group, demand, requester))
    }

    fn take_call(&mut self, now: Instant) -> Option<(GroupId, Demand, Requester)> {
        let Call { group, batch, is_write, mode, callback } = self.calls.try_recv().ok()?;
        self.follow_routes_for(group);
        let verifies = self.routes.groups.get(&group).is_some_and(|view| view.verification.is_some());
        let demand = match is_write || verifies {
            true => Demand::Write { sequence: 0, body: Body::new(batch), growth: 0, left: now },
            false => Demand::read(0, batch, mode),
        };
        Some((group, demand, Requester::Call(callback)))
    }

    /// Looks for a newer catalog if `group` is unknown: the sender may have seen one since this turn began.
    fn follow_routes_for(&mut self, group: GroupId) {
        if !self.routes.groups.contains_key(&group) {
            self.follow_routes();
        }
    }

    /// Gives a batch its group's next number and tells the collector. Returns the batch for the replica, unless its group does not exist.
    fn register(&mut self, group: GroupId, mut demand: Demand, requester: Requester) -> Option<Demand> {
        let Some(view) = self
            .routes
            .groups
            .get(&group)
            .filter(|_| self.links[usize::from(self.routes.fronts.shard_map().of(group))].is_none())
        else {
            // A batch for a group that was unknown may also have come to the wrong shard.
            self.notices.push(Notice::Refused(requester, Failure::NoGroup));
            return None;
        };
        let (kind, number) = match &mut demand {
            Demand::Write { sequence, .. } => (Kind::Write, sequence),
            Demand::Read { id, .. } | Demand::ReadAs { id, .. } => (Kind::Read, id),
            Demand::Group(_) => unreachable!("front ends name the group beside each batch"),
        };
        let is_partition =
            || self.routes.router.catalog().whole_of(group.0).is_some_and(|class| 1 < class.partitions);
        let (numbers, is_partition) = self.numbers.entry(group).or_insert_with(|| ([0; 2], is_partition()));
        numbers[kind as usize] += 1;
        *number = numbers[kind as usize];
        self.has_partitions |= *is_partition;
        let (key, copy) = ((group, kind, *number), is_partition.then(|| Box::new(demand.clone())));
        self.notices
            .push(Notice::Submitted(key, Open { requester, verification: view.verification.clone(), copy }));
        Some(demand)
    }
}

/// The front end of `shard`, waiting for this batch.
fn front(shard: u8, demand: &Demand) -> Requester {
    match *demand {
        Demand::Write { sequence, .. } => Requester::Front { shard, kind: Kind::Write, number: sequence },
        Demand::Read { id, .. } | Demand::ReadAs { id, .. } => {
            Requester::Front { shard, kind: Kind::Read, number: id }
        }
        Demand::Group(_) => unreachable!("front ends name the group beside each batch"),
    }
}
