//! The participant's side of transactions across partitions: answers the messages of their coordinators.
//!
//! A *part* is one group's share of a transaction: its commands and their locks. A coordinator asks for the
//! locks in numbered *attempts*. It may then run numbered *steps*, whose replies are recorded, before it
//! commits. Another node may *take over* a transaction whose coordinator is silent. A *barrier* is a part
//! that changes nothing, and whose locks exclude only other transactions.
//!
//! `guard` keeps other batches away from locked keys, and `queue` decides who gets a lock next. `tentative`
//! keeps a transaction atomic when it meets a limit in one of its groups. `pipeline` orders the transactions
//! that do not lock each other out.

mod guard;
mod offline;
mod pipeline;
mod queue;
mod steps;
mod table;
mod tentative;
#[cfg(test)]
mod tests;

pub(super) use table::Parts;

use super::Keyspace;
use crate::commands::execute::transaction::needs_rehearsal;
use crate::commands::reply::Reserve;
use crate::commands::state::Mode;
use crate::commands::system::balance;
use crate::commands::types::upload;
use crate::table::format::LENGTH_MAX;
use quorate_catalog::clients::sender_of;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::level;
use quorate_core::limits::{BATCH_REPLIES_MAX, MIB};
use quorate_core::machine::Replies;
use quorate_resp::Op;
use quorate_resp::batch::Frames;
use quorate_resp::coordination::locks::UNDECLARED;
use quorate_resp::coordination::{Id, Message, OPCODE, Part, Scoped, Status, Verb};
use quorate_resp::reply::{Version, Writer};
use std::sync::Arc;
use table::{Open, Phase, Terms};

/// A committed part keeps its replies this long for a slow coordinator.
const COMMITTED_TIMEOUT_MS: u32 = 30_000;
/// The limit on the replies of all groups to one commit, which the coordinator holds at once. Writes may add
/// twice as much.
const COMMIT_REPLIES_MAX: usize = 512 * MIB;
/// The number under which the reply to a commit is recorded.
const COMMIT_STEP: u32 = u32::MAX;

/// Tells the node that the group has open parts. The announcement lasts until the returned token is dropped.
pub type Announce = Arc<dyn Fn() -> Arc<()> + Send + Sync>;
/// Tells the coordinator of a transaction, if it runs on this node, that its part has got its locks or should give them up.
pub type Notify = Arc<dyn Fn(&Id) + Send + Sync>;

/// A reply that has only a status.
fn bare(status: Status) -> Vec<u8> {
    status.reply(0, &[])
}

/// A group's part of the space for the replies to a commit. `groups` are those of the transaction.
fn commit_reply_bytes(groups: &[u8]) -> usize {
    BATCH_REPLIES_MAX.min(COMMIT_REPLIES_MAX / (groups.len() / 4).max(1))
}

fn push(replies: &mut Option<&mut Replies>, reply: &[u8]) {
    if let Some(replies) = replies {
        replies.bytes.extend_from_slice(reply);
        replies.ends.push(replies.bytes.len() as u32);
    }
}

impl Keyspace {
    /// From now on, calls `announce` whenever the group gets its first open part.
    pub fn announce_transactions(&mut self, announce: Announce) {
        self.announcement = Some((announce, None));
        self.update_announcement();
    }

    /// From now on, calls `notify` whenever a poll of an enqueued part would have news.
    pub fn notify_coordinators(&mut self, notify: Notify) {
        self.notify = Some(notify);
    }

    pub(super) fn update_announcement(&mut self) {
        if let Some((announce, token)) = &mut self.announcement {
            *token = (!self.parts.open.is_empty()).then(|| token.take().unwrap_or_else(|| announce()));
        }
    }

    /// Runs a batch of the log (`is_entry`) or a read batch, and respects the locks of open transactions.
    #[inline(always)]
    pub(super) fn run_guarded(&mut self, batch: &[u8], is_entry: bool, replies: Option<&mut Replies>) {
        if self.parts.is_empty() && batch.first() != Some(&OPCODE) {
            self.run(batch, is_entry, replies);
        } else {
            self.run_beside_parts(batch, is_entry, replies);
        }
    }

    #[inline(always)]
    fn run(&mut self, batch: &[u8], is_entry: bool, replies: Option<&mut Replies>) {
        match replies {
            Some(replies) if !is_entry => self.run_reads(batch, replies),
            _ => self.run_entry(batch, replies),
        }
    }

    /// Answers a batch of transaction messages, or runs a batch of commands unless their keys are locked.
    #[inline(never)]
    fn run_beside_parts(&mut self, batch: &[u8], is_entry: bool, mut replies: Option<&mut Replies>) {
        if self.state.level < level::V4 || batch.is_empty() || self.state.crdt.is_some() {
            return self.run(batch, is_entry, replies);
        }
        if batch.first() != Some(&OPCODE) {
            return self.run_unless_locked(batch, is_entry, replies);
        }
        let (has_queue, mut has_changes) = (self.has_queue(), false);
        let last_verb = match self.state.level {
            level::V6.. => Verb::Order,
            level::V5 => Verb::Confirm,
            _ => Verb::Script,
        };
        for frame in Frames::new(batch) {
            let message = Message::decode(&frame).filter(|message| {
                message.verb <= last_verb && (is_entry || matches!(message.verb, Verb::List | Verb::Poll))
            });
            has_changes |= is_entry && message.is_some_and(|message| message.verb != Verb::Forget);
            let reply = message.and_then(|message| self.receive(message, replies.is_some()));
            push(&mut replies, &reply.unwrap_or_else(|| bare(Status::Gone)));
        }
        if has_queue && has_changes {
            self.advance_queue();
        }
        if is_entry {
            self.end_entry();
        }
        self.update_announcement();
    }

    /// Calls `each` with the commands that these transaction messages will run.
    pub(super) fn commands_of(&self, messages: &[u8], mut each: impl FnMut(&[u8])) {
        for message in Frames::new(messages).filter_map(|frame| Message::decode(&frame)) {
            match message.verb {
                Verb::Commit => {
                    for id in self.predecessors(&message).iter().chain([&message.id]) {
                        table::part(&self.state, id).into_iter().for_each(|part| each(part.commands));
                    }
                }
                Verb::Run | Verb::Inline | Verb::Check | Verb::Rehearse => each(message.body),
                Verb::Enqueue => {
                    let commands = Part::decode(message.body).map_or(&[][..], |part| part.commands);
                    let mut decoded = Frames::new(commands).filter_map(|frame| frame.command());
                    if decoded.any(|command| needs_rehearsal(&self.state, &command)) {
                        each(commands);
                    }
                }
                _ => {}
            }
        }
    }

    /// Whether the feature level has the lock queue (`queue`).
    fn has_queue(&self) -> bool {
        level::V5 <= self.state.level
    }

    /// The node or the native client that has submitted the entry.
    fn sender(&self) -> u8 {
        sender_of(self.state.group, self.state.entry.origin.node).0
    }

    /// Handles a message and returns its reply. `None` stands for `Status::Gone`. `is_answered` says whether
    /// this replica sends the reply.
    fn receive(&mut self, message: Message<'_>, is_answered: bool) -> Option<Vec<u8>> {
        let (Message { verb, id, number, extra, body, .. }, node) = (message, self.sender());
        let phase = self.parts.open.get(&id).map(|open| open.phase);
        // In a Byzantine-tolerant group, any member could have forged the message. So such a group only
        // finishes the transactions that began under an earlier protocol.
        if self.authority.is_some_and(|authority| authority.is_byzantine) && self.parts.is_empty() {
            return matches!(verb, Verb::Resume | Verb::Release).then(|| bare(Status::Ok));
        }
        match verb {
            Verb::Prepare | Verb::Enqueue if self.state.routing.is_frozen() => {
                return Some(bare(Status::Stuck));
            }
            Verb::Prepare => return self.prepare_part(id, number, body),
            Verb::Enqueue => return self.enqueue(id, number, body),
            Verb::Poll => return self.poll(&id, number),
            Verb::Confirm => self.confirm(id)?,
            Verb::Inquire => return self.inquire(id),
            Verb::Order => return self.order(id),
            Verb::Commit if self.parts.open.get(&id).is_some_and(Open::is_pipeline) => {
                return self.commit_pipeline(message, is_answered);
            }
            Verb::List => return Some(self.list_parts()),
            Verb::Abort if phase? < Phase::Running => self.parts.delete(&mut self.state, &id),
            Verb::Forget if self.unfinished.contains_key(&id) => {}
            Verb::Forget if phase? == Phase::Committed => self.parts.delete(&mut self.state, &id),
            Verb::Abort | Verb::Forget => return Some(bare(Status::Running)),
            Verb::Resume => return Some(self.resume(message)),
            Verb::Release => self.parts.release(&mut self.state, node),
            Verb::Chunk => upload::add_to_message(&mut self.state, extra, number, body).ok()?,
            Verb::Large => {
                let Some(whole) = upload::take_message(&mut self.state, extra) else {
                    return Some(Vec::from(b"_\r\n"));
                };
                let inner = Frames::new(&whole).next().and_then(|frame| Message::decode(&frame));
                return match inner.filter(|inner| inner.verb != Verb::Large) {
                    Some(inner) => self.receive(inner, is_answered),
                    None => Some(Vec::from(b"_\r\n")),
                };
            }
            _ => return self.advance_part(message, is_answered),
        }
        Some(bare(Status::Ok))
    }

    /// Takes a part out of the table for a new attempt, or creates the part.
    fn begin_attempt(&mut self, id: Id, attempt: u32, encoded: &[u8]) -> Option<Open> {
        let open = match self.parts.open.get(&id) {
            None if self.authority.is_some_and(|authority| authority.is_byzantine) => return None,
            None => Open::create(&mut self.state, &id, encoded)?,
            Some(open) if open.is_taken_over || Phase::Running <= open.phase || attempt <= open.attempt => {
                return None;
            }
            Some(_) => self.parts.open.remove(&id)?,
        };
        Some(Open { attempt, changed: self.state.now, ..open })
    }

    /// Answers a `Prepare`, which asks for the locks without queueing. A new attempt shows that the previous
    /// one has failed, so the part may lose its locks here.
    fn prepare_part(&mut self, id: Id, attempt: u32, encoded: &[u8]) -> Option<Vec<u8>> {
        let mut open = self.begin_attempt(id, attempt, encoded)?;
        let status = self.parts.lock_status(&id, &open, self.state.now);
        let refusal = (status == Status::Ok).then(|| self.refusal(&id)).flatten();
        open.phase = if status == Status::Ok && refusal.is_none() { Phase::Locked } else { Phase::Waiting };
        self.parts.save(&mut self.state, id, open);
        refusal.or_else(|| Some(self.timed_reply(status, 0, |_| ())))
    }

    /// A reply whose first item is the log's time. `write` adds `count` more.
    fn timed_reply(&self, status: Status, count: usize, write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
        let mut items = Vec::new();
        let mut out = Writer::new(&mut items, Version::Resp2);
        out.integer(self.state.now.0 as i64);
        write(&mut out);
        status.reply(1 + count, &items)
    }

    /// Returns the refusal to send if a command of the part, such as an `EXEC`, would not run.
    fn refusal(&mut self, id: &Id) -> Option<Vec<u8>> {
        let commands = table::part(&self.state, id).map_or(&[][..], |part| part.commands);
        let atomic =
            Scoped::all(commands).enumerate().filter(|(_, command)| command.frame.opcode == Op::Exec as u8);
        let mut verdicts = Vec::from_iter(atomic.map(|(index, exec)| (index, exec.bytes.to_vec())));
        verdicts.retain_mut(|(_, bytes)| {
            *bytes = self.run_one(Mode::Check, bytes);
            bytes != b"+OK\r\n"
        });
        if verdicts.is_empty() && level::V6 <= self.state.level {
            verdicts = self.rehearse_share(id);
        }
        let write = |out: &mut Writer<'_>| {
            for (index, verdict) in &verdicts {
                out.integer(*index as i64);
                out.raw(verdict);
            }
        };
        (!verdicts.is_empty()).then(|| self.timed_reply(Status::Refused, 2 * verdicts.len(), write))
    }

    /// Answers an `Inquire`: marks the part as taken over, and reports its phase. If the group has no such
    /// part, it records that the transaction may no longer be prepared.
    fn inquire(&mut self, id: Id) -> Option<Vec<u8>> {
        let Some(open) = self.parts.open.remove(&id) else {
            if !canary::on(Canary::PreparedAfterAbort) {
                table::fence(&mut self.state, &id);
            }
            return None;
        };
        let status = [Status::Wait, Status::Ok, Status::Running, Status::Committed][open.phase as usize];
        let mut items = Vec::new();
        let mut out = Writer::new(&mut items, Version::Resp2);
        // The attempts of an enqueued transaction are numbered separately in each group.
        let (is_enqueued, attempt) = (open.origin.is_some(), open.origin.map_or(open.attempt, |_| 1));
        out.integer(if open.holds_locks() { attempt.into() } else { 0 });
        let kept_program = self.unfinished.get(&id).map_or(&[][..], Vec::as_slice);
        out.bulk(table::part(&self.state, &id).map_or(kept_program, |part| part.program));
        if is_enqueued {
            out.integer(1);
        }
        self.parts.save(&mut self.state, id, Open { is_taken_over: true, ..open });
        Some(status.reply(2 + usize::from(is_enqueued), &items))
    }

    fn list_parts(&self) -> Vec<u8> {
        let mut items = Vec::new();
        let mut out = Writer::new(&mut items, Version::Resp2);
        for (id, open) in self.parts.open.iter() {
            let is_committed = open.phase == Phase::Committed;
            out.bulk(id);
            out.integer(if is_committed { -1 } else { i64::from(open.attempt) + i64::from(open.step) });
            out.integer(if is_committed { COMMITTED_TIMEOUT_MS } else { open.terms.timeout_ms }.into());
            out.bulk(&open.groups);
        }
        Status::Ok.reply(4 * self.parts.open.len(), &items)
    }

    /// Runs a step or the commit. If another node has already sent that step, returns the recorded reply.
    fn advance_part(&mut self, message: Message<'_>, is_answered: bool) -> Option<Vec<u8>> {
        let (id, is_commit) = (message.id, message.verb == Verb::Commit);
        let step = if is_commit { COMMIT_STEP } else { message.number };
        let open = self.parts.open.get(&id).filter(|open| open.phase != Phase::Waiting)?;
        if open.needs_confirmation() {
            return Some(bare(Status::Wait));
        }
        if step <= open.step {
            return Some(
                table::recorded(&self.state, &id, step).map_or_else(|| bare(Status::Committed), Vec::from),
            );
        }
        let mut open = self.parts.open.remove(&id)?;
        let (now, has_steps) = (self.state.now, 0 < open.step);
        self.expose_held_locks(open.terms.locks.as_slice());
        open.began = open.frozen_time().unwrap_or(now);
        (open.phase, open.step, open.changed, self.state.now) = (Phase::Running, step, now, open.began);
        let (is_recorded, mut made) = (!is_commit || message.number == 1, Replies::default());
        let reserve = std::mem::replace(&mut self.state.entry.reserve, Reserve::WHOLE);
        let reply = if is_commit {
            if has_steps {
                self.commit_deferred_writes(&id);
            }
            let record = open.commit(&mut self.state, &id);
            let part = record.as_ref().and_then(table::part_in);
            if let Some((kept_program, part)) = self.unfinished.get_mut(&id).zip(part) {
                *kept_program = part.program.to_vec();
            }
            let (commands, amount) = part.map_or((&[][..], 0), |part| (part.commands, part.amount));
            balance::add(&mut self.state, amount);
            made.spent = BATCH_REPLIES_MAX - commit_reply_bytes(&open.groups);
            self.state.entry.reserve = Reserve::beside(BATCH_REPLIES_MAX - made.spent);
            self.run_as(Mode::Admitted, commands, (is_recorded || is_answered).then_some(&mut made));
            Status::Ok.reply(made.ends.len(), &made.bytes)
        } else {
            let is_tentative = message.is_tentative && level::V6 <= self.state.level;
            let reply = if is_tentative { self.run_tentative_step(message) } else { self.run_step(message) };
            if open.terms.locks.as_slice().contains(&UNDECLARED) {
                open.terms = Terms::load(&self.state, &id);
            }
            Status::Ok.reply(1, &reply)
        };
        (self.state.now, self.state.entry.reserve) = (now, reserve);
        self.state.entry.held_locks.clear();
        // A commit without replies is not recorded. If another node has ended a barrier, the commit of its
        // own coordinator therefore gets `Status::Committed`, which tells it so.
        if is_recorded && reply.len() <= LENGTH_MAX && !(is_commit && made.ends.is_empty()) {
            table::record(&mut self.state, &id, step, &reply);
        }
        self.parts.save(&mut self.state, id, open);
        Some(reply)
    }
}
