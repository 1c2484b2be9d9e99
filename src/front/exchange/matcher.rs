//! [`Matcher`]: matches the answers of one shard's store and replica with the batches that were submitted, and returns each outcome.
//!
//! A batch that has met a transaction's lock goes back to its group's *gate*, which submits it again later.

use super::gate::{Question, Returned, Returns, is_ordered};
use super::{Notice, Open, Request, Requester, Response, RingSender, flush_all};
use crate::outcome::{Key, Kind, Outcome};
use crate::replies::plan::Plan;
use crate::verify::{Verification, Verifier};
use quorate_core::base::ring::Consumer;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, SortedMap};
use quorate_core::wire::hop::{Answer, Failure};
use quorate_resp::coordination::LOCKED;
use quorate_runtime::io::agent::FULL_PAUSE;
use quorate_runtime::meter::{Metered, Report};
use std::collections::VecDeque;
use std::time::Duration;

/// How long the batches of a dropped group still wait for their answers. The store discards the replies that it had not produced yet.
pub(super) const DROPPED_WAIT: Duration = Duration::from_secs(2);

/// Routes one shard's answers back to their requesters.
pub struct Matcher {
    shard: u8,
    source: Source,
    /// By front end; `None` for the one that the matcher runs in. The overflow queue of a ring holds only
    /// answers that the front end has budgeted for.
    senders: Vec<Option<RingSender<Response>>>,
    /// The batches without an answer.
    open: SortedMap<Key, Open>,
    /// The verifiers of the groups that have a batch under verification.
    verifiers: SortedMap<GroupId, Verifier>,
    /// `None` until the node has a group that verifies replies.
    pub(super) unverified: Option<Unverified>,
    /// The group to which the next answers in the store's ring and in the replica's ring belong.
    selected: [GroupId; 2],
    /// Dropped groups, and when their open batches fail, in ascending order of time.
    dropped: VecDeque<(Instant, GroupId)>,
    /// The groups that have rejected a read because of a lock, and whose gate may not know that yet.
    closing: Vec<GroupId>,
    /// The responses for the front end that the matcher runs in.
    pub(super) local: Vec<Response>,
    /// When to try a full ring again.
    retry_at: Option<Instant>,
}

/// How a matcher learns of batches.
enum Source {
    Submitter(Consumer<Notice>, Returns),
    /// The front end is the only user of its replica, so its reply plans identify the batches. `last` has the
    /// numbers of the newest write and read batches.
    Plans {
        last: [u64; 2],
        verification: Option<Verification>,
    },
}

/// The numbers of batches whose replies failed verification.
#[derive(Clone, Copy, Default)]
pub(super) struct Unverified {
    /// Other replicas had other replies.
    pub contradicted: u64,
    /// Too few replicas confirmed the replies in time.
    pub unconfirmed: u64,
}

impl Matcher {
    /// The matcher of a front end that is not connected to an exchange.
    pub(super) fn alone(verification: Option<Verification>) -> Matcher {
        Matcher {
            shard: 0,
            unverified: verification.as_ref().map(|_| Unverified::default()),
            source: Source::Plans { last: [0; 2], verification },
            senders: vec![None],
            open: SortedMap::new(),
            verifiers: SortedMap::new(),
            selected: [GROUP_ONE; 2],
            dropped: VecDeque::new(),
            closing: Vec::new(),
            local: Vec::new(),
            retry_at: None,
        }
    }

    pub(super) fn new(
        shard: u8,
        senders: Vec<Option<RingSender<Response>>>,
        notices: Consumer<Notice>,
        returns: Returns,
        verifies: bool,
    ) -> Matcher {
        let source = Source::Submitter(notices, returns);
        let unverified = verifies.then(Unverified::default);
        Matcher { shard, source, senders, unverified, ..Matcher::alone(None) }
    }

    /// Registers the batches that a reply plan of this shard's front end refers to, if there is no submitter.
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
            let requester =
                Requester::FrontEnd { front_end: 0, kind, number, contents: None, is_part: false };
            self.open.insert(
                (GROUP_ONE, kind, number),
                Open { requester, verification: verification.clone(), copy: None, made: None },
            );
        }
        *last = batch.max(*last);
    }

    /// Takes the answers of the store and the replica. Returns how much it did.
    pub(super) fn work(&mut self, now: Instant, answers: &mut [Consumer<Answer>; 2]) -> usize {
        // Count the answers before taking the notices, so that each counted answer's notice has arrived.
        let counts = [answers[0].len(), answers[1].len()];
        let notices = self.take_notices(now);
        for (ring, count) in counts.into_iter().enumerate() {
            for _ in 0..count {
                let Some(answer) = answers[ring].pop() else { break };
                self.answer(now, ring, answer);
            }
        }
        counts[0] + counts[1] + notices + self.end_turn(now)
    }

    fn take_notices(&mut self, now: Instant) -> usize {
        let mut count = 0;
        while let Source::Submitter(notices, _) = &mut self.source
            && let Some(notice) = notices.pop()
        {
            match notice {
                Notice::Submitted(key, open)
                    if open.copy.is_none() && !matches!(open.requester, Requester::Gate(..)) =>
                {
                    self.open.insert(key, open);
                }
                Notice::Submitted(key, open) => self.open_in_partition(key, open),
                Notice::Finished(requester, outcome) => self.deliver(requester, outcome, None),
                Notice::Dropped(group) => self.dropped.push_back((now.after(DROPPED_WAIT), group)),
            }
            count += 1;
        }
        count
    }

    /// Registers a batch of a class with partitions. A read goes straight back to the gate if an earlier read
    /// has met a lock.
    fn open_in_partition(&mut self, key: Key, open: Open) {
        let (group, kind, _) = key;
        if let Requester::Gate(_, question @ (Question::Resume | Question::Release)) = open.requester {
            self.closing.retain(|other| *other != group);
            if question == Question::Resume {
                self.give_back_reads((group, Kind::Read, 0));
            }
        }
        // The submitter may run on another thread, and let further reads pass before it learns that one was
        // rejected.
        if kind == Kind::Read && self.closing.contains(&group) && must_follow(&open) {
            self.give_back(group, open);
        } else {
            self.open.insert(key, open);
        }
    }

    /// Takes an answer from the store's ring (0) or the replica's (1). It ignores answers to batches that already have one.
    fn answer(&mut self, now: Instant, ring: usize, answer: Answer) {
        let group = self.selected[ring];
        let write = |number| (group, Kind::Write, number);
        let read = |number| (group, Kind::Read, number);
        match answer {
            Answer::Group(group) if matches!(self.source, Source::Submitter(..)) => {
                self.selected[ring] = group
            }
            Answer::Group(_) => {}
            Answer::Write { sequence, replies, ends, voices, made } => {
                let Some(open) = self.open.get_mut(&write(sequence)) else { return };
                open.made = Some(made);
                let verifier =
                    if open.verification.is_some() { self.verifier(write(sequence)) } else { None };
                let outcome = match verifier {
                    Some(verifier) => verifier.replied(now, sequence, (replies, ends), voices),
                    None => Some(Outcome::Replies(replies, ends)),
                };
                if let Some(outcome) = outcome {
                    self.finish(write(sequence), outcome);
                }
            }
            Answer::Vouched { sequence, from, epoch, digest } => {
                if let Some(verifier) = self.verifier(write(sequence))
                    && let Some(outcome) = verifier.attested(sequence, from, (epoch, digest))
                {
                    self.finish(write(sequence), outcome);
                }
            }
            Answer::Read { id, replies, ends } => self.finish(read(id), Outcome::Replies(replies, ends)),
            Answer::WriteFailed { sequence, why } => self.finish(write(sequence), Outcome::Failed(why)),
            Answer::ReadFailed { id, why } => self.finish(read(id), Outcome::Failed(why)),
            Answer::Superseded { sequence } => self.fail_up_to(write(sequence), Failure::Indeterminate),
        }
    }

    /// Fails the batches that have waited too long, and sends outcomes to other threads. Returns how much it did.
    fn end_turn(&mut self, now: Instant) -> usize {
        let mut count = self.expire_unconfirmed(now);
        while let Some(&(at, group)) = self.dropped.front()
            && at <= now
        {
            self.dropped.pop_front();
            self.fail_up_to((group, Kind::Write, u64::MAX), Failure::Indeterminate);
            self.fail_up_to((group, Kind::Read, u64::MAX), Failure::NoGroup);
            count += 1;
        }
        let (sent, is_blocked) = flush_all(&mut self.senders);
        self.retry_at = is_blocked.then(|| now.after(FULL_PAUSE));
        count + sent
    }

    /// When `work` must run although nothing has arrived.
    pub(super) fn deadline(&self) -> Option<Instant> {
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
        for (key, outcome) in expired {
            self.finish(key, outcome);
        }
        count
    }

    /// Fails the open batches of one group and kind, up to and including `last`.
    fn fail_up_to(&mut self, last: Key, why: Failure) {
        let (group, kind, _) = last;
        while let Some((&key, _)) = self.open.range((group, kind, 0)..=last).next() {
            self.finish(key, Outcome::Failed(why));
        }
    }

    fn finish(&mut self, key: Key, outcome: Outcome) {
        let Some(open) = self.open.remove(&key) else { return };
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
        match &outcome {
            Outcome::Replies(replies, _) if open.copy.is_some() && replies.starts_with(LOCKED) => {
                self.turn_away(key, open)
            }
            _ => self.deliver(open.requester, outcome, open.made),
        }
    }

    /// Returns a batch that has met a lock to its gate. Later reads may have run before it, so they run again too.
    #[cold]
    fn turn_away(&mut self, key: Key, open: Open) {
        let (group, kind, _) = key;
        self.give_back(group, open);
        if kind == Kind::Read {
            if !self.closing.contains(&group) {
                self.closing.push(group);
            }
            self.give_back_reads(key);
        }
    }

    /// Returns a group's open reads from `first` on, which must not fall behind later commands of their connections.
    fn give_back_reads(&mut self, first: Key) {
        let (group, kind, _) = first;
        let later = self.open.range(first..=(group, kind, u64::MAX)).filter(|(_, open)| must_follow(open));
        for key in Vec::from_iter(later.map(|(key, _)| *key)) {
            if let Some(open) = self.open.remove(&key) {
                self.give_back(group, open);
            }
        }
    }

    fn give_back(&self, group: GroupId, open: Open) {
        if let Source::Submitter(_, returns) = &self.source
            && let Some(payload) = open.copy
        {
            returns.send(Returned::Batch(Request { group, payload: *payload, requester: open.requester }));
        }
    }

    fn deliver(&mut self, requester: Requester, outcome: Outcome, made: Option<Instant>) {
        let (front_end, response) = match requester {
            Requester::FrontEnd { front_end, kind, number, contents: Some(contents), is_part: true } => {
                let parts = outcome.divide(contents.runs.into_iter().map(|run| run.positions));
                (front_end, Response::Clients((kind, number, Outcome::Parts(parts)), made))
            }
            Requester::FrontEnd { front_end, kind, number, .. } => {
                (front_end, Response::Clients((kind, number, outcome), made))
            }
            Requester::Coordinator { front_end, ticket } => {
                (front_end, Response::Coordinator(ticket, outcome))
            }
            Requester::Call(callback) => return callback(outcome.into_result()),
            Requester::Gate(group, question) => {
                let Source::Submitter(_, returns) = &self.source else { return };
                return returns.send(Returned::Answer(group, question, outcome.into_result()));
            }
        };
        match &mut self.senders[usize::from(front_end)] {
            Some(sender) => sender.queue.push(response),
            None => self.local.push(response),
        }
    }

    /// Whether the matcher holds nothing for any group.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty() && self.verifiers.is_empty() && self.dropped.is_empty()
    }
}

/// Whether this is a read that must not overtake an earlier read which has met a lock.
fn must_follow(open: &Open) -> bool {
    open.copy.as_ref().is_some_and(|read| is_ordered(read, &open.requester))
}

impl Metered for Matcher {
    fn report(&self, to: &mut dyn Report) {
        let Some(Unverified { contradicted, unconfirmed }) = self.unverified else { return };
        let shard = ("shard", &*self.shard.to_string());
        let help = "Replies of this node that f+1 other nodes contradicted.";
        to.counter("quorate_replies_contradicted_total", help, &[shard], contradicted);
        let help = "Replies of this node that too few nodes confirmed in time.";
        to.counter("quorate_replies_unconfirmed_total", help, &[shard], unconfirmed);
    }
}
