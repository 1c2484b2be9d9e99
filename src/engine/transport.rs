//! [`EngineTap`] is the hook that an engine attaches to its replica. It feeds the [`Journal`], and delivers
//! the calls of a *trusted transport*: the `request_vote` and `append_entries` calls with which the caller
//! carries the protocol's messages itself.
//!
//! Calls reach the protocol core one at a time, so a reply needs no id. The tap sees a message only after the
//! log records that it depends on are durable, so every answer is durable.

use super::journal::Journal;
use super::run::Run;
use super::{ConsensusConfig, Error, LogEntry, batch, config};
use crossbeam::channel::Receiver;
use quorate_consensus::ProtocolKind;
use quorate_consensus::rpc::{Answer, Call};
use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, Origin, Slot, Stamp, Term};
use quorate_core::wire::hop::{Decided, Opened};
use quorate_core::wire::members::MemberId;
use quorate_core::wire::{Entry, EntryKind};
use quorate_replica::replica::agent::Tap;
use quorate_replica::replica::shard::Effects;
use quorate_replica::sync::bell::{Give, once};
use std::sync::Arc;
use std::time::Duration;

/// The most calls that wait for the replica.
const CALLS_MAX: usize = 1024;
/// Terms and indexes must be below this, so that additions cannot overflow.
const NUMBER_MAX: u64 = 1 << 61;
/// A Paxos round must be below this.
const ROUND_MAX: u64 = 1 << 30;
/// How many slots beyond the commit slot a leaderless Paxos vote request may be.
const AHEAD_MAX: u64 = 1000;
/// The last millisecond of the year 9999.
const TIMESTAMP_MAX: f64 = 253_402_300_799_999.0;

/// The replica's term, and whether it agreed.
pub(super) type Verdict = Result<(u64, bool), Error>;

pub(super) struct Request {
    pub from: MemberId,
    pub call: Call,
    pub verdict: Give<Verdict>,
}

pub(super) struct EngineTap {
    journal: Journal,
    protocol: ProtocolKind,
    timeout: Duration,
    /// `None` while the engine's own links run.
    requests: Option<Receiver<Request>>,
    current: Option<Delivered>,
}

/// The call that the protocol core is handling.
struct Delivered {
    from: MemberId,
    /// The core's answer that counts as success. For an append, a higher matched slot counts too.
    success: Option<Answer>,
    verdict: Give<Verdict>,
    until: Instant,
    /// The core has found a protocol violation in the call, and will not reply. A `Call::Term` then follows,
    /// to get a refusal with the current term.
    is_rejected: bool,
    /// The core's answer, once it is seen: its term, and whether it agreed.
    answer: Option<(Term, bool)>,
}

impl EngineTap {
    pub fn new(
        journal: Journal,
        protocol: ProtocolKind,
        timeout: Duration,
        requests: Option<Receiver<Request>>,
    ) -> EngineTap {
        EngineTap { journal, protocol, timeout, requests, current: None }
    }

    fn begin(&mut self, now: Instant, Request { from, mut call, verdict }: Request) -> (MemberId, Call) {
        let success = match &mut call {
            Call::Vote { term, .. } => Some(Answer::Granted(*term)),
            Call::Append { term, previous: (slot, _), entries, .. } => {
                // The log's time never goes back.
                let mut timestamp = self.journal.lock().timestamp_after(*slot);
                for entry in entries.iter_mut() {
                    timestamp = timestamp.max(entry.stamp);
                    entry.stamp = timestamp;
                }
                Some(Answer::Matched(*term, Slot(slot.0 + entries.len() as u64)))
            }
            Call::Term => None,
        };
        let until = now.after(self.timeout);
        self.current = Some(Delivered { from, success, verdict, until, is_rejected: false, answer: None });
        (from, call)
    }

    /// Completes the current call if it is answered or has timed out, and returns the next call for the core.
    fn next_call(&mut self, now: Instant) -> Option<(MemberId, Call)> {
        // The caller gets the answer one turn after the core gave it, when the replica has published its new
        // state.
        if let Some(ended) = self.current.take_if(|call| call.answer.is_some() || call.until <= now) {
            let late =
                || Error::Indeterminate("no durable answer within request_timeout_ms; check the disk".into());
            ended.verdict.give(ended.answer.map(|(term, agreed)| (term.0, agreed)).ok_or_else(late));
        }
        match &mut self.current {
            Some(call) => std::mem::take(&mut call.is_rejected).then_some((call.from, Call::Term)),
            None => self.requests.as_ref()?.try_recv().ok().map(|request| self.begin(now, request)),
        }
    }
}

impl Delivered {
    /// Looks for the answer to this call, or its rejection, among the effects of a turn.
    fn observe(&mut self, effects: &Effects) {
        self.is_rejected |= effects.faults.iter().any(|fault| fault.peer == self.from.position());
        let replies = effects.outgoing.iter().filter(|outgoing| outgoing.to == self.from.position());
        for answer in replies.filter_map(|outgoing| Answer::of(&outgoing.message)) {
            self.answer = self.answer.or(match (answer, self.success) {
                (Answer::Refused(term), _) => Some((term, false)),
                (Answer::Granted(term), Some(Answer::Granted(asked))) if term == asked => Some((term, true)),
                (Answer::Matched(term, slot), Some(Answer::Matched(asked, last)))
                    if term == asked && last <= slot =>
                {
                    Some((term, true))
                }
                _ => None,
            });
        }
    }
}

impl Tap for EngineTap {
    fn observe(&mut self, effects: &mut Effects) {
        if !effects.records.is_empty() || !effects.decided.is_empty() {
            let mut journal = self.journal.lock();
            effects.records.iter().for_each(|(_, record)| journal.record(record));
            for decided in &effects.decided {
                if let Decided::Commit { entry, .. } = decided {
                    journal.commit(entry);
                }
            }
        }
        if let Some(call) = &mut self.current {
            call.observe(effects);
        }
    }

    fn next_message(&mut self, now: Instant) -> Option<Opened> {
        let (from, call) = self.next_call(now)?;
        Some(Opened::assumed(from.position(), GROUP_ONE, call.into_message_from(from, self.protocol)?))
    }
}

/// Hands the call of the member `from` to the replica, and waits for the answer.
pub(super) async fn deliver(
    run: Option<Arc<Run>>,
    config: &ConsensusConfig,
    from: &str,
    call: impl FnOnce() -> Result<Call, Error>,
) -> Verdict {
    if !Call::has_vote(config.protocol.kind()) {
        return Err(Error::Unsupported(format!(
            "{} has no request_vote, because it trusts no transport; use propose",
            config.protocol
        )));
    }
    let run = run.ok_or(Error::NotRunning)?;
    let access = run.running()?;
    let Some((requests, doorbell)) = &access.transport else { return Ok((run.term(), false)) };
    let from = config::node_id(from)?;
    let Some(from) = access.position(&from).filter(|_| from != run.node_id) else {
        let current = access.directory.membership().latest();
        let peers =
            current.membership.members.iter().map(|member| &*member.peer).filter(|id| *id != run.node_id);
        let peers: Vec<&str> = peers.collect();
        return Err(Error::InvalidArgument(format!(
            "{from} is not a peer of this node; its peers are {peers:?}"
        )));
    };
    if !run.journal.lock().is_unbatched() {
        let why = "this log has batches of commands, which a trusted transport cannot address; turn trusted_transport off";
        return Err(Error::Unsupported(why.into()));
    }
    let (from, call) = (access.directory.membership().latest().membership.id_at(from), call()?);
    if let Call::Vote { term, last: (last, _) } = call
        && !Call::is_supported(config.protocol.kind())
    {
        if !(1..ROUND_MAX).contains(&term.0) {
            return Err(Error::InvalidArgument(format!(
                "term is {}, but a round of Paxos must be from 1 to 2^30 - 1",
                term.0
            )));
        }
        // Without a leader, an acceptor sends no answer about a slot that is decided or far ahead.
        if config.protocol.capabilities().is_leaderless()
            && last.0.checked_sub(run.commit().0).is_none_or(|ahead| AHEAD_MAX < ahead)
        {
            return Ok((run.term(), false));
        }
    }
    let (verdict, answer) = once();
    // A bounded channel would keep its requests after the replica has ended, and their callers would wait for ever.
    if CALLS_MAX <= requests.len() {
        return Err(Error::Unavailable(format!(
            "{CALLS_MAX} calls are waiting; await some of them, then retry"
        )));
    }
    requests.send(Request { from, call, verdict }).map_err(|_| Error::NotRunning)?;
    doorbell.ring();
    answer
        .await
        .unwrap_or_else(|| Err(Error::Indeterminate("the node stopped before it had answered".into())))
}

/// Fails unless the sender's term and the other numbers are in range.
pub(super) fn check_numbers(term: u64, others: &[(&str, u64)]) -> Result<(), Error> {
    match [("term", term)].iter().chain(others).find(|(_, value)| NUMBER_MAX <= *value) {
        Some((name, value)) => {
            Err(Error::InvalidArgument(format!("{name} is {value}, but it must be below 2^61")))
        }
        None => Ok(()),
    }
}

/// Converts the caller's entries to the core's. Each becomes a batch of one command, so that its index equals
/// its slot.
pub(super) fn entries(previous: u64, entries: &[LogEntry]) -> Result<Vec<Entry>, Error> {
    let convert = |(entry, index): (&LogEntry, u64)| {
        let millis = (entry.timestamp * 1000.0).round();
        let flaw = match entry {
            _ if entry.index != index => {
                Some(format!("entries must be consecutive, so it needs index {index}"))
            }
            _ if entry.term == 0 => Some("its term is 0, but terms begin at 1".into()),
            _ if !(0.0..=TIMESTAMP_MAX).contains(&millis) => Some(format!(
                "its timestamp is {}, but it must be in seconds since the Unix epoch",
                entry.timestamp
            )),
            _ => None,
        };
        if let Some(flaw) = flaw {
            return Err(Error::InvalidArgument(format!(
                "the entry with index {} is invalid: {flaw}",
                entry.index
            )));
        }
        batch::check(&entry.client_id, &entry.command, batch::INLINE_BYTES_MAX)?;
        let mut commands = batch::Writer::with_capacity(0);
        commands.push(&entry.client_id, &entry.command);
        Ok(Entry {
            term: Term(entry.term),
            slot: Slot(index),
            stamp: Stamp(millis as u64),
            kind: EntryKind::Batch,
            // No node uses this front-end id (`lane`). Terms and indexes rise along the log, so no entry
            // counts as a duplicate.
            origin: Origin { node: NodeId(1), lane: 1, boot: entry.term },
            sequence: index,
            min_pending: index,
            body: Body::new(commands.finish()),
            ..Entry::default()
        })
    };
    entries.iter().zip(previous + 1..).map(convert).collect()
}
