//! [`Dispatcher`]: sends each batch of a front end to the shard of its group, or to the front end's coordinator.

use super::queued::Queued;
use super::{Request, Requester, RingSender, Submitter, WAITING_MAX, flush_all};
use crate::FrontEnds;
use crate::batching::contents::Outbound;
use crate::batching::destination::Destination;
use crate::coordinator::{Coordinator, Ticket};
use crate::outcome::{Finished, Kind, Outcome};
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{Instant, NodeId};
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Demand, Failure};
use quorate_runtime::io::agent::FULL_PAUSE;
use std::collections::VecDeque;
use std::time::Duration;

/// Under a rate limit, a front end takes commands from its clients at most once in this time.
const RATE_LIMIT_PAUSE: Duration = Duration::from_millis(10);

/// The half of the exchange that runs inside [`Take`](crate::Take).
pub struct Dispatcher {
    shard: u8,
    /// Batches for the shard that runs inside this front end.
    local: VecDeque<Request>,
    submitter: Option<Submitter>,
    /// `None` for a front end that is the only user of its replica. Its batches keep their numbers, and
    /// `selection` marks their groups.
    shared: Option<Shared>,
    selection: Selection,
    /// When to try a full ring again.
    retry_at: Option<Instant>,
    /// Whether the front end has sent a batch since the last call of `work`.
    has_sent: bool,
    /// Under a rate limit, the front end takes no commands until then.
    paused_until: Option<Instant>,
}

/// What a dispatcher needs to reach several groups and shards.
pub(super) struct Shared {
    front_end: u8,
    front_ends: FrontEnds,
    /// By shard; `None` for the one that runs inside this front end.
    senders: Vec<Option<RingSender<Request>>>,
    coordinator: Coordinator,
    /// Sends the collector the outcomes that no shard has produced.
    outcomes: Queued<Finished>,
    /// The groups' answers for the coordinator, from the collector.
    answers: Consumer<(Ticket, Outcome)>,
}

impl Dispatcher {
    /// The dispatcher of a front end that is not connected to an exchange.
    pub(crate) fn alone() -> Dispatcher {
        Dispatcher {
            shard: 0,
            local: VecDeque::new(),
            submitter: None,
            shared: None,
            selection: Selection::default(),
            retry_at: None,
            has_sent: false,
            paused_until: None,
        }
    }

    pub(super) fn new(shard: u8, shared: Shared, submitter: Option<Submitter>) -> Dispatcher {
        Dispatcher { shard, submitter, shared: Some(shared), ..Dispatcher::alone() }
    }

    pub(crate) fn shard(&self) -> u8 {
        self.shard
    }

    /// Tells the front end's coordinator which node it runs on. Returns false if there is no coordinator.
    pub(crate) fn identify(&self, node: NodeId, incarnation: u64) -> bool {
        self.shared.as_ref().inspect(|it| it.coordinator.identify(node, it.front_end, incarnation)).is_some()
    }

    /// How many more batches the front end should make now. `send` accepts any number. With one group and one front end, a busy replica
    /// holds the clients back. With several groups it must not, because the same connections may be using others.
    pub(crate) fn space(&self, replica: &mut Producer<Demand>) -> usize {
        match (&self.shared, &self.submitter) {
            _ if self.paused_until.is_some() => 0,
            (_, Some(submitter)) if submitter.is_blocked() => 0,
            (Some(_), submitter) if submitter.as_ref().is_none_or(Submitter::is_shared) => WAITING_MAX,
            _ => replica.space().saturating_sub(self.local.len()),
        }
    }

    /// Accepts a batch of its front end. It leaves in the next call of `work`.
    pub(crate) fn send(&mut self, Outbound { to, payload, contents }: Outbound) {
        let (kind, number) = match payload {
            Demand::Write { sequence, .. } => (Kind::Write, sequence),
            Demand::Read { id, .. } | Demand::ReadAs { id, .. } => (Kind::Read, id),
            Demand::Group(_) => unreachable!("front ends name the group beside each batch"),
        };
        self.has_sent = true;
        match (&mut self.shared, to, payload) {
            (Some(shared), Destination::Class(class, coordination), Demand::Write { body, .. }) => {
                shared.coordinator.submit((class, coordination), number, body.bytes().clone(), contents)
            }
            (shared, _, payload) => {
                let front_end = shared.as_ref().map_or(0, |shared| shared.front_end);
                let requester = Requester::FrontEnd { front_end, kind, number, contents, is_part: false };
                let request = Request { group: to.group(), payload, requester };
                match shared {
                    Some(shared) => shared.route(request, &mut self.local),
                    None => self.local.push_back(request),
                }
            }
        }
    }

    /// Moves batches to the shards and to the replica. Returns how much it did.
    pub(crate) fn work(&mut self, now: Instant, replica: &mut Producer<Demand>) -> usize {
        let Some(shared) = &mut self.shared else { return self.work_alone(replica) };
        let mut done = 0;
        while let Some((ticket, outcome)) = shared.answers.pop() {
            shared.coordinator.answer(ticket, outcome);
            done += 1;
        }
        if shared.coordinator.has_work(now) {
            done += shared.coordinate(now, &mut self.local);
        }
        let (sent, is_blocked) = flush_all(&mut shared.senders);
        done += sent + usize::from(shared.outcomes.flush());
        if let Some(submitter) = &mut self.submitter {
            done += submitter.work(now, &mut self.local, replica);
        }
        self.retry_at = is_blocked.then(|| now.after(FULL_PAUSE));
        // The end of a pause counts as work, so that the front end gets another turn.
        done += usize::from(self.paused_until.take_if(|until| *until <= now).is_some());
        if std::mem::take(&mut self.has_sent) && shared.front_ends.is_rate_limited() {
            self.paused_until.get_or_insert(now.after(RATE_LIMIT_PAUSE));
        }
        done
    }

    fn work_alone(&mut self, replica: &mut Producer<Demand>) -> usize {
        let waiting = self.local.len();
        while let Some(Request { group, payload, requester }) = self.local.pop_front() {
            if let Err(payload) = self.selection.push(replica, group, payload) {
                self.local.push_front(Request { group, payload, requester });
                break;
            }
        }
        waiting - self.local.len()
    }

    /// When `work` must run although nothing has arrived.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let of_coordinator = self.shared.as_ref().and_then(|shared| shared.coordinator.deadline());
        let of_submitter = self.submitter.as_ref().and_then(Submitter::deadline);
        [self.retry_at, self.paused_until, of_coordinator, of_submitter].into_iter().flatten().min()
    }
}

impl Shared {
    pub fn new(
        front_end: u8,
        front_ends: FrontEnds,
        senders: Vec<Option<RingSender<Request>>>,
        coordinator: Coordinator,
        (outcomes, answers): (Queued<Finished>, Consumer<(Ticket, Outcome)>),
    ) -> Shared {
        Shared { front_end, front_ends, senders, coordinator, outcomes, answers }
    }

    fn route(&mut self, request: Request, local: &mut VecDeque<Request>) {
        let refusal = Outcome::Failed(Failure::Overloaded);
        match (
            &mut self.senders[usize::from(self.front_ends.shard_map().of(request.group))],
            &request.requester,
        ) {
            (None, _) if local.len() < WAITING_MAX => local.push_back(request),
            (Some(sender), _) if sender.queue.waiting() < WAITING_MAX => sender.queue.push(request),
            (_, Requester::FrontEnd { kind, number, .. }) => self.outcomes.push((*kind, *number, refusal)),
            (_, Requester::Coordinator { ticket, .. }) => self.coordinator.answer(*ticket, refusal),
            (_, Requester::Call(_) | Requester::Gate(..)) => unreachable!("these begin at a shard"),
        }
    }

    /// Advances the transactions. Returns the number of their batches and outcomes.
    #[inline(never)]
    fn coordinate(&mut self, now: Instant, local: &mut VecDeque<Request>) -> usize {
        let (batches, outcomes) = self.coordinator.work(now);
        let count = batches.len() + outcomes.len();
        for (group, payload, ticket) in batches {
            let requester = Requester::Coordinator { front_end: self.front_end, ticket };
            self.route(Request { group, payload, requester }, local);
        }
        outcomes.into_iter().for_each(|(number, outcome)| self.outcomes.push((Kind::Write, number, outcome)));
        count
    }
}
