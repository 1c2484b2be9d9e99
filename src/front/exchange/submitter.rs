//! [`Submitter`]: takes the batches for one shard's groups from all front ends and callers, and submits them to the replica.

use super::gate::Gates;
use super::{Notice, Open, Request, Requester, RingSender};
use crate::outcome::{Kind, Outcome};
use crate::shared::caller::Call;
use crate::shared::routes::Routes;
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{Body, GroupId, Instant, Latest, SortedMap};
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Demand, Failure};
use quorate_runtime::io::agent::FULL_PAUSE;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

/// The number of batches that one turn takes from each source.
const TURN_INPUTS_MAX: usize = 4096;

/// Submits the batches for one shard to its replica.
pub struct Submitter {
    shard: u8,
    latest: Latest<Routes>,
    /// The version of `latest` that `routes` has.
    seen: u64,
    routes: Arc<Routes>,
    /// From the front ends on other threads.
    requests: Vec<Consumer<Request>>,
    calls: Receiver<Call>,
    notices: RingSender<Notice>,
    /// Tracks which group the replica's ring has selected, so that a group is named only when it changes.
    selection: Selection,
    /// The last write number and read number of each group that has been used, and whether its class has partitions.
    numbers: SortedMap<GroupId, ([u64; 2], bool)>,
    /// Whether any of those classes has partitions.
    has_partitions: bool,
    /// Holds the commands that wait for the locks of a transaction.
    gates: Gates,
    /// The source that is served next. The order is each ring, the front end that the submitter runs in, and
    /// then the calls.
    source: usize,
    /// When to try the matcher's full ring again.
    retry_at: Option<Instant>,
}

impl Submitter {
    pub(super) fn new(
        shard: u8,
        latest: Latest<Routes>,
        requests: Vec<Consumer<Request>>,
        calls: Receiver<Call>,
        notices: RingSender<Notice>,
        gates: Gates,
    ) -> Submitter {
        Submitter {
            shard,
            routes: latest.latest(),
            latest,
            seen: 0,
            requests,
            calls,
            notices,
            selection: Selection::default(),
            numbers: SortedMap::new(),
            has_partitions: false,
            gates,
            source: 0,
            retry_at: None,
        }
    }

    /// Whether the submitter serves several front ends or groups.
    pub(super) fn is_shared(&self) -> bool {
        !self.requests.is_empty() || 1 < self.routes.groups.len()
    }

    /// Whether notices wait for space in the matcher's ring.
    pub(super) fn is_blocked(&self) -> bool {
        0 < self.notices.queue.waiting()
    }

    /// Submits the waiting batches. `local` has those of the front end that the submitter runs in. Returns
    /// how much it did.
    pub(super) fn work(
        &mut self,
        now: Instant,
        local: &mut VecDeque<Request>,
        replica: &mut Producer<Demand>,
    ) -> usize {
        let mut done = usize::from(self.is_blocked() && self.notices.flush());
        self.follow_routes();
        if self.has_partitions {
            self.gates.work(now);
        }
        self.retry_at = None;
        done += self.serve(now, local, replica);
        while let Some((requester, outcome)) = self.gates.finished.pop() {
            self.tell(Notice::Finished(requester, outcome));
            done += 1;
        }
        if self.is_blocked() {
            self.retry_at = Some(now.after(FULL_PAUSE));
        }
        done
    }

    /// When `work` must run although nothing has arrived.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let of_gates = if self.has_partitions { self.gates.deadline() } else { None };
        self.retry_at.into_iter().chain(of_gates).min()
    }

    /// Sends a notice and wakes the matcher, because no answer will follow that would wake it.
    #[cold]
    fn tell(&mut self, notice: Notice) {
        self.notices.queue.push(notice);
        self.notices.flush();
    }

    fn refuse(&mut self, requester: Requester) {
        self.tell(Notice::Finished(requester, Outcome::Failed(Failure::NoGroup)));
    }

    /// Adopts a new catalog, and forgets the groups that it has dropped.
    fn follow_routes(&mut self) {
        let Some(routes) = self.latest.news(&mut self.seen) else { return };
        let dropped =
            Vec::from_iter(self.numbers.keys().copied().filter(|id| !routes.groups.contains_key(id)));
        for group in dropped {
            self.numbers.remove(&group);
            self.tell(Notice::Dropped(group));
        }
        self.routes = routes;
    }

    /// Submits one batch from each source in turn, until all are empty or a ring is full. Returns the number of batches.
    fn serve(
        &mut self,
        now: Instant,
        local: &mut VecDeque<Request>,
        replica: &mut Producer<Demand>,
    ) -> usize {
        let sources = self.requests.len() + 2;
        let mut count = 0;
        let mut empty = 0;
        while empty < sources && count < TURN_INPUTS_MAX * sources {
            // A batch may need a preceding message that selects its group, unless group 1 is the only group
            // there has ever been.
            let needed = if self.routes.router.catalog().next_group == GroupId(2) { 1 } else { 2 };
            if replica.space() < needed || !self.notices.queue.has_space() {
                self.retry_at = Some(now.after(FULL_PAUSE));
                break;
            }
            let source = self.source;
            self.source = if source + 1 < sources { source + 1 } else { 0 };
            let is_new = self.gates.ready.is_empty();
            let next = if is_new { self.take(source, now, local) } else { self.gates.ready.pop_front() };
            let Some(request) = next else {
                empty += 1;
                continue;
            };
            count += 1;
            empty = 0;
            let passed = if is_new { self.gates.pass(request, now) } else { Some(request) };
            if let Some(request) = passed {
                self.submit(request, now, replica);
            }
        }
        count
    }

    /// Hands one batch to the replica, or refuses it.
    #[inline]
    fn submit(&mut self, request: Request, now: Instant, replica: &mut Producer<Demand>) {
        // The sender may have seen a newer catalog since this turn began.
        if !self.routes.groups.contains_key(&request.group) {
            self.follow_routes();
        }
        // Refuse the batch if following new routes has used up the space in the rings, because a batch must
        // not overtake its notice.
        let group = request.group;
        if !self.selection.has_space(replica, group) || !self.notices.queue.has_space() {
            self.refuse(request.requester);
        } else if let Some(payload) = self.register(request, now) {
            assert!(self.selection.push(replica, group, payload).is_ok(), "the ring had space");
        }
    }

    /// The next batch of one source.
    fn take(&mut self, source: usize, now: Instant, local: &mut VecDeque<Request>) -> Option<Request> {
        match source.checked_sub(self.requests.len()) {
            None => self.requests[source].pop(),
            Some(0) => local.pop_front(),
            Some(_) => {
                let Call { to, batch, is_write, mode, callback } = self.calls.try_recv().ok()?;
                let payload = if is_write {
                    Demand::Write { sequence: 0, body: Body::new(batch), growth: 0, left: now }
                } else {
                    Demand::read(0, batch, mode)
                };
                Some(Request { group: to.group(), payload, requester: Requester::Call(callback) })
            }
        }
    }

    /// Gives a batch its group's next number and tells the matcher. Returns the batch for the replica, unless its group does not exist.
    fn register(&mut self, request: Request, now: Instant) -> Option<Demand> {
        let Request { group, mut payload, requester } = request;
        let is_here = self.routes.front_ends.shard_map().of(group) == self.shard;
        let view = if is_here { self.routes.groups.get(&group) } else { None };
        let Some(view) = view else {
            // A batch for a group that was unknown may also have come to the wrong shard.
            self.refuse(requester);
            return None;
        };
        // Only replies to log entries can be verified, so send reads through the log. A front end has already
        // done that itself.
        if view.verification.is_some() && !matches!(requester, Requester::FrontEnd { .. }) {
            payload = super::gate::logged(payload, now);
        }
        let (kind, number) = match &mut payload {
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
        let key = (group, kind, *number);
        let copy = (*is_partition && !super::gate::is_message(&payload)).then(|| Box::new(payload.clone()));
        let open = Open { requester, verification: view.verification.clone(), copy, made: None };
        self.notices.queue.push(Notice::Submitted(key, open));
        Some(payload)
    }
}
