//! Locking and committing. A transaction is committed from the moment at which all its groups have granted the same attempt.

use super::link::{Answer, Link, integer, pause_after, to_all};
use crate::outcome::Outcome;
use crate::replies::order::failure_text;
use bytes::Bytes;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, Instant, ReadMode, SortedMap};
use quorate_core::catalog::Class;
use quorate_core::wire::hop::Failure;
use quorate_resp::coordination::locks::{Locks, WHOLE};
use quorate_resp::coordination::{Id, Message, Part, STUCK, Status, Verb};
use quorate_resp::read;
use std::time::Duration;

/// Others take a transaction over after this long without progress, plus a few rounds. It is about an election timeout.
const PATIENCE: Duration = Duration::from_millis(200);
const PATIENCE_MAX: Duration = Duration::from_secs(4);
/// A barrier that is taken over fails its backup, and its replica may first have to catch up.
const BARRIER_PATIENCE: Duration = Duration::from_secs(2);
const LOCK_WITHIN: Duration = Duration::from_secs(10);
const CONTENDED: &str =
    "-TRYAGAIN other transactions kept the keys locked for 10 s; the command was not executed\r\n";

/// What a transaction needs in one group.
#[derive(Default)]
pub(super) struct Share {
    pub commands: Vec<u8>,
    pub count: usize,
    pub locks: Vec<u64>,
}

#[derive(Default)]
pub(super) struct Request<'a> {
    pub shares: SortedMap<GroupId, Share>,
    pub program: &'a [u8],
    pub is_barrier: bool,
}

/// The reply to one command of a group's share, or to all.
pub(super) struct Denial {
    pub group: GroupId,
    pub index: Option<usize>,
    pub error: Bytes,
}

/// A transaction that this node runs or recovers.
pub(super) struct Transaction<'l> {
    pub link: &'l Link,
    pub id: Id,
    pub groups: Vec<GroupId>,
}

pub(super) enum Verdict {
    /// With its program, if steps may be left.
    Committed(Bytes),
    /// Or else it has committed everywhere, and was forgotten.
    Aborted,
    Unknown,
}

fn status(answer: &Answer) -> Result<Status, Failure> {
    answer.as_ref().map(|(status, _)| *status).map_err(|why| *why)
}

fn is_uncertain(answer: &Answer) -> bool {
    matches!(answer, Err(Failure::Indeterminate | Failure::Unverified))
}

/// Gets the locks, which commits the transaction. Otherwise at least one command is denied, and the others have no effect.
pub(super) async fn lock<'l>(link: &'l Link, request: &Request<'_>) -> Result<Transaction<'l>, Vec<Denial>> {
    let (begun, groups) = (link.now(), Vec::from_iter(request.shares.keys().copied()));
    let deny_all = |error: &'static str| {
        groups.iter().map(|group| Denial { group: *group, index: None, error: error.into() }).collect()
    };
    let priority = link.state().log_time;
    let mut patience =
        3 * link.state().round_time + if request.is_barrier { BARRIER_PATIENCE } else { PATIENCE };
    loop {
        patience = patience.min(PATIENCE_MAX);
        let transaction = Transaction::new(link, link.new_id(), groups.clone());
        let answers = transaction.attempt(request, (priority, patience), begun).await;
        if answers.iter().all(|answer| status(answer) == Ok(Status::Ok)) {
            return Ok(transaction);
        }
        let abort = transaction.to_all(Verb::Abort);
        if answers.iter().all(|answer| status(answer) == Ok(Status::Ok) || is_uncertain(answer))
            && !canary::on(Canary::AbortOnTimeout)
        {
            match transaction.inquire().await {
                Verdict::Committed(_) => return Ok(transaction),
                Verdict::Aborted
                    if link.ask(abort).await.iter().any(|answer| status(answer) == Ok(Status::Ok)) => {}
                _ => return Err(deny_all(failure_text(Failure::Indeterminate))),
            }
        } else {
            link.post(abort);
        }
        let (waited, mut denials) = (link.now().since(begun), Vec::new());
        groups
            .iter()
            .zip(&answers)
            .for_each(|(group, answer)| deny(*group, answer, LOCK_WITHIN <= waited, &mut denials));
        if !denials.is_empty() {
            return Err(denials);
        }
        link.sleep(Duration::from_millis(1) + pause_after(waited)).await;
        patience *= 2;
    }
}

/// Adds what a group's answer to an aborted transaction means for its commands.
fn deny(group: GroupId, answer: &Answer, is_late: bool, denials: &mut Vec<Denial>) {
    let error = match answer {
        Ok((Status::Refused, items)) => {
            let mut rest = &items[..];
            integer(&mut rest);
            while let (Some(index), Some(error)) = (integer(&mut rest), read::reply(&mut rest)) {
                denials.push(Denial { group, index: Some(index as usize), error: items.slice_ref(error) });
            }
            return;
        }
        Ok((Status::Stuck, _)) => format!("-{STUCK}\r\n").into(),
        Ok((Status::Ok, _)) => return,
        Ok(_) | Err(Failure::Overloaded | Failure::Indeterminate) if !is_late => return,
        Ok(_) => CONTENDED.into(),
        Err(_) if is_uncertain(answer) => failure_text(Failure::NoLeader).into(),
        Err(why) => failure_text(*why).into(),
    };
    denials.push(Denial { group, index: None, error });
}

impl<'l> Transaction<'l> {
    pub fn new(link: &'l Link, id: Id, groups: Vec<GroupId>) -> Transaction<'l> {
        link.state().owned.push(id);
        Transaction { link, id, groups }
    }

    pub fn to_all(&self, verb: Verb) -> super::link::Round {
        to_all(&self.groups, Message::new(verb, self.id))
    }

    /// Asks for the locks for as long as that only takes waiting. Returns the last answers.
    async fn attempt(
        &self,
        request: &Request<'_>,
        (priority, patience): (u64, Duration),
        begun: Instant,
    ) -> Vec<Answer> {
        let (link, groups) =
            (self.link, &Vec::from_iter(self.groups.iter().flat_map(|group| group.0.to_le_bytes())));
        let (mut message, mut round) =
            (Message { number: 1, ..Message::new(Verb::Prepare, self.id) }, Vec::new());
        for (group, Share { commands, locks, .. }) in request.shares.iter() {
            let (locks, program) =
                (&Locks::new(locks.clone()).encode(), if round.is_empty() { request.program } else { &[] });
            let (patience_ms, is_barrier) = (patience.as_millis() as u32, request.is_barrier);
            let part = Part { priority, patience_ms, is_barrier, groups, locks, commands, program };
            round.push((*group, Message { body: &part.encode(), ..message }.encode().into()));
        }
        loop {
            let sent = link.now();
            let answers = link.ask(round).await;
            if !answers.iter().all(|answer| matches!(answer, Ok((Status::Ok | Status::Wait, _)))) {
                return answers;
            }
            let (now, times) =
                (link.now(), answers.iter().flatten().filter_map(|(_, items)| integer(&mut &items[..])));
            link.state().log_time = times.min().unwrap_or(0) as u64;
            link.state().round_time = now.since(sent);
            if LOCK_WITHIN <= now.since(begun)
                || answers.iter().all(|answer| status(answer) == Ok(Status::Ok))
            {
                return answers;
            }
            link.sleep(pause_after(now.since(begun))).await;
            message.number += 1;
            round = to_all(&self.groups, message);
        }
    }

    /// Settles whether it is committed. Every node that asks comes to the same verdict.
    pub async fn inquire(&self) -> Verdict {
        let answers = self.link.ask(self.to_all(Verb::Inquire)).await;
        let any = |wanted: Status| answers.iter().any(|answer| status(answer) == Ok(wanted));
        let attempts: Vec<i64> =
            answers.iter().flatten().map(|(_, items)| integer(&mut &items[..]).unwrap_or(0)).collect();
        let program = answers.first().and_then(|first| {
            let items = &first.as_ref().ok()?.1;
            Some(items.slice_ref(read::bulk(read::split_line(items)?.1)?))
        });
        match program {
            _ if any(Status::Committed) => Verdict::Committed(Bytes::new()),
            _ if attempts.iter().any(|attempt| *attempt == 0 || *attempt != attempts[0]) => Verdict::Aborted,
            Some(program) if any(Status::Running) || attempts.len() == answers.len() => {
                Verdict::Committed(program)
            }
            _ => Verdict::Unknown,
        }
    }

    /// Runs the shares and releases the locks. Returns the replies of each group, if they are known.
    pub async fn commit(&self) -> Vec<Option<Bytes>> {
        let answers = self.link.insist(self.to_all(Verb::Commit)).await;
        if answers.iter().all(Result::is_ok) {
            let forget = Message::new(Verb::Forget, self.id).encode();
            self.groups
                .iter()
                .for_each(|group| self.link.state().forgets.entry(*group).or_default().extend(&forget));
        }
        answers
            .into_iter()
            .map(|answer| answer.ok().filter(|(status, _)| *status == Status::Ok).map(|(_, items)| items))
            .collect()
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        self.link.state().owned.retain(|id| *id != self.id);
    }
}

/// Runs a read in every partition while no transaction is partly applied. It fails with `Indeterminate` if the reads may have run without that.
pub(super) async fn barrier(link: &Link, class: &Class, read: Bytes) -> Outcome {
    let shares =
        class.groups().map(|group| (group, Share { locks: vec![WHOLE], ..Share::default() })).collect();
    let Ok(barrier) = lock(link, &Request { shares, program: &[], is_barrier: true }).await else {
        return Outcome::Failed(Failure::NoLeader);
    };
    // No node has every partition of a spread class, so its other members must see the read too.
    let mode = (!link.routes().router.catalog().is_spread(class)).then_some(ReadMode::Linearizable);
    let reads = link.call(class.groups().map(|group| (group, read.clone())).collect(), mode).await;
    match barrier.commit().await.iter().all(Option::is_some) && reads.iter().all(Result::is_ok) {
        true => Outcome::Replies(Bytes::new(), Vec::new()),
        false => Outcome::Failed(Failure::Indeterminate),
    }
}
