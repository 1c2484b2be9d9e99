//! [`Collector`]: matches the answers of one shard's store and replica with the batches that were submitted, and returns each outcome.

use super::gate::{Returned, is_ordered};
use super::{Link, Notice, Open, Requester};
use crate::outcome::{Finished, Key, Kind, Outcome};
use crate::replies::plan::Plan;
use crate::shared::caller::Replies;
use crate::verify::{Verification, Verifier};
use quorate_core::base::ring::Consumer;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, SortedMap};
use quorate_core::wire::hop::{Answer, Demand, Failure};
use quorate_resp::coordination::LOCKED;
use quorate_runtime::io::agent::FULL_PAUSE;
use std::collections::VecDeque;
use std::sync::mpsc::Sender;
use std::time::Duration;

/// How long the batches of a dropped group still wait for their answers. The store discards the replies that it had not produced yet.
pub(super) const DROPPED_WAIT: Duration = Duration::from_secs(2);

/// The half of the exchange that runs inside [`Reply`](crate::Reply).
pub struct Collector {
    shard: u8,
    source: Source,
    /// By shard; `None` for this one. A queue in front of a ring holds only answers that the other front end has budgeted for.
    links: Vec<Option<Link<Finished>>>,
    /// The batches without an answer.
    open: SortedMap<Key, Open>,
    /// Only of groups that have a batch under verification.
    verifiers: SortedMap<GroupId, Verifier>,
    /// `None` until the node has a group that verifies replies.
    unverified: Option<Unverified>,
    /// The group that the store's ring and the replica's ring are at.
    selected: [GroupId; 2],
    /// Dropped groups, and when their open batches fail. The times rise.
    dropped: VecDeque<(Instant, GroupId)>,
    /// Outcomes for this shard's front end.
    finished: Vec<Finished>,
    /// When to try a full ring again.
    retry_at: Option<Instant>,
}

/// How a collector learns of batches.
enum Source {
    Dispatcher(Consumer<Notice>, Sender<(GroupId, Returned)>),
    /// The front end has its replica to itself, so its plans name the batches. `last` has the newest write and the newest read.
    Plans {
        last: [u64; 2],
        verification: Option<Verification>,
    },
}

/// The numbers of batches whose replies failed verification.
#[derive(Clone, Copy, Default)]
pub(crate) struct Unverified {
    /// Other replicas had other replies.
    pub contradicted: u64,
    /// Too few replicas confirmed the replies in time.
    pub unconfirmed: u64,
}

impl Collector {
    /// The collector of a front end that is not connected to an exchange.
    pub(crate) fn alone(verification: Option<Verification>) -> Collector {
        Collector {
            shard: 0,
            unverified: verification.as_ref().map(|_| Unverified::default()),
            source: Source::Plans { last: [0; 2], verification },
            links: vec![None],
            open: SortedMap::new(),
            verifiers: SortedMap::new(),
            selected: [GROUP_ONE; 2],
            dropped: VecDeque::new(),
            finished: Vec::new(),
            retry_at: None,
        }
    }

    pub(super) fn new(
        shard: u8,
        links: Vec<Option<Link<Finished>>>,
        (notices, returned): (Consumer<Notice>, Sender<(GroupId, Returned)>),
        verifies: bool,
    ) -> Collector {
        let (source, unverified) =
            (Source::Dispatcher(notices, returned), verifies.then(Unverified::default));
        Collector { shard, source, links, unverified, ..Collector::alone(None) }
    }

    /// The number of its shard.
    pub fn shard(&self) -> u8 {
        self.shard
    }

    pub(crate) fn unverified(&self) -> Option<Unverified> {
        self.unverified
    }

    /// Shows it a plan of this shard's front end.
    #[inline]
    pub(crate) fn planned(&mut self, plan: &Plan) {
        let Source::Plans { last, verification } = &mut self.source else { return };
        let (kind, batch) = match plan {
            Plan::Write(range) => (Kind::Write, range.batch),
            Plan::Read(range) => (Kind::Read, range.batch),
            Plan::Internal(internal) => (internal.kind, internal.range.batch),
            _ => return,
        };
        let last = &mut last[kind as usize];
        for number in *last + 1..=batch {
            let requester = Requester::Front { shard: 0, kind, number };
            self.open.insert(
                (GROUP_ONE, kind, number),
                Open { requester, verification: verification.clone(), copy: None },
            );
        }
        *last = batch.max(*last);
    }

    /// Takes the dispatcher's notices, and the outcomes from other shards. Returns their number. Call it before `answer`.
    pub(crate) fn begin_turn(&mut self, now: Instant) -> usize {
        let mut count = 0;
        while let Source::Dispatcher(notices, _) = &mut self.source
            && let Some(notice) = notices.pop()
        {
            match notice {
                Notice::Submitted(key, open) => _ = self.open.insert(key, open),
                Notice::Finished(requester, outcome) => self.deliver(requester, outcome),
                Notice::Refused(requester, why) => self.deliver(requester, Outcome::Failed(why)),
                Notice::Dropped(group) => self.dropped.push_back((now.after(DROPPED_WAIT), group)),
            }
            count += 1;
        }
        for link in self.links.iter_mut().flatten() {
            let arrived = link.incoming.len();
            self.finished.extend((0..arrived).map_while(|_| link.incoming.pop()));
            count += arrived;
        }
        count
    }

    /// Takes an answer from the store's ring (0) or the replica's (1). It ignores answers to batches that already have one.
    pub(crate) fn answer(&mut self, now: Instant, ring: usize, answer: Answer) {
        let group = self.selected[ring];
        let (write, read) = (|number| (group, Kind::Write, number), |number| (group, Kind::Read, number));
        match answer {
            Answer::Group(group) if matches!(self.source, Source::Dispatcher(..)) => {
                self.selected[ring] = group
            }
            Answer::Group(_) => {}
            Answer::Write { sequence, replies, ends, voices, .. } => {
                let outcome = match self.verifier(write(sequence)) {
                    Some(verifier) => verifier.replied(now, sequence, (replies, ends), voices),
                    None => Some(Outcome::Replies(replies, ends)),
                };
                outcome.into_iter().for_each(|outcome| self.finish(write(sequence), outcome));
            }
            Answer::Vouched { sequence, from, epoch, digest } => {
                let verifier = self.verifier(write(sequence));
                let outcome = verifier.and_then(|verifier| verifier.vouched(sequence, from, (epoch, digest)));
                outcome.into_iter().for_each(|outcome| self.finish(write(sequence), outcome));
            }
            Answer::Read { id, replies, ends } => self.finish(read(id), Outcome::Replies(replies, ends)),
            Answer::WriteFailed { sequence, why } => self.finish(write(sequence), Outcome::Failed(why)),
            Answer::ReadFailed { id, why } => self.finish(read(id), Outcome::Failed(why)),
            Answer::Superseded { sequence } => self.fail_up_to(write(sequence), Failure::Indeterminate),
        }
    }

    /// Fails the batches that have waited too long, and sends outcomes to other shards. Returns how much it did.
    pub(crate) fn end_turn(&mut self, now: Instant) -> usize {
        let mut count = self.expire_unconfirmed(now);
        while let Some(&(at, group)) = self.dropped.front()
            && at <= now
        {
            self.dropped.pop_front();
            self.fail_up_to((group, Kind::Write, u64::MAX), Failure::Indeterminate);
            self.fail_up_to((group, Kind::Read, u64::MAX), Failure::NoGroup);
            count += 1;
        }
        self.retry_at = None;
        for link in self.links.iter_mut().flatten() {
            count += usize::from(link.flush());
            if 0 < link.outgoing.waiting() {
                self.retry_at = Some(now.after(FULL_PAUSE));
            }
        }
        count
    }

    /// The outcomes of this shard's front end's batches, since the last call.
    pub(crate) fn finished(&mut self) -> impl Iterator<Item = Finished> {
        self.finished.drain(..)
    }

    /// When `end_turn` must run although nothing has arrived.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let unconfirmed = self.verifiers.values().filter_map(Verifier::deadline);
        unconfirmed.chain(self.dropped.front().map(|(at, _)| *at)).chain(self.retry_at).min()
    }

    /// The verifier of a batch's group, if the batch is open and needs verification.
    fn verifier(&mut self, key: Key) -> Option<&mut Verifier> {
        let verification = self.open.get(&key)?.verification.as_ref()?;
        self.unverified.get_or_insert_default();
        Some(self.verifiers.entry(key.0).or_insert_with(|| Verifier::new(verification.clone())))
    }

    fn expire_unconfirmed(&mut self, now: Instant) -> usize {
        let mut expired = Vec::new();
        for (group, verifier) in &mut self.verifiers {
            if verifier.deadline().is_some_and(|at| at <= now) {
                let late = std::iter::from_fn(|| verifier.expire(now));
                expired.extend(late.map(|(number, outcome)| ((*group, Kind::Write, number), outcome)));
            }
        }
        let count = expired.len();
        expired.into_iter().for_each(|(key, outcome)| self.finish(key, outcome));
        count
    }

    /// Fails the open batches of one group and kind, up to and including `last`.
    fn fail_up_to(&mut self, last: Key, why: Failure) {
        while let Some((&key, _)) = self.open.range((last.0, last.1, 0)..=last).next() {
            self.finish(key, Outcome::Failed(why));
        }
    }

    fn finish(&mut self, key: Key, outcome: Outcome) {
        let Some(Open { requester, copy, .. }) = self.open.remove(&key) else { return };
        if let (group, Kind::Write, number) = key
            && let Some(verifier) = self.verifiers.get_mut(&group)
        {
            verifier.forget(number);
            let totals = self.unverified.get_or_insert_default();
            totals.contradicted += std::mem::take(&mut verifier.contradicted);
            totals.unconfirmed += std::mem::take(&mut verifier.unconfirmed);
            if verifier.is_empty() {
                self.verifiers.remove(&group);
            }
        }
        match (copy, &outcome) {
            (Some(demand), Outcome::Replies(replies, _)) if replies.starts_with(LOCKED) => {
                self.give_back(key, *demand, requester)
            }
            _ => self.deliver(requester, outcome),
        }
    }

    /// Returns a batch that has met a lock to the dispatcher. Later reads may have run before it, so they run again too.
    #[cold]
    fn give_back(&mut self, key @ (group, kind, _): Key, demand: Demand, requester: Requester) {
        let Source::Dispatcher(_, returned) = &self.source else { return };
        _ = returned.send((group, Returned::Batch(demand, requester)));
        let follows = |open: &Open| {
            kind == Kind::Read && open.copy.as_ref().is_some_and(|read| is_ordered(read, &open.requester))
        };
        let later: Vec<Key> = self
            .open
            .range(key..=(group, kind, u64::MAX))
            .filter(|(_, open)| follows(open))
            .map(|(key, _)| *key)
            .collect();
        for key in later {
            if let Some(Open { requester, copy: Some(read), .. }) = self.open.remove(&key) {
                _ = returned.send((group, Returned::Batch(*read, requester)));
            }
        }
    }

    fn deliver(&mut self, requester: Requester, outcome: Outcome) {
        match (requester, outcome) {
            (Requester::Front { shard, kind, number }, outcome) => {
                match &mut self.links[usize::from(shard)] {
                    Some(link) => link.outgoing.push((kind, number, outcome)),
                    None => self.finished.push((kind, number, outcome)),
                }
            }
            (Requester::Call(callback), Outcome::Replies(bytes, ends)) => {
                callback(Ok(Replies { bytes, ends }))
            }
            (Requester::Call(callback), Outcome::Failed(why)) => callback(Err(why)),
        }
    }

    /// Whether it holds nothing for any group.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty() && self.verifiers.is_empty() && self.dropped.is_empty()
    }
}
